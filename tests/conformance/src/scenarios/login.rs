//! Real clients authenticate over TLS with certificates, passwords and tokens. Wrong credentials get a clear error.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::java::{QUICK_FLAGS, java};
use conformance::node::{Kind, Node, Plan};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, run, run_any};
use conformance::rig::ScenarioContext;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const PASSWORD: &str = "alice-secret";
const TOKEN_KEY: &str = "key-of-the-tokens";
/// The connection methods: anonymous TLS, and then each way to authenticate as alice. The first two have their own
/// listeners.
const METHODS: [&str; 6] = ["tls", "mtls", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];
/// The callback handler that makes Kafka verify token signatures.
pub(super) const VALIDATOR: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";

/// A client program whose last arguments are METHOD ADDRESS TOPIC FOLDER SECRET.
struct Client {
    name: &'static str,
    program: PathBuf,
    first: Vec<String>,
}

/// The credentials and listener addresses of a node with a TLS listener, an mTLS listener and a SASL listener.
struct SecureNodeSetup {
    folder: PathBuf,
    /// A directory in which alice's certificate is signed by another CA.
    forged: PathBuf,
    forged_token: String,
    everybody: String,
    certificates: String,
    passwords: String,
    token: String,
}

pub(super) fn clients_log_in(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let clients = clients(scene)?;
    let place = SecureNodeSetup::new(scene)?;
    let folder = place.folder.display().to_string();
    let plan = scene.plan()?.configured();
    let (port, [controller, first, second, third]) = (plan.port, [(); 4].map(|()| scene.port()));
    let [certificates, passwords, everybody] = [first, second, third].map(|port| format!("localhost:{port}"));
    let place = SecureNodeSetup { certificates, passwords, everybody, ..place };
    let listeners = |host: &str| {
        let secured = format!("CERTIFICATES://{host}:{first},PASSWORDS://{host}:{second},EVERYBODY://{host}:{third}");
        format!("PLAINTEXT://{host}:{port},{secured}")
    };
    let plan = plan
        .with("listeners", &format!("{},CONTROLLER://127.0.0.1:{controller}", listeners("127.0.0.1")))
        .with("advertised.listeners", &listeners("localhost"))
        .with("controller.quorum.bootstrap.servers", &format!("127.0.0.1:{controller}"))
        .with(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,CERTIFICATES:SSL,PASSWORDS:SASL_SSL,EVERYBODY:SSL",
        );
    let plan = with_users(plan, &folder);
    // Below 10 s, kafkajs reauthenticates before each request. Kafka 4.4.0 rejects that, so kafkajs cannot use it with
    // such a setting.
    let reauth_ms = if plan.kind == Kind::Thalweg { "9000" } else { "0" };
    let plan = plan.with("listener.name.passwords.connections.max.reauth.ms", reauth_ms);
    let credential = |hash: &str| format!("SCRAM-SHA-{hash}=[name=alice,password={PASSWORD}]");
    plan.format(scene, &["--add-scram", &credential("256"), "--add-scram", &credential("512")])?;
    let node = plan.start(scene)?;
    if node.kind == Kind::Thalweg {
        let mut command = Command::new(peers::thalweg()?);
        command.args(["config", "set", "--broker-loggers", "1", "root=trace", "-b", &node.address]);
        run(&mut command, CLIENT_DEADLINE)?;
    }
    for client in &clients {
        for method in METHODS {
            client.log_in(&place, method).map_err(|fault| fault.during(format!("{} by {method}", client.name)))?;
        }
        client.is_refused(&place).map_err(|fault| fault.during(client.name))?;
    }
    kcat(scene, &place)?;
    java_tools(scene, &place)?;
    if node.kind == Kind::Thalweg {
        s45_secrets_are_kept(&node, &place, &plan.data)?;
    }
    node.stop()
}

/// Configures the node's certificate, and lets alice authenticate with a password or an identity provider's token.
fn with_users(plan: Plan, folder: &str) -> Plan {
    let plain = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
    let oauth = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
    let of = |mechanism: &str, config: &str| format!("listener.name.passwords.{mechanism}.{config}");
    plan.with("ssl.keystore.type", "PEM")
        .with("ssl.keystore.location", &format!("{folder}/node-1.pem"))
        .with("ssl.truststore.type", "PEM")
        .with("ssl.truststore.location", &format!("{folder}/ca.pem"))
        .with("listener.name.certificates.ssl.client.auth", "required")
        .with("ssl.principal.mapping.rules", "RULE:^CN=([^,]+)$/$1/")
        .with("listener.name.passwords.sasl.enabled.mechanisms", &METHODS[2..].join(","))
        .with(&of("plain", "sasl.jaas.config"), &format!("{plain} user_alice=\"{PASSWORD}\";"))
        .with(&of("scram-sha-256", "sasl.jaas.config"), scram)
        .with(&of("scram-sha-512", "sasl.jaas.config"), scram)
        .with(&of("oauthbearer", "sasl.jaas.config"), oauth)
        .with(&of("oauthbearer", "sasl.server.callback.handler.class"), VALIDATOR)
        .with("sasl.oauthbearer.jwks.endpoint.url", &format!("file://{folder}/keys.json"))
        .with("sasl.oauthbearer.expected.audience", "kafka")
        .with("sasl.oauthbearer.expected.issuer", "https://id.example")
        .with("delegation.token.secret.key", TOKEN_KEY)
        .with("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .with("super.users", "User:alice;User:ANONYMOUS")
        .with("group.initial.rebalance.delay.ms", "0")
}

/// S45: secrets appear in no log line at any level, in no core dump, and in no world-readable file.
fn s45_secrets_are_kept(node: &Node, place: &SecureNodeSetup, data: &Path) -> Result<(), Fault> {
    let pem = std::fs::read_to_string(place.folder.join("node-1.pem")).during("the node's key")?;
    let key = pem.lines().skip_while(|line| !line.contains("PRIVATE KEY")).nth(1).unwrap_or_default();
    ensure(key.len() > 20, || "the node has no key".to_owned())?;
    let said = node.running.said();
    ensure(said.contains("TRACE") || said.contains("DEBUG"), || "the log tells little".to_owned())?;
    for secret in [PASSWORD, TOKEN_KEY, &place.token, key] {
        let line = said.lines().find(|line| line.contains(secret));
        ensure(line.is_none(), || format!("a secret stands in the log: {line:?}"))?;
    }
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.running.pid())).during("the node's limits")?;
    let cores = limits.lines().find(|line| line.starts_with("Max core file size")).unwrap_or_default();
    ensure(cores.split_whitespace().nth(4) == Some("1"), || format!("a crash leaves a core: {cores}"))?;
    let metadata = data.join("__cluster_metadata-0");
    for entry in std::fs::read_dir(&metadata).during(metadata.display())? {
        let path = entry.during(metadata.display())?.path();
        let mode = path.metadata().during(path.display())?.permissions().mode();
        ensure(mode & 0o007 == 0, || format!("everybody may read {}: {mode:o}", path.display()))?;
    }
    Ok(())
}

fn clients(scene: &ScenarioContext<'_>) -> Result<Vec<Client>, Fault> {
    let mut clients = Vec::new();
    let script = peers::manifests().join("python_login.py").display().to_string();
    for (name, kind) in [("confluent-kafka", "confluent"), ("kafka-python", "pure")] {
        let found = scene.peer(name, peers::python())?;
        clients.extend(found.map(|program| Client { name, program, first: vec![script.clone(), kind.to_owned()] }));
    }
    let found = scene.peer("franz-go", peers::go("login"))?;
    clients.extend(found.map(|program| Client { name: "franz-go", program, first: Vec::new() }));
    let found = scene.peer("kafkajs", peers::node_script("login.mjs"))?;
    let node = |script: PathBuf| (PathBuf::from("node"), vec![script.display().to_string()]);
    clients.extend(found.map(node).map(|(program, first)| Client { name: "kafkajs", program, first }));
    Ok(clients)
}

impl Client {
    fn command(&self, place: &SecureNodeSetup, folder: &Path, method: &str, secret: &str) -> Command {
        let mut command = Command::new(&self.program);
        let address = match method {
            "tls" => &place.everybody,
            "mtls" => &place.certificates,
            _ => &place.passwords,
        };
        command.args(&self.first).args([method, address, "logins"]).arg(folder).arg(secret);
        command
    }

    fn log_in(&self, place: &SecureNodeSetup, method: &str) -> Result<(), Fault> {
        let secret = if method == "OAUTHBEARER" { &place.token } else { PASSWORD };
        run(&mut self.command(place, &place.folder, method, secret), CLIENT_DEADLINE).map(drop)
    }

    /// Checks that wrong credentials are rejected. Every client passes on Kafka's message for a wrong password, except
    /// kafka-python, which retries until it times out; all attempts therefore run concurrently. For certificates and
    /// tokens, each client has its own message, the same as with Kafka.
    fn is_refused(&self, place: &SecureNodeSetup) -> Result<(), Fault> {
        let (known, forged) = (&place.folder, &place.forged);
        let wrong = [
            ("PLAIN", known, "wrong", "Invalid username or password"),
            ("SCRAM-SHA-512", known, "wrong", "invalid credentials"),
            ("OAUTHBEARER", known, &*place.forged_token, "refused"),
            ("mtls", forged, "", "refused"),
        ];
        let refused = |(method, folder, secret, words): (&str, &PathBuf, &str, &str)| {
            let said = run_any(&mut self.command(place, folder, method, secret), CLIENT_DEADLINE)?;
            let words = if self.name == "kafka-python" { "Unable to bootstrap" } else { words };
            let is_told = !said.status.success() && said.stderr.contains(words);
            ensure(is_told, || format!("what is wrong by {method}: {}; {}", said.status, said.stderr))
        };
        let panicked = |_| Fault::Failed("a client's thread panicked".to_owned());
        std::thread::scope(|scope| {
            let tries = wrong.map(|one| scope.spawn(move || refused(one)));
            tries.into_iter().try_for_each(|one| one.join().map_err(panicked).flatten())
        })
    }
}

impl SecureNodeSetup {
    /// Generates certificates and a token provider.
    fn new(scene: &ScenarioContext<'_>) -> Result<SecureNodeSetup, Fault> {
        let (folder, forged) = (scene.path("security"), scene.path("forged"));
        for folder in [&folder, &forged] {
            for words in [&["init", "--host", "localhost"][..], &["user", "alice"]] {
                let mut command = Command::new(peers::thalweg()?);
                run(command.arg("security").args(words).arg("--dir").arg(folder), CLIENT_DEADLINE)?;
            }
        }
        let folder = std::fs::canonicalize(&folder).during(folder.display())?;
        let (token, forged_token) = (provider(&folder.join("keys.json"))?, provider(&forged.join("keys.json"))?);
        // The forged client trusts the node's CA, but the node does not trust its certificate.
        std::fs::copy(folder.join("ca.pem"), forged.join("ca.pem")).during("copying the authority")?;
        let [everybody, certificates, passwords] = [const { String::new() }; 3];
        Ok(SecureNodeSetup { folder, forged, forged_token, everybody, certificates, passwords, token })
    }
}

/// Generates an identity provider's key, writes the public key to `path`, and returns a token for alice.
pub(super) fn provider(path: &Path) -> Result<String, Fault> {
    let failed = |_| Fault::Failed("a key for tokens cannot be made".to_owned());
    let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).map_err(failed)?;
    let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random);
    let key = key.map_err(|error| Fault::Failed(error.to_string()))?;
    let point = key.public_key().as_ref();
    let (x, y) = (URL_SAFE_NO_PAD.encode(&point[1..33]), URL_SAFE_NO_PAD.encode(&point[33..]));
    let keys = format!(
        r#"{{"keys":[{{"kty":"EC","crv":"P-256","kid":"one","use":"sig","alg":"ES256","x":"{x}","y":"{y}"}}]}}"#
    );
    std::fs::write(path, keys).during(path.display())?;
    // Valid from 2023 to 2096, so that no test fails because of the date.
    let claims =
        r#"{"sub":"alice","aud":"kafka","iss":"https://id.example","scope":"x","iat":1700000000,"exp":4000000000}"#;
    let encoded = [r#"{"alg":"ES256","kid":"one","typ":"JWT"}"#, claims].map(|part| URL_SAFE_NO_PAD.encode(part));
    let signed = encoded.join(".");
    let signature = key.sign(&random, signed.as_bytes()).map_err(failed)?;
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Tests kcat with a certificate and a password. Debian's kcat has an older librdkafka, whose SCRAM neither Kafka 4 nor
/// Thalweg accepts.
fn kcat(scene: &ScenarioContext<'_>, place: &SecureNodeSetup) -> Result<(), Fault> {
    let Some(program) = scene.peer("kcat", peers::kcat())? else { return Ok(()) };
    let file = |name: &str| place.folder.join(name).display().to_string();
    let list = |address: &str, settings: &[(&str, &str)]| {
        let mut command = Command::new(&program);
        command.args(["-L", "-m", "20", "-b", address, "-X", &format!("ssl.ca.location={}", file("ca.pem"))]);
        for (name, value) in settings {
            command.args(["-X", &format!("{name}={value}")]);
        }
        run_any(&mut command, CLIENT_DEADLINE)
    };
    let own = file("alice.pem");
    let certificate = [("security.protocol", "ssl"), ("ssl.certificate.location", &*own), ("ssl.key.location", &*own)];
    let password = |secret: &'static str| {
        let login = [("sasl.mechanism", "PLAIN"), ("sasl.username", "alice"), ("sasl.password", secret)];
        [&[("security.protocol", "sasl_ssl")][..], &login].concat()
    };
    let by_password = password(PASSWORD);
    for (address, settings) in [(&place.certificates, &certificate[..]), (&place.passwords, &by_password)] {
        let said = list(address, settings)?;
        ensure(said.status.success() && said.text().contains("logins"), || {
            format!("kcat {settings:?}: {}", said.stderr)
        })?;
    }
    let said = list(&place.passwords, &password("wrong"))?;
    ensure(!said.status.success() && said.stderr.contains("Invalid username or password"), || said.stderr.clone())
}

/// Tests a Java client with a bearer token. It runs in its own JVM, which must be allowed to read the token file.
fn java_by_bearer_token(place: &SecureNodeSetup) -> Result<(), Fault> {
    let (token, config) = (place.folder.join("token.jwt"), place.folder.join("oauth.properties"));
    std::fs::write(&token, &place.token).during(token.display())?;
    let url = format!("file://{}", token.display());
    let text = format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
         sasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n\
         sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;\n",
        place.folder.join("ca.pem").display()
    );
    std::fs::write(&config, text).during(config.display())?;
    let mut command = java(&peers::kafka_jars()?, None, QUICK_FLAGS);
    command.arg(format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}"));
    command.args(["org.apache.kafka.tools.TopicCommand", "--bootstrap-server", &place.passwords, "--list"]);
    let said = run(command.arg("--command-config").arg(&config), CLIENT_DEADLINE)?;
    ensure(said.text().contains("logins"), || format!("with a bearer token: {}", said.stderr))
}

/// Tests Kafka's own tools with the configuration that `thalweg security` writes, and with SCRAM.
fn java_tools(scene: &ScenarioContext<'_>, place: &SecureNodeSetup) -> Result<(), Fault> {
    if scene.peer("java-tools", peers::kafka_jars())?.is_none() {
        return Ok(());
    }
    java_by_bearer_token(place)?;
    let scram = place.folder.join("scram.properties");
    let text = |mechanism: &str, module: &str, password: &str| {
        format!(
            "security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
             sasl.jaas.config=org.apache.kafka.common.security.{module} required username=\"alice\" \
             password=\"{password}\";\n",
            place.folder.join("ca.pem").display()
        )
    };
    let plain = place.folder.join("plain.properties");
    std::fs::write(&plain, text("PLAIN", "plain.PlainLoginModule", PASSWORD)).during(plain.display())?;
    let of_scram = text("SCRAM-SHA-512", "scram.ScramLoginModule", PASSWORD);
    std::fs::write(&scram, of_scram).during(scram.display())?;
    let plain = plain.display().to_string();
    let (own, scram) = (place.folder.join("alice.properties").display().to_string(), scram.display().to_string());
    for (address, config) in [(&place.certificates, &own), (&place.passwords, &plain), (&place.passwords, &scram)] {
        let args = ["--bootstrap-server", address, "--command-config", config, "--describe", "--topic", "logins"];
        let said = scene.java(|java| java.tool("org.apache.kafka.tools.TopicCommand", &args))?;
        ensure(said.contains("logins"), || format!("with {config}: {said}"))?;
    }
    acls(scene, place, &scram)?;
    delegation_tokens(scene, place, &scram)?;
    own_tokens(place, &scram)?;
    let users = ["--bootstrap-server", &place.passwords, "--command-config", &scram, "--entity-type", "users"];
    let name = ["--entity-name", "alice"];
    let ask = |further: &[&str]| {
        let args = [&users[..], &name, further].concat();
        scene.java(|java| java.tool("org.apache.kafka.tools.ConfigCommand", &args))
    };
    let described = ask(&["--describe"])?;
    ensure(described.contains("SCRAM-SHA-256=iterations=4096"), || described.clone())?;
    ask(&["--alter", "--add-config", "SCRAM-SHA-256=[iterations=8192,password=other]"])?;
    let described = ask(&["--describe"])?;
    ensure(described.contains("SCRAM-SHA-256=iterations=8192"), || described.clone())
}

/// Adds, lists and removes an ACL with `kafka-acls`.
fn acls(scene: &ScenarioContext<'_>, place: &SecureNodeSetup, config: &str) -> Result<(), Fault> {
    let ask = |further: &[&str]| {
        let args = [&["--bootstrap-server", &place.passwords, "--command-config", config], further].concat();
        scene.java(|java| java.tool("org.apache.kafka.tools.AclCommand", &args))
    };
    let right = ["--allow-principal", "User:bob", "--operation", "Read", "--topic", "logins"];
    let shown = "principal=User:bob, host=*, operation=READ, permissionType=ALLOW";
    ask(&[&["--add"][..], &right].concat())?;
    let listed = ask(&["--list", "--topic", "logins"])?;
    ensure(listed.contains(shown), || listed.clone())?;
    ask(&[&["--remove", "--force"][..], &right].concat())?;
    let listed = ask(&["--list", "--topic", "logins"])?;
    ensure(!listed.contains(shown), || format!("the right is still there: {listed}"))
}

/// Tests `kafka-delegation-tokens`, and authenticates with the token that it creates.
fn delegation_tokens(scene: &ScenarioContext<'_>, place: &SecureNodeSetup, config: &str) -> Result<(), Fault> {
    let ask = |further: &[&str]| {
        let args = [&["--bootstrap-server", &place.passwords, "--command-config", config], further].concat();
        scene.java(|java| java.tool("org.apache.kafka.tools.DelegationTokenCommand", &args))
    };
    let made = ask(&["--create", "--max-life-time-period", "-1", "--renewer-principal", "User:bob"])?;
    // The table row has the token ID, HMAC, owner, requester, renewers and times.
    let row = made.lines().find(|line| line.contains("User:alice")).unwrap_or_default();
    let mut words = row.split_whitespace();
    let (Some(id), Some(hmac)) = (words.next(), words.next()) else { return fail(format!("no token: {made}")) };
    let (id, hmac) = (id.to_owned(), hmac.to_owned());
    let path = place.folder.join("by-token.properties");
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    let text = format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
         sasl.jaas.config={module} required username=\"{id}\" password=\"{hmac}\" tokenauth=\"true\";\n",
        place.folder.join("ca.pem").display()
    );
    std::fs::write(&path, text).during(path.display())?;
    let by_token = path.display().to_string();
    let args = ["--bootstrap-server", &place.passwords, "--command-config", &by_token, "--list"];
    let said = scene.java(|java| java.tool("org.apache.kafka.tools.TopicCommand", &args))?;
    ensure(said.contains("logins"), || format!("with a token: {said}"))?;
    let renewed = ask(&["--renew", "--renew-time-period", "-1", "--hmac", &hmac])?;
    ensure(renewed.contains("renew"), || renewed.clone())?;
    let described = ask(&["--describe", "--owner-principal", "User:alice"])?;
    ensure(described.contains(&id), || described.clone())?;
    ask(&["--expire", "--expiry-time-period", "-1", "--hmac", &hmac])?;
    let described = ask(&["--describe"])?;
    ensure(!described.contains(&id), || format!("the token is still there: {described}"))
}

/// Tests `thalweg token`, whose output can be used directly in a client configuration.
fn own_tokens(place: &SecureNodeSetup, config: &str) -> Result<(), Fault> {
    let ask = |words: &[&str], config: &str| {
        let mut command = Command::new(peers::thalweg()?);
        run_any(command.args(words).args(["-b", &place.passwords, "--command-config", config]), CLIENT_DEADLINE)
    };
    let made = ask(&["token", "create", "--renewer", "bob", "--lifetime", "1d"], config)?.text();
    let Some(id) = made.split(' ').nth(2) else { return fail(format!("no token: {made}")) };
    let path = place.folder.join("by-own-token.properties");
    let trusted = place.folder.join("ca.pem").display().to_string();
    let text =
        format!("{made}security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={trusted}\n");
    std::fs::write(&path, text).during(path.display())?;
    let by_token = path.display().to_string();
    let topics = ask(&["topic", "list"], &by_token)?;
    ensure(topics.text().contains("logins"), || format!("with a token of our own: {}", topics.stderr))?;
    for words in [&["token", "renew", id, "--for", "2h"][..], &["token", "list"], &["token", "end", id]] {
        let said = ask(words, config)?;
        ensure(said.text().contains(id), || format!("{words:?}: {}{}", said.text(), said.stderr))?;
    }
    let said = ask(&["topic", "list", "--timeout", "5"], &by_token)?;
    ensure(!said.status.success(), || format!("the token still logs in: {}", said.text()))
}

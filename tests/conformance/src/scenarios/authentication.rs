//! Real clients authenticate over TLS with certificates, passwords and tokens. Wrong credentials get a clear error.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{CLIENT_DEADLINE, run, run_unchecked};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const PASSWORD: &str = "alice-secret";
const TOKEN_KEY: &str = "key-of-the-tokens";
/// The ways in which clients connect. With `tls` the client is anonymous; with every other method it authenticates as
/// the user alice. `tls` and `mtls` each have their own listener, and the SASL mechanisms share a third.
const AUTH_METHODS: [&str; 6] = [
    "tls",
    "mtls",
    "PLAIN",
    "SCRAM-SHA-256",
    "SCRAM-SHA-512",
    "OAUTHBEARER",
];
/// The callback handler that makes Kafka verify token signatures.
pub(super) const OAUTH_VALIDATOR_CLASS: &str =
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";

/// A test client program. It is run with `leading_args`, followed by `METHOD ADDRESS TOPIC FOLDER SECRET`.
struct Client {
    name: &'static str,
    binary: PathBuf,
    leading_args: Vec<String>,
}

/// The credentials and listener addresses of a node with a TLS listener, an mTLS listener and a SASL listener.
struct SecureNodeSetup {
    dir: PathBuf,
    /// A directory in which alice's certificate is signed by another CA.
    forged_cert_dir: PathBuf,
    forged_token: String,
    tls_address: String,
    mtls_address: String,
    sasl_address: String,
    token: String,
}

pub(super) fn clients_authenticate(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let clients = available_clients(context)?;
    let setup = SecureNodeSetup::new(context)?;
    let dir = setup.dir.display().to_string();
    let plan = context.launch_config()?.with_config_file();
    let (port, [controller, first, second, third]) =
        (plan.port, [(); 4].map(|()| context.reserve_port()));
    let [mtls_address, sasl_address, tls_address] =
        [first, second, third].map(|port| format!("localhost:{port}"));
    let setup = SecureNodeSetup {
        mtls_address,
        sasl_address,
        tls_address,
        ..setup
    };
    let listeners = |host: &str| {
        let secured = format!(
            "CERTIFICATES://{host}:{first},PASSWORDS://{host}:{second},EVERYBODY://{host}:{third}"
        );
        format!("PLAINTEXT://{host}:{port},{secured}")
    };
    let plan = plan
        .with_config("listeners", &format!("{},CONTROLLER://127.0.0.1:{controller}", listeners("127.0.0.1")))
        .with_config("advertised.listeners", &listeners("localhost"))
        .with_config("controller.quorum.bootstrap.servers", &format!("127.0.0.1:{controller}"))
        .with_config(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,CERTIFICATES:SSL,PASSWORDS:SASL_SSL,EVERYBODY:SSL",
        );
    let plan = with_auth_configs(plan, &dir);
    // If the reauthentication interval is below 10 s, kafkajs reauthenticates before every request. Kafka 4.4.0 rejects
    // that, so reauthentication is disabled when Kafka is under test.
    let reauth_ms = if plan.kind == BrokerKind::Thalweg {
        "9000"
    } else {
        "0"
    };
    let plan = plan.with_config(
        "listener.name.passwords.connections.max.reauth.ms",
        reauth_ms,
    );
    let credential = |hash: &str| format!("SCRAM-SHA-{hash}=[name=alice,password={PASSWORD}]");
    plan.format_storage(
        context,
        &[
            "--add-scram",
            &credential("256"),
            "--add-scram",
            &credential("512"),
        ],
    )?;
    let node = plan.start(context)?;
    if node.kind == BrokerKind::Thalweg {
        let mut command = Command::new(external_tools::thalweg_binary()?);
        command.args([
            "config",
            "set",
            "--broker-loggers",
            "1",
            "root=trace",
            "-b",
            &node.address,
        ]);
        run(&mut command, CLIENT_DEADLINE)?;
    }
    for client in &clients {
        for method in AUTH_METHODS {
            client
                .authenticate(&setup, method)
                .map_err(|error| error.context(format!("{} by {method}", client.name)))?;
        }
        client
            .check_bad_credentials(&setup)
            .map_err(|error| error.context(client.name))?;
    }
    check_kcat(context, &setup)?;
    check_java_tools(context, &setup)?;
    if node.kind == BrokerKind::Thalweg {
        secrets_are_not_leaked(&node, &setup, &plan.data)?;
    }
    node.stop()
}

/// Configures the node's certificate, and lets alice authenticate with a password or an identity provider's token.
fn with_auth_configs(plan: LaunchConfig, dir: &str) -> LaunchConfig {
    let plain = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
    let oauth = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
    let listener_key =
        |mechanism: &str, config: &str| format!("listener.name.passwords.{mechanism}.{config}");
    plan.with_config("ssl.keystore.type", "PEM")
        .with_config("ssl.keystore.location", &format!("{dir}/node-1.pem"))
        .with_config("ssl.truststore.type", "PEM")
        .with_config("ssl.truststore.location", &format!("{dir}/ca.pem"))
        .with_config("listener.name.certificates.ssl.client.auth", "required")
        .with_config("ssl.principal.mapping.rules", "RULE:^CN=([^,]+)$/$1/")
        .with_config(
            "listener.name.passwords.sasl.enabled.mechanisms",
            &AUTH_METHODS[2..].join(","),
        )
        .with_config(
            &listener_key("plain", "sasl.jaas.config"),
            &format!("{plain} user_alice=\"{PASSWORD}\";"),
        )
        .with_config(&listener_key("scram-sha-256", "sasl.jaas.config"), scram)
        .with_config(&listener_key("scram-sha-512", "sasl.jaas.config"), scram)
        .with_config(&listener_key("oauthbearer", "sasl.jaas.config"), oauth)
        .with_config(
            &listener_key("oauthbearer", "sasl.server.callback.handler.class"),
            OAUTH_VALIDATOR_CLASS,
        )
        .with_config(
            "sasl.oauthbearer.jwks.endpoint.url",
            &format!("file://{dir}/keys.json"),
        )
        .with_config("sasl.oauthbearer.expected.audience", "kafka")
        .with_config("sasl.oauthbearer.expected.issuer", "https://id.example")
        .with_config("delegation.token.secret.key", TOKEN_KEY)
        .with_config(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_config("super.users", "User:alice;User:ANONYMOUS")
        .with_config("group.initial.rebalance.delay.ms", "0")
}

/// Checks that no secret appears in the log (at any log level), in a core dump or in a world-readable file. See S45 in
/// docs/internals/attacks.md.
fn secrets_are_not_leaked(
    node: &Node,
    setup: &SecureNodeSetup,
    data: &Path,
) -> Result<(), TestError> {
    let pem =
        std::fs::read_to_string(setup.dir.join("node-1.pem")).context("reading the node's key")?;
    let key = pem
        .lines()
        .skip_while(|line| !line.contains("PRIVATE KEY"))
        .nth(1)
        .unwrap_or_default();
    ensure(key.len() > 20, || "the node has no key".to_owned())?;
    let output = node.child.output_text();
    ensure(output.contains("TRACE") || output.contains("DEBUG"), || {
        "the log has no DEBUG or TRACE lines".to_owned()
    })?;
    for secret in [PASSWORD, TOKEN_KEY, &setup.token, key] {
        let line = output.lines().find(|line| line.contains(secret));
        ensure(line.is_none(), || {
            format!("the log contains a secret: {line:?}")
        })?;
    }
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.child.pid()))
        .context("reading the node's limits")?;
    let cores = limits
        .lines()
        .find(|line| line.starts_with("Max core file size"))
        .unwrap_or_default();
    ensure(cores.split_whitespace().nth(4) == Some("1"), || {
        format!("core dumps are not disabled: {cores}")
    })?;
    let metadata = data.join("__cluster_metadata-0");
    for entry in std::fs::read_dir(&metadata).context(metadata.display())? {
        let path = entry.context(metadata.display())?.path();
        let mode = path
            .metadata()
            .context(path.display())?
            .permissions()
            .mode();
        ensure(mode & 0o007 == 0, || {
            format!("{} is world-readable: {mode:o}", path.display())
        })?;
    }
    Ok(())
}

fn available_clients(context: &ScenarioContext<'_>) -> Result<Vec<Client>, TestError> {
    let mut clients = Vec::new();
    let script = external_tools::manifests_dir()
        .join("python_login.py")
        .display()
        .to_string();
    for (name, kind) in [("confluent-kafka", "confluent"), ("kafka-python", "pure")] {
        let found = context.tool_or_skip(name, external_tools::python_with_clients())?;
        clients.extend(found.map(|binary| Client {
            name,
            binary,
            leading_args: vec![script.clone(), kind.to_owned()],
        }));
    }
    let found = context.tool_or_skip("franz-go", external_tools::go_binary("login"))?;
    clients.extend(found.map(|binary| Client {
        name: "franz-go",
        binary,
        leading_args: Vec::new(),
    }));
    let found =
        context.tool_or_skip("kafkajs", external_tools::nodejs_client_script("login.mjs"))?;
    let node = |script: PathBuf| (PathBuf::from("node"), vec![script.display().to_string()]);
    clients.extend(found.map(node).map(|(binary, leading_args)| Client {
        name: "kafkajs",
        binary,
        leading_args,
    }));
    Ok(clients)
}

impl Client {
    fn build_command(
        &self,
        setup: &SecureNodeSetup,
        dir: &Path,
        method: &str,
        secret: &str,
    ) -> Command {
        let mut command = Command::new(&self.binary);
        let address = match method {
            "tls" => &setup.tls_address,
            "mtls" => &setup.mtls_address,
            _ => &setup.sasl_address,
        };
        command
            .args(&self.leading_args)
            .args([method, address, "logins"])
            .arg(dir)
            .arg(secret);
        command
    }

    fn authenticate(&self, setup: &SecureNodeSetup, method: &str) -> Result<(), TestError> {
        let secret = if method == "OAUTHBEARER" {
            &setup.token
        } else {
            PASSWORD
        };
        run(
            &mut self.build_command(setup, &setup.dir, method, secret),
            CLIENT_DEADLINE,
        )
        .map(drop)
    }

    /// Checks that wrong credentials are rejected with the expected error message:
    /// - For a wrong password, the client reports Kafka's error message.
    /// - For a bad certificate or token, the client prints the same message as it does against Kafka.
    ///
    /// kafka-python does not fail right away but retries until it times out. To save time, all attempts therefore run
    /// concurrently.
    fn check_bad_credentials(&self, setup: &SecureNodeSetup) -> Result<(), TestError> {
        let (known, forged) = (&setup.dir, &setup.forged_cert_dir);
        let bad_credentials = [
            ("PLAIN", known, "wrong", "Invalid username or password"),
            ("SCRAM-SHA-512", known, "wrong", "invalid credentials"),
            ("OAUTHBEARER", known, &*setup.forged_token, "refused"),
            ("mtls", forged, "", "refused"),
        ];
        let check_rejected = |(method, dir, secret, words): (&str, &PathBuf, &str, &str)| {
            let output = run_unchecked(
                &mut self.build_command(setup, dir, method, secret),
                CLIENT_DEADLINE,
            )?;
            let words = if self.name == "kafka-python" {
                "Unable to bootstrap"
            } else {
                words
            };
            let is_reported = !output.status.success() && output.stderr.contains(words);
            ensure(is_reported, || {
                format!(
                    "bad {method} credentials were not reported as expected: {}; {}",
                    output.status, output.stderr
                )
            })
        };
        let panicked = |_| TestError::Failed("a client's thread panicked".to_owned());
        std::thread::scope(|scope| {
            let tries = bad_credentials.map(|one| scope.spawn(move || check_rejected(one)));
            tries
                .into_iter()
                .try_for_each(|one| one.join().map_err(panicked).flatten())
        })
    }
}

impl SecureNodeSetup {
    /// Generates valid and forged credentials for the tests: certificates, identity provider keys and tokens.
    fn new(context: &ScenarioContext<'_>) -> Result<SecureNodeSetup, TestError> {
        let (dir, forged_cert_dir) = (context.path("security"), context.path("forged"));
        for dir in [&dir, &forged_cert_dir] {
            for words in [&["init", "--host", "localhost"][..], &["user", "alice"]] {
                let mut command = Command::new(external_tools::thalweg_binary()?);
                run(
                    command.arg("security").args(words).arg("--dir").arg(dir),
                    CLIENT_DEADLINE,
                )?;
            }
        }
        let dir = std::fs::canonicalize(&dir).context(dir.display())?;
        let (token, forged_token) = (
            create_key_and_token(&dir.join("keys.json"))?,
            create_key_and_token(&forged_cert_dir.join("keys.json"))?,
        );
        // Give the real CA certificate to the client that has the forged certificate. That client then trusts the node,
        // so the only check that fails is the node's check of the client certificate.
        std::fs::copy(dir.join("ca.pem"), forged_cert_dir.join("ca.pem"))
            .context("copying the CA certificate")?;
        let [tls_address, mtls_address, sasl_address] = [const { String::new() }; 3];
        Ok(SecureNodeSetup {
            dir,
            forged_cert_dir,
            forged_token,
            tls_address,
            mtls_address,
            sasl_address,
            token,
        })
    }
}

/// Generates an identity provider's key, writes the public key to `path`, and returns a token for alice.
pub(super) fn create_key_and_token(path: &Path) -> Result<String, TestError> {
    let failed = |_| TestError::Failed("failed to create a token signing key".to_owned());
    let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).map_err(failed)?;
    let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random);
    let key = key.map_err(|error| TestError::Failed(error.to_string()))?;
    let point = key.public_key().as_ref();
    let (x, y) = (
        URL_SAFE_NO_PAD.encode(&point[1..33]),
        URL_SAFE_NO_PAD.encode(&point[33..]),
    );
    let keys = format!(
        r#"{{"keys":[{{"kty":"EC","crv":"P-256","kid":"one","use":"sig","alg":"ES256","x":"{x}","y":"{y}"}}]}}"#
    );
    std::fs::write(path, keys).context(path.display())?;
    // Valid from 2023 to 2096, so that no test fails because of the date.
    let claims = r#"{"sub":"alice","aud":"kafka","iss":"https://id.example","scope":"x","iat":1700000000,"exp":4000000000}"#;
    let encoded = [r#"{"alg":"ES256","kid":"one","typ":"JWT"}"#, claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part));
    let signed = encoded.join(".");
    let signature = key.sign(&random, signed.as_bytes()).map_err(failed)?;
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Tests kcat with a certificate and with a password. SCRAM is not tested, because Debian's kcat uses an older
/// librdkafka whose SCRAM messages neither Kafka 4 nor Thalweg accepts.
fn check_kcat(context: &ScenarioContext<'_>, setup: &SecureNodeSetup) -> Result<(), TestError> {
    let Some(binary) = context.tool_or_skip("kcat", external_tools::kcat_binary())? else {
        return Ok(());
    };
    let file = |name: &str| setup.dir.join(name).display().to_string();
    let list = |address: &str, settings: &[(&str, &str)]| {
        let mut command = Command::new(&binary);
        command.args([
            "-L",
            "-m",
            "20",
            "-b",
            address,
            "-X",
            &format!("ssl.ca.location={}", file("ca.pem")),
        ]);
        for (name, value) in settings {
            command.args(["-X", &format!("{name}={value}")]);
        }
        run_unchecked(&mut command, CLIENT_DEADLINE)
    };
    let client_pem = file("alice.pem");
    let certificate = [
        ("security.protocol", "ssl"),
        ("ssl.certificate.location", &*client_pem),
        ("ssl.key.location", &*client_pem),
    ];
    let password = |secret: &'static str| {
        let login = [
            ("sasl.mechanism", "PLAIN"),
            ("sasl.username", "alice"),
            ("sasl.password", secret),
        ];
        [&[("security.protocol", "sasl_ssl")][..], &login].concat()
    };
    let by_password = password(PASSWORD);
    for (address, settings) in [
        (&setup.mtls_address, &certificate[..]),
        (&setup.sasl_address, &by_password),
    ] {
        let output = list(address, settings)?;
        ensure(
            output.status.success() && output.stdout_text().contains("logins"),
            || format!("kcat {settings:?}: {}", output.stderr),
        )?;
    }
    let output = list(&setup.sasl_address, &password("wrong"))?;
    ensure(
        !output.status.success() && output.stderr.contains("Invalid username or password"),
        || output.stderr.clone(),
    )
}

/// Tests a Java client with a bearer token. It runs in its own JVM, which must be allowed to read the token file.
fn check_java_bearer_token(setup: &SecureNodeSetup) -> Result<(), TestError> {
    let (token, config) = (
        setup.dir.join("token.jwt"),
        setup.dir.join("oauth.properties"),
    );
    std::fs::write(&token, &setup.token).context(token.display())?;
    let url = format!("file://{}", token.display());
    let text = format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
         sasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n\
         sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;\n",
        setup.dir.join("ca.pem").display()
    );
    std::fs::write(&config, text).context(config.display())?;
    let mut command = java_command(&external_tools::kafka_jars()?, None, FAST_STARTUP_FLAGS);
    command.arg(format!(
        "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}"
    ));
    command.args([
        "org.apache.kafka.tools.TopicCommand",
        "--bootstrap-server",
        &setup.sasl_address,
        "--list",
    ]);
    let output = run(
        command.arg("--command-config").arg(&config),
        CLIENT_DEADLINE,
    )?;
    ensure(output.stdout_text().contains("logins"), || {
        format!("with a bearer token: {}", output.stderr)
    })
}

/// Tests Kafka's own tools with the configuration that `thalweg security` writes, and with SCRAM.
fn check_java_tools(
    context: &ScenarioContext<'_>,
    setup: &SecureNodeSetup,
) -> Result<(), TestError> {
    if context
        .tool_or_skip("java-tools", external_tools::kafka_jars())?
        .is_none()
    {
        return Ok(());
    }
    check_java_bearer_token(setup)?;
    let scram = setup.dir.join("scram.properties");
    let text = |mechanism: &str, module: &str, password: &str| {
        format!(
            "security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
             sasl.jaas.config=org.apache.kafka.common.security.{module} required username=\"alice\" \
             password=\"{password}\";\n",
            setup.dir.join("ca.pem").display()
        )
    };
    let plain = setup.dir.join("plain.properties");
    std::fs::write(&plain, text("PLAIN", "plain.PlainLoginModule", PASSWORD))
        .context(plain.display())?;
    let of_scram = text("SCRAM-SHA-512", "scram.ScramLoginModule", PASSWORD);
    std::fs::write(&scram, of_scram).context(scram.display())?;
    let plain = plain.display().to_string();
    let (client_config, scram) = (
        setup.dir.join("alice.properties").display().to_string(),
        scram.display().to_string(),
    );
    for (address, config) in [
        (&setup.mtls_address, &client_config),
        (&setup.sasl_address, &plain),
        (&setup.sasl_address, &scram),
    ] {
        let args = [
            "--bootstrap-server",
            address,
            "--command-config",
            config,
            "--describe",
            "--topic",
            "logins",
        ];
        let output = context
            .with_shared_jvm(|java| java.run_tool("org.apache.kafka.tools.TopicCommand", &args))?;
        ensure(output.contains("logins"), || {
            format!("with {config}: {output}")
        })?;
    }
    check_acls_tool(context, setup, &scram)?;
    delegation_tokens(context, setup, &scram)?;
    check_token_command(setup, &scram)?;
    let users = [
        "--bootstrap-server",
        &setup.sasl_address,
        "--command-config",
        &scram,
        "--entity-type",
        "users",
    ];
    let name = ["--entity-name", "alice"];
    let run_tool = |further: &[&str]| {
        let args = [&users[..], &name, further].concat();
        context.with_shared_jvm(|java| java.run_tool("org.apache.kafka.tools.ConfigCommand", &args))
    };
    let described = run_tool(&["--describe"])?;
    ensure(described.contains("SCRAM-SHA-256=iterations=4096"), || {
        described.clone()
    })?;
    run_tool(&[
        "--alter",
        "--add-config",
        "SCRAM-SHA-256=[iterations=8192,password=other]",
    ])?;
    let described = run_tool(&["--describe"])?;
    ensure(described.contains("SCRAM-SHA-256=iterations=8192"), || {
        described.clone()
    })
}

/// Adds, lists and removes an ACL with `kafka-acls`.
fn check_acls_tool(
    context: &ScenarioContext<'_>,
    setup: &SecureNodeSetup,
    config: &str,
) -> Result<(), TestError> {
    let run_tool = |further: &[&str]| {
        let args = [
            &[
                "--bootstrap-server",
                &setup.sasl_address,
                "--command-config",
                config,
            ],
            further,
        ]
        .concat();
        context.with_shared_jvm(|java| java.run_tool("org.apache.kafka.tools.AclCommand", &args))
    };
    let right = [
        "--allow-principal",
        "User:bob",
        "--operation",
        "Read",
        "--topic",
        "logins",
    ];
    let expected_acl = "principal=User:bob, host=*, operation=READ, permissionType=ALLOW";
    run_tool(&[&["--add"][..], &right].concat())?;
    let listed = run_tool(&["--list", "--topic", "logins"])?;
    ensure(listed.contains(expected_acl), || listed.clone())?;
    run_tool(&[&["--remove", "--force"][..], &right].concat())?;
    let listed = run_tool(&["--list", "--topic", "logins"])?;
    ensure(!listed.contains(expected_acl), || {
        format!("the ACL is still there: {listed}")
    })
}

/// Tests `kafka-delegation-tokens`, and authenticates with the token that it creates.
fn delegation_tokens(
    context: &ScenarioContext<'_>,
    setup: &SecureNodeSetup,
    config: &str,
) -> Result<(), TestError> {
    let run_tool = |further: &[&str]| {
        let args = [
            &[
                "--bootstrap-server",
                &setup.sasl_address,
                "--command-config",
                config,
            ],
            further,
        ]
        .concat();
        context.with_shared_jvm(|java| {
            java.run_tool("org.apache.kafka.tools.DelegationTokenCommand", &args)
        })
    };
    let created = run_tool(&[
        "--create",
        "--max-life-time-period",
        "-1",
        "--renewer-principal",
        "User:bob",
    ])?;
    // The table row has the token ID, HMAC, owner, requester, renewers and times.
    let row = created
        .lines()
        .find(|line| line.contains("User:alice"))
        .unwrap_or_default();
    let mut words = row.split_whitespace();
    let (Some(id), Some(hmac)) = (words.next(), words.next()) else {
        return fail(format!("no token: {created}"));
    };
    let (id, hmac) = (id.to_owned(), hmac.to_owned());
    let path = setup.dir.join("by-token.properties");
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    let text = format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
         sasl.jaas.config={module} required username=\"{id}\" password=\"{hmac}\" tokenauth=\"true\";\n",
        setup.dir.join("ca.pem").display()
    );
    std::fs::write(&path, text).context(path.display())?;
    let by_token = path.display().to_string();
    let args = [
        "--bootstrap-server",
        &setup.sasl_address,
        "--command-config",
        &by_token,
        "--list",
    ];
    let output = context
        .with_shared_jvm(|java| java.run_tool("org.apache.kafka.tools.TopicCommand", &args))?;
    ensure(output.contains("logins"), || {
        format!("with a token: {output}")
    })?;
    let renewed = run_tool(&["--renew", "--renew-time-period", "-1", "--hmac", &hmac])?;
    ensure(renewed.contains("renew"), || renewed.clone())?;
    let described = run_tool(&["--describe", "--owner-principal", "User:alice"])?;
    ensure(described.contains(&id), || described.clone())?;
    run_tool(&["--expire", "--expiry-time-period", "-1", "--hmac", &hmac])?;
    let described = run_tool(&["--describe"])?;
    ensure(!described.contains(&id), || {
        format!("the token is still there: {described}")
    })
}

/// Tests `thalweg token`, whose output can be used directly in a client configuration.
fn check_token_command(setup: &SecureNodeSetup, config: &str) -> Result<(), TestError> {
    let run_tool = |words: &[&str], config: &str| {
        let mut command = Command::new(external_tools::thalweg_binary()?);
        run_unchecked(
            command
                .args(words)
                .args(["-b", &setup.sasl_address, "--command-config", config]),
            CLIENT_DEADLINE,
        )
    };
    let created = run_tool(
        &["token", "create", "--renewer", "bob", "--lifetime", "1d"],
        config,
    )?
    .stdout_text();
    let Some(id) = created.split(' ').nth(2) else {
        return fail(format!("no token: {created}"));
    };
    let path = setup.dir.join("by-own-token.properties");
    let trusted = setup.dir.join("ca.pem").display().to_string();
    let text = format!(
        "{created}security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={trusted}\n"
    );
    std::fs::write(&path, text).context(path.display())?;
    let by_token = path.display().to_string();
    let topics = run_tool(&["topic", "list"], &by_token)?;
    ensure(topics.stdout_text().contains("logins"), || {
        format!("with a token from `thalweg token`: {}", topics.stderr)
    })?;
    for words in [
        &["token", "renew", id, "--for", "2h"][..],
        &["token", "list"],
        &["token", "expire", id],
    ] {
        let output = run_tool(words, config)?;
        ensure(output.stdout_text().contains(id), || {
            format!("{words:?}: {}{}", output.stdout_text(), output.stderr)
        })?;
    }
    let output = run_tool(&["topic", "list", "--timeout", "5"], &by_token)?;
    ensure(!output.status.success(), || {
        format!("the token still authenticates: {}", output.stdout_text())
    })
}

//! Kerberos with a real KDC. The guide's Kerberos page sets up a three-node cluster whose nodes and clients all use
//! GSSAPI. The scenario then checks the Java client, bad credentials, a replay and a key rotation.

use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::guide_code_blocks::{NumberMatching, check_output, code_blocks};
use conformance::harness::ScenarioContext;
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{
    CLIENT_DEADLINE, ChildProcess, CommandOutput, poll_until, run, run_unchecked,
};
use conformance::wire;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The guide page that this scenario runs.
pub(super) const PAGE: &str = "kerberos.md";
/// The node's host name in the guide.
const GUIDE_HOST: &str = "broker1.example.com";
/// Configs that the guide does not have. Sessions are short and tickets are renewed early, so that the nodes log in
/// again and again during the scenario.
const TEST_CONFIGS: [(&str, &str); 6] = [
    ("default.replication.factor", "3"),
    ("min.insync.replicas", "2"),
    ("connections.max.reauth.ms", "9000"),
    ("sasl.kerberos.ticket.renew.window.factor", "0"),
    ("sasl.kerberos.ticket.renew.jitter", "0"),
    ("sasl.kerberos.min.time.before.relogin", "1000"),
];

/// The realm `EXAMPLE.COM`, whose files are all in the scenario's directory.
struct Realm {
    dir: PathBuf,
    /// The environment variables that point Kerberos programs to the realm.
    environment: Vec<(&'static str, String)>,
    kdc: Option<ChildProcess>,
}

struct KerberosCluster {
    realm: Realm,
    /// The first node's address.
    address: String,
    nodes: Vec<ChildProcess>,
}

pub(super) fn clients_and_nodes_authenticate(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the guide only applies to Thalweg".to_owned(),
        ));
    }
    external_tools::ensure_kerberos_packages()?;
    external_tools::kcat_binary()?;
    let cluster = KerberosCluster::from_guide(context)?;
    for (principal, keytab) in [
        ("backup/localhost", "backup"),
        ("http/localhost", "http"),
        ("bob", "bob"),
    ] {
        cluster.realm.shell(&format!(
            "kadmin.local addprinc -randkey {principal}; kadmin.local ktadd -k {keytab}.keytab {principal}"
        ))?;
    }
    cluster.check_java_client(context)?;
    cluster.check_bad_credentials()?;
    cluster
        .check_replay()
        .map_err(|error| error.context("replaying a token"))?;
    cluster
        .check_key_rotation()
        .map_err(|error| error.context("rotating the nodes' key"))?;
    cluster
        .nodes
        .into_iter()
        .chain(cluster.realm.kdc)
        .try_for_each(ChildProcess::kill)
}

impl Realm {
    fn start(context: &ScenarioContext<'_>) -> Result<Realm, TestError> {
        let dir =
            std::path::absolute(&context.dir).context("resolving the scenario's directory")?;
        let (root, port) = (dir.display(), context.reserve_port());
        // Everything uses TCP, because only TCP ports are reserved.
        let config = format!(
            "[libdefaults]\ndefault_realm = EXAMPLE.COM\ndns_canonicalize_hostname = false\nqualify_shortname = \"\"\n\
             dns_lookup_kdc = false\nudp_preference_limit = 1\n\
             [realms]\nEXAMPLE.COM = {{\nkdc = 127.0.0.1:{port}\nkdc_listen = \"\"\nkdc_tcp_listen = 127.0.0.1:{port}\n\
             database_name = {root}/principals\nkey_stash_file = {root}/stash\ndefault_principal_flags = +preauth\n}}\n\
             [logging]\nkdc = STDERR\nadmin_server = FILE:{root}/kadmin.log\n"
        );
        std::fs::write(dir.join("krb5.conf"), config).context("krb5.conf")?;
        let thalweg = std::path::absolute(external_tools::thalweg_binary()?)
            .context("resolving the binary's path")?;
        std::os::unix::fs::symlink(thalweg, dir.join("thalweg")).context("linking the binary")?;
        let environment = vec![
            (
                "PATH",
                format!(
                    "{root}:{}:/usr/sbin",
                    std::env::var("PATH").unwrap_or_default()
                ),
            ),
            ("KRB5_CONFIG", format!("{root}/krb5.conf")),
            ("KRB5_KDC_PROFILE", format!("{root}/krb5.conf")),
            ("KRB5CCNAME", format!("FILE:{root}/tickets")),
            ("KRB5RCACHEDIR", root.to_string()),
        ];
        let mut realm = Realm {
            dir,
            environment,
            kdc: None,
        };
        realm.shell("kdb5_util create -s -P master-password")?;
        let kdc = ChildProcess::start(
            &mut realm.shell_command("exec krb5kdc -n"),
            &context.path("kdc.log"),
        )?;
        kdc.await_line(CLIENT_DEADLINE, |line| {
            line.contains("commencing operation").then_some(())
        })?;
        realm.kdc = Some(kdc);
        Ok(realm)
    }

    fn shell_command(&self, script: &str) -> Command {
        let mut shell = Command::new("bash");
        shell
            .args(["-euo", "pipefail", "-c", script])
            .current_dir(&self.dir)
            .envs(self.environment.clone());
        shell
    }

    fn shell(&self, script: &str) -> Result<CommandOutput, TestError> {
        run(&mut self.shell_command(script), CLIENT_DEADLINE)
    }

    /// Writes a client config that logs in as `principal` with `NAME.keytab`, and returns its file name.
    fn write_client_config(
        &self,
        name: &str,
        principal: &str,
        service: &str,
    ) -> Result<String, TestError> {
        let file = format!("{name}-to-{service}.properties");
        let config = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required \
             useKeyTab=true keyTab=\"{name}.keytab\" principal=\"{principal}@EXAMPLE.COM\" serviceName={service};\n"
        );
        std::fs::write(self.dir.join(&file), config).context(&file)?;
        Ok(file)
    }

    /// Returns how many ticket-granting tickets the KDC has issued to the nodes.
    fn node_login_count(&self) -> usize {
        let log = self
            .kdc
            .as_ref()
            .map(ChildProcess::output_text)
            .unwrap_or_default();
        let is_login = |line: &&str| {
            line.contains("ISSUE") && line.contains("kafka/localhost@EXAMPLE.COM for krbtgt")
        };
        log.lines().filter(is_login).count()
    }
}

impl KerberosCluster {
    /// Runs the guide's page. Its `properties` block configures the nodes.
    fn from_guide(context: &ScenarioContext<'_>) -> Result<KerberosCluster, TestError> {
        let mut cluster = KerberosCluster {
            realm: Realm::start(context)?,
            address: String::new(),
            nodes: Vec::new(),
        };
        let mut output = String::new();
        for block in code_blocks(PAGE)? {
            let result = match block.info_string.as_str() {
                "properties" => cluster.start_nodes(context, &block.text),
                "sh" => {
                    let script = block
                        .text
                        .replace(&format!("{GUIDE_HOST}:9092"), &cluster.address);
                    let ran = cluster
                        .realm
                        .shell(&script.replace(GUIDE_HOST, "localhost"));
                    ran.map(|ran| output = ran.stdout_text())
                        .and_then(|()| cluster.await_acls(&script))
                }
                "text output" => check_output(&block.text, &output, NumberMatching::Exact),
                "text" => Ok(()),
                other => fail(format!("no test handles blocks of kind `{other}`")),
            };
            result.map_err(|error| error.context(&block.location))?;
        }
        Ok(cluster)
    }

    fn start_nodes(
        &mut self,
        context: &ScenarioContext<'_>,
        properties: &str,
    ) -> Result<(), TestError> {
        let properties = properties
            .replace("\\\n", "")
            .replace(GUIDE_HOST, "localhost");
        let variables = self
            .realm
            .environment
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let wrapper: Vec<String> = std::iter::once("env".to_owned()).chain(variables).collect();
        let mut plans = Vec::new();
        for _ in 0..3 {
            let mut plan = context.launch_config()?.with_wrapper(&wrapper);
            "localhost".clone_into(&mut plan.host);
            let (port, controller_port) = (plan.port, plan.controller_port);
            for (name, value) in properties
                .lines()
                .filter_map(|line| line.split_once('='))
                .chain(TEST_CONFIGS)
            {
                let value = value
                    .replace(":9093", ":CONTROLLER_PORT")
                    .replace(":9092", &format!(":{port}"));
                let value = value.replace("CONTROLLER_PORT", &controller_port.to_string());
                plan = plan.with_config(
                    name,
                    &value.replace("/etc/thalweg", &self.realm.dir.display().to_string()),
                );
            }
            let audit_log = self.realm.dir.join(format!("audit-{}.jsonl", plans.len()));
            plans.push(plan.with_config("thalweg.audit.log", &audit_log.display().to_string()));
        }
        let (plans, nodes) = LaunchConfig::start_cluster(plans, context)?;
        (self.address, self.nodes) = (plans[0].address(), nodes);
        Ok(())
    }

    /// If `script` created ACLs, waits until every node has them. A reader does not type fast enough to need this.
    fn await_acls(&self, script: &str) -> Result<(), TestError> {
        if !script.contains("acl allow") {
            return Ok(());
        }
        for node in &self.nodes {
            let address = node.await_ready()?;
            let port = address.rsplit(':').next().unwrap_or_default();
            let list =
                format!("thalweg acl list -b localhost:{port} --command-config admin.properties");
            let has_last_acl = || {
                Ok(self
                    .realm
                    .shell(&list)?
                    .stdout_text()
                    .contains("billing")
                    .then_some(()))
            };
            poll_until(
                CLIENT_DEADLINE,
                || format!("{address} lacks the ACLs"),
                has_last_acl,
            )?;
        }
        Ok(())
    }

    /// Checks that the Java client is authorized under its mapped name, re-authenticates, and reports a rejection.
    fn check_java_client(&self, context: &ScenarioContext<'_>) -> Result<(), TestError> {
        let Some(jars) = context.tool_or_skip("java", external_tools::kafka_jars())? else {
            return Ok(());
        };
        let user = self.realm.write_client_config("alice", "Alice", "kafka")?;
        let unmapped = self
            .realm
            .write_client_config("backup", "backup/localhost", "kafka")?;
        let mut command = java_command(&jars, None, FAST_STARTUP_FLAGS);
        command
            .arg("-Djava.security.krb5.conf=krb5.conf")
            .current_dir(&self.realm.dir);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("java/KerberosClient.java"));
        let output = run(
            command.args([&self.address, &user, &unmapped]),
            CLIENT_DEADLINE,
        )?
        .stdout_text();
        let expected = "produced to rides\n...TopicAuthorizationException...payroll...\n\
                        re-authenticated and listed [rides]\n\
                        ...SaslAuthenticationException...no rule...applies to backup/localhost@EXAMPLE.COM...";
        check_output(expected, &output, NumberMatching::Exact)?;
        let is_denial = |line: &str| {
            ["User:alice", "payroll", "\"allowed\":false"]
                .iter()
                .all(|part| line.contains(part))
        };
        let has_denial = |node: usize| {
            let log = std::fs::read_to_string(self.realm.dir.join(format!("audit-{node}.jsonl")));
            log.is_ok_and(|log| log.lines().any(is_denial))
        };
        let is_audited = || Ok((0..self.nodes.len()).any(has_denial).then_some(()));
        poll_until(
            CLIENT_DEADLINE,
            || "no audit log has alice's denied request".to_owned(),
            is_audited,
        )
    }

    fn check_bad_credentials(&self) -> Result<(), TestError> {
        let realm = &self.realm;
        self.expect_failure(
            &realm.write_client_config("admin", "admin", "kafak")?,
            "failed to get a Kerberos ticket for kafak/localhost: Server kafak/localhost@EXAMPLE.COM not found",
        )?;
        self.expect_failure(
            &realm.write_client_config("admin", "admin", "http")?,
            "invalid credentials with SASL mechanism GSSAPI",
        )?;
        self.await_node_log(&["authentication failed", "http/localhost@EXAMPLE.COM"])?;
        self.expect_failure(
            &realm.write_client_config("backup", "backup/localhost", "kafka")?,
            "no rule in sasl.kerberos.principal.to.local.rules applies to backup/localhost@EXAMPLE.COM",
        )?;
        self.expect_failure(
            &realm.write_client_config("bob", "admin", "kafka")?,
            "failed to read the key of admin@EXAMPLE.COM from keytab bob.keytab",
        )?;
        realm.shell("kadmin.local cpw -randkey bob; kdestroy")?;
        self.expect_failure(
            &realm.write_client_config("bob", "bob", "kafka")?,
            "failed to log in to Kerberos as bob@EXAMPLE.COM with keytab bob.keytab: Preauthentication failed",
        )?;
        self.expect_failure(
            "alice.properties",
            "the Kerberos ticket cache has no valid ticket (run kinit)",
        )
    }

    /// Relays a real client's requests up to its ticket, and then sends the same requests on a second connection.
    fn check_replay(&self) -> Result<(), TestError> {
        let relay = TcpListener::bind("127.0.0.1:0")?;
        relay.set_nonblocking(true)?;
        let port = relay.local_addr()?.port();
        let script = format!(
            "exec thalweg topic list -b localhost:{port} --command-config admin.properties"
        );
        let process = ChildProcess::start(
            &mut self.realm.shell_command(&script),
            &self.realm.dir.join("relayed.log"),
        )?;
        let accept = || Ok(relay.accept().ok());
        let (mut client, _) = poll_until(
            CLIENT_DEADLINE,
            || "the client did not connect".to_owned(),
            accept,
        )?;
        client.set_read_timeout(Some(CLIENT_DEADLINE))?;
        let address = self.address.replace("localhost", "127.0.0.1");
        let (mut node, mut requests) = (wire::connect(&address)?, Vec::new());
        // The requests are ApiVersions, SaslHandshake and SaslAuthenticate.
        for _ in 0..3 {
            let request = read_frame(&mut client)?;
            client.write_all(&exchange(&mut node, &request)?)?;
            requests.push(request);
        }
        process.kill()?;
        let mut node = wire::connect(&address)?;
        let responses: Vec<bool> = requests
            .iter()
            .map(|request| exchange(&mut node, request).is_ok())
            .collect();
        ensure(responses == [true, true, false], || {
            format!("only the ticket should get no response: {responses:?}")
        })?;
        self.await_node_log(&["Request is a replay"])
    }

    /// Checks that the nodes report a stale keytab, and use a replaced keytab without a restart.
    fn check_key_rotation(&self) -> Result<(), TestError> {
        self.realm.shell(
            "cp kafka.keytab new.keytab; kadmin.local ktadd -k new.keytab kafka/localhost",
        )?;
        self.expect_failure(
            "admin.properties",
            "invalid credentials with SASL mechanism GSSAPI",
        )?;
        self.await_node_log(&["kafka/localhost@EXAMPLE.COM kvno 3", "keytab"])?;
        let logins_before = self.realm.node_login_count();
        self.realm.shell("mv new.keytab kafka.keytab")?;
        let has_renewed = || Ok((self.realm.node_login_count() > logins_before).then_some(()));
        poll_until(
            CLIENT_DEADLINE,
            || "no node renewed its tickets".to_owned(),
            has_renewed,
        )?;
        // Creating a topic needs the controllers, and producing needs a follower.
        let options = format!(
            "-b {} --command-config admin.properties --timeout 200",
            self.address
        );
        let script = format!(
            "thalweg topic create rotated {options}; echo one | thalweg produce rotated {options}"
        );
        self.realm.shell(&script).map(drop)
    }

    fn expect_failure(&self, client_config: &str, message: &str) -> Result<(), TestError> {
        let script = format!(
            "thalweg topic list -b {} --command-config {client_config}",
            self.address
        );
        let output = run_unchecked(&mut self.realm.shell_command(&script), CLIENT_DEADLINE)?;
        ensure(
            !output.status.success() && output.stderr.contains(message),
            || {
                format!(
                    "{client_config} should fail with `{message}`, but got {}: {}",
                    output.status, output.stderr
                )
            },
        )
    }

    /// Waits for a line in the first node's log that contains all `parts`.
    fn await_node_log(&self, parts: &[&str]) -> Result<(), TestError> {
        let has_parts = |line: &str| parts.iter().all(|part| line.contains(part)).then_some(());
        self.nodes[0]
            .await_line(CLIENT_DEADLINE, has_parts)
            .map_err(|error| error.context(format!("{parts:?}")))
    }
}

/// Reads a frame with its size prefix.
fn read_frame(stream: &mut TcpStream) -> Result<Vec<u8>, TestError> {
    let body = wire::read_frame(stream)?;
    Ok([&(body.len() as u32).to_be_bytes()[..], &body].concat())
}

fn exchange(node: &mut TcpStream, request: &[u8]) -> Result<Vec<u8>, TestError> {
    node.write_all(request)?;
    read_frame(node)
}

//! Runs the guide's security page: three nodes with all services from one `thalweg security init`, and real clients
//! with the generated files. The page uses the default ports, so it runs in its own network namespace.

pub(in crate::scenarios) mod certificates;

use super::{DISPLAY_ONLY_BLOCK_TYPES, SECURITY_PAGE, thalweg_binary};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::guide_code_blocks::{CodeBlock, NumberMatching, check_output, code_blocks};
use conformance::harness::ScenarioContext;
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::network::Network;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run, run_unchecked};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// The line that each node logs while it waits for the next node, which the test starts only after that line.
const WAITING_LINES: [&str; 3] = [
    "waiting for the controller",
    "waiting for more brokers",
    "ready ",
];
/// Commands that must fail after the page has run, each with a part of its error message.
const REJECTED_COMMANDS: [(&str, &str); 9] = [
    (
        "thalweg server --data by-hand --console 127.0.0.1:7001 --set listeners=SASL_PLAINTEXT://127.0.0.1:7000 \
         --set security.inter.broker.protocol=SASL_PLAINTEXT --set sasl.enabled.mechanisms=SCRAM-SHA-512",
        "broker.protocol=SCRAM-SHA-512, set listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config=",
    ),
    (
        "thalweg user create bob --generate",
        "user bob already exists",
    ),
    (
        "thalweg user create node --generate",
        "node is reserved for a certificate",
    ),
    ("thalweg user delete alice", "user alice does not exist"),
    (
        "thalweg user set-password alice --generate",
        "user alice does not exist",
    ),
    ("thalweg user create dave </dev/null", "it is empty"),
    (
        "thalweg user create dave --client-files security/clients/admin",
        "never overwritten",
    ),
    (
        "thalweg user create dave --generate --command-config security/carol.properties",
        "CLUSTER_AUTHORIZATION_FAILED",
    ),
    (
        "curl -fsS --cacert security/ca.pem https://localhost:8082/topics",
        "401",
    ),
];
/// Logins that must fail. A node logs these, so they run after the logs were checked.
const REJECTED_LOGINS: [(&str, &str); 6] = [
    (
        "THALWEG_COMMAND_CONFIG= thalweg topic list --timeout 2s",
        "If the listener requires TLS or a login",
    ),
    (
        "thalweg topic list --command-config security/clients/alice/client.properties",
        "invalid credentials",
    ),
    (
        "kcat -F security/clients/admin/kcat.conf -X sasl.password=wrong -L -m 2",
        "Invalid username or password",
    ),
    (
        "kcat -F security/clients/alice/kcat.conf -L -m 2",
        "Invalid username or password",
    ),
    (
        "PGSERVICEFILE=security/clients/alice/pg_service.conf psql service=thalweg -c 'SELECT 1'",
        "authentication failed",
    ),
    (
        "thalweg user create erin --client-files erin && thalweg user set-password erin -g -m SCRAM-SHA-256 && \
         thalweg topic list --command-config erin/client.properties",
        "invalid credentials",
    ),
];

const WITHOUT_FIRST_NODE: &str = "echo '{\"amount\":40}' | thalweg produce payments
    PGSERVICEFILE=security/clients/admin/pg_service.conf psql service=thalweg -c 'SELECT 1'";

/// Logs in with PLAIN until the node with the process ID `$pid` is seen to hash a password outside its event loops.
const AWAIT_PASSWORD_THREAD: &str = "until [[ -v seen ]]; do
      kcat -F security/clients/admin/kcat.conf -b localhost:9092 -L >/dev/null &
      while [[ ! -v seen && -d /proc/$! ]]; do grep -qsx password-check /proc/$pid/task/*/comm && seen=1; done
      wait $!
    done";
/// A user who may write to one topic, and who has no registry URL.
const PRODUCE_WITHOUT_REGISTRY: &str = "thalweg acl allow carol produce --topic payments >/dev/null
    until echo '{\"amount\":0}' | thalweg produce payments --command-config security/carol.properties 2>errors
    do :; done; cat errors >&2";

/// A user of one topic can work with its subject, and a grant applies even though the registry has just seen a denial.
const USE_OWN_SUBJECT: &str = "thalweg user create frank --client-files frank; thalweg topic create rates
    frank() { thalweg \"$@\" --command-config frank/client.properties; }; echo '\"int\"' > int.avsc
    echo schema.registry.url=https://localhost:8081 >> frank/client.properties
    until frank schema show rates-value 2>errors; grep -q 403 errors; do :; done
    thalweg acl allow frank produce --topic rates
    for port in 9092 9192 9292; do
      until kcat -F frank/kcat.conf -b localhost:$port -L | grep -q rates; do :; done
    done
    frank schema register rates-value int.avsc; frank schema check rates-value int.avsc
    frank schema show rates-value; frank schema show --id 1; frank schema compatibility rates-value";

/// Gives node 1 a certificate that other nodes would reject, and then one that expires soon. The services keep the
/// certificate that the node uses, and the health check, `doctor` and the console report both.
const REPLACE_CERTIFICATE: &str = r#"install_certificate() {
      openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -subj /CN=node-1 -out csr
      printf 'subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1\nextendedKeyUsage=%s\n' $1 > extensions
      openssl x509 -req -in csr -CA security/ca.pem -CAkey security/ca-key.pem -days 10 -extfile extensions >> key
      mv key security/node-1/node.pem
    }
    served() { openssl s_client -connect 127.0.0.1:$1 </dev/null 2>/dev/null | openssl x509 -noout -serial; }
    set -x; before=$(served 8082)

    install_certificate serverAuth
    test $(served 8082) = $before; test $(served 8088) = $before
    if thalweg cluster health > report; then exit 1; fi
    grep 'error: broker 1 has refused its new TLS files' report

    install_certificate serverAuth,clientAuth
    test $(served 8082) != $before; test $(served 8088) != $before
    thalweg cluster health --wait > report
    grep 'warning: broker 1 has a certificate that expires in 9 days' report
    { thalweg doctor || true; } > report; grep 'expires in 9 days' report
    curl -fsS -K security/clients/admin/curlrc https://localhost:8080/api/overview > report
    grep 'expires in 9 days' report
    curl -fsS http://127.0.0.1:9404/metrics > report; grep ^thalweg_certificate_expiry_timestamp_seconds report
    until grep -q alice security/node-*/audit.jsonl; do :; done"#;

/// A reader's machine and terminal.
struct Machine<'s> {
    ctx: &'s ScenarioContext<'s>,
    network: Network,
    /// The `export` lines of the blocks so far, which apply to later blocks as in one terminal.
    exports: String,
    last_output: String,
    nodes: Vec<ChildProcess>,
}

pub(in crate::scenarios) fn secure_cluster_starts_without_warnings(
    ctx: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let mut machine = Machine::new(ctx)?;
    for block in code_blocks(SECURITY_PAGE)? {
        machine
            .run_block(&block)
            .map_err(|error| error.context(&block.location))?;
    }
    ensure(machine.nodes.len() == WAITING_LINES.len(), || {
        format!("{SECURITY_PAGE} does not start three nodes")
    })?;
    REJECTED_COMMANDS
        .into_iter()
        .try_for_each(|(line, error)| machine.expect_error(line, error))?;
    machine
        .nodes
        .iter()
        .try_for_each(|node| check_log(&node.output_text(), |_| false))?;
    let pid = machine.nodes[0].pid();
    run(
        &mut machine.shell(&format!("pid={pid}; {AWAIT_PASSWORD_THREAD}")),
        CLIENT_DEADLINE,
    )?;
    let warnings = run(
        &mut machine.shell(PRODUCE_WITHOUT_REGISTRY),
        CLIENT_DEADLINE,
    )?
    .stderr;
    ensure(warnings.is_empty(), || {
        format!("produce warned an ordinary user: {warnings}")
    })?;
    run(&mut machine.shell(USE_OWN_SUBJECT), CLIENT_DEADLINE)?;
    REJECTED_LOGINS
        .into_iter()
        .try_for_each(|(line, error)| machine.expect_error(line, error))?;
    run(&mut machine.shell(REPLACE_CERTIFICATE), CLIENT_DEADLINE)?;
    stop_node(machine.nodes.remove(0))?;
    // The client files name every node, so they keep working without the first one.
    run(&mut machine.shell(WITHOUT_FIRST_NODE), CLIENT_DEADLINE)?;
    std::mem::take(&mut machine.nodes)
        .into_iter()
        .try_for_each(stop_node)
}

fn stop_node(node: ChildProcess) -> Result<(), TestError> {
    node.send_sigterm()?;
    node.await_exit(CLIENT_DEADLINE)?;
    check_log(&node.output_text(), |line| {
        let expected = [
            "authentication failed",
            "TLS failed",
            "failed to reload TLS files",
        ];

        expected.iter().any(|text| line.contains(text))
    })?;
    node.stop()
}

fn check_log(log: &str, is_expected: impl Fn(&str) -> bool) -> Result<(), TestError> {
    let is_problem = |line: &&str| {
        line.contains(" WARN ") || line.contains(" ERROR ") || line.starts_with("thalweg:")
    };
    ensure(!log.contains("unclean shutdown"), || {
        "a new node reported an unclean shutdown".to_owned()
    })?;
    let problems: Vec<&str> = log
        .lines()
        .filter(is_problem)
        .filter(|line| !is_expected(line))
        .collect();
    ensure(log.contains(" INFO ") && problems.is_empty(), || {
        format!("a node logged:\n{}", problems.join("\n"))
    })
}

/// Puts the programs that the page uses into the directory `bin`.
fn install_tools(ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
    let bin = ctx.path("bin");
    std::fs::create_dir(&bin).context(bin.display())?;
    let mut java = java_command(&external_tools::kafka_jars()?, None, FAST_STARTUP_FLAGS);
    java.arg("org.apache.kafka.tools.ConsoleProducer");
    let thalweg =
        std::path::absolute(thalweg_binary(ctx)?).context("resolving the binary's path")?;
    external_tools::kcat_binary()?;
    external_tools::psql_binary()?;
    external_tools::debian_binary("openssl", "version")?;
    write_script(&bin.join("thalweg"), &Command::new(thalweg))?;
    write_script(
        &bin.join("python3"),
        &Command::new(external_tools::python_with_clients()?),
    )?;
    write_script(&bin.join("kafka-console-producer.sh"), &java)
}

fn write_script(path: &Path, command: &Command) -> Result<(), TestError> {
    let words = [command.get_program()]
        .into_iter()
        .chain(command.get_args());
    let words: Vec<String> = words.map(|word| format!("'{}'", word.display())).collect();
    std::fs::write(
        path,
        format!("#!/bin/sh\nexec {} \"$@\"\n", words.join(" ")),
    )
    .context(path.display())?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).context(path.display())
}

impl<'s> Machine<'s> {
    fn new(ctx: &'s ScenarioContext<'s>) -> Result<Machine<'s>, TestError> {
        if ctx.harness.target == BrokerKind::Kafka {
            return Err(TestError::Skipped(
                "the guide only applies to Thalweg".to_owned(),
            ));
        }

        install_tools(ctx)?;
        Ok(Machine {
            ctx,
            network: Network::new(1)?,
            exports: String::new(),
            last_output: String::new(),
            nodes: Vec::new(),
        })
    }

    fn shell(&self, text: &str) -> Command {
        let [program, namespace] = self.network.command_prefix(1);
        let path = format!(
            "{}:{}",
            self.ctx.path("bin").display(),
            std::env::var("PATH").unwrap_or_default()
        );
        let mut command = Command::new(program);
        command
            .arg(namespace)
            .args(["bash", "-euo", "pipefail", "-c"])
            .arg(format!("{}{text}", self.exports));
        command
            .current_dir(&self.ctx.dir)
            .env("PATH", path)
            .env("HOME", &self.ctx.dir)
            .env("no_proxy", "*");
        command
    }

    fn run_block(&mut self, block: &CodeBlock) -> Result<(), TestError> {
        let text = &block.text;
        let output = match block.info_string.as_str() {
            "sh" => run(&mut self.shell(text), CLIENT_DEADLINE)?,
            "python" => run(
                &mut self.shell(&format!("python3 - <<'END'\n{text}END\n")),
                CLIENT_DEADLINE,
            )?,
            "sh fails" => {
                let output = run_unchecked(&mut self.shell(text), CLIENT_DEADLINE)?;
                ensure(!output.status.success(), || {
                    "the command should have failed".to_owned()
                })?;
                output
            }
            "sh nodes" => return self.start_nodes(text),
            "text output" => return check_output(text, &self.last_output, NumberMatching::Exact),
            kind if DISPLAY_ONLY_BLOCK_TYPES.contains(&kind) => return Ok(()),
            other => {
                return fail(format!(
                    "no test handles blocks of kind `{other}` on this page"
                ));
            }
        };
        self.last_output = format!("{}\n{}", output.stdout_text(), output.stderr);
        self.exports.extend(
            text.split_inclusive('\n')
                .filter(|line| line.starts_with("export ")),
        );
        Ok(())
    }

    fn start_nodes(&mut self, text: &str) -> Result<(), TestError> {
        for line in text.lines() {
            let id = self.nodes.len() + 1;
            let waiting = WAITING_LINES.get(id - 1).unwrap_or(&"ready ");

            let log = self.ctx.path(&format!("node-{id}.log"));
            let node = ChildProcess::start(&mut self.shell(&format!("exec {line}")), &log)?;
            node.await_line(CLIENT_DEADLINE, |line| line.contains(waiting).then_some(()))?;
            self.nodes.push(node);
        }
        self.nodes
            .iter()
            .try_for_each(|node| node.await_ready().map(drop))
    }

    fn expect_error(&self, line: &str, error: &str) -> Result<(), TestError> {
        let output = run_unchecked(&mut self.shell(line), CLIENT_DEADLINE)?;
        ensure(
            !output.status.success() && output.stderr.contains(error),
            || {
                format!(
                    "`{line}` should fail with `{error}`: {}; {}",
                    output.status, output.stderr
                )
            },
        )
    }
}

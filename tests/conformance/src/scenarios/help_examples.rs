//! Runs every example in every command's help, as a user would paste it into a shell.

use super::cli_commands::thalweg_binary;
use super::guide::AUTHORIZER_CONFIGS;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, Node};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, last_lines, run, run_unchecked};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Commands that create the topics and groups that the examples use. They are rerun after any example that may have
/// deleted them.
const SETUP_COMMANDS: [&str; 10] = [
    "thalweg topic create rides orders load copy users test-1 -p 2 --if-not-exists",
    "thalweg config set --topic rides retention.ms=-1 --unset retention.bytes",
    "thalweg config set --topic users cleanup.policy=delete",
    "seq 1 100 | thalweg produce rides -p 0 --raw",
    "seq 1 20 | thalweg produce load",
    "thalweg consume rides -g billing -n 1",
    "seq 1 20 | thalweg produce orders --transaction",
    r#"echo '{"type":"record","name":"Ride","fields":[{"name":"city","type":"string"}]}' > ride.avsc"#,
    "thalweg schema register rides-value ride.avsc",
    r#"sed 's/"Ride"/"Ride","doc":"by car"/' ride.avsc | thalweg schema register rides-value - -t avro"#,
];
/// The source addresses in the examples of `thalweg mirror`, each with a topic to create there.
const MIRROR_SOURCES: [(&str, &str); 2] = [
    ("kafka.example.com:9092", "clicks"),
    ("billing.example.com:9093", "billing-invoices"),
];
/// The error returned to unauthenticated clients.
const UNAUTHENTICATED_ERROR: &str = "DELEGATION_TOKEN_REQUEST_NOT_ALLOWED";
/// The help examples that cannot succeed on this single-node cluster without authentication, each with the error that
/// it must print.
#[rustfmt::skip]
const EXPECTED_FAILURES: [(&str, &str); 18] = [
    ("thalweg cluster drain 3", "broker 3 does not exist"),
    ("thalweg cluster drain 3 --execute", "broker 3 does not exist"),
    ("thalweg topic undelete rides", "topic rides already exists"),
    ("thalweg cluster backup", "backups need tiered storage"),
    ("thalweg cluster backup --now", "backups need tiered storage"),
    ("thalweg cluster restore --config server.properties --take-over", "server.properties"),
    ("thalweg cluster restore --config server.properties --from-prefix production/ --dry-run", "server.properties"),
    ("thalweg cluster restore --config server.properties --topics drivers --as drivers-restored", "server.properties"),
    ("thalweg storage salvage --dry-run -c server.properties rides-0", "none of the node's log.dirs has rides-0"),
    ("thalweg cluster unregister 3", "BROKER_ID_NOT_REGISTERED"),
    ("thalweg cluster add-controller 4", "node 4 is not replicating the metadata log"),
    ("thalweg cluster remove-controller 4", "node 4 is not a voter"),
    ("thalweg token create", UNAUTHENTICATED_ERROR),
    ("thalweg token create --renewer bob --lifetime 7d > job.properties", UNAUTHENTICATED_ERROR),
    ("thalweg token list", UNAUTHENTICATED_ERROR),
    ("thalweg token list --owner alice", UNAUTHENTICATED_ERROR),
    ("thalweg token renew 6rhYFzCBSuSLQh4KGWsYhQ --for 12h", UNAUTHENTICATED_ERROR),
    ("thalweg token expire 6rhYFzCBSuSLQh4KGWsYhQ", UNAUTHENTICATED_ERROR),
];

/// A working directory and environment with `thalweg` on the `PATH`.
struct Shell {
    dir: PathBuf,
    path: String,
    address: String,
    /// Whether to add `-o json` to the examples, and check that they print JSON.
    is_json: bool,
}

impl Shell {
    fn build_command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(&self.dir);
        command
            .env("PATH", &self.path)
            .env("HOME", &self.dir)
            .env("TMPDIR", &self.dir);
        command
            .env_remove("XDG_CONFIG_HOME")
            .env("THALWEG_BOOTSTRAP", &self.address);
        command
    }

    fn run_for_stdout(&self, line: &str) -> Result<String, TestError> {
        run(&mut self.build_command(line), CLIENT_DEADLINE).map(|output| output.stdout_text())
    }

    /// Returns the examples of a command and all its subcommands, in help order.
    fn collect_help_examples(&self, command: &str) -> Result<Vec<String>, TestError> {
        let help = self.run_for_stdout(&format!("{command} --help"))?;
        let section = |heading: &'static str| {
            let lines = help
                .lines()
                .skip_while(move |line| *line != heading)
                .skip(1);
            lines
                .take_while(|line| line.starts_with("  "))
                .filter_map(|line| line.strip_prefix("  "))
        };
        let mut examples: Vec<String> = section("Examples:").map(str::to_owned).collect();
        let names = section("Commands:").filter(|line| !line.starts_with(' '));
        for name in names
            .filter_map(|line| line.split(' ').next())
            .filter(|name| *name != "help")
        {
            examples.extend(self.collect_help_examples(&format!("{command} {name}"))?);
        }
        Ok(examples)
    }
}

/// Runs every example from the commands' help text, in three groups: examples that need a running cluster, examples
/// that read the stopped node's files, and examples that start a server.
pub(super) fn help_examples_run(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    run_examples(context, false)
}

/// Runs the examples with `-o json`, and checks that each line on standard output is a JSON object, even after an
/// error.
pub(super) fn help_examples_print_json(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    run_examples(context, true)
}

fn run_examples(context: &ScenarioContext<'_>, is_json: bool) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the examples only apply to Thalweg".to_owned(),
        ));
    }
    let exe = thalweg_binary(context)?;
    let mut plan = context
        .launch_config()?
        .with_config("group.initial.rebalance.delay.ms", "0");
    for setting in AUTHORIZER_CONFIGS {
        let (name, value) = setting
            .split_once('=')
            .expect("the setting should be NAME=VALUE");
        plan = plan.with_config(name, value);
    }
    let node = plan.start(context)?;
    let dir = exe.parent().unwrap_or(Path::new("/")).display().to_string();
    let path = format!("{dir}:{}", std::env::var("PATH").unwrap_or_default());
    let shell = Shell {
        dir: context.dir.clone(),
        path,
        address: node.address.clone(),
        is_json,
    };
    let mut examples = shell.collect_help_examples("thalweg")?;
    examples.retain(|example| !is_json || is_checked_for_json(example));
    ensure(examples.len() > 70, || {
        format!("only {} examples were found", examples.len())
    })?;
    let sources = start_mirror_sources(context, &shell, &mut examples)?;
    let is_of_files =
        |line: &str| line.starts_with("thalweg storage") || line.contains("server.properties");
    let (of_nodes, of_clients): (Vec<String>, Vec<String>) =
        examples.into_iter().partition(|line| starts_server(line));
    let (of_files, of_clients): (Vec<String>, Vec<String>) =
        of_clients.into_iter().partition(|line| is_of_files(line));
    let seed = SETUP_COMMANDS.join(" && ");
    let mut is_ready = false;
    for example in &of_clients {
        if !is_ready {
            shell
                .run_for_stdout(&seed)
                .context(format!("setting up for `{example}`"))?;
        }
        run_example(&shell, example)?;
        is_ready = preserves_test_data(example);
    }
    sources.into_iter().try_for_each(Node::kill)?;
    for (_, topic) in MIRROR_SOURCES {
        let write = format!("thalweg topic describe {topic} && echo 21 | thalweg produce {topic}");
        shell
            .run_for_stdout(&write)
            .context("writing to a topic that the examples have mirrored and cut over")?;
    }
    write_configuration(context, &shell)?;
    for example in of_files
        .iter()
        .filter(|line| line.contains("server.properties"))
    {
        run_example(&shell, example)?;
    }
    node.stop()?;
    let data = shell.dir.join("thalweg-data");
    std::os::unix::fs::symlink(&plan.data, &data).context(data.display())?;
    for example in of_files
        .iter()
        .filter(|line| !line.contains("server.properties"))
    {
        run_example(&shell, example)?;
    }
    of_nodes
        .iter()
        .try_for_each(|example| run_server_example(context, &shell, example))
}

/// Starts a node for each of [`MIRROR_SOURCES`], and puts its address into the examples.
fn start_mirror_sources(
    context: &ScenarioContext<'_>,
    shell: &Shell,
    examples: &mut [String],
) -> Result<Vec<Node>, TestError> {
    shell.run_for_stdout("echo security.protocol=PLAINTEXT > source.properties")?;
    let start = |(placeholder, topic): (&str, &str)| {
        let node = context.launch_config()?.start(context)?;
        let at = &node.address;
        shell.run_for_stdout(&format!(
            "thalweg topic create {topic} -b {at} && seq 1 20 | thalweg produce {topic} -b {at}"
        ))?;
        examples
            .iter_mut()
            .for_each(|example| *example = example.replace(placeholder, at));
        Ok(node)
    };
    MIRROR_SOURCES.into_iter().map(start).collect()
}

/// Returns false for commands without JSON output, and for those that are too slow to run a second time.
fn is_checked_for_json(example: &str) -> bool {
    let skipped = ["completion", "man", "demo", "sql"].map(|command| format!("thalweg {command}"));
    !starts_server(example) && !skipped.iter().any(|command| example.starts_with(command))
}

/// Returns whether an example is known to preserve everything that [`SETUP_COMMANDS`] creates.
fn preserves_test_data(example: &str) -> bool {
    const SAFE_SUBCOMMANDS: &str = "list describe get cluster token user acl security profile version debug doctor \
                                    quota bench produce consume offsets verify lag show check diff export completion man \
                                    mirror set reset-offsets streams producers hanging apply migrate register \
                                    compatibility sql";

    // The command may follow another one that provides its input.
    let Some((_, arguments)) = example.split_once("thalweg ") else {
        return false;
    };

    arguments
        .split(' ')
        .take(2)
        .any(|word| SAFE_SUBCOMMANDS.split(' ').any(|safe| safe == word))
}

/// Returns whether an example runs until it is stopped.
fn starts_server(example: &str) -> bool {
    let commands = [
        "dev",
        "server",
        "schema-registry",
        "rest-proxy",
        "console",
        "sql-server",
    ];
    commands
        .iter()
        .any(|command| example.starts_with(&format!("thalweg {command}")))
}

fn run_example(shell: &Shell, example: &str) -> Result<(), TestError> {
    let mut line = example.to_owned();
    if example.contains("topic create") {
        line = format!("thalweg topic delete rides orders users --if-exists >&2 && {line}");
    }
    if example.starts_with("thalweg security init") {
        line = format!("rm -rf security && {line}");
    }
    // The nodes that these steps would check are not running.
    if example.contains("rotate-ca reissue") || example.contains("rotate-ca finish") {
        line.push_str(" --skip-node 1,2,3,4");
    }
    if example.contains(" payments") {
        let ids = shell.run_for_stdout("thalweg transaction list -o json")?;
        let id = ids
            .split("\"transactional_id\":\"")
            .nth(1)
            .and_then(|rest| rest.split('"').next());
        line = line.replace("payments", id.unwrap_or("no id"));
    }
    // Leave examples unchanged if they choose a format, or if their output goes to a file or another program.
    let ends_with_thalweg = line
        .rsplit(" | ")
        .next()
        .is_some_and(|last| last.contains("thalweg "));
    let has_own_output = [" -o ", " --format ", " -f ", " > "]
        .iter()
        .any(|option| line.contains(option));
    let adds_json = shell.is_json && ends_with_thalweg && !has_own_output;
    if adds_json {
        line.push_str(" -o json");
    }
    let output = run_unchecked(&mut shell.build_command(&line), CLIENT_DEADLINE)?;
    let is_object = |line: &str| {
        serde_json::from_str::<serde_json::Value>(line).is_ok_and(|value| value.is_object())
    };
    ensure(
        !adds_json || output.stdout_text().lines().all(is_object),
        || {
            format!(
                "`{line}` does not print JSON lines: {}",
                last_lines(&output.stdout_text())
            )
        },
    )?;
    let expected_error = EXPECTED_FAILURES
        .iter()
        .find(|(failing, _)| *failing == example)
        .map(|(_, expected_error)| *expected_error);
    match (output.status.success(), expected_error) {
        (true, None) => Ok(()),
        (false, Some(expected_error)) if output.stderr.contains(expected_error) => Ok(()),
        _ => fail(format!(
            "`{example}`: {}; stdout: {}; stderr: {}",
            output.status,
            last_lines(&output.stdout_text()),
            last_lines(&output.stderr)
        )),
    }
}

/// Writes the `server.properties` that the examples use, for an unformatted node.
fn write_configuration(context: &ScenarioContext<'_>, shell: &Shell) -> Result<(), TestError> {
    let (port, controller) = (context.reserve_port(), context.reserve_port());
    let text = format!(
        "process.roles=broker,controller\nnode.id=1\nlog.dirs={}/formatted\ncontroller.listener.names=CONTROLLER\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
         controller.quorum.bootstrap.servers=127.0.0.1:{controller}\n\
         offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n",
        shell.dir.display()
    );
    let file = shell.dir.join("server.properties");
    std::fs::write(&file, text).context(file.display())
}

/// Runs an example that starts a server, then stops it. Its default ports are replaced, because they may be in use.
fn run_server_example(
    context: &ScenarioContext<'_>,
    shell: &Shell,
    example: &str,
) -> Result<(), TestError> {
    const PORTS: [&str; 5] = [":9092", ":8080", ":8081", ":8082", ":8088"];
    let line = PORTS.iter().fold(example.to_owned(), |line, port| {
        line.replace(port, &format!(":{}", context.reserve_port()))
    });
    let needs_ports = example.starts_with("thalweg dev") && !example.contains("--free-ports");
    let line = format!(
        "exec {line}{}",
        if needs_ports { " --free-ports" } else { "" }
    );
    let node = ChildProcess::start(
        &mut shell.build_command(&line),
        &context.path("example.log"),
    )?;
    let is_ready =
        |line: &str| line.starts_with("ready ") || line.starts_with(r#"{"bootstrap_servers":"#);
    node.await_line(CLIENT_DEADLINE, |line| is_ready(line).then_some(()))
        .context(example)?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || {
        format!("`{example}` exited with {status}")
    })
}

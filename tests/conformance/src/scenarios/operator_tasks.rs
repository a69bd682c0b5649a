//! Manual operator tasks, and what the commands and the node's log report about them.

use super::cli_commands::{Cli, ensure_contains, thalweg_binary};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, Node};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, Signal, poll_until, run, run_unchecked};
use conformance::wire;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Skips the scenario when Kafka is under test, because it only applies to Thalweg.
fn skip_unless_thalweg(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    match context.harness.target {
        BrokerKind::Kafka => Err(TestError::Skipped(
            "this scenario only applies to Thalweg".to_owned(),
        )),
        BrokerKind::Thalweg => Ok(()),
    }
}

/// Writes a file with one line.
fn write_one_line_file(context: &ScenarioContext<'_>, line: &str) -> Result<PathBuf, TestError> {
    let path = context.path("line.txt");
    std::fs::write(&path, format!("{line}\n")).context(path.display())?;
    Ok(path)
}

/// Regression test: `consume --follow --timeout` never exited.
pub(super) fn consume_follow_times_out(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = context.launch_config()?.start(context)?;
    let cli = Cli::for_node(context, &node)?;
    cli.run_with_stdin(
        &["produce", "rides"],
        &write_one_line_file(context, "only")?,
    )?;
    let output = cli.run_for_stdout(&["consume", "rides", "--follow", "--timeout", "1"])?;
    ensure(output == "only\n", || {
        format!("`consume --follow` printed {output:?}")
    })?;
    node.stop()?;
    // The time that a member takes to join does not count toward the timeout.
    let node = context
        .launch_config()?
        .with_config("group.initial.rebalance.delay.ms", "3000")
        .start(context)?;
    let cli = Cli::for_node(context, &node)?;
    cli.run_with_stdin(
        &["produce", "walks"],
        &write_one_line_file(context, "only")?,
    )?;
    let output = cli.run_for_stdout(&[
        "consume",
        "walks",
        "--follow",
        "--timeout",
        "2",
        "--group",
        "g",
        "--from",
        "earliest",
    ])?;
    ensure(output == "only\n", || {
        format!("a group member printed {output:?}")
    })?;
    node.stop()
}

/// Regression test: the commands that the demo suggested used a binary name that was not on the `PATH`.
pub(super) fn demo_hints_are_runnable(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    // Use a path with spaces, which a shell would split.
    let dir = context.path("a folder of mine");
    std::fs::create_dir(&dir).context(dir.display())?;
    let copy = dir.join("thalweg");
    std::fs::copy(&exe, &copy).context(copy.display())?;
    let mut command = Command::new(&copy);
    command
        .args(["demo", "--records", "5000", "--listen", "127.0.0.1:0"])
        .env("TMPDIR", &dir);
    let demo = ChildProcess::start(&mut command, &context.path("demo.log"))?;
    demo.await_ready()?;
    let output = demo.output_text();
    let hints: Vec<&str> = output
        .lines()
        .filter(|line| line.starts_with("  "))
        .map(str::trim)
        .collect();
    ensure(hints.len() >= 3, || format!("too few hints in: {output}"))?;
    for hint in hints {
        let output = run(
            Command::new("sh").args(["-c", hint]).current_dir("/"),
            CLIENT_DEADLINE,
        )?
        .stdout_text();
        let lines = if hint.contains("consume") || hint.contains("kcat") {
            5
        } else {
            0
        };
        ensure(output.lines().count() >= lines, || {
            format!("`{hint}` prints: {output}")
        })?;
    }
    let status = demo.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || {
        format!("the demo exited with {status}")
    })
}

/// Regression test: the demo's records had timestamps from weeks ago, and the next retention check deleted them.
pub(super) fn demo_records_survive_retention(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let node = context
        .launch_config()?
        .with_config("log.retention.check.interval.ms", "100")
        .start(context)?;
    let cli = Cli::for_node(context, &node)?;
    cli.run_for_stdout(&[
        "demo",
        "--once",
        "--records",
        "5000",
        "--bootstrap",
        &node.address,
    ])?;
    cli.run_for_stdout(&[
        "topic",
        "create",
        "witness",
        "--partitions",
        "1",
        "--config",
        "retention.ms=1",
    ])?;
    // Wait for two retention checks. The first may have examined the demo's topic before its records were there.
    for _ in 0..2 {
        cli.run_with_stdin(
            &["produce", "witness"],
            &write_one_line_file(context, "old at once")?,
        )?;
        poll_until(
            CLIENT_DEADLINE,
            || "an expired record was not deleted".to_owned(),
            || {
                let records = cli.run_for_stdout(&["consume", "witness"])?;
                Ok(records.is_empty().then_some(()))
            },
        )?;
    }
    let left = cli.run_for_stdout(&["consume", "rides"])?.lines().count();
    ensure(left == 5000, || {
        format!("{left} of the demo's 5000 records are left")
    })?;
    node.stop()
}

/// Regression test: `topic create` warned about configs that have no effect, but `config set` did not.
pub(super) fn warns_about_no_op_configs(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let node = context.launch_config()?.start(context)?;
    let cli = Cli::for_node(context, &node)?;
    cli.run_for_stdout(&["topic", "create", "rides"])?;
    for (words, expected) in [
        (
            &["--topic", "rides", "preallocate=true"][..],
            "preallocate is not implemented yet",
        ),
        (&["--topic", "rides", "retention.ms=100000"], ""),
        (
            &["--broker", "default", "background.threads=11"],
            "background.threads is not applicable",
        ),
    ] {
        let output = run(
            &mut cli.build_command(&[&["config", "set"], words].concat()),
            CLIENT_DEADLINE,
        )?
        .stderr;
        ensure(
            output.contains(expected) && output.is_empty() == expected.is_empty(),
            || format!("config set {words:?}: {output}"),
        )?;
    }
    node.stop()
}

/// Regression test: a standalone node opened a second port (the client port plus one) for a controller listener that
/// nothing used. Also checks that a data directory written by a node with a controller listener can still be used by a
/// node without one.
pub(super) fn single_node_opens_one_port(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let before = context.launch_config()?.with_config_file();
    before.format_storage(context, &[])?;
    let node = before.start(context)?;
    ensure(node_port_count(&node)? == 2, || {
        "a node with a controller listener should open two ports".to_owned()
    })?;
    node.stop()?;
    let exe = thalweg_binary(context)?;
    for data in [before.data.clone(), context.path("new")] {
        let node = CustomArgsNode::start(context, &exe, &data, &[])?;
        let ports = listening_port_count(node.process.pid())?;
        ensure(ports == 1, || {
            format!("{ports} ports are open on {}", data.display())
        })?;
        Cli {
            binary: exe.clone(),
            address: node.address.clone(),
        }
        .run_for_stdout(&["topic", "create", "rides"])?;
        node.stop()?;
    }
    Ok(())
}

fn node_port_count(node: &Node) -> Result<usize, TestError> {
    listening_port_count(node.child.pid())
}

/// Returns the number of TCP sockets that a process listens on.
fn listening_port_count(pid: u32) -> Result<usize, TestError> {
    let dir = format!("/proc/{pid}/fd");
    let mut inodes = Vec::new();
    for entry in std::fs::read_dir(&dir).context(&dir)? {
        // A descriptor may be closed during the listing.
        let target = entry
            .ok()
            .and_then(|entry| std::fs::read_link(entry.path()).ok())
            .unwrap_or_default();
        let target = target.to_string_lossy().into_owned();
        inodes.extend(
            target
                .strip_prefix("socket:[")
                .and_then(|rest| rest.strip_suffix(']'))
                .map(str::to_owned),
        );
    }
    let mut count = 0;
    for table in ["tcp", "tcp6"] {
        let path = format!("/proc/{pid}/net/{table}");
        let text = std::fs::read_to_string(&path).context(&path)?;
        let is_ours = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            words.get(3) == Some(&"0A")
                && words
                    .get(9)
                    .is_some_and(|inode| inodes.iter().any(|candidate| candidate == inode))
        };
        count += text.lines().filter(|line| is_ours(line)).count();
    }
    Ok(count)
}

/// A node started with explicit arguments instead of a [`LaunchConfig`].
struct CustomArgsNode {
    process: ChildProcess,
    address: String,
}

impl CustomArgsNode {
    fn start(
        context: &ScenarioContext<'_>,
        binary: &Path,
        data: &Path,
        further: &[&str],
    ) -> Result<CustomArgsNode, TestError> {
        let mut command = Command::new(binary);
        command
            .args(["server", "--listen", "127.0.0.1:0", "--data"])
            .arg(data)
            .args(further);
        let (process, address) =
            ChildProcess::start_until_ready(&mut command, &context.path("own.log"))?;
        Ok(CustomArgsNode { process, address })
    }

    fn stop(self) -> Result<(), TestError> {
        self.process.stop()
    }
}

/// Regression test: with a wrong advertised address, commands hung for 30 seconds and then reported only the address.
pub(super) fn wrong_advertised_address(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let node = context
        .launch_config()?
        .with_config("advertised.listeners", "PLAINTEXT://nowhere.invalid:9092")
        .start(context)?;
    let cli = Cli::for_node(context, &node)?;
    let line = write_one_line_file(context, "x")?;
    for words in [
        &["topic", "create", "rides"][..],
        &["produce", "rides", &line.display().to_string()],
    ] {
        let output = run_unchecked(&mut cli.build_command(words), CLIENT_DEADLINE)?;
        ensure(!output.status.success(), || {
            format!("{words:?} succeeded despite the wrong advertised address")
        })?;
        let parts = [
            &*node.address,
            "broker 1 advertises nowhere.invalid:9092",
            "set advertised.listeners",
        ];
        ensure_contains(&output.stderr, &parts)?;
        ensure(!output.stderr.contains("within"), || {
            format!("the command retried until it timed out: {}", output.stderr)
        })?;
    }
    node.stop()
}

/// Regression test: log levels could only be set through the environment at startup.
pub(super) fn dynamic_log_levels(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let exe = thalweg_binary(context)?;
    let flags = [
        "--log-level",
        "off,thalweg_server=debug",
        "--log-format",
        "json",
    ];
    let node = CustomArgsNode::start(context, &exe, &context.path("data"), &flags)?;
    let cli = Cli {
        binary: exe,
        address: node.address.clone(),
    };
    let get = || {
        cli.run_for_stdout(&[
            "config",
            "get",
            "--broker-loggers",
            "1",
            "--all",
            "--output",
            "json",
        ])
    };
    ensure_contains(
        &get()?,
        &[
            "\"name\":\"root\",\"value\":\"FATAL\"",
            "\"name\":\"thalweg_server\",\"value\":\"DEBUG\"",
        ],
    )?;
    cli.run_for_stdout(&[
        "config",
        "set",
        "--broker-loggers",
        "1",
        "root=info",
        "thalweg_server=WARN",
    ])?;
    ensure_contains(
        &get()?,
        &[
            "\"name\":\"root\",\"value\":\"INFO\"",
            "\"name\":\"thalweg_server\",\"value\":\"WARN\"",
        ],
    )?;
    cli.expect_failure(&["config", "set", "--broker-loggers", "1", "sevrer=INFO"])?;
    let args = [
        "--bootstrap-server",
        &node.address,
        "--entity-type",
        "broker-loggers",
        "--entity-name",
        "1",
    ];
    let alter = ["--alter", "--delete-config", "thalweg_server"];
    context
        .with_shared_jvm(|java| java.run_tool("ConfigCommand", &[&args[..], &alter].concat()))?;
    ensure_contains(&get()?, &["\"name\":\"thalweg_server\",\"value\":\"INFO\""])?;
    cli.run_for_stdout(&["topic", "create", "rides"])?;
    node.process.await_line(CLIENT_DEADLINE, |line| {
        (line.starts_with('{') && line.contains("rides")).then_some(())
    })?;
    node.stop()
}

/// Regression test: SIGQUIT, which Kafka users send for a thread dump, terminated the node.
pub(super) fn sigquit_does_not_terminate(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let exe = thalweg_binary(context)?;
    let node = CustomArgsNode::start(
        context,
        &exe,
        &context.path("data"),
        &["--log-level", "warn"],
    )?;
    let cli = Cli {
        binary: exe,
        address: node.address.clone(),
    };
    cli.run_for_stdout(&["topic", "create", "rides", "--partitions", "3"])?;
    for _ in 0..2 {
        node.process.send_signal(Signal::QUIT)?;
    }
    for part in [
        "listener PLAINTEXT",
        "partitions: 3",
        "log dir",
        "memory",
        "groups",
    ] {
        node.process
            .await_line(CLIENT_DEADLINE, |line| line.contains(part).then_some(()))?;
    }
    wire::api_versions(&mut wire::connect(&node.address)?)?;
    node.stop()
}

/// Regression test: the log did not report topic changes, config changes or retention.
pub(super) fn topic_changes_are_logged(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let node = context
        .launch_config()?
        .with_config("log.retention.check.interval.ms", "100")
        .start(context)?;
    let cli = Cli::for_node(context, &node)?;
    let line = write_one_line_file(context, "old at once")?;
    for (words, expected) in [
        (
            &["topic", "create", "rides", "--partitions", "2"][..],
            "created topic rides with 2 partitions",
        ),
        (
            &["topic", "alter", "rides", "--partitions", "3"],
            "increased topic rides to 3 partitions",
        ),
        (
            &["config", "set", "--topic", "rides", "retention.ms=1"],
            "set retention.ms of topic rides to 1",
        ),
        (
            &[
                "config",
                "set",
                "--broker-loggers",
                "1",
                "thalweg_network=DEBUG",
            ],
            "set the log level of thalweg_network to DEBUG",
        ),
        (
            &["produce", "rides", &line.display().to_string()],
            "deleted old segments due to retention",
        ),
        (&["topic", "delete", "rides"], "deleted topic rides"),
    ] {
        cli.run_for_stdout(words)?;
        // Retention is triggered by time and not by a request, so its log line does not name a client.
        let is_logged = |line: &str| {
            line.contains(expected)
                && (words[0] == "produce" || line.contains("thalweg-cli at 127.0.0.1"))
        };
        node.child
            .await_line(CLIENT_DEADLINE, |line| is_logged(line).then_some(()))?;
    }
    node.stop()
}

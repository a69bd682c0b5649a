//! Manual operator tasks, and what the commands and the node's log report about them.

use super::commands::{Cli, contains, program};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::{Kind, Node};
use conformance::process::{CLIENT_DEADLINE, Running, Signal, now, run, run_any};
use conformance::rig::ScenarioContext;
use conformance::wire;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Skips the scenario when Kafka is under test, because it only applies to Thalweg.
fn only_thalweg(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    match scene.rig.target {
        Kind::Kafka => Err(Fault::Skipped("this is about Thalweg's own program".to_owned())),
        Kind::Thalweg => Ok(()),
    }
}

/// Writes a file with one line.
fn line_file(scene: &ScenarioContext<'_>, line: &str) -> Result<PathBuf, Fault> {
    let path = scene.path("line.txt");
    std::fs::write(&path, format!("{line}\n")).during(path.display())?;
    Ok(path)
}

/// Regression test: `consume --follow --timeout` never exited.
pub(super) fn follower_ends_in_silence(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let node = scene.plan()?.start(scene)?;
    let cli = Cli::of(scene, &node)?;
    cli.fed(&["produce", "rides"], &line_file(scene, "only")?)?;
    let said = cli.text(&["consume", "rides", "--follow", "--timeout", "1"])?;
    ensure(said == "only\n", || format!("a follower said {said:?}"))?;
    node.stop()?;
    // The time that a member takes to join does not count toward the timeout.
    let node = scene.plan()?.with("group.initial.rebalance.delay.ms", "3000").start(scene)?;
    let cli = Cli::of(scene, &node)?;
    cli.fed(&["produce", "walks"], &line_file(scene, "only")?)?;
    let said = cli.text(&["consume", "walks", "--follow", "--timeout", "2", "--group", "g", "--from", "earliest"])?;
    ensure(said == "only\n", || format!("a member said {said:?}"))?;
    node.stop()
}

/// Regression test: the demo's hints named a binary that was not on the `PATH`.
pub(super) fn hints_of_the_demo(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let program = program(scene)?;
    // Use a path with spaces, which a shell would split.
    let folder = scene.path("a folder of mine");
    std::fs::create_dir(&folder).during(folder.display())?;
    let copy = folder.join("thalweg");
    std::fs::copy(&program, &copy).during(copy.display())?;
    let mut command = Command::new(&copy);
    command.args(["demo", "--records", "5000", "--listen", "127.0.0.1:0"]).env("TMPDIR", &folder);
    let demo = Running::start(&mut command, &scene.path("demo.log"))?;
    demo.await_line(CLIENT_DEADLINE, |line| line.starts_with("ready ").then_some(()))?;
    let said = demo.said();
    let hints: Vec<&str> = said.lines().filter(|line| line.starts_with("  ")).map(str::trim).collect();
    ensure(hints.len() >= 3, || format!("few hints in: {said}"))?;
    for hint in hints {
        let said = run(Command::new("sh").args(["-c", hint]).current_dir("/"), CLIENT_DEADLINE)?.text();
        let lines = if hint.contains("consume") || hint.contains("kcat") { 5 } else { 0 };
        ensure(said.lines().count() >= lines, || format!("`{hint}` prints: {said}"))?;
    }
    let status = demo.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the demo's end: {status}"))
}

/// Regression test: the demo's records had timestamps from weeks ago, and the next retention check deleted them.
pub(super) fn records_of_the_demo(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let node = scene.plan()?.with("log.retention.check.interval.ms", "100").start(scene)?;
    let cli = Cli::of(scene, &node)?;
    cli.text(&["demo", "--once", "--records", "5000", "--bootstrap", &node.address])?;
    cli.text(&["topic", "create", "witness", "--partitions", "1", "--config", "retention.ms=1"])?;
    // Wait for two retention checks. The first may have examined the demo's topic before its records were there.
    for _ in 0..2 {
        cli.fed(&["produce", "witness"], &line_file(scene, "old at once")?)?;
        let until = now() + CLIENT_DEADLINE;
        while !cli.text(&["consume", "witness"])?.is_empty() {
            ensure(now() < until, || "a record that is too old is never deleted".to_owned())?;
        }
    }
    let left = cli.text(&["consume", "rides"])?.lines().count();
    ensure(left == 5000, || format!("{left} of the demo's 5000 records are left"))?;
    node.stop()
}

/// Regression test: `topic create` warned about configs that have no effect, but `config set` did not.
pub(super) fn configs_without_effect(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let node = scene.plan()?.start(scene)?;
    let cli = Cli::of(scene, &node)?;
    cli.text(&["topic", "create", "rides"])?;
    for (words, told) in [
        (&["--topic", "rides", "preallocate=true"][..], "preallocate is not honoured yet"),
        (&["--topic", "rides", "retention.ms=100000"], ""),
        (&["--broker", "default", "log.cleaner.threads=2"], "log.cleaner.threads is not honoured yet"),
    ] {
        let said = run(&mut cli.command(&[&["config", "set"], words].concat()), CLIENT_DEADLINE)?.stderr;
        ensure(said.contains(told) && said.is_empty() == told.is_empty(), || format!("config set {words:?}: {said}"))?;
    }
    node.stop()
}

/// Regression test: a single node also opened the next port, for a controller listener that no node uses. A data
/// directory from a node with such a listener must start without it.
pub(super) fn one_port(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let before = scene.plan()?.configured();
    before.format(scene, &[])?;
    let node = before.start(scene)?;
    ensure(listening(&node)? == 2, || "a node with a listener for its controller opens two ports".to_owned())?;
    node.stop()?;
    let program = program(scene)?;
    for data in [before.data.clone(), scene.path("new")] {
        let node = CustomArgsNode::start(scene, &program, &data, &[])?;
        let ports = listening_ports(node.running.pid())?;
        ensure(ports == 1, || format!("{ports} ports are open on {}", data.display()))?;
        Cli { program: program.clone(), address: node.address.clone() }.text(&["topic", "create", "rides"])?;
        node.stop()?;
    }
    Ok(())
}

fn listening(node: &Node) -> Result<usize, Fault> {
    listening_ports(node.running.pid())
}

/// Returns the number of TCP sockets that a process listens on.
fn listening_ports(pid: u32) -> Result<usize, Fault> {
    let folder = format!("/proc/{pid}/fd");
    let mut inodes = Vec::new();
    for entry in std::fs::read_dir(&folder).during(&folder)? {
        // A descriptor may be closed during the listing.
        let target = entry.ok().and_then(|entry| std::fs::read_link(entry.path()).ok()).unwrap_or_default();
        let target = target.to_string_lossy().into_owned();
        inodes.extend(target.strip_prefix("socket:[").and_then(|rest| rest.strip_suffix(']')).map(str::to_owned));
    }
    let mut count = 0;
    for table in ["tcp", "tcp6"] {
        let path = format!("/proc/{pid}/net/{table}");
        let text = std::fs::read_to_string(&path).during(&path)?;
        let is_ours = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            words.get(3) == Some(&"0A") && words.get(9).is_some_and(|inode| inodes.iter().any(|own| own == inode))
        };
        count += text.lines().filter(|line| is_ours(line)).count();
    }
    Ok(count)
}

/// A node started with explicit arguments instead of a [`Plan`].
struct CustomArgsNode {
    running: Running,
    address: String,
}

impl CustomArgsNode {
    fn start(
        scene: &ScenarioContext<'_>,
        program: &Path,
        data: &Path,
        further: &[&str],
    ) -> Result<CustomArgsNode, Fault> {
        let mut command = Command::new(program);
        command.args(["server", "--listen", "127.0.0.1:0", "--data"]).arg(data).args(further);
        let running = Running::start(&mut command, &scene.path("own.log"))?;
        let address = running.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
        Ok(CustomArgsNode { running, address })
    }

    fn stop(self) -> Result<(), Fault> {
        let status = self.running.terminate(CLIENT_DEADLINE)?;
        ensure(status.success(), || format!("the end of a node: {status}"))
    }
}

/// Regression test: with a wrong advertised address, commands hung for 30 seconds and then reported only the address.
pub(super) fn advertised_address(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let node = scene.plan()?.with("advertised.listeners", "PLAINTEXT://nowhere.invalid:9092").start(scene)?;
    let cli = Cli::of(scene, &node)?;
    let line = line_file(scene, "x")?;
    for words in [&["topic", "create", "rides"][..], &["produce", "rides", &line.display().to_string()]] {
        let said = run_any(&mut cli.command(words), CLIENT_DEADLINE)?;
        ensure(!said.status.success(), || format!("{words:?} reached nowhere"))?;
        let parts = [&*node.address, "broker 1 is at nowhere.invalid:9092", "set advertised.listeners"];
        contains(&said.stderr, &parts)?;
        ensure(!said.stderr.contains("within"), || format!("it was tried until the time was up: {}", said.stderr))?;
    }
    node.stop()
}

/// Regression test: log levels could only be set through the environment at startup.
pub(super) fn log_levels(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let program = program(scene)?;
    let flags = ["--log-level", "off,thalweg_server=debug", "--log-format", "json"];
    let node = CustomArgsNode::start(scene, &program, &scene.path("data"), &flags)?;
    let cli = Cli { program, address: node.address.clone() };
    let get = || cli.text(&["config", "get", "--broker-loggers", "1", "--all", "--output", "json"]);
    contains(&get()?, &["\"name\":\"root\",\"value\":\"FATAL\"", "\"name\":\"thalweg_server\",\"value\":\"DEBUG\""])?;
    cli.text(&["config", "set", "--broker-loggers", "1", "root=info", "thalweg_server=WARN"])?;
    contains(&get()?, &["\"name\":\"root\",\"value\":\"INFO\"", "\"name\":\"thalweg_server\",\"value\":\"WARN\""])?;
    cli.refused(&["config", "set", "--broker-loggers", "1", "sevrer=INFO"])?;
    let args = ["--bootstrap-server", &node.address, "--entity-type", "broker-loggers", "--entity-name", "1"];
    let alter = ["--alter", "--delete-config", "thalweg_server"];
    scene.java(|java| java.tool("ConfigCommand", &[&args[..], &alter].concat()))?;
    contains(&get()?, &["\"name\":\"thalweg_server\",\"value\":\"INFO\""])?;
    cli.text(&["topic", "create", "rides"])?;
    node.running.await_line(CLIENT_DEADLINE, |line| (line.starts_with('{') && line.contains("rides")).then_some(()))?;
    node.stop()
}

/// Regression test: SIGQUIT, which Kafka users send for a thread dump, terminated the node.
pub(super) fn sigquit(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let program = program(scene)?;
    let node = CustomArgsNode::start(scene, &program, &scene.path("data"), &["--log-level", "warn"])?;
    let cli = Cli { program, address: node.address.clone() };
    cli.text(&["topic", "create", "rides", "--partitions", "3"])?;
    for _ in 0..2 {
        node.running.send(Signal::QUIT)?;
    }
    for part in ["listener PLAINTEXT", "partitions: 3", "log dir", "memory", "groups"] {
        node.running.await_line(CLIENT_DEADLINE, |line| line.contains(part).then_some(()))?;
    }
    wire::api_versions(&mut wire::connect(&node.address)?)?;
    node.stop()
}

/// Regression test: the log did not report topic changes, config changes or retention.
pub(super) fn log_of_changes(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let node = scene.plan()?.with("log.retention.check.interval.ms", "100").start(scene)?;
    let cli = Cli::of(scene, &node)?;
    let line = line_file(scene, "old at once")?;
    for (words, told) in [
        (&["topic", "create", "rides", "--partitions", "2"][..], "topic rides is made, with 2 partitions"),
        (&["topic", "alter", "rides", "--partitions", "3"], "topic rides has 3 partitions now"),
        (&["config", "set", "--topic", "rides", "retention.ms=1"], "retention.ms of topic rides is set to 1"),
        (
            &["config", "set", "--broker-loggers", "1", "thalweg_network=DEBUG"],
            "the log level of thalweg_network is DEBUG now",
        ),
        (&["produce", "rides", &line.display().to_string()], "old records are deleted"),
        (&["topic", "delete", "rides"], "topic rides is deleted"),
    ] {
        cli.text(words)?;
        // Retention is time-based, so its log line names no client.
        let is_told =
            |line: &str| line.contains(told) && (words[0] == "produce" || line.contains("thalweg-cli at 127.0.0.1"));
        node.running.await_line(CLIENT_DEADLINE, |line| is_told(line).then_some(()))?;
    }
    node.stop()
}

//! Tests the `thalweg` CLI as a user would run it, against both Thalweg and Apache Kafka. The CLI uses only the Kafka
//! protocol.

use super::{group_commands, record_commands, transaction_commands};
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::node::{Kind, Node};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, Said, Signal, now, run, run_any};
use conformance::rig::ScenarioContext;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The timeout for the demo, which streams a million records on a possibly busy machine.
const DEMO_DEADLINE: Duration = Duration::from_secs(300);

/// The height of a terminal, minus the lines for the hints.
const SCREEN_LINES: usize = 18;

/// Returns the `thalweg` binary. Skips if it is not built and the scenarios are being validated against Kafka.
pub(super) fn program(scene: &ScenarioContext<'_>) -> Result<PathBuf, Fault> {
    match peers::thalweg() {
        Err(_) if scene.rig.target == Kind::Kafka => Err(Fault::Skipped("`thalweg` is not built".to_owned())),
        program => program,
    }
}

pub(super) fn against_kafka(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    against(scene, Kind::Kafka)
}

pub(super) fn against_the_node(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    against(scene, scene.rig.target)
}

/// The `thalweg` CLI, configured for one broker.
pub(super) struct Cli {
    pub(super) program: PathBuf,
    /// The bootstrap address.
    pub(super) address: String,
}

impl Cli {
    /// Returns the CLI for a running broker.
    pub(super) fn of(scene: &ScenarioContext<'_>, node: &Node) -> Result<Cli, Fault> {
        Ok(Cli { program: program(scene)?, address: node.address.clone() })
    }

    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words).env("THALWEG_BOOTSTRAP", &self.address);
        command
    }

    pub(super) fn text(&self, words: &[&str]) -> Result<String, Fault> {
        run(&mut self.command(words), CLIENT_DEADLINE).map(|said| said.text())
    }

    pub(super) fn fed(&self, words: &[&str], stdin: &Path) -> Result<Said, Fault> {
        let stdin = File::open(stdin).during(stdin.display())?;
        run(self.command(words).stdin(stdin), CLIENT_DEADLINE)
    }

    /// Runs a command that must fail with one line on stderr and nothing on stdout.
    pub(super) fn refused(&self, words: &[&str]) -> Result<(), Fault> {
        let said = run_any(&mut self.command(words), CLIENT_DEADLINE)?;
        let shown = || {
            format!("thalweg {}: {}; stdout {:?}, stderr {:?}", words.join(" "), said.status, said.text(), said.stderr)
        };
        let one_sentence = said.stderr.trim().lines().count() == 1;
        ensure(!said.status.success() && said.stdout.is_empty() && one_sentence, shown)
    }
}

pub(super) fn contains(text: &str, parts: &[&str]) -> Result<(), Fault> {
    parts.iter().try_for_each(|part| ensure(text.contains(part), || format!("no `{part}` in: {text}")))
}

fn against(scene: &ScenarioContext<'_>, kind: Kind) -> Result<(), Fault> {
    let program = program(scene)?;
    let node = scene.plan_of(kind)?.with("group.initial.rebalance.delay.ms", "100").start(scene)?;
    let cli = Cli { program, address: node.address.clone() };
    record_commands::looks(&cli)?;
    cli.text(&["topic", "create", "rides", "--partitions", "3"])?;
    contains(&cli.text(&["topic", "list"])?, &["rides"])?;
    contains(&cli.text(&["topic", "describe", "rides"])?, &["rides", "3"])?;
    contains(&cli.text(&["topic", "list", "--output", "json"])?, &["\"rides\""])?;
    cli.refused(&["topic", "create", "rides"])?;
    cli.refused(&["topic", "describe", "absent"])?;

    let lines = scene.path("lines.txt");
    let want: Vec<String> = (0..2_000).map(|number| format!("key-{}\tline {number}", number % 13)).collect();
    std::fs::write(&lines, want.join("\n") + "\n").during(lines.display())?;
    cli.fed(&["produce", "rides", "--key-separator", "\\t"], &lines)?;
    // Records are only ordered within each of the three partitions, so sort before comparing.
    let sorted = |text: &str| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let got = cli.text(&["consume", "rides", "--from", "earliest", "--count", "2000", "--print-key"])?;
    ensure(sorted(&got) == sorted(&want.join("\n")), || format!("other lines came back: {got}"))?;

    cli.text(&["config", "set", "--topic", "rides", "retention.ms=123456"])?;
    contains(&cli.text(&["config", "get", "--topic", "rides"])?, &["retention.ms", "123456"])?;
    contains(&cli.text(&["cluster", "describe"])?, &[&node.address])?;
    contains(&cli.text(&["cluster", "health"])?, &["healthy", "1 brokers"])?;
    contains(&cli.text(&["cluster", "balance"])?, &["nothing has to move"])?;
    contains(&cli.text(&["cluster", "moves"])?, &["nothing is being moved"])?;
    contains(&cli.text(&["cluster", "elect", "--topic", "rides"])?, &["has the leader"])?;
    cli.refused(&["cluster", "drain", "1"])?;
    let demo = cli.text(&["demo", "--once", "--records", "50000", "--topic", "demo", "--bootstrap", &node.address])?;
    ensure(verified(&demo) == 50_000, || format!("the demo's 50,000 records: {demo}"))?;
    cli.text(&["topic", "delete", "rides"])?;
    cli.refused(&["topic", "describe", "rides"])?;
    record_commands::work(scene, &cli)?;
    group_commands::work(scene, &cli, kind)?;
    transaction_commands::work(scene, &cli)?;
    node.stop()
}

/// `thalweg demo --once` exits on its own after verifying every record.
pub(super) fn demo(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let program = program(scene)?;
    let mut command = Command::new(program);
    command.args(["demo", "--nodes", "1", "--once"]).current_dir(&scene.folder);
    let said = run(&mut command, DEMO_DEADLINE)?.text();
    let count = verified(&said);
    scene.figure(&said.lines().rev().take(3).collect::<Vec<_>>().join("; "));
    ensure(count >= 1_000_000, || format!("no `verified N records` of a million in: {said}"))
}

/// `thalweg demo` kills a node under load and loses no records. Its output fits on one screen.
pub(super) fn demo_of_several_nodes(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let program = program(scene)?;
    let mut command = Command::new(program);
    command.args(["demo", "--once"]).current_dir(&scene.folder).env("TMPDIR", &scene.folder);
    let said = run(&mut command, DEMO_DEADLINE)?.text();
    scene.figure(said.lines().last().unwrap_or_default());
    ensure(verified(&said) == 1_000_000, || format!("no million of verified records in: {said}"))?;
    contains(
        &said,
        &["3 nodes serve", "one ride   ", "was killed after", "nothing is lost", "a second consumer joined"],
    )?;
    ensure(said.lines().count() <= SCREEN_LINES, || format!("more than a screen: {said}"))?;
    let left = std::fs::read_dir(&scene.folder).during(scene.folder.display())?;
    let left: Vec<_> = left.flatten().filter(|entry| entry.path().is_dir()).collect();
    ensure(left.is_empty(), || format!("folders of the demo are left: {left:?}"))
}

/// `thalweg demo --surge --once` and its SQL variant compute prices on their own node and verify them.
pub(super) fn demo_of_surge_pricing(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let program = program(scene)?;
    for (form, word) in [("--surge", "free drivers"), ("--sql", "FROM LATEST(demand) d LEFT JOIN supply s")] {
        let mut command = Command::new(&program);
        command.args(["demo", form, "--once"]).current_dir(&scene.folder).env("TMPDIR", &scene.folder);
        let said = run(&mut command, DEMO_DEADLINE)?.text();
        scene.figure(said.lines().last().unwrap_or_default());
        contains(&said, &[word, "free drivers", "each counted once"])?;
    }
    Ok(())
}

/// Ctrl-C during a demo exits with a short message and leaves no files behind.
pub(super) fn demo_is_stopped(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let program = program(scene)?;
    let folder = scene.path("tmp");
    std::fs::create_dir(&folder).during(folder.display())?;
    let mut command = Command::new(program);
    command.args(["demo", "--nodes", "1", "--once", "--records", "100000000"]).env("TMPDIR", &folder);
    let demo = Running::start(&mut command, &scene.path("demo.log"))?;
    let streams = || Some(std::fs::read_dir(&folder).ok()?.next()?.ok()?.path().join("rides-0").exists());
    let until = now() + CLIENT_DEADLINE;
    while streams() != Some(true) {
        ensure(now() < until && !demo.has_ended(), || format!("the demo makes no topic; it said: {}", demo.said()))?;
        std::thread::yield_now();
    }
    let status = demo.end_by(Signal::INT, CLIENT_DEADLINE)?;
    ensure(status.code() == Some(1), || format!("the demo's end by a signal: {status}"))?;
    let left = std::fs::read_dir(&folder).during(folder.display())?.count();
    ensure(left == 0, || format!("{left} folders are left in {}", folder.display()))
}

/// `consume --follow | head -1` exits even though no second record ever arrives.
pub(super) fn follower_ends(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let program = program(scene)?;
    let node = scene.plan()?.start(scene)?;
    let cli = Cli { program, address: node.address.clone() };
    let line = scene.path("line.txt");
    std::fs::write(&line, "only\n").during(line.display())?;
    cli.fed(&["produce", "rides"], &line)?;
    let mut follower = cli.command(&["consume", "rides", "--follow"]);
    let mut follower = follower.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().during("a follower")?;
    let mut first = String::new();
    if let Some(stdout) = follower.stdout.take() {
        BufReader::new(stdout).read_line(&mut first).during("its first line")?;
    }
    ensure(first == "only\n", || format!("its first line is {first:?}"))?;
    let until = now() + CLIENT_DEADLINE;
    loop {
        if let Some(status) = follower.try_wait().during("its end")? {
            ensure(status.success(), || format!("its end: {status}"))?;
            return node.stop();
        }
        if now() >= until {
            drop(follower.kill());
            return fail("it follows on for nobody");
        }
        std::thread::yield_now();
    }
}

/// Every termination signal causes a clean shutdown that needs no recovery. SIGHUP comes from a closed terminal.
pub(super) fn signals(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let program = program(scene)?;
    for (number, signal) in [Signal::TERM, Signal::INT, Signal::HUP].into_iter().enumerate() {
        let data = scene.path(&format!("data-{number}"));
        let mut command = Command::new(&program);
        command.args(["server", "--listen", "127.0.0.1:0", "--data"]).arg(&data);
        let node = Running::start(&mut command, &scene.path("node.log"))?;
        node.await_line(CLIENT_DEADLINE, |line| line.starts_with("ready ").then_some(()))?;
        let status = node.end_by(signal, CLIENT_DEADLINE)?;
        ensure(status.success(), || format!("the end by {signal:?}: {status}"))?;
        let marker = data.join(".kafka_cleanshutdown");
        ensure(marker.exists(), || format!("after {signal:?} there is no {}", marker.display()))?;
    }
    Ok(())
}

/// Parses N from `verified N records`, with or without thousands separators. Returns 0 if it is absent.
fn verified(said: &str) -> u64 {
    let number =
        |line: &str| Some(line.split_once("verified ")?.1.split_once(" records")?.0.replace([',', ' ', '_'], ""));
    said.lines().filter_map(number).find_map(|digits| digits.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::verified;

    #[test]
    fn demo_verified_count_is_parsed() {
        assert_eq!(verified("read 3 s\nverified 1,000,000 records in 12 s\n"), 1_000_000);
        assert_eq!(verified("verified nothing\n"), 0);
    }
}

//! Tests the `thalweg` CLI as a user would run it, against both Thalweg and Apache Kafka. The CLI uses only the Kafka
//! protocol.

use super::{group_commands, record_commands, transaction_commands};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, Node};
use conformance::process::{
    CLIENT_DEADLINE, ChildProcess, CommandOutput, Signal, now, run, run_unchecked,
};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The timeout for the demo, which streams a million records on a possibly busy machine.
const DEMO_DEADLINE: Duration = Duration::from_secs(300);

/// The maximum number of lines that the demo may print, so that its output and the suggested commands fit on one
/// terminal screen.
const MAX_DEMO_OUTPUT_LINES: usize = 18;

/// Returns the path of the `thalweg` binary. If the binary is not built and Kafka is the broker under test, skips the
/// scenario instead of failing.
pub(super) fn thalweg_binary(context: &ScenarioContext<'_>) -> Result<PathBuf, TestError> {
    match external_tools::thalweg_binary() {
        Err(_) if context.harness.target == BrokerKind::Kafka => {
            Err(TestError::Skipped("`thalweg` is not built".to_owned()))
        }
        exe => exe,
    }
}

pub(super) fn cli_against_kafka(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    check_cli_against(context, BrokerKind::Kafka)
}

pub(super) fn cli_against_broker_under_test(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    check_cli_against(context, context.harness.target)
}

/// The `thalweg` CLI, configured for one broker.
pub(super) struct Cli {
    pub(super) binary: PathBuf,
    /// The bootstrap address.
    pub(super) address: String,
}

impl Cli {
    /// Returns the CLI for a running broker.
    pub(super) fn for_node(context: &ScenarioContext<'_>, node: &Node) -> Result<Cli, TestError> {
        Ok(Cli {
            binary: thalweg_binary(context)?,
            address: node.address.clone(),
        })
    }

    pub(super) fn build_command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(words).env("THALWEG_BOOTSTRAP", &self.address);
        command
    }

    pub(super) fn run_for_stdout(&self, words: &[&str]) -> Result<String, TestError> {
        run(&mut self.build_command(words), CLIENT_DEADLINE).map(|output| output.stdout_text())
    }

    pub(super) fn run_with_stdin(
        &self,
        words: &[&str],
        stdin: &Path,
    ) -> Result<CommandOutput, TestError> {
        let stdin = File::open(stdin).context(stdin.display())?;
        run(self.build_command(words).stdin(stdin), CLIENT_DEADLINE)
    }

    /// Runs a command that must fail with one line on stderr and nothing on stdout.
    pub(super) fn expect_failure(&self, words: &[&str]) -> Result<(), TestError> {
        let output = run_unchecked(&mut self.build_command(words), CLIENT_DEADLINE)?;
        let describe = || {
            format!(
                "thalweg {}: {}; stdout {:?}, stderr {:?}",
                words.join(" "),
                output.status,
                output.stdout_text(),
                output.stderr
            )
        };
        let one_sentence = output.stderr.trim().lines().count() == 1;
        ensure(
            !output.status.success() && output.stdout.is_empty() && one_sentence,
            describe,
        )
    }
}

pub(super) fn ensure_contains(text: &str, parts: &[&str]) -> Result<(), TestError> {
    parts
        .iter()
        .try_for_each(|part| ensure(text.contains(part), || format!("no `{part}` in: {text}")))
}

fn check_cli_against(context: &ScenarioContext<'_>, kind: BrokerKind) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    let node = context
        .launch_config_for(kind)?
        .with_config("group.initial.rebalance.delay.ms", "100")
        .start(context)?;
    let cli = Cli {
        binary: exe,
        address: node.address.clone(),
    };
    record_commands::check_read_only_commands(&cli)?;
    cli.run_for_stdout(&["topic", "create", "rides", "--partitions", "3"])?;
    ensure_contains(&cli.run_for_stdout(&["topic", "list"])?, &["rides"])?;
    ensure_contains(
        &cli.run_for_stdout(&["topic", "describe", "rides"])?,
        &["rides", "3"],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["topic", "list", "--output", "json"])?,
        &["\"rides\""],
    )?;
    cli.expect_failure(&["topic", "create", "rides"])?;
    cli.expect_failure(&["topic", "describe", "absent"])?;

    let lines = context.path("lines.txt");
    let expected: Vec<String> = (0..2_000)
        .map(|number| format!("key-{}\tline {number}", number % 13))
        .collect();
    std::fs::write(&lines, expected.join("\n") + "\n").context(lines.display())?;
    cli.run_with_stdin(&["produce", "rides", "--key-separator", "\\t"], &lines)?;
    // Records are only ordered within each of the three partitions, so sort before comparing.
    let sorted = |text: &str| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let got = cli.run_for_stdout(&[
        "consume",
        "rides",
        "--from",
        "earliest",
        "--count",
        "2000",
        "--print-key",
    ])?;
    ensure(sorted(&got) == sorted(&expected.join("\n")), || {
        format!("consumed unexpected lines: {got}")
    })?;

    cli.run_for_stdout(&["config", "set", "--topic", "rides", "retention.ms=123456"])?;
    ensure_contains(
        &cli.run_for_stdout(&["config", "get", "--topic", "rides"])?,
        &["retention.ms", "123456"],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "describe"])?,
        &[&node.address],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "health"])?,
        &["healthy", "1 broker,"],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "balance"])?,
        &["no reassignments are needed"],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "moves"])?,
        &["no reassignments in progress"],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "elect", "--topic", "rides"])?,
        &["has the leader"],
    )?;
    cli.expect_failure(&["cluster", "drain", "1"])?;
    let demo = cli.run_for_stdout(&[
        "demo",
        "--once",
        "--records",
        "50000",
        "--topic",
        "demo",
        "--bootstrap",
        &node.address,
    ])?;
    ensure(parse_verified_count(&demo) == 50_000, || {
        format!("expected the demo to verify 50,000 records: {demo}")
    })?;
    cli.run_for_stdout(&["topic", "delete", "rides"])?;
    cli.expect_failure(&["topic", "describe", "rides"])?;
    record_commands::check_record_commands(context, &cli)?;
    group_commands::check_group_commands(context, &cli, kind)?;
    transaction_commands::check_transaction_commands(context, &cli)?;
    if kind == BrokerKind::Kafka {
        super::console::kafka_lag::check_lag(context, &cli)?;
    }
    super::cli_usability::check_with_any_broker(context, &cli, kind)?;
    node.stop()
}

/// `thalweg demo --once` exits on its own after verifying every record.
pub(super) fn demo_once_verifies_records(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    let mut command = Command::new(exe);
    command
        .args(["demo", "--nodes", "1", "--once"])
        .current_dir(&context.dir);
    let output = run(&mut command, DEMO_DEADLINE)?.stdout_text();
    let count = parse_verified_count(&output);
    context.report_measurement(&output.lines().rev().take(3).collect::<Vec<_>>().join("; "));
    ensure(count >= 1_000_000, || {
        format!("expected `verified N records` with at least a million in: {output}")
    })
}

/// `thalweg demo` kills a node under load and loses no records. Its output fits on one screen.
pub(super) fn multi_node_demo(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    let mut command = Command::new(exe);
    command
        .args(["demo", "--once"])
        .current_dir(&context.dir)
        .env("TMPDIR", &context.dir);
    let output = run(&mut command, DEMO_DEADLINE)?.stdout_text();
    context.report_measurement(output.lines().last().unwrap_or_default());
    ensure(parse_verified_count(&output) == 1_000_000, || {
        format!("expected a million verified records in: {output}")
    })?;
    ensure_contains(
        &output,
        &[
            "3 nodes are running",
            "sample     ",
            "was killed after",
            "none lost",
            "a second consumer joined",
        ],
    )?;
    ensure(output.lines().count() <= MAX_DEMO_OUTPUT_LINES, || {
        format!("the output does not fit on one screen: {output}")
    })?;
    let left = std::fs::read_dir(&context.dir).context(context.dir.display())?;
    let left: Vec<_> = left
        .flatten()
        .filter(|entry| entry.path().is_dir())
        .collect();
    ensure(left.is_empty(), || {
        format!("the demo left directories behind: {left:?}")
    })
}

/// Runs the surge pricing demo with `--surge` and with `--sql`. Each run starts its own node, computes prices and
/// verifies them.
pub(super) fn surge_pricing_demo(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    for (form, word) in [
        ("--surge", "free drivers"),
        ("--sql", "FROM LATEST(demand) d LEFT JOIN supply s"),
    ] {
        let mut command = Command::new(&exe);
        command
            .args(["demo", form, "--once"])
            .current_dir(&context.dir)
            .env("TMPDIR", &context.dir);
        let output = run(&mut command, DEMO_DEADLINE)?.stdout_text();
        context.report_measurement(output.lines().last().unwrap_or_default());
        ensure_contains(
            &output,
            &[word, "free drivers", "each counted exactly once"],
        )?;
    }
    Ok(())
}

/// Ctrl-C during a demo exits with a short message and leaves no files behind.
pub(super) fn demo_exits_on_ctrl_c(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    let dir = context.path("tmp");
    std::fs::create_dir(&dir).context(dir.display())?;
    let mut command = Command::new(exe);
    command
        .args(["demo", "--nodes", "1", "--once", "--records", "100000000"])
        .env("TMPDIR", &dir);
    let demo = ChildProcess::start(&mut command, &context.path("demo.log"))?;
    let streams = || {
        Some(
            std::fs::read_dir(&dir)
                .ok()?
                .next()?
                .ok()?
                .path()
                .join("rides-0")
                .exists(),
        )
    };
    let until = now() + CLIENT_DEADLINE;
    while streams() != Some(true) {
        ensure(now() < until && !demo.has_exited(), || {
            format!(
                "the demo did not create a topic; output: {}",
                demo.output_text()
            )
        })?;
        std::thread::yield_now();
    }
    let status = demo.terminate_with(Signal::INT, CLIENT_DEADLINE)?;
    ensure(status.code() == Some(1), || {
        format!("the demo exited with {status} after SIGINT")
    })?;
    let left = std::fs::read_dir(&dir).context(dir.display())?.count();
    ensure(left == 0, || {
        format!("{left} directories are left in {}", dir.display())
    })
}

/// `consume --follow | head -1` exits even though no second record ever arrives.
pub(super) fn consume_follow_exits_on_closed_pipe(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    let node = context.launch_config()?.start(context)?;
    let cli = Cli {
        binary: exe,
        address: node.address.clone(),
    };
    let line = context.path("line.txt");
    std::fs::write(&line, "only\n").context(line.display())?;
    cli.run_with_stdin(&["produce", "rides"], &line)?;
    let mut follower = cli.build_command(&["consume", "rides", "--follow"]);
    let mut follower = follower
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .context("starting `consume --follow`")?;
    let mut first = String::new();
    if let Some(stdout) = follower.stdout.take() {
        BufReader::new(stdout)
            .read_line(&mut first)
            .context("reading the first line")?;
    }
    ensure(first == "only\n", || format!("the first line is {first:?}"))?;
    let until = now() + CLIENT_DEADLINE;
    loop {
        if let Some(status) = follower
            .try_wait()
            .context("waiting for the consumer to exit")?
        {
            ensure(status.success(), || {
                format!("the consumer exited with {status}")
            })?;
            return node.stop();
        }
        if now() >= until {
            drop(follower.kill());
            return fail("the consumer kept running after its stdout was closed");
        }
        std::thread::yield_now();
    }
}

/// Checks that every termination signal causes a clean shutdown, after which the node needs no log recovery. This
/// includes SIGHUP, which the node receives when its terminal is closed.
pub(super) fn signals_cause_clean_shutdown(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    for (number, signal) in [Signal::TERM, Signal::INT, Signal::HUP]
        .into_iter()
        .enumerate()
    {
        let data = context.path(&format!("data-{number}"));
        let mut command = Command::new(&exe);
        command
            .args(["server", "--listen", "127.0.0.1:0", "--data"])
            .arg(&data);
        let node = ChildProcess::start(&mut command, &context.path("node.log"))?;
        node.await_ready()?;
        let status = node.terminate_with(signal, CLIENT_DEADLINE)?;
        ensure(status.success(), || {
            format!("the node exited with {status} after {signal:?}")
        })?;
        let marker = data.join(".kafka_cleanshutdown");
        ensure(marker.exists(), || {
            format!("after {signal:?} there is no {}", marker.display())
        })?;
    }
    Ok(())
}

/// Parses N from `verified N records`, with or without thousands separators. Returns 0 if it is absent.
fn parse_verified_count(output: &str) -> u64 {
    let number = |line: &str| {
        Some(
            line.split_once("verified ")?
                .1
                .split_once(" records")?
                .0
                .replace([',', ' ', '_'], ""),
        )
    };
    output
        .lines()
        .filter_map(number)
        .find_map(|digits| digits.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::parse_verified_count;

    #[test]
    fn verified_record_count_is_parsed_from_demo_output() {
        assert_eq!(
            parse_verified_count("read 3 s\nverified 1,000,000 records in 12 s\n"),
            1_000_000
        );
        assert_eq!(parse_verified_count("verified nothing\n"), 0);
    }
}

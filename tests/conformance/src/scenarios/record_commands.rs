//! Tests `thalweg produce`, `consume`, `topic offsets`, `trim` and `bench` against Kafka and Thalweg.

use super::cli_commands::{Cli, ensure_contains};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, Signal, run, run_unchecked};
use std::path::PathBuf;

/// Records that plain text lines cannot represent: binary data, a tombstone, and repeated or null headers.
const EDGE_CASE_RECORDS_JSON: &str = r#"{"topic":"one","partition":0,"offset":0,"timestamp":1700000000000,"key":"a","value":"line 1\nline 2","headers":[]}
{"topic":"one","partition":1,"offset":0,"timestamp":1700000000001,"key":{"hex":"00ff"},"value":{"hex":"fffe00"},"headers":[{"key":"h","value":"é"},{"key":"h","value":null},{"key":"","value":{"hex":"80"}}]}
{"topic":"one","partition":1,"offset":1,"timestamp":1700000000002,"key":null,"value":null,"headers":[]}
{"topic":"one","partition":0,"offset":1,"timestamp":1700000000003,"key":"","value":"","headers":[{"key":"n","value":""}]}
"#;

pub(super) fn check_record_commands(
    context: &ScenarioContext<'_>,
    cli: &Cli,
) -> Result<(), TestError> {
    check_consume_produce_copy(context, cli).context("records as JSON")?;
    check_start_positions(context, cli).context("start positions")?;
    check_group_resumes(context, cli).context("consuming as a group")?;
    check_bench(cli).context("bench")
}

fn write_file(context: &ScenarioContext<'_>, name: &str, text: &str) -> Result<PathBuf, TestError> {
    let path = context.path(name);
    std::fs::write(&path, text).context(path.display())?;
    Ok(path)
}

fn sorted_lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Feeds the output of `consume` into `produce`, and checks that the copy is identical.
fn check_consume_produce_copy(context: &ScenarioContext<'_>, cli: &Cli) -> Result<(), TestError> {
    cli.run_for_stdout(&["topic", "create", "one", "two", "-p", "2"])?;
    let back = |topic: &str| cli.run_for_stdout(&["consume", topic, "-o", "json"]);
    let copy = |topic: &str, from: &PathBuf| {
        cli.run_with_stdin(&["produce", topic, "-i", "json", "-p", "same"], from)
    };
    copy(
        "one",
        &write_file(context, "one.json", EDGE_CASE_RECORDS_JSON)?,
    )?;
    let first = back("one")?;
    ensure(
        sorted_lines(&first) == sorted_lines(EDGE_CASE_RECORDS_JSON),
        || format!("consumed unexpected records: {first}"),
    )?;
    copy("two", &write_file(context, "two.json", &first)?)?;
    let second = back("two")?;
    ensure(
        sorted_lines(&second) == sorted_lines(&first.replace("\"one\"", "\"two\"")),
        || format!("the copy differs: {second}"),
    )?;
    let slip = write_file(
        context,
        "slip.json",
        "{\"value\":\"a\"}\n{\"valeu\":\"a\"}\n",
    )?;
    let rejected = run_unchecked(
        cli.build_command(&["produce", "two", "-i", "json"])
            .arg(&slip),
        CLIENT_DEADLINE,
    )?;
    ensure(!rejected.status.success(), || {
        "producing malformed input succeeded".to_owned()
    })?;
    ensure_contains(&rejected.stderr, &["line 2", "`value`"])
}

/// Tests multiple topics, a pattern, headers, and the different ways to specify a start position.
fn check_start_positions(context: &ScenarioContext<'_>, cli: &Cli) -> Result<(), TestError> {
    cli.run_for_stdout(&["topic", "create", "days", "-p", "1"])?;
    let day = |day: u32| {
        format!(
            "{{\"value\":\"day {day}\",\"timestamp\":{}}}\n",
            1_700_000_000_000_u64 + u64::from(day) * 86_400_000
        )
    };
    let days: String = (0..10).map(day).collect();
    cli.run_with_stdin(
        &["produce", "days", "-i", "json", "-H", "source=meter"],
        &write_file(context, "days.json", &days)?,
    )?;
    for (from, first) in [
        ("7", 7),
        ("-2", 8),
        ("@1700345600000", 4),
        ("2023-11-18T22:13:20Z", 4),
        ("30000d", 0),
    ] {
        let read = cli.run_for_stdout(&["consume", "days", "--from", from, "-n", "1", "-H"])?;
        ensure(read == format!("source=meter\tday {first}\n"), || {
            format!("--from {from} starts with {read:?}")
        })?;
    }
    let both = cli.run_for_stdout(&["consume", "d.*s", "one", "--format", "%t\\n"])?;
    ensure(
        both.matches("days").count() == 10 && both.matches("one").count() == 4,
        || format!("two topics: {both}"),
    )?;
    cli.expect_failure(&["consume", "nothing.*"])?;
    ensure_contains(
        &cli.run_for_stdout(&["topic", "offsets", "days", "--at", "2023-11-18"])?,
        &["OFFSET", "days   0          4"],
    )?;
    cli.expect_failure(&["topic", "trim", "days", "--before", "11"])?;
    let trimmed = cli.run_for_stdout(&[
        "topic",
        "trim",
        "days",
        "--before",
        "2023-11-18",
        "-o",
        "json",
    ])?;
    ensure_contains(&trimmed, &["\"start\":4,\"deleted_offsets\":4"])?;
    let described = cli.run_for_stdout(&["topic", "describe", "days", "-o", "json"])?;
    ensure_contains(
        &described,
        &[
            "\"start\":4,\"end\":10,\"bytes\":",
            "\"records_per_second\":0.0",
        ],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["topic", "describe", "days"])?,
        &["6 offsets", "records/s", "SIZE"],
    )?;
    cli.run_for_stdout(&["topic", "delete", "da.*", "--yes"])?;
    cli.expect_failure(&["topic", "describe", "days"])
}

/// Checks that a consumer group resumes after the last record that `consume` printed, both with one member and with
/// two.
fn check_group_resumes(context: &ScenarioContext<'_>, cli: &Cli) -> Result<(), TestError> {
    cli.run_for_stdout(&["topic", "create", "turns", "-p", "2"])?;
    let records = |from: u32| {
        (from..from + 4)
            .map(|number| format!("{{\"value\":\"{number}\",\"partition\":{}}}\n", number % 2))
            .collect::<String>()
    };
    let send = |from| {
        cli.run_with_stdin(
            &["produce", "turns", "-i", "json", "-p", "same"],
            &write_file(context, "turns.json", &records(from))?,
        )
    };
    send(0)?;
    let consume_in_group =
        |more: &[&str]| cli.run_for_stdout(&[&["consume", "turns", "-g", "turns"], more].concat());
    let read = [
        consume_in_group(&["-n", "1"])?,
        consume_in_group(&["-n", "1"])?,
        consume_in_group(&[])?,
    ]
    .concat();
    ensure(sorted_lines(&read) == ["0", "1", "2", "3"], || {
        format!("successive group members read {read:?}")
    })?;
    ensure(consume_in_group(&[])?.is_empty(), || {
        "the group reread records".to_owned()
    })?;
    let follow = |name: &str| {
        let mut command = cli.build_command(&[
            "consume", "turns", "-g", "turns", "-F", "--format", "%p %s\\n", "-v",
        ]);
        ChildProcess::start(&mut command, &context.path(name))
    };
    let first = follow("first.log")?;
    send(4)?;
    for value in 4..8 {
        let line = format!("{} {value}", value % 2);
        first.await_line(CLIENT_DEADLINE, |output| (output == line).then_some(()))?;
    }
    // The second member takes over one of the partitions, and nothing is read twice.
    let second = follow("second.log")?;
    let shared = || {
        let described = cli.run_for_stdout(&["group", "describe", "turns", "-o", "json"])?;
        Ok((described.matches("\"partitions\":{\"turns\":[").count() == 2).then_some(()))
    };
    conformance::process::poll_until(
        CLIENT_DEADLINE,
        || "two members do not share the partitions".to_owned(),
        shared,
    )?;
    send(8)?;
    let has = |running: &ChildProcess, value: u32| {
        running
            .output_text()
            .lines()
            .any(|line| line == format!("{} {value}", value % 2))
    };
    let all_consumed = || {
        Ok((8..12)
            .all(|value| has(&first, value) || has(&second, value))
            .then_some(()))
    };
    conformance::process::poll_until(
        CLIENT_DEADLINE,
        || "records are missing".to_owned(),
        all_consumed,
    )?;
    ensure(
        (8..12).all(|value| has(&first, value) != has(&second, value)),
        || "each record should be read by exactly one member".to_owned(),
    )?;
    for member in [first, second] {
        let status = member.terminate_with(Signal::INT, CLIENT_DEADLINE)?;
        ensure(status.success(), || {
            format!("a member exited with {status}")
        })?;
    }
    ensure(consume_in_group(&[])?.is_empty(), || {
        "the printed records were not committed on exit".to_owned()
    })
}

fn check_bench(cli: &Cli) -> Result<(), TestError> {
    cli.run_for_stdout(&["topic", "create", "load", "-p", "1"])?;
    let sent = cli.run_for_stdout(&[
        "bench", "produce", "load", "-n", "3000", "-s", "100", "-r", "30000", "-o", "json",
    ])?;
    ensure_contains(
        &sent,
        &[
            "\"records\":3000,\"bytes\":300000",
            "\"latency_ms\":{\"50%\":",
        ],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["bench", "consume", "load"])?,
        &["3,000 records, 293.0 KiB in "],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["bench", "latency", "load", "-n", "20"])?,
        &["20 records", "end-to-end latency in ms: 50% "],
    )
}

/// Tests read-only commands and the hints for common usage mistakes.
pub(super) fn check_read_only_commands(cli: &Cli) -> Result<(), TestError> {
    let nothing = run(&mut cli.build_command(&["topic", "list"]), CLIENT_DEADLINE)?;
    ensure(nothing.stdout.is_empty(), || {
        format!("an empty list prints {}", nothing.stdout_text())
    })?;
    ensure_contains(&nothing.stderr, &["thalweg topic create NAME"])?;
    for (words, parts) in [
        (&["cluster", "log-dirs"][..], &["online", "FREE"][..]),
        (&["cluster", "quorum"], &["leader 1", "LAST FETCH"]),
        (&["cluster", "features"], &["metadata.version"]),
        (
            &["cluster", "features", "--release", "4.4"],
            &["all features are already at the requested level"],
        ),
        (
            &["cluster", "api-versions"],
            &["broker 1", "Produce", "ApiVersions"],
        ),
        (&["--brokers", &cli.address, "topic", "ls", "--json"], &[]),
    ] {
        ensure_contains(&cli.run_for_stdout(words)?, parts).context(words.join(" "))?;
    }
    for (words, right) in [
        (&["topic", "--list"][..], "`thalweg topic list`"),
        (&["kafka-topics.sh", "--list"], "`thalweg topic`"),
        (
            &["topic", "list", "-X", "prod"],
            "thalweg profile create prod",
        ),
    ] {
        cli.expect_failure(words)?;
        ensure_contains(
            &run_unchecked(&mut cli.build_command(words), CLIENT_DEADLINE)?.stderr,
            &[right],
        )?;
    }
    ensure_contains(&cli.run_for_stdout(&["doctor"])?, &[]).context("doctor")
}

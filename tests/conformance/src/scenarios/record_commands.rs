//! Tests `thalweg produce`, `consume`, `topic offsets`, `trim` and `bench` against Kafka and Thalweg.

use super::commands::{Cli, contains};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::process::{CLIENT_DEADLINE, Running, Signal, run, run_any};
use conformance::rig::ScenarioContext;
use std::path::PathBuf;

/// Records that plain text lines cannot represent: binary data, a tombstone, and repeated or null headers.
const RECORDS: &str = r#"{"topic":"one","partition":0,"offset":0,"timestamp":1700000000000,"key":"a","value":"line 1\nline 2","headers":[]}
{"topic":"one","partition":1,"offset":0,"timestamp":1700000000001,"key":{"hex":"00ff"},"value":{"hex":"fffe00"},"headers":[{"key":"h","value":"é"},{"key":"h","value":null},{"key":"","value":{"hex":"80"}}]}
{"topic":"one","partition":1,"offset":1,"timestamp":1700000000002,"key":null,"value":null,"headers":[]}
{"topic":"one","partition":0,"offset":1,"timestamp":1700000000003,"key":"","value":"","headers":[{"key":"n","value":""}]}
"#;

pub(super) fn work(scene: &ScenarioContext<'_>, cli: &Cli) -> Result<(), Fault> {
    round_trip(scene, cli).during("records as JSON")?;
    places(scene, cli).during("places in topics")?;
    groups(scene, cli).during("consuming as a group")?;
    bench(cli).during("bench")
}

fn file(scene: &ScenarioContext<'_>, name: &str, text: &str) -> Result<PathBuf, Fault> {
    let path = scene.path(name);
    std::fs::write(&path, text).during(path.display())?;
    Ok(path)
}

fn sorted(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Feeds the output of `consume` into `produce`, and checks that the copy is identical.
fn round_trip(scene: &ScenarioContext<'_>, cli: &Cli) -> Result<(), Fault> {
    cli.text(&["topic", "create", "one", "two", "-p", "2"])?;
    let back = |topic: &str| cli.text(&["consume", topic, "-o", "json"]);
    let copy = |topic: &str, from: &PathBuf| cli.fed(&["produce", topic, "-i", "json", "-p", "same"], from);
    copy("one", &file(scene, "one.json", RECORDS)?)?;
    let first = back("one")?;
    ensure(sorted(&first) == sorted(RECORDS), || format!("other records came back: {first}"))?;
    copy("two", &file(scene, "two.json", &first)?)?;
    let second = back("two")?;
    ensure(sorted(&second) == sorted(&first.replace("\"one\"", "\"two\"")), || format!("the copy differs: {second}"))?;
    let slip = file(scene, "slip.json", "{\"value\":\"a\"}\n{\"valeu\":\"a\"}\n")?;
    let refused = run_any(cli.command(&["produce", "two", "-i", "json"]).arg(&slip), CLIENT_DEADLINE)?;
    ensure(!refused.status.success(), || "a slip is sent".to_owned())?;
    contains(&refused.stderr, &["line 2", "`value`"])
}

/// Tests multiple topics, a pattern, headers, and the different ways to specify a start position.
fn places(scene: &ScenarioContext<'_>, cli: &Cli) -> Result<(), Fault> {
    cli.text(&["topic", "create", "days", "-p", "1"])?;
    let day = |day: u32| {
        format!("{{\"value\":\"day {day}\",\"timestamp\":{}}}\n", 1_700_000_000_000_u64 + u64::from(day) * 86_400_000)
    };
    let days: String = (0..10).map(day).collect();
    cli.fed(&["produce", "days", "-i", "json", "-H", "source=meter"], &file(scene, "days.json", &days)?)?;
    for (from, first) in [("7", 7), ("-2", 8), ("@1700345600000", 4), ("2023-11-18T22:13:20Z", 4), ("30000d", 0)] {
        let read = cli.text(&["consume", "days", "--from", from, "-n", "1", "-H"])?;
        ensure(read == format!("source=meter\tday {first}\n"), || format!("--from {from} begins with {read:?}"))?;
    }
    let both = cli.text(&["consume", "d.*s", "one", "--format", "%t\\n"])?;
    ensure(both.matches("days").count() == 10 && both.matches("one").count() == 4, || format!("two topics: {both}"))?;
    cli.refused(&["consume", "nothing.*"])?;
    contains(&cli.text(&["topic", "offsets", "days", "--at", "2023-11-18"])?, &["OFFSET", "days   0          4"])?;
    cli.refused(&["topic", "trim", "days", "--before", "11"])?;
    let trimmed = cli.text(&["topic", "trim", "days", "--before", "2023-11-18", "-o", "json"])?;
    contains(&trimmed, &["\"start\":4,\"deleted_offsets\":4"])?;
    let described = cli.text(&["topic", "describe", "days", "-o", "json"])?;
    contains(&described, &["\"start\":4,\"end\":10,\"bytes\":", "\"records_per_second\":0.0"])?;
    contains(&cli.text(&["topic", "describe", "days"])?, &["6 offsets", "records/s", "SIZE"])?;
    cli.text(&["topic", "delete", "da.*"])?;
    cli.refused(&["topic", "describe", "days"])
}

/// A group resumes after the last printed record, both with one member and with two.
fn groups(scene: &ScenarioContext<'_>, cli: &Cli) -> Result<(), Fault> {
    cli.text(&["topic", "create", "turns", "-p", "2"])?;
    let records = |from: u32| {
        (from..from + 4)
            .map(|number| format!("{{\"value\":\"{number}\",\"partition\":{}}}\n", number % 2))
            .collect::<String>()
    };
    let send =
        |from| cli.fed(&["produce", "turns", "-i", "json", "-p", "same"], &file(scene, "turns.json", &records(from))?);
    send(0)?;
    let turn = |more: &[&str]| cli.text(&[&["consume", "turns", "-g", "turns"], more].concat());
    let read = [turn(&["-n", "1"])?, turn(&["-n", "1"])?, turn(&[])?].concat();
    ensure(sorted(&read) == ["0", "1", "2", "3"], || format!("in turns they read {read:?}"))?;
    ensure(turn(&[])?.is_empty(), || "the group reads records again".to_owned())?;
    let follow = |name: &str| {
        let mut command = cli.command(&["consume", "turns", "-g", "turns", "-F", "--format", "%p %s\\n", "-v"]);
        Running::start(&mut command, &scene.path(name))
    };
    let first = follow("first.log")?;
    send(4)?;
    for value in 4..8 {
        let line = format!("{} {value}", value % 2);
        first.await_line(CLIENT_DEADLINE, |said| (said == line).then_some(()))?;
    }
    // The second member takes over one of the partitions, and nothing is read twice.
    let second = follow("second.log")?;
    let shared = || {
        let described = cli.text(&["group", "describe", "turns", "-o", "json"])?;
        Ok((described.matches("\"partitions\":{\"turns\":[").count() == 2).then_some(()))
    };
    conformance::process::until(CLIENT_DEADLINE, || "two members do not share the partitions".to_owned(), shared)?;
    send(8)?;
    let has =
        |running: &Running, value: u32| running.said().lines().any(|line| line == format!("{} {value}", value % 2));
    let all_there = || Ok((8..12).all(|value| has(&first, value) || has(&second, value)).then_some(()));
    conformance::process::until(CLIENT_DEADLINE, || "records are missing".to_owned(), all_there)?;
    ensure((8..12).all(|value| has(&first, value) != has(&second, value)), || "both read the same record".to_owned())?;
    for member in [first, second] {
        let status = member.end_by(Signal::INT, CLIENT_DEADLINE)?;
        ensure(status.success(), || format!("a member's end: {status}"))?;
    }
    ensure(turn(&[])?.is_empty(), || "what was printed is not committed at the end".to_owned())
}

fn bench(cli: &Cli) -> Result<(), Fault> {
    cli.text(&["topic", "create", "load", "-p", "1"])?;
    let sent = cli.text(&["bench", "produce", "load", "-n", "3000", "-s", "100", "-r", "30000", "-o", "json"])?;
    contains(&sent, &["\"records\":3000,\"bytes\":300000", "\"latency_ms\":{\"50%\":"])?;
    contains(&cli.text(&["bench", "consume", "load"])?, &["3,000 records, 293.0 KiB in "])?;
    contains(
        &cli.text(&["bench", "latency", "load", "-n", "20"])?,
        &["20 records", "from producer to consumer in ms: 50% "],
    )
}

/// Tests read-only commands and the hints for common usage mistakes.
pub(super) fn looks(cli: &Cli) -> Result<(), Fault> {
    let nothing = run(&mut cli.command(&["topic", "list"]), CLIENT_DEADLINE)?;
    ensure(nothing.stdout.is_empty(), || format!("an empty list prints {}", nothing.text()))?;
    contains(&nothing.stderr, &["thalweg topic create NAME"])?;
    for (words, parts) in [
        (&["cluster", "log-dirs"][..], &["online", "FREE"][..]),
        (&["cluster", "quorum"], &["leader 1", "LAST FETCH"]),
        (&["cluster", "features"], &["metadata.version"]),
        (&["cluster", "features", "--release", "4.4"], &["every feature has that level already"]),
        (&["cluster", "api-versions"], &["broker 1", "Produce", "ApiVersions"]),
        (&["--brokers", &cli.address, "topic", "ls", "--json"], &[]),
    ] {
        contains(&cli.text(words)?, parts).during(words.join(" "))?;
    }
    for (words, right) in [
        (&["topic", "--list"][..], "`thalweg topic list`"),
        (&["kafka-topics.sh", "--list"], "`thalweg topic`"),
        (&["topic", "list", "-X", "prod"], "prod=HOST:PORT"),
    ] {
        cli.refused(words)?;
        contains(&run_any(&mut cli.command(words), CLIENT_DEADLINE)?.stderr, &[right])?;
    }
    contains(&cli.text(&["doctor"])?, &[]).during("doctor")
}

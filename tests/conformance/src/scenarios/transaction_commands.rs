//! Tests `thalweg transaction` and `thalweg produce --transaction` against Kafka and Thalweg.

use super::commands::{Cli, contains};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::process::{CLIENT_DEADLINE, Signal, reap, signal, until};
use conformance::rig::ScenarioContext;
use std::io::Write;
use std::process::Stdio;

/// Runs one transaction that fails midway and one that commits, and checks how they are reported.
pub(super) fn work(scene: &ScenarioContext<'_>, cli: &Cli) -> Result<(), Fault> {
    cli.text(&["topic", "create", "moved", "--partitions", "1"])?;
    cli.refused(&["transaction", "describe", "absent"])?;
    let lines = scene.path("moved.txt");
    let file = lines.display().to_string();
    // Exceed the producer's buffer, so that much is appended before the last line is found to be too long.
    let text = ("x".repeat(899) + "\n").repeat(50_000) + &"x".repeat(2_000) + "\n";
    std::fs::write(&lines, text).during(&file)?;
    cli.refused(&["produce", "moved", &file, "--transaction", "--max-request-size", "1000"])?;
    let aborted = cli.text(&["transaction", "list", "--state", "PrepareAbort,CompleteAbort"])?;
    contains(&aborted, &["thalweg-produce-"]).during("what cannot be sent is not left open")?;

    std::fs::write(&lines, "one\ntwo\n").during(&file)?;
    cli.text(&["produce", "moved", &file, "--transaction"])?;
    let read = ["consume", "moved", "--from", "earliest", "--isolation", "read_committed", "--count", "2"];
    let got = cli.text(&read)?;
    ensure(got == "one\ntwo\n", || format!("other records are committed: {got}"))?;
    contains(&cli.text(&["transaction", "list"])?, &["CompleteAbort", "Commit"])?;
    interrupted(cli)?;
    contains(&cli.text(&["transaction", "hanging", "--topic", "moved"])?, &["no transaction hangs"])
}

/// Ctrl-C during a transaction aborts it immediately, instead of waiting for its timeout.
fn interrupted(cli: &Cli) -> Result<(), Fault> {
    let mut command = cli.command(&["produce", "moved", "--transaction"]);
    let mut producer = command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().during("a producer")?;
    let mut lines = producer.stdin.take();
    lines.iter_mut().try_for_each(|lines| lines.write_all(b"three\n")).during("a line")?;
    let open =
        || cli.text(&["transaction", "list", "--state", "Ongoing"]).map(|open| open.contains("thalweg-produce-"));
    let has_begun = until(CLIENT_DEADLINE, || "no transaction begins".to_owned(), || Ok(open()?.then_some(())));
    signal(producer.id(), Signal::INT)?;
    let status = reap(&mut producer)?;
    has_begun?;
    ensure(status.code() == Some(1), || format!("the end by a signal: {status}"))?;
    ensure(!open()?, || "the transaction is open after its producer has ended".to_owned())
}

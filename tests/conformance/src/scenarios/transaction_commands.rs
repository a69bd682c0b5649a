//! Tests `thalweg transaction` and `thalweg produce --transaction` against Kafka and Thalweg.

use super::cli_commands::{Cli, ensure_contains};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, Signal, poll_until, reap, send_signal};
use std::io::Write;
use std::process::Stdio;

/// Runs one transaction that fails midway and one that commits, and checks how they are reported.
pub(super) fn check_transaction_commands(
    context: &ScenarioContext<'_>,
    cli: &Cli,
) -> Result<(), TestError> {
    cli.run_for_stdout(&["topic", "create", "moved", "--partitions", "1"])?;
    cli.expect_failure(&["transaction", "describe", "absent"])?;
    let lines = context.path("moved.txt");
    let file = lines.display().to_string();
    // Send more data than the producer can buffer, so that many records are already appended when the oversized last
    // line makes the transaction fail.
    let text = ("x".repeat(899) + "\n").repeat(50_000) + &"x".repeat(2_000) + "\n";
    std::fs::write(&lines, text).context(&file)?;
    cli.expect_failure(&[
        "produce",
        "moved",
        &file,
        "--transaction",
        "--max-request-size",
        "1000",
    ])?;
    let aborted = cli.run_for_stdout(&[
        "transaction",
        "list",
        "--state",
        "PrepareAbort,CompleteAbort",
    ])?;
    ensure_contains(&aborted, &["thalweg-produce-"])
        .context("a failed produce should abort its transaction")?;

    std::fs::write(&lines, "one\ntwo\n").context(&file)?;
    cli.run_for_stdout(&["produce", "moved", &file, "--transaction"])?;
    let read = [
        "consume",
        "moved",
        "--from",
        "earliest",
        "--isolation",
        "read_committed",
        "--count",
        "2",
    ];
    let got = cli.run_for_stdout(&read)?;
    ensure(got == "one\ntwo\n", || {
        format!("unexpected committed records: {got}")
    })?;
    ensure_contains(
        &cli.run_for_stdout(&["transaction", "list"])?,
        &["CompleteAbort", "Commit"],
    )?;
    check_ctrl_c_aborts(cli)?;
    ensure_contains(
        &cli.run_for_stdout(&["transaction", "hanging", "--topic", "moved"])?,
        &["no hanging transactions found"],
    )
}

/// Ctrl-C during a transaction aborts it immediately, instead of waiting for its timeout.
fn check_ctrl_c_aborts(cli: &Cli) -> Result<(), TestError> {
    let mut command = cli.build_command(&["produce", "moved", "--transaction"]);
    let mut producer = command
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .context("starting a producer")?;
    let mut lines = producer.stdin.take();
    lines
        .iter_mut()
        .try_for_each(|lines| lines.write_all(b"three\n"))
        .context("writing a line")?;
    let open = || {
        cli.run_for_stdout(&["transaction", "list", "--state", "Ongoing"])
            .map(|open| open.contains("thalweg-produce-"))
    };
    let has_started = poll_until(
        CLIENT_DEADLINE,
        || "no transaction was started".to_owned(),
        || Ok(open()?.then_some(())),
    );
    send_signal(producer.id(), Signal::INT)?;
    let status = reap(&mut producer)?;
    has_started?;
    ensure(status.code() == Some(1), || {
        format!("the producer exited with {status} after the signal")
    })?;
    ensure(!open()?, || {
        "the transaction is still open after its producer exited".to_owned()
    })
}

//! Client and operator limits: small fetches, long-poll fetches, large batches, and too many or idle connections.

use crate::sample_text;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, now, run, run_unchecked};
use conformance::wire::{api_versions, connect, expect_close};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Builds `kcat -b ADDRESS -t TOPIC -p 0` with the `further` arguments.
fn kcat_command(kcat: &Path, address: &str, topic: &str, further: &[&str]) -> Command {
    let mut command = Command::new(kcat);
    command
        .args(["-b", address, "-t", topic, "-p", "0"])
        .args(further);
    command
}

fn text_file(context: &ScenarioContext<'_>, name: &str, bytes: u64) -> Result<PathBuf, TestError> {
    let path = context.path(name);
    sample_text::write_sample_file(&path, bytes).map(|_| path)
}

/// A batch larger than the fetch size limit is still returned. Otherwise a consumer would be stuck forever.
pub(super) fn batch_larger_than_fetch_limit(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let binary = external_tools::kcat_binary()?;
    let node = context.launch_config()?.start(context)?;
    let file = text_file(context, "lines.txt", 300_000)?;
    let produce = [
        "-P",
        "-z",
        "gzip",
        "-X",
        "linger.ms=100",
        "-l",
        &file.display().to_string(),
    ];
    run(
        &mut kcat_command(&binary, &node.address, "t", &produce),
        CLIENT_DEADLINE,
    )?;
    let consume = [
        "-C",
        "-o",
        "beginning",
        "-e",
        "-q",
        "-X",
        "fetch.message.max.bytes=100",
    ];
    let got = run(
        &mut kcat_command(&binary, &node.address, "t", &consume),
        CLIENT_DEADLINE,
    )?
    .stdout;
    let expected = std::fs::read(&file).context(file.display())?;
    ensure(got == expected, || {
        format!("consumed {} bytes, expected {}", got.len(), expected.len())
    })?;
    node.stop()
}

/// A node limited to 500 open files must shut down cleanly with 150 partitions that have unflushed data. Each partition
/// has several files, so the node must flush a few partitions at a time.
pub(super) fn shutdown_with_low_fd_limit(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let (binary, thalweg) = (
        external_tools::kcat_binary()?,
        external_tools::thalweg_binary()?,
    );
    let mut command = Command::new("sh");
    command
        .args(["-c", "ulimit -n 500; exec \"$0\" \"$@\""])
        .arg(&thalweg);
    command
        .args(["server", "--listen", "127.0.0.1:0", "--data"])
        .arg(context.path("data"));
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let create = [
        "topic",
        "create",
        "t",
        "--partitions",
        "150",
        "--bootstrap",
        &address,
    ];
    run(Command::new(&thalweg).args(create), CLIENT_DEADLINE)?;
    let file = context.path("lines.txt");
    std::fs::write(&file, "a line\n".repeat(3_000)).context(file.display())?;
    let produce = [
        "-P",
        "-b",
        &address,
        "-t",
        "t",
        "-X",
        "sticky.partitioning.linger.ms=0",
        "-l",
    ];
    run(
        Command::new(&binary).args(produce).arg(&file),
        CLIENT_DEADLINE,
    )?;
    node.stop()
}

/// A fetch at the log end offset with a maximum wait of several minutes must return as soon as a record arrives.
pub(super) fn long_poll_fetch(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let binary = external_tools::kcat_binary()?;
    let node = context.launch_config()?.start(context)?;
    let first = context.path("first.txt");
    std::fs::write(&first, "first\n").context(first.display())?;
    let produce = |file: &Path| {
        run(
            &mut kcat_command(
                &binary,
                &node.address,
                "t",
                &["-P", "-l", &file.display().to_string()],
            ),
            CLIENT_DEADLINE,
        )
    };
    produce(&first)?;
    let wait = [
        "-C",
        "-o",
        "beginning",
        "-u",
        "-X",
        "fetch.wait.max.ms=290000",
        "-X",
        "socket.timeout.ms=300000",
    ];
    let consumer = ChildProcess::start(
        &mut kcat_command(&binary, &node.address, "t", &wait),
        &context.path("consumer.log"),
    )?;
    // From here on, the consumer fetches at the log end.
    consumer.await_line(CLIENT_DEADLINE, |line| (line == "first").then_some(()))?;
    let second = context.path("second.txt");
    std::fs::write(&second, "second\n").context(second.display())?;
    let sent = now();
    produce(&second)?;
    consumer
        .await_line(Duration::from_secs(200), |line| {
            (line == "second").then_some(())
        })
        .context("a fetch that may wait for 290 s")?;
    context.report_measurement(&format!(
        "a new kcat's record reached a waiting kcat in {} ms",
        (now() - sent).as_millis()
    ));
    consumer.kill()?;
    node.stop()
}

/// A large batch is rejected or accepted according to the topic's `max.message.bytes`.
pub(super) fn oversized_batch(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let binary = external_tools::kcat_binary()?;
    let node = context.launch_config()?.start(context)?;
    let large = context.path("large.txt");
    std::fs::write(&large, "x".repeat(2_000_000)).context(large.display())?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["create", &node.address, "small", "1", "1"])?;
        java.run_java_client_command(&[
            "create",
            &node.address,
            "large",
            "1",
            "1",
            "max.message.bytes=4194304",
        ])
    })?;
    let produce = [
        "-P",
        "-z",
        "none",
        "-X",
        "message.max.bytes=4000000",
        &large.display().to_string(),
    ];
    let output = run_unchecked(
        &mut kcat_command(&binary, &node.address, "small", &produce),
        CLIENT_DEADLINE,
    )?;
    ensure(output.stderr.contains("Message size too large"), || {
        format!(
            "a 2 MB record for a topic limited to 1 MB was not rejected: {}",
            output.stderr
        )
    })?;
    run(
        &mut kcat_command(&binary, &node.address, "large", &produce),
        CLIENT_DEADLINE,
    )?;
    let consume = ["-C", "-o", "beginning", "-e", "-q"];
    let got = run(
        &mut kcat_command(&binary, &node.address, "large", &consume),
        CLIENT_DEADLINE,
    )?
    .stdout;
    ensure(got.len() == 2_000_001, || {
        format!("consumed {} bytes", got.len())
    })?;
    node.stop()
}

/// `connections.max.idle.ms` closes an idle connection but not an active one.
pub(super) fn idle_connections(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let idle_max = Duration::from_secs(2);
    let node = context
        .launch_config()?
        .with_config("connections.max.idle.ms", "2000")
        .start(context)?;
    let (mut idle, mut busy) = (connect(&node.address)?, connect(&node.address)?);
    api_versions(&mut idle)?;
    let pause = Duration::from_millis(300);
    idle.set_read_timeout(Some(pause)).context("read timeout")?;
    let (until, mut last_request_at) = (now() + CLIENT_DEADLINE, now());
    // Each `expect_close` call blocks until the idle connection is closed or its read times out. That wait also paces
    // the requests on the active connection.
    while expect_close(&mut idle).is_err() {
        ensure(now() < until, || {
            "the idle connection was not closed".to_owned()
        })?;
        let before = std::mem::replace(&mut last_request_at, now());
        if let Err(error) = api_versions(&mut busy) {
            // On a loaded machine, the gap between two requests may have exceeded the idle timeout. The node was then
            // right to close the connection.
            ensure(now() - before >= idle_max, || {
                format!("an active connection was closed: {error:?}")
            })?;
            busy = connect(&node.address)?;
        }
    }
    node.stop()
}

/// `max.connections.per.ip` rejects excess connections, keeps existing ones, and frees slots when connections close.
pub(super) fn connections_per_ip(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = context
        .launch_config()?
        .with_config("max.connections.per.ip", "20")
        .start(context)?;
    let mut open = Vec::new();
    for _ in 0..40 {
        let mut stream = connect(&node.address)?;
        if api_versions(&mut stream).is_ok() {
            open.push(stream);
        }
    }
    // Allow a range, because Kafka also counts its own broker-to-controller connections toward the limit.
    ensure((10..=20).contains(&open.len()), || {
        format!(
            "{} of 40 connections were served; the limit is 20",
            open.len()
        )
    })?;
    api_versions(&mut open[0]).context("the first connection")?;
    open.clear();
    let until = now() + CLIENT_DEADLINE;
    while connect(&node.address)
        .and_then(|mut stream| api_versions(&mut stream))
        .is_err()
    {
        ensure(now() < until, || {
            "no connection is served after all were closed".to_owned()
        })?;
    }
    node.stop()
}

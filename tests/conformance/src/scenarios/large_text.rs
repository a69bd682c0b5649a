//! Round-trips a large amount of real text through kcat and compares the bytes.

use crate::sample_text;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::{now, run};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The default text size in MiB. Set `THALWEG_CONFORMANCE_TEXT_MIB=1024` for a full gigabyte.
const DEFAULT_TEXT_SIZE_MIB: u64 = 64;
const DEADLINE: Duration = Duration::from_secs(600);

pub(super) fn kcat_round_trips_large_text(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let kcat = external_tools::kcat_binary()?;
    let mib = std::env::var("THALWEG_CONFORMANCE_TEXT_MIB")
        .ok()
        .and_then(|mib| mib.parse().ok())
        .unwrap_or(DEFAULT_TEXT_SIZE_MIB);
    let (sent, back) = (context.path("sent.txt"), context.path("back.txt"));
    let lines = sample_text::write_sample_file(&sent, mib << 20)?;
    let node = context.launch_config()?.start(context)?;
    let started = now();
    let mut produce = Command::new(&kcat);
    produce.args([
        "-P",
        "-b",
        &node.address,
        "-t",
        "text",
        "-p",
        "0",
        "-z",
        "none",
        "-X",
        "enable.idempotence=true",
        "-l",
    ]);
    run(produce.arg(&sent), DEADLINE).context("producing with kcat")?;
    let produced = now();
    // kcat's output does not fit in memory, so a shell redirects it to the file.
    let mut consume = Command::new("sh");
    consume
        .args(["-c", "exec \"$0\" \"$@\" >\"$BACK\""])
        .env("BACK", &back)
        .arg(&kcat);
    consume.args([
        "-C",
        "-b",
        &node.address,
        "-t",
        "text",
        "-p",
        "0",
        "-o",
        "beginning",
        "-e",
        "-q",
    ]);
    run(&mut consume, DEADLINE).context("consuming with kcat")?;
    let consumed = now();
    let (expected, got) = (sha256(&sent)?, sha256(&back)?);
    ensure(expected == got, || {
        format!("{mib} MiB came back with sha256 {got}, expected {expected}")
    })?;
    let rate = |from: Instant, to: Instant| mib as f64 / (to - from).as_secs_f64();
    let (produced_rate, consumed_rate) = (rate(started, produced), rate(produced, consumed));
    context.report_measurement(&format!(
        "{lines} lines, {mib} MiB, sha256 {got}; kcat produced {produced_rate:.0} MiB/s, consumed {consumed_rate:.0} MiB/s"
    ));
    node.stop()
}

fn sha256(path: &Path) -> Result<String, TestError> {
    let output = run(Command::new("sha256sum").arg(path), DEADLINE)?.stdout_text();
    Ok(output
        .split_whitespace()
        .next()
        .unwrap_or_default()
        .to_owned())
}

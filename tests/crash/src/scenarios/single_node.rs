//! Power losses and kills under load, and a negative control that shows that a node without syncs would be detected.

use crate::Options;
use crate::fault_series::{FaultKind, FaultSeries, FaultStats};
use crate::load::LoadProfile;
use crate::native_helpers;
use conformance::error::{TestError, ensure, fail};
use conformance::harness::ScenarioContext;

/// The default number of kills.
const DEFAULT_KILL_COUNT: u32 = 12;
/// The number of power losses within which a node with no-op syncs must lose data. One is usually enough.
const POWER_LOSSES_WITHOUT_FSYNC: u32 = 6;
/// The number of attempts for the negative control with no-op syncs. An attempt can fail early, because lost metadata
/// may prevent the node from starting.
const MAX_ATTEMPTS_WITHOUT_FSYNC: u64 = 5;

fn run_fault_series(
    context: &ScenarioContext<'_>,
    options: &Options,
    kind: FaultKind,
    fault_count: u32,
) -> Result<FaultStats, TestError> {
    let cast = LoadProfile {
        partitions: options.partitions,
        partitions_per_request: options.partitions_per_request(),
        ..LoadProfile::default()
    };
    let storm =
        FaultSeries { dir: &context.dir, kind, fault_count, seed: options.seed, cast, wrapper_command: Vec::new() };
    let stats = storm.run()?;
    context.report_measurement(&format!("{}; seed {}", stats.summary(), options.seed));
    Ok(stats)
}

fn ensure_no_anomalies(stats: &FaultStats) -> Result<(), TestError> {
    ensure(stats.anomalies.is_empty(), || stats.anomalies.join("\n    "))
}

/// Power losses on ext4 (`EXT4_IOC_SHUTDOWN`), with the node running or suspended, the journal kept or lost, and with
/// or without partial write-back.
pub(super) fn survives_power_losses(context: &ScenarioContext<'_>, options: &Options) -> Result<(), TestError> {
    native_helpers::power_loss_binary()?;
    ensure_no_anomalies(&run_fault_series(context, options, FaultKind::PowerLosses, options.power_loss_count)?)
}

/// SIGKILL with full pipelines. The page cache survives, so acks=1 records must survive too.
pub(super) fn survives_kills(context: &ScenarioContext<'_>, options: &Options) -> Result<(), TestError> {
    ensure_no_anomalies(&run_fault_series(
        context,
        options,
        FaultKind::Kills,
        options.kill_count.unwrap_or(DEFAULT_KILL_COUNT),
    )?)
}

/// Negative control: the same power losses with no-op syncs. The checker must find lost records, or else the simulated
/// power losses have no effect.
pub(super) fn detects_missing_syncs(context: &ScenarioContext<'_>, options: &Options) -> Result<(), TestError> {
    native_helpers::power_loss_binary()?;
    let wrapper_command = vec![native_helpers::no_sync_wrapper()?];
    let cast = LoadProfile { topics: false, groups: 0, ..LoadProfile::default() };
    let mut summaries = Vec::new();
    for seed in (0..MAX_ATTEMPTS_WITHOUT_FSYNC).map(|n| options.seed + n) {
        let wrapper_command = wrapper_command.clone();
        let storm = FaultSeries {
            dir: &context.dir,
            kind: FaultKind::PowerLosses,
            fault_count: POWER_LOSSES_WITHOUT_FSYNC,
            seed,
            cast,
            wrapper_command,
        };
        match storm.run() {
            Ok(stats) if stats.lost_records > 0 => {
                context.report_measurement(&format!(
                    "detected after {} power losses: {} records lost",
                    stats.fault_count, stats.lost_records
                ));
                return Ok(());
            }
            Ok(stats) => summaries.push(stats.summary()),
            // The node failed to start. That also exposes the missing syncs, but it does not prove that the history
            // checker finds them, so try again.
            Err(TestError::Failed(reason)) => summaries.push(reason),
            Err(skipped) => return Err(skipped),
        }
    }
    fail(format!("the checker found no lost records after power losses without syncs: {}", summaries.join("; ")))
}

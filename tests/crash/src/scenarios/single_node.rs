//! Tests a single node with power losses and kills under load. Also checks that these tests would detect a node that
//! never syncs to disk.

use crate::Options;
use crate::fault_series::{FaultKind, FaultSeries, FaultStats};
use crate::load::LoadProfile;
use crate::native_helpers;
use conformance::error::{TestError, ensure, fail};
use conformance::harness::ScenarioContext;

/// The default number of kills.
const DEFAULT_KILL_COUNT: u32 = 12;
/// The maximum number of power losses to inject into a node whose syncs are disabled. The node must have lost data by
/// then. One power loss is usually enough.
const POWER_LOSSES_WITHOUT_FSYNC: u32 = 6;
/// The number of attempts to detect data loss on a node whose syncs are disabled. An attempt can end without a result,
/// because lost metadata may prevent the node from starting.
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
    let storm = FaultSeries {
        dir: &context.dir,
        kind,
        fault_count,
        seed: options.seed,
        cast,
        wrapper_command: Vec::new(),
    };
    let stats = storm.run()?;
    context.report_measurement(&format!("{}; seed {}", stats.summary(), options.seed));
    Ok(stats)
}

fn ensure_no_anomalies(stats: &FaultStats) -> Result<(), TestError> {
    ensure(stats.anomalies.is_empty(), || {
        stats.anomalies.join("\n    ")
    })
}

/// Tests power losses on ext4, simulated with `EXT4_IOC_SHUTDOWN`. The power losses vary in three ways: whether the
/// node is suspended first, whether the current journal transaction survives, and whether some unsynced data is written
/// back to disk.
pub(super) fn survives_power_losses(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    native_helpers::power_loss_binary()?;
    ensure_no_anomalies(&run_fault_series(
        context,
        options,
        FaultKind::PowerLosses,
        options.power_loss_count,
    )?)
}

/// Kills the node with SIGKILL while many requests are in flight. The page cache survives, so records acknowledged with
/// acks=1 must survive too.
pub(super) fn survives_kills(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    ensure_no_anomalies(&run_fault_series(
        context,
        options,
        FaultKind::Kills,
        options.kill_count.unwrap_or(DEFAULT_KILL_COUNT),
    )?)
}

/// Injects power losses into a node whose syncs are turned into no-ops. The history checker must find lost records. If
/// it finds none, the simulated power losses have no effect and the other tests prove nothing.
pub(super) fn detects_missing_syncs(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    native_helpers::power_loss_binary()?;
    let wrapper_command = vec![native_helpers::no_sync_wrapper()?];
    let cast = LoadProfile {
        topics: false,
        groups: 0,
        ..LoadProfile::default()
    };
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
    fail(format!(
        "the checker found no lost records after power losses without syncs: {}",
        summaries.join("; ")
    ))
}

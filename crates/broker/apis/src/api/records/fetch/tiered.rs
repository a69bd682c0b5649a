//! The part of a Fetch whose records exist only in tiered storage.
//!
//! All remote reads run concurrently, off this event loop. If the store takes longer than `remote.fetch.max.wait.ms`,
//! the consumer gets no remote records, and its next fetch finds them in the cache.

use super::FetchAttempt;
use super::plan::FetchPlan;
use crate::Broker;
use network::TimerPool;
use partition::partition::Isolation;
use remote_log_runtime as tiers;
use remote_log_runtime::{RemoteReadRequest, TieredRecords, wait_max};
use std::sync::Arc;
use tokio::task::JoinHandle;
use types::{ApiError, ErrorCode, MonotonicTime, Offset};

type PendingRemoteFetch = Result<JoinHandle<Result<TieredRecords, ApiError>>, ApiError>;

/// Reads from tiered storage the records that `attempt` could not find locally. `deadline` is the client's deadline for
/// the whole request.
pub(super) async fn fetch_remote(
    broker: &Broker,
    timers: &TimerPool,
    plan: &FetchPlan,
    mut attempt: FetchAttempt,
    deadline: MonotonicTime,
) -> FetchAttempt {
    if !attempt.is_tiered {
        return attempt;
    }
    let mut left = plan.bytes_max.saturating_sub(attempt.bytes);
    let mut readings: Vec<(usize, PendingRemoteFetch)> = Vec::new();
    for (at, target) in plan.targets.iter().enumerate() {
        let Some(outcome) = attempt.outcomes[at]
            .as_ref()
            .ok()
            .filter(|read| read.is_tiered)
        else {
            continue;
        };

        // The records must agree with the offsets that the response reports.
        let visible_end = match plan.isolation {
            Isolation::ReadCommitted => outcome.last_stable_offset,
            Isolation::ReadUncommitted | Isolation::LogEnd => outcome.high_watermark,
        };

        let bytes_max = left.min(target.bytes_max);
        // Allow the first partition with data to return its first batch even if that exceeds the size limits, so that
        // the consumer always makes progress.
        let at_least_one = attempt.bytes == 0 && readings.is_empty();
        if bytes_max > 0 || at_least_one {
            readings.push((
                at,
                start_remote_fetch(broker, plan, at, visible_end, bytes_max, at_least_one),
            ));
            left -= bytes_max;
        }
    }
    let until = broker.context.clock.monotonic().plus_millis(
        i64::try_from(wait_max(&broker.replica_manager).as_millis()).unwrap_or(i64::MAX),
    );
    let mut has_failed = false;
    for (at, reading) in readings {
        let read = match reading {
            Ok(reading) => {
                timers
                    .timeout(until.since(broker.context.clock.monotonic()), reading)
                    .await
            }
            Err(error) => Some(Ok(Err(error))),
        };
        match read {
            None => tracing::debug!(
                "tiered storage read is slow; deferring its records to a later fetch"
            ),
            Some(Ok(Ok(TieredRecords { records, aborted }))) => {
                broker
                    .context
                    .metrics
                    .tiered_storage
                    .read_bytes
                    .add(records.len() as u64);
                attempt.bytes += records.len();
                if let Ok(outcome) = &mut attempt.outcomes[at] {
                    (outcome.fetched, outcome.aborted) =
                        (Some(records).filter(|records| !records.is_empty()), aborted);
                }
            }
            Some(failed) => {
                let broken = |_| {
                    ApiError::new(
                        ErrorCode::UnknownServerError,
                        "internal error: the tiered storage read task panicked or was canceled",
                    )
                };
                let error = failed.map_err(broken).and_then(|read| read.map(drop)).err();
                has_failed = true;
                broker.context.metrics.tiered_storage.read_failures.add(1);
                if let (Some(error), Ok(partition)) = (error, &plan.targets[at].partition) {
                    tracing::warn!(partition = %partition.tp, offset = %plan.targets[at].offset, %error, "failed to read from tiered storage for a consumer");
                    attempt.outcomes[at] = Err(error);
                }
            }
        }
    }
    if has_failed && attempt.bytes == 0 {
        tiers::delay_error_response(&broker.replica_manager, timers, deadline).await;
    }
    attempt
}

fn start_remote_fetch(
    broker: &Broker,
    plan: &FetchPlan,
    at: usize,
    visible_end: Offset,
    bytes_max: usize,
    min_one_batch: bool,
) -> PendingRemoteFetch {
    let target = &plan.targets[at];
    let partition = Arc::clone(target.partition.as_ref().map_err(Clone::clone)?);
    let (offset, isolation) = (target.offset, plan.isolation);
    tiers::start_read(
        &broker.replica_manager,
        broker.remote_log_manager.as_ref(),
        RemoteReadRequest {
            partition,
            offset,
            visible_end,
            bytes_max,
            min_one_batch,
            isolation,
        },
    )
}

//! The part of a Fetch whose records exist only in tiered storage.
//!
//! All remote reads run concurrently, off this event loop. If the store takes longer than `remote.fetch.max.wait.ms`,
//! the consumer gets no remote records, and its next fetch finds them in the cache.

use super::Attempt;
use super::plan::Plan;
use crate::Broker;
use network::TimerPool;
use remote_log_runtime as tiers;
use remote_log_runtime::{TieredRecords, Wanted, wait_max};
use std::sync::Arc;
use tokio::task::JoinHandle;
use types::{ErrorCode, Monotonic, Refusal};

type PendingRemoteFetch = Result<JoinHandle<Result<TieredRecords, Refusal>>, Refusal>;

/// Fetches the remote records that the attempt lacks. `deadline` is the client's deadline for the whole request.
pub(super) async fn bring(
    broker: &Broker,
    timers: &TimerPool,
    plan: &Plan,
    mut attempt: Attempt,
    deadline: Monotonic,
) -> Attempt {
    if !attempt.is_tiered {
        return attempt;
    }
    let mut left = plan.bytes_max.saturating_sub(attempt.bytes);
    let mut readings: Vec<(usize, PendingRemoteFetch)> = Vec::new();
    for (at, target) in plan.targets.iter().enumerate() {
        if !attempt.outcomes[at].as_ref().is_ok_and(|read| read.is_tiered) {
            continue;
        }
        let bytes_max = left.min(target.bytes_max);
        // One partition returns its first batch regardless of size, so that the consumer makes progress.
        let at_least_one = attempt.bytes == 0 && readings.is_empty();
        if bytes_max > 0 || at_least_one {
            readings.push((at, begin(broker, plan, at, bytes_max, at_least_one)));
            left -= bytes_max;
        }
    }
    let until = broker
        .context
        .clock
        .monotonic()
        .plus_millis(i64::try_from(wait_max(&broker.manager).as_millis()).unwrap_or(i64::MAX));
    let mut has_failed = false;
    for (at, reading) in readings {
        let read = match reading {
            Ok(reading) => timers.within(until.since(broker.context.clock.monotonic()), reading).await,
            Err(refusal) => Some(Ok(Err(refusal))),
        };
        match read {
            None => tracing::debug!("tiered storage read is slow; deferring its records to a later fetch"),
            Some(Ok(Ok(TieredRecords { records, aborted }))) => {
                broker.context.metrics.tiers.read_bytes.add(records.len() as u64);
                attempt.bytes += records.len();
                if let Ok(outcome) = &mut attempt.outcomes[at] {
                    (outcome.fetched, outcome.aborted) = (Some(records).filter(|records| !records.is_empty()), aborted);
                }
            }
            Some(failed) => {
                let broken = |_| {
                    Refusal::new(
                        ErrorCode::UnknownServerError,
                        "internal error: a tiered storage read broke an invariant",
                    )
                };
                let refusal = failed.map_err(broken).and_then(|read| read.map(drop)).err();
                has_failed = true;
                broker.context.metrics.tiers.read_failures.add(1);
                if let (Some(refusal), Ok(partition)) = (refusal, &plan.targets[at].partition) {
                    tracing::warn!(partition = %partition.tp, offset = %plan.targets[at].offset, %refusal, "failed to read from tiered storage for a consumer");
                    attempt.outcomes[at] = Err(refusal);
                }
            }
        }
    }
    if has_failed && attempt.bytes == 0 {
        tiers::pause_after_failure(&broker.manager, timers, deadline).await;
    }
    attempt
}

fn begin(broker: &Broker, plan: &Plan, at: usize, bytes_max: usize, at_least_one: bool) -> PendingRemoteFetch {
    let target = &plan.targets[at];
    let partition = Arc::clone(target.partition.as_ref().map_err(Clone::clone)?);
    let (offset, isolation) = (target.offset, plan.isolation);
    tiers::begin(
        &broker.manager,
        broker.tiers.as_ref(),
        Wanted { partition, offset, bytes_max, at_least_one, isolation },
    )
}

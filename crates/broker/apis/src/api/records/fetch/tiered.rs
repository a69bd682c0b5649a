//! The part of a Fetch whose records exist only in tiered storage.
//!
//! All remote reads run concurrently, off this event loop. If the store takes longer than `remote.fetch.max.wait.ms`,
//! the consumer gets no remote records, and its next fetch finds them in the cache.

use super::plan::{FetchPlan, FetchTarget};
use crate::Broker;
use crate::api::records::fetch::attempt::FetchAttempt;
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

    let reads = start_remote_reads(broker, plan, &attempt);

    let wait_ms_max =
        i64::try_from(wait_max(&broker.replica_manager).as_millis()).unwrap_or(i64::MAX);
    let read_deadline = broker.context.clock.monotonic().plus_millis(wait_ms_max);

    let mut has_failed = false;
    for (position, read) in reads {
        match await_remote_read(broker, timers, read, read_deadline).await {
            Ok(Some(records)) => add_remote_records(broker, &mut attempt, position, records),
            Ok(None) => tracing::debug!(
                "tiered storage read is slow; deferring its records to a later fetch"
            ),
            Err(error) => {
                has_failed = true;
                set_remote_error(broker, plan, &mut attempt, position, error);
            }
        }
    }

    // Clients retry a failed read immediately, so the delay is their only backoff.
    if has_failed && attempt.bytes == 0 {
        tiers::delay_error_response(&broker.replica_manager, timers, deadline).await;
    }

    attempt
}

/// Starts a read for each partition whose records are in tiered storage, as far as the size limits allow. Returns the
/// reads with their positions in the plan.
fn start_remote_reads(
    broker: &Broker,
    plan: &FetchPlan,
    attempt: &FetchAttempt,
) -> Vec<(usize, PendingRemoteFetch)> {
    let requested_bytes = plan.bytes_max.saturating_sub(attempt.bytes);
    let mut bytes_left = requested_bytes.min(attempt.memory_bytes);
    let mut reads = Vec::new();

    for (position, target) in plan.targets.iter().enumerate() {
        let outcome = match &attempt.outcomes[position] {
            Ok(outcome) if outcome.is_tiered => outcome,
            _ => continue,
        };

        // The records must agree with the offsets that the response reports.
        let visible_end = match plan.isolation {
            Isolation::ReadCommitted => outcome.last_stable_offset,
            Isolation::ReadUncommitted | Isolation::LogEnd => outcome.high_watermark,
        };

        // Allow the first partition with data to return its first batch even if that exceeds the size limits, so that
        // the consumer always makes progress.
        let min_one_batch = attempt.bytes == 0 && reads.is_empty();
        let bytes_max = bytes_left.min(target.bytes_max);
        if bytes_max == 0 && !min_one_batch {
            continue;
        }

        let read = start_remote_fetch(broker, plan, target, visible_end, bytes_max, min_one_batch);
        reads.push((position, read));
        bytes_left -= bytes_max;
    }

    reads
}

/// Starts to read up to `bytes_max` bytes of one partition from tiered storage, below the offset `visible_end`.
fn start_remote_fetch(
    broker: &Broker,
    plan: &FetchPlan,
    target: &FetchTarget,
    visible_end: Offset,
    bytes_max: usize,
    min_one_batch: bool,
) -> PendingRemoteFetch {
    let partition = target.partition.as_ref().map_err(Clone::clone)?;
    let request = RemoteReadRequest {
        partition: Arc::clone(partition),
        offset: target.offset,
        visible_end,
        bytes_max,
        min_one_batch,
        isolation: plan.isolation,
    };

    tiers::start_read(
        &broker.replica_manager,
        broker.remote_log_manager.as_ref(),
        request,
    )
}

/// Returns the records of a remote read, or `None` if `deadline` passes first.
async fn await_remote_read(
    broker: &Broker,
    timers: &TimerPool,
    read: PendingRemoteFetch,
    deadline: MonotonicTime,
) -> Result<Option<TieredRecords>, ApiError> {
    let task = read?;
    let time_left = deadline.since(broker.context.clock.monotonic());

    match timers.timeout(time_left, task).await {
        None => Ok(None),
        Some(Ok(records)) => records.map(Some),
        Some(Err(_)) => Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "internal error: the tiered storage read task panicked or was canceled",
        )),
    }
}

/// Adds the records to the outcome of the plan's partition at `position`.
fn add_remote_records(
    broker: &Broker,
    attempt: &mut FetchAttempt,
    position: usize,
    remote: TieredRecords,
) {
    let bytes = remote.records.len();
    broker
        .context
        .metrics
        .tiered_storage
        .read_bytes
        .add(bytes as u64);
    attempt.bytes += bytes;

    if let Ok(outcome) = &mut attempt.outcomes[position] {
        outcome.fetched = Some(remote.records).filter(|records| !records.is_empty());
        outcome.aborted = remote.aborted;
    }
}

/// Fails the plan's partition at `position` with the error of its remote read.
fn set_remote_error(
    broker: &Broker,
    plan: &FetchPlan,
    attempt: &mut FetchAttempt,
    position: usize,
    error: ApiError,
) {
    broker.context.metrics.tiered_storage.read_failures.add(1);

    let target = &plan.targets[position];
    if let Ok(partition) = &target.partition {
        tracing::warn!(
            partition = %partition.tp,
            offset = %target.offset,
            %error,
            "failed to read from tiered storage for a consumer"
        );
        attempt.outcomes[position] = Err(error);
    }
}

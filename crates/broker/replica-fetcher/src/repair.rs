//! Repairs corrupt batches with intact copies from other replicas. See `docs/rfcs/0003-damaged-replicas.md`.
//!
//! The copies are fetched as a consumer would fetch them, because every replica serves consumers (KIP-392), also on an
//! Apache Kafka broker, and because such a fetch acknowledges nothing. A leader can therefore repair itself from a
//! follower, and two replicas that are corrupt in different places can repair each other.
//!
//! If an in-sync replica responds but its copy cannot be used, the replica is rebuilt from the damaged segment
//! onward instead. That is also how a missing segment is repaired.

use crate::{PartitionKey, ReplicationContext};
use metadata::PartitionRegistration;
use partition::partition::Partition;
use partition_log::{Corruption, PatchOutcome};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::FetchResponse;
use protocol::wire::Records;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Duration;
use types::{ErrorCode, NodeId};

const FETCH_VERSION: i16 = 18;
const FETCH_BYTES: i32 = 1 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between the first two attempts. It doubles with each attempt, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// Repairs corrupt batches as they are found. Runs until the future is dropped.
pub(super) async fn run(deps: Arc<ReplicationContext>) {
    let _panic_guard = deps.context.halt.panic_guard("replica repair");
    let partitions = &deps.replica_manager.partitions;
    let (mut backoff, mut mismatched) = (INITIAL_BACKOFF, BTreeSet::new());
    loop {
        let corrupt = partitions.corrupt_partitions();
        let mismatched_before = std::mem::take(&mut mismatched);
        if corrupt.is_empty() {
            backoff = INITIAL_BACKOFF;
            partitions.wait_for_corruption().await;
            continue;
        }
        for (key, partition) in corrupt {
            let image = deps.context.image();
            let topic = image.topics().by_id(key.0);
            let Some(registration) = topic.and_then(|topic| topic.partition(key.1)) else {
                continue;
            };

            let mut has_source = false;
            for corruption in partition.corruptions() {
                let attempt = try_to_patch(&deps, key, &partition, registration, &corruption).await;
                has_source |= attempt != RepairAttempt::NoSource;
                if attempt != RepairAttempt::NeedsRebuild {
                    continue;
                }

                // Rebuild only after a second mismatch, because a follower does not serve a committed batch until it
                // has learned the high watermark, and because this replica may be about to delete the segment.
                mismatched.insert((key, corruption.offset));
                if mismatched_before.contains(&(key, corruption.offset)) {
                    partitions.request_rebuild(key.0, &partition, registration);
                }
            }

            if has_source {
                partition.on_repair_source_found();
            } else {
                let timeout_ms = deps
                    .context
                    .config
                    .get_i64("thalweg.unclean.recovery.timeout.ms");
                partition.on_repair_source_unavailable(deps.context.clock.monotonic(), timeout_ms);
            }
        }

        let is_new = tokio::time::timeout(backoff, partitions.wait_for_corruption())
            .await
            .is_ok();
        backoff = if is_new {
            INITIAL_BACKOFF
        } else {
            MAX_BACKOFF.min(backoff * 2)
        };
        if is_new {
            // Too little time may have passed for the next mismatch to count as the second.
            mismatched.retain(|mismatch| mismatched_before.contains(mismatch));
        }
    }
}

/// The result of asking all other replicas for a corrupt batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairAttempt {
    Patched,
    /// An in-sync replica responded, but its copy does not fit. No in-sync replica has the same damage.
    NeedsRebuild,
    /// No in-sync replica responded, or one of them has the same damage.
    NoSource,
}

/// Tries to patch a corrupt batch from each other replica.
async fn try_to_patch(
    deps: &ReplicationContext,
    key: PartitionKey,
    partition: &Arc<Partition>,
    registration: &PartitionRegistration,
    corruption: &Corruption,
) -> RepairAttempt {
    let image = deps.context.image();
    let mut sources = registration.replicas.clone();
    sources.retain(|node| *node != deps.context.node_id && image.is_alive(*node));
    sources.sort_by_key(|node| !registration.isr.contains(node));
    let mut outcomes = Vec::new();
    for source in sources {
        match patch_from(deps, source, key, partition, corruption).await {
            Some(PatchOutcome::Patched(bytes)) => {
                tracing::info!(partition = %partition.tp, offset = %corruption.offset, bytes, %source, "repaired a corrupt batch from another replica");
                deps.replica_manager.partitions.on_patched(partition);
                return RepairAttempt::Patched;
            }
            outcome => outcomes.extend(outcome.filter(|_| registration.isr.contains(&source))),
        }
    }

    if outcomes.contains(&PatchOutcome::Mismatch)
        && !outcomes.contains(&PatchOutcome::SourceCorrupt)
    {
        RepairAttempt::NeedsRebuild
    } else {
        RepairAttempt::NoSource
    }
}

/// Fetches the corrupt batch from `source` and applies it. Returns `None` if the attempt failed for a reason that may
/// be temporary.
async fn patch_from(
    deps: &ReplicationContext,
    source: NodeId,
    (topic_id, index): PartitionKey,
    partition: &Arc<Partition>,
    corruption: &Corruption,
) -> Option<PatchOutcome> {
    let address = deps.context.broker_address(source)?;
    let partitions = vec![FetchPartition {
        partition: index,
        fetch_offset: corruption.offset.0,
        partition_max_bytes: FETCH_BYTES,
        ..FetchPartition::default()
    }];
    let request = FetchRequest {
        max_bytes: FETCH_BYTES,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic_id,
            partitions,
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let apply = |response: FetchResponse<'_>| {
        let data = response.responses.first()?.partitions.first()?;
        match (ErrorCode::from_code(data.error_code)?, &data.records) {
            // A disk error has already been reported to the log directory, which logs it.
            (ErrorCode::None, Records::Bytes(bytes)) => partition.patch(corruption, bytes).ok(),
            (
                ErrorCode::None
                | ErrorCode::OffsetOutOfRange
                | ErrorCode::OffsetNotAvailable
                | ErrorCode::TopicAuthorizationFailed,
                _,
            ) => Some(PatchOutcome::Mismatch),
            (ErrorCode::CorruptMessage, _) => Some(PatchOutcome::SourceCorrupt),
            _ => None,
        }
    };
    deps.replicas
        .peers
        .send_request(&address, &request, FETCH_VERSION, REQUEST_TIMEOUT, apply)
        .await
        .ok()
        .flatten()
}

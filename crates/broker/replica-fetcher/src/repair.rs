//! Repairs corrupt batches with intact copies from other replicas. See `docs/rfcs/0003-damaged-replicas.md`.
//!
//! The copies are fetched as a consumer would fetch them, because every replica serves consumers (KIP-392), also on an
//! Apache Kafka broker, and because such a fetch acknowledges nothing. A leader can therefore repair itself from a
//! follower, and two replicas that are corrupt in different places can repair each other.
//!
//! If an in-sync replica responds but its copy cannot be used, the replica is rebuilt from the damaged segment
//! onward instead. That is also how a missing segment is repaired. A rebuild discards intact segments too, so it waits
//! until one in-sync replica has all of them. If replicas lack different segments, the latest gap is filled first.

use crate::context::ReplicationContext;
use metadata::PartitionRegistration;
use partition::partition::Partition;
use partition_log::{Corruption, PatchOutcome, SegmentStart};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::FetchResponse;
use protocol::wire::Records;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Duration;
use types::{ErrorCode, NodeId, Offset, TopicIdPartition};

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
    let mut backoff = INITIAL_BACKOFF;
    let mut mismatches = Mismatches::default();

    loop {
        let corrupt = partitions.corrupt_partitions();
        mismatches.start_round();
        if corrupt.is_empty() {
            backoff = INITIAL_BACKOFF;
            partitions.wait_for_corruption().await;
            continue;
        }

        for (key, partition) in corrupt {
            repair_partition(&deps, key, &partition, &mut mismatches).await;
        }

        let has_new_corruption = tokio::time::timeout(backoff, partitions.wait_for_corruption())
            .await
            .is_ok();
        if has_new_corruption {
            backoff = INITIAL_BACKOFF;
            // Too little time may have passed for the next mismatch to count as the second.
            mismatches.forget_new();
        } else {
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}

/// The corrupt batches, by partition and offset, that only a rebuild could repair in the last two rounds of attempts.
#[derive(Default)]
struct Mismatches {
    previous_round: BTreeSet<(TopicIdPartition, Offset)>,
    current_round: BTreeSet<(TopicIdPartition, Offset)>,
}

impl Mismatches {
    fn start_round(&mut self) {
        self.previous_round = std::mem::take(&mut self.current_round);
    }

    /// Records a mismatch, and returns whether the previous round had it too.
    fn record(&mut self, key: TopicIdPartition, offset: Offset) -> bool {
        self.current_round.insert((key, offset));
        self.previous_round.contains(&(key, offset))
    }

    /// Forgets the mismatches that first occurred in the current round.
    fn forget_new(&mut self) {
        self.current_round
            .retain(|mismatch| self.previous_round.contains(mismatch));
    }
}

/// Tries to patch each corrupt batch of a partition. Requests a rebuild if that fails although another replica has the
/// records.
async fn repair_partition(
    deps: &ReplicationContext,
    key: TopicIdPartition,
    partition: &Arc<Partition>,
    mismatches: &mut Mismatches,
) {
    let image = deps.context.image();
    let topic = image.topics().by_id(key.topic_id);
    let Some(registration) = topic.and_then(|topic| topic.partition(key.partition.0)) else {
        return;
    };

    let mut attempts = Vec::new();
    for corruption in partition.corruptions() {
        attempts.push(try_to_patch(deps, key, partition, registration, &corruption).await);
    }

    // A rebuild replaces all corrupt batches, so each of them needs a source.
    let can_rebuild = attempts.contains(&RepairAttempt::NeedsRebuild)
        && !attempts.contains(&RepairAttempt::NoSource)
        && has_complete_source(deps, key, partition, registration).await;

    // Rebuild only after a second mismatch, because a follower does not serve a committed batch until it has
    // learned the high watermark, and because this replica may be about to delete the segment.
    if can_rebuild && let Some(first) = partition.corruptions().first() {
        let is_repeated = mismatches.record(key, first.offset);
        if is_repeated {
            let registry = &deps.replica_manager.partitions;
            registry.request_rebuild(key.topic_id, partition, registration);
        }
    }
}

/// The result of asking all other replicas for a corrupt batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairAttempt {
    Patched,
    /// An in-sync replica responded, but its copy does not fit.
    NeedsRebuild,
    /// No in-sync replica has shown that it can help.
    NoSource,
}

/// Tries to patch a corrupt batch from each other replica. If none succeeds, the batch needs a rebuild only if an
/// in-sync replica has answered with a mismatch.
async fn try_to_patch(
    deps: &ReplicationContext,
    key: TopicIdPartition,
    partition: &Arc<Partition>,
    registration: &PartitionRegistration,
    corruption: &Corruption,
) -> RepairAttempt {
    let image = deps.context.image();
    let mut sources = registration.replicas.clone();
    sources.retain(|node| *node != deps.context.node_id && image.is_alive(*node));
    // Try the in-sync replicas first.
    sources.sort_by_key(|node| !registration.isr.contains(node));

    let mut in_sync_outcomes = Vec::new();
    for source in sources {
        match patch_from(deps, source, key, partition, corruption).await {
            Some(PatchOutcome::Patched(bytes)) => {
                tracing::info!(partition = %partition.tp, offset = %corruption.offset, bytes, %source, "repaired a corrupt batch from another replica");
                deps.replica_manager.partitions.on_patched(partition);
                return RepairAttempt::Patched;
            }
            // An out-of-sync replica may just lack the batch, so its failure is no reason for a rebuild.
            Some(outcome) if registration.isr.contains(&source) => in_sync_outcomes.push(outcome),
            Some(_) | None => {}
        }
    }

    // A batch that is corrupt on two replicas was probably replicated in that state. Files are lost independently.
    let may_be_corrupt_everywhere =
        in_sync_outcomes.contains(&PatchOutcome::SourceCorrupt) && !corruption.is_missing_segment();

    if in_sync_outcomes.contains(&PatchOutcome::Mismatch) && !may_be_corrupt_everywhere {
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
    key: TopicIdPartition,
    partition: &Arc<Partition>,
    corruption: &Corruption,
) -> Option<PatchOutcome> {
    let request = fetch_request(key, corruption.offset, FETCH_BYTES);

    match fetch(deps, source, &request).await? {
        // A disk error has already been reported to the log directory, which logs it.
        Fetched::Batches(bytes) => partition.patch(corruption, &bytes).ok(),
        Fetched::NotServed => Some(PatchOutcome::Mismatch),
        Fetched::Corrupt => Some(PatchOutcome::SourceCorrupt),
    }
}

/// Returns whether another in-sync replica lacks none of the segments that a rebuild of `partition` would discard.
async fn has_complete_source(
    deps: &ReplicationContext,
    key: TopicIdPartition,
    partition: &Partition,
    registration: &PartitionRegistration,
) -> bool {
    let segments = partition.segments_to_rebuild();

    for source in &registration.isr {
        if *source != deps.context.node_id && has_segments(deps, *source, key, &segments).await {
            return true;
        }
    }
    false
}

/// Returns false if `source` may lack one of the `segments`, judging by a fetch from both ends of each.
async fn has_segments(
    deps: &ReplicationContext,
    source: NodeId,
    key: TopicIdPartition,
    segments: &[SegmentStart],
) -> bool {
    for start in segments {
        // A fetch returns its first batch regardless of the limit.
        let request = fetch_request(key, start.offset, 1);

        let may_be_missing = match fetch(deps, source, &request).await {
            Some(Fetched::Batches(bytes)) => start.is_skipped_by(&bytes),
            Some(Fetched::NotServed) => false,
            Some(Fetched::Corrupt) | None => true,
        };
        if may_be_missing {
            return false;
        }
    }
    true
}

/// Another replica's answer to a fetch.
#[derive(Debug, PartialEq, Eq)]
enum Fetched {
    Batches(Vec<u8>),
    /// The offset is outside the replica's committed records, which is no sign of damage.
    NotServed,
    Corrupt,
}

fn fetch_request(key: TopicIdPartition, offset: Offset, max_bytes: i32) -> FetchRequest<'static> {
    let partitions = vec![FetchPartition {
        partition: key.partition.0,
        fetch_offset: offset.0,
        partition_max_bytes: max_bytes,
        ..FetchPartition::default()
    }];

    FetchRequest {
        max_bytes,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic_id: key.topic_id,
            partitions,
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}

/// Sends a fetch for one partition. Returns `None` if it failed for a reason that may be temporary.
async fn fetch(
    deps: &ReplicationContext,
    source: NodeId,
    request: &FetchRequest<'_>,
) -> Option<Fetched> {
    let address = deps.context.broker_address(source)?;

    let peers = &deps.replicas.peers;
    let sent = peers.send_request(
        &address,
        request,
        FETCH_VERSION,
        REQUEST_TIMEOUT,
        |response| classify(source, &response),
    );
    sent.await.ok().flatten()
}

/// Returns what a response shows about the log of `source`, or `None` if it shows nothing.
fn classify(source: NodeId, response: &FetchResponse<'_>) -> Option<Fetched> {
    let topic = response.responses.first()?;
    let data = topic.partitions.first()?;

    match (ErrorCode::from_code(data.error_code)?, &data.records) {
        (ErrorCode::None, Records::Bytes(bytes)) => Some(Fetched::Batches(bytes.to_vec())),
        (ErrorCode::None | ErrorCode::OffsetOutOfRange | ErrorCode::OffsetNotAvailable, _) => {
            Some(Fetched::NotServed)
        }
        (ErrorCode::CorruptMessage, _) => Some(Fetched::Corrupt),
        (ErrorCode::TopicAuthorizationFailed, _) => {
            tracing::warn!(%source, topic_id = %topic.topic_id, "cannot repair a replica, because this node may not read the topic; add its principal to super.users");
            None
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode, FetchResponse, Fetched, NodeId, classify};
    use protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};

    fn classify_error(code: ErrorCode) -> Option<Fetched> {
        let topic = FetchableTopicResponse {
            partitions: vec![PartitionData {
                error_code: code.code(),
                ..PartitionData::default()
            }],
            ..FetchableTopicResponse::default()
        };
        let response = FetchResponse {
            responses: vec![topic],
            ..FetchResponse::default()
        };

        classify(NodeId(2), &response)
    }

    /// Regression test: a replica discarded its intact segments for a source about which it knew nothing.
    #[test]
    fn denied_fetch_says_nothing_about_the_source() {
        assert_eq!(classify_error(ErrorCode::TopicAuthorizationFailed), None);
        assert_eq!(
            classify_error(ErrorCode::OffsetOutOfRange),
            Some(Fetched::NotServed)
        );
    }
}

//! Hands partitions to the [stream](crate::stream) once a fetch has shown that they only need appends.

use super::Fetcher;
use crate::stream::StreamedPartition;
use protocol::custom_tagged_fields::LEADER_COMPACTION_TAG;
use protocol::messages::fetch_response::PartitionData;
use replication::LeaderCompactionState;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{LeaderEpoch, Offset, TopicIdPartition};

/// The shortest time between two joins of a partition, unless its metadata changes. A partition that cannot stay on the
/// stream then costs little more than its fetches.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);
/// After fetching more bytes than this, the fetcher syncs its partitions before they join.
const MAX_HANDED_OVER_BYTES: usize = 512 << 10;

/// A partition whose response has been applied without any problem.
pub(super) struct StreamCandidate {
    key: TopicIdPartition,
    leader_epoch: LeaderEpoch,
    leader_log_start: Offset,
    tombstone_removal: Option<Offset>,
    has_records: bool,
}

impl StreamCandidate {
    pub(super) fn new(
        key: TopicIdPartition,
        leader_epoch: LeaderEpoch,
        data: &PartitionData<'_>,
    ) -> Self {
        let compaction = data
            .unknown_tags
            .get(LEADER_COMPACTION_TAG)
            .and_then(LeaderCompactionState::from_bytes);

        Self {
            key,
            leader_epoch,
            leader_log_start: Offset(data.log_start_offset),
            tombstone_removal: compaction.map(|report| report.removal_offset),
            has_records: !super::fetched_bytes(data).is_empty(),
        }
    }
}

impl Fetcher {
    /// Moves those `candidates` from the fetch session to the stream that are ready for it.
    pub(super) async fn hand_over(&mut self, mut candidates: Vec<StreamCandidate>) {
        let Some(stream) = &self.stream else {
            return;
        };

        let now = Instant::now();
        candidates.retain(|candidate| self.ready_to_join(candidate, now).is_some());

        // The stream limits only what it appends itself, and requests a whole window at once.
        if self.unsynced_bytes > MAX_HANDED_OVER_BYTES {
            self.wait_for_disk(candidates.iter().map(|candidate| &candidate.key))
                .await;
        }

        for candidate in candidates {
            let has_joined = self
                .ready_to_join(&candidate, now)
                .is_some_and(|streamed| stream.join(streamed));

            if has_joined && let Some(followed) = self.partitions.get_mut(&candidate.key) {
                followed.joined_stream_at = Some(now);
                if followed.session_position.take().is_some() {
                    self.forgotten_partitions.insert(candidate.key);
                }
            }
        }
    }

    fn ready_to_join(
        &self,
        candidate: &StreamCandidate,
        now: Instant,
    ) -> Option<StreamedPartition> {
        let followed = self.partitions.get(&candidate.key)?;
        let partition = &followed.partition;

        let has_just_left = followed
            .joined_stream_at
            .is_some_and(|time| now < time + JOIN_INTERVAL);
        let is_held_back = followed.paused_until.is_some()
            || partition.pause_reason().is_some()
            || self.deps.throttle_delay(partition).is_some();
        // Only fetches keep proposing an idle follower for the ISR.
        if has_just_left || is_held_back || !(candidate.has_records || partition.is_in_isr()) {
            return None;
        }

        // Only fetches report a new log start offset.
        let position = partition.fetch_position()?;
        let is_up_to_date = position.leader_epoch == candidate.leader_epoch
            && position.log_start >= candidate.leader_log_start
            && !self.awaited_checkpoints.contains_key(&candidate.key)
            && !partition.has_pending_log_start();

        is_up_to_date.then(|| StreamedPartition {
            id: candidate.key,
            partition: Arc::clone(partition),
            position,
            tombstone_removal: candidate.tombstone_removal,
        })
    }

    /// Returns whether the stream replicates a partition, so that it must not be fetched.
    pub(super) fn is_streamed(&self, key: TopicIdPartition) -> bool {
        self.stream
            .as_ref()
            .is_some_and(|stream| stream.contains(key))
    }
}

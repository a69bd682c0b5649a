//! Finds the offset at which a follower resumes fetching when the leader cannot serve the follower's log end offset.
//! This happens if the logs have diverged, or if the leader has deleted those records.
//! If the leader does not respond to a lookup, the fetcher backs off.

use super::{FetchOutcome, Fetcher};
use partition::partition::{FetchPosition, Partition};
use partition::truncation::{Truncation, TruncationTarget, truncate_all};
use protocol::custom_tagged_fields::LEADER_COMPACTION_TAG;
use protocol::messages::fetch_response::PartitionData;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use replication::LeaderCompactionState;
use std::borrow::Cow;
use types::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition};

const LIST_OFFSETS_VERSION: i16 = 11;
const EPOCHS_VERSION: i16 = 4;
pub(super) const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;
/// The end offset of an epoch that the leader does not have.
const UNDEFINED_EPOCH_END: Offset = Offset(-1);

impl Fetcher {
    /// Truncates logs with shared checkpoints, and pauses the partitions for which that fails.
    pub(super) fn truncate_logs(&mut self, truncations: Vec<(TopicIdPartition, Truncation)>) {
        let (keys, truncations): (Vec<_>, Vec<_>) = truncations.into_iter().unzip();
        let results = truncate_all(&self.deps.replica_manager, &truncations);
        for ((key, truncation), result) in keys.into_iter().zip(&truncations).zip(results) {
            if let Err(error) = result {
                self.report_local_error(&truncation.partition, &error);
                self.back_off(key);
            }
        }
    }

    /// Handles OFFSET_OUT_OF_RANGE: asks the leader for its range of offsets, and returns the truncation that brings
    /// this log into it, if any.
    pub(super) async fn handle_out_of_range(
        &mut self,
        key: TopicIdPartition,
        partition: &Partition,
    ) -> Option<TruncationTarget> {
        let Some((leader_start, leader_end)) = self.leader_offset_range(partition).await else {
            let detail = "failed to ask the leader for the offset at which to resume";
            self.report_problem(partition, detail);
            self.back_off(key);
            return None;
        };
        let local = partition.fetch_position()?;

        // The leader also rejects a last epoch that the partition has not had. It comes from a corrupt batch header,
        // unless recovered metadata has forgotten a mirror's cutover.
        let (config, _) = partition.configs();
        let is_mirrored = config.mirror.is_some();
        if local.last_epoch > local.leader_epoch && !is_mirrored {
            return Some(TruncationTarget::Divergence(
                local.leader_epoch,
                local.log_end,
            ));
        }

        if local.log_end > leader_end {
            Some(TruncationTarget::Divergence(local.last_epoch, leader_end))
        } else if local.log_end < leader_start {
            Some(TruncationTarget::Restart(leader_start))
        } else {
            // The offset is within the leader's range by now, so the next fetch can simply repeat it.
            None
        }
    }

    /// Asks the leader for its log start offset and its log end offset. Returns `None` if either lookup fails.
    async fn leader_offset_range(&self, partition: &Partition) -> Option<(Offset, Offset)> {
        let start = self
            .list_leader_offset(partition, EARLIEST_TIMESTAMP)
            .await?;
        let end = self.list_leader_offset(partition, LATEST_TIMESTAMP).await?;
        Some((start, end))
    }

    /// Returns whether this log may contain records below the leader's log start offset, `start`, that were never
    /// committed.
    /// The usual divergence check cannot detect such records, because a leader forgets the epochs of deleted segments
    /// and reports that every older epoch ended at `start`. If they were kept, they would be readable on this replica
    /// until its log start offset catches up, and their producer state and open transactions would remain.
    pub(super) fn may_diverge_below_leader_start(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        position: FetchPosition,
        start: Offset,
    ) -> bool {
        // Records of the current epoch came from this leader.
        if position.last_epoch == position.leader_epoch || position.log_start >= start {
            return false;
        }

        // The leader deletes only committed records, and a replica in the ISR or ELR has all committed records. Such a
        // replica's records below `start` therefore match the leader's.
        !self.is_electable(key) && partition.checkpoints().high_watermark < start
    }

    /// Returns whether the metadata lists this node in the partition's ISR or ELR.
    fn is_electable(&self, key: TopicIdPartition) -> bool {
        let image = self.deps.context.quorum.borrow_image();
        let topic = image.topics().by_id(key.topic_id);
        let Some(registration) = topic.and_then(|topic| topic.partition(key.partition.0)) else {
            return false;
        };

        let node = self.deps.context.node_id;
        registration.isr.contains(&node) || registration.elr.contains(&node)
    }

    /// Passes the leader's compaction state to the partition. Returns an outcome if the response's records must not be
    /// appended.
    pub(super) fn check_leader_compaction(
        &self,
        partition: &Partition,
        position: FetchPosition,
        data: &PartitionData<'_>,
    ) -> Option<FetchOutcome> {
        let report = data
            .unknown_tags
            .get(LEADER_COMPACTION_TAG)
            .and_then(LeaderCompactionState::from_bytes);
        let high_watermark = Offset(data.high_watermark);

        let is_log_usable =
            partition.on_leader_compaction_state(position.leader_epoch, report, high_watermark);
        match is_log_usable {
            Ok(true) => None,
            Ok(false) => {
                tracing::warn!(
                    partition = %partition.tp, leader = %self.leader, log_end = %position.log_end,
                    "the leader has removed tombstones or transaction markers that this replica lacks; replicating the \
                     partition again from the start"
                );
                self.deps.context.metrics.cleaner.replica_resets.add(1);

                let leader_start = Offset(data.log_start_offset);
                Some(FetchOutcome::MissedTombstones(leader_start))
            }
            Err(error) => {
                self.report_local_error(partition, &error);
                Some(FetchOutcome::Failed)
            }
        }
    }

    /// Returns the end offset of an epoch in the leader's log, or -1 if the leader does not have it. Returns `None` if
    /// the leader does not respond.
    pub(super) async fn epoch_end(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
    ) -> Option<Offset> {
        let address = self.deps.context.broker_address(self.leader)?;

        let requested = OffsetForLeaderPartition {
            partition: partition.tp.partition.0,
            current_leader_epoch: -1,
            leader_epoch: epoch.0,
            ..OffsetForLeaderPartition::default()
        };
        let topic = OffsetForLeaderTopic {
            topic: Cow::Owned(partition.tp.topic.to_string()),
            partitions: vec![requested],
            ..OffsetForLeaderTopic::default()
        };
        let request = OffsetForLeaderEpochRequest {
            replica_id: self.deps.context.node_id.0,
            topics: vec![topic],
            ..OffsetForLeaderEpochRequest::default()
        };

        let end = self.peers.send_request(
            &address,
            &request,
            EPOCHS_VERSION,
            self.request_timeout,
            |response| {
                let result = response.topics.first()?.partitions.first()?;
                let has_epoch =
                    result.error_code == ErrorCode::None.code() && result.leader_epoch == epoch.0;
                if has_epoch {
                    Some(Offset(result.end_offset))
                } else {
                    Some(UNDEFINED_EPOCH_END)
                }
            },
        );
        end.await.ok().flatten()
    }

    /// Looks up an offset in the leader's log with ListOffsets. Returns `None` if the leader does not provide it.
    pub(super) async fn list_leader_offset(
        &self,
        partition: &Partition,
        timestamp: i64,
    ) -> Option<Offset> {
        let address = self.deps.context.broker_address(self.leader)?;

        let requested = ListOffsetsPartition {
            partition_index: partition.tp.partition.0,
            current_leader_epoch: -1,
            timestamp,
            ..ListOffsetsPartition::default()
        };
        let topic = ListOffsetsTopic {
            name: Cow::Owned(partition.tp.topic.to_string()),
            partitions: vec![requested],
            ..ListOffsetsTopic::default()
        };
        let request = ListOffsetsRequest {
            replica_id: self.deps.context.node_id.0,
            topics: vec![topic],
            ..Default::default()
        };

        let offset = self.peers.send_request(
            &address,
            &request,
            LIST_OFFSETS_VERSION,
            self.request_timeout,
            |response| {
                let result = response.topics.first()?.partitions.first()?;
                let is_found = result.error_code == ErrorCode::None.code() && result.offset >= 0;
                is_found.then_some(Offset(result.offset))
            },
        );
        offset.await.ok().flatten()
    }
}

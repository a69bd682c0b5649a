//! Finds the offset at which a follower resumes fetching when the leader cannot serve the follower's log end offset.
//! This happens if the logs have diverged, or if the leader has deleted those records.
//! In this module, `None` and `Err(None)` mean that the leader did not respond. The fetcher then backs off.

use super::{FetchOutcome, Fetcher};
use crate::PartitionKey;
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
use types::{ApiError, ErrorCode, LeaderEpoch, Offset};

const LIST_OFFSETS_VERSION: i16 = 11;
const EPOCHS_VERSION: i16 = 4;
pub(super) const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;

impl Fetcher {
    /// Truncates logs with shared checkpoints, and pauses the partitions for which that fails.
    pub(super) fn truncate_logs(&mut self, truncations: Vec<(PartitionKey, Truncation)>) {
        let (keys, truncations): (Vec<_>, Vec<_>) = truncations.into_iter().unzip();
        let results = truncate_all(&self.deps.replica_manager, &truncations);
        for ((key, truncation), result) in keys.into_iter().zip(&truncations).zip(results) {
            if let Err(error) = result {
                self.report_local_error(&truncation.partition, Some(&error));
                self.back_off(key);
            }
        }
    }

    /// Handles OFFSET_OUT_OF_RANGE: asks the leader for its range of offsets, and returns the truncation that brings
    /// this log into it, if any.
    pub(super) async fn out_of_range_target(
        &self,
        partition: &Partition,
    ) -> Result<Option<TruncationTarget>, Option<ApiError>> {
        let start = self
            .list_leader_offset(partition, EARLIEST_TIMESTAMP)
            .await
            .ok_or(None)?;
        let end = self
            .list_leader_offset(partition, LATEST_TIMESTAMP)
            .await
            .ok_or(None)?;

        let Some(copied) = partition.fetch_position() else {
            return Ok(None);
        };

        // The leader also rejects a last epoch that the partition has not had. It comes from a corrupt batch header,
        // unless recovered metadata has forgotten a mirror's cutover.
        let is_mirrored = partition.configs().0.mirror.is_some();
        if copied.last_epoch > copied.leader_epoch && !is_mirrored {
            let target = TruncationTarget::Divergence(copied.leader_epoch, copied.log_end);
            return Ok(Some(target));
        }

        if copied.log_end > end {
            return Ok(Some(TruncationTarget::Divergence(copied.last_epoch, end)));
        }
        Ok((copied.log_end < start).then_some(TruncationTarget::Restart(start)))
    }

    /// Returns whether this log may contain records below the leader's log start offset, `start`, that were never
    /// committed.
    /// The usual divergence check cannot detect such records, because a leader forgets the epochs of deleted segments
    /// and reports that every older epoch ended at `start`. If they were kept, they would be readable on this replica
    /// until its log start offset catches up, and their producer state and open transactions would remain.
    pub(super) fn may_diverge_below_leader_start(
        &self,
        key: PartitionKey,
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
        let is_electable = {
            let image = self.deps.context.quorum.borrow_image();
            let known = image
                .topics()
                .by_id(key.0)
                .and_then(|topic| topic.partition(key.1));
            known.is_some_and(|known| {
                known
                    .isr
                    .iter()
                    .chain(&known.elr)
                    .any(|node| *node == self.deps.context.node_id)
            })
        };
        !is_electable && partition.checkpoints().high_watermark < start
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
        match partition.on_leader_compaction_state(
            position.leader_epoch,
            report,
            Offset(data.high_watermark),
        ) {
            Ok(true) => None,
            Ok(false) => {
                tracing::warn!(
                    partition = %partition.tp, leader = %self.leader, log_end = %position.log_end,
                    "the leader has removed tombstones or transaction markers that this replica lacks; replicating the \
                     partition again from the start"
                );
                self.deps.context.metrics.cleaner.replica_resets.add(1);
                Some(FetchOutcome::MissedTombstones(Offset(
                    data.log_start_offset,
                )))
            }
            Err(error) => {
                self.report_local_error(partition, Some(&error));
                Some(FetchOutcome::Failed)
            }
        }
    }

    /// Returns the end offset of an epoch in the leader's log, or -1 if the leader does not have it.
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
        let peers = &self.peers;
        let end = peers.send_request(
            &address,
            &request,
            EPOCHS_VERSION,
            self.request_timeout,
            |response| {
                let one = response.topics.first()?.partitions.first()?;
                let is_same =
                    one.error_code == ErrorCode::None.code() && one.leader_epoch == epoch.0;
                Some(Offset(if is_same { one.end_offset } else { -1 }))
            },
        );
        end.await.ok().flatten()
    }

    /// Looks up an offset in the leader's log with ListOffsets.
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
        let peers = &self.peers;
        let offset = peers.send_request(
            &address,
            &request,
            LIST_OFFSETS_VERSION,
            self.request_timeout,
            |response| {
                let one = response.topics.first()?.partitions.first()?;
                (one.error_code == ErrorCode::None.code() && one.offset >= 0)
                    .then_some(Offset(one.offset))
            },
        );
        offset.await.ok().flatten()
    }
}

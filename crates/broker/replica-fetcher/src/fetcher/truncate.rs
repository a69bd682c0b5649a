//! Finds the offset at which a follower resumes fetching when the leader cannot serve the follower's log end offset.
//! This happens if the logs have diverged, or if the leader has deleted those records or moved them to tiered storage.
//! In this module, `Err(None)` means that the leader did not respond. The fetcher then retries after a backoff.

use super::{FetchOutcome, Fetcher};
use crate::PartitionKey;
use node_context::DynamicConfig;
use partition::partition::{FetchPosition, Partition};
use partition::truncation::{
    Truncation, TruncationTarget, checkpoint_log_start, prepare_restart, truncate_all,
};
use protocol::custom_tagged_fields::LEADER_COMPACTION_TAG;
use protocol::messages::fetch_response::PartitionData;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use remote_log_runtime::RemoteLogAuxState;
use replication::LeaderCompactionState;
use std::borrow::Cow;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset};

const LIST_OFFSETS_VERSION: i16 = 11;
const EPOCHS_VERSION: i16 = 4;
const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;
/// The ListOffsets timestamps for the leader's first local offset and for the first offset not yet in tiered storage
/// (KIP-1023).
const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
const EARLIEST_PENDING_UPLOAD_TIMESTAMP: i64 = -6;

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
        let (start, end) = (
            self.list_leader_offset(partition, EARLIEST_TIMESTAMP)
                .await?,
            self.list_leader_offset(partition, LATEST_TIMESTAMP).await?,
        );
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

    /// Restarts the local log after the records that are in tiered storage. The new log starts at the leader's local
    /// log start offset, or at the end of the remote log if `follower.fetch.last.tiered.offset.enable` is set.
    /// The leader epochs and producer state for that offset are read from a remote segment that matches the leader's
    /// log. A segment matches if, in the leader's log, the epoch of the segment's last record extends at least to the
    /// end of the segment.
    pub(super) async fn start_after_remote_log(
        &self,
        key: PartitionKey,
        partition: &Partition,
        epoch: LeaderEpoch,
    ) -> Result<(), Option<ApiError>> {
        let remote_logs = self.deps.remote_logs.as_ref().ok_or_else(|| {
            let reason =
                "the leader moved its records to tiered storage, which is disabled on this node";
            ApiError::new(ErrorCode::KafkaStorageError, reason)
        })?;
        let is_late = DynamicConfig::new(
            &self.deps.context.config,
            &self.deps.context.quorum.borrow_image(),
        )
        .follower_starts_at_last_tiered_offset();
        let timestamp = if is_late {
            EARLIEST_PENDING_UPLOAD_TIMESTAMP
        } else {
            EARLIEST_LOCAL_TIMESTAMP
        };
        let (log_start, timestamp) = (
            self.list_leader_offset(partition, EARLIEST_TIMESTAMP)
                .await?,
            self.list_leader_offset(partition, timestamp).await?,
        );
        let before = Offset(timestamp.0 - 1);
        for (copied, of_last) in remote_logs.segments_containing(key, before) {
            if self.epoch_end(partition, of_last).await? < timestamp {
                continue;
            }
            let end = copied.segment.end_offset();
            let RemoteLogAuxState { epochs, producers } = remote_logs.fetch_state(copied).await?;
            prepare_restart(&self.deps.replica_manager, partition, epoch)?;
            partition.truncate_to_remote_log_end(epoch, (end, log_start), &epochs, &producers)?;
            checkpoint_log_start(&self.deps.replica_manager, partition)?;
            tracing::info!(partition = %partition.tp, %log_start, from = %end, "restarted the replica's local log after the records that are in tiered storage");
            return Ok(());
        }
        // This node may not have read the remote log metadata yet.
        Err(None)
    }

    /// Returns the end offset of an epoch in the leader's log, or -1 if the leader does not have it.
    async fn epoch_end(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
    ) -> Result<Offset, Option<ApiError>> {
        let address = self.deps.context.broker_address(self.leader).ok_or(None)?;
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
        end.await.ok().flatten().ok_or(None)
    }

    /// Looks up an offset in the leader's log with ListOffsets.
    async fn list_leader_offset(
        &self,
        partition: &Partition,
        timestamp: i64,
    ) -> Result<Offset, Option<ApiError>> {
        let address = self.deps.context.broker_address(self.leader).ok_or(None)?;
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
        offset.await.ok().flatten().ok_or(None)
    }
}

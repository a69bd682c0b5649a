//! Restarts a follower's log after the records that its leader has only in tiered storage (KIP-405).
//!
//! The new log needs the leader epochs and the producer state at its first offset, which are stored with a remote
//! segment. They are downloaded in the background, so that a slow object store delays no other partition.

use super::Fetcher;
use super::pending_restart::{PendingRestart, RestartPoint};
use super::truncate::EARLIEST_TIMESTAMP;
use node_context::DynamicConfig;
use partition::partition::Partition;
use partition::truncation::{checkpoint_log_start, prepare_restart};
use remote_log_runtime::{
    OUTDATED_METADATA, RemoteLogAuxState, RemoteLogManager, RemoteSegmentRef,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{ApiError, LeaderEpoch, Offset, TopicIdPartition};

/// The ListOffsets timestamp for the leader's first local offset.
const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// The ListOffsets timestamp for the first offset that is not in tiered storage yet (KIP-1023).
const EARLIEST_PENDING_UPLOAD_TIMESTAMP: i64 = -6;

/// Why a follower does not know where to restart its log.
enum LookupError {
    TieringDisabled,
    LeaderDidNotRespond,
    SegmentNotListed,
    OutdatedMetadata,
}

impl LookupError {
    fn description(&self) -> &'static str {
        match self {
            Self::TieringDisabled => {
                "the leader moved its records to tiered storage, which is disabled on this node"
            }
            Self::LeaderDidNotRespond => "failed to ask the leader where its local log starts",
            Self::OutdatedMetadata => OUTDATED_METADATA,
            Self::SegmentNotListed => {
                "this node has not found the segment that precedes the leader's local log in __remote_log_metadata"
            }
        }
    }
}

impl Fetcher {
    /// Handles OFFSET_MOVED_TO_TIERED_STORAGE: starts the download, and stops fetching the partition until it ends.
    pub(super) async fn begin_remote_restart(
        &mut self,
        key: TopicIdPartition,
        partition: &Partition,
        leader_epoch: LeaderEpoch,
    ) {
        // A replica without space for new records does not download the state that precedes them either.
        let lacks_space = partition.is_empty() && !partition.claim_replication_space(0);
        if lacks_space {
            self.report_problem(partition, "the disk is nearly full");
            self.back_off(key);
            return;
        }

        match self.start_download(key, partition, leader_epoch).await {
            Ok(restart) => {
                // This only leaves the session. `pending_restart` keeps the partition out until the download ends.
                self.pause(key, Duration::ZERO);
                if let Some(followed) = self.partitions.get_mut(&key) {
                    followed.pending_restart = Some(restart);
                }
            }
            Err(error) => {
                self.report_problem(partition, error.description());
                self.back_off(key);
            }
        }
    }

    /// Restarts the logs whose downloads have ended, and resumes fetching them.
    pub(super) fn finish_remote_restarts(&mut self) {
        for key in self.mailbox.take_downloaded() {
            let Some(followed) = self.partitions.get_mut(&key) else {
                continue;
            };
            let Some(mut restart) = followed.pending_restart.take() else {
                continue;
            };
            let Ok(downloaded) = restart.download.try_recv() else {
                // The report is about an earlier download, which was abandoned.
                followed.pending_restart = Some(restart);
                continue;
            };

            let partition = Arc::clone(&followed.partition);
            self.changed_partitions.insert(key);

            let restarted =
                downloaded.and_then(|state| self.restart_log(&partition, &restart.point, &state));
            if let Err(error) = restarted {
                self.report_local_error(&partition, &error);
                self.back_off(key);
            }
        }
    }

    /// Finds the remote segment after which the log must restart, and downloads the state at its end in the background.
    /// The mailbox is notified when the download ends. Dropping the result cancels it.
    async fn start_download(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        leader_epoch: LeaderEpoch,
    ) -> Result<PendingRestart, LookupError> {
        let remote_logs = self.deps.remote_logs.clone();
        let remote_logs = remote_logs.ok_or(LookupError::TieringDisabled)?;
        if remote_logs.is_metadata_outdated() {
            return Err(LookupError::OutdatedMetadata);
        }

        let point = RestartPoint {
            leader_epoch,
            log_start: self.leader_offset(partition, EARLIEST_TIMESTAMP).await?,
            segment: self.find_last_segment(&remote_logs, key, partition).await?,
        };

        let (mut sender, download) = oneshot::channel();
        let segment = point.segment.clone();
        let mailbox = Arc::clone(&self.mailbox);
        tokio::task::spawn_local(async move {
            let downloaded = tokio::select! {
                biased;
                () = sender.closed() => return,
                downloaded = remote_logs.fetch_state(segment) => downloaded,
            };

            if sender.send(downloaded).is_ok() {
                mailbox.report_downloaded(key);
            }
        });

        Ok(PendingRestart { point, download })
    }

    /// Finds the remote segment that precedes the leader's local log, or the last remote segment if
    /// `follower.fetch.last.tiered.offset.enable` is set.
    ///
    /// The segment must match the leader's log: there, the epoch of its last record must extend to its end.
    async fn find_last_segment(
        &self,
        remote_logs: &RemoteLogManager,
        key: TopicIdPartition,
        partition: &Partition,
    ) -> Result<RemoteSegmentRef, LookupError> {
        let context = &self.deps.context;
        let skips_uploaded_records =
            DynamicConfig::new(&context.config, &context.quorum.borrow_image())
                .follower_starts_at_last_tiered_offset();
        let timestamp = if skips_uploaded_records {
            EARLIEST_PENDING_UPLOAD_TIMESTAMP
        } else {
            EARLIEST_LOCAL_TIMESTAMP
        };

        let first_needed = self.leader_offset(partition, timestamp).await?;
        let preceding = Offset(first_needed.0 - 1);

        for (segment, epoch) in remote_logs.segments_containing(key, preceding) {
            let epoch_end = self.epoch_end(partition, epoch).await;
            let epoch_end = epoch_end.ok_or(LookupError::LeaderDidNotRespond)?;

            if epoch_end >= segment.segment.end_offset() {
                return Ok(segment);
            }
        }

        Err(LookupError::SegmentNotListed)
    }

    async fn leader_offset(
        &self,
        partition: &Partition,
        timestamp: i64,
    ) -> Result<Offset, LookupError> {
        let offset = self.list_leader_offset(partition, timestamp).await;
        offset.ok_or(LookupError::LeaderDidNotRespond)
    }

    /// Empties the log and restarts it after the remote segment of `point`, with the downloaded `state`.
    fn restart_log(
        &self,
        partition: &Partition,
        point: &RestartPoint,
        state: &RemoteLogAuxState,
    ) -> Result<(), ApiError> {
        let manager = &self.deps.replica_manager;
        let log_start = point.log_start;
        let end = point.segment.segment.end_offset();

        prepare_restart(manager, partition, point.leader_epoch)?;
        partition.truncate_to_remote_log_end(
            point.leader_epoch,
            (end, log_start),
            &state.epochs,
            &state.producers,
        )?;
        checkpoint_log_start(manager, partition)?;

        tracing::info!(
            partition = %partition.tp, %log_start, from = %end,
            "restarted the replica's local log after the records that are in tiered storage"
        );
        Ok(())
    }
}

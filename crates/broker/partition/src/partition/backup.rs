//! A partition leader's part in cluster backups and restores (`docs/rfcs/0005-cluster-restore.md`).
//!
//! A partition that is being restored rejects producers and consumers, but serves its followers. Every leader appends
//! the same bytes at the same offsets, so the restore can continue after a leader change.

use super::append::{end_batch, map_append_error};
use super::follower::{append_batches, complete_batches_len};
use super::{CommitQueueStatus, LockedPartitionState, Partition, offline_error, wake_all};
use coordinator_core::{TransactionEnd, TransactionOutcome};
use log_dirs::DiskWriter;
use partition_log::{AppendError, WriteMode};
use protocol::messages::restore_partition_response::RestorePartitionResponse;
use record::{BATCH_OVERHEAD, BatchHeader, Batches};
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Timestamp};

/// The disk space to claim for the files that rolling a segment creates.
const ROLL_BYTES: usize = 16 << 10;

/// The state at the end of the remote segment after which a restored log continues.
#[derive(Clone, Copy)]
pub struct RemoteLogEnd<'a> {
    /// The offset after the segment.
    pub offset: Offset,
    /// The contents of `leader-epoch-checkpoint`.
    pub epochs: &'a [u8],
    /// The producer state snapshot.
    pub producers: &'a [u8],
}

impl LockedPartitionState {
    /// Returns the batches that abort all open transactions, with the offsets that follow the log end offset.
    pub(super) fn abort_markers(&self, leader_epoch: LeaderEpoch, time: Timestamp) -> Vec<u8> {
        let mut markers = Vec::new();
        let mut base_offset = self.log.log_end();

        for (id, producer) in self.log.producers().iter() {
            if producer.txn_first_offset.is_none() {
                continue;
            }

            let end = TransactionEnd {
                transaction: (id, producer.epoch),
                outcome: TransactionOutcome::Abort,
                // The coordinator epoch is -1 until the producer's first marker.
                coordinator_epoch: producer.coordinator_epoch.max(0),
            };
            let batch = end_batch(end, time);

            let header =
                BatchHeader::parse(&batch).expect("a new marker should have a valid header");
            let header = BatchHeader {
                base_offset,
                leader_epoch,
                ..header
            };
            markers.extend(header.to_bytes());
            markers.extend(&batch[BATCH_OVERHEAD..]);
            base_offset = base_offset.plus(1);
        }

        markers
    }

    /// Returns whether the log is empty and must be reset before a restore can append at `start`.
    fn needs_reset_for_restore(&self, start: Offset, remote: Option<RemoteLogEnd<'_>>) -> bool {
        if self.log.size_bytes() > 0 {
            return false;
        }

        // An empty log can end at the right offset without having the state of the remote segments.
        let lacks_epochs =
            remote.is_some() && self.log.epochs().epoch_for_offset(start.plus(-1)).is_none();
        let log_end = self.log.log_end();
        log_end < start || (log_end == start && lacks_epochs)
    }

    /// Returns whether all records are committed, and every follower in the maximal ISR has this log's offset range.
    fn is_restore_replicated(&self) -> bool {
        let log_start = self.log.log_start();
        let log_end = self.log.log_end();
        if self.replica.high_watermark() < log_end || self.replica.check_min_isr().is_err() {
            return false;
        }

        // Restarting the log raises the high watermark before any follower has restarted its own.
        self.replica
            .maximal_isr()
            .into_iter()
            .filter_map(|node| self.replica.follower_offsets(node))
            .all(|(follower_start, follower_end)| {
                follower_start >= log_start && follower_end >= log_end
            })
    }
}

impl Partition {
    /// Rolls the active segment if it has records below `offset`, so that they can be uploaded.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or if the disk is full or fails.
    pub fn roll_below(&self, offset: Offset) -> Result<(), ApiError> {
        let mut state = self.lock();
        state.check_can_serve(LeaderEpoch::NONE)?;
        if state.log.active_segment_base() >= offset {
            return Ok(());
        }

        self.claim_space(DiskWriter::TieredState, ROLL_BYTES)?;
        let rolled = state.log.roll();
        drop(state);

        rolled.map_err(|error| {
            self.report_disk_failure(&error);
            offline_error(&error)
        })
    }

    /// Returns whether the topic is being restored from a backup.
    pub fn is_restoring(&self) -> bool {
        self.config.load().is_restoring
    }

    /// Rejects a client while the topic is being restored, with an error that producers and consumers retry.
    pub(super) fn check_not_restoring(&self) -> Result<(), ApiError> {
        if self.is_restoring() {
            let reason = "the topic is being restored; if `thalweg cluster restore` was interrupted, run it again";
            return Err(ApiError::new(ErrorCode::KafkaStorageError, reason));
        }
        Ok(())
    }

    /// Starts the restored log at `log_start`, unless an earlier call has done so. The caller must then write the log
    /// start offset checkpoint. `checkpoint_recovery_point` must write that checkpoint of the log directory.
    ///
    /// # Errors
    /// Fails if this node does not lead the partition in `epoch`, the topic is not being restored, or the disk fails.
    pub fn start_restored_log(
        &self,
        epoch: LeaderEpoch,
        log_start: Offset,
        remote: Option<RemoteLogEnd<'_>>,
        checkpoint_recovery_point: impl FnOnce() -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let local_start = remote.map_or(log_start, |remote| remote.offset);
        let mut state = self.lock_for_restore(epoch)?;

        // The lowered recovery point must be checkpointed before the reset, without the partition's lock.
        if state.needs_reset_for_restore(local_start, remote) && state.log.log_end() > Offset::ZERO
        {
            state.log.prepare_truncation(Offset::ZERO);
            drop(state);
            checkpoint_recovery_point()?;
            state = self.lock_for_restore(epoch)?;
        }
        state.awaits_remote_state = false;

        // A log that needs no reset only has its log start offset raised.
        if !state.needs_reset_for_restore(local_start, remote) {
            let committed_start = log_start.min(state.replica.high_watermark());
            state.requested_log_start = state.requested_log_start.max(committed_start);
            return Ok(());
        }

        self.reset_for_restore(state, epoch, log_start, remote)
    }

    /// Empties the log, and restarts it after its `remote` segments, or else at `log_start`.
    fn reset_for_restore(
        &self,
        mut state: super::PartitionGuard<'_>,
        epoch: LeaderEpoch,
        log_start: Offset,
        remote: Option<RemoteLogEnd<'_>>,
    ) -> Result<(), ApiError> {
        state.check_prepared_for_truncation(Offset::ZERO)?;
        let state_bytes = remote.map_or(0, |remote| remote.epochs.len() + remote.producers.len());
        self.claim_space(DiskWriter::TieredState, ROLL_BYTES + state_bytes)?;

        let done = match remote {
            Some(remote) => state.log.reset_from_remote(
                remote.offset,
                log_start,
                remote.epochs,
                remote.producers,
            ),
            None => state.log.truncate_fully(log_start),
        };
        state.log.start_epoch(epoch);
        self.finish_truncation(state, done, replication::Replica::on_truncated_fully)
    }

    /// Appends batches from a backup with their offsets and leader epochs, skipping those that the log already has.
    ///
    /// # Errors
    /// Fails like [`Partition::start_restored_log`], or if a batch is invalid.
    pub fn append_restored(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        batches: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        self.append_restored_locked(self.lock_for_restore(epoch)?, batches, now)
    }

    /// Aborts the open transactions of the restored log, with markers that have `marker_epoch` and `marker_time`.
    ///
    /// # Errors
    /// Fails like [`Partition::append_restored`].
    pub fn abort_restored_transactions(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        marker_epoch: LeaderEpoch,
        marker_time: Timestamp,
    ) -> Result<(), ApiError> {
        let state = self.lock_for_restore(epoch)?;
        let markers = state.abort_markers(marker_epoch, marker_time);
        self.append_restored_locked(state, &markers, marker_time)
    }

    /// Describes the restored log and its replication. `marker_epoch` is the leader epoch of its abort markers.
    ///
    /// # Errors
    /// Fails if this node does not lead the partition in `epoch`, or if the topic is not being restored.
    pub fn restore_progress(
        &self,
        epoch: LeaderEpoch,
        marker_epoch: LeaderEpoch,
    ) -> Result<RestorePartitionResponse<'static>, ApiError> {
        let state = self.lock_for_restore(epoch)?;
        let log_end = state.log.log_end();

        let epochs = state.log.epochs().entries();
        let markers_start = match epochs.iter().find(|entry| entry.epoch == marker_epoch) {
            Some(entry) => entry.start,
            None => log_end,
        };

        Ok(RestorePartitionResponse {
            log_start_offset: state.log.log_start().0,
            log_end_offset: log_end.0,
            high_watermark: state.replica.high_watermark().0,
            recovery_offset: markers_start.0,
            is_replicated: state.is_restore_replicated(),
            ..RestorePartitionResponse::default()
        })
    }

    fn lock_for_restore(&self, epoch: LeaderEpoch) -> Result<super::PartitionGuard<'_>, ApiError> {
        let state = self.lock();
        state.check_online()?;

        // A negative epoch would match any epoch.
        state
            .replica
            .check_leader_epoch(epoch.max(LeaderEpoch(0)))?;

        if !self.is_restoring() {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "the topic is not being restored",
            ));
        }
        Ok(state)
    }

    /// Validates restored batches, and appends those that end after the log end offset.
    fn append_restored_locked(
        self: &Arc<Self>,
        state: super::PartitionGuard<'_>,
        batches: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        let log_end = state.log.log_end();
        let epoch = state.replica.leader_epoch();

        let is_complete = complete_batches_len(batches) == batches.len();
        let has_only_older_epochs =
            batch_headers(batches).all(|header| header.leader_epoch < epoch);
        if !is_complete || !has_only_older_epochs {
            let reason = "a restored batch is incomplete, or its leader epoch is not older than the partition's";
            return Err(ApiError::new(ErrorCode::InvalidRecord, reason));
        }

        let skipped_bytes: usize = batch_headers(batches)
            .take_while(|header| header.next_offset() <= log_end)
            .map(|header| header.size)
            .sum();
        let new_batches = &batches[skipped_bytes..];
        if new_batches.is_empty() {
            return Ok(());
        }

        self.claim_space(self.disk_writer(DiskWriter::Producer), new_batches.len())?;
        self.append_with_offsets(state, new_batches, now)
    }

    /// Appends batches that have their offsets and leader epochs to a leader's log. The caller claims the disk space.
    pub(super) fn append_with_offsets(
        self: &Arc<Self>,
        mut state: super::PartitionGuard<'_>,
        batches: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        let before = state.log.log_end();
        let epoch = state.replica.leader_epoch();
        self.request_isr_check(&mut state);

        // The leader's own epoch starts after the restored batches.
        state.log.remove_empty_epoch();
        let appended = append_batches(&mut state.log, now, batches, WriteMode::Immediate);
        if let Err(AppendError::Offline(error)) = &appended {
            drop(state);
            self.report_disk_failure(error);
            return Err(offline_error(error));
        }
        state.log.start_epoch(epoch);

        let end = state.log.log_end();
        self.apply_flush_policy(&mut state, end.0 - before.0);

        let mut woken = state.record_append(end);
        woken.extend(state.take_follower_waiters());
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        self.enqueue_commit(enqueue);
        wake_all(woken);
        appended.map_err(map_append_error)
    }
}

/// Returns the headers of the complete batches at the start of `bytes`.
fn batch_headers(bytes: &[u8]) -> impl Iterator<Item = BatchHeader> {
    Batches::new(bytes)
        .map_while(Result::ok)
        .map(|batch| batch.header)
}

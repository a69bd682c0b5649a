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
        let open = self
            .log
            .producers()
            .iter()
            .filter(|(_, producer)| producer.txn_first_offset.is_some());
        let mut markers = Vec::new();
        for ((id, producer), offset) in open.zip(self.log.log_end().0..) {
            let end = TransactionEnd {
                transaction: (id, producer.epoch),
                outcome: TransactionOutcome::Abort,
                coordinator_epoch: producer.coordinator_epoch.max(0),
            };
            let batch = end_batch(end, time);
            let header =
                BatchHeader::parse(&batch).expect("a new marker should have a valid header");
            markers.extend(
                BatchHeader {
                    base_offset: Offset(offset),
                    leader_epoch,
                    ..header
                }
                .to_bytes(),
            );
            markers.extend(&batch[BATCH_OVERHEAD..]);
        }
        markers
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
        self.dir_context
            .load()
            .disk_space
            .claim(DiskWriter::TieredState, ROLL_BYTES)?;
        let rolled = state.log.roll();
        drop(state);
        rolled.map_err(|error| {
            self.dir_context.load().committer.report_failure(&error);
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
        let end = remote.map_or(log_start, |remote| remote.offset);
        let needs_reset = |state: &LockedPartitionState| {
            // An empty log can end at the right offset without having the state of the remote segments.
            let lacks_epochs =
                remote.is_some() && state.log.epochs().epoch_for_offset(end.plus(-1)).is_none();
            state.log.size_bytes() == 0
                && (state.log.log_end() < end || (state.log.log_end() == end && lacks_epochs))
        };
        let mut state = self.lock_for_restore(epoch)?;
        if needs_reset(&state) && state.log.log_end() > Offset::ZERO {
            state.log.prepare_truncation(Offset::ZERO);
            drop(state);
            checkpoint_recovery_point()?;
            state = self.lock_for_restore(epoch)?;
        }
        state.awaits_remote_state = false;
        if !needs_reset(&state) {
            state.requested_log_start = state
                .requested_log_start
                .max(log_start.min(state.replica.high_watermark()));
            return Ok(());
        }
        state.check_prepared_for_truncation(Offset::ZERO)?;
        let state_bytes = remote.map_or(0, |remote| remote.epochs.len() + remote.producers.len());
        self.dir_context
            .load()
            .disk_space
            .claim(DiskWriter::TieredState, ROLL_BYTES + state_bytes)?;
        let done = match remote {
            Some(remote) => {
                state
                    .log
                    .reset_from_remote(end, log_start, remote.epochs, remote.producers)
            }
            None => state.log.truncate_fully(end),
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
        let (replica, start, end) = (&state.replica, state.log.log_start(), state.log.log_end());
        // Restarting the log raises the high watermark before any follower has restarted its own.
        let mut followers = replica
            .maximal_isr()
            .into_iter()
            .filter_map(|node| replica.follower_offsets(node));
        let markers = state
            .log
            .epochs()
            .entries()
            .iter()
            .find(|entry| entry.epoch == marker_epoch);
        Ok(RestorePartitionResponse {
            log_start_offset: start.0,
            log_end_offset: end.0,
            high_watermark: replica.high_watermark().0,
            recovery_offset: markers.map_or(end, |entry| entry.start).0,
            is_replicated: replica.high_watermark() >= end
                && replica.check_min_isr().is_ok()
                && followers.all(|(its_start, its_end)| its_start >= start && its_end >= end),
            ..RestorePartitionResponse::default()
        })
    }

    fn lock_for_restore(&self, epoch: LeaderEpoch) -> Result<super::PartitionGuard<'_>, ApiError> {
        let state = self.lock();
        state.check_exists()?;
        if let Some(error) = state.log.offline_error() {
            return Err(offline_error(error));
        }
        // A negative epoch would match any epoch.
        state
            .replica
            .check_leader_epoch(epoch.max(LeaderEpoch(0)))?;
        match self.is_restoring() {
            true => Ok(state),
            false => Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "the topic is not being restored",
            )),
        }
    }

    fn append_restored_locked(
        self: &Arc<Self>,
        state: super::PartitionGuard<'_>,
        batches: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        let (before, epoch) = (state.log.log_end(), state.replica.leader_and_epoch().1);
        let headers = || {
            Batches::new(batches)
                .map_while(Result::ok)
                .map(|batch| batch.header)
        };
        if complete_batches_len(batches) < batches.len()
            || headers().any(|header| header.leader_epoch >= epoch)
        {
            let reason = "a restored batch is incomplete, or its leader epoch is not older than the partition's";
            return Err(ApiError::new(ErrorCode::InvalidRecord, reason));
        }
        let skipped: usize = headers()
            .take_while(|header| header.next_offset() <= before)
            .map(|one| one.size)
            .sum();
        if skipped == batches.len() {
            return Ok(());
        }
        self.dir_context.load().disk_space.claim(
            self.disk_writer(DiskWriter::Producer),
            batches.len() - skipped,
        )?;
        self.append_with_offsets(state, &batches[skipped..], now)
    }

    /// Appends batches that have their offsets and leader epochs to a leader's log. The caller claims the disk space.
    pub(super) fn append_with_offsets(
        self: &Arc<Self>,
        mut state: super::PartitionGuard<'_>,
        batches: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        let (before, epoch) = (state.log.log_end(), state.replica.leader_and_epoch().1);
        self.request_isr_check(&mut state);
        // The leader's own epoch starts after the restored batches.
        state.log.remove_empty_epoch();
        let appended = append_batches(&mut state.log, now, batches, WriteMode::Immediate);
        if let Err(AppendError::Offline(error)) = &appended {
            drop(state);
            self.dir_context.load().committer.report_failure(error);
            return Err(offline_error(error));
        }
        state.log.start_epoch(epoch);
        let end = state.log.log_end();
        self.apply_flush_policy(&mut state, end.0 - before.0);
        let mut woken = if state.replica.on_appended(end) {
            state.take_ready_waiters()
        } else {
            Vec::new()
        };
        woken.extend(state.take_follower_waiters());
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);
        self.enqueue_commit(enqueue);
        wake_all(woken);
        appended.map_err(map_append_error)
    }
}

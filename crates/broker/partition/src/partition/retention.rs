//! Deleting a partition's records, by DeleteRecords and by retention.

use super::{
    EventWaiter, LockedPartitionState, Partition, PartitionEvent, PartitionGuard, WakeupSignal,
    wake_all,
};
use partition_log::{DelayedDeletion, DiskError, OffsetCheckpoint, ReadError, RetentionRole};
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, MonotonicTime, Offset, Timestamp};

impl LockedPartitionState {
    fn retention_role(&self) -> RetentionRole {
        if self.replica.is_leader() {
            RetentionRole::Leader
        } else {
            RetentionRole::Follower
        }
    }
}

impl PartitionGuard<'_> {
    /// Deletes the segments that exceed the retention limits. Releases the lock while it waits for the disk.
    fn apply_retention(&mut self, wall: Timestamp) -> Result<Option<DelayedDeletion>, ReadError> {
        if self.log.is_removing_segments() {
            return Ok(None);
        }

        let role = self.retention_role();
        let high_watermark = self.replica.high_watermark();
        let unlisting = self.log.prepare_retention(role, wall, high_watermark)?;

        if !self.sync_unlisting(unlisting.as_deref())? {
            return Ok(None);
        }

        // The leader may have changed while the lock was released.
        let role = self.retention_role();
        let high_watermark = self.replica.high_watermark();
        self.log.apply_retention_as(role, wall, high_watermark)
    }

    /// Deletes the segments below the log start offset. Releases the lock while it waits for the disk.
    fn drop_deleted(&mut self) -> Result<Option<DelayedDeletion>, DiskError> {
        // The next checkpoint of the log start offsets tries again.
        if self.log.is_removing_segments() {
            return Ok(None);
        }

        let unlisting = self.log.prepare_drop_deleted()?;

        if !self.sync_unlisting(unlisting.as_deref())? {
            return Ok(None);
        }

        self.log.drop_deleted()
    }
}

impl Partition {
    /// Requests that the log start offset advance to `before`, or to the high watermark if `before` is `None`. Returns
    /// the requested offset, which takes effect once the log start offset checkpoint has been written.
    pub fn delete_records(&self, before: Option<Offset>) -> Result<Offset, ApiError> {
        let mut state = self.lock();
        state.check_can_serve(LeaderEpoch::NONE)?;
        self.check_writable(&state)?;
        self.check_not_restoring()?;

        let config = self.config.load();
        if !config.delete && config.is_compacted {
            return Err(ApiError::new(
                ErrorCode::PolicyViolation,
                "cannot delete records from a compacted topic unless its cleanup.policy also includes delete",
            ));
        }

        let high_watermark = state.replica.high_watermark();
        let target = before.unwrap_or(high_watermark);
        state.log.check_start(target, high_watermark)?;
        state.requested_log_start = state.requested_log_start.max(target);
        Ok(target)
    }

    /// Returns the low watermark if all in-sync replicas have deleted the records before `start`. Otherwise returns
    /// `None`, and `signal` is notified when a replica's log start offset next advances.
    ///
    /// # Errors
    /// Fails if this node is no longer the leader or the topic is deleted.
    pub fn wait_deleted(
        &self,
        start: Offset,
        signal: &Arc<WakeupSignal>,
    ) -> Result<Option<Offset>, ApiError> {
        let mut state = self.lock();
        state.check_can_serve(LeaderEpoch::NONE)?;

        if let Some(low_watermark) = state.replica.low_watermark(state.log.log_start())
            && low_watermark >= start
        {
            return Ok(Some(low_watermark));
        }

        let waiter = EventWaiter::new(signal, PartitionEvent::Deleted, None);
        state.event_waiters.push(waiter);
        Ok(None)
    }

    /// Returns whether a higher log start offset has been requested, such as the leader's, but has not taken effect
    /// yet.
    pub fn has_pending_log_start(&self) -> bool {
        let state = self.lock();
        state.requested_log_start > state.log.log_start() && state.is_online()
    }

    /// Applies the log start offset in `checkpoint`, which is now on disk, and drops the segments below it.
    pub(crate) fn on_log_start_checkpointed(
        &self,
        dir: usize,
        checkpoint: &OffsetCheckpoint,
    ) -> Option<DelayedDeletion> {
        let start = checkpoint.0.get(&self.tp).copied()?;
        let mut state = self.lock();

        // Ignore this checkpoint if the partition has moved to another log directory, because the new directory's
        // checkpoint applies instead.
        if !state.is_online() || self.log_dir_index() != dir {
            return None;
        }

        let high_watermark = state.replica.high_watermark();
        let old_start = state.log.log_start();
        if let Err(api_error) = state.log.delete_records(start, high_watermark) {
            tracing::error!(partition = %self.tp, %api_error, "failed to advance the log start offset");
        }
        let dropped = state.drop_deleted();

        let woken = if state.log.log_start() > old_start {
            state.take_fetch_waiters()
        } else {
            super::Wakeups::new()
        };
        drop(state);
        wake_all(woken);

        match dropped {
            Ok(deletion) => deletion,
            Err(error) => {
                tracing::error!(partition = %self.tp, %error, "failed to remove deleted segments");
                self.report_disk_failure(&error);
                None
            }
        }
    }

    /// Records that this machine's clock is `lag_ms` behind the cluster's time.
    pub fn on_slow_clock(&self, lag_ms: u64) {
        self.lock().log.on_slow_clock(lag_ms);
    }

    /// Drops the state of producers that have been idle for `producer.id.expiration.ms`.
    pub fn expire_producers(&self, now: MonotonicTime) {
        self.lock().log.expire_producers(now);
    }

    /// Applies retention and expires idle producers. Only the leader deletes records by age; followers adopt its log
    /// start offset.
    pub fn run_maintenance(&self, now: MonotonicTime, wall: Timestamp) -> Option<DelayedDeletion> {
        let mut state = self.lock();
        if !state.is_online() {
            return None;
        }
        state.log.expire_producers(now);
        state.expire_first_batches(now);

        let deletion = match state.apply_retention(wall) {
            Ok(deletion) => deletion?,
            Err(error) => {
                self.on_retention_error(&mut state, &error);
                return None;
            }
        };

        let log_start = state.log.log_start();
        let retention_ms = state.log.config().retention_ms;
        let retention_bytes = state.log.config().retention_bytes;
        let woken = state.take_fetch_waiters();
        drop(state);
        wake_all(woken);

        let segments = deletion
            .paths
            .iter()
            .filter(|path| path.to_string_lossy().ends_with(".log.deleted"))
            .count();
        tracing::info!(partition = %self.tp, segments, %log_start, retention_ms, retention_bytes, "deleted old segments due to retention");
        Some(deletion)
    }

    /// Suspends a log whose file has vanished. Logs any other error, and takes the log directory offline if it is a
    /// disk error.
    fn on_retention_error(&self, state: &mut super::PartitionGuard<'_>, error: &ReadError) {
        if let ReadError::Disk(error) = error
            && error.is_not_found()
            && state.log.offline_error().is_none()
        {
            state.suspend(error);
            return;
        }

        tracing::error!(partition = %self.tp, %error, "failed to apply the retention policy to the log");
        if let ReadError::Disk(error) = error {
            self.report_disk_failure(error);
        }
    }
}

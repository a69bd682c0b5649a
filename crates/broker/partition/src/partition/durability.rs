//! A partition's part in the commits and flushes of its log directory. Each starts and ends under the partition's
//! lock, and syncs in between without it.

use super::{CommitQueueStatus, Partition, PartitionEvent, wake_all};
use log_dirs::{Committer, GroupCommitMember};
use partition_log::{CommitProgress, DiskError, PendingLogFlush, PendingLogSync};
use std::sync::Arc;
use types::MonotonicTime;

/// Why a log is flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlushReason {
    /// The recovery points are about to be checkpointed. A log that has grown only a little may defer its flush.
    CheckpointInterval,
    /// Compaction or tiered storage waits for a closed segment.
    ClosedSegment,
    /// The log must need no recovery at the next start.
    Shutdown,
}

impl Partition {
    /// Starts a flush. Returns the files that must be synced, or `None` if there are none or the partition is no
    /// longer in log directory `dir`.
    pub(crate) fn prepare_flush(
        &self,
        dir: usize,
        reason: FlushReason,
    ) -> Result<Option<PendingLogFlush>, DiskError> {
        let mut state = self.lock();
        if !state.is_open() || self.log_dir_index() != dir {
            return Ok(None);
        }

        state.leave_journal_if_durable();

        let commits = if state.replica.requires_fsync() {
            CommitProgress::DurableUpTo(state.durable_end_offset())
        } else {
            CommitProgress::NoCommits
        };

        match reason {
            FlushReason::CheckpointInterval => state.log.start_periodic_flush(commits),
            FlushReason::ClosedSegment => state.log.start_flush(),
            FlushReason::Shutdown => state.log.start_close(),
        }
    }

    /// Gives the files written by the flush `ticket` their final names. Call this after those files have been synced.
    pub(crate) fn rename_flushed_files(&self, ticket: &PendingLogFlush) -> Result<(), DiskError> {
        let mut state = self.lock();
        if !state.is_open() {
            Ok(())
        } else {
            state.log.rename_flushed_files(ticket)
        }
    }

    /// Records that the flush described by `ticket` has completed, so all of its data is on disk.
    pub(crate) fn on_flushed(&self, ticket: &PendingLogFlush) -> Result<(), DiskError> {
        let mut state = self.lock();
        if !state.is_open() {
            Ok(())
        } else {
            state.log.on_flushed(ticket)
        }
    }
}

impl GroupCommitMember for Partition {
    fn take_pending_sync(
        &self,
        committer: &Committer,
    ) -> Result<Option<PendingLogSync>, DiskError> {
        let mut state = self.lock();
        if !self.uses_committer(committer) {
            return Ok(None);
        }

        state.commit_queue_status = CommitQueueStatus::NotQueued;
        if !state.is_open() {
            return Ok(None);
        }

        let is_low_priority = state.replica.is_catching_up();
        if let Some(ticket) = state.log.prepare_sync()? {
            return Ok(Some(PendingLogSync {
                is_low_priority,
                ..ticket
            }));
        }

        // The journal has made the records durable, without waking whoever has asked for this commit.
        let woken = state.take_waiters(PartitionEvent::DurableOffsetAdvanced);
        drop(state);
        wake_all(woken);
        Ok(None)
    }

    fn on_sync_complete(self: Arc<Self>, ticket: &PendingLogSync) {
        let mut state = self.lock();
        let Some(up_to) = state.log.durable_end_offset(ticket) else {
            return;
        };

        let before = state.replica.high_watermark();
        state.report_sync_to_waiters(up_to, || self.now());
        state.replica.on_durable(up_to);

        let waited = state.commit_waiters.len();
        let mut wakeups = state.high_watermark_wakeups(before);
        self.start_commit_delay(&mut state, waited);
        wakeups
            .waiters
            .extend(state.take_waiters(PartitionEvent::DurableOffsetAdvanced));
        drop(state);

        wakeups.notify();
        ticket.evict_from_cache();
    }

    fn on_disk_failure(&self, committer: &Committer, error: &DiskError) {
        if self.uses_committer(committer) {
            self.mark_offline(error);
        }
    }

    fn on_timer(self: Arc<Self>, at: MonotonicTime) {
        self.expire_commit_delay(at);
    }
}

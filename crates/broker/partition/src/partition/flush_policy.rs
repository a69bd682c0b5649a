//! Syncs a log with `durability=pagecache` in the background, as `flush.messages` and `flush.ms` require. No request
//! waits for these syncs, and an idle partition schedules none.

use super::{CommitQueueStatus, LockedPartitionState, Partition};
use log_dirs::GroupCommitMember;
use std::sync::Arc;
use types::MonotonicTime;

/// The longest time for which a sync is scheduled in advance. The schedule keeps even a deleted partition in memory.
const MAX_FLUSH_INTERVAL_MS: i64 = 60_000;

/// A log's progress toward its next sync.
#[derive(Default)]
pub(super) struct FlushProgress {
    /// The number of records appended since `flush.messages` last requested a sync.
    records: i64,
    /// The time of the latest sync that `flush.ms` has scheduled.
    scheduled_at: Option<MonotonicTime>,
}

impl Partition {
    /// Requests or schedules a sync after `records` records were appended, if the topic has a flush policy.
    pub(super) fn apply_flush_policy(
        self: &Arc<Self>,
        state: &mut LockedPartitionState,
        records: i64,
    ) {
        if state.replica.requires_fsync() || records == 0 {
            return;
        }
        let Some(policy) = self.config.load().flush else {
            return;
        };

        let progress = state.rare_mut().flush_progress.get_or_insert_default();
        progress.records += records;

        if progress.records >= policy.messages {
            progress.records = 0;
            self.request_background_sync(state);
        } else if policy.interval_ms < i64::MAX {
            self.schedule_sync(progress, policy.interval_ms);
        }
    }

    /// Queues the partition for a sync that no request waits for, unless it is already queued.
    fn request_background_sync(self: &Arc<Self>, state: &mut LockedPartitionState) {
        if state.commit_queue_status != CommitQueueStatus::NotQueued {
            return;
        }

        state.commit_queue_status = CommitQueueStatus::Deferred;
        let member = Arc::clone(self) as Arc<dyn GroupCommitMember>;
        self.dir_context.load().committer.enqueue_background(member);
    }

    /// Schedules a sync within `interval_ms`.
    fn schedule_sync(self: &Arc<Self>, progress: &mut FlushProgress, interval_ms: i64) {
        let dir_context = self.dir_context.load();
        let now = dir_context.committer.now();
        let deadline = now.plus_millis(interval_ms.min(MAX_FLUSH_INTERVAL_MS));

        // A sync that is already scheduled before the deadline covers these records too.
        if let Some(scheduled_at) = progress.scheduled_at
            && now < scheduled_at
            && scheduled_at <= deadline
        {
            return;
        }

        progress.scheduled_at = Some(deadline);
        let member = Arc::clone(self) as Arc<dyn GroupCommitMember>;
        dir_context.committer.enqueue_at(deadline, member);
    }
}

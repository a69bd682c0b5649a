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
        let (dir, member) = (self.dir_context.load(), || {
            Arc::clone(self) as Arc<dyn GroupCommitMember>
        });
        let progress = state.rare_mut().flush_progress.get_or_insert_default();
        progress.records += records;
        if progress.records >= policy.messages {
            progress.records = 0;
            if state.commit_queue_status == CommitQueueStatus::NotQueued {
                state.commit_queue_status = CommitQueueStatus::Deferred;
                dir.committer.enqueue_background(member());
            }
        } else if policy.interval_ms < i64::MAX {
            let now = dir.committer.now();
            let deadline = now.plus_millis(policy.interval_ms.min(MAX_FLUSH_INTERVAL_MS));
            // A sync that is already scheduled before the deadline covers these records too.
            if !progress
                .scheduled_at
                .is_some_and(|at| now < at && at <= deadline)
            {
                progress.scheduled_at = Some(deadline);
                dir.committer.enqueue_at(deadline, member());
            }
        }
    }
}

//! Lets a leader briefly delay syncing and replicating new records, so that one sync covers more requests. See
//! [`CommitBatchingPolicy`].
//! During the delay, the partition is not queued for the disk sync thread, and followers receive no records above the
//! high watermark. A timer on the disk sync thread normally ends the delay. If that thread is busy with a slow sync,
//! the next follower fetch ends the delay instead.

use super::{CommitQueueStatus, LockedPartitionState, Partition, Wakeups, wake_all};
use log_dirs::GroupCommitMember;
use replication::CommitBatchingPolicy;
use std::sync::Arc;
use types::MonotonicTime;

impl LockedPartitionState {
    /// Returns whether syncing and replicating new records is currently being delayed, so that more requests can be
    /// batched.
    pub(super) fn is_delaying_commit(&self) -> bool {
        self.commit_batching
            .as_ref()
            .is_some_and(|batching| batching.is_delaying())
    }
}

impl Partition {
    /// Records that a request has started waiting for the high watermark to pass its records. If this ends a batching
    /// delay, returns the followers to wake.
    pub(super) fn on_commit_waiter_added(&self, state: &mut LockedPartitionState) -> Wakeups {
        let waiting = state.commit_waiters.len();
        let Some(batching) = &mut state.commit_batching else {
            return Wakeups::new();
        };

        if batching.is_delaying() {
            let has_ended = batching.try_end_delay(self.now(), waiting);
            if has_ended {
                return state.take_follower_waiters();
            }
        }

        if waiting == 1 {
            batching.on_first_request(self.now());
        }
        Wakeups::new()
    }

    /// Delays the next sync if the batching policy calls for it, so that the sync covers more requests. `waited` is the
    /// number of requests that were waiting before the high watermark last advanced. Does nothing if none of those
    /// requests has completed.
    pub(super) fn start_commit_delay(
        self: &Arc<Self>,
        state: &mut LockedPartitionState,
        waited: usize,
    ) {
        let still_waiting = state.commit_waiters.len();
        if still_waiting >= waited {
            return;
        }

        let Some(batching) = &mut state.commit_batching else {
            // Only a partition on which several requests have waited concurrently needs a policy.
            if waited > 1 {
                state.commit_batching = Some(Box::new(CommitBatchingPolicy::new(self.now())));
            }
            return;
        };

        if let Some(deadline) = batching.on_commit(self.now(), waited, still_waiting) {
            let member = Arc::clone(self) as Arc<dyn GroupCommitMember>;
            self.dir_context
                .load()
                .committer
                .set_timer(deadline, member);
        }
    }

    /// Ends the delay of a batched sync if its deadline has passed at time `now`.
    pub(super) fn expire_commit_delay(self: &Arc<Self>, now: MonotonicTime) {
        let mut state = self.lock();
        let waiting = state.commit_waiters.len();
        let Some(batching) = &mut state.commit_batching else {
            return;
        };

        let has_ended = batching.try_end_delay(now, waiting);
        if !has_ended {
            return;
        }

        let followers = state.take_follower_waiters();
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        self.enqueue_commit(enqueue);
        wake_all(followers);
    }

    pub(super) fn now(&self) -> MonotonicTime {
        self.dir_context.load().committer.now()
    }
}

//! Lets a leader briefly delay syncing and replicating new records, so that one sync covers more requests. See
//! [`CommitBatchingPolicy`].
//! During the delay, the partition is not queued for the disk sync thread, and followers receive no records above the
//! high watermark. A timer on the disk sync thread normally ends the delay. If that thread is busy with a slow sync,
//! the next follower fetch ends the delay instead.

use super::{CommitQueueStatus, LockedPartitionState, Partition, WakeupSignal, wake_all};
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
    pub(super) fn on_commit_waiter_added(
        &self,
        state: &mut LockedPartitionState,
    ) -> Vec<Arc<WakeupSignal>> {
        let waiting = state.commit_waiters.len();
        let Some(batching) = &mut state.commit_batching else {
            return Vec::new();
        };
        if batching.is_delaying() && batching.try_end_delay(self.now(), waiting) {
            return state.take_follower_waiters();
        }
        if waiting == 1 {
            batching.on_first_request(self.now());
        }
        Vec::new()
    }

    /// Delays the next sync if the batching policy calls for it, so that the sync covers more requests. `waited` is the
    /// number of requests that were waiting before the high watermark last advanced. Does nothing if none of those
    /// requests has completed.
    pub(super) fn start_commit_delay(
        self: &Arc<Self>,
        state: &mut LockedPartitionState,
        waited: usize,
    ) {
        let any_completed = state.commit_waiters.len() < waited;
        if !any_completed || (state.commit_batching.is_none() && waited < 2) {
            return;
        }
        let now = self.now();
        match &mut state.commit_batching {
            None => state.commit_batching = Some(Box::new(CommitBatchingPolicy::new(now))),
            Some(batching) => {
                if let Some(until) = batching.on_commit(now, waited, state.commit_waiters.len()) {
                    self.dir_context
                        .load()
                        .committer
                        .set_timer(until, Arc::clone(self) as Arc<dyn GroupCommitMember>);
                }
            }
        }
    }

    /// Ends the delay of a batched sync if its deadline has passed at time `at`.
    pub(super) fn expire_commit_delay(self: &Arc<Self>, at: MonotonicTime) {
        let mut state = self.lock();
        let waiting = state.commit_waiters.len();
        if !state
            .commit_batching
            .as_mut()
            .is_some_and(|batching| batching.try_end_delay(at, waiting))
        {
            return;
        }
        let (followers, enqueue) = (
            state.take_follower_waiters(),
            state.raise_commit_urgency(CommitQueueStatus::Immediate),
        );
        drop(state);
        self.enqueue_commit(enqueue);
        wake_all(followers);
    }

    pub(super) fn now(&self) -> MonotonicTime {
        self.dir_context.load().committer.now()
    }
}

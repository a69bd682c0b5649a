//! Commit batching delays on the leader: see [`CommitBatchingPolicy`]. During a delay the partition is not queued with
//! the committer, and followers receive nothing above the high watermark. The committer's timer ends the delay. If the
//! committer is busy with a slow sync, a follower's next fetch ends it instead.

use super::{CommitQueueStatus, Partition, Signal, State, wake};
use log_dirs::Commit;
use replication::CommitBatchingPolicy;
use std::sync::Arc;
use types::Monotonic;

impl State {
    /// Returns whether new records are being held back.
    pub(super) fn is_gathering(&self) -> bool {
        self.gathering.as_ref().is_some_and(|gathering| gathering.holds())
    }
}

impl Partition {
    /// Records that a request has started waiting for a commit. Returns the followers to wake if this ends a batching
    /// delay.
    pub(super) fn gather_request(&self, state: &mut State) -> Vec<Arc<Signal>> {
        let waiting = state.commits.len();
        let Some(gathering) = &mut state.gathering else { return Vec::new() };
        if gathering.holds() && gathering.release(self.now(), waiting) {
            return state.followers();
        }
        if waiting == 1 {
            gathering.on_first_request(self.now());
        }
        Vec::new()
    }

    /// Starts batching the next commit, if some of the `waited` requests were just completed.
    pub(super) fn gather_next(self: &Arc<Self>, state: &mut State, waited: usize) {
        let is_answered = state.commits.len() < waited;
        if !is_answered || (state.gathering.is_none() && waited < 2) {
            return;
        }
        let now = self.now();
        match &mut state.gathering {
            None => state.gathering = Some(Box::new(CommitBatchingPolicy::new(now))),
            Some(gathering) => {
                if let Some(until) = gathering.on_commit(now, waited, state.commits.len()) {
                    self.home.load().committer.remind(until, Arc::clone(self) as Arc<dyn Commit>);
                }
            }
        }
    }

    /// Ends a batching delay that has expired by `at`.
    pub(super) fn end_gathering(self: &Arc<Self>, at: Monotonic) {
        let mut state = self.lock();
        let waiting = state.commits.len();
        if !state.gathering.as_mut().is_some_and(|gathering| gathering.release(at, waiting)) {
            return;
        }
        let (followers, enqueue) = (state.followers(), state.queue(CommitQueueStatus::Now));
        drop(state);
        self.enqueue(enqueue);
        wake(followers);
    }

    pub(super) fn now(&self) -> Monotonic {
        self.home.load().committer.now()
    }
}

//! A leader's holds: see [`Gathering`]. While one lasts the partition does not join the committer's queue, and
//! followers get nothing above the high watermark. The committer's reminder ends a hold at its time. If the committer
//! is busy with a slow sync, the next fetch of a follower does.

use super::{Partition, Queued, Signal, State, wake};
use log_dirs::Commit;
use replication::Gathering;
use std::sync::Arc;
use types::Monotonic;

impl State {
    /// Whether new records are held back.
    pub(super) fn is_gathering(&self) -> bool {
        self.gathering.as_ref().is_some_and(|gathering| gathering.holds())
    }
}

impl Partition {
    /// A request has begun to wait for a commit. Returns the followers to be woken if it ends a hold.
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

    /// Begins to gather the next round, if some of the requests that `waited` were just answered.
    pub(super) fn gather_next(self: &Arc<Self>, state: &mut State, waited: usize) {
        let is_answered = state.commits.len() < waited;
        if !is_answered || (state.gathering.is_none() && waited < 2) {
            return;
        }
        let now = self.now();
        match &mut state.gathering {
            None => state.gathering = Some(Box::new(Gathering::new(now))),
            Some(gathering) => {
                if let Some(until) = gathering.on_commit(now, waited, state.commits.len()) {
                    self.home.load().committer.remind(until, Arc::clone(self) as Arc<dyn Commit>);
                }
            }
        }
    }

    /// Ends a hold whose time was over `at`.
    pub(super) fn end_gathering(self: &Arc<Self>, at: Monotonic) {
        let mut state = self.lock();
        let waiting = state.commits.len();
        if !state.gathering.as_mut().is_some_and(|gathering| gathering.release(at, waiting)) {
            return;
        }
        let (followers, enqueue) = (state.followers(), state.queue(Queued::Now));
        drop(state);
        self.enqueue(enqueue);
        wake(followers);
    }

    pub(super) fn now(&self) -> Monotonic {
        self.home.load().committer.now()
    }
}

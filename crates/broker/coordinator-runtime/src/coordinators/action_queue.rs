//! The queue of actions that coordinator shards request once their records are committed to the log. The coordinator
//! thread executes these actions.

use super::CoordinatorWaker;
use super::state_machine::CoordinatorStateMachine;
use parking_lot::Mutex;
use std::sync::Arc;
use types::LeaderEpoch;

/// An action that is ready to run because its records are committed to the log, and the coordinator shard that
/// requested it.
pub struct QueuedAction<M: CoordinatorStateMachine> {
    /// The shard's partition.
    pub index: i32,
    /// The coordinator epoch in which the action was created.
    pub epoch: LeaderEpoch,
    pub(crate) action: M::PostCommitAction,
}

/// The queued post-commit actions of all shards of one coordinator type. The queue stays short, because there is only
/// one action per transaction that is being committed or aborted.
pub struct PostCommitQueue<M: CoordinatorStateMachine> {
    waker: Arc<CoordinatorWaker>,
    actions: Mutex<Vec<QueuedAction<M>>>,
}

impl<M: CoordinatorStateMachine> PostCommitQueue<M> {
    pub(crate) fn new(waker: Arc<CoordinatorWaker>) -> Self {
        Self {
            waker,
            actions: Mutex::default(),
        }
    }

    /// Returns the handle that wakes the coordinator thread.
    pub(super) fn waker(&self) -> &Arc<CoordinatorWaker> {
        &self.waker
    }

    pub(super) fn push(&self, index: i32, epoch: LeaderEpoch, actions: Vec<M::PostCommitAction>) {
        if actions.is_empty() {
            return;
        }

        let queued = actions.into_iter().map(|action| QueuedAction {
            index,
            epoch,
            action,
        });
        self.actions.lock().extend(queued);
        self.waker.wake_now();
    }

    pub(super) fn take_all(&self) -> Vec<QueuedAction<M>> {
        std::mem::take(&mut *self.actions.lock())
    }
}

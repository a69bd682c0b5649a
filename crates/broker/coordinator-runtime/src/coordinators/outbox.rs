//! Queue of post-commit actions from shards, which the coordinator thread executes.

use super::{Driver, HostedStateMachine};
use parking_lot::Mutex;
use std::sync::Arc;
use types::LeaderEpoch;

/// A post-commit action and the shard that it came from.
pub struct Errand<M: HostedStateMachine> {
    /// The shard's partition.
    pub index: i32,
    /// The coordinator epoch in which the action was created.
    pub epoch: LeaderEpoch,
    pub(crate) what: M::Errand,
}

/// The post-commit actions of all shards of one type. Each shard has few: one per transaction that is ending.
pub struct Outbox<M: HostedStateMachine> {
    driver: Arc<Driver>,
    errands: Mutex<Vec<Errand<M>>>,
}

impl<M: HostedStateMachine> Outbox<M> {
    pub(crate) fn new(driver: Arc<Driver>) -> Self {
        Self { driver, errands: Mutex::default() }
    }

    /// Returns the handle that wakes the coordinator thread.
    pub(super) fn driver(&self) -> &Arc<Driver> {
        &self.driver
    }

    pub(super) fn put(&self, index: i32, epoch: LeaderEpoch, errands: Vec<M::Errand>) {
        if errands.is_empty() {
            return;
        }
        self.errands.lock().extend(errands.into_iter().map(|what| Errand { index, epoch, what }));
        self.driver.wake_now();
    }

    pub(super) fn take(&self) -> Vec<Errand<M>> {
        std::mem::take(&mut *self.errands.lock())
    }
}

//! The errands that shards have left with their committed decisions, until the coordinators' thread does them.

use super::{Driver, Hosted};
use parking_lot::Mutex;
use std::sync::Arc;
use types::LeaderEpoch;

/// An errand and the shard that it is of.
pub struct Errand<M: Hosted> {
    /// The shard's partition.
    pub index: i32,
    /// The epoch that it was coordinated in.
    pub epoch: LeaderEpoch,
    pub(crate) what: M::Errand,
}

/// The errands of all shards of one kind. Each shard has few: one for each of its transactions that ends.
pub struct Outbox<M: Hosted> {
    driver: Arc<Driver>,
    errands: Mutex<Vec<Errand<M>>>,
}

impl<M: Hosted> Outbox<M> {
    pub(crate) fn new(driver: Arc<Driver>) -> Self {
        Self { driver, errands: Mutex::default() }
    }

    /// Wakes the coordinators' thread.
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

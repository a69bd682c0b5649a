//! Lets the idle consumers of a client share one long-polling fetch per broker, instead of sending one each.
//!
//! Each broker has at most one shared fetch in flight. That fetch covers every partition that a consumer is waiting on,
//! and returns when any of them has new data. Its result serves only as a notification, after which the consumer sends
//! a normal fetch. A consumer that starts waiting while a shared fetch is in flight is included in the next shared
//! fetch, and sends its own fetches until then.

use crate::fetch_types::{Isolation, TopicPartitionKey};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The progress of one idle consumer's wait for new data through the shared fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdleWaitStage {
    /// The waiter's partitions will be in the next shared fetch.
    New,
    /// The waiter's partitions are in the shared fetch in flight.
    InFlight,
    /// New data is available.
    DataAvailable,
}

pub(crate) struct IdleWaiter {
    /// The consumer's position in each partition.
    pub(crate) positions: BTreeMap<TopicPartitionKey, i64>,
    pub(crate) stage: watch::Sender<IdleWaitStage>,
}

#[derive(Default)]
pub(crate) struct SharedFetchWaiters {
    pub(crate) by_id: BTreeMap<u64, IdleWaiter>,
    pub(crate) next_id: u64,
}

/// The key of a shared fetch: broker ID and isolation level.
pub(crate) type SharedFetchKey = (i32, Isolation);

/// The consumers of a client that are waiting for new data through a shared fetch, grouped by broker and isolation
/// level.
#[derive(Default)]
pub(crate) struct SharedIdleWaits(pub(crate) Mutex<BTreeMap<SharedFetchKey, SharedFetchWaiters>>);

impl SharedIdleWaits {
    /// Returns the positions for the next shared fetch: each watched partition at the lowest offset any consumer waits
    /// for. Returns `None` if no consumer is waiting.
    pub(crate) fn next_fetch_positions(&self, group: SharedFetchKey) -> Option<BTreeMap<TopicPartitionKey, i64>> {
        let mut groups = self.0.lock();
        let waiters = groups.get(&group).map(|waiters| &waiters.by_id).filter(|by_id| !by_id.is_empty());
        let Some(waiters) = waiters else {
            groups.remove(&group);
            return None;
        };
        let mut positions = BTreeMap::new();
        for waiter in waiters.values() {
            waiter.stage.send_replace(IdleWaitStage::InFlight);
            for (key, position) in &waiter.positions {
                let first = positions.entry(key.clone()).or_insert(*position);
                *first = (*first).min(*position);
            }
        }
        Some(positions)
    }

    /// Notifies each waiting consumer whose position in some partition is below that partition's end offset in `ends`.
    pub(crate) fn notify_new_data(&self, group: SharedFetchKey, ends: &BTreeMap<TopicPartitionKey, i64>) {
        let has_new_data = |waiter: &IdleWaiter| {
            let mut positions = waiter.positions.iter();
            positions.any(|(key, position)| ends.get(key).is_some_and(|end| end > position))
        };
        self.notify_matching(group, has_new_data);
    }

    pub(crate) fn notify_all(&self, group: SharedFetchKey) {
        self.notify_matching(group, |_| true);
    }

    fn notify_matching(&self, group: SharedFetchKey, predicate: impl Fn(&IdleWaiter) -> bool) {
        let mut groups = self.0.lock();
        let Some(waiters) = groups.get_mut(&group) else { return };
        waiters.by_id.retain(|_, waiter| {
            let is_notified = predicate(waiter);
            if is_notified {
                waiter.stage.send_replace(IdleWaitStage::DataAvailable);
            }
            !is_notified
        });
    }
}

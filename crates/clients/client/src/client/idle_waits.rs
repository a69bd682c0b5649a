//! Shared long polling for idle partitions: one request per broker for all consumers of a client, instead of one per
//! consumer.
//!
//! Each broker has one shared fetch in flight at a time. It covers all watched partitions and returns when any of them
//! has new data. The result is only a notification; the consumer then fetches normally. A consumer that starts waiting
//! while a shared fetch is in flight joins the next one, and keeps fetching by itself until then.

use crate::fetch_types::{Isolation, Key};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The stages of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdleWaitStage {
    /// The waiter's partitions will be in the next shared fetch.
    New,
    /// The waiter's partitions are in the shared fetch in flight.
    InFlight,
    /// New data is available.
    DataAvailable,
}

pub(crate) struct Waiter {
    /// The consumer's position in each partition.
    pub(crate) positions: BTreeMap<Key, i64>,
    pub(crate) stage: watch::Sender<IdleWaitStage>,
}

#[derive(Default)]
pub(crate) struct Waiters {
    pub(crate) by_id: BTreeMap<u64, Waiter>,
    pub(crate) next_id: u64,
}

/// The key of a shared fetch: broker ID and isolation level.
pub(crate) type Group = (i32, Isolation);

/// The idle waits of a client's consumers.
#[derive(Default)]
pub(crate) struct SharedIdleWaits(pub(crate) Mutex<BTreeMap<Group, Waiters>>);

impl SharedIdleWaits {
    /// Returns the positions for the next shared fetch: each watched partition at the lowest offset any consumer waits
    /// for. Returns `None` if no consumer is waiting.
    pub(crate) fn next_fetch_positions(&self, group: Group) -> Option<BTreeMap<Key, i64>> {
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

    /// Notifies the waiters whose positions are behind `ends`.
    pub(crate) fn notify_new_data(&self, group: Group, ends: &BTreeMap<Key, i64>) {
        let has_new_data = |waiter: &Waiter| {
            let mut positions = waiter.positions.iter();
            positions.any(|(key, position)| ends.get(key).is_some_and(|end| end > position))
        };
        self.notify_matching(group, has_new_data);
    }

    pub(crate) fn notify_all(&self, group: Group) {
        self.notify_matching(group, |_| true);
    }

    fn notify_matching(&self, group: Group, predicate: impl Fn(&Waiter) -> bool) {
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

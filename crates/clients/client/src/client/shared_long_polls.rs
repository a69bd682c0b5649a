//! Lets the idle consumers of a client share one long-polling fetch per broker, instead of sending one each.
//!
//! Each broker has at most one shared fetch in flight. It covers every partition that a consumer is waiting on, and
//! returns when any of them has new data. The response is used only to wake those consumers, which then read the
//! records with their own fetches. A consumer that starts waiting while a shared fetch is already in flight keeps
//! sending its own fetches until the next shared fetch includes it.

use crate::fetch_types::Isolation;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;
use types::TopicPartition;

/// The progress of an idle consumer that is waiting for new data through the long-polling fetch that all idle consumers
/// of a client share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LongPollStage {
    /// The consumer has just started waiting. Its partitions will be included in the next shared fetch.
    New,
    /// The consumer's partitions are included in the shared fetch that is currently in flight.
    InFlight,
    /// New data is available.
    DataAvailable,
}

pub(crate) struct LongPollWaiter {
    /// The consumer's position in each partition.
    pub(crate) positions: BTreeMap<TopicPartition, i64>,
    pub(crate) stage: watch::Sender<LongPollStage>,
}

#[derive(Default)]
pub(crate) struct SharedFetchWaiters {
    pub(crate) by_id: BTreeMap<u64, LongPollWaiter>,
    pub(crate) next_id: u64,
}

/// The key of a shared fetch: broker ID and isolation level.
pub(crate) type SharedFetchKey = (i32, Isolation);

/// The consumers of a client that are waiting for new data through a shared fetch, grouped by broker and isolation
/// level.
#[derive(Default)]
pub(crate) struct SharedLongPolls(pub(crate) Mutex<BTreeMap<SharedFetchKey, SharedFetchWaiters>>);

impl SharedLongPolls {
    /// Returns the offsets to request in the next shared fetch. For each partition, this is the lowest position among
    /// the waiting consumers. Returns `None` if no consumer is waiting.
    pub(crate) fn next_fetch_positions(
        &self,
        group: SharedFetchKey,
    ) -> Option<BTreeMap<TopicPartition, i64>> {
        let mut groups = self.0.lock();
        let waiters = groups.get(&group)?;
        if waiters.by_id.is_empty() {
            groups.remove(&group);
            return None;
        }

        let mut positions = BTreeMap::new();
        for waiter in waiters.by_id.values() {
            waiter.stage.send_replace(LongPollStage::InFlight);

            for (key, position) in &waiter.positions {
                let lowest = positions.entry(key.clone()).or_insert(*position);
                *lowest = (*lowest).min(*position);
            }
        }

        Some(positions)
    }

    /// Notifies each waiting consumer whose position in some partition is below that partition's end offset in `ends`.
    pub(crate) fn notify_new_data(
        &self,
        group: SharedFetchKey,
        ends: &BTreeMap<TopicPartition, i64>,
    ) {
        let has_new_data = |waiter: &LongPollWaiter| {
            let mut positions = waiter.positions.iter();
            positions.any(|(key, position)| ends.get(key).is_some_and(|end| end > position))
        };
        self.notify_matching(group, has_new_data);
    }

    pub(crate) fn notify_all(&self, group: SharedFetchKey) {
        self.notify_matching(group, |_| true);
    }

    fn notify_matching(&self, group: SharedFetchKey, predicate: impl Fn(&LongPollWaiter) -> bool) {
        let mut groups = self.0.lock();
        let Some(waiters) = groups.get_mut(&group) else {
            return;
        };

        waiters.by_id.retain(|_, waiter| {
            let is_notified = predicate(waiter);
            if is_notified {
                waiter.stage.send_replace(LongPollStage::DataAvailable);
            }
            !is_notified
        });
    }
}

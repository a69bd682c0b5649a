//! Waiting at partitions that are quiet: one request to a broker for all consumers of a client, where each would have
//! one of its own.
//!
//! A broker gets one question after another, each with all partitions that are waited at, and answers when one of them
//! has something new. It only says so much: the consumer then fetches as always. A consumer that comes while a question
//! is on its way is in the next one, and goes on to ask by itself until then.

use crate::fetch_types::{Isolation, Key};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The stages of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The next question has its partitions.
    New,
    /// The question that is on its way has them.
    Asked,
    /// There is something to fetch.
    News,
}

pub(crate) struct Waiter {
    /// Where the consumer is in each partition.
    pub(crate) positions: BTreeMap<Key, i64>,
    pub(crate) stage: watch::Sender<Stage>,
}

#[derive(Default)]
pub(crate) struct Waiters {
    pub(crate) by_id: BTreeMap<u64, Waiter>,
    pub(crate) next_id: u64,
}

/// Brokers, each apart for those who read committed records only.
pub(crate) type Group = (i32, Isolation);

/// The waits of a client's consumers.
#[derive(Default)]
pub(crate) struct QuietNodes(pub(crate) Mutex<BTreeMap<Group, Waiters>>);

impl QuietNodes {
    /// All partitions that are waited at, each from the first offset that somebody waits for; `None` when nobody waits
    /// any more.
    pub(crate) fn next_question(&self, group: Group) -> Option<BTreeMap<Key, i64>> {
        let mut groups = self.0.lock();
        let waiters = groups.get(&group).map(|waiters| &waiters.by_id).filter(|by_id| !by_id.is_empty());
        let Some(waiters) = waiters else {
            groups.remove(&group);
            return None;
        };
        let mut positions = BTreeMap::new();
        for waiter in waiters.values() {
            waiter.stage.send_replace(Stage::Asked);
            for (key, position) in &waiter.positions {
                let first = positions.entry(key.clone()).or_insert(*position);
                *first = (*first).min(*position);
            }
        }
        Some(positions)
    }

    /// Tells those who are not at the ends of their partitions.
    pub(crate) fn tell(&self, group: Group, ends: &BTreeMap<Key, i64>) {
        let has_news = |waiter: &Waiter| {
            let mut positions = waiter.positions.iter();
            positions.any(|(key, position)| ends.get(key).is_some_and(|end| end > position))
        };
        self.tell_those(group, has_news);
    }

    pub(crate) fn tell_all(&self, group: Group) {
        self.tell_those(group, |_| true);
    }

    fn tell_those(&self, group: Group, is_meant: impl Fn(&Waiter) -> bool) {
        let mut groups = self.0.lock();
        let Some(waiters) = groups.get_mut(&group) else { return };
        waiters.by_id.retain(|_, waiter| {
            let is_told = is_meant(waiter);
            if is_told {
                waiter.stage.send_replace(Stage::News);
            }
            !is_told
        });
    }
}

//! A set of deadlines indexed by key. If several deadlines are set for a key, only the earliest is kept.
//!
//! To postpone a deadline, the caller does not update this set. Instead, when the old deadline fires, the caller checks
//! its own state and schedules the new deadline.

use std::collections::{BTreeMap, BTreeSet};
use types::MonotonicTime;

/// A set of deadlines, at most one per key.
#[derive(Debug)]
pub struct Deadlines<K> {
    by_key: BTreeMap<K, MonotonicTime>,
    by_time: BTreeSet<(MonotonicTime, K)>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            by_time: BTreeSet::new(),
        }
    }
}

impl<K: Clone + Ord> Deadlines<K> {
    /// Schedules `key` for `at`, unless it already has an earlier deadline.
    pub fn schedule(&mut self, key: K, at: MonotonicTime) {
        match self.by_key.get_mut(&key) {
            Some(known) if *known <= at => return,
            Some(known) => {
                self.by_time.remove(&(*known, key.clone()));
                *known = at;
            }
            None => {
                self.by_key.insert(key.clone(), at);
            }
        }
        self.by_time.insert((at, key));
    }

    /// Returns the earliest deadline.
    #[must_use]
    pub fn earliest(&self) -> Option<MonotonicTime> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Removes and returns the key with the earliest deadline, if it is due.
    pub fn pop_due(&mut self, now: MonotonicTime) -> Option<K> {
        if self.earliest()? > now {
            return None;
        }
        let (_, key) = self.by_time.pop_first()?;
        self.by_key.remove(&key);
        Some(key)
    }

    /// Returns the number of keys that have a deadline.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns whether there are no deadlines.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::Deadlines;
    use types::MonotonicTime;

    #[test]
    fn keys_pop_in_order_of_their_earliest_deadline() {
        let mut deadlines = Deadlines::default();
        deadlines.schedule("b", MonotonicTime(20));
        deadlines.schedule("a", MonotonicTime(30));
        deadlines.schedule("b", MonotonicTime(40));
        deadlines.schedule("a", MonotonicTime(10));
        assert_eq!(
            (deadlines.len(), deadlines.earliest()),
            (2, Some(MonotonicTime(10)))
        );
        assert_eq!(deadlines.pop_due(MonotonicTime(9)), None);
        assert_eq!(deadlines.pop_due(MonotonicTime(25)), Some("a"));
        assert_eq!(deadlines.pop_due(MonotonicTime(25)), Some("b"));
        assert_eq!(deadlines.pop_due(MonotonicTime(u64::MAX)), None);
        assert!(deadlines.is_empty());
    }
}

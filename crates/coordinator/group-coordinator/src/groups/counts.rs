//! A multiset, for the indexes that save a group from visiting all of its members.

use std::borrow::Borrow;
use std::collections::BTreeMap;

/// How often each key has been added and not removed. No count is zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Counts<K>(BTreeMap<K, usize>);

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Counts<K> {
    pub(super) fn add(&mut self, key: &K) {
        match self.0.get_mut(key) {
            Some(count) => *count += 1,
            None => drop(self.0.insert(key.clone(), 1)),
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        let count = self.0.get_mut(key).expect("the key should have been added");
        *count -= 1;
        if *count == 0 {
            self.0.remove(key);
        }
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.0.get(key).copied().unwrap_or(0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// Returns the keys from `first` on, in order.
    pub(super) fn keys_from(&self, first: K) -> impl Iterator<Item = &K> {
        self.0.range(first..).map(|(key, _)| key)
    }
}

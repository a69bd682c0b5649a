//! Collects an iterator into a `BTreeMap` with little generated code.

use std::collections::BTreeMap;

/// Adds [`CollectMap::collect_map`] to iterators of key-value pairs.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Returns the same map as `collect`: the last value of a key wins.
    ///
    /// `collect` sorts the pairs first, and the compiler generates the sort again for each call site. This method
    /// inserts them one by one. Prefer `collect` for very large maps, which it builds faster and more compactly.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

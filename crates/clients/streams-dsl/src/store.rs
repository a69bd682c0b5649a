//! A task's state stores: byte values by key, with uncommitted changes kept separate from committed state.
//!
//! Operators read through [`TransactionalStore`], which checks the uncommitted changes first. A commit applies the
//! changes to the [`StateStore`] atomically, together with the changelog offset; an abort discards them. A store
//! therefore never contains uncommitted data, but may lag behind its changelog.

use crate::row_map::{Bytes, RowMap};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use types::Offset;

/// A row: key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// An iterator over rows in key order.
pub type RowIter<'a> = Box<dyn Iterator<Item = (Cow<'a, [u8]>, Cow<'a, [u8]>)> + 'a>;

/// The committed state of one store of one task, in memory or on disk. Keys are ordered by their bytes.
pub trait StateStore: Send {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>>;

    /// Iterates over the rows in key order, starting at `from`.
    fn scan<'a>(&'a self, from: Bound<&[u8]>) -> RowIter<'a>;

    /// Applies `changes` atomically and records `changelog` as the store's changelog offset. That is the offset of the
    /// first changelog record that the store does not reflect yet.
    fn apply(&mut self, changes: StoreChanges, changelog: Offset);

    /// Returns the offset of the first changelog record not yet in this store.
    fn changelog(&self) -> Offset;

    /// Returns an estimate of the memory that the rows use, in bytes, or 0 if the store does not track it.
    fn memory_bytes(&self) -> usize {
        0
    }
}

/// Changes of a store.
#[derive(Debug, Default)]
pub struct StoreChanges {
    /// A range deletion: every key that sorts before this key is deleted, even if `rows` has a new value for it.
    pub deleted_below: Vec<u8>,
    /// The new values; `None` deletes.
    pub rows: RowMap,
}

/// An in-memory store. It is empty after a restart and is restored from its changelog.
#[derive(Debug, Default)]
pub struct MemoryStore {
    rows: BTreeMap<Bytes, Bytes>,
    changelog: Offset,
    /// The sum of [`row_memory_bytes`] over `rows`.
    memory_bytes: usize,
}

/// Estimates the memory of a row in a [`MemoryStore`]. The nodes of its tree can be half empty.
fn row_memory_bytes(key: &[u8], value: &[u8]) -> usize {
    2 * size_of::<(Bytes, Bytes)>() + key.len() + value.len()
}

impl MemoryStore {
    /// Sets the value of `key`; `None` deletes it.
    fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let old_value = match value {
            Some(value) => {
                self.memory_bytes += row_memory_bytes(key, value);
                self.rows.insert(Bytes::from(key), Bytes::from(value))
            }
            None => self.rows.remove(key),
        };

        if let Some(old_value) = old_value {
            self.memory_bytes -= row_memory_bytes(key, &old_value);
        }
    }

    /// Deletes all rows whose keys sort before `floor`.
    fn delete_below(&mut self, floor: &[u8]) {
        let Some((first_key, _)) = self.rows.first_key_value() else {
            return;
        };
        if first_key[..] >= *floor {
            return;
        }

        let kept = self.rows.split_off(floor);
        let deleted = std::mem::replace(&mut self.rows, kept);
        for (key, value) in &deleted {
            self.memory_bytes -= row_memory_bytes(key, value);
        }
    }
}

impl StateStore for MemoryStore {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.rows.get(key).map(|value| Cow::Borrowed(&value[..]))
    }

    fn scan<'a>(&'a self, from: Bound<&[u8]>) -> RowIter<'a> {
        let rows = self.rows.range::<[u8], _>((from, Bound::Unbounded));
        Box::new(rows.map(|(key, value)| (Cow::Borrowed(&key[..]), Cow::Borrowed(&value[..]))))
    }

    fn apply(&mut self, changes: StoreChanges, changelog: Offset) {
        for (key, value) in changes.rows.iter() {
            self.put(key, value);
        }
        self.delete_below(&changes.deleted_below);

        self.changelog = changelog;
    }

    fn changelog(&self) -> Offset {
        self.changelog
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

/// Applies `changes` on top of `rows`, which must be in key order and start at `from`.
pub fn overlay<'a, R: Iterator<Item = (Cow<'a, [u8]>, Cow<'a, [u8]>)>>(
    rows: R,
    changes: &'a RowMap,
    from: Bound<&[u8]>,
) -> impl Iterator<Item = (Cow<'a, [u8]>, Cow<'a, [u8]>)> + use<'a, R> {
    let mut old_rows = rows.peekable();
    let mut changed_rows = changes.range(from).peekable();

    std::iter::from_fn(move || {
        // Each call returns the next old row that is unchanged, unless a changed row sorts before it. `changed_rows`
        // omits deletions.
        while let Some((old_key, _)) = old_rows.peek() {
            if let Some((changed_key, _)) = changed_rows.peek()
                && *changed_key < old_key.as_ref()
            {
                break;
            }

            // Skip an old row that has been replaced or deleted.
            let (key, value) = old_rows.next()?;
            if changes.get(&key).is_none() {
                return Some((key, value));
            }
        }

        let (key, value) = changed_rows.next()?;
        Some((Cow::Borrowed(key), Cow::Borrowed(value)))
    })
}

/// A store as operators see it: committed rows plus uncommitted changes.
pub(crate) struct TransactionalStore {
    committed: Box<dyn StateStore>,
    changes: StoreChanges,
}

impl TransactionalStore {
    pub(crate) fn new(committed: Box<dyn StateStore>) -> TransactionalStore {
        TransactionalStore {
            committed,
            changes: StoreChanges::default(),
        }
    }

    pub(crate) fn committed(&self) -> &dyn StateStore {
        &*self.committed
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        if key < &self.changes.deleted_below[..] {
            return None;
        }
        match self.changes.rows.get(key) {
            Some(changed) => changed.map(Cow::Borrowed),
            None => self.committed.get(key),
        }
    }

    /// Sets the value of `key` to the concatenation of `parts`; `None` deletes it.
    pub(crate) fn put(&mut self, key: &[u8], parts: Option<&[&[u8]]>) {
        self.changes.rows.insert_parts(key, parts);
    }

    /// Deletes all rows whose keys sort before `floor`. A `floor` lower than that of an earlier call has no effect.
    pub(crate) fn delete_below(&mut self, floor: &[u8]) {
        if floor > &self.changes.deleted_below[..] {
            self.changes.deleted_below = floor.to_vec();
        }
    }

    /// Returns the highest floor of [`TransactionalStore::delete_below`], which is empty before the first call.
    pub(crate) fn deleted_below(&self) -> &[u8] {
        &self.changes.deleted_below
    }

    /// Returns the row with the lowest key that satisfies the lower bound `from`.
    pub(crate) fn first_row_from(&self, from: Bound<&[u8]>) -> Option<Row> {
        self.scan(from)
            .next()
            .map(|(key, value)| (key.into_owned(), value.into_owned()))
    }

    /// Returns the rows with keys from `from` to `to` inclusive, in order.
    pub(crate) fn range(&self, from: &[u8], to: &[u8]) -> Vec<Row> {
        if from > to {
            return Vec::new();
        }
        let rows = self
            .scan(Bound::Included(from))
            .take_while(|(key, _)| **key <= *to);
        rows.map(|(key, value)| (key.into_owned(), value.into_owned()))
            .collect()
    }

    /// Returns the rows whose keys start with `prefix`, in order.
    pub(crate) fn prefix_scan(&self, prefix: &[u8]) -> Vec<Row> {
        let rows = self
            .scan(Bound::Included(prefix))
            .take_while(|(key, _)| key.starts_with(prefix));
        rows.map(|(key, value)| (key.into_owned(), value.into_owned()))
            .collect()
    }

    /// Iterates over the rows starting at `from`, including uncommitted changes.
    pub(crate) fn scan(
        &self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (Cow<'_, [u8]>, Cow<'_, [u8]>)> {
        let floor = &self.changes.deleted_below[..];
        let from = match from {
            Bound::Included(key) | Bound::Excluded(key) if key < floor => Bound::Included(floor),
            Bound::Unbounded => Bound::Included(floor),
            from => from,
        };

        overlay(self.committed.scan(from), &self.changes.rows, from)
    }

    /// Returns the keys with this prefix that have changed since the last commit, in order, and their current values.
    pub(crate) fn uncommitted_with_prefix(&self, prefix: &[u8]) -> Vec<(&[u8], Option<&[u8]>)> {
        let mut changed: Vec<_> = self
            .changes
            .rows
            .iter()
            .filter(|(key, _)| key.starts_with(prefix))
            .collect();
        changed.sort_unstable();
        changed
    }

    /// Returns the memory used by uncommitted changes, in bytes.
    pub(crate) fn uncommitted_bytes(&self) -> usize {
        self.changes.rows.memory_bytes()
    }

    /// Returns the memory used by committed rows and uncommitted changes, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.committed.memory_bytes() + self.uncommitted_bytes()
    }

    pub(crate) fn commit(&mut self, changelog: Offset) {
        let changes = StoreChanges {
            deleted_below: self.changes.deleted_below.clone(),
            rows: std::mem::take(&mut self.changes.rows),
        };
        self.committed.apply(changes, changelog);
    }

    pub(crate) fn abort(&mut self) {
        self.changes = StoreChanges::default();
    }

    /// Returns the offset of the first changelog record that the store's committed state does not reflect yet.
    pub(crate) fn changelog_offset(&self) -> Offset {
        self.committed.changelog()
    }
}

#[cfg(test)]
mod tests {
    use super::{MemoryStore, TransactionalStore};
    use std::collections::BTreeMap;
    use std::ops::Bound;
    use types::Offset;

    /// Applies random changes, commits and aborts, and compares the result with a plain map.
    #[test]
    fn store_behaves_like_a_map_across_commits_and_aborts() {
        let mut rows = TransactionalStore::new(Box::new(MemoryStore::default()));
        let (mut map, mut committed) = (BTreeMap::<Vec<u8>, Vec<u8>>::new(), BTreeMap::new());
        let mut seed = 1_u32;
        for step in 0..20_000_u32 {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let (key, choice) = (vec![(seed >> 24) as u8], seed >> 8 & 0xff);
            match choice {
                0..=1 => {
                    rows.commit(Offset(i64::from(step)));
                    assert_eq!(rows.changelog_offset(), Offset(i64::from(step)));
                    committed = map.clone();
                }
                2 => {
                    rows.abort();
                    map = committed.clone();
                }
                3..=90 => {
                    rows.put(&key, None);
                    map.remove(&key);
                }
                _ => {
                    let value = step.to_be_bytes();
                    rows.put(&key, Some(&[&value[..1], &value[1..]]));
                    map.insert(key.clone(), value.to_vec());
                }
            }
            assert_eq!(
                rows.get(&key).as_deref(),
                map.get(&key).map(|value| &value[..])
            );
            let next = map
                .range::<[u8], _>((Bound::Excluded(&key[..]), Bound::Unbounded))
                .next();
            assert_eq!(
                rows.first_row_from(Bound::Excluded(&key)),
                next.map(|(key, value)| (key.clone(), value.clone()))
            );
        }
        let all: Vec<_> = rows
            .scan(Bound::Unbounded)
            .map(|(key, value)| (key.into_owned(), value.into_owned()))
            .collect();
        assert_eq!(all, map.into_iter().collect::<Vec<_>>());
    }

    #[test]
    fn memory_of_replaced_and_deleted_rows_is_released() {
        let mut rows = TransactionalStore::new(Box::new(MemoryStore::default()));
        for _ in 0..2 {
            for key in 0..3 {
                rows.put(&[key], Some(&[&[0; 1000]]));
            }
            rows.commit(Offset(1));
            assert_eq!(
                rows.committed.memory_bytes(),
                3 * super::row_memory_bytes(&[0], &[0; 1000])
            );
        }
        rows.put(&[2], None);
        rows.delete_below(&[2]);
        rows.commit(Offset(2));
        assert_eq!(rows.committed.memory_bytes(), 0);
    }

    #[test]
    fn rows_removed_by_delete_below_stay_deleted_after_commit() {
        let mut rows = TransactionalStore::new(Box::new(MemoryStore::default()));
        for key in 0..10 {
            rows.put(&[key], Some(&[&[key]]));
        }
        rows.commit(Offset(1));
        rows.delete_below(&[4]);
        rows.put(&[2], Some(&[b"late"]));
        let keys = |rows: &TransactionalStore| {
            rows.scan(Bound::Unbounded)
                .map(|(key, _)| key[0])
                .collect::<Vec<_>>()
        };
        assert_eq!(keys(&rows), [4, 5, 6, 7, 8, 9]);
        rows.commit(Offset(2));
        assert_eq!(
            (keys(&rows), rows.get(&[2])),
            (vec![4, 5, 6, 7, 8, 9], None)
        );
    }
}

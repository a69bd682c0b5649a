//! A state store that one task writes and other code can read concurrently. The store may outlive that task.

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::{Arc, Weak};
use streams_dsl::{Row, RowIter, StateStore, StoreChanges};
use types::Offset;

/// The number of rows that a scan reads in its first batch. This is smaller than later batches because most scans stop
/// after a few rows.
const FIRST_SCAN_BATCH_ROWS: usize = 4;
const SCAN_BATCH_ROWS: usize = 64;

#[derive(Default)]
pub(super) struct SharedStore<S>(Arc<RwLock<S>>);

impl<S> Clone for SharedStore<S> {
    fn clone(&self) -> Self {
        SharedStore(self.0.clone())
    }
}

impl<S> SharedStore<S> {
    pub(super) fn new(store: S) -> SharedStore<S> {
        SharedStore(Arc::new(RwLock::new(store)))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, S> {
        self.0.read()
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, S> {
        self.0.write()
    }

    /// Returns a weak handle that is valid as long as the task holds the store.
    pub(super) fn downgrade(&self) -> WeakSharedStore<S> {
        WeakSharedStore(Arc::downgrade(&self.0))
    }
}

/// A weak handle to a shared store. It does not keep the store open after the owning task drops it.
pub(super) struct WeakSharedStore<S>(Weak<RwLock<S>>);

impl<S> WeakSharedStore<S> {
    pub(super) fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }

    pub(super) fn upgrade(&self) -> Option<SharedStore<S>> {
        self.0.upgrade().map(SharedStore)
    }
}

impl<S: StateStore + Sync> StateStore for SharedStore<S> {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.0
            .read()
            .get(key)
            .map(|value| Cow::Owned(value.into_owned()))
    }

    fn scan<'a>(&'a self, from: Bound<&[u8]>) -> RowIter<'a> {
        Box::new(BatchedScan {
            store: self,
            next_batch_start: Some(from.map(<[u8]>::to_vec)),
            batch_size: FIRST_SCAN_BATCH_ROWS,
            batch: VecDeque::new(),
        })
    }

    fn apply(&mut self, changes: StoreChanges, changelog: Offset) {
        self.0.write().apply(changes, changelog);
    }

    fn changelog(&self) -> Offset {
        self.0.read().changelog()
    }
}

/// A scan that copies rows in batches, so that it holds the store's lock only while it reads one.
struct BatchedScan<'a, S> {
    store: &'a SharedStore<S>,
    /// `None` once the last batch has been read.
    next_batch_start: Option<Bound<Vec<u8>>>,
    batch_size: usize,
    batch: VecDeque<Row>,
}

impl<S: StateStore> BatchedScan<'_, S> {
    fn read_batch(&mut self, start: Bound<&[u8]>) {
        let store = self.store.read();
        for (key, value) in store.scan(start).take(self.batch_size) {
            self.batch.push_back((key.into_owned(), value.into_owned()));
        }

        // Only a full batch can be followed by more rows.
        if self.batch.len() == self.batch_size
            && let Some((last_key, _)) = self.batch.back()
        {
            self.next_batch_start = Some(Bound::Excluded(last_key.clone()));
        }
        self.batch_size = SCAN_BATCH_ROWS;
    }
}

impl<'a, S: StateStore> Iterator for BatchedScan<'a, S> {
    type Item = (Cow<'a, [u8]>, Cow<'a, [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.batch.is_empty() {
            let start = self.next_batch_start.take()?;
            self.read_batch(start.as_ref().map(Vec::as_slice));
        }

        let (key, value) = self.batch.pop_front()?;
        Some((Cow::Owned(key), Cow::Owned(value)))
    }
}

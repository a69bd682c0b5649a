//! Record cache: a task with a cache emits each changed row once per commit, no matter how often it changed.
//!
//! This reduces both the changes sent downstream and the records in the changelog.

use crate::datum::{Datum, Key};
use crate::record::{Change, Headers};
use crate::row_map::RowMap;
use crate::runtime::changelog_format::to_changelog_record;
use crate::runtime::context::{ChangeForwarder, ProcessResult, RecordOrigin, TaskContext};
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Timestamp;

/// Row changes waiting to be flushed.
#[derive(Default)]
pub(crate) struct RecordCache {
    stores: BTreeMap<usize, StoreCache>,
    /// Sequence counter, used to emit changes in arrival order.
    sequence: u64,
}

/// The changes of one store.
#[derive(Default)]
struct StoreCache {
    /// Maps each row key to its index in `pending`. This map and `pending` list the rows in the same order.
    indexes: RowMap,
    pending: Vec<PendingChange>,
}

impl StoreCache {
    fn find(&mut self, row: &[u8]) -> Option<&mut PendingChange> {
        let index = self
            .indexes
            .get(row)??
            .try_into()
            .expect("a stored index should be the size of a usize");
        Some(&mut self.pending[usize::from_ne_bytes(index)])
    }
}

struct PendingChange {
    /// Whether the row existed before its first cached change.
    existed_before: bool,
    sequence: u64,
    /// The pending [`CachedChange`] for this key, with its type erased. It is `None` between the time the operator
    /// writes to the store and the time it emits the change.
    change: Option<Box<dyn TypeErasedCachedChange>>,
}

/// A type-erased cached change.
trait TypeErasedCachedChange: Any + Send {
    fn emit(&self, context: &mut TaskContext<'_>) -> ProcessResult;
    fn is_deletion(&self) -> bool;
    /// Returns the timestamp of the changelog record.
    fn changelog_timestamp(&self) -> Timestamp;
}

struct CachedChange<K, V> {
    key: K,
    new: Option<V>,
    /// The value that was last emitted for the row.
    old: Option<V>,
    timestamp: Timestamp,
    changelog_timestamp: Timestamp,
    headers: Headers,
    origin: RecordOrigin,
    next: Arc<ChangeForwarder<K, V>>,
}

impl<K: Key, V: Datum> TypeErasedCachedChange for CachedChange<K, V> {
    fn emit(&self, context: &mut TaskContext<'_>) -> ProcessResult {
        let CachedChange {
            key,
            timestamp,
            headers,
            ..
        } = self;
        let (new, old, timestamp) = (self.new.as_ref(), self.old.as_ref(), *timestamp);
        context.origin = self.origin;
        self.next.forward(
            context,
            Change {
                key,
                new,
                old,
                is_latest: true,
                timestamp,
                headers,
            },
        )
    }

    fn is_deletion(&self) -> bool {
        self.new.is_none()
    }

    fn changelog_timestamp(&self) -> Timestamp {
        self.changelog_timestamp
    }
}

impl RecordCache {
    pub(crate) fn len(&self) -> usize {
        self.stores.values().map(|store| store.pending.len()).sum()
    }

    pub(crate) fn clear(&mut self) {
        self.stores.clear();
    }

    /// Adds the store key `row` to the cache. Call this before changing the key's value. If this is the first change to
    /// the key since the last flush, calls `exists` to find out whether the store already contains it.
    pub(crate) fn track_row(&mut self, store: usize, row: &[u8], exists: impl FnOnce() -> bool) {
        let StoreCache { indexes, pending } = self.stores.entry(store).or_default();
        if indexes.get(row).is_none() {
            indexes.insert(row, Some(&pending.len().to_ne_bytes()));
            pending.push(PendingChange {
                existed_before: exists(),
                sequence: 0,
                change: None,
            });
        }
    }
}

/// Flushes all cached changes, including further changes that the flush causes downstream. Stores are flushed one at a
/// time, each in the order in which its changes arrived.
pub(crate) fn flush_cached_changes(context: &mut TaskContext<'_>) -> ProcessResult {
    while let Some((store, of_store)) = context
        .cache
        .as_mut()
        .and_then(|cache| cache.stores.pop_first())
    {
        let mut changes: Vec<_> = of_store
            .indexes
            .iter()
            .map(|(row, _)| row)
            .zip(of_store.pending)
            .collect();
        changes.sort_by_key(|(_, waiting)| waiting.sequence);
        for (
            row,
            PendingChange {
                existed_before,
                change,
                ..
            },
        ) in changes
        {
            // Skip a row that was created and deleted again, since nothing downstream has seen it.
            let Some(change) = change.filter(|change| existed_before || !change.is_deletion())
            else {
                continue;
            };
            let stored = context
                .store_at(store)
                .get(row)
                .map(std::borrow::Cow::into_owned);
            let spec = &context.store_specs[store];
            let (key, value) = to_changelog_record(spec, row, stored.as_deref());
            context.write_changelog(
                spec.changelog,
                &key,
                value,
                change.changelog_timestamp(),
                Headers::NONE,
            );
            change.emit(context)?;
        }
    }
    Ok(())
}

impl<K: Key, V: Datum> ChangeForwarder<K, V> {
    /// Emits a change to a stored row. If the task has a record cache, the change is held back until the next commit.
    /// `changelog_timestamp` is the timestamp for the row's changelog record.
    pub(crate) fn emit(
        self: &Arc<Self>,
        context: &mut TaskContext<'_>,
        store: usize,
        row: impl FnOnce() -> Vec<u8>,
        changelog_timestamp: Timestamp,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        let Some(cache) = &mut context.cache else {
            return self.forward(context, change);
        };
        cache.sequence += 1;
        let waiting = cache
            .stores
            .get_mut(&store)
            .and_then(|store| store.find(&row()));
        let waiting = waiting.expect("a row is cached before it changes");
        waiting.sequence = cache.sequence;
        let Change {
            key,
            new,
            old,
            timestamp,
            headers,
            ..
        } = change;
        let origin = context.origin;
        let previous = waiting
            .change
            .as_deref_mut()
            .map(|before| before as &mut dyn Any);
        if let Some(cached) =
            previous.and_then(|before| before.downcast_mut::<CachedChange<K, V>>())
        {
            // Reuse the allocations, because a frequent key changes many times between flushes.
            match (&mut cached.new, new) {
                (Some(value), Some(new)) => value.clone_from(new),
                (value, new) => *value = new.cloned(),
            }
            cached.key.clone_from(key);
            cached.headers.clone_from(headers);
            cached.next.clone_from(self);
            (cached.timestamp, cached.changelog_timestamp, cached.origin) =
                (timestamp, changelog_timestamp, origin);
            return Ok(());
        }
        // This is the first change to this key since the last flush. If the key did not exist before, report no old
        // value. Any old value in `change` is then just the aggregation's initial value, which downstream operators
        // have never seen.
        let old = old.filter(|_| waiting.existed_before).cloned();
        let (key, new, headers, next) = (key.clone(), new.cloned(), headers.clone(), self.clone());
        waiting.change = Some(Box::new(CachedChange {
            key,
            new,
            old,
            timestamp,
            changelog_timestamp,
            headers,
            origin,
            next,
        }));
        Ok(())
    }
}

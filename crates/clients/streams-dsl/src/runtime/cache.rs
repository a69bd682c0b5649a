//! Record cache: a task with a cache emits each changed row once per commit, no matter how often it changed.
//!
//! This reduces both the changes sent downstream and the records in the changelog.

use crate::datum::{Datum, Key};
use crate::record::{Change, Headers};
use crate::row_map::RowMap;
use crate::runtime::changelog_format::to_changelog_record;
use crate::runtime::context::{ChangeForwarder, ProcessResult, RecordOrigin, TaskContext};
use std::any::Any;
use std::borrow::Cow;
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

impl PendingChange {
    /// Returns the change that has been cached for the row since the last flush, if it has these types.
    fn cached_mut<K: Key, V: Datum>(&mut self) -> Option<&mut CachedChange<K, V>> {
        let change: &mut dyn Any = self.change.as_deref_mut()?;
        change.downcast_mut()
    }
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

impl<K: Key, V: Datum> CachedChange<K, V> {
    /// Takes over a later change to the same row, but keeps the old value.
    fn replace_with(&mut self, change: Change<'_, K, V>) {
        // Reuse the allocations, because a frequent key changes many times between flushes.
        match (&mut self.new, change.new) {
            (Some(value), Some(new)) => value.clone_from(new),
            (value, new) => *value = new.cloned(),
        }
        self.key.clone_from(change.key);
        self.headers.clone_from(change.headers);
        self.timestamp = change.timestamp;
    }
}

impl<K: Key, V: Datum> TypeErasedCachedChange for CachedChange<K, V> {
    fn emit(&self, context: &mut TaskContext<'_>) -> ProcessResult {
        context.origin = self.origin;

        let change = Change {
            key: &self.key,
            new: self.new.as_ref(),
            old: self.old.as_ref(),
            is_latest: true,
            timestamp: self.timestamp,
            headers: &self.headers,
        };
        self.next.forward(context, change)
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
    while let Some(cache) = &mut context.cache
        && let Some((store, store_cache)) = cache.stores.pop_first()
    {
        let rows = store_cache.indexes.iter().map(|(row, _)| row);
        let mut changes: Vec<_> = rows.zip(store_cache.pending).collect();
        changes.sort_by_key(|(_, pending)| pending.sequence);

        for (row, pending) in changes {
            flush_change(context, store, row, pending)?;
        }
    }

    Ok(())
}

/// Writes a cached row to the changelog, and emits its change.
fn flush_change(
    context: &mut TaskContext<'_>,
    store: usize,
    row: &[u8],
    pending: PendingChange,
) -> ProcessResult {
    let Some(change) = pending.change else {
        return Ok(());
    };
    // Skip a row that was created and deleted again, since nothing downstream has seen it.
    if !pending.existed_before && change.is_deletion() {
        return Ok(());
    }

    let stored = context.store_at(store).get(row).map(Cow::into_owned);
    let spec = &context.store_specs[store];
    let (key, value) = to_changelog_record(spec, row, stored.as_deref());
    context.write_changelog(
        spec.changelog,
        &key,
        value,
        change.changelog_timestamp(),
        Headers::NONE,
    );

    change.emit(context)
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

        let pending = cache
            .stores
            .get_mut(&store)
            .and_then(|store| store.find(&row()))
            .expect("a row is cached before it changes");
        cache.sequence += 1;
        pending.sequence = cache.sequence;

        if let Some(cached) = pending.cached_mut::<K, V>() {
            cached.replace_with(change);
            cached.next.clone_from(self);
            cached.changelog_timestamp = changelog_timestamp;
            cached.origin = context.origin;
            return Ok(());
        }

        // This is the first change to this key since the last flush. If the key did not exist before, report no old
        // value. Any old value in `change` is then just the aggregation's initial value, which downstream operators
        // have never seen.
        let old = if pending.existed_before {
            change.old.cloned()
        } else {
            None
        };
        pending.change = Some(Box::new(CachedChange {
            key: change.key.clone(),
            new: change.new.cloned(),
            old,
            timestamp: change.timestamp,
            changelog_timestamp,
            headers: change.headers.clone(),
            origin: context.origin,
            next: self.clone(),
        }));

        Ok(())
    }
}

//! A table built from events: each event replaces the row for its key.

use crate::datum::{Datum, Key, Value};
use crate::operators::ktable::UpstreamTable;
use crate::record::{Change, Record};
use crate::runtime::context::{
    ChangeForwarder, ProcessResult, RecordOperator, TaskContext, TypeErasedOperator,
};
use crate::runtime::graph::NodeWriter;
use crate::runtime::state::{KeyValueState, TableView, VersionedState};
use std::cell::Cell;
use std::sync::Arc;

/// The store of a source table.
pub(crate) enum SourceTableStore<K, V> {
    Rows(KeyValueState<K, V>),
    Versions(VersionedState<K, V>),
}

impl<K, V> Clone for SourceTableStore<K, V> {
    fn clone(&self) -> Self {
        match self {
            SourceTableStore::Rows(rows) => SourceTableStore::Rows(rows.clone()),
            SourceTableStore::Versions(rows) => SourceTableStore::Versions(rows.clone()),
        }
    }
}

/// The build-time representation of a table that is read from a topic or stream. The table gets a state store only if a
/// downstream operator needs to look up its rows.
pub(crate) struct SourceTable<K, V> {
    table_store: SourceTableStore<K, V>,
    is_stored: Cell<bool>,
    sends_old_values: Cell<bool>,
}

impl<K: Key, V: Datum> SourceTable<K, V> {
    pub(crate) fn new(table_store: SourceTableStore<K, V>, is_stored: bool) -> SourceTable<K, V> {
        SourceTable {
            table_store,
            is_stored: Cell::new(is_stored),
            sends_old_values: Cell::new(false),
        }
    }

    pub(crate) fn is_versioned(&self) -> bool {
        matches!(self.table_store, SourceTableStore::Versions(_))
    }

    fn store_index(&self) -> usize {
        match &self.table_store {
            SourceTableStore::Rows(rows) => rows.store,
            SourceTableStore::Versions(rows) => rows.store_index(),
        }
    }

    /// Adds the processor node that converts incoming events into table rows. `E` is the events' value type.
    pub(crate) fn write_node<E: Value<NonNull = V>>(
        &self,
        writer: &mut NodeWriter<'_>,
        name: &str,
        parents: &[String],
    ) {
        let (table_store, stores) = if self.is_stored.get() {
            (Some(self.table_store.clone()), vec![self.store_index()])
        } else {
            (None, Vec::new())
        };
        let sends_old_values = self.sends_old_values.get();

        writer.add_processor(name, parents, &stores, move |next| {
            TypeErasedOperator::from_record_operator::<K, E>(TableSourceOperator {
                table_store: table_store.clone(),
                sends_old_values,
                next: Arc::new(ChangeForwarder::new(next)),
            })
        });
    }
}

impl<K: Key, V: Datum> UpstreamTable<K, V> for SourceTable<K, V> {
    fn enable_old_values(&self, force: bool) -> bool {
        if !force && !self.is_stored.get() {
            return false;
        }

        self.is_stored.set(true);
        self.sends_old_values.set(true);
        true
    }

    fn view(&self) -> Arc<dyn TableView<K, V>> {
        self.is_stored.set(true);
        match &self.table_store {
            SourceTableStore::Rows(rows) => Arc::new(rows.clone()),
            SourceTableStore::Versions(rows) => Arc::new(rows.clone()),
        }
    }

    fn store_indexes(&self) -> Vec<usize> {
        vec![self.store_index()]
    }
}

struct TableSourceOperator<K, V> {
    table_store: Option<SourceTableStore<K, V>>,
    sends_old_values: bool,
    next: Arc<ChangeForwarder<K, V>>,
}

impl<K: Key, V: Datum, E: Value<NonNull = V>> RecordOperator<K, E> for TableSourceOperator<K, V> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, E>,
    ) -> ProcessResult {
        let Some(key) = record.key else {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        };

        let change = Change {
            key,
            new: record.value.as_non_null(),
            old: None,
            is_latest: true,
            timestamp: record.timestamp,
            headers: record.headers,
        };
        match &self.table_store {
            None => self.next.forward(context, change),
            Some(SourceTableStore::Rows(rows)) => self.update_row(context, rows, change),
            Some(SourceTableStore::Versions(versions)) => {
                self.add_version(context, versions, change)
            }
        }
    }
}

impl<K: Key, V: Datum> TableSourceOperator<K, V> {
    /// Applies a change to a store without versions, and emits it with the old value if that is needed.
    fn update_row(
        &self,
        context: &mut TaskContext<'_>,
        rows: &KeyValueState<K, V>,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        let row = rows.encode_key(change.key);
        let old = if self.sends_old_values {
            rows.read_row(context, &row)?
        } else {
            None
        };

        // This store is not versioned, so an out-of-order update overwrites a row that has a newer timestamp, as in
        // Kafka Streams.
        rows.put_cached(context, &row, change.new, change.timestamp);

        let change = Change {
            old: old.as_ref().map(|(value, _)| value),
            ..change
        };
        self.next
            .emit(context, rows.store, || row, change.timestamp, change)
    }

    /// Applies a change to a versioned store and forwards it. Drops a change that is older than the store's history.
    fn add_version(
        &self,
        context: &mut TaskContext<'_>,
        versions: &VersionedState<K, V>,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        let old = if self.sends_old_values {
            versions.get(context, change.key)?
        } else {
            None
        };

        let Some(is_latest) = versions.put(context, change.key, change.new, change.timestamp)
        else {
            context.drop_record();
            context.report_skip(crate::SkipReason::Late);
            return Ok(());
        };

        let change = Change {
            old: old.as_ref().map(|(value, _)| value),
            is_latest,
            ..change
        };
        self.next.forward(context, change)
    }
}

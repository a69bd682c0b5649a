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
        let (table_store, sends_old_values) = (
            self.is_stored.get().then(|| self.table_store.clone()),
            self.sends_old_values.get(),
        );
        let stores: Vec<usize> = self
            .is_stored
            .get()
            .then(|| self.store_index())
            .into_iter()
            .collect();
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
        let can = force || self.is_stored.get();
        if can {
            self.is_stored.set(true);
            self.sends_old_values.set(true);
        }
        can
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
        let Record {
            value,
            timestamp,
            headers,
            ..
        } = record;
        let (Some(key), new) = (record.key, value.as_non_null()) else {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        };
        let (old, is_latest) = match &self.table_store {
            None => (None, true),
            Some(SourceTableStore::Rows(rows)) => {
                let row = rows.encode_key(key);
                let old = if self.sends_old_values {
                    rows.read_row(context, &row)?
                } else {
                    None
                };
                // This store is not versioned, so an out-of-order update overwrites a row that has a newer timestamp,
                // as in Kafka Streams.
                rows.put_cached(context, &row, new, timestamp);
                let old = old.as_ref().map(|(old, _)| old);
                let change = Change {
                    key,
                    new,
                    old,
                    is_latest: true,
                    timestamp,
                    headers,
                };
                return self
                    .next
                    .emit(context, rows.store, || row, timestamp, change);
            }
            Some(SourceTableStore::Versions(versions)) => {
                let old = if self.sends_old_values {
                    versions.get(context, key)?
                } else {
                    None
                };
                let Some(is_latest) = versions.put(context, key, new, timestamp) else {
                    context.drop_record();
                    context.report_skip(crate::SkipReason::Late);
                    return Ok(());
                };
                (old, is_latest)
            }
        };
        let old = old.as_ref().map(|(old, _)| old);
        self.next.forward(
            context,
            Change {
                key,
                new,
                old,
                is_latest,
                timestamp,
                headers,
            },
        )
    }
}

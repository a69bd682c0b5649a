//! A table built from events: each event replaces the row for its key.

use crate::datum::{Datum, Key, Value};
use crate::operators::ktable::Upstream;
use crate::record::{Change, Record};
use crate::runtime::context::{AnyOperator, ChangeForwarder, Context, OnRecord, ProcessResult};
use crate::runtime::graph::Writer;
use crate::runtime::state::{KeyValueState, VersionedState, View};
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

/// A source table at build time. It is materialized only if a downstream operator reads it.
pub(crate) struct SourceTable<K, V> {
    keeps: SourceTableStore<K, V>,
    is_stored: Cell<bool>,
    tells_old: Cell<bool>,
}

impl<K: Key, V: Datum> SourceTable<K, V> {
    pub(crate) fn new(keeps: SourceTableStore<K, V>, is_stored: bool) -> SourceTable<K, V> {
        SourceTable { keeps, is_stored: Cell::new(is_stored), tells_old: Cell::new(false) }
    }

    pub(crate) fn is_versioned(&self) -> bool {
        matches!(self.keeps, SourceTableStore::Versions(_))
    }

    fn store(&self) -> usize {
        match &self.keeps {
            SourceTableStore::Rows(rows) => rows.store,
            SourceTableStore::Versions(rows) => rows.store(),
        }
    }

    /// Writes the node that processes events of type `E`.
    pub(crate) fn write<E: Value<Some = V>>(&self, writer: &mut Writer<'_>, name: &str, parents: &[String]) {
        let (keeps, tells_old) = (self.is_stored.get().then(|| self.keeps.clone()), self.tells_old.get());
        let stores: Vec<usize> = self.is_stored.get().then(|| self.store()).into_iter().collect();
        writer.processor(name, parents, &stores, move |next| {
            AnyOperator::on_record::<K, E>(Keeper {
                keeps: keeps.clone(),
                tells_old,
                next: Arc::new(ChangeForwarder::new(next)),
            })
        });
    }
}

impl<K: Key, V: Datum> Upstream<K, V> for SourceTable<K, V> {
    fn want_old(&self, force: bool) -> bool {
        let can = force || self.is_stored.get();
        if can {
            self.is_stored.set(true);
            self.tells_old.set(true);
        }
        can
    }

    fn view(&self) -> Arc<dyn View<K, V>> {
        self.is_stored.set(true);
        match &self.keeps {
            SourceTableStore::Rows(rows) => Arc::new(rows.clone()),
            SourceTableStore::Versions(rows) => Arc::new(rows.clone()),
        }
    }

    fn stores(&self) -> Vec<usize> {
        vec![self.store()]
    }
}

struct Keeper<K, V> {
    keeps: Option<SourceTableStore<K, V>>,
    tells_old: bool,
    next: Arc<ChangeForwarder<K, V>>,
}

impl<K: Key, V: Datum, E: Value<Some = V>> OnRecord<K, E> for Keeper<K, V> {
    fn take(&mut self, context: &mut Context<'_>, record: Record<'_, K, E>) -> ProcessResult {
        let Record { value, timestamp, headers, .. } = record;
        let (Some(key), new) = (record.key, value.some()) else {
            context.drop_record();
            return Ok(());
        };
        let (old, latest) = match &self.keeps {
            None => (None, true),
            Some(SourceTableStore::Rows(rows)) => {
                let row = rows.key(key);
                let old = if self.tells_old { rows.row(context, &row)? } else { None };
                // An out-of-order update replaces a newer row, as in Kafka Streams.
                rows.set(context, &row, new, timestamp);
                let old = old.as_ref().map(|(old, _)| old);
                let change = Change { key, new, old, latest: true, timestamp, headers };
                return self.next.tell(context, rows.store, || row, timestamp, change);
            }
            Some(SourceTableStore::Versions(versions)) => {
                let old = if self.tells_old { versions.get(context, key)? } else { None };
                let Some(latest) = versions.put(context, key, new, timestamp) else {
                    context.drop_record();
                    return Ok(());
                };
                (old, latest)
            }
        };
        let old = old.as_ref().map(|(old, _)| old);
        self.next.forward(context, Change { key, new, old, latest, timestamp, headers })
    }
}

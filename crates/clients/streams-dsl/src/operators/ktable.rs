//! Tables: rows by key, where each update replaces the previous row. Table joins are in separate modules.

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::error::TaskError;
use crate::operators::grouped::KGroupedTable;
use crate::operators::kstream::KStream;
use crate::record::{Change, Record};
use crate::runtime::context::{
    ChangeForwarder, ProcessResult, RecordForwarder, TaskContext, TypeErasedOperator,
    change_operator,
};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
use crate::runtime::state::{KeyValueState, TableView};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use types::Timestamp;

/// The interface through which an operator configures and reads its input table while the topology is being built.
pub(crate) trait UpstreamTable<K, V> {
    /// Asks the table to include the old value in each change that it emits. This may require materializing the table
    /// in a state store, which happens only if `force` is true. Returns `false` if old values could not be enabled.
    fn enable_old_values(&self, force: bool) -> bool;

    /// Makes the table include the old value in each change that it emits, even if that takes a state store.
    fn require_old_values(&self) {
        let force = true;
        self.enable_old_values(force);
    }

    /// Returns a view of the rows for a join, materializing the table if necessary.
    fn view(&self) -> Arc<dyn TableView<K, V>>;

    /// Returns the stores that [`UpstreamTable::view`] reads.
    fn store_indexes(&self) -> Vec<usize>;

    /// Materializes the table in a store with this name. Returns `false` if this kind of table does not support that.
    fn materialize_as(
        &self,
        _graph: &mut OperatorGraph,
        _name: &str,
        _keys: &SharedKeyCodec<K>,
    ) -> bool {
        false
    }
}

/// A table. Keys and values are never null: a null value is a deletion.
///
/// Each method adds an operator and returns the resulting table. The original table remains usable.
///
/// # Examples
///
/// Count users by city. When a user moves, both counts are updated:
///
/// ```
/// use thalweg_streams_dsl::{TestDriver, Topology};
///
/// let topology = Topology::build("census", |builder| {
///     let cities = builder.table::<String, String>("cities");
///     cities.group_by(|user, city| (city.clone(), user.clone())).count("counts").to_stream().to("residents");
/// })?;
/// let mut driver = TestDriver::new(&topology);
/// driver.pipe_input::<String, String>("cities", "alice", "Oslo", 0);
/// driver.pipe_input::<String, String>("cities", "alice", "Rome", 1);
/// assert_eq!(
///     driver.read::<String, i64>("residents"),
///     [("Oslo".to_owned(), 1), ("Oslo".to_owned(), 0), ("Rome".to_owned(), 1)]
/// );
/// # Ok::<(), thalweg_streams_dsl::Invalid>(())
/// ```
pub struct KTable<K, V> {
    pub(crate) graph: Rc<RefCell<OperatorGraph>>,
    pub(crate) operator_index: usize,
    pub(crate) name: String,
    /// The upstream source nodes, whose topics must be co-partitioned for a join.
    pub(crate) source_node_names: BTreeSet<String>,
    pub(crate) keys: SharedKeyCodec<K>,
    pub(crate) table: Rc<dyn UpstreamTable<K, V>>,
    /// The name of the next operator, if one was given.
    pub(crate) explicit_name: Option<String>,
}

impl<K, V> Clone for KTable<K, V> {
    fn clone(&self) -> Self {
        KTable {
            graph: self.graph.clone(),
            operator_index: self.operator_index,
            name: self.name.clone(),
            source_node_names: self.source_node_names.clone(),
            keys: self.keys.clone(),
            table: self.table.clone(),
            explicit_name: self.explicit_name.clone(),
        }
    }
}

/// A table that is fully replicated to every application instance.
pub struct GlobalKTable<K, V> {
    pub(crate) view: Arc<dyn TableView<K, V>>,
}

impl<K, V> Clone for GlobalKTable<K, V> {
    fn clone(&self) -> Self {
        GlobalKTable {
            view: self.view.clone(),
        }
    }
}

impl<K: Key, V: Datum> KTable<K, V> {
    pub(crate) fn new(
        graph: &Rc<RefCell<OperatorGraph>>,
        operator_index: usize,
        name: String,
        source_node_names: BTreeSet<String>,
        keys: SharedKeyCodec<K>,
        table: Rc<dyn UpstreamTable<K, V>>,
    ) -> KTable<K, V> {
        KTable {
            graph: graph.clone(),
            operator_index,
            name,
            source_node_names,
            keys,
            table,
            explicit_name: None,
        }
    }

    /// Sets the name of the next operator added to this table. The name is also used as the prefix of that operator's
    /// internal topics and nodes.
    #[must_use]
    pub fn named(&self, name: &str) -> KTable<K, V> {
        KTable {
            explicit_name: Some(name.to_owned()),
            ..self.clone()
        }
    }

    /// Materializes the table in a store with this name. Applies to the results of `filter`, `map_values` and `join`;
    /// other tables take their store name when they are created.
    #[must_use]
    pub fn materialized(self, store: &str) -> KTable<K, V> {
        let mut graph = self.graph.borrow_mut();
        if self.table.materialize_as(&mut graph, store, &self.keys) {
            graph.operators[self.operator_index].properties.is_versioned = Some(false);
        } else {
            graph.set_invalid(format!(
                "table {} already has a state store; name the store where the table is created",
                self.name
            ));
        }
        drop(graph);
        self
    }

    /// Keeps the rows for which `test` returns `true`.
    #[must_use]
    pub fn filter(&self, test: impl Fn(&K, &V) -> bool + Send + Sync + 'static) -> KTable<K, V> {
        let test = Arc::new(test);
        let view_test = test.clone();
        let map_row =
            Arc::new(move |key: &K, value: V| Ok(view_test(key, &value).then_some(value)));
        // Old values only let the filter drop redundant tombstones, which is not worth forcing a store.
        let force = false;
        let sends_old_values = self.table.enable_old_values(force);
        let derived = DerivedTable::new(&self.table, map_row, sends_old_values);

        self.add_derived_table(
            "KTABLE-FILTER-",
            derived,
            move |store, next, is_versioned| {
                let test = test.clone();
                change_operator(move |context, change: Change<'_, K, V>| {
                    filter_change(context, change, &*test, &store, is_versioned, &next)
                })
            },
        )
    }

    /// Keeps the rows for which `test` returns `false`.
    #[must_use]
    pub fn filter_not(
        &self,
        test: impl Fn(&K, &V) -> bool + Send + Sync + 'static,
    ) -> KTable<K, V> {
        self.filter(move |key, value| !test(key, value))
    }

    /// Maps each value, keeping the key. Returning `None` omits the row.
    #[must_use]
    pub fn map_values<R: Value>(
        &self,
        map: impl Fn(&K, &V) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::NonNull> {
        self.try_map_values(move |key, value| Ok(map(key, value)))
    }

    /// Like [`KTable::map_values`], but an error of `map` stops the task.
    #[must_use]
    pub fn try_map_values<R: Value>(
        &self,
        map: impl Fn(&K, &V) -> Result<R, TaskError> + Send + Sync + 'static,
    ) -> KTable<K, R::NonNull> {
        let map = Arc::new(map);
        let view_map = map.clone();
        let map_row =
            Arc::new(move |key: &K, value: V| view_map(key, &value).map(Value::into_non_null));
        let sends_old_values = false;
        let derived = DerivedTable::new(&self.table, map_row, sends_old_values);

        self.add_derived_table("KTABLE-MAPVALUES-", derived, move |store, next, _| {
            let map = map.clone();
            change_operator(move |context, change: Change<'_, K, V>| {
                let map_value = |row: Option<&V>| match row {
                    Some(row) => map(change.key, row).map(Value::into_non_null),
                    None => Ok(None),
                };
                let new = map_value(change.new)?;
                let old = match store.old_value(context, change.key)? {
                    Some(stored) => stored,
                    None if store.sends_old_values => map_value(change.old)?,
                    None => None,
                };

                let mapped = change.with_values(new.as_ref(), old.as_ref());
                store.store_and_forward(context, mapped, &next)
            })
        })
    }

    /// Adds an operator that derives each row from this table's row with the same key. `factory` receives the derived
    /// table's store, its downstream operators, and whether this table is versioned.
    fn add_derived_table<R: Datum>(
        &self,
        prefix: &str,
        derived: DerivedTable<K, V, R>,
        factory: impl Fn(
            OptionalTableStore<K, R>,
            Arc<ChangeForwarder<K, R>>,
            bool,
        ) -> TypeErasedOperator
        + Send
        + Sync
        + 'static,
    ) -> KTable<K, R> {
        let mut graph = self.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), prefix);
        let derived = Rc::new(derived);

        let operator = graph.add_operator(
            &[self.operator_index],
            &name,
            OperatorProperties::default(),
            {
                let name = name.clone();
                let derived = derived.clone();
                move |writer| {
                    let parents = writer.parent_names();
                    let is_versioned = writer.is_versioned(&parents[0]);
                    let store = OptionalTableStore {
                        rows: derived.rows.take(),
                        sends_old_values: derived.sends_old_values.get(),
                    };

                    writer.add_processor(&name, &parents, &store.store_indexes(), move |next| {
                        let next = Arc::new(ChangeForwarder::new(next));
                        factory(store.clone(), next, is_versioned)
                    });
                }
            },
        );

        KTable::new(
            &self.graph,
            operator,
            name,
            self.source_node_names.clone(),
            self.keys.clone(),
            derived,
        )
    }

    /// Converts the table's changes to a stream. A deletion becomes a null value.
    #[must_use]
    pub fn to_stream(&self) -> KStream<K, Option<V>> {
        let mut graph = self.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), "KTABLE-TOSTREAM-");
        let parents = [self.operator_index];
        let operator = graph.add_stateless_processor(&parents, &name, to_stream_operator::<K, V>);

        KStream::new(
            &self.graph,
            operator,
            name,
            self.source_node_names.clone(),
            self.keys.clone(),
            false,
        )
    }

    /// Regroups the rows for aggregation. `select` returns the new key and value; a null key omits the row.
    #[must_use]
    pub fn group_by<R: Value, V2: Datum>(
        &self,
        select: impl Fn(&K, &V) -> (R, V2) + Send + Sync + 'static,
    ) -> KGroupedTable<R::NonNull, V2> {
        KGroupedTable::new(self, select)
    }
}

fn to_stream_operator<K: 'static, V: Datum>(next: &[usize]) -> TypeErasedOperator {
    let next = RecordForwarder::<K, Option<V>>::new(next);

    change_operator(move |context, change: Change<'_, K, V>| {
        let record = Record {
            key: Some(change.key),
            value: &change.new.cloned(),
            timestamp: change.timestamp,
            headers: change.headers,
        };
        next.forward(context, record)
    })
}

/// A function that derives a row from a row of another table.
type RowMapper<K, V, R> = Arc<dyn Fn(&K, V) -> Result<Option<R>, TaskError> + Send + Sync>;

struct DerivedTable<K, V, R> {
    upstream: Rc<dyn UpstreamTable<K, V>>,
    map: RowMapper<K, V, R>,
    rows: RefCell<Option<KeyValueState<K, R>>>,
    /// The index of the table's store. It is kept separately because `rows` is moved out when the topology is built,
    /// and the index is still needed afterwards.
    store: Cell<Option<usize>>,
    sends_old_values: Cell<bool>,
}

impl<K, V, R> DerivedTable<K, V, R> {
    fn new(
        upstream: &Rc<dyn UpstreamTable<K, V>>,
        map: RowMapper<K, V, R>,
        sends_old_values: bool,
    ) -> DerivedTable<K, V, R> {
        DerivedTable {
            upstream: upstream.clone(),
            map,
            rows: RefCell::default(),
            store: Cell::default(),
            sends_old_values: Cell::new(sends_old_values),
        }
    }
}

impl<K: Send + Sync + 'static, V: Datum, R: Datum> UpstreamTable<K, R> for DerivedTable<K, V, R> {
    fn enable_old_values(&self, force: bool) -> bool {
        let has_old_values = match self.store.get() {
            Some(_) => true,
            None => self.upstream.enable_old_values(force),
        };
        if has_old_values {
            self.sends_old_values.set(true);
        }

        self.sends_old_values.get()
    }

    fn view(&self) -> Arc<dyn TableView<K, R>> {
        match &*self.rows.borrow() {
            Some(rows) => Arc::new(rows.clone()),
            None => Arc::new(DerivedView {
                upstream: self.upstream.view(),
                map: self.map.clone(),
            }),
        }
    }

    fn store_indexes(&self) -> Vec<usize> {
        match self.store.get() {
            Some(store) => vec![store],
            None => self.upstream.store_indexes(),
        }
    }

    fn materialize_as(
        &self,
        graph: &mut OperatorGraph,
        name: &str,
        keys: &SharedKeyCodec<K>,
    ) -> bool {
        let rows = KeyValueState::new(graph, name, keys.clone());
        self.store.set(Some(rows.store));
        self.rows.replace(Some(rows));
        true
    }
}

struct DerivedView<K, V, R> {
    upstream: Arc<dyn TableView<K, V>>,
    map: RowMapper<K, V, R>,
}

impl<K, V, R> DerivedView<K, V, R> {
    /// Maps the value of an upstream row, keeping its timestamp.
    fn derive_row(
        &self,
        key: &K,
        row: Option<(V, Timestamp)>,
    ) -> Result<Option<(R, Timestamp)>, TaskError> {
        let Some((value, timestamp)) = row else {
            return Ok(None);
        };

        let derived = (self.map)(key, value)?;
        Ok(derived.map(|derived| (derived, timestamp)))
    }
}

impl<K: Send + Sync, V, R> TableView<K, R> for DerivedView<K, V, R> {
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(R, Timestamp)>, TaskError> {
        let row = self.upstream.get(context, key)?;
        self.derive_row(key, row)
    }

    fn get_as_of(
        &self,
        context: &TaskContext<'_>,
        key: &K,
        at: Timestamp,
    ) -> Result<Option<(R, Timestamp)>, TaskError> {
        let row = self.upstream.get_as_of(context, key, at)?;
        self.derive_row(key, row)
    }
}

/// The state store of a table that may or may not be materialized.
pub(crate) struct OptionalTableStore<K, V> {
    pub(crate) rows: Option<KeyValueState<K, V>>,
    pub(crate) sends_old_values: bool,
}

impl<K, V> Clone for OptionalTableStore<K, V> {
    fn clone(&self) -> Self {
        OptionalTableStore {
            rows: self.rows.clone(),
            sends_old_values: self.sends_old_values,
        }
    }
}

impl<K: Key, V: Datum> OptionalTableStore<K, V> {
    /// Returns the index of the store, or no index if the table is not materialized.
    pub(crate) fn store_indexes(&self) -> Vec<usize> {
        self.rows.iter().map(|rows| rows.store).collect()
    }

    /// Returns the value currently stored for `key`, or `Some(None)` if the key has none. Returns `None` if the table
    /// has no store or does not emit old values.
    fn old_value(
        &self,
        context: &TaskContext<'_>,
        key: &K,
    ) -> Result<Option<Option<V>>, TaskError> {
        match &self.rows {
            Some(rows) if self.sends_old_values => {
                let value = rows.get(context, key)?.map(|(value, _)| value);
                Ok(Some(value))
            }
            _ => Ok(None),
        }
    }

    /// Writes a row change to the table's store if the table is materialized, and then forwards the change downstream.
    pub(crate) fn store_and_forward(
        &self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, V>,
        next: &Arc<ChangeForwarder<K, V>>,
    ) -> ProcessResult {
        let Some(rows) = &self.rows else {
            return next.forward(context, change);
        };
        let row = rows.encode_key(change.key);
        rows.put_cached(context, &row, change.new, change.timestamp);
        next.emit(context, rows.store, || row, change.timestamp, change)
    }
}

/// Forwards a change with only those of its values that pass `test`. `is_versioned` describes the upstream table.
fn filter_change<K: Key, V: Datum>(
    context: &mut TaskContext<'_>,
    change: Change<'_, K, V>,
    test: &impl Fn(&K, &V) -> bool,
    store: &OptionalTableStore<K, V>,
    is_versioned: bool,
    next: &Arc<ChangeForwarder<K, V>>,
) -> ProcessResult {
    let passes = |row: &&V| test(change.key, row);
    let new = change.new.filter(passes);

    let stored = store.old_value(context, change.key)?;
    let old = match &stored {
        Some(stored) => stored.as_ref(),
        None if store.sends_old_values => change.old.filter(passes),
        None => None,
    };

    // If the old row did not pass the filter either, there is nothing to delete downstream. For a
    // versioned table the tombstone still matters, because it adds a version (KIP-914).
    let is_redundant_tombstone = store.sends_old_values && new.is_none() && old.is_none();
    if is_redundant_tombstone && !is_versioned {
        return Ok(());
    }

    store.store_and_forward(context, change.with_values(new, old), next)
}

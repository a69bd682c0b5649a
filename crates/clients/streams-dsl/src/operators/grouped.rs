//! Grouped streams and tables, and their non-windowed aggregations.

use crate::datum::{Datum, DeserializationError, Key, Value, default_key_codec};
use crate::error::TaskError;
use crate::operators::builder::Materialized;
use crate::operators::kstream::{KStream, RepartitionNodes};
use crate::operators::ktable::{KTable, UpstreamTable};
use crate::operators::windowed::index::WindowIndex;
use crate::output::RecordEnvelope;
use crate::record::{Change, Record};
use crate::runtime::context::{
    ChangeForwarder, ChangeOperator, ProcessResult, RecordOperator, TaskContext,
    TypeErasedOperator, change_operator,
};
use crate::runtime::graph::{NodeWriter, OperatorGraph, OperatorProperties};
use crate::runtime::source::{InputRecord, SourceOperator};
use crate::runtime::state::{KeyValueState, TableView};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;

/// A stream grouped by key, ready to be aggregated.
pub struct KGroupedStream<K, V> {
    pub(crate) stream: KStream<K, V>,
    /// The explicit name of the repartition topic, if any.
    topic: Option<String>,
    /// The operator that repartitions this stream, once it exists. Later aggregations reuse it if the repartition topic
    /// has an explicit name.
    repartition_node: Rc<Cell<Option<usize>>>,
    explicit_name: Option<String>,
}

impl<K, V> Clone for KGroupedStream<K, V> {
    fn clone(&self) -> Self {
        let KGroupedStream {
            stream,
            topic,
            repartition_node,
            explicit_name,
        } = self;
        KGroupedStream {
            stream: stream.clone(),
            topic: topic.clone(),
            repartition_node: repartition_node.clone(),
            explicit_name: explicit_name.clone(),
        }
    }
}

/// The functions of an aggregation.
pub(crate) struct AggregateFunctions<K, V, A> {
    /// Returns the initial value.
    pub(crate) start: Arc<dyn Fn() -> Option<A> + Send + Sync>,
    pub(crate) add: Aggregator<K, V, A>,
    /// The step that follows `add`. Only windowed aggregations can have one.
    pub(crate) index: Option<WindowIndex<V, A>>,
}

type Aggregator<K, V, A> = Arc<dyn Fn(&K, &V, Option<A>) -> Option<A> + Send + Sync>;

impl<K, V, A> Clone for AggregateFunctions<K, V, A> {
    fn clone(&self) -> Self {
        AggregateFunctions {
            start: self.start.clone(),
            add: self.add.clone(),
            index: self.index.clone(),
        }
    }
}

impl<K, V> AggregateFunctions<K, V, i64> {
    pub(crate) fn count() -> Self {
        AggregateFunctions {
            start: Arc::new(|| Some(0)),
            add: Arc::new(|_, _, count| count.map(|count| count + 1)),
            index: None,
        }
    }
}

impl<K, V: Value> AggregateFunctions<K, V, V::NonNull> {
    pub(crate) fn reduce(reduce: impl Fn(&V::NonNull, &V) -> V + Send + Sync + 'static) -> Self {
        let add = move |_: &K, value: &V, so_far: Option<V::NonNull>| match so_far {
            Some(so_far) => reduce(&so_far, value).into_non_null(),
            None => value.as_non_null().cloned(),
        };
        AggregateFunctions {
            start: Arc::new(|| None),
            add: Arc::new(add),
            index: None,
        }
    }
}

impl<K, V, A: Datum> AggregateFunctions<K, V, A> {
    pub(crate) fn aggregate<R: Value<NonNull = A>>(
        start: impl Fn() -> A + Send + Sync + 'static,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
    ) -> Self {
        let start = Arc::new(start);
        let first = start.clone();
        let add = move |key: &K, value: &V, so_far: Option<A>| {
            add(key, value, so_far.unwrap_or_else(|| first())).into_non_null()
        };
        AggregateFunctions {
            start: Arc::new(move || Some(start())),
            add: Arc::new(add),
            index: None,
        }
    }
}

impl<K: Key, V: Value> KGroupedStream<K, V> {
    pub(crate) fn new(stream: KStream<K, V>, topic: Option<String>) -> KGroupedStream<K, V> {
        KGroupedStream {
            stream,
            topic,
            repartition_node: Rc::default(),
            explicit_name: None,
        }
    }

    /// Sets the name of the next operator added to this grouped stream.
    #[must_use]
    pub fn named(&self, name: &str) -> KGroupedStream<K, V> {
        KGroupedStream {
            explicit_name: Some(name.to_owned()),
            ..self.clone()
        }
    }

    /// Counts the events of each key. Events with a null key or value are dropped.
    #[must_use]
    pub fn count(&self, store: impl Into<Materialized>) -> KTable<K, i64> {
        let name = store
            .into()
            .count_store_name(&mut self.stream.graph.borrow_mut(), "KSTREAM-AGGREGATE-");
        self.add_aggregation("KSTREAM-AGGREGATE-", &name, AggregateFunctions::count())
    }

    /// Combines the values of each key with `reduce`.
    #[must_use]
    pub fn reduce(
        &self,
        reduce: impl Fn(&V::NonNull, &V) -> V + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<K, V::NonNull> {
        let name = store
            .into()
            .name_or_generate(&mut self.stream.graph.borrow_mut(), "KSTREAM-REDUCE-");
        self.add_aggregation("KSTREAM-REDUCE-", &name, AggregateFunctions::reduce(reduce))
    }

    /// Aggregates the values of each key. `start` returns the initial value and `add` adds a value to the aggregate.
    /// Returning `None` from `add` deletes the row.
    #[must_use]
    pub fn aggregate<A: Datum, R: Value<NonNull = A>>(
        &self,
        start: impl Fn() -> A + Send + Sync + 'static,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<K, A> {
        let name = store
            .into()
            .name_or_generate(&mut self.stream.graph.borrow_mut(), "KSTREAM-AGGREGATE-");
        self.add_aggregation(
            "KSTREAM-AGGREGATE-",
            &name,
            AggregateFunctions::aggregate(start, add),
        )
    }

    fn add_aggregation<A: Datum>(
        &self,
        prefix: &str,
        store: &str,
        functions: AggregateFunctions<K, V, A>,
    ) -> KTable<K, A> {
        let mut graph = self.stream.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), prefix);
        let rows = KeyValueState::<K, A>::new(&mut graph, store, self.stream.keys.clone());
        let (above, sources) = self.repartition_if_needed(&mut graph, store);
        let table = Rc::new(AggregatedTable::new(Arc::new(rows.clone()), rows.store));
        let traits = OperatorProperties {
            is_versioned: Some(false),
            ..OperatorProperties::default()
        };
        let operator = graph.add_operator(&[above], &name, traits, {
            let (name, table) = (name.clone(), table.clone());
            move |writer| {
                let sends_old_values = table.sends_old_values.get();
                writer.add_processor(&name, &writer.parent_names(), &[rows.store], move |next| {
                    let (rows, functions, next) = (
                        rows.clone(),
                        functions.clone(),
                        Arc::new(ChangeForwarder::new(next)),
                    );
                    TypeErasedOperator::from_record_operator(StreamAggregate {
                        rows,
                        functions,
                        sends_old_values,
                        next,
                    })
                });
            }
        });
        KTable::new(
            &self.stream.graph,
            operator,
            name,
            sources,
            self.stream.keys.clone(),
            table,
        )
    }

    /// Repartitions the stream if its key was changed. Returns the operator that an aggregation should read from, and
    /// the names of that operator's source nodes.
    pub(crate) fn repartition_if_needed(
        &self,
        graph: &mut OperatorGraph,
        store: &str,
    ) -> (usize, BTreeSet<String>) {
        let stream = &self.stream;
        if !stream.repartition_required {
            return (stream.operator_index, stream.source_node_names.clone());
        }
        let prefix = self.topic.as_deref().unwrap_or(store);
        let names = RepartitionNodes::with_generated_names(graph, prefix);
        let operator = match self.repartition_node.get().filter(|_| self.topic.is_some()) {
            Some(operator) => {
                graph.add_parent(stream.operator_index, operator);
                operator
            }
            None => names.add_to_graph::<K, V>(graph, stream.operator_index, &stream.keys),
        };
        self.repartition_node.set(Some(operator));
        (
            operator,
            BTreeSet::from([graph.operators[operator].name.clone()]),
        )
    }

    pub(crate) fn explicit_name(&self) -> Option<&str> {
        self.explicit_name.as_deref()
    }
}

/// A table of aggregates, which always has a store.
pub(crate) struct AggregatedTable<K, A> {
    view: Arc<dyn TableView<K, A>>,
    store: usize,
    pub(crate) sends_old_values: Cell<bool>,
}

impl<K, A> AggregatedTable<K, A> {
    pub(crate) fn new(view: Arc<dyn TableView<K, A>>, store: usize) -> AggregatedTable<K, A> {
        AggregatedTable {
            view,
            store,
            sends_old_values: Cell::new(false),
        }
    }
}

impl<K, A> UpstreamTable<K, A> for AggregatedTable<K, A> {
    fn enable_old_values(&self, _force: bool) -> bool {
        self.sends_old_values.set(true);
        true
    }

    fn view(&self) -> Arc<dyn TableView<K, A>> {
        self.view.clone()
    }

    fn store_indexes(&self) -> Vec<usize> {
        vec![self.store]
    }
}

pub(crate) struct StreamAggregate<K, V, A> {
    pub(crate) rows: KeyValueState<K, A>,
    pub(crate) functions: AggregateFunctions<K, V, A>,
    pub(crate) sends_old_values: bool,
    pub(crate) next: Arc<ChangeForwarder<K, A>>,
}

impl<K: Key, V: Value, A: Datum> RecordOperator<K, V> for StreamAggregate<K, V, A> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        let Record {
            value,
            timestamp,
            headers,
            ..
        } = record;
        let (Some(key), Some(_)) = (record.key, value.as_non_null()) else {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        };
        let row = self.rows.encode_key(key);
        let (was, at) = self.rows.read_row(context, &row)?.unzip();
        // The aggregate's timestamp is the highest timestamp of its input records, regardless of their arrival order.
        let timestamp = at.map_or(timestamp, |at| at.max(timestamp));
        // If the key has no aggregate yet, report the initializer's value as the old value, as Kafka Streams does.
        let was = was.or_else(|| (self.functions.start)());
        let old = if self.sends_old_values {
            was.clone()
        } else {
            None
        };
        let new = (self.functions.add)(key, value, was);
        self.rows.put_cached(context, &row, new.as_ref(), timestamp);
        let change = Change {
            key,
            new: new.as_ref(),
            old: old.as_ref(),
            is_latest: true,
            timestamp,
            headers,
        };
        self.next
            .emit(context, self.rows.store, || row, timestamp, change)
    }
}

/// A table regrouped by a new key, ready to be aggregated.
pub struct KGroupedTable<K, V> {
    graph: Rc<RefCell<OperatorGraph>>,
    operator_index: usize,
    topic: Option<String>,
    explicit_name: Option<String>,
    repartition_node: Rc<Cell<Option<usize>>>,
    values: PhantomData<fn(K) -> V>,
}

impl<K: Datum, V: Datum> KGroupedTable<K, V> {
    pub(crate) fn new<K0: Key, V0: Datum, R: Value<NonNull = K>>(
        table: &KTable<K0, V0>,
        select: impl Fn(&K0, &V0) -> (R, V) + Send + Sync + 'static,
    ) -> KGroupedTable<K, V> {
        let select = Arc::new(select);
        let mut graph = table.graph.borrow_mut();
        let name = graph.name_or_generate(table.explicit_name.as_deref(), "KTABLE-SELECT-");
        let operator_index = graph.add_operator(
            &[table.operator_index],
            &name.clone(),
            OperatorProperties::default(),
            move |writer| {
                let parents = writer.parent_names();
                let only_latest = writer.is_versioned(&parents[0]);
                writer.add_processor(&name, &parents, &[], move |next| {
                    let (select, next) = (select.clone(), ChangeForwarder::<K, V>::new(next));
                    change_operator(move |context, change: Change<'_, K0, V0>| {
                        match only_latest && !change.is_latest {
                            true => Ok(()),
                            false => forward_regrouped_change(context, change, &*select, &next),
                        }
                    })
                });
            },
        );
        drop(graph);
        table.table.enable_old_values(true);
        let (graph, topic) = (table.graph.clone(), table.explicit_name.clone());
        KGroupedTable {
            graph,
            operator_index,
            topic,
            explicit_name: None,
            repartition_node: Rc::default(),
            values: PhantomData,
        }
    }

    /// Sets the name of the next operator added to this grouped table.
    #[must_use]
    pub fn named(&self, name: &str) -> KGroupedTable<K, V> {
        let (graph, topic, repartition_node) = (
            self.graph.clone(),
            self.topic.clone(),
            self.repartition_node.clone(),
        );
        let explicit_name = Some(name.to_owned());
        KGroupedTable {
            graph,
            operator_index: self.operator_index,
            topic,
            explicit_name,
            repartition_node,
            values: PhantomData,
        }
    }

    /// Counts the rows of each key.
    #[must_use]
    pub fn count(&self, store: impl Into<Materialized>) -> KTable<K, i64> {
        self.aggregate(
            || 0,
            |_, _, count| count + 1,
            |_, _, count| count - 1,
            store,
        )
    }

    /// Combines the values of each key with `add`. `remove` subtracts a value that was updated or deleted.
    #[must_use]
    pub fn reduce<R: Value<NonNull = V>, S: Value<NonNull = V>>(
        &self,
        add: impl Fn(&V, &V) -> R + Send + Sync + 'static,
        remove: impl Fn(&V, &V) -> S + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<K, V> {
        let add = move |_: &K, value: &V, so_far: Option<V>| match so_far {
            Some(so_far) => add(&so_far, value).into_non_null(),
            None => Some(value.clone()),
        };
        let remove =
            move |_: &K, value: &V, so_far: Option<V>| remove(&so_far?, value).into_non_null();
        self.add_aggregation(
            "KTABLE-REDUCE-",
            store.into(),
            Arc::new(add),
            Arc::new(remove),
        )
    }

    /// Aggregates the values of each key. `remove` subtracts a value that was updated or deleted.
    #[must_use]
    pub fn aggregate<A: Datum, R: Value<NonNull = A>, S: Value<NonNull = A>>(
        &self,
        start: impl Fn() -> A + Send + Sync + 'static,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
        remove: impl Fn(&K, &V, A) -> S + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<K, A> {
        let remove = move |key: &K, value: &V, so_far: Option<A>| {
            remove(key, value, so_far?).into_non_null()
        };
        self.add_aggregation(
            "KTABLE-AGGREGATE-",
            store.into(),
            AggregateFunctions::aggregate(start, add).add,
            Arc::new(remove),
        )
    }

    fn add_aggregation<A: Datum>(
        &self,
        prefix: &str,
        store: Materialized,
        add: Aggregator<K, V, A>,
        remove: Aggregator<K, V, A>,
    ) -> KTable<K, A> {
        let mut graph = self.graph.borrow_mut();
        let store = store.name_or_generate(&mut graph, "KTABLE-AGGREGATE-");
        let explicit_name = self.explicit_name.as_deref();
        let sink = graph.name_with_suffix(explicit_name, "-sink", "KSTREAM-SINK-");
        let source = graph.name_with_suffix(explicit_name, "-source", "KSTREAM-SOURCE-");
        let name = graph.name_or_generate(explicit_name, prefix);
        let topic = format!("{}-repartition", self.topic.as_deref().unwrap_or(&store));
        let topic = graph.register_topic(&topic, true);
        let above = match self.repartition_node.get().filter(|_| self.topic.is_some()) {
            Some(operator) => {
                graph.add_parent(self.operator_index, operator);
                operator
            }
            None => {
                add_repartition_topic::<K, V>(&mut graph, self.operator_index, topic, sink, source)
            }
        };
        self.repartition_node.set(Some(above));
        let rows = KeyValueState::<K, A>::new(&mut graph, &store, default_key_codec::<K>());
        let table = Rc::new(AggregatedTable::new(Arc::new(rows.clone()), rows.store));
        let traits = OperatorProperties {
            is_versioned: Some(false),
            ..OperatorProperties::default()
        };
        let operator = graph.add_operator(&[above], &name, traits, {
            let (name, table) = (name.clone(), table.clone());
            move |writer| {
                let send_old_values = table.sends_old_values.get();
                writer.add_processor(&name, &writer.parent_names(), &[rows.store], move |next| {
                    let (rows, add, remove, next) = (
                        rows.clone(),
                        add.clone(),
                        remove.clone(),
                        Arc::new(ChangeForwarder::new(next)),
                    );
                    TypeErasedOperator::from_change_operator(TableAggregate {
                        rows,
                        add,
                        remove,
                        sends_old_values: send_old_values,
                        next,
                    })
                });
            }
        });
        let sources = BTreeSet::from([graph.operators[above].name.clone()]);
        KTable::new(
            &self.graph,
            operator,
            name,
            sources,
            default_key_codec::<K>(),
            table,
        )
    }
}

/// Forwards a change to a table row under the row's grouping key, for `KTable::group_by`. If the grouping key is the
/// same before and after, forwards a single change. Otherwise forwards a removal for the old grouping key, followed by
/// an addition for the new one.
fn forward_regrouped_change<K0: 'static, V0, K: Datum, V: Datum, R: Value<NonNull = K>>(
    context: &mut TaskContext<'_>,
    change: Change<'_, K0, V0>,
    select: &dyn Fn(&K0, &V0) -> (R, V),
    next: &ChangeForwarder<K, V>,
) -> ProcessResult {
    let selected = |row: Option<&V0>| {
        let (key, value) = select(change.key, row?);
        Some((key.into_non_null()?, value))
    };
    let (new, old) = (selected(change.new), selected(change.old));
    if change.new.is_some() && new.is_none() {
        context.report_skip(crate::SkipReason::NullKey);
    }
    let Change {
        is_latest,
        timestamp,
        headers,
        ..
    } = change;
    let mut forward = |key: &K, new, old| {
        next.forward(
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
    };
    match (&new, &old) {
        (Some((key, new)), Some((old_key, old))) if encode_datum(key) == encode_datum(old_key) => {
            forward(key, Some(new), Some(old))
        }
        (new, old) => {
            if let Some((key, old)) = old {
                forward(key, None, Some(old))?;
            }
            new.as_ref()
                .map_or(Ok(()), |(key, new)| forward(key, Some(new), None))
        }
    }
}

fn encode_datum(datum: &impl Datum) -> Vec<u8> {
    let mut bytes = Vec::new();
    datum.encode(&mut bytes);
    bytes
}

/// Adds the sink and source nodes that repartition a table's changes by their grouping key. Returns the index of the
/// new operator.
fn add_repartition_topic<K: Datum, V: Datum>(
    graph: &mut OperatorGraph,
    above: usize,
    topic: usize,
    sink: String,
    source: String,
) -> usize {
    graph.add_operator(
        &[above],
        &source.clone(),
        OperatorProperties::default(),
        move |writer: &mut NodeWriter<'_>| {
            writer.add_sink(&sink, &writer.parent_names(), topic, move |_| {
                change_operator(
                    move |context: &mut TaskContext<'_>,
                          change: Change<'_, K, V>|
                          -> ProcessResult {
                        let Change {
                            key,
                            new,
                            old,
                            timestamp,
                            headers,
                            ..
                        } = change;
                        let envelope = RecordEnvelope {
                            topic,
                            partition: None,
                            timestamp,
                            headers,
                        };
                        let key = |bytes: &mut Vec<u8>| key.encode(bytes);
                        context.output.push(
                            envelope,
                            Some(key),
                            Some(|bytes: &mut Vec<u8>| encode_change(new, old, bytes)),
                        );
                        Ok(())
                    },
                )
            });
            let factory = |next: &[usize]| {
                Box::new(ChangeSource::<K, V>(ChangeForwarder::new(next))) as Box<_>
            };
            writer.add_source(&source, topic, Box::new(factory));
        },
    )
}

/// Encodes a table change in the Kafka Streams format. A change with only one value is encoded as that value and a byte
/// that marks it as old or new. A change with both values is prefixed with the length of the new value.
fn encode_change<V: Datum>(new: Option<&V>, old: Option<&V>, bytes: &mut Vec<u8>) {
    match (new, old) {
        (Some(new), Some(old)) => {
            let new = encode_datum(new);
            // Kafka's varint: zigzag encoding, then 7 bits per byte.
            let mut length = new.len() << 1;
            while length >= 0x80 {
                bytes.push(length as u8 | 0x80);
                length >>= 7;
            }
            bytes.push(length as u8);
            bytes.extend_from_slice(&new);
            old.encode(bytes);
            bytes.push(2);
        }
        (Some(row), None) => {
            row.encode(bytes);
            bytes.push(1);
        }
        (None, old) => {
            if let Some(row) = old {
                row.encode(bytes);
            }
            bytes.push(0);
        }
    }
}

fn decode_change<V: Datum>(bytes: &[u8]) -> Result<(Option<V>, Option<V>), DeserializationError> {
    let unknown = || {
        DeserializationError(
            "corrupt table change in a repartition topic: expected a valid length and a final byte of 0, 1 or 2"
                .to_owned(),
        )
    };
    let (kind, rows) = bytes.split_last().ok_or_else(unknown)?;
    match kind {
        0 => Ok((None, Some(V::decode(rows)?))),
        1 => Ok((Some(V::decode(rows)?), None)),
        2 => {
            let end = rows
                .iter()
                .take(5)
                .position(|byte| byte & 0x80 == 0)
                .ok_or_else(unknown)?;
            let (length, rows) = rows.split_at(end + 1);
            let length = length
                .iter()
                .rev()
                .fold(0, |length, byte| length << 7 | usize::from(byte & 0x7f))
                >> 1;
            let (new, old) = rows.split_at_checked(length).ok_or_else(unknown)?;
            Ok((Some(V::decode(new)?), Some(V::decode(old)?)))
        }
        _ => Err(unknown()),
    }
}

struct ChangeSource<K, V>(ChangeForwarder<K, V>);

impl<K: Datum, V: Datum> SourceOperator for ChangeSource<K, V> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        incoming: InputRecord<'_>,
    ) -> ProcessResult {
        let InputRecord {
            timestamp, headers, ..
        } = incoming;
        let missing = || {
            TaskError::Record(DeserializationError(
                "corrupt table change in a repartition topic: the key or value is null".to_owned(),
            ))
        };
        let key = K::decode(incoming.key.ok_or_else(missing)?).map_err(TaskError::Record)?;
        let (new, old) =
            decode_change::<V>(incoming.value.ok_or_else(missing)?).map_err(TaskError::Record)?;
        let change = Change {
            key: &key,
            new: new.as_ref(),
            old: old.as_ref(),
            is_latest: true,
            timestamp,
            headers,
        };
        self.0.forward(context, change)
    }
}

struct TableAggregate<K, V, A> {
    rows: KeyValueState<K, A>,
    add: Aggregator<K, V, A>,
    remove: Aggregator<K, V, A>,
    sends_old_values: bool,
    next: Arc<ChangeForwarder<K, A>>,
}

impl<K: Datum, V: Datum, A: Datum> ChangeOperator<K, V> for TableAggregate<K, V, A> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        let Change { key, .. } = change;
        let row = self.rows.encode_key(key);
        let (was, at) = self.rows.read_row(context, &row)?.unzip();
        let old = if self.sends_old_values {
            was.clone()
        } else {
            None
        };
        let mut new = match change.old {
            Some(removed) => (self.remove)(key, removed, was),
            None => was,
        };
        if let Some(come) = change.new {
            new = (self.add)(key, come, new);
        }
        let timestamp = at.map_or(change.timestamp, |at| at.max(change.timestamp));
        self.rows.put_cached(context, &row, new.as_ref(), timestamp);
        let change = change
            .with_values(new.as_ref(), old.as_ref())
            .with_timestamp(timestamp);
        self.next
            .emit(context, self.rows.store, || row, timestamp, change)
    }
}

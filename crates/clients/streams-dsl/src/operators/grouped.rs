//! Grouped streams and tables, and their non-windowed aggregations.

use crate::datum::{Datum, DeserializationError, Key, Value, default_key_codec, encode_datum};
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
        let (parent, sources) = self.repartition_if_needed(&mut graph, store);

        let table = Rc::new(AggregatedTable::new(Arc::new(rows.clone()), rows.store));
        let operator = StreamAggregate::add_to_graph(
            &mut graph,
            parent,
            &name,
            rows,
            table.clone(),
            functions,
        );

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
        // A named repartition topic can exist only once, so later aggregations share it. An unnamed one takes its
        // name from the store, so each aggregation gets its own.
        let operator = match self.repartition_node.get() {
            Some(operator) if self.topic.is_some() => {
                graph.add_parent(stream.operator_index, operator);
                operator
            }
            _ => names.add_to_graph::<K, V>(graph, stream.operator_index, &stream.keys),
        };
        self.repartition_node.set(Some(operator));

        let sources = BTreeSet::from([graph.operators[operator].name.clone()]);
        (operator, sources)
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
    rows: KeyValueState<K, A>,
    functions: AggregateFunctions<K, V, A>,
    sends_old_values: bool,
    next: Arc<ChangeForwarder<K, A>>,
}

impl<K: Key, V: Value, A: Datum> StreamAggregate<K, V, A> {
    /// Adds an operator that aggregates the events of `parent` into `rows`, and returns its index.
    pub(crate) fn add_to_graph(
        graph: &mut OperatorGraph,
        parent: usize,
        name: &str,
        rows: KeyValueState<K, A>,
        table: Rc<AggregatedTable<K, A>>,
        functions: AggregateFunctions<K, V, A>,
    ) -> usize {
        let node_name = name.to_owned();
        let properties = OperatorProperties::unversioned();

        graph.add_operator(&[parent], name, properties, move |writer| {
            let parents = writer.parent_names();
            let sends_old_values = table.sends_old_values.get();

            writer.add_processor(&node_name, &parents, &[rows.store], move |next| {
                TypeErasedOperator::from_record_operator(StreamAggregate {
                    rows: rows.clone(),
                    functions: functions.clone(),
                    sends_old_values,
                    next: Arc::new(ChangeForwarder::new(next)),
                })
            });
        })
    }
}

impl<K: Key, V: Value, A: Datum> RecordOperator<K, V> for StreamAggregate<K, V, A> {
    /// Adds an event to its key's aggregate, and emits the change. Drops an event with a null key or value.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        let (Some(key), Some(_)) = (record.key, record.value.as_non_null()) else {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        };

        let row = self.rows.encode_key(key);
        let (previous, timestamp) = match self.rows.read_row(context, &row)? {
            // The aggregate's timestamp is the highest timestamp of its input records, regardless of their arrival
            // order.
            Some((aggregate, stored_at)) => (Some(aggregate), stored_at.max(record.timestamp)),
            // If the key has no aggregate yet, report the initializer's value as the old value, as Kafka Streams does.
            None => ((self.functions.start)(), record.timestamp),
        };
        let old = if self.sends_old_values {
            previous.clone()
        } else {
            None
        };

        let new = (self.functions.add)(key, record.value, previous);
        self.rows.put_cached(context, &row, new.as_ref(), timestamp);

        let change = Change {
            key,
            new: new.as_ref(),
            old: old.as_ref(),
            is_latest: true,
            timestamp,
            headers: record.headers,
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
    /// Adds the operator that forwards each change of `table` under the grouping key that `select` returns.
    pub(crate) fn new<K0: Key, V0: Datum, R: Value<NonNull = K>>(
        table: &KTable<K0, V0>,
        select: impl Fn(&K0, &V0) -> (R, V) + Send + Sync + 'static,
    ) -> KGroupedTable<K, V> {
        let select = Arc::new(select);
        let mut graph = table.graph.borrow_mut();
        let name = graph.name_or_generate(table.explicit_name.as_deref(), "KTABLE-SELECT-");

        let factory = move |next: &[usize], is_versioned: bool| {
            let select = select.clone();
            let next = ChangeForwarder::<K, V>::new(next);
            change_operator(move |context, change: Change<'_, K0, V0>| {
                // An out-of-order update of a versioned table does not change its latest row (KIP-914).
                if is_versioned && !change.is_latest {
                    return Ok(());
                }
                forward_regrouped_change(context, change, &*select, &next)
            })
        };
        let operator_index = graph.add_table_processor(table.operator_index, &name, &[], factory);
        drop(graph);

        // An aggregation must subtract a row's old value from its previous group.
        table.table.require_old_values();

        KGroupedTable {
            graph: table.graph.clone(),
            operator_index,
            topic: table.explicit_name.clone(),
            explicit_name: None,
            repartition_node: Rc::default(),
            values: PhantomData,
        }
    }

    /// Sets the name of the next operator added to this grouped table.
    #[must_use]
    pub fn named(&self, name: &str) -> KGroupedTable<K, V> {
        KGroupedTable {
            graph: self.graph.clone(),
            operator_index: self.operator_index,
            topic: self.topic.clone(),
            explicit_name: Some(name.to_owned()),
            repartition_node: self.repartition_node.clone(),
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

    /// Repartitions the table's changes by their grouping key, and adds the operator that aggregates them in `store`.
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

        let parent = self.repartition(&mut graph, &store, sink, source);
        let sources = BTreeSet::from([graph.operators[parent].name.clone()]);

        let rows = KeyValueState::<K, A>::new(&mut graph, &store, default_key_codec::<K>());
        let table = Rc::new(AggregatedTable::new(Arc::new(rows.clone()), rows.store));

        let operator = graph.add_operator(&[parent], &name, OperatorProperties::unversioned(), {
            let name = name.clone();
            let table = table.clone();
            move |writer| {
                let sends_old_values = table.sends_old_values.get();
                writer.add_processor(&name, &writer.parent_names(), &[rows.store], move |next| {
                    TypeErasedOperator::from_change_operator(TableAggregate {
                        rows: rows.clone(),
                        add: add.clone(),
                        remove: remove.clone(),
                        sends_old_values,
                        next: Arc::new(ChangeForwarder::new(next)),
                    })
                });
            }
        });

        KTable::new(
            &self.graph,
            operator,
            name,
            sources,
            default_key_codec::<K>(),
            table,
        )
    }

    /// Returns the operator that reads this table's repartition topic. Aggregations share that operator only if the
    /// topic has an explicit name.
    fn repartition(
        &self,
        graph: &mut OperatorGraph,
        store: &str,
        sink: String,
        source: String,
    ) -> usize {
        let topic = format!("{}-repartition", self.topic.as_deref().unwrap_or(store));
        let topic = graph.register_topic(&topic, true);

        let operator = match self.repartition_node.get() {
            Some(operator) if self.topic.is_some() => {
                graph.add_parent(self.operator_index, operator);
                operator
            }
            _ => add_repartition_topic::<K, V>(graph, self.operator_index, topic, sink, source),
        };

        self.repartition_node.set(Some(operator));
        operator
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
    let regroup = |row: &V0| {
        let (key, value) = select(change.key, row);
        Some((key.into_non_null()?, value))
    };
    let new = change.new.and_then(regroup);
    let old = change.old.and_then(regroup);
    if change.new.is_some() && new.is_none() {
        context.report_skip(crate::SkipReason::NullKey);
    }

    if let (Some((new_key, new_value)), Some((old_key, old_value))) = (&new, &old)
        && encode_datum(new_key) == encode_datum(old_key)
    {
        let update = change
            .with_key(new_key)
            .with_values(Some(new_value), Some(old_value));
        return next.forward(context, update);
    }

    if let Some((old_key, old_value)) = &old {
        let removal = change.with_key(old_key).with_values(None, Some(old_value));
        next.forward(context, removal)?;
    }
    if let Some((new_key, new_value)) = &new {
        let addition = change.with_key(new_key).with_values(Some(new_value), None);
        next.forward(context, addition)?;
    }

    Ok(())
}

/// Adds the sink and source nodes that repartition a table's changes by their grouping key. Returns the index of the
/// new operator.
fn add_repartition_topic<K: Datum, V: Datum>(
    graph: &mut OperatorGraph,
    parent: usize,
    topic: usize,
    sink: String,
    source: String,
) -> usize {
    graph.add_operator(
        &[parent],
        &source.clone(),
        OperatorProperties::default(),
        move |writer: &mut NodeWriter<'_>| {
            writer.add_sink(&sink, &writer.parent_names(), topic, move |_| {
                change_sink::<K, V>(topic)
            });

            let factory = |next: &[usize]| {
                Box::new(ChangeSource::<K, V>(ChangeForwarder::new(next))) as Box<_>
            };
            writer.add_source(&source, topic, Box::new(factory));
        },
    )
}

/// Creates a sink operator that writes a table's changes to a repartition topic.
fn change_sink<K: Datum, V: Datum>(topic: usize) -> TypeErasedOperator {
    change_operator(move |context, change: Change<'_, K, V>| {
        let envelope = RecordEnvelope {
            topic,
            partition: None,
            timestamp: change.timestamp,
            headers: change.headers,
        };

        let write_key = |bytes: &mut Vec<u8>| change.key.encode(bytes);
        let write_value = |bytes: &mut Vec<u8>| encode_change(change.new, change.old, bytes);
        context
            .output
            .push(envelope, Some(write_key), Some(write_value));

        Ok(())
    })
}

// The last byte of an encoded change says which values it holds.
const OLD_VALUE_ONLY: u8 = 0;
const NEW_VALUE_ONLY: u8 = 1;
const BOTH_VALUES: u8 = 2;

/// The maximum size of a 32-bit varint.
const VARINT_BYTES_MAX: usize = 5;

/// Encodes a table change in the Kafka Streams format. A change with only one value is encoded as that value and a byte
/// that marks it as old or new. A change with both values is prefixed with the length of the new value.
fn encode_change<V: Datum>(new: Option<&V>, old: Option<&V>, bytes: &mut Vec<u8>) {
    match (new, old) {
        (Some(new), Some(old)) => {
            let new = encode_datum(new);
            write_varint_length(new.len(), bytes);

            bytes.extend_from_slice(&new);
            old.encode(bytes);
            bytes.push(BOTH_VALUES);
        }
        (Some(row), None) => {
            row.encode(bytes);
            bytes.push(NEW_VALUE_ONLY);
        }
        (None, old) => {
            if let Some(row) = old {
                row.encode(bytes);
            }
            bytes.push(OLD_VALUE_ONLY);
        }
    }
}

/// Appends `length` as Kafka's varint: zigzag encoding, then 7 bits per byte.
fn write_varint_length(length: usize, bytes: &mut Vec<u8>) {
    let mut zigzag = length << 1;
    while zigzag >= 0x80 {
        bytes.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    bytes.push(zigzag as u8);
}

/// Splits off a length written by [`write_varint_length`]. Returns `None` if the varint does not end.
fn split_varint_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let last_index = bytes
        .iter()
        .take(VARINT_BYTES_MAX)
        .position(|byte| byte & 0x80 == 0)?;
    let (varint, rest) = bytes.split_at(last_index + 1);

    let mut zigzag = 0;
    for byte in varint.iter().rev() {
        zigzag = zigzag << 7 | usize::from(byte & 0x7f);
    }

    Some((zigzag >> 1, rest))
}

/// Decodes the new and the old value, in that order, from bytes written by [`encode_change`].
fn decode_change<V: Datum>(bytes: &[u8]) -> Result<(Option<V>, Option<V>), DeserializationError> {
    let corrupt = || {
        DeserializationError(
            "corrupt table change in a repartition topic: expected a valid length and a final byte of 0, 1 or 2"
                .to_owned(),
        )
    };

    let (kind, rows) = bytes.split_last().ok_or_else(corrupt)?;
    match *kind {
        OLD_VALUE_ONLY => Ok((None, Some(V::decode(rows)?))),
        NEW_VALUE_ONLY => Ok((Some(V::decode(rows)?), None)),
        BOTH_VALUES => {
            let (new_length, rows) = split_varint_length(rows).ok_or_else(corrupt)?;
            let (new, old) = rows.split_at_checked(new_length).ok_or_else(corrupt)?;
            Ok((Some(V::decode(new)?), Some(V::decode(old)?)))
        }
        _ => Err(corrupt()),
    }
}

struct ChangeSource<K, V>(ChangeForwarder<K, V>);

impl<K: Datum, V: Datum> SourceOperator for ChangeSource<K, V> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        incoming: InputRecord<'_>,
    ) -> ProcessResult {
        let missing = || {
            TaskError::Record(DeserializationError(
                "corrupt table change in a repartition topic: the key or value is null".to_owned(),
            ))
        };

        let key_bytes = incoming.key.ok_or_else(missing)?;
        let key = K::decode(key_bytes).map_err(TaskError::Record)?;
        let value_bytes = incoming.value.ok_or_else(missing)?;
        let (new, old) = decode_change::<V>(value_bytes).map_err(TaskError::Record)?;

        let change = Change {
            key: &key,
            new: new.as_ref(),
            old: old.as_ref(),
            is_latest: true,
            timestamp: incoming.timestamp,
            headers: incoming.headers,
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
    /// Removes a change's old value from its group's aggregate, adds the new one, and emits the aggregate's change.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        let row = self.rows.encode_key(change.key);
        let (previous, timestamp) = match self.rows.read_row(context, &row)? {
            Some((aggregate, stored_at)) => (Some(aggregate), stored_at.max(change.timestamp)),
            None => (None, change.timestamp),
        };
        let old = if self.sends_old_values {
            previous.clone()
        } else {
            None
        };

        let mut new = previous;
        if let Some(removed) = change.old {
            new = (self.remove)(change.key, removed, new);
        }
        if let Some(added) = change.new {
            new = (self.add)(change.key, added, new);
        }
        self.rows.put_cached(context, &row, new.as_ref(), timestamp);

        let change = change
            .with_values(new.as_ref(), old.as_ref())
            .with_timestamp(timestamp);
        self.next
            .emit(context, self.rows.store, || row, timestamp, change)
    }
}

//! Event streams and their stateless operators. Joins and aggregations are in separate modules.

use crate::datum::{Datum, Key, SharedKeyCodec, Value, default_key_codec};
use crate::operators::builder::Materialized;
use crate::operators::grouped::KGroupedStream;
use crate::operators::ktable::KTable;
use crate::operators::table_source::{SourceTable, SourceTableStore};
use crate::output::RecordEnvelope;
use crate::record::Record;
use crate::runtime::context::{
    RecordForwarder, TypeErasedOperator, pass_through_operator, record_operator,
};
use crate::runtime::graph::{NodeWriter, OperatorGraph, OperatorProperties};
use crate::runtime::state::KeyValueState;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;

/// A stream of events. Keys may always be null, and values may be null if `V` is an `Option`.
///
/// Each method adds an operator and returns the resulting stream. The original stream remains usable.
///
/// # Examples
///
/// ```
/// use thalweg_streams_dsl::{TestDriver, Topology};
///
/// let topology = Topology::build("alerts", |builder| {
///     let logs = builder.stream::<String, String>("logs");
///     logs.filter(|_, line| line.starts_with("error")).map_values(|_, line| line.to_uppercase()).to("alerts");
/// })?;
/// let mut driver = TestDriver::new(&topology);
/// driver.pipe_input::<String, String>("logs", "web", "info: started", 0);
/// driver.pipe_input::<String, String>("logs", "web", "error: disk full", 1);
/// assert_eq!(driver.read::<String, String>("alerts"), [("web".to_owned(), "ERROR: DISK FULL".to_owned())]);
/// # Ok::<(), thalweg_streams_dsl::Invalid>(())
/// ```
pub struct KStream<K, V> {
    pub(crate) graph: Rc<RefCell<OperatorGraph>>,
    pub(crate) operator_index: usize,
    pub(crate) name: String,
    /// The upstream source nodes, whose topics must be co-partitioned for a join.
    pub(crate) source_node_names: BTreeSet<String>,
    pub(crate) keys: SharedKeyCodec<K>,
    /// Whether an upstream operator changed the key. If so, the stream must be repartitioned before a join or a
    /// stateful operator.
    pub(crate) repartition_required: bool,
    /// The operator that repartitions this stream, once a join has created it. Later joins of this stream reuse it.
    repartition_node: Rc<Cell<Option<usize>>>,
    /// The name of the next operator, if one was given.
    pub(crate) explicit_name: Option<String>,
    values: PhantomData<fn() -> V>,
}

impl<K, V> Clone for KStream<K, V> {
    fn clone(&self) -> Self {
        KStream {
            graph: self.graph.clone(),
            operator_index: self.operator_index,
            name: self.name.clone(),
            source_node_names: self.source_node_names.clone(),
            keys: self.keys.clone(),
            repartition_required: self.repartition_required,
            repartition_node: self.repartition_node.clone(),
            explicit_name: self.explicit_name.clone(),
            values: PhantomData,
        }
    }
}

impl<K: 'static, V: Send + Sync + 'static> KStream<K, V> {
    pub(crate) fn new(
        graph: &Rc<RefCell<OperatorGraph>>,
        operator_index: usize,
        name: String,
        source_node_names: BTreeSet<String>,
        keys: SharedKeyCodec<K>,
        repartition_required: bool,
    ) -> KStream<K, V> {
        KStream {
            graph: graph.clone(),
            operator_index,
            name,
            source_node_names,
            keys,
            repartition_required,
            repartition_node: Rc::default(),
            explicit_name: None,
            values: PhantomData,
        }
    }

    /// Sets the name of the next operator added to this stream. The name is also used as the prefix of that operator's
    /// internal topics and nodes.
    #[must_use]
    pub fn named(&self, name: &str) -> KStream<K, V> {
        KStream {
            explicit_name: Some(name.to_owned()),
            ..self.clone()
        }
    }

    /// Adds a downstream operator that consists of a single processor node. `factory` creates an instance of that node
    /// for each task.
    pub(crate) fn add_operator<K2: 'static, V2: Send + Sync + 'static>(
        &self,
        prefix: &str,
        keys: SharedKeyCodec<K2>,
        is_rekeyed: bool,
        factory: impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static,
    ) -> KStream<K2, V2> {
        let mut graph = self.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), prefix);
        let operator = graph.add_stateless_processor(&[self.operator_index], &name, factory);

        KStream::new(
            &self.graph,
            operator,
            name,
            self.source_node_names.clone(),
            keys,
            is_rekeyed,
        )
    }

    /// Keeps the events for which `test` returns `true`.
    #[must_use]
    pub fn filter(
        &self,
        test: impl Fn(Option<&K>, &V) -> bool + Send + Sync + 'static,
    ) -> KStream<K, V> {
        let test = Arc::new(test);
        self.add_operator(
            "KSTREAM-FILTER-",
            self.keys.clone(),
            self.repartition_required,
            move |next| {
                let test = test.clone();
                let next = RecordForwarder::<K, V>::new(next);

                record_operator(move |context, record: Record<'_, K, V>| {
                    if !test(record.key, record.value) {
                        return Ok(());
                    }
                    next.forward(context, record)
                })
            },
        )
    }

    /// Keeps the events for which `test` returns `false`.
    #[must_use]
    pub fn filter_not(
        &self,
        test: impl Fn(Option<&K>, &V) -> bool + Send + Sync + 'static,
    ) -> KStream<K, V> {
        self.filter(move |key, value| !test(key, value))
    }

    /// Calls `action` for each event and forwards the event unchanged.
    #[must_use]
    pub fn peek(&self, action: impl Fn(Option<&K>, &V) + Send + Sync + 'static) -> KStream<K, V> {
        let action = Arc::new(action);
        self.add_operator(
            "KSTREAM-PEEK-",
            self.keys.clone(),
            self.repartition_required,
            move |next| {
                let action = action.clone();
                let next = RecordForwarder::<K, V>::new(next);

                record_operator(move |context, record: Record<'_, K, V>| {
                    action(record.key, record.value);
                    next.forward(context, record)
                })
            },
        )
    }

    /// Calls `act` for each event. This is a terminal operation.
    pub fn for_each(&self, act: impl Fn(Option<&K>, &V) + Send + Sync + 'static) {
        let act = Arc::new(act);
        let _end: KStream<K, V> = self.add_operator(
            "KSTREAM-FOREACH-",
            self.keys.clone(),
            self.repartition_required,
            move |_| {
                let act = act.clone();
                record_operator(move |_, record: Record<'_, K, V>| {
                    act(record.key, record.value);
                    Ok(())
                })
            },
        );
    }

    /// Maps each value, keeping the key.
    #[must_use]
    pub fn map_values<R: Send + Sync + 'static>(
        &self,
        map: impl Fn(Option<&K>, &V) -> R + Send + Sync + 'static,
    ) -> KStream<K, R> {
        let map = Arc::new(map);
        self.add_operator(
            "KSTREAM-MAPVALUES-",
            self.keys.clone(),
            self.repartition_required,
            move |next| {
                let map = map.clone();
                let next = RecordForwarder::<K, R>::new(next);

                record_operator(move |context, record: Record<'_, K, V>| {
                    let value = map(record.key, record.value);
                    next.forward(context, record.with_value(&value))
                })
            },
        )
    }

    /// Maps each value to any number of values, keeping the key.
    #[must_use]
    pub fn flat_map_values<I: IntoIterator<Item: Send + Sync + 'static>>(
        &self,
        map: impl Fn(Option<&K>, &V) -> I + Send + Sync + 'static,
    ) -> KStream<K, I::Item> {
        let map = Arc::new(map);
        self.add_operator(
            "KSTREAM-FLATMAPVALUES-",
            self.keys.clone(),
            self.repartition_required,
            move |next| {
                let map = map.clone();
                let next = RecordForwarder::<K, I::Item>::new(next);

                record_operator(move |context, record: Record<'_, K, V>| {
                    for value in map(record.key, record.value) {
                        next.forward(context, record.with_value(&value))?;
                    }
                    Ok(())
                })
            },
        )
    }

    /// Maps each event to a new key and value. A downstream stateful operator or join triggers repartitioning.
    #[must_use]
    pub fn map<R: Value, V2: Send + Sync + 'static>(
        &self,
        map: impl Fn(Option<&K>, &V) -> (R, V2) + Send + Sync + 'static,
    ) -> KStream<R::NonNull, V2> {
        self.add_key_changing_operator("KSTREAM-MAP-", move |key, value| Some(map(key, value)))
    }

    /// Maps each event to any number of keys and values.
    #[must_use]
    pub fn flat_map<R: Value, V2: Send + Sync + 'static, I: IntoIterator<Item = (R, V2)>>(
        &self,
        map: impl Fn(Option<&K>, &V) -> I + Send + Sync + 'static,
    ) -> KStream<R::NonNull, V2> {
        self.add_key_changing_operator("KSTREAM-FLATMAP-", map)
    }

    /// Adds an operator that forwards each key and value that `map` returns. The result must be repartitioned.
    fn add_key_changing_operator<
        R: Value,
        V2: Send + Sync + 'static,
        I: IntoIterator<Item = (R, V2)>,
    >(
        &self,
        prefix: &str,
        map: impl Fn(Option<&K>, &V) -> I + Send + Sync + 'static,
    ) -> KStream<R::NonNull, V2> {
        let map = Arc::new(map);
        let repartition_required = true;
        self.add_operator(
            prefix,
            default_key_codec::<R::NonNull>(),
            repartition_required,
            move |next| {
                let map = map.clone();
                let next = RecordForwarder::<R::NonNull, V2>::new(next);

                record_operator(move |context, record: Record<'_, K, V>| {
                    for (key, value) in map(record.key, record.value) {
                        let mapped = record.with_key(key.as_non_null()).with_value(&value);
                        next.forward(context, mapped)?;
                    }
                    Ok(())
                })
            },
        )
    }

    /// Sets a new key for each event.
    #[must_use]
    pub fn select_key<R: Value>(
        &self,
        select: impl Fn(Option<&K>, &V) -> R + Send + Sync + 'static,
    ) -> KStream<R::NonNull, V> {
        let select = Arc::new(select);
        let repartition_required = true;
        self.add_operator(
            "KSTREAM-KEY-SELECT-",
            default_key_codec::<R::NonNull>(),
            repartition_required,
            move |next| {
                let select = select.clone();
                let next = RecordForwarder::<R::NonNull, V>::new(next);

                record_operator(move |context, record: Record<'_, K, V>| {
                    let key = select(record.key, record.value);
                    next.forward(context, record.with_key(key.as_non_null()))
                })
            },
        )
    }

    /// Merges the events of both streams.
    #[must_use]
    pub fn merge(&self, other: &KStream<K, V>) -> KStream<K, V> {
        let mut graph = self.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), "KSTREAM-MERGE-");
        let parents = [self.operator_index, other.operator_index];
        let operator =
            graph.add_stateless_processor(&parents, &name, pass_through_operator::<K, V>);

        let sources = &self.source_node_names | &other.source_node_names;
        KStream::new(
            &self.graph,
            operator,
            name,
            sources,
            self.keys.clone(),
            self.repartition_required || other.repartition_required,
        )
    }

    /// Splits the stream: each event goes to the first branch whose predicate matches.
    #[must_use]
    pub fn split(&self) -> BranchedKStream<K, V> {
        let tests = Rc::new(RefCell::new(Vec::new()));
        let mut graph = self.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), "KSTREAM-BRANCH-");

        let split_operator_index = graph.add_operator(
            &[self.operator_index],
            &name,
            OperatorProperties::default(),
            {
                let name = name.clone();
                let tests = tests.clone();
                move |writer| {
                    // All branches have been added by the time that the nodes are written.
                    let tests: BranchPredicates<K, V> = tests.take().into();
                    writer.add_processor(&name, &writer.parent_names(), &[], move |next| {
                        branch_operator(tests.clone(), next)
                    });
                }
            },
        );
        drop(graph);

        BranchedKStream {
            upstream: self.clone(),
            split_operator_index,
            name,
            tests,
        }
    }
}

/// Creates an operator that forwards each record to the child of the first predicate that matches.
fn branch_operator<K: 'static, V: 'static>(
    tests: BranchPredicates<K, V>,
    next: &[usize],
) -> TypeErasedOperator {
    let next = RecordForwarder::<K, V>::new(next);

    record_operator(move |context, record: Record<'_, K, V>| {
        match tests.iter().position(|test| test(record.key, record.value)) {
            Some(branch) => next.forward_to_child(branch, context, record),
            None => Ok(()),
        }
    })
}

type BranchPredicate<K, V> = Box<dyn Fn(Option<&K>, &V) -> bool + Send + Sync>;
type BranchPredicates<K, V> = Arc<[BranchPredicate<K, V>]>;

/// A stream that is being split into branches.
pub struct BranchedKStream<K, V> {
    upstream: KStream<K, V>,
    split_operator_index: usize,
    name: String,
    tests: Rc<RefCell<Vec<BranchPredicate<K, V>>>>,
}

impl<K: 'static, V: Send + Sync + 'static> BranchedKStream<K, V> {
    /// Adds a branch for the events that match `test` and no earlier branch.
    #[must_use]
    pub fn branch(
        &self,
        test: impl Fn(Option<&K>, &V) -> bool + Send + Sync + 'static,
    ) -> KStream<K, V> {
        let number = self.tests.borrow().len() + 1;
        self.add_branch(&number.to_string(), Box::new(test))
    }

    /// Adds a branch for all remaining events and ends the split.
    #[must_use]
    pub fn default_branch(self) -> KStream<K, V> {
        self.add_branch("0", Box::new(|_, _| true))
    }

    fn add_branch(&self, suffix: &str, test: BranchPredicate<K, V>) -> KStream<K, V> {
        self.tests.borrow_mut().push(test);

        let name = format!("{}{suffix}", self.name);
        let mut graph = self.upstream.graph.borrow_mut();
        // Kafka Streams generates a name here without using it, which shifts the numbers of later names.
        graph.generate_name("");
        let parents = [self.split_operator_index];
        let operator =
            graph.add_stateless_processor(&parents, &name, pass_through_operator::<K, V>);

        let upstream = &self.upstream;
        KStream::new(
            &upstream.graph,
            operator,
            name,
            upstream.source_node_names.clone(),
            upstream.keys.clone(),
            upstream.repartition_required,
        )
    }
}

impl<K: Key, V: Value> KStream<K, V> {
    /// Writes the events to a topic, partitioned by key. For more options, see [`KStream::sink`].
    pub fn to(&self, topic: &str) {
        let mut graph = self.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), "KSTREAM-SINK-");
        let topic = graph.register_topic(topic, false);

        let keys = self.keys.clone();
        graph.add_sink(&[self.operator_index], &name, topic, move |_| {
            sink_operator::<K, V>(topic, keys.clone())
        });
    }

    /// Repartitions the events by key through an internal topic.
    ///
    /// Events with a null key are dropped, unless there is a downstream left or outer stream join.
    #[must_use]
    pub fn repartition(&self) -> KStream<K, V> {
        let mut graph = self.graph.borrow_mut();
        let name = self
            .explicit_name
            .clone()
            .unwrap_or_else(|| graph.generate_name("KSTREAM-REPARTITION-"));
        let (operator, source) =
            add_repartition_topic::<K, V>(&mut graph, self.operator_index, &name, &self.keys);
        drop(graph);

        KStream::new(
            &self.graph,
            operator,
            source.clone(),
            BTreeSet::from([source]),
            self.keys.clone(),
            false,
        )
    }

    /// Sends all events to one task, through the internal topic `{name}-repartition`, which has one partition.
    /// Partitions can therefore be added upstream without affecting the state downstream.
    ///
    /// Events with a null key are treated as in [`KStream::repartition`].
    #[must_use]
    pub fn gather(&self, name: &str) -> KStream<K, V> {
        let gathered = self.named(name).repartition();

        let mut graph = self.graph.borrow_mut();
        let topic = graph.register_topic(&format!("{name}-repartition"), true);
        graph.single_partition_topics.insert(topic);

        gathered
    }

    /// Prepares this stream for a join by repartitioning it if its key was changed.
    pub(crate) fn repartitioned_if_needed(&self, topic: Option<&str>) -> KStream<K, V> {
        if !self.repartition_required {
            return self.clone();
        }

        let mut graph = self.graph.borrow_mut();
        let prefix = topic.unwrap_or(&self.name);
        let names = RepartitionNodes::with_generated_names(&mut graph, prefix);
        let source = names.source.clone();

        // If a stream is joined twice, both joins share one repartition topic. Kafka Streams still generates node names
        // for the second join, so this code does too.
        let operator = match self.repartition_node.get() {
            Some(operator) if topic.is_none() => operator,
            _ => names.add_to_graph::<K, V>(&mut graph, self.operator_index, &self.keys),
        };
        self.repartition_node.set(Some(operator));

        let sources = BTreeSet::from([graph.operators[operator].name.clone()]);
        drop(graph);
        let repartition_required = false;
        KStream::new(
            &self.graph,
            operator,
            source,
            sources,
            self.keys.clone(),
            repartition_required,
        )
    }

    /// Converts the stream to a table of the latest value for each key.
    #[must_use]
    pub fn to_table(&self, store: impl Into<Materialized>) -> KTable<K, V::NonNull> {
        let store = store.into();
        let mut graph = self.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name.as_deref(), "KSTREAM-TOTABLE-");
        let store_name = store.name_or_generate(&mut graph, "KSTREAM-TOTABLE-");
        let rows = KeyValueState::new(&mut graph, &store_name, self.keys.clone());

        let (parent, sources) = if self.repartition_required {
            let (operator, source) =
                add_repartition_topic::<K, V>(&mut graph, self.operator_index, &name, &self.keys);
            (operator, BTreeSet::from([source]))
        } else {
            (self.operator_index, self.source_node_names.clone())
        };

        let table = Rc::new(SourceTable::new(
            SourceTableStore::Rows(rows),
            store.is_named(),
        ));
        let operator = graph.add_operator(&[parent], &name, OperatorProperties::unversioned(), {
            let name = name.clone();
            let table = table.clone();
            move |writer| table.write_node::<V>(writer, &name, &writer.parent_names())
        });

        KTable::new(
            &self.graph,
            operator,
            name,
            sources,
            self.keys.clone(),
            table,
        )
    }

    /// Groups the events by their existing keys for aggregation.
    #[must_use]
    pub fn group_by_key(&self) -> KGroupedStream<K, V> {
        KGroupedStream::new(
            KStream {
                explicit_name: None,
                ..self.clone()
            },
            self.explicit_name.clone(),
        )
    }

    /// Groups the events for aggregation by the key that `select` returns.
    #[must_use]
    pub fn group_by<R: Value>(
        &self,
        select: impl Fn(Option<&K>, &V) -> R + Send + Sync + 'static,
    ) -> KGroupedStream<R::NonNull, V> {
        KGroupedStream::new(self.select_key(select), self.explicit_name.clone())
    }
}

/// Creates a sink operator that writes to a topic.
pub(crate) fn sink_operator<K: 'static, V: Value>(
    topic: usize,
    keys: SharedKeyCodec<K>,
) -> TypeErasedOperator {
    record_operator(move |context, record: Record<'_, K, V>| {
        let envelope = RecordEnvelope {
            topic,
            partition: None,
            timestamp: record.timestamp,
            headers: record.headers,
        };

        let write_key = record
            .key
            .map(|key| |bytes: &mut Vec<u8>| keys.encode(key, bytes));
        let write_value = record
            .value
            .as_non_null()
            .map(|value| |bytes: &mut Vec<u8>| value.encode(bytes));
        context.output.push(envelope, write_key, write_value);

        context.output.check_size()
    })
}

/// The names of a repartition topic and of its filter, sink and source nodes.
pub(crate) struct RepartitionNodes {
    topic: usize,
    sink: String,
    filter: String,
    pub(crate) source: String,
}

impl RepartitionNodes {
    /// Registers the repartition topic for `prefix`, and names its nodes as Kafka Streams does.
    pub(crate) fn with_generated_names(
        graph: &mut OperatorGraph,
        prefix: &str,
    ) -> RepartitionNodes {
        let topic = if prefix.ends_with("-repartition") {
            prefix.to_owned()
        } else {
            format!("{prefix}-repartition")
        };

        // The name counter advances even if the generated names are not used.
        let generated_names = ["KSTREAM-SINK-", "KSTREAM-FILTER-", "KSTREAM-SOURCE-"]
            .map(|node_prefix| graph.generate_name(node_prefix));
        let [sink, filter, source] = if is_generated_name(prefix) {
            generated_names
        } else {
            ["sink", "filter", "source"].map(|suffix| format!("{topic}-{suffix}"))
        };

        RepartitionNodes {
            topic: graph.register_topic(&topic, true),
            sink,
            filter,
            source,
        }
    }

    /// Adds the operator that writes records to the repartition topic and reads them back.
    pub(crate) fn add_to_graph<K: 'static, V: Value>(
        self,
        graph: &mut OperatorGraph,
        parent: usize,
        keys: &SharedKeyCodec<K>,
    ) -> usize {
        let RepartitionNodes {
            topic,
            sink,
            filter,
            source,
        } = self;
        let keys = keys.clone();

        graph.add_operator(
            &[parent],
            &source.clone(),
            OperatorProperties::default(),
            move |writer: &mut NodeWriter<'_>| {
                let keeps_null_keys = writer.keeps_null_keys();
                writer.add_processor(&filter, &writer.parent_names(), &[], move |next| {
                    null_key_filter::<K, V>(keeps_null_keys, next)
                });

                let sink_keys = keys.clone();
                writer.add_sink(&sink, &[filter], topic, move |_| {
                    sink_operator::<K, V>(topic, sink_keys.clone())
                });

                writer.add_typed_source::<K, V>(&source, topic, keys);
            },
        )
    }
}

/// Creates an operator that drops the records with a null key, unless `keeps_null_keys` is set.
fn null_key_filter<K: 'static, V: Value>(
    keeps_null_keys: bool,
    next: &[usize],
) -> TypeErasedOperator {
    let next = RecordForwarder::<K, V>::new(next);

    record_operator(move |context, record: Record<'_, K, V>| {
        if record.key.is_none() && !keeps_null_keys {
            context.report_null_key(record);
            return Ok(());
        }
        next.forward(context, record)
    })
}

/// Adds a repartition topic. Returns the operator that reads it and the name of its source node.
pub(crate) fn add_repartition_topic<K: 'static, V: Value>(
    graph: &mut OperatorGraph,
    parent: usize,
    prefix: &str,
    keys: &SharedKeyCodec<K>,
) -> (usize, String) {
    let names = RepartitionNodes::with_generated_names(graph, prefix);
    let source = names.source.clone();
    (names.add_to_graph::<K, V>(graph, parent, keys), source)
}

/// Returns whether `name` has the form of a name generated by Kafka Streams.
fn is_generated_name(name: &str) -> bool {
    let digits = name.rsplit_once('-').map_or("", |(_, digits)| digits);
    name.starts_with("KSTREAM")
        && digits.len() == 10
        && digits.bytes().all(|digit| digit.is_ascii_digit())
}

//! Entry point of the DSL: reads topics as streams and tables.

use crate::datum::{Datum, Value, default_key_codec};
use crate::operators::kstream::KStream;
use crate::operators::ktable::{GlobalKTable, KTable};
use crate::operators::table_source::{SourceTable, SourceTableStore};
use crate::runtime::graph::{OperatorGraph, OperatorProperties, ROOT_OPERATOR_INDEX};
use crate::runtime::state::{GlobalState, KeyValueState, VersionedState};
use crate::window::to_clamped_millis;
use regex::Regex;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use types::Timestamp;

/// Builds a topology. Streams and tables are handles into the builder, and each of their methods adds an operator.
///
/// Operators, stores and internal topics get the same names as in Kafka Streams for the same calls in the same order.
///
/// # Examples
///
/// Join a stream with a table:
///
/// ```
/// use thalweg_streams_dsl::{StreamsBuilder, TestDriver, Topology};
///
/// fn enrich(builder: &StreamsBuilder) {
///     let cities = builder.table::<String, String>("cities");
///     let orders = builder.stream::<String, String>("orders");
///     orders.join_table(&cities, |item, city| format!("{item} to {city}")).to("shipments");
/// }
///
/// let mut driver = TestDriver::new(&Topology::build("shipping", enrich)?);
/// driver.pipe_input::<String, String>("cities", "alice", "Oslo", 0);
/// driver.pipe_input::<String, String>("orders", "alice", "book", 1);
/// assert_eq!(driver.read::<String, String>("shipments"), [("alice".to_owned(), "book to Oslo".to_owned())]);
/// # Ok::<(), thalweg_streams_dsl::Invalid>(())
/// ```
pub struct StreamsBuilder {
    pub(crate) graph: Rc<RefCell<OperatorGraph>>,
}

/// The store name of an aggregation or table, which also determines its changelog's name.
///
/// An explicit name, such as `"clicks".into()`, stays stable when the topology changes. Operators accept anything that
/// converts into this type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Materialized {
    name: Option<String>,
    count_skips_name_index: bool,
    retention_ms: Option<i64>,
}

impl Materialized {
    /// Uses a generated name, as Kafka Streams does when no `Materialized` is passed.
    #[must_use]
    pub fn unnamed() -> Materialized {
        Materialized::default()
    }

    /// Uses a generated store name, as Kafka Streams does when it is passed a `Materialized` without a name.
    ///
    /// This differs from [`Materialized::unnamed`] only for `count`. Generated names end in a sequence number, and here
    /// `count` skips one number, which changes the generated names of its store and of all later operators.
    #[must_use]
    pub fn with_serdes() -> Materialized {
        Materialized {
            count_skips_name_index: true,
            ..Materialized::default()
        }
    }

    /// Keeps closed windows available for queries until stream time is `retention` past their start, or past their end
    /// for sessions. By default, a store keeps its windows only while they can change.
    ///
    /// The topology is invalid if `retention` is shorter than that default, or if the store has no windows.
    #[must_use]
    pub fn with_retention(self, retention: Duration) -> Materialized {
        Materialized {
            retention_ms: Some(to_clamped_millis(retention)),
            ..self
        }
    }

    /// Returns the explicit store name, or generates one from `prefix`.
    pub(crate) fn name_or_generate(&self, graph: &mut OperatorGraph, prefix: &str) -> String {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => graph.generate_name(&format!("{prefix}STATE-STORE-")),
        };

        if let Some(retention_ms) = self.retention_ms {
            graph
                .unapplied_retentions_ms
                .insert(name.clone(), retention_ms);
        }

        name
    }

    /// Returns the store name for a `count` operator. May skip a number in the sequence of generated names, as Kafka
    /// Streams does.
    pub(crate) fn count_store_name(&self, graph: &mut OperatorGraph, prefix: &str) -> String {
        if self.count_skips_name_index {
            graph.generate_name(prefix);
        }
        self.name_or_generate(graph, prefix)
    }

    pub(crate) fn is_named(&self) -> bool {
        self.name.is_some()
    }
}

impl From<&str> for Materialized {
    fn from(name: &str) -> Materialized {
        Materialized {
            name: Some(name.to_owned()),
            ..Materialized::default()
        }
    }
}

impl From<String> for Materialized {
    fn from(name: String) -> Materialized {
        Materialized {
            name: Some(name),
            ..Materialized::default()
        }
    }
}

impl StreamsBuilder {
    pub(crate) fn new() -> StreamsBuilder {
        StreamsBuilder {
            graph: Rc::new(RefCell::new(OperatorGraph::new())),
        }
    }

    /// Reads a topic as a stream of events. Use `Option<V>` as the value type to accept null values; otherwise they are
    /// decoding errors.
    #[must_use]
    pub fn stream<K: Datum, V: Value>(&self, topic: &str) -> KStream<K, V> {
        let mut graph = self.graph.borrow_mut();
        let name = graph.generate_name("KSTREAM-SOURCE-");
        let topic_index = graph.register_topic(topic, false);

        let properties = OperatorProperties {
            source_topic: Some(topic.to_owned()),
            ..OperatorProperties::default()
        };
        let keys = default_key_codec::<K>();
        let operator = graph.add_typed_source::<K, V>(
            ROOT_OPERATOR_INDEX,
            &name,
            properties,
            topic_index,
            keys.clone(),
        );

        // A source topic is assumed to be partitioned by its keys.
        let repartition_required = false;
        KStream::new(
            &self.graph,
            operator,
            name.clone(),
            BTreeSet::from([name]),
            keys,
            repartition_required,
        )
    }

    /// Reads all topics whose full name matches a regular expression, including topics created later. Excludes topics
    /// that the topology names explicitly or that an earlier pattern matches.
    #[must_use]
    pub fn stream_matching<K: Datum, V: Value>(&self, pattern: &str) -> KStream<K, V> {
        let name = pattern_topic_name(pattern);
        let mut graph = self.graph.borrow_mut();
        let topic_index = graph.register_topic(&name, false);

        let full_match = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")));
        match full_match {
            Ok(regex) => {
                graph.source_patterns.insert(topic_index, regex);
            }
            Err(error) => graph.set_invalid(format!(
                "the topic pattern is not a valid regular expression: {error}"
            )),
        }
        drop(graph);

        self.stream(&name)
    }

    /// Reads a topic as a table. Each record replaces the row with its key, and a null value deletes it.
    #[must_use]
    pub fn table<K: Datum, V: Datum>(&self, topic: &str) -> KTable<K, V> {
        self.materialized_table(topic, Materialized::unnamed())
    }

    /// Reads a topic as a table with a named, queryable store.
    #[must_use]
    pub fn materialized_table<K: Datum, V: Datum>(
        &self,
        topic: &str,
        store: impl Into<Materialized>,
    ) -> KTable<K, V> {
        let store = store.into();
        let mut graph = self.graph.borrow_mut();
        let name = store.name_or_generate(&mut graph, &format!("{topic}-"));
        let rows = KeyValueState::new(&mut graph, &name, default_key_codec::<K>());
        drop(graph);
        self.read_table(topic, SourceTableStore::Rows(rows), store.is_named())
    }

    /// Reads a topic as a versioned table, which keeps past versions of each row for the duration `history`. A join
    /// matches each stream event with the version that was valid at the event's timestamp. Out-of-order updates do not
    /// replace newer rows.
    #[must_use]
    pub fn versioned_table<K: Datum, V: Datum>(
        &self,
        topic: &str,
        store: &str,
        history: Duration,
    ) -> KTable<K, V> {
        let rows = VersionedState::new(
            &mut self.graph.borrow_mut(),
            store,
            default_key_codec::<K>(),
            to_clamped_millis(history),
        );
        self.read_table(topic, SourceTableStore::Versions(rows), true)
    }

    /// Adds the source and the table node that read `topic` into `table_store`.
    fn read_table<K: Datum, V: Datum>(
        &self,
        topic: &str,
        table_store: SourceTableStore<K, V>,
        is_queried: bool,
    ) -> KTable<K, V> {
        let mut graph = self.graph.borrow_mut();
        let source = graph.generate_name("KSTREAM-SOURCE-");
        let name = graph.generate_name("KTABLE-SOURCE-");
        let topic = graph.register_topic(topic, false);

        let keys = default_key_codec::<K>();
        let table = Rc::new(SourceTable::new(table_store, is_queried));
        let properties = OperatorProperties {
            is_versioned: Some(table.is_versioned()),
            ..OperatorProperties::default()
        };

        let operator = graph.add_operator(&[ROOT_OPERATOR_INDEX], &name, properties, {
            let name = name.clone();
            let source = source.clone();
            let keys = keys.clone();
            let table = table.clone();
            move |writer| {
                // The topic may contain tombstones, so values are decoded as nullable.
                writer.add_typed_source::<K, Option<V>>(&source, topic, keys);
                table.write_node::<Option<V>>(writer, &name, &[source]);
            }
        });

        KTable::new(
            &self.graph,
            operator,
            name,
            BTreeSet::from([source]),
            keys,
            table,
        )
    }

    /// Reads a topic as a global table. Every application instance has all rows, so streams can be joined with it on
    /// any key.
    #[must_use]
    pub fn global_table<K: Datum, V: Datum>(&self, topic: &str) -> GlobalKTable<K, V> {
        self.materialized_global_table(topic, Materialized::unnamed())
    }

    /// Reads a topic as a global table with a named store.
    #[must_use]
    pub fn materialized_global_table<K: Datum, V: Datum>(
        &self,
        topic: &str,
        store: impl Into<Materialized>,
    ) -> GlobalKTable<K, V> {
        let mut graph = self.graph.borrow_mut();
        let store_name = store
            .into()
            .name_or_generate(&mut graph, &format!("{topic}-"));
        let rows = KeyValueState::<K, V>::new(&mut graph, &store_name, default_key_codec::<K>());

        let source = graph.generate_name("KSTREAM-SOURCE-");
        let name = graph.generate_name("KTABLE-SOURCE-");
        let topic = graph.register_topic(topic, false);
        let store = rows.store;
        graph.add_operator(
            &[ROOT_OPERATOR_INDEX],
            &name.clone(),
            OperatorProperties::default(),
            move |writer| {
                writer.global_table(&source, &name, topic, store);
            },
        );

        GlobalKTable {
            view: Arc::new(GlobalState(rows)),
        }
    }

    /// Sets the timestamp extractor for a topic or pattern. `extract` receives the value and the record's timestamp and
    /// returns the event time. Both times are in milliseconds since the Unix epoch.
    ///
    /// A record with a null value keeps its timestamp. A negative time or a value of the wrong type is treated as a
    /// decoding error. For a source with serdes, use [`crate::Source::timestamp_extractor`].
    pub fn timestamp_extractor<V: Datum>(
        &self,
        topic: &str,
        extract: impl Fn(&V, i64) -> i64 + Send + Sync + 'static,
    ) {
        let extract = move |value: &[u8], _: &crate::Headers, Timestamp(record_time)| {
            let value = V::decode(value).map_err(crate::TaskError::Record)?;
            Ok(Timestamp(extract(&value, record_time)))
        };
        self.graph
            .borrow_mut()
            .timestamp_extractors
            .insert(topic.to_owned(), Arc::new(extract));
    }

    /// Closes windows by a watermark instead of the highest timestamp seen. Kafka Streams has no equivalent.
    ///
    /// The watermark of a task is the lowest event time of all source partitions upstream of it, also across
    /// repartition topics and instances. A record is therefore never late just because another partition was read
    /// faster. A partition that is read to its end holds the watermark back for only
    /// [`IDLE_TIMEOUT_MS`](crate::IDLE_TIMEOUT_MS) to twice that. A timestamp more than one minute ahead of the wall
    /// clock does not advance time. The event times of `lookup_topics`, such as the table of a join, are ignored.
    ///
    /// The topology cannot have suppressions or versioned tables. A [`TestDriver`](crate::TestDriver) processes each
    /// record to completion, so it does not use watermarks.
    pub fn track_event_time(&self, lookup_topics: Vec<String>) {
        self.graph.borrow_mut().lookup_topics = Some(lookup_topics);
    }

    /// Creates a store for custom processors. See [`KStream::process`].
    #[must_use]
    pub fn key_value_store<K: Datum, V: Datum>(&self, name: &str) -> crate::KeyValueStore<K, V> {
        let mut graph = self.graph.borrow_mut();
        let rows = KeyValueState::new(&mut graph, name, default_key_codec::<K>());
        graph.add_operator(
            &[ROOT_OPERATOR_INDEX],
            name,
            OperatorProperties::default(),
            |_| {},
        );
        crate::KeyValueStore(rows)
    }
}

/// Returns the placeholder topic name that represents a regex subscription. It contains slashes, which are illegal in
/// topic names, so it cannot collide with a real topic.
pub(crate) fn pattern_topic_name(pattern: &str) -> String {
    format!("/{pattern}/")
}

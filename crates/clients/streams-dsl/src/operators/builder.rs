//! Where a topology begins: its topics, as streams and tables.

use crate::datum::{Datum, Value, by_type};
use crate::operators::kstream::KStream;
use crate::operators::ktable::{GlobalKTable, KTable};
use crate::operators::table_source::{Keeps, SourceTable};
use crate::runtime::graph::{Graph, ROOT, Traits};
use crate::runtime::source::TypedSource;
use crate::runtime::state::{GlobalState, KeyValueState, VersionedState};
use crate::window::millis;
use regex::Regex;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use types::Timestamp;

/// Takes down what a topology does. Streams and tables are handles into it: each call of theirs adds an operator.
///
/// Operators, stores and internal topics get the names that Kafka Streams gives them for the same calls in the same
/// order.
pub struct StreamsBuilder {
    pub(crate) graph: Rc<RefCell<Graph>>,
}

/// The name of the store of an aggregation or a table, and so of its changelog.
///
/// A name of one's own stays when the topology changes. `"clicks".into()` is one; operators take anything that becomes
/// one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Materialized {
    name: Option<String>,
    counts_twice: bool,
}

impl Materialized {
    /// A numbered name, as Kafka Streams gives it where no `Materialized` is handed over.
    #[must_use]
    pub fn unnamed() -> Materialized {
        Materialized::default()
    }

    /// A numbered name, as Kafka Streams gives it where a `Materialized` without a name is handed over: a count then
    /// takes two numbers.
    #[must_use]
    pub fn with_serdes() -> Materialized {
        Materialized { name: None, counts_twice: true }
    }

    /// The store's name, numbered after `prefix` unless it was given.
    pub(crate) fn name(&self, graph: &mut Graph, prefix: &str) -> String {
        self.name.clone().unwrap_or_else(|| graph.number(&format!("{prefix}STATE-STORE-")))
    }

    /// The same for a count.
    pub(crate) fn name_of_count(&self, graph: &mut Graph, prefix: &str) -> String {
        if self.counts_twice {
            graph.number(prefix);
        }
        self.name(graph, prefix)
    }

    pub(crate) fn is_named(&self) -> bool {
        self.name.is_some()
    }
}

impl From<&str> for Materialized {
    fn from(name: &str) -> Materialized {
        Materialized { name: Some(name.to_owned()), counts_twice: false }
    }
}

impl From<String> for Materialized {
    fn from(name: String) -> Materialized {
        Materialized { name: Some(name), counts_twice: false }
    }
}

impl StreamsBuilder {
    pub(crate) fn new() -> StreamsBuilder {
        StreamsBuilder { graph: Rc::new(RefCell::new(Graph::new())) }
    }

    /// The records of a topic as events. With values of type `Option<V>` it has those without a value, too; else they
    /// cannot be read.
    #[must_use]
    pub fn stream<K: Datum, V: Value>(&self, topic: &str) -> KStream<K, V> {
        let mut graph = self.graph.borrow_mut();
        let (name, source) = (graph.number("KSTREAM-SOURCE-"), graph.topic(topic, false));
        let traits = Traits { source_topic: Some(topic.to_owned()), ..Traits::default() };
        let keys = by_type::<K>();
        let operator = graph.add(&[ROOT], &name, traits, {
            let (name, keys) = (name.clone(), keys.clone());
            move |writer| {
                let make = move |next: &[usize]| Box::new(TypedSource::<K, V>::new(keys.clone(), next)) as Box<_>;
                writer.source(&name, source, Box::new(make));
            }
        });
        KStream::new(&self.graph, operator, name.clone(), BTreeSet::from([name]), keys, false)
    }

    /// The records of all topics whose whole name matches a regular expression, also of those that are made later. A
    /// topic that the topology names, or that an earlier pattern matches, is left out.
    #[must_use]
    pub fn stream_matching<K: Datum, V: Value>(&self, pattern: &str) -> KStream<K, V> {
        let (name, mut graph) = (name_of_pattern(pattern), self.graph.borrow_mut());
        let place = graph.topic(&name, false);
        match Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$"))) {
            Ok(whole) => drop(graph.patterns.insert(place, whole)),
            Err(error) => graph.fail(format!("the pattern of topics is no regular expression: {error}")),
        }
        drop(graph);
        self.stream(&name)
    }

    /// The records of a topic as rows: each replaces the one before with its key, and one without a value deletes it.
    #[must_use]
    pub fn table<K: Datum, V: Datum>(&self, topic: &str) -> KTable<K, V> {
        self.table_in(topic, Materialized::unnamed())
    }

    /// A table with a store of this name, which can be asked for its rows.
    #[must_use]
    pub fn table_in<K: Datum, V: Datum>(&self, topic: &str, store: impl Into<Materialized>) -> KTable<K, V> {
        let store = store.into();
        let mut graph = self.graph.borrow_mut();
        let name = store.name(&mut graph, &format!("{topic}-"));
        let rows = KeyValueState::new(&mut graph, &name, by_type::<K>());
        drop(graph);
        self.read_table(topic, Keeps::Rows(rows), store.is_named())
    }

    /// A table that remembers the past versions of its rows for `history`. A stream is joined with the version of its
    /// event's time, and late updates do not replace newer rows.
    #[must_use]
    pub fn versioned_table<K: Datum, V: Datum>(&self, topic: &str, store: &str, history: Duration) -> KTable<K, V> {
        let rows = VersionedState::new(&mut self.graph.borrow_mut(), store, by_type::<K>(), millis(history));
        self.read_table(topic, Keeps::Versions(rows), true)
    }

    fn read_table<K: Datum, V: Datum>(&self, topic: &str, keeps: Keeps<K, V>, is_queried: bool) -> KTable<K, V> {
        let mut graph = self.graph.borrow_mut();
        let source = graph.number("KSTREAM-SOURCE-");
        let (name, topic) = (graph.number("KTABLE-SOURCE-"), graph.topic(topic, false));
        let keys = by_type::<K>();
        let table = Rc::new(SourceTable::new(keeps, is_queried));
        let traits = Traits { versioned: Some(table.is_versioned()), ..Traits::default() };
        let operator = graph.add(&[ROOT], &name, traits, {
            let (name, source, keys, table) = (name.clone(), source.clone(), keys.clone(), table.clone());
            move |writer| {
                // The topic may hold deletions, so its values are read as ones that may be null.
                let make =
                    move |next: &[usize]| Box::new(TypedSource::<K, Option<V>>::new(keys.clone(), next)) as Box<_>;
                writer.source(&source, topic, Box::new(make));
                table.write::<Option<V>>(writer, &name, &[source]);
            }
        });
        KTable::new(&self.graph, operator, name, BTreeSet::from([source]), keys, table)
    }

    /// A table of which every instance of the application has all rows, so that streams are joined with it by any key.
    #[must_use]
    pub fn global_table<K: Datum, V: Datum>(&self, topic: &str) -> GlobalKTable<K, V> {
        self.global_table_in(topic, Materialized::unnamed())
    }

    /// A global table with a store of this name.
    #[must_use]
    pub fn global_table_in<K: Datum, V: Datum>(
        &self,
        topic: &str,
        store: impl Into<Materialized>,
    ) -> GlobalKTable<K, V> {
        let mut graph = self.graph.borrow_mut();
        let name = store.into().name(&mut graph, &format!("{topic}-"));
        let rows = KeyValueState::<K, V>::new(&mut graph, &name, by_type::<K>());
        let source = graph.number("KSTREAM-SOURCE-");
        let (name, topic, store) = (graph.number("KTABLE-SOURCE-"), graph.topic(topic, false), rows.store);
        graph.add(&[ROOT], &name.clone(), Traits::default(), move |writer| {
            writer.global_table(&source, &name, topic, store);
        });
        GlobalKTable { view: Arc::new(GlobalState(rows)) }
    }

    /// Takes the time of each record of a topic, or of a pattern's topics, from its value. `extract` is given the
    /// value and the record's timestamp, and gives the time; both are milliseconds since 1970.
    ///
    /// A record without a value keeps its timestamp. One with a time below 0, or with a value of another type,
    /// counts as one that cannot be read.
    pub fn timestamp_extractor<V: Datum>(&self, topic: &str, extract: impl Fn(&V, i64) -> i64 + Send + Sync + 'static) {
        let extract = move |value: &[u8], Timestamp(own)| Ok(Timestamp(extract(&V::decode(value)?, own)));
        self.graph.borrow_mut().extractors.insert(topic.to_owned(), Arc::new(extract));
    }

    /// A store for operators of one's own: [`KStream::process`].
    #[must_use]
    pub fn key_value_store<K: Datum, V: Datum>(&self, name: &str) -> crate::KeyValueStore<K, V> {
        let mut graph = self.graph.borrow_mut();
        let rows = KeyValueState::new(&mut graph, name, by_type::<K>());
        graph.add(&[ROOT], name, Traits::default(), |_| {});
        crate::KeyValueStore(rows)
    }
}

/// Stands for a pattern among the names of topics, none of which has a slash.
pub(crate) fn name_of_pattern(pattern: &str) -> String {
    format!("/{pattern}/")
}

//! Cogroup: aggregates several grouped streams into one table.

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::operators::builder::Materialized;
use crate::operators::grouped::{
    AggregateFunctions, AggregatedTable, KGroupedStream, StreamAggregate,
};
use crate::operators::ktable::KTable;
use crate::operators::windowed::session::session_merger;
use crate::operators::windowed::{WindowDefinition, WindowTable, Windows};
use crate::record::Change;
use crate::runtime::context::{ChangeForwarder, change_operator};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
use crate::runtime::state::KeyValueState;
use crate::window::{EmitStrategy, SessionWindows, Windowed};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

/// Several grouped streams that update one shared aggregate per key. Each stream has its own aggregator function.
pub struct CogroupedKStream<K, A> {
    graph: Rc<RefCell<OperatorGraph>>,
    keys: SharedKeyCodec<K>,
    groups: Vec<Box<dyn TypeErasedCogroupInput<K, A>>>,
}

/// Cogrouped streams that are aggregated by key and window.
pub struct TimeWindowedCogroupedKStream<K, A> {
    groups: CogroupedKStream<K, A>,
    windows: Windows,
}

/// Cogrouped streams that are aggregated by key and session.
pub struct SessionWindowedCogroupedKStream<K, A> {
    groups: CogroupedKStream<K, A>,
    windows: SessionWindows,
}

type Initializer<A> = Arc<dyn Fn() -> Option<A> + Send + Sync>;

/// The state store that holds the aggregate shared by all streams of a cogroup.
enum CogroupStore<'a, K, A> {
    Rows(&'a KeyValueState<K, A>, &'a Rc<AggregatedTable<K, A>>),
    Windows(&'a WindowTable<K, A>),
}

/// A grouped stream with its value type erased.
trait TypeErasedCogroupInput<K, A> {
    /// Repartitions the stream if its key was changed. Returns the operator that the aggregation should read from, and
    /// the names of that operator's source nodes.
    fn repartition_if_needed(
        &self,
        graph: &mut OperatorGraph,
        store: &str,
    ) -> (usize, BTreeSet<String>);

    /// Adds the operator that aggregates this stream. `parent` is the index of its parent operator.
    fn add_aggregation(
        &self,
        graph: &mut OperatorGraph,
        parent: usize,
        start: &Initializer<A>,
        cogroup_store: &CogroupStore<'_, K, A>,
    ) -> usize;
}

type Aggregator<K, V, A> = Arc<dyn Fn(&K, &V, Option<A>) -> Option<A> + Send + Sync>;

struct CogroupInput<K, V, A> {
    stream: KGroupedStream<K, V>,
    add: Aggregator<K, V, A>,
}

const AGGREGATE_NAME_PREFIX: &str = "COGROUPKSTREAM-AGGREGATE-";

const INITIALIZED_EXPECT_MESSAGE: &str = "the aggregate should have been initialized";

impl<K: Key, V: Value> KGroupedStream<K, V> {
    /// Starts a cogroup. `add` is the aggregator for this stream's values.
    #[must_use]
    pub fn cogroup<A: Datum, R: Value<NonNull = A>>(
        &self,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
    ) -> CogroupedKStream<K, A> {
        let cogroup = CogroupedKStream {
            graph: self.stream.graph.clone(),
            keys: self.stream.keys.clone(),
            groups: Vec::new(),
        };
        cogroup.cogroup(self, add)
    }
}

impl<K: Key, A: Datum> CogroupedKStream<K, A> {
    /// Adds another stream, with `add` as the aggregator for its values.
    #[must_use]
    pub fn cogroup<V: Value, R: Value<NonNull = A>>(
        mut self,
        group: &KGroupedStream<K, V>,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
    ) -> CogroupedKStream<K, A> {
        let add = move |key: &K, value: &V, so_far: Option<A>| {
            add(key, value, so_far.expect(INITIALIZED_EXPECT_MESSAGE)).into_non_null()
        };
        self.groups.push(Box::new(CogroupInput {
            stream: group.clone(),
            add: Arc::new(add),
        }));
        self
    }

    /// Aggregates the values of all cogrouped streams by key. `start` returns the initial value of each aggregate.
    #[must_use]
    pub fn aggregate(
        self,
        start: impl Fn() -> A + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<K, A> {
        let mut graph = self.graph.borrow_mut();
        let store = store
            .into()
            .name_or_generate(&mut graph, AGGREGATE_NAME_PREFIX);
        let rows = KeyValueState::<K, A>::new(&mut graph, &store, self.keys.clone());
        let table = Rc::new(AggregatedTable::new(Arc::new(rows.clone()), rows.store));

        let start: Initializer<A> = Arc::new(move || Some(start()));
        let (operator, name) = self.merge_aggregations::<K>(
            &mut graph,
            &store,
            &start,
            &CogroupStore::Rows(&rows, &table),
        );

        KTable::new(
            &self.graph,
            operator,
            name.clone(),
            BTreeSet::from([name]),
            self.keys.clone(),
            table,
        )
    }

    /// Groups the events into fixed-size windows.
    #[must_use]
    pub fn windowed_by(self, windows: impl Into<Windows>) -> TimeWindowedCogroupedKStream<K, A> {
        TimeWindowedCogroupedKStream {
            groups: self,
            windows: windows.into(),
        }
    }

    /// Groups the events into sessions separated by an inactivity gap.
    #[must_use]
    pub fn windowed_by_session(
        self,
        windows: SessionWindows,
    ) -> SessionWindowedCogroupedKStream<K, A> {
        SessionWindowedCogroupedKStream {
            groups: self,
            windows,
        }
    }

    fn aggregate_windows(
        &self,
        windowing: WindowDefinition<K, A>,
        start: &Initializer<A>,
        store: Materialized,
    ) -> KTable<Windowed<K>, A> {
        let mut graph = self.graph.borrow_mut();
        let store = store.name_or_generate(&mut graph, AGGREGATE_NAME_PREFIX);
        let windows = WindowTable::new(
            &mut graph,
            &store,
            self.keys.clone(),
            windowing,
            EmitStrategy::OnWindowUpdate,
        );

        let (operator, name) = self.merge_aggregations::<Windowed<K>>(
            &mut graph,
            &store,
            start,
            &CogroupStore::Windows(&windows),
        );

        windows.downstream_table(&self.graph, operator, name.clone(), BTreeSet::from([name]))
    }

    /// Adds one aggregation operator per stream, followed by a merge operator that combines their outputs into one
    /// table. Returns the merge operator's index and name. `R` is the key type of that table.
    fn merge_aggregations<R: 'static>(
        &self,
        graph: &mut OperatorGraph,
        store: &str,
        start: &Initializer<A>,
        cogroup_store: &CogroupStore<'_, K, A>,
    ) -> (usize, String) {
        // Generated names are numbered, so all streams are repartitioned before any aggregation is added.
        let mut parents = Vec::new();
        let mut all_sources = BTreeSet::new();
        for group in &self.groups {
            let (parent, sources) = group.repartition_if_needed(graph, store);
            parents.push(parent);
            all_sources.extend(sources);
        }
        graph.copartition_groups.push(all_sources);

        let mut aggregations = Vec::new();
        for (group, parent) in self.groups.iter().zip(parents) {
            aggregations.push(group.add_aggregation(graph, parent, start, cogroup_store));
        }

        let name = graph.generate_name("COGROUPKSTREAM-MERGE-");
        let properties = OperatorProperties::unversioned();
        let operator = graph.add_processor(&aggregations, &name, properties, &[], |next| {
            let next = ChangeForwarder::<R, A>::new(next);
            change_operator(move |context, change: Change<'_, R, A>| next.forward(context, change))
        });

        (operator, name)
    }
}

impl<K: Key, A: Datum> TimeWindowedCogroupedKStream<K, A> {
    /// Aggregates by key and window. `start` returns the initial value.
    #[must_use]
    pub fn aggregate(
        self,
        start: impl Fn() -> A + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        let start: Initializer<A> = Arc::new(move || Some(start()));
        self.groups
            .aggregate_windows(WindowDefinition::Fixed(self.windows), &start, store.into())
    }
}

impl<K: Key, A: Datum> SessionWindowedCogroupedKStream<K, A> {
    /// Aggregates by key and session. `start` returns the initial value, and `join` merges two aggregates when a record
    /// connects their sessions.
    #[must_use]
    pub fn aggregate<R: Value<NonNull = A>>(
        self,
        start: impl Fn() -> A + Send + Sync + 'static,
        join: impl Fn(&K, A, A) -> R + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        let start: Initializer<A> = Arc::new(move || Some(start()));
        let windowing =
            WindowDefinition::Sessions(self.windows, session_merger(start.clone(), join));
        self.groups
            .aggregate_windows(windowing, &start, store.into())
    }
}

impl<K: Key, V: Value, A: Datum> TypeErasedCogroupInput<K, A> for CogroupInput<K, V, A> {
    fn repartition_if_needed(
        &self,
        graph: &mut OperatorGraph,
        store: &str,
    ) -> (usize, BTreeSet<String>) {
        self.stream.repartition_if_needed(graph, store)
    }

    fn add_aggregation(
        &self,
        graph: &mut OperatorGraph,
        parent: usize,
        start: &Initializer<A>,
        cogroup_store: &CogroupStore<'_, K, A>,
    ) -> usize {
        let name = graph.generate_name(AGGREGATE_NAME_PREFIX);
        let functions = AggregateFunctions {
            start: start.clone(),
            add: self.add.clone(),
            index: None,
        };

        match *cogroup_store {
            CogroupStore::Rows(rows, table) => StreamAggregate::add_to_graph(
                graph,
                parent,
                &name,
                rows.clone(),
                table.clone(),
                functions,
            ),
            CogroupStore::Windows(windows) => {
                windows.add_aggregation(graph, parent, &name, functions)
            }
        }
    }
}

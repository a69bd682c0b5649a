//! Several grouped streams that make one aggregate together.

use crate::datum::{Codec, Datum, Key, Value};
use crate::operators::builder::Materialized;
use crate::operators::grouped::{Aggregate, Aggregated, Fold, KGroupedStream};
use crate::operators::ktable::KTable;
use crate::operators::windowed::session::merge;
use crate::operators::windowed::{Cut, WindowTable, Windows};
use crate::record::Change;
use crate::runtime::context::{Context, NextChange, Outcome, Slot, each_change};
use crate::runtime::graph::{Graph, Traits};
use crate::runtime::state::KeyValueState;
use crate::window::{EmitStrategy, SessionWindows, Windowed};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

/// Grouped streams with what each adds to a common aggregate.
pub struct CogroupedKStream<K, A> {
    graph: Rc<RefCell<Graph>>,
    keys: Codec<K>,
    groups: Vec<Box<dyn Member<K, A>>>,
}

/// Grouped streams whose common aggregate is made by key and window.
pub struct TimeWindowedCogroupedKStream<K, A> {
    groups: CogroupedKStream<K, A>,
    windows: Windows,
}

/// Grouped streams whose common aggregate is made by key and session.
pub struct SessionWindowedCogroupedKStream<K, A> {
    groups: CogroupedKStream<K, A>,
    windows: SessionWindows,
}

type Start<A> = Arc<dyn Fn() -> Option<A> + Send + Sync>;

/// Where the common aggregate is kept.
enum Kept<'a, K, A> {
    Rows(&'a KeyValueState<K, A>, &'a Rc<Aggregated<K, A>>),
    Windows(&'a WindowTable<K, A>),
}

/// A grouped stream without the type of its values.
trait Member<K, A> {
    /// The operator below which the aggregation may stand, with its sources.
    fn settle(&self, graph: &mut Graph, store: &str) -> (usize, BTreeSet<String>);

    /// Adds the aggregation of this stream below `above`.
    fn add(&self, graph: &mut Graph, above: usize, start: &Start<A>, kept: &Kept<'_, K, A>) -> usize;
}

type Add<K, V, A> = Arc<dyn Fn(&K, &V, Option<A>) -> Option<A> + Send + Sync>;

struct Group<K, V, A> {
    stream: KGroupedStream<K, V>,
    add: Add<K, V, A>,
}

const AGGREGATE: &str = "COGROUPKSTREAM-AGGREGATE-";

const STARTED: &str = "an aggregation starts from its initial value";

impl<K: Key, V: Value> KGroupedStream<K, V> {
    /// Begins an aggregate of several streams; this one's values are put to it by `add`.
    #[must_use]
    pub fn cogroup<A: Datum, R: Value<Some = A>>(
        &self,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
    ) -> CogroupedKStream<K, A> {
        let (graph, keys) = (self.stream.graph.clone(), self.stream.keys.clone());
        CogroupedKStream { graph, keys, groups: Vec::new() }.cogroup(self, add)
    }
}

impl<K: Key, A: Datum> CogroupedKStream<K, A> {
    /// Another stream, whose values are put to the aggregate by `add`.
    #[must_use]
    pub fn cogroup<V: Value, R: Value<Some = A>>(
        mut self,
        group: &KGroupedStream<K, V>,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
    ) -> CogroupedKStream<K, A> {
        let add = move |key: &K, value: &V, so_far: Option<A>| add(key, value, so_far.expect(STARTED)).into_some();
        self.groups.push(Box::new(Group { stream: group.clone(), add: Arc::new(add) }));
        self
    }

    /// The aggregate of each key; `start` gives that of no value.
    #[must_use]
    pub fn aggregate(
        self,
        start: impl Fn() -> A + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<K, A> {
        let mut graph = self.graph.borrow_mut();
        let store = store.into().name(&mut graph, AGGREGATE);
        let rows = KeyValueState::<K, A>::new(&mut graph, &store, self.keys.clone());
        let table = Rc::new(Aggregated::new(Arc::new(rows.clone()), rows.store));
        let start: Start<A> = Arc::new(move || Some(start()));
        let (operator, name) = self.gather::<K>(&mut graph, &store, &start, &Kept::Rows(&rows, &table));
        KTable::new(&self.graph, operator, name.clone(), BTreeSet::from([name]), self.keys.clone(), table)
    }

    /// Cuts the events into windows of a fixed length.
    #[must_use]
    pub fn windowed_by(self, windows: impl Into<Windows>) -> TimeWindowedCogroupedKStream<K, A> {
        TimeWindowedCogroupedKStream { groups: self, windows: windows.into() }
    }

    /// Cuts the events into sessions, which end with a gap.
    #[must_use]
    pub fn windowed_by_session(self, windows: SessionWindows) -> SessionWindowedCogroupedKStream<K, A> {
        SessionWindowedCogroupedKStream { groups: self, windows }
    }

    fn keep_windows(&self, cut: Cut<K, A>, start: &Start<A>, store: Materialized) -> KTable<Windowed<K>, A> {
        let mut graph = self.graph.borrow_mut();
        let store = store.name(&mut graph, AGGREGATE);
        let cut = (cut, EmitStrategy::OnWindowUpdate);
        let windows = WindowTable::new(&mut graph, &store, self.keys.clone(), cut);
        let (operator, name) = self.gather::<Windowed<K>>(&mut graph, &store, start, &Kept::Windows(&windows));
        windows.below(&self.graph, operator, name.clone(), BTreeSet::from([name]))
    }

    /// Puts all streams to the aggregate. Gives the operator, with its name, through which all changes of rows go; `R`
    /// is the type of their keys.
    fn gather<R: 'static>(
        &self,
        graph: &mut Graph,
        store: &str,
        start: &Start<A>,
        kept: &Kept<'_, K, A>,
    ) -> (usize, String) {
        let settled: Vec<_> = self.groups.iter().map(|group| group.settle(graph, store)).collect();
        graph.copartitioned.push(settled.iter().flat_map(|(_, sources)| sources.clone()).collect());
        let groups = self.groups.iter().zip(&settled);
        let added: Vec<usize> = groups.map(|(group, (above, _))| group.add(graph, *above, start, kept)).collect();
        let name = graph.number("COGROUPKSTREAM-MERGE-");
        let traits = Traits { versioned: Some(false), ..Traits::default() };
        let operator = graph.add(&added, &name, traits, {
            let name = name.clone();
            move |writer| {
                writer.processor(&name, &writer.parents(), &[], |next| {
                    let next = NextChange::<R, A>::new(next);
                    each_change(move |context: &mut Context<'_>, change: Change<'_, R, A>| -> Outcome {
                        next.forward(context, change)
                    })
                });
            }
        });
        (operator, name)
    }
}

impl<K: Key, A: Datum> TimeWindowedCogroupedKStream<K, A> {
    /// The aggregate of each key and window; `start` gives that of no value.
    #[must_use]
    pub fn aggregate(
        self,
        start: impl Fn() -> A + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        let start: Start<A> = Arc::new(move || Some(start()));
        self.groups.keep_windows(Cut::Fixed(self.windows), &start, store.into())
    }
}

impl<K: Key, A: Datum> SessionWindowedCogroupedKStream<K, A> {
    /// The aggregate of each key and session; `start` gives that of no value. `join` makes one of two when a record
    /// joins their sessions.
    #[must_use]
    pub fn aggregate<R: Value<Some = A>>(
        self,
        start: impl Fn() -> A + Send + Sync + 'static,
        join: impl Fn(&K, A, A) -> R + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        let start: Start<A> = Arc::new(move || Some(start()));
        let cut = Cut::Sessions(self.windows, merge(start.clone(), join));
        self.groups.keep_windows(cut, &start, store.into())
    }
}

impl<K: Key, V: Value, A: Datum> Member<K, A> for Group<K, V, A> {
    fn settle(&self, graph: &mut Graph, store: &str) -> (usize, BTreeSet<String>) {
        self.stream.settle(graph, store)
    }

    fn add(&self, graph: &mut Graph, above: usize, start: &Start<A>, kept: &Kept<'_, K, A>) -> usize {
        let name = graph.number(AGGREGATE);
        let fold = Fold { start: start.clone(), add: self.add.clone() };
        let (rows, table) = match *kept {
            Kept::Rows(rows, table) => (rows.clone(), table.clone()),
            Kept::Windows(windows) => return windows.put(graph, above, &name, fold),
        };
        let traits = Traits { versioned: Some(false), ..Traits::default() };
        graph.add(&[above], &name.clone(), traits, move |writer| {
            let tells_old = table.tells_old.get();
            writer.processor(&name, &writer.parents(), &[rows.store], move |next| {
                let (rows, fold, next) = (rows.clone(), fold.clone(), Arc::new(NextChange::new(next)));
                Slot::on_record::<K, V>(Aggregate { rows, fold, tells_old, next })
            });
        })
    }
}

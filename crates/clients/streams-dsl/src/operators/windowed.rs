//! Windowed aggregations.

mod aggregate;
pub(crate) mod index;
pub(crate) mod session;
pub(crate) mod sliding;
pub(crate) mod time_window;

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::error::TaskError;
use crate::operators::builder::Materialized;
use crate::operators::grouped::{AggregateFunctions, AggregatedTable, KGroupedStream};
use crate::operators::ktable::KTable;
use crate::operators::windowed::index::WindowIndex;
use crate::operators::windowed::session::{SessionMerger, SessionWindowAggregate, session_merger};
use crate::operators::windowed::sliding::SlidingWindowAggregate;
use crate::operators::windowed::time_window::TimeWindowAggregate;
use crate::runtime::changelog_format::WindowChangelogFormat;
use crate::runtime::context::{ChangeForwarder, TaskContext, TypeErasedOperator};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
use crate::runtime::state::{SegmentedStore, TableView, decode_error, decode_timestamped};
use crate::window::{
    EmitStrategy, SessionWindows, SlidingWindows, TimeWindows, Windowed, session_keys,
    time_window_keys,
};
pub(crate) use aggregate::{WindowAggregateCommon, ZERO_SEQUENCE_SUFFIX};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;
use types::Timestamp;

/// Fixed-size windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Windows {
    /// Tumbling or hopping.
    Time(TimeWindows),
    /// Sliding.
    Sliding(SlidingWindows),
}

impl From<TimeWindows> for Windows {
    fn from(windows: TimeWindows) -> Windows {
        Windows::Time(windows)
    }
}

impl From<SlidingWindows> for Windows {
    fn from(windows: SlidingWindows) -> Windows {
        Windows::Sliding(windows)
    }
}

/// A stream grouped by key and window, ready to be aggregated.
pub struct TimeWindowedKStream<K, V> {
    group: KGroupedStream<K, V>,
    windows: Windows,
    emit_strategy: EmitStrategy,
}

/// A stream grouped by key and session, ready to be aggregated.
pub struct SessionWindowedKStream<K, V> {
    group: KGroupedStream<K, V>,
    windows: SessionWindows,
    emit_strategy: EmitStrategy,
}

impl<K: Key, V: Value> KGroupedStream<K, V> {
    /// Groups the events into fixed-size windows.
    #[must_use]
    pub fn windowed_by(&self, windows: impl Into<Windows>) -> TimeWindowedKStream<K, V> {
        TimeWindowedKStream {
            group: self.clone(),
            windows: windows.into(),
            emit_strategy: EmitStrategy::OnWindowUpdate,
        }
    }

    /// Groups the events into sessions separated by an inactivity gap.
    #[must_use]
    pub fn windowed_by_session(&self, windows: SessionWindows) -> SessionWindowedKStream<K, V> {
        SessionWindowedKStream {
            group: self.clone(),
            windows,
            emit_strategy: EmitStrategy::OnWindowUpdate,
        }
    }
}

impl<K: Key, V: Value> TimeWindowedKStream<K, V> {
    /// Sets when results are emitted.
    #[must_use]
    pub fn emit_strategy(self, emit_strategy: EmitStrategy) -> TimeWindowedKStream<K, V> {
        TimeWindowedKStream {
            emit_strategy,
            ..self
        }
    }

    /// Counts the events of each key and window. Null values are counted, except in sliding windows.
    #[must_use]
    pub fn count(&self, store: impl Into<Materialized>) -> KTable<Windowed<K>, i64> {
        let store = store.into();
        let mut graph = self.group.stream.graph.borrow_mut();
        let name = match self.windows {
            Windows::Time(_) => store.count_store_name(&mut graph, "KSTREAM-AGGREGATE-"),
            Windows::Sliding(_) => store.name_or_generate(&mut graph, "KSTREAM-AGGREGATE-"),
        };
        drop(graph);

        self.add_aggregation("KSTREAM-AGGREGATE-", &name, AggregateFunctions::count())
    }

    /// Combines the values of each key and window with `reduce`.
    #[must_use]
    pub fn reduce(
        &self,
        reduce: impl Fn(&V::NonNull, &V) -> V + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, V::NonNull> {
        let name = store
            .into()
            .name_or_generate(&mut self.group.stream.graph.borrow_mut(), "KSTREAM-REDUCE-");
        self.add_aggregation("KSTREAM-REDUCE-", &name, AggregateFunctions::reduce(reduce))
    }

    /// Aggregates the values of each key and window.
    #[must_use]
    pub fn aggregate<A: Datum, R: Value<NonNull = A>>(
        &self,
        start: impl Fn() -> A + Send + Sync + 'static,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        self.aggregate_with_index(start, add, None, store)
    }

    /// Aggregates the values of each key and window, and applies `index` to each new aggregate. Sliding windows copy
    /// their aggregates to other windows, so a topology is invalid if they have an index.
    #[must_use]
    pub fn aggregate_with_index<A: Datum, R: Value<NonNull = A>>(
        &self,
        start: impl Fn() -> A + Send + Sync + 'static,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
        index: Option<WindowIndex<V, A>>,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        let mut graph = self.group.stream.graph.borrow_mut();
        let name = store
            .into()
            .name_or_generate(&mut graph, "KSTREAM-AGGREGATE-");

        if index.is_some() && matches!(self.windows, Windows::Sliding(_)) {
            graph.set_invalid(format!(
                "{name} has sliding windows, which do not support a window index"
            ));
        }
        drop(graph);

        let fold = AggregateFunctions {
            index,
            ..AggregateFunctions::aggregate(start, add)
        };
        self.add_aggregation("KSTREAM-AGGREGATE-", &name, fold)
    }

    fn add_aggregation<A: Datum>(
        &self,
        prefix: &str,
        store: &str,
        fold: AggregateFunctions<K, V, A>,
    ) -> KTable<Windowed<K>, A> {
        self.group.aggregate_windows(
            prefix,
            store,
            WindowDefinition::Fixed(self.windows),
            self.emit_strategy,
            fold,
        )
    }
}

impl<K: Key, V: Value> SessionWindowedKStream<K, V> {
    /// Sets when results are emitted.
    #[must_use]
    pub fn emit_strategy(self, emit_strategy: EmitStrategy) -> SessionWindowedKStream<K, V> {
        SessionWindowedKStream {
            emit_strategy,
            ..self
        }
    }

    /// Counts the events of each key and session, including null values.
    #[must_use]
    pub fn count(&self, store: impl Into<Materialized>) -> KTable<Windowed<K>, i64> {
        let name = store.into().count_store_name(
            &mut self.group.stream.graph.borrow_mut(),
            "KSTREAM-AGGREGATE-",
        );
        let add = |_: &K, so_far: Option<i64>, count: i64| Some(so_far.unwrap_or(0) + count);
        self.add_aggregation(
            "KSTREAM-AGGREGATE-",
            &name,
            AggregateFunctions::count(),
            Arc::new(add),
        )
    }

    /// Combines the values of each key and session with `reduce`.
    #[must_use]
    pub fn reduce(
        &self,
        reduce: impl Fn(&V::NonNull, &V) -> V + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, V::NonNull> {
        let name = store
            .into()
            .name_or_generate(&mut self.group.stream.graph.borrow_mut(), "KSTREAM-REDUCE-");

        let reduce = Arc::new(reduce);
        let fold = AggregateFunctions::reduce({
            let reduce = reduce.clone();
            move |so_far, value| reduce(so_far, value)
        });

        let merge = move |_: &K, so_far: Option<V::NonNull>, session: V::NonNull| match so_far {
            Some(so_far) => reduce(&so_far, &V::from_nullable(Some(session))?).into_non_null(),
            None => Some(session),
        };

        self.add_aggregation("KSTREAM-REDUCE-", &name, fold, Arc::new(merge))
    }

    /// Aggregates the values of each key and session. `join` merges two aggregates when a record connects their
    /// sessions.
    #[must_use]
    pub fn aggregate<A: Datum, R: Value<NonNull = A>, S: Value<NonNull = A>>(
        &self,
        start: impl Fn() -> A + Send + Sync + 'static,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
        join: impl Fn(&K, A, A) -> S + Send + Sync + 'static,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        self.aggregate_with_index(start, add, join, None, store)
    }

    /// Aggregates like [`SessionWindowedKStream::aggregate`], and applies `index` to each new aggregate.
    #[must_use]
    pub fn aggregate_with_index<A: Datum, R: Value<NonNull = A>, S: Value<NonNull = A>>(
        &self,
        start: impl Fn() -> A + Send + Sync + 'static,
        add: impl Fn(&K, &V, A) -> R + Send + Sync + 'static,
        join: impl Fn(&K, A, A) -> S + Send + Sync + 'static,
        index: Option<WindowIndex<V, A>>,
        store: impl Into<Materialized>,
    ) -> KTable<Windowed<K>, A> {
        let name = store.into().name_or_generate(
            &mut self.group.stream.graph.borrow_mut(),
            "KSTREAM-AGGREGATE-",
        );

        let fold = AggregateFunctions {
            index,
            ..AggregateFunctions::aggregate(start, add)
        };
        let merge = session_merger(fold.start.clone(), join);
        self.add_aggregation("KSTREAM-AGGREGATE-", &name, fold, merge)
    }

    fn add_aggregation<A: Datum>(
        &self,
        prefix: &str,
        store: &str,
        fold: AggregateFunctions<K, V, A>,
        merge: SessionMerger<K, A>,
    ) -> KTable<Windowed<K>, A> {
        self.group.aggregate_windows(
            prefix,
            store,
            WindowDefinition::Sessions(self.windows, merge),
            self.emit_strategy,
            fold,
        )
    }
}

impl<K: Key, V: Value> KGroupedStream<K, V> {
    fn aggregate_windows<A: Datum>(
        &self,
        prefix: &str,
        store: &str,
        windowing: WindowDefinition<K, A>,
        emit_strategy: EmitStrategy,
        fold: AggregateFunctions<K, V, A>,
    ) -> KTable<Windowed<K>, A> {
        let mut graph = self.stream.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name(), prefix);
        let table = WindowTable::new(
            &mut graph,
            store,
            self.stream.keys.clone(),
            windowing,
            emit_strategy,
        );

        let (parent, sources) = self.repartition_if_needed(&mut graph, store);
        let operator = table.add_aggregation(&mut graph, parent, &name, fold);
        table.downstream_table(&self.stream.graph, operator, name, sources)
    }
}

/// The window definition.
pub(crate) enum WindowDefinition<K, A> {
    Fixed(Windows),
    Sessions(SessionWindows, SessionMerger<K, A>),
}

impl<K, A> Clone for WindowDefinition<K, A> {
    fn clone(&self) -> Self {
        match self {
            WindowDefinition::Fixed(windows) => WindowDefinition::Fixed(*windows),
            WindowDefinition::Sessions(windows, merge) => {
                WindowDefinition::Sessions(*windows, merge.clone())
            }
        }
    }
}

impl<K: Key, A: Datum> WindowDefinition<K, A> {
    /// Returns how long after its end a window accepts records, in milliseconds.
    fn grace_ms(&self) -> i64 {
        match self {
            WindowDefinition::Fixed(Windows::Time(windows)) => windows.grace_ms,
            WindowDefinition::Fixed(Windows::Sliding(windows)) => windows.grace_ms,
            WindowDefinition::Sessions(windows, _) => windows.gap_ms + windows.grace_ms,
        }
    }

    /// Returns how long the aggregation needs a window's row, in milliseconds.
    fn retention_ms(&self) -> i64 {
        match self {
            WindowDefinition::Fixed(Windows::Time(windows)) => windows.size_ms + windows.grace_ms,
            WindowDefinition::Fixed(Windows::Sliding(windows)) => {
                2 * windows.difference_ms + windows.grace_ms
            }
            WindowDefinition::Sessions(windows, _) => windows.gap_ms + windows.grace_ms,
        }
    }

    fn changelog_format(&self) -> WindowChangelogFormat {
        match *self {
            WindowDefinition::Fixed(Windows::Time(TimeWindows { size_ms, .. })) => {
                WindowChangelogFormat::Windows { size_ms }
            }
            WindowDefinition::Fixed(Windows::Sliding(windows)) => WindowChangelogFormat::Windows {
                size_ms: windows.difference_ms,
            },
            WindowDefinition::Sessions(..) => WindowChangelogFormat::Sessions,
        }
    }

    /// Creates the operator that aggregates events into this kind of window.
    fn create_operator<V: Value>(
        &self,
        parts: WindowAggregateCommon<K, V, A>,
        next: &[usize],
    ) -> TypeErasedOperator {
        let next = Arc::new(ChangeForwarder::new(next));

        match self.clone() {
            WindowDefinition::Fixed(Windows::Time(windows)) => {
                TypeErasedOperator::from_record_operator(TimeWindowAggregate {
                    windows,
                    parts,
                    next,
                })
            }
            WindowDefinition::Fixed(Windows::Sliding(windows)) => {
                TypeErasedOperator::from_record_operator(SlidingWindowAggregate {
                    windows,
                    parts,
                    next,
                })
            }
            WindowDefinition::Sessions(windows, merger) => {
                TypeErasedOperator::from_record_operator(SessionWindowAggregate {
                    windows,
                    merger,
                    parts,
                    next,
                })
            }
        }
    }
}

/// A table of aggregates by key and window, fed by one or more streams.
pub(crate) struct WindowTable<K, A> {
    windowing: WindowDefinition<K, A>,
    emit_strategy: EmitStrategy,
    grace_ms: i64,
    keys: SharedKeyCodec<K>,
    rows: SegmentedStore,
    table: Rc<AggregatedTable<Windowed<K>, A>>,
}

impl<K: Key, A: Datum> WindowTable<K, A> {
    pub(crate) fn new(
        graph: &mut OperatorGraph,
        store: &str,
        keys: SharedKeyCodec<K>,
        windowing: WindowDefinition<K, A>,
        emit_strategy: EmitStrategy,
    ) -> WindowTable<K, A> {
        let grace_ms = windowing.grace_ms();
        let format = windowing.changelog_format();
        let rows = SegmentedStore::new(graph, store, windowing.retention_ms(), format);

        let view = Arc::new(WindowView {
            rows,
            keys: keys.clone(),
            has_sessions: matches!(format, WindowChangelogFormat::Sessions),
            values: PhantomData,
        });
        let table = Rc::new(AggregatedTable::new(view, rows.store));

        WindowTable {
            windowing,
            emit_strategy,
            grace_ms,
            keys,
            rows,
            table,
        }
    }

    /// Adds an operator that aggregates the events of the operator `parent` into their windows.
    pub(crate) fn add_aggregation<V: Value>(
        &self,
        graph: &mut OperatorGraph,
        parent: usize,
        name: &str,
        functions: AggregateFunctions<K, V, A>,
    ) -> usize {
        let properties = OperatorProperties {
            grace_ms: Some(self.grace_ms),
            ..OperatorProperties::unversioned()
        };
        let mut stores = vec![self.rows.store];
        stores.extend(functions.index.as_ref().map(|index| index.store));

        let mut parts = WindowAggregateCommon {
            rows: self.rows,
            keys: self.keys.clone(),
            functions,
            emit: self.emit_strategy,
            stream_time_clock: graph.allocate_clock(),
            emitted_until_clock_index: graph.allocate_clock(),
            sends_old_values: false,
        };

        let windowing = self.windowing.clone();
        let table = self.table.clone();
        let node = name.to_owned();
        graph.add_operator(&[parent], name, properties, move |writer| {
            // Downstream operators can ask for old values until the nodes are written.
            parts.sends_old_values = table.sends_old_values.get();
            let delay_ms = parts.rows.retention_min_ms();

            writer.add_processor(&node, &writer.parent_names(), &stores, move |next| {
                windowing.create_operator(parts.clone(), next)
            });
            writer.follow_watermark(delay_ms);
        })
    }

    /// Returns the table that downstream operators see.
    pub(crate) fn downstream_table(
        &self,
        graph: &Rc<RefCell<OperatorGraph>>,
        operator: usize,
        name: String,
        sources: BTreeSet<String>,
    ) -> KTable<Windowed<K>, A> {
        let keys = self.keys.clone();
        let keys = match self.windowing {
            WindowDefinition::Fixed(Windows::Time(windows)) => {
                time_window_keys(keys, windows.size_ms)
            }
            WindowDefinition::Fixed(Windows::Sliding(windows)) => {
                time_window_keys(keys, windows.difference_ms)
            }
            WindowDefinition::Sessions(..) => session_keys(keys),
        };
        KTable::new(graph, operator, name, sources, keys, self.table.clone())
    }
}

/// The rows of a window table, read by key and window.
struct WindowView<K, A> {
    rows: SegmentedStore,
    keys: SharedKeyCodec<K>,
    /// Whether the table holds session windows. Unlike other windows, sessions are indexed by their end time and are
    /// stored without a separate timestamp.
    has_sessions: bool,
    values: PhantomData<fn() -> A>,
}

impl<K, A: Datum> TableView<Windowed<K>, A> for WindowView<K, A> {
    fn get(
        &self,
        context: &TaskContext<'_>,
        windowed: &Windowed<K>,
    ) -> Result<Option<(A, Timestamp)>, TaskError> {
        let key = self.keys.encode_to_vec(&windowed.key);
        let Timestamp(start) = windowed.start;
        let Timestamp(end) = windowed.end;

        if !self.has_sessions {
            let row = self.rows.get(context, &key, start, ZERO_SEQUENCE_SUFFIX);
            return row.map(|row| decode_timestamped(&row)).transpose();
        }

        let Some(row) = self.rows.get(context, &key, end, &start.to_be_bytes()) else {
            return Ok(None);
        };
        let aggregate = A::decode(&row).map_err(decode_error)?;
        Ok(Some((aggregate, windowed.end)))
    }
}

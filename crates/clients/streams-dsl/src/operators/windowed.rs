//! Windowed aggregations.

pub(crate) mod index;
pub(crate) mod session;
pub(crate) mod sliding;
pub(crate) mod time_window;

use crate::datum::{Datum, Key, SharedKeyCodec, Value, encode_datum};
use crate::error::TaskError;
use crate::operators::builder::Materialized;
use crate::operators::grouped::{AggregateFunctions, AggregatedTable, KGroupedStream};
use crate::operators::ktable::KTable;
use crate::operators::windowed::index::{WindowIndex, WindowSegments};
use crate::operators::windowed::session::{SessionMerger, SessionWindowAggregate, session_merger};
use crate::operators::windowed::sliding::SlidingWindowAggregate;
use crate::operators::windowed::time_window::TimeWindowAggregate;
use crate::record::{Change, Headers, Record};
use crate::runtime::changelog_format::WindowChangelogFormat;
use crate::runtime::context::{ChangeForwarder, ProcessResult, TaskContext, TypeErasedOperator};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
use crate::runtime::state::{
    SegmentedKey, SegmentedStore, SegmentedValue, TableView, decode_error, decode_timestamped,
    split_row_key,
};
use crate::window::{
    EmitStrategy, SessionWindows, SlidingWindows, TimeWindows, Windowed, session_keys,
    time_window_keys,
};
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

/// The parts of an aggregation that all kinds of windows have in common.
pub(crate) struct WindowAggregateCommon<K, V, A> {
    pub(crate) rows: SegmentedStore,
    pub(crate) keys: SharedKeyCodec<K>,
    pub(crate) functions: AggregateFunctions<K, V, A>,
    pub(crate) emit: EmitStrategy,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the highest event timestamp seen.
    pub(crate) stream_time_clock: usize,
    /// Index of the entry in `TaskContext::operator_clocks` that records how far in time the final window results have
    /// been emitted. Used only with `EmitStrategy::OnWindowClose`.
    pub(crate) emitted_until_clock_index: usize,
    pub(crate) sends_old_values: bool,
}

impl<K, V, A> Clone for WindowAggregateCommon<K, V, A> {
    fn clone(&self) -> Self {
        WindowAggregateCommon {
            keys: self.keys.clone(),
            functions: self.functions.clone(),
            ..*self
        }
    }
}

/// The four zero bytes that end the store key of a window. In the Kafka Streams key format, the window start is
/// followed by a sequence number, which is always 0 in stores that do not retain duplicates.
pub(crate) const ZERO_SEQUENCE_SUFFIX: &[u8] = &[0; 4];

/// Returns the store key of the window that starts at `start`, given the serialized record key.
pub(crate) fn window_key(key: &[u8], start: i64) -> SegmentedKey<'_> {
    SegmentedKey {
        key,
        time: start,
        suffix: ZERO_SEQUENCE_SUFFIX,
    }
}

/// A window being updated.
pub(crate) struct WindowUpdate<A> {
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// The previous aggregate and its timestamp.
    pub(crate) previous: Option<(A, Timestamp)>,
}

impl<K: Key, V: Value, A: Datum> WindowAggregateCommon<K, V, A> {
    pub(crate) fn encode_key(&self, key: &K) -> Vec<u8> {
        self.keys.encode_to_vec(key)
    }

    /// Adds an event to a window's aggregate. Emits the new aggregate immediately, unless the emit strategy is
    /// `OnWindowClose`.
    pub(crate) fn update_window(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
        key: &K,
        encoded_key: &[u8],
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        update: WindowUpdate<A>,
    ) -> ProcessResult {
        let (previous, timestamp) = match update.previous {
            Some((aggregate, stored_at)) => (Some(aggregate), stored_at.max(record.timestamp)),
            None => ((self.functions.start)(), record.timestamp),
        };
        let old = if self.sends_old_values {
            previous.clone()
        } else {
            None
        };

        let mut new = (self.functions.add)(key, record.value, previous);
        self.update_index(context, record, new.as_mut(), update.start)?;

        let row_key = window_key(encoded_key, update.start);
        self.put(context, row_key, new.as_ref(), timestamp);

        let window = Windowed {
            key: key.clone(),
            start: Timestamp(update.start),
            end: Timestamp(update.end),
        };
        let change = Change {
            key: &window,
            new: new.as_ref(),
            old: old.as_ref(),
            is_latest: true,
            timestamp,
            headers: record.headers,
        };
        self.emit_update(context, next, row_key, timestamp, change)
    }

    /// Applies the index, if there is one, to a window's new aggregate. `time` is the timestamp that the window is
    /// stored under.
    pub(crate) fn update_index(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
        aggregate: Option<&mut A>,
        time: i64,
    ) -> ProcessResult {
        let (Some(index), Some(aggregate)) = (&self.functions.index, aggregate) else {
            return Ok(());
        };

        let oldest_retained = self.rows.segment_of(self.rows.min_retained_time(context));
        let segments = WindowSegments {
            current: self.rows.segment_of(time),
            oldest_retained,
        };
        index.apply(context, record.value, record.timestamp, aggregate, segments)
    }

    /// Writes a window's aggregate and its timestamp to the store, or deletes it if `aggregate` is `None`.
    pub(crate) fn put(
        &self,
        context: &mut TaskContext<'_>,
        row_key: SegmentedKey<'_>,
        aggregate: Option<&A>,
        timestamp: Timestamp,
    ) {
        let prefix = &timestamp.0.to_be_bytes();
        let payload = aggregate.map(encode_datum);

        let value = payload
            .as_deref()
            .map(|payload| SegmentedValue { prefix, payload });
        self.put_cached(context, row_key, value, timestamp);
    }

    /// Writes a window's aggregate to the store, or deletes it if `value` is `None`. `logged_at` is the timestamp of
    /// the changelog record.
    pub(crate) fn put_cached(
        &self,
        context: &mut TaskContext<'_>,
        row_key: SegmentedKey<'_>,
        value: Option<SegmentedValue<'_>>,
        logged_at: Timestamp,
    ) {
        match self.emit {
            EmitStrategy::OnWindowUpdate => {
                self.rows.put_cached(context, row_key, value, logged_at)
            }
            EmitStrategy::OnWindowClose => {
                self.rows
                    .put(context, row_key, value, logged_at, Headers::NONE)
            }
        }
    }

    /// Emits a change to a window's aggregate. Emits nothing if the emit strategy is `OnWindowClose`.
    pub(crate) fn emit_update(
        &self,
        context: &mut TaskContext<'_>,
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        row_key: SegmentedKey<'_>,
        logged_at: Timestamp,
        change: Change<'_, Windowed<K>, A>,
    ) -> ProcessResult {
        if self.emit == EmitStrategy::OnWindowClose {
            return Ok(());
        }

        let row = || self.rows.row_key(row_key.key, row_key.time, row_key.suffix);
        next.emit(context, self.rows.store, row, logged_at, change)
    }

    /// Emits the final results of the closed windows that start between `first` and `last`.
    ///
    /// The results have no headers. In particular, they do not inherit the headers of the event that caused the windows
    /// to close.
    pub(crate) fn emit_closed_windows(
        &self,
        context: &mut TaskContext<'_>,
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        first: i64,
        last: i64,
        size_ms: i64,
    ) -> ProcessResult {
        for (row, value) in self.rows.fetch_all(context, first, last) {
            let (key, start, _) = split_row_key(&row);
            let (new, timestamp) = decode_timestamped::<A>(&value)?;

            let window = Windowed {
                key: self.keys.decode(key).map_err(decode_error)?,
                start: Timestamp(start),
                end: Timestamp(start + size_ms),
            };
            let change = Change {
                key: &window,
                new: Some(&new),
                old: None,
                is_latest: true,
                timestamp,
                headers: Headers::NONE,
            };
            next.forward(context, change)?;
        }

        Ok(())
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

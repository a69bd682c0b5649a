//! Windowed aggregations.

pub(crate) mod index;
pub(crate) mod session;
pub(crate) mod sliding;
pub(crate) mod time_window;

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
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
use crate::runtime::state::{SegmentedStore, TableView, decode_timestamped, split_row_key};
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
        let (store, mut graph) = (store.into(), self.group.stream.graph.borrow_mut());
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
            (WindowDefinition::Fixed(self.windows), self.emit_strategy),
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
            (
                WindowDefinition::Sessions(self.windows, merge),
                self.emit_strategy,
            ),
            fold,
        )
    }
}

impl<K: Key, V: Value> KGroupedStream<K, V> {
    fn aggregate_windows<A: Datum>(
        &self,
        prefix: &str,
        store: &str,
        windowing: (WindowDefinition<K, A>, EmitStrategy),
        fold: AggregateFunctions<K, V, A>,
    ) -> KTable<Windowed<K>, A> {
        let mut graph = self.stream.graph.borrow_mut();
        let name = graph.name_or_generate(self.explicit_name(), prefix);
        let table = WindowTable::new(&mut graph, store, self.stream.keys.clone(), windowing);
        let (above, sources) = self.repartition_if_needed(&mut graph, store);
        let operator = table.add_aggregation(&mut graph, above, &name, fold);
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
        (windowing, emit_strategy): (WindowDefinition<K, A>, EmitStrategy),
    ) -> WindowTable<K, A> {
        let (retention_ms, grace_ms) = match windowing {
            WindowDefinition::Fixed(Windows::Time(TimeWindows {
                size_ms, grace_ms, ..
            })) => (size_ms + grace_ms, grace_ms),
            WindowDefinition::Fixed(Windows::Sliding(SlidingWindows {
                difference_ms,
                grace_ms,
            })) => (2 * difference_ms + grace_ms, grace_ms),
            WindowDefinition::Sessions(SessionWindows { gap_ms, grace_ms }, _) => {
                (gap_ms + grace_ms, gap_ms + grace_ms)
            }
        };
        let form = match windowing {
            WindowDefinition::Fixed(Windows::Time(TimeWindows { size_ms, .. })) => {
                WindowChangelogFormat::Windows { size_ms }
            }
            WindowDefinition::Fixed(Windows::Sliding(windows)) => WindowChangelogFormat::Windows {
                size_ms: windows.difference_ms,
            },
            WindowDefinition::Sessions(..) => WindowChangelogFormat::Sessions,
        };
        let has_sessions = matches!(form, WindowChangelogFormat::Sessions);
        let rows = SegmentedStore::new(graph, store, retention_ms, form);
        let view = Arc::new(WindowView {
            rows,
            keys: keys.clone(),
            has_sessions,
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

    /// Adds an operator that aggregates the events of the parent operator `above` into their windows.
    pub(crate) fn add_aggregation<V: Value>(
        &self,
        graph: &mut OperatorGraph,
        above: usize,
        name: &str,
        functions: AggregateFunctions<K, V, A>,
    ) -> usize {
        let traits = OperatorProperties {
            is_versioned: Some(false),
            grace_ms: Some(self.grace_ms),
            ..OperatorProperties::default()
        };
        let (stream_time_clock, emitted_until_clock_index) =
            (graph.allocate_clock(), graph.allocate_clock());
        let WindowTable {
            windowing,
            emit_strategy,
            keys,
            rows,
            table,
            ..
        } = self;
        let (windowing, emit_strategy, keys, rows, table) = (
            windowing.clone(),
            *emit_strategy,
            keys.clone(),
            *rows,
            table.clone(),
        );
        let node = name.to_owned();
        graph.add_operator(&[above], name, traits, move |writer| {
            let sends_old_values = table.sends_old_values.get();
            let stores: Vec<usize> = functions
                .index
                .iter()
                .map(|index| index.store)
                .chain([rows.store])
                .collect();
            let parts = WindowAggregateCommon {
                rows,
                keys,
                functions,
                emit: emit_strategy,
                stream_time_clock,
                emitted_until_clock_index,
                sends_old_values,
            };
            writer.add_processor(&node, &writer.parent_names(), &stores, move |next| {
                let (parts, next) = (parts.clone(), Arc::new(ChangeForwarder::new(next)));
                match windowing.clone() {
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
            });
            writer.follow_watermark(rows.retention_min_ms());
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
        let WindowAggregateCommon {
            rows,
            emit,
            stream_time_clock,
            emitted_until_clock_index,
            sends_old_values,
            ..
        } = *self;
        WindowAggregateCommon {
            rows,
            keys: self.keys.clone(),
            functions: self.functions.clone(),
            emit,
            stream_time_clock,
            emitted_until_clock_index,
            sends_old_values,
        }
    }
}

/// The four zero bytes that end the store key of a window. In the Kafka Streams key format, the window start is
/// followed by a sequence number, which is always 0 in stores that do not retain duplicates.
pub(crate) const ZERO_SEQUENCE_SUFFIX: &[u8] = &[0; 4];

/// A window being updated.
pub(crate) struct WindowUpdate<A> {
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// The previous aggregate and its timestamp.
    pub(crate) previous: Option<(A, Timestamp)>,
}

impl<K: Key, V: Value, A: Datum> WindowAggregateCommon<K, V, A> {
    pub(crate) fn encode_key(&self, key: &K) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.keys.encode(key, &mut bytes);
        bytes
    }

    /// Adds an event to a window's aggregate. Emits the new aggregate immediately, unless the emit strategy is
    /// `OnWindowClose`.
    pub(crate) fn update_window(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
        key: &K,
        row: &[u8],
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        update: WindowUpdate<A>,
    ) -> ProcessResult {
        let WindowUpdate {
            start,
            end,
            previous,
        } = update;
        let (previous, at) = previous.unzip();
        let at = at.map_or(record.timestamp, |at| at.max(record.timestamp));
        let previous = previous.or_else(|| (self.functions.start)());
        let old = if self.sends_old_values {
            previous.clone()
        } else {
            None
        };
        let mut new = (self.functions.add)(key, record.value, previous);
        self.update_index(context, record, new.as_mut(), start)?;
        self.put(context, row, start, new.as_ref(), at);
        let key = Windowed {
            key: key.clone(),
            start: Timestamp(start),
            end: Timestamp(end),
        };
        let (new, old, headers) = (new.as_ref(), old.as_ref(), record.headers);
        let change = Change {
            key: &key,
            new,
            old,
            is_latest: true,
            timestamp: at,
            headers,
        };
        self.emit_update(
            context,
            next,
            (row, start, ZERO_SEQUENCE_SUFFIX),
            at,
            change,
        )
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
        index.apply(
            context,
            (record.value, record.timestamp),
            aggregate,
            segments,
        )
    }

    pub(crate) fn put(
        &self,
        context: &mut TaskContext<'_>,
        key: &[u8],
        start: i64,
        new: Option<&A>,
        at: Timestamp,
    ) {
        let (time, mut bytes) = (at.0.to_be_bytes(), Vec::new());
        let value = new.map(|new| {
            new.encode(&mut bytes);
            (&time[..], &bytes[..])
        });
        self.put_cached(context, (key, start, ZERO_SEQUENCE_SUFFIX), value, at);
    }

    /// Writes a window's aggregate to the store, or deletes it if `value` is `None`. `at` is the timestamp of the
    /// changelog record.
    pub(crate) fn put_cached(
        &self,
        context: &mut TaskContext<'_>,
        row: (&[u8], i64, &[u8]),
        value: Option<(&[u8], &[u8])>,
        at: Timestamp,
    ) {
        match self.emit {
            EmitStrategy::OnWindowUpdate => self.rows.put_cached(context, row, value, at),
            EmitStrategy::OnWindowClose => self.rows.put(context, row, value, (at, Headers::NONE)),
        }
    }

    /// Emits a change to a window's aggregate. Emits nothing if the emit strategy is `OnWindowClose`.
    pub(crate) fn emit_update(
        &self,
        context: &mut TaskContext<'_>,
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        (key, time, rest): (&[u8], i64, &[u8]),
        logged_at: Timestamp,
        change: Change<'_, Windowed<K>, A>,
    ) -> ProcessResult {
        if self.emit == EmitStrategy::OnWindowClose {
            return Ok(());
        }
        next.emit(
            context,
            self.rows.store,
            || self.rows.row_key(key, time, rest),
            logged_at,
            change,
        )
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
            let key = self
                .keys
                .decode(key)
                .map_err(crate::runtime::state::decode_error)?;
            let key = Windowed {
                key,
                start: Timestamp(start),
                end: Timestamp(start + size_ms),
            };
            let change = Change {
                key: &key,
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
        let mut key = Vec::new();
        self.keys.encode(&windowed.key, &mut key);
        if !self.has_sessions {
            return self
                .rows
                .get(context, &key, windowed.start.0, ZERO_SEQUENCE_SUFFIX)
                .map(|row| decode_timestamped(&row))
                .transpose();
        }
        let row = self.rows.get(
            context,
            &key,
            windowed.end.0,
            &windowed.start.0.to_be_bytes(),
        );
        let value = row
            .map(|row| A::decode(&row).map_err(crate::runtime::state::decode_error))
            .transpose()?;
        Ok(value.map(|value| (value, windowed.end)))
    }
}

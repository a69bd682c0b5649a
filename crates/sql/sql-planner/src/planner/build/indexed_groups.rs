//! Aggregation with a value index: `COUNT(DISTINCT)`, and `MIN` and `MAX` over a table.
//!
//! These aggregates depend on all values of their group. Keeping the values in the group's state would rewrite all of
//! them for each record, so a processor in front of the aggregation stores each value as a separate entry, under the
//! key (window start, group key, aggregate, value). The processor then passes only the changes to the aggregation.

use super::changes::{ASCENDING, KeyedRow, Route, RowChange, write_sortable, write_terminated};
use super::{
    DEFAULT_SIZE_PLUS_GRACE, PlanTopologyBuilder, ResultRows, SerializedKey, StreamOrTable,
    aggregate_windows, eval_row, finalize_aggregates,
};
use crate::aggregates::{AggregateCall, ValueIndex};
use crate::ast::{SortKey, Window, WindowKind};
use crate::expr::Expr;
use crate::planner::plan::{GroupByStep, Plan};
use crate::value::{Row, Value};
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::{
    Datum, KGroupedStream, KStream, KeyValueStore, Processor, ProcessorContext, Record, TaskError,
};

/// Maximum number of expired entries that are read from the store at a time.
const EXPIRY_BATCH_ENTRIES: usize = 1024;

type Context<'c, 't> = ProcessorContext<'c, 't, SerializedKey, Option<Row>>;

/// An aggregate whose arguments are columns of the repartitioned row.
struct IndexedCall {
    call: AggregateCall,
    index: Option<ValueIndex>,
    /// The column of the first argument.
    column: usize,
}

impl PlanTopologyBuilder<'_> {
    /// Builds a grouping for which [`GroupByStep::has_value_index`] is set. `key_of` returns a row's group.
    pub(super) fn build_indexed_group_by(
        &mut self,
        flow: StreamOrTable,
        plan: &Plan,
        group: &GroupByStep,
        key_of: impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + 'static,
    ) -> ResultRows {
        let is_table = matches!(flow, StreamOrTable::Rows(_));
        let (calls, arguments) = index_calls(&group.aggregates, is_table);
        let calls = Arc::new(calls);

        let changes = self.build_argument_changes(flow, arguments, key_of);
        let deltas = self.build_value_index(&changes, group, Arc::clone(&calls), is_table);

        // The indexer keeps the keys, so its output is still partitioned by group.
        let groups = deltas.mark_as_partitioned().group_by_key();
        let store = self.next_store_name("groups");
        aggregate_deltas(&groups, plan, group, calls, store)
    }

    /// Brings the changes of each group to one task, where a [`ValueIndexer`] converts them to deltas.
    fn build_value_index(
        &mut self,
        changes: &KStream<SerializedKey, RowChange>,
        group: &GroupByStep,
        calls: Arc<Vec<IndexedCall>>,
        is_table: bool,
    ) -> KStream<SerializedKey, Option<Row>> {
        let name = self.next_store_name("values");
        let indexer = ValueIndexer {
            calls,
            values: self.topology.key_value_store(&name),
            is_table,
            window: group.window.as_ref().map(IndexWindow::new),
            expired_before: 0,
        };

        changes
            .named(&name)
            .repartition()
            .process(&[&name], move || indexer.clone())
    }

    /// Converts the input to changes that are keyed by group, and whose rows hold the values of `arguments`.
    fn build_argument_changes(
        &mut self,
        flow: StreamOrTable,
        arguments: Vec<Expr>,
        key_of: impl Fn(&Row) -> Option<SerializedKey> + Send + Sync + 'static,
    ) -> KStream<SerializedKey, RowChange> {
        match flow {
            // An event without a group gets a null key, so that it is dropped and counted as in any other aggregation.
            StreamOrTable::Events(events) => events.flat_map(move |_, row: &Option<Row>| {
                let row = row.as_ref()?;
                let key = key_of(row);
                let values = eval_row(&arguments, &row.0);
                Some((key, RowChange::for_event(0, Some(values))))
            }),

            rows @ StreamOrTable::Rows(_) => self.build_changes(rows, 0, move |row: &Row| {
                let Some(key) = key_of(row) else {
                    return Route::NullKey;
                };
                let row = eval_row(&arguments, &row.0);
                Route::To(KeyedRow { key, row })
            }),
        }
    }
}

/// Returns the aggregates rewritten to read their arguments from consecutive columns, and those columns' expressions.
fn index_calls(aggregates: &[AggregateCall], is_table: bool) -> (Vec<IndexedCall>, Vec<Expr>) {
    let mut calls = Vec::new();
    let mut arguments = Vec::new();

    for call in aggregates {
        let column = arguments.len();
        calls.push(IndexedCall {
            call: call.reading_columns_from(column),
            index: call.value_index(is_table),
            column,
        });
        arguments.extend(call.arguments.iter().cloned());
    }

    (calls, arguments)
}

/// The tumbling window of an indexed grouping.
#[derive(Clone, Copy)]
struct IndexWindow {
    size_ms: i64,
    /// An upper bound on the grace period.
    grace_ms: i64,
}

impl IndexWindow {
    fn new(window: &Window) -> IndexWindow {
        let WindowKind::Tumbling(size) = window.window_kind else {
            unreachable!("only tumbling windows have an index")
        };

        let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        IndexWindow {
            size_ms: millis(size),
            grace_ms: millis(window.grace.unwrap_or(DEFAULT_SIZE_PLUS_GRACE)),
        }
    }

    /// Returns the start of the window that contains `time_ms`. A negative time belongs to the first window.
    fn start_of(self, time_ms: i64) -> i64 {
        time_ms.max(0) / self.size_ms * self.size_ms
    }
}

/// Applies the deltas of each group, or of each window of a group, to its state, and returns the results.
fn aggregate_deltas(
    groups: &KGroupedStream<SerializedKey, Option<Row>>,
    plan: &Plan,
    group: &GroupByStep,
    calls: Arc<Vec<IndexedCall>>,
    store: String,
) -> ResultRows {
    let initial = Row(calls
        .iter()
        .map(|indexed| indexed.call.initial_state())
        .collect());
    let start = move || initial.clone();
    let add = move |_: &SerializedKey, delta: &Option<Row>, state: Row| {
        apply_delta(&calls, delta.as_ref(), state)
    };

    if group.window.is_some() {
        // The value index already counts the distinct values.
        let value_sets = None;
        let states = aggregate_windows(groups, group, start, add, value_sets, store);
        ResultRows::Windows(finalize_aggregates(states, plan, group))
    } else {
        let states = groups.aggregate(start, add, store);
        let results = finalize_aggregates(states, plan, group);
        ResultRows::StreamOrTable(StreamOrTable::Rows(results))
    }
}

/// Applies a delta to a group's state. A delta holds the arguments of the removed row and of the added row, each as a
/// struct or `NULL`, followed by the new result of each indexed `MIN` and `MAX`.
fn apply_delta(calls: &[IndexedCall], delta: Option<&Row>, mut state: Row) -> Row {
    let Some([old, new, extremes @ ..]) = delta.map(|delta| &delta.0[..]) else {
        unreachable!("the indexer should emit only deltas")
    };

    let mut extremes = extremes.iter();
    for (IndexedCall { call, index, .. }, state) in calls.iter().zip(&mut state.0) {
        if let Some(ValueIndex::Min | ValueIndex::Max) = index {
            *state = extremes.next().cloned().unwrap_or_default();
            continue;
        }

        if let Value::Struct(row) = old {
            call.retract(state, row);
        }
        if let Value::Struct(row) = new {
            call.add(state, row);
        }
    }

    state
}

/// Maintains the value index, and converts row changes to the deltas that [`apply_delta`] takes. In a delta, the
/// argument of an indexed aggregate is `NULL` unless the value entered or left the group.
#[derive(Clone)]
struct ValueIndexer {
    calls: Arc<Vec<IndexedCall>>,
    /// Each entry holds the number of rows with the value and, for `MIN` and `MAX`, the value.
    values: KeyValueStore<Vec<u8>, Row>,
    is_table: bool,
    window: Option<IndexWindow>,
    /// The window start before which entries were last deleted. This only avoids scans: entries that an aborted
    /// transaction restores are deleted when the next window expires.
    expired_before: i64,
}

impl ValueIndexer {
    /// Adds `step` to the number of rows that have `value`, and replaces `value` with `NULL` if the group contains it
    /// both before and after.
    fn count(
        &self,
        context: &mut Context<'_, '_>,
        prefix: &[u8],
        index: ValueIndex,
        value: &mut Value,
        step: i64,
    ) -> Result<(), TaskError> {
        if value.is_null() {
            return Ok(());
        }

        // The order makes the result of `MIN` or `MAX` the first entry under the prefix.
        let order = SortKey {
            is_descending: index == ValueIndex::Max,
            ..ASCENDING
        };
        let mut key = prefix.to_vec();
        write_sortable(value, order, &mut key);

        let stored = context.get(&self.values, &key)?;
        let before = stored.and_then(|entry| entry.0[0].as_i64()).unwrap_or(0);
        let after = before + step;

        // A stream never removes a value, so only the first occurrence is written.
        if self.is_table || before == 0 {
            self.put_count(context, &key, index, value, after);
        }

        if before > 0 && after > 0 {
            *value = Value::Null;
        }
        Ok(())
    }

    /// Stores that `count` rows have `value`, or deletes the entry `key` if none has.
    fn put_count(
        &self,
        context: &mut Context<'_, '_>,
        key: &Vec<u8>,
        index: ValueIndex,
        value: &Value,
        count: i64,
    ) {
        if count <= 0 {
            context.put(&self.values, key, None);
            return;
        }

        // Only `MIN` and `MAX` read the value back from the entry.
        let kept = if index == ValueIndex::Distinct {
            Value::Null
        } else {
            value.clone()
        };
        context.put(
            &self.values,
            key,
            Some(&Row(vec![Value::BigInt(count), kept])),
        );
    }

    /// Counts the values of `change`, and returns its delta. `prefix` identifies the window and the group.
    fn index_change(
        &self,
        context: &mut Context<'_, '_>,
        mut prefix: Vec<u8>,
        change: &RowChange,
    ) -> Result<Row, TaskError> {
        let group_prefix_length = prefix.len();
        let mut old = change.old.clone();
        let mut new = change.new.clone();
        // The first two columns receive the old and the new arguments, after they have been counted.
        let mut delta = vec![Value::Null; 2];

        for call in self.calls.iter() {
            let Some(index) = call.index else { continue };
            prefix.truncate(group_prefix_length);
            prefix.extend_from_slice(&(call.column as u32).to_be_bytes());

            // The new value is counted first, so that an unchanged value never leaves the group.
            if let Some(Row(arguments)) = &mut new {
                self.count(context, &prefix, index, &mut arguments[call.column], 1)?;
            }
            if let Some(Row(arguments)) = &mut old {
                self.count(context, &prefix, index, &mut arguments[call.column], -1)?;
            }

            if index != ValueIndex::Distinct {
                delta.push(self.first_value(context, &prefix)?);
            }
        }

        let as_struct =
            |row: Option<Row>| row.map_or(Value::Null, |row| Value::Struct(row.0.into()));
        delta[0] = as_struct(old);
        delta[1] = as_struct(new);
        Ok(Row(delta))
    }

    /// Returns the value of the first entry with `prefix`, which is the minimum or maximum. Returns `NULL` if the group
    /// has no values.
    fn first_value(&self, context: &Context<'_, '_>, prefix: &[u8]) -> Result<Value, TaskError> {
        let Some((_, entry)) = context.scan_prefix(&self.values, prefix, None, 1).pop() else {
            return Ok(Value::Null);
        };

        let Row(mut entry) = Row::decode(&entry).map_err(TaskError::Row)?;
        Ok(entry.pop().unwrap_or_default())
    }

    /// Deletes the entries of the windows that no longer accept records.
    fn expire(&mut self, context: &mut Context<'_, '_>, window: IndexWindow) {
        let boundary = window.start_of(context.window_time().0.saturating_sub(window.grace_ms));
        if boundary <= self.expired_before {
            return;
        }
        self.expired_before = boundary;

        // Each key begins with the 8 bytes of its window's start, so the expired entries come first.
        let mut after = None::<Vec<u8>>;
        loop {
            let mut batch =
                context.scan_prefix(&self.values, &[], after.as_deref(), EXPIRY_BATCH_ENTRIES);
            batch.retain(|(key, _)| key[..8] < boundary.to_be_bytes()[..]);
            for (key, _) in &batch {
                context.put(&self.values, key, None);
            }

            if batch.len() < EXPIRY_BATCH_ENTRIES {
                return;
            }
            after = batch.pop().map(|(key, _)| key);
        }
    }
}

impl Processor<SerializedKey, RowChange> for ValueIndexer {
    type Key = SerializedKey;
    type Value = Option<Row>;

    /// Updates the index with a change of a row, and forwards the delta for the row's group.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, RowChange>,
    ) -> Result<(), TaskError> {
        // An event without a group is passed on, so that the aggregation drops and counts it.
        let Some(group) = record.key else {
            return context.forward_borrowed(None, &None, record.timestamp, record.headers);
        };

        let mut prefix = Vec::with_capacity(group.len() + 16);
        if let Some(window) = self.window {
            self.expire(context, window);
            prefix.extend_from_slice(&window.start_of(record.timestamp.0).to_be_bytes());
        }
        write_terminated(group, &mut prefix);

        let delta = self.index_change(context, prefix, record.value)?;
        context.forward(group, &Some(delta))
    }
}

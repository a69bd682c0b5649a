//! Aggregation with a value index: `COUNT(DISTINCT)`, and `MIN` and `MAX` over a table.
//!
//! These aggregates depend on all values of their group. Keeping the values in the group's state would rewrite all of
//! them for each record, so a processor in front of the aggregation stores each value as a separate entry, under the
//! key (window start, group key, aggregate, value). The processor then passes only the changes to the aggregation.

use super::changes::{ASCENDING, KeyedRow, Route, RowChange, write_sortable, write_terminated};
use super::{
    DEFAULT_SIZE_PLUS_GRACE, PlanTopologyBuilder, ResultRows, SerializedKey, StreamOrTable,
    aggregate_windows, finalize_aggregates,
};
use crate::aggregates::{AggregateCall, ValueIndex};
use crate::ast::{SortKey, WindowKind};
use crate::expr::Expr;
use crate::planner::plan::{GroupByStep, Plan};
use crate::value::{Row, Value};
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::{Datum, KeyValueStore, Processor, ProcessorContext, Record, TaskError};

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
        let (mut arguments, mut calls) = (Vec::<Expr>::new(), Vec::new());
        for call in &group.aggregates {
            let (index, column) = (call.value_index(is_table), arguments.len());
            calls.push(IndexedCall {
                call: call.reading_columns_from(column),
                index,
                column,
            });
            arguments.extend(call.arguments.iter().cloned());
        }
        let evaluate = move |row: &Row| {
            Row(arguments
                .iter()
                .map(|one| one.eval_or_null(&row.0))
                .collect())
        };
        let changes = match flow {
            // An event without a group gets a null key, so that it is dropped and counted as in any other aggregation.
            StreamOrTable::Events(events) => events.flat_map(move |_, row: &Option<Row>| {
                let row = row.as_ref()?;
                Some((
                    key_of(row),
                    RowChange {
                        input: 0,
                        id: None,
                        old: None,
                        new: Some(evaluate(row)),
                    },
                ))
            }),
            rows @ StreamOrTable::Rows(_) => self.build_changes(rows, 0, move |row: &Row| {
                key_of(row).map_or(Route::NullKey, |key| {
                    Route::To(KeyedRow {
                        key,
                        row: evaluate(row),
                    })
                })
            }),
        };
        let (name, calls) = (self.next_store_name("values"), Arc::new(calls));
        let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        let window = group
            .window
            .as_ref()
            .map(|window| match window.window_kind {
                WindowKind::Tumbling(size) => (
                    millis(size),
                    millis(window.grace.unwrap_or(DEFAULT_SIZE_PLUS_GRACE)),
                ),
                WindowKind::Hopping(..) | WindowKind::Session(_) => {
                    unreachable!("only tumbling windows have an index")
                }
            });
        let indexer = ValueIndexer {
            calls: calls.clone(),
            values: self.topology.key_value_store(&name),
            is_table,
            window,
            expired_before: 0,
        };
        let deltas = changes
            .named(&name)
            .repartition()
            .process(&[&name], move || indexer.clone());
        let groups = deltas.mark_as_partitioned().group_by_key();
        let initial = Row(calls.iter().map(|one| one.call.initial_state()).collect());
        let start = move || initial.clone();
        let add = move |_: &SerializedKey, delta: &Option<Row>, state: Row| {
            apply_delta(&calls, delta.as_ref(), state)
        };
        let store = self.next_store_name("groups");
        if group.window.is_some() {
            return ResultRows::Windows(finalize_aggregates(
                aggregate_windows(&groups, group, start, add, None, store),
                plan,
                group,
            ));
        }
        let states = groups.aggregate(start, add, store);
        ResultRows::StreamOrTable(StreamOrTable::Rows(finalize_aggregates(
            states, plan, group,
        )))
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
    /// The size of the tumbling window and an upper bound on its grace period, in milliseconds.
    window: Option<(i64, i64)>,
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
        (prefix, index): (&[u8], ValueIndex),
        value: &mut Value,
        step: i64,
    ) -> Result<(), TaskError> {
        if value.is_null() {
            return Ok(());
        }
        let mut key = prefix.to_vec();
        write_sortable(
            value,
            SortKey {
                is_descending: index == ValueIndex::Max,
                ..ASCENDING
            },
            &mut key,
        );
        let before = context
            .get(&self.values, &key)?
            .and_then(|entry| entry.0[0].as_i64())
            .unwrap_or(0);
        let after = before + step;
        // A stream never removes a value, so only the first occurrence is written.
        if self.is_table || before == 0 {
            let kept = if index == ValueIndex::Distinct {
                Value::Null
            } else {
                value.clone()
            };
            context.put(
                &self.values,
                &key,
                (after > 0).then_some(&Row(vec![Value::BigInt(after), kept])),
            );
        }
        if before > 0 && after > 0 {
            *value = Value::Null;
        }
        Ok(())
    }

    /// Deletes the entries of the windows that no longer accept records.
    fn expire(&mut self, context: &mut Context<'_, '_>, size_ms: i64, grace_ms: i64) {
        let boundary = context.window_time().0.saturating_sub(grace_ms).max(0) / size_ms * size_ms;
        if boundary <= self.expired_before {
            return;
        }
        self.expired_before = boundary;
        let mut after = None::<Vec<u8>>;
        loop {
            let mut batch =
                context.scan_prefix(&self.values, &[], after.as_deref(), EXPIRY_BATCH_ENTRIES);
            batch.retain(|(key, _)| key[..8] < boundary.to_be_bytes()[..]);
            batch
                .iter()
                .for_each(|(key, _)| context.put(&self.values, key, None));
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

    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, RowChange>,
    ) -> Result<(), TaskError> {
        let Some(group) = record.key else {
            return context.forward_borrowed(None, &None, record.timestamp, record.headers);
        };
        let mut prefix = Vec::with_capacity(group.len() + 16);
        if let Some((size_ms, grace_ms)) = self.window {
            self.expire(context, size_ms, grace_ms);
            prefix
                .extend_from_slice(&(record.timestamp.0.max(0) / size_ms * size_ms).to_be_bytes());
        }
        write_terminated(group, &mut prefix);
        let (mut old, mut new) = (record.value.old.clone(), record.value.new.clone());
        let (mut delta, group_length) = (vec![Value::Null; 2], prefix.len());
        for call in self.calls.iter() {
            let Some(index) = call.index else { continue };
            prefix.truncate(group_length);
            prefix.extend_from_slice(&(call.column as u32).to_be_bytes());
            // The new value is counted first, so that an unchanged value never leaves the group.
            for (row, step) in [(&mut new, 1), (&mut old, -1)] {
                if let Some(row) = row {
                    self.count(context, (&prefix[..], index), &mut row.0[call.column], step)?;
                }
            }
            if index != ValueIndex::Distinct {
                let first = context.scan_prefix(&self.values, &prefix, None, 1).pop();
                let entry = first
                    .map(|(_, entry)| Row::decode(&entry))
                    .transpose()
                    .map_err(TaskError::Row)?;
                delta.push(
                    entry
                        .and_then(|mut entry| entry.0.pop())
                        .unwrap_or_default(),
                );
            }
        }
        let as_struct =
            |row: Option<Row>| row.map_or(Value::Null, |row| Value::Struct(row.0.into()));
        (delta[0], delta[1]) = (as_struct(old), as_struct(new));
        context.forward(group, &Some(Row(delta)))
    }
}

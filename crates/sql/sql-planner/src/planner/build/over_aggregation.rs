//! Aggregates over a sliding frame of rows: maintains a table with one result for each input row.
//!
//! A row's *position* is its `ORDER BY` values followed by its ID. A store can only be scanned forward, so each row has
//! two entries: (partition, [`FOLLOWING`], position) holds the row, and (partition, [`PRECEDING`], inverted position)
//! holds its aggregate arguments. A change therefore reads only the rows that share a frame with it. Each affected
//! frame is aggregated from scratch, so no aggregate has to retract a row, and rounding errors do not accumulate.

use super::changes::{
    ASCENDING, EventIds, KeyedRow, Route, RowChange, write_sortable, write_terminated,
};
use super::{PlanTopologyBuilder, SerializedKey, StreamOrTable};
use crate::aggregates::AggregateCall;
use crate::ast::SortKey;
use crate::expr::Expr;
use crate::planner::relation::OverAggregation;
use crate::value::{Row, Value};
use std::ops::Range;
use std::sync::Arc;
use streams_dsl::{Datum, KeyValueStore, Processor, ProcessorContext, Record, TaskError};

/// Marks the entries that are in the order of `ORDER BY`.
const FOLLOWING: u8 = 0;
/// Marks the entries that are in the reverse order.
const PRECEDING: u8 = 1;

type Context<'c, 't> = ProcessorContext<'c, 't, Option<SerializedKey>, Option<Row>>;

impl PlanTopologyBuilder<'_> {
    pub(super) fn build_over_aggregation(&mut self, over: &OverAggregation) -> StreamOrTable {
        let (width, mut aggregates, mut appended) = (
            over.input.columns.len(),
            over.aggregates.clone(),
            Vec::new(),
        );
        for argument in aggregates.iter_mut().flat_map(|call| &mut call.arguments) {
            let column = Expr::column(appended.len(), argument.ty.clone());
            appended.push(std::mem::replace(argument, column));
        }
        let name = self.next_store_name("frames");
        let layout = Arc::new(FrameLayout {
            arguments: width..width + appended.len(),
            sort_keys: over.frame.sort_keys.clone(),
            preceding: over.frame.preceding,
            aggregates,
            results: over.results.clone(),
            rows: self.topology.key_value_store(&name),
        });
        appended.extend(over.frame.order_by.iter().cloned());
        let (input, partition_by) = (
            self.build_relation(&over.input),
            over.frame.partition_by.clone(),
        );
        let changes = self.build_changes(input.filter(over.filter.clone()), 0, move |row: &Row| {
            let (mut key, mut values) = (vec![0], row.0.clone());
            partition_by
                .iter()
                .for_each(|by| write_sortable(&by.eval_or_null(&row.0), ASCENDING, &mut key));
            // A row is empty if the query uses none of its columns.
            values.resize(width, Value::Null);
            values.extend(appended.iter().map(|one| one.eval_or_null(&row.0)));
            Route::To(KeyedRow {
                key,
                row: Row(values),
            })
        });
        let updates = changes
            .named(&name)
            .repartition()
            .process(&[&name], move || SlidingFrames {
                layout: layout.clone(),
                ids: EventIds::default(),
            });
        StreamOrTable::Rows(self.build_result_table(&updates, "over"))
    }
}

struct FrameLayout {
    /// The aggregate arguments in a row. The input's columns precede them, and the `ORDER BY` values follow them. The
    /// stored row ends with its ID.
    arguments: Range<usize>,
    sort_keys: Vec<SortKey>,
    preceding: usize,
    /// The aggregates, whose input is the `arguments` part of a row.
    aggregates: Vec<AggregateCall>,
    results: Vec<Expr>,
    rows: KeyValueStore<Vec<u8>, Row>,
}

/// Returns the store key of a position. No position is a prefix of another, so inverting them reverses their order.
fn store_key(partition: &[u8], direction: u8, position: &[u8]) -> Vec<u8> {
    let bytes = position
        .iter()
        .map(|byte| if direction == PRECEDING { !byte } else { *byte });
    partition
        .iter()
        .copied()
        .chain([direction])
        .chain(bytes)
        .collect()
}

impl FrameLayout {
    fn position(&self, row: &Row, id: &[u8]) -> Vec<u8> {
        let mut position = Vec::new();
        for (value, order) in row.0[self.arguments.end..].iter().zip(&self.sort_keys) {
            write_sortable(value, *order, &mut position);
        }
        write_terminated(id, &mut position);
        position
    }

    /// Writes both entries of a position, or deletes them if `row` is `None`.
    fn put(
        &self,
        context: &mut Context<'_, '_>,
        partition: &[u8],
        position: &[u8],
        row: Option<&Row>,
    ) {
        let arguments = row.map(|row| Row(row.0[self.arguments.clone()].to_vec()));
        context.put(&self.rows, &store_key(partition, FOLLOWING, position), row);
        context.put(
            &self.rows,
            &store_key(partition, PRECEDING, position),
            arguments.as_ref(),
        );
    }

    /// Returns the entries on one side of a position that can share a frame with it, nearest first.
    fn neighbors(
        &self,
        context: &Context<'_, '_>,
        partition: &[u8],
        direction: u8,
        position: &[u8],
    ) -> Result<Vec<Row>, TaskError> {
        let start = store_key(partition, direction, position);
        let entries = context.scan_prefix(
            &self.rows,
            &start[..=partition.len()],
            Some(&start[..]),
            self.preceding,
        );
        entries
            .iter()
            .map(|(_, row)| Row::decode(row).map_err(TaskError::Row))
            .collect()
    }

    /// Emits the results of the rows whose frames reach `position`. `current` is the row at that position, if any.
    fn emit_from(
        &self,
        context: &mut Context<'_, '_>,
        partition: &[u8],
        position: &[u8],
        current: Option<Row>,
    ) -> Result<(), TaskError> {
        let affected: Vec<Row> = current
            .into_iter()
            .chain(self.neighbors(context, partition, FOLLOWING, position)?)
            .collect();
        if affected.is_empty() {
            return Ok(());
        }
        let earlier = self.neighbors(context, partition, PRECEDING, position)?;
        let mut arguments: Vec<&[Value]> = earlier.iter().rev().map(|row| &row.0[..]).collect();
        for Row(row) in &affected {
            arguments.push(&row[self.arguments.clone()]);
            let frame = &arguments[arguments.len().saturating_sub(self.preceding + 1)..];
            let aggregate = |call: &AggregateCall| {
                let mut state = call.initial_state();
                frame.iter().for_each(|row| call.add(&mut state, row));
                call.result(&state)
            };
            let aggregated: Vec<Value> = self.aggregates.iter().map(aggregate).collect();
            let mut result = row[..self.arguments.start].to_vec();
            result.extend(self.results.iter().map(|one| one.eval_or_null(&aggregated)));
            let Some(Value::Bytes(id)) = row.last() else {
                unreachable!("a stored row should end with its ID")
            };
            context.forward(&Some([partition, &id[..]].concat()), &Some(Row(result)))?;
        }
        Ok(())
    }
}

struct SlidingFrames {
    layout: Arc<FrameLayout>,
    ids: EventIds,
}

impl Processor<SerializedKey, RowChange> for SlidingFrames {
    type Key = Option<SerializedKey>;
    type Value = Option<Row>;

    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, RowChange>,
    ) -> Result<(), TaskError> {
        let (layout, change) = (&*self.layout, record.value);
        let partition = &record.key.expect("a row change should have a key")[..];
        let id = self.ids.id_of(context, &layout.rows, change)?;
        let [old, new] =
            [&change.old, &change.new].map(|row| row.as_ref().map(|row| layout.position(row, &id)));
        let vacated = old.filter(|old| Some(old) != new.as_ref());
        // Apply the whole change before emitting, so that no result is computed from half of an update.
        if let Some(position) = &vacated {
            layout.put(context, partition, position, None);
        }
        if let Some((position, row)) = new.zip(change.new.as_ref()) {
            let stored = Row(row
                .0
                .iter()
                .cloned()
                .chain([Value::Bytes(id.as_slice().into())])
                .collect());
            layout.put(context, partition, &position, Some(&stored));
            layout.emit_from(context, partition, &position, Some(stored))?;
        } else {
            context.forward(&Some([partition, &id[..]].concat()), &None)?;
        }
        vacated.map_or(Ok(()), |position| {
            layout.emit_from(context, partition, &position, None)
        })
    }
}

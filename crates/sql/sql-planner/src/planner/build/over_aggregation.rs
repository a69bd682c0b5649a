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
    /// Builds the table that has each input row with its aggregates. One task keeps the rows of each partition.
    pub(super) fn build_over_aggregation(&mut self, over: &OverAggregation) -> StreamOrTable {
        let width = over.input.columns.len();

        // The aggregate arguments and the `ORDER BY` values are appended to each input row.
        let mut aggregates = over.aggregates.clone();
        let mut appended = Vec::new();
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

        let input = self.build_relation(&over.input).filter(over.filter.clone());
        let partition_by = over.frame.partition_by.clone();
        let changes = self.build_changes(input, 0, move |row: &Row| {
            route_to_partition(row, width, &partition_by, &appended)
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

/// Keys a row by its `partition_by` values, and extends its `width` columns with the values of `appended`.
fn route_to_partition(
    Row(row): &Row,
    width: usize,
    partition_by: &[Expr],
    appended: &[Expr],
) -> Route {
    // The first byte keeps the key apart from the entry of `EventIds`.
    let mut key = vec![0];
    for expr in partition_by {
        write_sortable(&expr.eval_or_null(row), ASCENDING, &mut key);
    }

    let mut values = row.clone();
    // A row is empty if the query uses none of its columns.
    values.resize(width, Value::Null);
    values.extend(appended.iter().map(|expr| expr.eval_or_null(row)));

    Route::To(KeyedRow {
        key,
        row: Row(values),
    })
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
        let following = self.neighbors(context, partition, FOLLOWING, position)?;
        let affected: Vec<Row> = current.into_iter().chain(following).collect();
        if affected.is_empty() {
            return Ok(());
        }

        let earlier = self.neighbors(context, partition, PRECEDING, position)?;
        let mut arguments: Vec<&[Value]> = earlier.iter().rev().map(|row| &row.0[..]).collect();

        for Row(row) in &affected {
            // A row's frame consists of the row itself and up to `preceding` rows before it.
            arguments.push(&row[self.arguments.clone()]);
            let frame_start = arguments.len().saturating_sub(self.preceding + 1);
            let aggregated = self.aggregate_frame(&arguments[frame_start..])?;

            let mut result = row[..self.arguments.start].to_vec();
            result.extend(
                self.results
                    .iter()
                    .map(|expr| expr.eval_or_null(&aggregated)),
            );

            let Some(Value::Bytes(id)) = row.last() else {
                unreachable!("a stored row should end with its ID")
            };
            context.forward(&Some([partition, &id[..]].concat()), &Some(Row(result)))?;
        }

        Ok(())
    }

    /// Returns the result of each aggregate over `frame`, which holds the aggregate arguments of each row.
    fn aggregate_frame(&self, frame: &[&[Value]]) -> Result<Vec<Value>, TaskError> {
        let mut results = Vec::with_capacity(self.aggregates.len());

        for call in &self.aggregates {
            let mut state = call.initial_state();
            for arguments in frame {
                call.add(&mut state, arguments);
            }
            results.push(call.result(&state)?);
        }

        Ok(results)
    }
}

struct SlidingFrames {
    layout: Arc<FrameLayout>,
    ids: EventIds,
}

impl Processor<SerializedKey, RowChange> for SlidingFrames {
    type Key = Option<SerializedKey>;
    type Value = Option<Row>;

    /// Moves a changed row to its new position, and emits the results of all frames that have gained or lost it.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, RowChange>,
    ) -> Result<(), TaskError> {
        let layout = &*self.layout;
        let change = record.value;
        let partition = &record.key.expect("a row change should have a key")[..];
        let id = self.ids.id_of(context, &layout.rows, change)?;

        let old_position = change.old.as_ref().map(|row| layout.position(row, &id));
        let new_position = change.new.as_ref().map(|row| layout.position(row, &id));
        let vacated = if old_position == new_position {
            None
        } else {
            old_position
        };

        // Apply the whole change before emitting, so that no result is computed from half of an update.
        if let Some(position) = &vacated {
            layout.put(context, partition, position, None);
        }

        if let (Some(Row(row)), Some(position)) = (&change.new, new_position) {
            let id_column = Value::Bytes(id.as_slice().into());
            let stored = Row(row.iter().cloned().chain([id_column]).collect());
            layout.put(context, partition, &position, Some(&stored));
            layout.emit_from(context, partition, &position, Some(stored))?;
        } else {
            // The row was deleted, so its result is deleted too.
            context.forward(&Some([partition, &id[..]].concat()), &None)?;
        }

        // The frames of the rows that followed the old position have lost this row.
        if let Some(position) = &vacated {
            layout.emit_from(context, partition, position, None)?;
        }
        Ok(())
    }
}

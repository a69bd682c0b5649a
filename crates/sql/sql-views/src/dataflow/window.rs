//! Window functions. DataFusion computes them for each changed partition, before and after the change.
//!
//! The rows of a partition are stored in order, and ties always come in the same order. The first computation therefore
//! reproduces the rows that were emitted earlier. A change costs time in proportion to the size of its partition.

use super::delta::{EMIT_ROWS, concat_rows};
use super::expressions::{InputSchema, column, conform, record_batch, sort_exprs};
use super::state::{Entry, NodeId, add_copies, reject_long_sort_keys};
use super::{Context, Delta, DeltaBuilder, Emit, Groups, Operator};
use crate::error::{PlanResult, RunResult, ViewError};
use crate::functions::{Functions, aggregate_function, window_function};
use crate::plan::{self, FrameBound, FrameUnits, SortKey, WindowCall};
use datafusion::arrow::array::{ArrayRef, BooleanArray, RecordBatch, new_null_array};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    Expr, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition,
};
use datafusion::physical_plan::WindowExpr;
use datafusion::physical_planner::create_window_expr;
use sql_batch::BatchError;
use std::ops::Range;
use std::sync::Arc;

const ROWS_TABLE: u16 = 0;

/// The maximum number of rows of a partition, all of which are read for a change.
const PARTITION_ROWS_MAX: usize = 1_000_000;

pub(super) struct Window {
    id: NodeId,
    partition: Vec<usize>,
    order: Vec<SortKey>,
    calls: Vec<Arc<dyn WindowExpr>>,
    input_types: Vec<DataType>,
    schema: SchemaRef,
    result_types: Vec<DataType>,
}

/// Versions of partitions whose results have yet to be computed.
struct Versions<'a> {
    rows: DeltaBuilder<'a>,
    /// The rows of each version.
    ranges: Vec<Range<usize>>,
}

impl Window {
    pub(super) fn new(
        id: NodeId,
        window: &plan::Window,
        input_types: Vec<DataType>,
        mut types: Vec<DataType>,
        functions: &Functions,
    ) -> PlanResult<Window> {
        let input = InputSchema::new(&input_types, functions)?;
        let calls = window
            .calls
            .iter()
            .map(|call| compile_call(call, &window.order, &input));

        Ok(Window {
            id,
            partition: window.partition.clone(),
            order: window.order.clone(),
            calls: calls.collect::<PlanResult<_>>()?,
            schema: input.arrow(),
            result_types: types.split_off(input_types.len()),
            input_types,
        })
    }

    /// Computes the results of `versions`, and emits the rows that differ between them.
    fn emit_versions(
        &self,
        versions: &mut Versions<'_>,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let mut rows = versions.rows.take()?;
        let ranges = std::mem::take(&mut versions.ranges);
        if ranges.is_empty() {
            return Ok(());
        }

        let batch = record_batch(&self.schema, rows.columns.clone(), rows.len())?;
        let mut results = Vec::new();
        let mut is_kept = vec![true; rows.len()];

        for range in ranges {
            match self.evaluate(&batch.slice(range.start, range.len())) {
                Ok(columns) => results.push(columns),
                Err(error) => {
                    let error = BatchError::from(error);
                    for row in range.clone() {
                        context.rejects.add(&rows, row, error.clone())?;
                        is_kept[row] = false;
                    }
                    results.push(
                        self.result_types
                            .iter()
                            .map(|ty| new_null_array(ty, range.len()))
                            .collect(),
                    );
                }
            }
        }

        let results: Vec<&[ArrayRef]> = results.iter().map(Vec::as_slice).collect();
        rows.columns.extend(concat_rows(&results)?);

        let (changes, _) = rows.filter(&BooleanArray::from(is_kept))?.consolidate()?;
        emit(changes, context)
    }

    fn evaluate(&self, partition: &RecordBatch) -> Result<Vec<ArrayRef>, DataFusionError> {
        let mut columns = Vec::new();

        for (call, ty) in self.calls.iter().zip(&self.result_types) {
            columns.push(conform(call.evaluate(partition)?, ty)?);
        }
        Ok(columns)
    }
}

impl Operator for Window {
    fn apply(
        &self,
        _: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let (delta, rows) =
            reject_long_sort_keys(delta, &self.order, context.rejects)?.consolidate()?;
        let sort_keys = delta.sort_keys(&self.order)?;
        let partition_keys = delta.keys(&self.partition)?;

        let mut versions = Versions {
            rows: DeltaBuilder::new(&self.input_types)?,
            ranges: Vec::new(),
        };
        for members in Groups::of(&partition_keys).members().iter() {
            let partition = self.id.multiset(ROWS_TABLE, partition_keys.get(members[0]));

            versions.add(
                &partition.first_copies(context.store, PARTITION_ROWS_MAX + 1)?,
                -1,
            )?;
            for &row in members {
                let key = partition.key(sort_keys.get(row), rows.get(row));
                add_copies(context.store, &key, rows.get(row), delta.weights[row])?;
            }
            versions.add(
                &partition.first_copies(context.store, PARTITION_ROWS_MAX + 1)?,
                1,
            )?;

            if versions.rows.len() >= EMIT_ROWS {
                self.emit_versions(&mut versions, context, emit)?;
            }
        }

        self.emit_versions(&mut versions, context, emit)
    }
}

impl Versions<'_> {
    /// Adds the rows of a partition, each copy with `weight`.
    fn add(&mut self, entries: &[Entry], weight: i64) -> RunResult<()> {
        let row_count: usize = entries
            .iter()
            .map(|entry| entry.counts.copies as usize)
            .sum();
        if row_count > PARTITION_ROWS_MAX {
            return Err(ViewError::TooManyRows(
                "a partition of a window function",
                PARTITION_ROWS_MAX,
            ));
        }
        if row_count == 0 {
            return Ok(());
        }

        let start = self.rows.len();
        for entry in entries {
            for _ in 0..entry.counts.copies {
                self.rows.push(&entry.row, weight)?;
            }
        }

        self.ranges.push(start..start + row_count);
        Ok(())
    }
}

fn compile_call(
    call: &WindowCall,
    order: &[SortKey],
    input: &InputSchema<'_>,
) -> PlanResult<Arc<dyn WindowExpr>> {
    let function = match call.is_aggregate {
        true => WindowFunctionDefinition::AggregateUDF(aggregate_function(&call.name)?),
        false => WindowFunctionDefinition::WindowUDF(window_function(&call.name)?),
    };
    let arguments = call.arguments.iter().map(|argument| input.expr(argument));

    let units = match call.units {
        FrameUnits::Rows => WindowFrameUnits::Rows,
        FrameUnits::Range => WindowFrameUnits::Range,
        FrameUnits::Groups => WindowFrameUnits::Groups,
    };

    let mut window = WindowFunction::new(function, arguments.collect::<PlanResult<_>>()?);
    window.params.order_by = sort_exprs(order);
    window.params.window_frame =
        WindowFrame::new_bounds(units, frame_bound(&call.start)?, frame_bound(&call.end)?);
    window.params.filter = call.filter.map(|filter| Box::new(column(filter)));
    window.params.null_treatment = call.skips_nulls.then_some(NullTreatment::IgnoreNulls);
    window.params.distinct = call.is_distinct;

    let expr = Expr::WindowFunction(Box::new(window));
    Ok(create_window_expr(
        &expr,
        &input.schema,
        &ExecutionProps::new(),
        &PhysicalPlanningContext::default(),
    )?)
}

fn frame_bound(bound: &FrameBound) -> PlanResult<WindowFrameBound> {
    Ok(match bound {
        FrameBound::Preceding(distance) => WindowFrameBound::Preceding(distance.to_value()?),
        FrameBound::CurrentRow => WindowFrameBound::CurrentRow,
        FrameBound::Following(distance) => WindowFrameBound::Following(distance.to_value()?),
    })
}

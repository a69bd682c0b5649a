//! Computes one window function for the rows of a partition.

use crate::dataflow::expressions::{InputSchema, column, conform, sort_exprs};
use crate::error::{PlanResult, RunResult};
use crate::functions::{aggregate_function, window_function};
use crate::plan::{FrameBound, FrameUnits, SortKey, Term, WindowCall};
use datafusion::arrow::array::{ArrayRef, RecordBatch, new_null_array};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    Expr, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition,
};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::window::SlidingAggregateWindowExpr;
use datafusion::physical_plan::WindowExpr;
use datafusion::physical_planner::create_window_expr;
use sql_batch::BatchError;
use std::sync::Arc;

/// The longest distance of a frame's bound for which the frame counts as near its row.
const NEAR_ROWS_MAX: u64 = 1_000;

pub(super) struct Call {
    expr: Arc<dyn WindowExpr>,
    /// The frame, if it consists of the rows at fixed distances.
    frame: Option<Frame>,
    reach: Option<Reach>,
}

/// The distances of the first and the last row of a frame from the current row. Preceding rows are negative.
#[derive(Clone, Copy)]
struct Frame {
    start: isize,
    end: isize,
}

/// The numbers of neighbors on which the result of a row can depend.
#[derive(Clone, Copy)]
pub(super) struct Reach {
    pub(super) before: usize,
    pub(super) after: usize,
}

/// The results of a call for some rows.
pub(super) struct Evaluated {
    pub(super) values: ArrayRef,
    /// The positions of the rows that have no result, with the reasons.
    pub(super) failures: Vec<(usize, BatchError)>,
}

impl Call {
    /// Compiles `call`, and finds how many neighbors of a row its result can depend on, if that number is small.
    pub(super) fn new(
        call: &WindowCall,
        order: &[SortKey],
        input: &InputSchema<'_>,
    ) -> PlanResult<Call> {
        let uses_frame = call.is_aggregate
            || matches!(&call.name[..], "first_value" | "last_value" | "nth_value");
        // With IGNORE NULLS, the row that `lag` or `lead` reads can be any distance away.
        let is_offset = matches!(&call.name[..], "lag" | "lead") && !call.skips_nulls;

        let frame = if uses_frame && call.filter.is_none() {
            near_frame(call)?
        } else {
            None
        };
        let reach = match frame {
            Some(frame) => Some(Reach {
                before: frame.start.min(0).unsigned_abs(),
                after: frame.end.max(0).unsigned_abs(),
            }),
            // The offset can be on either side, so the reach covers both `lag` and `lead`.
            None if is_offset => offset_of(call)?.map(|offset| Reach {
                before: offset,
                after: offset,
            }),
            None => None,
        };

        Ok(Call {
            expr: compile(call, order, input)?,
            frame,
            reach,
        })
    }

    /// Returns `None` if the result of a row can depend on any other row of its partition.
    pub(super) fn reach(&self) -> Option<Reach> {
        self.reach
    }

    /// Computes the result of each of `rows`, which are consecutive rows of a partition.
    pub(super) fn evaluate(&self, rows: &RecordBatch, ty: &DataType) -> RunResult<Evaluated> {
        let near_aggregate = self.near_aggregate();

        // DataFusion slides a frame by subtracting the rows that leave it. The rounding of floats would then depend on
        // the rows before the frame, and thereby on where `rows` starts.
        if let Some((function, frame)) = near_aggregate
            && ty.is_floating()
        {
            return aggregate_each_frame(function, frame, rows, ty);
        }

        let outcome = self.expr.evaluate(rows);
        let error = match outcome.and_then(|values| Ok(conform(values, ty)?)) {
            Ok(values) => {
                return Ok(Evaluated {
                    values,
                    failures: Vec::new(),
                });
            }
            Err(error) => BatchError::from(error),
        };

        // Whether a row fails must not depend on where `rows` starts either.
        match near_aggregate {
            Some((function, frame)) => aggregate_each_frame(function, frame, rows, ty),
            None => Ok(Evaluated {
                values: new_null_array(ty, rows.num_rows()),
                failures: (0..rows.num_rows())
                    .map(|row| (row, error.clone()))
                    .collect(),
            }),
        }
    }

    fn near_aggregate(&self) -> Option<(&AggregateFunctionExpr, Frame)> {
        let sliding: &SlidingAggregateWindowExpr = self.expr.as_any().downcast_ref()?;

        Some((sliding.get_aggregate_expr(), self.frame?))
    }
}

/// Aggregates the frame of each of `rows` from scratch. A frame is cut off at both ends of `rows`.
fn aggregate_each_frame(
    function: &AggregateFunctionExpr,
    frame: Frame,
    rows: &RecordBatch,
    ty: &DataType,
) -> RunResult<Evaluated> {
    let row_count = rows.num_rows();

    let mut results = Vec::with_capacity(row_count);
    let mut failures = Vec::new();
    for row in 0..row_count {
        let start = row.saturating_add_signed(frame.start).min(row_count);
        let end = row
            .saturating_add_signed(frame.end + 1)
            .clamp(start, row_count);

        match aggregate(function, &rows.slice(start, end - start), ty) {
            Ok(result) => results.push(result),
            Err(error) => {
                results.push(ScalarValue::try_new_null(ty)?);
                failures.push((row, BatchError::from(error)));
            }
        }
    }

    let values = ScalarValue::iter_to_array(results)?;
    Ok(Evaluated { values, failures })
}

/// Returns the result of `function` over all `rows`, as a value of type `ty`.
fn aggregate(
    function: &AggregateFunctionExpr,
    rows: &RecordBatch,
    ty: &DataType,
) -> Result<ScalarValue, DataFusionError> {
    let mut arguments = Vec::new();
    for argument in function.expressions() {
        arguments.push(
            argument
                .evaluate(rows)?
                .into_array_of_size(rows.num_rows())?,
        );
    }

    let mut accumulator = function.create_accumulator()?;
    accumulator.update_batch(&arguments)?;

    let result = accumulator.evaluate()?;
    if result.data_type() == *ty {
        return Ok(result);
    }
    ScalarValue::try_from_array(&conform(result.to_array()?, ty)?, 0)
}

/// Returns the frame of `call` if it is in `ROWS` and both of its bounds are near the current row.
fn near_frame(call: &WindowCall) -> PlanResult<Option<Frame>> {
    if call.units != FrameUnits::Rows {
        return Ok(None);
    }

    let start = bound_distance(&call.start)?;
    let end = bound_distance(&call.end)?;
    let (Some(start), Some(end)) = (start, end) else {
        return Ok(None);
    };
    Ok(Some(Frame { start, end }))
}

/// Returns the distance of `bound` from the current row, negative if it precedes it, or `None` if it is not near.
fn bound_distance(bound: &FrameBound) -> PlanResult<Option<isize>> {
    Ok(match bound {
        FrameBound::Preceding(rows) => {
            near_distance(&rows.to_value()?).map(|rows| -(rows as isize))
        }
        FrameBound::CurrentRow => Some(0),
        FrameBound::Following(rows) => near_distance(&rows.to_value()?).map(|rows| rows as isize),
    })
}

/// Returns the distance of the row that `lag` or `lead` reads, if it is near.
fn offset_of(call: &WindowCall) -> PlanResult<Option<usize>> {
    let Some(offset) = call.arguments.get(1) else {
        return Ok(Some(1));
    };

    match &offset.0[..] {
        [Term::Literal(literal)] => Ok(near_distance(&literal.to_value()?)),
        _ => Ok(None),
    }
}

fn near_distance(rows: &ScalarValue) -> Option<usize> {
    match rows.cast_to(&DataType::UInt64) {
        Ok(ScalarValue::UInt64(Some(rows @ ..=NEAR_ROWS_MAX))) => Some(rows as usize),
        _ => None,
    }
}

/// Creates DataFusion's expression for `call` over one partition whose rows are in `order`.
fn compile(
    call: &WindowCall,
    order: &[SortKey],
    input: &InputSchema<'_>,
) -> PlanResult<Arc<dyn WindowExpr>> {
    let function = if call.is_aggregate {
        WindowFunctionDefinition::AggregateUDF(aggregate_function(&call.name)?)
    } else {
        WindowFunctionDefinition::WindowUDF(window_function(&call.name)?)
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

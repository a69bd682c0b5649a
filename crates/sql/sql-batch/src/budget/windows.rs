//! Limits aggregates that are used as window functions.
//!
//! A window operator evaluates the frames of all its buffered rows without yielding, and does not reserve memory for
//! the results. For an aggregate such as `array_agg`, both time and memory grow with the square of the frame's size.

use super::Interrupt;
use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, LogicalPlan, Signature,
    WindowFunctionDefinition,
};
use std::sync::Arc;

/// The aggregates that need constant time and memory for each row, unless they have `DISTINCT`.
const CONSTANT_COST: [&str; 4] = ["count", "max", "min", "sum"];

/// Limits the window functions of an optimized plan.
pub(crate) fn limit_windows(
    plan: LogicalPlan,
    interrupt: &Interrupt,
    memory_limit_bytes: usize,
) -> Result<LogicalPlan> {
    let limit = |expr| Ok(limit_window_call(expr, interrupt, memory_limit_bytes));
    let limited = plan.transform_up_with_subqueries(|plan| match plan {
        LogicalPlan::Window(_) => plan.map_expressions(|expr| expr.transform_up(limit)),
        other => Ok(Transformed::no(other)),
    })?;
    Ok(limited.data)
}

/// Wraps the aggregate of a window function in a [`LimitedAggregate`], unless its cost is constant.
fn limit_window_call(
    mut expr: Expr,
    interrupt: &Interrupt,
    memory_limit_bytes: usize,
) -> Transformed<Expr> {
    let Expr::WindowFunction(call) = &mut expr else {
        return Transformed::no(expr);
    };
    let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun else {
        return Transformed::no(expr);
    };
    if !call.params.distinct && CONSTANT_COST.contains(&function.name()) {
        return Transformed::no(expr);
    }

    let limited = LimitedAggregate {
        inner: Arc::clone(function),
        interrupt: interrupt.clone(),
        memory_limit_bytes,
    };
    *function = Arc::new(AggregateUDF::new_from_impl(limited));
    Transformed::yes(expr)
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LimitedAggregate {
    inner: Arc<AggregateUDF>,
    interrupt: Interrupt,
    memory_limit_bytes: usize,
}

impl LimitedAggregate {
    fn limit(&self, inner: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
        Box::new(LimitedAccumulator {
            inner,
            function: self.clone(),
            frame_rows: 0,
        })
    }
}

impl AggregateUDFImpl for LimitedAggregate {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(arguments)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.inner.return_type(arguments)
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        self.inner.return_field(arguments)
    }

    fn default_value(&self, ty: &DataType) -> Result<ScalarValue> {
        self.inner.default_value(ty)
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        Ok(self.limit(self.inner.accumulator(args)?))
    }

    fn create_sliding_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        Ok(self.limit(self.inner.create_sliding_accumulator(args)?))
    }
}

#[derive(Debug)]
struct LimitedAccumulator {
    inner: Box<dyn Accumulator>,
    function: LimitedAggregate,
    frame_rows: usize,
}

impl Accumulator for LimitedAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.frame_rows += values.first().map_or(0, |column| column.len());
        self.inner.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.frame_rows = self
            .frame_rows
            .saturating_sub(values.first().map_or(0, |column| column.len()));
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let LimitedAggregate {
            inner: function,
            interrupt,
            memory_limit_bytes,
        } = &self.function;

        interrupt.check()?;
        let value = self.inner.evaluate()?;

        // Each row of the frame gets a result of about this size.
        let result_bytes = value.size() - size_of::<ScalarValue>();
        if result_bytes.saturating_mul(self.frame_rows) > *memory_limit_bytes {
            return Err(DataFusionError::ResourcesExhausted(format!(
                "the statement exceeded its memory limit of {memory_limit_bytes} bytes in the window function {}; \
                 use a smaller window frame, or GROUP BY",
                function.name()
            )));
        }

        Ok(value)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }
}

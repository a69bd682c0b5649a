//! Counts the strings, arrays and other variable-size values that expressions compute against the memory limit.
//!
//! Each call in a plan has one entry in the statement's [`ValueMemory`]. Before the call runs, its entry is set to an
//! estimate of the results, and afterward to their size. The entry stays until the next batch replaces it, so the total
//! covers the operands that wait for their parent, the other columns of the batch, and the batches of other operators.

use super::sizes::{Strings, fixed_width, total_bytes};
use super::{MAX_STEP_BYTES, estimates};
use crate::functions::with_result_limit;
use datafusion::arrow::array::{Array, ArrayRef};
use datafusion::arrow::compute::concat;
use datafusion::arrow::compute::kernels::concat_elements::concat_elements_dyn;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    GreedyMemoryPool, MemoryConsumer, MemoryPool, MemoryReservation,
};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs,
    ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use parking_lot::Mutex;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Maximum total size of the constants that the optimizer computes. It leaves other calls in the plan.
const MAX_CONSTANT_BYTES: usize = 4 << 20;

/// Maximum number of bytes by which such a constant exceeds its arguments. The optimizer can copy it many times.
const MAX_CONSTANT_GROWTH_BYTES: usize = 256;

/// The memory of the values that the calls of one statement compute.
#[derive(Debug)]
pub(super) struct ValueMemory {
    /// The number of parallel tasks, each of which can hold a result of every call.
    tasks: usize,
    /// The size up to which values need no reservation, so that small values never compete with operators that spill.
    unreserved_bytes: usize,
    /// The sum of all entries. Its lock also guards the entries and `reservation`.
    total_bytes: Mutex<usize>,
    reservation: MemoryReservation,
    has_large_batches: AtomicBool,
    is_exceeded: AtomicBool,
}

impl ValueMemory {
    pub(super) fn new(
        pool: &Arc<dyn MemoryPool>,
        tasks: usize,
        unreserved_bytes: usize,
    ) -> Arc<ValueMemory> {
        Arc::new(ValueMemory {
            tasks,
            unreserved_bytes,
            total_bytes: Mutex::new(0),
            reservation: MemoryConsumer::new("the values of its expressions").register(pool),
            has_large_batches: AtomicBool::new(false),
            is_exceeded: AtomicBool::new(false),
        })
    }

    /// Returns the memory for the constants that are computed during planning.
    pub(super) fn for_constants() -> Arc<ValueMemory> {
        let no_memory: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(0));
        ValueMemory::new(&no_memory, 1, MAX_CONSTANT_BYTES)
    }

    /// Returns whether a call needed a reservation for several rows, so that smaller batches would need less memory.
    pub(super) fn has_large_batches(&self) -> bool {
        self.has_large_batches.load(Ordering::Relaxed)
    }

    /// Returns whether a call was denied memory. The optimizer does not report the errors of the calls that it runs.
    pub(super) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed)
    }

    /// Sets the entry of a call to `bytes` for each task, for a batch of `rows` rows. Fails if memory is denied.
    fn set_entry(&self, entry: &AtomicUsize, bytes: usize, rows: usize) -> Result<()> {
        let mut total_bytes = self.total_bytes.lock();
        let bytes = bytes.saturating_mul(self.tasks);
        let new_total = (*total_bytes - entry.load(Ordering::Relaxed)).saturating_add(bytes);
        if new_total > self.unreserved_bytes && rows > 1 {
            self.has_large_batches.store(true, Ordering::Relaxed);
        }

        let reserved_bytes = new_total.saturating_sub(self.unreserved_bytes);
        if let Err(error) = self.reservation.try_resize(reserved_bytes) {
            self.is_exceeded.store(true, Ordering::Relaxed);
            return Err(error);
        }

        entry.store(bytes, Ordering::Relaxed);
        *total_bytes = new_total;
        Ok(())
    }
}

/// The time at which the calls of a plan are limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Planning,
    /// The optimizer has finished, so its view of `CASE` and casts no longer matters.
    Execution,
}

/// Gives each call of an analyzed plan that returns variable-size values a new entry in `memory`.
pub(super) fn limit_calls(
    plan: LogicalPlan,
    memory: &Arc<ValueMemory>,
    stage: Stage,
) -> Result<LogicalPlan> {
    let limited = plan.transform_up_with_subqueries(|plan| {
        // A scan accepts only comparisons of columns with constants.
        if matches!(plan, LogicalPlan::TableScan(_)) {
            return Ok(Transformed::no(plan));
        }

        let schema = merge_schema(&plan.inputs());
        let names = NamePreserver::new(&plan);
        let limit = |expr: Expr| -> Result<Transformed<Expr>> {
            let name = names.save(&expr);
            let limited = limit_expression(expr, &schema, memory, stage)?;
            Ok(limited.update_data(|expr| name.restore(expr)))
        };

        plan.map_expressions(|expr| match expr {
            Expr::GroupingSet(_) => expr.map_children(limit),
            _ => limit(expr),
        })
    })?;

    Ok(limited.data)
}

/// Applies [`limit_calls`] to one expression.
pub(super) fn limit_expression(
    expr: Expr,
    schema: &DFSchema,
    memory: &Arc<ValueMemory>,
    stage: Stage,
) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| {
        if !can_allocate(&expr, stage) {
            return Ok(Transformed::no(expr));
        }
        let ty = expr.get_type(schema)?;
        if fixed_width(&ty).is_some() {
            return Ok(Transformed::no(expr));
        }

        let (function, args) = match expr {
            // A call that was limited at an earlier stage gets a new wrapper instead of a second one.
            Expr::ScalarFunction(ScalarFunction { func, args }) => {
                (Arc::clone(without_limit(&func)), args)
            }
            Expr::BinaryExpr(BinaryExpr { left, right, .. }) => {
                let operands = vec![left.cast_to(&ty, schema)?, right.cast_to(&ty, schema)?];
                (OperatorFunction::for_operands(2), operands)
            }
            // A `CASE` or a cast copies only the views of strings, but the whole of other values.
            _ if ty.is_nested() || ty == DataType::Binary => {
                (OperatorFunction::for_operands(1), vec![expr])
            }
            _ => return Ok(Transformed::no(expr)),
        };

        let call = LimitedCall {
            function,
            stage,
            memory: Arc::clone(memory),
            entry: AtomicUsize::new(0),
        };
        Ok(Transformed::yes(ScalarUDF::new_from_impl(call).call(args)))
    })
}

/// Returns whether the root of `expr` is of a kind that can allocate values, and that is limited at `stage`.
fn can_allocate(expr: &Expr, stage: Stage) -> bool {
    match expr {
        // `get_field` copies nothing, and the optimizer converts functions such as `coalesce` to `CASE`.
        Expr::ScalarFunction(call) => call.name() != "get_field" && !call.func.short_circuits(),
        Expr::BinaryExpr(binary) => binary.op == Operator::StringConcat,
        Expr::Case(_) | Expr::Cast(_) | Expr::TryCast(_) => stage == Stage::Execution,
        _ => false,
    }
}

/// Returns `expr` with a limit on the strings, arrays and other variable-size values that it computes for one batch.
/// The expression must already be optimized.
///
/// # Errors
///
/// Fails if `expr` is not valid for `schema`.
pub fn limit_values(expr: Expr, schema: &DFSchema, max_bytes: usize) -> Result<Expr> {
    let no_memory: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(0));
    let memory = ValueMemory::new(&no_memory, 1, max_bytes);

    Ok(limit_expression(expr, schema, &memory, Stage::Execution)?.data)
}

/// Returns a function of a plan without the memory limit that planning has put around it.
#[must_use]
pub fn without_limit(function: &Arc<ScalarUDF>) -> &Arc<ScalarUDF> {
    match function.inner().downcast_ref::<LimitedCall>() {
        Some(call) => &call.function,
        None => function,
    }
}

/// One call of a function. Calls of the same function are equal, so that the optimizer can merge them.
#[derive(Debug)]
struct LimitedCall {
    function: Arc<ScalarUDF>,
    stage: Stage,
    memory: Arc<ValueMemory>,
    entry: AtomicUsize,
}

impl LimitedCall {
    /// Evaluates some of the `batch_rows` rows of a batch, whose earlier rows have results of `held_bytes`. Adds the
    /// size of the new results to `held_bytes`.
    fn evaluate(
        &self,
        call: ScalarFunctionArgs,
        batch_rows: usize,
        held_bytes: &mut usize,
    ) -> Result<ColumnarValue> {
        let rows = call.number_rows;
        let estimate = estimates::result_bytes(self.name(), &call)?;

        // An estimate can be far too high, so a large one must not decide on many rows.
        if rows > 1 && estimate > MAX_STEP_BYTES {
            let mut half = |offset, length| -> Result<ArrayRef> {
                self.evaluate(slice_call(&call, offset, length), batch_rows, held_bytes)?
                    .into_array(length)
            };
            let first = half(0, rows / 2)?;
            let second = half(rows / 2, rows - rows / 2)?;
            let joined = concat(&[first.as_ref(), second.as_ref()])?;
            return Ok(ColumnarValue::Array(joined));
        }

        let earlier_bytes = *held_bytes;
        let reserve = |bytes: usize| {
            self.memory
                .set_entry(&self.entry, earlier_bytes.saturating_add(bytes), batch_rows)
        };
        reserve(estimate)?;
        let result = self.invoke(call, estimate.max(MAX_STEP_BYTES), reserve)?;

        let bytes = estimates::value_bytes(&result, rows)?;
        reserve(bytes)?;
        *held_bytes += bytes;
        Ok(result)
    }

    /// Computes a constant for the optimizer, which keeps the call if this fails.
    fn fold_constant(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let max_bytes = estimates::argument_bytes(&call)? + MAX_CONSTANT_GROWTH_BYTES;

        let mut bytes = 0;
        let value = self.evaluate(call, 1, &mut bytes)?;
        if bytes > max_bytes {
            self.memory.is_exceeded.store(true, Ordering::Relaxed);
            return Err(DataFusionError::ResourcesExhausted(format!(
                "the result of {} is too large",
                self.name()
            )));
        }
        Ok(value)
    }

    /// Evaluates a call with constant arguments once for all rows of its batch.
    fn evaluate_once(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = call.number_rows;
        let one_row = ScalarFunctionArgs {
            number_rows: 1,
            ..call
        };
        let mut bytes = 0;
        let value = self.evaluate(one_row, 1, &mut bytes)?.into_array(1)?;

        // The consumer may repeat the value for each row.
        let repeated_bytes = total_bytes(&value, Strings::Excluded).saturating_mul(rows);
        self.memory
            .set_entry(&self.entry, bytes.max(repeated_bytes), rows)?;

        let constant = ScalarValue::try_from_array(&value, 0)?;
        Ok(ColumnarValue::Scalar(constant))
    }

    /// Calls the function. A function that checks the size of its own results gets a limit of `max_bytes`, which
    /// doubles for as long as it is too low and `reserve` succeeds.
    fn invoke(
        &self,
        call: ScalarFunctionArgs,
        mut max_bytes: usize,
        reserve: impl Fn(usize) -> Result<()>,
    ) -> Result<ColumnarValue> {
        while let Some(function) = with_result_limit(&self.function, max_bytes) {
            match function.invoke_with_args(call.clone()) {
                Err(DataFusionError::ResourcesExhausted(_)) => {
                    max_bytes = max_bytes.saturating_mul(2)
                }
                outcome => return outcome,
            }
            reserve(max_bytes)?;
        }
        self.function.invoke_with_args(call)
    }
}

fn slice_call(call: &ScalarFunctionArgs, offset: usize, rows: usize) -> ScalarFunctionArgs {
    let mut part = ScalarFunctionArgs {
        number_rows: rows,
        ..call.clone()
    };
    for argument in &mut part.args {
        if let ColumnarValue::Array(array) = argument {
            *array = array.slice(offset, rows);
        }
    }
    part
}

impl PartialEq for LimitedCall {
    fn eq(&self, other: &LimitedCall) -> bool {
        self.function == other.function
    }
}

impl Eq for LimitedCall {}

impl Hash for LimitedCall {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.function.hash(state);
    }
}

impl ScalarUDFImpl for LimitedCall {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.function.schema_name(args)
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.function.coerce_types(arguments)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.function.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.function.return_field_from_args(args)
    }

    fn is_strict(&self) -> bool {
        self.function.is_strict()
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        // `concat_ws` would join its constant arguments without a limit.
        if self.name() == "concat_ws" {
            return Ok(ExprSimplifyResult::Original(args));
        }
        self.function.simplify(args, context)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if self.stage == Stage::Planning {
            return self.fold_constant(call);
        }

        let rows = call.number_rows;
        let is_constant = self.signature().volatility != Volatility::Volatile
            && call
                .args
                .iter()
                .all(|argument| matches!(argument, ColumnarValue::Scalar(_)));
        if is_constant && rows > 1 {
            self.evaluate_once(call)
        } else {
            self.evaluate(call, rows, &mut 0)
        }
    }
}

/// Presents an operator as a function: returns its only argument, or applies `||` to two arguments of the same type.
#[derive(Debug, PartialEq, Eq, Hash)]
struct OperatorFunction {
    name: &'static str,
    signature: Signature,
}

impl OperatorFunction {
    fn for_operands(count: usize) -> Arc<ScalarUDF> {
        let name = if count == 1 { "value" } else { "concatenate" };
        let signature = Signature::any(count, Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(OperatorFunction {
            name,
            signature,
        }))
    }
}

impl ScalarUDFImpl for OperatorFunction {
    fn name(&self) -> &str {
        self.name
    }

    /// Returns the name of the original expression, which other operators use to refer to its column.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args
            .iter()
            .map(|operand| operand.schema_name().to_string())
            .collect::<Vec<_>>()
            .join(" || "))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let is_nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(
            self.name,
            args.arg_fields[0].data_type().clone(),
            is_nullable,
        )))
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [left, right] = call.args.as_slice() else {
            return Ok(call.args.swap_remove(0));
        };

        let left = left.to_array(call.number_rows)?;
        let right = right.to_array(call.number_rows)?;
        Ok(ColumnarValue::Array(concat_elements_dyn(&left, &right)?))
    }
}

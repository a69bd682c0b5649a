//! Splits the batches that an operator receives, so that the values that it derives from each one stay small.

use super::MAX_STEP_BYTES;
use super::attempt::Attempt;
use super::estimates::value_bytes;
use super::sizes::{
    Strings, batch_bytes, fixed_width, item_count, max_row_bytes, split_batch, total_bytes,
};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateInputMode};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec,
};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::unnest::{ListUnnest, UnnestExec};
use datafusion::physical_plan::{ExecutionPlan, PhysicalExpr};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use std::collections::HashMap;
use std::sync::Arc;

/// The way in which an operator can make one of its inputs larger.
#[derive(Debug)]
pub(super) enum Growth {
    Expressions(ExpressionCost),
    /// `unnest` repeats the other columns for each item of these lists.
    Unnest(Vec<ListUnnest>),
    /// A join repeats and collects rows until it has a full batch.
    Join {
        /// Whether the join instead repeats a row of its other input for each row of a batch of this input.
        sets_output_rows: bool,
    },
}

pub(super) fn is_join(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<HashJoinExec>()
        || plan.is::<SortMergeJoinExec>()
        || plan.is::<NestedLoopJoinExec>()
        || plan.is::<CrossJoinExec>()
}

impl Growth {
    /// Returns the growth of the input of `plan` that has the index `input`.
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>, input: usize) -> Result<Option<Growth>> {
        if is_join(plan) {
            // These two joins can pair one left row with a whole right batch, whatever their batch size.
            let sets_output_rows =
                input == 1 && (plan.is::<CrossJoinExec>() || plan.is::<NestedLoopJoinExec>());
            return Ok(Some(Growth::Join { sets_output_rows }));
        }
        if let Some(unnest) = plan.downcast_ref::<UnnestExec>() {
            return Ok(Some(Growth::Unnest(unnest.list_column_indices().to_vec())));
        }

        // The last phase of an aggregation lists the expressions that the first phase evaluates.
        let aggregate_input = plan
            .downcast_ref::<AggregateExec>()
            .map(|aggregate| aggregate.mode().input_mode());
        let is_first_phase = matches!(aggregate_input, Some(AggregateInputMode::Raw));
        let evaluates_expressions = is_first_phase
            || plan.is::<ProjectionExec>()
            || plan.is::<FilterExec>()
            || plan.is::<SortExec>();
        if !evaluates_expressions {
            return Ok(None);
        }

        let schema = plan.children()[input].schema();
        let mut cost = ExpressionCost::default();
        plan.apply_expressions(&mut |expr| {
            cost.add(expr, 1, &schema)?;
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(Some(Growth::Expressions(cost)))
    }
}

/// Passes on the rows of `input` in batches that suit an operator with this `growth`.
pub(super) fn limit_input(
    input: BoxStream<'static, Result<RecordBatch>>,
    growth: Arc<Growth>,
    attempt: Arc<Attempt>,
    context: &TaskContext,
) -> BoxStream<'static, Result<RecordBatch>> {
    let reservation =
        MemoryConsumer::new("the columns that unnest repeats").register(context.memory_pool());
    let mut wide_bytes = 0;

    let parts = input.map(move |batch| -> Result<_> {
        let batch = batch?;
        let parts = match &*growth {
            Growth::Expressions(cost) => {
                split_batch(batch, |part| cost.bytes(part).map(fits_one_step))?
            }
            Growth::Unnest(lists) => split_for_unnest(batch, lists, &reservation)?,
            Growth::Join { sets_output_rows } => {
                check_join_input(&batch, &attempt, &mut wide_bytes)?;
                let fits = |part: &RecordBatch| {
                    !sets_output_rows || part.num_rows() <= attempt.plan.join_rows
                };
                split_batch(batch, |part| Ok::<_, DataFusionError>(fits(part)))?
            }
        };

        Ok(stream::iter(
            parts.into_iter().map(Ok::<_, DataFusionError>),
        ))
    });

    parts.try_flatten().boxed()
}

fn fits_one_step(bytes: usize) -> bool {
    bytes <= MAX_STEP_BYTES
}

/// Splits `batch` so that unnesting each part takes one step, and reserves the excess of a row that needs more.
fn split_for_unnest(
    batch: RecordBatch,
    lists: &[ListUnnest],
    memory: &MemoryReservation,
) -> Result<Vec<RecordBatch>> {
    let parts = split_batch(batch, |part| {
        Ok::<_, DataFusionError>(fits_one_step(repeated_bytes(part, lists)))
    })?;

    // The operator expands a whole row in one step, however many items it has.
    let largest_bytes = parts.iter().map(|part| repeated_bytes(part, lists)).max();
    memory.try_resize(largest_bytes.unwrap_or(0).saturating_sub(MAX_STEP_BYTES))?;
    Ok(parts)
}

/// Estimates the size of the other columns of `batch` after they are repeated for each item of `lists`.
fn repeated_bytes(batch: &RecordBatch, lists: &[ListUnnest]) -> usize {
    let mut row_bytes = 0;
    for (index, column) in batch.columns().iter().enumerate() {
        let is_unnested = lists.iter().any(|list| list.index_in_input_schema == index);
        if !is_unnested {
            row_bytes += max_row_bytes(column, Strings::Excluded);
        }
    }

    let item_counts = lists
        .iter()
        .map(|list| item_count(batch.column(list.index_in_input_schema), list.depth));
    row_bytes.saturating_mul(item_counts.max().unwrap_or(0))
}

/// Checks that a full output batch of a join stays small if it consists of rows like those of `batch`. `wide_bytes` is
/// the total size of the earlier batches of this input whose rows were too wide.
fn check_join_input(batch: &RecordBatch, attempt: &Attempt, wide_bytes: &mut usize) -> Result<()> {
    let join_rows = attempt.plan.join_rows;
    let widest = widest_row_bytes(batch, Strings::Included);
    let max_bytes = (attempt.memory_limit_bytes / attempt.tasks / 4).max(MAX_STEP_BYTES);
    if join_rows == 1 || widest.saturating_mul(join_rows) <= max_bytes {
        return Ok(());
    }

    // Leave room for wider rows, so that a query restarts only a few times.
    attempt.restart_with_join_rows((max_bytes / 4 / widest).max(1))?;

    // The query has returned rows, so it cannot restart. It continues unless one batch could exceed the whole limit.
    let bytes = batch_bytes(batch);
    let average_row_bytes = bytes / batch.num_rows().max(1);
    if average_row_bytes.saturating_mul(join_rows) > attempt.memory_limit_bytes {
        *wide_bytes += bytes;
    }

    let copied_bytes = widest_row_bytes(batch, Strings::Excluded).saturating_mul(join_rows);
    if copied_bytes.max(*wide_bytes) > attempt.memory_limit_bytes {
        return Err(DataFusionError::ResourcesExhausted(format!(
            "the statement exceeded its memory limit of {} bytes in a join of rows of {widest} bytes; \
             select smaller columns, or filter out these rows",
            attempt.memory_limit_bytes
        )));
    }
    Ok(())
}

/// Returns an upper bound on the size of one row of `batch`.
fn widest_row_bytes(batch: &RecordBatch, strings: Strings) -> usize {
    batch
        .columns()
        .iter()
        .map(|column| max_row_bytes(column, strings))
        .sum::<usize>()
}

/// Estimates the memory that expressions need for a batch, assuming that each result is as large as its operands.
#[derive(Debug, Default)]
pub(super) struct ExpressionCost {
    /// The bytes for each row that do not depend on its values.
    row_bytes: usize,
    /// The columns, fields and subquery results of variable size, and the number of copies of each.
    operands: HashMap<Arc<dyn PhysicalExpr>, usize>,
}

impl ExpressionCost {
    /// Adds the cost of `expr`, whose value its ancestors copy `copies` times.
    fn add(&mut self, expr: &Arc<dyn PhysicalExpr>, copies: usize, schema: &Schema) -> Result<()> {
        let width = fixed_width(&expr.data_type(schema)?);
        if is_stored(expr, schema)? {
            return self.add_stored(expr, copies, width);
        }

        // A computed value exists once in addition to its copies. Only one of variable size contains its operands.
        let copies = copies + 1;
        self.row_bytes += copies * width.unwrap_or(0);
        let mut operand_copies = if width.is_some() { 0 } else { copies };
        // A function may convert its arguments, or repeat a constant for each row.
        if expr.is::<ScalarFunctionExpr>() {
            operand_copies = operand_copies.max(1);
        }

        for child in expr.children() {
            self.add(child, operand_copies, schema)?;
        }
        Ok(())
    }

    /// Adds the cost of `copies` copies of a value that already exists. `width` is its size, if that is fixed.
    fn add_stored(
        &mut self,
        expr: &Arc<dyn PhysicalExpr>,
        copies: usize,
        width: Option<usize>,
    ) -> Result<()> {
        if copies == 0 {
            return Ok(());
        }

        if let Some(width) = width {
            self.row_bytes += copies * width;
        } else if let Some(literal) = expr.downcast_ref::<Literal>() {
            self.row_bytes += copies * total_bytes(&literal.value().to_array()?, Strings::Included);
        } else {
            *self.operands.entry(Arc::clone(expr)).or_default() += copies;
        }
        Ok(())
    }

    fn bytes(&self, batch: &RecordBatch) -> Result<usize> {
        let mut total = self.row_bytes.saturating_mul(batch.num_rows());
        for (operand, copies) in &self.operands {
            let bytes = value_bytes(&operand.evaluate(batch)?, batch.num_rows())?;
            total = total.saturating_add(bytes.saturating_mul(*copies));
        }
        Ok(total)
    }
}

/// Returns whether the value of `expr` already exists, so that evaluating it is cheap and cannot fail.
fn is_stored(expr: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Result<bool> {
    match expr.downcast_ref::<ScalarFunctionExpr>() {
        Some(call) if call.name() == "get_field" => {
            let parent = &call.args()[0];
            Ok(matches!(parent.data_type(schema)?, DataType::Struct(_))
                && is_stored(parent, schema)?)
        }
        _ => Ok(expr.is::<Column>() || expr.is::<Literal>() || expr.is::<ScalarSubqueryExpr>()),
    }
}

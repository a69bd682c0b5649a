//! An operator that yields to the scheduler after each batch.
//!
//! DataFusion yields only at the leaves of a plan, and only after many batches. A cross join can produce any number of
//! batches without polling a leaf, so it would ignore timeouts and cancellation, and keep its thread from other
//! statements. A checkpoint above every operator limits that delay to the work for one batch.
//!
//! For a window operator or a join with a filter, even the work for one batch has no bound. These operators hand the
//! thread's other tasks to another thread while they run, and check an [`Interrupt`](super::Interrupt).
//!
//! A checkpoint also sets the number of rows in the batches of its input, and splits them to suit its parent.

use super::Attempt;
use super::coalesce::{coalesce, without_coalescing};
use super::inputs::{Growth, is_join, limit_input};
use super::joins::interruptible_join;
use datafusion::arrow::array::RecordBatch;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::utils::memory::RecordBatchMemoryCounter;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties,
    replace_children_if_necessary,
};
use futures_util::stream::{self, BoxStream, StreamExt};
use std::fmt;
use std::sync::Arc;

const NAME: &str = "CheckpointExec";

/// A batch of up to this size is accepted with any memory limit. The size of a batch includes the buffers that it
/// shares with other batches, so it can be much larger than its rows.
const ALWAYS_ACCEPTED_BATCH_BYTES: usize = 256 << 20;

/// Adds a checkpoint above every operator of a finished plan.
pub(crate) fn add_checkpoints(
    plan: Arc<dyn ExecutionPlan>,
    attempt: &Arc<Attempt>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let transformed =
        plan.transform_up(|operator| add_checkpoint(operator, attempt).map(Transformed::yes))?;
    Ok(transformed.data)
}

/// Adds a checkpoint with the role that suits `operator`, whose inputs already have theirs.
fn add_checkpoint(
    operator: Arc<dyn ExecutionPlan>,
    attempt: &Arc<Attempt>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let checkpoint = |input, role| -> Arc<dyn ExecutionPlan> {
        Arc::new(CheckpointExec {
            input,
            role,
            growth: None,
            attempt: Arc::clone(attempt),
        })
    };

    let mut operator = with_limited_inputs(operator)?;
    if let Some(uncoalesced) = without_coalescing(&operator)? {
        return Ok(checkpoint(uncoalesced, Role::Coalesce));
    }
    if let Some(join) = interruptible_join(&operator, &attempt.interrupt)? {
        return Ok(checkpoint(join, Role::RunBlocking));
    }

    // This operator buffers its whole input without reserving memory, so its input reserves it.
    if operator.is::<WindowAggExec>() {
        let buffered = checkpoint(Arc::clone(operator.children()[0]), Role::ReserveOutput);
        operator = replace_children_if_necessary(operator, vec![buffered])?;
    }

    let is_window = operator.is::<WindowAggExec>() || operator.is::<BoundedWindowAggExec>();
    let role = if is_window {
        Role::RunBlocking
    } else {
        Role::Yield
    };
    Ok(checkpoint(operator, role))
}

/// Wraps `input` in the behavior of `role`. `rows` is the wanted number of rows in a batch.
fn apply_role(
    role: Role,
    mut input: SendableRecordBatchStream,
    rows: usize,
    context: &TaskContext,
) -> BoxStream<'static, Result<RecordBatch>> {
    match role {
        Role::Yield => input.boxed(),
        Role::Coalesce => coalesce(input, rows),
        Role::RunBlocking => {
            stream::poll_fn(move |task| tokio::task::block_in_place(|| input.poll_next_unpin(task)))
                .boxed()
        }
        Role::ReserveOutput => reserve_batches(input, context),
    }
}

/// Makes the checkpoints below `plan` split their batches to suit it.
fn with_limited_inputs(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut children: Vec<_> = plan.children().into_iter().cloned().collect();
    for (index, child) in children.iter_mut().enumerate() {
        if let Some(checkpoint) = child.downcast_ref::<CheckpointExec>()
            && let Some(growth) = Growth::of(&plan, index)?
        {
            *child = Arc::new(CheckpointExec {
                growth: Some(Arc::new(growth)),
                ..checkpoint.clone()
            });
        }
    }
    replace_children_if_necessary(plan, children)
}

fn with_batch_rows(context: Arc<TaskContext>, rows: usize) -> Arc<TaskContext> {
    if context.session_config().batch_size() == rows {
        return context;
    }
    Arc::new(TaskContext::new(
        context.task_id(),
        context.session_id(),
        context.session_config().clone().with_batch_size(rows),
        context.scalar_functions().clone(),
        context.higher_order_functions().clone(),
        context.aggregate_functions().clone(),
        context.window_functions().clone(),
        context.runtime_env(),
    ))
}

/// Returns whether a line of `EXPLAIN ANALYZE` describes a checkpoint.
pub(crate) fn is_checkpoint_line(line: &str) -> bool {
    line.trim_start().starts_with(NAME)
}

#[derive(Clone, Copy, Debug)]
enum Role {
    /// Only yields, as every checkpoint does.
    Yield,
    /// Polls an input that can compute for a long time.
    RunBlocking,
    /// Reserves memory for a parent that buffers all batches without reserving any.
    ReserveOutput,
    /// Combines small batches in place of the input.
    Coalesce,
}

#[derive(Clone, Debug)]
struct CheckpointExec {
    input: Arc<dyn ExecutionPlan>,
    role: Role,
    /// How the parent can make the batches larger.
    growth: Option<Arc<Growth>>,
    attempt: Arc<Attempt>,
}

impl DisplayAs for CheckpointExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAME)
    }
}

impl ExecutionPlan for CheckpointExec {
    fn name(&self) -> &str {
        NAME
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(CheckpointExec {
            input: children.swap_remove(0),
            ..Arc::unwrap_or_clone(self)
        }))
    }

    /// Runs the input in this checkpoint's role and under the statement's interrupt. Yields to the runtime after each
    /// batch, and fails if one is too large.
    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let rows = if is_join(&self.input) {
            self.attempt.plan.join_rows
        } else {
            self.attempt.plan.batch_rows
        };
        let context = with_batch_rows(context, rows);

        let input = self.input.execute(partition, Arc::clone(&context))?;
        let schema = input.schema();
        let mut input = apply_role(self.role, input, rows, &context);

        let interrupt = self.attempt.interrupt.clone();
        let input =
            stream::poll_fn(move |task| interrupt.scope(|| input.poll_next_unpin(task))).boxed();

        let input = match &self.growth {
            Some(growth) => limit_input(
                input,
                Arc::clone(growth),
                Arc::clone(&self.attempt),
                &context,
            ),
            None => input,
        };

        // The memory pool does not count the results of window functions, so this limit stops values that keep growing.
        let limit = self
            .attempt
            .memory_limit_bytes
            .saturating_mul(2)
            .max(ALWAYS_ACCEPTED_BATCH_BYTES);
        let batches = input.then(move |batch| async move {
            tokio::task::yield_now().await;
            check_batch_size(batch?, limit)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }
}

/// Reserves memory for every batch of `input` until the stream is dropped.
fn reserve_batches(
    input: SendableRecordBatchStream,
    context: &TaskContext,
) -> BoxStream<'static, Result<RecordBatch>> {
    let reservation = MemoryConsumer::new("a window function").register(context.memory_pool());
    let mut counter = RecordBatchMemoryCounter::new();

    let reserved = input.map(move |batch| {
        let batch = batch?;
        reservation.try_grow(counter.count_batch(&batch))?;
        Ok(batch)
    });
    reserved.boxed()
}

/// Returns `batch` unless one of its columns is larger than `limit` bytes.
fn check_batch_size(batch: RecordBatch, limit: usize) -> Result<RecordBatch> {
    let mut columns = batch.columns().iter();
    if columns.any(|column| column.get_array_memory_size() > limit) {
        let message =
            format!("a batch of values exceeded the limit of {limit} bytes; select smaller values");
        return Err(DataFusionError::ResourcesExhausted(message));
    }
    Ok(batch)
}

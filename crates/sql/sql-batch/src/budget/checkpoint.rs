//! An operator that yields to the scheduler after each batch.
//!
//! DataFusion yields only at the leaves of a plan, and only after many batches. A cross join can produce any number of
//! batches without polling a leaf, so it would ignore timeouts and cancellation, and keep its thread from other
//! statements. A checkpoint above every operator limits that delay to the work for one batch.

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties};
use futures_util::StreamExt;
use std::fmt;
use std::sync::Arc;

const NAME: &str = "CheckpointExec";

/// A batch of up to this size is accepted with any memory limit. The size of a batch includes the buffers that it
/// shares with other batches, so it can be much larger than its rows.
const ALWAYS_ACCEPTED_BATCH_BYTES: usize = 256 << 20;

/// Adds a checkpoint above every operator of a finished plan.
pub(crate) fn add_checkpoints(
    plan: Arc<dyn ExecutionPlan>,
    memory_limit_bytes: usize,
) -> Result<Arc<dyn ExecutionPlan>> {
    let max_batch_bytes = memory_limit_bytes.saturating_mul(2).max(ALWAYS_ACCEPTED_BATCH_BYTES);
    let transformed = plan.transform_up(|input| {
        let checkpoint: Arc<dyn ExecutionPlan> = Arc::new(CheckpointExec { input, max_batch_bytes });
        Ok(Transformed::yes(checkpoint))
    })?;
    Ok(transformed.data)
}

/// Returns whether a line of `EXPLAIN ANALYZE` describes a checkpoint.
pub(crate) fn is_checkpoint_line(line: &str) -> bool {
    line.trim_start().starts_with(NAME)
}

#[derive(Debug)]
struct CheckpointExec {
    input: Arc<dyn ExecutionPlan>,
    /// The memory pool does not count batches in flight, so this limit stops values that keep growing.
    max_batch_bytes: usize,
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

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(CheckpointExec { input: children.swap_remove(0), max_batch_bytes: self.max_batch_bytes }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (input, limit) = (self.input.execute(partition, context)?, self.max_batch_bytes);
        let schema = input.schema();
        let batches = input.then(move |batch| async move {
            tokio::task::yield_now().await;
            match batch {
                Ok(batch) if batch.columns().iter().any(|column| column.get_array_memory_size() > limit) => {
                    let message =
                        format!("a batch of values exceeded the limit of {limit} bytes; select smaller values");
                    Err(DataFusionError::ResourcesExhausted(message))
                }
                other => other,
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }
}

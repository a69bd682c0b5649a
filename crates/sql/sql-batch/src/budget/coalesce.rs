//! Combines small batches, up to a number of rows and a number of bytes.
//!
//! DataFusion's filter and repartition operators combine batches by the number of rows alone, and reserve no memory for
//! them. With large records, one such batch would exceed the memory of the process.

use super::batch_bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::BatchCoalescer;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;

/// A batch is complete when its values have this size, even if it has few rows.
const MAX_BATCH_BYTES: usize = 2 << 20;

/// Returns a copy of `plan` that passes its batches on unchanged, or `None` unless `plan` combines batches.
pub(super) fn without_coalescing(
    plan: &Arc<dyn ExecutionPlan>,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    // These operators pass on every batch that has more than half of their batch size.
    if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        return Ok(Some(Arc::new(filter.with_batch_size(1)?)));
    }
    if let Some(repartition) = plan.downcast_ref::<RepartitionExec>() {
        return Ok(Some(Arc::new(repartition.clone().with_batch_size(1)?)));
    }
    Ok(None)
}

/// Combines the batches of `input`, and keeps the order of their rows.
pub(super) fn coalesce(
    input: SendableRecordBatchStream,
    max_rows: usize,
) -> BoxStream<'static, Result<RecordBatch>> {
    let batches = BatchCoalescer::new(input.schema(), max_rows)
        .with_biggest_coalesce_batch_size(Some(max_rows / 2));
    let coalescer = Coalescer {
        input: Some(input),
        batches,
        buffered_bytes: 0,
    };
    stream::try_unfold(coalescer, |mut coalescer| async move {
        Ok(coalescer
            .next_batch()
            .await?
            .map(|batch| (batch, coalescer)))
    })
    .boxed()
}

struct Coalescer {
    /// `None` once the input has ended.
    input: Option<SendableRecordBatchStream>,
    batches: BatchCoalescer,
    buffered_bytes: usize,
}

impl Coalescer {
    /// Reads the input until a batch has enough rows or bytes, or until the input ends.
    async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        while !self.batches.has_completed_batch()
            && let Some(input) = &mut self.input
        {
            match input.next().await.transpose()? {
                Some(batch) => {
                    self.buffered_bytes += batch_bytes(&batch);
                    self.batches.push_batch(batch)?;
                }
                None => self.input = None,
            }

            if self.batches.has_completed_batch() {
                self.buffered_bytes = 0;
            }
            if self.input.is_none() || self.buffered_bytes >= MAX_BATCH_BYTES {
                self.batches.finish_buffered_batch()?;
                self.buffered_bytes = 0;
            }
        }

        Ok(self.batches.next_completed_batch())
    }
}

//! Restores the deduplication window of producers whose state was loaded from a snapshot that Kafka wrote.
//!
//! Kafka's snapshot keeps only each producer's last batch, but a retry can repeat any of the last five. After a
//! restart, a retry of an earlier batch would get `OUT_OF_ORDER_SEQUENCE_NUMBER`, and the client would bump its epoch
//! and write duplicates. The rest of the window is therefore read back from the log when the first batch that needs it
//! arrives.

use super::Log;
use crate::error::{AppendError, ReadError};
use crate::producers::{ProducerBatch, ProducerStateError};
use record::BatchHeader;
use std::collections::VecDeque;
use std::sync::Arc;
use types::{Offset, ProducerEpoch, ProducerId};

/// Maximum number of bytes before a producer's last batch that are searched for its earlier batches. A short search is
/// enough, because batches that were in flight together are close to each other in the log.
const MAX_LOOKBACK_BYTES: u64 = 32 << 20;

impl Log {
    /// Validates a batch with [`crate::ProducerStates::validate_batch`]. If necessary, first reads the producer's last
    /// five batches (its deduplication window) back from the log.
    pub(super) fn check_producer(
        &mut self,
        header: &BatchHeader,
    ) -> Result<Option<ProducerBatch>, AppendError> {
        match self.producers.validate_batch(header) {
            Err(ProducerStateError::OutOfOrderSequence { id, .. })
                if self.complete_window(id)? =>
            {
                Ok(self.producers.validate_batch(header)?)
            }
            checked => Ok(checked?),
        }
    }

    /// Completes a producer's deduplication window (its last five batches) by reading the missing batches from the log.
    /// Returns false if none were missing. The log is read at most once per producer.
    fn complete_window(&mut self, id: ProducerId) -> Result<bool, AppendError> {
        let Some((epoch, upper, missing)) = self.producers.partial_dedup_window(id) else {
            return Ok(false);
        };
        let earlier = self
            .producer_batches_before(id, epoch, upper, missing)
            .map_err(|error| match error {
                ReadError::Disk(error) => {
                    self.mark_offline(error.clone());
                    AppendError::Offline(error)
                }
                ReadError::Corrupt(error) => AppendError::CorruptLog(error),
                ReadError::OutOfRange { .. }
                | ReadError::MissingSegment { .. }
                | ReadError::TxnIndexMismatch(_) => {
                    unreachable!("only reads by offset and compaction have these errors")
                }
            })?;
        self.producers
            .backfill_dedup_window(id, earlier.into_iter());
        Ok(true)
    }

    /// Returns up to `missing` of the most recent batches that the producer wrote in the given epoch before offset
    /// `upper`, oldest first.
    fn producer_batches_before(
        &mut self,
        id: ProducerId,
        epoch: ProducerEpoch,
        upper: Offset,
        missing: usize,
    ) -> Result<VecDeque<BatchHeader>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let mut found: VecDeque<BatchHeader> = VecDeque::new();
        let mut budget = MAX_LOOKBACK_BYTES;
        let lower = self
            .epochs
            .last_cluster_change(upper)
            .unwrap_or(Offset::ZERO);
        let last = self
            .segments
            .partition_point(|segment| segment.base < upper);
        for segment in self.segments[..last].iter_mut().rev() {
            let end = segment.end_position_before(disk.as_ref(), &self.partition_dir, upper)?;
            let from = segment.indexed_position_before(
                disk.as_ref(),
                &self.partition_dir,
                end.saturating_sub(budget),
            )?;
            budget = budget.saturating_sub(end - from);
            let mut in_segment = VecDeque::new();
            let is_one = |header: &BatchHeader| {
                header.producer_id == id
                    && header.producer_epoch == epoch
                    && !header.is_control()
                    && header.base_offset >= lower
            };
            let mut position = from;
            while let Some(batch) =
                segment.scan_for_batch(disk.as_ref(), &self.partition_dir, position, |header| {
                    header.base_offset >= upper || is_one(header)
                })?
            {
                if batch.header.base_offset >= upper {
                    break;
                }
                position = batch.position + batch.header.size as u64;
                in_segment.push_back(batch.header);
                if in_segment.len() + found.len() > missing {
                    in_segment.pop_front();
                }
            }
            in_segment.extend(found);
            found = in_segment;
            if found.len() >= missing || budget == 0 {
                break;
            }
        }
        Ok(found)
    }
}

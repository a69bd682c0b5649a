//! Restores the deduplication window of producers whose state was loaded from a snapshot that Kafka wrote.
//!
//! Kafka's snapshot keeps only each producer's last batch, but a retry can repeat any of the last five. After a
//! restart, a retry of an earlier batch would get `OUT_OF_ORDER_SEQUENCE_NUMBER`, and the client would bump its epoch
//! and write duplicates. The rest of the window is therefore read back from the log when the first batch that needs it
//! arrives.

use super::Log;
use crate::disk::Disk;
use crate::error::{AppendError, ReadError};
use crate::partition_dir::PartitionDirPath;
use crate::producers::{MissingBatches, ProducerBatch, ProducerStateError};
use crate::segment::Segment;
use record::BatchHeader;
use std::collections::VecDeque;
use types::{Offset, ProducerId};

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
        let validated = self.producers.validate_batch(header);

        if let Err(ProducerStateError::OutOfOrderSequence { id, .. }) = validated {
            let was_incomplete = self.complete_window(id)?;
            if was_incomplete {
                return Ok(self.producers.validate_batch(header)?);
            }
        }

        Ok(validated?)
    }

    /// Completes a producer's deduplication window (its last five batches) by reading the missing batches from the log.
    /// Returns false if none were missing. The log is read at most once per producer.
    fn complete_window(&mut self, id: ProducerId) -> Result<bool, AppendError> {
        let Some(missing) = self.producers.partial_dedup_window(id) else {
            return Ok(false);
        };

        let earlier = match self.find_missing_batches(id, missing) {
            Ok(earlier) => earlier,
            Err(ReadError::Disk(error)) => {
                self.mark_offline(error.clone());
                return Err(AppendError::Offline(error));
            }
            Err(ReadError::Corrupt(error)) => return Err(AppendError::CorruptLog(error)),
            Err(
                ReadError::OutOfRange { .. }
                | ReadError::MissingSegment { .. }
                | ReadError::TxnIndexMismatch(_),
            ) => {
                unreachable!("only reads by offset and compaction have these errors")
            }
        };

        self.producers
            .backfill_dedup_window(id, earlier.into_iter());
        Ok(true)
    }

    /// Searches the log backward for the batches that a producer's window lacks, and returns them oldest first. Reads
    /// about [`MAX_LOOKBACK_BYTES`] at most, so it can return fewer.
    fn find_missing_batches(
        &mut self,
        id: ProducerId,
        missing: MissingBatches,
    ) -> Result<VecDeque<BatchHeader>, ReadError> {
        let disk = self.disk.as_ref();
        let dir = &self.partition_dir;

        // The log forgets its producers at a cluster change, so earlier batches are not part of the window.
        let cluster_start = self
            .epochs
            .last_cluster_change(missing.before)
            .unwrap_or(Offset::ZERO);
        let is_producers_batch = |header: &BatchHeader| {
            header.producer_id == id
                && header.producer_epoch == missing.epoch
                && !header.is_control()
                && header.base_offset >= cluster_start
        };

        let mut batches = VecDeque::new();
        let mut budget_bytes = MAX_LOOKBACK_BYTES;
        let segment_count = self
            .segments
            .partition_point(|segment| segment.base < missing.before);
        for segment in self.segments[..segment_count].iter_mut().rev() {
            // Scan the end of this segment that the budget covers, from the index entry at or before that part.
            let end = segment.end_position_before(disk, dir, missing.before)?;
            let from =
                segment.indexed_position_before(disk, dir, end.saturating_sub(budget_bytes))?;
            budget_bytes = budget_bytes.saturating_sub(end - from);

            let still_missing = MissingBatches {
                count: missing.count - batches.len(),
                ..missing
            };
            let mut earlier =
                last_matching_batches(segment, disk, dir, from, still_missing, is_producers_batch)?;
            // This segment's batches precede those that were found so far.
            earlier.extend(batches);
            batches = earlier;

            if batches.len() >= missing.count || budget_bytes == 0 {
                break;
            }
        }

        Ok(batches)
    }
}

/// Scans a segment from position `from` up to offset `missing.before`. Returns the last `missing.count` batches that
/// satisfy `is_match`, oldest first.
fn last_matching_batches(
    segment: &mut Segment,
    disk: &dyn Disk,
    dir: &PartitionDirPath,
    from: u64,
    missing: MissingBatches,
    is_match: impl Fn(&BatchHeader) -> bool,
) -> Result<VecDeque<BatchHeader>, ReadError> {
    let is_match_or_end =
        |header: &BatchHeader| header.base_offset >= missing.before || is_match(header);

    let mut batches = VecDeque::new();
    let mut position = from;
    while let Some(batch) = segment.scan_for_batch(disk, dir, position, is_match_or_end)? {
        if batch.header.base_offset >= missing.before {
            break;
        }
        position = batch.end_position();

        batches.push_back(batch.header);
        if batches.len() > missing.count {
            batches.pop_front();
        }
    }

    Ok(batches)
}

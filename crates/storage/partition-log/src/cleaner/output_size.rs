//! Determines how much disk space a compaction needs for its next segment, before that segment is written.

use super::segment::{NewSegment, SEGMENT_FILE_SUFFIXES};
use super::{CompactionRun, SourceSegment};
use crate::error::ReadError;

/// The space lost by rounding each file of a segment up to a whole file system block, in bytes.
const ROUNDING_BYTES: u64 = SEGMENT_FILE_SUFFIXES.len() as u64 * 4_096;

impl CompactionRun<'_> {
    /// Returns the disk space in bytes that the next call of [`CompactionRun::next_segment`] needs, or `None` if the
    /// compaction is finished.
    ///
    /// If the output fits in `spare_bytes` even when no record is removed, the result is that estimate. Otherwise the
    /// output is measured by reading the input an additional time. A compaction can therefore shrink a segment that is
    /// larger than the free space.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or a corrupt batch.
    pub fn next_segment_bytes(&mut self, spare_bytes: u64) -> Result<Option<u64>, ReadError> {
        self.merged_bytes_max = spare_bytes / 2;

        let remaining = self.remaining_segments.clone();
        let group = self.next_group();
        self.remaining_segments = remaining;
        if group.is_empty() {
            return Ok(None);
        }

        let estimated_bytes = group.iter().map(max_output_bytes).sum::<u64>() + ROUNDING_BYTES;
        if estimated_bytes <= spare_bytes {
            return Ok(Some(estimated_bytes));
        }
        self.measure_output(&group).map(Some)
    }

    /// Compacts `group` without writing anything, and returns the disk space in bytes that the result needs.
    fn measure_output(&mut self, group: &[SourceSegment]) -> Result<u64, ReadError> {
        let saved_transactions = self.transactions.clone();
        let saved_blocked_batches = self.stats.blocked_batches;

        let interval = self.plan.config.index_interval_bytes;
        let mut output =
            NewSegment::dry_run(&self.plan.dir, group[0].base, interval, self.throttle);
        for source in group {
            let mut batches = source.open(self.disk.as_ref(), &self.plan.dir, self.throttle)?;
            while let Some(batch) = batches.next_batch()? {
                self.rewrite_batch(&batch, &mut output)?;
            }
            self.stats.read_bytes += source.bytes;
        }

        self.transactions = saved_transactions;
        self.stats.blocked_batches = saved_blocked_batches;
        Ok(output.total_bytes() + ROUNDING_BYTES)
    }
}

/// Estimates the size of a compacted segment and its indexes if no record is removed.
fn max_output_bytes(source: &SourceSegment) -> u64 {
    // A batch can grow slightly when it is compressed again or gets a delete horizon.
    source.bytes + source.bytes / 16 + 2 * source.index_bytes
}

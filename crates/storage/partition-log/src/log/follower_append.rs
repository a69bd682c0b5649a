//! Follower appends: batches whose offsets and leader epochs were assigned by another log.

use super::Log;
use crate::error::AppendError;
use crate::segment::{BatchWrite, WriteMode};
use record::BatchHeader;
use std::ops::Range;
use types::Timestamp;

/// Whether a replicated batch may start after the log end offset.
#[derive(Clone, Copy)]
enum OffsetGaps {
    Forbidden,
    Allowed,
}

impl Log {
    /// Appends replicated batches whose offsets must be contiguous, as in the metadata log.
    ///
    /// # Errors
    ///
    /// See [`AppendError`]. Batches before the failing one remain in the log.
    pub fn append_as_follower(&mut self, now: Timestamp, bytes: &[u8]) -> Result<(), AppendError> {
        self.append_replicated(now, bytes, WriteMode::Immediate, OffsetGaps::Forbidden)
    }

    /// Appends like [`Log::append_as_follower`], but allows offset gaps where the leader has removed records. With
    /// [`WriteMode::Buffered`], the conditions of [`Log::append_buffered`] apply.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Log::append_as_follower`].
    pub fn append_with_gaps(
        &mut self,
        now: Timestamp,
        bytes: &[u8],
        mode: WriteMode,
    ) -> Result<(), AppendError> {
        self.append_replicated(now, bytes, mode, OffsetGaps::Allowed)
    }

    /// Appends replicated batches. All batches for one segment are written together, directly from `bytes`.
    fn append_replicated(
        &mut self,
        now: Timestamp,
        bytes: &[u8],
        mode: WriteMode,
        gaps: OffsetGaps,
    ) -> Result<(), AppendError> {
        self.check_online()?;

        let mut unwritten = 0..0;
        let appended = self.append_deferring_writes(now, bytes, mode, gaps, &mut unwritten);

        // The batches before a rejected one are in the log, so they are written in either case.
        let written = self
            .check_online()
            .and_then(|()| self.write_replicated(&bytes[unwritten], mode));
        if let Err(AppendError::Offline(error)) = &written {
            // The log end offset already includes batches that were not written to the file. Mark the segment as
            // failed, so that no later disk sync reports those batches as durable.
            self.active_segment()
                .segment
                .mark_write_failed(error.clone());
        }

        written?;
        appended
    }

    /// Appends the batches in `bytes` up to the first invalid one, and writes them only when their segment is rolled.
    /// Leaves the part of `bytes` that the caller must still write in `unwritten`.
    fn append_deferring_writes(
        &mut self,
        now: Timestamp,
        bytes: &[u8],
        mode: WriteMode,
        gaps: OffsetGaps,
        unwritten: &mut Range<usize>,
    ) -> Result<(), AppendError> {
        for batch in record::Batches::new(bytes) {
            let batch = batch?;
            batch.verify_crc()?;
            let header = batch.header;
            self.check_follows_log_end(&header, gaps)?;

            let will_roll = self.mark_offline_on_error(|log| log.should_roll(now, &header))?;
            if will_roll {
                // The batches so far belong in the segment that `write_batch` is about to close.
                self.write_replicated(&bytes[unwritten.clone()], mode)?;
                unwritten.start = unwritten.end;
            }

            self.write_batch(now, &[batch.bytes()], &header, BatchWrite::ByCaller)?;
            unwritten.end += header.size;
        }

        Ok(())
    }

    /// Checks that a replicated batch continues the log's offsets and leader epochs.
    fn check_follows_log_end(
        &self,
        header: &BatchHeader,
        gaps: OffsetGaps,
    ) -> Result<(), AppendError> {
        let is_valid_base_offset = match gaps {
            OffsetGaps::Forbidden => header.base_offset == self.log_end,
            OffsetGaps::Allowed => header.base_offset >= self.log_end,
        };
        if !is_valid_base_offset {
            return Err(AppendError::NotContiguous {
                expected: self.log_end,
                base_offset: header.base_offset,
            });
        }

        // Compare with the epoch of the last record, because the latest epoch may have no records yet.
        let last_epoch = self.epochs.epoch_for_offset(self.log_end.plus(-1));
        if let Some(current) = last_epoch
            && current > header.leader_epoch
        {
            return Err(AppendError::StaleEpoch {
                current,
                batch_epoch: header.leader_epoch,
            });
        }
        Ok(())
    }

    fn write_replicated(&mut self, bytes: &[u8], mode: WriteMode) -> Result<(), AppendError> {
        if bytes.is_empty() {
            return Ok(());
        }

        self.mark_offline_on_error(|log| {
            let segment = log
                .segments
                .last_mut()
                .expect("a log should have at least one segment");
            segment.write_appended(log.disk.as_ref(), &log.partition_dir, bytes, mode)
        })
    }
}

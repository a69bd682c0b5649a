//! Follower appends: batches whose offsets and leader epochs were assigned by another log.

use super::Log;
use crate::error::AppendError;
use crate::segment::{BatchWrite, WriteMode};
use types::{Offset, Timestamp};

impl Log {
    /// Appends replicated batches whose offsets must be contiguous, as in the metadata log.
    ///
    /// # Errors
    ///
    /// See [`AppendError`]. Batches before the failing one remain in the log.
    pub fn append_as_follower(&mut self, now: Timestamp, bytes: &[u8]) -> Result<(), AppendError> {
        self.append_replicated(now, bytes, WriteMode::Immediate, |base, end| base == end)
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
        self.append_replicated(now, bytes, mode, |base, end| base >= end)
    }

    /// Appends replicated batches. All batches for one segment are written together, directly from `bytes`.
    fn append_replicated(
        &mut self,
        now: Timestamp,
        bytes: &[u8],
        mode: WriteMode,
        may_follow: impl Fn(Offset, Offset) -> bool,
    ) -> Result<(), AppendError> {
        self.check_online()?;
        let mut unwritten = 0..0;
        let appended = record::Batches::new(bytes).try_for_each(|batch| {
            let batch = batch?;
            batch.verify_crc()?;
            let header = batch.header;
            if !may_follow(header.base_offset, self.log_end) {
                return Err(AppendError::NotContiguous {
                    expected: self.log_end,
                    base_offset: header.base_offset,
                });
            }
            let last_epoch = self.epochs.epoch_for_offset(self.log_end.plus(-1));
            if let Some(current) = last_epoch.filter(|current| *current > header.leader_epoch) {
                return Err(AppendError::StaleEpoch {
                    current,
                    batch_epoch: header.leader_epoch,
                });
            }
            if self.mark_offline_on_error(|log| log.should_roll(now, &header))? {
                self.write_replicated(&bytes[unwritten.clone()], mode)?;
                unwritten.start = unwritten.end;
            }
            self.write_batch(now, &[batch.bytes()], &header, BatchWrite::ByCaller)?;
            unwritten.end += header.size;
            Ok(())
        });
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
        written.and(appended)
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

//! Appends of batches that another log has stamped with their offsets and epochs.

use super::Log;
use crate::error::AppendError;
use crate::segment::Write;
use base::{Offset, Timestamp};

impl Log {
    /// Appends batches that carry their offsets and epochs, without a gap: those of the metadata log.
    ///
    /// # Errors
    /// See [`AppendError`]; batches before the bad one are in the log.
    pub fn append_as_follower(&mut self, now: Timestamp, bytes: &[u8]) -> Result<(), AppendError> {
        self.append_copied(now, bytes, |base, end| base == end)
    }

    /// As [`Log::append_as_follower`], of a log whose leader may have removed records between others.
    ///
    /// # Errors
    /// As [`Log::append_as_follower`].
    pub fn append_with_gaps(&mut self, now: Timestamp, bytes: &[u8]) -> Result<(), AppendError> {
        self.append_copied(now, bytes, |base, end| base >= end)
    }

    fn append_copied(
        &mut self,
        now: Timestamp,
        bytes: &[u8],
        may_follow: impl Fn(Offset, Offset) -> bool,
    ) -> Result<(), AppendError> {
        self.check_online()?;
        let appended = self.buffer_copied(now, bytes, may_follow);
        self.check_online()?;
        self.write_out().map_err(AppendError::Offline)?;
        appended
    }

    fn buffer_copied(
        &mut self,
        now: Timestamp,
        bytes: &[u8],
        may_follow: impl Fn(Offset, Offset) -> bool,
    ) -> Result<(), AppendError> {
        for batch in record::Batches::new(bytes) {
            let batch = batch?;
            batch.verify_crc()?;
            let header = batch.header;
            if !may_follow(header.base_offset, self.log_end) {
                return Err(AppendError::NotContiguous { expected: self.log_end, got: header.base_offset });
            }
            if let Some(current) = self.epochs.latest().filter(|current| *current > header.leader_epoch) {
                return Err(AppendError::StaleEpoch { current, got: header.leader_epoch });
            }
            self.write(now, &[batch.bytes()], &header, Write::Buffered)?;
        }
        Ok(())
    }
}

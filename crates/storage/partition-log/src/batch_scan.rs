//! Reads and validates the batches of a segment file one by one, for recovery.

use crate::disk::DiskFile;
use crate::error::{DiskError, LogError};
use record::{BATCH_OVERHEAD, BatchError, BatchHeader, BatchView, LegacyMessage};
use std::path::Path;

/// Number of bytes that the recovery scan reads from the file at a time. More is read if a single batch is larger.
const WINDOW_BYTES: usize = 256 << 10;

/// The reason why no valid batch could be read.
pub(crate) enum InvalidBatchReason {
    Disk(DiskError),
    /// The data is corrupt, as described by the message.
    Bytes(String),
    /// The data is an intact message in this format, v0 or v1. It must never be removed as corrupt.
    LegacyFormat(u8),
}

impl InvalidBatchReason {
    /// Returns the description of corrupt data in the segment file `log`. Fails with any other reason.
    pub(crate) fn into_corruption(self, log: &Path) -> Result<String, LogError> {
        match self {
            InvalidBatchReason::Bytes(reason) => Ok(reason),
            InvalidBatchReason::Disk(error) => Err(error.into()),
            InvalidBatchReason::LegacyFormat(version) => Err(LogError::LegacyFormat {
                path: log.to_owned(),
                version,
            }),
        }
    }
}

impl From<DiskError> for InvalidBatchReason {
    fn from(error: DiskError) -> Self {
        InvalidBatchReason::Disk(error)
    }
}

impl From<BatchError> for InvalidBatchReason {
    fn from(error: BatchError) -> Self {
        InvalidBatchReason::Bytes(error.to_string())
    }
}

/// Read buffer over the part of a file that is being scanned.
pub(crate) struct ScanBuffer {
    bytes: Vec<u8>,
    start: u64,
    /// The number of bytes to read at a time.
    window_bytes: usize,
}

impl Default for ScanBuffer {
    fn default() -> Self {
        Self::for_range(WINDOW_BYTES)
    }
}

impl ScanBuffer {
    /// Returns a buffer for a scan that needs only about `len` bytes of its file.
    pub(crate) fn for_range(len: usize) -> Self {
        Self {
            bytes: Vec::new(),
            start: 0,
            window_bytes: len.min(WINDOW_BYTES),
        }
    }

    /// Returns at least `len` bytes starting at `position`, or fewer if the file ends first. `left` is the number of
    /// bytes that the caller expects between `position` and the end of the file.
    pub(crate) fn read_at(
        &mut self,
        file: &dyn DiskFile,
        position: u64,
        len: usize,
        left: usize,
    ) -> std::io::Result<&[u8]> {
        if let Some(skipped) = self.index_of(position, len) {
            return Ok(&self.bytes[skipped..]);
        }

        self.bytes.resize(left.min(len.max(self.window_bytes)), 0);
        self.start = position;

        match file.read_at(&mut self.bytes, position) {
            Ok(read_len) => {
                self.bytes.truncate(read_len);
                Ok(&self.bytes)
            }
            Err(error) => {
                self.bytes.clear();
                Err(error)
            }
        }
    }

    /// Returns the `len` bytes at `position` if the last read of the file included them.
    pub(crate) fn buffered(&self, position: u64, len: usize) -> Option<&[u8]> {
        let start = self.index_of(position, len)?;
        Some(&self.bytes[start..start + len])
    }

    /// Returns where the `len` bytes at `position` start in the buffer, if it holds all of them.
    fn index_of(&self, position: u64, len: usize) -> Option<usize> {
        let skipped = usize::try_from(position.checked_sub(self.start)?).ok()?;
        (skipped + len <= self.bytes.len()).then_some(skipped)
    }

    /// Reads and validates the batch at `position` in a file of `size` bytes.
    pub(crate) fn read_batch(
        &mut self,
        file: &dyn DiskFile,
        log: &Path,
        position: u64,
        size: u64,
    ) -> Result<BatchHeader, InvalidBatchReason> {
        let left = usize::try_from(size - position).unwrap_or(usize::MAX);
        let disk_error = |error| InvalidBatchReason::Disk(DiskError::context("read", log)(error));

        let head = self
            .read_at(file, position, left.min(BATCH_OVERHEAD), left)
            .map_err(disk_error)?;
        let parsed_header = BatchHeader::parse(head);

        // A legacy message has no valid batch header, so look for one before reporting the parse error.
        if let Some(legacy_size) = LegacyMessage::declared_size(head)
            && legacy_size <= left
        {
            let bytes = self
                .read_at(file, position, legacy_size, left)
                .map_err(disk_error)?;

            // Corrupt data can resemble the header; only a valid checksum proves the format.
            if let Some(message) = LegacyMessage::parse(bytes) {
                return Err(InvalidBatchReason::LegacyFormat(message.version));
            }
        }

        let header = parsed_header?;
        if header.size > left {
            return Err(InvalidBatchReason::Bytes(format!(
                "truncated batch: expected {} bytes, but only {left} bytes remain in the file",
                header.size
            )));
        }

        let batch_bytes = self
            .read_at(file, position, header.size, left)
            .map_err(disk_error)?;
        let (batch, _) = BatchView::parse(batch_bytes)?;
        batch.verify_crc()?;

        if header.last_offset_delta < 0 {
            return Err(InvalidBatchReason::Bytes(format!(
                "invalid last offset delta {}",
                header.last_offset_delta
            )));
        }
        Ok(header)
    }
}

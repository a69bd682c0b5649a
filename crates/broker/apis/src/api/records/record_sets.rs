//! The record sets of a response. Each is either copied, or sent from its file.

use log_dirs::SegmentFile;
use network::{FileRange, ProtocolError};
use partition_log::SegmentSlice;
use protocol::wire::Records;
use std::borrow::Cow;
use std::sync::Arc;

/// Records up to this size are copied from a file, which is cheaper than a separate system call to send them.
const MAX_COPIED_FILE_BYTES: usize = 8 * 1024;

/// The record sets of one response, in its order.
pub(super) struct RecordSets<'b> {
    /// The space for the copies that are still to come.
    free: &'b mut [u8],
    files: Vec<FileRange>,
}

/// Returns whether `slice` is copied. To send one that is in memory from its file, it would have to be written first.
fn is_copied(slice: &SegmentSlice) -> bool {
    slice.len <= MAX_COPIED_FILE_BYTES || slice.is_in_tail
}

impl<'b> RecordSets<'b> {
    /// Returns a buffer for the copies of `slices`.
    pub(super) fn buffer_for<'s>(slices: impl Iterator<Item = &'s SegmentSlice>) -> Vec<u8> {
        let copied = slices.filter(|slice| is_copied(slice));

        vec![0; copied.map(|slice| slice.len).sum()]
    }

    pub(super) fn new(buffer: &'b mut [u8]) -> Self {
        Self {
            free: buffer,
            files: Vec::new(),
        }
    }

    /// Adds one of the slices for which the buffer was made.
    pub(super) fn add_slice(&mut self, slice: SegmentSlice) -> Result<Records<'b>, ProtocolError> {
        let is_copied = is_copied(&slice);
        let SegmentSlice {
            file,
            position,
            len,
            page_cache_start_position,
            ..
        } = slice;

        if !is_copied {
            let file = Arc::new(SegmentFile {
                file,
                page_cache_start_position,
            });
            return Ok(self.add_file(FileRange {
                file,
                position,
                len,
            }));
        }

        let copy = self
            .free
            .split_off_mut(..len)
            .expect("the buffer was made for this slice");
        let bytes_read = file
            .read_at(copy, position)
            .map_err(|error| format!("failed to read the log segment: {error}"))?;
        if bytes_read < len {
            file.record_failed_read(position);
        }

        Ok(Records::Bytes(Cow::Borrowed(&copy[..bytes_read])))
    }

    pub(super) fn add_file(&mut self, range: FileRange) -> Records<'b> {
        let records = Records::FileRegionLen(range.len);

        self.files.push(range);
        records
    }

    /// Returns the records that were not copied.
    pub(super) fn into_files(self) -> Vec<FileRange> {
        self.files
    }
}

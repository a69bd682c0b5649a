//! The record sets of a response. Each is either copied, or sent from its file.

use crate::request::response_room::Copying;
use log_dirs::SegmentFile;
use network::{FileRange, ProtocolError};
use partition_log::SegmentSlice;
use protocol::wire::Records;
use std::borrow::Cow;
use std::sync::Arc;

/// The record sets of one response, in its order.
pub(crate) struct RecordSets<'b> {
    /// The space for the copies that are still to come.
    free: &'b mut [u8],
    files: Vec<FileRange>,
    copying: Copying,
}

impl<'b> RecordSets<'b> {
    /// Returns a buffer for the copies of `slices`.
    pub(crate) fn buffer_for<'s>(
        slices: impl Iterator<Item = &'s SegmentSlice>,
        copying: Copying,
    ) -> Vec<u8> {
        let copied = slices.filter(|slice| copying.includes(slice));

        vec![0; copied.map(|slice| slice.len).sum()]
    }

    pub(crate) fn new(buffer: &'b mut [u8], copying: Copying) -> Self {
        Self {
            free: buffer,
            files: Vec::new(),
            copying,
        }
    }

    /// Adds one of the slices for which the buffer was made.
    pub(crate) fn add_slice(&mut self, slice: SegmentSlice) -> Result<Records<'b>, ProtocolError> {
        let is_copied = self.copying.includes(&slice);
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

    pub(crate) fn add_file(&mut self, range: FileRange) -> Records<'b> {
        let records = Records::FileRegionLen(range.len);

        self.files.push(range);
        records
    }

    /// Returns the records that were not copied.
    pub(crate) fn into_files(self) -> Vec<FileRange> {
        self.files
    }
}

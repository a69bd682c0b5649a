//! A view of a complete record batch over borrowed bytes, and iteration over the batches in a buffer.

pub(crate) mod records;

use crate::batch::records::{RecordIter, RecordView};
use crate::compress::{Codec, CompressError, CompressionScratch, decompress};
use crate::crc::crc32c;
use crate::header::{BATCH_OVERHEAD, BatchError, BatchHeader, CRC_COVERAGE_START};
use std::ops::ControlFlow;
use types::{Offset, Timestamp};

/// A complete record batch over borrowed bytes.
#[derive(Clone, Copy, Debug)]
pub struct BatchView<'a> {
    /// The batch header.
    pub header: BatchHeader,
    bytes: &'a [u8],
}

impl<'a> BatchView<'a> {
    /// Parses the batch at the start of `bytes` and returns it with the remaining bytes. Does not verify the checksum.
    ///
    /// # Errors
    ///
    /// Fails like [`BatchHeader::parse`], or if the batch is longer than `bytes`.
    pub fn parse(bytes: &'a [u8]) -> Result<(BatchView<'a>, &'a [u8]), BatchError> {
        let header = BatchHeader::parse(bytes)?;
        match bytes.split_at_checked(header.size) {
            Some((bytes, rest)) => Ok((BatchView { header, bytes }, rest)),
            None => Err(BatchError::Truncated {
                needed_bytes: header.size,
                available_bytes: bytes.len(),
            }),
        }
    }

    /// Returns all bytes of the batch.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the bytes of the records, which may be compressed.
    #[must_use]
    pub fn payload(&self) -> &'a [u8] {
        &self.bytes[BATCH_OVERHEAD..]
    }

    /// Verifies the batch's CRC.
    ///
    /// # Errors
    ///
    /// Returns [`BatchError::ChecksumMismatch`] on a mismatch.
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        let computed = crc32c(&self.bytes[CRC_COVERAGE_START..]);
        let stored = self.header.crc;
        if computed == stored {
            Ok(())
        } else {
            Err(BatchError::ChecksumMismatch { stored, computed })
        }
    }

    /// Returns an iterator over the records. If the batch is compressed, it is first decompressed into `scratch`, and
    /// the records borrow from that buffer.
    ///
    /// To read many batches, keep a [`CompressionScratch`] and use [`BatchView::records_with_scratch`]. To avoid
    /// holding a whole batch in memory, use [`BatchView::for_each_record`].
    ///
    /// # Errors
    ///
    /// Fails if the records cannot be decompressed or exceed `bytes_max` bytes when decompressed. Malformed records are
    /// reported by the iterator.
    pub fn records<'s>(
        &self,
        scratch: &'s mut Vec<u8>,
        bytes_max: usize,
    ) -> Result<RecordIter<'s>, BatchError>
    where
        'a: 's,
    {
        let codec = self.header.codec().ok_or(CompressError::UnknownCodec)?;
        let payload: &'s [u8] = match codec {
            Codec::None => self.payload(),
            codec => {
                scratch.clear();
                decompress(codec, self.payload(), bytes_max, scratch)?;
                scratch
            }
        };
        Ok(RecordIter::new(&self.header, payload))
    }

    /// Returns the records like [`BatchView::records`], reusing codec contexts across batches.
    ///
    /// # Errors
    ///
    /// See [`BatchView::records`].
    pub fn records_with_scratch<'s>(
        &self,
        scratch: &'s mut CompressionScratch,
        bytes_max: usize,
    ) -> Result<RecordIter<'s>, BatchError>
    where
        'a: 's,
    {
        let codec = self.header.codec().ok_or(CompressError::UnknownCodec)?;
        if codec == Codec::None {
            return Ok(RecordIter::new(&self.header, self.payload()));
        }

        let mut records = std::mem::take(&mut scratch.records);
        records.clear();
        let result = scratch.decompress(codec, self.payload(), bytes_max, &mut records);
        scratch.records = records;
        result?;

        Ok(RecordIter::new(&self.header, &scratch.records))
    }

    /// Calls `visit` for each record in order, until `visit` returns `Break`. For a compressed batch, only one record
    /// is held in memory at a time, regardless of the batch's decompressed size (S23 in docs/internals/attacks.md).
    /// That record may be at most `record_bytes_max` bytes (`max.decompressed.message.bytes`).
    ///
    /// # Errors
    ///
    /// Fails if decompression fails or a record is malformed or too large. The preceding records have been visited by
    /// then.
    pub fn for_each_record(
        &self,
        scratch: &mut CompressionScratch,
        record_bytes_max: usize,
        visit: impl FnMut(&RecordView<'_>) -> ControlFlow<()>,
    ) -> Result<(), BatchError> {
        let codec = self.header.codec().ok_or(CompressError::UnknownCodec)?;

        let result = crate::batch::records::visit_records(
            &self.header,
            codec,
            self.payload(),
            scratch,
            record_bytes_max,
            visit,
        );

        scratch.trim();
        result
    }

    /// Calls `visit` with each record's timestamp and offset in order, until `visit` returns `Break`. This method never
    /// holds a whole decompressed record in memory, but it still fails if a record in a compressed batch is larger than
    /// `record_bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// Fails like [`BatchView::for_each_record`], except that keys, values and headers are not checked.
    pub fn for_each_timestamp(
        &self,
        scratch: &mut CompressionScratch,
        record_bytes_max: usize,
        visit: impl FnMut(Timestamp, Offset) -> ControlFlow<()>,
    ) -> Result<(), BatchError> {
        let codec = self.header.codec().ok_or(CompressError::UnknownCodec)?;

        let result = crate::batch::records::visit_timestamps(
            &self.header,
            codec,
            self.payload(),
            scratch,
            record_bytes_max,
            visit,
        );

        scratch.trim();
        result
    }

    /// Returns the offset of the first record whose timestamp equals the batch's maximum timestamp. Returns `None` if
    /// there is no such record. That can happen only if the batch is corrupt or was written by another broker with a
    /// bug.
    ///
    /// # Errors
    ///
    /// See [`BatchView::for_each_record`].
    pub fn offset_of_max_timestamp(
        &self,
        scratch: &mut CompressionScratch,
        record_bytes_max: usize,
    ) -> Result<Option<Offset>, BatchError> {
        let mut first_match = None;
        self.for_each_timestamp(scratch, record_bytes_max, |timestamp, offset| {
            if timestamp == self.header.max_timestamp {
                first_match = Some(offset);
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;

        Ok(first_match)
    }
}

/// An iterator over the batches in a buffer. It ends after the first error.
#[derive(Clone, Debug)]
pub struct Batches<'a> {
    rest: &'a [u8],
}

impl<'a> Batches<'a> {
    /// Creates an iterator over the batches in `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the bytes not yet iterated over. They are empty after an error.
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<BatchView<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        match BatchView::parse(self.rest) {
            Ok((batch, rest)) => {
                self.rest = rest;
                Some(Ok(batch))
            }
            Err(error) => {
                self.rest = &[];
                Some(Err(error))
            }
        }
    }
}

#[cfg(test)]
mod tests;

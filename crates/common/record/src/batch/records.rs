//! Allocation-free access to the records of a batch, over decompressed bytes.
//!
//! Record format: length varint, attributes i8, timestamp delta varlong, offset delta varint, key, value, headers.

mod rewrite;

pub use rewrite::{DeleteHorizon, FilterResult, RecordFilter};

use crate::builder::ATTRIBUTES_BYTES;
use crate::compress::{
    Codec, CompressError, CompressionScratch, MAX_DECOMPRESSED_BATCH_BYTES, Reader,
};
use crate::header::{BatchError, BatchHeader, TimestampType};
use crate::varint::{MAX_I32_BYTES, MAX_I64_BYTES, get_i32, get_i64};
use std::borrow::Cow;
use std::ops::ControlFlow;
use types::{Offset, Timestamp};

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp. If the batch's timestamp type is LogAppendTime, this is the batch's append time.
    pub timestamp: Timestamp,
    /// The key, if any.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    headers: &'a [u8],
    header_count: i32,
}

impl<'a> RecordView<'a> {
    /// Returns the headers in order. Keys may repeat.
    #[must_use]
    pub fn headers(&self) -> HeaderIter<'a> {
        HeaderIter {
            rest: FieldCursor(self.headers),
            remaining_headers: self.header_count,
        }
    }

    /// Returns the total size of the key, value and headers in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len) + self.headers.len()
    }

    /// Parses a record from `body`, which excludes the length prefix.
    #[inline]
    fn read(header: &BatchHeader, body: &'a [u8]) -> Result<RecordView<'a>, &'static str> {
        let mut fields = FieldCursor(body);
        fields.take(ATTRIBUTES_BYTES)?;
        let timestamp_delta = fields.read_varlong()?;
        let offset_delta = fields.read_varint()?;
        let key = fields.read_nullable_bytes()?;
        let value = fields.read_nullable_bytes()?;

        let header_count = fields.read_varint()?;
        let headers = fields.0;
        fields.check_headers(header_count)?;

        let (timestamp, offset) = timestamp_and_offset(header, timestamp_delta, offset_delta);
        Ok(RecordView {
            offset,
            timestamp,
            key,
            value,
            headers,
            header_count,
        })
    }
}

/// An iterator over a record's headers. Iteration cannot fail, because the headers have already been validated. Brokers
/// accept header keys that are not valid UTF-8, so invalid bytes are replaced with U+FFFD, as in Java.
#[derive(Clone, Debug)]
pub struct HeaderIter<'a> {
    rest: FieldCursor<'a>,
    remaining_headers: i32,
}

impl<'a> Iterator for HeaderIter<'a> {
    type Item = (Cow<'a, str>, Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.remaining_headers <= 0 {
            return None;
        }
        self.remaining_headers -= 1;
        let (key, value) = self.rest.read_header().ok()?;
        Some((String::from_utf8_lossy(key), value))
    }
}

/// An iterator over the records of one batch. It ends after the first error.
#[derive(Clone, Debug)]
pub struct RecordIter<'a> {
    header: BatchHeader,
    rest: FieldCursor<'a>,
    index: i32,
}

impl<'a> RecordIter<'a> {
    pub(crate) fn new(header: &BatchHeader, payload: &'a [u8]) -> Self {
        Self {
            header: *header,
            rest: FieldCursor(payload),
            index: 0,
        }
    }

    /// Returns the number of unread bytes.
    fn remaining_bytes(&self) -> usize {
        self.rest.0.len()
    }

    #[inline]
    fn read_record(&mut self) -> Result<RecordView<'a>, &'static str> {
        let length = usize::try_from(self.rest.read_varint()?).map_err(|_| "a negative length")?;
        RecordView::read(&self.header, self.rest.take(length)?)
    }
}

impl<'a> Iterator for RecordIter<'a> {
    type Item = Result<RecordView<'a>, BatchError>;

    /// Returns the next record. The iteration ends after a malformed record, and after an error for bytes that follow
    /// the last record.
    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.index >= self.header.record_count {
            if self.rest.0.is_empty() {
                return None;
            }

            self.rest = FieldCursor(&[]);
            return Some(Err(BatchError::Record {
                index: self.index,
                reason: "unexpected bytes after the last record",
            }));
        }

        let index = self.index;
        let record = self.read_record();
        if record.is_ok() {
            self.index += 1;
        } else {
            // End the iteration, because the position of the next record cannot be trusted.
            self.index = i32::MAX;
            self.rest = FieldCursor(&[]);
        }

        Some(record.map_err(|reason| BatchError::Record { index, reason }))
    }
}

/// Calls `visit` for each record until it returns `Break`. For a compressed batch, only one record is held in memory at
/// a time.
pub(crate) fn visit_records(
    header: &BatchHeader,
    codec: Codec,
    payload: &[u8],
    scratch: &mut CompressionScratch,
    record_bytes_max: usize,
    mut visit: impl FnMut(&RecordView<'_>) -> ControlFlow<()>,
) -> Result<(), BatchError> {
    if codec == Codec::None {
        for record in RecordIter::new(header, payload) {
            if visit(&record?).is_break() {
                break;
            }
        }
        return Ok(());
    }

    let mut stream = DecompressionWindow::new(codec, payload, scratch)?;
    for index in 0..header.record_count {
        let malformed = |reason| BatchError::Record { index, reason };
        let body = stream
            .next_record_bytes(record_bytes_max)?
            .map_err(malformed)?;
        let record = RecordView::read(header, body).map_err(malformed)?;
        if visit(&record).is_break() {
            return Ok(());
        }
    }

    let has_trailing_bytes = stream.fill_at_least(1)?;
    if has_trailing_bytes {
        return Err(BatchError::Record {
            index: header.record_count,
            reason: "unexpected bytes after the last record",
        });
    }

    Ok(())
}

/// Calls `visit` with each record's timestamp and offset until it returns `Break`, skipping keys, values and headers. A
/// compressed batch is read through a fixed-size buffer, so a lookup by timestamp uses constant memory regardless of
/// record size (S16 in docs/internals/attacks.md).
pub(crate) fn visit_timestamps(
    header: &BatchHeader,
    codec: Codec,
    payload: &[u8],
    scratch: &mut CompressionScratch,
    record_bytes_max: usize,
    mut visit: impl FnMut(Timestamp, Offset) -> ControlFlow<()>,
) -> Result<(), BatchError> {
    if codec == Codec::None {
        for record in RecordIter::new(header, payload) {
            let record = record?;
            if visit(record.timestamp, record.offset).is_break() {
                break;
            }
        }
        return Ok(());
    }

    let mut stream = DecompressionWindow::new(codec, payload, scratch)?;
    for index in 0..header.record_count {
        let malformed = |reason| BatchError::Record { index, reason };
        let (timestamp_delta, offset_delta) = stream
            .read_next_record_deltas(record_bytes_max)?
            .map_err(malformed)?;
        let (timestamp, offset) = timestamp_and_offset(header, timestamp_delta, offset_delta);
        if visit(timestamp, offset).is_break() {
            break;
        }
    }

    Ok(())
}

/// Computes a record's timestamp and offset from its deltas.
#[inline(always)]
fn timestamp_and_offset(
    header: &BatchHeader,
    timestamp_delta: i64,
    offset_delta: i32,
) -> (Timestamp, Offset) {
    let timestamp = match header.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp,
        TimestampType::CreateTime => {
            Timestamp(header.base_timestamp.0.wrapping_add(timestamp_delta))
        }
    };
    let offset = Offset(header.base_offset.0.saturating_add(i64::from(offset_delta)));

    (timestamp, offset)
}

/// Maximum size of a record's leading fields: length, attributes, timestamp delta and offset delta.
const MAX_RECORD_PREFIX_BYTES: usize =
    MAX_I32_BYTES + ATTRIBUTES_BYTES + MAX_I64_BYTES + MAX_I32_BYTES;

/// A sliding buffer over a stream of decompressed bytes. It grows as data is read, until it holds one complete record.
struct DecompressionWindow<'a, 'w> {
    source: Reader<'a>,
    window: &'w mut Vec<u8>,
    start: usize,
    end: usize,
    consumed_bytes: usize,
}

impl<'a> DecompressionWindow<'a, 'a> {
    fn new(
        codec: Codec,
        payload: &'a [u8],
        scratch: &'a mut CompressionScratch,
    ) -> Result<Self, CompressError> {
        let source = scratch
            .contexts
            .reader(codec, payload, MAX_DECOMPRESSED_BATCH_BYTES)?;

        Ok(Self {
            source,
            window: &mut scratch.window,
            start: 0,
            end: 0,
            consumed_bytes: 0,
        })
    }
}

impl DecompressionWindow<'_, '_> {
    /// Returns the next record without its length prefix. The inner error is the reason why the record is malformed.
    fn next_record_bytes(
        &mut self,
        record_bytes_max: usize,
    ) -> Result<Result<&[u8], &'static str>, CompressError> {
        self.fill_at_least(MAX_I32_BYTES)?;
        let Some((length, prefix_bytes)) = get_i32(&self.window[self.start..self.end]) else {
            return Ok(Err(BAD_VARINT));
        };
        let Ok(length) = usize::try_from(length) else {
            return Ok(Err("a negative length"));
        };

        if length > record_bytes_max {
            return Err(CompressError::TooLarge(record_bytes_max));
        }
        if !self.fill_at_least(prefix_bytes + length)? {
            return Ok(Err("a length exceeds the remaining bytes"));
        }

        let body_start = self.start + prefix_bytes;
        let body_end = body_start + length;
        self.start = body_end;
        Ok(Ok(&self.window[body_start..body_end]))
    }

    /// Returns the timestamp delta and offset delta of the next record, and skips the record's remaining fields. The
    /// inner error is the reason why the record is malformed.
    fn read_next_record_deltas(
        &mut self,
        record_bytes_max: usize,
    ) -> Result<Result<(i64, i32), &'static str>, CompressError> {
        self.fill_at_least(MAX_RECORD_PREFIX_BYTES)?;
        let window = &self.window[self.start..self.end];
        let Some((length, prefix_bytes)) = get_i32(window) else {
            return Ok(Err(BAD_VARINT));
        };
        let Ok(length) = usize::try_from(length) else {
            return Ok(Err("a negative length"));
        };
        if length > record_bytes_max {
            return Err(CompressError::TooLarge(record_bytes_max));
        }

        // The record may extend beyond the window, but its deltas do not.
        let record_bytes = prefix_bytes + length;
        let buffered_end = record_bytes.min(window.len());
        let deltas = FieldCursor(&window[prefix_bytes..buffered_end]).read_deltas();

        if !self.discard(record_bytes)? {
            return Ok(Err("a length exceeds the remaining bytes"));
        }
        Ok(deltas)
    }

    /// Skips `len` bytes without buffering them. Returns `false` if the stream ends first.
    fn discard(&mut self, mut len: usize) -> Result<bool, CompressError> {
        loop {
            let available = len.min(self.end - self.start);
            self.start += available;
            len -= available;
            if len == 0 {
                return Ok(true);
            }
            if !self.fill_at_least(1)? {
                return Ok(false);
            }
        }
    }

    /// Fills the window with at least `len` bytes. Returns `false` if the stream ends first.
    fn fill_at_least(&mut self, len: usize) -> Result<bool, CompressError> {
        const WINDOW_BYTES: usize = 16 * 1024;

        while self.end - self.start < len {
            // Move the unread bytes to the front, and grow the window only if they fill it.
            self.window.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            if self.end == self.window.len() {
                self.window.resize((self.end * 2).max(WINDOW_BYTES), 0);
            }

            let read_bytes = self.source.read(&mut self.window[self.end..])?;
            if read_bytes == 0 {
                return Ok(false);
            }

            self.end += read_bytes;
            self.consumed_bytes = self.consumed_bytes.saturating_add(read_bytes);
            if self.consumed_bytes > MAX_DECOMPRESSED_BATCH_BYTES {
                return Err(CompressError::TooLarge(MAX_DECOMPRESSED_BATCH_BYTES));
            }
        }

        Ok(true)
    }
}

/// A cursor over a record's fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldCursor<'a>(pub(crate) &'a [u8]);

const BAD_VARINT: &str = "a variable-length integer is truncated or too long";

impl<'a> FieldCursor<'a> {
    #[inline(always)]
    pub(crate) fn read_varint(&mut self) -> Result<i32, &'static str> {
        let (value, len) = get_i32(self.0).ok_or(BAD_VARINT)?;
        self.0 = &self.0[len..];
        Ok(value)
    }

    #[inline(always)]
    pub(crate) fn read_varlong(&mut self) -> Result<i64, &'static str> {
        let (value, len) = get_i64(self.0).ok_or(BAD_VARINT)?;
        self.0 = &self.0[len..];
        Ok(value)
    }

    #[inline(always)]
    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], &'static str> {
        let (head, rest) = self
            .0
            .split_at_checked(len)
            .ok_or("a length exceeds the remaining bytes")?;
        self.0 = rest;
        Ok(head)
    }

    /// Reads the timestamp delta and offset delta at the start of a record's body.
    #[inline(always)]
    fn read_deltas(&mut self) -> Result<(i64, i32), &'static str> {
        self.take(ATTRIBUTES_BYTES)?;
        let timestamp_delta = self.read_varlong()?;
        let offset_delta = self.read_varint()?;

        Ok((timestamp_delta, offset_delta))
    }

    /// Reads length-prefixed bytes. Returns `None` for null.
    #[inline(always)]
    pub(crate) fn read_nullable_bytes(&mut self) -> Result<Option<&'a [u8]>, &'static str> {
        match self.read_varint()? {
            -1 => Ok(None),
            len => {
                let len = usize::try_from(len).map_err(|_| "a negative length")?;
                Ok(Some(self.take(len)?))
            }
        }
    }

    /// Validates `count` headers and checks that no bytes remain.
    #[inline]
    pub(crate) fn check_headers(&mut self, count: i32) -> Result<(), &'static str> {
        if count != 0 {
            // Each header takes at least two bytes, so a count greater than the number of remaining bytes is invalid.
            // Reject it before looping over the headers (S23 in docs/internals/attacks.md).
            if count < 0 || count as usize > self.0.len() {
                return Err("invalid header count");
            }
            for _ in 0..count {
                self.read_header()?;
            }
        }

        if self.0.is_empty() {
            Ok(())
        } else {
            Err("unexpected bytes after the last header")
        }
    }

    fn read_header(&mut self) -> Result<(&'a [u8], Option<&'a [u8]>), &'static str> {
        let key = self
            .read_nullable_bytes()?
            .ok_or("a header without a key")?;
        let value = self.read_nullable_bytes()?;

        Ok((key, value))
    }
}

#[cfg(test)]
mod tests;

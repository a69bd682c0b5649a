//! Scans records for validation without keeping them. The input is either a byte slice or a decompressed stream, which
//! is read through a small buffer.

use crate::batch::records::FieldCursor;
use crate::builder::ATTRIBUTES_BYTES;
use crate::compress::{CompressError, Reader};
use crate::varint::{MAX_I64_BYTES, get_i32, get_i64};

/// Size of the buffer through which a decompressed stream is read, in bytes. It is large enough for the longest varint.
pub(super) const WINDOW_BYTES: usize = 16 * 1024;

/// The fields of a record that the scanner extracts for validation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScannedRecord {
    pub(super) index: i32,
    pub(super) timestamp_delta: i64,
    pub(super) has_key: bool,
}

/// The error that stopped a record scan. The type is kept small for speed, because it is part of the return value of
/// every parsing step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordScanError {
    /// A record is malformed, or bytes follow the last record.
    Malformed(&'static str),
    /// The records cannot be decompressed or exceed the decompressed size limit.
    Compression(CompressError),
    /// A record of this many bytes exceeds the per-record limit.
    RecordTooLarge(usize),
}

impl From<CompressError> for RecordScanError {
    fn from(error: CompressError) -> Self {
        RecordScanError::Compression(error)
    }
}

impl From<&'static str> for RecordScanError {
    fn from(reason: &'static str) -> Self {
        RecordScanError::Malformed(reason)
    }
}

const BAD_OFFSET_DELTA_MESSAGE: &str = "its offset delta is not consecutive";
const TRAILING_DATA_MESSAGE: &str = "unexpected bytes after the last record";
const NEGATIVE_LENGTH: &str = "a negative length";

/// Scans `count` records in `payload` and calls `visit` for every record. Fails if a record is invalid or if bytes
/// remain after the last one. The error includes the index of the invalid record.
pub(super) fn scan_slice(
    payload: &[u8],
    count: i32,
    mut visit: impl FnMut(ScannedRecord),
) -> Result<(), (i32, RecordScanError)> {
    let mut rest = payload;
    for index in 0..count {
        // Call `visit` separately in the fast-path and slow-path branches instead of once after them. This lets the
        // fast path keep the record's fields in CPU registers. Passing the fields through memory would cost three times
        // as much as parsing the record.
        if let Some((record, after)) = read_record_fast(rest, index) {
            visit(record);
            rest = after;
        } else {
            let (record, after) = read_record_slow(rest, index)
                .map_err(|reason| (index, RecordScanError::Malformed(reason)))?;
            visit(record);
            rest = after;
        }
    }

    if rest.is_empty() {
        Ok(())
    } else {
        Err((count, RecordScanError::Malformed(TRAILING_DATA_MESSAGE)))
    }
}

/// Parses the record at the start of `bytes` on a fast path, and returns it along with the remaining bytes. The fast
/// path handles only records that have no headers and no varint longer than 3 bytes. It returns `None` for any other
/// record, valid or not, and [`read_record_body`] must then be used.
///
/// Varints are read from fixed-size arrays to avoid bounds checks. Such an array may extend into the next record. This
/// is safe, because a field that extends past the end of this record fails the final check against the record's length.
#[inline(always)]
fn read_record_fast(bytes: &[u8], index: i32) -> Option<(ScannedRecord, &[u8])> {
    // The varints stay zigzag-encoded until their values are needed.
    let head: &[u8; 16] = bytes.first_chunk()?;
    let (length, body_start) = read_short_varint(head, 0)?;
    let (timestamp_delta, offset_delta_start) =
        read_short_varint(head, body_start + ATTRIBUTES_BYTES)?;
    let (offset_delta, key_len_start) = read_short_varint(head, offset_delta_start)?;
    let (key_len, key_start) = read_short_varint(head, key_len_start)?;
    let (record, after) = bytes.split_at_checked(body_start + decode_len(length)?)?;

    let value_len_start = key_start + decode_nullable_len(key_len)?;
    let value_head: &[u8; 3] = bytes.get(value_len_start..)?.first_chunk()?;
    let (value_len, value_len_bytes) = read_short_varint(value_head, 0)?;
    let value_start = value_len_start.wrapping_add(value_len_bytes);
    let headers_start = value_start.wrapping_add(decode_nullable_len(value_len)?);

    let zigzag_index = index.cast_unsigned() << 1;
    if offset_delta != zigzag_index {
        return None;
    }

    // The record must end with a header count of zero.
    if record.get(headers_start..)? != [0] {
        return None;
    }

    let scanned = ScannedRecord {
        index,
        timestamp_delta: decode_zigzag(timestamp_delta),
        has_key: key_len != ZIGZAG_NULL,
    };
    Some((scanned, after))
}

/// The zigzag encoding of -1.
const ZIGZAG_NULL: u32 = 1;

#[inline(always)]
fn decode_zigzag(zigzag: u32) -> i64 {
    i64::from(zigzag >> 1) ^ -i64::from(zigzag & 1)
}

/// Decodes a zigzag length. Returns `None` if it is negative.
#[inline(always)]
fn decode_len(zigzag: u32) -> Option<usize> {
    (zigzag & 1 == 0).then_some(zigzag as usize >> 1)
}

/// Like [`decode_len`], but also accepts a length of -1 (null), for which it returns 0.
#[inline(always)]
fn decode_nullable_len(zigzag: u32) -> Option<usize> {
    (zigzag & 1 == 0 || zigzag == ZIGZAG_NULL).then_some(zigzag as usize >> 1)
}

/// Reads a varint of at most 3 bytes. Returns its zigzag-encoded value and end position.
#[inline(always)]
fn read_short_varint<const N: usize>(bytes: &[u8; N], at: usize) -> Option<(u32, usize)> {
    let first = u32::from(*bytes.get(at)?);
    if first < 0x80 {
        return Some((first, at + 1));
    }

    let second = u32::from(*bytes.get(at + 1)?);
    if second < 0x80 {
        return Some((first & 0x7f | second << 7, at + 2));
    }

    let third = u32::from(*bytes.get(at + 2)?);
    (third < 0x80).then_some((first & 0x7f | (second & 0x7f) << 7 | third << 14, at + 3))
}

/// Parses the record at the start of `bytes`, and returns it along with the remaining bytes. Unlike the fast path, this
/// handles every kind of record.
#[inline(never)]
fn read_record_slow(bytes: &[u8], index: i32) -> Result<(ScannedRecord, &[u8]), &'static str> {
    let mut fields = FieldCursor(bytes);
    let length = usize::try_from(fields.read_varint()?).map_err(|_| NEGATIVE_LENGTH)?;
    let body = fields.take(length)?;
    Ok((read_record_body(body, index)?, fields.0))
}

/// Reads a record body, without the length prefix.
fn read_record_body(body: &[u8], index: i32) -> Result<ScannedRecord, &'static str> {
    let mut fields = FieldCursor(body);
    fields.take(ATTRIBUTES_BYTES)?;
    let timestamp_delta = fields.read_varlong()?;
    if fields.read_varint()? != index {
        return Err(BAD_OFFSET_DELTA_MESSAGE);
    }

    let has_key = fields.read_nullable_bytes()?.is_some();
    let _value = fields.read_nullable_bytes()?;
    let header_count = fields.read_varint()?;
    fields.check_headers(header_count)?;

    Ok(ScannedRecord {
        index,
        timestamp_delta,
        has_key,
    })
}

/// Limits on the decompressed size, in bytes, of each record and of the whole stream.
#[derive(Clone, Copy)]
pub(super) struct DecompressionLimits {
    pub(super) record: usize,
    pub(super) total: usize,
}

/// Scans `count` records from a decompressed stream and calls `visit` for every record. The stream must end after the
/// last record. Returns the scan's result along with the number of bytes decompressed, which is reported even if the
/// scan fails.
pub(super) fn scan_stream(
    source: Reader<'_>,
    limits: DecompressionLimits,
    window: &mut Vec<u8>,
    count: i32,
    mut visit: impl FnMut(ScannedRecord),
) -> (usize, Result<(), (i32, RecordScanError)>) {
    window.resize(WINDOW_BYTES, 0);
    let mut stream = StreamScanner {
        source,
        limits,
        scanned_bytes: 0,
        window,
        window_start: 0,
        window_end: 0,
        record_bytes_left: 0,
    };

    let result = stream.scan(count, &mut visit);
    (stream.scanned_bytes, result)
}

struct StreamScanner<'a, 'w> {
    source: Reader<'a>,
    limits: DecompressionLimits,
    scanned_bytes: usize,
    window: &'w mut [u8],
    window_start: usize,
    window_end: usize,
    /// Bytes remaining in the current record.
    record_bytes_left: usize,
}

impl StreamScanner<'_, '_> {
    fn scan(
        &mut self,
        count: i32,
        visit: &mut impl FnMut(ScannedRecord),
    ) -> Result<(), (i32, RecordScanError)> {
        for index in 0..count {
            self.scan_record(index, visit)
                .map_err(|error| (index, error))?;
        }

        match self.at_end() {
            Ok(true) => Ok(()),
            Ok(false) => Err((count, RecordScanError::Malformed(TRAILING_DATA_MESSAGE))),
            Err(error) => Err((count, error)),
        }
    }

    /// Scans the next record with the fastest method that can handle it, and passes it to `visit`.
    fn scan_record(
        &mut self,
        index: i32,
        visit: &mut impl FnMut(ScannedRecord),
    ) -> Result<(), RecordScanError> {
        let buffered = &self.window[self.window_start..self.window_end];
        if let Some((record, after)) = read_record_fast(buffered, index)
            && buffered.len() - after.len() <= self.limits.record
        {
            visit(record);
            self.window_start = self.window_end - after.len();
            return Ok(());
        }

        // The length prefix does not count toward the record's length.
        self.record_bytes_left = usize::MAX;
        let length = usize::try_from(self.read_varint()?).map_err(|_| NEGATIVE_LENGTH)?;
        if length > self.limits.record {
            return Err(RecordScanError::RecordTooLarge(length));
        }

        // Most records fit entirely in the read buffer (`window`) and can be parsed directly from it.
        if let Some(body) = self.window[self.window_start..self.window_end].get(..length) {
            visit(read_record_body(body, index)?);
            self.window_start += length;
            return Ok(());
        }

        visit(self.stream_record_body(index, length)?);
        Ok(())
    }

    /// Reads a record body of `length` bytes that extends beyond the window, without holding all of it in memory.
    fn stream_record_body(
        &mut self,
        index: i32,
        length: usize,
    ) -> Result<ScannedRecord, RecordScanError> {
        self.record_bytes_left = length;
        self.skip(ATTRIBUTES_BYTES)?;
        let timestamp_delta = self.read_varlong()?;
        if self.read_varint()? != index {
            return Err(BAD_OFFSET_DELTA_MESSAGE.into());
        }

        let has_key = self.skip_bytes()?;
        let _has_value = self.skip_bytes()?;
        self.skip_headers()?;
        if self.record_bytes_left != 0 {
            return Err("unexpected bytes after the last header".into());
        }

        Ok(ScannedRecord {
            index,
            timestamp_delta,
            has_key,
        })
    }

    fn skip_headers(&mut self) -> Result<(), RecordScanError> {
        let count = self.read_varint()?;
        if count < 0 || count as usize > self.record_bytes_left {
            return Err("invalid header count".into());
        }

        for _ in 0..count {
            let has_key = self.skip_bytes()?;
            if !has_key {
                return Err("a header without a key".into());
            }
            let _has_value = self.skip_bytes()?;
        }

        Ok(())
    }

    fn read_varint(&mut self) -> Result<i32, RecordScanError> {
        self.fill_for_varint()?;
        let parsed = get_i32(&self.window[self.window_start..self.window_end]);
        let (value, len) = parsed.ok_or("a variable-length integer is truncated or too long")?;
        self.consume_record_bytes(len)?;
        Ok(value)
    }

    fn read_varlong(&mut self) -> Result<i64, RecordScanError> {
        self.fill_for_varint()?;
        let parsed = get_i64(&self.window[self.window_start..self.window_end]);
        let (value, len) = parsed.ok_or("a variable-length integer is truncated or too long")?;
        self.consume_record_bytes(len)?;
        Ok(value)
    }

    fn consume_record_bytes(&mut self, len: usize) -> Result<(), RecordScanError> {
        self.record_bytes_left = self
            .record_bytes_left
            .checked_sub(len)
            .ok_or("its fields are longer than its declared length")?;
        self.window_start += len;
        Ok(())
    }

    /// Skips a length-prefixed byte array. Returns false if it is null.
    fn skip_bytes(&mut self) -> Result<bool, RecordScanError> {
        match self.read_varint()? {
            -1 => Ok(false),
            len => {
                self.skip(usize::try_from(len).map_err(|_| NEGATIVE_LENGTH)?)?;
                Ok(true)
            }
        }
    }

    fn skip(&mut self, mut len: usize) -> Result<(), RecordScanError> {
        self.record_bytes_left = self
            .record_bytes_left
            .checked_sub(len)
            .ok_or("its fields are longer than its declared length")?;

        loop {
            let available = len.min(self.window_end - self.window_start);
            self.window_start += available;
            len -= available;

            if len == 0 {
                return Ok(());
            }
            if !self.fill()? {
                return Err("a length exceeds the remaining bytes".into());
            }
        }
    }

    /// Reads from the stream until the buffer holds a complete varint or the stream ends.
    #[inline]
    fn fill_for_varint(&mut self) -> Result<(), RecordScanError> {
        while self.window_end - self.window_start < MAX_I64_BYTES {
            if !self.fill()? {
                break;
            }
        }

        Ok(())
    }

    /// Reads more decompressed data into the buffer, after the bytes that are still unread. Returns `false` at the end
    /// of the stream.
    fn fill(&mut self) -> Result<bool, RecordScanError> {
        self.window
            .copy_within(self.window_start..self.window_end, 0);
        self.window_end -= self.window_start;
        self.window_start = 0;
        if self.window_end == self.window.len() {
            return Ok(false);
        }

        let read_bytes = self.source.read(&mut self.window[self.window_end..])?;
        self.window_end += read_bytes;
        self.scanned_bytes = self.scanned_bytes.saturating_add(read_bytes);
        if self.scanned_bytes > self.limits.total {
            return Err(CompressError::TooLarge(self.limits.total).into());
        }

        Ok(read_bytes > 0)
    }

    fn at_end(&mut self) -> Result<bool, RecordScanError> {
        if self.window_start != self.window_end {
            return Ok(false);
        }

        let has_more = self.fill()?;
        Ok(!has_more)
    }
}

#[cfg(test)]
mod tests {
    use super::{read_record_fast, read_record_slow};
    use crate::varint::put_i32;
    use proptest::prelude::*;

    /// Encodes a record without headers and appends the unrelated bytes in `following`. `lengths` holds the key length
    /// and the value length, where -1 means null.
    fn encode_record(
        timestamp_delta: i32,
        index: i32,
        lengths: [i32; 2],
        following: &[u8],
    ) -> Vec<u8> {
        let (mut body, mut bytes) = (vec![0], Vec::new());
        put_i32(&mut body, timestamp_delta);
        put_i32(&mut body, index);
        for length in lengths {
            put_i32(&mut body, length);
            body.resize(body.len() + usize::try_from(length).unwrap_or(0), 0);
        }
        body.push(0);
        put_i32(&mut bytes, i32::try_from(body.len()).unwrap());
        [&bytes, &body, following].concat()
    }

    proptest! {
        /// Covers attack S17 of `docs/internals/attacks.md`.
        #[test]
        fn fast_path_accepts_only_valid_records_and_matches_slow_path(
            timestamp_delta in -20_000..20_000,
            index in 0..20_000,
            lengths in proptest::array::uniform2(prop_oneof![-1..4, 0..20_000]),
            following in proptest::collection::vec(0_u8..3, 16),
        ) {
            let valid = encode_record(timestamp_delta, index, lengths, &following);
            prop_assert!(read_record_fast(&valid, index).is_some());
            let framing = (0..12).chain(valid.len() - 20..valid.len() - 16);
            for (at, flipped) in framing.flat_map(|at| [0, 1, 2, 4, 0x80].map(|bits| (at, bits))) {
                let mut bytes = valid.clone();
                bytes[at] ^= flipped;
                if let Some(short) = read_record_fast(&bytes, index) {
                    prop_assert_eq!(Ok(short), read_record_slow(&bytes, index));
                }
            }
        }
    }
}

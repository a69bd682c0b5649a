//! Scans records without retaining them, either in a slice or in a decompressed stream through a small window.

use crate::batch::records::FieldCursor;
use crate::compress::{CompressError, Reader};
use crate::varint::{get_i32, get_i64};

/// Size of the stream window in bytes. The longest varint always fits.
pub(super) const WINDOW: usize = 16 * 1024;
/// Maximum length of a varint in bytes.
const VARINT_MAX: usize = 10;

/// The fields of a record that the scan reports.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScannedRecord {
    pub(super) index: i32,
    pub(super) timestamp_delta: i64,
    pub(super) has_key: bool,
}

/// The error that stopped a scan. Kept small because every step returns it.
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
    fn from(what: &'static str) -> Self {
        RecordScanError::Malformed(what)
    }
}

const DELTA: &str = "its offset delta is not consecutive";
const AFTER_LAST: &str = "bytes after the last record";
const NEGATIVE: &str = "a negative length";

/// Scans `count` records that must fill `payload` exactly. An error includes the index of the invalid record.
pub(super) fn slice(
    payload: &[u8],
    count: i32,
    mut each: impl FnMut(ScannedRecord),
) -> Result<(), (i32, RecordScanError)> {
    let mut rest = payload;
    for index in 0..count {
        // `each` is called in two places so that the common case stays in registers. Going through memory would cost
        // three times as much as reading the record.
        if let Some((walk, after)) = common(rest, index) {
            each(walk);
            rest = after;
        } else {
            let (walk, after) =
                any_with_length(rest, index).map_err(|what| (index, RecordScanError::Malformed(what)))?;
            each(walk);
            rest = after;
        }
    }
    if rest.is_empty() { Ok(()) } else { Err((count, RecordScanError::Malformed(AFTER_LAST))) }
}

/// Fast path: reads the record at the start of `bytes` if it has no headers and no varint longer than 3 bytes, and also
/// returns the remaining bytes. Returns `None` for any other record, valid or not; [`any`] handles those.
///
/// Varints are read from fixed-size arrays, which need no bounds checks. An array may extend into the next record, but
/// fields that do so fail the final comparison.
#[inline(always)]
fn common(bytes: &[u8], index: i32) -> Option<(ScannedRecord, &[u8])> {
    let head: &[u8; 16] = bytes.first_chunk()?;
    let (length, body) = short(head, 0)?;
    let (timestamp, at) = short(head, body + 1)?;
    let (offset, at) = short(head, at)?;
    let (key, at) = short(head, at)?;
    let (record, after) = bytes.split_at_checked(body + len_of(length)?)?;
    let value_at = at + nullable_len_of(key)?;
    let (value, at) = short(bytes.get(value_at..)?.first_chunk::<3>()?, 0)?;
    let headers_at = value_at.wrapping_add(at).wrapping_add(nullable_len_of(value)?);
    if offset != index.cast_unsigned() << 1 || record.get(headers_at..)? != [0] {
        return None;
    }
    let timestamp_delta = i64::from(timestamp >> 1) ^ -i64::from(timestamp & 1);
    Some((ScannedRecord { index, timestamp_delta, has_key: key != ZIGZAG_NULL }, after))
}

/// The zigzag encoding of -1.
const ZIGZAG_NULL: u32 = 1;

/// Decodes a zigzag length. Returns `None` if it is negative.
#[inline(always)]
fn len_of(zigzag: u32) -> Option<usize> {
    (zigzag & 1 == 0).then_some(zigzag as usize >> 1)
}

/// Like [`len_of`], but accepts -1 (null) as zero bytes.
#[inline(always)]
fn nullable_len_of(zigzag: u32) -> Option<usize> {
    (zigzag & 1 == 0 || zigzag == ZIGZAG_NULL).then_some(zigzag as usize >> 1)
}

/// Reads a varint of at most 3 bytes. Returns its zigzag-encoded value and end position.
#[inline(always)]
fn short<const N: usize>(bytes: &[u8; N], at: usize) -> Option<(u32, usize)> {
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

/// Slow path: reads any record at the start of `bytes`, and also returns the remaining bytes.
#[inline(never)]
fn any_with_length(bytes: &[u8], index: i32) -> Result<(ScannedRecord, &[u8]), &'static str> {
    let mut fields = FieldCursor(bytes);
    let length = usize::try_from(fields.int()?).map_err(|_| NEGATIVE)?;
    let body = fields.take(length)?;
    Ok((any(body, index)?, fields.0))
}

/// Reads a record body, without the length prefix.
fn any(body: &[u8], index: i32) -> Result<ScannedRecord, &'static str> {
    let mut fields = FieldCursor(body);
    fields.take(1)?;
    let timestamp_delta = fields.long()?;
    if fields.int()? != index {
        return Err(DELTA);
    }
    let has_key = fields.bytes()?.is_some();
    fields.bytes()?;
    let headers = fields.int()?;
    fields.check_headers(headers)?;
    Ok(ScannedRecord { index, timestamp_delta, has_key })
}

/// Bounds on what a stream may decompress to, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) record: usize,
    pub(super) total: usize,
}

/// Scans `count` records that must fill the decompressed stream exactly. Returns the number of bytes decompressed, even
/// on error.
pub(super) fn stream(
    source: Reader<'_>,
    limits: Limits,
    window: &mut Vec<u8>,
    count: i32,
    mut each: impl FnMut(ScannedRecord),
) -> (usize, Result<(), (i32, RecordScanError)>) {
    window.resize(WINDOW, 0);
    let mut stream = Stream { source, limits, passed: 0, window, from: 0, to: 0, left: 0 };
    let walked = stream.walk(count, &mut each);
    (stream.passed, walked)
}

struct Stream<'a, 'w> {
    source: Reader<'a>,
    limits: Limits,
    passed: usize,
    window: &'w mut [u8],
    from: usize,
    to: usize,
    /// Bytes remaining in the current record.
    left: usize,
}

impl Stream<'_, '_> {
    fn walk(&mut self, count: i32, each: &mut impl FnMut(ScannedRecord)) -> Result<(), (i32, RecordScanError)> {
        for index in 0..count {
            self.record(index, each).map_err(|fault| (index, fault))?;
        }
        match self.at_end() {
            Ok(true) => Ok(()),
            Ok(false) => Err((count, RecordScanError::Malformed(AFTER_LAST))),
            Err(fault) => Err((count, fault)),
        }
    }

    fn record(&mut self, index: i32, each: &mut impl FnMut(ScannedRecord)) -> Result<(), RecordScanError> {
        let bytes = &self.window[self.from..self.to];
        if let Some((walk, after)) = common(bytes, index)
            && bytes.len() - after.len() <= self.limits.record
        {
            each(walk);
            self.from = self.to - after.len();
            return Ok(());
        }
        self.left = usize::MAX;
        let length = usize::try_from(self.int()?).map_err(|_| NEGATIVE)?;
        if length > self.limits.record {
            return Err(RecordScanError::RecordTooLarge(length));
        }
        // Most records fit entirely in the window and can be parsed as a slice.
        if let Some(body) = self.window[self.from..self.to].get(..length) {
            each(any(body, index)?);
            self.from += length;
            return Ok(());
        }
        self.left = length;
        self.skip(1)?;
        let timestamp_delta = self.long()?;
        if self.int()? != index {
            return Err(DELTA.into());
        }
        let has_key = self.skip_bytes()?;
        self.skip_bytes()?;
        let headers = self.int()?;
        if usize::try_from(headers).map_or(true, |headers| headers > self.left) {
            return Err("invalid header count".into());
        }
        for _ in 0..headers {
            if !self.skip_bytes()? {
                return Err("a header without a key".into());
            }
            self.skip_bytes()?;
        }
        if self.left != 0 {
            return Err("bytes after the last header".into());
        }
        each(ScannedRecord { index, timestamp_delta, has_key });
        Ok(())
    }

    fn int(&mut self) -> Result<i32, RecordScanError> {
        self.need_varint()?;
        let found = get_i32(&self.window[self.from..self.to]);
        let (value, len) = found.ok_or("a variable-length integer is cut off or too long")?;
        self.taken(len)?;
        Ok(value)
    }

    fn long(&mut self) -> Result<i64, RecordScanError> {
        self.need_varint()?;
        let found = get_i64(&self.window[self.from..self.to]);
        let (value, len) = found.ok_or("a variable-length integer is cut off or too long")?;
        self.taken(len)?;
        Ok(value)
    }

    fn taken(&mut self, len: usize) -> Result<(), RecordScanError> {
        self.left = self.left.checked_sub(len).ok_or("its fields are longer than its declared length")?;
        self.from += len;
        Ok(())
    }

    /// Skips a length-prefixed byte array. Returns false if it is null.
    fn skip_bytes(&mut self) -> Result<bool, RecordScanError> {
        match self.int()? {
            -1 => Ok(false),
            len => {
                self.skip(usize::try_from(len).map_err(|_| NEGATIVE)?)?;
                Ok(true)
            }
        }
    }

    fn skip(&mut self, mut len: usize) -> Result<(), RecordScanError> {
        self.left = self.left.checked_sub(len).ok_or("its fields are longer than its declared length")?;
        loop {
            let here = len.min(self.to - self.from);
            self.from += here;
            len -= here;
            if len == 0 {
                return Ok(());
            }
            if !self.fill()? {
                return Err("a length exceeds the remaining bytes".into());
            }
        }
    }

    /// Fills the window until it holds a complete varint or the rest of the stream.
    #[inline]
    fn need_varint(&mut self) -> Result<(), RecordScanError> {
        while self.to - self.from < VARINT_MAX && self.fill()? {}
        Ok(())
    }

    /// Reads more data after the bytes remaining in the window. Returns false at the end of the stream.
    fn fill(&mut self) -> Result<bool, RecordScanError> {
        self.window.copy_within(self.from..self.to, 0);
        (self.from, self.to) = (0, self.to - self.from);
        if self.to == self.window.len() {
            return Ok(false);
        }
        let n = self.source.read(&mut self.window[self.to..])?;
        self.to += n;
        self.passed = self.passed.saturating_add(n);
        if self.passed > self.limits.total {
            return Err(CompressError::TooLarge(self.limits.total).into());
        }
        Ok(n > 0)
    }

    fn at_end(&mut self) -> Result<bool, RecordScanError> {
        Ok(self.from == self.to && !self.fill()?)
    }
}

#[cfg(test)]
mod tests {
    use super::{any_with_length, common};
    use crate::varint::put_i32;
    use proptest::prelude::*;

    /// Encodes a record without headers, followed by unrelated bytes. A length of -1 means null.
    fn record(timestamp_delta: i32, index: i32, lengths: [i32; 2], following: &[u8]) -> Vec<u8> {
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
        #[test]
        fn s17_fast_path_accepts_only_valid_records_and_matches_slow_path(
            timestamp_delta in -20_000..20_000,
            index in 0..20_000,
            lengths in proptest::array::uniform2(prop_oneof![-1..4, 0..20_000]),
            following in proptest::collection::vec(0_u8..3, 16),
        ) {
            let sound = record(timestamp_delta, index, lengths, &following);
            prop_assert!(common(&sound, index).is_some());
            let framing = (0..12).chain(sound.len() - 20..sound.len() - 16);
            for (at, flipped) in framing.flat_map(|at| [0, 1, 2, 4, 0x80].map(|bits| (at, bits))) {
                let mut bytes = sound.clone();
                bytes[at] ^= flipped;
                if let Some(short) = common(&bytes, index) {
                    prop_assert_eq!(Ok(short), any_with_length(&bytes, index));
                }
            }
        }
    }
}

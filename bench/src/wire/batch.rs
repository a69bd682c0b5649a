//! Encodes and parses record batches (format v2). The load generators encode their batches once, before timing starts,
//! and iterate over the batches that they fetch.

use super::{read_i32_at, read_i64_at};
use conformance::error::{TestError, ensure};
use std::time::{SystemTime, UNIX_EPOCH};

/// The size of a batch header.
pub const BATCH_HEADER_BYTES: usize = 61;
/// The position in a batch at which the data covered by the checksum starts.
const CRC_DATA_START: usize = 21;

fn write_varint(out: &mut Vec<u8>, value: i64) {
    let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        out.push((zigzag as u8) | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

/// Builds a batch of about `bytes` bytes, with incompressible values of `record` bytes and no producer ID.
pub fn batch_of_size(bytes: usize, record: usize) -> Vec<u8> {
    // A record needs 10 bytes in addition to its value, if the value has 64 bytes or more.
    let one = record + 10;
    batch_with_record_count(((bytes - BATCH_HEADER_BYTES.min(bytes) + one / 2) / one).max(1), record)
}

/// Builds a batch of `count` records.
pub fn batch_with_record_count(count: usize, record: usize) -> Vec<u8> {
    let mut out = vec![0; BATCH_HEADER_BYTES];
    let mut noise = 0x2545_f491_4f6c_dd1d_u64;
    for index in 0..count {
        let mut body = vec![0];
        write_varint(&mut body, 0);
        write_varint(&mut body, index as i64);
        write_varint(&mut body, -1);
        write_varint(&mut body, record as i64);
        for _ in 0..record {
            noise ^= noise << 13;
            noise ^= noise >> 7;
            noise ^= noise << 17;
            body.push(noise as u8);
        }
        write_varint(&mut body, 0);
        write_varint(&mut out, body.len() as i64);
        out.extend_from_slice(&body);
    }
    let length = (out.len() - 12) as i32;
    let now = wall_clock_ms().to_be_bytes();
    out[8..12].copy_from_slice(&length.to_be_bytes());
    out[16] = 2;
    out[23..27].copy_from_slice(&(count as i32 - 1).to_be_bytes());
    out[27..35].copy_from_slice(&now);
    out[35..43].copy_from_slice(&now);
    out[43..57].copy_from_slice(&[0xff; 14]);
    out[57..BATCH_HEADER_BYTES].copy_from_slice(&(count as i32).to_be_bytes());
    let crc = crc32c::crc32c(&out[CRC_DATA_START..]);
    out[17..CRC_DATA_START].copy_from_slice(&crc.to_be_bytes());
    out
}

/// Returns the current wall-clock time in milliseconds. Batches use it as their timestamp, because retention would
/// delete batches with old timestamps.
#[expect(clippy::disallowed_methods, reason = "batches carry wall-clock timestamps, like a real producer's")]
pub fn wall_clock_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// A batch in a log.
pub struct BatchView<'a> {
    /// The offset of the first record.
    pub base: i64,
    /// The offset after the last record.
    pub next: i64,
    /// The number of records.
    pub count: i32,
    /// The entire batch.
    pub bytes: &'a [u8],
}

impl BatchView<'_> {
    /// Returns the stored checksum.
    pub fn crc(&self) -> u32 {
        read_i32_at(self.bytes, 17).unwrap_or(0).cast_unsigned()
    }

    /// Returns whether the batch's bytes match its checksum.
    pub fn has_valid_crc(&self) -> bool {
        crc32c::crc32c(&self.bytes[CRC_DATA_START..]) == self.crc()
    }
}

/// Returns the complete batch at the start of `records`, if there is one.
pub fn first_batch(records: &[u8]) -> Option<BatchView<'_>> {
    let (base, length) = (read_i64_at(records, 0)?, read_i32_at(records, 8)?);
    let bytes = records.get(..12 + usize::try_from(length).ok()?)?;
    if bytes.len() < BATCH_HEADER_BYTES {
        return None;
    }
    Some(BatchView { base, next: base + i64::from(read_i32_at(bytes, 23)?) + 1, count: read_i32_at(bytes, 57)?, bytes })
}

/// Calls `each` for every complete batch in the fetched records, and returns the offset that follows the last batch.
/// Each batch must start at the offset where the previous batch ended. Only the first batch may start below `from`,
/// because a fetch offset can be in the middle of a batch.
pub fn for_each_batch(
    records: &[u8],
    from: i64,
    mut each: impl FnMut(&BatchView<'_>) -> Result<(), TestError>,
) -> Result<i64, TestError> {
    let (mut at, mut offset) = (0, from);
    while let Some(view) = first_batch(&records[at..]) {
        ensure(view.base == offset || (at == 0 && view.base < offset), || {
            format!("a batch starts at offset {}, expected {offset}", view.base)
        })?;
        each(&view)?;
        offset = view.next;
        at += view.bytes.len();
    }
    Ok(offset)
}

#[cfg(test)]
mod tests {
    use super::{batch_of_size, first_batch, for_each_batch};

    #[test]
    fn batch_has_correct_length_count_and_crc() {
        let bytes = batch_of_size(1 << 10, 100);
        let view = first_batch(&bytes).expect("whole");
        assert_eq!((view.base, view.next, view.count, view.bytes.len()), (0, 9, 9, bytes.len()));
        assert!(view.has_valid_crc());
    }

    #[test]
    fn batch_of_64_kib_fits_in_fetch_of_64_kib() {
        let length = batch_of_size(64 << 10, 100).len();
        assert!((65_000..=64 << 10).contains(&length), "{length}");
    }

    #[test]
    fn for_each_batch_ignores_incomplete_trailing_batch() {
        let one = batch_of_size(1 << 10, 100);
        let mut two = one.clone();
        two[..8].copy_from_slice(&9_i64.to_be_bytes());
        let log = [one.as_slice(), &two, &two[..30]].concat();
        assert_eq!(for_each_batch(&log, 0, |_| Ok(())).expect("the two complete batches should parse"), 18);
    }

    #[test]
    fn gap_duplicate_batch_and_corruption_are_detected() {
        let one = batch_of_size(1 << 10, 100);
        assert!(
            for_each_batch(&[one.clone(), one.clone()].concat(), 0, |_| Ok(())).is_err(),
            "a second batch at offset 0 should be rejected"
        );
        let mut gap = one.clone();
        gap[..8].copy_from_slice(&10_i64.to_be_bytes());
        assert!(for_each_batch(&[one.clone(), gap].concat(), 0, |_| Ok(())).is_err());
        let mut torn = one;
        torn[100] ^= 1;
        assert!(!first_batch(&torn).expect("the corrupt batch should still be complete").has_valid_crc());
    }
}

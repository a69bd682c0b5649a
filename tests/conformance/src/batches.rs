//! A hand-written record batch parser. The test harness must not share a codec with the code under test.
//!
//! A batch starts with its base offset (8 bytes), the length of the rest (4), leader epoch (4), magic (1), and the
//! CRC-32C (4) of the bytes after it. These are followed by attributes (2), last offset delta (4), first and max
//! timestamp (8 + 8), producer ID (8) and epoch (2), base sequence (4), record count (4), and the records.

use crate::batch_builder::length_prefixed;

/// The size of the base offset and length fields.
const LOG_OVERHEAD_BYTES: usize = 12;
/// The size of the batch header, including the record count.
const BATCH_HEADER_BYTES: usize = 61;
const MAGIC_POS: usize = 16;
const CRC_POS: usize = 17;
const ATTRIBUTES_POS: usize = 21;
const LAST_OFFSET_DELTA_POS: usize = 23;
const FIRST_TIMESTAMP_POS: usize = 27;
const MAX_TIMESTAMP: usize = 35;
const PRODUCER_ID: usize = 43;
const RECORD_COUNT_POS: usize = 57;

/// The bytes of one record batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch(pub Vec<u8>);

/// Splits `bytes` into the complete, valid batches at its start and the remainder.
pub fn split_batches(bytes: &[u8]) -> (Vec<Batch>, &[u8]) {
    let (mut batches, mut rest) = (Vec::new(), bytes);
    while let Some(len) = valid_batch_len(rest) {
        let (batch, after) = rest.split_at(len);
        batches.push(Batch(batch.to_vec()));
        rest = after;
    }
    (batches, rest)
}

/// Returns the length of the batch at the start of `bytes`, or `None` if it is incomplete or its CRC does not match.
fn valid_batch_len(bytes: &[u8]) -> Option<usize> {
    if bytes.len() < BATCH_HEADER_BYTES || bytes[MAGIC_POS] != 2 {
        return None;
    }
    let len = LOG_OVERHEAD_BYTES + usize::try_from(read_i32(bytes, 8)).ok()?;
    let batch = bytes
        .get(..len)
        .filter(|batch| batch.len() >= BATCH_HEADER_BYTES)?;
    let matches = crc32c(&batch[ATTRIBUTES_POS..]) == read_i32(batch, CRC_POS) as u32;
    matches.then_some(len)
}

fn read_i32(bytes: &[u8], at: usize) -> i32 {
    i32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

impl Batch {
    /// Returns the compression codec: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.
    pub fn codec(&self) -> usize {
        usize::from(self.0[ATTRIBUTES_POS + 1] & 7)
    }

    /// Returns the number of offsets that the batch spans.
    pub fn offset_count(&self) -> i64 {
        i64::from(read_i32(&self.0, LAST_OFFSET_DELTA_POS)) + 1
    }

    /// Returns the offset of the first record.
    pub fn base_offset(&self) -> i64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.0[..8]);
        i64::from_be_bytes(bytes)
    }

    /// Sets the base offset, which the CRC does not cover.
    pub fn with_base_offset(mut self, base_offset: i64) -> Batch {
        self.0[..8].copy_from_slice(&base_offset.to_be_bytes());
        self
    }

    /// Corrupts the CRC.
    pub fn with_wrong_crc(mut self) -> Batch {
        self.0[CRC_POS] ^= 1;
        self
    }
}

impl Batch {
    /// Returns whether an idempotent producer sent the batch.
    pub fn has_producer(&self) -> bool {
        read_i32(&self.0, PRODUCER_ID) >= 0
    }

    /// Returns the stored CRC.
    pub fn checksum(&self) -> u32 {
        read_i32(&self.0, CRC_POS) as u32
    }

    /// Clears the producer ID, epoch and base sequence.
    pub fn without_producer(mut self) -> Batch {
        self.0[PRODUCER_ID..RECORD_COUNT_POS].fill(0xFF);
        self.with_recomputed_crc()
    }

    /// Moves the timestamps forward by one millisecond.
    pub fn with_shifted_timestamps(mut self) -> Batch {
        for at in [FIRST_TIMESTAMP_POS, MAX_TIMESTAMP] {
            let mut time = [0; 8];
            time.copy_from_slice(&self.0[at..at + 8]);
            self.0[at..at + 8].copy_from_slice(&(i64::from_be_bytes(time) + 1).to_be_bytes());
        }
        self.with_recomputed_crc()
    }

    /// Removes all record headers. A compressed batch is returned unchanged.
    pub fn without_headers(mut self) -> Batch {
        if self.codec() != 0 {
            return self;
        }
        let mut rest = self.0.split_off(BATCH_HEADER_BYTES);
        while let Some((len, prefix)) = decode_varint(&rest) {
            let end = (prefix + usize::try_from(len).unwrap_or(0)).min(rest.len());
            let body = without_headers(&rest[prefix..end]);
            self.0.extend(length_prefixed(&body));
            rest.drain(..end);
        }
        let len = i32::try_from(self.0.len() - LOG_OVERHEAD_BYTES).unwrap_or(i32::MAX);
        self.0[8..12].copy_from_slice(&len.to_be_bytes());
        self.with_recomputed_crc()
    }

    /// Recomputes the CRC.
    fn with_recomputed_crc(mut self) -> Batch {
        let crc = crc32c(&self.0[ATTRIBUTES_POS..]);
        self.0[CRC_POS..CRC_POS + 4].copy_from_slice(&crc.to_be_bytes());
        self
    }
}

/// Returns a record's body with its headers replaced by a count of zero.
fn without_headers(body: &[u8]) -> Vec<u8> {
    // Skip the attributes, timestamp delta and offset delta.
    let mut at = 1;
    for _ in 0..2 {
        at += decode_varint(&body[at..]).map_or(0, |(_, len)| len);
    }
    for _ in ["key", "value"] {
        let (len, prefix) = decode_varint(&body[at..]).unwrap_or((0, 0));
        at += prefix + usize::try_from(len).unwrap_or(0);
    }
    [&body[..at], &[0]].concat()
}

/// Decodes a zigzag varint. Returns its value and its length in bytes.
fn decode_varint(bytes: &[u8]) -> Option<(i64, usize)> {
    let len = bytes.iter().position(|byte| byte & 0x80 == 0)? + 1;
    let raw = bytes[..len]
        .iter()
        .rev()
        .fold(0_u64, |number, byte| (number << 7) | u64::from(byte & 0x7F));
    Some(((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed(), len))
}

/// Computes CRC-32C bit by bit, which is fast enough for the small inputs here.
pub fn crc32c(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0x82F6_3B78 & 0_u32.wrapping_sub(crc & 1));
        }
    }
    !crc
}

/// Builds a batch with one uncompressed record, for tests of the harness.
#[cfg(test)]
pub(crate) fn example_batch(base_offset: i64, value: &[u8]) -> Batch {
    let mut body = vec![0, 0];
    body.extend(0_i32.to_be_bytes());
    body.extend([0; 16]);
    body.extend((-1_i64).to_be_bytes());
    body.extend((-1_i16).to_be_bytes());
    body.extend((-1_i32).to_be_bytes());
    body.extend(1_i32.to_be_bytes());
    body.extend(value);
    let mut bytes = base_offset.to_be_bytes().to_vec();
    bytes.extend(i32::try_from(body.len() + 9).expect("small").to_be_bytes());
    bytes.extend([0, 0, 0, 0, 2]);
    bytes.extend(crc32c(&body).to_be_bytes());
    bytes.extend(body);
    Batch(bytes)
}

#[cfg(test)]
mod tests {
    use super::{Batch, crc32c, example_batch, split_batches};
    use crate::batch_builder::{HandcraftedBatch, length_prefixed};

    #[test]
    fn crc32c_matches_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
    }

    #[test]
    fn batch_edits_preserve_other_fields_and_keep_crc_valid() {
        let header = [&[2_u8, b'h', 2, b'v'][..]].concat();
        let record =
            |headers: &[u8]| length_prefixed(&[&[0, 0, 0, 2, b'k', 1][..], headers].concat());
        let build = |headers: &[u8]| {
            let mut build = HandcraftedBatch::new(5, &[record(headers), record(headers)]);
            build.producer = (7, 0, 3);
            build
        };
        let batch = Batch(build(&[&[2][..], &header].concat()).encode());
        assert!(batch.has_producer());
        assert_eq!(batch.clone().without_headers().0, build(&[0]).encode());
        let later = HandcraftedBatch {
            base_timestamp: 6,
            max_timestamp: 6,
            ..build(&[0])
        };
        assert_eq!(
            Batch(build(&[0]).encode()).with_shifted_timestamps().0,
            later.encode()
        );
        let nobodys = HandcraftedBatch {
            producer: (-1, -1, -1),
            ..build(&[0])
        };
        assert_eq!(
            Batch(build(&[0]).encode()).without_producer().0,
            nobodys.encode()
        );
        assert!(!Batch(nobodys.encode()).has_producer());
    }

    #[test]
    fn split_returns_valid_batches_and_remainder() {
        let (one, two) = (example_batch(5, b"one"), example_batch(6, b"two"));
        let bytes = [&one.0[..], &two.0, b"rest"].concat();
        let (found, rest) = split_batches(&bytes);
        assert_eq!(
            (found.as_slice(), rest),
            (&[one.clone(), two][..], &b"rest"[..])
        );
        assert_eq!(
            (
                found[0].base_offset(),
                found[0].offset_count(),
                found[0].codec()
            ),
            (5, 1, 0)
        );
        assert_eq!(found[0].clone().with_base_offset(9).base_offset(), 9);
        assert_eq!(
            split_batches(&one.clone().with_base_offset(9).0).0.len(),
            1,
            "a base offset is not covered by the checksum"
        );
        assert!(split_batches(&one.with_wrong_crc().0).0.is_empty());
    }
}

//! Builds and parses uncompressed v2 record batches in which every record value is unique and can be verified byte by
//! byte.
//!
//! A value contains the producer's index, the partition, and a counter of that producer's records in the partition. The
//! remaining bytes are derived from these three numbers. A value therefore identifies its producer and shows whether it
//! was corrupted.

use conformance::error::{TestError, ensure, fail};
use history_checker::{RecordRun, RecordValueId, UNKNOWN_PRODUCER};

/// The size of the batch header in bytes.
pub const BATCH_HEADER_BYTES: usize = 61;
/// The byte position of the CRC in a batch. The CRC covers everything from [`CRC_DATA_START`] on.
const CRC_POS: usize = 17;
const CRC_DATA_START: usize = 21;
/// The size of a value's identifier: producer, partition and counter.
const VALUE_ID_BYTES: usize = 16;

/// The producer fields of a batch header.
#[derive(Clone, Copy, Debug)]
pub struct ProducerFields {
    /// The producer ID, or -1 for none.
    pub id: i64,
    /// The producer epoch, or -1 for none.
    pub epoch: i16,
    /// The sequence number of the first record, or -1 for none.
    pub sequence: i32,
}

/// A producer without idempotence.
pub const NON_IDEMPOTENT: ProducerFields = ProducerFields {
    id: -1,
    epoch: -1,
    sequence: -1,
};

/// Encodes a record value: its producer, partition and counter, followed by up to `extra_max` padding bytes derived
/// from them.
pub fn value_bytes(value: RecordValueId, partition: i32, extra_max: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(VALUE_ID_BYTES + 8);
    bytes.extend_from_slice(&value.producer.to_be_bytes());
    bytes.extend_from_slice(&partition.to_be_bytes());
    bytes.extend_from_slice(&value.send_index.to_be_bytes());
    let mut state = splitmix64(
        u64::from(value.producer) << 32
            ^ u64::from(partition.unsigned_abs())
            ^ value.send_index << 8,
    );
    let extra = if extra_max == 0 {
        0
    } else {
        state % (extra_max + 1)
    };
    for _ in 0..extra {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        bytes.push(state.to_be_bytes()[0]);
    }
    bytes
}

fn splitmix64(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Decodes a value. The producer is `UNKNOWN_PRODUCER` if the bytes are corrupt or not from this harness.
fn decode_value(bytes: &[u8], partition: i32, extra_max: u64) -> RecordValueId {
    let foreign = RecordValueId {
        producer: UNKNOWN_PRODUCER,
        send_index: 0,
    };
    let Some(head) = bytes.get(..VALUE_ID_BYTES) else {
        return foreign;
    };
    let word = |at: usize| u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let value = RecordValueId {
        producer: word(0),
        send_index: u64::from(word(8)) << 32 | u64::from(word(12)),
    };
    if value_bytes(value, partition, extra_max) == bytes {
        value
    } else {
        foreign
    }
}

/// Builds a batch of `count` records, starting with the value `first`.
pub fn build_record_batch(
    first: RecordValueId,
    count: u64,
    partition: i32,
    extra_max: u64,
    producer: ProducerFields,
) -> Vec<u8> {
    let mut records = Vec::new();
    for n in 0..count {
        let value = RecordValueId {
            send_index: first.send_index + n,
            ..first
        };
        let value = value_bytes(value, partition, extra_max);
        let mut body = vec![0];
        put_varint(&mut body, 0);
        put_varint(&mut body, i64::try_from(n).unwrap_or(0));
        put_varint(&mut body, -1);
        put_varint(&mut body, i64::try_from(value.len()).unwrap_or(0));
        body.extend_from_slice(&value);
        put_varint(&mut body, 0);
        put_varint(&mut records, i64::try_from(body.len()).unwrap_or(0));
        records.extend_from_slice(&body);
    }
    let mut bytes = vec![0; 8];
    let int = |n: usize| i32::try_from(n).unwrap_or(i32::MAX).to_be_bytes();
    bytes.extend_from_slice(&int(BATCH_HEADER_BYTES - 12 + records.len()));
    bytes.extend_from_slice(&(-1_i32).to_be_bytes());
    bytes.push(2);
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&[0; 2]);
    bytes.extend_from_slice(&int(usize::try_from(count - 1).unwrap_or(0)));
    // Use a fixed timestamp: no test may depend on the clock, and the topic retains records forever.
    let time = 1_700_000_000_000_i64.to_be_bytes();
    bytes.extend_from_slice(&time);
    bytes.extend_from_slice(&time);
    bytes.extend_from_slice(&producer.id.to_be_bytes());
    bytes.extend_from_slice(&producer.epoch.to_be_bytes());
    bytes.extend_from_slice(&producer.sequence.to_be_bytes());
    bytes.extend_from_slice(&int(usize::try_from(count).unwrap_or(0)));
    bytes.extend_from_slice(&records);
    write_crc(&mut bytes);
    bytes
}

/// Computes and writes a batch's CRC.
pub fn write_crc(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[CRC_DATA_START..]);
    batch[CRC_POS..CRC_DATA_START].copy_from_slice(&crc.to_be_bytes());
}

/// Splits `bytes` into complete batches, ignoring a partial batch at the end.
pub fn split_batches(bytes: &[u8]) -> Vec<&[u8]> {
    let mut batches = Vec::new();
    let mut rest = bytes;
    while rest.len() > BATCH_HEADER_BYTES {
        let len = 12 + u32::from_be_bytes([rest[8], rest[9], rest[10], rest[11]]) as usize;
        let Some((batch, after)) = rest.split_at_checked(len.max(BATCH_HEADER_BYTES)) else {
            break;
        };
        batches.push(batch);
        rest = after;
    }
    batches
}

/// Returns the offset of a batch's first record.
pub fn base_offset(batch: &[u8]) -> i64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&batch[..8]);
    i64::from_be_bytes(bytes)
}

/// Returns the last offset of a batch, even if compaction has removed the record at that offset.
pub fn last_offset(batch: &[u8]) -> i64 {
    base_offset(batch)
        + i64::from(i32::from_be_bytes([
            batch[23], batch[24], batch[25], batch[26],
        ]))
}

/// Reads the records at or after offset `from` in all complete batches, and merges consecutive records from one
/// producer into a [`RecordRun`]. Fails on an invalid CRC.
pub fn read_record_runs(
    bytes: &[u8],
    from: i64,
    partition: i32,
    extra_max: u64,
) -> Result<Vec<RecordRun>, TestError> {
    let mut runs: Vec<RecordRun> = Vec::new();
    for batch in split_batches(bytes) {
        for record in parse_records(batch)?
            .iter()
            .filter(|record| record.offset >= from)
        {
            append_to_runs(
                &mut runs,
                record.offset,
                decode_value(record.value, partition, extra_max),
            );
        }
    }
    Ok(runs)
}

/// A record within a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The record's offset.
    pub offset: i64,
    /// The key, empty if null.
    pub key: &'a [u8],
    /// The value, empty if null.
    pub value: &'a [u8],
}

/// Parses the records of one complete batch. Fails on an invalid CRC.
pub fn parse_records(batch: &[u8]) -> Result<Vec<Record<'_>>, TestError> {
    let base = base_offset(batch);
    let crc = u32::from_be_bytes([
        batch[CRC_POS],
        batch[CRC_POS + 1],
        batch[CRC_POS + 2],
        batch[CRC_POS + 3],
    ]);
    ensure(crc == crc32c::crc32c(&batch[CRC_DATA_START..]), || {
        format!("the batch at offset {base} has a wrong checksum")
    })?;
    ensure(batch[22] & 7 == 0, || {
        format!("the batch at offset {base} is compressed")
    })?;
    let count = u32::from_be_bytes([batch[57], batch[58], batch[59], batch[60]]);
    let mut rest = &batch[BATCH_HEADER_BYTES..];
    (0..count).map(|_| read_record(&mut rest, base)).collect()
}

/// Appends a record to `runs`, extending the last run if possible.
pub fn append_to_runs(runs: &mut Vec<RecordRun>, offset: i64, value: RecordValueId) {
    if let Some(last) = runs.last_mut()
        && last.first_value.producer == value.producer
        && last.first_value.send_index + last.count == value.send_index
        && last.offset + i64::try_from(last.count).unwrap_or(0) == offset
    {
        last.count += 1;
    } else {
        runs.push(RecordRun {
            offset,
            first_value: value,
            count: 1,
        });
    }
}

fn read_record<'a>(rest: &mut &'a [u8], base_offset: i64) -> Result<Record<'a>, TestError> {
    let len = read_varint(rest)?;
    let Some((mut record, after)) = rest.split_at_checked(len) else {
        return fail(format!(
            "a record of the batch at offset {base_offset} is truncated"
        ));
    };
    *rest = after;
    record = record.get(1..).unwrap_or_default();
    let _timestamp_delta = read_varint(&mut record)?;
    let offset = base_offset.saturating_add_unsigned(read_varint(&mut record)? as u64);
    let mut bytes = |field: &str| -> Result<&[u8], TestError> {
        let len = read_varint(&mut record)?;
        let split = record.split_at_checked(len);
        let (bytes, after) = split.ok_or_else(|| {
            TestError::Failed(format!("the {field} at offset {offset} is truncated"))
        })?;
        record = after;
        Ok(bytes)
    };
    Ok(Record {
        offset,
        key: bytes("key")?,
        value: bytes("value")?,
    })
}

/// Reads a zigzag varint. Returns 0 for a negative value, because only null lengths are negative here.
fn read_varint(bytes: &mut &[u8]) -> Result<usize, TestError> {
    let (mut value, mut shift) = (0_u64, 0);
    loop {
        let Some((byte, rest)) = bytes.split_first() else {
            return fail("a varint is truncated");
        };
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            break;
        }
        shift += 7;
        ensure(shift < 64, || {
            "a varint is longer than ten bytes".to_owned()
        })?;
    }
    let negative = value & 1 == 1;
    Ok(if negative {
        0
    } else {
        usize::try_from(value >> 1).unwrap_or(usize::MAX)
    })
}

fn put_varint(bytes: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while rest >= 0x80 {
        bytes.push((rest & 0x7f) as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::{
        NON_IDEMPOTENT, RecordRun, RecordValueId, UNKNOWN_PRODUCER, build_record_batch,
        read_record_runs, split_batches, write_crc,
    };

    const FIRST_VALUE: RecordValueId = RecordValueId {
        producer: 3,
        send_index: 250,
    };

    #[test]
    fn consecutive_batches_are_read_back_as_one_record_run() {
        let mut bytes = build_record_batch(FIRST_VALUE, 4, 7, 100, NON_IDEMPOTENT);
        let mut next = build_record_batch(
            RecordValueId {
                send_index: 254,
                ..FIRST_VALUE
            },
            2,
            7,
            100,
            NON_IDEMPOTENT,
        );
        next[7] = 4;
        bytes.extend(next);
        assert_eq!(split_batches(&bytes).len(), 2);
        assert_eq!(
            read_record_runs(&bytes, 0, 7, 100).expect("sound"),
            [RecordRun {
                offset: 0,
                first_value: FIRST_VALUE,
                count: 6
            }]
        );
        let part = read_record_runs(&bytes[..bytes.len() - 1], 2, 7, 100).expect("sound");
        assert_eq!(
            part,
            [RecordRun {
                offset: 2,
                first_value: RecordValueId {
                    send_index: 252,
                    ..FIRST_VALUE
                },
                count: 2
            }]
        );
    }

    #[test]
    fn corrupt_record_value_is_detected_even_with_valid_crc() {
        let mut bytes = build_record_batch(FIRST_VALUE, 1, 7, 100, NON_IDEMPOTENT);
        let last = bytes.len() - 3;
        bytes[last] ^= 1;
        assert!(read_record_runs(&bytes, 0, 7, 100).is_err());
        write_crc(&mut bytes);
        assert_eq!(
            read_record_runs(&bytes, 0, 7, 100).expect("sealed")[0]
                .first_value
                .producer,
            UNKNOWN_PRODUCER
        );
        let elsewhere = build_record_batch(FIRST_VALUE, 1, 7, 100, NON_IDEMPOTENT);
        assert_eq!(
            read_record_runs(&elsewhere, 0, 8, 100).expect("sound")[0]
                .first_value
                .producer,
            UNKNOWN_PRODUCER
        );
    }
}

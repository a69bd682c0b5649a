//! Record batches for Produce: valid ones, and ones with a single defect.

use record::{BatchBuilder, BatchHeader, BatchOptions, Codec, Compression, NewRecord, crc32c};
use types::{Offset, ProducerEpoch, ProducerId, Timestamp};

/// The create time of the first record. Later records are 10 ms apart. This is within
/// `message.timestamp.before.max.ms`, which is unlimited by default.
pub(crate) const FIRST_TIMESTAMP_MS: i64 = 1_750_000_000_000;

/// Builds a producer batch of `count` records.
pub(crate) fn build_batch(options: BatchOptions, count: usize) -> Vec<u8> {
    batch_with_timestamp(options, count, FIRST_TIMESTAMP_MS)
}

/// Builds a producer batch whose first record has this create time.
pub(crate) fn batch_with_timestamp(options: BatchOptions, count: usize, first: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(options);
    for at in 0..count {
        let (key, value) = (
            format!("key-{at}"),
            format!("value-{at}-{}", "x".repeat(20)),
        );
        builder.append(&NewRecord {
            timestamp: Timestamp(first + 10 * at as i64),
            key: Some(key.as_bytes()),
            value: Some(value.as_bytes()),
            headers: &[],
        });
    }
    builder.build()
}

/// Builds a batch with default options.
pub(crate) fn plain_batch(count: usize) -> Vec<u8> {
    build_batch(BatchOptions::default(), count)
}

/// Builds a batch in which only the first record has a key, for tests of compacted topics.
pub(crate) fn batch_with_null_keys() -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for key in [Some(&b"k"[..]), None, None] {
        builder.append(&NewRecord {
            timestamp: Timestamp(FIRST_TIMESTAMP_MS),
            key,
            value: Some(b"v"),
            headers: &[],
        });
    }
    builder.build()
}

/// Builds a compressed batch.
pub(crate) fn compressed_batch(codec: Codec) -> Vec<u8> {
    build_batch(
        BatchOptions {
            compression: Compression::new(codec),
            ..BatchOptions::default()
        },
        3,
    )
}

/// Builds a batch from an idempotent producer.
pub(crate) fn idempotent_batch(producer: i64, epoch: i16, sequence: i32, count: usize) -> Vec<u8> {
    let options = BatchOptions {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
        ..BatchOptions::default()
    };
    build_batch(options, count)
}

/// Modifies a batch's header and recomputes its CRC.
pub(crate) fn with_modified_header(
    bytes: Vec<u8>,
    change: impl FnOnce(&mut BatchHeader),
) -> Vec<u8> {
    let mut header = BatchHeader::parse(&bytes).expect("the batch header should parse");
    change(&mut header);
    let mut out = header.to_bytes().to_vec();
    out.extend_from_slice(&bytes[out.len()..]);
    let crc = crc32c(&out[21..]);
    out[17..21].copy_from_slice(&crc.to_be_bytes());
    out
}

/// Builds a batch with the given base offset.
pub(crate) fn batch_with_base_offset(offset: i64) -> Vec<u8> {
    build_batch(
        BatchOptions {
            base_offset: Offset(offset),
            ..BatchOptions::default()
        },
        2,
    )
}

/// Builds one message in format 1, as producers before Kafka 0.11 sent.
pub(crate) fn legacy_v1_message() -> Vec<u8> {
    let mut message = vec![1, 0];
    message.extend_from_slice(&FIRST_TIMESTAMP_MS.to_be_bytes());
    message.extend_from_slice(&(-1_i32).to_be_bytes());
    message.extend_from_slice(&3_i32.to_be_bytes());
    message.extend_from_slice(b"old");
    let mut out = 0_i64.to_be_bytes().to_vec();
    out.extend_from_slice(&(4 + message.len() as i32).to_be_bytes());
    out.extend_from_slice(&crc32(&message).to_be_bytes());
    out.extend_from_slice(&message);
    out
}

/// Computes the checksum of message formats 0 and 1.
fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0xEDB8_8320 & 0_u32.wrapping_sub(crc & 1));
        }
    }
    !crc
}

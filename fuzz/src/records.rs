//! Fuzz targets for record batches: parsing, iteration, validation, and each codec with its size limit.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use record::control::ControlRecord;
use record::{
    BATCH_OVERHEAD, BatchHeader, BatchValidationConfig, BatchView, Batches, Codec, Compression,
    CompressionScratch, MAX_DECOMPRESSED_BATCH_BYTES, TimestampType, crc32c, decompress, validate,
};
use std::cell::RefCell;
use std::ops::ControlFlow;
use types::{LeaderEpoch, Offset, Timestamp};

/// The memory allowance for one LZ4 or Snappy block: the largest block size in their formats.
const CODEC_BLOCK_HEAP_BYTES: usize = 4 << 20;
/// The limit on decompressed record bytes in these targets.
const RECORDS_MAX: usize = 256 << 10;
/// The position of the first byte that a batch's CRC covers.
const CRC_DATA_START: usize = 21;

thread_local! {
    /// Scratch buffers for compression. They are reused across fuzz inputs, just as a node's thread reuses its buffers.
    static SCRATCH_BUFFERS: RefCell<CompressionScratch> = RefCell::default();
}

/// Fixes the length and CRC of the batch at the start of `bytes`, so that fuzzing gets past the CRC check. Returns the
/// batch size.
pub fn fix_length_and_crc(bytes: &mut [u8], size: usize) -> usize {
    let size = size.clamp(BATCH_OVERHEAD.min(bytes.len()), bytes.len());
    if size >= BATCH_OVERHEAD {
        bytes[8..12].copy_from_slice(&(size as i32 - 12).to_be_bytes());
        bytes[16] = 2;
        let sum = crc32c(&bytes[CRC_DATA_START..size]);
        bytes[17..21].copy_from_slice(&sum.to_be_bytes());
    }
    size
}

fn codec_from_byte(byte: u8) -> Codec {
    [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ][usize::from(byte) % 5]
}

fn policy_from_byte(byte: u8) -> BatchValidationConfig {
    BatchValidationConfig {
        batch_bytes_max: 1 << 20,
        max_decompressed_record_bytes: RECORDS_MAX,
        max_decompressed_batch_bytes: MAX_DECOMPRESSED_BATCH_BYTES,
        timestamp_type: if byte & 1 == 0 {
            TimestampType::CreateTime
        } else {
            TimestampType::LogAppendTime
        },
        timestamp_before_max_ms: if byte & 2 == 0 { i64::MAX } else { 3_600_000 },
        timestamp_after_max_ms: if byte & 2 == 0 { i64::MAX } else { 3_600_000 },
        is_compacted_topic: byte & 4 != 0,
        compression: (byte & 8 != 0).then(|| Compression {
            codec: codec_from_byte(byte >> 4),
            level: None,
        }),
        now: Timestamp(1_700_000_000_000),
    }
}

/// Fuzzes consecutive batches, as found in a log or Produce request. The first input byte selects a validation policy.
/// The second selects whether the first batch's length and CRC are recomputed.
pub fn fuzz_batch(data: &[u8]) {
    let mut take = FuzzInput(data);
    let (choice, fix_crc) = (take.read_u8(), take.read_u8());
    let mut bytes = take.0.to_vec();
    if fix_crc & 1 != 0 {
        let size = bytes.len();
        fix_length_and_crc(&mut bytes, size);
    }
    check_all_readers_agree(&bytes);
    check_valid_batch_is_readable(&bytes, &policy_from_byte(choice));
}

/// Fuzzes a batch payload behind a valid header. The input starts with two bytes that select the policy and codec, and
/// a two-byte record count.
pub fn fuzz_payload(data: &[u8]) {
    let mut take = FuzzInput(data);
    let (choice, codec) = (take.read_u8(), codec_from_byte(take.read_u8()));
    let count = take.read_u16() as i32;
    let header = BatchHeader {
        base_offset: Offset(0),
        size: BATCH_OVERHEAD + take.0.len(),
        leader_epoch: LeaderEpoch(0),
        crc: 0,
        attributes: codec as i16,
        last_offset_delta: count - 1,
        base_timestamp: Timestamp(1_700_000_000_000),
        max_timestamp: Timestamp(1_700_000_000_000),
        producer_id: types::ProducerId(-1),
        producer_epoch: types::ProducerEpoch(-1),
        base_sequence: -1,
        record_count: count,
    };
    let mut bytes = [&header.to_bytes()[..], take.0].concat();
    let size = bytes.len();
    fix_length_and_crc(&mut bytes, size);
    check_all_readers_agree(&bytes);
    check_valid_batch_is_readable(&bytes, &policy_from_byte(choice));
}

/// Reads stored batches through every read path.
fn check_all_readers_agree(bytes: &[u8]) {
    for batch in Batches::new(bytes) {
        let Ok(batch) = batch else { break };
        assert_eq!(
            BatchHeader::parse(&batch.header.to_bytes()).as_ref(),
            Ok(&batch.header)
        );
        let buffered = read_buffered(&batch, bytes.len());
        let streamed = read_streamed(&batch, bytes.len());
        // The buffered and the streaming reader may each fail, but if both succeed, they must return the same records.
        if let (Some(buffered), Some(streamed)) = (buffered, streamed) {
            assert_eq!(
                buffered, streamed,
                "buffered and streaming reads should return the same records"
            );
            let times: Vec<_> = buffered.iter().map(|record| (record.0, record.1)).collect();
            assert_eq!(
                read_timestamps(&batch, bytes.len()).as_ref(),
                Some(&times),
                "the timestamps should match those of the records"
            );
        }
    }
}

type RecordSummaries = Vec<(i64, i64, Option<usize>, Option<usize>, usize)>;

fn summarize_record(
    record: &record::RecordView<'_>,
) -> (i64, i64, Option<usize>, Option<usize>, usize) {
    let headers = record.headers().count();
    // Decoding arbitrary bytes as a control record may fail, but must not panic.
    drop(ControlRecord::decode(record));
    (
        record.offset.0,
        record.timestamp.0,
        record.key.map(<[u8]>::len),
        record.value.map(<[u8]>::len),
        headers,
    )
}

fn read_buffered(batch: &BatchView<'_>, input: usize) -> Option<RecordSummaries> {
    // The allowance covers the records and the list that this target builds from them.
    with_heap_limit(
        input,
        CODEC_BLOCK_HEAP_BYTES + 4 * RECORDS_MAX + 64 * input,
        || {
            let mut scratch = Vec::new();
            let records = batch.records(&mut scratch, RECORDS_MAX).ok()?;
            let mut read = RecordSummaries::new();
            for record in records {
                if read.len() > input {
                    return None;
                }
                read.push(summarize_record(&record.ok()?));
            }
            Some(read)
        },
    )
}

fn read_streamed(batch: &BatchView<'_>, input: usize) -> Option<RecordSummaries> {
    with_heap_limit(
        input,
        CODEC_BLOCK_HEAP_BYTES + RECORDS_MAX + 64 * input,
        || {
            SCRATCH_BUFFERS.with_borrow_mut(|scratch| {
                let mut read = RecordSummaries::new();
                let mut full = false;
                let done = batch.for_each_record(scratch, RECORDS_MAX, |record| {
                    full = read.len() > input;
                    if full {
                        return ControlFlow::Break(());
                    }
                    read.push(summarize_record(record));
                    ControlFlow::Continue(())
                });
                (done.is_ok() && !full).then_some(read)
            })
        },
    )
}

fn read_timestamps(batch: &BatchView<'_>, input: usize) -> Option<Vec<(i64, i64)>> {
    with_heap_limit(input, CODEC_BLOCK_HEAP_BYTES + 64 * input, || {
        SCRATCH_BUFFERS.with_borrow_mut(|scratch| {
            let mut times = Vec::new();
            let done = batch.for_each_timestamp(scratch, RECORDS_MAX, |timestamp, offset| {
                times.push((offset.0, timestamp.0));
                ControlFlow::Continue(())
            });
            done.is_ok().then_some(times)
        })
    })
}

/// Checks that a consumer can read any batch that passes validation.
fn check_valid_batch_is_readable(bytes: &[u8], policy: &BatchValidationConfig) {
    with_heap_limit(
        bytes.len(),
        CODEC_BLOCK_HEAP_BYTES + 2 * policy.batch_bytes_max,
        || {
            SCRATCH_BUFFERS.with_borrow_mut(|scratch| {
                let Ok(valid) = validate(bytes, policy, scratch) else {
                    return;
                };
                let stored = [
                    &valid.stamped_header(Offset(7), LeaderEpoch(3))[..],
                    valid.payload(),
                ]
                .concat();
                let (batch, rest) = BatchView::parse(&stored).expect("a valid batch should parse");
                assert!(
                    rest.is_empty(),
                    "a valid batch should have no trailing bytes"
                );
                batch
                    .verify_crc()
                    .expect("a batch should keep a valid CRC after offset assignment");
                assert_eq!(batch.header.base_offset, Offset(7));
                let mut count = 0;
                let walked = batch.for_each_record(
                    scratch,
                    policy.max_decompressed_record_bytes,
                    |record| {
                        assert_eq!(
                            record.offset.0,
                            7 + i64::from(count),
                            "offsets should be consecutive"
                        );
                        count += 1;
                        ControlFlow::Continue(())
                    },
                );
                walked.expect("a valid batch should be readable");
                assert_eq!(count, valid.record_count());
            });
        },
    );
}

/// Fuzzes a compression codec. The first input byte selects the codec, and the second the limit on the decompressed
/// size. The output must not exceed that limit by more than one chunk, and compressed data must decompress to the
/// original.
pub fn fuzz_compression(data: &[u8]) {
    let mut take = FuzzInput(data);
    let (codec, bound) = (
        codec_from_byte(take.read_u8()),
        usize::from(take.read_u8()) << 10,
    );
    let mut out = Vec::new();
    let done = with_heap_limit(data.len(), CODEC_BLOCK_HEAP_BYTES + 4 * bound, || {
        decompress(codec, take.0, bound, &mut out)
    });
    assert!(
        done.is_err() || out.len() <= bound || codec == Codec::None,
        "decompressed {} bytes with a limit of {bound}",
        out.len()
    );
    let mut packed = Vec::new();
    record::compress(Compression { codec, level: None }, take.0, &mut packed);
    let mut back = Vec::new();
    decompress(codec, &packed, take.0.len(), &mut back).expect("compressed data should decompress");
    assert_eq!(back, take.0);
}

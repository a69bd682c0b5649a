use super::{BatchValidationConfig, CompressionScratch, MAX_DECOMPRESSED_BATCH_BYTES, validate};
use crate::varint::put_i64;
use crate::{
    BatchBuilder, BatchHeader, BatchOptions, BatchView, Codec, Compression, NewRecord,
    TimestampType, compress, crc32c,
};
use proptest::prelude::*;
use types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn validation_config() -> BatchValidationConfig {
    BatchValidationConfig {
        batch_bytes_max: 1_048_588,
        max_decompressed_record_bytes: i32::MAX as usize,
        max_decompressed_batch_bytes: MAX_DECOMPRESSED_BATCH_BYTES,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: 3_600_000,
        is_compacted_topic: false,
        compression: None,
        now: NOW,
    }
}

fn build_batch(options: BatchOptions, count: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(options);
    for i in 0..count {
        let value = format!("value {i}");
        let key = (i != 1).then_some(&b"key"[..]);
        builder.append(&NewRecord {
            timestamp: NOW.plus_millis(i),
            key,
            value: Some(value.as_bytes()),
            headers: &[],
        });
    }
    builder.build()
}

fn batch_options(codec: Codec) -> BatchOptions {
    BatchOptions {
        compression: Compression::new(codec),
        ..BatchOptions::default()
    }
}

/// Returns the batch with `change` applied to its header and the checksum recomputed.
fn with_modified_header(bytes: &[u8], change: impl FnOnce(&mut BatchHeader)) -> Vec<u8> {
    let mut header = BatchHeader::parse(bytes).unwrap();
    change(&mut header);
    let mut bytes = bytes.to_vec();
    bytes[..61].copy_from_slice(&header.to_bytes());
    header.crc = crc32c(&bytes[21..]);
    bytes[..61].copy_from_slice(&header.to_bytes());
    bytes
}

fn rejection_code(bytes: &[u8], policy: &BatchValidationConfig) -> ErrorCode {
    validate(bytes, policy, &mut CompressionScratch::default())
        .unwrap_err()
        .code
}

#[test]
fn storing_valid_batch_changes_only_base_offset_and_leader_epoch() {
    for &codec in Codec::ALL {
        let bytes = build_batch(batch_options(codec), 3);
        let mut scratch = CompressionScratch::default();
        let valid = validate(&bytes, &validation_config(), &mut scratch).unwrap();
        let mut stored = valid.stamped_header(Offset(7), LeaderEpoch(2)).to_vec();
        stored.extend_from_slice(valid.payload());
        let (view, _) = BatchView::parse(&stored).unwrap();
        view.verify_crc().unwrap();
        assert_eq!(
            (view.header.base_offset, view.header.leader_epoch),
            (Offset(7), LeaderEpoch(2))
        );
        assert_eq!(
            stored[17..],
            bytes[17..],
            "{codec:?}: only the offset and epoch should differ"
        );
    }
}

/// Covers attack S17 of `docs/internals/attacks.md`.
#[test]
fn wrong_record_counts_and_offset_deltas_are_rejected() {
    let good = build_batch(BatchOptions::default(), 3);
    let corruptions: [fn(&mut BatchHeader); 7] = [
        |h| h.last_offset_delta = 1,
        |h| h.last_offset_delta = 3,
        |h| h.record_count = 4,
        |h| (h.record_count, h.last_offset_delta) = (4, 3),
        |h| (h.record_count, h.last_offset_delta) = (2, 1),
        |h| (h.record_count, h.last_offset_delta) = (i32::MAX, i32::MAX - 1),
        |h| (h.record_count, h.last_offset_delta) = (0, -1),
    ];
    for corruption in corruptions {
        assert_eq!(
            rejection_code(
                &with_modified_header(&good, corruption),
                &validation_config()
            ),
            ErrorCode::InvalidRecord
        );
    }
}

#[test]
fn wrong_max_timestamp_is_corrected() {
    let bytes = with_modified_header(&build_batch(BatchOptions::default(), 3), |h| {
        h.max_timestamp = Timestamp(5)
    });
    let mut scratch = CompressionScratch::default();
    let valid = validate(&bytes, &validation_config(), &mut scratch).unwrap();
    assert_eq!(valid.header().max_timestamp, NOW.plus_millis(2));
    let mut stored = valid.stamped_header(Offset(0), LeaderEpoch(0)).to_vec();
    stored.extend_from_slice(valid.payload());
    BatchView::parse(&stored).unwrap().0.verify_crc().unwrap();
}

/// Covers attack S18 of `docs/internals/attacks.md`.
#[test]
fn bad_checksum_is_rejected_with_corrupt_message() {
    let mut bytes = build_batch(BatchOptions::default(), 3);
    *bytes.last_mut().unwrap() ^= 0x40;
    assert_eq!(
        rejection_code(&bytes, &validation_config()),
        ErrorCode::CorruptMessage
    );
}

/// Covers attack S19 of `docs/internals/attacks.md`.
#[test]
fn control_batches_and_bad_producer_fields_are_rejected() {
    let control = BatchOptions {
        control: true,
        ..BatchOptions::default()
    };
    assert_eq!(
        rejection_code(&build_batch(control, 1), &validation_config()),
        ErrorCode::InvalidRecord
    );
    let transactional = BatchOptions {
        transactional: true,
        ..BatchOptions::default()
    };
    assert_eq!(
        rejection_code(&build_batch(transactional, 1), &validation_config()),
        ErrorCode::InvalidRecord
    );
    let no_sequence = BatchOptions {
        producer_id: ProducerId(1),
        producer_epoch: ProducerEpoch(0),
        ..BatchOptions::default()
    };
    assert_eq!(
        rejection_code(&build_batch(no_sequence, 1), &validation_config()),
        ErrorCode::InvalidRecord
    );
}

/// Covers attack S20 of `docs/internals/attacks.md`.
#[test]
fn two_batches_for_one_partition_are_rejected() {
    let mut bytes = build_batch(BatchOptions::default(), 1);
    bytes.extend(build_batch(BatchOptions::default(), 1));
    assert_eq!(
        rejection_code(&bytes, &validation_config()),
        ErrorCode::InvalidRecord
    );
}

/// Covers attack S21 of `docs/internals/attacks.md`.
#[test]
fn out_of_range_timestamps_are_reported_per_record() {
    let bytes = build_batch(BatchOptions::default(), 3);
    let early = BatchValidationConfig {
        now: NOW.plus_millis(-3_600_001),
        ..validation_config()
    };
    let rejection = validate(&bytes, &early, &mut CompressionScratch::default()).unwrap_err();
    assert_eq!(rejection.code, ErrorCode::InvalidTimestamp);
    assert_eq!(
        rejection
            .record_errors
            .iter()
            .map(|(index, _)| *index)
            .collect::<Vec<_>>(),
        [0, 1, 2]
    );
    assert_eq!(
        rejection.message,
        "One or more records have been rejected due to invalid timestamp"
    );
    let words = "of message with offset 2 is out of range. The timestamp should be within [";
    assert!(
        rejection.record_errors[2].1.contains(words),
        "{rejection:?}"
    );
    let late = BatchValidationConfig {
        timestamp_before_max_ms: 10,
        now: NOW.plus_millis(12),
        ..validation_config()
    };
    let rejection = validate(&bytes, &late, &mut CompressionScratch::default()).unwrap_err();
    assert_eq!(
        rejection
            .record_errors
            .iter()
            .map(|(index, _)| *index)
            .collect::<Vec<_>>(),
        [0, 1]
    );
    let claims = with_modified_header(&bytes, |h| h.attributes |= 8);
    assert_eq!(
        rejection_code(&claims, &validation_config()),
        ErrorCode::InvalidTimestamp
    );
}

/// Covers attack S22 of `docs/internals/attacks.md`.
#[test]
fn compacted_topic_requires_keys() {
    let compacted = BatchValidationConfig {
        is_compacted_topic: true,
        ..validation_config()
    };
    let rejection = validate(
        &build_batch(BatchOptions::default(), 3),
        &compacted,
        &mut CompressionScratch::default(),
    )
    .unwrap_err();
    assert_eq!(rejection.code, ErrorCode::InvalidRecord);
    assert_eq!(rejection.record_errors.len(), 1);
    assert_eq!(rejection.record_errors[0].0, 1);
}

/// Encodes a length-prefixed record from unchecked field values. `delta` is the offset delta, `key` is the key length,
/// and the bytes in `end` are appended after the value.
fn raw_record(delta: i64, key: i64, value: &[u8], value_len: i64, end: &[u8]) -> Vec<u8> {
    let mut body = vec![0, 0];
    put_i64(&mut body, delta);
    put_i64(&mut body, key);
    put_i64(&mut body, value_len);
    body.extend_from_slice(value);
    body.extend_from_slice(end);
    let mut record = Vec::new();
    put_i64(&mut record, body.len() as i64);
    record.extend(body);
    record
}

/// Builds a batch that contains `payload` and declares `count` records.
fn raw_batch(codec: Codec, count: i32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = build_batch(batch_options(codec), 1);
    bytes.truncate(61);
    compress(Compression::new(codec), payload, &mut bytes);
    let size = bytes.len();
    with_modified_header(&bytes, |h| {
        (h.size, h.record_count, h.last_offset_delta) = (size, count, count - 1)
    })
}

/// Checks that every kind of malformed record is rejected. Each kind is tested with record values both smaller and
/// larger than the scanner's buffer.
/// Covers attacks S17, S23 of `docs/internals/attacks.md`.
#[test]
fn malformed_records_are_rejected() {
    for size in [3, 40_000] {
        let value = vec![b'v'; size];
        let len = size as i64;
        let good = |delta| raw_record(delta, -1, &value, len, &[0]);
        let second = |record: Vec<u8>| [good(0), record].concat();
        let cases = [
            ("the same delta twice", second(good(0))),
            ("a gap in the offset deltas", second(good(2))),
            ("a first offset delta above 0", [good(1), good(2)].concat()),
            ("backwards", [good(1), good(0)].concat()),
            ("a negative delta", second(good(-1))),
            (
                "bytes after the last record",
                [second(good(1)), vec![0]].concat(),
            ),
            ("a third record", [second(good(1)), good(2)].concat()),
            ("only one record", good(0)),
            (
                "a record that swallows the next",
                raw_record(0, -1, &value, len, &[&[0][..], &good(1)].concat()),
            ),
            (
                "bytes after the headers",
                second(raw_record(1, -1, &value, len, &[0, 0])),
            ),
            (
                "a key of length -2",
                second(raw_record(1, -2, &value, len, &[0])),
            ),
            (
                "a value of length -2",
                second(raw_record(1, -1, &value, -2, &[0])),
            ),
            (
                "a value longer than the record",
                second(raw_record(1, -1, &value, len + 9, &[0])),
            ),
            (
                "a missing header count",
                second(raw_record(1, -1, &value, len, &[])),
            ),
            ("-1 headers", second(raw_record(1, -1, &value, len, &[1]))),
            (
                "2^31-1 headers",
                second(raw_record(
                    1,
                    -1,
                    &value,
                    len,
                    &[0xfe, 0xff, 0xff, 0xff, 0x0f],
                )),
            ),
            (
                "fewer headers than declared",
                second(raw_record(1, -1, &value, len, &[4, 0, 0])),
            ),
            (
                "a header without a key",
                second(raw_record(1, -1, &value, len, &[2, 1, 0, 0])),
            ),
            (
                "a header's value past the end",
                second(raw_record(1, -1, &value, len, &[2, 0, 8])),
            ),
            (
                "a length past the end",
                second(good(1))[..2 * size].to_vec(),
            ),
        ];
        for &codec in Codec::ALL {
            assert!(
                validate(
                    &raw_batch(codec, 2, &second(good(1))),
                    &validation_config(),
                    &mut CompressionScratch::default()
                )
                .is_ok()
            );
            for (corruption, payload) in &cases {
                let bytes = raw_batch(codec, 2, payload);
                let outcome = validate(
                    &bytes,
                    &validation_config(),
                    &mut CompressionScratch::default(),
                );
                let code = outcome.map(|_| ()).map_err(|rejection| rejection.code);
                assert_eq!(
                    code,
                    Err(ErrorCode::InvalidRecord),
                    "{codec:?}, {size}: {corruption}"
                );
            }
        }
    }
}

/// If any record has an invalid timestamp, the whole batch fails with `INVALID_TIMESTAMP`. A record that has both a
/// missing key and an invalid timestamp is reported only once, for the missing key (KIP-467).
/// Covers attack S22 of `docs/internals/attacks.md`.
#[test]
fn invalid_timestamp_error_takes_precedence_over_missing_key_error() {
    let both = BatchValidationConfig {
        is_compacted_topic: true,
        timestamp_after_max_ms: 1,
        ..validation_config()
    };
    let rejection = validate(
        &build_batch(BatchOptions::default(), 3),
        &both,
        &mut CompressionScratch::default(),
    )
    .unwrap_err();
    assert_eq!(rejection.code, ErrorCode::InvalidTimestamp);
    assert_eq!(
        rejection
            .record_errors
            .iter()
            .map(|(index, _)| *index)
            .collect::<Vec<_>>(),
        [1, 2]
    );
    assert!(
        rejection.record_errors[0].1.contains("without key"),
        "{rejection:?}"
    );
}

/// Covers attack S21 of `docs/internals/attacks.md`.
#[test]
fn timestamp_range_check_skips_only_the_no_timestamp_value() {
    let strict = BatchValidationConfig {
        timestamp_before_max_ms: 0,
        timestamp_after_max_ms: 0,
        ..validation_config()
    };
    let none = |timestamp| {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(&NewRecord {
            timestamp: Timestamp(timestamp),
            ..NewRecord::default()
        });
        builder.build()
    };
    let (bytes, mut scratch) = (none(-1), CompressionScratch::default());
    assert_eq!(
        validate(&bytes, &strict, &mut scratch)
            .unwrap()
            .header()
            .max_timestamp,
        Timestamp::NONE
    );
    assert_eq!(
        rejection_code(&none(-2), &strict),
        ErrorCode::InvalidTimestamp
    );
    assert_eq!(
        rejection_code(&none(i64::MIN), &strict),
        ErrorCode::InvalidTimestamp
    );
    let bytes = none(-5);
    assert_eq!(
        validate(&bytes, &validation_config(), &mut scratch)
            .unwrap()
            .header()
            .max_timestamp,
        Timestamp::NONE
    );
    let append_time = BatchValidationConfig {
        timestamp_type: TimestampType::LogAppendTime,
        ..strict
    };
    assert!(
        validate(&bytes, &append_time, &mut scratch).is_ok(),
        "timestamp bounds should not apply with LogAppendTime"
    );
}

#[test]
fn rejections_use_kafka_error_codes() {
    let good = build_batch(BatchOptions::default(), 3);
    let with = |at: usize, byte: u8| {
        let mut bytes = good.clone();
        bytes[at] = byte;
        bytes
    };
    let cases = [
        (vec![], ErrorCode::InvalidRecord),
        (good[..40].to_vec(), ErrorCode::InvalidRecord),
        (good[..good.len() - 1].to_vec(), ErrorCode::InvalidRecord),
        (with(16, 0), ErrorCode::InvalidRecord),
        (with(16, 1), ErrorCode::InvalidRecord),
        (with(16, 3), ErrorCode::CorruptMessage),
        (with(11, 3), ErrorCode::CorruptMessage),
        (with(7, 1), ErrorCode::InvalidRecord),
        (
            with_modified_header(&good, |h| h.attributes = 5),
            ErrorCode::UnsupportedCompressionType,
        ),
        (
            with_modified_header(&good, |h| h.attributes = 7),
            ErrorCode::UnsupportedCompressionType,
        ),
        (
            with_modified_header(&good, |h| h.attributes = 1),
            ErrorCode::InvalidRecord,
        ),
        (
            with_modified_header(&good, |h| h.attributes = 0x40),
            ErrorCode::InvalidRecord,
        ),
    ];
    for (bytes, code) in cases {
        assert_eq!(
            rejection_code(&bytes, &validation_config()),
            code,
            "{:?}",
            BatchHeader::parse(&bytes)
        );
    }
}

/// Scanning a decompression bomb needs only one small buffer, regardless of the decompressed size.
/// Covers attack S16 of `docs/internals/attacks.md`.
#[test]
fn decompression_bomb_is_scanned_in_constant_memory() {
    let value = vec![0_u8; 8 << 20];
    for &codec in &Codec::ALL[1..] {
        let mut builder = BatchBuilder::new(batch_options(codec));
        for _ in 0..4 {
            builder.append(&NewRecord {
                timestamp: NOW,
                key: None,
                value: Some(&value),
                headers: &[],
            });
        }
        let bytes = builder.build();
        let mut scratch = CompressionScratch::default();
        let roomy = BatchValidationConfig {
            batch_bytes_max: 1 << 30,
            ..validation_config()
        };
        validate(&bytes, &roomy, &mut scratch).unwrap();
        assert!(
            scratch.retained_bytes() < 3 << 20,
            "{codec:?} keeps {}",
            scratch.retained_bytes()
        );
        // Looking up an offset by timestamp must also use constant memory, so the lookup must not buffer entire
        // records.
        let (view, _) = BatchView::parse(&bytes).unwrap();
        assert_eq!(
            view.offset_of_max_timestamp(&mut scratch, i32::MAX as usize),
            Ok(Some(Offset(0)))
        );
        assert!(
            scratch.retained_bytes() < 3 << 20,
            "{codec:?} retains {} bytes after a lookup",
            scratch.retained_bytes()
        );
        let unpacked = BatchValidationConfig {
            compression: Some(Compression::NONE),
            ..validation_config()
        };
        assert_eq!(
            rejection_code(&bytes, &unpacked),
            ErrorCode::MessageTooLarge,
            "{codec:?}: too large once decompressed"
        );
    }
}

#[test]
fn recompression_stops_at_the_size_limit() {
    let mut rng = types::SeededRng::new(7);
    let noise: Vec<u8> = (0..400_000).map(|_| rng.next_u64() as u8).collect();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        timestamp: NOW,
        key: None,
        value: Some(&noise),
        headers: &[],
    });
    let bytes = builder.build();
    for &codec in &Codec::ALL[1..] {
        let tight = BatchValidationConfig {
            batch_bytes_max: bytes.len(),
            compression: Some(Compression::new(codec)),
            ..validation_config()
        };
        assert_eq!(
            rejection_code(&bytes, &tight),
            ErrorCode::MessageTooLarge,
            "{codec:?}: incompressible data should grow beyond the limit"
        );
    }
}

#[test]
fn oversized_batch_is_rejected() {
    let bytes = build_batch(BatchOptions::default(), 100);
    let small = BatchValidationConfig {
        batch_bytes_max: bytes.len() - 1,
        ..validation_config()
    };
    assert_eq!(rejection_code(&bytes, &small), ErrorCode::MessageTooLarge);
}

/// Kafka's `max.decompressed.message.bytes` bounds each record of a compressed batch, not the batch.
/// Covers attack S16 of `docs/internals/attacks.md`.
#[test]
fn record_over_decompressed_size_limit_is_rejected() {
    let value = vec![0_u8; 100_000];
    for &codec in &Codec::ALL[1..] {
        let mut builder = BatchBuilder::new(batch_options(codec));
        for value in [&value[..10], &value, &value[..10]] {
            builder.append(&NewRecord {
                timestamp: NOW,
                key: None,
                value: Some(value),
                headers: &[],
            });
        }
        let bytes = builder.build();
        let bounded = BatchValidationConfig {
            max_decompressed_record_bytes: 100_000,
            ..validation_config()
        };
        let rejection = validate(&bytes, &bounded, &mut CompressionScratch::default()).unwrap_err();
        assert_eq!(rejection.code, ErrorCode::InvalidRecord, "{codec:?}");
        assert!(
            rejection
                .message
                .starts_with("record 1 decompresses to 1000"),
            "{}",
            rejection.message
        );
        let roomy = BatchValidationConfig {
            max_decompressed_record_bytes: 100_100,
            ..validation_config()
        };
        assert!(
            validate(&bytes, &roomy, &mut CompressionScratch::default()).is_ok(),
            "{codec:?}"
        );
    }
}

/// All batches of a request share one limit on decompressed bytes. The number of bytes decompressed is reported even if
/// the batch is rejected.
/// Covers attack S16 of `docs/internals/attacks.md`.
#[test]
fn batch_is_rejected_when_request_exceeds_decompression_limit() {
    for &codec in &Codec::ALL[1..] {
        let mut builder = BatchBuilder::new(batch_options(codec));
        for _ in 0..3 {
            builder.append(&NewRecord {
                timestamp: NOW,
                key: None,
                value: Some(&[0; 100_000]),
                headers: &[],
            });
        }
        let bytes = builder.build();
        let mut scratch = CompressionScratch::default();
        assert!(validate(&bytes, &validation_config(), &mut scratch).is_ok());
        let total_bytes = scratch.take_decompressed_byte_count();
        assert!(
            (300_000..300_100).contains(&total_bytes)
                && scratch.take_decompressed_byte_count() == 0,
            "{codec:?}: {total_bytes}"
        );
        let enough = BatchValidationConfig {
            max_decompressed_batch_bytes: total_bytes,
            ..validation_config()
        };
        assert!(validate(&bytes, &enough, &mut scratch).is_ok(), "{codec:?}");
        scratch.take_decompressed_byte_count();
        let less = BatchValidationConfig {
            max_decompressed_batch_bytes: total_bytes - 1,
            ..validation_config()
        };
        assert_eq!(
            validate(&bytes, &less, &mut scratch).unwrap_err().code,
            ErrorCode::MessageTooLarge,
            "{codec:?}"
        );
        assert!(
            scratch.take_decompressed_byte_count() > 200_000,
            "{codec:?}"
        );
    }
}

#[test]
fn log_append_time_is_set_with_valid_checksum() {
    let stamped = BatchValidationConfig {
        timestamp_type: TimestampType::LogAppendTime,
        ..validation_config()
    };
    let bytes = build_batch(BatchOptions::default(), 3);
    let mut scratch = CompressionScratch::default();
    let valid = validate(&bytes, &stamped, &mut scratch).unwrap();
    let mut stored = valid.stamped_header(Offset(0), LeaderEpoch(0)).to_vec();
    stored.extend_from_slice(valid.payload());
    let (view, _) = BatchView::parse(&stored).unwrap();
    view.verify_crc().unwrap();
    assert_eq!(
        (view.header.timestamp_type(), view.header.max_timestamp),
        (TimestampType::LogAppendTime, NOW)
    );
}

#[test]
fn batch_is_recompressed_to_the_topic_codec() {
    for &from in Codec::ALL {
        for &to in Codec::ALL {
            let target = BatchValidationConfig {
                compression: Some(Compression::new(to)),
                ..validation_config()
            };
            let bytes = build_batch(
                BatchOptions {
                    compression: Compression::new(from),
                    ..BatchOptions::default()
                },
                50,
            );
            let mut scratch = CompressionScratch::default();
            let valid = validate(&bytes, &target, &mut scratch).unwrap();
            assert_eq!(valid.codec(), to);
            let mut stored = valid.stamped_header(Offset(0), LeaderEpoch(0)).to_vec();
            stored.extend_from_slice(valid.payload());
            let (view, _) = BatchView::parse(&stored).unwrap();
            view.verify_crc().unwrap();
            let mut scratch = Vec::new();
            let values: Vec<_> = view
                .records(&mut scratch, 1 << 20)
                .unwrap()
                .map(|r| r.unwrap().value.unwrap().to_vec())
                .collect();
            assert_eq!(values.len(), 50);
            assert_eq!(values[49], b"value 49");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Validation must reject a batch in which any single bit is flipped, without panicking. The exception is a bit in
    /// the leader epoch, which the checksum does not cover.
    #[test]
    fn any_flipped_bit_is_detected(codec in 0_usize..5, at in any::<prop::sample::Index>(), bit in 0_u8..8) {
        let mut bytes = build_batch(BatchOptions { compression: Compression::new(Codec::ALL[codec]), ..BatchOptions::default() }, 5);
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        let accepted = validate(&bytes, &validation_config(), &mut CompressionScratch::default()).is_ok();
        prop_assert_eq!(accepted, (12..16).contains(&at));
    }

    /// Malicious records with a valid checksum are either rejected or well-formed, and never cause a panic.
    /// Covers attack S23 of `docs/internals/attacks.md`.
    #[test]
    fn hostile_payloads_do_not_panic(payload in proptest::collection::vec(any::<u8>(), 0..300), codec in 0_i16..8, count in any::<i32>()) {
        let mut bytes = build_batch(BatchOptions::default(), 1);
        bytes.truncate(61);
        bytes.extend_from_slice(&payload);
        let size = bytes.len();
        let hostile = with_modified_header(&bytes, |h| {
            h.size = size;
            h.attributes = codec;
            h.record_count = count;
            h.last_offset_delta = count.wrapping_sub(1);
        });
        let _ = validate(&hostile, &validation_config(), &mut CompressionScratch::default());
        let (view, _) = BatchView::parse(&hostile).unwrap();
        if let Ok(records) = view.records(&mut Vec::new(), 1 << 20) {
            prop_assert!(records.count() <= payload.len() + (1 << 20));
        }
    }
}

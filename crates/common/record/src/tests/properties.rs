//! Property tests which check that validation accepts a batch only if every record-reading method can read it.

use crate::{
    BATCH_OVERHEAD, BatchBuilder, BatchError, BatchHeader, BatchOptions, BatchValidationConfig,
    BatchView, Batches, Codec, Compression, CompressionScratch, Header,
    MAX_DECOMPRESSED_BATCH_BYTES, NewRecord, RecordView, TimestampType, compress, crc32c,
    decompress, validate,
};
use proptest::prelude::*;
use std::ops::ControlFlow;
use types::{LeaderEpoch, Offset, Timestamp};

#[derive(Clone, Debug, PartialEq)]
struct OwnedRecord {
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

impl OwnedRecord {
    fn from_view(record: &RecordView<'_>) -> OwnedRecord {
        OwnedRecord {
            timestamp: record.timestamp.0,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: record
                .headers()
                .map(|(key, value)| (key.into_owned(), value.map(<[u8]>::to_vec)))
                .collect(),
        }
    }
}

fn nullable_bytes_strategy() -> impl Strategy<Value = Option<Vec<u8>>> {
    prop_oneof![
        1 => Just(None),
        3 => proptest::collection::vec(any::<u8>(), 0..40).prop_map(Some),
        1 => (any::<u8>(), 0_usize..70_000).prop_map(|(byte, len)| Some(vec![byte; len])),
    ]
}

fn record_strategy() -> impl Strategy<Value = OwnedRecord> {
    let headers = proptest::collection::vec(
        (
            ".{0,6}",
            proptest::option::of(proptest::collection::vec(any::<u8>(), 0..9)),
        ),
        0..3,
    );
    (
        -1_i64..i64::from(i32::MAX),
        nullable_bytes_strategy(),
        nullable_bytes_strategy(),
        headers,
    )
        .prop_map(|(timestamp, key, value, headers)| OwnedRecord {
            timestamp,
            key,
            value,
            headers,
        })
}

fn compression_strategy() -> impl Strategy<Value = Compression> {
    (0..Codec::ALL.len(), proptest::option::of(-3_i32..13)).prop_map(|(codec, level)| Compression {
        codec: Codec::ALL[codec],
        level,
    })
}

fn build_batch(compression: Compression, records: &[OwnedRecord]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions {
        compression,
        ..BatchOptions::default()
    });
    for record in records {
        let headers: Vec<_> = record
            .headers
            .iter()
            .map(|(key, value)| Header {
                key,
                value: value.as_deref(),
            })
            .collect();
        builder.append(&NewRecord {
            timestamp: Timestamp(record.timestamp),
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        });
    }
    builder.build()
}

fn validation_config(compression: Option<Compression>) -> BatchValidationConfig {
    BatchValidationConfig {
        batch_bytes_max: 8 << 20,
        max_decompressed_record_bytes: 8 << 20,
        max_decompressed_batch_bytes: MAX_DECOMPRESSED_BATCH_BYTES,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: i64::MAX,
        is_compacted_topic: false,
        compression,
        now: Timestamp(0),
    }
}

/// Returns all records of the batch, or the first error.
fn read_all(
    bytes: &[u8],
    scratch: &mut CompressionScratch,
) -> Result<Vec<OwnedRecord>, BatchError> {
    let (batch, _) = BatchView::parse(bytes)?;
    batch
        .records_with_scratch(scratch, 64 << 20)?
        .map(|record| record.map(|record| OwnedRecord::from_view(&record)))
        .collect()
}

fn read_streaming(
    bytes: &[u8],
    scratch: &mut CompressionScratch,
) -> Result<Vec<OwnedRecord>, BatchError> {
    let mut records = Vec::new();
    BatchView::parse(bytes)?
        .0
        .for_each_record(scratch, 8 << 20, |record| {
            records.push(OwnedRecord::from_view(record));
            ControlFlow::Continue(())
        })?;
    Ok(records)
}

/// Updates the batch's length and checksum fields to match its bytes, so that only the records can be invalid.
fn fix_length_and_crc(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut header = BatchHeader::parse(&bytes).unwrap();
    header.size = bytes.len();
    bytes[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
    header.crc = crc32c(&bytes[21..]);
    bytes[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
    bytes
}

/// Runs validation on the batch and returns whether it was accepted. If it was, also checks that every record-reading
/// method can read the batch and finds the number of records that its header declares.
fn check_readable_if_accepted(
    bytes: &[u8],
    scratch: &mut CompressionScratch,
) -> Result<bool, TestCaseError> {
    let Ok(valid) = validate(bytes, &validation_config(None), scratch) else {
        return Ok(false);
    };
    let count = usize::try_from(valid.record_count()).unwrap();
    let max_timestamp = valid.header().max_timestamp.0;
    let records = read_all(bytes, scratch);
    prop_assert_eq!(records.as_ref().map(Vec::len), Ok(count));
    prop_assert_eq!(&read_streaming(bytes, scratch), &records);
    let newest = records
        .iter()
        .flatten()
        .map(|record| record.timestamp)
        .max();
    prop_assert_eq!(newest.map(|newest| newest.max(-1)), Some(max_timestamp));
    Ok(true)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn built_batch_can_be_read_validated_and_recompressed(
        records in proptest::collection::vec(record_strategy(), 1..12),
        from in compression_strategy(),
        to in compression_strategy(),
    ) {
        let mut scratch = CompressionScratch::default();
        let bytes = build_batch(from, &records);
        prop_assert_eq!(read_all(&bytes, &mut scratch), Ok(records.clone()));
        prop_assert_eq!(read_streaming(&bytes, &mut scratch), Ok(records.clone()));
        let policy = validation_config(Some(to));
        let valid = validate(&bytes, &policy, &mut scratch).unwrap();
        let mut stored = valid.stamped_header(Offset(3), LeaderEpoch(4)).to_vec();
        stored.extend_from_slice(valid.payload());
        let (view, rest) = BatchView::parse(&stored).unwrap();
        prop_assert!(rest.is_empty() && view.verify_crc().is_ok());
        prop_assert_eq!(view.header.codec(), Some(to.codec));
        prop_assert_eq!(read_all(&stored, &mut scratch), Ok(records));
    }

    #[test]
    fn truncated_batch_is_rejected(records in proptest::collection::vec(record_strategy(), 1..4), compression in compression_strategy(), at in any::<prop::sample::Index>()) {
        let bytes = build_batch(compression, &records);
        let truncated = &bytes[..at.index(bytes.len())];
        prop_assert!(validate(truncated, &validation_config(None), &mut CompressionScratch::default()).is_err());
        prop_assert!(BatchView::parse(truncated).is_err());
        // The truncated batch must also be rejected after its length and checksum have been updated to match the
        // truncated bytes.
        if truncated.len() >= BATCH_OVERHEAD {
            prop_assert!(validate(&fix_length_and_crc(truncated.to_vec()), &validation_config(None), &mut CompressionScratch::default()).is_err());
        }
    }

    /// Covers attack S17 of `docs/internals/attacks.md`.
    #[test]
    fn mutated_records_with_valid_crc_are_rejected_or_readable(
        records in proptest::collection::vec(record_strategy(), 1..6),
        compression in compression_strategy(),
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        inside in any::<bool>(),
    ) {
        let mut scratch = CompressionScratch::default();
        let mut bytes = build_batch(compression, &records);
        if inside {
            // Mutate the records before compressing, so the compressed stream is valid but its content is not.
            let mut plain = Vec::new();
            decompress(compression.codec, &bytes[BATCH_OVERHEAD..], 8 << 20, &mut plain).unwrap();
            for (at, byte) in &changes {
                let at = at.index(plain.len());
                plain[at] = *byte;
            }
            bytes.truncate(BATCH_OVERHEAD);
            compress(compression, &plain, &mut bytes);
        } else {
            for (at, byte) in &changes {
                let at = BATCH_OVERHEAD + at.index(bytes.len() - BATCH_OVERHEAD);
                bytes[at] = *byte;
            }
        }
        check_readable_if_accepted(&fix_length_and_crc(bytes), &mut scratch)?;
        // The codec contexts are reused, and decoding an invalid batch must not leave them in a broken state. Check
        // this by validating a valid batch afterward.
        prop_assert!(check_readable_if_accepted(&build_batch(compression, &records), &mut scratch)?);
    }

    #[test]
    fn hostile_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = validate(&bytes, &validation_config(None), &mut CompressionScratch::default());
        prop_assert!(Batches::new(&bytes).count() <= bytes.len() / BATCH_OVERHEAD + 1);
        let _ = crate::control::LeaderChange::decode(&bytes);
        let _ = crate::control::Voters::decode(&bytes);
    }
}

/// The broker must accept a header key that is not valid UTF-8. Consumers replace the invalid bytes when they decode
/// the key, as Java does.
#[test]
fn batch_with_non_utf8_header_key_is_accepted_and_readable() {
    let record = OwnedRecord {
        timestamp: 1,
        key: None,
        value: None,
        headers: vec![("ab".into(), None)],
    };
    let mut bytes = build_batch(Compression::NONE, &[record]);
    let at = bytes.len() - 3;
    assert_eq!(&bytes[at..at + 2], b"ab");
    bytes[at] = 0xff;
    let bytes = fix_length_and_crc(bytes);
    let mut scratch = CompressionScratch::default();
    assert!(validate(&bytes, &validation_config(None), &mut scratch).is_ok());
    assert_eq!(
        read_all(&bytes, &mut scratch).unwrap()[0].headers[0].0,
        "\u{fffd}b"
    );
}

/// Validation must reject a length varint that has more bytes than Kafka's reader accepts, because Java consumers could
/// not read the stored batch.
/// Covers attack S17 of `docs/internals/attacks.md`.
#[test]
fn overlong_length_varint_is_rejected() {
    let record = OwnedRecord {
        timestamp: 1,
        key: None,
        value: Some(b"v".to_vec()),
        headers: vec![],
    };
    for &codec in Codec::ALL {
        let mut bytes = build_batch(Compression::new(codec), std::slice::from_ref(&record));
        let mut plain = Vec::new();
        decompress(codec, &bytes[BATCH_OVERHEAD..], 1 << 20, &mut plain).unwrap();
        plain.splice(..1, [plain[0] | 0x80, 0x80, 0x80, 0x80, 0x80, 0]);
        bytes.truncate(BATCH_OVERHEAD);
        compress(Compression::new(codec), &plain, &mut bytes);
        assert!(
            validate(
                &fix_length_and_crc(bytes),
                &validation_config(None),
                &mut CompressionScratch::default()
            )
            .is_err(),
            "{codec:?}"
        );
    }
}

use super::{ReadableRecordScanner, ReadableRecords};
use record::control::{ControlRecord, EndTxnMarker};
use record::{BatchBuilder, BatchOptions, NewRecord};
use types::{Offset, ProducerEpoch, ProducerId, Timestamp};

/// Builds a transactional batch, or a non-transactional one if `producer` is negative. The first timestamp equals
/// `base`, and records are 10 ms apart.
fn producer_batch(base: i64, producer: i64, records: usize) -> Vec<u8> {
    let (producer_id, transactional) = (ProducerId(producer), producer >= 0);
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        transactional,
        ..BatchOptions::default()
    });
    for at in 0..records {
        let timestamp = Timestamp(
            base + 10 * i64::try_from(at).expect("the record index should fit in an i64"),
        );
        builder.append(&NewRecord {
            timestamp,
            value: Some(b"x"),
            ..NewRecord::default()
        });
    }
    with_base_offset(base, builder.build())
}

fn abort_marker_batch(base: i64, producer: i64) -> Vec<u8> {
    let marker = ControlRecord::Abort(EndTxnMarker {
        coordinator_epoch: 0,
    });
    with_base_offset(
        base,
        record::control::end_txn_batch(
            ProducerId(producer),
            ProducerEpoch(0),
            Timestamp(0),
            &marker,
        ),
    )
}

/// Sets the base offset, which the checksum does not cover.
fn with_base_offset(base: i64, mut batch: Vec<u8>) -> Vec<u8> {
    batch[..8].copy_from_slice(&Offset(base).0.to_be_bytes());
    batch
}

fn count_readable(bytes: &[u8], aborted: &[(i64, i64)], from: i64, end: i64) -> ReadableRecords {
    let mut walk = ReadableRecordScanner::new(from, end);
    walk.add_aborted(aborted.iter().copied());
    walk.scan_batches(bytes);
    walk.finish(false)
}

#[test]
fn markers_and_aborted_records_are_not_counted() {
    // When a group has consumed all records of a transaction, its committed offset points at the transaction marker,
    // which must not count as lag.
    assert_eq!(
        count_readable(&abort_marker_batch(10, 7), &[], 10, 11),
        ReadableRecords::default()
    );
    let log = [
        producer_batch(0, -1, 4),
        producer_batch(4, 7, 30),
        producer_batch(34, 8, 2),
        abort_marker_batch(34 + 2, 7),
        producer_batch(37, 7, 1),
    ]
    .concat();
    assert_eq!(count_readable(&log, &[(7, 4)], 0, 38).records, 4 + 2 + 1);
    assert_eq!(count_readable(&log, &[(7, 4)], 3, 38).records, 1 + 2 + 1);
    assert_eq!(count_readable(&log, &[], 0, 38).records, 37);
    assert_eq!(
        count_readable(&log, &[(7, 4)], 4, 38).oldest_timestamp,
        Some(Timestamp(34)),
        "aborted records should not count toward time lag"
    );
}

#[test]
fn each_unscanned_offset_is_counted_as_one_record() {
    let log = [producer_batch(0, -1, 4), producer_batch(4, -1, 4)].concat();
    let expected = ReadableRecords {
        records: 8,
        is_upper_bound: false,
        oldest_timestamp: Some(Timestamp(0)),
    };
    assert_eq!(count_readable(&log, &[], 0, 8), expected);
    assert_eq!(
        count_readable(&log[..log.len() - 1], &[], 0, 8),
        expected,
        "the batch header should be enough to count records"
    );
    assert_eq!(
        count_readable(&[], &[], 0, 8),
        ReadableRecords {
            oldest_timestamp: None,
            ..expected
        }
    );
    let with_marker = [producer_batch(0, 7, 4), abort_marker_batch(4, 7)].concat();
    assert_eq!(
        count_readable(&with_marker, &[], 0, 100),
        ReadableRecords {
            records: 99,
            is_upper_bound: true,
            ..expected
        }
    );
}

#[test]
fn scan_starting_inside_batch_reports_timestamp_of_first_unread_record() {
    let log = producer_batch(100, -1, 5);
    let expected = ReadableRecords {
        records: 2,
        is_upper_bound: false,
        oldest_timestamp: Some(Timestamp(130)),
    };
    assert_eq!(count_readable(&log, &[], 103, 105), expected);
    assert_eq!(
        count_readable(&log[..61], &[], 103, 105),
        expected,
        "the estimate from the header should give the same result"
    );
}

/// The log spans 1,002 offsets, but compaction has left only two records. The scanner must find the true count from the
/// batch headers.
#[test]
fn compacted_records_are_not_counted() {
    let mut left = producer_batch(0, -1, 1);
    // Overwrite `last_offset_delta`, so that the batch looks as if it had 1,000 records before compaction.
    left[23..27].copy_from_slice(&999_i32.to_be_bytes());
    let log = [left, producer_batch(1_001, -1, 1)].concat();
    assert_eq!(count_readable(&log, &[], 0, 1_002).records, 2);
    // The record at offset 0 has already been consumed.
    assert_eq!(count_readable(&log, &[], 500, 1_002).records, 1);
}

#[test]
fn truncated_batch_is_counted_using_its_header() {
    let (first, second) = (producer_batch(0, -1, 50), producer_batch(50, -1, 5));
    let mut walk = ReadableRecordScanner::new(0, 55);
    assert_eq!(walk.scan_batches(&first[..100]), first.len());
    assert_eq!((walk.next_offset(), walk.is_done()), (50, false));
    assert_eq!(walk.scan_batches(&second), second.len());
    assert_eq!((walk.is_done(), walk.finish(true).records), (true, 55));
    assert_eq!(
        ReadableRecordScanner::new(0, 55).scan_batches(&first[..60]),
        0,
        "an incomplete header should cover no bytes"
    );
}

//! Tests timestamp lookups, including in compressed batches.

use super::{append_batch, log_options, new_log, sync_log};
use crate::{Disk, FaultyMemDisk, LogConfig};
use record::{BatchBuilder, BatchOptions, Codec, Compression, NewRecord, ValidBatch};
use types::{LeaderEpoch, Offset, Timestamp};

/// Returns a batch of ten 400-byte records, one millisecond apart.
fn compressed_batch(codec: Codec) -> Vec<u8> {
    let compression = Compression { codec, level: None };
    let mut builder = BatchBuilder::new(BatchOptions {
        compression,
        ..BatchOptions::default()
    });
    for i in 0..10 {
        builder.append(&NewRecord {
            timestamp: Timestamp(1_000 + i),
            value: Some(&[7; 400]),
            ..NewRecord::default()
        });
    }
    builder.build()
}

#[test]
fn decompressed_size_limit_applies_per_record_not_per_batch() {
    for codec in [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ] {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        log.reconfigure(LogConfig {
            max_decompressed_bytes: 1_000,
            ..LogConfig::clone(&log_options(false).config)
        });
        log.append(
            Timestamp(0),
            &ValidBatch::from_internal_batch(&compressed_batch(codec)).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
        let found = log.offset_for_timestamp(Timestamp(1_009)).unwrap().unwrap();
        assert_eq!(
            (found.offset, found.timestamp),
            (Offset(9), Timestamp(1_009)),
            "{codec:?}"
        );
        assert_eq!(
            log.max_timestamp().unwrap().unwrap().offset,
            Offset(9),
            "{codec:?}"
        );
    }
}

#[test]
fn only_data_appended_since_log_was_opened_is_assumed_to_be_in_page_cache() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    for _ in 0..2 {
        log.append(
            Timestamp(0),
            &ValidBatch::from_internal_batch(&compressed_batch(Codec::Lz4)).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
    }
    let end = log.log_end();
    assert_eq!(
        log.read(Offset(0), end, 1 << 20, true)
            .unwrap()
            .page_cache_start_position,
        0
    );
    log.close().unwrap();
    let (mut log, _) = super::reopen_log(&disk, true, Offset::ZERO).unwrap();
    assert_eq!(
        log.read(Offset(0), end, 1 << 20, true)
            .unwrap()
            .page_cache_start_position,
        u64::MAX
    );
    let size = log.size_bytes();
    log.append(
        Timestamp(0),
        &ValidBatch::from_internal_batch(&compressed_batch(Codec::Lz4)).unwrap(),
        LeaderEpoch(0),
    )
    .unwrap();
    assert_eq!(
        log.read(Offset(0), end, 1 << 20, true)
            .unwrap()
            .page_cache_start_position,
        size
    );
    log.roll().unwrap();
    assert_eq!(
        log.read(Offset(0), end, 1 << 20, true)
            .unwrap()
            .page_cache_start_position,
        u64::MAX
    );
}

/// The recovery point equals the segment's end offset, so its records are durable. Its indexes were written afterward,
/// by the roll, and may not have been synced.
#[test]
fn indexes_of_segment_ending_at_recovery_point_are_rebuilt() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    // Append the largest timestamp early, followed only by smaller ones. The largest timestamp then cannot be found by
    // reading the last batches, but only through the time index.
    for time in [1_000, 5_000, 1_001, 1_002, 1_003, 1_004, 1_005] {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(&NewRecord {
            timestamp: Timestamp(time),
            value: Some(&[7; 150]),
            ..NewRecord::default()
        });
        log.append(
            Timestamp(0),
            &ValidBatch::from_internal_batch(&builder.build()).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
    }
    sync_log(&disk, &mut log);
    log.roll().unwrap();
    let recovery_point = log.log_end();
    drop(log);
    // Simulate a crash in which only one of the indexes reached the disk.
    disk.overwrite(
        &std::path::Path::new(super::PARTITION_DIR).join("00000000000000000000.timeindex"),
        &[],
    );
    let (mut log, _) = super::reopen_log(&disk, false, recovery_point).unwrap();
    assert_eq!((log.log_end(), log.segment_count()), (Offset(7), 2));
    assert_eq!(log.max_timestamp().unwrap().unwrap().offset, Offset(1));
    assert_eq!(
        log.offset_for_timestamp(Timestamp(4_000))
            .unwrap()
            .unwrap()
            .offset,
        Offset(1)
    );
}

#[test]
fn close_writes_final_time_index_entry_even_after_flush() {
    let entries = |flushes: bool| {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        append_batch(&mut log, 2, 10);
        if flushes {
            sync_log(&disk, &mut log);
        }
        log.close().unwrap();
        disk.read(
            &std::path::Path::new(super::PARTITION_DIR).join("00000000000000000000.timeindex"),
        )
        .unwrap()
        .unwrap()
    };
    assert_eq!(
        entries(false).len(),
        12,
        "a closed segment should index its largest timestamp, as in Kafka"
    );
    assert_eq!(entries(true), entries(false));
}

/// Appends one batch with a record for each of `times`.
fn append_with_timestamps(log: &mut crate::Log, times: &[i64]) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for time in times {
        builder.append(&NewRecord {
            timestamp: Timestamp(*time),
            value: Some(&[7; 150]),
            ..NewRecord::default()
        });
    }
    log.append(
        Timestamp(0),
        &ValidBatch::from_internal_batch(&builder.build()).unwrap(),
        LeaderEpoch(0),
    )
    .unwrap();
}

/// Regression test: ListOffsets returned -1 if the segment's record with the largest timestamp was deleted while others
/// remained.
#[test]
fn max_timestamp_ignores_deleted_records() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    log.reconfigure(LogConfig {
        segment_bytes: 1 << 20,
        ..log.config().clone()
    });
    let batches: [&[i64]; 4] = [
        &[9_000, 1_000],
        &[2_000, 8_000, 3_000, 4_000],
        &[3_500],
        &[3_900, 3_900],
    ];
    batches
        .iter()
        .for_each(|times| append_with_timestamps(&mut log, times));
    assert_eq!(log.segment_count(), 1);
    let newest = |log: &mut crate::Log, start: i64| {
        log.delete_records(Offset(start), log.log_end()).unwrap();
        log.max_timestamp()
            .unwrap()
            .map(|found| (found.timestamp.0, found.offset.0))
    };
    // The expected largest timestamp and its offset for each possible log start offset, including offsets inside a
    // batch.
    let expected = [
        (9_000, 0),
        (8_000, 3),
        (8_000, 3),
        (8_000, 3),
        (4_000, 5),
        (4_000, 5),
        (3_900, 7),
        (3_900, 7),
        (3_900, 8),
    ];
    for (start, expected) in expected.into_iter().enumerate() {
        assert_eq!(
            newest(&mut log, start as i64),
            Some(expected),
            "from offset {start}"
        );
        assert_eq!(newest(&mut log, start as i64), Some(expected), "again");
    }
    append_with_timestamps(&mut log, &[3_000, 3_950]);
    assert_eq!(
        newest(&mut log, 8),
        Some((3_950, 10)),
        "later appends should be included"
    );
    let end = log.log_end().0;
    assert_eq!(newest(&mut log, end), None);
    log.roll().unwrap();
    append_with_timestamps(&mut log, &[5]);
    assert_eq!(newest(&mut log, end), Some((5, end)));
}

#[test]
fn timestamp_lookup_skips_deleted_batches() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    log.reconfigure(LogConfig {
        segment_bytes: 1 << 20,
        ..log.config().clone()
    });
    (0..500).for_each(|time| append_with_timestamps(&mut log, &[1_000 + time]));
    log.delete_records(Offset(490), log.log_end()).unwrap();
    let before = disk.read_count();
    assert_eq!(
        log.offset_for_timestamp(Timestamp(0))
            .unwrap()
            .unwrap()
            .offset,
        Offset(490)
    );
    let reads = disk.read_count() - before;
    assert!(reads < 20, "{reads} reads");
}

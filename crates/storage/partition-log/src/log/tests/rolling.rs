//! Tests segment rolling against the observed behavior of Apache Kafka 4.4.0.

use super::{PARTITION_DIR, log_options, new_log};
use crate::{AppendError, AppendInfo, Disk, FaultyMemDisk, Log, LogConfig, LogOptions};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

fn single_record_batch(timestamp: i64, size: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        timestamp: Timestamp(timestamp),
        value: Some(&vec![7; size]),
        ..NewRecord::default()
    });
    builder.build()
}

/// Appends a batch at `now`.
fn append_at_time(log: &mut Log, now: i64, bytes: &[u8]) -> Result<AppendInfo, AppendError> {
    log.append(
        Timestamp(now),
        &ValidBatch::from_internal_batch(bytes).unwrap(),
        LeaderEpoch(0),
    )
}

pub(super) fn log_with_config(disk: &FaultyMemDisk, change: impl FnOnce(&mut LogConfig)) -> Log {
    let mut log = new_log(disk);
    let mut config = LogConfig {
        segment_bytes: 1 << 20,
        ..LogConfig::clone(&log_options(false).config)
    };
    change(&mut config);
    log.reconfigure(config);
    log
}

/// Returns each segment's base offset and the size of its file with this suffix.
fn segment_file_sizes(disk: &FaultyMemDisk, suffix: &str) -> Vec<(i64, u64)> {
    let all = disk
        .list_entries(Path::new(PARTITION_DIR))
        .unwrap()
        .into_iter();
    let of_kind = all.filter_map(|entry| {
        let (base, kind) = crate::parse_file_name(&entry.name)?;
        (kind == suffix).then_some((base.0, entry.len))
    });
    of_kind.collect()
}

/// Kafka memory-maps `segment.index.bytes` bytes of each index of the active segment, and fails to start if an index
/// file is larger than that.
#[test]
fn segment_rolls_while_time_index_still_has_room_for_final_entry() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_config(&disk, |config| {
        config.segment_index_bytes = 1_200;
        config.index_interval_bytes = 1;
    });
    for i in 0..300 {
        append_at_time(&mut log, 0, &single_record_batch(1_000 + i, 10)).unwrap();
    }
    log.close().unwrap();
    assert_eq!(
        segment_file_sizes(&disk, "timeindex"),
        [(0, 1_188), (100, 1_188), (200, 1_188)]
    );
    assert_eq!(
        segment_file_sizes(&disk, "index"),
        [(0, 792), (100, 792), (200, 792)]
    );
}

#[test]
fn segment_without_timestamps_ages_from_first_append() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_config(&disk, |config| config.segment_ms = 1_000);
    for now in [5_000, 6_000, 6_001, 7_500] {
        append_at_time(&mut log, now, &single_record_batch(-1, 10)).unwrap();
    }
    assert_eq!(
        segment_file_sizes(&disk, "log")
            .iter()
            .map(|(base, _)| *base)
            .collect::<Vec<_>>(),
        [0, 2, 3]
    );
}

#[test]
fn jitter_rolls_segments_early_and_at_different_ages() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_config(&disk, |config| {
        (config.segment_ms, config.segment_jitter_ms) = (100, 50)
    });
    for now in 0..1_000 {
        append_at_time(&mut log, now, &single_record_batch(now, 10)).unwrap();
    }
    let segments = segment_file_sizes(&disk, "log");
    let ages: Vec<i64> = segments
        .windows(2)
        .map(|pair| pair[1].0 - pair[0].0)
        .collect();
    assert!(
        ages.iter().all(|age| (51..=101).contains(age)) && ages.iter().any(|age| *age != ages[0]),
        "{ages:?}"
    );
    let max_age = |partition| log.config().max_segment_age_ms(partition, Offset::ZERO);
    assert!(
        ["t-1", "t-2", "t-3"]
            .into_iter()
            .any(|other| max_age(other) != max_age("t-0"))
    );
}

#[test]
fn retention_uses_file_modification_time_if_records_have_no_timestamps() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_config(&disk, |config| config.retention_ms = 1_000);
    disk.set_time(Timestamp(5_000));
    append_at_time(&mut log, 5_000, &single_record_batch(-1, 10)).unwrap();
    log.roll().unwrap();
    disk.set_time(Timestamp(5_500));
    append_at_time(&mut log, 5_500, &single_record_batch(-1, 10)).unwrap();
    assert!(
        log.apply_retention(Timestamp(6_000), log.log_end())
            .unwrap()
            .is_none()
    );
    log.apply_retention(Timestamp(6_001), log.log_end())
        .unwrap()
        .unwrap();
    assert_eq!((log.log_start(), log.log_end()), (Offset(1), Offset(2)));
    // After the log is reopened, retention must get the segment's age from the file's modification time alone.
    log.close().unwrap();
    let (mut log, _) = super::reopen_log(&disk, true, Offset::ZERO).unwrap();
    log.reconfigure(LogConfig {
        retention_ms: 1_000,
        ..LogConfig::clone(&log_options(false).config)
    });
    assert!(
        log.apply_retention(Timestamp(6_500), log.log_end())
            .unwrap()
            .is_none()
    );
    log.apply_retention(Timestamp(6_501), log.log_end())
        .unwrap()
        .unwrap();
    assert_eq!((log.log_start(), log.segment_count()), (Offset(2), 1));
}

#[test]
fn segment_emptied_by_compaction_does_not_block_retention() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_config(&disk, |_| ());
    for i in 0..3 {
        append_at_time(&mut log, 0, &single_record_batch(1_000 + i, 10)).unwrap();
        log.roll().unwrap();
    }
    log.close().unwrap();

    // Kafka removes the segment list before it compacts the log.
    disk.remove_file(&Path::new(PARTITION_DIR).join(crate::SEGMENT_LIST_FILE))
        .unwrap();
    for suffix in ["log", "index", "timeindex"] {
        disk.overwrite(
            &crate::file_names::segment_file_path(Path::new(PARTITION_DIR), Offset(0), suffix),
            &[],
        );
    }
    let retain = |change: &dyn Fn(&mut LogConfig)| {
        let mut config = LogConfig {
            is_compacted: true,
            ..LogConfig::clone(&log_options(true).config)
        };
        change(&mut config);
        let disk = disk.clone();
        let (mut log, _) = Log::open(
            Arc::new(disk),
            LogOptions {
                config: config.into(),
                ..log_options(true)
            },
        )
        .unwrap();
        log.apply_retention(Timestamp(5_000), log.log_end())
            .unwrap();
        (log.log_start(), log.log_end(), log.segment_count())
    };
    assert_eq!(
        retain(&|config| config.retention_ms = 1_000_000),
        (Offset(0), Offset(3), 4),
        "no segment should have expired"
    );
    assert_eq!(
        retain(&|config| config.retention_ms = 10),
        (Offset(3), Offset(3), 1)
    );
}

#[test]
fn batch_without_timestamp_does_not_trigger_time_based_roll() {
    let disk = FaultyMemDisk::new(1);
    let mut log = log_with_config(&disk, |config| config.segment_ms = 1_000);
    append_at_time(&mut log, 9_000, &single_record_batch(1_000, 10)).unwrap();
    append_at_time(&mut log, 9_000, &single_record_batch(-1, 10)).unwrap();
    assert_eq!(log.segment_count(), 1);
    append_at_time(&mut log, 9_000, &single_record_batch(2_001, 10)).unwrap();
    assert_eq!(log.segment_count(), 2);
}

#[test]
fn duplicate_batch_returns_original_log_append_time() {
    let sent = |append_time: bool| {
        let disk = FaultyMemDisk::new(1);
        let mut log = log_with_config(&disk, |_| ());
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(0),
            base_sequence: 0,
            ..BatchOptions::default()
        });
        builder.append(&NewRecord {
            timestamp: Timestamp(1_000),
            value: Some(b"v"),
            ..NewRecord::default()
        });
        let bytes = builder.build();
        let policy = |now: i64| record::BatchValidationConfig {
            batch_bytes_max: 1 << 20,
            max_decompressed_record_bytes: 1 << 20,
            max_decompressed_batch_bytes: record::MAX_DECOMPRESSED_BATCH_BYTES,
            timestamp_type: if append_time {
                record::TimestampType::LogAppendTime
            } else {
                record::TimestampType::CreateTime
            },
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: i64::MAX,
            is_compacted_topic: false,
            compression: None,
            now: Timestamp(now),
        };
        [5_000, 6_000].map(|now| {
            let valid = record::validate(
                &bytes,
                &policy(now),
                &mut record::CompressionScratch::default(),
            )
            .unwrap();
            let appended = log.append(Timestamp(now), &valid, LeaderEpoch(0)).unwrap();
            (appended.is_duplicate, appended.log_append_time.0)
        })
    };
    assert_eq!(sent(true), [(false, 5_000), (true, 5_000)]);
    // With `CreateTime`, no log append time is returned for either the original batch or its duplicate.
    assert_eq!(sent(false), [(false, -1), (true, -1)]);
}

//! Tests `max.compaction.lag.ms` for logs that get no further append.

use super::{append_batch, new_log, reopen_log, sync_log};
use crate::{FaultyMemDisk, Log, LogConfig};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use types::{LeaderEpoch, Offset, Timestamp};

fn with_max_lag(mut log: Log, is_compacted: bool) -> Log {
    log.reconfigure(LogConfig {
        is_compacted,
        max_compaction_lag_ms: 100,
        min_cleanable_ratio_ppm: 1_000_000,
        ..LogConfig::default()
    });
    log
}

/// Does what a pass of the cleaner does at `now_ms`, and returns whether the log is due for compaction.
fn is_due(log: &mut Log, now_ms: i64) -> bool {
    let now = Timestamp(now_ms);
    log.roll_if_compaction_overdue(now).unwrap();

    log.cleanable_stats(now, log.log_end()).unwrap().is_some()
}

#[test]
fn active_segment_is_due_once_its_first_record_exceeds_the_lag_even_after_a_restart() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_batch(&mut log, 1, 10);
    sync_log(&disk, &mut log);
    let (log, _) = reopen_log(&disk.crash(), false, Offset::ZERO).unwrap();
    let mut log = with_max_lag(log, true);

    assert!(!is_due(&mut log, 1_100));
    assert!(is_due(&mut log, 1_101));

    is_due(&mut log, 9_000);
    assert_eq!(log.segment_count(), 2, "an empty segment should not roll");
}

#[test]
fn log_that_is_not_compacted_is_not_rolled() {
    let mut log = with_max_lag(new_log(&FaultyMemDisk::new(1)), false);
    append_batch(&mut log, 1, 10);

    log.roll_if_compaction_overdue(Timestamp(9_000)).unwrap();

    assert_eq!(log.segment_count(), 1);
}

#[test]
fn records_with_old_timestamps_cause_one_roll_per_lag() {
    let mut log = with_max_lag(new_log(&FaultyMemDisk::new(1)), true);

    // The clock is set back before the last pass.
    let segment_counts = [9_000, 9_001, 9_099, 9_100, 5_000].map(|now_ms| {
        append_batch(&mut log, 1, 10);
        log.roll_if_compaction_overdue(Timestamp(now_ms)).unwrap();
        log.segment_count()
    });

    assert_eq!(segment_counts, [2, 2, 2, 3, 4]);
}

#[test]
fn records_without_timestamps_are_as_old_as_their_file() {
    let disk = FaultyMemDisk::new(1);
    disk.set_time(Timestamp(5_000));
    let mut log = with_max_lag(new_log(&disk), true);

    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        timestamp: Timestamp::NONE,
        ..NewRecord::default()
    });
    let bytes = builder.build();
    let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
    log.append(Timestamp(5_000), &batch, LeaderEpoch(0))
        .unwrap();

    assert!(!is_due(&mut log, 5_100));
    assert!(is_due(&mut log, 5_101));
}

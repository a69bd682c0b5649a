//! Tests logs that end below their checkpointed log start offset, because that offset moved past records that never
//! reached the disk.

use super::{DIR, Log, LogOptions, append, batch, new_log, options, read_all, sync};
use crate::{Disk, FaultyMemDisk, LogError};
use record::ValidBatch;
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

/// The checkpointed log start offset.
const START: Offset = Offset(100);

fn open(disk: &FaultyMemDisk, recovery_point: Offset, clean: bool) -> Result<Log, LogError> {
    let options = LogOptions { log_start: START, recovery_point, ..options(clean) };
    Log::open(Arc::new(disk.clone()), options).map(|(log, _)| log)
}

/// Creates a multi-segment log that ends below the log start offset, and returns its recovery point.
fn log_ending_below_start(disk: &FaultyMemDisk, unsynced: i64) -> Offset {
    let mut log = new_log(disk);
    for _ in 0..25 {
        append(&mut log, 2, 60);
    }
    sync(disk, &mut log);
    assert!(log.segment_count() > 2);
    let point = log.recovery_point();
    for _ in 0..unsynced {
        append(&mut log, 1, 60);
    }
    point
}

fn add(log: &mut Log, first: i64) {
    let bytes = batch(first, 10, 20);
    log.append(Timestamp(5_000), &ValidBatch::internal(&bytes).unwrap(), LeaderEpoch(3)).unwrap();
}

#[test]
fn log_ending_below_its_start_offset_is_reset_to_that_offset() {
    for clean in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let point = log_ending_below_start(&disk, 0);
        let mut log = open(&disk, point, clean).unwrap();
        assert_eq!((log.log_start(), log.log_end(), log.segment_count()), (START, START, 1));
        add(&mut log, START.0);
        sync(&disk, &mut log);
        drop(log);
        // Reopen with the old recovery point and log start offset, as if neither checkpoint had been written since.
        let mut log = open(&disk.crash(), point, false).unwrap();
        assert_eq!((log.log_start(), log.log_end()), (START, Offset(110)));
        assert_eq!(read_all(&mut log, START), (100..110).collect::<Vec<_>>());
        assert_eq!(log.epochs().epoch_for_offset(START), Some(LeaderEpoch(3)));
        assert_eq!(log.epochs().epoch_for_offset(Offset(0)), None, "the epochs of removed records should be removed");
    }
}

#[test]
fn power_loss_while_resetting_log_to_start_offset_causes_no_corruption() {
    let mut power_losses = 0;
    for seed in 0..20 {
        for operation in 0.. {
            let disk = FaultyMemDisk::new(seed);
            let point = log_ending_below_start(&disk, seed as i64 % 3);
            disk.schedule_power_loss(operation);
            let mut log = open(&disk, point, false).unwrap();
            add(&mut log, START.0);
            let crashed = disk.take_crashed_disk();
            sync(&disk, &mut log);
            drop(log);
            let Some(crashed) = crashed else { break };
            power_losses += 1;
            let mut log =
                open(&crashed, point, false).unwrap_or_else(|error| panic!("seed {seed}, {operation}: {error}"));
            assert_eq!(log.log_start(), START, "seed {seed}, {operation}");
            assert!([START, Offset(110)].contains(&log.log_end()), "seed {seed}, {operation}: {}", log.log_end());
            let first = log.log_end().0;
            add(&mut log, first);
            sync(&crashed, &mut log);
            drop(log);
            let mut log = open(&crashed.crash(), point, false).unwrap();
            assert_eq!(read_all(&mut log, START), (100..first + 10).collect::<Vec<_>>());
        }
    }
    assert!(power_losses > 200, "{power_losses}");
}

#[test]
fn lost_synced_records_are_reported_even_below_start_offset() {
    let disk = FaultyMemDisk::new(1);
    let point = log_ending_below_start(&disk, 0);
    let names = disk.list(Path::new(DIR)).unwrap();
    let last = names.iter().rev().find(|entry| entry.name.ends_with(".log")).unwrap();
    disk.remove_file(&Path::new(DIR).join(&last.name)).unwrap();
    assert!(matches!(open(&disk, point, false), Err(LogError::Corrupt { .. })));
}

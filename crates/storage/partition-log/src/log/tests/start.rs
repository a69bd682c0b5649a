//! Tests logs that end below their checkpointed log start offset, because that offset moved past records that never
//! reached the disk.

use super::{
    Log, LogOptions, PARTITION_DIR, append_batch, build_batch, log_options, new_log,
    read_values_from, sync_log,
};
use crate::{Disk, FaultyMemDisk, LogError};
use record::ValidBatch;
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

/// The checkpointed log start offset.
const LOG_START_OFFSET: Offset = Offset(100);

fn open_log(disk: &FaultyMemDisk, recovery_point: Offset, clean: bool) -> Result<Log, LogError> {
    let options = LogOptions {
        log_start: LOG_START_OFFSET,
        recovery_point,
        ..log_options(clean)
    };
    Log::open(Arc::new(disk.clone()), options).map(|(log, _)| log)
}

/// Creates a multi-segment log that ends below the log start offset, and returns its recovery point.
fn create_log_ending_below_start(disk: &FaultyMemDisk, unsynced: i64) -> Offset {
    let mut log = new_log(disk);
    for _ in 0..25 {
        append_batch(&mut log, 2, 60);
    }
    sync_log(disk, &mut log);
    assert!(log.segment_count() > 2);
    let point = log.recovery_point();
    for _ in 0..unsynced {
        append_batch(&mut log, 1, 60);
    }
    point
}

fn append_ten_records(log: &mut Log, first: i64) {
    let bytes = build_batch(first, 10, 20);
    log.append(
        Timestamp(5_000),
        &ValidBatch::from_internal_batch(&bytes).unwrap(),
        LeaderEpoch(3),
    )
    .unwrap();
}

#[test]
fn log_ending_below_its_start_offset_is_reset_to_that_offset() {
    for clean in [false, true] {
        let disk = FaultyMemDisk::new(1);
        let point = create_log_ending_below_start(&disk, 0);
        let mut log = open_log(&disk, point, clean).unwrap();
        assert_eq!(
            (log.log_start(), log.log_end(), log.segment_count()),
            (LOG_START_OFFSET, LOG_START_OFFSET, 1)
        );
        append_ten_records(&mut log, LOG_START_OFFSET.0);
        sync_log(&disk, &mut log);
        drop(log);
        // Reopen with the old recovery point and log start offset, as if neither checkpoint had been written since.
        let mut log = open_log(&disk.crash(), point, false).unwrap();
        assert_eq!(
            (log.log_start(), log.log_end()),
            (LOG_START_OFFSET, Offset(110))
        );
        assert_eq!(
            read_values_from(&mut log, LOG_START_OFFSET),
            (100..110).collect::<Vec<_>>()
        );
        assert_eq!(
            log.epochs().epoch_for_offset(LOG_START_OFFSET),
            Some(LeaderEpoch(3))
        );
        assert_eq!(
            log.epochs().epoch_for_offset(Offset(0)),
            None,
            "the epochs of removed records should be removed"
        );
    }
}

#[test]
fn power_loss_while_resetting_log_to_start_offset_causes_no_corruption() {
    let mut power_losses = 0;
    for seed in 0..20 {
        for operation in 0.. {
            let disk = FaultyMemDisk::new(seed);
            let point = create_log_ending_below_start(&disk, seed as i64 % 3);
            disk.schedule_power_loss(operation);
            let mut log = open_log(&disk, point, false).unwrap();
            append_ten_records(&mut log, LOG_START_OFFSET.0);
            let crashed = disk.take_crashed_disk();
            sync_log(&disk, &mut log);
            drop(log);
            let Some(crashed) = crashed else { break };
            power_losses += 1;
            let mut log = open_log(&crashed, point, false)
                .unwrap_or_else(|error| panic!("seed {seed}, {operation}: {error}"));
            assert_eq!(
                log.log_start(),
                LOG_START_OFFSET,
                "seed {seed}, {operation}"
            );
            assert!(
                [LOG_START_OFFSET, Offset(110)].contains(&log.log_end()),
                "seed {seed}, {operation}: {}",
                log.log_end()
            );
            let first = log.log_end().0;
            append_ten_records(&mut log, first);
            sync_log(&crashed, &mut log);
            drop(log);
            let mut log = open_log(&crashed.crash(), point, false).unwrap();
            assert_eq!(
                read_values_from(&mut log, LOG_START_OFFSET),
                (100..first + 10).collect::<Vec<_>>()
            );
        }
    }
    assert!(power_losses > 200, "{power_losses}");
}

#[test]
fn loss_of_synced_segment_is_reported_even_if_it_is_below_log_start_offset() {
    let disk = FaultyMemDisk::new(1);
    let point = create_log_ending_below_start(&disk, 0);
    let names = disk.list_entries(Path::new(PARTITION_DIR)).unwrap();
    let last = names
        .iter()
        .rev()
        .find(|entry| entry.name.ends_with(".log"))
        .unwrap();
    disk.remove_file(&Path::new(PARTITION_DIR).join(&last.name))
        .unwrap();
    assert!(matches!(
        open_log(&disk, point, false),
        Err(LogError::Corrupt { .. })
    ));
}

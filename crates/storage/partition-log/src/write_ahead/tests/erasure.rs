//! Tests that freed blocks leave the file, and that live ones do not.

use super::{
    append_to_each_log, commit_logs, create_logs_with_wal, read_wal_file, survives_power_loss,
};
use crate::mem_disk::DiskFault;
use crate::write_ahead::erasure::RETIREMENT_INTERVALS_PER_ERASURE;
use crate::write_ahead::{FIRST_WAL_REGION_POSITION, WriteAheadLog};
use crate::{FaultyMemDisk, Log, SyncMethod, replay};
use std::path::Path;

fn commit_blocks(disk: &FaultyMemDisk, wal: &WriteAheadLog, logs: &mut [Log], count: usize) {
    for _ in 0..count {
        append_to_each_log(logs, 10);
        assert_eq!(commit_logs(disk, wal, logs).unwrap(), SyncMethod::WalSynced);
    }
}

fn pass_erasure_intervals(wal: &WriteAheadLog, count: usize) {
    for _ in 0..count * RETIREMENT_INTERVALS_PER_ERASURE {
        // The tests decide when to retire a region.
        let _is_old = wal.on_retirement_interval();
    }
}

fn erase_due_blocks(wal: &WriteAheadLog) {
    while wal.is_erasing() {
        wal.advance_erasure().unwrap();
    }
}

/// Returns the number of pages in both regions that would hold more than zeros after a power loss.
fn used_pages(disk: &FaultyMemDisk) -> usize {
    read_wal_file(&disk.crash())[FIRST_WAL_REGION_POSITION as usize..]
        .chunks(4_096)
        .filter(|page| page.iter().any(|byte| *byte != 0))
        .count()
}

#[test]
fn idle_file_loses_the_blocks_of_both_regions() {
    let disk = FaultyMemDisk::new(1);
    let (wal, mut logs) = create_logs_with_wal(&disk, 3);
    for count in [5, 3] {
        commit_blocks(&disk, &wal, &mut logs, count);
        wal.sync_and_retire_region().unwrap();
    }
    assert_eq!(used_pages(&disk), 8);

    pass_erasure_intervals(&wal, 2);
    erase_due_blocks(&wal);

    assert_eq!(used_pages(&disk), 0);
    assert!(survives_power_loss(&disk, &wal, &mut logs));
}

#[test]
fn blocks_of_an_unfinished_retirement_are_not_erased() {
    let disk = FaultyMemDisk::new(1);
    let (wal, mut logs) = create_logs_with_wal(&disk, 3);
    commit_blocks(&disk, &wal, &mut logs, 2);
    assert!(wal.on_retirement_interval());
    wal.advance_retirement(types::MonotonicTime::default())
        .unwrap();
    assert!(wal.is_retiring());

    pass_erasure_intervals(&wal, 3);
    erase_due_blocks(&wal);

    let replayed = replay(&disk.crash(), Path::new("/d")).unwrap();
    assert_eq!(replayed.block_count, 2);
}

#[test]
fn power_loss_while_the_rest_of_the_active_region_is_erased_keeps_its_live_blocks() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let (wal, mut logs) = create_logs_with_wal(&disk, 3);
        for count in [6, 1] {
            commit_blocks(&disk, &wal, &mut logs, count);
            wal.sync_and_retire_region().unwrap();
        }
        pass_erasure_intervals(&wal, 2);

        // These blocks overwrite some that are already due.
        commit_blocks(&disk, &wal, &mut logs, 2);
        disk.schedule_power_loss(1 + seed % 3);
        erase_due_blocks(&wal);

        let interrupted = disk.take_crashed_disk().unwrap();
        let replayed = replay(&interrupted, Path::new("/d")).unwrap();
        assert_eq!(replayed.block_count, 2, "seed {seed}");
        assert_eq!(used_pages(&disk), 2, "seed {seed}");
    }
}

#[test]
fn steady_load_needs_no_erasure() {
    let disk = FaultyMemDisk::new(1);
    let (wal, mut logs) = create_logs_with_wal(&disk, 3);

    for _ in 0..3 * RETIREMENT_INTERVALS_PER_ERASURE {
        commit_blocks(&disk, &wal, &mut logs, 2);
        assert!(wal.on_retirement_interval());
        wal.sync_and_retire_region().unwrap();

        assert!(!wal.is_erasing());
    }
}

#[test]
fn failed_erasure_fails_the_log_directory() {
    for fault in [DiskFault::Write, DiskFault::Sync] {
        let disk = FaultyMemDisk::new(1);
        let (wal, mut logs) = create_logs_with_wal(&disk, 3);
        commit_blocks(&disk, &wal, &mut logs, 1);
        wal.sync_and_retire_region().unwrap();
        pass_erasure_intervals(&wal, 2);

        disk.inject_fault(fault, 0);

        assert!(wal.advance_erasure().is_err());
        assert!(wal.check_not_failed().is_err());
    }
}

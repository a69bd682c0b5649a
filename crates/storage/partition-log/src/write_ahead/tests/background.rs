//! Tests that commits, retirement and flush tracking do work only for the logs that have changed, and never sync the
//! whole file system.

use super::{append_to_each_log, commit_logs, create_logs_with_wal, log_options, pending_syncs};
use crate::write_ahead::WriteAheadLog;
use crate::{Disk, FaultyMemDisk, Log, LogSet, OpenMode, SyncMethod, replay, try_group_commit};
use std::path::Path;
use std::sync::Arc;
use types::{MonotonicTime, Offset, Uuid};

fn try_commit(disk: &FaultyMemDisk, write_ahead: &WriteAheadLog, logs: &mut [Log]) -> SyncMethod {
    try_group_commit(disk, Path::new("/d"), write_ahead, &pending_syncs(logs)).unwrap()
}

fn indexes(logs: &LogSet) -> Vec<i32> {
    logs.to_vec()
        .iter()
        .map(|key| key.partition_index().unwrap())
        .collect()
}

#[test]
fn commits_and_retirement_leave_the_data_of_other_programs_unsynced() {
    let (disk, neighbor) = (FaultyMemDisk::new(1), Path::new("/neighbor"));
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 20);
    disk.open(neighbor, OpenMode::Write)
        .unwrap()
        .write_all_at(&[b"unsynced"], 0)
        .unwrap();
    // The second commit is too large for the write-ahead file, and rolls every log.
    for (size, method) in [(10, SyncMethod::WalSynced), (1_900, SyncMethod::Files)] {
        append_to_each_log(&mut logs, size);
        assert_eq!(commit_logs(&disk, &write_ahead, &mut logs).unwrap(), method);
    }
    assert!(write_ahead.sync_and_retire_region().unwrap());
    assert!((0..20).any(|_| {
        disk.crash()
            .read(neighbor)
            .unwrap()
            .is_none_or(|bytes| bytes != b"unsynced")
    }));
}

#[test]
fn group_commit_leaves_many_separate_syncs_to_its_caller() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 20);
    append_to_each_log(&mut logs, 10);
    assert_eq!(
        try_commit(&disk, &write_ahead, &mut logs),
        SyncMethod::WalSynced
    );
    logs[0].roll().unwrap();
    append_to_each_log(&mut logs, 10);
    assert_eq!(
        try_commit(&disk, &write_ahead, &mut logs),
        SyncMethod::WalSyncedExceptDirs
    );
    append_to_each_log(&mut logs, 1_900);
    let before = disk.operation_count();
    assert_eq!(
        try_commit(&disk, &write_ahead, &mut logs),
        SyncMethod::Declined
    );
    assert_eq!(disk.operation_count(), before);
}

#[test]
fn two_segments_share_one_sync_at_a_moderate_rate_of_commits() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 2);
    (1..=20).for_each(|commit| {
        write_ahead.on_commit_start(MonotonicTime::default().plus_millis(commit * 20))
    });
    append_to_each_log(&mut logs, 10);
    assert_eq!(
        try_commit(&disk, &write_ahead, &mut logs),
        SyncMethod::WalSynced
    );
    append_to_each_log(&mut logs[..1], 10);
    assert_eq!(
        try_commit(&disk, &write_ahead, &mut logs),
        SyncMethod::Files
    );
}

#[test]
fn direct_commit_does_not_wait_for_the_write_ahead_file() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 1);
    (0..20).for_each(|_| write_ahead.on_commit_start(MonotonicTime::default()));
    append_to_each_log(&mut logs, 10);
    let mut tickets = pending_syncs(&mut logs);
    tickets[0].bypasses_wal = true;
    let method = write_ahead.run_commit(|| {
        let _writing_a_block = write_ahead.lock();
        try_group_commit(&disk, Path::new("/d"), &write_ahead, &tickets)
    });
    assert_eq!(method.unwrap(), SyncMethod::Files);
}

#[test]
fn region_with_many_segments_is_retired_less_often() {
    for (segments, expected) in [(50, [true; 3]), (101, [false, false, true])] {
        let disk = FaultyMemDisk::new(1);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, segments);
        assert!(!write_ahead.on_retirement_interval());
        append_to_each_log(&mut logs, 10);
        assert_eq!(
            try_commit(&disk, &write_ahead, &mut logs),
            SyncMethod::WalSynced
        );
        assert_eq!(
            [(); 3].map(|()| write_ahead.on_retirement_interval()),
            expected
        );
    }
}

/// Without a directory sync, a power loss could restore the deleted segment without its records. Recovery would then
/// drop the next segment.
#[test]
fn retirement_makes_the_deletion_of_an_unsynced_segment_durable() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, 3);
        for _ in 0..2 {
            logs[0].roll().unwrap();
            append_to_each_log(&mut logs, 10);
            assert_eq!(
                commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
                SyncMethod::WalSynced
            );
        }
        let first = Path::new("/d/t-0/00000000000000000000.log");
        disk.rename(first, &first.with_extension("log.deleted"))
            .unwrap();
        write_ahead.sync_and_retire_region().unwrap();
        let left = disk.crash();
        replay(&left, Path::new("/d")).unwrap();
        assert_eq!(left.read(first).unwrap(), None, "seed {seed}");
    }
}

#[test]
fn truncations_that_fill_the_region_retire_it() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 20);
    append_to_each_log(&mut logs, 10);
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    // Each truncation takes two blocks, and the region has room for 32.
    logs[1..]
        .iter_mut()
        .for_each(|log| log.truncate_to(Offset::ZERO).unwrap());
    assert!(write_ahead.is_empty());
    let (log, _) = Log::open(
        Arc::new(disk.crash()),
        log_options("/d/t-0".into(), Offset::ZERO, false),
    )
    .unwrap();
    assert_eq!(log.log_end(), Offset(1));
}

#[test]
fn only_changed_logs_are_listed_for_flushes_and_checkpoints() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 4);
    let changes = write_ahead.changes();
    let listed = || (indexes(&changes.unflushed), indexes(&changes.advanced));
    assert!(changes.take_high_watermarks_invalid() && !changes.take_high_watermarks_invalid());
    assert_eq!(listed(), (vec![], vec![]));
    append_to_each_log(&mut logs[1..], 10);
    logs[2..]
        .iter_mut()
        .for_each(|log| log.on_high_watermark(Offset(1)));
    assert_eq!(listed(), (vec![1, 2, 3], vec![2, 3]));
    logs[1].flush().unwrap();
    logs[2].on_high_watermark_checkpoint();
    logs[3].release_for_deletion();
    logs[3].on_high_watermark(Offset(1));
    assert_eq!(listed(), (vec![2], vec![]));
    assert!(!changes.take_high_watermarks_invalid());
    logs[1].truncate_to(Offset::ZERO).unwrap();
    assert!(changes.take_high_watermarks_invalid());
    assert_eq!(indexes(&changes.unflushed), [1, 2]);
}

#[test]
fn recovered_log_with_records_above_its_recovery_point_is_listed_for_a_flush() {
    let disk = FaultyMemDisk::new(1);
    let (_, mut logs) = create_logs_with_wal(&disk, 1);
    append_to_each_log(&mut logs, 10);
    let (write_ahead, _) = create_logs_with_wal(&FaultyMemDisk::new(2), 0);
    let (mut log, _) = Log::open(
        Arc::new(disk),
        log_options("/d/t-0".into(), Offset::ZERO, false),
    )
    .unwrap();
    log.attach_wal(Arc::clone(&write_ahead), Uuid(1));
    assert_eq!(indexes(&write_ahead.changes().unflushed), [0]);
}

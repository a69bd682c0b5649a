//! Tests of deferred flushes, and of the synced offset that takes the place of the recovery point meanwhile.

use super::super::synced_offset::MAX_DEFERRED_FLUSHES;
use super::{PARTITION_DIR, append_batch, assert_values_match_offsets, build_batch, log_options};
use super::{new_log, sync_log};
use crate::{
    BulkSync, CommitProgress, Disk, FaultyMemDisk, FlushScope, Log, LogConfig, LogError,
    LogOptions, flush_files,
};
use record::ValidBatch;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

fn segment_path() -> PathBuf {
    Path::new(PARTITION_DIR).join("00000000000000000000.log")
}

/// Returns a log with four records, of which the first two are flushed.
fn slightly_grown_log(disk: &FaultyMemDisk) -> Log {
    let mut log = new_log(disk);
    append_batch(&mut log, 2, 10);
    sync_log(disk, &mut log);

    append_batch(&mut log, 1, 10);
    append_batch(&mut log, 1, 10);
    log
}

/// Starts a periodic flush of a log whose records are all committed, and returns its scope if it has work to do.
fn periodic_flush_scope(log: &mut Log) -> Option<FlushScope> {
    let commits = CommitProgress::DurableUpTo(log.log_end());
    let ticket = log.start_periodic_flush(commits).unwrap();

    ticket.map(|ticket| ticket.scope)
}

fn recover(disk: &FaultyMemDisk, synced_offset: Offset) -> Result<Log, LogError> {
    let options = LogOptions {
        recovery_point: Offset(2),
        synced_offset,
        ..log_options(false)
    };

    Log::open(Arc::new(disk.clone()), options).map(|(log, _)| log)
}

#[test]
fn committed_records_advance_the_synced_offset_without_io() {
    let disk = FaultyMemDisk::new(1);
    let mut log = slightly_grown_log(&disk);
    let operations_before = disk.operation_count();

    let ticket = log.start_periodic_flush(CommitProgress::DurableUpTo(Offset(3)));

    assert!(ticket.unwrap().is_none());
    assert_eq!(disk.operation_count(), operations_before);
    assert_eq!(log.recovery_point(), Offset(2));
    assert_eq!(log.synced_offset(), Offset(3));
}

#[test]
fn log_without_commits_syncs_only_its_segment() {
    let disk = FaultyMemDisk::new(1);
    let mut log = slightly_grown_log(&disk);

    let ticket = log.start_periodic_flush(CommitProgress::NoCommits);
    let ticket = ticket.unwrap().unwrap();
    assert_eq!(ticket.files, [segment_path()]);
    assert_eq!(log.synced_offset(), Offset(2));

    flush_files(&disk, BulkSync::Sequential, std::slice::from_ref(&ticket)).unwrap();
    log.on_flushed(&ticket).unwrap();
    assert_eq!(log.recovery_point(), Offset(2));
    assert_eq!(log.synced_offset(), Offset(4));

    for _ in 0..20 {
        let mut recovered = recover(&disk.crash(), Offset(4)).unwrap();
        assert_eq!(recovered.log_end(), Offset(4));
        assert_values_match_offsets(&mut recovered);
    }

    let next_ticket = log.start_periodic_flush(CommitProgress::NoCommits);
    assert!(next_ticket.unwrap().is_none());
}

#[test]
fn log_without_commits_defers_again_once_its_new_segment_is_flushed() {
    let mut log = slightly_grown_log(&FaultyMemDisk::new(1));
    while log.segment_count() == 1 {
        append_batch(&mut log, 1, 500);
    }
    log.flush().unwrap();
    append_batch(&mut log, 1, 10);

    let ticket = log.start_periodic_flush(CommitProgress::NoCommits);

    assert_eq!(ticket.unwrap().unwrap().scope, FlushScope::Records);
}

#[test]
fn damage_below_the_synced_offset_is_reported_instead_of_truncated() {
    let damages: [fn(&mut Vec<u8>); 2] = [
        |bytes| *bytes.last_mut().unwrap() ^= 1,
        |bytes| bytes.truncate(bytes.len() - build_batch(3, 1, 10).len()),
    ];

    for damage in damages {
        let disk = FaultyMemDisk::new(1);
        drop(slightly_grown_log(&disk));
        let mut bytes = disk.read(&segment_path()).unwrap().unwrap();
        damage(&mut bytes);
        disk.overwrite(&segment_path(), &bytes);

        let result = recover(&disk, Offset(4));
        assert!(matches!(result, Err(LogError::Corrupt { .. })));
        assert_eq!(disk.read(&segment_path()).unwrap().unwrap(), bytes);

        // The negative control: without the synced offset, the record is lost silently.
        assert_eq!(recover(&disk, Offset::ZERO).unwrap().log_end(), Offset(3));
    }
}

#[test]
fn corrupt_leader_epoch_below_the_synced_offset_is_not_adopted() {
    const LAST_EPOCH_BYTE: usize = 15;

    let disk = FaultyMemDisk::new(1);
    drop(slightly_grown_log(&disk));
    let mut bytes = disk.read(&segment_path()).unwrap().unwrap();
    let last_batch_position = bytes.len() - build_batch(3, 1, 10).len();
    bytes[last_batch_position + LAST_EPOCH_BYTE] = 7;
    disk.overwrite(&segment_path(), &bytes);

    let log = recover(&disk, Offset(4)).unwrap();
    assert_eq!(log.last_epoch(), LeaderEpoch(0));

    // The negative control: without the synced offset, the batch is the only source.
    let log = recover(&disk, Offset::ZERO).unwrap();
    assert_eq!(log.last_epoch(), LeaderEpoch(7));
}

#[test]
fn truncation_lowers_the_synced_offset_and_voids_a_sync_in_progress() {
    let disk = FaultyMemDisk::new(1);
    let mut log = slightly_grown_log(&disk);
    assert_eq!(periodic_flush_scope(&mut log), None);
    append_batch(&mut log, 1, 10);
    let ticket = log.start_periodic_flush(CommitProgress::NoCommits);
    assert!(!log.is_prepared_for_truncation(Offset(3)));

    log.prepare_truncation(Offset(3));
    log.on_flushed(&ticket.unwrap().unwrap()).unwrap();

    assert_eq!(log.synced_offset(), Offset::ZERO);
    assert!(log.is_prepared_for_truncation(Offset(3)));
}

#[test]
fn flush_is_deferred_only_for_a_few_appends_to_the_same_segment() {
    let changes: [fn(&mut Log); 5] = [
        |log| log.prepare_truncation(Offset(3)),
        |log| {
            while log.segment_count() == 1 {
                append_batch(log, 1, 500);
            }
        },
        |log| {
            let bytes = build_batch(4, 1, 10);
            let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
            log.append(Timestamp(5_000), &batch, LeaderEpoch(1))
                .unwrap();
        },
        |log| {
            log.reconfigure(LogConfig::default());
            for _ in 0..100 {
                append_batch(log, 1, 50_000);
            }
        },
        |log| {
            for _ in 0..MAX_DEFERRED_FLUSHES {
                assert_eq!(periodic_flush_scope(log), None);
            }
        },
    ];

    for (index, change) in changes.into_iter().enumerate() {
        let mut log = slightly_grown_log(&FaultyMemDisk::new(1));

        change(&mut log);

        let scope = periodic_flush_scope(&mut log);
        assert_eq!(scope, Some(FlushScope::WholeLog), "change {index}");
    }
}

/// Regression test: after a switch to `fsync`, a replay could write old records into a compacted segment.
#[test]
fn first_commit_of_a_log_skips_its_flushed_segments() {
    let disk = crate::FaultyMemDisk::new(1);
    let mut log = super::new_log(&disk);
    super::append_batch(&mut log, 2, 10);
    log.roll().unwrap();
    log.flush().unwrap();
    super::append_batch(&mut log, 2, 10);

    let writes = log.prepare_sync().unwrap().unwrap().writes;

    assert!(writes.iter().map(|write| write.base).eq([Offset(2)]));
}

mod background;
mod corruption;
mod erasure;
mod foreign_writes;
mod marker;
mod model;
mod replay_cost;
mod retirement;
mod tail;
mod tail_writes;

use super::{FIRST_WAL_REGION_POSITION, WRITE_AHEAD_FILE, WriteAheadLog};
use crate::mem_disk::DiskFault;
use crate::{
    Disk, FaultyMemDisk, Log, LogConfig, LogError, LogOptions, PendingLogSync, SyncMethod,
    commit_pending_syncs, replay,
};
use record::{BatchBuilder, BatchOptions, Batches, NewRecord, ValidBatch};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, SeededRng, Timestamp, Uuid};

const TEST_WAL_REGION_BYTES: u64 = 128 << 10;

fn log_options(dir: PathBuf, recovery_point: Offset, had_clean_shutdown: bool) -> LogOptions {
    let config = LogConfig {
        segment_bytes: 2_000,
        index_interval_bytes: 200,
        retention_ms: -1,
        retention_bytes: 5_000,
        ..LogConfig::default()
    };
    LogOptions {
        partition_dir: dir.into(),
        config: config.into(),
        recovery_point,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown,
    }
}

/// Returns a batch of records with ascending values, starting at `first`.
fn build_batch(first: i64, count: i64, size: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for i in first..first + count {
        let value = format!("{i:0>size$}");
        builder.append(&NewRecord {
            timestamp: Timestamp(1_000),
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        });
    }
    builder.build()
}

/// Returns all record values from the log start offset.
fn read_values(log: &mut Log) -> Vec<i64> {
    let (mut at, mut found) = (log.log_start(), Vec::new());
    while at < log.log_end() {
        let slice = log.read(at, log.log_end(), 1 << 20, true).unwrap();
        let bytes = log.read_slice(&slice).unwrap();
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            let mut scratch = Vec::new();
            for record in batch.records(&mut scratch, 1 << 20).unwrap() {
                let record = record.unwrap();
                if record.offset >= at {
                    found.push(
                        std::str::from_utf8(record.value.unwrap())
                            .unwrap()
                            .parse()
                            .unwrap(),
                    );
                }
            }
            at = batch.header.next_offset();
        }
    }
    found
}

/// Creates `count` logs with durable directories and a shared write-ahead file.
fn create_logs_with_wal(disk: &FaultyMemDisk, count: usize) -> (Arc<WriteAheadLog>, Vec<Log>) {
    let write_ahead = Arc::new(WriteAheadLog::with_region_bytes(
        Arc::new(disk.clone()),
        Path::new("/d"),
        &mut SeededRng::new(7),
        TEST_WAL_REGION_BYTES,
    ));

    let logs = create_logs(disk, &write_ahead, count);
    (write_ahead, logs)
}

/// Creates `count` logs with durable directories, and attaches them to `write_ahead`.
fn create_logs(disk: &FaultyMemDisk, write_ahead: &Arc<WriteAheadLog>, count: usize) -> Vec<Log> {
    let root = Path::new("/d");
    disk.create_dir(root).unwrap();

    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let open = |at: usize| {
        let mut log = Log::create(
            Arc::clone(&shared),
            log_options(root.join(format!("t-{at}")), Offset::ZERO, false),
        )
        .unwrap();
        log.write_topic_id(Uuid(at as u128 + 1)).unwrap();
        log.attach_wal(Arc::clone(write_ahead), Uuid(at as u128 + 1));
        log
    };
    let mut logs: Vec<Log> = (0..count).map(open).collect();
    pending_syncs(&mut logs);
    disk.sync_filesystem(root).unwrap();
    logs
}

fn append_to_each_log(logs: &mut [Log], size: usize) {
    for log in logs {
        let bytes = build_batch(log.log_end().0, 1, size);
        log.append(
            Timestamp(1_000),
            &ValidBatch::from_internal_batch(&bytes).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
    }
}

fn pending_syncs(logs: &mut [Log]) -> Vec<PendingLogSync> {
    logs.iter_mut()
        .filter_map(|log| log.prepare_sync().unwrap())
        .collect()
}

fn commit_logs(
    disk: &FaultyMemDisk,
    write_ahead: &WriteAheadLog,
    logs: &mut [Log],
) -> Result<SyncMethod, crate::DiskError> {
    commit_pending_syncs(
        disk,
        Path::new("/d"),
        Some(write_ahead),
        &pending_syncs(logs),
    )
}

fn read_wal_file(disk: &FaultyMemDisk) -> Vec<u8> {
    disk.read(&Path::new("/d").join(WRITE_AHEAD_FILE))
        .unwrap()
        .unwrap()
}

#[test]
fn commits_that_find_the_region_full_are_counted() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    let mut fallbacks = 0;
    // Each block takes at least 4 KiB, so 40 of them do not fit in a region.
    for _ in 0..40 {
        append_to_each_log(&mut logs, 10);
        fallbacks += u64::from(
            commit_logs(&disk, &write_ahead, &mut logs).unwrap() != SyncMethod::WalSynced,
        );
    }
    assert!(fallbacks > 0);
    assert_eq!(
        (write_ahead.take_overflows(), write_ahead.take_overflows()),
        (fallbacks, 0)
    );
}

#[test]
fn commit_of_many_dirty_segments_needs_only_one_sync() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 20);
    append_to_each_log(&mut logs, 10);
    assert_eq!(
        commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
        SyncMethod::WalSynced
    );
    append_to_each_log(&mut logs, 10);
    let before = disk.operation_count();
    assert_eq!(
        commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
        SyncMethod::WalSynced
    );
    assert_eq!(disk.operation_count() - before, 2, "one write and one sync");
    assert_eq!(
        commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
        SyncMethod::NothingToSync
    );
    append_to_each_log(&mut logs[..2], 10);
    assert_eq!(
        commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
        SyncMethod::Files
    );
    append_to_each_log(&mut logs, 1_500);
    append_to_each_log(&mut logs[..1], 60_000);
    assert_eq!(
        commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
        SyncMethod::Files,
        "a large commit should not be written twice"
    );
}

#[test]
fn small_commit_of_one_segment_uses_write_ahead_file_only_if_log_dir_is_busy() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 1);
    let mut now = types::MonotonicTime::default();
    let mut round_after = |millis, size| {
        now = now.plus_millis(millis);
        write_ahead.on_commit_start(now);
        append_to_each_log(&mut logs, size);
        commit_logs(&disk, &write_ahead, &mut logs).unwrap()
    };
    assert!((0..40).all(|_| round_after(10, 10) == SyncMethod::Files));
    let close: Vec<SyncMethod> = (0..20).map(|_| round_after(1, 10)).collect();
    assert_eq!(
        (close[0], close[19]),
        (SyncMethod::Files, SyncMethod::WalSynced)
    );
    assert_eq!(
        round_after(1, 65_000),
        SyncMethod::Files,
        "a large commit should not be written twice"
    );
    assert_eq!(round_after(10, 10), SyncMethod::Files);
}

#[test]
fn write_ahead_file_reuses_space_and_stays_within_size_limit() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    let (mut passed_by, mut retired) = (0, 0);
    for _ in 0..300 {
        append_to_each_log(&mut logs, 200);
        passed_by += usize::from(
            commit_logs(&disk, &write_ahead, &mut logs).unwrap() != SyncMethod::WalSynced,
        );
        if write_ahead.is_retirement_urgent() {
            retired += usize::from(write_ahead.sync_and_retire_region().unwrap());
        }
    }
    assert_eq!(
        passed_by, 0,
        "every commit should fit in the write-ahead file"
    );
    assert!(retired > 5);
    assert!(
        read_wal_file(&disk).len() as u64 <= FIRST_WAL_REGION_POSITION + 2 * TEST_WAL_REGION_BYTES
    );
    for _ in 0..100 {
        append_to_each_log(&mut logs, 200);
        passed_by += usize::from(
            commit_logs(&disk, &write_ahead, &mut logs).unwrap() != SyncMethod::WalSynced,
        );
    }
    assert!(
        passed_by > 0,
        "a full write-ahead file that is never retired should be bypassed"
    );
    assert!(write_ahead.sync_and_retire_region().unwrap() && write_ahead.is_empty());
    write_ahead.remove().unwrap();
    assert!(
        disk.read(&Path::new("/d").join(WRITE_AHEAD_FILE))
            .unwrap()
            .is_none()
    );
}

#[test]
fn failed_write_ahead_sync_is_not_retried() {
    for fault in [DiskFault::Sync, DiskFault::Write, DiskFault::ShortWrite] {
        let disk = FaultyMemDisk::new(1);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
        append_to_each_log(&mut logs, 10);
        commit_logs(&disk, &write_ahead, &mut logs).unwrap();
        append_to_each_log(&mut logs, 10);
        let tickets = pending_syncs(&mut logs);
        let commit = || commit_pending_syncs(&disk, Path::new("/d"), Some(&write_ahead), &tickets);

        disk.inject_fault(fault, 0);
        let error = commit().unwrap_err();
        assert!(error.path.ends_with(WRITE_AHEAD_FILE), "{error}");

        let before = disk.operation_count();
        assert!(commit().is_err());
        assert!(write_ahead.sync_and_retire_region().is_err() && write_ahead.remove().is_err());
        assert_eq!(
            disk.operation_count(),
            before,
            "a failed sync must not be retried, because it would falsely succeed"
        );
    }
}

#[test]
fn commit_fails_with_storage_full_when_disk_is_full() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    append_to_each_log(&mut logs, 10);
    disk.limit_free_space(Some(1_000));
    let error = commit_logs(&disk, &write_ahead, &mut logs).unwrap_err();
    assert_eq!(error.source.kind(), std::io::ErrorKind::StorageFull);
}

#[test]
fn corrupt_block_is_reported_unless_it_is_the_last() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    for _ in 0..3 {
        append_to_each_log(&mut logs, 10);
        commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    }
    drop(logs);
    let path = Path::new("/d").join(WRITE_AHEAD_FILE);
    let intact = read_wal_file(&disk);
    for block in 0..3 {
        for at in [0, 9, 20, 25, 29, 40, 300] {
            let mut bad = intact.clone();
            bad[(FIRST_WAL_REGION_POSITION + block * 4_096) as usize + at] ^= 4;
            drop(disk.open(&path, crate::OpenMode::Write).unwrap());
            disk.overwrite(&path, &bad);
            match replay(&disk, Path::new("/d")) {
                Err(LogError::Corrupt { .. }) => assert!(block < 2, "block {block} byte {at}"),
                Ok(replayed) => assert_eq!((block, replayed.block_count), (2, 2), "byte {at}"),
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// Simulates a partial write of a block over an older block with the same layout, replays the write-ahead file, and
/// returns the first record value of a log.
fn first_value_after_a_torn_block(verify: bool) -> i64 {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
    let path = Path::new("/d").join(WRITE_AHEAD_FILE);
    // Fill and free the write-ahead file's first generation of blocks, so that the test uses later generations. The
    // very first block lacks the `PrevBlockCount` record, so its layout differs from that of the first block in later
    // generations.
    for _ in 0..2 {
        append_to_each_log(&mut logs[..4], 300);
        commit_logs(&disk, &write_ahead, &mut logs[..4]).unwrap();
        write_ahead.sync_and_retire_region().unwrap();
    }
    append_to_each_log(&mut logs, 300);
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    let old = read_wal_file(&disk);
    write_ahead.sync_and_retire_region().unwrap();
    // Truncate the last log and replace its first record.
    logs[4].truncate_to(Offset::ZERO).unwrap();
    let bytes = build_batch(7, 1, 300);
    logs[4]
        .append(
            Timestamp(1_000),
            &ValidBatch::from_internal_batch(&bytes).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
    append_to_each_log(&mut logs[..4], 300);
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    write_ahead.sync_and_retire_region().unwrap();
    append_to_each_log(&mut logs, 300);
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    // Simulate a power loss while the last block was being written, before it was acknowledged. Only the block's first
    // sector reached the disk, and the rest still holds the older block's bytes.
    let mut torn = read_wal_file(&disk);
    let from = FIRST_WAL_REGION_POSITION as usize + 512;
    torn[from..from + 4_096 - 512].copy_from_slice(&old[from..from + 4_096 - 512]);
    disk.overwrite(&path, &torn);
    drop(logs);
    super::replay::replay_with_optional_checks(&disk, Path::new("/d"), verify).unwrap();
    let dir = Path::new("/d").join("t-4");
    let (mut log, _) = Log::open(Arc::new(disk), log_options(dir, Offset::ZERO, false)).unwrap();
    read_values(&mut log)[0]
}

#[test]
fn partially_written_block_fails_checksum_and_is_not_replayed() {
    assert_eq!(first_value_after_a_torn_block(true), 7);
    assert_eq!(first_value_after_a_torn_block(false), 0, "negative control");
}

/// Regression test for a bug found by the simulator. The hole made a damaged log look like the most complete one.
#[test]
fn replay_does_not_write_beyond_a_segment_that_ends_inside_a_synced_batch() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 4);
    append_to_each_log(&mut logs, 100);
    assert_eq!(
        commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
        SyncMethod::WalSynced
    );
    while write_ahead.sync_and_retire_region().unwrap() {}
    append_to_each_log(&mut logs, 100);
    assert_eq!(
        commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
        SyncMethod::WalSynced
    );
    drop(logs);
    let segment = Path::new("/d/t-0/00000000000000000000.log");
    let start = disk.read(segment).unwrap().unwrap()[..30].to_vec();
    disk.overwrite(segment, &start);
    assert_eq!(
        replay(&disk, Path::new("/d"))
            .unwrap()
            .skipped_segments
            .len(),
        1
    );
    assert_eq!(disk.read(segment).unwrap().unwrap(), start);
}

#[test]
fn replay_does_not_panic_on_arbitrary_bytes() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 4);
    append_to_each_log(&mut logs, 100);
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    drop(logs);
    let intact = read_wal_file(&disk);
    let path = Path::new("/d").join(WRITE_AHEAD_FILE);
    let mut rng = SeededRng::new(3);
    for _ in 0..500 {
        let mut bad = intact.clone();
        bad.truncate(rng.below(FIRST_WAL_REGION_POSITION + 4_096) as usize + 1);
        let at = rng.below(bad.len() as u64) as usize;
        bad[at] = rng.next_u64() as u8;
        drop(disk.open(&path, crate::OpenMode::Write).unwrap());
        disk.overwrite(&path, &bad);
        drop(replay(&disk, Path::new("/d")));
        drop(super::replay::replay_with_optional_checks(
            &disk,
            Path::new("/d"),
            false,
        ));
    }
}

#[test]
fn write_ahead_space_is_not_freed_after_segment_sync_fails() {
    for seed in 0..50 {
        let disk = FaultyMemDisk::new(seed);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, 5);
        append_to_each_log(&mut logs, 10);
        assert_eq!(
            commit_logs(&disk, &write_ahead, &mut logs).unwrap(),
            SyncMethod::WalSynced
        );
        append_to_each_log(&mut logs[..1], 10);
        disk.inject_fault(DiskFault::Sync, 0);
        commit_logs(&disk, &write_ahead, &mut logs[..1]).unwrap_err();
        // Freeing the write-ahead file's region must fail too. Freeing it would reopen and sync the segments, and that
        // sync would succeed even though the data was lost.
        write_ahead.sync_and_retire_region().unwrap_err();
        write_ahead.await_commit_and_check_failure().unwrap_err();
        drop(logs);
        let after = disk.crash();
        replay(&after, Path::new("/d")).unwrap();
        let dir = Path::new("/d").join("t-0");
        let (log, _) = Log::open(Arc::new(after), log_options(dir, Offset::ZERO, false)).unwrap();
        assert!(
            log.log_end() >= Offset(1),
            "seed {seed}: acknowledged records were lost"
        );
    }
}

#[test]
fn commit_fails_if_another_thread_reports_sync_failure_during_it() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, 1);
    append_to_each_log(&mut logs, 10);
    let error = crate::DiskError::context("sync", Path::new("/d"))(std::io::Error::other(
        "input/output error",
    ));
    let done = write_ahead.run_commit(|| {
        write_ahead.mark_failed(&error);
        Ok(())
    });
    assert!(done.is_err());
    assert!(
        commit_logs(&disk, &write_ahead, &mut logs).is_err(),
        "every later commit should fail too"
    );
}

/// Makes one more record durable through the write-ahead file, simulates a power loss, and returns whether the first
/// log is intact.
fn survives_power_loss(
    disk: &FaultyMemDisk,
    write_ahead: &WriteAheadLog,
    logs: &mut [Log],
) -> bool {
    append_to_each_log(logs, 33);
    assert_eq!(
        commit_logs(disk, write_ahead, logs).unwrap(),
        SyncMethod::WalSynced
    );
    let (confirmed, left) = (read_values(&mut logs[0]), disk.crash());
    let is_complete = replay(&left, Path::new("/d"))
        .unwrap()
        .skipped_segments
        .is_empty();
    let (mut log, _) = Log::open(
        Arc::new(left),
        log_options("/d/t-0".into(), Offset::ZERO, false),
    )
    .unwrap();
    is_complete && read_values(&mut log) == confirmed
}

/// A sync is prepared, and the log is then truncated and appended to again. The byte range of the prepared sync now
/// falls in the middle of a new batch.
#[test]
fn committing_sync_prepared_before_truncation_does_not_lose_later_records() {
    for seed in 0..20 {
        let disk = FaultyMemDisk::new(seed);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, 4);
        for _ in 0..2 {
            append_to_each_log(&mut logs, 10);
            commit_logs(&disk, &write_ahead, &mut logs).unwrap();
        }
        append_to_each_log(&mut logs, 10);
        let old = pending_syncs(&mut logs);
        logs[0].truncate_to(Offset(1)).unwrap();
        append_to_each_log(&mut logs, 300);
        commit_pending_syncs(&disk, Path::new("/d"), Some(&write_ahead), &old).unwrap();
        assert!(
            survives_power_loss(&disk, &write_ahead, &mut logs),
            "seed {seed}"
        );
    }
}

/// A replica is removed from the node and later recreated with different records. Replay must not overwrite the new
/// records with the old ones. To check the test itself, it also verifies that replay does overwrite them if the removal
/// is not recorded as a truncation.
#[test]
fn replay_does_not_restore_old_records_into_recreated_log() {
    let survives = |seed, records_truncation| {
        let disk = FaultyMemDisk::new(seed);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, 4);
        append_to_each_log(&mut logs, 10);
        commit_logs(&disk, &write_ahead, &mut logs).unwrap();
        disk.rename(Path::new("/d/t-0"), Path::new("/d/gone"))
            .unwrap();
        if records_truncation {
            let key = crate::WriteAheadKey {
                dir_name: "t-0".into(),
                topic_id: Uuid(1),
            };
            write_ahead
                .record_truncation(&key, Offset::ZERO, 0)
                .unwrap();
        }
        logs[0] = Log::create(
            Arc::new(disk.clone()),
            log_options("/d/t-0".into(), Offset::ZERO, false),
        )
        .unwrap();
        logs[0].write_topic_id(Uuid(1)).unwrap();
        logs[0].attach_wal(Arc::clone(&write_ahead), Uuid(1));
        disk.sync_filesystem(Path::new("/d")).unwrap();
        survives_power_loss(&disk, &write_ahead, &mut logs)
    };
    assert!((0..20).all(|seed| survives(seed, true)));
    assert!(!(0..20).all(|seed| survives(seed, false)));
}

/// A shutdown does not flush a log that is suspended.
#[test]
fn removing_the_file_makes_the_records_of_unflushed_logs_durable() {
    for seed in 0..10 {
        let disk = FaultyMemDisk::new(seed);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, 3);
        append_to_each_log(&mut logs, 10);
        let method = commit_logs(&disk, &write_ahead, &mut logs).unwrap();
        assert_eq!(method, SyncMethod::WalSynced);

        write_ahead.remove().unwrap();

        let crashed = Arc::new(disk.crash());
        for log in &logs {
            let options = log_options(log.partition_dir().path(), Offset::ZERO, false);
            let (mut recovered, _) = Log::open(crashed.clone(), options).unwrap();
            assert_eq!(read_values(&mut recovered), [0]);
        }
    }
}

//! Tests when the batches that only a tail has are written to their segment.

use super::tail::create_logs_with_tails;
use super::{build_batch, commit_logs, log_options, read_values};
use crate::file_names::segment_file_path;
use crate::mem_disk::DiskFault;
use crate::{
    Disk, FaultyMemDisk, Log, SyncMethod, WRITE_AHEAD_FILE, WriteAheadLog, commit_pending_syncs,
    replay,
};
use record::ValidBatch;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp};

const ROOT: &str = "/d";
const CACHE_BYTES: usize = 1 << 20;

/// Appends one record, whose value is its offset, to each log.
fn buffer_in_each_log(logs: &mut [Log], value_bytes: usize) {
    for log in logs {
        let bytes = build_batch(log.log_end().0, 1, value_bytes);
        let batch = ValidBatch::from_internal_batch(&bytes).unwrap();

        log.append_buffered(Timestamp(1_000), &batch, LeaderEpoch(0))
            .unwrap();
    }
}

fn first_segment_path(log: &Log) -> PathBuf {
    segment_file_path(&log.partition_dir().path(), Offset::ZERO, "log")
}

/// Returns three logs with two records each. The second is committed, but is not in the segment file.
fn create_logs_with_committed_tails(disk: &FaultyMemDisk) -> (Arc<WriteAheadLog>, Vec<Log>) {
    let (write_ahead, mut logs) = create_logs_with_tails(disk, 3, CACHE_BYTES);
    disk.sync_filesystem(Path::new(ROOT)).unwrap();

    buffer_in_each_log(&mut logs, 10);
    let method = commit_logs(disk, &write_ahead, &mut logs).unwrap();
    assert_eq!(method, SyncMethod::WalSynced);

    for log in &logs {
        assert!(disk.file_len(&first_segment_path(log)).unwrap() < log.size_bytes());
    }
    (write_ahead, logs)
}

/// Replays the write-ahead file, and returns the values of the log in `dir`.
fn recover_values(disk: &FaultyMemDisk, dir: PathBuf) -> Vec<i64> {
    replay(disk, Path::new(ROOT)).unwrap();

    let options = log_options(dir, Offset::ZERO, false);
    let (mut log, _) = Log::open(Arc::new(disk.clone()), options).unwrap();
    read_values(&mut log)
}

#[test]
fn a_round_costs_one_write_and_one_sync_however_many_logs_it_has() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_tails(&disk, 20, CACHE_BYTES);

    // The first round creates the write-ahead file.
    buffer_in_each_log(&mut logs, 10);
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();

    let before_rounds = disk.operation_count();
    for _ in 0..10 {
        buffer_in_each_log(&mut logs, 10);
        commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    }
    assert_eq!(disk.operation_count() - before_rounds, 10 * 2);

    let before_tails = disk.operation_count();
    write_ahead.tail_cache().write_all().unwrap();
    assert_eq!(disk.operation_count() - before_tails, 20);
    assert_eq!(write_ahead.tail_cache().unwritten_bytes(), 0);
}

#[test]
fn committed_batches_survive_a_killed_process() {
    let disk = FaultyMemDisk::new(1);
    let (_, logs) = create_logs_with_committed_tails(&disk);
    let dir = logs[0].partition_dir().path();
    let path = first_segment_path(&logs[0]);
    let len_before_kill = disk.file_len(&path).unwrap();

    disk.kill_process(logs);

    assert_eq!(disk.file_len(&path).unwrap(), len_before_kill);
    assert_eq!(recover_values(&disk, dir), [0, 1]);
}

#[test]
fn tail_is_written_before_anything_relies_on_the_file() {
    type Use = fn(&FaultyMemDisk, &WriteAheadLog, Log) -> Option<Log>;

    let uses: [(&str, Use); 9] = [
        ("freeing the region", |_, write_ahead, log| {
            write_ahead.sync_and_retire_region().unwrap();
            Some(log)
        }),
        ("a direct sync", |disk, _, mut log| {
            buffer_in_each_log(std::slice::from_mut(&mut log), 10);
            let ticket = log.prepare_sync().unwrap().unwrap();
            commit_pending_syncs(disk, Path::new(ROOT), None, &[ticket]).unwrap();
            Some(log)
        }),
        ("an append with acks=1", |_, _, mut log| {
            super::append_to_each_log(std::slice::from_mut(&mut log), 10);
            Some(log)
        }),
        ("a large append", |_, _, mut log| {
            buffer_in_each_log(std::slice::from_mut(&mut log), 40_000);
            Some(log)
        }),
        ("sendfile", |_, _, mut log| {
            let slice = log.read(Offset(1), Offset(2), usize::MAX, true).unwrap();
            slice.file.file_if_open().unwrap();
            Some(log)
        }),
        ("a roll", |_, _, mut log| {
            log.roll().unwrap();
            Some(log)
        }),
        ("a flush", |_, _, mut log| {
            log.start_flush().unwrap();
            Some(log)
        }),
        ("closing the file", |_, _, mut log| {
            log.release_files();
            Some(log)
        }),
        ("dropping the log", |_, _, _| None),
    ];

    for (name, use_log) in uses {
        let disk = FaultyMemDisk::new(1);
        let (write_ahead, mut logs) = create_logs_with_committed_tails(&disk);
        let log = logs.remove(0);
        let path = first_segment_path(&log);
        let size_before = log.size_bytes();

        let log = use_log(&disk, &write_ahead, log);

        let size = log.as_ref().map_or(size_before, Log::size_bytes);
        assert_eq!(disk.file_len(&path).unwrap(), size, "after {name}");
    }
}

#[test]
fn unwritten_batches_do_not_expire() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_committed_tails(&disk);

    for _ in 0..3 {
        write_ahead.tail_cache().expire();
    }

    assert_eq!(read_values(&mut logs[0]), [0, 1]);
}

#[test]
fn appends_write_to_their_segments_when_memory_is_short() {
    const SMALL_CACHE_BYTES: usize = 3_000;

    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_tails(&disk, 3, SMALL_CACHE_BYTES);

    for _ in 0..50 {
        buffer_in_each_log(&mut logs, 300);
        assert!(write_ahead.tail_cache().unwritten_bytes() <= SMALL_CACHE_BYTES);
    }

    for log in &mut logs {
        assert_eq!(read_values(log), Vec::from_iter(0..51));
    }
}

/// The disk works again after the failed write. A retry would hide the failure, so nothing more may be written.
#[test]
fn failed_tail_write_keeps_the_write_ahead_file() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_committed_tails(&disk);
    let dir = logs[0].partition_dir().path();

    disk.inject_fault(DiskFault::ShortWrite, 0);
    logs[0].release_files();

    let error = logs[0].write_buffered().unwrap_err();
    assert_eq!(error.action, "append to");
    assert!(logs[0].has_buffered_batches());

    let before_drop = disk.operation_count();
    drop(logs);
    assert_eq!(disk.operation_count(), before_drop);

    assert!(write_ahead.sync_and_retire_region().is_err());
    assert!(write_ahead.remove().is_err());

    let wal_path = Path::new(ROOT).join(WRITE_AHEAD_FILE);
    assert!(disk.read(&wal_path).unwrap().is_some());
    assert_eq!(recover_values(&disk, dir), [0, 1]);
}

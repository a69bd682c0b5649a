//! Tests a leftover write-ahead file after another program, such as Apache Kafka, has continued the logs. That
//! program's records must be kept.

use super::super::{STALE_WAL_FILE, WRITE_AHEAD_FILE, replay};
use super::{
    append_to_each_log, build_batch, commit_logs, create_logs_with_wal, log_options, read_values,
};
use crate::{Disk, FaultyMemDisk, Log, LogError, OpenMode};
use record::ValidBatch;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, SeededRng, Timestamp, Uuid};

const LOG_COUNT: usize = 4;
/// Number of records per log that are synced in the segment. Another `WAL_ONLY_RECORDS` records per log are durable
/// only in the write-ahead file.
const SYNCED_RECORDS: i64 = 3;
const WAL_ONLY_RECORDS: i64 = 4;

fn partition_dir(at: usize) -> PathBuf {
    Path::new("/d").join(format!("t-{at}"))
}

fn open_log(disk: &FaultyMemDisk, at: usize) -> Log {
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    Log::open(shared, log_options(partition_dir(at), Offset::ZERO, false))
        .unwrap()
        .0
}

/// Returns a disk after a power loss. Each log's first records are intact in its segment. The remaining records are in
/// the write-ahead file; depending on the seed, the segment holds only part of them or none.
fn crashed_disk_with_wal(seed: u64) -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(seed);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, LOG_COUNT);
    (0..SYNCED_RECORDS).for_each(|_| append_to_each_log(&mut logs, 100));
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    write_ahead.sync_and_retire_region().unwrap();
    for _ in 0..WAL_ONLY_RECORDS {
        append_to_each_log(&mut logs, 100);
        commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    }
    let left = disk.crash();
    assert!(
        left.read(&Path::new("/d").join(WRITE_AHEAD_FILE))
            .unwrap()
            .is_some()
    );
    left
}

/// Acts as another program: recovers a log without the write-ahead file and appends values starting at 1,000.
fn append_without_wal(disk: &FaultyMemDisk, at: usize, records: i64, rolls: bool) -> Vec<i64> {
    let mut log = open_log(disk, at);
    if rolls {
        log.roll().unwrap();
    }
    for i in 0..records {
        let bytes = build_batch(1_000 + i, 1, 100);
        log.append(
            Timestamp(1_000),
            &ValidBatch::from_internal_batch(&bytes).unwrap(),
            LeaderEpoch(1),
        )
        .unwrap();
    }
    log.flush().unwrap();
    read_values(&mut log)
}

#[test]
fn records_of_another_program_are_not_overwritten() {
    let (mut skipped, mut lost) = (0, 0);
    for seed in 0..60 {
        for rolls in [false, true] {
            let disk = crashed_disk_with_wal(seed);
            let theirs: Vec<_> = (0..LOG_COUNT)
                .map(|at| append_without_wal(&disk, at, 2, rolls && at % 2 == 0))
                .collect();
            let control = {
                disk.sync_filesystem(Path::new("/d")).unwrap();
                disk.crash()
            };
            let replayed = replay(&disk, Path::new("/d")).unwrap();
            for (at, theirs) in theirs.iter().enumerate() {
                let mut log = open_log(&disk, at);
                assert_eq!(&read_values(&mut log), theirs, "seed {seed}, log {at}");
            }
            // Count the logs whose segments kept all records through the crash. They had nothing to replay, so replay
            // should not report them as skipped.
            let had_all = theirs
                .iter()
                .filter(|values| values.len() as i64 == SYNCED_RECORDS + WAL_ONLY_RECORDS + 2)
                .count();
            assert!(
                replayed.skipped_segments.len() <= LOG_COUNT - had_all || rolls,
                "{replayed:?}"
            );
            let has_stale_file = disk
                .read(&Path::new("/d").join(STALE_WAL_FILE))
                .unwrap()
                .is_some();
            assert_eq!(has_stale_file, !replayed.skipped_segments.is_empty());
            assert_eq!(
                disk.read(&Path::new("/d").join(WRITE_AHEAD_FILE)).unwrap(),
                None
            );
            skipped += replayed.skipped_segments.len();
            // To show that the test is meaningful, replay without the conflict checks, which overwrites the other
            // program's records.
            super::super::replay::replay_with_optional_checks(&control, Path::new("/d"), false)
                .unwrap();
            lost += (0..LOG_COUNT)
                .filter(|at| read_values(&mut open_log(&control, *at)) != theirs[*at])
                .count();
        }
    }
    assert!(skipped > 50 && lost > 50, "{skipped} {lost}");
}

#[test]
fn replay_restores_records_truncated_by_another_program() {
    let mut back = 0;
    for seed in 0..60 {
        let disk = crashed_disk_with_wal(seed);
        for at in 0..LOG_COUNT {
            if at % 2 == 0 {
                back += WAL_ONLY_RECORDS + SYNCED_RECORDS
                    - append_without_wal(&disk, at, 0, false).len() as i64;
            }
        }
        let replayed = replay(&disk, Path::new("/d")).unwrap();
        assert!(replayed.skipped_segments.is_empty(), "{replayed:?}");
        for at in 0..LOG_COUNT {
            assert_eq!(
                read_values(&mut open_log(&disk, at)),
                (0..SYNCED_RECORDS + WAL_ONLY_RECORDS).collect::<Vec<_>>(),
                "seed {seed}, log {at}"
            );
        }
    }
    assert!(back > 0, "no run lost records from a segment");
}

#[test]
fn replay_skips_log_that_ends_before_the_write_ahead_data_starts() {
    let disk = crashed_disk_with_wal(1);
    let path = partition_dir(0).join("00000000000000000000.log");
    let intact = disk.read(&path).unwrap().unwrap();
    disk.overwrite(&path, &intact[..intact.len().min(2 * 170)]);
    let mut before = open_log(&disk, 0);
    let (end, found) = (before.log_end(), read_values(&mut before));
    assert!(end.0 < SYNCED_RECORDS);
    drop(before);
    let replayed = replay(&disk, Path::new("/d")).unwrap();
    assert_eq!(replayed.skipped_segments.len(), 1, "{replayed:?}");
    assert_eq!(read_values(&mut open_log(&disk, 0)), found);
}

#[test]
fn bit_flip_in_topic_id_does_not_drop_write_ahead_records() {
    let id = Uuid::random(&mut SeededRng::new(5));
    for at in [0, 12, 25, 35, 40] {
        let disk = FaultyMemDisk::new(9);
        let (write_ahead, mut logs) = create_logs_with_wal(&disk, LOG_COUNT);
        logs[0].write_topic_id(id).unwrap();
        logs[0].attach_wal(Arc::clone(&write_ahead), id);
        append_to_each_log(&mut logs, 100);
        commit_logs(&disk, &write_ahead, &mut logs).unwrap();
        drop(logs);
        let disk = disk.crash();
        let path = partition_dir(0).join("partition.metadata");
        let mut bytes = disk.read(&path).unwrap().unwrap();
        bytes[at] ^= 4;
        disk.overwrite(&path, &bytes);
        replay(&disk, Path::new("/d")).unwrap();
        assert_eq!(read_values(&mut open_log(&disk, 0)), [0], "byte {at}");
    }
    // If the topic ID file is damaged too badly to tell which topic owns the directory, replay fails and keeps the
    // write-ahead file, so the node does not start.
    let disk = FaultyMemDisk::new(9);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, LOG_COUNT);
    append_to_each_log(&mut logs, 100);
    commit_logs(&disk, &write_ahead, &mut logs).unwrap();
    drop(logs);
    let path = partition_dir(0).join("partition.metadata");
    disk.open(&path, OpenMode::Truncate).unwrap();
    let Err(LogError::Malformed { reason, .. }) = replay(&disk, Path::new("/d")) else {
        panic!("replay should fail instead of dropping records")
    };
    assert!(
        reason.contains(&format!("`topic_id: {}`", Uuid(1))),
        "{reason}"
    );
    assert!(
        disk.read(&Path::new("/d").join(WRITE_AHEAD_FILE))
            .unwrap()
            .is_some()
    );
}

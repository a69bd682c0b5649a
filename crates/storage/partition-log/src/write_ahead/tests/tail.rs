//! Tests which bytes are read from memory, and which are written only once.

use super::{
    append_to_each_log, build_batch, commit_logs, create_logs, pending_syncs, read_values,
};
use crate::file_names::segment_file_path;
use crate::{Disk, FaultyMemDisk, Log, LogConfig, SyncMethod, WriteAheadLog, WriteMode};
use proptest::prelude::*;
use record::{Batches, ValidBatch};
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, SeededRng, Timestamp};

/// Creates logs that never roll, with a write-ahead file of the default size. Each has one batch and an open segment.
pub(super) fn create_logs_with_tails(
    disk: &FaultyMemDisk,
    count: usize,
    tail_bytes: usize,
) -> (Arc<WriteAheadLog>, Vec<Log>) {
    let write_ahead = WriteAheadLog::new(
        Arc::new(disk.clone()),
        Path::new("/d"),
        &mut SeededRng::new(7),
    );
    let write_ahead = Arc::new(write_ahead.with_tail_cache_bytes(tail_bytes));

    let mut logs = create_logs(disk, &write_ahead, count);
    for log in &mut logs {
        log.reconfigure(LogConfig::default());
    }

    append_to_each_log(&mut logs, 10);
    pending_syncs(&mut logs);
    (write_ahead, logs)
}

fn read_from(log: &mut Log, offset: Offset) -> Vec<u8> {
    let slice = log.read(offset, log.log_end(), usize::MAX, true).unwrap();
    log.read_slice(&slice).unwrap()
}

/// Appends, commits and reads one batch in each log. Returns the number of reads from the disk.
fn count_reads_of_round(
    disk: &FaultyMemDisk,
    write_ahead: &WriteAheadLog,
    logs: &mut [Log],
) -> u64 {
    let reads_before = disk.read_count();

    append_to_each_log(logs, 300);
    let method = commit_logs(disk, write_ahead, logs).unwrap();
    assert_eq!(method, SyncMethod::WalSynced);

    for log in logs {
        let last_offset = log.log_end().plus(-1);
        assert_eq!(
            read_from(log, last_offset).len(),
            build_batch(0, 1, 300).len()
        );
    }
    disk.read_count() - reads_before
}

#[test]
fn new_batches_are_committed_and_read_from_memory() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_tails(&disk, 3, 1 << 20);

    // The tails grow to their limit and drop old batches several times.
    for _ in 0..400 {
        assert_eq!(count_reads_of_round(&disk, &write_ahead, &mut logs), 0);
    }

    write_ahead.tail_cache().expire();
    write_ahead.tail_cache().expire();
    assert_eq!(write_ahead.tail_cache().used_bytes(), 0);

    // The last index entry is now older than the tail.
    assert_eq!(count_reads_of_round(&disk, &write_ahead, &mut logs), 0);
    assert_eq!(read_values(&mut logs[0]), (0..402).collect::<Vec<_>>());
}

#[test]
fn without_memory_batches_are_read_from_their_files() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_tails(&disk, 3, 0);

    // Each batch is read for the commit, to find its position, and for its reader.
    assert_eq!(count_reads_of_round(&disk, &write_ahead, &mut logs), 9);
}

#[test]
fn tail_returns_the_memory_of_a_burst() {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_tails(&disk, 1, 1 << 20);
    let cache = write_ahead.tail_cache();

    append_to_each_log(&mut logs, 10);
    let bytes_before_burst = cache.used_bytes();

    append_to_each_log(&mut logs, 30_000);
    assert!(cache.used_bytes() > 30_000);

    for _ in 0..2 {
        append_to_each_log(&mut logs, 10);
        cache.expire();
    }
    assert_eq!(cache.used_bytes(), bytes_before_burst);
}

/// The truncation would read the corrupt header from the file, and fail halfway.
#[test]
fn tail_does_not_hide_corruption_from_a_truncation() {
    let disk = FaultyMemDisk::new(1);
    let (_, mut logs) = create_logs_with_tails(&disk, 1, 1 << 20);

    // With a producer snapshot here, the check starts at a batch that is in the tail.
    logs[0].flush().unwrap();
    let magic_position = logs[0].size_bytes() as usize + 16;
    for _ in 0..3 {
        append_to_each_log(&mut logs, 10);
    }

    let path = segment_file_path(&logs[0].partition_dir().path(), Offset::ZERO, "log");
    disk.flip_bit(&path, magic_position, 1);

    let corrupt_offset = logs[0].find_corruption_before_truncation(Offset(3));
    assert_eq!(corrupt_offset.unwrap(), Some(Offset(1)));
}

#[test]
fn large_commits_bypass_the_write_ahead_file_only_while_many_logs_have_them() {
    let disk = FaultyMemDisk::new(1);
    let (_, mut logs) = create_logs_with_tails(&disk, 200, 0);
    let count_bypassing = |logs: &mut [Log], bytes: usize| {
        append_to_each_log(logs, bytes);
        let tickets = pending_syncs(logs);
        tickets.iter().filter(|ticket| ticket.is_large()).count()
    };

    assert_eq!(count_bypassing(&mut logs[..10], 60_000), 0);

    count_bypassing(&mut logs, 60_000);
    assert_eq!(count_bypassing(&mut logs[..10], 60_000), 10);
    assert_eq!(count_bypassing(&mut logs[..10], 30_000), 0);

    for log in &mut logs {
        log.flush().unwrap();
    }
    assert_eq!(count_bypassing(&mut logs[..10], 60_000), 0);
}

#[derive(Clone, Debug)]
enum Operation {
    Append { value_bytes: usize },
    AppendBuffered { value_bytes: usize },
    Replicate { value_bytes: usize, batches: i64 },
    Truncate { records: i64 },
    Commit,
    Expire,
    ReleaseFiles,
}

fn operations() -> impl Strategy<Value = Vec<(bool, Operation)>> {
    let value_bytes = || prop_oneof![8 => 8..3_000_usize, 1 => 8..40_000_usize];
    let operation = prop_oneof![
        6 => value_bytes().prop_map(|value_bytes| Operation::Append { value_bytes }),
        3 => value_bytes().prop_map(|value_bytes| Operation::AppendBuffered { value_bytes }),
        3 => (value_bytes(), 1..4_i64)
            .prop_map(|(value_bytes, batches)| Operation::Replicate { value_bytes, batches }),
        1 => (1..4_i64).prop_map(|records| Operation::Truncate { records }),
        2 => Just(Operation::Commit),
        1 => Just(Operation::Expire),
        1 => Just(Operation::ReleaseFiles),
    ];

    prop::collection::vec((any::<bool>(), operation), 1..80)
}

/// Applies `operation`. The new records have the value `step`, so that they differ from any that were truncated.
fn apply(log: &mut Log, write_ahead: &WriteAheadLog, operation: &Operation, step: i64) {
    let now = Timestamp(1_000);
    let epoch = LeaderEpoch(0);

    match *operation {
        Operation::Append { value_bytes } => {
            let bytes = build_batch(step, 1, value_bytes);
            let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
            log.append(now, &batch, epoch).unwrap();
        }
        Operation::AppendBuffered { value_bytes } => {
            let bytes = build_batch(step, 1, value_bytes);
            let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
            log.append_buffered(now, &batch, epoch).unwrap();
        }
        Operation::Replicate {
            value_bytes,
            batches,
        } => {
            let bytes = build_batch(step, 1, value_bytes);
            let batch = ValidBatch::from_internal_batch(&bytes).unwrap();

            let mut fetched = Vec::new();
            for index in 0..batches {
                fetched.extend(batch.stamped_header(log.log_end().plus(index), epoch));
                fetched.extend(batch.payload());
            }
            log.append_with_gaps(now, &fetched, WriteMode::Buffered)
                .unwrap();
        }
        Operation::Truncate { records } => {
            let offset = log.log_end().plus(-records).max(Offset::ZERO);
            log.truncate_to(offset).unwrap();
        }
        Operation::Commit => drop(log.prepare_sync().unwrap()),
        Operation::Expire => write_ahead.tail_cache().expire(),
        Operation::ReleaseFiles => log.release_files(),
    }
}

/// Checks that a read from each of the last offsets returns what the segment file ends with once it is complete.
fn assert_reads_match_file(disk: &FaultyMemDisk, log: &mut Log) {
    let end = log.log_end().0;
    let offsets = ((end - 5).max(0)..end).rev();
    let reads: Vec<_> = offsets.map(|at| read_from(log, Offset(at))).collect();

    log.write_buffered().unwrap();
    let path = segment_file_path(&log.partition_dir().path(), Offset::ZERO, "log");
    let file = disk.read(&path).unwrap().unwrap();

    let positions: Vec<usize> = Batches::new(&file)
        .scan(0, |position, batch| {
            let start = *position;
            *position += batch.unwrap().header.size;
            Some(start)
        })
        .collect();
    assert_eq!(positions.len() as i64, end);

    for (read, position) in reads.iter().zip(positions.iter().rev()) {
        assert!(*read == file[*position..]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn tails_match_their_files_and_stay_within_the_limit(
        operations in operations(),
        limit_bytes in prop_oneof![Just(3_000_usize), Just(20_000), Just(1 << 20)],
    ) {
        let disk = FaultyMemDisk::new(1);
        let (write_ahead, mut logs) = create_logs_with_tails(&disk, 2, limit_bytes);

        for (step, (is_second_log, operation)) in (0..).zip(&operations) {
            let log = &mut logs[usize::from(*is_second_log)];
            apply(log, &write_ahead, operation, step);

            // The check writes the tail, so let unwritten batches accumulate in between.
            if step % 4 == 0 {
                assert_reads_match_file(&disk, log);
            }
            prop_assert!(write_ahead.tail_cache().used_bytes() <= limit_bytes);
        }

        drop(logs);
        write_ahead.tail_cache().expire();
        prop_assert_eq!(write_ahead.tail_cache().used_bytes(), 0);
        prop_assert_eq!(write_ahead.tail_cache().unwritten_bytes(), 0);
    }
}

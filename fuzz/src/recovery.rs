//! Fuzzes log recovery. The input edits the files of a partition written by Kafka
//! (`crates/storage/partition-log/tests/golden`), and the log is then opened as if after a crash or a clean shutdown.
//!
//! If the log opens, it must be possible to read it to its end, append to it and reopen it. Reopening must find the
//! same log end offset and change nothing.

use crate::files::{as_dyn_disk, write_file};
use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use crate::records::fix_length_and_crc;
use partition_log::{
    Disk, FaultyMemDisk, Log, LogConfig, LogError, LogOptions, RecoveryStats, parse_file_name,
};
use record::{BatchBuilder, BatchHeader, BatchOptions, Batches, NewRecord, ValidBatch};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;
use types::{LeaderEpoch, Offset, Timestamp};

/// The maximum number of edits per input.
const MAX_EDITS: usize = 12;
/// The maximum number of bytes that an edit inserts.
const MAX_INSERTED_BYTES: usize = 300;
/// The partition directory.
const PARTITION_DIR: &str = "/d/t-0";
/// The names of the partitions that Kafka wrote as test data, each with the index interval that it was written with.
pub(crate) const PARTITIONS: [(&str, u64); 6] = [
    ("codecs-0", 100),
    ("compacted-0", 100),
    ("epochs-0", 300),
    ("rolled-0", 500),
    ("trimmed-0", 4096),
    ("txn-0", 100),
];

type Files = BTreeMap<String, Vec<u8>>;

fn cached_partition_files() -> &'static [Files] {
    static PARTITION_FILES: OnceLock<Vec<Files>> = OnceLock::new();
    PARTITION_FILES.get_or_init(|| {
        PARTITIONS
            .iter()
            .map(|(name, _)| read_golden_partition(name))
            .collect()
    })
}

fn read_golden_partition(partition: &str) -> Files {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../crates/storage/partition-log/tests/golden/data")
        .join(partition);
    let entries = std::fs::read_dir(&golden).expect("Kafka's partitions should be checked in");
    let mut files = Files::new();
    for entry in entries.map(|entry| entry.expect("the directory should be listable")) {
        let bytes = std::fs::read(entry.path()).expect("the file should be readable");
        files.insert(entry.file_name().to_string_lossy().into_owned(), bytes);
    }
    files
}

/// Fuzzes log recovery. The first bytes of the input select the partition, the recovery point, the log start offset and
/// whether the shutdown was clean. The remaining bytes describe edits to the partition's files.
pub fn fuzz_recovery(data: &[u8]) {
    let mut take = FuzzInput(data);
    let choice = usize::from(take.read_u8()) % PARTITIONS.len();
    let (name, index_interval_bytes) = PARTITIONS[choice];
    let (flags, recovery_point, log_start) = (
        take.read_u8(),
        Offset(take.read_u16() as i64),
        Offset(take.read_u16() as i64),
    );
    let mut files = cached_partition_files()[choice].clone();
    for _ in 0..MAX_EDITS {
        if take.is_empty() {
            break;
        }
        apply_edit(&mut files, &mut take);
    }
    let disk = FaultyMemDisk::new(1);
    files
        .iter()
        .for_each(|(file, bytes)| write_file(&disk, &Path::new(PARTITION_DIR).join(file), bytes));
    let options = LogOptions {
        partition_dir: Path::new(PARTITION_DIR).into(),
        config: LogConfig {
            index_interval_bytes,
            is_compacted: name == "compacted-0",
            ..LogConfig::default()
        }
        .into(),
        recovery_point: if flags & 2 == 0 {
            Offset(0)
        } else {
            recovery_point
        },
        synced_offset: Offset::ZERO,
        log_start: if flags & 4 == 0 { Offset(0) } else { log_start },
        first_dirty_offset: if flags & 8 == 0 {
            Offset(0)
        } else {
            recovery_point
        },
        had_clean_shutdown: flags & 1 != 0,
    };
    let size: usize = files.values().map(Vec::len).sum();
    // Timestamp lookups stream compressed batches, holding at most one LZ4 or Snappy block.
    with_heap_limit(size, (6 << 20) + 64 * size, || {
        let Ok((mut log, recovery)) = open_log(&disk, &options) else {
            return;
        };
        check_recovered_log(&disk, &mut log, &options, &recovery, size);
        check_second_recovery(&disk, &options, &log);
        append_reopen_truncate(&disk, &options, log);
    });
}

fn open_log(disk: &FaultyMemDisk, options: &LogOptions) -> Result<(Log, RecoveryStats), LogError> {
    Log::open(as_dyn_disk(disk), options.clone())
}

/// Checks the recovered log by reading it from start to end. To guarantee termination, the number of reads is capped at
/// the maximum number of batches that the log could contain.
fn check_recovered_log(
    disk: &FaultyMemDisk,
    log: &mut Log,
    options: &LogOptions,
    recovery: &RecoveryStats,
    size: usize,
) {
    assert!(
        log.log_start() <= log.log_end(),
        "{} after {}",
        log.log_start(),
        log.log_end()
    );
    assert!(
        log.recovery_point() <= log.log_end(),
        "{} after {}",
        log.recovery_point(),
        log.log_end()
    );
    assert!(recovery.truncated_bytes <= size as u64);
    let is_full_recovery = !options.had_clean_shutdown && options.recovery_point == Offset(0);
    let mut at = log.log_start();
    for _ in 0..=size {
        let Ok(slice) = log.read(at, log.log_end(), 1 << 20, true) else {
            // A batch with a wrong leader epoch is reported instead of served, but the next one must be readable.
            let has_wrong_epoch = |header: &BatchHeader| {
                let expected = log.epochs().epoch_for_offset(header.base_offset);
                (header.base_offset..header.next_offset()).contains(&at)
                    && expected.is_some_and(|epoch| epoch != header.leader_epoch)
            };
            match stored_headers(disk).into_iter().find(has_wrong_epoch) {
                Some(header) => at = header.next_offset(),
                None => break,
            }
            continue;
        };
        let bytes = log
            .read_slice(&slice)
            .expect("the in-memory disk should not fail");
        if bytes.is_empty() {
            break;
        }
        let mut next = at;
        for batch in Batches::new(&bytes) {
            let Ok(batch) = batch else { break };
            if is_full_recovery {
                batch
                    .verify_crc()
                    .expect("recovered batches should have valid CRCs");
                assert!(
                    batch.header.next_offset() <= log.log_end(),
                    "a batch extends past the log end offset"
                );
            }
            next = next.max(batch.header.next_offset());
        }
        if next <= at {
            assert!(
                !is_full_recovery,
                "the recovered log is unreadable past offset {at}"
            );
            break;
        }
        at = next;
    }
    if is_full_recovery {
        assert_eq!(
            stored_headers(disk)
                .iter()
                .map(BatchHeader::last_offset)
                .find(|last| *last >= at),
            None,
            "the segments contain a batch at or after offset {at} that no read returned"
        );
        // In a compacted log, reading may end before the log end offset. This happens if compaction removed the last
        // records of the second-to-last segment and truncation removed the records of the last segment.
        let was_compacted =
            options.config.is_compacted || log.log_end() <= options.first_dirty_offset;
        let is_gap = was_compacted || at == log.log_start();
        assert!(
            at >= log.log_end() || is_gap,
            "reads stop at offset {at}, but the log ends at {}",
            log.log_end()
        );
    }
    for time in [0, 1_700_000_000_000, i64::MAX] {
        drop(log.offset_for_timestamp(Timestamp(time)));
    }
    drop(log.max_timestamp());
    drop(log.aborted_transactions(log.log_start(), log.log_end()));
}

/// Returns the headers of the batches in the segment files.
fn stored_headers(disk: &FaultyMemDisk) -> Vec<BatchHeader> {
    let names = disk
        .list_names(Path::new(PARTITION_DIR))
        .expect("the in-memory disk should not fail");
    let logs = names
        .iter()
        .filter(|(name, _)| matches!(parse_file_name(name), Some((_, "log"))));
    let contents = logs.map(|(name, _)| {
        disk.read(&Path::new(PARTITION_DIR).join(name))
            .expect("the in-memory disk should not fail")
    });

    let mut headers = Vec::new();
    for bytes in contents.flatten() {
        headers.extend(
            Batches::new(&bytes)
                .map_while(Result::ok)
                .map(|batch| batch.header),
        );
    }
    headers
}

/// Checks that a second crash recovery finds the same state and truncates nothing.
fn check_second_recovery(disk: &FaultyMemDisk, options: &LogOptions, log: &Log) {
    if options.had_clean_shutdown {
        return;
    }
    let (second, recovery) = open_log(disk, options).expect("a second recovery should succeed");
    assert_eq!(
        (second.log_start(), second.log_end()),
        (log.log_start(), log.log_end()),
        "the second recovery changed the log's offsets"
    );
    assert_eq!(
        recovery.truncated_bytes, 0,
        "the second recovery truncated the log"
    );
    assert_eq!(
        second.producers().to_snapshot(),
        log.producers().to_snapshot(),
        "the second recovery changed the producer state"
    );
}

/// Appends to the log, closes and reopens it, and truncates it.
fn append_reopen_truncate(disk: &FaultyMemDisk, options: &LogOptions, mut log: Log) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        timestamp: Timestamp(1_700_000_000_000),
        key: Some(b"k"),
        value: None,
        headers: &[],
    });
    let bytes = builder.build();
    let batch = ValidBatch::from_internal_batch(&bytes).expect("the built batch should be valid");
    let now = Timestamp(1_700_000_000_000);
    let end = log.log_end();
    if log.append(now, &batch, LeaderEpoch(i32::MAX - 1)).is_err() {
        return;
    }
    assert_eq!(log.log_end(), Offset(end.0 + 1));
    log.close().expect("the in-memory disk should not fail");
    let clean = LogOptions {
        had_clean_shutdown: true,
        recovery_point: log.log_end(),
        log_start: log.log_start(),
        ..options.clone()
    };
    let (mut log, _) = open_log(disk, &clean).expect("a cleanly closed log should reopen");
    assert_eq!(
        log.log_end(),
        Offset(end.0 + 1),
        "wrong log end offset after a clean shutdown"
    );
    let middle = Offset(log.log_start().0 + (log.log_end().0 - log.log_start().0) / 2);
    if log.truncate_to(middle).is_ok() {
        assert!(
            log.log_end() <= middle.max(log.log_start()),
            "the log ends at {} after truncation to {middle}",
            log.log_end()
        );
    }
}

/// Applies one edit to the files.
fn apply_edit(files: &mut Files, take: &mut FuzzInput<'_>) {
    let (op, which, at) = (take.read_u8(), usize::from(take.read_u8()), take.read_u16());
    let count = files.len().max(1);
    let Some((name, bytes)) = files.iter_mut().nth(which % count) else {
        return;
    };
    let at = at % (bytes.len() + 1);
    match op % 8 {
        0 => bytes.truncate(at),
        1 => bytes
            .iter_mut()
            .skip(at)
            .take(1)
            .for_each(|byte| *byte ^= 1 << (op >> 5)),
        2 => bytes
            .iter_mut()
            .skip(at)
            .take(take.read_u16())
            .for_each(|byte| *byte = 0),
        3 => {
            let name = name.clone();
            files.remove(&name);
        }
        4 => {
            let new = take.read_prefixed();
            bytes
                .iter_mut()
                .skip(at)
                .zip(new)
                .for_each(|(byte, new)| *byte = *new);
        }
        5 => {
            let new = take.read_prefixed();
            bytes.splice(at..at, new.iter().take(MAX_INSERTED_BYTES).copied());
        }
        6 => {
            // Simulate a stale or foreign file by using another file's bytes.
            let (other, name) = (usize::from(take.read_u8()) % count, name.clone());
            let other = files.values().nth(other).cloned().unwrap_or_default();
            files.insert(name, other);
        }
        _ => fix_batch_crc(bytes, at),
    }
}

/// Fixes the CRC of the batch that contains position `at`, so that an edit inside it gets past the CRC check.
fn fix_batch_crc(bytes: &mut [u8], at: usize) {
    let mut start = 0;
    while let Some(length) = bytes.get(start + 8..start + 12) {
        let length = i32::from_be_bytes(
            length
                .try_into()
                .expect("the slice should be four bytes long"),
        );
        let size = usize::try_from(length).unwrap_or(0).saturating_add(12);
        if start + size > at {
            fix_length_and_crc(&mut bytes[start..], size);
            return;
        }
        start += size;
    }
}

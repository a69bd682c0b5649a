//! Fuzzes write-ahead log replay. The input edits the write-ahead file of a log directory whose segments have lost
//! unsynced data.
//! Replay must either apply or reject the file, and a second replay must change nothing. Afterward, each segment must
//! contain only bytes that were once written to it, unless the fuzzer recomputed a checksum to hide an edit.

use crate::files::{as_dyn_disk, write_file};
use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use partition_log::{
    Disk, FaultyMemDisk, Log, LogConfig, LogOptions, PendingLogSync, STALE_WAL_FILE,
    WRITE_AHEAD_FILE, WriteAheadLog, commit_pending_syncs, parse_file_name, replay,
};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch, crc32c};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use types::{LeaderEpoch, Offset, SeededRng, Timestamp, Uuid};

const LOG_DIR: &str = "/d";
/// The number of partition logs. With this many logs, a group commit (one sync for all pending writes) goes through the
/// write-ahead file instead of syncing each log individually.
const LOG_COUNT: usize = 4;
/// The number of group commits (batched syncs) written to the write-ahead file. The file has two regions that are
/// written alternately. This many commits make the file reuse its space twice, so both regions contain old blocks as
/// well as new ones.
const GROUP_COMMIT_COUNT: usize = 9;
const WAL_REGION_BYTES: u64 = 128 << 10;
const MAX_EDITS: usize = 8;
/// The maximum number of bytes that an edit overwrites.
const MAX_OVERWRITTEN_BYTES: usize = 64;
/// The alignment, in bytes, of the write-ahead file's data blocks and of its control slots (the headers that identify
/// the valid blocks).
const ALIGNMENT_BYTES: usize = 4_096;

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Two snapshots of all files in the log directory: one taken before a log was truncated, and one taken at the power
/// loss.
struct LogDirSnapshots {
    before_truncation: Files,
    at_power_loss: Files,
}

fn cached_snapshots() -> &'static LogDirSnapshots {
    static SNAPSHOTS: OnceLock<LogDirSnapshots> = OnceLock::new();
    SNAPSHOTS.get_or_init(build_snapshots)
}

fn build_snapshots() -> LogDirSnapshots {
    let disk = FaultyMemDisk::new(1);
    let root = Path::new(LOG_DIR);
    disk.create_dir(root)
        .expect("the in-memory disk should not fail");
    let mut rng = SeededRng::new(7);
    let write_ahead = Arc::new(WriteAheadLog::with_region_bytes(
        as_dyn_disk(&disk),
        root,
        &mut rng,
        WAL_REGION_BYTES,
    ));
    let config = Arc::new(LogConfig {
        segment_bytes: 1_500,
        ..LogConfig::default()
    });
    let open = |at: usize| {
        let (partition_dir, id) = (root.join(format!("t-{at}")).into(), Uuid(at as u128 + 1));
        let (log_start, recovery_point) = (Offset::ZERO, Offset::ZERO);
        let first_dirty_offset = Offset(0);
        let options = LogOptions {
            partition_dir,
            config: Arc::clone(&config),
            recovery_point,
            synced_offset: Offset::ZERO,
            log_start,
            first_dirty_offset,
            had_clean_shutdown: false,
        };
        let mut log =
            Log::create(as_dyn_disk(&disk), options).expect("the in-memory disk should not fail");
        log.write_topic_id(id)
            .expect("the in-memory disk should not fail");
        log.attach_wal(Arc::clone(&write_ahead), id);
        log
    };
    let mut logs: Vec<Log> = (0..LOG_COUNT).map(open).collect();
    let mut before_truncation = Files::new();
    for round in 0..GROUP_COMMIT_COUNT {
        logs.iter_mut().for_each(|log| append(log, round));
        if round == GROUP_COMMIT_COUNT - 2 {
            before_truncation = read_all_files(&disk);
            let truncate_at = Offset(logs[0].log_end().0 - 2);
            logs[0]
                .truncate_to(truncate_at)
                .expect("the in-memory disk should not fail");
        }
        let tickets: Vec<PendingLogSync> = logs
            .iter_mut()
            .filter_map(|log| {
                log.prepare_sync()
                    .expect("the in-memory disk should not fail")
            })
            .collect();
        commit_pending_syncs(&disk, root, Some(&write_ahead), &tickets)
            .expect("the in-memory disk should not fail");
        if round % 4 == 3 {
            write_ahead
                .sync_and_retire_region()
                .expect("the in-memory disk should not fail");
        }
    }
    LogDirSnapshots {
        before_truncation,
        at_power_loss: read_all_files(&disk),
    }
}

fn append(log: &mut Log, round: usize) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = [round as u8; 150];
    builder.append(&NewRecord {
        timestamp: Timestamp(1_000),
        value: Some(&value),
        ..NewRecord::default()
    });
    let bytes = builder.build();
    let batch = ValidBatch::from_internal_batch(&bytes).expect("the built batch should be valid");
    log.append(Timestamp(1_000), &batch, LeaderEpoch(0))
        .expect("the in-memory disk should not fail");
}

/// Returns all files under the log directory.
fn read_all_files(disk: &FaultyMemDisk) -> Files {
    let mut files = Files::new();
    for (name, is_dir) in disk
        .list_names(Path::new(LOG_DIR))
        .expect("the in-memory disk should not fail")
    {
        let path = Path::new(LOG_DIR).join(name);
        let inner = if is_dir {
            disk.list_names(&path)
                .expect("the in-memory disk should not fail")
        } else {
            Vec::new()
        };
        let paths = inner
            .into_iter()
            .map(|(name, _)| path.join(name))
            .chain((!is_dir).then(|| path.clone()));
        for file in paths {
            let bytes = disk
                .read(&file)
                .expect("the in-memory disk should not fail")
                .expect("a listed file should exist");
            files.insert(file, bytes);
        }
    }
    files
}

fn is_segment(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    matches!(parse_file_name(&name), Some((_, "log")))
}

/// Fuzzes write-ahead log replay. Each edit in the input gives an operation, a file and a position.
pub fn fuzz_write_ahead(data: &[u8]) {
    let mut take = FuzzInput(data);
    let mut files = cached_snapshots().at_power_loss.clone();
    let mut crc_fixed = false;
    for _ in 0..MAX_EDITS {
        if take.is_empty() {
            break;
        }
        crc_fixed |= apply_edit(&mut files, &mut take);
    }
    let disk = FaultyMemDisk::new(1);
    files
        .iter()
        .for_each(|(path, bytes)| write_file(&disk, path, bytes));
    let size: usize = files.values().map(Vec::len).sum();
    let replayed = with_heap_limit(size, 8 * size, || replay(&disk, Path::new(LOG_DIR)));
    let after = read_all_files(&disk);
    let Ok(replayed) = replayed else {
        assert_eq!(
            after.get(&wal_path()),
            files.get(&wal_path()),
            "a rejected write-ahead file should be left unchanged"
        );
        return;
    };
    assert!(
        !after.contains_key(&wal_path()),
        "a replayed write-ahead file should be removed"
    );
    let is_marked_stale = after.contains_key(&Path::new(LOG_DIR).join(STALE_WAL_FILE));
    assert_eq!(
        is_marked_stale,
        !replayed.skipped_segments.is_empty(),
        "the write-ahead file should be kept if and only if replay skipped segments"
    );
    if !crc_fixed {
        after
            .iter()
            .filter(|(path, _)| is_segment(path))
            .for_each(|(path, bytes)| {
                assert_only_written_bytes(path, bytes, &files);
            });
    }
    // Simulate a crash after replay but before the write-ahead file was removed. Its contents are already applied, so a
    // second replay must change nothing.
    if !is_marked_stale && let Some(bytes) = files.get(&wal_path()) {
        write_file(&disk, &wal_path(), bytes);
        replay(&disk, Path::new(LOG_DIR)).expect("a second replay should succeed");
        assert_eq!(
            read_all_files(&disk),
            after,
            "the second replay changed the files"
        );
    }
}

fn wal_path() -> PathBuf {
    Path::new(LOG_DIR).join(WRITE_AHEAD_FILE)
}

/// Asserts that replay wrote only known bytes to a segment: each byte must match the segment before replay or an
/// earlier version of it. Zeros are also allowed past the segment's previous end, because an edit may have removed
/// synced bytes and left a hole.
fn assert_only_written_bytes(path: &Path, bytes: &[u8], found: &Files) {
    let versions = [
        found,
        &cached_snapshots().before_truncation,
        &cached_snapshots().at_power_loss,
    ]
    .map(|files| files.get(path));
    for (at, byte) in bytes.iter().enumerate() {
        let is_hole = *byte == 0 && versions[0].is_none_or(|found| at >= found.len());
        let is_known = is_hole
            || versions
                .iter()
                .flatten()
                .any(|version| version.get(at) == Some(byte));
        assert!(is_known, "{}: byte {at} was never written", path.display());
    }
}

/// Applies one edit from the fuzz input to `files`. Returns whether a checksum was recomputed to hide the edit.
fn apply_edit(files: &mut Files, take: &mut FuzzInput<'_>) -> bool {
    let (op, which, at) = (take.read_u8(), usize::from(take.read_u8()), take.read_u16());
    if op % 8 < 3 {
        // Simulate the loss of unsynced bytes at the end of a segment.
        let segments = files.iter_mut().filter(|(path, _)| is_segment(path));
        let mut segments: Vec<&mut Vec<u8>> = segments.map(|(_, bytes)| bytes).collect();
        let count = segments.len().max(1);
        if let Some(bytes) = segments.get_mut(which % count) {
            bytes.truncate(at % (bytes.len() + 1));
        }
        return false;
    }
    if op % 8 == 3 {
        let which = which % files.len().max(1);
        files.retain({
            let mut number = 0..;
            move |_, _| number.next() != Some(which)
        });
        return false;
    }
    let Some(bytes) = files.get_mut(&wal_path()) else {
        return false;
    };
    // Most of the write-ahead file is zeros, so place the edit near an aligned position, where a data block or a
    // control slot (file header) starts.
    let start = which % (bytes.len() / ALIGNMENT_BYTES).max(1) * ALIGNMENT_BYTES;
    let at = (start + at % ALIGNMENT_BYTES).min(bytes.len());
    match op % 8 {
        4 => bytes.truncate(at),
        5 => bytes
            .iter_mut()
            .skip(at)
            .take(1)
            .for_each(|byte| *byte ^= 1 << (op >> 5)),
        6 => {
            let count = MAX_OVERWRITTEN_BYTES.min(usize::from(take.read_u8()));
            let new = take.read_bytes(count);
            bytes
                .iter_mut()
                .skip(at)
                .zip(new)
                .for_each(|(byte, new)| *byte = *new);
        }
        _ => return fix_checksum(&mut bytes[start..]),
    }
    false
}

/// Recomputes the checksum of the block or control slot at the start of `bytes`. Returns `false` if `bytes` starts with
/// neither.
fn fix_checksum(bytes: &mut [u8]) -> bool {
    if bytes.starts_with(b"thalctl1") && bytes.len() >= 36 {
        let sum = crc32c(&bytes[..32]);
        bytes[32..36].copy_from_slice(&sum.to_be_bytes());
        return true;
    }
    let Some(header) = bytes
        .get(..32)
        .filter(|header| header.starts_with(b"thalwal1"))
    else {
        return false;
    };
    let len = u32::from_be_bytes(
        header[24..28]
            .try_into()
            .expect("the slice should be four bytes long"),
    ) as usize;
    let Some(block) = bytes.get_mut(..len).filter(|block| block.len() >= 32) else {
        return false;
    };
    let sum = crc32c(&block[..28]).rotate_left(7) ^ crc32c(&block[32..]);
    block[28..32].copy_from_slice(&sum.to_be_bytes());
    true
}

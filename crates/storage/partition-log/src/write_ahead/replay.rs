//! Crash recovery: replays the write-ahead file into the segments before any log is opened.
//!
//! Replay is idempotent and safe to interrupt, because the file is removed only after the segments are synced. A
//! directory or segment that is missing or belongs to another topic was deleted, and none of its data is restored. If
//! another program, such as Apache Kafka, has since written to a log, the write-ahead data is stale; `restore` detects
//! this.
//!
//! The file is replayed in windows of consecutive blocks, and only one window is in memory at a time. A truncation
//! also discards the writes of earlier windows, so a first pass collects all truncations.

use super::live_blocks::{LiveBlocks, corruption_error, find_live_blocks};
use super::reader::WalReader;
use super::restore::{RestoreCursor, RestoreOutcome, RestoreTarget, Write};
use super::{WRITE_AHEAD_FILE, remove_wal_file};
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use crate::file_names::parse_file_name;
use crate::partition_dir::PartitionDirPath;
use crate::topic_id::{PartitionDirOwner, read_owner_allowing_corruption};
use crate::wal_block::{self, BlockHeader, HEADER_BYTES, Record, RecordOperation};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{Offset, Uuid};

/// The number of windows in a full region. A block that is larger than a window forms a window of its own.
const WINDOWS_PER_REGION: u64 = 8;

/// Name given to a write-ahead file that was not fully replayed. If the name is taken, `.1`, `.2` and so on is added.
pub const STALE_WAL_FILE: &str = "thalweg.wal.stale";

/// The result of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalReplayStats {
    /// Number of blocks read.
    pub block_count: u64,
    /// Number of bytes written to segments.
    pub bytes: u64,
    /// Number of segments replayed.
    pub segments: u64,
    /// Messages that describe the segments that replay skipped, in part or entirely, because another program had
    /// written to them. Each message states how this was detected.
    pub skipped_segments: Vec<String>,
    /// The new path of the write-ahead file, if it was kept because segments were skipped.
    pub stale_file: Option<PathBuf>,
}

/// The writes of one log, by the base offset of their segment, in write order.
type LogWrites<'a> = BTreeMap<Offset, Vec<Write<'a>>>;

/// The writes of one window, by directory name and topic ID.
type WindowPlan<'a> = BTreeMap<(&'a str, Uuid), LogWrites<'a>>;

/// A truncation record.
struct Truncation {
    /// The index of the window that contains it.
    window: usize,
    dir_name: String,
    topic_id: Uuid,
    base: Offset,
    position: u64,
}

/// The state of a segment that an earlier window has written to.
#[derive(Clone, Copy)]
enum SegmentState {
    Restoring(RestoreCursor),
    /// Another program has written to the segment, so no more of it is restored.
    Rejected,
}

/// A replay in progress.
struct Replay<'d> {
    disk: &'d dyn Disk,
    log_dir: Arc<Path>,
    verify: bool,
    /// The base offsets of the segments of each log that has been looked up, by directory name and topic ID.
    listings: BTreeMap<(Arc<str>, Uuid), Arc<[Offset]>>,
    /// The segments that have been opened, by directory name and base offset.
    segments: BTreeMap<(Arc<str>, Offset), SegmentState>,
    stats: WalReplayStats,
}

/// Replays the write-ahead file of log directory `root` into its segments, syncs them and removes the file. Call this
/// after an unclean shutdown.
///
/// # Errors
///
/// Fails on a disk error, or if a block that was durable is corrupt rather than torn. The file is then left unchanged.
pub fn replay(disk: &dyn Disk, root: &Path) -> Result<WalReplayStats, LogError> {
    replay_with_optional_checks(disk, root, true)
}

/// Sets aside the write-ahead file, if there is one, of a log directory that another program has shut down cleanly.
pub(crate) fn skip_replay(disk: &dyn Disk, root: &Path) -> Result<WalReplayStats, DiskError> {
    let file = root.join(WRITE_AHEAD_FILE);
    match disk.file_len(&file) {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(WalReplayStats::default());
        }
        Err(error) => return Err(DiskError::context("measure", &file)(error)),
    }

    let stale_file = keep_as_stale(disk, root)?;

    let reason = "another program has used this log directory since the file was written";
    Ok(WalReplayStats {
        skipped_segments: vec![reason.to_owned()],
        stale_file: Some(stale_file),
        ..WalReplayStats::default()
    })
}

/// Renames the write-ahead file without replacing one that was kept earlier, and returns its new path.
fn keep_as_stale(disk: &dyn Disk, root: &Path) -> Result<PathBuf, DiskError> {
    let entries = disk
        .list_entries(root)
        .map_err(DiskError::context("list", root))?;

    let mut name = STALE_WAL_FILE.to_owned();
    let mut number = 0;
    while entries.iter().any(|entry| entry.name == name) {
        number += 1;
        name = format!("{STALE_WAL_FILE}.{number}");
    }

    let file = root.join(WRITE_AHEAD_FILE);
    let stale_file = root.join(name);
    disk.rename(&file, &stale_file)
        .map_err(DiskError::context("rename", &file))?;
    disk.sync_dir(root)
        .map_err(DiskError::context("sync", root))?;

    Ok(stale_file)
}

/// Implements `replay`. If `verify` is false, the safety checks are skipped; only tests do this, to prove that they
/// fail without those checks.
pub(super) fn replay_with_optional_checks(
    disk: &dyn Disk,
    root: &Path,
    verify: bool,
) -> Result<WalReplayStats, LogError> {
    let Some(mut reader) = WalReader::open(disk, &root.join(WRITE_AHEAD_FILE))? else {
        return Ok(WalReplayStats::default());
    };

    let mut replay = Replay {
        disk,
        log_dir: Arc::from(root),
        verify,
        listings: BTreeMap::new(),
        segments: BTreeMap::new(),
        stats: WalReplayStats::default(),
    };
    replay.restore_file(&mut reader)?;
    drop(reader);

    let mut stats = replay.stats;
    // The restored data must be durable in the segments before the write-ahead file is removed.
    if stats.segments > 0 {
        disk.sync_filesystem(root)
            .map_err(DiskError::context("sync the file system of", root))?;
    }

    if stats.skipped_segments.is_empty() {
        remove_wal_file(disk, root)?;
    } else {
        // The file holds acknowledged records that were not replayed, so it must not be removed.
        stats.stale_file = Some(keep_as_stale(disk, root)?);
    }

    Ok(stats)
}

impl Replay<'_> {
    /// Writes the live blocks of the file to their segments, one window at a time.
    fn restore_file(&mut self, reader: &mut WalReader) -> Result<(), LogError> {
        let live = find_live_blocks(reader, self.verify)?;
        let windows = split_into_windows(&live);

        // This pass also parses every block, so that no segment is changed if one of them is malformed.
        let truncations = self.find_truncations(reader, &windows)?;

        for (index, window) in windows.iter().enumerate() {
            let mut plan = plan_window(self.read_records(reader, window)?);

            // A truncation also discards the writes of earlier windows. `plan_window` has applied those of
            // this window.
            let later_truncations = truncations
                .iter()
                .filter(|truncation| truncation.window > index);
            for truncation in later_truncations {
                let log = (truncation.dir_name.as_str(), truncation.topic_id);
                if let Some(writes) = plan.get_mut(&log) {
                    apply_truncation(writes, truncation.base, truncation.position);
                }
            }

            for ((dir_name, topic_id), writes) in &plan {
                self.restore_log(dir_name, *topic_id, writes)?;
            }
            self.stats.block_count += window.len() as u64;
        }

        self.stats.segments = self.segments.len() as u64;
        Ok(())
    }

    /// Returns the truncation records of all `windows`, in write order.
    fn find_truncations(
        &self,
        reader: &mut WalReader,
        windows: &[&[Range<u64>]],
    ) -> Result<Vec<Truncation>, LogError> {
        let mut truncations = Vec::new();

        for (index, window) in windows.iter().enumerate() {
            for record in self.read_records(reader, window)? {
                if record.change == RecordOperation::Truncation {
                    truncations.push(Truncation {
                        window: index,
                        dir_name: record.dir_name.to_owned(),
                        topic_id: record.topic_id,
                        base: record.base,
                        position: record.position,
                    });
                }
            }
        }

        Ok(truncations)
    }

    /// Returns the records of the blocks in `window`, in write order.
    fn read_records<'r>(
        &self,
        reader: &'r mut WalReader,
        window: &[Range<u64>],
    ) -> Result<Vec<Record<'r>>, LogError> {
        let path = reader.path().to_owned();
        let start = window[0].start;
        let bytes = reader.read(start, window[window.len() - 1].end)?;

        let mut records = Vec::new();
        for block in window {
            let from = (block.start - start) as usize;
            let to = (block.end - start) as usize;
            let contents = &bytes[from..to];

            // The block was intact when it was found, but this read may have come from the device again.
            let is_intact =
                BlockHeader::parse(contents).is_some_and(|header| header.is_intact(contents));
            if self.verify && !is_intact {
                let reason = "a block that was intact is corrupt when it is read again";
                return Err(corruption_error(&path, block.start, reason));
            }

            match wal_block::parse_records(&contents[HEADER_BYTES..]) {
                Some(parsed) => records.extend(parsed),
                None if self.verify => {
                    let reason = "a block has a valid checksum but cannot be parsed";
                    return Err(corruption_error(&path, block.start, reason));
                }
                None => break,
            }
        }

        Ok(records)
    }

    /// Restores the writes of one log to those of its segments that still exist.
    fn restore_log(
        &mut self,
        dir_name: &str,
        topic_id: Uuid,
        writes: &LogWrites<'_>,
    ) -> Result<(), LogError> {
        let dir = PartitionDirPath::new(&self.log_dir, dir_name);

        let bases = match self.listings.entry((Arc::clone(dir.name()), topic_id)) {
            Entry::Occupied(listed) => Arc::clone(listed.get()),
            Entry::Vacant(vacant) => {
                let bases = list_segments(self.disk, &dir.path(), topic_id)?;
                Arc::clone(vacant.insert(bases.into()))
            }
        };

        for (base, writes) in writes {
            // A segment without a file was deleted, and must not be brought back.
            if let Ok(index) = bases.binary_search(base) {
                let next_base = bases.get(index + 1).copied();
                self.restore_segment(&dir, *base, next_base, writes)?;
            }
        }
        Ok(())
    }

    /// Restores `writes` to a segment in order. After a write is rejected, restores nothing more to that segment.
    fn restore_segment(
        &mut self,
        dir: &PartitionDirPath,
        base: Offset,
        next_base: Option<Offset>,
        writes: &[Write<'_>],
    ) -> Result<(), LogError> {
        let id = (Arc::clone(dir.name()), base);
        let cursor = match self.segments.get(&id) {
            Some(SegmentState::Rejected) => return Ok(()),
            Some(SegmentState::Restoring(cursor)) => Some(*cursor),
            None => None,
        };

        let mut target = RestoreTarget::open(self.disk, dir, base, next_base, cursor)?;
        let outcome = if self.verify {
            target.restore(writes)?
        } else {
            target.restore_unchecked(writes)?
        };
        self.stats.bytes += target.written_bytes();

        let state = match outcome {
            RestoreOutcome::Restored => SegmentState::Restoring(target.cursor()),
            RestoreOutcome::Rejected(reason) => {
                let path = dir.segment_file_path(base, "log");
                let message = format!("{}: {reason}", path.display());

                self.stats.skipped_segments.push(message);
                SegmentState::Rejected
            }
        };
        self.segments.insert(id, state);
        Ok(())
    }
}

/// Splits the live blocks into windows, in write order. No window is empty.
fn split_into_windows(live: &LiveBlocks) -> Vec<&[Range<u64>]> {
    let max_window_bytes = live.region_bytes / WINDOWS_PER_REGION;
    let mut windows = Vec::new();

    for region in &live.regions {
        let mut blocks = region.as_slice();

        while let Some(first) = blocks.first() {
            let limit = first.start + max_window_bytes;
            let fitting_count = blocks.partition_point(|block| block.end <= limit);

            let (window, rest) = blocks.split_at(fitting_count.max(1));
            windows.push(window);
            blocks = rest;
        }
    }

    windows
}

/// Returns the writes among `records` that no later truncation among them discards.
fn plan_window(records: Vec<Record<'_>>) -> WindowPlan<'_> {
    let mut plan = WindowPlan::new();

    for record in records {
        let log = (record.dir_name, record.topic_id);

        match record.change {
            RecordOperation::Bytes(data) => {
                let writes = plan.entry(log).or_default().entry(record.base).or_default();
                writes.push((record.position, data));
            }
            RecordOperation::Truncation => {
                if let Some(writes) = plan.get_mut(&log) {
                    apply_truncation(writes, record.base, record.position);
                }
            }
            RecordOperation::PrevBlockCount => {}
        }
    }

    plan
}

/// Discards the bytes of `log` at and after `position` in the segment with base offset `base`.
fn apply_truncation(log: &mut LogWrites<'_>, base: Offset, position: u64) {
    log.retain(|segment_base, _| *segment_base <= base);

    let Some(writes) = log.get_mut(&base) else {
        return;
    };

    writes.retain_mut(|(start, data)| {
        let retained_len = position.saturating_sub(*start).min(data.len() as u64);
        *data = &data[..retained_len as usize];

        !data.is_empty()
    });
}

/// Returns the base offsets of the segments of `topic_id` in a partition directory, in ascending order.
fn list_segments(disk: &dyn Disk, dir: &Path, topic_id: Uuid) -> Result<Vec<Offset>, LogError> {
    match read_owner_allowing_corruption(disk, dir, topic_id)? {
        PartitionDirOwner::Expected => {}
        // Either the creation of the directory never completed, so none of its records were acknowledged, or it now
        // belongs to another topic.
        PartitionDirOwner::Unassigned | PartitionDirOwner::OtherTopic(_) => return Ok(Vec::new()),
    }

    let entries = disk
        .list_entries(dir)
        .map_err(DiskError::context("list", dir))?;

    let files = entries
        .iter()
        .filter_map(|entry| parse_file_name(&entry.name));
    let segments = files.filter(|(_, suffix)| *suffix == "log");

    Ok(segments.map(|(base, _)| base).collect())
}

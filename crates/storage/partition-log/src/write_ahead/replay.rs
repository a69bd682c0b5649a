//! Crash recovery: replays the write-ahead file into the segments before any log is opened.
//!
//! Replay is idempotent and safe to interrupt, because the file is removed only after the segments are synced. A
//! directory or segment that is missing or belongs to another topic was deleted, and none of its data is restored. If
//! another program, such as Apache Kafka, has since written to a log, the write-ahead data is stale; `restore` detects
//! this.

use super::block::{self, RecordOperation};
use super::live_blocks::{self, LiveBlocks, corruption_error};
use super::restore::{RestoreOutcome, RestoreTarget};
use super::{WRITE_AHEAD_FILE, remove_wal_file};
use crate::disk::{Disk, OpenMode};
use crate::error::{DiskError, LogError};
use crate::partition_dir::PartitionDirPath;
use crate::topic_id::{PartitionDirOwner, read_owner_allowing_corruption};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{Offset, Uuid};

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

/// The writes to replay, by directory and topic ID, then by segment, in write order.
type ReplayPlan<'a> = BTreeMap<(&'a str, Uuid), BTreeMap<Offset, Vec<(u64, &'a [u8])>>>;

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

/// Drops a file from the page cache, which after a failed sync can hold data that a power loss would discard.
fn evict_from_cache(disk: &dyn Disk, file: &Path) -> Result<(), DiskError> {
    let forgotten = disk
        .open(file, OpenMode::Read)
        .and_then(|open| open.drop_cache());
    match forgotten {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(DiskError::context("read", file)(error))
        }
        _ => Ok(()),
    }
}

/// Implements `replay`. If `verify` is false, the safety checks are skipped; only tests do this, to prove that they
/// fail without those checks.
pub(super) fn replay_with_optional_checks(
    disk: &dyn Disk,
    root: &Path,
    verify: bool,
) -> Result<WalReplayStats, LogError> {
    let file = root.join(WRITE_AHEAD_FILE);
    evict_from_cache(disk, &file)?;
    let bytes = disk
        .read(&file)
        .map_err(DiskError::context("read", &file))?
        .unwrap_or_default();
    let mut replayed = WalReplayStats::default();
    let mut all = ReplayPlan::new();
    for run in live_blocks::find_live_blocks(&file, &bytes, verify)? {
        replayed.block_count += run.blocks.len() as u64;
        add_blocks_to_plan(&file, &run, verify, &mut all)?;
    }
    let log_dir = Arc::from(root);
    for ((dir, topic_id), segments) in &all {
        restore_writes(
            disk,
            &PartitionDirPath::new(&log_dir, dir),
            *topic_id,
            segments,
            verify,
            &mut replayed,
        )?;
    }
    if replayed.segments > 0 {
        disk.sync_filesystem(root)
            .map_err(DiskError::context("sync the file system of", root))?;
    }
    if !replayed.skipped_segments.is_empty() {
        // The write-ahead file holds acknowledged records that were not replayed, so keep it under another name instead
        // of removing it.
        replayed.stale_file = Some(keep_as_stale(disk, root)?);
    } else {
        remove_wal_file(disk, root)?;
    }
    Ok(replayed)
}

/// Adds the records from one region's live blocks to the replay `plan`, in the order in which they were written.
fn add_blocks_to_plan<'a>(
    file: &Path,
    run: &LiveBlocks<'a>,
    verify: bool,
    plan: &mut ReplayPlan<'a>,
) -> Result<(), LogError> {
    for (at, body) in &run.blocks {
        let records = block::parse_records(body);
        if records.is_none() && !verify {
            break;
        }
        for record in records.ok_or_else(|| {
            corruption_error(
                file,
                *at,
                "a block has a valid checksum but cannot be parsed",
            )
        })? {
            let segments = plan.entry((record.dir_name, record.topic_id)).or_default();
            match record.change {
                RecordOperation::Bytes(data) => segments
                    .entry(record.base)
                    .or_default()
                    .push((record.position, data)),
                RecordOperation::Truncation => {
                    apply_truncation(segments, record.base, record.position)
                }
                RecordOperation::PrevBlockCount => {}
            }
        }
    }
    Ok(())
}

fn apply_truncation(
    segments: &mut BTreeMap<Offset, Vec<(u64, &[u8])>>,
    base: Offset,
    position: u64,
) {
    segments.retain(|known, _| *known <= base);
    let Some(writes) = segments.get_mut(&base) else {
        return;
    };
    writes.retain_mut(|(at, data)| {
        let retained_len = usize::try_from(position.saturating_sub(*at))
            .unwrap_or(usize::MAX)
            .min(data.len());
        *data = &data[..retained_len];
        retained_len > 0
    });
}

fn restore_writes(
    disk: &dyn Disk,
    dir: &PartitionDirPath,
    topic_id: Uuid,
    segments: &BTreeMap<Offset, Vec<(u64, &[u8])>>,
    verify: bool,
    replayed: &mut WalReplayStats,
) -> Result<(), LogError> {
    let path = dir.path();
    match read_owner_allowing_corruption(disk, &path, topic_id)? {
        PartitionDirOwner::Expected => {}
        // Skip this directory. Either its creation never completed, so none of its records were acknowledged, or it now
        // belongs to another topic.
        PartitionDirOwner::Unassigned | PartitionDirOwner::OtherTopic(_) => return Ok(()),
    }
    let names = disk
        .list_entries(&path)
        .map_err(DiskError::context("list", &path))?;
    let bases: Vec<Offset> = names
        .iter()
        .filter_map(|entry| {
            crate::file_names::parse_file_name(&entry.name).filter(|(_, suffix)| *suffix == "log")
        })
        .map(|(base, _)| base)
        .collect();
    for (base, writes) in segments {
        let Ok(at) = bases.binary_search(base) else {
            continue;
        };
        let mut target = RestoreTarget::open(disk, dir, *base, bases.get(at + 1).copied())?;
        for (position, data) in writes {
            let outcome = if verify {
                target.restore(*position, data)
            } else {
                target.restore_unchecked(*position, data)
            };
            match outcome? {
                RestoreOutcome::BytesWritten(bytes) => replayed.bytes += bytes,
                RestoreOutcome::Rejected(reason) => {
                    let log = dir.segment_file_path(*base, "log");
                    replayed
                        .skipped_segments
                        .push(format!("{}: {reason}", log.display()));
                    break;
                }
            }
        }
        replayed.segments += 1;
    }
    Ok(())
}

//! Crash recovery: replays the write-ahead file into the segments before any log is opened.
//!
//! Replay is idempotent and safe to interrupt, because the file is removed only after the segments are synced. A
//! directory or segment that is missing or belongs to another topic was deleted, and none of its data is restored. If
//! another program, such as Apache Kafka, has since written to a log, the write-ahead data is stale; `place` detects
//! this.

use super::block::{self, Change};
use super::live::{self, Run, damaged};
use super::place::{RestoreOutcome, RestoreTarget};
use super::{WRITE_AHEAD_FILE, remove};
use crate::disk::{Disk, OpenMode};
use crate::error::{DiskError, LogError};
use crate::folder::Folder;
use crate::topic_id::{Owner, owner_known};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use types::{Offset, Uuid};

/// Name given to a write-ahead file that was not fully replayed. Replaces any earlier file with this name.
pub const PASSED_BY_FILE: &str = "thalweg.wal.stale";

/// The result of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalReplayStats {
    /// Number of blocks read.
    pub blocks: u64,
    /// Number of bytes written to segments.
    pub bytes: u64,
    /// Number of segments replayed.
    pub segments: u64,
    /// Segments that were partly or entirely skipped because another program has written to them, each with the
    /// evidence.
    pub passed_by: Vec<String>,
}

/// The writes to replay, by directory and topic ID, then by segment, in write order.
type Plan<'a> = BTreeMap<(&'a str, Uuid), BTreeMap<Offset, Vec<(u64, &'a [u8])>>>;

/// Replays the write-ahead file of log directory `root` into its segments, syncs them and removes the file. Call this
/// after an unclean shutdown.
///
/// # Errors
///
/// Fails on a disk error, or if a block that was durable is corrupt rather than torn. The file is then left unchanged.
pub fn replay(disk: &dyn Disk, root: &Path) -> Result<WalReplayStats, LogError> {
    replay_checked(disk, root, true)
}

/// Drops a file from the page cache, which after a failed sync can hold data that a power loss would discard.
fn forget(disk: &dyn Disk, file: &Path) -> Result<(), DiskError> {
    let forgotten = disk.open(file, OpenMode::Read).and_then(|open| open.drop_cache());
    match forgotten {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(DiskError::on("read", file)(error)),
        _ => Ok(()),
    }
}

/// Replays the file. `verify` is false only in negative controls.
pub(super) fn replay_checked(disk: &dyn Disk, root: &Path, verify: bool) -> Result<WalReplayStats, LogError> {
    let file = root.join(WRITE_AHEAD_FILE);
    forget(disk, &file)?;
    let bytes = disk.read(&file).map_err(DiskError::on("read", &file))?.unwrap_or_default();
    let mut replayed = WalReplayStats::default();
    let mut all = Plan::new();
    for run in live::runs(&file, &bytes, verify)? {
        replayed.blocks += run.blocks.len() as u64;
        plan(&file, &run, verify, &mut all)?;
    }
    let log_dir = Arc::from(root);
    for ((folder, topic_id), segments) in &all {
        put_back(disk, &Folder::new(&log_dir, folder), *topic_id, segments, verify, &mut replayed)?;
    }
    if replayed.segments > 0 {
        disk.sync_filesystem(root).map_err(DiskError::on("sync the file system of", root))?;
    }
    if !replayed.passed_by.is_empty() {
        // The file holds acknowledged records that were not replayed, so keep it under another name.
        let aside = root.join(PASSED_BY_FILE);
        disk.rename(&file, &aside).map_err(DiskError::on("rename", &file))?;
        disk.sync_dir(root).map_err(DiskError::on("sync", root))?;
    } else {
        remove(disk, root)?;
    }
    Ok(replayed)
}

/// Adds the records of a run's blocks to the plan, in write order.
fn plan<'a>(file: &Path, run: &Run<'a>, verify: bool, plan: &mut Plan<'a>) -> Result<(), LogError> {
    for (at, body) in &run.blocks {
        let records = block::records(body);
        if records.is_none() && !verify {
            break;
        }
        for record in records.ok_or_else(|| damaged(file, *at, "a block has a valid checksum but cannot be parsed"))? {
            let segments = plan.entry((record.folder, record.topic_id)).or_default();
            match record.change {
                Change::Bytes(data) => segments.entry(record.base).or_default().push((record.position, data)),
                Change::Cut => cut(segments, record.base, record.position),
                Change::Follows => {}
            }
        }
    }
    Ok(())
}

fn cut(segments: &mut BTreeMap<Offset, Vec<(u64, &[u8])>>, base: Offset, position: u64) {
    segments.retain(|known, _| *known <= base);
    let Some(writes) = segments.get_mut(&base) else { return };
    writes.retain_mut(|(at, data)| {
        let kept = usize::try_from(position.saturating_sub(*at)).unwrap_or(usize::MAX).min(data.len());
        *data = &data[..kept];
        kept > 0
    });
}

fn put_back(
    disk: &dyn Disk,
    folder: &Folder,
    topic_id: Uuid,
    segments: &BTreeMap<Offset, Vec<(u64, &[u8])>>,
    verify: bool,
    replayed: &mut WalReplayStats,
) -> Result<(), LogError> {
    let path = folder.path();
    match owner_known(disk, &path, topic_id)? {
        Owner::Asked => {}
        // The directory was never fully created, so none of its records were acknowledged, or it now belongs to another
        // topic.
        Owner::None | Owner::Other(_) => return Ok(()),
    }
    let names = disk.list(&path).map_err(DiskError::on("list", &path))?;
    let bases: Vec<Offset> = names
        .iter()
        .filter_map(|entry| crate::file_names::offset_of_file(&entry.name).filter(|(_, suffix)| *suffix == "log"))
        .map(|(base, _)| base)
        .collect();
    for (base, writes) in segments {
        let Ok(at) = bases.binary_search(base) else { continue };
        let mut place = RestoreTarget::open(disk, folder, *base, bases.get(at + 1).copied())?;
        for (position, data) in writes {
            let placed = if verify { place.put(*position, data) } else { place.put_blindly(*position, data) };
            match placed? {
                RestoreOutcome::Written(bytes) => replayed.bytes += bytes,
                RestoreOutcome::Refused(why) => {
                    let log = folder.file(*base, "log");
                    replayed.passed_by.push(format!("{}: {why}", log.display()));
                    break;
                }
            }
        }
        replayed.segments += 1;
    }
    Ok(())
}

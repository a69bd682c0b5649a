//! Makes the logs in one log directory durable, in two ways:
//!
//! - A group commit syncs the recent writes of all logs to disk together.
//! - A flush syncs a whole log, so that recovery can skip that log.

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::DiskError;
use crate::pending_sync::{PendingLogFlush, PendingLogSync};
use crate::write_ahead::{WriteAheadLog, write_back_chunk_end};
use std::path::{Path, PathBuf};

/// If a group commit (one shared disk sync) covers at most this many files, they are synced directly instead of through
/// the write-ahead file. Group commits with few bytes are an exception; see `MAX_SMALL_COMMIT_BYTES`. For measurements,
/// see docs/rfcs/0002-write-ahead.md.
const FILES_MAX: usize = 2;
/// When a log directory is being synced frequently, a group commit (one shared disk sync) of up to this many bytes uses
/// the write-ahead file even if only one segment has new data. Syncing the segment directly would cost more, because
/// that must also persist the segment's new file length.
const MAX_SMALL_COMMIT_BYTES: u64 = 128 << 10;
/// Maximum number of files or directories synced individually when the write-ahead file cannot be used. Beyond this,
/// the whole file system is synced.
const MAX_INDIVIDUAL_SYNCS: usize = 8;
/// A group commit (one shared disk sync) uses the write-ahead file only if it has at most this many bytes per segment
/// on average. With more data, device throughput is the bottleneck, so writing the data twice would cost more than
/// syncing the segments.
const MAX_WAL_BYTES_PER_FILE: u64 = 256 << 10;
/// Maximum number of newly appended bytes that `write_back_growing_file` writes beyond the range that it was given.
/// Without a limit, continuous appends could keep the disk sync from ever finishing.
const MAX_WRITE_BACK_GROWTH_BYTES: u64 = 16 << 20;

/// The method that a group commit (one shared disk sync) used to make its data durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMethod {
    /// There was nothing to sync.
    NothingToSync,
    /// Each file was synced.
    Files,
    /// The write-ahead file was synced once.
    WalSynced,
    /// The whole file system was synced once.
    FileSystemSynced,
}

/// Makes the writes listed in `tickets` durable. `root` is their log directory.
///
/// # Errors
///
/// Returns the first disk error of the log directory, whether it occurred in this call or was reported to `write_ahead`
/// from elsewhere. Do not retry: the next sync would succeed even though pages were lost.
pub fn commit_pending_syncs(
    disk: &dyn Disk,
    root: &Path,
    write_ahead: Option<&WriteAheadLog>,
    tickets: &[PendingLogSync],
) -> Result<SyncMethod, DiskError> {
    let round = || make_durable(disk, root, write_ahead, tickets);
    match write_ahead {
        Some(write_ahead) => write_ahead.run_commit(round),
        None => round(),
    }
}

fn make_durable(
    disk: &dyn Disk,
    root: &Path,
    write_ahead: Option<&WriteAheadLog>,
    tickets: &[PendingLogSync],
) -> Result<SyncMethod, DiskError> {
    let dirs: Vec<&PathBuf> = distinct_dirs(tickets.iter().flat_map(|ticket| &ticket.dirs));
    let writes: usize = tickets.iter().map(|ticket| ticket.writes.len()).sum();
    if dirs.len() > MAX_INDIVIDUAL_SYNCS {
        return sync_filesystem(disk, root);
    }
    let mut method = SyncMethod::NothingToSync;
    if let Some(write_ahead) = write_ahead
        && should_use_wal(write_ahead, tickets)
        && write_ahead.append(tickets)?
    {
        sync_individually(disk, root, tickets.iter().filter(|ticket| ticket.key.is_none()))?;
        method = SyncMethod::WalSynced;
    } else if writes > MAX_INDIVIDUAL_SYNCS {
        return sync_filesystem(disk, root);
    } else if writes > 0 {
        sync_individually(disk, root, tickets.iter())?;
        method = SyncMethod::Files;
    }
    for dir in dirs {
        sync_partition_dir(disk, dir)?;
        method = if method == SyncMethod::NothingToSync { SyncMethod::Files } else { method };
    }
    Ok(method)
}

fn should_use_wal(write_ahead: &WriteAheadLog, tickets: &[PendingLogSync]) -> bool {
    let (mut files, mut bytes) = (0, 0);
    for write in tickets.iter().filter(|ticket| ticket.key.is_some()).flat_map(|ticket| &ticket.writes) {
        files += 1;
        bytes += write.end - write.start;
    }
    let is_cheaper = match files {
        0 => false,
        1..=FILES_MAX => bytes <= MAX_SMALL_COMMIT_BYTES && write_ahead.is_busy(),
        _ => bytes <= files as u64 * MAX_WAL_BYTES_PER_FILE,
    };
    is_cheaper && bytes <= write_ahead.max_commit_bytes()
}

fn distinct_dirs<'a>(dirs: impl Iterator<Item = &'a PathBuf>) -> Vec<&'a PathBuf> {
    let mut dirs: Vec<_> = dirs.collect();
    dirs.sort();
    dirs.dedup();
    dirs
}

fn sync_individually<'a>(
    disk: &dyn Disk,
    root: &Path,
    tickets: impl Iterator<Item = &'a PendingLogSync>,
) -> Result<(), DiskError> {
    for ticket in tickets {
        for write in &ticket.writes {
            if let Some(file) = write.get_or_reopen_file(disk, root, ticket.key.as_ref())? {
                if ticket.is_low_priority {
                    write_back_growing_file(file.as_ref(), write.start, write.end)
                        .map_err(DiskError::context("write back a file in", root))?;
                }
                file.sync_data().map_err(DiskError::context("sync a file in", root))?;
            }
        }
    }
    Ok(())
}

/// Writes a file range to the device in slices, like [`write_back`](crate::write_ahead::write_back). To keep the device
/// busy, each slice is started before the previous one has finished.
///
/// Data appended to the file in the meantime is written too. Otherwise, the sync that follows would have to write all
/// of that data at once.
fn write_back_growing_file(file: &dyn DiskFile, mut from: u64, mut end: u64) -> std::io::Result<()> {
    let end_max = end + MAX_WRITE_BACK_GROWTH_BYTES;
    file.start_write_back(from, write_back_chunk_end(from, end) - from)?;
    while from < end {
        let to = write_back_chunk_end(from, end);
        if to == end {
            end = file.len()?.min(end_max);
        }
        if to < end {
            file.start_write_back(to, write_back_chunk_end(to, end) - to)?;
        }
        file.write_back(from, to - from)?;
        from = to;
    }
    Ok(())
}

fn sync_filesystem(disk: &dyn Disk, root: &Path) -> Result<SyncMethod, DiskError> {
    disk.sync_filesystem(root).map_err(DiskError::context("sync the file system of", root))?;
    Ok(SyncMethod::FileSystemSynced)
}

/// Performs the first half of a flush: syncs the files of all pending flushes. Afterward, call
/// [`crate::Log::rename_flushed_files`] on each log.
///
/// # Errors
///
/// Returns the first disk error. A failed sync must not be retried.
pub fn flush_files(disk: &dyn Disk, root: &Path, tickets: &[PendingLogFlush]) -> Result<(), DiskError> {
    let files: Vec<&PathBuf> = tickets.iter().flat_map(|ticket| &ticket.files).collect();
    sync_paths(disk, root, &files)
}

/// Makes the contents and lengths of `files` durable. If there are many, syncs the whole file system of the log
/// directory `root` once instead of syncing each file.
///
/// # Errors
///
/// Returns the first disk error. A failed sync must not be retried.
pub fn sync_files(disk: &dyn Disk, root: &Path, files: &[PathBuf]) -> Result<(), DiskError> {
    sync_paths(disk, root, &files.iter().collect::<Vec<_>>())
}

fn sync_paths(disk: &dyn Disk, root: &Path, files: &[&PathBuf]) -> Result<(), DiskError> {
    if files.len() > MAX_INDIVIDUAL_SYNCS {
        return sync_filesystem(disk, root).map(drop);
    }
    for path in files {
        match disk.open(path, OpenMode::Read) {
            Ok(file) => file.sync_data().map_err(DiskError::context("sync", path))?,
            // Retention or a deletion removed the file in the meantime, so its data is no longer needed.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(DiskError::context("open", path)(error)),
        }
    }
    Ok(())
}

/// Performs the second half of a flush: syncs the directories. Afterward, call [`crate::Log::on_flushed`] on each log.
///
/// # Errors
///
/// Returns the first disk error. A failed sync must not be retried.
pub fn flush_names(disk: &dyn Disk, root: &Path, tickets: &[PendingLogFlush]) -> Result<(), DiskError> {
    let dirs = distinct_dirs(tickets.iter().flat_map(|ticket| &ticket.dirs));
    if dirs.len() > MAX_INDIVIDUAL_SYNCS {
        return sync_filesystem(disk, root).map(drop);
    }
    dirs.iter().try_for_each(|dir| sync_partition_dir(disk, dir))
}

/// Syncs a partition directory. A missing directory is not an error: it was renamed when its topic was deleted, so its
/// contents no longer matter.
fn sync_partition_dir(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    match disk.sync_dir(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(DiskError::context("sync the directory", dir)(error))
        }
        _ => Ok(()),
    }
}

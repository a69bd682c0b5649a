//! Makes the logs in one log directory durable, in two ways:
//!
//! - A group commit syncs the recent writes of all logs to disk together.
//! - A flush syncs a whole log, so that recovery can skip that log.

use crate::bulk_sync::{BulkSync, sync_dir_if_exists};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::DiskError;
use crate::pending_sync::{FILES_MAX, MAX_WAL_BYTES_PER_LOG, PendingLogFlush, PendingLogSync};
use crate::write_ahead::{WriteAheadLog, write_back_chunk_end};
use std::path::{Path, PathBuf};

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
    /// The write-ahead file was synced once, but the directories that the tickets list must still be synced. Only
    /// [`try_group_commit`] returns this.
    WalSyncedExceptDirs,
    /// Nothing was synced, because the tickets cannot share a sync. Only [`try_group_commit`] returns this.
    Declined,
}

/// Makes the writes and directories listed in `tickets` durable, on the calling thread. `root` is their log directory.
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

/// Works like [`commit_pending_syncs`], but does not sync many files or directories one after another. It leaves them
/// to the caller, which can commit the tickets separately and concurrently; see [`SyncMethod::Declined`] and
/// [`SyncMethod::WalSyncedExceptDirs`]. One or two tickets are always made fully durable.
///
/// # Errors
///
/// Fails in the same cases as [`commit_pending_syncs`].
pub fn try_group_commit(
    disk: &dyn Disk,
    root: &Path,
    write_ahead: &WriteAheadLog,
    tickets: &[PendingLogSync],
) -> Result<SyncMethod, DiskError> {
    write_ahead.run_commit(|| {
        if tickets.len() <= FILES_MAX {
            return make_durable(disk, root, Some(write_ahead), tickets);
        }

        let is_synced = sync_writes_through_wal(disk, root, write_ahead, tickets)?;
        if !is_synced {
            return Ok(SyncMethod::Declined);
        }

        if tickets.iter().all(|ticket| ticket.dirs.is_empty()) {
            Ok(SyncMethod::WalSynced)
        } else {
            Ok(SyncMethod::WalSyncedExceptDirs)
        }
    })
}

/// Syncs the writes of `tickets` in the cheapest way, and then their directories.
fn make_durable(
    disk: &dyn Disk,
    root: &Path,
    write_ahead: Option<&WriteAheadLog>,
    tickets: &[PendingLogSync],
) -> Result<SyncMethod, DiskError> {
    let dirs = distinct_dirs(tickets.iter().flat_map(|ticket| &ticket.dirs));

    let is_synced_by_wal = match write_ahead {
        Some(write_ahead) => sync_writes_through_wal(disk, root, write_ahead, tickets)?,
        None => false,
    };

    let method = if is_synced_by_wal {
        SyncMethod::WalSynced
    } else if dirs.is_empty() && tickets.iter().all(|ticket| ticket.writes.is_empty()) {
        SyncMethod::NothingToSync
    } else {
        sync_individually(disk, root, tickets.iter())?;
        SyncMethod::Files
    };

    sync_dirs(disk, BulkSync::Sequential, &dirs)?;
    Ok(method)
}

/// Makes the writes of `tickets` durable with the write-ahead file. Returns false if that is not cheaper or not
/// possible. A round of the journal among them is written or abandoned in either case.
fn sync_writes_through_wal(
    disk: &dyn Disk,
    root: &Path,
    write_ahead: &WriteAheadLog,
    tickets: &[PendingLogSync],
) -> Result<bool, DiskError> {
    let is_appended = should_use_wal(write_ahead, tickets) && write_ahead.append(tickets)?;
    if !is_appended {
        if let Some(ticket) = tickets
            .iter()
            .find(|ticket| ticket.pending_round().is_some())
        {
            // If this fails, the round is abandoned, and its logs ask for commits of their own.
            let _is_written = write_ahead.append(std::slice::from_ref(ticket))?;
        }
        return Ok(false);
    }

    let without_wal = tickets.iter().filter(|ticket| ticket.key.is_none());
    sync_individually(disk, root, without_wal)?;
    Ok(true)
}

/// Returns whether one sync of the write-ahead file is possible, and cheaper than a sync of each segment.
fn should_use_wal(write_ahead: &WriteAheadLog, tickets: &[PendingLogSync]) -> bool {
    // Only the logs that have a key can be replayed from the write-ahead file.
    let mut files = 0;
    let mut bytes = 0;
    for ticket in tickets.iter().filter(|ticket| ticket.key.is_some()) {
        files += ticket.writes.len();
        bytes += ticket.unsynced_bytes();
    }

    let has_round = tickets
        .iter()
        .any(|ticket| ticket.pending_round().is_some());
    if (files == 0 && !has_round) || tickets.iter().any(|ticket| ticket.bypasses_wal) {
        return false;
    }

    let max_bytes = write_ahead
        .max_commit_bytes()
        .min(files as u64 * MAX_WAL_BYTES_PER_LOG);
    if bytes > max_bytes {
        return false;
    }

    has_round || files > FILES_MAX || write_ahead.is_busy_for(files)
}

fn distinct_dirs<'a>(dirs: impl Iterator<Item = &'a PathBuf>) -> Vec<&'a PathBuf> {
    let mut dirs: Vec<_> = dirs.collect();
    dirs.sort();
    dirs.dedup();
    dirs
}

/// Syncs each segment file that `tickets` have written to. Skips the files that no longer exist.
fn sync_individually<'a>(
    disk: &dyn Disk,
    root: &Path,
    tickets: impl Iterator<Item = &'a PendingLogSync>,
) -> Result<(), DiskError> {
    for ticket in tickets {
        for write in &ticket.writes {
            let Some(file) = write.get_or_reopen_file(disk, root, ticket.key.as_ref())? else {
                continue;
            };

            if ticket.is_low_priority {
                write_back_growing_file(file.as_ref(), write.start, write.end)
                    .map_err(DiskError::context("write back a file in", root))?;
            }
            file.sync_data()
                .map_err(DiskError::context("sync a file in", root))?;
        }
    }
    Ok(())
}

/// Writes a file range to the device in slices, like [`write_back`](crate::write_ahead::write_back). To keep the device
/// busy, each slice is started before the previous one has finished.
///
/// Data appended to the file in the meantime is written too. Otherwise, the sync that follows would have to write all
/// of that data at once.
fn write_back_growing_file(
    file: &dyn DiskFile,
    mut from: u64,
    mut end: u64,
) -> std::io::Result<()> {
    let end_max = end + MAX_WRITE_BACK_GROWTH_BYTES;
    file.start_write_back(from, write_back_chunk_end(from, end) - from)?;

    // At the start of each iteration, the slice at `from` is already being written.
    while from < end {
        let chunk_end = write_back_chunk_end(from, end);
        if chunk_end == end {
            // The file may have grown in the meantime.
            end = file.len()?.min(end_max);
        }

        if chunk_end < end {
            let next_chunk_end = write_back_chunk_end(chunk_end, end);
            file.start_write_back(chunk_end, next_chunk_end - chunk_end)?;
        }

        file.write_back(from, chunk_end - from)?;
        from = chunk_end;
    }

    Ok(())
}

/// Performs the first half of a flush: syncs the files of all pending flushes. Afterward, call
/// [`crate::Log::rename_flushed_files`] on each log.
///
/// # Errors
///
/// Returns the first disk error. A failed sync must not be retried.
pub fn flush_files(
    disk: &dyn Disk,
    method: BulkSync<'_>,
    tickets: &[PendingLogFlush],
) -> Result<(), DiskError> {
    let files: Vec<&PathBuf> = tickets.iter().flat_map(|ticket| &ticket.files).collect();
    method.run(disk, &files, |path| sync_file_if_exists(disk, path))
}

/// Makes the contents and lengths of `files` durable. If there are many, as when many logs are created, syncs the whole
/// file system of the log directory `root` once instead of syncing each file.
///
/// # Errors
///
/// Returns the first disk error. A failed sync must not be retried.
pub fn sync_files(disk: &dyn Disk, root: &Path, files: &[PathBuf]) -> Result<(), DiskError> {
    BulkSync::FileSystem(root).run(disk, files, |path| sync_file_if_exists(disk, path))
}

/// Makes newly created logs durable. If there are many, syncs the whole file system of the log directory `root` once
/// instead of syncing each directory.
///
/// # Errors
///
/// Returns the first disk error. A failed sync must not be retried.
pub fn sync_new_logs(
    disk: &dyn Disk,
    root: &Path,
    tickets: &[PendingLogSync],
) -> Result<(), DiskError> {
    sync_individually(disk, root, tickets.iter())?;

    let dirs = distinct_dirs(tickets.iter().flat_map(|ticket| &ticket.dirs));
    sync_dirs(disk, BulkSync::FileSystem(root), &dirs)
}

pub(crate) fn sync_file_if_exists(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    match disk.open(path, OpenMode::Read) {
        Ok(file) => file.sync_data().map_err(DiskError::context("sync", path)),
        // Retention or a deletion removed the file in the meantime, so its data is no longer needed.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DiskError::context("open", path)(error)),
    }
}

/// Performs the second half of a flush: syncs the directories. Afterward, call [`crate::Log::on_flushed`] on each log.
///
/// # Errors
///
/// Returns the first disk error. A failed sync must not be retried.
pub fn flush_names(
    disk: &dyn Disk,
    method: BulkSync<'_>,
    tickets: &[PendingLogFlush],
) -> Result<(), DiskError> {
    let dirs = distinct_dirs(tickets.iter().flat_map(|ticket| &ticket.dirs));
    sync_dirs(disk, method, &dirs)
}

fn sync_dirs(disk: &dyn Disk, method: BulkSync<'_>, dirs: &[&PathBuf]) -> Result<(), DiskError> {
    method.run(disk, dirs, |dir| sync_dir_if_exists(disk, dir).map(drop))
}

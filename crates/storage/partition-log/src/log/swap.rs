//! Completes or rolls back a segment swap that was interrupted in Thalweg's or Apache Kafka's cleaner. An interrupted
//! segment split in Kafka leaves the same files.
//!
//! The cleaner swaps segments in four steps:
//!
//! 1. Write and sync the new files with the `.cleaned` suffix.
//! 2. Rename them to `.swap`, last segment first.
//! 3. Rename the old files to `.deleted`.
//! 4. Remove the `.swap` suffix.
//!
//! If a `.cleaned` file still exists, the swap has not taken effect, so the new files are deleted. If only `.swap`
//! files exist, the new segment is complete and may be the only copy of its records, so the swap is completed. Kafka's
//! `LogLoader` does the same.

use super::corruption::{corruption_error, invalid_base_offset_reason};
use crate::batch_scan::ScanBuffer;
use crate::cleaner::CLEANED_SUFFIX;
use crate::disk::{Disk, OpenMode};
use crate::error::{DiskError, LogError};
use crate::file_names::parse_file_name;
use std::ops::Range;
use std::path::Path;
use types::Offset;

pub(crate) const SWAP_SUFFIX: &str = ".swap";
const DELETED_SUFFIX: &str = ".deleted";

/// A segment file with a temporary suffix.
struct SuffixedSegmentFile<'n> {
    name: &'n str,
    /// The file name without the temporary suffix.
    base_name: &'n str,
    base: Offset,
    is_log: bool,
}

/// Returns the segment files among `names` that end in `temp_suffix`.
fn files_with_suffix<'n>(
    names: &'n [(String, bool)],
    temp_suffix: &str,
) -> Vec<SuffixedSegmentFile<'n>> {
    let mut files = Vec::new();

    for (name, _) in names {
        if let Some(base_name) = name.strip_suffix(temp_suffix)
            && let Some((base, suffix)) = parse_file_name(base_name)
        {
            files.push(SuffixedSegmentFile {
                name,
                base_name,
                base,
                is_log: suffix == "log",
            });
        }
    }

    files
}

/// Completes or rolls back any swap indicated by the `names` in a partition directory. Returns false if there was none.
///
/// # Errors
///
/// Fails on a disk error or if a replacement segment is corrupt.
pub(super) fn recover_swap(
    disk: &dyn Disk,
    dir: &Path,
    names: &[(String, bool)],
) -> Result<bool, LogError> {
    let mut swaps = files_with_suffix(names, SWAP_SUFFIX);
    let cleaned = files_with_suffix(names, CLEANED_SUFFIX);
    if swaps.is_empty() && cleaned.is_empty() {
        return Ok(false);
    }

    roll_back_incomplete_swaps(disk, dir, &mut swaps, &cleaned)?;

    if let Some(replaced) = replaced_offsets(disk, dir, &swaps)? {
        remove_replaced_files(disk, dir, names, &replaced)?;

        // Make the removal of the old segments durable before renaming the `.swap` files, so that a crash cannot leave
        // both the old and the new segments.
        sync_dir(disk, dir)?;
    }

    // Rename the log files first. After another crash, a renamed index would be mistaken for that of an old segment.
    swaps.sort_by_key(|file| !file.is_log);
    for file in &swaps {
        let from = dir.join(file.name);
        disk.rename(&from, &dir.join(file.base_name))
            .map_err(DiskError::context("rename", &from))?;
    }

    sync_dir(disk, dir)?;
    Ok(true)
}

/// Removes the `cleaned` files, and those of `swaps` whose swap was not complete, which it also takes off that list.
fn roll_back_incomplete_swaps(
    disk: &dyn Disk,
    dir: &Path,
    swaps: &mut Vec<SuffixedSegmentFile<'_>>,
    cleaned: &[SuffixedSegmentFile<'_>],
) -> Result<(), DiskError> {
    // KAFKA-6264: an interrupted segment split can leave later segments renamed to `.swap` while an earlier one is
    // still `.cleaned`. Discard the `.swap` files at or above the lowest `.cleaned` base offset.
    let lowest_cleaned = cleaned.iter().map(|file| file.base).min();
    let incomplete_from = lowest_cleaned.unwrap_or(Offset(i64::MAX));
    for file in swaps.iter().filter(|file| file.base >= incomplete_from) {
        remove_file(disk, dir, file.name)?;
    }
    swaps.retain(|file| file.base < incomplete_from);

    // Make the removal of the `.swap` files durable before removing the `.cleaned` files. If a crash restored only the
    // `.swap` files, the next startup would treat them as complete.
    sync_dir(disk, dir)?;
    for file in cleaned {
        remove_file(disk, dir, file.name)?;
    }
    Ok(())
}

/// Returns the offsets that the new segments in `swaps` cover, or `None` if only their indexes are left to rename.
fn replaced_offsets(
    disk: &dyn Disk,
    dir: &Path,
    swaps: &[SuffixedSegmentFile<'_>],
) -> Result<Option<Range<Offset>>, LogError> {
    let mut replaced: Option<Range<Offset>> = None;

    for file in swaps.iter().filter(|file| file.is_log) {
        let end = segment_end_offset(disk, &dir.join(file.name), file.base)?;
        replaced = match replaced {
            Some(so_far) => Some(so_far.start.min(file.base)..so_far.end.max(end)),
            None => Some(file.base..end),
        };
    }

    Ok(replaced)
}

/// Removes the files among `names` that belong to old segments with a base offset in `replaced`.
fn remove_replaced_files(
    disk: &dyn Disk,
    dir: &Path,
    names: &[(String, bool)],
    replaced: &Range<Offset>,
) -> Result<(), DiskError> {
    for (name, is_dir) in names {
        let is_temporary = [SWAP_SUFFIX, CLEANED_SUFFIX, DELETED_SUFFIX]
            .iter()
            .any(|suffix| name.ends_with(suffix));
        if *is_dir || is_temporary {
            continue;
        }

        if let Some((base, _)) = parse_file_name(name)
            && replaced.contains(&base)
        {
            remove_file(disk, dir, name)?;
        }
    }

    Ok(())
}

fn remove_file(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), DiskError> {
    let file = dir.join(name);

    // If the log is reopened while the node runs, the cleaner may be removing its own files.
    disk.remove_file_if_exists(&file)
        .map_err(DiskError::context("remove", &file))
}

fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    disk.sync_dir(dir)
        .map_err(DiskError::context("sync the directory", dir))
}

/// Returns the offset after the last batch in a segment file, or `base` if it is empty.
fn segment_end_offset(disk: &dyn Disk, log: &Path, base: Offset) -> Result<Offset, LogError> {
    let file = disk
        .open(log, OpenMode::Read)
        .map_err(DiskError::context("open", log))?;
    let size = file.len().map_err(DiskError::context("measure", log))?;

    let mut buffer = ScanBuffer::default();
    let mut position = 0;
    let mut end = base;
    while position < size {
        let header = match buffer.read_batch(file.as_ref(), log, position, size) {
            Ok(header) => header,
            Err(invalid) => {
                let reason = invalid.into_corruption(log)?;
                return Err(corruption_error(log.to_owned(), position, reason));
            }
        };

        if header.base_offset < end {
            let reason = invalid_base_offset_reason(header.base_offset, end);
            return Err(corruption_error(log.to_owned(), position, reason));
        }

        end = header.next_offset();
        position += header.size as u64;
    }

    Ok(end)
}

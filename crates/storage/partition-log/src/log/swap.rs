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

use super::corruption_error;
use crate::batch_scan::{InvalidBatchReason, ScanBuffer};
use crate::cleaner::CLEANED_SUFFIX;
use crate::disk::{Disk, OpenMode};
use crate::error::{DiskError, LogError};
use crate::file_names::parse_file_name;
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

fn files_with_suffix<'n>(names: &'n [(String, bool)], mark: &str) -> Vec<SuffixedSegmentFile<'n>> {
    let of_segment = |(name, _): &'n (String, bool)| {
        let base_name = name.strip_suffix(mark)?;
        let (base, suffix) = parse_file_name(base_name)?;
        Some(SuffixedSegmentFile {
            name,
            base_name,
            base,
            is_log: suffix == "log",
        })
    };
    names.iter().filter_map(of_segment).collect()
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
    let (mut swaps, cleaned) = (
        files_with_suffix(names, SWAP_SUFFIX),
        files_with_suffix(names, CLEANED_SUFFIX),
    );
    if swaps.is_empty() && cleaned.is_empty() {
        return Ok(false);
    }
    let remove = |name: &str| {
        let file = dir.join(name);
        // If the log is reopened while the node runs, the cleaner may be removing its own files.
        disk.remove_file_if_exists(&file)
            .map_err(DiskError::context("remove", &file))
    };
    let sync = || {
        disk.sync_dir(dir)
            .map_err(DiskError::context("sync the directory", dir))
    };
    // KAFKA-6264: an interrupted segment split can leave later segments renamed to `.swap` while an earlier one is
    // still `.cleaned`. Discard the `.swap` files at or above the lowest `.cleaned` base offset.
    let unready = cleaned
        .iter()
        .map(|file| file.base)
        .min()
        .unwrap_or(Offset(i64::MAX));
    swaps
        .iter()
        .filter(|file| file.base >= unready)
        .try_for_each(|file| remove(file.name))?;
    swaps.retain(|file| file.base < unready);
    // Make the removal of the `.swap` files durable before removing the `.cleaned` files. If a crash restored only the
    // `.swap` files, the next startup would treat them as complete.
    sync()?;
    cleaned.iter().try_for_each(|file| remove(file.name))?;
    let mut replaced: Option<(Offset, Offset)> = None;
    for file in swaps.iter().filter(|file| file.is_log) {
        let end = segment_end_offset(disk, &dir.join(file.name), file.base)?;
        let (from, to) = replaced.unwrap_or((file.base, end));
        replaced = Some((from.min(file.base), to.max(end)));
    }
    if let Some((from, to)) = replaced {
        let is_old = |name: &str| {
            let has_mark = [SWAP_SUFFIX, CLEANED_SUFFIX, DELETED_SUFFIX]
                .iter()
                .any(|mark| name.ends_with(mark));
            !has_mark && parse_file_name(name).is_some_and(|(base, _)| base >= from && base < to)
        };
        names
            .iter()
            .filter(|(name, is_dir)| !is_dir && is_old(name))
            .try_for_each(|(name, _)| remove(name))?;
        // Make the removal of the old segments durable before renaming the `.swap` files, so that a crash cannot leave
        // both the old and the new segments.
        sync()?;
    }
    swaps.sort_by_key(|file| !file.is_log);
    for file in &swaps {
        let from = dir.join(file.name);
        disk.rename(&from, &dir.join(file.base_name))
            .map_err(DiskError::context("rename", &from))?;
    }
    sync()?;
    Ok(true)
}

/// Returns the offset after the last batch in a segment file, or `base` if it is empty.
fn segment_end_offset(disk: &dyn Disk, log: &Path, base: Offset) -> Result<Offset, LogError> {
    let file = disk
        .open(log, OpenMode::Read)
        .map_err(DiskError::context("open", log))?;
    let size = file.len().map_err(DiskError::context("measure", log))?;
    let (mut window, mut position, mut end) = (ScanBuffer::default(), 0, base);
    while position < size {
        match window.read_batch(file.as_ref(), log, position, size) {
            Ok(header) if header.base_offset >= end => {
                end = header.next_offset();
                position += header.size as u64;
            }
            Ok(header) => {
                let reason = format!(
                    "batch has invalid base offset {}; the preceding data ends at offset {end}",
                    header.base_offset
                );
                return Err(corruption_error(log.to_owned(), position, reason));
            }
            Err(InvalidBatchReason::Disk(error)) => return Err(error.into()),
            Err(InvalidBatchReason::LegacyFormat(version)) => {
                let path = log.to_owned();
                return Err(LogError::LegacyFormat { path, version });
            }
            Err(InvalidBatchReason::Bytes(reason)) => {
                return Err(corruption_error(log.to_owned(), position, reason));
            }
        }
    }
    Ok(end)
}

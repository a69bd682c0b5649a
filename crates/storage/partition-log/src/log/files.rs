//! Lists the files in a partition directory.

use super::swap;
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use crate::file_names::{parse_file_name, segment_file_path};
use crate::producers::SNAPSHOT;
use crate::segment::Segment;
use crate::txn_index_checksum::TxnIndexChecksum;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use types::Offset;

/// The name of the segment list in a partition directory. The file exists only if the log has had a closed segment.
pub const SEGMENT_LIST_FILE: &str = ".thalweg-segment-list.deleted";
/// The name of the transaction index list. The file exists only if the log has had an aborted transaction.
pub(super) const TXN_INDEX_LIST_FILE: &str = ".thalweg-txnindex-list.deleted";
/// The name of the file with the tombstone removal offset. It exists only if that offset has been above zero.
pub(super) const REMOVAL_OFFSET_FILE: &str = "thalweg.tombstone-removal-offset";
/// File suffixes that are found at startup only if an operation was interrupted. Files ending in `.swap` are handled by
/// the `swap` module.
const TEMP_SUFFIXES: &[&str] = &["deleted", "cleaned", "tmp"];
/// The suffix of an empty file that exists while the indexes of a segment's flushed records are being rebuilt.
pub(super) const INDEX_REBUILD_MARKER: &str = "index.rebuild.tmp";

/// The parts of a roll marker's name around the base offset. Kafka removes the file because of its suffix, before it
/// can compact the segment.
const ROLL_MARKER_AFFIXES: (&str, &str) = (".thalweg-unsynced-", ".deleted");

/// Returns the name of the roll marker of the segment with base offset `base`. See the `roll_markers` module.
pub(super) fn roll_marker_name(base: Offset) -> String {
    let (prefix, suffix) = ROLL_MARKER_AFFIXES;
    format!("{prefix}{:020}{suffix}", base.0)
}

fn parse_roll_marker_name(name: &str) -> Option<Offset> {
    let (prefix, suffix) = ROLL_MARKER_AFFIXES;
    let digits = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
    digits.parse().ok().map(Offset)
}

/// Returns whether opening the log removes this file. While a node runs, the cleaner or a delayed deletion can remove
/// such a file at any time, without the log's lock.
pub(super) fn is_temporary_file(name: &str) -> bool {
    name.rsplit_once('.')
        .is_some_and(|(_, suffix)| TEMP_SUFFIXES.contains(&suffix))
}

/// The segment and index files in a partition directory, with their sizes.
#[derive(Default)]
pub(super) struct SegmentFileListing {
    pub(super) logs: BTreeMap<Offset, u64>,
    pub(super) other_file_sizes: BTreeMap<(Offset, String), u64>,
    /// The base offsets in the names of the roll markers.
    pub(super) roll_markers: BTreeSet<Offset>,
    pub(super) has_epochs: bool,
    pub(super) has_removal_offset: bool,
    pub(super) has_segment_list: bool,
    pub(super) has_txn_index_list: bool,
}

impl SegmentFileListing {
    /// Returns a [`Segment`] for each log file in the listing, with its entry in `txn_indexes`. The segments' indexes
    /// are not loaded yet.
    pub(super) fn segments(
        &self,
        txn_indexes: &BTreeMap<Offset, TxnIndexChecksum>,
    ) -> Vec<Segment> {
        let mut segments = Vec::with_capacity(self.logs.len());

        for (base, size) in &self.logs {
            let mut segment = Segment::from_dir_listing(*base, *size);
            segment.txn_index = txn_indexes.get(base).copied().unwrap_or_default();
            segments.push(segment);
        }

        segments
    }

    /// Returns whether the index or snapshot file with this offset and suffix exists.
    pub(super) fn contains(&self, offset: Offset, suffix: &str) -> bool {
        self.file_size(offset, suffix).is_some()
    }

    /// Returns the size in bytes of an index, or `None` if the file does not exist.
    pub(super) fn file_size(&self, offset: Offset, suffix: &str) -> Option<u64> {
        self.other_file_sizes
            .get(&(offset, suffix.to_owned()))
            .copied()
    }

    /// Returns the offsets of the files with this suffix, in ascending order.
    pub(super) fn offsets_of(&self, suffix: &str) -> Vec<Offset> {
        let files = self.other_file_sizes.keys();
        let matching = files.filter(|(_, file_suffix)| file_suffix == suffix);
        matching.map(|(offset, _)| *offset).collect()
    }

    /// Returns whether the files are those that [`super::Log::create`] leaves for a log that starts at offset 0.
    pub(super) fn is_never_written(&self) -> bool {
        self.logs.len() == 1
            && self.logs.get(&Offset::ZERO) == Some(&0)
            && self.other_file_sizes.is_empty()
            && !self.has_epochs
            && !self.has_removal_offset
            && !self.has_segment_list
    }

    /// Returns whether the offset index and the time index of the segment at `base` both exist and are empty.
    pub(super) fn has_empty_indexes(&self, base: Offset) -> bool {
        self.file_size(base, "index") == Some(0) && self.file_size(base, "timeindex") == Some(0)
    }

    /// Adds the file `name` in the partition directory `dir` to the listing.
    fn add_file(&mut self, disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), DiskError> {
        self.has_epochs |= name == crate::epochs::CHECKPOINT_FILE_NAME;
        self.has_removal_offset |= name == REMOVAL_OFFSET_FILE;

        let Some((base, suffix)) = parse_file_name(name) else {
            return Ok(());
        };

        let size = if matches!(suffix, "log" | "index" | "timeindex" | "txnindex") {
            let path = dir.join(name);
            disk.file_len(&path)
                .map_err(DiskError::context("measure", &path))?
        } else {
            0
        };

        if suffix == "log" {
            self.logs.insert(base, size);
        } else {
            self.other_file_sizes
                .insert((base, suffix.to_owned()), size);
        }
        Ok(())
    }

    /// Durably removes the offset index of the segment at `base`, if it is in the listing.
    fn remove_offset_index(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        base: Offset,
    ) -> Result<(), DiskError> {
        let listed = self.other_file_sizes.remove(&(base, "index".to_owned()));
        if listed.is_none() {
            return Ok(());
        }

        let index = segment_file_path(dir, base, "index");
        disk.remove_file(&index)
            .map_err(DiskError::context("remove", &index))?;
        disk.sync_dir(dir).map_err(DiskError::context("sync", dir))
    }
}

/// Returns the offsets of the producer snapshots in a partition directory, in ascending order. Changes nothing.
pub(super) fn list_snapshots(disk: &dyn Disk, dir: &Path) -> Result<Vec<Offset>, DiskError> {
    let names = disk
        .list_names(dir)
        .map_err(DiskError::context("list", dir))?;

    let snapshots = names
        .iter()
        .filter_map(|(name, _)| parse_file_name(name))
        .filter(|(_, suffix)| *suffix == SNAPSHOT);
    Ok(snapshots.map(|(offset, _)| offset).collect())
}

/// Completes or undoes the operations that a crash has interrupted, and lists the remaining files.
///
/// Call this only before the log is opened. The temporary files of an open log belong to the cleaner, a flush or a
/// delayed deletion, which run on other threads.
pub(super) fn clean_up_and_list_files(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<SegmentFileListing, LogError> {
    let list_names = || {
        disk.list_names(dir)
            .map_err(DiskError::context("list", dir))
    };
    let mut names = list_names()?;

    let has_recovered_swap = swap::recover_swap(disk, dir, &names)?;
    if has_recovered_swap {
        names = list_names()?;
    }

    let mut files = SegmentFileListing::default();
    for (name, _) in names {
        if name == SEGMENT_LIST_FILE {
            files.has_segment_list = true;
            continue;
        }
        if name == TXN_INDEX_LIST_FILE {
            files.has_txn_index_list = true;
            continue;
        }

        if let Some(base) = parse_roll_marker_name(&name) {
            files.roll_markers.insert(base);
            continue;
        }

        // Repeat an interrupted rebuild by removing the offset index, which sorts before the marker.
        if let Some((base, INDEX_REBUILD_MARKER)) = parse_file_name(&name) {
            files.remove_offset_index(disk, dir, base)?;
        }

        if is_temporary_file(&name) {
            let file = dir.join(&name);
            disk.remove_file_if_exists(&file)
                .map_err(DiskError::context("remove", &file))?;
        } else {
            files.add_file(disk, dir, &name)?;
        }
    }

    // The marker of a removed segment must not apply to a later one with the same base offset.
    let logs = &files.logs;
    for base in files
        .roll_markers
        .extract_if(.., |base| !logs.contains_key(base))
    {
        let file = dir.join(roll_marker_name(base));
        disk.remove_file_if_exists(&file)
            .map_err(DiskError::context("remove", &file))?;
    }

    Ok(files)
}

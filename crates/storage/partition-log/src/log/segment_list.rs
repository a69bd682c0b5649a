//! The segment list: the closed segments that a log should have. Without it, a log could not tell a removed segment
//! from one that retention or compaction deleted. See `docs/rfcs/0006-recovery.md`.
//!
//! Invariant: a segment leaves the list durably before this log removes its files. A listed segment that has no file
//! was therefore removed by something else. The list may lack segments after a crash, which only hides their loss.
//!
//! The file's name ends in `.deleted` on purpose. Apache Kafka, which does not maintain the list, removes such files
//! when it opens a log, before it deletes or compacts any segment. The next start of Thalweg then begins a new list.
//!
//! The list also has the size of each segment, and only that shows that a segment has lost its last batches. An offset
//! gap does not, whatever the cleanup policy is: the log may be the copy of one that was compacted.
//!
//! The format is text: the line `version 2`, and one line for each segment. It has the base offset, the size in bytes
//! (0 if unknown) and the CRC-32C of both. Version 1 had no sizes. A reader stops at the first invalid line.

use super::files::{SEGMENT_LIST_FILE, SegmentFileListing};
use super::list_change::ListChange;
use super::{Log, LogOptions};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{DiskError, ReadError};
use crate::file_names::segment_file_path;
use crate::removal::{RemovalReason, log_removal};
use crate::segment::Segment;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use types::Offset;

const HEADER: &str = "version 2";
const HEADER_WITHOUT_SIZES: &str = "version 1";
const UNKNOWN_SIZE: u64 = 0;

/// One line of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ListedSegment {
    base: Offset,
    /// The size in bytes, or [`UNKNOWN_SIZE`].
    size: u64,
}

impl ListedSegment {
    fn of_unknown_size(base: Offset) -> Self {
        Self {
            base,
            size: UNKNOWN_SIZE,
        }
    }
}

impl Log {
    /// Returns the offsets of the segments whose files are missing, oldest first. Omits those below the local log start
    /// offset, which no reader needs.
    pub fn missing_segments(&self) -> impl Iterator<Item = Range<Offset>> {
        self.segments
            .windows(2)
            .filter(|pair| pair[0].is_missing && pair[1].base > self.log_start)
            .map(|pair| pair[0].base..pair[1].base)
    }

    /// Prepares the removal of the segments at the indexes `removed`: logs it, and takes them off the segment list.
    /// Every removal of segments starts here. `replacement` is the base offset of a segment that takes their place.
    ///
    /// Waits for the disk, unless the `unlisting` module has already changed the list.
    pub(super) fn begin_removal(
        &mut self,
        removed: Range<usize>,
        replacement: Option<Offset>,
        reason: RemovalReason,
    ) -> Result<(), DiskError> {
        let segments = &self.segments[removed.clone()];
        let Some(first) = segments.first() else {
            return Ok(());
        };

        let start = first.base;
        let end = self.segments.get(removed.end).map(|next| next.base);
        if segments.iter().any(|segment| segment.size > 0) {
            log_removal(&self.partition_dir.path(), start, end, reason);
        }

        // The `unlisting` module may already have made exactly this change durable.
        let is_unlisted = match self.take_durable_list_change() {
            Some(change) => {
                change.removed.start == start
                    && Some(change.removed.end) == end
                    && change.replacement == replacement
            }
            None => false,
        };
        // The list has only closed segments, so a log with one segment has nothing to take off it.
        let has_list = self.segments.len() > 1;
        if is_unlisted || !has_list {
            return Ok(());
        }

        self.unlist_segments(removed, replacement)
    }

    /// Durably rewrites the list without the segments at the indexes `removed`, and with their `replacement`.
    fn unlist_segments(
        &mut self,
        removed: Range<usize>,
        replacement: Option<Offset>,
    ) -> Result<(), DiskError> {
        // A crash can leave either the replacement or the old segment with that base offset.
        let replacement = replacement.map(ListedSegment::of_unknown_size);

        let mut remaining = list_entries(&self.segments);
        remaining.splice(removed, replacement);
        // The last remaining segment is the active one, which is not listed.
        let _active = remaining.pop();
        self.replace_segment_list(&remaining)
    }

    /// Adds the active segment, which is about to be closed, to the list. A roll is on the produce path, so the list
    /// is synced only if `needs_sync`. Otherwise recovery notices a lost end until the next flush syncs the list.
    pub(super) fn extend_segment_list(&self, needs_sync: bool) -> Result<(), DiskError> {
        let file = self.overwrite_segment_list(list_entries(&self.segments))?;
        if !needs_sync {
            return Ok(());
        }

        let path = self.partition_dir.join(SEGMENT_LIST_FILE);
        file.sync_data()
            .map_err(DiskError::context("sync", &path))?;

        let may_be_new_file = self.segments.len() == 1;
        if may_be_new_file {
            self.sync_dir()?;
        }
        Ok(())
    }

    /// Writes the current sizes to a list that has the right segments or does not exist. Does not sync.
    pub(super) fn refresh_segment_list(&self) -> Result<(), DiskError> {
        match self.overwrite_segment_list(self.closed_entries()) {
            // The log must stay open, so that retention can free the disk. The next roll writes the list.
            Err(error) if error.is_resource_shortage() => Ok(()),
            result => result.map(drop),
        }
    }

    /// Writes the list as it will be after `change`, in place and without a sync. A crash can leave any mix of old and
    /// new lines, which is safe while all segments still exist.
    pub(super) fn shorten_segment_list(
        &self,
        change: &ListChange,
    ) -> Result<Arc<dyn DiskFile>, DiskError> {
        let text = encode(&apply_change(self.closed_entries(), change));
        let file = self.write_segment_list(&text)?;

        let path = self.partition_dir.join(SEGMENT_LIST_FILE);
        file.set_len(text.len() as u64)
            .map_err(DiskError::context("cut", &path))?;

        Ok(file)
    }

    /// Writes the list in place. Lines keep their positions, so an interrupted write damages only those that change.
    fn overwrite_segment_list(
        &self,
        mut entries: Vec<ListedSegment>,
    ) -> Result<Arc<dyn DiskFile>, DiskError> {
        if let Some(change) = self.pending_list_change() {
            entries = apply_change(entries, &change);
        }

        self.write_segment_list(&encode(&entries))
    }

    fn write_segment_list(&self, text: &str) -> Result<Arc<dyn DiskFile>, DiskError> {
        let path = self.partition_dir.join(SEGMENT_LIST_FILE);

        let file = self
            .disk
            .open(&path, OpenMode::Write)
            .map_err(DiskError::context("open", &path))?;
        file.write_all_at(&[text.as_bytes()], 0)
            .map_err(DiskError::context("write", &path))?;

        Ok(file)
    }

    /// Makes the list match the segments of a log that has just been opened. `loaded` is the list before recovery.
    pub(super) fn reconcile_segment_list(&self, loaded: &SegmentList) -> Result<(), DiskError> {
        let closed = self.closed_entries();
        let is_unchanged = loaded.matches_file && loaded.entries == closed;
        if is_unchanged {
            return Ok(());
        }

        // A log that Kafka wrote has no list yet. Writing it without a sync keeps the first start fast.
        let is_first_list = loaded.matches_file && loaded.entries.is_empty();
        if is_first_list {
            return self.refresh_segment_list();
        }

        self.replace_segment_list(&closed)
    }

    fn replace_segment_list(&self, closed: &[ListedSegment]) -> Result<(), DiskError> {
        let path = self.partition_dir.join(SEGMENT_LIST_FILE);
        let replaced = self
            .disk
            .replace_atomically(&path, encode(closed).as_bytes());

        match replaced.map_err(DiskError::context("write", &path)) {
            // Retention must be able to free a full disk. The next roll or startup writes the list again.
            Err(error) if error.is_resource_shortage() => {
                self.remove_file_if_exists(&path)?;
                self.sync_dir()
            }
            result => result,
        }
    }

    fn closed_entries(&self) -> Vec<ListedSegment> {
        let mut entries = list_entries(&self.segments);
        let _active = entries.pop();
        entries
    }
}

/// The segment list that was found when a log was opened.
pub(super) struct SegmentList {
    entries: Vec<ListedSegment>,
    /// Whether the file is absent, or has nothing but the lines of `entries`.
    matches_file: bool,
}

impl SegmentList {
    /// Reads the list in the partition directory `dir`, whose contents are `files`.
    pub(super) fn load(
        disk: &dyn Disk,
        dir: &Path,
        files: &SegmentFileListing,
    ) -> Result<SegmentList, DiskError> {
        if !files.has_segment_list {
            return Ok(SegmentList {
                entries: Vec::new(),
                matches_file: true,
            });
        }

        let path = dir.join(SEGMENT_LIST_FILE);
        let bytes = disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;
        let bytes = bytes.unwrap_or_default();

        let entries = decode(&String::from_utf8_lossy(&bytes));
        let matches_file = encode(&entries).as_bytes() == bytes;
        Ok(SegmentList {
            entries,
            matches_file,
        })
    }

    /// Compares the closed segments with their listed sizes. Records that a segment has lost from its end then count
    /// as a missing segment, until the file is restored.
    pub(super) fn check_sizes(
        &mut self,
        disk: &dyn Disk,
        options: &LogOptions,
        files: &mut SegmentFileListing,
    ) -> Result<(), DiskError> {
        for entry in self.entries.clone() {
            self.check_size(disk, options, files, entry)?;
        }
        Ok(())
    }

    /// Compares one closed segment with its listed size. If they differ, updates the list and removes the files that
    /// no longer apply.
    fn check_size(
        &mut self,
        disk: &dyn Disk,
        options: &LogOptions,
        files: &mut SegmentFileListing,
        entry: ListedSegment,
    ) -> Result<(), DiskError> {
        // A listed segment without a file gets a placeholder later.
        let Some(&size) = files.logs.get(&entry.base) else {
            return Ok(());
        };
        // The last segment is the active one, so its size may differ from the listed one.
        let Some((&next_base, _)) = files.logs.range(entry.base.plus(1)..).next() else {
            return Ok(());
        };

        // A segment that compaction may have rewritten is synced. A crash can shorten any other segment until it has
        // been flushed, and recovery then ends the log there.
        let may_be_compacted = !files.roll_markers.contains(&entry.base)
            && (options.config.is_compacted || next_base <= options.first_dirty_offset);
        let was_synced =
            options.had_clean_shutdown || may_be_compacted || next_base <= options.synced_end();
        match compare_with_listed_size(entry, size, was_synced, files) {
            SizeChange::None => {}
            SizeChange::Emptied => {
                // Without its file, the segment counts as missing, not as emptied by compaction.
                let path = options.partition_dir.segment_file_path(entry.base, "log");
                disk.remove_file(&path)
                    .map_err(DiskError::context("remove", &path))?;
                files.logs.remove(&entry.base);
            }
            change @ (SizeChange::Shrunk | SizeChange::Grown) => {
                let segment = Segment::from_dir_listing(entry.base, size);
                let Some(end) = find_end(disk, options, segment, next_base)? else {
                    return Ok(());
                };
                remove_indexes(disk, &options.partition_dir.path(), entry.base, files)?;

                // A restored file has the records that counted as missing.
                self.remove_entries_in(entry.base.plus(1)..end);

                if change == SizeChange::Shrunk && end < next_base {
                    // An entry without a file makes the lost offsets count as a missing segment.
                    self.add_entry(end);
                }
            }
        }
        Ok(())
    }

    fn remove_entries_in(&mut self, offsets: Range<Offset>) {
        self.entries.retain(|entry| !offsets.contains(&entry.base));
        self.matches_file = false;
    }

    fn add_entry(&mut self, base: Offset) {
        if let Err(index) = self.entries.binary_search_by_key(&base, |entry| entry.base) {
            self.entries
                .insert(index, ListedSegment::of_unknown_size(base));
            self.matches_file = false;
        }
    }

    /// Adds a placeholder to `segments` for each listed segment that has no file, so that the log start offset does
    /// not move and reads do not skip the gap.
    ///
    /// Segments after the last file get none. A crash can remove those, and the recovery point and the high watermark
    /// reveal whether they had been synced.
    pub(super) fn add_placeholders(&self, segments: &mut Vec<Segment>) {
        let present = Vec::from_iter(segments.iter().map(|segment| segment.base));
        let Some(last) = present.last() else {
            return;
        };

        for entry in self.entries.iter().take_while(|entry| entry.base < *last) {
            if present.binary_search(&entry.base).is_err() {
                segments.push(Segment::missing(entry.base));
            }
        }
        segments.sort_by_key(|segment| segment.base);
    }
}

/// Returns the base offsets of the closed segments that the log in the partition directory `dir` should have, with their
/// sizes in bytes if those are known. The list is empty if the log has none.
///
/// # Errors
///
/// Fails on a disk error.
pub fn listed_segments(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<BTreeMap<Offset, Option<u64>>, DiskError> {
    let entries = read_entries(disk, dir)?.into_iter();
    let known_size = |size| (size != UNKNOWN_SIZE).then_some(size);

    Ok(entries
        .map(|entry| (entry.base, known_size(entry.size)))
        .collect())
}

/// Durably removes the size of the segment with base offset `base` from the list in the partition directory `dir`.
/// Call this before replacing a segment of a log that is not open. A shorter file would otherwise count as damaged.
///
/// # Errors
///
/// Fails on a disk error.
pub fn forget_segment_size(disk: &dyn Disk, dir: &Path, base: Offset) -> Result<(), DiskError> {
    let mut entries = read_entries(disk, dir)?;

    let Some(entry) = entries.iter_mut().find(|entry| entry.base == base) else {
        return Ok(());
    };
    entry.size = UNKNOWN_SIZE;

    let path = dir.join(SEGMENT_LIST_FILE);
    disk.replace_atomically(&path, encode(&entries).as_bytes())
        .map_err(DiskError::context("write", &path))
}

fn read_entries(disk: &dyn Disk, dir: &Path) -> Result<Vec<ListedSegment>, DiskError> {
    let path = dir.join(SEGMENT_LIST_FILE);
    let bytes = disk
        .read(&path)
        .map_err(DiskError::context("read", &path))?;

    Ok(decode(&String::from_utf8_lossy(&bytes.unwrap_or_default())))
}

/// How the file of a closed segment differs from its entry in the list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SizeChange {
    /// No difference that the list must account for.
    None,
    /// The file had records, and is now empty.
    Emptied,
    Shrunk,
    Grown,
}

/// Compares the `size` of a segment's file with its `entry`. Reports a loss only if the segment `was_synced`.
fn compare_with_listed_size(
    entry: ListedSegment,
    size: u64,
    was_synced: bool,
    files: &SegmentFileListing,
) -> SizeChange {
    if entry.size != UNKNOWN_SIZE && size > entry.size {
        return SizeChange::Grown;
    }
    if !was_synced {
        return SizeChange::None;
    }

    let has_shrunk = size < entry.size;
    let had_records = has_shrunk || has_time_entries(files, entry.base);
    if size == 0 && had_records {
        SizeChange::Emptied
    } else if has_shrunk {
        SizeChange::Shrunk
    } else {
        SizeChange::None
    }
}

/// Returns whether the time index of a segment has entries. That of a segment which compaction has emptied has none.
fn has_time_entries(files: &SegmentFileListing, base: Offset) -> bool {
    files
        .file_size(base, "timeindex")
        .is_some_and(|bytes| bytes > 0)
}

/// Returns the offset after the last batch of `segment`. Returns `None` if the segment is corrupt, which recovery and
/// the scrubber detect without the list.
fn find_end(
    disk: &dyn Disk,
    options: &LogOptions,
    mut segment: Segment,
    next_base: Offset,
) -> Result<Option<Offset>, DiskError> {
    let mut end = segment.base;
    let scanned = segment.scan_for_batch(disk, &options.partition_dir, 0, |header| {
        end = header.next_offset();
        false
    });

    match scanned {
        Ok(_) if segment.base < end && end <= next_base => Ok(Some(end)),
        Err(ReadError::Disk(error)) => Err(error),
        Ok(_) | Err(_) => Ok(None),
    }
}

/// Durably removes the indexes of a segment, so that they are rebuilt.
pub(super) fn remove_indexes(
    disk: &dyn Disk,
    dir: &Path,
    base: Offset,
    files: &mut SegmentFileListing,
) -> Result<(), DiskError> {
    // A transaction index is rebuilt only if the offset index is missing too, so that one goes first.
    for suffix in ["index", "timeindex", "txnindex"] {
        let path = segment_file_path(dir, base, suffix);

        disk.remove_file_if_exists(&path)
            .map_err(DiskError::context("remove", &path))?;
        disk.sync_dir(dir)
            .map_err(DiskError::context("sync", dir))?;

        files.other_file_sizes.remove(&(base, suffix.to_owned()));
    }
    Ok(())
}

fn list_entries(segments: &[Segment]) -> Vec<ListedSegment> {
    let entry = |segment: &Segment| ListedSegment {
        base: segment.base,
        size: segment.size,
    };

    segments.iter().map(entry).collect()
}

fn apply_change(entries: Vec<ListedSegment>, change: &ListChange) -> Vec<ListedSegment> {
    let mut changed = Vec::with_capacity(entries.len());

    for entry in entries {
        if change.replacement == Some(entry.base) {
            changed.push(ListedSegment::of_unknown_size(entry.base));
        } else if !change.removed.contains(&entry.base) {
            changed.push(entry);
        }
    }

    changed
}

fn encode(entries: &[ListedSegment]) -> String {
    let mut text = format!("{HEADER}\n");

    for entry in entries {
        let fields = format!("{:020} {:010}", entry.base.0, entry.size);
        text.push_str(&format!("{fields} {}\n", checksum(&fields)));
    }
    text
}

/// Returns the last field of a line whose other fields are `fields`.
pub(super) fn checksum(fields: &str) -> String {
    format!("{:08x}", record::crc32c(fields.as_bytes()))
}

fn decode(text: &str) -> Vec<ListedSegment> {
    let mut lines = text.lines();
    if !matches!(lines.next(), Some(HEADER | HEADER_WITHOUT_SIZES)) {
        return Vec::new();
    }

    let mut entries: Vec<ListedSegment> = Vec::new();
    for entry in lines.map_while(decode_line) {
        if let Some(previous) = entries.last()
            && previous.base >= entry.base
        {
            break;
        }
        entries.push(entry);
    }
    entries
}

fn decode_line(line: &str) -> Option<ListedSegment> {
    let (fields, crc) = line.rsplit_once(' ')?;
    if checksum(fields) != crc {
        return None;
    }

    let (base, size) = match fields.split_once(' ') {
        Some((base, size)) => (base, size.parse().ok()?),
        None => (fields, UNKNOWN_SIZE),
    };

    Some(ListedSegment {
        base: Offset(base.parse().ok()?),
        size,
    })
}

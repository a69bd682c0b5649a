//! The segment list: the closed segments that a log should have. Without it, a log could not tell a removed segment
//! from one that retention or compaction deleted. See `docs/rfcs/0006-recovery.md`.
//!
//! Invariant: a segment leaves the list durably before this log removes its files. A listed segment that has no file
//! was therefore removed by something else. The list may lack segments after a crash, which only hides their loss.
//!
//! The file's name ends in `.deleted` on purpose. Apache Kafka, which does not maintain the list, removes such files
//! when it opens a log, before it deletes or compacts any segment. The next start of Thalweg then begins a new list.
//!
//! The format is text: the line `version 1`, and one line for each segment, with its base offset and the CRC-32C of
//! that offset's digits. A reader stops at the first invalid line.

use super::Log;
use super::files::SegmentFileListing;
use crate::disk::{Disk, OpenMode};
use crate::error::DiskError;
use crate::file_names::segment_file_path;
use crate::removal::{RemovalReason, log_removal};
use crate::segment::Segment;
use std::ops::Range;
use std::path::Path;
use types::Offset;

/// The name of the segment list in a partition directory. The file exists only if the log has had a closed segment.
pub const SEGMENT_LIST_FILE: &str = ".thalweg-segment-list.deleted";
const HEADER: &str = "version 1";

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
    pub(super) fn begin_removal(
        &self,
        removed: Range<usize>,
        replacement: Option<Offset>,
        reason: RemovalReason,
    ) -> Result<(), DiskError> {
        let segments = &self.segments[removed.clone()];
        let Some(first) = segments.first() else {
            return Ok(());
        };

        if segments.iter().any(|segment| segment.size > 0) {
            let end = self.segments.get(removed.end).map(|next| next.base);
            log_removal(&self.partition_dir.path(), first.base, end, reason);
        }

        let has_list = self.segments.len() > 1;
        if !has_list {
            return Ok(());
        }

        let mut remaining = base_offsets(&self.segments);
        remaining.splice(removed, replacement);
        let _active = remaining.pop();
        self.replace_segment_list(&remaining)
    }

    /// Adds the segment that has just been closed to the list. Does not sync, because a roll is on the produce path.
    /// The earlier lines are overwritten with the same bytes, so an interrupted write cannot damage them.
    pub(super) fn extend_segment_list(&self) -> Result<(), DiskError> {
        let path = self.partition_dir.join(SEGMENT_LIST_FILE);
        let text = encode(&self.closed_base_offsets());

        let file = self
            .disk
            .open(&path, OpenMode::Write)
            .map_err(DiskError::context("open", &path))?;
        file.write_all_at(&[text.as_bytes()], 0)
            .map_err(DiskError::context("write", &path))
    }

    /// Makes the list match the segments of a log that has just been opened. `found` is the list before recovery.
    pub(super) fn reconcile_segment_list(&self, found: &SegmentList) -> Result<(), DiskError> {
        let closed = self.closed_base_offsets();
        let is_unchanged = found.is_well_formed && found.bases == closed;
        if is_unchanged {
            return Ok(());
        }

        // A log that Kafka wrote has no list yet. Writing it without a sync keeps the first start fast.
        let is_first_list = found.is_well_formed && found.bases.is_empty();
        if is_first_list {
            return match self.extend_segment_list() {
                // The log must open, so that retention can free the disk. The next roll writes the list.
                Err(error) if error.is_resource_shortage() => Ok(()),
                result => result,
            };
        }

        self.replace_segment_list(&closed)
    }

    fn replace_segment_list(&self, closed: &[Offset]) -> Result<(), DiskError> {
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

    fn closed_base_offsets(&self) -> Vec<Offset> {
        let mut bases = base_offsets(&self.segments);
        let _active = bases.pop();
        bases
    }
}

/// The segment list that was found when a log was opened.
pub(super) struct SegmentList {
    bases: Vec<Offset>,
    /// Whether the file is absent, or has nothing but the lines of `bases`.
    is_well_formed: bool,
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
                bases: Vec::new(),
                is_well_formed: true,
            });
        }

        let path = dir.join(SEGMENT_LIST_FILE);
        let bytes = disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;
        let bytes = bytes.unwrap_or_default();

        let bases = decode(&String::from_utf8_lossy(&bytes));
        let is_well_formed = encode(&bases).as_bytes() == bytes;
        Ok(SegmentList {
            bases,
            is_well_formed,
        })
    }

    /// Removes the empty file of each listed segment whose time index shows that it had records, so that the segment
    /// counts as missing. Otherwise it would pass for a segment that compaction has emptied, whose indexes are empty.
    pub(super) fn remove_emptied_segments(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        files: &mut SegmentFileListing,
    ) -> Result<(), DiskError> {
        let Some((&last, _)) = files.logs.last_key_value() else {
            return Ok(());
        };

        for base in self.bases.iter().take_while(|base| **base < last) {
            if files.logs.get(base) != Some(&0) {
                continue;
            }

            let time_index = files.other_file_sizes.get(&(*base, "timeindex".to_owned()));
            let had_records = time_index.is_some_and(|bytes| *bytes > 0);
            if !had_records {
                continue;
            }

            let path = segment_file_path(dir, *base, "log");
            disk.remove_file(&path)
                .map_err(DiskError::context("remove", &path))?;
            files.logs.remove(base);
        }
        Ok(())
    }

    /// Adds a placeholder to `segments` for each listed segment that has no file, so that the log start offset does
    /// not move and reads do not skip the gap.
    ///
    /// Segments after the last file get none. A crash can remove those, and the recovery point and the high watermark
    /// reveal whether they had been synced.
    pub(super) fn add_placeholders(&self, segments: &mut Vec<Segment>) {
        let present = base_offsets(segments);
        let Some(last) = present.last() else {
            return;
        };

        for base in self.bases.iter().take_while(|base| *base < last) {
            if present.binary_search(base).is_err() {
                segments.push(Segment::missing(*base));
            }
        }
        segments.sort_by_key(|segment| segment.base);
    }
}

/// Returns the base offsets of the closed segments that the log in the partition directory `dir` should have. The list
/// is empty if the log has none.
///
/// # Errors
///
/// Fails on a disk error.
pub fn listed_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<Offset>, DiskError> {
    let path = dir.join(SEGMENT_LIST_FILE);
    let bytes = disk
        .read(&path)
        .map_err(DiskError::context("read", &path))?;

    Ok(decode(&String::from_utf8_lossy(&bytes.unwrap_or_default())))
}

fn base_offsets(segments: &[Segment]) -> Vec<Offset> {
    segments.iter().map(|segment| segment.base).collect()
}

fn encode(bases: &[Offset]) -> String {
    let mut text = format!("{HEADER}\n");
    for base in bases {
        text.push_str(&encode_line(*base));
        text.push('\n');
    }
    text
}

fn encode_line(base: Offset) -> String {
    let digits = format!("{:020}", base.0);
    let crc = record::crc32c(digits.as_bytes());
    format!("{digits} {crc:08x}")
}

fn decode(text: &str) -> Vec<Offset> {
    let mut lines = text.lines();
    if lines.next() != Some(HEADER) {
        return Vec::new();
    }

    let mut bases: Vec<Offset> = Vec::new();
    for base in lines.map_while(decode_line) {
        if bases.last().is_some_and(|previous| *previous >= base) {
            break;
        }
        bases.push(base);
    }
    bases
}

fn decode_line(line: &str) -> Option<Offset> {
    let (digits, _crc) = line.split_once(' ')?;
    let base = Offset(digits.parse().ok()?);
    (encode_line(base) == line).then_some(base)
}

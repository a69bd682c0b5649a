//! Lets a compacted log roll a segment without syncing it.
//!
//! A power loss can keep a new segment, but lose the end of the previous one. Recovery normally notices the offset gap,
//! but compaction leaves such gaps too. A compacted log therefore creates an empty *roll marker* for the old segment
//! before it creates the new one. The changes of one directory become durable in order, so the new segment never
//! survives without the marker.
//!
//! Invariant: a segment with a marker has not been compacted, and was closed at the base offset of the next segment.
//! The marker is removed once the segment and its listed size are synced, and before the segment is replaced.

use super::Log;
use super::files::roll_marker_name;
use crate::disk::OpenMode;
use crate::error::DiskError;
use std::ops::Range;
use types::Offset;

impl Log {
    /// Marks the segment with base offset `base`, which is being closed.
    pub(super) fn create_roll_marker(&mut self, base: Offset) -> Result<(), DiskError> {
        let path = self.partition_dir.join(&roll_marker_name(base));
        self.disk
            .open(&path, OpenMode::Write)
            .map_err(DiskError::context("create", &path))?;

        self.rare.on_roll_marker_created(base);
        Ok(())
    }

    /// Removes the markers of the segments with a base offset in `bases`.
    pub(super) fn remove_roll_markers(&mut self, bases: Range<Offset>) -> Result<(), DiskError> {
        for base in self.rare.take_roll_markers(bases) {
            self.remove_file_if_exists(&self.partition_dir.join(&roll_marker_name(base)))?;
        }
        Ok(())
    }

    /// Removes the markers that a completed flush up to offset `end` has made unnecessary.
    pub(super) fn remove_flushed_roll_markers(&mut self, end: Offset) -> Result<(), DiskError> {
        // A segment that ends exactly there may have been closed after the flush had synced the list.
        let first_kept = if self.has_unflushed_writes {
            self.segment_index_below(end)
        } else {
            self.segment_index_for(end)
        };

        self.remove_roll_markers(Offset::ZERO..self.segments[first_kept].base)
    }

    /// Returns whether compaction can explain an offset gap between the segment at index `next` and the previous one.
    pub(super) fn may_have_gap_before_segment(&self, next: usize) -> bool {
        self.may_have_gap_before(self.segments[next].base)
            && !self.rare.has_roll_marker(self.segments[next - 1].base)
    }
}

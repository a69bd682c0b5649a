//! Tracks which part of a region of the write-ahead file holds blocks, and which of those are due to be erased.
//!
//! Every generation fills its region from the start, so under load the next one overwrites most of a freed one. Erasing
//! each region when it is freed would double the writes to the file. A block is therefore due only once it has been
//! free for a whole *erasure interval*:
//!
//! ```text
//! 0 ......... recent_end ......... kept_end ......... end
//!   live during          live during         due
//!   this interval        the previous one
//! ```

use std::ops::Range;

/// The used part of one region. All positions are in bytes, relative to the start of the region.
#[derive(Debug, Default)]
pub(super) struct UsedSpace {
    recent_end: u64,
    kept_end: u64,
    /// The region has only zeros from this position on.
    end: u64,
}

impl UsedSpace {
    /// Records that the region's live blocks now end at `live_end`.
    pub(super) fn on_block_written(&mut self, live_end: u64) {
        self.recent_end = self.recent_end.max(live_end);
        self.kept_end = self.kept_end.max(live_end);
        self.end = self.end.max(live_end);
    }

    /// Starts the next erasure interval. `live_end` is the end of the blocks that are not durably free.
    pub(super) fn start_interval(&mut self, live_end: u64) {
        assert!(
            live_end <= self.recent_end,
            "live blocks up to {live_end} were not recorded: {self:?}"
        );

        self.kept_end = self.recent_end;
        self.recent_end = live_end;
    }

    pub(super) fn has_due_blocks(&self) -> bool {
        self.kept_end < self.end
    }

    /// Returns the last `max_bytes` of the blocks that are due, if there are any. The caller must erase them before it
    /// writes another block.
    pub(super) fn take_due(&mut self, max_bytes: u64) -> Option<Range<u64>> {
        if !self.has_due_blocks() {
            return None;
        }

        let due = self.end.saturating_sub(max_bytes).max(self.kept_end)..self.end;
        self.end = due.start;
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::UsedSpace;

    #[test]
    fn blocks_are_due_after_a_whole_interval_in_which_they_were_free() {
        let mut space = UsedSpace::default();
        space.on_block_written(100);

        for live_end in [100, 100, 0] {
            space.start_interval(live_end);
            assert_eq!(space.take_due(60), None);
        }
        space.start_interval(0);

        let steps = [(); 3].map(|()| space.take_due(60));
        assert_eq!(steps, [Some(40..100), Some(0..40), None]);
    }

    #[test]
    fn only_what_later_generations_have_not_overwritten_is_due() {
        let mut space = UsedSpace::default();
        space.on_block_written(100);
        space.start_interval(0);
        space.on_block_written(30);
        space.start_interval(0);
        assert_eq!(space.take_due(10), Some(90..100));

        // The region becomes active between two steps.
        space.on_block_written(70);

        assert_eq!(space.take_due(100), Some(70..90));
        assert!(!space.has_due_blocks());
    }
}

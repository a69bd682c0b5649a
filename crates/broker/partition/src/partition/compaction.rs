//! Compaction of a partition's log: which segments may be cleaned, and when the new segments take effect.

use super::{LockedPartitionState, Partition};
use partition_log::{CleanableStats, CleanedSegment, CleaningPlan, DelayedDeletion, DiskError, ReadError};
use std::sync::atomic::Ordering;
use types::{Offset, Timestamp};

impl LockedPartitionState {
    /// Returns the offset below which the log is on disk. With `durability=pagecache`, this offset advances only when
    /// the log is flushed.
    fn synced_end_offset(&self) -> Offset {
        self.replica.durable_end_offset().max(self.log.recovery_point())
    }

    fn has_unsynced_closed_segment(&self) -> bool {
        !self.replica.requires_fsync() && self.synced_end_offset() < self.log.active_segment_base()
    }
}

impl Partition {
    /// Returns the offset below which segments may be compacted or uploaded. The records below it are on disk and are
    /// not part of an open transaction.
    ///
    /// If a closed segment is not on disk yet, requests a flush so that a later call includes it.
    pub(super) fn cleanable_end_offset(&self, state: &LockedPartitionState) -> Offset {
        if state.has_unsynced_closed_segment() {
            self.dir_context.load().flusher.request_segment_flush();
        }
        state.last_stable_offset().min(state.synced_end_offset())
    }

    /// Returns whether compaction or tiered storage is waiting for a flush of this log.
    pub(crate) fn has_segment_awaiting_flush(&self) -> bool {
        (self.config.load().is_compacted || self.is_tiered()) && self.lock().has_unsynced_closed_segment()
    }

    /// Returns statistics on the uncompacted part of the log, or `None` if the log is not worth compacting yet.
    pub(crate) fn cleanable_stats(&self, now: Timestamp) -> Option<CleanableStats> {
        if !self.config.load().is_compacted || self.is_uncleanable() {
            return None;
        }
        let mut state = self.lock();
        let bound = self.cleanable_end_offset(&state);
        if state.deleted { None } else { state.log.cleanable_stats(now, bound).ok().flatten() }
    }

    /// Returns a compaction plan, if there is anything to compact.
    pub(crate) fn plan_cleaning(&self, now: Timestamp) -> Result<Option<CleaningPlan>, ReadError> {
        let mut state = self.lock();
        let bound = self.cleanable_end_offset(&state);
        if state.deleted { Ok(None) } else { state.log.plan_cleaning(now, bound) }
    }

    /// Returns whether the plan's files may have been removed by topic deletion, retention or truncation.
    pub(crate) fn is_plan_stale(&self, plan: &CleaningPlan) -> bool {
        let state = self.lock();
        state.deleted || state.log.is_plan_stale(plan)
    }

    /// Swaps in a cleaned segment. Returns `None` if the log has changed since the plan was made.
    pub(crate) fn swap_cleaned_segment(
        &self,
        plan: &CleaningPlan,
        segment: CleanedSegment,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        let mut state = self.lock();
        if state.deleted { Ok(None) } else { state.log.swap_in_cleaned(plan, segment) }
    }

    /// Records that the log is compacted below `offset`.
    pub(crate) fn set_cleaner_offset(&self, offset: Offset) {
        self.lock().log.set_cleaner_offset(offset);
    }

    /// Marks the log as corrupt, so that the cleaner skips it from now on.
    pub(crate) fn set_uncleanable(&self) {
        self.is_uncleanable.store(true, Ordering::Relaxed);
    }

    /// Returns whether the cleaner has found the log to be corrupt.
    pub fn is_uncleanable(&self) -> bool {
        self.is_uncleanable.load(Ordering::Relaxed)
    }
}

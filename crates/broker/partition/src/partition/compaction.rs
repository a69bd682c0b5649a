//! Compaction of a partition's log: which segments may be cleaned, and when the new segments take effect. The
//! rules that coordinate compaction between replicas are in `crates/broker/replication/src/replica/compaction.rs`.

use super::{LockedPartitionState, Partition, offline_error, wake_all};
use partition_log::{
    CleanableStats, CleanedSegment, CleaningPlan, DelayedDeletion, DiskError, ReadError,
};
use replication::LeaderCompactionState;
use std::sync::atomic::Ordering;
use types::{ApiError, ClusterTime, LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp};

impl LockedPartitionState {
    /// Returns the offset below which the log is on disk. With `durability=pagecache`, this offset advances only when
    /// the log is flushed.
    fn synced_end_offset(&self) -> Offset {
        self.durable_end_offset().max(self.log.recovery_point())
    }

    fn has_unsynced_closed_segment(&self) -> bool {
        !self.replica.requires_fsync() && self.synced_end_offset() < self.log.active_segment_base()
    }

    /// Returns the offset below which tombstones and markers may be removed, given the other replicas and a future log.
    fn tombstone_removal_bound(&self) -> Offset {
        let bound = self.replica.tombstone_removal_bound();
        match self.future_log_end() {
            Some(copied_end) => bound.min(copied_end),
            None => bound,
        }
    }

    /// Returns the tombstone removal offset to report to followers, or `None` if compaction does not concern them.
    pub(super) fn reported_removal_offset(&self) -> Option<Offset> {
        let offset = self.log.tombstone_removal_offset();
        let is_or_was_compacted = self.log.config().is_compacted || offset > Offset::ZERO;
        is_or_was_compacted.then_some(offset)
    }

    /// Returns the time from which compaction computes the age of records, or `None` if it must wait for the leader.
    fn compaction_time(&self, now: MonotonicTime, wall: Timestamp) -> Option<Timestamp> {
        if let Some(leader_time) = self.replica.leader_wall_time(now, wall) {
            // `wall` is the cluster's time, which the leader's clock must not advance.
            return Some(leader_time.min(wall));
        }

        // A follower that has not heard from its leader removes no tombstones. Without a minimum compaction lag, its
        // own clock therefore cannot make it remove anything early.
        let has_min_lag = self.log.config().min_compaction_lag_ms != 0;
        if has_min_lag { None } else { Some(wall) }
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

        let end = state.last_stable_offset().min(state.synced_end_offset());
        let Some(rollback) = state.rollback_offset() else {
            return end;
        };

        // Compaction stays one record below, so that a truncation leaves a segment with the producer state. A tiered
        // log keeps that state anyway, and a backup needs its last record uploaded.
        let margin = if self.is_tiered() { 0 } else { 1 };
        end.min(rollback.max(Offset(margin)).plus(-margin))
    }

    /// Returns whether compaction or tiered storage is waiting for a flush of this log.
    pub(crate) fn has_segment_awaiting_flush(&self) -> bool {
        (self.config.load().is_compacted || self.is_tiered())
            && self.lock().has_unsynced_closed_segment()
    }

    /// Closes the active segment if `max.compaction.lag.ms` requires its compaction, unless the disk is full.
    pub(crate) fn roll_if_compaction_overdue(&self, wall: Timestamp) {
        let has_max_lag = self.config.load().max_compaction_lag_ms < i64::MAX;
        if !has_max_lag || self.is_uncleanable() || self.dir_context.load().disk_space.is_full() {
            return;
        }

        let mut state = self.lock();
        let Some(now) = state.compaction_time(self.now(), wall) else {
            return;
        };
        if !state.is_open() {
            return;
        }

        let rolled = state.log.roll_if_compaction_overdue(now);
        drop(state);

        if let Err(error) = rolled {
            self.report_disk_failure(&error);
        }
    }

    /// Returns statistics on the uncompacted part of the log, or `None` if the log is not worth compacting yet.
    pub(crate) fn cleanable_stats(&self, wall: Timestamp) -> Option<CleanableStats> {
        if !self.config.load().is_compacted || self.is_uncleanable() {
            return None;
        }

        let mut state = self.lock();
        let now = state.compaction_time(self.now(), wall)?;
        let bound = self.cleanable_end_offset(&state);
        if !state.is_open() {
            return None;
        }

        state.log.cleanable_stats(now, bound).ok().flatten()
    }

    /// Returns a compaction plan, if there is anything to compact.
    pub(crate) fn plan_cleaning(
        &self,
        time: ClusterTime,
    ) -> Result<Option<CleaningPlan>, ReadError> {
        let mut state = self.lock();
        let Some(now) = state.compaction_time(self.now(), time.expiry) else {
            return Ok(None);
        };
        if !state.is_open() {
            return Ok(None);
        }

        let bound = self.cleanable_end_offset(&state);
        let removal_bound = state.tombstone_removal_bound();
        let plan = state.log.plan_cleaning(now, bound, removal_bound)?;
        Ok(plan.map(|plan| plan.with_horizons_from(time.stamp)))
    }

    /// Returns whether the plan's files may have been removed by topic deletion, retention or truncation.
    pub(crate) fn is_plan_stale(&self, plan: &CleaningPlan) -> bool {
        let state = self.lock();
        !state.is_open() || state.log.is_plan_stale(plan)
    }

    /// Swaps in a cleaned segment. Returns `None` if the log has changed since the plan was made, or if a replica
    /// that was added since then needs a tombstone or transaction marker that the segment lacks.
    pub(crate) fn swap_cleaned_segment(
        &self,
        plan: &CleaningPlan,
        segment: CleanedSegment,
    ) -> Result<Option<DelayedDeletion>, DiskError> {
        let mut state = self.lock();
        if !state.is_open() {
            return Ok(None);
        }

        // The segments that retention is deleting would make the plan stale.
        if state.log.is_removing_segments() {
            return state.log.discard_cleaned(segment).map(|()| None);
        }

        let removal_bound = state.tombstone_removal_bound();
        let unlisting = state.log.prepare_swap(plan, &segment, removal_bound)?;
        if !state.sync_unlisting(unlisting.as_deref())? {
            if state.is_online() {
                state.log.discard_cleaned(segment)?;
            }
            return Ok(None);
        }

        // A replica may have been added while the lock was released.
        let removal_bound = state.tombstone_removal_bound();
        let Some(old_files) = state.log.swap_in_cleaned(plan, segment, removal_bound)? else {
            return Ok(None);
        };

        // The swap must be durable before the cleaner checkpoint says that these records are compacted.
        if let Some(unlisting) = unlisting
            && state.sync_without_lock(|| unlisting.sync_names())?
        {
            state.log.finish_swap(unlisting)?;
        }

        // Followers must learn the new tombstone removal offset.
        let followers = state.take_follower_waiters();
        drop(state);
        wake_all(followers);
        Ok(Some(old_files))
    }

    /// Records that executing `plan` has compacted the log below `offset`, unless the log was truncated meanwhile.
    pub(crate) fn set_cleaner_offset(&self, plan: &CleaningPlan, offset: Offset) {
        let mut state = self.lock();
        if !state.log.was_truncated_since(plan) {
            state.log.set_cleaner_offset(offset);
        }
    }

    /// Marks all of a compacted log as dirty, in preparation for a full truncation. Returns whether the cleaner
    /// checkpoint must be written.
    pub fn reset_cleaner_offset(&self) -> bool {
        let mut state = self.lock();
        let was_cleaned =
            state.log.config().is_compacted && state.log.cleaner_offset() > Offset::ZERO;
        if was_cleaned {
            state.log.set_cleaner_offset(Offset::ZERO);
        }
        was_cleaned
    }

    /// Returns the follower that keeps this leader from removing tombstones and transaction markers from the compacted
    /// part of the log, and that follower's fetch offset.
    pub fn follower_blocking_tombstone_removal(&self) -> Option<(NodeId, Offset)> {
        if !self.config.load().is_compacted {
            return None;
        }
        let state = self.lock();
        state
            .replica
            .slowest_follower()
            .filter(|(_, end)| *end < state.log.cleaner_offset())
    }

    /// Applies the compaction state in a fetch response from the leader of `epoch`. Call this before appending the
    /// response's records. `report` is `None` if the response has no such state.
    ///
    /// Returns false if this log may have missed tombstones or transaction markers and must be truncated fully.
    ///
    /// # Errors
    /// Returns NOT_LEADER_OR_FOLLOWER if the response is from a stale epoch, or a storage error.
    pub fn on_leader_compaction_state(
        &self,
        epoch: LeaderEpoch,
        report: Option<LeaderCompactionState>,
        high_watermark: Offset,
    ) -> Result<bool, ApiError> {
        if report.is_none() && !self.config.load().is_compacted {
            return Ok(true);
        }

        let mut state = self.lock();
        state.check_is_follower(epoch)?;

        let log_end = state.log.log_end();
        // Producer state counts too, because it can hold an open transaction whose marker the leader has removed.
        let is_empty = state.log.log_start() >= log_end && state.log.producers().is_empty();
        let is_log_usable =
            state
                .replica
                .on_leader_compaction_state(self.now(), report, high_watermark, is_empty);
        if !is_log_usable {
            return Ok(false);
        }

        // The records that are about to be copied have the same gaps as the leader's.
        if let Some(report) = report
            && report.removal_offset > log_end
        {
            let raised = state
                .log
                .raise_tombstone_removal_offset(report.removal_offset);
            if let Err(error) = raised {
                drop(state);
                self.report_disk_failure(&error);
                return Err(offline_error(&error));
            }
        }

        Ok(true)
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

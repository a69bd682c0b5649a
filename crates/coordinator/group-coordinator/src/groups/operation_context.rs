//! The operation context shared by consumer, streams and share groups, whose state is built from records.

use crate::EventCounters;
use crate::group_id::GroupId;
use crate::groups::consumer::TopicHashCache;
use crate::groups::{Group, GroupShardState, Timer};
use crate::rebalance_history::RebalanceHistories;
use crate::record::Record;
use coordinator_core::{CurrentTime, Effects};
use metadata::MetadataImage;
use types::MonotonicTime;

/// A group whose state is built by replaying its records.
pub(crate) trait ReplayableGroup: Default {
    /// Applies one of this group's records, other than the one that deletes the group.
    fn apply(&mut self, record: &Record);

    /// Returns whether the record deletes a group of this type.
    fn is_removed_by(record: &Record) -> bool;

    /// Returns the inner group if `group` is of this type, or `None` otherwise.
    fn downcast_mut(group: &mut Group) -> Option<&mut Self>;

    /// Wraps the group in a `Group` with empty in-memory member state.
    fn into_group(self) -> Group;
}

/// The context for an operation on a group. `C` is the configuration for that group type.
pub(crate) struct OperationContext<'a, C> {
    pub(crate) id: GroupId,
    pub(crate) now: CurrentTime,
    pub(crate) config: C,
    pub(crate) image: &'a MetadataImage,
    pub(crate) topic_hashes: &'a mut TopicHashCache,
    pub(crate) rebalance_history: &'a mut RebalanceHistories,
    pub(crate) event_counters: &'a mut EventCounters,
    pub(crate) effects: &'a mut Effects<GroupShardState>,
}

impl<C> OperationContext<'_, C> {
    /// Applies a record to the group and appends it to the log.
    pub(crate) fn apply_and_append(&mut self, group: &mut impl ReplayableGroup, record: Record) {
        group.apply(&record);
        self.effects.append_applied(record);
    }

    pub(crate) fn record_rebalance_event(&mut self, event: String) {
        self.rebalance_history
            .record_event(&self.id, self.now, event);
    }

    /// Returns the age of `timestamp` in ms.
    ///
    /// A timestamp in the future counts as infinitely old, because the group would otherwise stall until the clock
    /// caught up. Such a timestamp occurs if this node's clock was set back or the previous coordinator's clock was
    /// ahead.
    pub(crate) fn age_ms(&self, timestamp: i64) -> i64 {
        let age_ms = self.now.wall.0.saturating_sub(timestamp);
        if age_ms < 0 { i64::MAX } else { age_ms }
    }

    pub(crate) fn set_timer(&mut self, at: MonotonicTime) {
        self.effects
            .schedule_timer(Timer::Group(GroupId::clone(&self.id)), at);
    }

    /// Sets the timer for a member's session, whose deadline has moved from `old` to `new`.
    pub(crate) fn update_session_timer(&mut self, old: Option<MonotonicTime>, new: MonotonicTime) {
        // Extending a session deadline needs no new timer. When the timer for the old deadline fires, the group
        // rechecks its deadlines and schedules the next timer.
        if old.is_none_or(|old| old > new) {
            self.set_timer(new);
        }
    }

    pub(crate) fn deadline_in_ms(&self, ms: i32) -> MonotonicTime {
        self.now.monotonic.plus_millis(i64::from(ms))
    }
}

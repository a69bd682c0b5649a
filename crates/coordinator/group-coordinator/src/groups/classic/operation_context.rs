//! The context for an operation on a classic group.

use crate::group_id::GroupId;
use crate::groups::{GroupShardState, Timer};
use crate::rebalance_history::RebalanceHistories;
use crate::{EventCounters, Settings};
use coordinator_core::{CurrentTime, Effects};
use metadata::MetadataImage;
use types::{MonotonicTime, SeededRng};

/// The context for an operation on a classic group.
pub(crate) struct OperationContext<'a> {
    pub(crate) id: GroupId,
    pub(crate) now: CurrentTime,
    pub(crate) settings: &'a Settings,
    pub(crate) image: &'a MetadataImage,
    pub(crate) rng: &'a mut SeededRng,
    pub(crate) history: &'a mut RebalanceHistories,
    pub(crate) counters: &'a mut EventCounters,
    pub(crate) effects: &'a mut Effects<GroupShardState>,
}

impl OperationContext<'_> {
    pub(super) fn schedule_timer(&mut self, at: MonotonicTime) {
        self.effects
            .schedule_timer(Timer::Group(GroupId::clone(&self.id)), at);
    }

    pub(super) fn deadline_after_ms(&self, ms: i32) -> MonotonicTime {
        self.now.monotonic.plus_millis(i64::from(ms))
    }

    pub(super) fn record_event(&mut self, event: String) {
        self.history.record_event(&self.id, self.now, event);
    }
}

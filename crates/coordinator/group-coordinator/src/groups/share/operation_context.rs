//! Helpers shared by share group operations.

use super::configs::ShareGroupConfig;
use super::{ShareGroup, records};

/// The context for an operation on a share group.
pub(crate) type OperationContext<'a> =
    crate::groups::operation_context::OperationContext<'a, ShareGroupConfig>;

impl OperationContext<'_> {
    pub(super) fn metadata_hash(&mut self, group: &ShareGroup) -> i64 {
        self.topic_hashes
            .combined_hash(self.image, &group.subscribed_topics())
    }

    /// Bumps the group epoch.
    pub(super) fn bump_share_epoch(&mut self, group: &mut ShareGroup, metadata_hash: i64) {
        let record = records::epoch_record(&self.id, group.epoch.saturating_add(1), metadata_hash);
        self.apply_and_append(group, record);
        self.event_counters.share_rebalances += 1;
    }

    /// Closes the current entry in the rebalance history once a target assignment exists for the group epoch. The
    /// rebalance is complete at that point, because share group members reach their targets without further
    /// coordination.
    pub(super) fn finish_rebalance_if_assigned(&mut self, group: &ShareGroup) {
        if self.rebalance_history.is_rebalancing(&self.id)
            && (group.is_empty() || group.target_epoch >= group.epoch)
        {
            self.rebalance_history.finish_rebalance(
                &self.id,
                self.now,
                group.epoch,
                group.members.len(),
            );
        }
    }
}

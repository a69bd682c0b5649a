//! Helpers shared by share group operations.

use super::ShareGroup;
use super::configs::ShareGroupConfig;

/// The context for an operation on a share group.
pub(crate) type OperationContext<'a> =
    crate::groups::operation_context::OperationContext<'a, ShareGroupConfig>;

impl OperationContext<'_> {
    /// Closes the current entry in the rebalance history once a target assignment exists for the group epoch. The
    /// rebalance is complete at that point, because share group members reach their targets without further
    /// coordination.
    pub(super) fn finish_rebalance_if_assigned(&mut self, group: &ShareGroup) {
        if self.rebalance_history.is_rebalancing(&self.id)
            && (group.is_empty() || !group.assignment.is_target_stale())
        {
            self.rebalance_history.finish_rebalance(
                &self.id,
                self.now,
                group.assignment.group_epoch,
                group.members.len(),
            );
        }
    }
}

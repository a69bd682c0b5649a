//! Helpers shared by share group operations.

use super::configs::Config;
use super::{ShareGroup, records};

/// The context for an operation on a share group.
pub(crate) type Step<'a> = crate::groups::step::Step<'a, Config>;

impl Step<'_> {
    pub(super) fn metadata_hash(&mut self, group: &ShareGroup) -> i64 {
        self.hashes.of_topics(self.image, &group.subscribed_topics())
    }

    /// Bumps the group epoch.
    pub(super) fn bump(&mut self, group: &mut ShareGroup, metadata_hash: i64) {
        let record = records::epoch(&self.id, group.epoch.saturating_add(1), metadata_hash);
        self.record(group, record);
        self.activity.share_rebalances += 1;
    }

    /// Closes the current rebalance history entry once the group epoch has a target. Members reach it without further
    /// coordination.
    pub(super) fn settle(&mut self, group: &ShareGroup) {
        if self.journal.is_running(&self.id) && (group.is_empty() || group.target_epoch >= group.epoch) {
            self.journal.ended(&self.id, self.now, group.epoch, group.members.len());
        }
    }
}

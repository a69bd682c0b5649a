//! The parts that steps of a share group have in common.

use super::configs::Config;
use super::{ShareGroup, records};

/// A step of a share group.
pub(crate) type Step<'a> = crate::groups::step::Step<'a, Config>;

impl Step<'_> {
    pub(super) fn metadata_hash(&mut self, group: &ShareGroup) -> i64 {
        self.hashes.of_topics(self.image, &group.subscribed_topics())
    }

    /// Begins the next epoch.
    pub(super) fn bump(&mut self, group: &mut ShareGroup, metadata_hash: i64) {
        let record = records::epoch(&self.id, group.epoch.saturating_add(1), metadata_hash);
        self.record(group, record);
        self.activity.share_rebalances += 1;
    }

    /// Ends the journal's entry when there is a target for the group's epoch: members reach it by themselves.
    pub(super) fn settle(&mut self, group: &ShareGroup) {
        if self.journal.is_running(&self.id) && (group.is_empty() || group.target_epoch >= group.epoch) {
            self.journal.ended(&self.id, self.now, group.epoch, group.members.len());
        }
    }
}

//! The group epoch and the target assignment, which consumer groups and share groups track in the same way.

use crate::assignor::{GroupAssignment, TopicPartitions};

/// A group's epoch, and the target assignment that was computed for that epoch or an earlier one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct AssignmentState {
    pub(super) group_epoch: i32,
    /// Hash of the subscribed topics' metadata at the time when the current group epoch began (KIP-1101).
    pub(super) metadata_hash: i64,
    /// The group epoch for which the target assignment was computed.
    pub(super) target_epoch: i32,
    /// When the target assignment was computed, in ms since the Unix epoch. If this is 0, the next assignment can be
    /// computed without waiting for the group's assignment interval.
    pub(super) target_timestamp: i64,
    /// The target assignment, by member ID.
    pub(super) targets: GroupAssignment,
}

impl Default for AssignmentState {
    /// Creates the state of a group to which no records have been applied. As in Kafka, the group starts at epoch 1
    /// with an empty target assignment for that epoch.
    fn default() -> Self {
        Self {
            group_epoch: 1,
            metadata_hash: 0,
            target_epoch: 1,
            target_timestamp: 0,
            targets: GroupAssignment::new(),
        }
    }
}

impl AssignmentState {
    /// Returns whether the group epoch has been bumped since the target assignment was computed.
    pub(super) fn is_target_stale(&self) -> bool {
        self.target_epoch < self.group_epoch
    }

    pub(super) fn set_epoch(&mut self, epoch: i32, metadata_hash: i64) {
        self.group_epoch = epoch;
        self.metadata_hash = metadata_hash;
    }

    pub(super) fn set_target_epoch(&mut self, epoch: i32, timestamp: i64) {
        self.target_epoch = epoch;
        self.target_timestamp = timestamp;
    }

    /// Sets a member's target assignment, or removes it if `target` is `None`.
    pub(super) fn set_target(&mut self, member: &str, target: Option<TopicPartitions>) {
        match target {
            Some(target) => drop(self.targets.insert(member.to_owned(), target)),
            None => drop(self.targets.remove(member)),
        }
    }
}

//! The operations that consumer groups and share groups have in common: bumping the group epoch, writing the target
//! assignment and removing members. Corresponds to Kafka's `ModernGroup`.
//!
//! The two group types write the same sequences of records, each in its own record types. How a target is computed, and
//! how a member reaches it, is left to each type.

use super::EventCounters;
use super::assignment_state::AssignmentState;
use super::operation_context::{OperationContext, ReplayableGroup};
use crate::assignor::{GroupAssignment, TopicPartitions};
use crate::record::Record;
use std::collections::BTreeSet;

/// The functions that build a group type's records.
pub(super) struct RecordBuilders {
    pub(super) group_epoch: fn(group_id: &str, epoch: i32, metadata_hash: i64) -> Record,
    pub(super) target_epoch: fn(group_id: &str, epoch: i32, timestamp: i64) -> Record,
    pub(super) target: fn(group_id: &str, member_id: &str, target: &TopicPartitions) -> Record,
    pub(super) target_epoch_tombstone: fn(group_id: &str) -> Record,
    pub(super) target_tombstone: fn(group_id: &str, member_id: &str) -> Record,
    pub(super) current_assignment_tombstone: fn(group_id: &str, member_id: &str) -> Record,
    pub(super) member_tombstone: fn(group_id: &str, member_id: &str) -> Record,
}

/// A group whose members subscribe to topics and are assigned partitions by the coordinator.
pub(super) trait ModernGroup: ReplayableGroup {
    const RECORDS: RecordBuilders;

    fn assignment(&self) -> &AssignmentState;

    /// Returns the member IDs in order.
    fn member_ids(&self) -> impl Iterator<Item = &String>;

    /// Returns the topics whose metadata determines the assignment.
    fn assignment_topics(&self) -> BTreeSet<&str>;

    /// Returns the counter of this group type's epoch bumps.
    fn rebalance_counter(counters: &mut EventCounters) -> &mut u64;

    /// Returns the tombstones of all members and of the target assignment, in Kafka's order. They are the first records
    /// of the group's deletion.
    fn membership_tombstones(&self, id: &str) -> Vec<Record> {
        let mut tombstones = Vec::new();
        for member in self.member_ids() {
            tombstones.push((Self::RECORDS.current_assignment_tombstone)(id, member));
        }

        for member in self.member_ids() {
            tombstones.push((Self::RECORDS.target_tombstone)(id, member));
        }
        tombstones.push((Self::RECORDS.target_epoch_tombstone)(id));

        for member in self.member_ids() {
            tombstones.push((Self::RECORDS.member_tombstone)(id, member));
        }

        tombstones
    }
}

impl<C> OperationContext<'_, C> {
    /// Returns the current hash of the subscribed topics' metadata.
    pub(super) fn metadata_hash(&mut self, group: &impl ModernGroup) -> i64 {
        self.topic_hashes
            .combined_hash(self.image, &group.assignment_topics())
    }

    /// Bumps the group epoch.
    pub(super) fn bump_epoch<G: ModernGroup>(&mut self, group: &mut G, metadata_hash: i64) {
        let epoch = group.assignment().group_epoch.saturating_add(1);
        let record = (G::RECORDS.group_epoch)(&self.id, epoch, metadata_hash);
        self.apply_and_append(group, record);
        *G::rebalance_counter(self.event_counters) += 1;
    }

    /// Returns whether the target assignment is stale and was computed at least `interval_ms` ago. A target without a
    /// timestamp, as after the group has been empty, need not wait for the interval.
    pub(super) fn is_assignment_due(&self, group: &impl ModernGroup, interval_ms: i32) -> bool {
        let assignment = group.assignment();
        if !assignment.is_target_stale() {
            return false;
        }

        assignment.target_timestamp == 0
            || self.age_ms(assignment.target_timestamp) >= i64::from(interval_ms)
    }

    /// Makes `targets` the target assignment for the current group epoch. Writes only the targets that changed.
    pub(super) fn write_targets<G: ModernGroup>(
        &mut self,
        group: &mut G,
        targets: GroupAssignment,
    ) {
        for (member_id, target) in targets {
            if group.assignment().targets.get(&member_id) != Some(&target) {
                let record = (G::RECORDS.target)(&self.id, &member_id, &target);
                self.apply_and_append(group, record);
            }
        }

        let epoch = group.assignment().group_epoch;
        let record = (G::RECORDS.target_epoch)(&self.id, epoch, self.now.wall.0);
        self.apply_and_append(group, record);
    }

    /// Deletes a member's current assignment, target assignment and metadata.
    pub(super) fn delete_member<G: ModernGroup>(&mut self, group: &mut G, member_id: &str) {
        let tombstones = [
            (G::RECORDS.current_assignment_tombstone)(&self.id, member_id),
            (G::RECORDS.target_tombstone)(&self.id, member_id),
            (G::RECORDS.member_tombstone)(&self.id, member_id),
        ];
        for record in tombstones {
            self.apply_and_append(group, record);
        }
    }

    /// Bumps the group epoch after members were deleted.
    pub(super) fn bump_epoch_after_removal<G: ModernGroup>(&mut self, group: &mut G) {
        let hash = self.metadata_hash(group);
        self.bump_epoch(group, hash);

        let is_empty = group.member_ids().next().is_none();
        if is_empty {
            // Reset the assignment timestamp to 0, so that the next member to join gets an assignment without waiting
            // for the assignment interval.
            let record = (G::RECORDS.target_epoch)(&self.id, group.assignment().group_epoch, 0);
            self.apply_and_append(group, record);
        }
    }
}

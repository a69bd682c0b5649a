//! The records of a share group.

use super::group::LEAVE_EPOCH;
use super::{Member, ShareGroup, ShareRuntimeState, StatePartitionMetadata};
use crate::assignor::TopicPartitions;
use crate::groups::assignment_state::AssignmentState;
use crate::groups::modern_group::{ModernGroup, RecordBuilders};
use crate::groups::operation_context::ReplayableGroup;
use crate::groups::{EventCounters, Group};
use crate::membership::NO_TARGET_EPOCH;
use crate::record::{Record, keys};
use protocol::messages as m;
use std::collections::BTreeSet;
use types::CollectMap;

keys! {
    member_key(group_id, member_id) = share_group_member_metadata_key::ShareGroupMemberMetadataKey;
    epoch_key(group_id) = share_group_metadata_key::ShareGroupMetadataKey;
    target_epoch_key(group_id) = share_group_target_assignment_metadata_key::ShareGroupTargetAssignmentMetadataKey;
    target_key(group_id, member_id) = share_group_target_assignment_member_key::ShareGroupTargetAssignmentMemberKey;
    current_key(group_id, member_id) = share_group_current_member_assignment_key::ShareGroupCurrentMemberAssignmentKey;
    states_key(group_id) = share_group_state_partition_metadata_key::ShareGroupStatePartitionMetadataKey;
}

/// Returns the record for a member's metadata and subscription.
pub(super) fn member_record(group: &str, id: &str, member: &Member) -> Record {
    Record::ShareMember(
        member_key(group, id),
        Some(member.to_member_metadata_value()),
    )
}

pub(super) fn member_tombstone(group: &str, id: &str) -> Record {
    Record::ShareMember(member_key(group, id), None)
}

/// Returns the record for the group epoch.
pub(super) fn epoch_record(group: &str, epoch: i32, metadata_hash: i64) -> Record {
    let value = m::share_group_metadata_value::ShareGroupMetadataValue {
        epoch,
        metadata_hash,
        ..Default::default()
    };
    Record::Share(epoch_key(group), Some(value))
}

pub(super) fn group_epoch_tombstone(group: &str) -> Record {
    Record::Share(epoch_key(group), None)
}

/// Returns the record for the target assignment's epoch and timestamp.
pub(super) fn target_epoch(
    group: &str,
    assignment_epoch: i32,
    assignment_timestamp: i64,
) -> Record {
    let value =
        m::share_group_target_assignment_metadata_value::ShareGroupTargetAssignmentMetadataValue {
            assignment_epoch,
            assignment_timestamp,
            ..Default::default()
        };
    Record::ShareTarget(target_epoch_key(group), Some(value))
}

pub(super) fn target_epoch_tombstone(group: &str) -> Record {
    Record::ShareTarget(target_epoch_key(group), None)
}

/// Returns the record for a member's target assignment.
pub(super) fn target_record(group: &str, member: &str, target: &TopicPartitions) -> Record {
    use m::share_group_target_assignment_member_value::{
        ShareGroupTargetAssignmentMemberValue, TopicPartition,
    };
    let topics = target.iter().map(|(topic, partitions)| TopicPartition {
        topic_id: *topic,
        partitions: partitions.iter().copied().collect(),
        ..TopicPartition::default()
    });
    let value = ShareGroupTargetAssignmentMemberValue {
        topic_partitions: topics.collect(),
        ..Default::default()
    };
    Record::ShareTargetMember(target_key(group, member), Some(value))
}

pub(super) fn target_assignment_tombstone(group: &str, member: &str) -> Record {
    Record::ShareTargetMember(target_key(group, member), None)
}

/// Returns the record for a member's current assignment.
pub(super) fn current_assignment_record(group: &str, id: &str, member: &Member) -> Record {
    Record::ShareCurrent(current_key(group, id), Some(member.to_assignment_value()))
}

pub(super) fn current_assignment_tombstone(group: &str, member: &str) -> Record {
    Record::ShareCurrent(current_key(group, member), None)
}

/// Returns the record that lists the partitions with state in the share coordinator.
pub(super) fn state_metadata_record(group: &str, states: &StatePartitionMetadata) -> Record {
    Record::ShareStates(states_key(group), Some(states.to_record_value()))
}

pub(super) fn state_metadata_tombstone(group: &str) -> Record {
    Record::ShareStates(states_key(group), None)
}

impl ReplayableGroup for ShareGroup {
    fn is_removed_by(record: &Record) -> bool {
        matches!(record, Record::Share(_, None))
    }

    fn downcast_mut(group: &mut Group) -> Option<&mut Self> {
        if let Group::Share(group, _) = group {
            Some(group)
        } else {
            None
        }
    }

    fn into_group(self) -> Group {
        Group::Share(self, ShareRuntimeState::default())
    }

    fn apply(&mut self, record: &Record) {
        match record {
            Record::Share(_, Some(value)) => {
                self.assignment.set_epoch(value.epoch, value.metadata_hash);
            }

            Record::ShareMember(key, Some(value)) => {
                self.update_member(&key.member_id, |member| member.apply_metadata(value));
            }
            Record::ShareMember(key, None) => {
                self.take_member(&key.member_id);
                // Compaction during a load can hide the tombstone of the member's target, but not the target.
                self.set_target(&key.member_id, None);
            }

            Record::ShareTarget(_, Some(value)) => {
                self.assignment
                    .set_target_epoch(value.assignment_epoch, value.assignment_timestamp);
            }
            Record::ShareTarget(_, None) => self.assignment.set_target_epoch(NO_TARGET_EPOCH, 0),
            Record::ShareTargetMember(key, Some(value)) => {
                let topics = value.topic_partitions.iter();
                let target = topics
                    .map(|topic| (topic.topic_id, topic.partitions.iter().copied().collect()))
                    .collect_map();
                self.set_target(&key.member_id, Some(target));
            }
            Record::ShareTargetMember(key, None) => self.set_target(&key.member_id, None),

            Record::ShareCurrent(key, Some(value)) => {
                self.members
                    .entry(key.member_id.to_string())
                    .or_default()
                    .apply_current(value);
            }
            Record::ShareCurrent(key, None) => {
                if let Some(member) = self.members.get_mut(&*key.member_id) {
                    member.epoch = LEAVE_EPOCH;
                    member.previous_epoch = LEAVE_EPOCH;
                    member.assigned.clear();
                }
            }

            Record::ShareStates(_, value) => {
                self.states = value.as_ref().map(StatePartitionMetadata::from_record)
            }

            // The caller handles the tombstone that deletes the whole group. Any other record that gets here belongs to
            // another group type.
            _ => {}
        }
    }
}

impl ModernGroup for ShareGroup {
    const RECORDS: RecordBuilders = RecordBuilders {
        group_epoch: epoch_record,
        target_epoch,
        target: target_record,
        target_epoch_tombstone,
        target_tombstone: target_assignment_tombstone,
        current_assignment_tombstone,
        member_tombstone,
    };

    fn assignment(&self) -> &AssignmentState {
        &self.assignment
    }

    fn member_ids(&self) -> impl Iterator<Item = &String> {
        self.members.keys()
    }

    fn assignment_topics(&self) -> BTreeSet<&str> {
        self.subscribed_topics()
    }

    fn rebalance_counter(counters: &mut EventCounters) -> &mut u64 {
        &mut counters.share_rebalances
    }
}

impl ShareGroup {
    /// Returns the tombstones that delete the group, in Kafka's order.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        let mut tombstones = self.membership_tombstones(id);
        tombstones.push(state_metadata_tombstone(id));
        tombstones.push(group_epoch_tombstone(id));
        tombstones
    }
}

//! The records of a consumer group.

use super::{ConsumerGroup, ConsumerRuntimeState, Member, ResolvedRegex};
use crate::assignor::TopicPartitions;
use crate::groups::assignment_state::AssignmentState;
use crate::groups::modern_group::{ModernGroup, RecordBuilders};
use crate::groups::operation_context::ReplayableGroup;
use crate::groups::{EventCounters, Group};
use crate::membership::NO_TARGET_EPOCH;
use crate::record::{Record, keys};
use protocol::messages as m;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::CollectMap;

keys! {
    partition_metadata_key(group_id) = consumer_group_partition_metadata_key::ConsumerGroupPartitionMetadataKey;
    member_key(group_id, member_id) = consumer_group_member_metadata_key::ConsumerGroupMemberMetadataKey;
    epoch_key(group_id) = consumer_group_metadata_key::ConsumerGroupMetadataKey;
    target_epoch_key(group_id) = consumer_group_target_assignment_metadata_key::ConsumerGroupTargetAssignmentMetadataKey;
    target_key(group_id, member_id) = consumer_group_target_assignment_member_key::ConsumerGroupTargetAssignmentMemberKey;
    current_key(group_id, member_id) = consumer_group_current_member_assignment_key::ConsumerGroupCurrentMemberAssignmentKey;
    regex_key(group_id, regular_expression) = consumer_group_regular_expression_key::ConsumerGroupRegularExpressionKey;
}

/// Returns the record for a member's metadata and subscription.
pub(super) fn member_record(group: &str, id: &str, member: &Member) -> Record {
    Record::ConsumerMember(member_key(group, id), Some(member.to_metadata_value()))
}

pub(super) fn member_tombstone(group: &str, id: &str) -> Record {
    Record::ConsumerMember(member_key(group, id), None)
}

/// Returns the record for the group epoch.
pub(super) fn epoch_record(group: &str, epoch: i32, metadata_hash: i64) -> Record {
    let value = m::consumer_group_metadata_value::ConsumerGroupMetadataValue {
        epoch,
        metadata_hash,
        ..Default::default()
    };
    Record::Consumer(epoch_key(group), Some(value))
}

pub(super) fn group_epoch_tombstone(group: &str) -> Record {
    Record::Consumer(epoch_key(group), None)
}

pub(super) fn partition_metadata_tombstone(group: &str) -> Record {
    Record::ConsumerPartitions(partition_metadata_key(group), None)
}

/// Returns the record for the target assignment's epoch and timestamp.
pub(super) fn target_epoch(
    group: &str,
    assignment_epoch: i32,
    assignment_timestamp: i64,
) -> Record {
    let value = m::consumer_group_target_assignment_metadata_value::ConsumerGroupTargetAssignmentMetadataValue {
        assignment_epoch,
        assignment_timestamp,
        ..Default::default()
    };
    Record::ConsumerTarget(target_epoch_key(group), Some(value))
}

pub(super) fn target_epoch_tombstone(group: &str) -> Record {
    Record::ConsumerTarget(target_epoch_key(group), None)
}

/// Returns the record for a member's target assignment.
pub(super) fn target_record(group: &str, member: &str, target: &TopicPartitions) -> Record {
    use m::consumer_group_target_assignment_member_value::{
        ConsumerGroupTargetAssignmentMemberValue, TopicPartition,
    };
    let topics = target.iter().map(|(topic, partitions)| TopicPartition {
        topic_id: *topic,
        partitions: partitions.iter().copied().collect(),
        ..TopicPartition::default()
    });
    let value = ConsumerGroupTargetAssignmentMemberValue {
        topic_partitions: topics.collect(),
        ..Default::default()
    };
    Record::ConsumerTargetMember(target_key(group, member), Some(value))
}

pub(super) fn target_assignment_tombstone(group: &str, member: &str) -> Record {
    Record::ConsumerTargetMember(target_key(group, member), None)
}

/// Returns the record for a member's current assignment.
pub(super) fn current_assignment_record(group: &str, id: &str, member: &Member) -> Record {
    Record::ConsumerCurrent(
        current_key(group, id),
        Some(member.to_current_assignment_value()),
    )
}

pub(super) fn current_assignment_tombstone(group: &str, member: &str) -> Record {
    Record::ConsumerCurrent(current_key(group, member), None)
}

/// Returns the record for the topics that a regular expression matches.
pub(super) fn regex_record(group: &str, regex: &str, resolved: &ResolvedRegex) -> Record {
    let value = m::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue {
        topics: resolved.topics.iter().cloned().map(Cow::Owned).collect(),
        version: resolved.version,
        timestamp: resolved.timestamp,
        ..Default::default()
    };
    Record::ConsumerRegex(regex_key(group, regex), Some(value))
}

pub(super) fn regex_tombstone(group: &str, regex: &str) -> Record {
    Record::ConsumerRegex(regex_key(group, regex), None)
}

impl ReplayableGroup for ConsumerGroup {
    fn is_removed_by(record: &Record) -> bool {
        matches!(record, Record::Consumer(_, None))
    }

    fn downcast_mut(group: &mut Group) -> Option<&mut Self> {
        if let Group::Consumer(group, _) = group {
            Some(group)
        } else {
            None
        }
    }

    fn into_group(self) -> Group {
        Group::Consumer(self, ConsumerRuntimeState::default())
    }

    fn apply(&mut self, record: &Record) {
        match record {
            Record::Consumer(_, Some(value)) => {
                self.assignment.set_epoch(value.epoch, value.metadata_hash)
            }
            Record::ConsumerPartitions(_, value) => {
                self.set_has_partition_metadata(value.is_some())
            }

            Record::ConsumerMember(key, Some(value)) => {
                self.update_member(&key.member_id, |member| member.apply_metadata(value));
            }
            Record::ConsumerMember(key, None) => {
                self.remove_member(&key.member_id);
                // Compaction during a load can hide the tombstone of the member's target, but not the target.
                self.assignment.set_target(&key.member_id, None);
            }

            Record::ConsumerTarget(_, Some(value)) => {
                self.assignment
                    .set_target_epoch(value.assignment_epoch, value.assignment_timestamp);
            }
            Record::ConsumerTarget(_, None) => self.assignment.set_target_epoch(NO_TARGET_EPOCH, 0),
            Record::ConsumerTargetMember(key, Some(value)) => {
                let topics = value.topic_partitions.iter();
                let target = topics
                    .map(|topic| (topic.topic_id, topic.partitions.iter().copied().collect()))
                    .collect_map();
                self.assignment.set_target(&key.member_id, Some(target));
            }
            Record::ConsumerTargetMember(key, None) => {
                self.assignment.set_target(&key.member_id, None)
            }

            Record::ConsumerCurrent(key, Some(value)) => {
                self.update_member(&key.member_id, |member| member.apply_current(value));
            }
            Record::ConsumerCurrent(key, None) if self.members.contains_key(&*key.member_id) => {
                self.update_member(&key.member_id, |member| {
                    member.epoch = super::LEAVE_EPOCH;
                    member.previous_epoch = super::LEAVE_EPOCH;
                    member.assigned.clear();
                    member.pending_revocation.clear();
                });
            }

            Record::ConsumerRegex(key, value) => {
                let resolved = value.as_ref().map(|value| ResolvedRegex {
                    topics: value.topics.iter().map(ToString::to_string).collect(),
                    version: value.version,
                    timestamp: value.timestamp,
                });
                self.set_regex(&key.regular_expression, resolved);
            }

            // Ignore all other records. Such a record either belongs to another group type, or is the tombstone that
            // deletes the whole group, which the caller handles.
            _ => {}
        }
    }
}

impl ModernGroup for ConsumerGroup {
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
        &mut counters.consumer_rebalances
    }
}

impl ConsumerGroup {
    /// Returns the tombstones that delete the group, in Kafka's order.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        let mut tombstones = self.membership_tombstones(id);
        for regex in self.resolved_regexes.keys() {
            tombstones.push(regex_tombstone(id, regex));
        }

        tombstones.push(partition_metadata_tombstone(id));
        tombstones.push(group_epoch_tombstone(id));
        tombstones
    }
}

#[cfg(test)]
mod tests;

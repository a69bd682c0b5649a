//! The records of a streams group.

use super::group::LEAVE_EPOCH;
use super::tasks::{Task, collect_tasks, group_by_subtopology};
use super::{Member, StreamsGroup, StreamsRuntimeState, Tasks};
use crate::groups::Group;
use crate::groups::operation_context::ReplayableGroup;
use crate::membership::NO_TARGET_EPOCH;
use crate::record::{Record, keys};
use protocol::messages as m;
use protocol::messages::streams_group_target_assignment_member_value::TaskIds;
use std::collections::BTreeSet;

keys! {
    member_key(group_id, member_id) = streams_group_member_metadata_key::StreamsGroupMemberMetadataKey;
    epoch_key(group_id) = streams_group_metadata_key::StreamsGroupMetadataKey;
    topology_key(group_id) = streams_group_topology_key::StreamsGroupTopologyKey;
    target_epoch_key(group_id) = streams_group_target_assignment_metadata_key::StreamsGroupTargetAssignmentMetadataKey;
    target_key(group_id, member_id) = streams_group_target_assignment_member_key::StreamsGroupTargetAssignmentMemberKey;
    current_key(group_id, member_id) = streams_group_current_member_assignment_key::StreamsGroupCurrentMemberAssignmentKey;
}

/// Returns the record for a member's metadata.
pub(super) fn member_record(
    group: &str,
    id: &str,
    metadata: m::streams_group_member_metadata_value::StreamsGroupMemberMetadataValue<'static>,
) -> Record {
    Record::StreamsMember(member_key(group, id), Some(metadata))
}

pub(super) fn member_tombstone(group: &str, id: &str) -> Record {
    Record::StreamsMember(member_key(group, id), None)
}

/// Returns the record that stores the group epoch and the group's metadata as of the start of that epoch.
pub(super) fn epoch_record(
    group: &str,
    metadata: m::streams_group_metadata_value::StreamsGroupMetadataValue<'static>,
) -> Record {
    Record::Streams(epoch_key(group), Some(metadata))
}

pub(super) fn group_epoch_tombstone(group: &str) -> Record {
    Record::Streams(epoch_key(group), None)
}

/// Returns the record for the application's topology.
pub(super) fn topology_record(
    group: &str,
    topology: m::streams_group_topology_value::StreamsGroupTopologyValue<'static>,
) -> Record {
    Record::StreamsTopology(topology_key(group), Some(topology))
}

pub(super) fn topology_tombstone(group: &str) -> Record {
    Record::StreamsTopology(topology_key(group), None)
}

/// Returns the record for the target assignment's epoch and timestamp.
pub(super) fn target_epoch(
    group: &str,
    assignment_epoch: i32,
    assignment_timestamp: i64,
) -> Record {
    let value = m::streams_group_target_assignment_metadata_value::StreamsGroupTargetAssignmentMetadataValue {
        assignment_epoch,
        assignment_timestamp,
        ..Default::default()
    };
    Record::StreamsTarget(target_epoch_key(group), Some(value))
}

pub(super) fn target_epoch_tombstone(group: &str) -> Record {
    Record::StreamsTarget(target_epoch_key(group), None)
}

/// Returns the record for a member's target assignment.
pub(super) fn target_record(group: &str, member: &str, target: &Tasks) -> Record {
    let value =
        m::streams_group_target_assignment_member_value::StreamsGroupTargetAssignmentMemberValue {
            active_tasks: to_task_ids(&target.active),
            standby_tasks: to_task_ids(&target.standby),
            warmup_tasks: to_task_ids(&target.warmup),
            ..Default::default()
        };
    Record::StreamsTargetMember(target_key(group, member), Some(value))
}

fn to_task_ids(tasks: &BTreeSet<Task>) -> Vec<TaskIds<'static>> {
    group_by_subtopology(tasks, |subtopology_id, partitions| TaskIds {
        subtopology_id,
        partitions,
        ..TaskIds::default()
    })
}

fn from_task_ids(ids: &[TaskIds<'_>]) -> BTreeSet<Task> {
    collect_tasks(
        ids.iter()
            .map(|entry| (&*entry.subtopology_id, &*entry.partitions)),
    )
}

pub(super) fn target_assignment_tombstone(group: &str, member: &str) -> Record {
    Record::StreamsTargetMember(target_key(group, member), None)
}

/// Returns the record for a member's current assignment.
pub(super) fn current_assignment_record(group: &str, id: &str, member: &Member) -> Record {
    Record::StreamsCurrent(
        current_key(group, id),
        Some(member.to_assignment_record_value()),
    )
}

pub(super) fn current_assignment_tombstone(group: &str, member: &str) -> Record {
    Record::StreamsCurrent(current_key(group, member), None)
}

impl ReplayableGroup for StreamsGroup {
    fn is_removed_by(record: &Record) -> bool {
        matches!(record, Record::Streams(_, None))
    }

    fn downcast_mut(group: &mut Group) -> Option<&mut Self> {
        if let Group::Streams(group, _) = group {
            Some(group)
        } else {
            None
        }
    }

    fn into_group(self) -> Group {
        Group::Streams(self, StreamsRuntimeState::default())
    }

    fn apply(&mut self, record: &Record) {
        match record {
            Record::Streams(_, Some(value)) => self.metadata.clone_from(value),
            Record::StreamsTopology(_, value) => self.topology.clone_from(value),

            Record::StreamsMember(key, Some(value)) => {
                self.members
                    .entry(key.member_id.to_string())
                    .or_default()
                    .metadata
                    .clone_from(value);
            }
            Record::StreamsMember(key, None) => {
                self.members.remove(&*key.member_id);
                // Compaction during a load can hide the tombstone of the member's target, but not the target.
                self.target_assignments.remove(&*key.member_id);
            }

            Record::StreamsTarget(_, Some(value)) => {
                self.target_epoch = value.assignment_epoch;
                self.target_timestamp = value.assignment_timestamp;
            }
            Record::StreamsTarget(_, None) => {
                self.target_epoch = NO_TARGET_EPOCH;
                self.target_timestamp = 0;
            }
            Record::StreamsTargetMember(key, Some(value)) => {
                let target = Tasks {
                    active: from_task_ids(&value.active_tasks),
                    standby: from_task_ids(&value.standby_tasks),
                    warmup: from_task_ids(&value.warmup_tasks),
                };
                self.target_assignments
                    .insert(key.member_id.to_string(), target);
            }
            Record::StreamsTargetMember(key, None) => {
                self.target_assignments.remove(&*key.member_id);
            }

            Record::StreamsCurrent(key, Some(value)) => {
                self.members
                    .entry(key.member_id.to_string())
                    .or_default()
                    .apply_current(value);
            }
            Record::StreamsCurrent(key, None) => {
                if let Some(member) = self.members.get_mut(&*key.member_id) {
                    let metadata = std::mem::take(&mut member.metadata);
                    *member = Member {
                        metadata,
                        epoch: LEAVE_EPOCH,
                        previous_epoch: LEAVE_EPOCH,
                        ..Member::default()
                    };
                }
            }

            // Ignore all other records. They either belong to another group type or are the tombstone that deletes the
            // whole group, which the caller handles.
            _ => {}
        }
    }
}

impl StreamsGroup {
    /// Returns the tombstones that delete the group, in Kafka's order.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        let mut tombstones = Vec::new();
        for member in self.members.keys() {
            tombstones.push(current_assignment_tombstone(id, member));
        }

        for member in self.members.keys() {
            tombstones.push(target_assignment_tombstone(id, member));
        }
        tombstones.push(target_epoch_tombstone(id));

        for member in self.members.keys() {
            tombstones.push(member_tombstone(id, member));
        }

        tombstones.push(group_epoch_tombstone(id));
        tombstones.push(topology_tombstone(id));
        tombstones
    }
}

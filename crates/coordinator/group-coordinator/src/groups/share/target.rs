//! Computes a share group's target assignment: the partitions that each member fetches from.

use super::assignor::{MemberSpec, assign};
use super::{OperationContext, ShareGroup};
use crate::assignor::{GroupAssignment, TopicPartitions};
use std::collections::BTreeSet;
use types::{CollectMap, Uuid};

/// Computes the target assignment for the current group epoch. Does nothing if the target is already up to date, or if
/// it was computed less than `group.share.assignment.interval.ms` ago.
pub(super) fn update_target_assignment(
    group: &mut ShareGroup,
    operation: &mut OperationContext<'_>,
) {
    if operation.is_assignment_due(group, operation.config.assignment_interval_ms) {
        let targets = compute_targets(group, operation);
        operation.write_targets(group, targets);
    }
}

/// Runs the assignor on the partitions whose state the share coordinator has initialized.
fn compute_targets(group: &ShareGroup, operation: &OperationContext<'_>) -> GroupAssignment {
    let states = group.states.iter().flat_map(|states| &states.initialized);
    let assignable: TopicPartitions = states
        .map(|(topic, (_, partitions))| (*topic, partitions.clone()))
        .collect_map();

    let topics: Vec<BTreeSet<Uuid>> = group
        .members
        .values()
        .map(|member| topic_ids(&member.topics, operation))
        .collect();
    let no_partitions = TopicPartitions::new();
    let mut members = Vec::with_capacity(topics.len());
    for (id, topics) in group.members.keys().zip(&topics) {
        let previous_target = group.assignment.targets.get(id).unwrap_or(&no_partitions);
        members.push(MemberSpec {
            id,
            topics,
            previous_target,
        });
    }

    assign(&members, &assignable)
}

/// Returns the IDs of the named topics that exist.
pub(super) fn topic_ids(
    names: &BTreeSet<String>,
    operation: &OperationContext<'_>,
) -> BTreeSet<Uuid> {
    names
        .iter()
        .filter_map(|name| Some(operation.image.topics().by_name(name)?.id()))
        .collect()
}

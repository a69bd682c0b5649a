//! Computes a share group's target assignment: the partitions that each member fetches from.

use super::assignor::{MemberSpec, assign};
use super::{OperationContext, ShareGroup, records};
use crate::assignor::TopicPartitions;
use std::collections::BTreeSet;
use types::{CollectMap, Uuid};

/// Computes the target assignment for the current group epoch. Does nothing if the target is already up to date, or if
/// it was computed less than `group.share.assignment.interval.ms` ago.
pub(super) fn update_target_assignment(group: &mut ShareGroup, step: &mut OperationContext<'_>) {
    if group.target_epoch >= group.epoch || !is_time(group, step) {
        return;
    }
    let states = group.states.iter().flat_map(|states| &states.initialized);
    let assignable: TopicPartitions = states
        .map(|(topic, (_, partitions))| (*topic, partitions.clone()))
        .collect_map();
    let topics: Vec<BTreeSet<Uuid>> = group
        .members
        .values()
        .map(|member| topic_ids(&member.topics, step))
        .collect();
    let nothing = TopicPartitions::new();
    let members = group
        .members
        .keys()
        .zip(&topics)
        .map(|(id, topics)| MemberSpec {
            id,
            topics,
            previous_target: group.target_assignments.get(id).unwrap_or(&nothing),
        });
    for (id, target) in assign(&members.collect::<Vec<_>>(), &assignable) {
        if group.target_assignments.get(&id) != Some(&target) {
            let record = records::target_record(&step.id, &id, &target);
            step.apply_and_append(group, record);
        }
    }
    let record = records::target_epoch(&step.id, group.epoch, step.now.wall.0);
    step.apply_and_append(group, record);
}

/// Returns the IDs of the named topics that exist.
pub(super) fn topic_ids(names: &BTreeSet<String>, step: &OperationContext<'_>) -> BTreeSet<Uuid> {
    names
        .iter()
        .filter_map(|name| Some(step.image.topics().by_name(name)?.id()))
        .collect()
}

fn is_time(group: &ShareGroup, step: &OperationContext<'_>) -> bool {
    let interval_ms = i64::from(step.config.assignment_interval_ms);
    group.target_timestamp == 0 || step.age_ms(group.target_timestamp) >= interval_ms
}

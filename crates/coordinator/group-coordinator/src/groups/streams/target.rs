//! Computes a streams group's target assignment: the tasks of each member for the group epoch.

use super::assignor::{MemberSpec, Subtopology, assign};
use super::runtime_state::MemberSession;
use super::{Member, OperationContext, StreamsGroup, StreamsRuntimeState, Tasks, records};
use std::collections::BTreeMap;

/// Returns whether `streams.assignment.interval.ms` has elapsed since the target assignment was computed. Always true
/// if the target has no timestamp, which is the case after the group has been empty.
pub(super) fn has_assignment_interval_elapsed(
    group: &StreamsGroup,
    operation: &OperationContext<'_>,
) -> bool {
    let interval_ms = i64::from(operation.config.assignment_interval_ms);
    group.target_timestamp == 0 || operation.age_ms(group.target_timestamp) >= interval_ms
}

/// Computes the target assignment for the group epoch. While the topology is not ready, all targets are empty.
pub(super) fn update_target_assignment(
    group: &mut StreamsGroup,
    runtime: &StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
) {
    let mut targets = compute_target_tasks(group, runtime, operation);
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in ids {
        let target = targets.remove(&id).unwrap_or_default();
        if group.target_assignments.get(&id) != Some(&target) {
            let record = records::target_record(&operation.id, &id, &target);
            operation.apply_and_append(group, record);
        }
    }

    let record = records::target_epoch(&operation.id, group.epoch(), operation.now.wall.0);
    operation.apply_and_append(group, record);
}

/// Runs the assignor on the group's members and the subtopologies that are ready to run.
fn compute_target_tasks(
    group: &StreamsGroup,
    runtime: &StreamsRuntimeState,
    operation: &OperationContext<'_>,
) -> BTreeMap<String, Tasks> {
    let runnable = runtime
        .configured_topology
        .iter()
        .flat_map(|configured| &configured.subtopologies);
    let subtopologies = runnable.map(|(id, sub)| Subtopology {
        id: id.clone(),
        tasks: sub.tasks,
        has_state: sub.has_state,
    });
    let subtopologies: Vec<Subtopology> = subtopologies.collect();

    let no_tasks = Tasks::default();
    let no_session = MemberSession::default();
    let tags: Vec<BTreeMap<&str, &str>> = group
        .members
        .values()
        .map(|member| rack_tags(member, &operation.config.rack_tags))
        .collect();
    let mut members = Vec::with_capacity(tags.len());
    for ((id, member), tags) in group.members.iter().zip(&tags) {
        members.push(MemberSpec {
            id,
            process: member.process_id(),
            previous_tasks: group.target_assignments.get(id).unwrap_or(&no_tasks),
            offsets: &runtime.members.get(id).unwrap_or(&no_session).offsets,
            tags,
        });
    }

    let standbys = usize::try_from(operation.config.standby_replicas).unwrap_or(0);
    assign(&members, &subtopologies, standbys)
}

/// Returns those of the member's client tags whose key is in `keys`.
fn rack_tags<'a>(member: &'a Member, keys: &[String]) -> BTreeMap<&'a str, &'a str> {
    let mut tags = BTreeMap::new();
    for tag in &member.metadata.client_tags {
        if keys.iter().any(|key| *key == tag.key) {
            tags.insert(&*tag.key, &*tag.value);
        }
    }

    tags
}

//! Computes a streams group's target assignment: the tasks of each member for the group epoch.

use super::assignor::{MemberSpec, Subtopology, assign};
use super::runtime_state::MemberSession;
use super::{OperationContext, StreamsGroup, StreamsRuntimeState, Tasks, records};
use std::collections::BTreeMap;
use types::CollectMap;

/// Returns whether `streams.assignment.interval.ms` has elapsed since the target assignment was computed. Always true
/// if the target has no timestamp, which is the case after the group has been empty.
pub(super) fn is_time(group: &StreamsGroup, step: &OperationContext<'_>) -> bool {
    let interval_ms = i64::from(step.config.assignment_interval_ms);
    group.target_timestamp == 0 || step.age_ms(group.target_timestamp) >= interval_ms
}

/// Computes the target assignment for the group epoch. While the topology is not ready, all targets are empty.
pub(super) fn update_target_assignment(
    group: &mut StreamsGroup,
    live: &StreamsRuntimeState,
    step: &mut OperationContext<'_>,
) {
    let mut targets = compute_target_tasks(group, live, step);
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in ids {
        let target = targets.remove(&id).unwrap_or_default();
        if group.target_assignments.get(&id) != Some(&target) {
            let record = records::target_record(&step.id, &id, &target);
            step.apply_and_append(group, record);
        }
    }
    let record = records::target_epoch(&step.id, group.epoch(), step.now.wall.0);
    step.apply_and_append(group, record);
}

fn compute_target_tasks(
    group: &StreamsGroup,
    live: &StreamsRuntimeState,
    step: &OperationContext<'_>,
) -> BTreeMap<String, Tasks> {
    let runnable = live
        .configured_topology
        .iter()
        .flat_map(|configured| &configured.subtopologies);
    let subtopologies = runnable.map(|(id, sub)| Subtopology {
        id: id.clone(),
        tasks: sub.tasks,
        has_state: sub.has_state,
    });
    let subtopologies: Vec<Subtopology> = subtopologies.collect();
    let (nothing, no_session) = (Tasks::default(), MemberSession::default());
    let tags: Vec<BTreeMap<&str, &str>> = group
        .members
        .values()
        .map(|member| {
            let tags = member
                .metadata
                .client_tags
                .iter()
                .map(|tag| (&*tag.key, &*tag.value));
            tags.filter(|(name, _)| step.config.rack_tags.iter().any(|tag| tag == name))
                .collect_map()
        })
        .collect();
    let members = group
        .members
        .iter()
        .zip(&tags)
        .map(|((id, member), tags)| MemberSpec {
            id,
            process: member.process_id(),
            previous_tasks: group.target_assignments.get(id).unwrap_or(&nothing),
            offsets: &live.members.get(id).unwrap_or(&no_session).offsets,
            tags,
        });
    let standbys = usize::try_from(step.config.standby_replicas).unwrap_or(0);
    assign(&members.collect::<Vec<_>>(), &subtopologies, standbys)
}

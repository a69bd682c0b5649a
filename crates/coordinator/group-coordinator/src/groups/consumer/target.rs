//! Computes a consumer group's target assignment.

use super::{ConsumerGroup, OperationContext, records};
use crate::assignor::{AssignorKind, GroupSpec, MemberSpec, TopicPartitions};
use crate::settings::ConsumerSettings;
use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, CollectMap, ErrorCode, Uuid};

/// Computes the target assignment for the current group epoch.
///
/// Does nothing if the target is already up to date, or if it was computed less than
/// `group.consumer.assignment.interval.ms` ago. Members then keep reconciling toward the existing target.
///
/// # Errors
///
/// Returns UNKNOWN_SERVER_ERROR if the assignor fails.
pub(super) fn update_target_assignment(
    group: &mut ConsumerGroup,
    step: &mut OperationContext<'_>,
) -> Result<(), ApiError> {
    if group.target_epoch >= group.epoch || !is_time(group, step) {
        return Ok(());
    }
    let targets = assign(
        group,
        step.image,
        select_assignor(group, &step.config.settings.consumer),
    )?;
    for (id, target) in targets {
        if group.target_assignments.get(&id) != Some(&target) {
            let record = records::target_record(&step.id, &id, &target);
            step.apply_and_append(group, record);
        }
    }
    let record = records::target_epoch(&step.id, group.epoch, step.now.wall.0);
    step.apply_and_append(group, record);
    Ok(())
}

/// Returns whether the assignment interval has elapsed since the target assignment was computed. Always returns `true`
/// if the target has no timestamp, which is the case after the group has been empty.
fn is_time(group: &ConsumerGroup, step: &OperationContext<'_>) -> bool {
    let interval_ms = i64::from(step.assignment_interval_ms());
    group.target_timestamp == 0 || step.age_ms(group.target_timestamp) >= interval_ms
}

/// Returns the name of the group's assignor: the one that most members request or, if no member requests one, the first
/// assignor configured on the broker.
pub(super) fn assignor_name<'a>(
    group: &'a ConsumerGroup,
    settings: &'a ConsumerSettings,
) -> &'a str {
    let first = || {
        settings
            .assignors
            .first()
            .map_or(AssignorKind::Uniform.name(), String::as_str)
    };
    group.preferred_assignor().unwrap_or_else(first)
}

/// Returns the group's assignor. A log written by Kafka may name a custom assignor, which Thalweg does not have. In
/// that case, the first configured built-in assignor is used.
fn select_assignor(group: &ConsumerGroup, settings: &ConsumerSettings) -> AssignorKind {
    let by_name = AssignorKind::from_name(assignor_name(group, settings));
    let known = || {
        settings
            .assignors
            .iter()
            .find_map(|name| AssignorKind::from_name(name))
    };
    by_name.or_else(known).unwrap_or(AssignorKind::Uniform)
}

fn assign(
    group: &ConsumerGroup,
    image: &MetadataImage,
    assignor: AssignorKind,
) -> Result<BTreeMap<String, TopicPartitions>, ApiError> {
    // Most members have the same subscription, so resolve each distinct one to topic IDs only once.
    let mut topics: BTreeMap<(&BTreeSet<String>, Option<&str>), BTreeSet<Uuid>> = BTreeMap::new();
    for member in group.members.values() {
        topics
            .entry((&member.topics, member.subscribed_regex()))
            .or_insert_with(|| group.topic_ids_of(member, image));
    }
    let all: BTreeSet<Uuid> = topics.values().flatten().copied().collect();
    let count = |id: Uuid| i32::try_from(image.topics().by_id(id)?.partition_count()).ok();
    let partition_counts = all
        .into_iter()
        .filter_map(|id| Some((id, count(id)?)))
        .collect_map();
    let nothing = TopicPartitions::new();
    let members = group.members.iter().map(|(id, member)| {
        let spec = MemberSpec {
            instance_id: member.instance_id.as_deref(),
            topics: &topics[&(&member.topics, member.subscribed_regex())],
            assigned: group.target_assignments.get(id).unwrap_or(&nothing),
        };
        (id.as_str(), spec)
    });
    let spec = GroupSpec {
        members: members.collect(),
        partition_counts,
        is_homogeneous: is_homogeneous(group),
    };
    let mut assigned = assignor.assign(&spec).map_err(|error| {
        let reason = format!(
            "Failed to compute a new target assignment for epoch {}: {error}",
            group.epoch
        );
        ApiError::new(ErrorCode::UnknownServerError, reason)
    })?;
    let targets = group
        .members
        .keys()
        .map(|id| (id.clone(), assigned.remove(id).unwrap_or_default()));
    Ok(targets.collect())
}

/// Returns whether subscriptions are homogeneous as Kafka defines it: all members use the same topic names, or all use
/// the same regex and no names.
fn is_homogeneous(group: &ConsumerGroup) -> bool {
    let count = group.members.len();
    match group.regex_subscribers.values().next() {
        None => {
            let mut subscriptions = group.members.values().map(|member| &member.topics);
            subscriptions
                .next()
                .is_none_or(|first| subscriptions.all(|topics| topics == first))
        }
        Some(subscribers) => {
            *subscribers == count
                && group
                    .members
                    .values()
                    .all(|member| member.topics.is_empty())
        }
    }
}

//! Computes a consumer group's target assignment.

use super::{ConsumerGroup, OperationContext};
use crate::assignor::{AssignorKind, GroupSpec, MemberSpec, TopicPartitions};
use crate::settings::ConsumerSettings;
use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode, Uuid};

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
    operation: &mut OperationContext<'_>,
) -> Result<(), ApiError> {
    if !operation.is_assignment_due(group, operation.assignment_interval_ms()) {
        return Ok(());
    }

    let assignor = select_assignor(group, &operation.config.settings.consumer);
    let targets = assign(group, operation.image, assignor)?;
    operation.write_targets(group, targets);
    Ok(())
}

/// Returns the name of the group's assignor: the one that most members request or, if no member requests one, the first
/// assignor configured on the broker.
pub(super) fn assignor_name<'a>(
    group: &'a ConsumerGroup,
    settings: &'a ConsumerSettings,
) -> &'a str {
    if let Some(preferred) = group.preferred_assignor() {
        return preferred;
    }

    match settings.assignors.first() {
        Some(name) => name,
        None => AssignorKind::Uniform.name(),
    }
}

/// Returns the group's assignor. A log written by Kafka may name a custom assignor, which Thalweg does not have. In
/// that case, the first configured built-in assignor is used.
fn select_assignor(group: &ConsumerGroup, settings: &ConsumerSettings) -> AssignorKind {
    if let Some(assignor) = AssignorKind::from_name(assignor_name(group, settings)) {
        return assignor;
    }

    settings
        .assignors
        .iter()
        .find_map(|name| AssignorKind::from_name(name))
        .unwrap_or(AssignorKind::Uniform)
}

/// Runs the assignor, and returns a target for every member.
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

    let partition_counts = partition_counts(topics.values().flatten(), image);

    let no_partitions = TopicPartitions::new();
    let members = group.members.iter().map(|(id, member)| {
        let spec = MemberSpec {
            instance_id: member.instance_id.as_deref(),
            topics: &topics[&(&member.topics, member.subscribed_regex())],
            assigned: group.assignment.targets.get(id).unwrap_or(&no_partitions),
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
            group.assignment.group_epoch
        );
        ApiError::new(ErrorCode::UnknownServerError, reason)
    })?;
    let targets = group
        .members
        .keys()
        .map(|id| (id.clone(), assigned.remove(id).unwrap_or_default()));
    Ok(targets.collect())
}

/// Returns the partition count of each of the topics that exists.
fn partition_counts<'a>(
    topic_ids: impl Iterator<Item = &'a Uuid>,
    image: &MetadataImage,
) -> BTreeMap<Uuid, i32> {
    let mut partition_counts = BTreeMap::new();
    for topic_id in topic_ids {
        if let Some(topic) = image.topics().by_id(*topic_id)
            && let Ok(count) = i32::try_from(topic.partition_count())
        {
            partition_counts.insert(*topic_id, count);
        }
    }
    partition_counts
}

/// Returns whether subscriptions are homogeneous as Kafka defines it: all members use the same topic names, or all use
/// the same regex and no names.
fn is_homogeneous(group: &ConsumerGroup) -> bool {
    let Some(regex_subscriber_count) = group.regex_subscribers.values().next() else {
        let mut subscriptions = group.members.values().map(|member| &member.topics);
        let first = subscriptions.next();
        return subscriptions.all(|topics| Some(topics) == first);
    };

    let all_use_same_regex = *regex_subscriber_count == group.members.len();
    all_use_same_regex
        && group
            .members
            .values()
            .all(|member| member.topics.is_empty())
}

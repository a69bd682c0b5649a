//! Validates ConsumerGroupHeartbeat requests. All checks run before any state changes.

use super::{ConsumerGroup, LEAVE_EPOCH, Member, MemberState, STATIC_LEAVE_EPOCH, regex};
use crate::assignor::TopicPartitions;
use crate::membership::{
    self, JOIN_EPOCH, UNCHANGED_TIMEOUT_MS, check_instance, check_same_instance,
    invalid_request_error, is_blank, unknown_member, unreleased_instance_error,
};
use crate::settings::ConsumerSettings;
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use types::{ApiError, ErrorCode};

/// First version in which members generate their own IDs (KIP-1082).
const CLIENT_MEMBER_ID_MIN_VERSION: i16 = 1;

/// The result of a successful heartbeat validation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ValidatedHeartbeat {
    /// The ID of the static member being replaced, if any.
    pub(super) replaced_member_id: Option<String>,
}

/// Validates the request fields, independent of the group's state.
pub(super) fn validate_request_fields(
    request: &ConsumerGroupHeartbeatRequest<'_>,
    version: i16,
    settings: &ConsumerSettings,
) -> Result<(), ApiError> {
    let epoch = request.member_epoch;
    // In older versions the coordinator generates the ID of a joining member (KIP-1082), and a static
    // member is identified by its instance ID.
    let needs_member_id =
        version >= CLIENT_MEMBER_ID_MIN_VERSION || epoch > 0 || epoch == LEAVE_EPOCH;
    if needs_member_id && request.member_id.trim().is_empty() {
        return Err(invalid_request_error("MemberId can't be empty."));
    }
    if request.group_id.trim().is_empty() {
        return Err(invalid_request_error("GroupId can't be empty."));
    }
    if is_blank(request.instance_id.as_deref()) {
        return Err(invalid_request_error("InstanceId can't be empty."));
    }
    if is_blank(request.rack_id.as_deref()) {
        return Err(invalid_request_error("RackId can't be empty."));
    }
    if !membership::names_fit_in_record(request.subscribed_topic_names.as_ref()) {
        return Err(invalid_request_error(
            "SubscribedTopicNames is too large to fit in a record; use SubscribedTopicRegex instead.",
        ));
    }

    if epoch == JOIN_EPOCH {
        validate_join_fields(request)?;
    } else if epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none() {
        return Err(invalid_request_error("InstanceId can't be null."));
    } else if epoch < STATIC_LEAVE_EPOCH {
        return Err(invalid_request_error("MemberEpoch is invalid."));
    }

    if let Some(name) = request.server_assignor.as_deref()
        && !settings.assignors.iter().any(|assignor| assignor == name)
    {
        let supported = settings.assignors.join(", ");
        let reason =
            format!("ServerAssignor {name} is not supported. Supported assignors: {supported}.");
        return Err(ApiError::new(ErrorCode::UnsupportedAssignor, reason));
    }

    Ok(())
}

/// Validates the fields that a member must send when it joins or rejoins.
fn validate_join_fields(request: &ConsumerGroupHeartbeatRequest<'_>) -> Result<(), ApiError> {
    if request.rebalance_timeout_ms == UNCHANGED_TIMEOUT_MS {
        return Err(invalid_request_error(
            "RebalanceTimeoutMs must be provided in first request.",
        ));
    }

    let reports_no_partitions = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    if !reports_no_partitions {
        return Err(invalid_request_error(
            "TopicPartitions must be empty when (re-)joining.",
        ));
    }

    // An empty subscription is valid: the member belongs to the group without consuming.
    if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() {
        return Err(invalid_request_error(
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
        ));
    }

    Ok(())
}

/// Returns the partitions that the member reports as owned, or `None` if the field is null.
pub(super) fn reported_owned_partitions(
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Option<TopicPartitions> {
    let topics = request.topic_partitions.as_ref()?;
    let mut owned = TopicPartitions::new();
    for topic in topics {
        owned
            .entry(topic.topic_id)
            .or_default()
            .extend(topic.partitions.iter().copied());
    }
    Some(owned)
}

/// Validates a heartbeat against the state of the group and the member.
pub(super) fn validate_membership(
    group: &ConsumerGroup,
    id: &str,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    size_max: usize,
    member_id: &str,
) -> Result<ValidatedHeartbeat, ApiError> {
    let instance = request.instance_id.as_deref();
    check_group_size(group, size_max, &request.member_id, instance)?;

    let owned = reported_owned_partitions(request);
    let replaced_member_id = validate_sender(group, id, request, member_id, owned.as_ref())?;

    // A member that replaces a static member takes over its state.
    let stored_id = replaced_member_id.as_deref().unwrap_or(member_id);
    let stored = group.members().get(stored_id);
    if let Some(member) = stored {
        check_state(member, owned.as_ref())?;
    }
    check_new_regex(group, stored, request)?;

    Ok(ValidatedHeartbeat { replaced_member_id })
}

/// Validates the sender's member ID, instance ID and epoch. Returns the ID of the static member that it replaces.
fn validate_sender(
    group: &ConsumerGroup,
    id: &str,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    member_id: &str,
    owned: Option<&TopicPartitions>,
) -> Result<Option<String>, ApiError> {
    let is_joining = request.member_epoch == JOIN_EPOCH;

    if is_joining && let Some(member) = group.members().get(member_id) {
        check_same_instance(
            member_id,
            member.instance_id.as_deref(),
            request.instance_id.as_deref(),
        )?;
    }

    let member = match request.instance_id.as_deref() {
        Some(instance) if is_joining => return validate_static_join(group, member_id, instance),
        Some(instance) => check_static_member(group, member_id, instance)?,
        None => match group.members().get(member_id) {
            Some(member) => member,
            None if is_joining => return Ok(None),
            None => return Err(unknown_member(id, member_id)),
        },
    };

    check_epoch(member, request.member_epoch, owned)?;
    Ok(None)
}

/// Fences a member whose state was written by a newer version, unless it reports that it owns no partitions.
fn check_state(member: &Member, owned: Option<&TopicPartitions>) -> Result<(), ApiError> {
    let owns_nothing = owned.is_some_and(TopicPartitions::is_empty);
    if member.state != MemberState::Unknown || owns_nothing {
        return Ok(());
    }

    let reason = "The consumer group member is in a unknown state. The member must abandon all its partitions and \
                  rejoin.";
    Err(ApiError::new(ErrorCode::FencedMemberEpoch, reason))
}

/// Validates the regex in a request, unless the member or any other already subscribes to it.
fn check_new_regex(
    group: &ConsumerGroup,
    member: Option<&Member>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Result<(), ApiError> {
    let requested = request
        .subscribed_topic_regex
        .as_deref()
        .unwrap_or_default();
    if requested.is_empty() {
        return Ok(());
    }

    let is_unchanged = member.and_then(Member::subscribed_regex) == Some(requested);
    if is_unchanged || group.regex_subscriber_count(requested) > 0 {
        return Ok(());
    }

    regex::validate_regex(requested)
}

/// Checks the group size limit. Existing members and returning static members are exempt.
pub(super) fn check_group_size(
    group: &ConsumerGroup,
    size_max: usize,
    member_id: &str,
    instance: Option<&str>,
) -> Result<(), ApiError> {
    if group.members().len() < size_max {
        return Ok(());
    }

    let is_returning = instance.is_some_and(|instance| group.static_members.contains_key(instance));
    if is_returning || group.members().contains_key(member_id) {
        return Ok(());
    }

    let reason =
        format!("The consumer group has reached its maximum capacity of {size_max} members.");
    Err(ApiError::new(ErrorCode::GroupMaxSizeReached, reason))
}

/// Validates the join of a static member. The joining member must have a new instance ID, hold it already, or replace a
/// member that left temporarily. Returns the ID of the member that it replaces.
fn validate_static_join(
    group: &ConsumerGroup,
    member_id: &str,
    instance: &str,
) -> Result<Option<String>, ApiError> {
    let Some((holder_id, member)) = group.static_member(instance) else {
        return Ok(None);
    };

    // The holder itself joins again if it was fenced, or if the response to its join was lost.
    if holder_id == member_id && member.epoch != STATIC_LEAVE_EPOCH {
        return Ok(None);
    }

    // An instance ID can be reused only if the member that currently has it has left temporarily. The exception is a
    // classic-protocol member, which cannot signal a temporary leave and is simply fenced by the new member.
    if member.epoch != STATIC_LEAVE_EPOCH && member.classic.is_none() {
        return Err(unreleased_instance_error(member_id, instance, holder_id));
    }

    Ok(Some(holder_id.to_owned()))
}

/// Returns the member with this instance ID, checking that it has the given member ID.
pub(super) fn check_static_member<'a>(
    group: &'a ConsumerGroup,
    member_id: &str,
    instance: &str,
) -> Result<&'a Member, ApiError> {
    check_instance(group.static_member(instance), member_id, instance)
}

fn check_epoch(
    member: &Member,
    epoch: i32,
    owned: Option<&TopicPartitions>,
) -> Result<(), ApiError> {
    membership::check_epoch(
        "consumer",
        epoch,
        member.epoch,
        member.previous_epoch,
        || owned.is_some_and(|owned| is_all_assigned(member, owned)),
    )
}

/// Returns whether every topic and partition in `owned` is assigned to the member.
fn is_all_assigned(member: &Member, owned: &TopicPartitions) -> bool {
    owned
        .iter()
        .all(|(topic, partitions)| match member.assigned.get(topic) {
            Some(assigned) => partitions
                .iter()
                .all(|partition| assigned.contains_key(partition)),
            None => false,
        })
}

//! Validates ConsumerGroupHeartbeat requests. All checks run before any state changes.

use super::{ConsumerGroup, LEAVE_EPOCH, Member, MemberState, STATIC_LEAVE_EPOCH, regex};
use crate::assignor::TopicPartitions;
use crate::membership::{self, check_instance, unknown_member, unreleased_instance_error};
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
    let invalid = |reason: &'static str| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    let is_empty = |text: &Option<std::borrow::Cow<'_, str>>| {
        text.as_deref().is_some_and(|text| text.trim().is_empty())
    };
    let epoch = request.member_epoch;
    if (version >= CLIENT_MEMBER_ID_MIN_VERSION || epoch > 0 || epoch == LEAVE_EPOCH)
        && request.member_id.trim().is_empty()
    {
        return invalid("MemberId can't be empty.");
    }
    if request.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
    }
    if is_empty(&request.instance_id) {
        return invalid("InstanceId can't be empty.");
    }
    if is_empty(&request.rack_id) {
        return invalid("RackId can't be empty.");
    }
    if !membership::names_fit_in_record(request.subscribed_topic_names.as_ref()) {
        return invalid(
            "SubscribedTopicNames is too large to fit in a record; use SubscribedTopicRegex instead.",
        );
    }
    match epoch {
        0 if request.rebalance_timeout_ms == -1 => {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        0 if request
            .topic_partitions
            .as_ref()
            .is_none_or(|owned| !owned.is_empty()) =>
        {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        // An empty subscription is valid: the member belongs to the group without consuming.
        0 if request.subscribed_topic_names.is_none()
            && request.subscribed_topic_regex.is_none() =>
        {
            return invalid(
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
            );
        }
        STATIC_LEAVE_EPOCH if request.instance_id.is_none() => {
            return invalid("InstanceId can't be null.");
        }
        ..STATIC_LEAVE_EPOCH => return invalid("MemberEpoch is invalid."),
        _ => {}
    }
    match request.server_assignor.as_deref() {
        Some(name) if !settings.assignors.iter().any(|known| known == name) => {
            let all = settings.assignors.join(", ");
            let reason =
                format!("ServerAssignor {name} is not supported. Supported assignors: {all}.");
            Err(ApiError::new(ErrorCode::UnsupportedAssignor, reason))
        }
        _ => Ok(()),
    }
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
    check_group_size(
        group,
        size_max,
        &request.member_id,
        request.instance_id.as_deref(),
    )?;
    let owned = reported_owned_partitions(request);
    let is_joining = request.member_epoch == 0;
    let known = group.members().get(member_id);
    let mut admitted = ValidatedHeartbeat {
        replaced_member_id: None,
    };
    match (request.instance_id.as_deref(), known) {
        (Some(instance), _) if is_joining => {
            admitted = validate_static_join(group, member_id, instance)?
        }
        (Some(instance), _) => {
            check_epoch(
                check_static_member(group, member_id, instance)?,
                request.member_epoch,
                owned.as_ref(),
            )?;
        }
        (None, Some(member)) => check_epoch(member, request.member_epoch, owned.as_ref())?,
        (None, None) if is_joining => {}
        (None, None) => return Err(unknown_member(id, member_id)),
    }
    let before = admitted
        .replaced_member_id
        .as_deref()
        .map_or(known, |replaced| group.members().get(replaced));
    if let Some(member) = before
        && member.state == MemberState::Unknown
        && owned.as_ref().is_none_or(|owned| !owned.is_empty())
    {
        let reason = "The consumer group member is in a unknown state. The member must abandon all its partitions and rejoin.";
        return Err(ApiError::new(ErrorCode::FencedMemberEpoch, reason));
    }
    let requested = request
        .subscribed_topic_regex
        .as_deref()
        .filter(|regex| !regex.is_empty());
    let is_known = |regex: &str| {
        before.and_then(Member::subscribed_regex) == Some(regex)
            || group.regex_subscriber_count(regex) > 0
    };
    match requested {
        Some(regex) if !is_known(regex) => regex::validate_regex(regex)?,
        _ => {}
    }
    Ok(admitted)
}

/// Checks the group size limit. Existing members and returning static members are exempt.
pub(super) fn check_group_size(
    group: &ConsumerGroup,
    size_max: usize,
    member_id: &str,
    instance: Option<&str>,
) -> Result<(), ApiError> {
    let is_in = || {
        instance.is_some_and(|instance| group.static_members.contains_key(instance))
            || group.members().contains_key(member_id)
    };
    if group.members().len() < size_max || is_in() {
        return Ok(());
    }
    let reason =
        format!("The consumer group has reached its maximum capacity of {size_max} members.");
    Err(ApiError::new(ErrorCode::GroupMaxSizeReached, reason))
}

/// Validates the join of a static member. The joining member must either have a new instance ID or replace a member
/// that left temporarily.
fn validate_static_join(
    group: &ConsumerGroup,
    member_id: &str,
    instance: &str,
) -> Result<ValidatedHeartbeat, ApiError> {
    let Some((known, member)) = group.static_member(instance) else {
        return Ok(ValidatedHeartbeat {
            replaced_member_id: None,
        });
    };
    // An instance ID can be reused only if the member that currently has it has left temporarily. The exception is a
    // classic-protocol member, which cannot signal a temporary leave and is simply fenced by the new member.
    if member.epoch != STATIC_LEAVE_EPOCH && member.classic.is_none() {
        return Err(unreleased_instance_error(member_id, instance, known));
    }
    Ok(ValidatedHeartbeat {
        replaced_member_id: Some(known.to_owned()),
    })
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
    let has_only_its = || {
        owned.is_some_and(|owned| {
            owned.iter().all(|(topic, partitions)| {
                member
                    .assigned
                    .get(topic)
                    .is_some_and(|assigned| partitions.iter().all(|one| assigned.contains_key(one)))
            })
        })
    };
    membership::check_epoch(
        "consumer",
        epoch,
        member.epoch,
        member.previous_epoch,
        has_only_its,
    )
}

//! Classic-protocol members in a consumer group (KIP-848 online migration). JoinGroup, SyncGroup, Heartbeat and
//! LeaveGroup take the place of ConsumerGroupHeartbeat.
//!
//! No member waits for others: JoinGroup returns immediately, with the member epoch as the generation. A member that
//! must revoke partitions or can take new ones receives REBALANCE_IN_PROGRESS and rejoins.

use super::heartbeat::{reconcile, replace_static_member, update_subscription};
use super::{ConsumerGroup, Member, MemberState, convert, leave, target, validate};
use crate::assignor::TopicPartitions;
use crate::group_id::GroupId;
use crate::groups::classic::{CONSUMER_PROTOCOL_TYPE, join_error, sync_error};
use crate::groups::{Group, GroupShardState, Reply, RequestContext, classic};
use crate::membership::unknown_member;
use crate::record::RECORD_BYTES_MAX;
use crate::settings::MigrationPolicy;
use crate::{Settings, error_from_code};
use coordinator_core::Effects;
use metadata::MetadataImage;
use protocol::consumer_protocol;
use protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::messages::leave_group_request::MemberIdentity;
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::messages::sync_group_response::SyncGroupResponse;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, Uuid};

/// Handles a JoinGroup request for a non-empty consumer group.
pub(crate) fn join(
    groups: &mut GroupShardState,
    id: &GroupId,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let member_id = match &*request.member_id {
        "" => Uuid::random(&mut groups.rng).to_string(),
        known => known.to_owned(),
    };
    let reply = match try_join(groups, id, cx, request, &member_id, effects) {
        Ok(response) => Reply::Join(response),
        Err(error) if error.code == ErrorCode::MemberIdRequired => {
            join_error(error.code, &member_id)
        }
        // Return an empty member ID. Kafka echoes the member ID in JoinGroup errors for a classic group, but not for a
        // consumer group.
        Err(error) => join_error(error.code, ""),
    };
    effects.reply(cx.request_id, Ok(reply));
}

/// A validated JoinGroup request.
struct ValidatedJoin<'a> {
    protocols: Vec<(String, Vec<u8>)>,
    subscription: ConsumerProtocolSubscription<'a>,
    /// The ID of the static member being replaced, if any.
    replaced_member_id: Option<String>,
    /// Whether this join leaves the group with only classic-protocol members, in which case it is downgraded to a
    /// classic group.
    is_downgrade: bool,
}

/// Validates a join before any state changes.
fn validate_join<'a>(
    group: &ConsumerGroup,
    settings: &Settings,
    version: i16,
    request: &'a JoinGroupRequest<'_>,
    member_id: &str,
) -> Result<ValidatedJoin<'a>, ApiError> {
    if settings.consumer.migration == MigrationPolicy::Disabled {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    }
    let instance = request.group_instance_id.as_deref();
    validate::check_group_size(group, settings.consumer.size_max, member_id, instance)?;
    let protocols = classic::copy_protocols(&request.protocols);
    // Limit the metadata to a fraction of the maximum record size, because the member's record stores the metadata
    // twice: as received, and as parsed topic names.
    if protocols
        .iter()
        .map(|(name, metadata)| name.len() + metadata.len())
        .sum::<usize>()
        > RECORD_BYTES_MAX / 4
    {
        return Err(error_from_code(ErrorCode::UnknownServerError));
    }
    if !supports_protocols(group, &request.protocol_type, &protocols) {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    }
    let is_nameless = request.member_id.is_empty();
    if is_nameless && instance.is_none() && version >= classic::MEMBER_ID_REQUIRED_MIN_VERSION {
        return Err(error_from_code(ErrorCode::MemberIdRequired));
    }
    let replaced_member_id = match instance {
        Some(instance) if is_nameless => group
            .static_member(instance)
            .map(|(known, _)| known.to_owned()),
        Some(instance) => {
            validate::check_static_member(group, member_id, instance).map(|_| None)?
        }
        None => None,
    };
    let of_instance = instance
        .and_then(|instance| group.static_member(instance))
        .map(|(known, _)| known);
    let is_downgrade = of_instance.is_some_and(|id| {
        convert::is_downgrade(group, convert::DepartingMembers::Replaced(id), settings)
    });
    let metadata = request
        .protocols
        .first()
        .map_or(&[][..], |protocol| &protocol.metadata);
    let subscription = consumer_protocol::subscription(metadata)
        .map_err(|_| error_from_code(ErrorCode::InconsistentGroupProtocol))?;
    Ok(ValidatedJoin {
        protocols,
        subscription,
        replaced_member_id,
        is_downgrade,
    })
}

fn try_join(
    groups: &mut GroupShardState,
    id: &GroupId,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    member_id: &str,
    effects: &mut Effects<GroupShardState>,
) -> Result<JoinGroupResponse<'static>, ApiError> {
    let Some(Group::Consumer(group, _)) = groups.groups.get(id) else {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    };
    let joining = validate_join(group, &groups.settings, cx.version, request, member_id)?;
    let Some((group, sessions, mut step)) = groups.consumer_context(id, cx.now, effects) else {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    };
    if let Some(old) = &joining.replaced_member_id {
        replace_static_member(group, sessions, &mut step, old, member_id);
    }
    let known = group.members().get(member_id).cloned();
    let updated = updated_member(known.as_ref(), cx, request, &joining);
    let is_same = known.as_ref() == Some(&updated);
    let has_changed = update_subscription(
        group,
        sessions,
        &mut step,
        member_id,
        (!is_same).then_some(updated),
    );
    let owned = owned_partitions(&joining.subscription, step.image);
    let is_stale = joining.is_downgrade && group.target_epoch() < group.epoch();
    if !joining.is_downgrade {
        target::update_target_assignment(group, &mut step)?;
    }
    if !is_stale {
        reconcile(
            group,
            sessions,
            &mut step,
            member_id,
            has_changed,
            Some(&owned),
        )?;
    }
    step.finish_rebalance_if_stable(group);
    let generation = group.members()[member_id].epoch;
    sessions.mark_joined(
        &mut step,
        member_id,
        request.session_timeout_ms,
        request.rebalance_timeout_ms,
    );
    if joining.is_downgrade {
        // Kafka rebalances the downgraded group only if the target assignment is stale. Thalweg also rebalances if any
        // other member has not reached its target, because that member may still own partitions that are assigned to
        // the joining member.
        let mut others = group
            .members()
            .iter()
            .filter(|(other, _)| *other != member_id);
        let is_rebalancing = others.any(|(_, other)| !other.is_reconciled_to(group.target_epoch()));
        let reason = (is_stale || is_rebalancing).then(|| {
            format!("{member_id} replaced the last member that used the consumer protocol")
        });
        leave::downgrade(groups, id, cx.now, &BTreeSet::new(), reason, effects)?;
    }
    Ok(JoinGroupResponse {
        generation_id: generation,
        protocol_type: Some(Cow::Borrowed(CONSUMER_PROTOCOL_TYPE)),
        protocol_name: joining
            .protocols
            .first()
            .map(|(name, _)| Cow::Owned(name.clone())),
        member_id: Cow::Owned(member_id.to_owned()),
        ..JoinGroupResponse::default()
    })
}

/// Returns whether at least one of these protocols is supported by all classic members.
fn supports_protocols(
    group: &ConsumerGroup,
    protocol_type: &str,
    protocols: &[(String, Vec<u8>)],
) -> bool {
    // Use sets to keep the comparison fast, because a member can list a million protocols.
    let mut left: BTreeSet<&str> = protocols.iter().map(|(name, _)| name.as_str()).collect();
    for classic in group
        .members()
        .values()
        .filter_map(|member| member.classic.as_ref())
    {
        let known: BTreeSet<&str> = classic
            .supported_protocols
            .iter()
            .map(|one| &*one.name)
            .collect();
        left.retain(|name| known.contains(name));
    }
    protocol_type == CONSUMER_PROTOCOL_TYPE && !left.is_empty()
}

/// Returns the member updated with the fields of its JoinGroup request.
fn updated_member(
    known: Option<&Member>,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    joining: &ValidatedJoin<'_>,
) -> Member {
    let subscription = &joining.subscription;
    let known = known.cloned().unwrap_or_default();
    let rack = subscription
        .rack_id
        .as_deref()
        .filter(|rack| !rack.is_empty())
        .map(str::to_owned);
    Member {
        instance_id: request
            .group_instance_id
            .as_deref()
            .map(str::to_owned)
            .or(known.instance_id),
        rack_id: rack.or(known.rack_id),
        client_id: cx.client_id.to_owned(),
        client_host: cx.client_host.to_owned(),
        topics: subscription
            .topics
            .iter()
            .map(ToString::to_string)
            .collect(),
        topic_regex: Some(String::new()),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => known.rebalance_timeout_ms,
            ms => ms,
        },
        classic: Some(convert::classic_metadata(
            request.session_timeout_ms,
            joining.protocols.iter(),
        )),
        ..known
    }
}

fn owned_partitions(
    subscription: &ConsumerProtocolSubscription<'_>,
    image: &MetadataImage,
) -> TopicPartitions {
    let mut owned = TopicPartitions::new();
    for topic in &subscription.owned_partitions {
        if let Some(found) = image.topics().by_name(&topic.topic) {
            owned
                .entry(found.id())
                .or_default()
                .extend(topic.partitions.iter().copied());
        }
    }
    owned
}

/// Returns the classic member that sent a request, after checking its identity and generation.
fn validate_classic_member<'a>(
    group: &'a ConsumerGroup,
    id: &str,
    member_id: &str,
    instance: Option<&str>,
    generation: i32,
) -> Result<&'a Member, ApiError> {
    let member = match instance {
        Some(instance) => validate::check_static_member(group, member_id, instance)?,
        None => group
            .members()
            .get(member_id)
            .ok_or_else(|| unknown_member(id, member_id))?,
    };
    if member.classic.is_none() {
        return Err(error_from_code(ErrorCode::UnknownMemberId));
    }
    if member.epoch != generation {
        return Err(error_from_code(ErrorCode::IllegalGeneration));
    }
    Ok(member)
}

fn session_timeout_ms(member: &Member) -> i32 {
    member
        .classic
        .as_ref()
        .map_or(0, |classic| classic.session_timeout_ms)
}

/// Handles a SyncGroup request for a consumer group. Responds with the member's assignment at its current epoch.
pub(crate) fn sync(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let synced = try_sync(groups, cx, request, effects);
    let reply = synced.map_or_else(|error| sync_error(error.code), Reply::Sync);
    effects.reply(cx.request_id, Ok(reply));
}

fn try_sync(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<SyncGroupResponse<'static>, ApiError> {
    let Some((group, sessions, mut step)) =
        groups.consumer_context(&request.group_id, cx.now, effects)
    else {
        return Err(error_from_code(ErrorCode::UnknownMemberId));
    };
    let member_id = &*request.member_id;
    let member = validate_classic_member(
        group,
        &request.group_id,
        member_id,
        request.group_instance_id.as_deref(),
        request.generation_id,
    )?;
    let first = member
        .classic
        .as_ref()
        .and_then(|classic| classic.supported_protocols.first());
    let differs = |requested: Option<&str>, known: Option<&str>| {
        requested.is_some_and(|requested| Some(requested) != known)
    };
    if differs(
        request.protocol_type.as_deref(),
        Some(CONSUMER_PROTOCOL_TYPE),
    ) || differs(
        request.protocol_name.as_deref(),
        first.map(|protocol| &*protocol.name),
    ) {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    }
    // If the member's epoch is behind the target assignment's epoch, tell the member to rejoin. The exception is a
    // member that is still revoking partitions. Such a member has only just joined, and a later heartbeat response will
    // tell it when to rejoin.
    if group.target_epoch() > member.epoch && member.state != MemberState::UnrevokedPartitions {
        sessions.set_join_deadline(&mut step, member_id, member.rebalance_timeout_ms);
        return Err(error_from_code(ErrorCode::RebalanceInProgress));
    }
    let version = consumer_protocol::version(first.map_or(&[][..], |protocol| &protocol.metadata));
    let topics = member
        .assigned
        .iter()
        .map(|(topic, partitions)| (*topic, partitions.keys().copied().collect()));
    let assignment = version
        .map_err(|_| error_from_code(ErrorCode::UnknownServerError))
        .and_then(|version| {
            classic::assignment_bytes(topics, step.image, version)
                .map_err(|_| error_from_code(ErrorCode::UnknownServerError))
        })?;
    sessions.mark_synced(&mut step, member_id, session_timeout_ms(member));
    let to_owned_text =
        |text: &Option<Cow<'_, str>>| text.as_deref().map(|text| Cow::Owned(text.to_owned()));
    Ok(SyncGroupResponse {
        protocol_type: to_owned_text(&request.protocol_type),
        protocol_name: to_owned_text(&request.protocol_name),
        assignment: Cow::Owned(assignment),
        ..SyncGroupResponse::default()
    })
}

/// Handles a classic-protocol Heartbeat request for a group that is not a classic group. This is expected when the
/// sender is a classic-protocol member of a consumer group.
///
/// # Errors
///
/// Returns UNKNOWN_MEMBER_ID if there is no such consumer group. Returns REBALANCE_IN_PROGRESS if the member must
/// rejoin for one of these reasons:
///
/// - There is a new target assignment.
/// - The member must revoke partitions.
/// - The partitions that the member is waiting for have been released.
pub(crate) fn heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &HeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<(), ApiError> {
    let Some((group, sessions, mut step)) =
        groups.consumer_context(&request.group_id, cx.now, effects)
    else {
        return Err(error_from_code(ErrorCode::UnknownMemberId));
    };
    let member_id = &*request.member_id;
    let member = validate_classic_member(
        group,
        &request.group_id,
        member_id,
        request.group_instance_id.as_deref(),
        request.generation_id,
    )?;
    sessions.renew_session(&mut step, member_id, session_timeout_ms(member));
    let must_join = member.epoch < group.target_epoch()
        || member.state == MemberState::UnrevokedPartitions
        || (member.state == MemberState::UnreleasedPartitions
            && !has_unreleased_partitions(group, member_id, member));
    if must_join {
        sessions.set_join_deadline(&mut step, member_id, member.rebalance_timeout_ms);
        return Err(error_from_code(ErrorCode::RebalanceInProgress));
    }
    Ok(())
}

/// Returns whether another member still owns a partition in this member's target assignment.
fn has_unreleased_partitions(group: &ConsumerGroup, id: &str, member: &Member) -> bool {
    group
        .target_assignment(id)
        .into_iter()
        .flatten()
        .any(|(topic, partitions)| {
            let has = |partition: &i32| {
                member
                    .assigned
                    .get(topic)
                    .is_some_and(|indexes| indexes.contains_key(partition))
            };
            partitions
                .iter()
                .any(|partition| !has(partition) && group.owner_epoch(*topic, *partition) != -1)
        })
}

/// Removes the members listed in a LeaveGroup request, whichever protocol they use. Returns an error code for each.
pub(crate) fn leave(
    groups: &mut GroupShardState,
    id: &GroupId,
    cx: RequestContext<'_>,
    leaving: &[MemberIdentity<'_>],
    effects: &mut Effects<GroupShardState>,
) -> Vec<ErrorCode> {
    let Some(Group::Consumer(group, _)) = groups.groups.get(id) else {
        return vec![ErrorCode::UnknownMemberId; leaving.len()];
    };
    let (mut removed, mut responses) = (BTreeSet::new(), Vec::new());
    let codes = leaving.iter().map(|one| {
        let found = match one.group_instance_id.as_deref() {
            None => group
                .members()
                .get_key_value(&*one.member_id)
                .map(|(id, _)| id.as_str()),
            Some(instance) => group.static_member(instance).map(|(id, _)| id),
        };
        let Some(found) = found else {
            return ErrorCode::UnknownMemberId;
        };
        // The member ID may be empty, because an operator can remove a static member by its instance ID alone.
        if one.group_instance_id.is_some() && !one.member_id.is_empty() && found != one.member_id {
            return ErrorCode::FencedInstanceId;
        }
        let message = one
            .reason
            .as_deref()
            .filter(|reason| !reason.is_empty())
            .unwrap_or("no reason given");
        responses.push(format!("{found} ({message})"));
        removed.insert(found.to_owned());
        ErrorCode::None
    });
    let codes = codes.collect();
    leave::remove_members(
        groups,
        id,
        cx.now,
        &removed,
        format!("left: {}", responses.join(", ")),
        effects,
    );
    codes
}

#[cfg(test)]
mod tests;

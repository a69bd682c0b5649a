//! Classic-protocol members in a consumer group (KIP-848 online migration). JoinGroup, SyncGroup, Heartbeat and
//! LeaveGroup take the place of ConsumerGroupHeartbeat.
//!
//! No member waits for others: JoinGroup returns immediately, with the member epoch as the generation. A member that
//! must revoke partitions or can take new ones receives REBALANCE_IN_PROGRESS and rejoins.

use super::heartbeat::{reconcile, replace_static_member, update_subscription};
use super::{
    ConsumerGroup, ConsumerRuntimeState, Member, MemberState, OperationContext, convert, leave,
    target, validate,
};
use crate::Settings;
use crate::assignor::TopicPartitions;
use crate::errors::error_from_code;
use crate::group_id::GroupId;
use crate::groups::classic::{CONSUMER_PROTOCOL_TYPE, join_error, sync_error};
use crate::groups::{Group, GroupShardState, Reply, RequestContext, classic};
use crate::membership::{UNCHANGED_TIMEOUT_MS, leave_reason, unknown_member};
use crate::record::RECORD_BYTES_MAX;
use crate::settings::MigrationPolicy;
use crate::text::owned_cow;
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
    shard: &mut GroupShardState,
    id: &GroupId,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let member_id = match &*request.member_id {
        "" => Uuid::random(&mut shard.rng).to_string(),
        requested => requested.to_owned(),
    };

    let reply = match try_join(shard, id, cx, request, &member_id, effects) {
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
    check_metadata_size(&protocols)?;
    if !supports_protocols(group, &request.protocol_type, &protocols) {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    }

    // KIP-394: a dynamic member is added only when it rejoins with the ID that this error carries.
    let is_new_member = request.member_id.is_empty();
    if is_new_member && instance.is_none() && version >= classic::MEMBER_ID_REQUIRED_MIN_VERSION {
        return Err(error_from_code(ErrorCode::MemberIdRequired));
    }

    if !is_new_member && let Some(instance) = instance {
        validate::check_static_member(group, member_id, instance)?;
    }

    // A new member replaces the member that holds its instance ID, which may leave only classic-protocol members.
    let holder = instance.and_then(|instance| group.static_member(instance));
    let replaced_member_id = match holder {
        Some((holder_id, _)) if is_new_member => Some(holder_id.to_owned()),
        Some(_) | None => None,
    };
    let is_downgrade = holder.is_some_and(|(holder_id, _)| {
        convert::is_downgrade(
            group,
            convert::DepartingMembers::Replaced(holder_id),
            settings,
        )
    });

    let subscription = parse_subscription(request)?;

    Ok(ValidatedJoin {
        protocols,
        subscription,
        replaced_member_id,
        is_downgrade,
    })
}

/// Limits a member's metadata to a fraction of the maximum record size, because the member's record stores the metadata
/// twice: as received, and as parsed topic names.
fn check_metadata_size(protocols: &[(String, Vec<u8>)]) -> Result<(), ApiError> {
    let metadata_bytes: usize = protocols
        .iter()
        .map(|(name, metadata)| name.len() + metadata.len())
        .sum();
    if metadata_bytes > RECORD_BYTES_MAX / 4 {
        return Err(error_from_code(ErrorCode::UnknownServerError));
    }
    Ok(())
}

/// Parses the subscription of a joining member.
fn parse_subscription<'a>(
    request: &'a JoinGroupRequest<'_>,
) -> Result<ConsumerProtocolSubscription<'a>, ApiError> {
    // All of a member's protocols carry the same subscription, so the first one is enough.
    let metadata = request
        .protocols
        .first()
        .map_or(&[][..], |protocol| &protocol.metadata);
    consumer_protocol::subscription(metadata)
        .map_err(|_| error_from_code(ErrorCode::InconsistentGroupProtocol))
}

/// Validates and applies a join, and downgrades the group if only classic-protocol members remain.
fn try_join(
    shard: &mut GroupShardState,
    id: &GroupId,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    member_id: &str,
    effects: &mut Effects<GroupShardState>,
) -> Result<JoinGroupResponse<'static>, ApiError> {
    let Some(Group::Consumer(group, _)) = shard.groups.get(id) else {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    };
    let joining = validate_join(group, &shard.settings, cx.version, request, member_id)?;

    let Some((group, runtime, mut operation)) = shard.consumer_context(id, cx.now, effects) else {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    };
    apply_join(
        group,
        runtime,
        &mut operation,
        cx,
        request,
        member_id,
        &joining,
    )?;
    // Read the epoch first, because a downgrade replaces the consumer group.
    let generation = group.members()[member_id].epoch;

    if joining.is_downgrade {
        let reason = rebalance_reason_after_downgrade(group, member_id);
        leave::downgrade(shard, id, cx.now, &BTreeSet::new(), reason, effects)?;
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

/// Updates the joining member and moves it toward its target assignment.
fn apply_join(
    group: &mut ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    member_id: &str,
    joining: &ValidatedJoin<'_>,
) -> Result<(), ApiError> {
    if let Some(old) = &joining.replaced_member_id {
        replace_static_member(group, runtime, operation, old, member_id);
    }

    let current = group.members().get(member_id);
    let updated = updated_member(current, cx, request, joining);
    let changed = if current == Some(&updated) {
        None
    } else {
        Some(updated)
    };
    let has_subscription_changed =
        update_subscription(group, runtime, operation, member_id, changed);

    // A group that is about to be downgraded gets no new target, and a member must not move toward a stale one.
    let can_reconcile = if joining.is_downgrade {
        !group.assignment.is_target_stale()
    } else {
        target::update_target_assignment(group, operation)?;
        true
    };
    if can_reconcile {
        let owned = owned_partitions(&joining.subscription, operation.image);
        reconcile(
            group,
            runtime,
            operation,
            member_id,
            has_subscription_changed,
            Some(&owned),
        )?;
    }

    operation.finish_rebalance_if_stable(group);
    runtime.mark_joined(
        operation,
        member_id,
        request.session_timeout_ms,
        request.rebalance_timeout_ms,
    );
    Ok(())
}

/// Returns why the group must rebalance once the join of `member_id` has downgraded it, or `None` if it need not.
fn rebalance_reason_after_downgrade(group: &ConsumerGroup, member_id: &str) -> Option<String> {
    let has_stale_target = group.assignment.is_target_stale();

    // Kafka rebalances the downgraded group only if the target assignment is stale. Thalweg also rebalances if any
    // other member has not reached its target, because that member may still own partitions that are assigned to
    // the joining member.
    let mut others = group
        .members()
        .iter()
        .filter(|(other, _)| *other != member_id);
    let is_reconciling = others.any(|(_, other)| !other.is_reconciled_to(group.target_epoch()));
    if !has_stale_target && !is_reconciling {
        return None;
    }

    Some(format!(
        "{member_id} replaced the last member that used the consumer protocol"
    ))
}

/// Returns whether at least one of these protocols is supported by all classic members.
fn supports_protocols(
    group: &ConsumerGroup,
    protocol_type: &str,
    protocols: &[(String, Vec<u8>)],
) -> bool {
    if protocol_type != CONSUMER_PROTOCOL_TYPE {
        return false;
    }

    // Use sets to keep the comparison fast, because a member can list a million protocols.
    let mut candidates: BTreeSet<&str> = protocols.iter().map(|(name, _)| name.as_str()).collect();
    for member in group.members().values() {
        let Some(classic) = &member.classic else {
            continue;
        };
        let supported: BTreeSet<&str> = classic
            .supported_protocols
            .iter()
            .map(|protocol| &*protocol.name)
            .collect();
        candidates.retain(|name| supported.contains(name));
    }

    !candidates.is_empty()
}

/// Returns the member updated with the fields of its JoinGroup request.
fn updated_member(
    current: Option<&Member>,
    cx: RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    joining: &ValidatedJoin<'_>,
) -> Member {
    let subscription = &joining.subscription;
    let mut member = current.cloned().unwrap_or_default();

    if let Some(instance) = &request.group_instance_id {
        member.instance_id = Some(instance.to_string());
    }
    let rack = subscription.rack_id.as_deref();
    member.rack_id = rack.filter(|rack| !rack.is_empty()).map(str::to_owned);
    if request.rebalance_timeout_ms != UNCHANGED_TIMEOUT_MS {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }

    Member {
        client_id: cx.client_id.to_owned(),
        client_host: cx.client_host.to_owned(),
        topics: subscription
            .topics
            .iter()
            .map(ToString::to_string)
            .collect(),
        // The classic protocol has no server-side regex. Clear any that a replaced static member had.
        topic_regex: Some(String::new()),
        classic: Some(convert::classic_metadata(
            request.session_timeout_ms,
            joining.protocols.iter(),
        )),
        ..member
    }
}

fn owned_partitions(
    subscription: &ConsumerProtocolSubscription<'_>,
    image: &MetadataImage,
) -> TopicPartitions {
    let mut owned = TopicPartitions::new();
    for topic in &subscription.owned_partitions {
        if let Some(topic_image) = image.topics().by_name(&topic.topic) {
            owned
                .entry(topic_image.id())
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

/// Handles a SyncGroup request for a consumer group. Responds with the member's assignment at its current epoch.
pub(crate) fn sync(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let synced = try_sync(shard, cx, request, effects);
    let reply = synced.map_or_else(|error| sync_error(error.code), Reply::Sync);
    effects.reply(cx.request_id, Ok(reply));
}

/// Returns the member's assignment, or the error that makes it rejoin.
fn try_sync(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<SyncGroupResponse<'static>, ApiError> {
    let Some((group, runtime, mut operation)) =
        shard.consumer_context(&request.group_id, cx.now, effects)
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
    let subscription = synced_subscription(request, member)?;

    // If the member's epoch is behind the target assignment's epoch, tell the member to rejoin. The exception is a
    // member that is still revoking partitions. Such a member has only just joined, and a later heartbeat response will
    // tell it when to rejoin.
    if group.target_epoch() > member.epoch && member.state != MemberState::UnrevokedPartitions {
        runtime.set_join_deadline(&mut operation, member_id, member.rebalance_timeout_ms);
        return Err(error_from_code(ErrorCode::RebalanceInProgress));
    }

    let assignment = encode_assignment(member, subscription, operation.image)?;
    runtime.mark_synced(
        &mut operation,
        member_id,
        member.classic_session_timeout_ms(),
    );

    Ok(SyncGroupResponse {
        protocol_type: request.protocol_type.as_deref().map(owned_cow),
        protocol_name: request.protocol_name.as_deref().map(owned_cow),
        assignment: Cow::Owned(assignment),
        ..SyncGroupResponse::default()
    })
}

/// Returns the member's subscription for the protocol that a SyncGroup request names, or else for its first protocol.
///
/// Any of the member's protocols is accepted. Its JoinGroup response may have come from the classic group before an
/// upgrade, which named the protocol that all members had selected.
fn synced_subscription<'a>(
    request: &SyncGroupRequest<'_>,
    member: &'a Member,
) -> Result<&'a [u8], ApiError> {
    let requested_type = request.protocol_type.as_deref();
    let requested_name = request.protocol_name.as_deref();

    let type_matches = requested_type.is_none_or(|name| name == CONSUMER_PROTOCOL_TYPE);
    let protocol = member
        .classic
        .iter()
        .flat_map(|classic| &classic.supported_protocols)
        .find(|protocol| requested_name.is_none_or(|name| name == protocol.name));
    match protocol {
        Some(protocol) if type_matches => Ok(&protocol.metadata),
        Some(_) | None => Err(error_from_code(ErrorCode::InconsistentGroupProtocol)),
    }
}

/// Encodes the member's assigned partitions in the embedded protocol version of its `subscription`.
fn encode_assignment(
    member: &Member,
    subscription: &[u8],
    image: &MetadataImage,
) -> Result<Vec<u8>, ApiError> {
    let version = consumer_protocol::version(subscription)
        .map_err(|_| error_from_code(ErrorCode::UnknownServerError))?;

    let topics = member
        .assigned
        .iter()
        .map(|(topic, partitions)| (*topic, partitions.keys().copied().collect()));
    classic::assignment_bytes(topics, image, version)
        .map_err(|_| error_from_code(ErrorCode::UnknownServerError))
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
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &HeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<(), ApiError> {
    let Some((group, runtime, mut operation)) =
        shard.consumer_context(&request.group_id, cx.now, effects)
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
    runtime.renew_session(
        &mut operation,
        member_id,
        member.classic_session_timeout_ms(),
    );

    // No other member does this if all use the classic protocol, and they have no leader that watches the topics.
    update_subscription(group, runtime, &mut operation, member_id, None);
    target::update_target_assignment(group, &mut operation)?;

    let member = &group.members()[member_id];
    let has_new_target = member.epoch < group.target_epoch();
    let must_revoke = member.state == MemberState::UnrevokedPartitions;
    let can_acquire = member.state == MemberState::UnreleasedPartitions
        && !has_unreleased_partitions(group, member_id, member);
    if has_new_target || must_revoke || can_acquire {
        runtime.set_join_deadline(&mut operation, member_id, member.rebalance_timeout_ms);
        return Err(error_from_code(ErrorCode::RebalanceInProgress));
    }

    Ok(())
}

/// Returns whether another member still owns a partition in this member's target assignment.
fn has_unreleased_partitions(group: &ConsumerGroup, id: &str, member: &Member) -> bool {
    let Some(target) = group.target_assignment(id) else {
        return false;
    };

    for (&topic, partitions) in target {
        for &partition in partitions {
            if !member.is_assigned(topic, partition) && group.has_owner(topic, partition) {
                return true;
            }
        }
    }

    false
}

/// Removes the members listed in a LeaveGroup request, whichever protocol they use. Returns an error code for each.
pub(crate) fn leave(
    shard: &mut GroupShardState,
    id: &GroupId,
    cx: RequestContext<'_>,
    leaving: &[MemberIdentity<'_>],
    effects: &mut Effects<GroupShardState>,
) -> Vec<ErrorCode> {
    let Some(Group::Consumer(group, _)) = shard.groups.get(id) else {
        return vec![ErrorCode::UnknownMemberId; leaving.len()];
    };

    let mut removed = BTreeSet::new();
    let mut descriptions = Vec::new();
    let mut codes = Vec::with_capacity(leaving.len());
    for identity in leaving {
        match find_leaving_member(group, identity) {
            Ok(member_id) => {
                descriptions.push(format!("{member_id} ({})", leave_reason(identity)));
                removed.insert(member_id.to_owned());
                codes.push(ErrorCode::None);
            }
            Err(code) => codes.push(code),
        }
    }

    let reason = format!("left: {}", descriptions.join(", "));
    leave::remove_members(shard, id, cx.now, &removed, reason, effects);
    codes
}

/// Returns the ID of the member that an entry of a LeaveGroup request refers to.
fn find_leaving_member<'a>(
    group: &'a ConsumerGroup,
    identity: &MemberIdentity<'_>,
) -> Result<&'a str, ErrorCode> {
    let Some(instance) = &identity.group_instance_id else {
        return match group.members().get_key_value(&*identity.member_id) {
            Some((member_id, _)) => Ok(member_id),
            None => Err(ErrorCode::UnknownMemberId),
        };
    };

    let (holder_id, _) = group
        .static_member(instance)
        .ok_or(ErrorCode::UnknownMemberId)?;
    // The member ID may be empty, because an operator can remove a static member by its instance ID alone.
    if !identity.member_id.is_empty() && holder_id != identity.member_id {
        return Err(ErrorCode::FencedInstanceId);
    }

    Ok(holder_id)
}

#[cfg(test)]
mod tests;

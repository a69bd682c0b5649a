//! Handles ShareGroupHeartbeat (KIP-932): a member joins, reports its subscription and receives the partitions to fetch
//! from.

use super::errors::not_found_error;
use super::group::LEAVE_EPOCH;
use super::{
    HeartbeatOutcome, Member, OperationContext, ShareGroup, ShareRuntimeState, initialization,
    leave, records, target,
};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::membership::{
    JOIN_EPOCH, invalid_request_error, is_blank, names_fit_in_record, unknown_member,
};
use coordinator_core::Effects;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::{
    Assignment, ShareGroupHeartbeatResponse, TopicPartitions,
};
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// Handles a ShareGroupHeartbeat request.
pub(crate) fn heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    if let Err(error) = validate_request_fields(request) {
        return effects.reply(cx.request_id, Err(error));
    }

    let result = match request.member_epoch {
        LEAVE_EPOCH => leave::handle_leave_heartbeat(shard, cx, request, effects),
        _ => handle_heartbeat(shard, cx, request, effects),
    };
    let reply = result.map(|outcome| Reply::ShareHeartbeat(Box::new(outcome)));
    effects.reply(cx.request_id, reply);
}

/// Validates the request fields, independent of the group's state.
fn validate_request_fields(request: &ShareGroupHeartbeatRequest<'_>) -> Result<(), ApiError> {
    if request.member_id.trim().is_empty() {
        return Err(invalid_request_error("MemberId can't be empty."));
    }
    if request.group_id.trim().is_empty() {
        return Err(invalid_request_error("GroupId can't be empty."));
    }
    if is_blank(request.rack_id.as_deref()) {
        return Err(invalid_request_error("RackId can't be empty."));
    }

    let names = request.subscribed_topic_names.as_ref();
    if !names_fit_in_record(names) {
        return Err(invalid_request_error(
            "SubscribedTopicNames is too large to fit in a record.",
        ));
    }
    if request.member_epoch == JOIN_EPOCH && names.is_none_or(Vec::is_empty) {
        return Err(invalid_request_error(
            "SubscribedTopicNames must be set in first request.",
        ));
    }
    if request.member_epoch < LEAVE_EPOCH {
        return Err(invalid_request_error("MemberEpoch is invalid."));
    }

    Ok(())
}

/// Handles a heartbeat from a member that joins or stays. Creates the group only once the heartbeat is validated.
fn handle_heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<HeartbeatOutcome, ApiError> {
    let id = &*request.group_id;
    let size_max = shard.settings.share.size_max;

    match shard.groups.get(id) {
        Some(Group::Share(group, _)) => validate_membership(group, id, request, size_max)?,
        None if request.member_epoch == JOIN_EPOCH => {
            validate_membership(&ShareGroup::default(), id, request, size_max)?;
            let group = Group::Share(ShareGroup::default(), ShareRuntimeState::default());
            shard.groups.insert(GroupId::from(id), group);
        }
        None => {
            return Err(ApiError::new(
                ErrorCode::GroupIdNotFound,
                format!("Share group {id} not found."),
            ));
        }
        Some(other) => return Err(not_found_error(Some(other), id)),
    }

    let Some((group, runtime, mut operation)) = shard.share_context(id, cx.now, effects) else {
        return Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "the group was not found immediately after it was created",
        ));
    };
    Ok(apply_heartbeat(group, runtime, &mut operation, cx, request))
}

/// Validates a heartbeat against the group size limit and the member's epoch.
fn validate_membership(
    group: &ShareGroup,
    id: &str,
    request: &ShareGroupHeartbeatRequest<'_>,
    size_max: usize,
) -> Result<(), ApiError> {
    let member = group.members.get(&*request.member_id);
    if member.is_none() && group.members.len() >= size_max {
        let reason =
            format!("The share group has reached its maximum capacity of {size_max} members.");
        return Err(ApiError::new(ErrorCode::GroupMaxSizeReached, reason));
    }

    // Accept epoch 0, because a fenced member uses it to rejoin.
    if request.member_epoch == JOIN_EPOCH {
        return Ok(());
    }

    match member {
        Some(member) => check_epoch(member, request.member_epoch),
        None => Err(unknown_member(id, &request.member_id)),
    }
}

/// Checks that a request carries the member's current or previous epoch.
fn check_epoch(member: &Member, received: i32) -> Result<(), ApiError> {
    // Accept the previous epoch, because the member may have missed the response that carried its latest epoch.
    if received == member.epoch || received == member.previous_epoch {
        return Ok(());
    }

    let reason = if received > member.epoch {
        format!(
            "The share group member has a greater member epoch ({received}) than the one known by the group \
             coordinator ({}). The member must abandon all its partitions and rejoin.",
            member.epoch
        )
    } else {
        format!(
            "The share group member has a smaller member epoch ({received}) than the one known by the group \
             coordinator ({}), and it does not match the previous member epoch ({}). The member must abandon all its \
             partitions and rejoin.",
            member.epoch, member.previous_epoch
        )
    };
    Err(ApiError::new(ErrorCode::FencedMemberEpoch, reason))
}

/// Applies a validated heartbeat: updates the member and the target assignment, and gives the member its target.
fn apply_heartbeat(
    group: &mut ShareGroup,
    runtime: &mut ShareRuntimeState,
    operation: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> HeartbeatOutcome {
    let id = &*request.member_id;
    // Only initialized partitions are assigned. One that was initialized after the target was computed
    // needs a new epoch, unless the target is stale and will be computed again anyway.
    let is_target_incomplete =
        !group.assignment.is_target_stale() && group.has_unassigned_partitions();
    let has_subscription_changed = update_subscription(group, operation, cx, request);
    let must_assign = has_subscription_changed || is_target_incomplete;
    let has_new_epoch = refresh_epoch(group, runtime, operation, must_assign);

    target::update_target_assignment(group, operation);
    let has_other_partitions = reconcile(group, operation, id, has_new_epoch);
    runtime.renew_session(operation, id);
    operation.finish_rebalance_if_assigned(group);

    let member = &group.members[id];
    // A client sends its subscription again after an error or a lost response, so it may have missed its
    // assignment.
    let send_assignment = request.member_epoch == JOIN_EPOCH
        || request.subscribed_topic_names.is_some()
        || has_other_partitions;
    let response = ShareGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(id.to_owned())),
        member_epoch: member.epoch,
        heartbeat_interval_ms: operation.config.heartbeat_interval_ms,
        assignment: send_assignment.then(|| to_response_assignment(member)),
        ..ShareGroupHeartbeatResponse::default()
    };

    let initialize = initialization::request_state_initialization(
        group,
        &mut runtime.init_requested_at,
        operation,
    );
    HeartbeatOutcome {
        response,
        initialize,
    }
}

/// Bumps the group epoch if the group `must_assign`, or the metadata of its topics has changed. Returns whether it did.
fn refresh_epoch(
    group: &mut ShareGroup,
    runtime: &mut ShareRuntimeState,
    operation: &mut OperationContext<'_>,
    must_assign: bool,
) -> bool {
    if runtime.is_hash_current && !must_assign {
        return false;
    }

    let hash = operation.metadata_hash(group);
    runtime.is_hash_current = true;

    let needs_new_epoch = must_assign || hash != group.assignment.metadata_hash;
    if needs_new_epoch {
        operation.bump_epoch(group, hash);
    }
    needs_new_epoch
}

/// Persists a member's updated metadata. Returns whether its subscription changed.
fn update_subscription(
    group: &mut ShareGroup,
    operation: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> bool {
    let id = &*request.member_id;
    let current = group.members.get(id);
    let Some(updated) = updated_member(current, cx, request) else {
        return false;
    };

    let has_other_topics = current.is_none_or(|member| member.topics != updated.topics);
    if current.is_none() {
        operation.record_rebalance_event(format!("{id} joined as a new member"));
    } else if has_other_topics {
        operation.record_rebalance_event(format!("{id} changed its subscription"));
    }

    let record = records::member_record(&operation.id, id, &updated);
    operation.apply_and_append(group, record);
    has_other_topics
}

/// Returns the member updated with the request's fields, or `None` if nothing changed.
fn updated_member(
    current: Option<&Member>,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> Option<Member> {
    let names = request.subscribed_topic_names.as_ref();

    // Avoid copying the member if the heartbeat changes nothing, which is true of nearly every heartbeat.
    let has_same_client = current.is_some_and(|member| {
        cx.client_id == member.client_id && cx.client_host == member.client_host
    });
    if has_same_client && names.is_none() && request.rack_id.is_none() {
        return None;
    }

    let mut updated = current.cloned().unwrap_or_default();
    cx.client_id.clone_into(&mut updated.client_id);
    cx.client_host.clone_into(&mut updated.client_host);
    if let Some(names) = names {
        updated.topics = names.iter().map(ToString::to_string).collect();
    }
    if let Some(rack) = &request.rack_id {
        updated.rack_id = Some(rack.to_string());
    }

    if current == Some(&updated) {
        None
    } else {
        Some(updated)
    }
}

/// Updates a member's current assignment to match its target assignment. Returns whether the member's assigned
/// partitions changed.
fn reconcile(
    group: &mut ShareGroup,
    operation: &mut OperationContext<'_>,
    id: &str,
    has_new_epoch: bool,
) -> bool {
    let member = &group.members[id];
    if !has_new_epoch && member.epoch == group.assignment.target_epoch {
        return false;
    }

    let subscribed = target::topic_ids(&member.topics, operation);
    let mut assigned = group
        .assignment
        .targets
        .get(id)
        .cloned()
        .unwrap_or_default();
    // The target may predate a change of the member's subscription.
    assigned.retain(|topic, _| subscribed.contains(topic));

    // Members share partitions, so there is nothing to revoke or wait for before reaching the target.
    let mut next = Member {
        assigned,
        ..member.clone()
    };
    if next.epoch != group.assignment.target_epoch {
        next.previous_epoch = next.epoch;
        next.epoch = group.assignment.target_epoch;
    }
    if next == *member {
        return false;
    }

    let has_other_partitions = next.assigned != member.assigned;
    let record = records::current_assignment_record(&operation.id, id, &next);
    operation.apply_and_append(group, record);
    has_other_partitions
}

fn to_response_assignment(member: &Member) -> Assignment {
    let topics = member
        .assigned
        .iter()
        .map(|(topic, partitions)| TopicPartitions {
            topic_id: *topic,
            partitions: partitions.iter().copied().collect(),
            ..TopicPartitions::default()
        });
    Assignment {
        topic_partitions: topics.collect(),
        ..Assignment::default()
    }
}

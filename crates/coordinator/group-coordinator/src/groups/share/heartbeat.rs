//! Handles ShareGroupHeartbeat (KIP-932): a member joins, reports its subscription and receives the partitions to fetch
//! from.

use super::states::{self, InitializeStateRequest};
use super::{
    LEAVE_EPOCH, Member, OperationContext, ShareGroup, ShareRuntimeState, leave, not_found_error,
    records, target,
};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::membership::{names_fit_in_record, unknown_member};
use coordinator_core::Effects;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::{
    Assignment, ShareGroupHeartbeatResponse, TopicPartitions,
};
use std::borrow::Cow;
use types::{ApiError, CollectMap, ErrorCode};

/// A ShareGroupHeartbeat response, together with the partition states that the share coordinator must initialize. The
/// response is sent without waiting for the initialization.
#[derive(Clone, Debug, PartialEq)]
pub struct HeartbeatOutcome {
    /// The response.
    pub response: ShareGroupHeartbeatResponse<'static>,
    /// The partition states to initialize.
    pub initialize: Option<InitializeStateRequest>,
}

/// Handles a ShareGroupHeartbeat request.
pub(crate) fn heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let result = validate_request_fields(request).and_then(|()| match request.member_epoch {
        LEAVE_EPOCH => leave::handle_leave_heartbeat(groups, cx, request, effects),
        _ => handle_heartbeat(groups, cx, request, effects),
    });
    effects.reply(
        cx.request_id,
        result.map(|result| Reply::ShareHeartbeat(Box::new(result))),
    );
}

/// Validates the request fields, independent of the group's state.
fn validate_request_fields(request: &ShareGroupHeartbeatRequest<'_>) -> Result<(), ApiError> {
    let invalid = |reason: &'static str| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    if request.member_id.trim().is_empty() {
        return invalid("MemberId can't be empty.");
    }
    if request.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
    }
    if request
        .rack_id
        .as_deref()
        .is_some_and(|rack| rack.trim().is_empty())
    {
        return invalid("RackId can't be empty.");
    }
    if !names_fit_in_record(request.subscribed_topic_names.as_ref()) {
        return invalid("SubscribedTopicNames is too large to fit in a record.");
    }
    match request.member_epoch {
        0 if request
            .subscribed_topic_names
            .as_ref()
            .is_none_or(Vec::is_empty) =>
        {
            invalid("SubscribedTopicNames must be set in first request.")
        }
        epoch if epoch < LEAVE_EPOCH => invalid("MemberEpoch is invalid."),
        _ => Ok(()),
    }
}

fn handle_heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<HeartbeatOutcome, ApiError> {
    let (id, size_max) = (&*request.group_id, groups.settings.share.size_max);
    match groups.groups.get(id) {
        Some(Group::Share(group, _)) => validate_membership(group, id, request, size_max)?,
        None if request.member_epoch == 0 => {
            validate_membership(&ShareGroup::default(), id, request, size_max)?;
            let group = Group::Share(ShareGroup::default(), ShareRuntimeState::default());
            groups.groups.insert(GroupId::from(id), group);
        }
        None => {
            return Err(ApiError::new(
                ErrorCode::GroupIdNotFound,
                format!("Share group {id} not found."),
            ));
        }
        found => return Err(not_found_error(found, id)),
    }
    let Some((group, live, mut step)) = groups.share_context(id, cx.now, effects) else {
        return Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "the group was not found immediately after it was created",
        ));
    };
    Ok(apply_heartbeat(group, live, &mut step, cx, request))
}

/// Validates a heartbeat against the group size limit and the member's epoch.
fn validate_membership(
    group: &ShareGroup,
    id: &str,
    request: &ShareGroupHeartbeatRequest<'_>,
    size_max: usize,
) -> Result<(), ApiError> {
    let (member_id, member_epoch) = (&*request.member_id, request.member_epoch);
    let known = group.members.get(member_id);
    if known.is_none() && group.members.len() >= size_max {
        let reason =
            format!("The share group has reached its maximum capacity of {size_max} members.");
        return Err(ApiError::new(ErrorCode::GroupMaxSizeReached, reason));
    }
    let known = match known {
        // Accept epoch 0, because a fenced member uses it to rejoin.
        _ if member_epoch == 0 => return Ok(()),
        Some(known) => known,
        None => return Err(unknown_member(id, member_id)),
    };
    // Also accept the previous epoch, because the member may have missed the response that carried its latest epoch.
    if member_epoch == known.epoch || member_epoch == known.previous_epoch {
        return Ok(());
    }
    let reason = if member_epoch > known.epoch {
        format!(
            "The share group member has a greater member epoch ({member_epoch}) than the one known by the group coordinator ({}). The member must abandon all its partitions and rejoin.",
            known.epoch
        )
    } else {
        format!(
            "The share group member has a smaller member epoch ({member_epoch}) than the one known by the group coordinator ({}), and it does not match the previous member epoch ({}). The member must abandon all its partitions and rejoin.",
            known.epoch, known.previous_epoch
        )
    };
    Err(ApiError::new(ErrorCode::FencedMemberEpoch, reason))
}

/// Applies a validated heartbeat.
fn apply_heartbeat(
    group: &mut ShareGroup,
    live: &mut ShareRuntimeState,
    step: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> HeartbeatOutcome {
    let id = &*request.member_id;
    let is_behind = group.target_epoch >= group.epoch && group.has_unassigned_partitions();
    let must_assign = update_subscription(group, step, cx, request) || is_behind;
    let mut is_next_epoch = false;
    if must_assign || !live.is_hash_current {
        let hash = step.metadata_hash(group);
        is_next_epoch = must_assign || hash != group.metadata_hash;
        if is_next_epoch {
            step.bump_share_epoch(group, hash);
        }
        live.is_hash_current = true;
    }
    target::update_target_assignment(group, step);
    let has_other_partitions = reconcile(group, step, id, is_next_epoch);
    live.renew_session(step, id);
    step.finish_rebalance_if_assigned(group);
    let member = &group.members[id];
    let send_assignment = request.member_epoch == 0
        || request.subscribed_topic_names.is_some()
        || has_other_partitions;
    let response = ShareGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(id.to_owned())),
        member_epoch: member.epoch,
        heartbeat_interval_ms: step.config.heartbeat_interval_ms,
        assignment: send_assignment.then(|| to_response_assignment(member)),
        ..ShareGroupHeartbeatResponse::default()
    };
    HeartbeatOutcome {
        response,
        initialize: states::request_state_initialization(group, &mut live.init_requested_at, step),
    }
}

/// Persists a member's updated metadata. Returns whether its subscription changed.
fn update_subscription(
    group: &mut ShareGroup,
    step: &mut OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> bool {
    let id = &*request.member_id;
    let known = group.members.get(id);
    let names = request.subscribed_topic_names.as_ref();
    // Avoid copying the member if the heartbeat changes nothing, which is true of nearly every heartbeat.
    if let Some(known) = known.filter(|_| names.is_none() && request.rack_id.is_none())
        && (cx.client_id, cx.client_host) == (known.client_id.as_str(), known.client_host.as_str())
    {
        return false;
    }
    let mut updated = known.cloned().unwrap_or_default();
    if let Some(names) = names {
        updated.topics = names.iter().map(ToString::to_string).collect();
    }
    updated.rack_id = request
        .rack_id
        .as_deref()
        .map(str::to_owned)
        .or(updated.rack_id);
    (updated.client_id, updated.client_host) = (cx.client_id.to_owned(), cx.client_host.to_owned());
    if known == Some(&updated) {
        return false;
    }
    let has_other_topics = known.is_none_or(|known| known.topics != updated.topics);
    match known {
        None => step.record_rebalance_event(format!("{id} joined as a new member")),
        Some(_) if has_other_topics => {
            step.record_rebalance_event(format!("{id} changed its subscription"))
        }
        Some(_) => {}
    }
    let record = records::member_record(&step.id, id, &updated);
    step.apply_and_append(group, record);
    has_other_topics
}

/// Updates a member's current assignment to match its target assignment. Returns whether the member's assigned
/// partitions changed.
fn reconcile(
    group: &mut ShareGroup,
    step: &mut OperationContext<'_>,
    id: &str,
    is_next_epoch: bool,
) -> bool {
    let member = &group.members[id];
    if !is_next_epoch && member.epoch == group.target_epoch {
        return false;
    }
    let subscribed = target::topic_ids(&member.topics, step);
    let target = group
        .target_assignments
        .get(id)
        .into_iter()
        .flatten()
        .filter(|(topic, _)| subscribed.contains(topic));
    let mut next = Member {
        assigned: target
            .map(|(topic, partitions)| (*topic, partitions.clone()))
            .collect_map(),
        ..member.clone()
    };
    if next.epoch != group.target_epoch {
        (next.previous_epoch, next.epoch) = (next.epoch, group.target_epoch);
    }
    if next == *member {
        return false;
    }
    let has_other_partitions = next.assigned != member.assigned;
    let record = records::current_assignment_record(&step.id, id, &next);
    step.apply_and_append(group, record);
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

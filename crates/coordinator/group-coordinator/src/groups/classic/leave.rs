//! Handles LeaveGroup.

use super::rebalance::{rebalance_after_removal, remove_member};
use super::{ClassicGroup, OperationContext};
use crate::groups::{Group, GroupShardState, Reply, RequestContext, consumer};
use crate::membership::leave_reason;
use coordinator_core::Effects;
use protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use protocol::messages::leave_group_response::{LeaveGroupResponse, MemberResponse};
use std::borrow::Cow;
use types::ErrorCode;

/// First LeaveGroup version that can remove several members (KIP-345). Earlier versions remove only the sender.
const BATCH_LEAVE_MIN_VERSION: i16 = 3;

/// Handles a LeaveGroup request.
pub(crate) fn leave(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &LeaveGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let id = shard.intern_group_id(&request.group_id);
    // Older versions have no member list, and remove only the sender.
    let sender = [MemberIdentity {
        member_id: Cow::Borrowed(&*request.member_id),
        ..MemberIdentity::default()
    }];
    let leaving: &[MemberIdentity<'_>] = if cx.version < BATCH_LEAVE_MIN_VERSION {
        &sender
    } else {
        &request.members
    };

    if matches!(shard.groups.get(&id), Some(Group::Consumer(..))) {
        let codes = consumer::classic::leave(shard, &id, cx, leaving, effects);
        let members = leaving
            .iter()
            .zip(codes)
            .map(|(member, code)| member_response(member, code))
            .collect();
        return send_leave_response(cx, members, effects);
    }

    let members: Vec<MemberResponse<'static>> = match shard.classic_context(&id, cx.now, effects) {
        Some((group, mut operation)) if !group.is_empty() || !group.pending_joins.is_empty() => {
            leave_group(group, &mut operation, leaving)
        }
        _ => leaving
            .iter()
            .map(|member| member_response(member, ErrorCode::UnknownMemberId))
            .collect(),
    };

    send_leave_response(cx, members, effects);
}

fn send_leave_response(
    cx: RequestContext<'_>,
    members: Vec<MemberResponse<'static>>,
    effects: &mut Effects<GroupShardState>,
) {
    let mut response = LeaveGroupResponse::default();
    if cx.version < BATCH_LEAVE_MIN_VERSION {
        response.error_code = members.first().map_or(0, |member| member.error_code);
    } else {
        response.members = members;
    }
    effects.reply(cx.request_id, Ok(Reply::Leave(response)));
}

fn member_response(member: &MemberIdentity<'_>, code: ErrorCode) -> MemberResponse<'static> {
    MemberResponse {
        member_id: Cow::Owned(member.member_id.to_string()),
        group_instance_id: member
            .group_instance_id
            .as_deref()
            .map(|id| Cow::Owned(id.to_owned())),
        error_code: code.code(),
        ..MemberResponse::default()
    }
}

fn leave_group(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    leaving: &[MemberIdentity<'_>],
) -> Vec<MemberResponse<'static>> {
    let mut responses = Vec::with_capacity(leaving.len());
    let mut removed = Vec::new();
    for member in leaving {
        let code = leave_member(group, operation, member, &mut removed);
        responses.push(member_response(member, code));
    }
    if !removed.is_empty() {
        rebalance_after_removal(group, operation, format!("left: {}", removed.join(", ")));
    }
    responses
}

/// Removes one member, and adds its ID and its reason for leaving to `removed`.
fn leave_member(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    member: &MemberIdentity<'_>,
    removed: &mut Vec<String>,
) -> ErrorCode {
    let message = leave_reason(member);
    let instance = member.group_instance_id.as_deref();

    let id = if member.member_id.is_empty() {
        // The member ID is empty when an operator removes a static member, so look the member up by its instance ID.
        match instance.and_then(|instance| group.static_members.get(instance)) {
            Some(id) => id.clone(),
            None => return ErrorCode::UnknownMemberId,
        }
    } else {
        let was_pending = group.pending_joins.remove(&*member.member_id).is_some();
        if was_pending {
            removed.push(format!("{} ({message})", member.member_id));
            return ErrorCode::None;
        }

        if let Err(error) = group.check_member(&member.member_id, instance) {
            return error.code;
        }
        member.member_id.to_string()
    };

    remove_member(group, operation, &id);
    removed.push(format!("{id} ({message})"));
    ErrorCode::None
}

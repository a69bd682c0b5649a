//! Removes share group members that leave or time out.

use super::errors::not_found_error;
use super::{HeartbeatOutcome, OperationContext, ShareGroup, ShareRuntimeState};
use crate::groups::{GroupShardState, RequestContext};
use crate::membership::unknown_member;
use coordinator_core::Effects;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::ApiError;

/// Handles a heartbeat whose member epoch (-1) signals that the member is leaving the group.
pub(super) fn handle_leave_heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<HeartbeatOutcome, ApiError> {
    let id = &*request.group_id;
    let member_id = &*request.member_id;

    let Some((group, runtime, mut operation)) = shard.share_context(id, cx.now, effects) else {
        return Err(not_found_error(shard.groups.get(id), id));
    };
    if !group.members.contains_key(member_id) {
        return Err(unknown_member(id, member_id));
    }

    let leaving = BTreeSet::from([member_id.to_owned()]);
    remove_members(group, runtime, &mut operation, &leaving, || {
        format!("left: {member_id}")
    });

    let response = ShareGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(member_id.to_owned())),
        member_epoch: request.member_epoch,
        ..ShareGroupHeartbeatResponse::default()
    };
    Ok(HeartbeatOutcome {
        response,
        initialize: None,
    })
}

/// Removes members and bumps the group epoch.
pub(super) fn remove_members(
    group: &mut ShareGroup,
    runtime: &mut ShareRuntimeState,
    operation: &mut OperationContext<'_>,
    leaving: &BTreeSet<String>,
    reason: impl FnOnce() -> String,
) {
    if leaving.is_empty() {
        return;
    }
    operation.record_rebalance_event(reason());

    for id in leaving {
        operation.delete_member(group, id);
        runtime.remove_member(id);
    }

    operation.bump_epoch_after_removal(group);
    operation.finish_rebalance_if_assigned(group);
}

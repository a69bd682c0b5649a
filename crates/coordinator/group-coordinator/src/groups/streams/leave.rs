//! Removes streams group members that leave, leave temporarily or are fenced.

use super::group::STATIC_LEAVE_EPOCH;
use super::validate::{check_static_member, not_found_error};
use super::{
    Member, OperationContext, StreamsGroup, StreamsHeartbeatResult, StreamsRuntimeState, Tasks,
    records,
};
use crate::group_id::GroupId;
use crate::groups::{GroupShardState, RequestContext};
use crate::membership::unknown_member;
use coordinator_core::Effects;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, CollectMap};

/// Handles a heartbeat whose member epoch is -1 (the member leaves) or -2 (a static member leaves temporarily).
pub(super) fn handle_leave_heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<StreamsHeartbeatResult, ApiError> {
    let id = &*request.group_id;
    let member_id = &*request.member_id;

    let Some((group, runtime, mut operation)) = shard.streams_context(id, cx.now, effects) else {
        return Err(not_found_error(shard.groups.get(id), id));
    };
    match request.instance_id.as_deref() {
        Some(instance) => drop(check_static_member(group, member_id, instance)?),
        None if !group.members().contains_key(member_id) => {
            return Err(unknown_member(id, member_id));
        }
        None => {}
    }

    if request.shutdown_application {
        runtime
            .shutdown_requested_by
            .get_or_insert_with(|| member_id.to_owned());
    }
    if request.member_epoch == STATIC_LEAVE_EPOCH {
        leave_temporarily(group, &mut operation, member_id);
    } else {
        let leaving = BTreeSet::from([member_id.to_owned()]);
        remove_members(group, runtime, &mut operation, &leaving, || {
            format!("left: {member_id}")
        });
    }

    let response = StreamsGroupHeartbeatResponse {
        member_id: Cow::Owned(member_id.to_owned()),
        member_epoch: request.member_epoch,
        status: Some(Vec::new()),
        ..StreamsGroupHeartbeatResponse::default()
    };
    Ok(StreamsHeartbeatResult {
        response,
        topics_to_create: Vec::new(),
    })
}

/// Handles a static member that leaves temporarily. Its tasks stay reserved until its session expires, and offset
/// commits with its old member ID are fenced.
///
/// The assignment epoch of each task is reset to 0, so when the member returns, it is treated as having owned the tasks
/// since epoch 0.
fn leave_temporarily(group: &mut StreamsGroup, operation: &mut OperationContext<'_>, id: &str) {
    let member = group.members[id].clone();
    let task_epochs = member
        .assigned
        .active
        .iter()
        .map(|task| (task.clone(), 0))
        .collect_map();
    let absent_member = Member {
        epoch: STATIC_LEAVE_EPOCH,
        tasks_pending_revocation: Tasks::default(),
        task_epochs,
        ..member
    };

    let instance = absent_member
        .metadata
        .instance_id
        .as_deref()
        .unwrap_or_default();
    operation.record_rebalance_event(format!(
        "static member {instance} ({id}) left temporarily; its tasks stay assigned to it"
    ));

    let record = records::current_assignment_record(&operation.id, id, &absent_member);
    operation.apply_and_append(group, record);
}

/// Removes members, releases their tasks and bumps the group epoch.
pub(super) fn remove_members(
    group: &mut StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
    leaving: &BTreeSet<String>,
    reason: impl FnOnce() -> String,
) {
    if leaving.is_empty() {
        return;
    }
    operation.record_rebalance_event(reason());

    let group_id = GroupId::clone(&operation.id);
    for id in leaving {
        let has_endpoint = group
            .members
            .get(id)
            .is_some_and(|member| member.metadata.user_endpoint.is_some());
        if has_endpoint {
            // The remaining members must stop sending interactive queries to this endpoint.
            runtime.endpoint_epoch += 1;
        }

        for record in [
            records::current_assignment_tombstone(&group_id, id),
            records::target_assignment_tombstone(&group_id, id),
            records::member_tombstone(&group_id, id),
        ] {
            operation.apply_and_append(group, record);
        }
        runtime.members.remove(id);
    }

    let metadata = group.metadata.clone();
    operation.bump_streams_epoch(group, metadata);
    if group.is_empty() {
        runtime.shutdown_requested_by = None;
        runtime.initial_delay_end = None;

        // Reset the assignment timestamp to 0, so that the next member to join gets an assignment without waiting for
        // the assignment interval.
        let record = records::target_epoch(&operation.id, group.epoch(), 0);
        operation.apply_and_append(group, record);
    }

    operation.maybe_finish_rebalance(group);
}

//! Removes streams group members that leave, leave temporarily or are fenced.
use crate::membership::unknown_member;

use super::admit::{check_static, not_found};
use super::{Heartbeat, LEAVE_STATIC, Live, Member, Step, StreamsGroup, Tasks, records};
use crate::group_id::GroupId;
use crate::groups::{Group, Groups, RequestContext};
use coordinator_core::Effects;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;
use protocol::messages::streams_group_metadata_value::StreamsGroupMetadataValue;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::Refusal;

/// Handles a heartbeat with a leave epoch.
pub(super) fn by_heartbeat(
    groups: &mut Groups,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    effects: &mut Effects<Groups>,
) -> Result<Heartbeat, Refusal> {
    let (id, member_id) = (&*request.group_id, &*request.member_id);
    if !matches!(groups.groups.get(id), Some(Group::Streams(..))) {
        return Err(not_found(groups.groups.get(id), id));
    }
    let Some((group, live, mut step)) = groups.streams_step(id, cx.now, effects) else {
        return Err(not_found(None, id));
    };
    match request.instance_id.as_deref() {
        Some(instance) => drop(check_static(group, member_id, instance)?),
        None if !group.members().contains_key(member_id) => return Err(unknown_member(id, member_id)),
        None => {}
    }
    if request.shutdown_application {
        live.shutdown_by.get_or_insert_with(|| member_id.to_owned());
    }
    if request.member_epoch == LEAVE_STATIC {
        leave_for_a_while(group, &mut step, member_id);
    } else {
        let gone = BTreeSet::from([member_id.to_owned()]);
        remove(group, live, &mut step, &gone, || format!("left: {member_id}"));
    }
    let response = StreamsGroupHeartbeatResponse {
        member_id: Cow::Owned(member_id.to_owned()),
        member_epoch: request.member_epoch,
        status: Some(Vec::new()),
        ..StreamsGroupHeartbeatResponse::default()
    };
    Ok(Heartbeat { response, missing: Vec::new() })
}

/// Handles a static member's temporary leave. Its tasks are reserved until its session expires. Commits with the old
/// member ID are fenced from now on, and the returning member owns the tasks as of epoch 0.
fn leave_for_a_while(group: &mut StreamsGroup, step: &mut Step<'_>, id: &str) {
    let member = group.members[id].clone();
    let since = member.assigned.active.iter().map(|task| (task.clone(), 0)).collect();
    let away = Member { epoch: LEAVE_STATIC, revoking: Tasks::default(), since, ..member };
    let instance = away.said.instance_id.as_deref().unwrap_or_default();
    step.journal(format!("static member {instance} ({id}) left temporarily; its tasks stay assigned to it"));
    let record = records::current(&step.id, id, &away);
    step.record(group, record);
}

/// Removes members, releases their tasks and bumps the group epoch.
pub(super) fn remove(
    group: &mut StreamsGroup,
    live: &mut Live,
    step: &mut Step<'_>,
    gone: &BTreeSet<String>,
    why: impl FnOnce() -> String,
) {
    if gone.is_empty() {
        return;
    }
    step.journal(why());
    let group_id = GroupId::clone(&step.id);
    for id in gone {
        let has_endpoint = group.members.get(id).is_some_and(|member| member.said.user_endpoint.is_some());
        live.endpoint_epoch += i32::from(has_endpoint);
        for record in
            [records::no_current(&group_id, id), records::no_target(&group_id, id), records::no_member(&group_id, id)]
        {
            step.record(group, record);
        }
        live.members.remove(id);
    }
    let head = StreamsGroupMetadataValue { ..group.head.clone() };
    step.bump(group, head);
    if group.is_empty() {
        (live.shutdown_by, live.delayed_until) = (None, None);
        // Reset the assignment timestamp, so that the assignment interval does not delay the next member.
        let record = records::target_epoch(&step.id, group.epoch(), 0);
        step.record(group, record);
    }
    step.settle(group);
}

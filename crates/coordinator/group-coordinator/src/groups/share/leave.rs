//! Removes share group members that leave or time out.

use super::{Heartbeat, Live, ShareGroup, Step, not_found, records};
use crate::group_id::GroupId;
use crate::groups::{Groups, RequestContext};
use crate::membership::unknown_member;
use coordinator_core::Effects;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::Refusal;

/// Handles a heartbeat with the leave epoch.
pub(super) fn by_heartbeat(
    groups: &mut Groups,
    cx: RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    effects: &mut Effects<Groups>,
) -> Result<Heartbeat, Refusal> {
    let (id, member_id) = (&*request.group_id, &*request.member_id);
    let refusal = not_found(groups.groups.get(id), id);
    let (group, live, mut step) = groups.share_step(id, cx.now, effects).ok_or(refusal)?;
    if !group.members.contains_key(member_id) {
        return Err(unknown_member(id, member_id));
    }
    let gone = BTreeSet::from([member_id.to_owned()]);
    remove(group, live, &mut step, &gone, || format!("left: {member_id}"));
    let response = ShareGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(member_id.to_owned())),
        member_epoch: request.member_epoch,
        ..ShareGroupHeartbeatResponse::default()
    };
    Ok(Heartbeat { response, initialize: None })
}

/// Removes members and bumps the group epoch.
pub(super) fn remove(
    group: &mut ShareGroup,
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
        for record in
            [records::no_current(&group_id, id), records::no_target(&group_id, id), records::no_member(&group_id, id)]
        {
            step.record(group, record);
        }
        live.forget(id);
    }
    let hash = step.metadata_hash(group);
    step.bump(group, hash);
    if group.is_empty() {
        // Reset the assignment timestamp, so that the assignment interval does not delay the next member.
        let record = records::target_epoch(&step.id, group.epoch, 0);
        step.record(group, record);
    }
    step.settle(group);
}

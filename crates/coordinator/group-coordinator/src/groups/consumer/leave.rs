//! Removes members that leave, leave temporarily or are fenced.

use super::validate::check_static_member;
use super::{
    ConsumerGroup, ConsumerRuntimeState, OperationContext, STATIC_LEAVE_EPOCH, convert, records,
};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, RequestContext};
use crate::membership::unknown_member;
use coordinator_core::{CurrentTime, Effects};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// Handles a heartbeat whose member epoch signals that the member is leaving the group (-1), or is leaving temporarily
/// (-2).
pub(super) fn handle_leave_heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<ConsumerGroupHeartbeatResponse<'static>, ApiError> {
    let id = shard.intern_group_id(&request.group_id);
    let member_id = &*request.member_id;
    check_leaving_member(shard, request)?;

    let is_temporary = request.instance_id.is_some() && request.member_epoch == STATIC_LEAVE_EPOCH;
    if is_temporary {
        if let Some((group, _, mut operation)) = shard.consumer_context(&id, cx.now, effects) {
            leave_temporarily(group, &mut operation, member_id);
        }
    } else {
        let leaving = BTreeSet::from([member_id.to_owned()]);
        let reason = format!("left: {member_id}");
        remove_members(shard, &id, cx.now, &leaving, reason, effects);
    }

    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(member_id.to_owned())),
        member_epoch: request.member_epoch,
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Checks that the sender of a heartbeat is a member of the consumer group that it wants to leave.
fn check_leaving_member(
    shard: &GroupShardState,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Result<(), ApiError> {
    let id = &*request.group_id;
    let group = match shard.groups.get(id) {
        Some(Group::Consumer(group, _)) => group,
        Some(Group::Classic(_) | Group::Streams(..) | Group::Share(..)) => {
            let reason = format!("Group {id} is not a consumer group.");
            return Err(ApiError::new(ErrorCode::GroupIdNotFound, reason));
        }
        None => {
            let reason = format!("Group {id} not found.");
            return Err(ApiError::new(ErrorCode::GroupIdNotFound, reason));
        }
    };

    let member_id = &*request.member_id;
    if let Some(instance) = request.instance_id.as_deref() {
        check_static_member(group, member_id, instance)?;
    } else if !group.members().contains_key(member_id) {
        return Err(unknown_member(id, member_id));
    }
    Ok(())
}

/// Handles a static member that leaves temporarily. Its partitions stay reserved until its session expires, and offset
/// commits with its old member ID are fenced.
///
/// The epoch at which each partition was assigned to the member is reset to 0. When the member returns, it is therefore
/// treated as having always owned these partitions.
fn leave_temporarily(group: &mut ConsumerGroup, operation: &mut OperationContext<'_>, id: &str) {
    let mut absent_member = group.members[id].clone();
    absent_member.epoch = STATIC_LEAVE_EPOCH;
    absent_member.pending_revocation.clear();
    for assignment_epoch in absent_member
        .assigned
        .values_mut()
        .flat_map(BTreeMap::values_mut)
    {
        *assignment_epoch = 0;
    }

    let instance = absent_member.instance_id.as_deref().unwrap_or_default();
    operation.record_rebalance_event(format!(
        "static member {instance} ({id}) left temporarily; its partitions stay assigned to it"
    ));

    let record = records::current_assignment_record(&operation.id, id, &absent_member);
    operation.apply_and_append(group, record);
}

/// Removes members, releases their partitions and bumps the group epoch. If only classic-protocol members remain, the
/// group is downgraded.
pub(super) fn remove_members(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    leaving: &BTreeSet<String>,
    reason: String,
    effects: &mut Effects<GroupShardState>,
) {
    let settings = Arc::clone(&shard.settings);
    let Some((group, _, mut operation)) = shard.consumer_context(id, now, effects) else {
        return;
    };
    if leaving.is_empty() {
        return;
    }
    operation.record_rebalance_event(reason);

    let departing = convert::DepartingMembers::Removed(leaving);
    if convert::is_downgrade(group, departing, &settings) {
        let reason =
            "downgraded to a classic group: only classic protocol members remain".to_owned();
        match downgrade(shard, id, now, leaving, Some(reason), effects) {
            Ok(()) => return,
            // The downgrade failed because a member's subscription cannot be parsed. The group stays a consumer group,
            // and the departing members are still removed.
            Err(error) => shard
                .rebalance_history
                .record_event(id, now, error.to_string()),
        }
    }

    let Some((group, runtime, mut operation)) = shard.consumer_context(id, now, effects) else {
        return;
    };
    fence_members(group, runtime, &mut operation, leaving);
    operation.finish_rebalance_if_stable(group);
}

/// Downgrades the group to a classic group of the remaining members. Starts a rebalance if `rebalance` gives a reason.
///
/// # Errors
///
/// Fails without changing anything if the members' metadata cannot be parsed or does not fit in one record.
pub(super) fn downgrade(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    leaving: &BTreeSet<String>,
    rebalance: Option<String>,
    effects: &mut Effects<GroupShardState>,
) -> Result<(), ApiError> {
    let Some(Group::Consumer(group, _)) = shard.groups.get(id) else {
        return Ok(());
    };
    let mut classic = convert::build_downgraded_group(id, group, leaving, &shard.image, now)?;

    for record in group.tombstones(id) {
        effects.append_applied(record);
    }
    classic.persist(id, effects);
    shard
        .groups
        .insert(GroupId::clone(id), Group::Classic(classic));

    if let Some((group, mut operation)) = shard.classic_context(id, now, effects) {
        group.start_sessions(&mut operation, rebalance);
    }
    Ok(())
}

/// Deletes the members and the regexes that only they subscribed to, and bumps the group epoch.
fn fence_members(
    group: &mut ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    leaving: &BTreeSet<String>,
) {
    let mut regexes = BTreeSet::new();
    for id in leaving {
        let Some(member) = group.members.get(id) else {
            continue;
        };
        regexes.extend(member.subscribed_regex().map(str::to_owned));

        operation.delete_member(group, id);
        runtime.remove_member(id);
    }

    for regex in regexes {
        if group.regex_subscriber_count(&regex) == 0 {
            let record = records::regex_tombstone(&operation.id, &regex);
            operation.apply_and_append(group, record);
        }
    }

    operation.bump_epoch_after_removal(group);
}

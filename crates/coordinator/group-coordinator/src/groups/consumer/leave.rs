//! Removes members that leave, leave temporarily or are fenced.
use crate::membership::unknown_member;

use super::validate::check_static_member;
use super::{
    ConsumerGroup, ConsumerRuntimeState, Member, OperationContext, OwnedPartitions,
    STATIC_LEAVE_EPOCH, convert, records,
};
use crate::group_id::GroupId;
use crate::groups::{Group, GroupShardState, RequestContext};
use coordinator_core::{CurrentTime, Effects};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, CollectMap, ErrorCode};

/// Handles a heartbeat whose member epoch signals that the member is leaving the group (-1), or is leaving temporarily
/// (-2).
pub(super) fn handle_leave_heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) -> Result<ConsumerGroupHeartbeatResponse<'static>, ApiError> {
    let id = groups.intern_group_id(&request.group_id);
    let not_found = |reason: String| Err(ApiError::new(ErrorCode::GroupIdNotFound, reason));
    let group = match groups.groups.get(&id) {
        Some(Group::Consumer(group, _)) => group,
        Some(Group::Classic(_) | Group::Streams(..) | Group::Share(..)) => {
            return not_found(format!("Group {id} is not a consumer group."));
        }
        None => return not_found(format!("Group {id} not found.")),
    };
    let member_id = &*request.member_id;
    match request.instance_id.as_deref() {
        Some(instance) => drop(check_static_member(group, member_id, instance)?),
        None if !group.members().contains_key(member_id) => {
            return Err(unknown_member(&id, member_id));
        }
        None => {}
    }
    if request.instance_id.is_some() && request.member_epoch == STATIC_LEAVE_EPOCH {
        if let Some((group, _, mut step)) = groups.consumer_context(&id, cx.now, effects) {
            leave_temporarily(group, &mut step, member_id);
        }
    } else {
        let leaving = BTreeSet::from([member_id.to_owned()]);
        remove_members(
            groups,
            &id,
            cx.now,
            &leaving,
            format!("left: {member_id}"),
            effects,
        );
    }
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(Cow::Owned(member_id.to_owned())),
        member_epoch: request.member_epoch,
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Handles a static member that leaves temporarily. Its partitions stay reserved until its session expires, and offset
/// commits with its old member ID are fenced.
///
/// The epoch at which each partition was assigned to the member is reset to 0. When the member returns, it is therefore
/// treated as having always owned these partitions.
fn leave_temporarily(group: &mut ConsumerGroup, step: &mut OperationContext<'_>, id: &str) {
    let member = group.members[id].clone();
    let since_0 = |owned: &OwnedPartitions| {
        let topics = owned.iter().map(|(topic, partitions)| {
            (
                *topic,
                partitions
                    .keys()
                    .map(|partition| (*partition, 0))
                    .collect_map(),
            )
        });
        topics.collect()
    };
    let absent_member = Member {
        epoch: STATIC_LEAVE_EPOCH,
        assigned: since_0(&member.assigned),
        pending_revocation: OwnedPartitions::new(),
        ..member
    };
    let instance = absent_member.instance_id.as_deref().unwrap_or_default();
    step.record_rebalance_event(format!(
        "static member {instance} ({id}) left temporarily; its partitions stay assigned to it"
    ));
    let record = records::current_assignment_record(&step.id, id, &absent_member);
    step.apply_and_append(group, record);
}

/// Removes members, releases their partitions and bumps the group epoch. If only classic-protocol members remain, the
/// group is downgraded.
pub(super) fn remove_members(
    groups: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    leaving: &BTreeSet<String>,
    reason: String,
    effects: &mut Effects<GroupShardState>,
) {
    let settings = Arc::clone(&groups.settings);
    let Some((group, _, mut step)) = groups.consumer_context(id, now, effects) else {
        return;
    };
    if leaving.is_empty() {
        return;
    }
    step.record_rebalance_event(reason);
    if convert::is_downgrade(
        group,
        convert::DepartingMembers::Removed(leaving),
        &settings,
    ) {
        let reason =
            "downgraded to a classic group: only classic protocol members remain".to_owned();
        match downgrade(groups, id, now, leaving, Some(reason), effects) {
            Ok(()) => return,
            // The downgrade failed because a member's subscription cannot be parsed. The group stays a consumer group,
            // and the departing members are still removed.
            Err(error) => groups
                .rebalance_history
                .record_event(id, now, error.to_string()),
        }
    }
    let Some((group, sessions, mut step)) = groups.consumer_context(id, now, effects) else {
        return;
    };
    fence_members(group, sessions, &mut step, leaving);
    step.finish_rebalance_if_stable(group);
}

/// Downgrades the group to a classic group of the remaining members. Starts a rebalance if `rebalance` gives a reason.
///
/// # Errors
///
/// Fails without changing anything if the members' metadata cannot be parsed or does not fit in one record.
pub(super) fn downgrade(
    groups: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    leaving: &BTreeSet<String>,
    rebalance: Option<String>,
    effects: &mut Effects<GroupShardState>,
) -> Result<(), ApiError> {
    let Some(Group::Consumer(group, _)) = groups.groups.get(id) else {
        return Ok(());
    };
    let classic = convert::build_downgraded_group(id, group, leaving, &groups.image, now)?;
    group
        .tombstones(id)
        .into_iter()
        .for_each(|record| effects.append_applied(record));
    effects.append_applied(classic.metadata_record(id));
    groups
        .groups
        .insert(GroupId::clone(id), Group::Classic(classic));
    if let Some((group, mut step)) = groups.classic_context(id, now, effects) {
        group.start_sessions(&mut step, rebalance);
    }
    Ok(())
}

fn fence_members(
    group: &mut ConsumerGroup,
    sessions: &mut ConsumerRuntimeState,
    step: &mut OperationContext<'_>,
    leaving: &BTreeSet<String>,
) {
    let mut regexes = BTreeSet::new();
    for id in leaving {
        let Some(member) = group.members.get(id) else {
            continue;
        };
        regexes.extend(member.subscribed_regex().map(str::to_owned));
        let group_id = GroupId::clone(&step.id);
        for record in [
            records::current_assignment_tombstone(&group_id, id),
            records::target_assignment_tombstone(&group_id, id),
            records::member_tombstone(&group_id, id),
        ] {
            step.apply_and_append(group, record);
        }
        sessions.remove_member(id);
    }
    for regex in regexes {
        if group.regex_subscriber_count(&regex) == 0 {
            let record = records::regex_tombstone(&step.id, &regex);
            step.apply_and_append(group, record);
        }
    }
    let hash = step.metadata_hash(group);
    step.bump_consumer_epoch(group, hash);
    if group.is_empty() {
        // Reset the assignment timestamp to 0, so that the next member to join gets an assignment without waiting for
        // `group.consumer.assignment.interval.ms`.
        let record = records::target_epoch(&step.id, group.epoch, 0);
        step.apply_and_append(group, record);
    }
}

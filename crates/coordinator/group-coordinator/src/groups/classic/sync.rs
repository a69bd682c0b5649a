//! Handles SyncGroup and Heartbeat for classic groups.

use super::errors::sync_error;
use super::rebalance::prepare_rebalance;
use super::{ClassicGroup, OperationContext, State};
use crate::error_from_code;
use crate::groups::{GroupShardState, Reply, RequestContext, consumer};
use crate::record::RECORD_BYTES_MAX;
use coordinator_core::Effects;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::heartbeat_response::HeartbeatResponse;
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::messages::sync_group_response::SyncGroupResponse;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ApiError, CollectMap, ErrorCode};

/// Handles a SyncGroup request. The response is sent immediately or when the leader's assignment arrives.
pub(crate) fn sync(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, mut step)) = groups.classic_context(&request.group_id, cx.now, effects) else {
        return consumer::classic::sync(groups, cx, request, effects);
    };
    if let Err(error) = validate_sync_request(group, request) {
        step.effects
            .reply(cx.request_id, Ok(sync_error(error.code)));
        return;
    }
    let member_id = &*request.member_id;
    match group.state {
        State::Empty => step
            .effects
            .reply(cx.request_id, Ok(sync_error(ErrorCode::UnknownMemberId))),
        State::PreparingRebalance => step.effects.reply(
            cx.request_id,
            Ok(sync_error(ErrorCode::RebalanceInProgress)),
        ),
        State::CompletingRebalance => {
            let older = group
                .members
                .get_mut(member_id)
                .and_then(|member| member.awaiting_sync.replace(cx.request_id));
            if let Some(older) = older {
                step.effects
                    .reply(older, Ok(sync_error(ErrorCode::RebalanceInProgress)));
            }
            group.mark_synced(member_id);
            if group.is_leader(member_id) {
                apply_assignment(group, &mut step, request);
            }
        }
        State::Stable => {
            group.mark_synced(member_id);
            group.renew_session(&mut step, member_id);
            let reply = group.sync_response(member_id);
            step.effects.reply(cx.request_id, Ok(reply));
        }
    }
}

fn validate_sync_request(
    group: &ClassicGroup,
    request: &SyncGroupRequest<'_>,
) -> Result<(), ApiError> {
    if group.is_empty() {
        return Err(error_from_code(ErrorCode::UnknownMemberId));
    }
    group.check_member(&request.member_id, request.group_instance_id.as_deref())?;
    if request.generation_id != group.generation {
        return Err(error_from_code(ErrorCode::IllegalGeneration));
    }
    let differs = |theirs: Option<&str>, ours: Option<&str>| matches!((theirs, ours), (Some(a), Some(b)) if a != b);
    if differs(
        request.protocol_type.as_deref(),
        group.protocol_type.as_deref(),
    ) || differs(request.protocol_name.as_deref(), group.protocol.as_deref())
    {
        return Err(error_from_code(ErrorCode::InconsistentGroupProtocol));
    }
    Ok(())
}

/// Persists the leader's assignment and distributes it to all members. The responses are sent when the record is
/// committed.
fn apply_assignment(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    request: &SyncGroupRequest<'_>,
) {
    let mut assigned: BTreeMap<&str, &[u8]> = request
        .assignments
        .iter()
        .map(|one| (&*one.member_id, &*one.assignment))
        .collect_map();
    for (id, member) in &mut group.members {
        member.assignment = assigned.remove(id.as_str()).unwrap_or_default().to_vec();
    }
    let record = group.metadata_record(&step.id);
    if record.encoded_len() > RECORD_BYTES_MAX {
        return reject_assignment(group, step);
    }
    step.effects.append_applied(record);
    group.transition(State::Stable, step.now);
    step.counters.classic_rebalances += 1;
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in &ids {
        let reply = group.sync_response(id);
        if group.respond_to_sync(step, id, reply) {
            group.renew_session(step, id);
        }
    }
    step.history
        .record_assignment(&step.id, group.partition_owners());
    step.history
        .finish_rebalance(&step.id, step.now, group.generation, ids.len());
}

/// Rejects an assignment that is too large to persist. As in Kafka, waiting members get an error and the group
/// rebalances.
fn reject_assignment(group: &mut ClassicGroup, step: &mut OperationContext<'_>) {
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in ids {
        if group.respond_to_sync(step, &id, sync_error(ErrorCode::UnknownServerError)) {
            group.renew_session(step, &id);
        }
    }
    step.counters.oversized_assignments += 1;
    let reason = "the member metadata and assignment are too large to fit in a record";
    prepare_rebalance(group, step, reason.to_owned());
}

/// Handles a Heartbeat request.
pub(crate) fn heartbeat(
    groups: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &HeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let outcome = match groups.classic_context(&request.group_id, cx.now, effects) {
        Some((group, mut step)) => handle_heartbeat(group, &mut step, request),
        None => consumer::classic::heartbeat(groups, cx, request, effects),
    };
    let error_code = outcome.map_or_else(|error| error.code.code(), |()| 0);
    effects.reply(
        cx.request_id,
        Ok(Reply::Heartbeat(HeartbeatResponse {
            error_code,
            ..HeartbeatResponse::default()
        })),
    );
}

fn handle_heartbeat(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    request: &HeartbeatRequest<'_>,
) -> Result<(), ApiError> {
    group.check_member(&request.member_id, request.group_instance_id.as_deref())?;
    if request.generation_id != group.generation {
        return Err(error_from_code(ErrorCode::IllegalGeneration));
    }
    match group.state {
        State::Empty => return Err(error_from_code(ErrorCode::UnknownMemberId)),
        // A member may heartbeat while it waits for the assignment.
        State::PreparingRebalance | State::CompletingRebalance | State::Stable => {
            group.renew_session(step, &request.member_id)
        }
    }
    if group.state == State::PreparingRebalance {
        Err(error_from_code(ErrorCode::RebalanceInProgress))
    } else {
        Ok(())
    }
}

impl ClassicGroup {
    fn sync_response(&self, id: &str) -> Reply {
        let assignment = self
            .members
            .get(id)
            .map_or_else(Vec::new, |member| member.assignment.clone());
        Reply::Sync(SyncGroupResponse {
            protocol_type: self.protocol_type.clone().map(Cow::Owned),
            protocol_name: self.protocol.clone().map(Cow::Owned),
            assignment: Cow::Owned(assignment),
            ..SyncGroupResponse::default()
        })
    }

    pub(super) fn respond_to_sync(
        &mut self,
        step: &mut OperationContext<'_>,
        id: &str,
        reply: Reply,
    ) -> bool {
        let ticket = self
            .members
            .get_mut(id)
            .and_then(|member| member.awaiting_sync.take());
        ticket.is_some_and(|ticket| {
            step.effects.reply(ticket, Ok(reply));
            true
        })
    }

    /// Records that the member has sent SyncGroup. Clears the sync deadline once all members have.
    fn mark_synced(&mut self, id: &str) {
        self.pending_syncs.remove(id);
        if self.pending_syncs.is_empty() {
            self.sync_deadline = None;
        }
    }

    /// Renews a member's session.
    pub(super) fn renew_session(&mut self, step: &mut OperationContext<'_>, id: &str) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let at = step.deadline_after_ms(member.session_timeout_ms);
        // Extending a session deadline needs no new timer. When the timer for the old deadline fires, the group
        // rechecks its deadlines and schedules the next timer.
        let is_set = member.deadline.is_some_and(|known| known <= at);
        member.deadline = Some(at);
        if !is_set {
            step.schedule_timer(at);
        }
    }
}

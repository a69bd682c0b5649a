//! Handles SyncGroup and Heartbeat for classic groups.

use super::errors::sync_error;
use super::rebalance::prepare_rebalance;
use super::{ClassicGroup, OperationContext, State};
use crate::errors::error_from_code;
use crate::groups::{GroupShardState, Reply, RequestContext, consumer};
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
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, mut operation)) = shard.classic_context(&request.group_id, cx.now, effects)
    else {
        return consumer::classic::sync(shard, cx, request, effects);
    };

    if let Err(error) = validate_sync_request(group, request) {
        operation
            .effects
            .reply(cx.request_id, Ok(sync_error(error.code)));
        return;
    }

    let member_id = &*request.member_id;
    match group.state {
        State::Empty => {
            let reply = sync_error(ErrorCode::UnknownMemberId);
            operation.effects.reply(cx.request_id, Ok(reply));
        }
        State::PreparingRebalance => {
            let reply = sync_error(ErrorCode::RebalanceInProgress);
            operation.effects.reply(cx.request_id, Ok(reply));
        }
        State::CompletingRebalance => {
            // This request replaces any earlier one that is still pending.
            group.respond_to_sync(
                &mut operation,
                member_id,
                sync_error(ErrorCode::RebalanceInProgress),
            );
            if let Some(member) = group.members.get_mut(member_id) {
                member.awaiting_sync = Some(cx.request_id);
            }

            group.mark_synced(member_id);
            if group.is_leader(member_id) {
                apply_assignment(group, &mut operation, request);
            }
        }
        State::Stable => {
            // The leader's assignment arrived before this request, so there is nothing to wait for.
            group.mark_synced(member_id);
            group.renew_session(&mut operation, member_id);
            let reply = group.sync_response(member_id);
            operation.effects.reply(cx.request_id, Ok(reply));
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

    let type_conflicts = conflicts(request.protocol_type.as_deref(), group.protocol_type());
    let name_conflicts = conflicts(request.protocol_name.as_deref(), group.protocol());
    if !type_conflicts && !name_conflicts {
        return Ok(());
    }

    // Before a downgrade, the consumer group named the member's own first protocol in its JoinGroup response.
    let member = &group.members[&*request.member_id];
    let requested = request.protocol_name.as_deref();
    if !type_conflicts && requested.is_some_and(|name| member.supports(name)) {
        return Err(error_from_code(ErrorCode::RebalanceInProgress));
    }

    Err(error_from_code(ErrorCode::InconsistentGroupProtocol))
}

/// Returns whether both names are present and differ.
fn conflicts(requested: Option<&str>, selected: Option<&str>) -> bool {
    match (requested, selected) {
        (Some(requested), Some(selected)) => requested != selected,
        (None, _) | (_, None) => false,
    }
}

/// Persists the leader's assignment and distributes it to all members. The responses are sent when the record is
/// committed.
fn apply_assignment(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    request: &SyncGroupRequest<'_>,
) {
    let mut assigned: BTreeMap<&str, &[u8]> = request
        .assignments
        .iter()
        .map(|entry| (&*entry.member_id, &*entry.assignment))
        .collect_map();
    let mut previous = Vec::with_capacity(group.members.len());
    for (id, member) in &mut group.members {
        // A member that the leader left out gets an empty assignment.
        let assignment = assigned.remove(id.as_str()).unwrap_or_default().to_vec();
        previous.push(std::mem::replace(&mut member.assignment, assignment));
    }

    // A larger record is not written, so that the log can always be loaded.
    if !group.fits_in_record(&operation.id) {
        for (member, assignment) in group.members.values_mut().zip(previous) {
            member.assignment = assignment;
        }
        return reject_assignment(group, operation);
    }

    group.persist(&operation.id, operation.effects);
    group.is_leader_watching = true;
    group.transition(State::Stable, operation.now);
    operation.counters.classic_rebalances += 1;

    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in &ids {
        let reply = group.sync_response(id);
        let was_waiting = group.respond_to_sync(operation, id, reply);
        if was_waiting {
            group.renew_session(operation, id);
        }
    }

    operation
        .history
        .record_assignment(&operation.id, group.partition_owners());
    operation
        .history
        .finish_rebalance(&operation.id, operation.now, group.generation, ids.len());
}

/// Rejects an assignment that is too large to persist. As in Kafka, waiting members get an error and the group
/// rebalances.
fn reject_assignment(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    group.fail_pending_syncs(operation, ErrorCode::UnknownServerError);
    operation.counters.oversized_assignments += 1;
    let reason = "the member metadata and assignment are too large to fit in a record";
    prepare_rebalance(group, operation, reason.to_owned());
}

/// Handles a Heartbeat request.
pub(crate) fn heartbeat(
    shard: &mut GroupShardState,
    cx: RequestContext<'_>,
    request: &HeartbeatRequest<'_>,
    effects: &mut Effects<GroupShardState>,
) {
    let outcome = match shard.classic_context(&request.group_id, cx.now, effects) {
        Some((group, mut operation)) => handle_heartbeat(group, &mut operation, request),
        None => consumer::classic::heartbeat(shard, cx, request, effects),
    };

    let code = match outcome {
        Ok(()) => ErrorCode::None,
        Err(error) => error.code,
    };
    let response = HeartbeatResponse {
        error_code: code.code(),
        ..HeartbeatResponse::default()
    };
    effects.reply(cx.request_id, Ok(Reply::Heartbeat(response)));
}

/// Renews the member's session. Returns REBALANCE_IN_PROGRESS if the member must rejoin.
fn handle_heartbeat(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    request: &HeartbeatRequest<'_>,
) -> Result<(), ApiError> {
    group.check_member(&request.member_id, request.group_instance_id.as_deref())?;
    if request.generation_id != group.generation {
        return Err(error_from_code(ErrorCode::IllegalGeneration));
    }

    match group.state {
        State::Empty => Err(error_from_code(ErrorCode::UnknownMemberId)),
        State::PreparingRebalance => {
            group.renew_session(operation, &request.member_id);
            Err(error_from_code(ErrorCode::RebalanceInProgress))
        }
        // A member may heartbeat while it waits for the assignment.
        State::CompletingRebalance | State::Stable => {
            group.renew_session(operation, &request.member_id);
            Ok(())
        }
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

    /// Fails every pending SyncGroup request with `code`.
    pub(super) fn fail_pending_syncs(
        &mut self,
        operation: &mut OperationContext<'_>,
        code: ErrorCode,
    ) {
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let was_waiting = self.respond_to_sync(operation, &id, sync_error(code));
            if was_waiting {
                // Renew the member's session, because its deadline may have passed while its SyncGroup request was
                // pending.
                self.renew_session(operation, &id);
            }
        }
    }

    /// Sends `reply` to the member's pending SyncGroup request. Returns whether there was one.
    pub(super) fn respond_to_sync(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        reply: Reply,
    ) -> bool {
        let Some(member) = self.members.get_mut(id) else {
            return false;
        };
        let Some(request_id) = member.awaiting_sync.take() else {
            return false;
        };

        operation.effects.reply(request_id, Ok(reply));
        true
    }

    /// Records that the member has sent SyncGroup. Clears the sync deadline once all members have.
    fn mark_synced(&mut self, id: &str) {
        self.pending_syncs.remove(id);
        if self.pending_syncs.is_empty() {
            self.sync_deadline = None;
        }
    }

    /// Renews a member's session.
    pub(super) fn renew_session(&mut self, operation: &mut OperationContext<'_>, id: &str) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };

        let deadline = operation.deadline_after_ms(member.session_timeout_ms);
        let old_deadline = member.deadline.replace(deadline);

        // Extending a session deadline needs no new timer. When the timer for the old deadline fires, the group
        // rechecks its deadlines and schedules the next timer.
        if old_deadline.is_none_or(|old_deadline| old_deadline > deadline) {
            operation.schedule_timer(deadline);
        }
    }
}

//! The join phase of a classic group's rebalance. The phase starts with the change that triggers the rebalance and ends
//! when the next generation begins.

use super::errors::{join_error, sync_error};
use super::group::JoinWait;
use super::{ClassicGroup, OperationContext, State};
use crate::groups::Reply;
use crate::rebalance_history::PartitionOwners;
use types::ErrorCode;

/// Minimum interval in ms between checks for rejoined members. The minimum prevents a busy loop when members specify a
/// rebalance timeout of zero.
const MIN_JOIN_RECHECK_MS: i32 = 1_000;

/// Starts a rebalance, or tries to complete the join phase if one is in progress.
pub(super) fn prepare_rebalance_or_complete_join(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    reason: String,
) {
    if group.state == State::PreparingRebalance {
        operation.record_event(reason);
        try_complete_join(group, operation);
    } else {
        prepare_rebalance(group, operation, reason);
    }
}

/// Starts a rebalance. The join phase completes immediately if there is no member to wait for.
pub(super) fn prepare_rebalance(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    reason: String,
) {
    operation.record_event(reason);

    if group.state == State::CompletingRebalance {
        // Members waiting for this generation's assignment will not get one and must rejoin. They keep the previous
        // assignment, which cooperative members still consume.
        group.fail_pending_syncs(operation, ErrorCode::RebalanceInProgress);
    }
    group.pending_syncs.clear();
    group.sync_deadline = None;

    let was_empty = group.state == State::Empty;
    group.transition(State::PreparingRebalance, operation.now);

    if was_empty {
        start_initial_delay(group, operation);
    } else if group.has_all_joined() {
        complete_join(group, operation);
    } else {
        let timeout_ms = group.rebalance_timeout_ms();
        wait_for_joins(group, operation, timeout_ms, JoinWait::Rebalance);
    }
}

/// Waits for more members, so that consumers that start together need only one rebalance (KIP-134).
fn start_initial_delay(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    let delay_ms = operation.settings.classic_initial_rebalance_delay_ms;
    let remaining_ms = (group.rebalance_timeout_ms().saturating_sub(delay_ms)).max(0);
    let wait = JoinWait::Initial {
        delay_ms,
        remaining_ms,
    };
    wait_for_joins(group, operation, delay_ms, wait);

    if delay_ms <= 0 {
        try_complete_initial_delay(group, operation, delay_ms, remaining_ms);
    }
}

fn wait_for_joins(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    ms: i32,
    wait: JoinWait,
) {
    let at = operation.deadline_after_ms(ms);
    group.join_deadline = Some((at, wait));
    operation.schedule_timer(at);
}

/// Completes the join phase if all members have joined. Does nothing if the group was empty before this rebalance,
/// because such a group waits for the initial rebalance delay instead.
pub(super) fn try_complete_join(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    if group.state == State::PreparingRebalance
        && group.previous != State::Empty
        && group.has_all_joined()
    {
        complete_join(group, operation);
    }
}

/// Handles the end of the initial rebalance delay. If new members joined, the delay is extended, up to the rebalance
/// timeout (KIP-134).
pub(super) fn try_complete_initial_delay(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    delay_ms: i32,
    remaining_ms: i32,
) {
    let should_extend = group.new_member_added && remaining_ms != 0;
    if !should_extend {
        return complete_join(group, operation);
    }

    group.new_member_added = false;
    let next_delay_ms = remaining_ms.min(operation.settings.classic_initial_rebalance_delay_ms);
    let wait = JoinWait::Initial {
        delay_ms: next_delay_ms,
        remaining_ms: (remaining_ms - delay_ms).max(0),
    };
    wait_for_joins(group, operation, next_delay_ms, wait);
}

/// Completes the join phase: removes dynamic members that did not rejoin, starts the next generation and responds to
/// all pending joins.
pub(super) fn complete_join(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    group.join_deadline = None;
    group.new_member_added = false;
    remove_late_dynamic_members(group, operation);

    if !group.members.is_empty() {
        let has_leader = elect_leader(group, operation);
        if !has_leader {
            // The only remaining members are static members that have not rejoined. Keep waiting until they rejoin or
            // their sessions expire.
            let timeout_ms = group.rebalance_timeout_ms().max(MIN_JOIN_RECHECK_MS);
            wait_for_joins(group, operation, timeout_ms, JoinWait::Rebalance);
            return;
        }
    }

    // Wrap to 0, because a negative generation in a request means that the sender is not a member.
    group.generation = group.generation.wrapping_add(1).max(0);
    group.pending_syncs.clear();
    group.protocol = group.select_protocol();
    group.subscribed = group.compute_subscribed_topics();

    if group.members.is_empty() {
        complete_empty_generation(group, operation);
    } else {
        group.transition(State::CompletingRebalance, operation.now);
        send_join_responses(group, operation);
    }
}

/// Ends a rebalance that has left the group without members.
fn complete_empty_generation(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    group.transition(State::Empty, operation.now);
    group.leader = None;

    // A generation with members is persisted when the leader's assignment arrives. This one gets none.
    group.persist(&operation.id, operation.effects);

    operation
        .history
        .record_assignment(&operation.id, PartitionOwners::new());
    operation
        .history
        .finish_rebalance(&operation.id, operation.now, group.generation, 0);
}

/// Removes the dynamic members that have not rejoined.
fn remove_late_dynamic_members(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    let late: Vec<String> = group
        .members
        .iter()
        .filter(|(_, member)| member.awaiting_join.is_none() && member.instance_id.is_none())
        .map(|(id, _)| id.clone())
        .collect();

    for id in late {
        group.remove_member(&id);
        operation.record_event(format!("{id} was removed: it did not rejoin in time"));
    }
}

/// Ensures that the group leader is a member that has rejoined, electing a new leader if necessary. Returns false if no
/// member has rejoined.
fn elect_leader(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) -> bool {
    let leader = group.leader.as_ref().and_then(|id| group.members.get(id));
    if leader.is_some_and(|leader| leader.awaiting_join.is_some()) {
        return true;
    }

    let mut members = group.members.iter();
    let Some((joined, _)) = members.find(|(_, member)| member.awaiting_join.is_some()) else {
        return false;
    };

    operation.record_event(format!(
        "{joined} is the new leader: the previous leader did not rejoin"
    ));
    group.leader = Some(joined.clone());
    true
}

/// Responds to every member's JoinGroup request, and starts waiting for their SyncGroup requests.
fn send_join_responses(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in ids {
        let members = if group.is_leader(&id) {
            group.members_for_leader()
        } else {
            Vec::new()
        };
        let response = group.join_response(&id, members);
        group.respond_to_join(operation, &id, Reply::Join(response));

        group.renew_session(operation, &id);
        if let Some(member) = group.members.get_mut(&id) {
            member.is_new = false;
        }
        group.pending_syncs.insert(id);
    }

    let until = operation.deadline_after_ms(group.rebalance_timeout_ms());
    group.sync_deadline = Some(until);
    operation.schedule_timer(until);
}

/// Removes a member that left or timed out, and fails its pending requests with UNKNOWN_MEMBER_ID.
pub(super) fn remove_member(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    id: &str,
) {
    group.respond_to_join(operation, id, join_error(ErrorCode::UnknownMemberId, ""));
    group.respond_to_sync(operation, id, sync_error(ErrorCode::UnknownMemberId));
    group.remove_member(id);
}

/// Starts a rebalance after members were removed, or tries to complete the current join phase.
pub(super) fn rebalance_after_removal(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    reason: String,
) {
    match group.state {
        State::Stable | State::CompletingRebalance => prepare_rebalance(group, operation, reason),
        State::PreparingRebalance => {
            operation.record_event(reason);
            try_complete_join(group, operation);
        }
        State::Empty => {}
    }
}

//! Classic group timers: sessions, the join and sync phases, and pending member IDs.

use super::group::JoinWait;
use super::rebalance::{
    complete_join, prepare_rebalance, rebalance_after_removal, remove_member,
    try_complete_initial_delay, try_complete_join,
};
use super::{ClassicGroup, OperationContext, State, rebalance_if_uncovered};
use types::MonotonicTime;

/// Restarts session timers after the group is loaded. Starts a rebalance if the group exceeds its size limit, or if a
/// partition has no owner.
pub(crate) fn on_loaded(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in &ids {
        group.renew_session(operation, id);
    }

    if !ids.is_empty() {
        operation
            .history
            .record_assignment(&operation.id, group.partition_owners());
    }

    if ids.len() > operation.settings.classic_size_max {
        let reason = format!(
            "loaded with {} members, but the maximum is {}",
            ids.len(),
            operation.settings.classic_size_max
        );
        prepare_rebalance(group, operation, reason);
    }
    rebalance_if_uncovered(group, operation);
}

/// Processes expired deadlines and schedules the next timer.
pub(crate) fn on_timer(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    let now = operation.now.monotonic;

    // If the timer fires late, several deadlines may be due. Process them in chronological order. Otherwise, starting
    // the new generation would renew a session that expired before the join phase ended.
    while let Some((deadline, wait)) = group.join_deadline
        && deadline <= now
    {
        expire_members(group, operation, deadline);

        // Removing members may have ended the join phase or started another one.
        if group.join_deadline != Some((deadline, wait)) {
            continue;
        }

        group.join_deadline = None;
        match wait {
            JoinWait::Initial {
                delay_ms,
                remaining_ms,
            } => try_complete_initial_delay(group, operation, delay_ms, remaining_ms),
            JoinWait::Rebalance => complete_join(group, operation),
        }
    }

    expire_members(group, operation, now);
    if let Some(at) = group.next_deadline() {
        operation.schedule_timer(at);
    }
}

/// Removes members whose sync, join or session deadline is at or before `at`.
fn expire_members(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    at: MonotonicTime,
) {
    if group.sync_deadline.is_some_and(|until| until <= at) {
        group.sync_deadline = None;
        expire_syncs(group, operation);
    }
    expire_pending_joins(group, operation, at);
    expire_sessions(group, operation, at);
}

/// Removes members that joined but never sent SyncGroup.
fn expire_syncs(group: &mut ClassicGroup, operation: &mut OperationContext<'_>) {
    let expired: Vec<String> = std::mem::take(&mut group.pending_syncs)
        .into_iter()
        .collect();
    if expired.is_empty() || !matches!(group.state, State::CompletingRebalance | State::Stable) {
        return;
    }

    for id in &expired {
        group.remove_member(id);
    }

    let reason = format!(
        "removed members that joined but did not request an assignment: {}",
        expired.join(", ")
    );
    prepare_rebalance(group, operation, reason);
}

fn expire_pending_joins(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    now: MonotonicTime,
) {
    let before = group.pending_joins.len();
    group.pending_joins.retain(|_, until| *until > now);
    if group.pending_joins.len() < before {
        try_complete_join(group, operation);
    }
}

/// Removes the members whose session has expired, and rebalances the group without them.
fn expire_sessions(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
    now: MonotonicTime,
) {
    let mut expired = Vec::new();
    for (id, member) in &mut group.members {
        if member.deadline.is_some_and(|at| at <= now) {
            // Clear the deadline, because a member with a pending request does not expire. The member's session
            // restarts when the response is sent.
            member.deadline = None;
            if !member.is_kept_alive_by_request() {
                expired.push(id.clone());
            }
        }
    }
    if expired.is_empty() {
        return;
    }

    for id in &expired {
        remove_member(group, operation, id);
    }

    let reason = format!(
        "removed members whose sessions timed out: {}",
        expired.join(", ")
    );
    rebalance_after_removal(group, operation, reason);
}

impl ClassicGroup {
    fn next_deadline(&self) -> Option<MonotonicTime> {
        let sessions = self.members.values().filter_map(|member| member.deadline);
        let pending = self.pending_joins.values().copied();
        let waits = self
            .join_deadline
            .map(|(at, _)| at)
            .into_iter()
            .chain(self.sync_deadline);
        sessions.chain(pending).chain(waits).min()
    }
}

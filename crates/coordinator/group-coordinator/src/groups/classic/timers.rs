//! Classic group timers: sessions, the join and sync phases, and pending member IDs.

use super::join::end_wait;
use super::rebalance::{
    prepare_rebalance, rebalance_after_removal, remove_member, try_complete_initial_delay,
    try_complete_join,
};
use super::{ClassicGroup, JoinWait, OperationContext, State};
use types::MonotonicTime;

/// Restarts session timers after the group is loaded. If the group exceeds its size limit, starts a rebalance to shrink
/// it.
pub(crate) fn on_loaded(group: &mut ClassicGroup, step: &mut OperationContext<'_>) {
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for id in &ids {
        group.renew_session(step, id);
    }
    if !ids.is_empty() {
        step.history
            .record_assignment(&step.id, group.partition_owners());
    }
    if ids.len() > step.settings.classic_size_max {
        let reason = format!(
            "loaded with {} members, but the maximum is {}",
            ids.len(),
            step.settings.classic_size_max
        );
        prepare_rebalance(group, step, reason);
    }
}

/// Processes expired deadlines and schedules the next timer.
pub(crate) fn on_timer(group: &mut ClassicGroup, step: &mut OperationContext<'_>) {
    let now = step.now.monotonic;
    // If the timer fires late, several deadlines may be due. Process them in chronological order. Otherwise, starting
    // the new generation would renew a session that expired before the join phase ended.
    while let Some((at, wait)) = group.join_deadline.filter(|(at, _)| *at <= now) {
        expire_members(group, step, at);
        if group.join_deadline != Some((at, wait)) {
            continue;
        }
        group.join_deadline = None;
        match wait {
            JoinWait::Initial {
                delay_ms,
                remaining_ms,
            } => try_complete_initial_delay(group, step, delay_ms, remaining_ms),
            JoinWait::Rebalance => end_wait(group, step),
        }
    }
    expire_members(group, step, now);
    if let Some(at) = group.next_deadline() {
        step.schedule_timer(at);
    }
}

/// Removes members whose sync, join or session deadline is at or before `at`.
fn expire_members(group: &mut ClassicGroup, step: &mut OperationContext<'_>, at: MonotonicTime) {
    if group.sync_deadline.is_some_and(|until| until <= at) {
        group.sync_deadline = None;
        expire_syncs(group, step);
    }
    expire_pending_joins(group, step, at);
    expire_sessions(group, step, at);
}

/// Removes members that joined but never sent SyncGroup.
fn expire_syncs(group: &mut ClassicGroup, step: &mut OperationContext<'_>) {
    let expired: Vec<String> = std::mem::take(&mut group.pending_syncs)
        .into_iter()
        .collect();
    if expired.is_empty() || !matches!(group.state, State::CompletingRebalance | State::Stable) {
        return;
    }
    for id in &expired {
        group.remove_member(id);
    }
    prepare_rebalance(
        group,
        step,
        format!(
            "removed members that joined but did not request an assignment: {}",
            expired.join(", ")
        ),
    );
}

fn expire_pending_joins(
    group: &mut ClassicGroup,
    step: &mut OperationContext<'_>,
    now: MonotonicTime,
) {
    let before = group.pending_joins.len();
    group.pending_joins.retain(|_, until| *until > now);
    if group.pending_joins.len() < before {
        try_complete_join(group, step);
    }
}

fn expire_sessions(group: &mut ClassicGroup, step: &mut OperationContext<'_>, now: MonotonicTime) {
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
    for id in &expired {
        remove_member(group, step, id);
    }
    if !expired.is_empty() {
        rebalance_after_removal(
            group,
            step,
            format!(
                "removed members whose sessions timed out: {}",
                expired.join(", ")
            ),
        );
    }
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

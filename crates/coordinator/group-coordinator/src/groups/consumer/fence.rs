//! In-memory member timers. A member is fenced if its session expires or it does not revoke partitions in time.

use super::{
    ConsumerGroup, ConsumerRuntimeState, Member, MemberState, OperationContext, leave, regex,
};
use crate::group_id::GroupId;
use crate::groups::GroupShardState;
use crate::membership::format_ids;
use coordinator_core::{CurrentTime, Effects};

impl ConsumerRuntimeState {
    /// Renews a member's session.
    pub(super) fn renew_session(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        timeout_ms: i32,
    ) {
        let deadline = operation.deadline_in_ms(timeout_ms);
        let session = match self.members.get_mut(id) {
            Some(session) => session,
            None => self.members.entry(id.to_owned()).or_default(),
        };
        let old_deadline = session.session_deadline.replace(deadline);
        operation.update_session_timer(old_deadline, deadline);
    }

    /// Starts the member's rebalance timeout if it has partitions to revoke, and clears the timeout otherwise. The
    /// deadline applies only while the member stays at its current epoch.
    pub(super) fn update_revoke_deadline(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        member: &Member,
    ) {
        let session = self.members.entry(id.to_owned()).or_default();

        if member.state == MemberState::UnrevokedPartitions {
            let deadline = operation.deadline_in_ms(member.rebalance_timeout_ms);
            session.revocation_deadline = Some((deadline, member.epoch));
            operation.set_timer(deadline);
        } else {
            session.revocation_deadline = None;
        }
    }

    /// Gives a classic-protocol member `within_ms` to rejoin. An existing deadline is kept.
    pub(super) fn set_join_deadline(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        within_ms: i32,
    ) {
        let session = self.members.entry(id.to_owned()).or_default();
        if session.join.is_none() {
            let at = operation.deadline_in_ms(within_ms);
            session.join = Some(at);
            operation.set_timer(at);
        }
    }

    /// Records that a classic-protocol member has joined, and starts its SyncGroup deadline.
    pub(super) fn mark_joined(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        session_ms: i32,
        within_ms: i32,
    ) {
        self.renew_session(operation, id, session_ms);

        let deadline = operation.deadline_in_ms(within_ms);
        if let Some(session) = self.members.get_mut(id) {
            session.join = None;
            session.sync = Some(deadline);
        }
        operation.set_timer(deadline);
    }

    /// Records that a classic-protocol member has received its assignment.
    pub(super) fn mark_synced(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        session_ms: i32,
    ) {
        self.renew_session(operation, id, session_ms);
        if let Some(session) = self.members.get_mut(id) {
            session.sync = None;
        }
    }
}

/// Restarts member timers after the group is loaded.
pub(crate) fn on_loaded(
    group: &ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
) {
    let timeout_ms = operation.session_timeout_ms();
    for (id, member) in group.members() {
        runtime.renew_session(operation, id, timeout_ms);
        if member.state == MemberState::UnrevokedPartitions {
            runtime.update_revoke_deadline(operation, id, member);
        }
    }

    if !group.is_empty() {
        operation
            .rebalance_history
            .record_assignment(&operation.id, group.partition_owners(operation.image));
    }
}

/// Processes expired deadlines and schedules the next timer.
pub(crate) fn on_timer(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, runtime, mut operation)) = shard.consumer_context(id, now, effects) else {
        return;
    };
    if runtime.needs_regex_resolution {
        runtime.needs_regex_resolution = false;
        regex::resolve_all(group, runtime, &mut operation);
    }

    let expired = runtime.expired_members(group, now.monotonic);
    let reason = format!(
        "removed members whose sessions timed out: {}",
        format_ids(&expired.session)
    );
    leave::remove_members(shard, id, now, &expired.session, reason, effects);

    let reason = format!(
        "removed members that exceeded the rebalance timeout: {}",
        format_ids(&expired.rebalance)
    );
    leave::remove_members(shard, id, now, &expired.rebalance, reason, effects);

    // Removing members may have downgraded the group to a classic group.
    let Some((_, runtime, mut operation)) = shard.consumer_context(id, now, effects) else {
        return;
    };
    // A revocation deadline from an earlier member epoch removes no member. Clear it, or it would set
    // the timer again immediately.
    runtime.clear_past_revocation_deadlines(now.monotonic);
    if let Some(deadline) = runtime.next_deadline() {
        operation.set_timer(deadline);
    }
}

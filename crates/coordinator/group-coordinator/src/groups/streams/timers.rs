//! Timers of a streams group: sessions, revocation deadlines and the initial rebalance delay.

use super::{MemberState, OperationContext, StreamsGroup, StreamsRuntimeState, leave, target};
use crate::group_id::GroupId;
use crate::groups::GroupShardState;
use crate::membership::format_ids;
use coordinator_core::{CurrentTime, Effects};

impl StreamsRuntimeState {
    /// Renews a member's session.
    pub(super) fn extend_session(&mut self, operation: &mut OperationContext<'_>, id: &str) {
        let deadline = operation.deadline_in_ms(operation.config.session_timeout_ms);
        let session = match self.members.get_mut(id) {
            Some(session) => session,
            None => self.members.entry(id.to_owned()).or_default(),
        };
        let old_deadline = session.heartbeat_deadline.replace(deadline);
        operation.update_session_timer(old_deadline, deadline);
    }

    /// Starts the member's rebalance timeout if the member has tasks to revoke, and clears the timeout otherwise. The
    /// timeout no longer applies once the member's epoch changes.
    pub(super) fn update_revoke_deadline(
        &mut self,
        operation: &mut OperationContext<'_>,
        group: &StreamsGroup,
        id: &str,
    ) {
        let member = &group.members[id];
        let session = self.members.entry(id.to_owned()).or_default();

        if member.state == MemberState::UnrevokedTasks {
            let deadline = operation.deadline_in_ms(member.metadata.rebalance_timeout_ms);
            session.revoke_deadline = Some((deadline, member.epoch));
            operation.set_timer(deadline);
        } else {
            session.revoke_deadline = None;
        }
    }
}

/// Restarts member timers after the group is loaded.
pub(crate) fn on_loaded(
    group: &StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
) {
    for id in group.members().keys() {
        runtime.extend_session(operation, id);
        runtime.update_revoke_deadline(operation, group, id);
    }
    if !group.is_empty() {
        operation
            .rebalance_history
            .record_assignment(&operation.id, group.active_task_owners());
    }
}

/// Processes expired deadlines and schedules the next timer.
pub(crate) fn on_timer(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, runtime, mut operation)) = shard.streams_context(id, now, effects) else {
        return;
    };

    remove_expired_members(group, runtime, &mut operation);

    if runtime
        .initial_delay_end
        .is_some_and(|deadline| deadline <= now.monotonic)
    {
        runtime.initial_delay_end = None;
        // After a metadata change, the group's tasks are unknown until the topology is resolved against the new topics.
        // In that case, skip the assignment here. The next heartbeat resolves the topology and assigns the tasks.
        if !group.is_empty() && runtime.configured_topology.is_some() {
            target::update_target_assignment(group, runtime, &mut operation);
        }
    }

    runtime.clear_past_revoke_deadlines(now.monotonic);
    if let Some(deadline) = runtime.next_deadline() {
        operation.set_timer(deadline);
    }
}

/// Removes the members whose session has expired, and then those that missed their revocation deadline.
fn remove_expired_members(
    group: &mut StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &mut OperationContext<'_>,
) {
    let expired = runtime.expired_members(group, operation.now.monotonic);

    leave::remove_members(group, runtime, operation, &expired.session, || {
        format!(
            "removed members whose sessions timed out: {}",
            format_ids(&expired.session)
        )
    });
    leave::remove_members(group, runtime, operation, &expired.rebalance, || {
        format!(
            "removed members that did not revoke their tasks within the rebalance timeout: {}",
            format_ids(&expired.rebalance)
        )
    });
}

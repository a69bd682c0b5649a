//! A streams group's in-memory state: sessions, the topology's topic requirements and members' reported task offsets. A
//! new coordinator rebuilds it from heartbeats.

use super::tasks::Task;
use super::topology::{self, ConfiguredTopology};
use super::{MemberState, OperationContext, StreamsGroup, leave, target};
use crate::group_id::GroupId;
use crate::groups::GroupShardState;
use crate::membership::{ExpiredMembers, format_ids};
use coordinator_core::{CurrentTime, Effects};
use metadata::MetadataImage;
use protocol::messages::streams_group_topology_description_update_request::TopologyDescription;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, MonotonicTime};

/// The in-memory state of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberSession {
    /// Deadline for the next heartbeat.
    heartbeat_deadline: Option<MonotonicTime>,
    /// Deadline for revoking tasks, and the member epoch to which it applies.
    revoke_deadline: Option<(MonotonicTime, i32)>,
    /// The changelog offsets of the member's local state, by task.
    pub(super) offsets: BTreeMap<Task, i64>,
    /// The changelog end offsets, by task.
    pub(super) end_offsets: BTreeMap<Task, i64>,
}

/// A streams group's state that is not persisted in records.
#[derive(Debug, Default)]
pub struct StreamsRuntimeState {
    pub(super) members: BTreeMap<String, MemberSession>,
    /// The cached result of resolving the topology against the existing topics. Reset to `None` when the topics or the
    /// topology change.
    pub(super) configured_topology: Option<Arc<ConfiguredTopology>>,
    /// The end of the initial rebalance delay, during which the first assignment waits for more members.
    pub(super) initial_delay_end: Option<MonotonicTime>,
    /// The member that requested a shutdown of the entire application.
    pub(super) shutdown_requested_by: Option<String>,
    /// Incremented when the interactive query endpoint information changes.
    pub(super) endpoint_epoch: i32,
    /// The topology epoch, and the description of that topology that the application sent (KIP-1331).
    pub(super) description: Option<(i32, Arc<TopologyDescription<'static>>)>,
    /// The deadline for the member that was asked to send the topology description. After the deadline, another member
    /// may be asked.
    pub(super) description_deadline: Option<MonotonicTime>,
}

impl StreamsRuntimeState {
    /// Renews a member's session.
    pub(super) fn extend_session(&mut self, operation: &mut OperationContext<'_>, id: &str) {
        let deadline = operation.deadline_in_ms(operation.config.session_timeout_ms);
        let session = match self.members.get_mut(id) {
            Some(session) => session,
            None => self.members.entry(id.to_owned()).or_default(),
        };
        let old_deadline = session.heartbeat_deadline.replace(deadline);

        // Extending a session deadline needs no new timer. When the timer for the old deadline fires, the group
        // rechecks its deadlines and schedules the next timer.
        if old_deadline.is_none_or(|old_deadline| old_deadline > deadline) {
            operation.set_timer(deadline);
        }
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

    /// Invalidates the resolved topology, because its topics or the assignment settings may have changed.
    pub(crate) fn invalidate_topology(&mut self) {
        self.configured_topology = None;
    }

    /// Returns the cached resolved topology, or computes it.
    ///
    /// # Errors
    ///
    /// See [`topology::configure_topology`].
    pub(super) fn configured_topology(
        &self,
        topology: &StreamsGroupTopologyValue<'_>,
        image: &MetadataImage,
    ) -> Result<Arc<ConfiguredTopology>, ApiError> {
        match &self.configured_topology {
            Some(cached) => Ok(Arc::clone(cached)),
            None => topology::configure_topology(topology, image).map(Arc::new),
        }
    }

    /// Returns the members whose session has expired, and those that missed their revocation deadline.
    fn expired_members(&self, group: &StreamsGroup, now: MonotonicTime) -> ExpiredMembers {
        let mut expired = ExpiredMembers::default();
        for (id, session) in &self.members {
            let Some(member) = group.members().get(id) else {
                continue;
            };

            if session
                .heartbeat_deadline
                .is_some_and(|deadline| deadline <= now)
            {
                expired.session.insert(id.clone());
            } else if let Some((deadline, epoch)) = session.revoke_deadline
                && deadline <= now
                && epoch == member.epoch
            {
                expired.rebalance.insert(id.clone());
            }
        }

        expired
    }

    /// Clears the revocation deadlines that have passed, so that they do not set the timer again.
    fn clear_past_revoke_deadlines(&mut self, now: MonotonicTime) {
        for session in self.members.values_mut() {
            session
                .revoke_deadline
                .take_if(|(deadline, _)| *deadline <= now);
        }
    }

    fn next_deadline(&self) -> Option<MonotonicTime> {
        let sessions = self.members.values();
        let heartbeats = sessions
            .clone()
            .filter_map(|session| session.heartbeat_deadline);
        let revocations = sessions
            .filter_map(|session| session.revoke_deadline)
            .map(|(deadline, _)| deadline);

        heartbeats
            .chain(revocations)
            .chain(self.initial_delay_end)
            .min()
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

    let expired = runtime.expired_members(group, now.monotonic);
    leave::remove_members(group, runtime, &mut operation, &expired.session, || {
        format!(
            "removed members whose sessions timed out: {}",
            format_ids(&expired.session)
        )
    });
    leave::remove_members(group, runtime, &mut operation, &expired.rebalance, || {
        format!(
            "removed members that did not revoke their tasks within the rebalance timeout: {}",
            format_ids(&expired.rebalance)
        )
    });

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

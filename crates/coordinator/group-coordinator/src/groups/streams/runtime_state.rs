//! A streams group's in-memory state: sessions, the topology's topic requirements and members' reported task offsets. A
//! new coordinator rebuilds it from heartbeats.

use super::StreamsGroup;
use super::tasks::Task;
use super::topology::{self, ConfiguredTopology};
use crate::membership::ExpiredMembers;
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
    pub(super) heartbeat_deadline: Option<MonotonicTime>,
    /// Deadline for revoking tasks, and the member epoch to which it applies.
    pub(super) revoke_deadline: Option<(MonotonicTime, i32)>,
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
    pub(super) fn expired_members(
        &self,
        group: &StreamsGroup,
        now: MonotonicTime,
    ) -> ExpiredMembers {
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
                // The deadline applies only at its own epoch, because a member keeps its epoch until it has revoked.
                expired.rebalance.insert(id.clone());
            }
        }

        expired
    }

    /// Clears the revocation deadlines that have passed, so that they do not set the timer again.
    pub(super) fn clear_past_revoke_deadlines(&mut self, now: MonotonicTime) {
        for session in self.members.values_mut() {
            session
                .revoke_deadline
                .take_if(|(deadline, _)| *deadline <= now);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<MonotonicTime> {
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

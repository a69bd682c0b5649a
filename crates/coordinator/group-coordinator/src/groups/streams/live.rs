//! A streams group's in-memory state: sessions, the topology's topic requirements and members' reported task offsets. A
//! new coordinator rebuilds it from heartbeats.

use super::tasks::Task;
use super::topology::{self, ConfiguredTopology};
use super::{MemberState, Step, StreamsGroup, leave, target};
use crate::group_id::GroupId;
use crate::groups::Groups;
use coordinator_core::{Effects, Now};
use metadata::MetadataImage;
use protocol::messages::streams_group_topology_description_update_request::TopologyDescription;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{Monotonic, Refusal};

/// The in-memory state of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    /// Deadline for the next heartbeat.
    alive: Option<Monotonic>,
    /// Deadline for revoking tasks, and the member epoch to which it applies.
    revoke: Option<(Monotonic, i32)>,
    /// The changelog offsets of the member's local state, by task.
    pub(super) offsets: BTreeMap<Task, i64>,
    /// The changelog end offsets, by task.
    pub(super) end_offsets: BTreeMap<Task, i64>,
}

/// A streams group's state that is not persisted in records.
#[derive(Debug, Default)]
pub struct Live {
    pub(super) members: BTreeMap<String, Session>,
    /// The resolved topology. `None` if the topics or the topology have changed since it was computed.
    pub(super) configured: Option<Arc<ConfiguredTopology>>,
    /// The end of the initial rebalance delay, during which the first assignment waits for more members.
    pub(super) delayed_until: Option<Monotonic>,
    /// The member that requested a shutdown of the entire application.
    pub(super) shutdown_by: Option<String>,
    /// Incremented when the interactive query endpoint information changes.
    pub(super) endpoint_epoch: i32,
    /// The application's own description of its topology (KIP-1331), with the topology's epoch.
    pub(super) description: Option<(i32, Arc<TopologyDescription<'static>>)>,
    /// When the pending request for the description expires and another member may be asked.
    pub(super) description_awaited_until: Option<Monotonic>,
}

impl Live {
    /// Renews a member's session.
    pub(super) fn keep_alive(&mut self, step: &mut Step<'_>, id: &str) {
        let at = step.after_ms(step.config.session_timeout_ms);
        let session = match self.members.get_mut(id) {
            Some(session) => session,
            None => self.members.entry(id.to_owned()).or_default(),
        };
        // An extended deadline needs no new timer: the group rechecks when the earlier one fires.
        let is_set = session.alive.replace(at).is_some_and(|known| known <= at);
        if !is_set {
            step.wake(at);
        }
    }

    /// Starts the member's rebalance timeout if it has tasks to revoke, and clears it otherwise. The deadline applies
    /// only while the member stays at its epoch.
    pub(super) fn must_revoke(&mut self, step: &mut Step<'_>, group: &StreamsGroup, id: &str) {
        let member = &group.members[id];
        let must = member.state == MemberState::UnrevokedTasks;
        let revoke = must.then(|| (step.after_ms(member.said.rebalance_timeout_ms), member.epoch));
        self.members.entry(id.to_owned()).or_default().revoke = revoke;
        if let Some((at, _)) = revoke {
            step.wake(at);
        }
    }

    /// Invalidates the resolved topology, because its topics or the assignment settings may have changed.
    pub(crate) fn look_again(&mut self) {
        self.configured = None;
    }

    /// Returns the cached resolved topology, or computes it.
    ///
    /// # Errors
    ///
    /// See [`topology::configure`].
    pub(super) fn configured(
        &self,
        topology: &StreamsGroupTopologyValue<'_>,
        image: &MetadataImage,
    ) -> Result<Arc<ConfiguredTopology>, Refusal> {
        match &self.configured {
            Some(known) => Ok(Arc::clone(known)),
            None => topology::configure(topology, image).map(Arc::new),
        }
    }

    /// Returns the members whose session has expired, and those that missed their revocation deadline.
    fn expired(&self, group: &StreamsGroup, now: Monotonic) -> (BTreeSet<String>, BTreeSet<String>) {
        let (mut silent, mut late) = (BTreeSet::new(), BTreeSet::new());
        for (id, session) in &self.members {
            let Some(member) = group.members().get(id) else { continue };
            if session.alive.is_some_and(|at| at <= now) {
                silent.insert(id.clone());
            } else if session.revoke.is_some_and(|(at, epoch)| at <= now && member.epoch == epoch) {
                late.insert(id.clone());
            }
        }
        (silent, late)
    }

    fn next_deadline(&self) -> Option<Monotonic> {
        let deadlines = |session: &Session| [session.alive, session.revoke.map(|(at, _)| at)];
        self.members.values().flat_map(deadlines).flatten().chain(self.delayed_until).min()
    }
}

/// Restarts member timers after the group is loaded.
pub(crate) fn on_loaded(group: &StreamsGroup, live: &mut Live, step: &mut Step<'_>) {
    for id in group.members().keys() {
        live.keep_alive(step, id);
        live.must_revoke(step, group, id);
    }
    if !group.is_empty() {
        step.journal.assigned(&step.id, group.owners());
    }
}

/// Processes expired deadlines and schedules the next timer.
pub(crate) fn on_timer(groups: &mut Groups, id: &GroupId, now: Now, effects: &mut Effects<Groups>) {
    let Some((group, live, mut step)) = groups.streams_step(id, now, effects) else { return };
    let (silent, late) = live.expired(group, now.mono);
    let names = |ids: &BTreeSet<String>| ids.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    leave::remove(group, live, &mut step, &silent, || {
        format!("removed members whose sessions timed out: {}", names(&silent))
    });
    leave::remove(group, live, &mut step, &late, || {
        format!("removed members that did not revoke their tasks within the rebalance timeout: {}", names(&late))
    });
    if live.delayed_until.is_some_and(|at| at <= now.mono) {
        live.delayed_until = None;
        // After a metadata change the tasks are unknown until the next heartbeat, which then assigns them.
        if !group.is_empty() && live.configured.is_some() {
            target::update(group, live, &mut step);
        }
    }
    for session in live.members.values_mut() {
        session.revoke = session.revoke.filter(|(at, _)| *at > now.mono);
    }
    if let Some(at) = live.next_deadline() {
        step.wake(at);
    }
}

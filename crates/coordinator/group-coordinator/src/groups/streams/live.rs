//! The things that a streams group remembers beside its log: sessions, what its topology needs of topics, and what
//! members say of their state. A coordinator that takes over hears all of it again.

use super::tasks::Task;
use super::topology::{self, Configured};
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

/// The things that are known of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    /// Until when a sign of life is awaited.
    alive: Option<Monotonic>,
    /// Until when it has to give tasks up, in this epoch.
    revoke: Option<(Monotonic, i32)>,
    /// How far its copies of changelogs are, by task.
    pub(super) offsets: BTreeMap<Task, i64>,
    /// Where those changelogs end.
    pub(super) end_offsets: BTreeMap<Task, i64>,
}

/// All that a group remembers beside its records.
#[derive(Debug, Default)]
pub struct Live {
    pub(super) members: BTreeMap<String, Session>,
    /// None when topics, or the topology, have changed since it was worked out.
    pub(super) configured: Option<Arc<Configured>>,
    /// The first assignment waits so long for more members.
    pub(super) delayed_until: Option<Monotonic>,
    /// The member that asked all of the application to stop.
    pub(super) shutdown_by: Option<String>,
    /// Counts changes of where members can be asked for their state.
    pub(super) endpoint_epoch: i32,
    /// The application's own description of its topology (KIP-1331), with the topology's epoch.
    pub(super) description: Option<(i32, Arc<TopologyDescription<'static>>)>,
    /// A member was asked for the description; another one is, later than this.
    pub(super) description_awaited_until: Option<Monotonic>,
}

impl Live {
    /// Moves the end of a member's session on.
    pub(super) fn keep_alive(&mut self, step: &mut Step<'_>, id: &str) {
        let at = step.after_ms(step.config.session_timeout_ms);
        let session = match self.members.get_mut(id) {
            Some(session) => session,
            None => self.members.entry(id.to_owned()).or_default(),
        };
        // Moved on, the wake-up that is set for the earlier end does: the group looks again then.
        let is_set = session.alive.replace(at).is_some_and(|known| known <= at);
        if !is_set {
            step.wake(at);
        }
    }

    /// The member has its rebalance timeout to give tasks up, if it stays in its epoch; or nothing to give up.
    pub(super) fn must_revoke(&mut self, step: &mut Step<'_>, group: &StreamsGroup, id: &str) {
        let member = &group.members[id];
        let must = member.state == MemberState::UnrevokedTasks;
        let revoke = must.then(|| (step.after_ms(member.said.rebalance_timeout_ms), member.epoch));
        self.members.entry(id.to_owned()).or_default().revoke = revoke;
        if let Some((at, _)) = revoke {
            step.wake(at);
        }
    }

    /// Topics that the topology needs may have changed, or the settings of an assignment.
    pub(crate) fn look_again(&mut self) {
        self.configured = None;
    }

    /// The needs of the topology, as they are known or worked out anew.
    ///
    /// # Errors
    /// See [`topology::configure`].
    pub(super) fn configured(
        &self,
        topology: &StreamsGroupTopologyValue<'_>,
        image: &MetadataImage,
    ) -> Result<Arc<Configured>, Refusal> {
        match &self.configured {
            Some(known) => Ok(Arc::clone(known)),
            None => topology::configure(topology, image).map(Arc::new),
        }
    }

    /// The members whose time is over, by why: silent, or late with giving tasks up.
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

/// The group came out of the log: sessions begin anew.
pub(crate) fn on_loaded(group: &StreamsGroup, live: &mut Live, step: &mut Step<'_>) {
    for id in group.members().keys() {
        live.keep_alive(step, id);
        live.must_revoke(step, group, id);
    }
    if !group.is_empty() {
        step.journal.assigned(&step.id, group.owners());
    }
}

/// Does what is due and asks to be woken for what is next.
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

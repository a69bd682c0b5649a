//! A streams group (KIP-1071): the members are threads of a Kafka Streams application, and the coordinator knows the
//! application's topology. It works out the internal topics, and gives tasks instead of partitions.
//!
//! Three epochs, as in a consumer group: the group's counts changes of members, topics and settings; the target's says
//! for which group epoch it was computed; a member's says which target it has reached.
//!
//! [`StreamsGroup`] is exactly what its records say. Sessions, what the topology needs of topics, and what members say
//! of their state are beside it, in [`Live`], and begin anew when a shard loads.
//!
//! Of a heartbeat everything that can be refused is refused first ([`admit`]); after that each record is folded in as
//! it is made, so that what follows sees what came before.

mod admit;
mod answer;
mod assignor;
mod configs;
mod describe;
mod heartbeat;
mod leave;
mod live;
mod member;
mod offsets;
mod reconcile;
mod records;
mod step;
mod target;
mod tasks;
#[cfg(test)]
pub(crate) mod tests_support;
mod topology;

pub use answer::Heartbeat;
pub(crate) use configs::Configs;
pub use describe::Wanted;
pub(crate) use heartbeat::heartbeat;
pub use live::Live;
pub(crate) use live::{on_loaded, on_timer};
pub use member::{Member, MemberState};
pub(crate) use step::Step;
pub use tasks::{Role, Task, Tasks};

use crate::record::Record;
use protocol::messages::streams_group_metadata_value::StreamsGroupMetadataValue;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use std::collections::BTreeMap;

/// The epoch of a member that leaves.
const LEAVE: i32 = -1;
/// The epoch of a static member that leaves for a while.
const LEAVE_STATIC: i32 = -2;

/// The type of streams groups, and of their protocol.
pub(crate) const TYPE: &str = "streams";

/// A group of the streams protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsGroup {
    /// Its epoch, and what held when that began.
    head: StreamsGroupMetadataValue<'static>,
    target_epoch: i32,
    /// When the target was computed, ms; 0 when that does not matter.
    target_timestamp: i64,
    topology: Option<StreamsGroupTopologyValue<'static>>,
    members: BTreeMap<String, Member>,
    targets: BTreeMap<String, Tasks>,
}

impl Default for StreamsGroup {
    /// A group that no record tells of yet. As in Kafka it begins with epoch 1 and an empty target for it.
    fn default() -> Self {
        Self {
            head: StreamsGroupMetadataValue { epoch: 1, ..StreamsGroupMetadataValue::default() },
            target_epoch: 1,
            target_timestamp: 0,
            topology: None,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
        }
    }
}

/// Where a group stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No members.
    Empty,
    /// Topics are missing, or have the wrong number of partitions.
    NotReady,
    /// The target is older than the group.
    Assigning,
    /// Members are on their way to the target.
    Reconciling,
    /// All members have what they shall have.
    Stable,
}

impl State {
    /// All states.
    pub const ALL: [State; 5] = [State::Empty, State::NotReady, State::Assigning, State::Reconciling, State::Stable];

    /// Kafka's name of it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::NotReady => "NotReady",
            State::Assigning => "Assigning",
            State::Reconciling => "Reconciling",
            State::Stable => "Stable",
        }
    }
}

impl StreamsGroup {
    /// Its epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.head.epoch
    }

    /// The epoch of its target assignment.
    #[must_use]
    pub fn target_epoch(&self) -> i32 {
        self.target_epoch
    }

    /// Its members by id.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// The tasks that a member shall have.
    #[must_use]
    pub fn target(&self, member: &str) -> Option<&Tasks> {
        self.targets.get(member)
    }

    /// Where it stands.
    #[must_use]
    pub fn state(&self) -> State {
        if self.members.is_empty() {
            State::Empty
        } else if self.topology.as_ref().is_none_or(|known| known.epoch != self.head.validated_topology_epoch) {
            State::NotReady
        } else if self.epoch() > self.target_epoch {
            State::Assigning
        } else if self.members.values().any(|member| !member.has_reached(self.target_epoch)) {
            State::Reconciling
        } else {
            State::Stable
        }
    }

    /// Whether it has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether members read `topic`.
    #[must_use]
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.is_empty() && self.readers_of(topic).next().is_some()
    }

    /// The topics that the topology reads.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &str> {
        self.topology.iter().flat_map(|topology| &topology.subtopologies).flat_map(topology::inputs)
    }

    /// The subtopologies that read `topic`.
    fn readers_of(&self, topic: &str) -> impl Iterator<Item = &str> {
        let subtopologies = self.topology.iter().flat_map(|topology| &topology.subtopologies);
        let readers = subtopologies.filter(move |of| topology::inputs(of).any(|input| input == topic));
        readers.map(|of| &*of.subtopology_id)
    }

    /// Whether a change of `topic` may change what the topology makes of topics.
    pub(crate) fn depends_on(&self, topic: &str) -> bool {
        self.topology.as_ref().is_some_and(|known| topology::required(known).contains(topic))
    }

    fn static_member(&self, instance: &str) -> Option<(&str, &Member)> {
        let mut members = self.members.iter().map(|(id, member)| (id.as_str(), member));
        members.find(|(_, member)| member.said.instance_id.as_deref() == Some(instance))
    }

    /// The records that remove the group, in Kafka's order.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        let members = self.members.keys();
        let mut all: Vec<Record> = members.clone().map(|member| records::no_current(id, member)).collect();
        all.extend(members.clone().map(|member| records::no_target(id, member)));
        all.push(records::no_target_epoch(id));
        all.extend(members.map(|member| records::no_member(id, member)));
        all.push(records::no_epoch(id));
        all.push(records::no_topology(id));
        all
    }
}

#[cfg(test)]
mod tests;

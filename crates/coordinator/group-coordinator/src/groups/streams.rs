//! Streams groups (KIP-1071). The members are threads of a Kafka Streams application, and the coordinator knows the
//! application's topology. It derives the internal topics and assigns tasks instead of partitions.
//!
//! As in a consumer group, there are three epochs. The group epoch is incremented when members, topics or settings
//! change. The target epoch is the group epoch for which the target assignment was computed. A member's epoch is the
//! target epoch that it has reached.
//!
//! The group's state is derived from its records. It becomes:
//!
//! - `NotReady` when required topics are missing or have the wrong partition count.
//! - `Assigning` when the topology is valid and the group epoch is ahead of the target epoch.
//! - `Reconciling` when the target assignment is computed and some member has not reached it.
//! - `Stable` when all members have reached the target.
//! - `Empty` when the last member is removed.
//!
//! [`StreamsGroup`] holds exactly the state in its records. Session timers, the topology's topic requirements and
//! members' reported task offsets are kept separately in [`StreamsRuntimeState`] and are rebuilt when a shard loads.
//!
//! A heartbeat is fully validated before anything changes (`validate`). After that, each record is applied as it is
//! created, so later steps see earlier changes.

mod assignor;
mod configs;
mod describe;
mod heartbeat;
mod leave;
mod member;
mod offsets;
mod operation_context;
mod reconcile;
mod records;
mod response;
mod runtime_state;
mod target;
mod tasks;
#[cfg(test)]
pub(crate) mod test_support;
mod topology;
mod validate;

pub(crate) use configs::StreamsGroupConfigs;
pub use describe::DescribeOptions;
pub(crate) use heartbeat::heartbeat;
pub use member::{Member, MemberState};
pub(crate) use operation_context::OperationContext;
pub use response::StreamsHeartbeatResult;
pub use runtime_state::StreamsRuntimeState;
pub(crate) use runtime_state::{on_loaded, on_timer};
pub use tasks::{Task, TaskRole, Tasks};

use crate::record::Record;
use protocol::messages::streams_group_metadata_value::StreamsGroupMetadataValue;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use std::collections::{BTreeMap, BTreeSet};

/// The member epoch that signals leaving the group.
const LEAVE_EPOCH: i32 = -1;
/// The member epoch that signals a static member leaving temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// The group type and protocol type of streams groups.
pub(crate) const GROUP_TYPE: &str = "streams";

/// A group of the streams protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsGroup {
    /// The group metadata record. It holds the group epoch, and the values that the topic metadata hash and the configs
    /// had when that epoch began.
    metadata: StreamsGroupMetadataValue<'static>,
    target_epoch: i32,
    /// When the target assignment was computed, in ms since the Unix epoch. 0 means that the next assignment need not
    /// wait for the assignment interval.
    target_timestamp: i64,
    topology: Option<StreamsGroupTopologyValue<'static>>,
    members: BTreeMap<String, Member>,
    target_assignments: BTreeMap<String, Tasks>,
}

impl Default for StreamsGroup {
    /// Creates a group without records. As in Kafka, it starts at epoch 1 with an empty target for that epoch.
    fn default() -> Self {
        Self {
            metadata: StreamsGroupMetadataValue {
                epoch: 1,
                ..StreamsGroupMetadataValue::default()
            },
            target_epoch: 1,
            target_timestamp: 0,
            topology: None,
            members: BTreeMap::new(),
            target_assignments: BTreeMap::new(),
        }
    }
}

/// The state of a streams group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No members.
    Empty,
    /// Topics are missing, or have the wrong number of partitions.
    NotReady,
    /// The target epoch is behind the group epoch.
    Assigning,
    /// Some members have not reached the target assignment.
    Reconciling,
    /// All members have reached the target assignment.
    Stable,
}

impl State {
    /// All states.
    pub const ALL: [State; 5] = [
        State::Empty,
        State::NotReady,
        State::Assigning,
        State::Reconciling,
        State::Stable,
    ];

    /// Returns Kafka's name for the state.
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
    /// Returns the group epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.metadata.epoch
    }

    /// Returns the epoch of the target assignment.
    #[must_use]
    pub fn target_epoch(&self) -> i32 {
        self.target_epoch
    }

    /// Returns the members by ID.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// Returns a member's target assignment.
    #[must_use]
    pub fn target_assignment(&self, member: &str) -> Option<&Tasks> {
        self.target_assignments.get(member)
    }

    /// Returns the group's state.
    #[must_use]
    pub fn state(&self) -> State {
        let validated_epoch = self.metadata.validated_topology_epoch;
        let is_topology_valid = self
            .topology
            .as_ref()
            .is_some_and(|topology| topology.epoch == validated_epoch);

        if self.members.is_empty() {
            State::Empty
        } else if !is_topology_valid {
            State::NotReady
        } else if self.epoch() > self.target_epoch {
            State::Assigning
        } else if self
            .members
            .values()
            .all(|member| member.has_reconciled_to(self.target_epoch))
        {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    /// Returns whether the group has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether the group has members and its topology consumes `topic`.
    #[must_use]
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.is_empty() && self.subtopologies_reading(topic).next().is_some()
    }

    /// Returns the epoch of the group's topology, or 0 if it has none.
    fn topology_epoch(&self) -> i32 {
        self.topology.as_ref().map_or(0, |topology| topology.epoch)
    }

    /// Returns the topology's input topics.
    pub(crate) fn input_topics(&self) -> impl Iterator<Item = &str> {
        self.topology
            .iter()
            .flat_map(|topology| &topology.subtopologies)
            .flat_map(topology::subtopology_inputs)
    }

    /// Returns the subtopologies that consume `topic`.
    fn subtopologies_reading(&self, topic: &str) -> impl Iterator<Item = &str> {
        let subtopologies = self
            .topology
            .iter()
            .flat_map(|topology| &topology.subtopologies);
        let readers = subtopologies.filter(move |subtopology| {
            topology::subtopology_inputs(subtopology).any(|input| input == topic)
        });
        readers.map(|subtopology| &*subtopology.subtopology_id)
    }

    /// Returns whether the topology requires one of `topics`, so that a change to them can affect the group's tasks.
    pub(crate) fn topology_depends_on_any(&self, topics: &BTreeSet<String>) -> bool {
        self.topology
            .iter()
            .flat_map(topology::required_topics)
            .any(|topic| topics.contains(topic))
    }

    fn static_member(&self, instance: &str) -> Option<(&str, &Member)> {
        let mut members = self
            .members
            .iter()
            .map(|(id, member)| (id.as_str(), member));
        members.find(|(_, member)| member.metadata.instance_id.as_deref() == Some(instance))
    }

    /// Returns the tombstones that delete the group, in Kafka's order.
    pub(crate) fn tombstones(&self, id: &str) -> Vec<Record> {
        let mut tombstones = Vec::new();
        for member in self.members.keys() {
            tombstones.push(records::current_assignment_tombstone(id, member));
        }

        for member in self.members.keys() {
            tombstones.push(records::target_assignment_tombstone(id, member));
        }
        tombstones.push(records::target_epoch_tombstone(id));

        for member in self.members.keys() {
            tombstones.push(records::member_tombstone(id, member));
        }

        tombstones.push(records::group_epoch_tombstone(id));
        tombstones.push(records::topology_tombstone(id));
        tombstones
    }
}

#[cfg(test)]
mod tests;

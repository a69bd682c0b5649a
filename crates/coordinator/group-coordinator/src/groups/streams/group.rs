//! The persisted state of a streams group.

use super::{Member, Tasks, topology};
use protocol::messages::streams_group_metadata_value::StreamsGroupMetadataValue;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use std::collections::{BTreeMap, BTreeSet};

/// The member epoch that signals leaving the group.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The member epoch that signals a static member leaving temporarily.
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;

/// The group type and protocol type of streams groups.
pub(crate) const GROUP_TYPE: &str = "streams";

/// A group of the streams protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsGroup {
    /// The group metadata record. It holds the group epoch, and the values that the topic metadata hash and the configs
    /// had when that epoch began.
    pub(super) metadata: StreamsGroupMetadataValue<'static>,
    pub(super) target_epoch: i32,
    /// When the target assignment was computed, in ms since the Unix epoch. 0 means that the next assignment need not
    /// wait for the assignment interval.
    pub(super) target_timestamp: i64,
    pub(super) topology: Option<StreamsGroupTopologyValue<'static>>,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) target_assignments: BTreeMap<String, Tasks>,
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
    pub(super) fn topology_epoch(&self) -> i32 {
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
    pub(super) fn subtopologies_reading(&self, topic: &str) -> impl Iterator<Item = &str> {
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

    pub(super) fn static_member(&self, instance: &str) -> Option<(&str, &Member)> {
        let mut members = self
            .members
            .iter()
            .map(|(id, member)| (id.as_str(), member));
        members.find(|(_, member)| member.metadata.instance_id.as_deref() == Some(instance))
    }
}

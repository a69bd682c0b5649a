//! The persisted state of a share group.

use super::{Member, StatePartitionMetadata};
use crate::assignor::TopicPartitions;
use crate::groups::assignment_state::AssignmentState;
use crate::groups::counts::Counts;
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// The member epoch that signals leaving the group.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The group type and protocol type of share groups.
pub(crate) const GROUP_TYPE: &str = "share";

/// A group of the share protocol.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShareGroup {
    pub(super) assignment: AssignmentState,
    pub(super) members: BTreeMap<String, Member>,
    /// Tracks the partitions for which the share coordinator holds state for this group. It is `None` until the first
    /// record with this information is written.
    pub(super) states: Option<StatePartitionMetadata>,
    /// The number of members subscribed to each topic.
    subscribers: Counts<String>,
    /// The number of target assignments that contain each partition.
    assignees: Counts<(Uuid, i32)>,
}

/// The state of a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No members.
    Empty,
    /// The group has members.
    Stable,
}

impl State {
    /// All states.
    pub const ALL: [State; 2] = [State::Empty, State::Stable];

    /// Returns Kafka's name for the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Stable => "Stable",
        }
    }
}

impl ShareGroup {
    /// Returns the group epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.assignment.group_epoch
    }

    /// Returns the members by ID.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// Returns the group's state.
    #[must_use]
    pub fn state(&self) -> State {
        if self.is_empty() {
            State::Empty
        } else {
            State::Stable
        }
    }

    /// Returns whether the group has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether any member subscribes to `topic`.
    #[must_use]
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscribers.get(topic) > 0
    }

    /// Returns whether any member subscribes to one of `topics`.
    pub(crate) fn is_subscribed_to_any(&self, topics: &BTreeSet<String>) -> bool {
        self.subscribers.keys().any(|topic| topics.contains(topic))
    }

    /// Returns the topics that a member subscribes to, plus those for which the share coordinator holds state for this
    /// group.
    pub(crate) fn subscribed_or_state_topics(&self) -> BTreeSet<&str> {
        let mut topics = self.subscribed_topics();
        if let Some(states) = &self.states {
            topics.extend(states.initialized.values().map(|(name, _)| name.as_str()));
        }

        topics
    }

    pub(super) fn subscribed_topics(&self) -> BTreeSet<&str> {
        self.subscribers.keys().map(String::as_str).collect()
    }

    /// Returns the partitions of `topic` that are in a member's target assignment, in order.
    pub(super) fn assigned_partitions(&self, topic: Uuid) -> impl Iterator<Item = i32> {
        let assigned = self.assignees.keys_from((topic, i32::MIN));
        assigned.map_while(move |(id, partition)| (*id == topic).then_some(*partition))
    }
}

/// Mutators used when applying records.
impl ShareGroup {
    /// Changes a member's subscription or other metadata, creating the member if necessary.
    pub(super) fn update_member(&mut self, id: &str, change: impl FnOnce(&mut Member)) {
        let mut member = self.take_member(id).unwrap_or_default();
        change(&mut member);

        for topic in &member.topics {
            self.subscribers.add(topic);
        }
        self.members.insert(id.to_owned(), member);
    }

    pub(super) fn take_member(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        for topic in &member.topics {
            self.subscribers.remove(topic);
        }
        Some(member)
    }

    pub(super) fn set_target(&mut self, member: &str, target: Option<TopicPartitions>) {
        for partition in partitions_of(self.assignment.targets.get(member)) {
            self.assignees.remove(&partition);
        }
        for partition in partitions_of(target.as_ref()) {
            self.assignees.add(&partition);
        }

        self.assignment.set_target(member, target);
    }
}

fn partitions_of(target: Option<&TopicPartitions>) -> impl Iterator<Item = (Uuid, i32)> {
    let topics = target.into_iter().flatten();
    topics.flat_map(|(topic, partitions)| partitions.iter().map(|partition| (*topic, *partition)))
}

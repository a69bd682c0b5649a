//! The persisted state of a share group.

use super::{Member, StatePartitionMetadata};
use crate::groups::assignment_state::AssignmentState;
use std::collections::{BTreeMap, BTreeSet};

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
        self.members
            .values()
            .any(|member| member.topics.contains(topic))
    }

    /// Returns whether any member subscribes to one of `topics`.
    pub(crate) fn is_subscribed_to_any(&self, topics: &BTreeSet<String>) -> bool {
        self.members
            .values()
            .any(|member| !member.topics.is_disjoint(topics))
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
        self.members
            .values()
            .flat_map(|member| &member.topics)
            .map(String::as_str)
            .collect()
    }
}

//! The persisted state of a share group.

use super::{Member, StatePartitionMetadata};
use crate::assignor::TopicPartitions;
use std::collections::{BTreeMap, BTreeSet};

/// The member epoch that signals leaving the group.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The group type and protocol type of share groups.
pub(crate) const GROUP_TYPE: &str = "share";

/// A group of the share protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareGroup {
    pub(super) epoch: i32,
    /// Hash of the subscribed topics' metadata at the time when the current group epoch began.
    pub(super) metadata_hash: i64,
    pub(super) target_epoch: i32,
    /// When the target assignment was computed, in ms since the Unix epoch. If this is 0, the next assignment can be
    /// computed without waiting for `group.share.assignment.interval.ms`.
    pub(super) target_timestamp: i64,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) target_assignments: BTreeMap<String, TopicPartitions>,
    /// Tracks the partitions for which the share coordinator holds state for this group. It is `None` until the first
    /// record with this information is written.
    pub(super) states: Option<StatePartitionMetadata>,
}

impl Default for ShareGroup {
    /// Creates a group to which no records have been applied. As in Kafka, the group starts at epoch 1 with an empty
    /// target assignment for that epoch.
    fn default() -> Self {
        Self {
            epoch: 1,
            metadata_hash: 0,
            target_epoch: 1,
            target_timestamp: 0,
            members: BTreeMap::new(),
            target_assignments: BTreeMap::new(),
            states: None,
        }
    }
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
        self.epoch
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

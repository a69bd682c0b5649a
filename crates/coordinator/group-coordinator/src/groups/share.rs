//! Share groups (KIP-932). Members consume the same partitions cooperatively. The coordinator assigns the partitions
//! that each member fetches from, and the partition leaders hand out the records.
//!
//! A partition does not need to be revoked before another member gets it, so a member reaches its target in one
//! heartbeat. A partition is not assigned until the share coordinator has initialized its state, so a new group
//! initially consumes nothing.
//!
//! The group moves from `Empty` to `Stable` when the first member joins, and back when the last member leaves or times
//! out.
//!
//! [`ShareGroup`] holds exactly the state in its records. Session timers are kept separately in [`ShareRuntimeState`]
//! and restart when a shard loads.

mod assignor;
mod configs;
mod describe;
mod heartbeat;
mod leave;
mod member;
mod offsets;
mod operation_context;
mod records;
mod runtime_state;
mod states;
mod target;

pub(crate) use configs::ShareGroupConfigs;
pub use heartbeat::HeartbeatOutcome;
pub(crate) use heartbeat::heartbeat;
pub use member::Member;
pub use offsets::{AlterOffsetsResult, ShareStateDeletion};
pub(crate) use operation_context::OperationContext;
pub use runtime_state::ShareRuntimeState;
pub(crate) use runtime_state::{on_loaded, on_timer};
pub use states::{InitializeStateRequest, PartitionsByTopicId, StatePartitionMetadata};

use crate::assignor::TopicPartitions;
use crate::groups::Group;
use crate::record::Record;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode};

/// The member epoch that signals leaving the group.
const LEAVE_EPOCH: i32 = -1;
/// The group type and protocol type of share groups.
pub(crate) const GROUP_TYPE: &str = "share";
/// The name of the only assignor.
const ASSIGNOR_NAME: &str = "simple";

/// A group of the share protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareGroup {
    epoch: i32,
    /// Hash of the subscribed topics' metadata at the time when the current group epoch began.
    metadata_hash: i64,
    target_epoch: i32,
    /// When the target assignment was computed, in ms since the Unix epoch. If this is 0, the next assignment can be
    /// computed without waiting for `group.share.assignment.interval.ms`.
    target_timestamp: i64,
    members: BTreeMap<String, Member>,
    target_assignments: BTreeMap<String, TopicPartitions>,
    /// Tracks the partitions for which the share coordinator holds state for this group. It is `None` until the first
    /// record with this information is written.
    states: Option<StatePartitionMetadata>,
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

    fn subscribed_topics(&self) -> BTreeSet<&str> {
        self.members
            .values()
            .flat_map(|member| &member.topics)
            .map(String::as_str)
            .collect()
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

        tombstones.push(records::state_metadata_tombstone(id));
        tombstones.push(records::group_epoch_tombstone(id));
        tombstones
    }
}

/// Returns the error for a group that does not exist or is not a share group.
fn not_found_error(group: Option<&Group>, id: &str) -> ApiError {
    let reason = match group {
        Some(_) => format!("Group {id} is not a share group."),
        None => format!("Group {id} not found."),
    };
    ApiError::new(ErrorCode::GroupIdNotFound, reason)
}

/// Returns the error for an offset commit or fetch on a share group, which has no committed offsets.
pub(crate) fn not_consumer_group_error(id: &str) -> ApiError {
    ApiError::new(
        ErrorCode::GroupIdNotFound,
        format!("Group {id} is not a consumer group."),
    )
}

#[cfg(test)]
mod tests;

//! The server-side assignors of KIP-848, which compute each member's target partitions.
//!
//! They are deterministic functions of the members, their current assignments and the topics. They produce the same
//! results as Kafka 4.4's assignors, in close to linear time in members and partitions. As in Kafka, neither is
//! rack-aware: KIP-848 defines a rack ID for each member, but no Kafka assignor uses it yet.
//!
//! Current assignments are not trusted: a partition held by two members ends up with one owner, and a nonexistent
//! partition with none.

mod load_balancer;
mod range;
mod uniform;
mod uniform_heterogeneous;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use types::Uuid;

/// Partition indexes by topic ID.
pub type TopicPartitions = BTreeMap<Uuid, BTreeSet<i32>>;

/// The target assignment, by member ID.
pub type GroupAssignment = BTreeMap<String, TopicPartitions>;

/// An assignor's view of a member.
#[derive(Clone, Copy, Debug)]
pub struct MemberSpec<'a> {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<&'a str>,
    /// The topics that the member subscribes to. All of them exist.
    pub topics: &'a BTreeSet<Uuid>,
    /// The member's previous target assignment.
    pub assigned: &'a TopicPartitions,
}

/// An assignor's view of a group.
#[derive(Clone, Debug)]
pub struct GroupSpec<'a> {
    /// Members by id.
    pub members: BTreeMap<&'a str, MemberSpec<'a>>,
    /// The partition count of each subscribed topic.
    pub partition_counts: BTreeMap<Uuid, i32>,
    /// Whether all members have the same subscription. As in Kafka, subscriptions are compared by the topic names and
    /// regular expressions that the members sent, not by the existing topics that these resolve to.
    pub is_homogeneous: bool,
}

/// An error computing an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssignError {
    /// A member subscribes to a topic whose partitions are not known.
    UnknownTopic(Uuid),
}

impl fmt::Display for AssignError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AssignError::UnknownTopic(id) => {
                write!(
                    f,
                    "Members are subscribed to topic {id} which doesn't exist in the topic metadata."
                )
            }
        }
    }
}

impl std::error::Error for AssignError {}

/// An assignor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AssignorKind {
    /// Distributes partitions evenly while moving as few as possible.
    Uniform,
    /// Assigns a contiguous range of each topic, so that a member gets the same partitions of all topics.
    Range,
}

impl AssignorKind {
    /// Returns the assignor with this name in `group.consumer.assignors`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "uniform" => Some(Self::Uniform),
            "range" => Some(Self::Range),
            _ => None,
        }
    }

    /// Returns the assignor's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Computes the target assignment.
    ///
    /// # Errors
    ///
    /// Returns an [`AssignError`] if a member subscribes to a topic with an unknown partition count.
    pub fn assign(self, group: &GroupSpec<'_>) -> Result<GroupAssignment, AssignError> {
        for topic in group.members.values().flat_map(|member| member.topics) {
            if !group.partition_counts.contains_key(topic) {
                return Err(AssignError::UnknownTopic(*topic));
            }
        }

        Ok(match self {
            Self::Range => range::assign(group),
            Self::Uniform if group.is_homogeneous => uniform::assign(group),
            Self::Uniform => uniform_heterogeneous::assign(group),
        })
    }
}

impl GroupSpec<'_> {
    fn partition_count(&self, topic: Uuid) -> usize {
        self.partition_counts
            .get(&topic)
            .and_then(|count| usize::try_from(*count).ok())
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;

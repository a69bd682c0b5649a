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
mod spec;
mod uniform;
mod uniform_heterogeneous;

pub use spec::{GroupAssignment, GroupSpec, MemberSpec, TopicPartitions};

use std::fmt;
use types::Uuid;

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

#[cfg(test)]
mod tests;

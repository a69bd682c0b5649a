//! The input and output of an assignor.

use std::collections::{BTreeMap, BTreeSet};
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

impl GroupSpec<'_> {
    pub(super) fn partition_count(&self, topic: Uuid) -> usize {
        self.partition_counts
            .get(&topic)
            .and_then(|count| usize::try_from(*count).ok())
            .unwrap_or(0)
    }
}

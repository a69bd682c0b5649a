//! A group's topics and committed offsets, from which its lag is computed.

use crate::groups::classic::ClassicGroup;
use crate::groups::offsets::CommittedOffset;
use crate::groups::{Group, GroupShardState};
use crate::rebalance_history::PartitionOwners;
use metadata::TopicImage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::Uuid;

/// A group's state, topics and committed offsets, as needed to compute its lag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLagView {
    /// `classic`, `consumer`, `streams` or `share`.
    pub group_type: &'static str,
    /// The group state, such as `Stable`.
    pub state: &'static str,
    /// The assignor, or a classic group's selected protocol. Empty if none has been selected.
    pub protocol: String,
    /// The protocol type, such as `consumer`. Empty for a group that only holds offsets.
    pub protocol_type: String,
    /// The number of members.
    pub members: usize,
    /// The existing topics that the group subscribes to or has offsets for, sorted by name.
    pub topics: Vec<ConsumedTopic>,
}

/// A topic that a group consumes or has consumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumedTopic {
    /// The topic ID.
    pub id: Uuid,
    /// The topic name.
    pub name: Arc<str>,
    /// All partitions of the topic, including those without a committed offset.
    pub partitions: Vec<i32>,
    /// Committed offsets by partition. Empty for a share group, whose offsets the share coordinator stores.
    pub committed: BTreeMap<i32, i64>,
}

impl GroupShardState {
    /// Returns a group's topics and offsets, or `None` if the group does not exist.
    #[must_use]
    pub fn lag_view(&self, id: &str) -> Option<GroupLagView> {
        let group = self.groups.get(id)?;
        let offsets = self.offsets.for_group(id);

        let mut topic_names = group.consumed_topics();
        for (name, _) in offsets.into_iter().flatten() {
            topic_names.insert(name);
        }

        let mut topics = Vec::new();
        for name in topic_names {
            if let Some(topic) = self.image.topics().by_name(name) {
                let topic_offsets = offsets.and_then(|offsets| offsets.get(name));
                topics.push(consumed_topic(topic, topic_offsets));
            }
        }

        let protocol = match group {
            Group::Classic(group) => group.protocol(),
            Group::Consumer(group, _) => group.preferred_assignor(),
            Group::Streams(..) | Group::Share(..) => None,
        };

        Some(GroupLagView {
            group_type: group.type_name(),
            state: group.state_name(),
            protocol: protocol.unwrap_or_default().to_owned(),
            protocol_type: group.protocol_type().to_owned(),
            members: group.member_count(),
            topics,
        })
    }

    /// Returns the owner of each topic-partition. Empty for a share group, whose partitions have no single owner.
    #[must_use]
    pub fn partition_owners(&self, id: &str) -> PartitionOwners {
        match self.groups.get(id) {
            Some(Group::Classic(group)) => group.partition_owners(),
            Some(Group::Consumer(group, _)) => group.partition_owners(&self.image),
            Some(Group::Streams(group, _)) => group.input_partition_owners(),
            Some(Group::Share(..)) | None => PartitionOwners::new(),
        }
    }
}

/// Returns a topic's partitions and those of `offsets` that apply to it.
fn consumed_topic(
    topic: &TopicImage,
    offsets: Option<&BTreeMap<i32, CommittedOffset>>,
) -> ConsumedTopic {
    let mut committed = BTreeMap::new();
    for (partition, offset) in offsets.into_iter().flatten() {
        if offset.applies_to(topic.id()) {
            committed.insert(*partition, offset.offset);
        }
    }

    ConsumedTopic {
        id: topic.id(),
        name: Arc::clone(topic.name()),
        partitions: topic.partitions_from(0).map(|(index, _)| index).collect(),
        committed,
    }
}

impl Group {
    /// Returns the topics that the group subscribes to. For a share group, includes those for which it has state.
    fn consumed_topics(&self) -> BTreeSet<&str> {
        match self {
            Group::Classic(group) => group.subscribed_topics().collect(),
            Group::Consumer(group, _) => group.subscribed_topics(),
            Group::Streams(group, _) => group.input_topics().collect(),
            Group::Share(group, _) => group.subscribed_or_state_topics(),
        }
    }
}

impl ClassicGroup {
    /// Returns the subscribed topics, if the members are consumers and their subscriptions can be parsed.
    fn subscribed_topics(&self) -> impl Iterator<Item = &str> {
        self.known_subscribed_topics()
            .into_iter()
            .flatten()
            .map(String::as_str)
    }
}

#[cfg(test)]
mod tests;

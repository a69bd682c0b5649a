//! A group's topics and committed offsets, from which its lag is computed.

use crate::groups::classic::ClassicGroup;
use crate::groups::offsets::{CommittedOffset, TopicOffsets};
use crate::groups::{Group, GroupShardState};
use crate::rebalance_history::PartitionOwners;
use metadata::TopicImage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{CollectMap, Uuid};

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
        let committed = self.offsets.for_group(id);
        let mut names: BTreeSet<&str> = committed
            .into_iter()
            .flat_map(TopicOffsets::keys)
            .map(|name| &**name)
            .collect();
        let (group_type, state, protocol, protocol_type) = match group {
            Group::Classic(group) => {
                names.extend(group.subscribed_topics());
                let (protocol, kind) = (
                    group.protocol().unwrap_or_default(),
                    group.protocol_type().unwrap_or_default(),
                );
                ("classic", group.state().name(), protocol, kind)
            }
            Group::Consumer(group, _) => {
                names.extend(group.subscribed_topics());
                (
                    "consumer",
                    group.state().name(),
                    group.preferred_assignor().unwrap_or_default(),
                    "consumer",
                )
            }
            Group::Streams(group, _) => {
                names.extend(group.input_topics());
                ("streams", group.state().name(), "", "streams")
            }
            Group::Share(group, _) => {
                names.extend(group.subscribed_or_state_topics());
                ("share", group.state().name(), "", "share")
            }
        };
        let topic = |name: &str| {
            let topic = self.image.topics().by_name(name)?;
            Some(read_topic(
                topic,
                committed.and_then(|topics| topics.get(name)),
            ))
        };
        Some(GroupLagView {
            group_type,
            state,
            protocol: protocol.to_owned(),
            protocol_type: protocol_type.to_owned(),
            members: group.member_count(),
            topics: names.into_iter().filter_map(topic).collect(),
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

fn read_topic(
    topic: &TopicImage,
    committed: Option<&BTreeMap<i32, CommittedOffset>>,
) -> ConsumedTopic {
    // An offset for a deleted topic does not apply to a new topic with the same name.
    let is_its = |committed: &CommittedOffset| {
        committed.topic_id == Uuid::ZERO || committed.topic_id == topic.id()
    };
    let committed = committed
        .into_iter()
        .flatten()
        .filter(|(_, committed)| is_its(committed));
    ConsumedTopic {
        id: topic.id(),
        name: Arc::clone(topic.name()),
        partitions: topic.partitions_from(0).map(|(index, _)| index).collect(),
        committed: committed
            .map(|(index, committed)| (*index, committed.offset))
            .collect_map(),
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

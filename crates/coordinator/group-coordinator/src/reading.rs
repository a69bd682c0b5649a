//! The topics that a group reads and how far it has come: its lag is counted from there.

use crate::groups::classic::ClassicGroup;
use crate::groups::offsets::{Committed, TopicOffsets};
use crate::groups::{Group, Groups};
use crate::journal::Owners;
use metadata::TopicImage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::Uuid;

/// A group as those see it who count what it has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// `classic`, `consumer`, `streams` or `share`.
    pub group_type: &'static str,
    /// Such as `Stable`.
    pub state: &'static str,
    /// The assignor, or what else a classic group's members have agreed on; empty while they have not.
    pub protocol: String,
    /// Such as `consumer`; empty for a group that only holds offsets.
    pub protocol_type: String,
    /// How many members it has.
    pub members: usize,
    /// The topics that it reads or has committed offsets of, as far as they exist, by name.
    pub topics: Vec<ReadTopic>,
}

/// A topic that a group reads or has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadTopic {
    /// Its id.
    pub id: Uuid,
    /// Its name.
    pub name: Arc<str>,
    /// Its partitions, also those of which nothing is committed.
    pub partitions: Vec<i32>,
    /// Committed offsets by partition. A share group has none here: the share coordinator knows where it is.
    pub committed: BTreeMap<i32, i64>,
}

impl Groups {
    /// The topics of a group and its offsets; `None` when there is no group of this id.
    #[must_use]
    pub fn reading(&self, id: &str) -> Option<Reading> {
        let group = self.groups.get(id)?;
        let committed = self.offsets.of_group(id);
        let mut names: BTreeSet<&str> =
            committed.into_iter().flat_map(TopicOffsets::keys).map(|name| &**name).collect();
        let (group_type, state, protocol, protocol_type) = match group {
            Group::Classic(group) => {
                names.extend(group.subscribed_topics());
                let (protocol, of) = (group.protocol().unwrap_or_default(), group.protocol_type().unwrap_or_default());
                ("classic", group.state().name(), protocol, of)
            }
            Group::Consumer(group, _) => {
                names.extend(group.subscribed_topics());
                ("consumer", group.state().name(), group.preferred_assignor().unwrap_or_default(), "consumer")
            }
            Group::Streams(group, _) => {
                names.extend(group.inputs());
                ("streams", group.state().name(), "", "streams")
            }
            Group::Share(group, _) => {
                names.extend(group.topics());
                ("share", group.state().name(), "", "share")
            }
        };
        let topic = |name: &str| {
            let topic = self.image.topics().by_name(name)?;
            Some(read_topic(topic, committed.and_then(|topics| topics.get(name))))
        };
        Some(Reading {
            group_type,
            state,
            protocol: protocol.to_owned(),
            protocol_type: protocol_type.to_owned(),
            members: group.member_count(),
            topics: names.into_iter().filter_map(topic).collect(),
        })
    }

    /// The member that has each partition, by topic and partition. Members of a share group have theirs together, so
    /// none is told.
    #[must_use]
    pub fn owners(&self, id: &str) -> Owners {
        match self.groups.get(id) {
            Some(Group::Classic(group)) => group.owners(),
            Some(Group::Consumer(group, _)) => group.owned(&self.image),
            Some(Group::Streams(group, _)) => group.owners_of_inputs(),
            Some(Group::Share(..)) | None => Owners::new(),
        }
    }
}

fn read_topic(topic: &TopicImage, committed: Option<&BTreeMap<i32, Committed>>) -> ReadTopic {
    // An offset of a topic that was deleted says nothing of a new one of its name.
    let is_its = |committed: &Committed| committed.topic_id == Uuid::ZERO || committed.topic_id == topic.id();
    let committed = committed.into_iter().flatten().filter(|(_, committed)| is_its(committed));
    ReadTopic {
        id: topic.id(),
        name: Arc::clone(topic.name()),
        partitions: topic.partitions_from(0).map(|(index, _)| index).collect(),
        committed: committed.map(|(index, committed)| (*index, committed.offset)).collect(),
    }
}

impl ClassicGroup {
    /// The topics that its members subscribe to, where they are consumers whose subscriptions can be read.
    fn subscribed_topics(&self) -> impl Iterator<Item = &str> {
        self.subscribed().into_iter().flatten().map(String::as_str)
    }
}

#[cfg(test)]
mod tests;

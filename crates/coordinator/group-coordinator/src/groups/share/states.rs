//! Tracks which of a share group's partitions have state in the share coordinator. The group coordinator asks the share
//! coordinator to initialize the state of each subscribed partition. It records the partition in its own log as
//! initializing before that request, and as initialized once the request succeeds.

use metadata::{MetadataImage, TopicImage};
use protocol::messages::share_group_state_partition_metadata_value::{
    ShareGroupStatePartitionMetadataValue, TopicInfo, TopicPartitionsInfo,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// Start offset for a partition that the group has never consumed. The partition leader determines where to start.
const UNINITIALIZED_START_OFFSET: i64 = -1;

/// Topic names and partition sets, by topic ID.
pub type PartitionsByTopicId = BTreeMap<Uuid, (String, BTreeSet<i32>)>;

/// Tracks which of a group's partitions have state in the share coordinator, and which have state that is being
/// initialized or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePartitionMetadata {
    /// Partitions whose initialization has been requested.
    pub initializing: PartitionsByTopicId,
    /// Partitions that have state.
    pub initialized: PartitionsByTopicId,
    /// Topics whose state deletion has been requested.
    pub deleting: BTreeMap<Uuid, String>,
}

/// A request for the share coordinator to initialize partition state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitializeStateRequest {
    /// The state epoch, which is the group epoch.
    pub state_epoch: i32,
    /// The start offset of each partition, by topic ID and partition index. An offset of -1 lets the partition leader
    /// determine where to start.
    pub topics: BTreeMap<Uuid, BTreeMap<i32, i64>>,
    /// Whether this is an offset reset. Otherwise partitions that already have state keep it.
    pub replaces_existing: bool,
}

impl StatePartitionMetadata {
    pub(super) fn to_record_value(&self) -> ShareGroupStatePartitionMetadataValue<'static> {
        let deleting = self.deleting.iter().map(|(topic_id, name)| TopicInfo {
            topic_id: *topic_id,
            topic_name: Cow::Owned(name.clone()),
            ..TopicInfo::default()
        });

        ShareGroupStatePartitionMetadataValue {
            initializing_topics: to_topic_infos(&self.initializing),
            initialized_topics: to_topic_infos(&self.initialized),
            deleting_topics: deleting.collect(),
            ..ShareGroupStatePartitionMetadataValue::default()
        }
    }

    pub(super) fn from_record(
        value: &ShareGroupStatePartitionMetadataValue<'_>,
    ) -> StatePartitionMetadata {
        let deleting = value
            .deleting_topics
            .iter()
            .map(|topic| (topic.topic_id, topic.topic_name.to_string()));

        StatePartitionMetadata {
            initializing: from_topic_infos(&value.initializing_topics),
            initialized: from_topic_infos(&value.initialized_topics),
            deleting: deleting.collect(),
        }
    }

    pub(super) fn remove_topic(&mut self, topic: Uuid) {
        self.initializing.remove(&topic);
        self.initialized.remove(&topic);
        self.deleting.remove(&topic);
    }

    /// Marks partitions as initializing, which cancels a pending deletion of their topic's state.
    pub(super) fn start_initializing(
        &mut self,
        topic: Uuid,
        name: &str,
        partitions: impl IntoIterator<Item = i32>,
    ) {
        partitions_entry(&mut self.initializing, topic, name).extend(partitions);
        self.deleting.remove(&topic);
    }

    /// Removes the given partitions from those whose initialization is pending.
    pub(super) fn remove_initializing(&mut self, topics: &BTreeMap<Uuid, BTreeSet<i32>>) {
        for (topic, partitions) in topics {
            if let Some((_, waiting)) = self.initializing.get_mut(topic) {
                waiting.retain(|partition| !partitions.contains(partition));
                if waiting.is_empty() {
                    self.initializing.remove(topic);
                }
            }
        }
    }

    /// Marks the given partitions as initialized. A topic that no longer exists gets an empty name.
    pub(super) fn add_initialized(
        &mut self,
        topics: &BTreeMap<Uuid, BTreeSet<i32>>,
        image: &MetadataImage,
    ) {
        for (topic_id, partitions) in topics {
            let name = image
                .topics()
                .by_id(*topic_id)
                .map_or("", |topic| topic.name());
            partitions_entry(&mut self.initialized, *topic_id, name).extend(partitions);
        }
    }

    /// Returns the partitions of `topic` that are neither initialized nor initializing. With `retry_initializing`, it
    /// also returns those that are initializing.
    pub(super) fn partitions_to_initialize(
        &self,
        topic: &TopicImage,
        retry_initializing: bool,
    ) -> Vec<i32> {
        let mut missing = Vec::new();
        for (index, _) in topic.partitions_from(0) {
            let is_initialized = contains_partition(&self.initialized, topic.id(), index);
            let is_pending =
                !retry_initializing && contains_partition(&self.initializing, topic.id(), index);
            if !is_initialized && !is_pending {
                missing.push(index);
            }
        }

        missing
    }

    /// Returns the start offset for a partition of `topic` that has no state yet.
    pub(super) fn start_offset(&self, topic: Uuid) -> i64 {
        // If the group already has state for this topic, the missing partitions were added later. Start them at offset
        // 0, because all of their records are new to the group.
        match self.initialized.get(&topic) {
            Some((_, partitions)) if !partitions.is_empty() => 0,
            _ => UNINITIALIZED_START_OFFSET,
        }
    }
}

/// Returns the partitions of a topic, after adding the topic under `name` if it is absent.
pub(super) fn partitions_entry<'a>(
    topics: &'a mut PartitionsByTopicId,
    topic: Uuid,
    name: &str,
) -> &'a mut BTreeSet<i32> {
    let (_, partitions) = topics
        .entry(topic)
        .or_insert_with(|| (name.to_owned(), BTreeSet::new()));
    partitions
}

fn contains_partition(topics: &PartitionsByTopicId, topic: Uuid, partition: i32) -> bool {
    topics
        .get(&topic)
        .is_some_and(|(_, partitions)| partitions.contains(&partition))
}

fn to_topic_infos(topics: &PartitionsByTopicId) -> Vec<TopicPartitionsInfo<'static>> {
    let infos = topics
        .iter()
        .map(|(topic_id, (name, partitions))| TopicPartitionsInfo {
            topic_id: *topic_id,
            topic_name: Cow::Owned(name.clone()),
            partitions: partitions.iter().copied().collect(),
            ..TopicPartitionsInfo::default()
        });
    infos.collect()
}

fn from_topic_infos(infos: &[TopicPartitionsInfo<'_>]) -> PartitionsByTopicId {
    let mut topics = PartitionsByTopicId::new();
    for info in infos {
        let partitions = info.partitions.iter().copied().collect();
        topics.insert(info.topic_id, (info.topic_name.to_string(), partitions));
    }

    topics
}

//! Builds the keys of maps that are ordered by topic ID and partition index.

use std::ops::RangeInclusive;
use types::{PartitionId, TopicIdPartition, Uuid};

/// A key that sorts before that of any partition, because no topic has the zero ID.
pub(crate) const BEFORE_FIRST: TopicIdPartition = partition_key(Uuid::ZERO, 0);

/// Returns the key of partition `index` of a topic.
#[must_use]
pub const fn partition_key(topic_id: Uuid, index: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id,
        partition: PartitionId(index),
    }
}

/// Returns the topic ID and the partition index of a key.
#[must_use]
pub fn id_and_index(key: TopicIdPartition) -> (Uuid, i32) {
    (key.topic_id, key.partition.0)
}

/// Returns the range that covers all partitions of a topic.
#[must_use]
pub fn topic_range(topic_id: Uuid) -> RangeInclusive<TopicIdPartition> {
    partition_key(topic_id, 0)..=partition_key(topic_id, i32::MAX)
}

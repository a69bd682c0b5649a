//! Builds the keys under which the simulator tracks partitions.

use server::PartitionView;
use types::{PartitionId, TopicIdPartition, Uuid};

/// Returns the key of a topic's partition with this index.
pub(crate) fn partition_key(topic_id: Uuid, index: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id,
        partition: PartitionId(index),
    }
}

/// Returns the key of the partition that a replica belongs to.
pub(crate) fn key_of(view: &PartitionView) -> TopicIdPartition {
    TopicIdPartition {
        topic_id: view.topic_id,
        partition: view.partition.partition,
    }
}

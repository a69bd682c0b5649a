//! Finds this node's tiered partitions, and the metadata partitions that have their events.

use partition::ReplicaManager;
use partition::partition::Partition;
use std::sync::Arc;
use types::{PartitionId, TopicIdPartition, Uuid};

pub(crate) fn partition_key(topic_id: Uuid, index: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id,
        partition: PartitionId(index),
    }
}

/// Returns the partition that has the events of `key`, in a metadata topic with `partition_count` partitions.
pub(crate) fn metadata_partition_of(key: TopicIdPartition, partition_count: i32) -> i32 {
    remote_log::metadata_partition(key.topic_id, key.partition.0, partition_count)
}

/// Returns this node's replica of a partition.
pub(crate) fn local_partition(
    manager: &ReplicaManager,
    key: TopicIdPartition,
) -> Option<Arc<Partition>> {
    manager.partitions.get(key.topic_id, key.partition.0)
}

/// Returns this node's replicas that are tiered, or whose remote segments must be deleted.
pub(crate) fn tiered_partitions(
    manager: &ReplicaManager,
) -> Vec<(TopicIdPartition, Arc<Partition>)> {
    manager.partitions.tiered_with_keys()
}

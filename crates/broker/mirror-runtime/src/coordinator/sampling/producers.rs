//! Asks the source which transactional producers have written to a partition (DescribeProducers, KIP-664).
//!
//! After an error, the partition or group is left out of the result. Nothing is then concluded about it.

use crate::cluster::{Cluster, MirrorError, PartitionsByTopic};
use futures_util::future::join_all;
use metadata::coordinator_partition;
use protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use protocol::messages::describe_producers_response::ProducerState;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, TopicPartition};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Returns the IDs of the transactional producers of each partition.
pub(super) async fn of_partitions<'a>(
    source: &Cluster,
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> BTreeMap<TopicPartition, BTreeSet<i64>> {
    let leaders = source.by_leader(partitions);
    let requests = leaders
        .iter()
        .map(|(node, topics)| describe(source, *node, topics));

    let mut producers = BTreeMap::new();
    for result in join_all(requests).await {
        match result {
            Ok(described) => producers.extend(described),
            Err(error) => tracing::debug!(%error, "failed to describe the source's producers"),
        }
    }
    producers
}

/// Returns the IDs of the transactional producers of each group's partition of `__consumer_offsets`.
pub(super) async fn of_groups(
    source: &Cluster,
    coordinators: &BTreeMap<String, i32>,
) -> BTreeMap<String, BTreeSet<i64>> {
    let partitions = offset_partitions(source, coordinators).unwrap_or_default();
    let distinct: BTreeSet<&TopicPartition> = partitions.values().collect();
    let by_partition = of_partitions(source, distinct).await;

    let mut by_group = BTreeMap::new();
    for (group, partition) in &partitions {
        if let Some(producers) = by_partition.get(partition) {
            by_group.insert(group.clone(), producers.clone());
        }
    }
    by_group
}

/// Returns the partition that holds each group's offsets. Returns `None` if the source hides the topic, or if a
/// coordinator shows that the source does not place its groups as Kafka does.
fn offset_partitions(
    source: &Cluster,
    coordinators: &BTreeMap<String, i32>,
) -> Option<BTreeMap<String, TopicPartition>> {
    let metadata = source.client.metadata();
    let topic = metadata.topics.get(OFFSETS_TOPIC)?;
    let count = i32::try_from(topic.partitions.len()).ok()?;
    if count == 0 {
        return None;
    }

    let mut partitions = BTreeMap::new();
    for (group, coordinator) in coordinators {
        let index = coordinator_partition(group, count);
        if metadata.partition(OFFSETS_TOPIC, index)?.leader != *coordinator {
            return None;
        }

        partitions.insert(group.clone(), TopicPartition::new(OFFSETS_TOPIC, index));
    }
    Some(partitions)
}

/// Returns the transactional producers of each partition that the broker `node` describes without an error.
async fn describe(
    source: &Cluster,
    node: i32,
    topics: &PartitionsByTopic<'_>,
) -> Result<BTreeMap<TopicPartition, BTreeSet<i64>>, MirrorError> {
    let topics = topics.iter().map(|(name, partitions)| TopicRequest {
        name: (*name).into(),
        partition_indexes: partitions.iter().map(|(index, _)| *index).collect(),
        ..TopicRequest::default()
    });
    let request = DescribeProducersRequest {
        topics: topics.collect(),
        ..Default::default()
    };
    let frame = source.send(node, &request).await?;

    let mut producers = BTreeMap::new();
    for topic in frame.decode()?.topics {
        for partition in &topic.partitions {
            if partition.error_code != ErrorCode::None.code() {
                continue;
            }

            let active = partition.active_producers.iter();
            let transactional = active.filter(|producer| is_transactional(producer));
            let ids = transactional.map(|producer| producer.producer_id).collect();
            producers.insert(
                TopicPartition::new(&*topic.name, partition.partition_index),
                ids,
            );
        }
    }
    Ok(producers)
}

fn is_transactional(producer: &ProducerState) -> bool {
    let has_marker = producer.coordinator_epoch >= 0;
    let has_open_transaction = producer.current_txn_start_offset >= 0;

    has_marker || has_open_transaction
}

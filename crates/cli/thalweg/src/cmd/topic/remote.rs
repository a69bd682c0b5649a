//! Computes a topic's size in tiered storage from `__remote_log_metadata`. This also works on Apache Kafka.

use cli_common::output::Failure;
use client::{Client, Isolation, TopicMetadata, read_to_end};
use remote_log::{METADATA_TOPIC, RemoteLog, RemoteSegment, SegmentState, TopicDefinition};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use types::Uuid;

/// Returns the total size of each partition's remote segments in bytes.
pub(super) async fn remote_partition_sizes(
    client: &Client,
    topic: &TopicMetadata,
) -> Result<BTreeMap<i32, u64>, Failure> {
    let count = metadata_partitions(client).await?;
    if count == 0 {
        return Ok(BTreeMap::new());
    }
    let of_topic =
        topic.partitions.iter().map(|partition| remote_log::metadata_partition(topic.id, partition.partition, count));
    let mut logs: BTreeMap<i32, RemoteLog> = BTreeMap::new();
    for partition in of_topic.collect::<BTreeSet<i32>>() {
        replay_remote_log_metadata(client, topic, partition, &mut logs).await?;
    }
    let bytes = |log: &RemoteLog| {
        let finished = log.segments().filter(|segment| segment.state == SegmentState::CopyFinished);
        finished.map(|segment| u64::from(segment.bytes)).sum()
    };
    Ok(logs.iter().map(|(partition, log)| (*partition, bytes(log))).collect())
}

async fn replay_remote_log_metadata(
    client: &Client,
    topic: &TopicMetadata,
    partition: i32,
    logs: &mut BTreeMap<i32, RemoteLog>,
) -> Result<(), Failure> {
    read_to_end(client, (METADATA_TOPIC, partition), Isolation::ReadUncommitted, &mut |records| {
        records.for_each(&mut |record| {
            // Skip undecodable records; reporting them is the broker's job.
            if let Some(Ok((topic_partition, event))) = record.value.map(remote_log::decode)
                && topic_partition.topic_id == topic.id
            {
                logs.entry(topic_partition.partition).or_default().apply(event);
            }
            ControlFlow::Continue(())
        })
    })
    .await?;
    Ok(())
}

/// The segments that one topic has in tiered storage. The topic itself may already have been deleted.
#[derive(Default)]
pub(super) struct TopicRemoteSegments {
    /// The topic name.
    pub(super) topic: String,
    /// The remote log of each partition that has remote segments.
    pub(super) logs: BTreeMap<i32, RemoteLog>,
    /// The topic's partition count, replication factor and configs. `None` if all of its segments were uploaded by
    /// Apache Kafka, which does not record these values.
    pub(super) definition: Option<TopicDefinition>,
}

impl TopicRemoteSegments {
    pub(super) fn segments(&self) -> impl Iterator<Item = &RemoteSegment> {
        self.logs.values().flat_map(RemoteLog::segments)
    }
}

/// Returns all topics that have remote segments, by topic ID.
pub(super) async fn remote_segments_by_topic(client: &Client) -> Result<BTreeMap<Uuid, TopicRemoteSegments>, Failure> {
    let mut topics: BTreeMap<Uuid, TopicRemoteSegments> = BTreeMap::new();
    for partition in 0..metadata_partitions(client).await? {
        read_to_end(client, (METADATA_TOPIC, partition), Isolation::ReadUncommitted, &mut |records| {
            records.for_each(&mut |record| {
                if let Some(Ok((topic_partition, event))) = record.value.map(remote_log::decode) {
                    let copies = topics.entry(topic_partition.topic_id).or_default();
                    copies.topic = topic_partition.topic;
                    copies.logs.entry(topic_partition.partition).or_default().apply(event);
                    let definition = record.headers().find(|(name, _)| name == TopicDefinition::HEADER_KEY);
                    let definition = definition.and_then(|(_, text)| TopicDefinition::from_json(text?));
                    copies.definition = definition.or_else(|| copies.definition.take());
                }
                ControlFlow::Continue(())
            })
        })
        .await?;
    }
    for copies in topics.values_mut() {
        copies.logs.retain(|_, log| !log.is_empty());
    }
    topics.retain(|_, copies| !copies.logs.is_empty());
    Ok(topics)
}

/// Returns the partition count of the remote log metadata topic, or 0 if it does not exist.
async fn metadata_partitions(client: &Client) -> Result<i32, Failure> {
    match client.refresh_topic(METADATA_TOPIC, false).await {
        Ok(metadata) => Ok(i32::try_from(metadata.partitions.len()).unwrap_or(i32::MAX)),
        Err(error) if error.code() == Some(types::ErrorCode::UnknownTopicOrPartition) => Ok(0),
        Err(error) => Err(error.into()),
    }
}

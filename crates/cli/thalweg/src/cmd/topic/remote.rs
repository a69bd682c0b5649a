//! Lists the remote segments of all topics from `__remote_log_metadata`. This also works on Apache Kafka.

use cli_common::output::Failure;
use client::{Client, Isolation, read_to_end};
use remote_log::{METADATA_TOPIC, RemoteLog, RemoteSegment, TopicDefinition};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use types::Uuid;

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
pub(super) async fn remote_segments_by_topic(
    client: &Client,
) -> Result<BTreeMap<Uuid, TopicRemoteSegments>, Failure> {
    let mut topics: BTreeMap<Uuid, TopicRemoteSegments> = BTreeMap::new();
    for partition in 0..console::remote_metadata_partitions(client).await? {
        read_to_end(
            client,
            (METADATA_TOPIC, partition),
            Isolation::ReadUncommitted,
            &mut |records| {
                records.for_each(&mut |record| {
                    if let Some(Ok((topic_partition, event))) = record.value.map(remote_log::decode)
                    {
                        let copies = topics.entry(topic_partition.topic_id).or_default();
                        copies.topic = topic_partition.topic;
                        copies
                            .logs
                            .entry(topic_partition.partition)
                            .or_default()
                            .apply(event);
                        let definition = record
                            .headers()
                            .find(|(name, _)| name == TopicDefinition::HEADER_KEY);
                        let definition =
                            definition.and_then(|(_, text)| TopicDefinition::from_json(text?));
                        copies.definition = definition.or_else(|| copies.definition.take());
                    }
                    ControlFlow::Continue(())
                })
            },
        )
        .await?;
    }
    for copies in topics.values_mut() {
        copies.logs.retain(|_, log| !log.is_empty());
    }
    topics.retain(|_, copies| !copies.logs.is_empty());
    Ok(topics)
}

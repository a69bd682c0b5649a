//! Lists the remote segments of all topics from `__remote_log_metadata`. This also works on Apache Kafka.

use admin_tools::remote_segments::remote_metadata_partitions;
use cli_common::output::Failure;
use client::{Client, Isolation, read_to_end};
use record::RecordView;
use remote_log::{METADATA_TOPIC, RemoteLog, RemoteSegment, TopicDefinition, TopicDefinitionError};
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
    pub(super) definition: Option<Result<TopicDefinition, TopicDefinitionError>>,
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
    let mut apply_record = |record: &RecordView<'_>| {
        apply_metadata_record(&mut topics, record);
        ControlFlow::Continue(())
    };
    for partition in 0..remote_metadata_partitions(client).await? {
        read_to_end(
            client,
            (METADATA_TOPIC, partition),
            Isolation::ReadUncommitted,
            &mut |records| records.for_each(&mut apply_record),
        )
        .await?;
    }

    for topic in topics.values_mut() {
        topic.logs.retain(|_, log| !log.is_empty());
    }
    topics.retain(|_, topic| !topic.logs.is_empty());
    Ok(topics)
}

/// Applies a record of the remote log metadata topic. Ignores tombstones and records that cannot be decoded.
fn apply_metadata_record(
    topics: &mut BTreeMap<Uuid, TopicRemoteSegments>,
    record: &RecordView<'_>,
) {
    let Some(Ok((topic_partition, event))) = record.value.map(remote_log::decode) else {
        return;
    };

    let segments = topics.entry(topic_partition.topic_id).or_default();
    segments.topic = topic_partition.topic;
    let log = segments.logs.entry(topic_partition.partition).or_default();
    log.apply(event);

    let header = record
        .headers()
        .find(|(name, _)| name == TopicDefinition::HEADER_KEY);
    let Some((_, Some(json))) = header else {
        return;
    };

    match TopicDefinition::from_json(json) {
        // No broker has written this value, so the previous definition still applies.
        Err(TopicDefinitionError::Malformed) => {}
        definition => segments.definition = Some(definition),
    }
}

//! Computes a topic's size in tiered storage from `__remote_log_metadata`. This also works on Apache Kafka.

use client::{Client, Error, ErrorCode, Isolation, TopicMetadata, read_to_end};
use record::RecordView;
use remote_log::{METADATA_TOPIC, RemoteLog, SegmentState};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use types::CollectMap;

/// Returns the total size of each partition's remote segments in bytes.
///
/// # Errors
///
/// Fails if the remote log metadata topic cannot be read, for example because the user is not authorized.
pub async fn remote_partition_sizes(
    client: &Client,
    topic: &TopicMetadata,
) -> Result<BTreeMap<i32, u64>, Error> {
    let count = remote_metadata_partitions(client).await?;
    if count == 0 {
        return Ok(BTreeMap::new());
    }

    let metadata_partitions: BTreeSet<i32> = topic
        .partitions
        .iter()
        .map(|partition| remote_log::metadata_partition(topic.id, partition.partition, count))
        .collect();

    let mut logs: BTreeMap<i32, RemoteLog> = BTreeMap::new();
    for partition in metadata_partitions {
        replay_remote_log_metadata(client, topic, partition, &mut logs).await?;
    }

    let sizes = logs
        .iter()
        .map(|(partition, log)| (*partition, uploaded_bytes(log)));
    Ok(sizes.collect_map())
}

fn uploaded_bytes(log: &RemoteLog) -> u64 {
    let finished = log
        .segments()
        .filter(|segment| segment.state == SegmentState::CopyFinished);
    finished.map(|segment| u64::from(segment.bytes)).sum()
}

/// Returns the partition count of the remote log metadata topic, or 0 if it does not exist.
///
/// # Errors
///
/// Fails if no broker responds, or if the user may not describe that topic.
pub async fn remote_metadata_partitions(client: &Client) -> Result<i32, Error> {
    match client.refresh_topic(METADATA_TOPIC, false).await {
        Ok(metadata) => Ok(i32::try_from(metadata.partitions.len()).unwrap_or(i32::MAX)),
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(0),
        Err(error) => Err(error),
    }
}

async fn replay_remote_log_metadata(
    client: &Client,
    topic: &TopicMetadata,
    partition: i32,
    logs: &mut BTreeMap<i32, RemoteLog>,
) -> Result<(), Error> {
    let mut apply_record = |record: &RecordView<'_>| {
        // Skip undecodable records; reporting them is the broker's job.
        if let Some(Ok((topic_partition, event))) = record.value.map(remote_log::decode)
            && topic_partition.topic_id == topic.id
        {
            logs.entry(topic_partition.partition)
                .or_default()
                .apply(event);
        }
        ControlFlow::Continue(())
    };

    read_to_end(
        client,
        (METADATA_TOPIC, partition),
        Isolation::ReadUncommitted,
        &mut |records| records.for_each(&mut apply_record),
    )
    .await
}

//! The topic that stores consumer lag history.
//! It is an ordinary compacted topic, so any client may read it and it survives a migration to Kafka. A group's history
//! is stored in the partition that has the same number as the group's `__consumer_offsets` partition.

use crate::Coordinators;
use crate::coordinators::CoordinatorStateMachine;
use crate::error::InternalTopicError;
use consumer_lag::{LagHistoryChunk, LagHistoryRecord};
use group_coordinator::GroupShardState;
use metadata::{MetadataImage, TopicImage};
use node_context::YieldBudget;
use node_context::{CREATE_TOPICS_VERSION, GROUP_LAG_TOPIC as TOPIC};
use protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::FetchResponse;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{
    BatchBuilder, BatchOptions, Batches, Codec, Compression, CompressionScratch, NewRecord,
};
use std::borrow::Cow;
use std::ops::ControlFlow;
use std::time::Duration;
use types::{ErrorCode, NodeId, Offset};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long (ms) the partition leader may wait for its followers.
const REPLICATION_TIMEOUT_MS: i32 = 5_000;
/// The Produce and Fetch versions to use. Both identify topics by name.
const PRODUCE_VERSION: i16 = 11;
const FETCH_VERSION: i16 = 12;
/// The number of bytes per log read.
const READ_BYTES: usize = 1 << 20;
/// The size at which a batch is closed. The last record can exceed this limit, but the batch still fits within Kafka's
/// `max.message.bytes`.
const BATCH_BYTES: usize = 256 << 10;
const RECORD_BYTES_MAX: usize = 16 << 20;

/// The topic configs. Segments are small because the active segment is not compacted, and compaction starts at a dirty
/// ratio of 20%.
const HISTORY_TOPIC_CONFIGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.bytes", "1048576"),
    ("min.cleanable.dirty.ratio", "0.2"),
    ("compression.type", "producer"),
];

/// Returns whether the history topic exists.
pub(super) fn topic_exists(image: &MetadataImage) -> bool {
    image.topics().by_name(TOPIC).is_some()
}

/// Creates the topic with the same partition count and replica assignment as `__consumer_offsets`, so that a group's
/// coordinator usually leads both partitions.
pub(super) async fn create_history_topic(
    coordinators: &Coordinators,
) -> Result<(), InternalTopicError> {
    let image = coordinators.context.image();
    let Some(offsets) = image.topics().by_name(GroupShardState::TOPIC) else {
        return Ok(());
    };

    let request = CreateTopicsRequest {
        topics: vec![history_topic_like(offsets)],
        ..CreateTopicsRequest::default()
    };
    let controller = &coordinators.context.controller;
    let response = controller
        .send_request(CREATE_TOPICS_VERSION, &request, REQUEST_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;

    let Some(topic) = response.topics.first() else {
        return Err("the controller returned an empty response".into());
    };
    match ErrorCode::from_code(topic.error_code) {
        // Another node may have created it first.
        Some(ErrorCode::None | ErrorCode::TopicAlreadyExists) => Ok(()),
        code => {
            let message = topic.error_message.as_deref().unwrap_or_default();
            Err(format!("{code:?}: {message}").into())
        }
    }
}

/// Returns the definition of the history topic, with the replica assignment of topic `offsets`.
fn history_topic_like(offsets: &TopicImage) -> CreatableTopic<'static> {
    let assignments = offsets
        .partitions_from(0)
        .map(|(partition_index, partition)| CreatableReplicaAssignment {
            partition_index,
            broker_ids: partition.replicas.iter().map(|node| node.0).collect(),
            ..CreatableReplicaAssignment::default()
        });
    let configs = HISTORY_TOPIC_CONFIGS
        .into_iter()
        .map(|(name, value)| CreatableTopicConfig {
            name: Cow::Borrowed(name),
            value: Some(Cow::Borrowed(value)),
            ..CreatableTopicConfig::default()
        });

    CreatableTopic {
        name: Cow::Borrowed(TOPIC),
        // CreateTopics requires -1 for both counts when the assignments are explicit.
        num_partitions: -1,
        replication_factor: -1,
        assignments: assignments.collect(),
        configs: configs.collect(),
        ..CreatableTopic::default()
    }
}

/// Returns the leader of a partition, or `None` if the partition does not exist.
fn history_partition_leader(coordinators: &Coordinators, index: i32) -> Option<NodeId> {
    coordinators
        .context
        .partition_leader(types::Uuid::ZERO, TOPIC, index)
        .map(|(leader, _)| leader)
}

/// Writes records to a partition.
pub(super) async fn write(
    coordinators: &Coordinators,
    index: i32,
    records: &[LagHistoryRecord],
) -> Result<(), InternalTopicError> {
    let mut unwritten = records;
    while !unwritten.is_empty() {
        let (batch, rest) = unwritten.split_at(next_batch_len(unwritten));
        append(coordinators, index, encode_batch(coordinators, batch)).await?;
        unwritten = rest;
    }
    Ok(())
}

/// Returns how many of `records` form the next batch, which ends with the record that reaches [`BATCH_BYTES`].
fn next_batch_len(records: &[LagHistoryRecord]) -> usize {
    let mut bytes = 0;
    for (position, record) in records.iter().enumerate() {
        bytes += record.key.len() + record.value.as_ref().map_or(0, Vec::len);
        if bytes >= BATCH_BYTES {
            return position + 1;
        }
    }
    records.len()
}

/// Encodes history records as one compressed batch.
fn encode_batch(coordinators: &Coordinators, records: &[LagHistoryRecord]) -> Vec<u8> {
    let compression = Compression {
        codec: Codec::Zstd,
        level: None,
    };
    let mut batch = BatchBuilder::new(BatchOptions {
        compression,
        ..BatchOptions::default()
    });

    let timestamp = coordinators.context.clock.wall_time();
    for LagHistoryRecord { key, value } in records {
        batch.append(&NewRecord {
            timestamp,
            key: Some(key),
            value: value.as_deref(),
            ..NewRecord::default()
        });
    }
    batch.build()
}

/// Appends a batch to partition `index`, on this node or through its leader.
async fn append(
    coordinators: &Coordinators,
    index: i32,
    batch: Vec<u8>,
) -> Result<(), InternalTopicError> {
    let leader =
        history_partition_leader(coordinators, index).ok_or("the partition does not exist")?;
    if leader != coordinators.context.node_id {
        return produce(coordinators, leader, index, batch).await;
    }

    let manager = &coordinators.replica_manager;
    let partition = manager
        .partition_by_name(TOPIC, index)
        .map_err(|error| error.to_string())?;
    partition
        .append_internal(&batch, coordinators.context.clock.wall_time())
        .map_err(|error| error.to_string())?;
    Ok(())
}

/// Sends a batch to `leader`, which is another broker.
async fn produce(
    coordinators: &Coordinators,
    leader: NodeId,
    index: i32,
    batch: Vec<u8>,
) -> Result<(), InternalTopicError> {
    let address = coordinators
        .context
        .broker_address(leader)
        .ok_or("the partition leader is unreachable")?;

    let data = PartitionProduceData {
        index,
        records: Records::Bytes(batch.into()),
        ..PartitionProduceData::default()
    };
    let topic = TopicProduceData {
        name: TOPIC.into(),
        partition_data: vec![data],
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        // A lag report reads as a consumer, so it sees only committed records.
        acks: -1,
        timeout_ms: REPLICATION_TIMEOUT_MS,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };

    let error_code = coordinators.context.peers.metrics_queries.send_request(
        &address,
        &request,
        PRODUCE_VERSION,
        REQUEST_TIMEOUT,
        |response| {
            let mut results = response
                .responses
                .iter()
                .flat_map(|topic| &topic.partition_responses);
            results.next().map(|result| result.error_code)
        },
    );
    match error_code.await.map_err(|error| error.to_string())? {
        Some(0) => Ok(()),
        code => Err(format!("the partition leader returned error code {code:?}").into()),
    }
}

/// Decodes a record of the history topic if it belongs to `group`. The inner value is `None` for a tombstone.
pub(super) fn decode_if_of_group(
    group: &str,
    key: &[u8],
    value: Option<&[u8]>,
) -> Option<Option<LagHistoryChunk>> {
    // Most records belong to other groups, which the end of the key reveals without decoding the value.
    if !key.ends_with(group.as_bytes()) {
        return None;
    }

    let (owner, chunk) = LagHistoryChunk::decode_record(key, value)?;
    (owner == group).then_some(chunk)
}

/// A callback that receives a record's key and value.
type KeyValueVisitor<'a> = dyn FnMut(&[u8], Option<&[u8]>) + 'a;

/// Calls `see` with each record of a partition, in order.
pub(super) async fn read(
    coordinators: &Coordinators,
    index: i32,
    see: &mut KeyValueVisitor<'_>,
) -> Result<(), InternalTopicError> {
    let mut offset = Offset::ZERO;
    let mut scratch = CompressionScratch::default();
    let mut budget = YieldBudget::new(&coordinators.context.clock);

    loop {
        let bytes = read_next(coordinators, index, &mut offset).await?;
        let read_offset = offset;

        for batch in Batches::new(&bytes).map_while(Result::ok) {
            offset = batch.header.next_offset();
            let visited = batch.for_each_record(&mut scratch, RECORD_BYTES_MAX, |record| {
                see(record.key.unwrap_or_default(), record.value);
                ControlFlow::Continue(())
            });
            visited.map_err(|error| format!("{TOPIC}-{index} at offset {read_offset}: {error}"))?;
            budget.yield_if_needed().await;
        }

        if offset == read_offset {
            return Ok(());
        }
    }
}

/// Reads the next chunk of partition `index`, starting at `offset`. Returns no bytes at the end of the log. If this
/// node leads the partition and `offset` is below the log start offset, first advances `offset` to it.
async fn read_next(
    coordinators: &Coordinators,
    index: i32,
    offset: &mut Offset,
) -> Result<Vec<u8>, InternalTopicError> {
    let leader =
        history_partition_leader(coordinators, index).ok_or("the partition does not exist")?;
    if leader != coordinators.context.node_id {
        return fetch(coordinators, leader, index, *offset).await;
    }

    let manager = &coordinators.replica_manager;
    let partition = manager
        .partition_by_name(TOPIC, index)
        .map_err(|error| error.to_string())?;

    *offset = partition.log_start_offset().max(*offset);
    if *offset >= partition.log_end() {
        return Ok(Vec::new());
    }

    let bytes = partition
        .read_internal(*offset, READ_BYTES)
        .map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Fetches the batches at `offset` from `leader`, which is another broker.
async fn fetch(
    coordinators: &Coordinators,
    leader: NodeId,
    index: i32,
    offset: Offset,
) -> Result<Vec<u8>, InternalTopicError> {
    let address = coordinators
        .context
        .broker_address(leader)
        .ok_or("the partition leader is unreachable")?;

    let fetch_partition = FetchPartition {
        partition: index,
        fetch_offset: offset.0,
        partition_max_bytes: READ_BYTES as i32,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: TOPIC.into(),
        partitions: vec![fetch_partition],
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        max_bytes: READ_BYTES as i32,
        topics: vec![topic],
        ..FetchRequest::default()
    };

    let transport = &coordinators.context.peers.metrics_queries;
    transport
        .send_request(
            &address,
            &request,
            FETCH_VERSION,
            REQUEST_TIMEOUT,
            fetched_bytes,
        )
        .await
        .map_err(|error| error.to_string())?
}

/// Returns the batches of the only partition in a Fetch response.
fn fetched_bytes(response: FetchResponse<'_>) -> Result<Vec<u8>, InternalTopicError> {
    let mut results = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    let result = match results.next() {
        Some(result) if result.error_code == 0 => result,
        failed => {
            let code = failed.map(|result| result.error_code);
            return Err(format!("the partition leader returned error code {code:?}").into());
        }
    };

    if let Records::Bytes(bytes) = &result.records {
        Ok(bytes.to_vec())
    } else {
        Ok(Vec::new())
    }
}

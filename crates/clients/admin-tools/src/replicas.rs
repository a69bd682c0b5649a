//! Replica verification. Followers store the leader's batches byte for byte, so replicas can be compared by batch CRC.

use client::{Admin, Error, PartitionMetadata, PoolId, TopicMetadata};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::FetchResponse;
use protocol::wire::Records;
use record::BatchView;
use std::borrow::Cow;
use types::{ErrorCode, Uuid};

/// The first Fetch version that lets consumers fetch from followers (KIP-392). `TOPIC_NAMES_MAX_VERSION` is the last
/// Fetch version that identifies topics by name.
const FOLLOWER_FETCH_MIN_VERSION: i16 = 11;
const TOPIC_NAMES_MAX_VERSION: i16 = 12;
/// The maximum wait time of a Fetch request, in milliseconds. Waiting is necessary because a follower's high watermark
/// trails the leader's: the follower cannot serve new records until its next fetch from the leader returns.
const WAIT_MS: i32 = 1_000;
/// Bytes fetched at a time from each replica.
const READ_BYTES: i32 = 4 << 20;
/// The position of the magic byte, which is the same in every message format.
const MAGIC_POSITION: usize = 16;

/// The offsets and CRC of a record batch, which are used to compare the batch across replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BatchFingerprint {
    base_offset: i64,
    last_offset: i64,
    crc: u32,
}

/// The result of comparing a replica with the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaComparison {
    /// The replica has everything that the leader had when the comparison started.
    Identical,
    /// The replica matches the leader, but its log ends early, at this offset.
    Behind(i64),
    /// The batch at this offset differs from the leader's.
    DivergesAt(i64),
}

/// Compares each follower of a partition with the leader, from the log start offset to the current high watermark.
/// Replicas of a compacted topic may differ, because each broker compacts independently.
///
/// # Errors
/// Fails if a replica cannot be read.
pub async fn compare_replicas(
    admin: &Admin,
    topic: &TopicMetadata,
    partition: &PartitionMetadata,
) -> Result<Vec<(i32, ReplicaComparison)>, Error> {
    let (start, end) = admin
        .client()
        .offset_range(
            &topic.name,
            partition.partition,
            client::Isolation::ReadUncommitted,
        )
        .await?;

    let mut comparisons = Vec::new();
    for &node in &partition.replicas {
        if node != partition.leader {
            let comparison = compare_replica(admin, topic, partition, node, start..end).await?;
            comparisons.push((node, comparison));
        }
    }
    Ok(comparisons)
}

/// Compares the batches of the follower `node` with the leader's, in `offsets`, up to the first difference.
async fn compare_replica(
    admin: &Admin,
    topic: &TopicMetadata,
    partition: &PartitionMetadata,
    node: i32,
    offsets: std::ops::Range<i64>,
) -> Result<ReplicaComparison, Error> {
    let index = partition.partition;
    let mut offset = offsets.start;

    while offset < offsets.end {
        let leader_batches =
            fetch_fingerprints(admin, partition.leader, topic, index, offset).await?;
        let follower_batches = fetch_fingerprints(admin, node, topic, index, offset).await?;

        let Some(follower_last) = follower_batches.last() else {
            return Ok(ReplicaComparison::Behind(offset));
        };
        let Some(leader_last) = leader_batches.last() else {
            break;
        };

        for (leader_batch, follower_batch) in leader_batches.iter().zip(&follower_batches) {
            if leader_batch != follower_batch {
                return Ok(ReplicaComparison::DivergesAt(leader_batch.base_offset));
            }
        }

        // Only the batches that both responses contain have been compared.
        offset = leader_last.last_offset.min(follower_last.last_offset) + 1;
    }

    Ok(ReplicaComparison::Identical)
}

/// Returns the message format of the oldest record on one replica of a partition: 0 or 1 if it was written before
/// Kafka 0.11, and 2 otherwise. Returns `None` if the replica serves no record at the log start offset.
///
/// # Errors
/// Fails if the replica cannot be read.
pub async fn oldest_message_format(
    admin: &Admin,
    topic: &TopicMetadata,
    partition: i32,
    node: i32,
) -> Result<Option<u8>, Error> {
    let isolation = client::Isolation::ReadUncommitted;
    let (start, end) = admin
        .client()
        .offset_range(&topic.name, partition, isolation)
        .await?;
    if start == end {
        return Ok(None);
    }

    // KIP-74: the first batch is returned whatever the limit.
    let bytes = fetch_from_replica(admin, node, topic, partition, start, 1).await?;
    Ok(bytes.get(MAGIC_POSITION).copied())
}

/// Returns the offsets and CRC of the next batches on one replica.
async fn fetch_fingerprints(
    admin: &Admin,
    node: i32,
    topic: &TopicMetadata,
    partition: i32,
    from: i64,
) -> Result<Vec<BatchFingerprint>, Error> {
    let bytes = fetch_from_replica(admin, node, topic, partition, from, READ_BYTES).await?;

    let mut fingerprints = Vec::new();
    let mut rest = &bytes[..];
    while let Ok((batch, after)) = BatchView::parse(rest) {
        fingerprints.push(BatchFingerprint {
            base_offset: batch.header.base_offset.0,
            last_offset: batch.header.last_offset().0,
            crc: batch.header.crc,
        });
        rest = after;
    }
    Ok(fingerprints)
}

/// Fetches batches from one replica. Returns no bytes if the replica does not have the offset `from`.
async fn fetch_from_replica(
    admin: &Admin,
    node: i32,
    topic: &TopicMetadata,
    partition: i32,
    from: i64,
    max_bytes: i32,
) -> Result<Vec<u8>, Error> {
    let context = format!("cannot read {}-{partition} on broker {node}", topic.name);
    let request = fetch_request(topic, partition, from, max_bytes);
    // Later Fetch versions identify a topic only by its ID, so they are of no use without one.
    let newest = if topic.id == Uuid::ZERO {
        TOPIC_NAMES_MAX_VERSION
    } else {
        i16::MAX
    };

    let attempt = async || {
        let channel = admin.client().channel(PoolId::SHARED, node).await?;
        let version =
            channel.negotiate_version::<FetchRequest<'_>>(FOLLOWER_FETCH_MIN_VERSION..=newest)?;
        let frame = channel.send(&request, version).await?;
        extract_batches(&context, &frame.decode()?)
    };
    admin.client().with_retries(&context, attempt).await
}

/// Builds a fetch of one partition, without a session and without a leader epoch.
fn fetch_request(
    topic: &TopicMetadata,
    partition: i32,
    from: i64,
    max_bytes: i32,
) -> FetchRequest<'_> {
    let fetch_partition = FetchPartition {
        partition,
        current_leader_epoch: -1,
        fetch_offset: from,
        partition_max_bytes: max_bytes,
        ..FetchPartition::default()
    };

    FetchRequest {
        max_wait_ms: WAIT_MS,
        min_bytes: 1,
        max_bytes,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic: Cow::Borrowed(&topic.name),
            topic_id: topic.id,
            partitions: vec![fetch_partition],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}

/// Returns the batches of the only partition in a response.
fn extract_batches(context: &str, response: &FetchResponse<'_>) -> Result<Vec<u8>, Error> {
    Error::check_error_code(context, response.error_code, None)?;

    let data = response
        .responses
        .first()
        .and_then(|topic| topic.partitions.first());
    let data = data.ok_or_else(|| Error::empty_response(context))?;

    match ErrorCode::from_code(data.error_code) {
        // A lagging follower does not have this offset yet.
        Some(ErrorCode::OffsetOutOfRange | ErrorCode::OffsetNotAvailable) => {
            return Ok(Vec::new());
        }
        _ => Error::check_error_code(context, data.error_code, None)?,
    }

    Ok(match &data.records {
        Records::Bytes(bytes) => bytes.to_vec(),
        _ => Vec::new(),
    })
}

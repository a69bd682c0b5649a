//! Builds the requests that the load generators send, each in one fixed API version, and parses the fields that they
//! need from the responses.

use super::codec::{Decoder, Encoder};
use super::connection::Request;
use conformance::error::TestError;

/// The request timeout in milliseconds. No request here is expected to reach it.
const TIMEOUT_MS: i32 = 60_000;

/// A partition index paired with a value for that partition. No topic is needed, because each request covers a single
/// topic.
type PerPartition<T> = (i32, T);

fn build_request(key: i16, version: i16, body: Encoder) -> Request {
    Request {
        key,
        version,
        body: body.bytes,
    }
}

/// Parses the partitions of all topics in a response. Returns each partition's index, paired with the value that `read`
/// parses for it.
fn parse_partitions<T>(
    from: &mut Decoder<'_>,
    mut read: impl FnMut(&mut Decoder<'_>) -> Result<T, TestError>,
) -> Result<Vec<PerPartition<T>>, TestError> {
    let topics = from.read_array(|from| {
        from.string()?;
        from.read_array(|from| Ok((from.i32()?, read(from)?)))
    })?;
    Ok(topics.into_iter().flatten().collect())
}

/// Builds a Produce v8 with one batch for each given partition of `topic`.
pub fn produce_request(topic: &str, acks: i16, batches: &[PerPartition<Vec<u8>>]) -> Request {
    let mut to = Encoder::default();
    to.null_string()
        .i16(acks)
        .i32(TIMEOUT_MS)
        .length_prefix(1)
        .string(topic)
        .length_prefix(batches.len());
    for (partition, batch) in batches {
        to.i32(*partition)
            .length_prefix(batch.len())
            .raw_bytes(batch);
    }
    build_request(0, 8, to)
}

/// Parses a Produce response into each partition's error code and base offset.
pub fn parse_produce_response(body: &[u8]) -> Result<Vec<PerPartition<(i16, i64)>>, TestError> {
    parse_partitions(&mut Decoder::new(body), |from| {
        let (error, base) = (from.i16()?, from.i64()?);
        from.i64()?;
        from.i64()?;
        from.read_array(|from| {
            from.i32()?;
            from.string()
        })?;
        from.string()?;
        Ok((error, base))
    })
}

/// Builds a sessionless Fetch v11 for the given partitions and offsets.
pub fn fetch_request(
    topic: &str,
    from: &[PerPartition<i64>],
    wait_ms: i32,
    partition_bytes_max: i32,
) -> Request {
    fetch_request_with_isolation(0, topic, from, wait_ms, partition_bytes_max)
}

/// Like [`fetch_request`], with `read_committed` isolation: it reads up to the last stable offset and lists aborted
/// transactions.
pub fn fetch_committed(
    topic: &str,
    from: &[PerPartition<i64>],
    wait_ms: i32,
    partition_bytes_max: i32,
) -> Request {
    fetch_request_with_isolation(1, topic, from, wait_ms, partition_bytes_max)
}

fn fetch_request_with_isolation(
    isolation: i8,
    topic: &str,
    from: &[PerPartition<i64>],
    wait_ms: i32,
    partition_bytes_max: i32,
) -> Request {
    let mut to = Encoder::default();
    to.i32(-1)
        .i32(wait_ms)
        .i32(1)
        .i32(32 << 20)
        .i8(isolation)
        .i32(0)
        .i32(-1)
        .length_prefix(1)
        .string(topic)
        .length_prefix(from.len());
    for (partition, offset) in from {
        to.i32(*partition)
            .i32(-1)
            .i64(*offset)
            .i64(-1)
            .i32(partition_bytes_max);
    }
    to.length_prefix(0).string("");
    build_request(1, 11, to)
}

/// The Fetch response for one partition.
#[derive(Debug)]
pub struct FetchedPartition {
    /// Error code.
    pub error: i16,
    /// High watermark.
    pub high_watermark: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The producer ID and first offset of each aborted transaction in the records.
    pub aborted: Vec<(i64, i64)>,
    /// The record batches. The last may be incomplete.
    pub records: Vec<u8>,
}

/// Parses the partitions of a Fetch response.
pub fn parse_fetch_response(body: &[u8]) -> Result<Vec<PerPartition<FetchedPartition>>, TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    from.i16()?;
    from.i32()?;
    parse_partitions(&mut from, |from| {
        let (error, high_watermark, stable, _log_start) =
            (from.i16()?, from.i64()?, from.i64()?, from.i64()?);
        let aborted = from.read_array(|from| Ok((from.i64()?, from.i64()?)))?;
        from.i32()?;
        Ok(FetchedPartition {
            error,
            high_watermark,
            stable,
            aborted,
            records: from.bytes()?.to_vec(),
        })
    })
}

/// Builds a ListOffsets v2 for the latest offset of the given partitions.
pub fn latest_offsets_request(topic: &str, indexes: &[i32]) -> Request {
    list_offsets(topic, indexes, -1)
}

/// Builds a ListOffsets v2 for the earliest offset of the given partitions.
pub fn earliest_offsets_request(topic: &str, indexes: &[i32]) -> Request {
    list_offsets(topic, indexes, -2)
}

fn list_offsets(topic: &str, indexes: &[i32], time: i64) -> Request {
    let mut to = Encoder::default();
    to.i32(-1)
        .i8(0)
        .length_prefix(1)
        .string(topic)
        .length_prefix(indexes.len());
    for partition in indexes {
        to.i32(*partition).i64(time);
    }
    build_request(2, 2, to)
}

/// Parses a ListOffsets response into each partition's error code and offset.
pub fn parse_list_offsets_response(
    body: &[u8],
) -> Result<Vec<PerPartition<(i16, i64)>>, TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    parse_partitions(&mut from, |from| {
        let error = from.i16()?;
        from.i64()?;
        Ok((error, from.i64()?))
    })
}

/// Builds an OffsetCommit v5 for a group without members.
pub fn offset_commit(group: &str, topic: &str, offsets: &[PerPartition<i64>]) -> Request {
    let mut to = Encoder::default();
    to.string(group)
        .i32(-1)
        .string("")
        .length_prefix(1)
        .string(topic)
        .length_prefix(offsets.len());
    for (partition, offset) in offsets {
        to.i32(*partition).i64(*offset).string("");
    }
    build_request(8, 5, to)
}

/// Parses an OffsetCommit response into each partition's error code.
pub fn parse_offset_commit_response(body: &[u8]) -> Result<Vec<PerPartition<i16>>, TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    parse_partitions(&mut from, |from| from.i16())
}

/// Builds an OffsetFetch v3.
pub fn offset_fetch(group: &str, topic: &str, indexes: &[i32]) -> Request {
    let mut to = Encoder::default();
    to.string(group)
        .length_prefix(1)
        .string(topic)
        .length_prefix(indexes.len());
    for partition in indexes {
        to.i32(*partition);
    }
    build_request(9, 3, to)
}

/// Parses an OffsetFetch response into each partition's error code and committed offset, which is -1 if there is none.
/// A top-level error is applied to every partition.
pub fn offsets_read(body: &[u8]) -> Result<Vec<PerPartition<(i16, i64)>>, TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    let mut read = parse_partitions(&mut from, |from| {
        let offset = from.i64()?;
        from.string()?;
        Ok((from.i16()?, offset))
    })?;
    let error = from.i16()?;
    if error != 0 {
        read.iter_mut()
            .for_each(|(_, (of_partition, _))| *of_partition = error);
    }
    Ok(read)
}

/// Builds a FindCoordinator v1 for a group. The first such request creates `__consumer_offsets`.
pub fn find_coordinator(group: &str) -> Request {
    find_coordinator_by_type(0, group)
}

/// Builds a FindCoordinator v1 for a transactional ID.
pub fn find_transaction_coordinator(id: &str) -> Request {
    find_coordinator_by_type(1, id)
}

fn find_coordinator_by_type(kind: i8, key: &str) -> Request {
    let mut to = Encoder::default();
    to.string(key).i8(kind);
    build_request(10, 1, to)
}

/// Parses a FindCoordinator response into its error code and node ID.
pub fn parse_find_coordinator(body: &[u8]) -> Result<(i16, i32), TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    let error = from.i16()?;
    from.string()?;
    Ok((error, from.i32()?))
}

/// Builds a non-transactional InitProducerId v1.
pub fn init_producer_id() -> Request {
    let mut to = Encoder::default();
    to.null_string().i32(TIMEOUT_MS);
    build_request(22, 1, to)
}

/// Parses an InitProducerId response into its error code, producer ID and epoch.
pub fn producer_id(body: &[u8]) -> Result<(i16, i64, i16), TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    Ok((from.i16()?, from.i64()?, from.i16()?))
}

/// Builds a CreateTopics v4 for one topic.
pub fn create_topic(
    topic: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> Request {
    let mut to = Encoder::default();
    to.length_prefix(1)
        .string(topic)
        .i32(partitions)
        .i16(replicas)
        .length_prefix(0)
        .length_prefix(configs.len());
    for (key, value) in configs {
        to.string(key).string(value);
    }
    to.i32(TIMEOUT_MS).i8(0);
    build_request(19, 4, to)
}

/// Parses the error codes of a CreateTopics v4 or DeleteTopics v3 response.
pub fn parse_topic_results(
    body: &[u8],
    with_message: bool,
) -> Result<Vec<(String, i16)>, TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    from.read_array(|from| {
        let done = (from.string()?, from.i16()?);
        if with_message {
            from.string()?;
        }
        Ok(done)
    })
}

/// Builds a DeleteTopics v3 for one topic.
pub fn delete_topic(topic: &str) -> Request {
    let mut to = Encoder::default();
    to.length_prefix(1).string(topic).i32(TIMEOUT_MS);
    build_request(20, 3, to)
}

/// Builds a DeleteRecords v1 that deletes everything below the given offset of each partition.
pub fn delete_records(topic: &str, below: &[PerPartition<i64>]) -> Request {
    let mut to = Encoder::default();
    to.length_prefix(1).string(topic).length_prefix(below.len());
    for (partition, offset) in below {
        to.i32(*partition).i64(*offset);
    }
    to.i32(TIMEOUT_MS);
    build_request(21, 1, to)
}

/// Parses a DeleteRecords response into each partition's error code and low watermark.
pub fn records_deleted(body: &[u8]) -> Result<Vec<PerPartition<(i16, i64)>>, TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    parse_partitions(&mut from, |from| {
        let low = from.i64()?;
        Ok((from.i16()?, low))
    })
}

/// Builds a Metadata v4 for all topics.
pub fn metadata_request() -> Request {
    let mut to = Encoder::default();
    to.i32(-1).i8(0);
    build_request(3, 4, to)
}

/// A partition in a Metadata response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// The partition index.
    pub partition: i32,
    /// The leader's node ID, or -1 for none.
    pub leader: i32,
    /// The number of replicas and the number of in-sync replicas.
    pub replicas: (usize, usize),
}

/// Parses a Metadata response into each topic's name and partitions.
pub fn parse_metadata_response(
    body: &[u8],
) -> Result<Vec<(String, Vec<PartitionMetadata>)>, TestError> {
    let mut from = Decoder::new(body);
    from.i32()?;
    from.read_array(|from| {
        from.i32()?;
        from.string()?;
        from.i32()?;
        from.string()
    })?;
    from.string()?;
    from.i32()?;
    from.read_array(|from| {
        from.i16()?;
        let name = from.string()?;
        from.i8()?;
        let partitions = from.read_array(|from| {
            from.i16()?;
            let (partition, leader) = (from.i32()?, from.i32()?);
            let mut count = || from.read_array(|from| from.i32()).map(|ids| ids.len());
            Ok(PartitionMetadata {
                partition,
                leader,
                replicas: (count()?, count()?),
            })
        })?;
        Ok((name, partitions))
    })
}

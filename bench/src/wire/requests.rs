//! The requests that the load generators send.

use super::Writer;

/// The load generator's client ID.
const CLIENT_ID: &str = "bench";

/// An API key and the request version that the benchmark uses for it. The version is non-flexible, and both Kafka 4.4
/// and Thalweg support it.
struct ApiKeyAndVersion(i16, i16);

const PRODUCE: ApiKeyAndVersion = ApiKeyAndVersion(0, 7);
const FETCH: ApiKeyAndVersion = ApiKeyAndVersion(1, 11);
const METADATA: ApiKeyAndVersion = ApiKeyAndVersion(3, 4);
const OFFSET_COMMIT: ApiKeyAndVersion = ApiKeyAndVersion(8, 5);
const OFFSET_FETCH: ApiKeyAndVersion = ApiKeyAndVersion(9, 5);
const FIND_COORDINATOR: ApiKeyAndVersion = ApiKeyAndVersion(10, 1);
const JOIN_GROUP: ApiKeyAndVersion = ApiKeyAndVersion(11, 3);
const HEARTBEAT: ApiKeyAndVersion = ApiKeyAndVersion(12, 2);
const LEAVE_GROUP: ApiKeyAndVersion = ApiKeyAndVersion(13, 1);
const SYNC_GROUP: ApiKeyAndVersion = ApiKeyAndVersion(14, 2);
const CREATE_TOPICS: ApiKeyAndVersion = ApiKeyAndVersion(19, 4);
const DELETE_TOPICS: ApiKeyAndVersion = ApiKeyAndVersion(20, 3);
const CREATE_PARTITIONS: ApiKeyAndVersion = ApiKeyAndVersion(37, 1);
/// DescribeQuorum v0. Unlike the other [`ApiKeyAndVersion`] constants, this is a flexible version, because
/// DescribeQuorum has no non-flexible version.
const DESCRIBE_QUORUM: ApiKeyAndVersion = ApiKeyAndVersion(55, 0);

/// Encodes a request with correlation ID 0, which the sender overwrites.
fn encode_request(api: &ApiKeyAndVersion, body: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut out = Writer(vec![0; 4]);
    out.i16(api.0).i16(api.1).i32(0).string(CLIENT_ID);
    body(&mut out);
    out.finish_frame()
}

/// Encodes a Produce v7 with one batch for each of these partitions.
pub fn produce_request(
    topic: &str,
    acks: i16,
    partitions: impl ExactSizeIterator<Item = i32>,
    batch: &[u8],
) -> Vec<u8> {
    encode_request(&PRODUCE, |out| {
        out.null_string().i16(acks).i32(30_000).array_length(1).string(topic).array_length(partitions.len());
        for partition in partitions {
            out.i32(partition).bytes(batch);
        }
    })
}

/// Encodes a sessionless Fetch v11 for one partition, which waits up to 500 ms for the first byte.
pub fn fetch_request(topic: &str, partition: i32, offset: i64, max_bytes: i32) -> Vec<u8> {
    encode_request(&FETCH, |out| {
        out.i32(-1).i32(500).i32(1).i32(max_bytes).i8(0).i32(0).i32(-1);
        out.array_length(1).string(topic).array_length(1);
        out.i32(partition).i32(-1).i64(offset).i64(-1).i32(max_bytes);
        out.array_length(0).string("");
    })
}

/// Encodes a Metadata v4 for these topics, without auto-creation. With no topics, it is the smallest request that
/// clients routinely send.
pub fn metadata_request(topics: &[&str]) -> Vec<u8> {
    encode_request(&METADATA, |out| {
        out.array_length(topics.len());
        topics.iter().for_each(|topic| {
            out.string(topic);
        });
        out.i8(0);
    })
}

/// Encodes a CreateTopics v4 for one topic with replication factor 1.
pub fn create_topic(topic: &str, partitions: i32, configs: &[(&str, &str)]) -> Vec<u8> {
    encode_request(&CREATE_TOPICS, |out| {
        out.array_length(1).string(topic).i32(partitions).i16(1).array_length(0).array_length(configs.len());
        for (key, value) in configs {
            out.string(key).string(value);
        }
        out.i32(60_000).i8(0);
    })
}

/// Encodes a CreatePartitions v1 that grows one topic to `partitions` partitions.
pub fn create_partitions(topic: &str, partitions: i32) -> Vec<u8> {
    encode_request(&CREATE_PARTITIONS, |out| {
        out.array_length(1).string(topic).i32(partitions).i32(-1).i32(60_000).i8(0);
    })
}

/// Encodes a DeleteTopics v3 for one topic.
pub fn delete_topic(topic: &str) -> Vec<u8> {
    encode_request(&DELETE_TOPICS, |out| {
        out.array_length(1).string(topic).i32(60_000);
    })
}

/// Encodes a FindCoordinator v1 for a group.
pub fn find_coordinator(group: &str) -> Vec<u8> {
    encode_request(&FIND_COORDINATOR, |out| {
        out.string(group).i8(0);
    })
}

/// Encodes a JoinGroup v3 request for a consumer that offers one protocol. The protocol metadata is a placeholder,
/// because the other members of the group are also load generators.
pub fn join_group(group: &str, member: &str) -> Vec<u8> {
    encode_request(&JOIN_GROUP, |out| {
        out.string(group).i32(30_000).i32(30_000).string(member).string("consumer");
        // The protocol metadata is an empty v0 subscription: zeros for the version, topic count and user data length.
        out.array_length(1).string("range").bytes(&[0; 10]);
    })
}

/// Encodes a SyncGroup v2, with the leader's assignments or none.
pub fn sync_group(group: &str, generation: i32, member: &str, assignments: &[(String, Vec<u8>)]) -> Vec<u8> {
    encode_request(&SYNC_GROUP, |out| {
        out.string(group).i32(generation).string(member).array_length(assignments.len());
        for (member, assignment) in assignments {
            out.string(member).bytes(assignment);
        }
    })
}

/// Encodes a Heartbeat v2.
pub fn heartbeat_request(group: &str, generation: i32, member: &str) -> Vec<u8> {
    encode_request(&HEARTBEAT, |out| {
        out.string(group).i32(generation).string(member);
    })
}

/// Encodes an OffsetCommit v5 for a topic's first partition.
pub fn offset_commit(group: &str, generation: i32, member: &str, topic: &str, offset: i64) -> Vec<u8> {
    offset_commit_request(group, generation, member, topic, 1, offset)
}

/// Encodes an OffsetCommit v5 with the same offset for each of a topic's partitions.
pub fn offset_commit_request(
    group: &str,
    generation: i32,
    member: &str,
    topic: &str,
    partitions: i32,
    offset: i64,
) -> Vec<u8> {
    encode_request(&OFFSET_COMMIT, |out| {
        out.string(group).i32(generation).string(member).array_length(1).string(topic).i32(partitions);
        for partition in 0..partitions {
            out.i32(partition).i64(offset).null_string();
        }
    })
}

/// Encodes an OffsetFetch v5 for one partition.
pub fn offset_fetch(group: &str, topic: &str, partition: i32) -> Vec<u8> {
    encode_request(&OFFSET_FETCH, |out| {
        out.string(group).array_length(1).string(topic).array_length(1).i32(partition);
    })
}

/// Encodes a DescribeQuorum v0 for the metadata partition.
pub fn describe_quorum() -> Vec<u8> {
    const METADATA_TOPIC: &str = "__cluster_metadata";
    // Compact arrays and strings encode their length as the actual length plus one.
    encode_request(&DESCRIBE_QUORUM, |out| {
        out.i8(0).i8(2).i8(METADATA_TOPIC.len() as i8 + 1);
        out.0.extend_from_slice(METADATA_TOPIC.as_bytes());
        out.i8(2).i32(0).i8(0).i8(0).i8(0);
    })
}

/// Encodes a LeaveGroup v1.
pub fn leave_group(group: &str, member: &str) -> Vec<u8> {
    encode_request(&LEAVE_GROUP, |out| {
        out.string(group).string(member);
    })
}

#[cfg(test)]
mod tests {
    use super::{fetch_request, metadata_request, produce_request};

    #[test]
    fn a_request_starts_with_its_size() {
        for bytes in [produce_request("t", 1, 0..3, b"batch"), fetch_request("t", 0, 0, 100), metadata_request(&[])] {
            let size = u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
            assert_eq!(size as usize, bytes.len() - 4);
        }
    }
}

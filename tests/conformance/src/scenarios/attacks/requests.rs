//! Hand-encoded requests for the attacks and the well-behaved client.

use conformance::error::{ErrorContext, TestError, ensure};
use conformance::wire::{read_frame, request_frame};
use std::io::Write;
use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

/// The `acks` value for acks=all.
pub(super) const ACKS_ALL: i16 = -1;
/// The correlation ID of every request in this module. One ID is enough because only one request is in flight at a
/// time.
const CORRELATION_ID: i32 = 9;
/// The position of the body in a response.
const RESPONSE_BODY_OFFSET: usize = 4;

/// Returns the current time in milliseconds, for batch timestamps.
#[expect(
    clippy::disallowed_methods,
    reason = "batches need the real time, like those of a real client"
)]
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}

/// Encodes a string with a two-byte length.
pub(super) fn encode_string(text: &[u8]) -> Vec<u8> {
    [
        &i16::try_from(text.len()).unwrap_or(i16::MAX).to_be_bytes()[..],
        text,
    ]
    .concat()
}

/// Encodes an array length.
pub(super) fn encode_array_len(items: usize) -> [u8; 4] {
    i32::try_from(items).unwrap_or(i32::MAX).to_be_bytes()
}

/// Sends a request and returns its response, starting with the correlation ID.
pub(super) fn send_request(
    stream: &mut TcpStream,
    key: i16,
    version: i16,
    body: &[u8],
) -> Result<Vec<u8>, TestError> {
    stream
        .write_all(&request_frame(key, version, CORRELATION_ID, body))
        .context(format!("sending API {key}"))?;
    read_frame(stream).context(format!("API {key} version {version}"))
}

/// Creates a single-partition topic with CreateTopics v2, and returns the error code.
pub(super) fn try_create_topic(
    stream: &mut TcpStream,
    name: &[u8],
    configs: &[(&str, &str)],
) -> Result<i16, TestError> {
    try_create_with_partitions(stream, name, 1, configs)
}

fn try_create_with_partitions(
    stream: &mut TcpStream,
    name: &[u8],
    partitions: i32,
    configs: &[(&str, &str)],
) -> Result<i16, TestError> {
    let mut body = [
        &encode_array_len(1)[..],
        &encode_string(name),
        &partitions.to_be_bytes(),
        &1_i16.to_be_bytes(),
        &encode_array_len(0),
    ]
    .concat();
    body.extend(encode_array_len(configs.len()));
    for (key, value) in configs {
        body.extend(
            [
                encode_string(key.as_bytes()),
                encode_string(value.as_bytes()),
            ]
            .concat(),
        );
    }
    body.extend(30_000_i32.to_be_bytes());
    body.push(0);
    let response = send_request(stream, 19, 2, &body)?;
    // Skip the throttle time, topic count and name.
    read_i16(&response, RESPONSE_BODY_OFFSET + 8 + 2 + name.len())
}

/// Like [`try_create_topic`], but fails on an error code.
pub(super) fn create_topic(
    stream: &mut TcpStream,
    name: &str,
    configs: &[(&str, &str)],
) -> Result<(), TestError> {
    let error = try_create_topic(stream, name.as_bytes(), configs)?;
    ensure(error == 0, || {
        format!("creating {name} failed with error {error}")
    })
}

/// Creates a topic with the given number of partitions.
pub(super) fn create_partitioned_topic(
    stream: &mut TcpStream,
    name: &str,
    partitions: i32,
) -> Result<(), TestError> {
    let error = try_create_with_partitions(stream, name.as_bytes(), partitions, &[])?;
    ensure(error == 0, || {
        format!("creating {name} failed with error {error}")
    })
}

/// Encodes the body of a Produce request (v3 to v8) for partition 0 of `topic`.
pub(super) fn produce_body(topic: &[u8], acks: i16, records: &[u8]) -> Vec<u8> {
    let mut body = [
        &(-1_i16).to_be_bytes()[..],
        &acks.to_be_bytes(),
        &30_000_i32.to_be_bytes(),
    ]
    .concat();
    body.extend(
        [
            &encode_array_len(1)[..],
            &encode_string(topic),
            &encode_array_len(1),
            &0_i32.to_be_bytes(),
            &encode_array_len(records.len()),
        ]
        .concat(),
    );
    body.extend(records);
    body
}

/// Produces to partition 0. Returns the error code and base offset.
pub(crate) fn produce(
    stream: &mut TcpStream,
    topic: &str,
    acks: i16,
    records: &[u8],
) -> Result<(i16, i64), TestError> {
    produce_with_raw_topic_name(stream, topic.as_bytes(), acks, records)
}

/// Like [`produce`], but the topic name may be arbitrary bytes.
pub(super) fn produce_with_raw_topic_name(
    stream: &mut TcpStream,
    topic: &[u8],
    acks: i16,
    records: &[u8],
) -> Result<(i16, i64), TestError> {
    let response = send_request(stream, 0, 7, &produce_body(topic, acks, records))?;
    let at = RESPONSE_BODY_OFFSET + 4 + 2 + topic.len() + 4 + 4;
    Ok((read_i16(&response, at)?, read_i64(&response, at + 2)?))
}

/// Encodes the body of a Fetch v4 for partition 0 that waits up to `wait_ms` for `bytes_min` bytes.
pub(super) fn fetch_body(topic: &str, offset: i64, wait_ms: i32, bytes_min: i32) -> Vec<u8> {
    let mut body = [
        (-1_i32).to_be_bytes(),
        wait_ms.to_be_bytes(),
        bytes_min.to_be_bytes(),
        65_536_i32.to_be_bytes(),
    ]
    .concat();
    body.push(0);
    body.extend(
        [
            &encode_array_len(1)[..],
            &encode_string(topic.as_bytes()),
            &encode_array_len(1),
            &0_i32.to_be_bytes(),
        ]
        .concat(),
    );
    body.extend([&offset.to_be_bytes()[..], &65_536_i32.to_be_bytes()].concat());
    body
}

/// Fetches partition 0 from `offset`, waiting for at least one byte. Returns the partition's response bytes, including
/// the records.
pub(super) fn fetch(
    stream: &mut TcpStream,
    topic: &str,
    offset: i64,
) -> Result<Vec<u8>, TestError> {
    let response = send_request(stream, 1, 4, &fetch_body(topic, offset, 5_000, 1))?;
    // Skip the throttle time, topic count, name, partition count and index.
    let at = RESPONSE_BODY_OFFSET + 4 + 4 + 2 + topic.len() + 4 + 4;
    let error = read_i16(&response, at)?;
    ensure(error == 0, || {
        format!("fetching {topic} from offset {offset} returned error {error}")
    })?;
    Ok(response[at..].to_vec())
}

/// Encodes the body of a ListOffsets v1 for partition 0 of each topic.
pub(super) fn list_offsets_body<T: AsRef<str>>(topics: &[T], time: i64) -> Vec<u8> {
    let mut body = [(-1_i32).to_be_bytes(), encode_array_len(topics.len())].concat();
    for topic in topics {
        body.extend(
            [
                &encode_string(topic.as_ref().as_bytes())[..],
                &encode_array_len(1),
                &0_i32.to_be_bytes(),
            ]
            .concat(),
        );
        body.extend(time.to_be_bytes());
    }
    body
}

/// Sends ListOffsets v1 for partition 0. Returns the error code and offset. A `time` of -1 requests the latest offset.
pub(super) fn list_offset(
    stream: &mut TcpStream,
    topic: &str,
    time: i64,
) -> Result<(i16, i64), TestError> {
    let response = send_request(stream, 2, 1, &list_offsets_body(&[topic], time))?;
    let at = RESPONSE_BODY_OFFSET + 4 + 2 + topic.len() + 4 + 4;
    Ok((read_i16(&response, at)?, read_i64(&response, at + 2 + 8)?))
}

fn read_i16(bytes: &[u8], at: usize) -> Result<i16, TestError> {
    let found = bytes
        .get(at..at + 2)
        .map(|two| i16::from_be_bytes([two[0], two[1]]));
    found.ok_or_else(|| {
        TestError::Failed(format!(
            "a response of {} bytes ends before position {at}",
            bytes.len()
        ))
    })
}

fn read_i64(bytes: &[u8], at: usize) -> Result<i64, TestError> {
    let found = bytes
        .get(at..at + 8)
        .and_then(|eight| eight.try_into().ok())
        .map(i64::from_be_bytes);
    found.ok_or_else(|| {
        TestError::Failed(format!(
            "a response of {} bytes ends before position {at}",
            bytes.len()
        ))
    })
}

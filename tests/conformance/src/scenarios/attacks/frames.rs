//! Attacks with malformed frames (S01, S02, S04 to S07, S09, S10 and S14 in docs/internals/attacks.md). The node may
//! close the sender's connection, but other clients must not be affected. Also tests request pipelining.

use super::monitor::{MAX_RSS_GROWTH_KIB, NodeUnderAttack};
use super::requests::{encode_array_len, encode_string};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::wire::{
    api_versions, connect, expect_close, parse_api_versions, read_frame, request_frame,
};
use std::io::Write;

/// The number of times that each frame is sent.
const SENDS_PER_FRAME: usize = 20;

/// Returns bytes that clients of other protocols might send to the port by mistake.
pub(super) fn non_kafka_payloads() -> Vec<(&'static str, Vec<u8>)> {
    // A ClientHello: record type, version and length, then handshake type, length and version, padded to the declared
    // length.
    let hello = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[0x5a; 507]].concat();
    let noise = (0..256_u32)
        .map(|number| (number.wrapping_mul(2_654_435_761) >> 13) as u8 | 0x80)
        .collect();
    vec![
        (
            "S14 an HTTP request",
            b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        ),
        ("S14 a TLS ClientHello", hello),
        ("S14 an SSH banner", b"SSH-2.0-OpenSSH_9.2\r\n".to_vec()),
        ("S14 noise", noise),
    ]
}

/// Returns the name and bytes of each frame that must close the connection.
fn malformed_frame_cases() -> Vec<(&'static str, Vec<u8>)> {
    let sized = |size: i32, rest: &[u8]| [&size.to_be_bytes()[..], rest].concat();
    let array = |count: i32| count.to_be_bytes();
    // Builds a DescribeCluster v0 request with the given tagged fields section.
    let tags = |section: &[u8]| request_frame(60, 0, 1, &[&[0, 0][..], section].concat());
    let many_tags: Vec<u8> = (0..20_000_u32).flat_map(|_| [5, 0]).collect();
    let mut frames = non_kafka_payloads();
    frames.extend(vec![
        (
            "S01 a size over socket.request.max.bytes",
            sized(i32::MAX, &[0; 64]),
        ),
        ("S02 a negative size", sized(-1, &[0; 16])),
        ("S02 the smallest negative size", sized(i32::MIN, &[])),
        ("S02 an empty frame", sized(0, &[0; 16])),
        (
            "S04 a header that ends after the API key",
            sized(2, &[0, 3]),
        ),
        (
            "S04 a Metadata request with a huge array",
            request_frame(3, 1, 1, &array(i32::MAX)),
        ),
        (
            "S04 a Metadata request with a huge string",
            request_frame(3, 1, 1, &[&array(1)[..], &[0x7f, 0xff], b"x"].concat()),
        ),
        (
            "S04 a null in a non-nullable field",
            request_frame(3, 1, 1, &[&array(1)[..], &[0xff, 0xff]].concat()),
        ),
        (
            "S04 a Metadata v9 request with a compact array of 4 billion",
            request_frame(3, 9, 1, &[0, 0xff, 0xff, 0xff, 0xff, 0x0f]),
        ),
        (
            "S04 a truncated Produce request",
            request_frame(0, 3, 1, &[0xff, 0xff, 0, 1, 0, 0]),
        ),
        (
            "S05 an unterminated varint",
            request_frame(3, 9, 1, &[0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]),
        ),
        (
            "S05 a varint over 32 bits",
            request_frame(3, 9, 1, &[0, 0xff, 0xff, 0xff, 0xff, 0x7f, 0]),
        ),
        (
            "S06 2^31 tagged fields",
            tags(&[0xff, 0xff, 0xff, 0xff, 7, 0, 0]),
        ),
        ("S06 a duplicate tagged field", tags(&[2, 5, 0, 5, 0])),
        (
            "S06 20,000 tagged fields",
            tags(&[&[0xa0, 0x9c, 1][..], &many_tags].concat()),
        ),
        (
            "S07 a million elements of two bytes",
            request_frame(
                3,
                1,
                1,
                &[&encode_array_len(1_000_000)[..], &vec![0; 2_000_000]].concat(),
            ),
        ),
        ("S09 an unknown API key", request_frame(3_000, 0, 1, &[])),
        ("S09 a negative API key", request_frame(-7, 0, 1, &[])),
        (
            "S09 a version that Fetch does not have",
            request_frame(1, 99, 1, &[]),
        ),
        ("S09 a negative version", request_frame(3, -1, 1, &[])),
        (
            "S10 a voter's Vote",
            request_frame(52, 0, 1, &[&[0, 0][..], &[0; 32]].concat()),
        ),
        (
            "S10 a broker's registration",
            request_frame(62, 0, 1, &[0; 64]),
        ),
        (
            "S10 a forwarded request",
            request_frame(58, 0, 1, &[&[0][..], &encode_string(b"x")].concat()),
        ),
        (
            "a string that is not UTF-8",
            request_frame(3, 1, 1, &[&array(1)[..], &[0, 2, 0xff, 0xfe]].concat()),
        ),
    ]);
    frames
}

pub(in super::super) fn malformed_frames(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    for (description, bytes) in malformed_frame_cases() {
        // For these frames, the node may either respond or close the connection. Kafka responds: it replaces invalid
        // UTF-8 and treats an empty topic name as an unknown topic.
        let may_respond = description.ends_with("UTF-8") || description.starts_with("S07");
        for _ in 0..if bytes.len() > 1_000_000 {
            2
        } else {
            SENDS_PER_FRAME
        } {
            let mut stream = connect(&target.node.address)?;
            // The write may fail, because a node that rejects the frame early resets the connection while bytes are
            // still being sent.
            let sent = stream.write_all(&bytes);
            let closed = sent
                .map_err(TestError::from)
                .and_then(|()| expect_close(&mut stream));
            if !may_respond && bytes.len() < 100_000 {
                closed.context(description)?;
            }
        }
        target.await_canary_round_trip().context(description)?;
    }
    // Send half a frame and then stall. The node need not close these connections yet, but it must keep serving other
    // clients.
    let mut halves = Vec::new();
    for _ in 0..SENDS_PER_FRAME {
        let mut stream = connect(&target.node.address)?;
        stream
            .write_all(&[0, 0, 0x10, 0, 0, 3])
            .context("writing half a frame")?;
        halves.push(stream);
    }
    target.finish(context, "malformed frames", MAX_RSS_GROWTH_KIB)
}

/// KIP-511: an ApiVersions request with an unsupported version gets a v0 response that lists the supported versions.
/// Every client can read v0.
pub(in super::super) fn api_versions_downgrade(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let node = context.launch_config()?.start(context)?;
    let mut stream = connect(&node.address)?;
    stream
        .write_all(&request_frame(
            18,
            77,
            5,
            &[0, 4, b'r', b'i', b'g', 2, b'1', 0],
        ))
        .context("ApiVersions 77")?;
    let (error, rows) = parse_api_versions(&read_frame(&mut stream)?, 5)?;
    ensure(error == 35, || {
        format!("error {error}, expected UNSUPPORTED_VERSION (35)")
    })?;
    ensure(
        rows.iter()
            .any(|&(key, _, highest)| key == 18 && highest >= 3),
        || format!("no entry for ApiVersions: {rows:?}"),
    )?;
    let versions = api_versions(&mut stream).context("reusing the connection")?;
    for (key, description) in [
        (0, "Produce"),
        (1, "Fetch"),
        (2, "ListOffsets"),
        (3, "Metadata"),
        (19, "CreateTopics"),
        (22, "InitProducerId"),
    ] {
        ensure(versions.iter().any(|row| row.0 == key), || {
            format!("{description} is not supported: {versions:?}")
        })?;
    }
    // librdkafka treats a broker whose minimum Produce version is above 0 as too new to use.
    ensure(
        versions
            .iter()
            .any(|&(key, lowest, _)| key == 0 && lowest == 0),
        || "Produce must be advertised from version 0".to_owned(),
    )?;
    node.stop()
}

pub(in super::super) fn pipelined_requests(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = context.launch_config()?.start(context)?;
    let mut stream = connect(&node.address)?;
    // Alternate Metadata (slower) and ApiVersions (fast) requests, and split the stream in the middle of a frame.
    let all_topics = (-1_i32).to_be_bytes();
    let frames: Vec<u8> = (0..100)
        .flat_map(|id| {
            if id % 2 == 0 {
                request_frame(3, 1, id, &all_topics)
            } else {
                request_frame(18, 0, id, &[])
            }
        })
        .collect();
    let (start, rest) = frames.split_at(frames.len() / 2 + 3);
    stream
        .write_all(start)
        .and_then(|()| stream.flush())
        .context("writing the first half")?;
    stream.write_all(rest).context("writing the second half")?;
    for id in 0..100_i32 {
        let reply = read_frame(&mut stream).context(format!("reply {id}"))?;
        if reply[..4] != id.to_be_bytes() {
            return fail(format!(
                "response {id} has correlation ID {:?}",
                &reply[..4]
            ));
        }
    }
    node.stop()
}

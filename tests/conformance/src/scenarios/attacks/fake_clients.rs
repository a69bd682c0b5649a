//! Clients that impersonate replicas (S24) or create very many producers and groups (S47), on a listener without
//! authentication, ACLs or quotas.

use super::monitor::{MAX_RSS_GROWTH_KIB, NodeUnderAttack, resident_kib};
use super::requests::{
    ACKS_ALL, create_topic, encode_array_len, encode_string, fetch, list_offset, now_ms, produce,
    produce_body, send_request,
};
use conformance::batch_builder::{HandcraftedBatch, encode_record};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::now;
use conformance::wire::{connect, read_frame, request_frame};
use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The replica IDs that attack S24 claims to have: the node's own ID, two other IDs, and `i32::MAX`.
const FAKE_REPLICA_IDS: [i32; 4] = [1, 2, 7, i32::MAX];
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

/// The number of producer IDs that the resource exhaustion attack (S47) uses. It also creates this many groups.
const PRODUCER_AND_GROUP_COUNT: usize = 100_000;
/// The number of requests in flight.
const MAX_IN_FLIGHT: usize = 200;
/// The memory allowance in bytes for each producer that has written once. [`GROUP_BYTES_MAX`] is the allowance for each
/// group with one committed offset.
const PRODUCER_BYTES_MAX: usize = 512;
const GROUP_BYTES_MAX: usize = 3 << 10;
/// The memory allowance in KiB for processing the produced records and offset commits, on top of the per-producer and
/// per-group allowances. It covers buffers, indexes, and group records not yet on disk.
const MAX_MEMORY_OVERHEAD_KIB: u64 = 32 << 10;
/// The timeout for the whole scenario.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(300);

/// Sends fetches with fake replica IDs. They must return no records, must not affect the high watermark, and must not
/// add replicas to the partition.
pub(in super::super) fn fake_replicas(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut stream = connect(&target.node.address)?;
    create_topic(&mut stream, "followed", &[])?;
    let batch = HandcraftedBatch::new(
        now_ms(),
        &[encode_record(0, None, Some(b"not for replicas"))],
    )
    .encode();
    let (error, first) = produce(&mut stream, "followed", ACKS_ALL, &batch)?;
    ensure(error == 0, || format!("produce returned error {error}"))?;
    for replica in FAKE_REPLICA_IDS {
        // Fetch at an existing offset, at the log end offset, and far beyond it. Each fetch claims that the fake
        // replica has all records before that offset.
        for offset in [first, first + 1, first + 1_000_000] {
            let result = fetch_as_replica(&mut stream, replica, offset)?;
            let description = || format!("replica {replica} at offset {offset} got {result:?}");
            ensure(
                result.0 == NOT_LEADER_OR_FOLLOWER && result.1 == 0,
                description,
            )?;
        }
    }
    target.await_canary_round_trip()?;
    let (_, end) = list_offset(&mut stream, "followed", -1)?;
    ensure(end == first + 1, || {
        format!(
            "the latest offset for consumers is {end}, expected {}",
            first + 1
        )
    })?;
    let fetched = fetch(&mut stream, "followed", first)?;
    ensure(
        fetched
            .windows(16)
            .any(|window| window == b"not for replicas"),
        || "a consumer received no records".to_owned(),
    )?;
    // The Metadata v1 response ends with the replicas and ISR of its only partition.
    let metadata = send_request(
        &mut stream,
        3,
        1,
        &[&encode_array_len(1)[..], &encode_string(b"followed")].concat(),
    )?;
    let replicas = [
        &encode_array_len(1)[..],
        &1_i32.to_be_bytes(),
        &encode_array_len(1),
        &1_i32.to_be_bytes(),
    ]
    .concat();
    ensure(metadata.ends_with(&replicas), || {
        format!("the replicas are now {metadata:?}")
    })?;
    target.finish(context, "fake replicas", MAX_RSS_GROWTH_KIB)
}

/// Sends a Fetch v4 for topic `followed` with a replica ID. Returns the partition's error code and the size of its
/// records.
fn fetch_as_replica(
    stream: &mut TcpStream,
    replica: i32,
    offset: i64,
) -> Result<(i16, usize), TestError> {
    let head = [
        replica.to_be_bytes(),
        0_i32.to_be_bytes(),
        0_i32.to_be_bytes(),
        65_536_i32.to_be_bytes(),
    ]
    .concat();
    let topic = [
        &encode_array_len(1)[..],
        &encode_string(b"followed"),
        &encode_array_len(1),
        &0_i32.to_be_bytes(),
    ]
    .concat();
    let body = [
        &head[..],
        &[0],
        &topic,
        &offset.to_be_bytes(),
        &65_536_i32.to_be_bytes(),
    ]
    .concat();
    let response = send_request(stream, 1, 4, &body)?;
    // The layout is correlation ID, throttle time, counts and topic name, then the partition's index, error code, two
    // offsets, aborted transactions and records.
    let at = 4 + 4 + 4 + 2 + "followed".len() + 4 + 4;
    let error = response
        .get(at..at + 2)
        .map_or(-1, |code| i16::from_be_bytes([code[0], code[1]]));
    let records = response
        .last_chunk::<4>()
        .map_or(0, |len| i32::from_be_bytes(*len));
    let behind = response.len().saturating_sub(at + 2 + 8 + 8 + 4 + 4);
    Ok((error, if records <= 0 { 0 } else { behind }))
}

/// Produces with 100,000 producer IDs and commits with 100,000 groups. Each must use little memory while its state is
/// retained.
pub(in super::super) fn many_producers_and_groups(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(
        context,
        context
            .launch_config()?
            .with_config("offsets.topic.num.partitions", "1"),
    )?;
    let before = resident_kib(&target.node)?;
    let until = now() + SCENARIO_TIMEOUT;
    let mut stream = connect(&target.node.address)?;
    create_topic(&mut stream, "written", &[])?;
    send_pipelined(&mut stream, until, "producers", |number| {
        let mut batch = HandcraftedBatch::new(now_ms(), &[encode_record(0, None, Some(b"v"))]);
        // The node assigns small producer IDs, so IDs from one million up have not been assigned to any producer.
        batch.producer = (1_000_000 + number as i64, 0, 0);
        request_frame(
            0,
            7,
            number as i32,
            &produce_body(b"written", 1, &batch.encode()),
        )
    })?;
    // Records acknowledged with acks=1 become visible once they are on disk.
    let mut end = 0;
    while end < PRODUCER_AND_GROUP_COUNT as i64 {
        end = list_offset(&mut stream, "written", -1)?.1;
        ensure(now() < until, || {
            format!("only {end} of {PRODUCER_AND_GROUP_COUNT} batches are visible")
        })?;
    }
    target.await_canary_round_trip()?;
    let after_producers = resident_kib(&target.node)?;
    // FindCoordinator creates the offsets topic, which the group coordinator needs.
    while send_request(&mut stream, 10, 0, &encode_string(b"group-0"))?.get(4..6) != Some(&[0, 0]) {
        ensure(now() < until, || {
            "timed out waiting for a coordinator".to_owned()
        })?;
    }
    send_pipelined(&mut stream, until, "groups", |number| {
        // OffsetCommit v2 without a generation or member ID: one topic, one partition, offset 5, no metadata.
        let group = [
            encode_string(format!("group-{number}").as_bytes()),
            (-1_i32).to_be_bytes().to_vec(),
            encode_string(b""),
        ]
        .concat();
        let topic = [
            &encode_array_len(1)[..],
            &encode_string(b"written"),
            &encode_array_len(1),
            &0_i32.to_be_bytes(),
            &5_i64.to_be_bytes(),
            &[0xFF, 0xFF],
        ]
        .concat();
        request_frame(
            8,
            2,
            number as i32,
            &[&group[..], &(-1_i64).to_be_bytes(), &topic].concat(),
        )
    })?;
    let (of_producers, of_groups) = (
        after_producers.saturating_sub(before),
        resident_kib(&target.node)?.saturating_sub(after_producers),
    );
    let each = |kib: u64| (kib << 10) / PRODUCER_AND_GROUP_COUNT as u64;
    context.report_measurement(&format!(
        "{} bytes per producer, {} bytes per group",
        each(of_producers),
        each(of_groups)
    ));
    target.finish(
        context,
        &format!("{PRODUCER_AND_GROUP_COUNT} producers and as many groups"),
        ((PRODUCER_AND_GROUP_COUNT * (PRODUCER_BYTES_MAX + GROUP_BYTES_MAX)) >> 10) as u64
            + MAX_MEMORY_OVERHEAD_KIB,
    )
}

/// Sends one request per producer or group in pipelined chunks, and checks that each succeeds in order.
fn send_pipelined(
    stream: &mut TcpStream,
    until: Instant,
    description: &str,
    request: impl Fn(usize) -> Vec<u8>,
) -> Result<(), TestError> {
    for from in (0..PRODUCER_AND_GROUP_COUNT).step_by(MAX_IN_FLIGHT) {
        ensure(now() < until, || {
            format!("timed out after {from} of {PRODUCER_AND_GROUP_COUNT} {description}")
        })?;
        let frames: Vec<u8> = (from..from + MAX_IN_FLIGHT).flat_map(&request).collect();
        stream.write_all(&frames).context(description)?;
        for number in from..from + MAX_IN_FLIGHT {
            let response = read_frame(stream).context(format!("{description}, answer {number}"))?;
            ensure(response[..4] == (number as i32).to_be_bytes(), || {
                format!("{description}: response {number} has the wrong correlation ID")
            })?;
            // Locate the partition's error code from the end of the response. It is the last field of an OffsetCommit
            // response, and is followed by 24 + 4 bytes in a Produce response.
            let from_end = if description == "groups" {
                2
            } else {
                2 + 24 + 4
            };
            let error = response
                .len()
                .checked_sub(from_end)
                .and_then(|at| response.get(at..at + 2));
            ensure(error == Some(&[0, 0]), || {
                format!("{description}: request {number} got {response:?}")
            })?;
        }
    }
    Ok(())
}

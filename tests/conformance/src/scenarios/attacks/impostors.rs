//! Clients that impersonate replicas (S24) or create very many producers and groups (S47), on a listener without
//! authentication, ACLs or quotas.

use super::requests::{ALL, ask, count, create_topic, fetch, list_offset, produce, produce_body, string, wall_ms};
use super::siege::{GROWTH_KIB_MAX, NodeUnderAttack, resident_kib};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::made_batch::{HandcraftedBatch, record};
use conformance::process::now;
use conformance::rig::ScenarioContext;
use conformance::wire::{connect, frame, read_frame};
use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The replica IDs for S24: the node's own, others, and the maximum.
const REPLICAS: [i32; 4] = [1, 2, 7, i32::MAX];
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

/// The number of producer IDs, and of groups, in S47.
const MANY: usize = 100_000;
/// The number of requests in flight.
const AT_ONCE: usize = 200;
/// The memory allowance in bytes for a producer that has written once. The next constant is that for a group with one
/// committed offset.
const PRODUCER_BYTES_MAX: usize = 512;
const GROUP_BYTES_MAX: usize = 3 << 10;
/// The memory allowance in KiB for the records and commits themselves: buffers, indexes, and group records not yet on
/// disk.
const AROUND_KIB_MAX: u64 = 32 << 10;
/// The timeout for the whole scenario.
const DONE: Duration = Duration::from_secs(300);

/// Sends fetches with fake replica IDs. They must return no records, must not affect the high watermark, and must not
/// add replicas to the partition.
pub(in super::super) fn s24_fake_replicas(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let siege = NodeUnderAttack::lay(scene, scene.plan()?)?;
    let mut stream = connect(&siege.node.address)?;
    create_topic(&mut stream, "followed", &[])?;
    let batch = HandcraftedBatch::of(wall_ms(), &[record(0, None, Some(b"not for replicas"))]).bytes();
    let (error, first) = produce(&mut stream, "followed", ALL, &batch)?;
    ensure(error == 0, || format!("producing answers error {error}"))?;
    for replica in REPLICAS {
        // Try an existing offset, the log end offset, and one far beyond it, as if all of that were replicated.
        for offset in [first, first + 1, first + 1_000_000] {
            let said = fetch_as(&mut stream, replica, offset)?;
            let what = || format!("replica {replica} at offset {offset} is answered {said:?}");
            ensure(said.0 == NOT_LEADER_OR_FOLLOWER && said.1 == 0, what)?;
        }
    }
    siege.honest_is_served()?;
    let (_, end) = list_offset(&mut stream, "followed", -1)?;
    ensure(end == first + 1, || format!("consumers see up to {end}, {} is what is there", first + 1))?;
    let came = fetch(&mut stream, "followed", first)?;
    ensure(came.windows(16).any(|window| window == b"not for replicas"), || "a consumer gets nothing".to_owned())?;
    // The Metadata v1 response ends with the replicas and ISR of its only partition.
    let metadata = ask(&mut stream, 3, 1, &[&count(1)[..], &string(b"followed")].concat())?;
    let replicas = [&count(1)[..], &1_i32.to_be_bytes(), &count(1), &1_i32.to_be_bytes()].concat();
    ensure(metadata.ends_with(&replicas), || format!("the replicas are now {metadata:?}"))?;
    siege.lift(scene, "fake replicas", GROWTH_KIB_MAX)
}

/// Sends a Fetch v4 for topic `followed` with a replica ID. Returns the partition's error code and the size of its
/// records.
fn fetch_as(stream: &mut TcpStream, replica: i32, offset: i64) -> Result<(i16, usize), Fault> {
    let head = [replica.to_be_bytes(), 0_i32.to_be_bytes(), 0_i32.to_be_bytes(), 65_536_i32.to_be_bytes()].concat();
    let topic = [&count(1)[..], &string(b"followed"), &count(1), &0_i32.to_be_bytes()].concat();
    let body = [&head[..], &[0], &topic, &offset.to_be_bytes(), &65_536_i32.to_be_bytes()].concat();
    let answer = ask(stream, 1, 4, &body)?;
    // The layout is correlation ID, throttle time, counts and topic name, then the partition's index, error code, two
    // offsets, aborted transactions and records.
    let at = 4 + 4 + 4 + 2 + "followed".len() + 4 + 4;
    let error = answer.get(at..at + 2).map_or(-1, |code| i16::from_be_bytes([code[0], code[1]]));
    let records = answer.last_chunk::<4>().map_or(0, |len| i32::from_be_bytes(*len));
    let behind = answer.len().saturating_sub(at + 2 + 8 + 8 + 4 + 4);
    Ok((error, if records <= 0 { 0 } else { behind }))
}

/// Produces with 100,000 producer IDs and commits with 100,000 groups. Each must use little memory while its state is
/// retained.
pub(in super::super) fn s47_many_producers_and_groups(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let siege = NodeUnderAttack::lay(scene, scene.plan()?.with("offsets.topic.num.partitions", "1"))?;
    let before = resident_kib(&siege.node)?;
    let until = now() + DONE;
    let mut stream = connect(&siege.node.address)?;
    create_topic(&mut stream, "written", &[])?;
    in_flight(&mut stream, until, "producers", |number| {
        let mut batch = HandcraftedBatch::of(wall_ms(), &[record(0, None, Some(b"v"))]);
        // The node assigns small producer IDs, so these are unassigned.
        batch.producer = (1_000_000 + number as i64, 0, 0);
        frame(0, 7, number as i32, &produce_body(b"written", 1, &batch.bytes()))
    })?;
    // Records acknowledged with acks=1 become visible once they are on disk.
    let mut end = 0;
    while end < MANY as i64 {
        end = list_offset(&mut stream, "written", -1)?.1;
        ensure(now() < until, || format!("{end} of {MANY} batches are there"))?;
    }
    siege.honest_is_served()?;
    let after_producers = resident_kib(&siege.node)?;
    // FindCoordinator creates the offsets topic, which the group coordinator needs.
    while ask(&mut stream, 10, 0, &string(b"group-0"))?.get(4..6) != Some(&[0, 0]) {
        ensure(now() < until, || "no coordinator in time".to_owned())?;
    }
    in_flight(&mut stream, until, "groups", |number| {
        // OffsetCommit v2 without a generation or member ID: one topic, one partition, offset 5, no metadata.
        let group =
            [string(format!("group-{number}").as_bytes()), (-1_i32).to_be_bytes().to_vec(), string(b"")].concat();
        let topic =
            [&count(1)[..], &string(b"written"), &count(1), &0_i32.to_be_bytes(), &5_i64.to_be_bytes(), &[0xFF, 0xFF]]
                .concat();
        frame(8, 2, number as i32, &[&group[..], &(-1_i64).to_be_bytes(), &topic].concat())
    })?;
    let (of_producers, of_groups) =
        (after_producers.saturating_sub(before), resident_kib(&siege.node)?.saturating_sub(after_producers));
    let each = |kib: u64| (kib << 10) / MANY as u64;
    scene.figure(&format!("{} bytes a producer, {} bytes a group", each(of_producers), each(of_groups)));
    siege.lift(
        scene,
        &format!("{MANY} producers and as many groups"),
        ((MANY * (PRODUCER_BYTES_MAX + GROUP_BYTES_MAX)) >> 10) as u64 + AROUND_KIB_MAX,
    )
}

/// Sends one request per producer or group in pipelined chunks, and checks that each succeeds in order.
fn in_flight(
    stream: &mut TcpStream,
    until: Instant,
    what: &str,
    request: impl Fn(usize) -> Vec<u8>,
) -> Result<(), Fault> {
    for from in (0..MANY).step_by(AT_ONCE) {
        ensure(now() < until, || format!("{from} of {MANY} {what} in time"))?;
        let frames: Vec<u8> = (from..from + AT_ONCE).flat_map(&request).collect();
        stream.write_all(&frames).during(what)?;
        for number in from..from + AT_ONCE {
            let answer = read_frame(stream).during(format!("{what}, answer {number}"))?;
            ensure(answer[..4] == (number as i32).to_be_bytes(), || format!("{what}: answer {number} is another's"))?;
            // The partition's error code is followed by 24 + 4 bytes in a Produce response, and ends an OffsetCommit
            // response.
            let from_end = if what == "groups" { 2 } else { 2 + 24 + 4 };
            let error = answer.len().checked_sub(from_end).and_then(|at| answer.get(at..at + 2));
            ensure(error == Some(&[0, 0]), || format!("{what}: {number} is answered {answer:?}"))?;
        }
    }
    Ok(())
}

//! Attacks with slow connections and with many connections (S03 and S13 in docs/internals/attacks.md).

use super::monitor::{MAX_RSS_GROWTH_KIB, NodeUnderAttack, resident_kib};
use super::requests::{ACKS_ALL, now_ms, produce};
use conformance::batch_builder::{HandcraftedBatch, encode_record};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::wire::{api_versions, connect, expect_close};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

/// The number of idle connections that the many-connections attack (S13) opens.
const IDLE_CONNECTION_COUNT: u64 = 10_000;
/// The memory allowance per connection, in bytes.
const CONNECTION_BYTES_MAX: u64 = 20 << 10;
/// The number of file descriptors that the test and the node each reserve for files other than the test's connections.
const RESERVED_FDS: u64 = 500;

/// The number of slow connections of each kind.
const SLOW_CONNECTIONS: usize = 100;
/// The number of bytes of a 100 MiB frame that a connection sends before it stalls.
const BYTES_BEFORE_STALL: usize = 256 << 10;
/// The value of `connections.max.idle.ms` in the slow-connections attack (S03).
const IDLE_MS: &str = "2000";
/// The pause between bytes on a connection that sends one byte at a time.
const INTER_BYTE_DELAY: Duration = Duration::from_millis(50);

/// The value of `queued.max.request.bytes` in the partial-frame attack. It has room for exactly one request of size
/// `socket.request.max.bytes`.
const MEMORY_BYTES: usize = 100 << 20;
/// The number of connections that send part of a nearly maximum-size frame.
const PARTIAL_FRAME_CONNECTIONS: usize = 100;
/// The bytes that each partial-frame connection tries to send.
const PARTIAL_FRAME_BYTES: usize = 12 << 20;
/// A sender that makes no progress for this long counts as backpressured.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_millis(50);
/// The size of the well-behaved client's record. It is large enough that its request competes with the attackers for
/// the shared request memory.
const LARGE_RECORD_BYTES: usize = 900_000;

/// Sends more partial frames than fit in the node's request memory. The node's memory use must stay within its
/// documented bound: `queued.max.request.bytes`, plus one frame, plus 16 KiB per connection. The node must also close
/// stalled connections when another client needs the memory.
pub(in super::super) fn partial_large_frames(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = context
        .launch_config()?
        .with_config("queued.max.request.bytes", &MEMORY_BYTES.to_string());
    let target = NodeUnderAttack::start(context, plan)?;
    let announced = (99_i32 << 20).to_be_bytes();
    let (part, mut sent) = (vec![0; 64 << 10], 0);
    let mut giants = Vec::new();
    for number in 0..PARTIAL_FRAME_CONNECTIONS {
        let mut stream = connect(&target.node.address)?;
        stream
            .set_write_timeout(Some(BACKPRESSURE_TIMEOUT))
            .context("write timeout")?;
        stream
            .write_all(&announced)
            .context(format!("giant {number}"))?;
        let mut of_this = 0;
        // Stop when a write fails. The node may either stop reading from this connection or close it while other
        // clients wait for memory; both are valid defenses.
        while of_this < PARTIAL_FRAME_BYTES && stream.write_all(&part).is_ok() {
            of_this += part.len();
        }
        sent += of_this;
        giants.push(stream);
    }
    target.await_canary_round_trip()?;
    // This well-behaved client's frame does not fit in the per-connection buffer, so it needs the shared request memory
    // that the attackers hold.
    let mut honest = connect(&target.node.address)?;
    let batch = HandcraftedBatch::new(
        now_ms(),
        &[encode_record(0, None, Some(&vec![7; LARGE_RECORD_BYTES]))],
    )
    .encode();
    let started = now();
    let (error, _) = produce(&mut honest, "honest", ACKS_ALL, &batch)
        .context("producing a large record during partial large frames")?;
    ensure(error == 0, || {
        format!("a large record was rejected with error {error}")
    })?;
    context.report_measurement(&format!(
        "{PARTIAL_FRAME_CONNECTIONS} connections sent {} MiB of partial frames; a valid record of {LARGE_RECORD_BYTES} bytes was then acknowledged in {} ms",
        sent >> 20,
        (now() - started).as_millis()
    ));
    let bound = (2 * MEMORY_BYTES + PARTIAL_FRAME_CONNECTIONS * (16 << 10)) as u64 >> 10;
    target.finish(context, "half-sent giants", bound + MAX_RSS_GROWTH_KIB)
}

/// Tests half-open clients, clients that stall mid-frame, and clients that send one byte at a time. The node's memory
/// use must depend on the bytes actually sent, not on the declared frame size. Each connection must be closed after its
/// timeout.
pub(in super::super) fn slow_clients(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(
        context,
        context
            .launch_config()?
            .with_config("connections.max.idle.ms", IDLE_MS),
    )?;
    let announced = (99_i32 << 20).to_be_bytes();
    let (mut stalled, mut dripping) = (Vec::new(), Vec::new());
    for _ in 0..SLOW_CONNECTIONS {
        stalled.push(connect(&target.node.address)?);
        let mut half = connect(&target.node.address)?;
        half.write_all(&announced[..2])
            .context("writing half a size prefix")?;
        stalled.push(half);
        let mut drip = connect(&target.node.address)?;
        drip.write_all(&announced)
            .context("writing a size prefix")?;
        dripping.push(drip);
    }
    let mut large = Vec::new();
    for _ in 0..SLOW_CONNECTIONS {
        let mut stream = connect(&target.node.address)?;
        stream
            .write_all(&announced)
            .and_then(|()| stream.write_all(&vec![0; BYTES_BEFORE_STALL]))
            .context("writing part of a frame")?;
        large.push(stream);
    }
    drop(large);
    let until = now() + CLIENT_DEADLINE;
    while !(stalled.is_empty() && dripping.is_empty()) {
        ensure(now() < until, || {
            format!(
                "{} stalled and {} slow clients are still connected",
                stalled.len(),
                dripping.len()
            )
        })?;
        dripping.retain_mut(|stream| {
            stream.write_all(&[0]).is_ok() && !is_closed(stream, Duration::from_millis(1))
        });
        let wait = if stalled.is_empty() {
            INTER_BYTE_DELAY
        } else {
            Duration::from_millis(1)
        };
        stalled.retain_mut(|stream| !is_closed(stream, wait));
        target.await_canary_round_trip()?;
    }
    // The node may buffer the bytes that were sent. Allow twice that amount, because a growing buffer has spare
    // capacity.
    let buffered_kib = (SLOW_CONNECTIONS * BYTES_BEFORE_STALL * 2) as u64 >> 10;
    target.finish(
        context,
        "slow and half-open clients",
        buffered_kib + MAX_RSS_GROWTH_KIB,
    )
}

/// Returns whether the peer closes the connection within `wait`.
fn is_closed(stream: &mut TcpStream, wait: Duration) -> bool {
    stream.set_read_timeout(Some(wait)).is_ok() && expect_close(stream).is_ok()
}

/// Opens 10,000 connections that each send one request and then stay idle.
pub(in super::super) fn ten_thousand_connections(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let connections = raise_fd_limit(context, IDLE_CONNECTION_COUNT)?;
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let before = resident_kib(&target.node)?;
    let started = now();
    let mut open = Vec::new();
    for number in 0..connections {
        let mut stream = connect(&target.node.address).context(format!("connection {number}"))?;
        api_versions(&mut stream).context(format!("connection {number}"))?;
        open.push(stream);
    }
    target.await_canary_round_trip()?;
    let grown = resident_kib(&target.node)?.saturating_sub(before);
    context.report_measurement(&format!(
        "{connections} connections in {} ms cost {} bytes each",
        (now() - started).as_millis(),
        (grown << 10) / connections.max(1)
    ));
    for stream in open.iter_mut().step_by(10) {
        api_versions(stream).context("sending a request on one of many connections")?;
    }
    drop(open);
    target.await_canary_round_trip()?;
    let bound = (connections * CONNECTION_BYTES_MAX) >> 10;
    target.finish(context, "ten thousand connections", bound + (16 << 10))
}

/// Raises the open file limit for this process and the nodes that it starts. Returns how many of the requested
/// connections fit.
pub(in super::super) fn raise_fd_limit(
    context: &ScenarioContext<'_>,
    connections: u64,
) -> Result<u64, TestError> {
    let limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.unwrap_or(u64::MAX);
    let new_limit = (connections + RESERVED_FDS).min(most);
    if limit.current.is_some_and(|current| current < new_limit) {
        let raised = setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(new_limit),
                maximum: limit.maximum,
            },
        );
        raised.map_err(|error| {
            TestError::Failed(format!(
                "raising the open file limit to {new_limit}: {error}"
            ))
        })?;
    }
    let fit = new_limit.saturating_sub(RESERVED_FDS);
    if fit < connections {
        let reason = format!(
            "the open file limit on this machine is {most}: using {fit} connections instead of {connections}"
        );
        context
            .skipped_parts
            .borrow_mut()
            .push(("all_of_them".to_owned(), reason));
    }
    Ok(fit)
}

//! Attacks with slow connections (S03) and many connections (S13).

use super::requests::{ALL, produce, wall_ms};
use super::siege::{GROWTH_KIB_MAX, NodeUnderAttack, resident_kib};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::made_batch::{HandcraftedBatch, record};
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::rig::ScenarioContext;
use conformance::wire::{api_versions, connect, expect_close};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

/// The number of connections in S13.
const CONNECTIONS: u64 = 10_000;
/// The memory allowance per connection, in bytes.
const CONNECTION_BYTES_MAX: u64 = 20 << 10;
/// The allowance for other open files on each side.
const OTHER_FILES: u64 = 500;

/// The number of slow connections of each kind.
const SLOW: usize = 100;
/// The bytes that a connection sends of a 100 MiB frame before it stalls.
const SENT: usize = 256 << 10;
/// `connections.max.idle.ms` for S03.
const IDLE_MS: &str = "2000";
/// The pause between bytes on a connection that sends one byte at a time.
const PAUSE: Duration = Duration::from_millis(50);

/// `queued.max.request.bytes` for the partial large frames: one request of `socket.request.max.bytes`.
const MEMORY_BYTES: usize = 100 << 20;
/// The number of connections that send part of a nearly maximum-size frame.
const GIANTS: usize = 100;
/// The bytes that each partial-frame connection tries to send.
const GIANT_SENT: usize = 12 << 20;
/// A sender that makes no progress for this long counts as backpressured.
const HELD_BACK: Duration = Duration::from_millis(50);
/// The size of a well-behaved client's record, large enough to need the same request memory.
const LARGE_RECORD: usize = 900_000;

/// Sends more partial frames than fit in memory. The node must stay within its stated bound
/// (`queued.max.request.bytes`, plus one frame, plus 16 KiB per connection), and close stalled connections when another
/// client needs the memory.
pub(in super::super) fn s03_half_sent_giants(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plan = scene.plan()?.with("queued.max.request.bytes", &MEMORY_BYTES.to_string());
    let siege = NodeUnderAttack::lay(scene, plan)?;
    let announced = (99_i32 << 20).to_be_bytes();
    let (part, mut sent) = (vec![0; 64 << 10], 0);
    let mut giants = Vec::new();
    for number in 0..GIANTS {
        let mut stream = connect(&siege.node.address)?;
        stream.set_write_timeout(Some(HELD_BACK)).during("write timeout")?;
        stream.write_all(&announced).during(format!("giant {number}"))?;
        let mut of_this = 0;
        // Backpressure and closing the slow connection while others wait are both valid defenses.
        while of_this < GIANT_SENT && stream.write_all(&part).is_ok() {
            of_this += part.len();
        }
        sent += of_this;
        giants.push(stream);
    }
    siege.honest_is_served()?;
    // This client's frame is too large for the connection's own buffer.
    let mut honest = connect(&siege.node.address)?;
    let batch = HandcraftedBatch::of(wall_ms(), &[record(0, None, Some(&vec![7; LARGE_RECORD]))]).bytes();
    let started = now();
    let (error, _) = produce(&mut honest, "honest", ALL, &batch).during("a large record among half-sent giants")?;
    ensure(error == 0, || format!("a large record is refused with error {error}"))?;
    scene.figure(&format!(
        "{GIANTS} giants got {} MiB off; an honest record of {LARGE_RECORD} bytes was then kept in {} ms",
        sent >> 20,
        (now() - started).as_millis()
    ));
    let bound = (2 * MEMORY_BYTES + GIANTS * (16 << 10)) as u64 >> 10;
    siege.lift(scene, "half-sent giants", bound + GROWTH_KIB_MAX)
}

/// Tests half-open clients, clients that stall mid-frame, and clients that send one byte at a time. Memory use must
/// follow the bytes sent, not the declared frame size. Each connection must be closed after its timeout.
pub(in super::super) fn s03_slow_clients(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let siege = NodeUnderAttack::lay(scene, scene.plan()?.with("connections.max.idle.ms", IDLE_MS))?;
    let announced = (99_i32 << 20).to_be_bytes();
    let (mut silent, mut dripping) = (Vec::new(), Vec::new());
    for _ in 0..SLOW {
        silent.push(connect(&siege.node.address)?);
        let mut half = connect(&siege.node.address)?;
        half.write_all(&announced[..2]).during("half a size")?;
        silent.push(half);
        let mut drip = connect(&siege.node.address)?;
        drip.write_all(&announced).during("a size")?;
        dripping.push(drip);
    }
    let mut large = Vec::new();
    for _ in 0..SLOW {
        let mut stream = connect(&siege.node.address)?;
        stream.write_all(&announced).and_then(|()| stream.write_all(&vec![0; SENT])).during("part of a frame")?;
        large.push(stream);
    }
    drop(large);
    let until = now() + CLIENT_DEADLINE;
    while !(silent.is_empty() && dripping.is_empty()) {
        ensure(now() < until, || {
            format!("{} silent and {} slow clients are still there", silent.len(), dripping.len())
        })?;
        dripping.retain_mut(|stream| stream.write_all(&[0]).is_ok() && !is_closed(stream, Duration::from_millis(1)));
        let wait = if silent.is_empty() { PAUSE } else { Duration::from_millis(1) };
        silent.retain_mut(|stream| !is_closed(stream, wait));
        siege.honest_is_served()?;
    }
    // Allow for the bytes sent, doubled for buffer growth.
    let held = (SLOW * SENT * 2) as u64 >> 10;
    siege.lift(scene, "slow and half-open clients", held + GROWTH_KIB_MAX)
}

/// Returns whether the peer closes the connection within `wait`.
fn is_closed(stream: &mut TcpStream, wait: Duration) -> bool {
    stream.set_read_timeout(Some(wait)).is_ok() && expect_close(stream).is_ok()
}

/// Opens 10,000 connections that each send one request and then stay idle.
pub(in super::super) fn s13_ten_thousand_connections(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let connections = raise_files(scene, CONNECTIONS)?;
    let siege = NodeUnderAttack::lay(scene, scene.plan()?)?;
    let before = resident_kib(&siege.node)?;
    let started = now();
    let mut open = Vec::new();
    for number in 0..connections {
        let mut stream = connect(&siege.node.address).during(format!("connection {number}"))?;
        api_versions(&mut stream).during(format!("connection {number}"))?;
        open.push(stream);
    }
    siege.honest_is_served()?;
    let grown = resident_kib(&siege.node)?.saturating_sub(before);
    scene.figure(&format!(
        "{connections} connections in {} ms cost {} bytes each",
        (now() - started).as_millis(),
        (grown << 10) / connections.max(1)
    ));
    for stream in open.iter_mut().step_by(10) {
        api_versions(stream).during("a connection among many")?;
    }
    drop(open);
    siege.honest_is_served()?;
    let bound = (connections * CONNECTION_BYTES_MAX) >> 10;
    siege.lift(scene, "ten thousand connections", bound + (16 << 10))
}

/// Raises the open file limit for this process and the nodes that it starts. Returns how many of the requested
/// connections fit.
pub(in super::super) fn raise_files(scene: &ScenarioContext<'_>, connections: u64) -> Result<u64, Fault> {
    let limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.unwrap_or(u64::MAX);
    let wanted = (connections + OTHER_FILES).min(most);
    if limit.current.is_some_and(|current| current < wanted) {
        let raised = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: limit.maximum });
        raised.map_err(|error| Fault::Failed(format!("raising the limit of open files to {wanted}: {error}")))?;
    }
    let fit = wanted.saturating_sub(OTHER_FILES);
    if fit < connections {
        let why = format!("this machine lets a process open {most} files: {fit} connections instead of {connections}");
        scene.skipped.borrow_mut().push(("all_of_them".to_owned(), why));
    }
    Ok(fit)
}

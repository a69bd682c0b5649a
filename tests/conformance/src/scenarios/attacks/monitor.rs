//! Monitors a node during an attack. Checks that the node stays alive, keeps serving a well-behaved client that
//! produces and fetches, and stays within its limits on memory use and log volume.

use super::requests::{self, ACKS_ALL};
use conformance::batch_builder::{HandcraftedBatch, encode_record};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{CLIENT_DEADLINE, cpu_seconds, now};
use conformance::wire::connect;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The default limit on resident memory growth during an attack, in KiB, as stated in docs/internals/attacks.md.
pub(super) const MAX_RSS_GROWTH_KIB: u64 = 64 << 10;
/// The maximum number of log lines per second that the node may write during an attack. To allow for the lines logged
/// as the attack begins, the check treats the attack as two seconds longer than it was.
const MAX_LOG_LINES_PER_SECOND: u64 = 12;
/// The most CPU time, in seconds, that the node may use while the well-behaved client waits for one produce-and-fetch
/// round trip. The limit is on CPU time because, unlike wall time, it does not depend on machine load.
const MAX_ROUND_TRIP_CPU_SECONDS: f64 = 20.0;
/// The topic used by the well-behaved client, which produces and fetches during the attack to check that the node still
/// serves it.
const CANARY_TOPIC: &str = "honest";

/// A node under attack.
pub(super) struct NodeUnderAttack {
    /// The attacked node.
    pub(super) node: Node,
    baseline_rss_kib: u64,
    baseline_log_lines: usize,
    started_at: std::time::Instant,
    stop_flag: Arc<AtomicBool>,
    round_trips: Arc<AtomicU64>,
    canary_client: JoinHandle<Result<Duration, TestError>>,
}

impl NodeUnderAttack {
    /// Starts the node and the well-behaved client, and takes the memory baseline.
    pub(super) fn start(
        context: &ScenarioContext<'_>,
        plan: LaunchConfig,
    ) -> Result<NodeUnderAttack, TestError> {
        let node = plan.start(context)?;
        let mut stream = connect(&node.address)?;
        requests::create_topic(&mut stream, CANARY_TOPIC, &[])?;
        // Warm up first, so that one-time allocations (buffers, a segment file) are in the baseline.
        round_trip(&mut stream, 0)?;
        let (stop, round_trips) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let (stop_flag, done) = (Arc::clone(&stop), Arc::clone(&round_trips));
        let canary_client = std::thread::Builder::new().name("canary".to_owned());
        let pid = node.child.pid();
        let canary_client = canary_client
            .spawn(move || run_canary_client(&mut stream, pid, &stop_flag, &done))
            .context("starting a thread")?;
        let baseline_rss_kib = reset_peak_rss(node.child.pid())?;
        let baseline_log_lines = node.child.output_text().lines().count();
        Ok(NodeUnderAttack {
            node,
            baseline_rss_kib,
            baseline_log_lines,
            started_at: now(),
            stop_flag: stop,
            round_trips,
            canary_client,
        })
    }

    /// Waits until the well-behaved client has completed at least one more full round trip.
    pub(super) fn await_canary_round_trip(&self) -> Result<(), TestError> {
        let until = now() + 2 * CLIENT_DEADLINE;
        let target_round_trips = self.round_trips.load(Ordering::Relaxed) + 2;
        while self.round_trips.load(Ordering::Relaxed) < target_round_trips
            && !self.canary_client.is_finished()
        {
            ensure(now() < until, || {
                "the well-behaved client has not been served".to_owned()
            })?;
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Ends the attack and checks all limits. `growth_kib_max` is this attack's limit on memory growth.
    pub(super) fn finish(
        self,
        context: &ScenarioContext<'_>,
        attack_name: &str,
        growth_kib_max: u64,
    ) -> Result<(), TestError> {
        self.await_canary_round_trip()?;
        self.stop_flag.store(true, Ordering::Relaxed);
        let slowest = self
            .canary_client
            .join()
            .map_err(|_| TestError::Failed("the well-behaved client panicked".to_owned()))?;
        let slowest = slowest.context(format!("the well-behaved client during {attack_name}"))?;
        let mut node = self.node;
        ensure(node.child.is_alive(), || {
            format!("the node died; output: {}", node.child.output_text())
        })?;
        let grown = peak_rss_kib(node.child.pid())?.saturating_sub(self.baseline_rss_kib);
        let output = node.child.output_text();
        let lines = output
            .lines()
            .count()
            .saturating_sub(self.baseline_log_lines) as u64;
        context.report_measurement(&format!(
            "{attack_name}: resident memory grew by at most {grown} KiB, {lines} log lines; the well-behaved client \
             completed {} round trips, the slowest in {} ms",
            self.round_trips.load(Ordering::Relaxed),
            slowest.as_millis()
        ));
        // The memory and log limits do not apply to Kafka's JVM.
        if node.kind == BrokerKind::Thalweg {
            ensure(grown <= growth_kib_max, || {
                format!(
                    "{attack_name}: resident memory grew by {grown} KiB; the limit is {growth_kib_max} KiB"
                )
            })?;
            let lines_max =
                (now() - self.started_at).as_secs().saturating_add(2) * MAX_LOG_LINES_PER_SECOND;
            ensure(lines <= lines_max, || {
                format!("{attack_name}: {lines} log lines; the limit is {lines_max}")
            })?;
            ensure(!output.contains("panicked"), || {
                format!("{attack_name}: something panicked: {output}")
            })?;
        }
        node.stop()
    }
}

/// Repeatedly produces a record with acks=all and fetches it back, until `stop` is set. Returns the slowest round trip.
fn run_canary_client(
    stream: &mut TcpStream,
    pid: u32,
    stop: &AtomicBool,
    rounds: &AtomicU64,
) -> Result<Duration, TestError> {
    let mut slowest = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        let (started, worked) = (now(), cpu_seconds(pid)?);
        round_trip(stream, rounds.load(Ordering::Relaxed) + 1)?;
        slowest = slowest.max(now() - started);
        let worked = cpu_seconds(pid)? - worked;
        ensure(worked <= MAX_ROUND_TRIP_CPU_SECONDS, || {
            format!("the node used {worked} s of CPU before completing a round trip")
        })?;
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    Ok(slowest)
}

fn round_trip(stream: &mut TcpStream, number: u64) -> Result<(), TestError> {
    let value = format!("honest record {number}");
    let batch = HandcraftedBatch::new(
        requests::now_ms(),
        &[encode_record(0, None, Some(value.as_bytes()))],
    )
    .encode();
    let (error, offset) = requests::produce(stream, CANARY_TOPIC, ACKS_ALL, &batch)?;
    ensure(error == 0, || {
        format!("a valid record was rejected with error {error}")
    })?;
    let fetched = requests::fetch(stream, CANARY_TOPIC, offset)?;
    // Search the response for the produced value. It is the last field of the batch except for the record's header
    // count.
    let was_fetched = fetched
        .windows(value.len())
        .any(|window| window == value.as_bytes());
    ensure(was_fetched, || {
        format!("record {number} at offset {offset} was not fetched back")
    })
}

/// Resets the kernel's peak RSS counter for a process. Returns its current RSS in KiB.
fn reset_peak_rss(pid: u32) -> Result<u64, TestError> {
    let path = format!("/proc/{pid}/clear_refs");
    std::fs::write(&path, "5").context(path)?;
    proc_status_kib(pid, "VmRSS:")
}

fn peak_rss_kib(pid: u32) -> Result<u64, TestError> {
    proc_status_kib(pid, "VmHWM:")
}

fn proc_status_kib(pid: u32, field: &str) -> Result<u64, TestError> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).context(&path)?;
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let value = line
        .and_then(|line| line.split_whitespace().next())
        .and_then(|value| value.parse().ok());
    value.ok_or_else(|| TestError::Failed(format!("{path} has no {field}")))
}

/// Returns the node's current resident memory in KiB.
pub(super) fn resident_kib(node: &Node) -> Result<u64, TestError> {
    proc_status_kib(node.child.pid(), "VmRSS:")
}

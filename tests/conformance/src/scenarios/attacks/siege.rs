//! Monitors a node during an attack: service for a well-behaved client that produces and fetches, memory use, log
//! volume and liveness.

use super::requests::{self, ALL};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::made_batch::{HandcraftedBatch, record};
use conformance::node::{Kind, Node, Plan};
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::rig::ScenarioContext;
use conformance::wire::connect;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The default limit on resident memory growth during an attack, in KiB, as stated in docs/internals/attacks.md.
pub(super) const GROWTH_KIB_MAX: u64 = 64 << 10;
/// The log lines allowed per second of an attack, plus an initial allowance for its start.
const LOG_LINES_PER_SECOND_MAX: u64 = 12;
/// The CPU seconds that the node may use before it completes one round trip of the well-behaved client. Unlike wall
/// time, this does not depend on machine load.
const ROUND_CPU_SECONDS_MAX: f64 = 20.0;
/// The clock ticks per second in `/proc`, on every Linux system.
const TICKS: f64 = 100.0;
/// The topic of the well-behaved client.
const TOPIC: &str = "honest";

/// A node under attack.
pub(super) struct NodeUnderAttack {
    /// The attacked node.
    pub(super) node: Node,
    before_kib: u64,
    lines_before: usize,
    started: std::time::Instant,
    stop: Arc<AtomicBool>,
    rounds: Arc<AtomicU64>,
    honest: JoinHandle<Result<Duration, Fault>>,
}

impl NodeUnderAttack {
    /// Starts the node and the well-behaved client, and takes the memory baseline.
    pub(super) fn lay(scene: &ScenarioContext<'_>, plan: Plan) -> Result<NodeUnderAttack, Fault> {
        let node = plan.start(scene)?;
        let mut stream = connect(&node.address)?;
        requests::create_topic(&mut stream, TOPIC, &[])?;
        // Warm up first, so that one-time allocations (buffers, a segment file) are in the baseline.
        round(&mut stream, 0)?;
        let (stop, rounds) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (asked, done) = (Arc::clone(&stop), Arc::clone(&rounds));
        let honest = std::thread::Builder::new().name("honest".to_owned());
        let pid = node.running.pid();
        let honest = honest.spawn(move || serve_me(&mut stream, pid, &asked, &done)).during("starting a thread")?;
        let before_kib = reset_peak(node.running.pid())?;
        let lines_before = node.running.said().lines().count();
        Ok(NodeUnderAttack { node, before_kib, lines_before, started: now(), stop, rounds, honest })
    }

    /// Waits until the well-behaved client has completed at least one more full round trip.
    pub(super) fn honest_is_served(&self) -> Result<(), Fault> {
        let until = now() + 2 * CLIENT_DEADLINE;
        let wanted = self.rounds.load(Ordering::Relaxed) + 2;
        while self.rounds.load(Ordering::Relaxed) < wanted && !self.honest.is_finished() {
            ensure(now() < until, || "the honest client has not been served".to_owned())?;
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Ends the attack and checks all limits. `growth_kib_max` is this attack's limit on memory growth.
    pub(super) fn lift(self, scene: &ScenarioContext<'_>, what: &str, growth_kib_max: u64) -> Result<(), Fault> {
        self.honest_is_served()?;
        self.stop.store(true, Ordering::Relaxed);
        let slowest = self.honest.join().map_err(|_| Fault::Failed("the honest client panicked".to_owned()))?;
        let slowest = slowest.during(format!("an honest client beside {what}"))?;
        let mut node = self.node;
        ensure(node.running.is_alive(), || format!("the node died; it said: {}", node.running.said()))?;
        let grown = peak_kib(node.running.pid())?.saturating_sub(self.before_kib);
        let said = node.running.said();
        let lines = said.lines().count().saturating_sub(self.lines_before) as u64;
        scene.figure(&format!(
            "{what}: at most {grown} KiB more resident, {lines} log lines; an honest client was served {} times, \
             at worst in {} ms",
            self.rounds.load(Ordering::Relaxed),
            slowest.as_millis()
        ));
        // The memory and log limits do not apply to Kafka's JVM.
        if node.kind == Kind::Thalweg {
            ensure(grown <= growth_kib_max, || {
                format!("{what}: resident memory grew by {grown} KiB, {growth_kib_max} are its bound")
            })?;
            let lines_max = (now() - self.started).as_secs().saturating_add(2) * LOG_LINES_PER_SECOND_MAX;
            ensure(lines <= lines_max, || format!("{what}: {lines} log lines, {lines_max} are the bound"))?;
            ensure(!said.contains("broke an invariant") && !said.contains("panicked"), || {
                format!("{what}: something panicked: {said}")
            })?;
        }
        node.stop()
    }
}

/// Repeatedly produces a record with acks=all and fetches it back, until `stop` is set. Returns the slowest round trip.
fn serve_me(stream: &mut TcpStream, pid: u32, stop: &AtomicBool, rounds: &AtomicU64) -> Result<Duration, Fault> {
    let mut slowest = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        let (started, worked) = (now(), cpu_seconds(pid)?);
        round(stream, rounds.load(Ordering::Relaxed) + 1)?;
        slowest = slowest.max(now() - started);
        let worked = cpu_seconds(pid)? - worked;
        ensure(worked <= ROUND_CPU_SECONDS_MAX, || format!("the node worked for {worked} s before it served a round"))?;
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    Ok(slowest)
}

/// Returns the CPU time that a process has used, in seconds.
fn cpu_seconds(pid: u32) -> Result<f64, Fault> {
    let path = format!("/proc/{pid}/stat");
    let text = std::fs::read_to_string(&path).during(&path)?;
    // The process name ends at the last parenthesis. The 12th and 13th fields after it are user and system time.
    let fields = text.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
    let ticks: Vec<f64> = fields.filter_map(|field| field.parse().ok()).collect();
    ensure(ticks.len() == 2, || format!("{path} says {text}"))?;
    Ok(ticks.iter().sum::<f64>() / TICKS)
}

fn round(stream: &mut TcpStream, number: u64) -> Result<(), Fault> {
    let value = format!("honest record {number}");
    let batch = HandcraftedBatch::of(requests::wall_ms(), &[record(0, None, Some(value.as_bytes()))]).bytes();
    let (error, offset) = requests::produce(stream, TOPIC, ALL, &batch)?;
    ensure(error == 0, || format!("an honest record is refused with error {error}"))?;
    let fetched = requests::fetch(stream, TOPIC, offset)?;
    // The value is at the end of the batch, followed only by the header count.
    let came_back = fetched.windows(value.len()).any(|window| window == value.as_bytes());
    ensure(came_back, || format!("record {number} at offset {offset} did not come back"))
}

/// Resets the kernel's peak RSS counter for a process. Returns its current RSS in KiB.
fn reset_peak(pid: u32) -> Result<u64, Fault> {
    let path = format!("/proc/{pid}/clear_refs");
    std::fs::write(&path, "5").during(path)?;
    status_kib(pid, "VmRSS:")
}

fn peak_kib(pid: u32) -> Result<u64, Fault> {
    status_kib(pid, "VmHWM:")
}

fn status_kib(pid: u32, field: &str) -> Result<u64, Fault> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).during(&path)?;
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let figure = line.and_then(|line| line.split_whitespace().next()).and_then(|figure| figure.parse().ok());
    figure.ok_or_else(|| Fault::Failed(format!("{path} has no {field}")))
}

/// Returns the node's current resident memory in KiB.
pub(super) fn resident_kib(node: &Node) -> Result<u64, Fault> {
    status_kib(node.running.pid(), "VmRSS:")
}

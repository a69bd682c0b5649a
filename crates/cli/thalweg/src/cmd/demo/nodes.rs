//! Multi-node demo. Each node is a separate process, and one is killed halfway through.

use super::rides::{self, DemoPlan, RidesReport};
use crate::cmd::local_cluster::{LocalCluster, NodeSpec, ReservedPort};
use cli_common::output::Failure;
use cli_common::runtime::block_on;
use client::{Admin, Client, ClientOptions, Producer, ProducerOptions, ProducerRecord};
use config::Properties;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::{Duration, Instant};

/// The topic used to measure how long partitions are unavailable after a node is killed. It has enough partitions for
/// every node to lead some.
const PROBE_TOPIC: &str = "demo-pulse";
const PROBE_PARTITIONS: i32 = 6;
/// Interval between checks of whether half of the events have been sent.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The port of the default bootstrap address.
const DEFAULT_PORT: u16 = 9092;

/// The effect of killing a node.
pub(super) struct NodeKillReport {
    pub(super) node: i32,
    /// Number of events sent before the kill.
    pub(super) events_before_kill: u64,
    /// The longest gap between acknowledgements on any partition after the kill.
    pub(super) max_ack_gap: Duration,
}

/// Starts `count` nodes under `data`, and waits until all are ready. If `prefers_default_port` is true, the first node
/// listens on the default port, provided that the port is free.
pub(super) fn start(
    count: i32,
    data: &Path,
    prefers_default_port: bool,
) -> Result<LocalCluster, Failure> {
    let mut default_port = if prefers_default_port {
        ReservedPort::new(DEFAULT_PORT).ok()
    } else {
        None
    };

    let mut specs = Vec::new();
    for _ in 0..count {
        let port = match default_port.take() {
            Some(port) => port,
            None => ReservedPort::any()?,
        };
        specs.push(NodeSpec {
            port,
            configs: Properties::default(),
        });
    }

    let mut cluster = LocalCluster::prepare(data, specs, false)?;
    block_on(cluster.start())?;
    Ok(cluster)
}

/// Sends the events, kills a node halfway through, and restarts it after all events are verified.
pub(super) async fn run_with_node_kill(
    cluster: &mut LocalCluster,
    plan: &DemoPlan,
) -> Result<(RidesReport, NodeKillReport), Failure> {
    let timing = Arc::new(AckGapTracker::default());
    let probe = {
        let timing = Arc::clone(&timing);
        let bootstrap = plan.bootstrap.clone();
        run_on_thread("pulse", move || block_on(time_records(&bootstrap, &timing)))?
    };
    let events = {
        let plan = plan.clone();
        run_on_thread("demo", move || rides::run(&plan))?
    };

    let (report, killed) = kill_halfway(cluster, plan, &timing, async {
        events.await.map_err(internal_error)?
    })
    .await?;
    let (node, events_before_kill) = killed;

    timing.is_finished.store(true, Ordering::Release);
    probe.await.map_err(internal_error)??;
    let max_ack_gap = Duration::from_micros(timing.max_gap_us.load(Ordering::Acquire));

    cluster.restart(node).await?;
    Ok((
        report,
        NodeKillReport {
            node,
            events_before_kill,
            max_ack_gap,
        },
    ))
}

/// Waits for `events` to finish, and kills a leader once half of them are sent. Returns their report, and the result
/// of [`kill_a_leader`].
async fn kill_halfway(
    cluster: &mut LocalCluster,
    plan: &DemoPlan,
    timing: &AckGapTracker,
    events: impl Future<Output = Result<RidesReport, Failure>>,
) -> Result<(RidesReport, (i32, u64)), Failure> {
    let mut events = pin!(events);
    let mut ticker = tokio::time::interval(POLL_INTERVAL);

    loop {
        tokio::select! {
            report = &mut events => {
                // The events finished before a tick saw the halfway point. The probe can still measure the outage.
                let report = report?;
                return Ok((report, kill_a_leader(cluster, plan, timing).await?));
            }
            _ = ticker.tick() => {}
        }

        if plan.progress.position() >= plan.records / 2 {
            let killed = kill_a_leader(cluster, plan, timing).await?;
            return Ok((events.await?, killed));
        }
    }
}

/// Sends SIGKILL to the leader of partition 0. Returns its node ID and the number of events sent so far.
async fn kill_a_leader(
    cluster: &mut LocalCluster,
    plan: &DemoPlan,
    timing: &AckGapTracker,
) -> Result<(i32, u64), Failure> {
    let client = Client::connect(&plan.bootstrap, ClientOptions::default()).await?;
    let topic = Admin::new(client).describe_topic(&plan.topic).await?;

    let leader = topic
        .partitions
        .first()
        .map(|partition| partition.leader)
        .filter(|leader| *leader >= 0);
    let leader = leader.ok_or_else(|| Failure::msg("partition 0 has no leader"))?;

    let events_sent = plan.progress.position();
    timing.max_gap_us.store(0, Ordering::Release);
    cluster.kill(leader)?;
    Ok((leader, events_sent))
}

/// Tracks the longest time between two consecutive produce acknowledgements.
#[derive(Default)]
struct AckGapTracker {
    is_finished: AtomicBool,
    max_gap_us: AtomicU64,
}

/// Measures the gaps between acknowledgements. Sends records one at a time to each partition of `PROBE_TOPIC`, until
/// `timing` is marked as finished.
async fn time_records(bootstrap: &str, timing: &Arc<AckGapTracker>) -> Result<(), Failure> {
    let client = Client::connect(bootstrap, ClientOptions::default()).await?;
    rides::ensure_topic(&client, PROBE_TOPIC, PROBE_PARTITIONS, 3).await?;
    let options = ProducerOptions {
        linger: Duration::ZERO,
        ..ProducerOptions::default()
    };
    let producer = Rc::new(Producer::new(client, options).await?);

    let tasks = LocalSet::new();
    let mut probes = Vec::new();
    for partition in 0..PROBE_PARTITIONS {
        let probe = time_partition(Rc::clone(&producer), partition, Arc::clone(timing));
        probes.push(tasks.spawn_local(probe));
    }

    let run = async {
        for task in probes {
            task.await.map_err(internal_error)??;
        }
        Ok(())
    };
    tasks.run_until(run).await
}

/// Sends records to one partition, one at a time, and records the longest gap between two acknowledgements.
async fn time_partition(
    producer: Rc<Producer>,
    partition: i32,
    timing: Arc<AckGapTracker>,
) -> Result<(), Failure> {
    let record = ProducerRecord {
        partition: Some(partition),
        value: Some(b"pulse"),
        ..ProducerRecord::default()
    };

    let mut last_ack = Instant::now();
    loop {
        // Send one more record after the stop flag is set, so that an outage that is still in progress is measured to
        // its end.
        let is_last = timing.is_finished.load(Ordering::Acquire);
        producer.send(PROBE_TOPIC, &record).await?.wait().await?;

        let gap_us = u64::try_from(last_ack.elapsed().as_micros()).unwrap_or(u64::MAX);
        timing.max_gap_us.fetch_max(gap_us, Ordering::AcqRel);
        last_ack = Instant::now();

        if is_last {
            return Ok(());
        }
    }
}

/// Runs `work` on a new thread.
pub(super) fn run_on_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<oneshot::Receiver<T>, Failure> {
    let (done, outcome) = oneshot::channel();
    let thread = std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || drop(done.send(work())));
    thread.map_err(|error| Failure::msg(format!("cannot start a thread: {error}")))?;
    Ok(outcome)
}

pub(super) fn internal_error<E>(_: E) -> Failure {
    Failure::msg("internal error in the demo")
}

//! Multi-node demo. Each node is a separate process, and one is killed halfway through.

use super::DEFAULT_ADDRESS;
use super::rides::{self, DemoPlan, RidesReport};
use crate::cmd::storage::{check_config, format_with_cluster_id};
use cli_common::output::Failure;
use cli_common::runtime::block_on;
use client::{Admin, Client, ClientOptions, Producer, ProducerOptions, ProducerRecord};
use config::Properties;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::{Duration, Instant};
use types::Uuid;

/// The topic used to measure how long partitions are unavailable after a node is killed. It has enough partitions for
/// every node to lead some.
const PROBE_TOPIC: &str = "demo-pulse";
const PROBE_PARTITIONS: i32 = 6;
/// Interval between checks of whether half of the events have been sent.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The node processes.
pub(super) struct DemoCluster {
    members: Vec<NodeProcess>,
}

struct NodeProcess {
    id: i32,
    /// The client listener address.
    address: SocketAddr,
    dir: PathBuf,
    process: Option<Child>,
}

/// The effect of killing a node.
pub(super) struct NodeKillReport {
    pub(super) node: i32,
    /// Number of events sent before the kill.
    pub(super) events_before_kill: u64,
    /// The longest gap between acknowledgements on any partition after the kill.
    pub(super) max_ack_gap: Duration,
}

impl DemoCluster {
    /// Formats and starts nodes 1 to `count` under `data`, and waits until all are ready. If `may` is true, the first
    /// node listens on the default port, provided that the port is free.
    pub(super) fn start(count: i32, data: &Path, cluster_id: Uuid, may: bool) -> Result<DemoCluster, Failure> {
        let addresses = free_addresses(2 * count, may)?;
        let (for_clients, for_controllers) = addresses.split_at(addresses.len() / 2);
        let voters: Vec<String> = (1..).zip(for_controllers).map(|(id, address)| format!("{id}@{address}")).collect();
        let mut nodes = DemoCluster { members: Vec::new() };
        for ((id, address), controller) in (1..).zip(for_clients).zip(for_controllers) {
            let dir = data.join(format!("node-{id}"));
            std::fs::create_dir_all(&dir).map_err(path_error(&dir))?;
            let mut properties = Properties::default();
            for (name, value) in [
                ("process.roles", "broker,controller".to_owned()),
                ("node.id", id.to_string()),
                ("controller.quorum.voters", voters.join(",")),
                ("listeners", format!("PLAINTEXT://{address},CONTROLLER://{controller}")),
                ("controller.listener.names", "CONTROLLER".to_owned()),
                ("log.dirs", dir.join("data").display().to_string()),
            ] {
                properties.set(name, value);
            }
            let config = check_config(&properties, "the demo", |warning| tracing::warn!("{warning}"))?;
            format_with_cluster_id(&config, cluster_id)?;
            let text: String = properties.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
            let file = dir.join("server.properties");
            std::fs::write(&file, text).map_err(path_error(&file))?;
            nodes.members.push(NodeProcess { id, address: *address, dir, process: None });
        }
        nodes.members.iter_mut().try_for_each(NodeProcess::spawn)?;
        nodes.members.iter_mut().try_for_each(NodeProcess::wait_ready)?;
        Ok(nodes)
    }

    /// Returns the bootstrap addresses.
    pub(super) fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self.members.iter().map(|member| member.address.to_string()).collect();
        addresses.join(",")
    }

    /// Sends the events, kills a node halfway through, and restarts it after all events are verified.
    pub(super) async fn run_with_node_kill(
        &mut self,
        plan: &DemoPlan,
    ) -> Result<(RidesReport, NodeKillReport), Failure> {
        let timing = Arc::new(AckGapTracker::default());
        let timed = {
            let (timing, bootstrap) = (Arc::clone(&timing), plan.bootstrap.clone());
            run_on_thread("pulse", move || block_on(time_records(&bootstrap, &timing)))?
        };
        let mut events = {
            let plan = plan.clone();
            run_on_thread("demo", move || rides::run(&plan))?
        };
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        let mut killed = None;
        let report = loop {
            tokio::select! {
                report = &mut events => break report.map_err(internal_error)??,
                _ = ticker.tick() => {
                    if killed.is_none() && plan.progress.position() >= plan.records / 2 {
                        killed = Some(self.kill_a_leader(plan, &timing).await?);
                    }
                }
            }
        };
        let (node, events_before_kill) = match killed {
            Some(killed) => killed,
            None => self.kill_a_leader(plan, &timing).await?,
        };
        timing.is_finished.store(true, Ordering::Release);
        timed.await.map_err(internal_error)??;
        let max_ack_gap = Duration::from_micros(timing.max_gap_us.load(Ordering::Acquire));
        let member = self.members.iter_mut().find(|member| member.id == node).ok_or_else(|| internal_error(()))?;
        member.spawn()?;
        member.wait_ready()?;
        Ok((report, NodeKillReport { node, events_before_kill, max_ack_gap }))
    }

    /// Sends SIGKILL to the leader of partition 0. Returns its node ID and the number of events sent so far.
    async fn kill_a_leader(&mut self, plan: &DemoPlan, timing: &AckGapTracker) -> Result<(i32, u64), Failure> {
        let client = Client::connect(&plan.bootstrap, ClientOptions::default()).await?;
        let topic = Admin::new(client).describe_topic(&plan.topic).await?;
        let leader = topic.partitions.first().map(|partition| partition.leader);
        let member = self.members.iter_mut().find(|member| Some(member.id) == leader);
        let member = member.ok_or_else(|| Failure::msg("partition 0 has no leader"))?;
        let after = plan.progress.position();
        timing.max_gap_us.store(0, Ordering::Release);
        if let Some(mut process) = member.process.take() {
            process.kill().and_then(|()| process.wait()).map_err(path_error(&member.dir))?;
        }
        Ok((member.id, after))
    }
}

impl Drop for DemoCluster {
    /// Stops all running nodes.
    fn drop(&mut self) {
        let mut running: Vec<Child> = self.members.iter_mut().filter_map(|member| member.process.take()).collect();
        for process in &running {
            let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
            // A node that has already exited needs no signal.
            let _has_ended = pid.map(|pid| kill_process(pid, Signal::TERM));
        }
        for process in &mut running {
            if let Err(error) = process.wait() {
                eprintln!("thalweg: failed to wait for a node to exit: {error}");
            }
        }
    }
}

impl NodeProcess {
    fn spawn(&mut self) -> Result<(), Failure> {
        let log = self.dir.join("log");
        let log = File::options().create(true).append(true).open(&log).map_err(path_error(&log))?;
        let executable = std::env::current_exe().map_err(path_error(Path::new("thalweg")))?;
        let mut command = Command::new(&executable);
        command.arg("server").arg("--config").arg(self.dir.join("server.properties"));
        // Use a separate process group, so terminal signals reach only the demo, which then stops its nodes.
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).process_group(0);
        self.process = Some(command.spawn().map_err(path_error(&executable))?);
        Ok(())
    }

    /// Waits for the node to print its `ready` line.
    fn wait_ready(&mut self) -> Result<(), Failure> {
        let output = self.process.as_mut().and_then(|process| process.stdout.as_mut());
        let mut line = String::new();
        if let Some(output) = output {
            BufReader::new(output).read_line(&mut line).map_err(path_error(&self.dir))?;
        }
        if line.starts_with("ready") {
            return Ok(());
        }
        let log = std::fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let last = log.lines().last().unwrap_or("no log output");
        Err(Failure::msg(format!("node {} failed to start: {last}", self.id)))
    }
}

/// Returns `count` unused local addresses. If `default` is true and `DEFAULT_ADDRESS` is free, that address comes
/// first.
fn free_addresses(count: i32, default: bool) -> Result<Vec<SocketAddr>, Failure> {
    let first = default.then(|| TcpListener::bind(DEFAULT_ADDRESS).ok()).flatten().map(Ok);
    let others = std::iter::repeat_with(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
    let bound: Result<Vec<TcpListener>, _> =
        first.into_iter().chain(others).take(count.unsigned_abs() as usize).collect();
    let addresses = bound.and_then(|all| all.iter().map(TcpListener::local_addr).collect());
    addresses.map_err(|error| Failure::msg(format!("failed to find a free port: {error}")))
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
    let options = ProducerOptions { linger: Duration::ZERO, ..ProducerOptions::default() };
    let producer = Rc::new(Producer::new(client, options).await?);
    let tasks = LocalSet::new();
    let all: Vec<_> = (0..PROBE_PARTITIONS)
        .map(|partition| tasks.spawn_local(time_partition(Rc::clone(&producer), partition, Arc::clone(timing))))
        .collect();
    let run = async {
        for task in all {
            task.await.map_err(internal_error)??;
        }
        Ok(())
    };
    tasks.run_until(run).await
}

async fn time_partition(producer: Rc<Producer>, partition: i32, timing: Arc<AckGapTracker>) -> Result<(), Failure> {
    let record = ProducerRecord { partition: Some(partition), value: Some(b"pulse"), ..ProducerRecord::default() };
    let mut confirmed = Instant::now();
    loop {
        // Send one more record after the stop flag is set, so that an outage that is still in progress is measured to
        // its end.
        let is_last = timing.is_finished.load(Ordering::Acquire);
        producer.send(PROBE_TOPIC, &record).await?.wait().await?;
        let gap = u64::try_from(confirmed.elapsed().as_micros()).unwrap_or(u64::MAX);
        timing.max_gap_us.fetch_max(gap, Ordering::AcqRel);
        confirmed = Instant::now();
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
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || drop(done.send(work())));
    thread.map_err(|error| Failure::msg(format!("cannot start a thread: {error}")))?;
    Ok(outcome)
}

pub(super) fn internal_error<E>(_: E) -> Failure {
    Failure::msg("internal error in the demo")
}

fn path_error(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::msg(format!("{}: {error}", path.display()))
}

//! A cluster of real processes, and a `read_committed` consumer that survives the loss of any node.

use crate::committed::read_committed_records;
use crate::volume::PowerLossMode::{JournalKept, JournalLost};
use crate::volume::{self, Volume};
use crate::wire::connection::{Connection, Request};
use crate::wire::messages;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::network::{Network, NetworkPartitionDirection};
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, last_lines, poll_until};
use std::path::{Path, PathBuf};

/// The replication factor of every topic, and the default number of nodes.
const REPLICATION_FACTOR: i16 = 3;
/// The size of a node's dedicated file system, if it has one.
const VOLUME_MIB: u64 = 512;
/// The space that remains on a full disk. A node's disk reserve must be larger.
const FULL_DISK_FREE_MIB: u64 = 48;
const SLOW_LINK_KBIT_PER_SECOND: u32 = 1_000;
const FETCH_BYTES_MAX: i32 = 1 << 20;

/// A fault injected into a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Terminate,
    /// SIGSTOP: the node's machine stays reachable, but the process stops responding.
    Pause,
    /// A network partition.
    Isolate(NetworkPartitionDirection),
    /// A power loss.
    PowerLoss(volume::PowerLossMode),
    /// A disk failure: every file system call fails. The node's process keeps running until the test recovers the node.
    DiskFailure,
    /// A simultaneous power loss on all nodes.
    ClusterPowerLoss(volume::PowerLossMode),
    /// A link that carries only [`SLOW_LINK_KBIT_PER_SECOND`] in each direction.
    SlowLink,
    /// A disk on which every write blocks.
    HungDisk,
    /// A disk that another program has filled up to [`FULL_DISK_FREE_MIB`].
    FullDisk,
}

/// The sequence of power losses that a run injects: five on a single node and one on all nodes.
pub const POWER_LOSSES: [NodeFault; 6] = [
    NodeFault::PowerLoss(JournalLost),
    NodeFault::ClusterPowerLoss(JournalLost),
    NodeFault::PowerLoss(JournalKept),
    NodeFault::PowerLoss(JournalLost),
    NodeFault::PowerLoss(JournalKept),
    NodeFault::PowerLoss(JournalLost),
];

/// The nodes to restart in turn, to upgrade a cluster from [`Cluster::start_with_version`] and then roll it back.
pub const UPGRADE_AND_ROLLBACK: [i32; 6] = [1, 2, 3, 1, 2, 3];

/// How the nodes are isolated from each other. This determines which faults can be injected into a single node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeIsolation {
    /// Each node has its own process, and shares the network and file system with the other nodes.
    Process,
    /// Each node has its own network namespace, so that network partitions can be injected.
    NetworkNamespace,
    /// Each node has its own file system, so that power losses can be injected.
    Volume,
    /// Each node has its own network namespace and file system.
    Machine,
}

struct ClusterNode {
    plan: LaunchConfig,
    /// The binary that the node runs after its next clean shutdown, or `None` for the current build.
    binary_after_restart: Option<PathBuf>,
    process: Option<ChildProcess>,
    /// The fault that makes the running node unresponsive, if any.
    active_fault: Option<NodeFault>,
    /// The node's dedicated file system, if any. This field is declared after the process, so that on drop the process
    /// exits before the file system is unmounted.
    volume: Option<Volume>,
}

/// A cluster whose node IDs start at 1. At most one node is down or unresponsive at a time, except when all nodes lose
/// power together.
pub struct Cluster<'a> {
    ctx: &'a ScenarioContext<'a>,
    members: Vec<ClusterNode>,
    /// The network, if each node has its own namespace.
    network: Option<Network>,
}

impl<'a> Cluster<'a> {
    /// Starts three nodes, with every topic replicated to all of them.
    pub fn start(
        context: &'a ScenarioContext<'a>,
        isolation: NodeIsolation,
    ) -> Result<Cluster<'a>, TestError> {
        Cluster::start_with_version(context, isolation, None)
    }

    /// Starts the nodes. If an `older` binary is given, the nodes are formatted and first started with it. Each node
    /// then switches between the older binary and the current build after every clean shutdown.
    pub fn start_with_version(
        context: &'a ScenarioContext<'a>,
        isolation: NodeIsolation,
        older: Option<&Path>,
    ) -> Result<Cluster<'a>, TestError> {
        Cluster::start_with(context, isolation, older, |plan| plan)
    }

    /// Starts three nodes, applying `adjust` to each node's launch configuration first.
    pub fn start_with(
        ctx: &'a ScenarioContext<'a>,
        isolation: NodeIsolation,
        older: Option<&Path>,
        adjust: impl Fn(LaunchConfig) -> LaunchConfig,
    ) -> Result<Cluster<'a>, TestError> {
        Cluster::start_nodes(ctx, REPLICATION_FACTOR.into(), isolation, older, adjust)
    }

    /// Like [`Cluster::start_with`], with `count` nodes.
    pub fn start_nodes(
        ctx: &'a ScenarioContext<'a>,
        count: i32,
        isolation: NodeIsolation,
        older: Option<&Path>,
        adjust: impl Fn(LaunchConfig) -> LaunchConfig,
    ) -> Result<Cluster<'a>, TestError> {
        let count = count.unsigned_abs() as usize;
        let has_namespaces = matches!(
            isolation,
            NodeIsolation::NetworkNamespace | NodeIsolation::Machine
        );
        let network = has_namespaces.then(|| Network::new(count)).transpose()?;
        let plan = |at: usize| {
            let plan = ctx
                .launch_config_for(BrokerKind::Thalweg)?
                .with_config("min.insync.replicas", "2");
            let plan = plan
                .with_config("offsets.topic.replication.factor", "3")
                .with_config("transaction.state.log.min.isr", "2");
            let plan = adjust(plan.with_config("transaction.state.log.replication.factor", "3"));
            Ok(match &network {
                Some(network) => plan.on_machine(&network.host(at), &network.command_prefix(at)),
                None => plan,
            })
        };
        let plans: Result<Vec<LaunchConfig>, TestError> = (1..=count).map(plan).collect();
        let mut members = Vec::new();
        for (at, mut plan) in LaunchConfig::static_cluster(plans?).into_iter().enumerate() {
            let mount = || Volume::ext4(&ctx.path(""), &format!("volume-{at}"), VOLUME_MIB, "");
            let volume = matches!(isolation, NodeIsolation::Volume | NodeIsolation::Machine)
                .then(mount)
                .transpose()?;
            plan.data = volume
                .as_ref()
                .map_or(plan.data, |volume| volume.mount_point.join("data"));
            plan.binary = older.map(Path::to_owned);
            plan.format_storage(ctx, &[])?;
            members.push(ClusterNode {
                plan,
                binary_after_restart: None,
                process: None,
                active_fault: None,
                volume,
            });
        }
        let mut cluster = Cluster {
            ctx,
            members,
            network,
        };
        cluster.recover_all()?;
        Ok(cluster)
    }

    /// Returns the bootstrap servers.
    pub fn bootstrap_servers(&self) -> String {
        self.members
            .iter()
            .map(|member| member.plan.address())
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns a node's address. IDs start at 1.
    pub fn address(&self, id: i32) -> String {
        self.members[id.unsigned_abs() as usize - 1].plan.address()
    }

    fn member(&self, id: i32) -> Result<&ClusterNode, TestError> {
        let member = usize::try_from(id - 1)
            .ok()
            .and_then(|at| self.members.get(at));
        member.map_or_else(|| fail(format!("there is no node {id}")), Ok)
    }

    /// Returns a node's log directory.
    pub fn log_dir(&self, id: i32) -> Result<&Path, TestError> {
        Ok(&self.member(id)?.plan.data)
    }

    /// Returns the process ID of a running node.
    pub fn pid(&self, id: i32) -> Result<u32, TestError> {
        self.member(id)?.process.as_ref().map_or_else(
            || fail(format!("node {id} is not running")),
            |it| Ok(it.pid()),
        )
    }

    /// Fails if a node has exited without being stopped.
    pub fn ensure_no_node_exited(&self) -> Result<(), TestError> {
        let mut running = (1..)
            .zip(&self.members)
            .filter_map(|(id, member)| Some((id, member.process.as_ref()?)));
        match running.find(|(_, process)| process.has_exited()) {
            Some((id, process)) => fail(format!(
                "node {id} exited: {}",
                last_lines(&process.output_text())
            )),
            None => Ok(()),
        }
    }

    /// Creates a topic with three replicas.
    pub fn create_topic(
        &self,
        topic: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Result<(), TestError> {
        let request = messages::create_topic(topic, partitions, REPLICATION_FACTOR, configs);
        let Some(body) = self.send_to_any_node(&request) else {
            return fail("no node responds");
        };
        let results = messages::parse_topic_results(&body, true)?;
        ensure(matches!(*results, [(_, 0)]), || {
            format!("failed to create {topic}: {results:?}")
        })
    }

    /// Injects a fault into a node. IDs start at 1.
    pub fn inject_fault(&mut self, id: i32, fault: NodeFault) -> Result<(), TestError> {
        if let NodeFault::ClusterPowerLoss(mode) = fault {
            return cut_power(&mut self.members, mode);
        }
        let at = usize::try_from(id).unwrap_or_default();
        let Some(member) = at.checked_sub(1).and_then(|at| self.members.get_mut(at)) else {
            return fail(format!("there is no node {id}"));
        };
        let Some(running) = &member.process else {
            return fail(format!("node {id} is not running"));
        };
        match (fault, &self.network) {
            (NodeFault::Kill, _) => {
                return member.process.take().map_or(Ok(()), ChildProcess::kill);
            }
            (NodeFault::Terminate, _) => {
                std::mem::swap(&mut member.plan.binary, &mut member.binary_after_restart);
                return member.process.take().map_or(Ok(()), ChildProcess::stop);
            }
            (NodeFault::PowerLoss(mode) | NodeFault::ClusterPowerLoss(mode), _) => {
                return cut_power(std::slice::from_mut(member), mode);
            }
            (NodeFault::DiskFailure, _) => member.volume()?.cut_power(JournalLost, &[])?,
            (NodeFault::Pause, _) => running.pause()?,
            (NodeFault::Isolate(mode), Some(network)) => network.isolate(at, mode)?,
            (NodeFault::SlowLink, Some(network)) => {
                network.limit_bandwidth(at, Some(SLOW_LINK_KBIT_PER_SECOND))?
            }
            (NodeFault::Isolate(_) | NodeFault::SlowLink, None) => {
                return fail("a network fault requires a network namespace per node");
            }
            (NodeFault::HungDisk, _) => member.volume()?.freeze()?,
            (NodeFault::FullDisk, _) => member.volume()?.fill(FULL_DISK_FREE_MIB)?,
        }
        member.active_fault = Some(fault);
        Ok(())
    }

    /// Lifts all faults of running nodes.
    pub fn lift_faults(&mut self) -> Result<(), TestError> {
        for (at, member) in (1..).zip(&mut self.members) {
            match (member.active_fault.take(), &member.process, &self.network) {
                (Some(NodeFault::Isolate(_)), _, Some(network)) => network.heal(at)?,
                (Some(NodeFault::SlowLink), _, Some(network)) => {
                    network.limit_bandwidth(at, None)?
                }
                (Some(NodeFault::Pause), Some(running), _) => running.resume()?,
                (Some(NodeFault::DiskFailure), ..) => member.remount()?,
                (Some(NodeFault::HungDisk), ..) => member.volume()?.thaw()?,
                (Some(NodeFault::FullDisk), ..) => member.volume()?.remove_filler()?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Recovers all nodes that are down or unresponsive, and waits until every replica is in sync.
    pub fn recover_all(&mut self) -> Result<(), TestError> {
        self.lift_faults()?;
        for member in self
            .members
            .iter_mut()
            .filter(|member| member.process.is_none())
        {
            member.process = Some(member.plan.launch(self.ctx)?);
        }
        for member in &self.members {
            member
                .process
                .iter()
                .try_for_each(|running| member.plan.await_ready(running).map(drop))?;
        }

        poll_until(
            CLIENT_DEADLINE,
            || "a replica is not in sync".to_owned(),
            || Ok(self.is_in_sync()?.then_some(())),
        )
    }

    /// Returns whether every node lists every replica as in sync. One node's answer is not enough: a node that was cut
    /// off still has the metadata from before the fault, in which it is in sync and leads its partitions.
    fn is_in_sync(&self) -> Result<bool, TestError> {
        self.ensure_no_node_exited()?;

        let replicas = usize::from(REPLICATION_FACTOR.unsigned_abs());
        for member in &self.members {
            let response = member
                .connect()
                .and_then(|mut node| node.call(&messages::metadata_request()).ok());
            let Some(response) = response else {
                return Ok(false);
            };

            let topics = messages::parse_metadata_response(&response)?;
            let lists_all_in_sync =
                topics
                    .iter()
                    .flat_map(|(_, partitions)| partitions)
                    .all(|partition| {
                        partition.leader > 0 && partition.replicas == (replicas, replicas)
                    });
            if !lists_all_in_sync {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Waits for a partition to have a leader, and returns its ID.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<i32, TestError> {
        poll_until(
            CLIENT_DEADLINE,
            || format!("{topic}-{partition} has no leader"),
            || self.current_leader(topic, partition),
        )
    }

    fn current_leader(&self, topic: &str, partition: i32) -> Result<Option<i32>, TestError> {
        let Some(body) = self.send_to_any_node(&messages::metadata_request()) else {
            return Ok(None);
        };
        let topics = messages::parse_metadata_response(&body)?;
        let mut metadata = topics
            .iter()
            .filter(|(name, _)| name == topic)
            .flat_map(|(_, metadata)| metadata);
        Ok(metadata
            .find(|metadata| metadata.partition == partition && metadata.leader > 0)
            .map(|metadata| metadata.leader))
    }

    /// Repeats a FindCoordinator request until it succeeds, and returns the coordinator's ID.
    pub fn coordinator(&self, request: &Request) -> Result<i32, TestError> {
        let found = || {
            let found = self
                .send_to_any_node(request)
                .map(|body| messages::parse_find_coordinator(&body))
                .transpose()?;
            Ok(found.filter(|(error, _)| *error == 0).map(|(_, node)| node))
        };
        poll_until(
            CLIENT_DEADLINE,
            || "there is no coordinator".to_owned(),
            found,
        )
    }

    /// Sends `request` to each node in turn and returns the first response. Trying several nodes is necessary because
    /// one may have just been killed.
    fn send_to_any_node(&self, request: &Request) -> Option<Vec<u8>> {
        self.members
            .iter()
            .find_map(|member| member.connect().and_then(|mut to| to.call(request).ok()))
    }

    fn connect(&self, id: i32) -> Option<Connection> {
        self.member(id).ok()?.connect()
    }

    /// Returns the IDs of the nodes that have a directory for a partition.
    pub fn nodes_with_replica(&self, topic: &str, partition: i32) -> Vec<i32> {
        let has_replica = |member: &ClusterNode| {
            member
                .plan
                .data
                .join(format!("{topic}-{partition}"))
                .is_dir()
        };
        (1..)
            .zip(&self.members)
            .filter(|(_, member)| has_replica(member))
            .map(|(id, _)| id)
            .collect()
    }

    /// Waits until a partition has no open transaction, and every replica has learned that.
    pub fn await_stable(&self, topic: &str, partition: i32) -> Result<(), TestError> {
        let call = |id, request: &Request| {
            self.connect(id)
                .and_then(|mut node| node.call(request).ok())
        };
        let is_stable = || {
            let latest = call(
                self.leader(topic, partition)?,
                &messages::latest_offsets_request(topic, &[partition]),
            );
            let latest = latest
                .map(|body| messages::parse_list_offsets_response(&body))
                .transpose()?;
            let Some(&[(_, (0, end))]) = latest.as_deref() else {
                return Ok(None);
            };
            let fetch = messages::fetch_committed(topic, &[(partition, end)], 0, FETCH_BYTES_MAX);
            for id in self.nodes_with_replica(topic, partition) {
                let fetched = call(id, &fetch)
                    .map(|body| messages::parse_fetch_response(&body))
                    .transpose()?;
                if !matches!(fetched.as_deref(), Some([(_, fetched)]) if fetched.error == 0 && fetched.stable == end)
                {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("{topic}-{partition} has an open transaction"),
            is_stable,
        )
    }

    /// Waits until all replicas of a partition are byte-identical. Returns their size in bytes.
    pub fn await_equal_logs(&self, topic: &str, partition: i32) -> Result<usize, TestError> {
        let dir = format!("{topic}-{partition}");
        let equal = || {
            // A node only creates the directory once it learns of the topic.
            let nodes = self.nodes_with_replica(topic, partition);
            if nodes.len() < usize::from(REPLICATION_FACTOR.unsigned_abs()) {
                return Ok(None);
            }
            let logs = nodes
                .into_iter()
                .map(|id| read_segments(&self.log_dir(id)?.join(&dir)));
            let logs = logs.collect::<Result<Vec<_>, TestError>>()?;
            Ok(logs
                .iter()
                .all(|log| *log == logs[0])
                .then_some(logs[0].len()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("the replicas of {dir} have different logs"),
            equal,
        )
    }

    /// Stops all nodes with SIGTERM.
    pub fn stop(mut self) -> Result<(), TestError> {
        let running: Vec<ChildProcess> = self
            .members
            .iter_mut()
            .filter_map(|member| member.process.take())
            .collect();
        running.iter().try_for_each(ChildProcess::send_sigterm)?;
        running.into_iter().try_for_each(ChildProcess::stop)
    }
}

/// Cuts the power of `members`. Their processes are suspended first; otherwise they could report the disk failure,
/// which a node that has really lost power cannot do.
fn cut_power(members: &mut [ClusterNode], mode: volume::PowerLossMode) -> Result<(), TestError> {
    members
        .iter()
        .filter_map(|member| member.process.as_ref())
        .try_for_each(ChildProcess::pause)?;
    for member in members {
        member.volume()?.cut_power(mode, &[])?;
        member.remount()?;
    }
    Ok(())
}

/// Returns the paths of the segments in a partition directory, in offset order.
pub fn segment_paths(dir: &Path) -> Result<Vec<PathBuf>, TestError> {
    let files = std::fs::read_dir(dir)
        .context(dir.display())?
        .flatten()
        .map(|entry| entry.path());
    let mut segments: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|kind| kind == "log"))
        .collect();
    segments.sort();
    Ok(segments)
}

/// Returns the concatenated bytes of a partition's segments.
pub fn read_segments(dir: &Path) -> Result<Vec<u8>, TestError> {
    let read = segment_paths(dir)?
        .into_iter()
        .map(|path| std::fs::read(&path).context(path.display()));
    Ok(read.collect::<Result<Vec<_>, TestError>>()?.concat())
}

impl Drop for ClusterNode {
    fn drop(&mut self) {
        // A process that is blocked on a frozen file system cannot be killed. The test has already failed, so a further
        // error is not reported.
        if self.active_fault == Some(NodeFault::HungDisk) {
            drop(self.volume().and_then(Volume::thaw));
        }
    }
}

impl ClusterNode {
    fn volume(&self) -> Result<&Volume, TestError> {
        self.volume
            .as_ref()
            .map_or_else(|| fail("this fault requires a volume"), Ok)
    }

    /// Kills the process and remounts its file system.
    fn remount(&mut self) -> Result<(), TestError> {
        self.process.take().map_or(Ok(()), ChildProcess::kill)?;
        self.volume()?.remount()
    }

    fn connect(&self) -> Option<Connection> {
        // Do not connect to an unresponsive node, which would block.
        let is_up = self.process.is_some() && self.active_fault.is_none();
        is_up
            .then(|| Connection::open(&self.plan.address()).ok())
            .flatten()
    }
}

/// A `read_committed` consumer of one partition.
pub struct ReadCommittedConsumer {
    topic: &'static str,
    partition: i32,
    /// The node to read from, or `None` for the leader.
    pub replica: Option<i32>,
    connection: Option<Connection>,
    next: i64,
    /// The committed values, in order.
    pub values: Vec<String>,
    /// The key of each value.
    pub keys: Vec<String>,
    /// The offset of each value.
    pub offsets: Vec<i64>,
    /// The number of aborted records skipped.
    pub aborted: usize,
    /// Whether to also return aborted records. This simulates a bug, to check that the test would detect it.
    pub ignores_aborts: bool,
}

impl ReadCommittedConsumer {
    /// Creates a reader at offset 0.
    pub fn new(topic: &'static str, partition: i32) -> ReadCommittedConsumer {
        ReadCommittedConsumer {
            topic,
            partition,
            replica: None,
            connection: None,
            next: 0,
            values: Vec::new(),
            keys: Vec::new(),
            offsets: Vec::new(),
            aborted: 0,
            ignores_aborts: false,
        }
    }

    /// Drops the connection to the partition leader, which may have become unresponsive.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Fetches more records. Returns `true` if it has reached the last stable offset, and so has seen only complete
    /// transactions.
    pub fn read(&mut self, cluster: &Cluster<'_>) -> Result<bool, TestError> {
        if self.connection.is_none() {
            let node = self
                .replica
                .or(cluster.current_leader(self.topic, self.partition)?);
            self.connection = node.and_then(|node| cluster.connect(node));
        }
        let Some(connection) = &mut self.connection else {
            return Ok(false);
        };
        let from = [(self.partition, self.next)];
        // If the leader was killed or replaced, look it up again.
        let Ok(body) = connection.call(&messages::fetch_committed(
            self.topic,
            &from,
            0,
            FETCH_BYTES_MAX,
        )) else {
            self.connection = None;
            return Ok(false);
        };
        let fetched = messages::parse_fetch_response(&body)?;
        let Some((_, fetched)) = fetched.first().filter(|(_, fetched)| fetched.error == 0) else {
            self.connection = None;
            return Ok(false);
        };
        let seen = read_committed_records(
            &fetched.records,
            self.next,
            if self.ignores_aborts {
                &[]
            } else {
                &fetched.aborted
            },
        )?;
        self.next = seen.next;
        self.values.extend(seen.values);
        self.keys.extend(seen.keys);
        self.offsets.extend(seen.offsets);
        self.aborted += seen.aborted;
        Ok(self.next == fetched.stable)
    }

    /// Reads until the last stable offset is reached and at least `at_least` values have been read. The minimum is
    /// needed because a leader that is cut off from the network keeps serving its shorter log until it learns that it
    /// was replaced.
    pub fn read_all(&mut self, cluster: &Cluster<'_>, at_least: usize) -> Result<(), TestError> {
        let message = format!(
            "failed to read {}-{} to its end; expected at least {at_least} values",
            self.topic, self.partition
        );
        poll_until(
            CLIENT_DEADLINE,
            || message,
            || {
                let is_stable = self.read(cluster)?;
                if is_stable && self.values.len() < at_least {
                    self.disconnect();
                }
                Ok((is_stable && self.values.len() >= at_least).then_some(()))
            },
        )
    }
}

//! A three-node cluster of real processes, and a `read_committed` consumer that survives the loss of any node.

use crate::committed::committed;
use crate::volume::Cut::{JournalKept, JournalLost};
use crate::volume::{self, Volume};
use crate::wire::connection::{Connection, Request};
use crate::wire::messages;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::network::{Cut, Network};
use conformance::node::{Kind, Plan};
use conformance::process::{CLIENT_DEADLINE, Running, until};
use conformance::rig::ScenarioContext;
use std::path::{Path, PathBuf};

const NODES: usize = 3;
/// The size of a node's dedicated file system, if it has one.
const VOLUME_MIB: u64 = 512;
const FETCH_BYTES_MAX: i32 = 1 << 20;

/// A fault injected into a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blow {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Stop,
    /// SIGSTOP: the machine responds, but the process does not.
    Pause,
    /// A network partition.
    Cut(Cut),
    /// A power loss.
    PowerCut(volume::Cut),
    /// The file system fails every call, and the process keeps running until the node is recovered.
    DiskFailure,
    /// A simultaneous power loss on all nodes.
    Outage(volume::Cut),
}

/// The sequence of power losses: five on a single node and one on all nodes.
pub const POWER_CUTS: [Blow; 6] = [
    Blow::PowerCut(JournalLost),
    Blow::Outage(JournalLost),
    Blow::PowerCut(JournalKept),
    Blow::PowerCut(JournalLost),
    Blow::PowerCut(JournalKept),
    Blow::PowerCut(JournalLost),
];

/// The resource that each node has to itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Own {
    /// Only a process.
    Process,
    /// A network namespace, which allows network partitions.
    Machine,
    /// A file system, which allows power losses.
    Volume,
}

struct Member {
    plan: Plan,
    /// The binary to run after the next clean shutdown, or `None` for the current build.
    other_program: Option<PathBuf>,
    running: Option<Running>,
    /// The fault that makes the running node unresponsive, if any.
    away: Option<Blow>,
    /// Declared after the process, so that it is unmounted after the process has exited.
    volume: Option<Volume>,
}

/// Nodes 1 to 3. At most one is down or unresponsive at a time, except in a full outage.
pub struct Cluster<'a> {
    scene: &'a ScenarioContext<'a>,
    members: Vec<Member>,
    /// The network, if each node has its own namespace.
    network: Option<Network>,
}

impl<'a> Cluster<'a> {
    /// Starts the nodes, with every topic replicated to all of them.
    pub fn start(scene: &'a ScenarioContext<'a>, own: Own) -> Result<Cluster<'a>, Fault> {
        Cluster::start_as(scene, own, None)
    }

    /// Starts the nodes, formatted and run by the `older` version if given. Each clean shutdown of a node then switches
    /// it to the other version.
    pub fn start_as(scene: &'a ScenarioContext<'a>, own: Own, older: Option<&Path>) -> Result<Cluster<'a>, Fault> {
        Cluster::start_with(scene, own, older, |plan| plan)
    }

    /// Starts the nodes after `adjust` has changed the plan of each.
    pub fn start_with(
        scene: &'a ScenarioContext<'a>,
        own: Own,
        older: Option<&Path>,
        adjust: impl Fn(Plan) -> Plan,
    ) -> Result<Cluster<'a>, Fault> {
        let network = (own == Own::Machine).then(|| Network::new(3)).transpose()?;
        let plan = |at: usize| {
            let plan = scene.plan_of(Kind::Thalweg)?.with("min.insync.replicas", "2");
            let plan = plan.with("offsets.topic.replication.factor", "3").with("transaction.state.log.min.isr", "2");
            let plan = adjust(plan.with("transaction.state.log.replication.factor", "3"));
            Ok(match &network {
                Some(network) => plan.on_machine(&network.host(at), &network.through(at)),
                None => plan,
            })
        };
        let plans: Result<Vec<Plan>, Fault> = (1..=NODES).map(plan).collect();
        let mut members = Vec::new();
        for (at, mut plan) in Plan::together(plans?).into_iter().enumerate() {
            let mount = || Volume::ext4(&scene.path(""), &format!("volume-{at}"), VOLUME_MIB, "");
            let volume = (own == Own::Volume).then(mount).transpose()?;
            plan.data = volume.as_ref().map_or(plan.data, |volume| volume.mounted.join("data"));
            plan.program = older.map(Path::to_owned);
            plan.format(scene, &[])?;
            members.push(Member { plan, other_program: None, running: None, away: None, volume });
        }
        let mut cluster = Cluster { scene, members, network };
        cluster.revive()?;
        Ok(cluster)
    }

    /// Returns the bootstrap servers.
    pub fn bootstrap(&self) -> String {
        self.members.iter().map(|member| member.plan.address()).collect::<Vec<_>>().join(",")
    }

    /// Returns a node's address. IDs start at 1.
    pub fn address(&self, id: i32) -> String {
        self.members[id.unsigned_abs() as usize - 1].plan.address()
    }

    /// Injects a fault into a node. IDs start at 1.
    pub fn strike(&mut self, id: i32, blow: Blow) -> Result<(), Fault> {
        if let Blow::Outage(cut) = blow {
            return cut_power(&mut self.members, cut);
        }
        let at = usize::try_from(id).unwrap_or_default();
        let Some(member) = at.checked_sub(1).and_then(|at| self.members.get_mut(at)) else {
            return fail(format!("there is no node {id}"));
        };
        let Some(running) = &member.running else { return fail(format!("node {id} does not run")) };
        match (blow, &self.network) {
            (Blow::Kill, _) => return member.running.take().map_or(Ok(()), Running::kill),
            (Blow::Stop, _) => {
                std::mem::swap(&mut member.plan.program, &mut member.other_program);
                return member.running.take().map_or(Ok(()), terminate);
            }
            (Blow::PowerCut(cut) | Blow::Outage(cut), _) => return cut_power(std::slice::from_mut(member), cut),
            (Blow::DiskFailure, _) => member.volume()?.cut(JournalLost, &[])?,
            (Blow::Pause, _) => running.pause()?,
            (Blow::Cut(cut), Some(network)) => network.cut(at, cut)?,
            (Blow::Cut(_), None) => return fail("only a machine of its own can be cut off"),
        }
        member.away = Some(blow);
        Ok(())
    }

    /// Recovers all nodes that are down or unresponsive, and waits until every replica is in sync.
    pub fn revive(&mut self) -> Result<(), Fault> {
        for (at, member) in (1..).zip(&mut self.members) {
            match (member.away.take(), &member.running, &self.network) {
                (Some(Blow::Cut(_)), _, Some(network)) => network.heal(at)?,
                (Some(Blow::Pause), Some(running), _) => running.go_on()?,
                (Some(Blow::DiskFailure), ..) => member.remount()?,
                _ => {}
            }
            if member.running.is_none() {
                member.running = Some(member.plan.launch(self.scene)?);
            }
        }
        for member in &self.members {
            member.running.iter().try_for_each(|running| member.plan.await_ready(running).map(drop))?;
        }
        let in_sync = || {
            let topics = self.ask(&messages::metadata()).map(|body| messages::topics(&body)).transpose()?;
            let whole = |placed: &messages::Placed| placed.leader > 0 && placed.replicas == (NODES, NODES);
            Ok(topics.filter(|topics| topics.iter().flat_map(|(_, placed)| placed).all(whole)).map(drop))
        };
        until(CLIENT_DEADLINE, || "a replica is not in sync".to_owned(), in_sync)
    }

    /// Waits for a partition to have a leader, and returns its ID.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<i32, Fault> {
        until(CLIENT_DEADLINE, || format!("{topic}-{partition} has no leader"), || self.leader_now(topic, partition))
    }

    fn leader_now(&self, topic: &str, partition: i32) -> Result<Option<i32>, Fault> {
        let Some(body) = self.ask(&messages::metadata()) else { return Ok(None) };
        let topics = messages::topics(&body)?;
        let mut placed = topics.iter().filter(|(name, _)| name == topic).flat_map(|(_, placed)| placed);
        Ok(placed.find(|placed| placed.partition == partition && placed.leader > 0).map(|placed| placed.leader))
    }

    /// Repeats a FindCoordinator request until it succeeds, and returns the coordinator's ID.
    pub fn coordinator(&self, request: &Request) -> Result<i32, Fault> {
        let found = || {
            let found = self.ask(request).map(|body| messages::coordinator_found(&body)).transpose()?;
            Ok(found.filter(|(error, _)| *error == 0).map(|(_, node)| node))
        };
        until(CLIENT_DEADLINE, || "there is no coordinator".to_owned(), found)
    }

    /// Returns the response of the first node that responds. A node that was just killed does not.
    fn ask(&self, request: &Request) -> Option<Vec<u8>> {
        self.members.iter().find_map(|member| member.connect().and_then(|mut to| to.call(request).ok()))
    }

    fn connect(&self, id: i32) -> Option<Connection> {
        self.members.get(usize::try_from(id - 1).ok()?)?.connect()
    }

    /// Waits until all replicas of a partition are byte-identical. Returns their size in bytes.
    pub fn await_equal_logs(&self, topic: &str, partition: i32) -> Result<usize, Fault> {
        let folder = format!("{topic}-{partition}");
        let equal = || {
            // A node only creates the directory once it learns of the topic.
            if !self.members.iter().all(|member| member.plan.data.join(&folder).is_dir()) {
                return Ok(None);
            }
            let logs = self.members.iter().map(|member| batches_in(&member.plan.data.join(&folder)));
            let logs = logs.collect::<Result<Vec<_>, Fault>>()?;
            Ok(logs.iter().all(|log| *log == logs[0]).then_some(logs[0].len()))
        };
        until(CLIENT_DEADLINE, || format!("the replicas of {folder} have different logs"), equal)
    }

    /// Stops all nodes with SIGTERM.
    pub fn stop(mut self) -> Result<(), Fault> {
        let running: Vec<Running> = self.members.iter_mut().filter_map(|member| member.running.take()).collect();
        running.iter().try_for_each(Running::ask_to_end)?;
        running.into_iter().try_for_each(terminate)
    }
}

fn terminate(node: Running) -> Result<(), Fault> {
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("SIGTERM ended a node with {status}"))
}

/// Cuts the power of these nodes. They are suspended first, because a node without power cannot report that its disk
/// has failed.
fn cut_power(members: &mut [Member], cut: volume::Cut) -> Result<(), Fault> {
    members.iter().filter_map(|member| member.running.as_ref()).try_for_each(Running::pause)?;
    for member in members {
        member.volume()?.cut(cut, &[])?;
        member.remount()?;
    }
    Ok(())
}

/// Returns the concatenated bytes of a partition's segments.
fn batches_in(folder: &Path) -> Result<Vec<u8>, Fault> {
    let files = std::fs::read_dir(folder).during(folder.display())?.flatten().map(|entry| entry.path());
    let mut segments: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|kind| kind == "log")).collect();
    segments.sort();
    let read = segments.iter().map(|path| std::fs::read(path).during(path.display()));
    Ok(read.collect::<Result<Vec<_>, Fault>>()?.concat())
}

impl Member {
    fn volume(&self) -> Result<&Volume, Fault> {
        self.volume.as_ref().map_or_else(|| fail("this blow needs a volume"), Ok)
    }

    /// Kills the process and remounts its file system.
    fn remount(&mut self) -> Result<(), Fault> {
        self.running.take().map_or(Ok(()), Running::kill)?;
        self.volume()?.remount()
    }

    fn connect(&self) -> Option<Connection> {
        // Do not connect to an unresponsive node, which would block.
        let is_there = self.running.is_some() && self.away.is_none();
        is_there.then(|| Connection::open(&self.plan.address()).ok()).flatten()
    }
}

/// A `read_committed` consumer of one partition.
pub struct Reader {
    topic: &'static str,
    partition: i32,
    leader: Option<Connection>,
    next: i64,
    /// The committed values, in order.
    pub values: Vec<String>,
    /// The key of each value.
    pub keys: Vec<String>,
    /// The number of aborted records skipped.
    pub aborted: usize,
    /// Whether to also return aborted records, as a negative control.
    pub ignores_aborts: bool,
}

impl Reader {
    /// Creates a reader at offset 0.
    pub fn new(topic: &'static str, partition: i32) -> Reader {
        Reader {
            topic,
            partition,
            leader: None,
            next: 0,
            values: Vec::new(),
            keys: Vec::new(),
            aborted: 0,
            ignores_aborts: false,
        }
    }

    /// Drops the connection to a leader that may never respond.
    pub fn hang_up(&mut self) {
        self.leader = None;
    }

    /// Fetches more records. Returns `true` if it has reached the last stable offset, and so has seen only complete
    /// transactions.
    pub fn read(&mut self, cluster: &Cluster<'_>) -> Result<bool, Fault> {
        if self.leader.is_none() {
            self.leader = cluster.leader_now(self.topic, self.partition)?.and_then(|leader| cluster.connect(leader));
        }
        let Some(leader) = &mut self.leader else { return Ok(false) };
        let from = [(self.partition, self.next)];
        // If the leader was killed or replaced, look it up again.
        let Ok(body) = leader.call(&messages::fetch_committed(self.topic, &from, 0, FETCH_BYTES_MAX)) else {
            self.leader = None;
            return Ok(false);
        };
        let fetched = messages::fetched(&body)?;
        let Some((_, fetched)) = fetched.first().filter(|(_, fetched)| fetched.error == 0) else {
            self.leader = None;
            return Ok(false);
        };
        let seen = committed(&fetched.records, self.next, if self.ignores_aborts { &[] } else { &fetched.aborted })?;
        self.next = seen.next;
        self.values.extend(seen.values);
        self.keys.extend(seen.keys);
        self.aborted += seen.aborted;
        Ok(self.next == fetched.stable)
    }

    /// Reads up to the last stable offset and until there are `at_least` values. A partitioned node acts as leader
    /// until it learns of its successor, and has fewer records.
    pub fn read_all(&mut self, cluster: &Cluster<'_>, at_least: usize) -> Result<(), Fault> {
        let what = format!("{}-{} cannot be read to its end, which has {at_least} values", self.topic, self.partition);
        until(
            CLIENT_DEADLINE,
            || what,
            || {
                let is_stable = self.read(cluster)?;
                if is_stable && self.values.len() < at_least {
                    self.hang_up();
                }
                Ok((is_stable && self.values.len() >= at_least).then_some(()))
            },
        )
    }
}

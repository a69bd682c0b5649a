//! The simulated world: machines, clients, the network, and the scheduler that picks each next event.

mod actions;
mod books;
mod cluster;
mod ending;
mod faults;
mod late;
mod logs;
mod shares;
mod sights;
mod tiers;

use crate::application::Application;
use crate::clients::{
    Admin, BOOKKEEPERS, Client, Consumer, Member, Mover, Producer, ReadCommittedConsumer, SimOffsetCommitter,
    SimShareConsumer, SimTxnProducer,
};
use crate::clock::SimClock;
use crate::controls::Control;
use crate::link::SimConnection;
use crate::machine::Machine;
use crate::machine::peers::{SimNetwork, StandaloneNetwork};
use crate::model::{Key, Model, Seen};
use crate::options::{MOVER, Options, RngSubsystem, SHARERS, generator, numbered};
use crate::routes::ClientConnections;
use crate::trace::Trace;
use remote_storage::FaultyMemStore;
use server::TieredStorageDeps;
use sights::{NodeObservation, NodeObservations};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use types::{LeaderEpoch, NodeId, SeededRng};

/// The maximum number of closed connections whose frames can still arrive. More would only slow the run down.
const ORPHANS_MAX: usize = 8;

/// The average number of steps between faults on a single node.
const FAULT_STEPS: u64 = 200;
/// The average number of steps between faults in a cluster, selected by seed. A cluster takes longer to recover, and
/// some bugs only appear when it is not given that time.
const CLUSTER_FAULT_STEPS: [u64; 4] = [300, 1_000, 2_000, 2_000];

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed of the run.
    pub seed: u64,
    /// The number of steps executed.
    pub steps: u64,
    /// The hash of all events.
    pub hash: u64,
    /// The violated invariant, if any.
    pub breach: Option<String>,
    /// The last events.
    pub trace: String,
    /// The replica state changes and batches of the partition selected in the options.
    pub logs: String,
    /// Counts of events in the run.
    pub seen: Seen,
}

struct World {
    options: Options,
    /// The true time. Clients use its wall clock.
    clock: SimClock,
    machines: Vec<Machine>,
    /// The network between the nodes.
    between: SimNetwork,
    /// The object store for tiered storage.
    store: Option<FaultyMemStore>,
    application: Option<Application>,
    model: Model,
    sights: NodeObservations,
    trace: Trace,
    changes: logs::ReplicaChangeLog,
    scheduler: SeededRng,
    time: SeededRng,
    network: SeededRng,
    clients: Vec<Box<dyn Client>>,
    /// The connections of each client.
    routes: Vec<ClientConnections>,
    /// The latest leader epoch and leader of each partition that each client has seen.
    heard: BTreeMap<(usize, Key), (LeaderEpoch, NodeId)>,
    /// The machine that each metadata-changing client contacted last.
    last_asked: BTreeMap<usize, usize>,
    /// Connections that their clients have abandoned, with their nodes.
    orphans: Vec<(usize, SimConnection)>,
    /// Whether frames sent by clients are currently discarded.
    is_mute: bool,
    is_ending: bool,
    /// Whether the run cannot continue: corruption prevents the node from starting, or a partition depends on a wiped
    /// disk.
    is_over: bool,
}

/// Runs one simulation to completion.
///
/// # Panics
///
/// Panics if the tokio runtime, which uses neither sockets nor threads, cannot be created.
#[must_use]
pub fn run(options: &Options) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without sockets can be made");
    let mut world = match World::new(options) {
        Ok(world) => world,
        Err(what) => {
            let breach = Some(format!("the world cannot be made: {what}"));
            return Outcome {
                seed: options.seed,
                steps: 0,
                hash: 0,
                breach,
                trace: String::new(),
                logs: String::new(),
                seen: Seen::default(),
            };
        }
    };
    let ran = std::panic::catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(tokio::task::unconstrained(world.run()));
    }));
    if let Err(panic) = ran {
        let said = panic.downcast_ref::<String>().cloned();
        let said = said.or_else(|| panic.downcast_ref::<&str>().map(|said| (*said).to_owned())).unwrap_or_default();
        world.model.breach_in_any_case(format!("the node broke an invariant of its own: {said}"));
    }
    world.model.seen.revived = world.model.logs.values().filter(|log| log.has_revived).count() as u64;
    let outcome = Outcome {
        seed: options.seed,
        steps: world.trace.steps(),
        hash: world.trace.hash(),
        breach: world.model.breached().map(str::to_owned),
        trace: world.trace.text(),
        logs: options.logs.as_deref().map_or_else(String::new, |partition| {
            world.model.branches.quorum_told() + &world.changes.text + &world.logs_of(partition)
        }),
        seen: world.model.seen,
    };
    // Futures hold timers, which must be dropped inside the runtime.
    let _within = runtime.enter();
    drop(world);
    outcome
}

fn clients(options: &Options) -> Vec<Box<dyn Client>> {
    let rng = |number: usize| numbered(options.seed, RngSubsystem::Client, number as u64);
    let mut all: Vec<Box<dyn Client>> = vec![Box::new(Admin::new(rng(0)))];
    for number in 1..4 {
        all.push(Box::new(Producer::new(number, options, rng(number))));
    }
    for number in 4..6 {
        all.push(Box::new(Consumer::new(number, rng(number))));
    }
    for number in 6..8 {
        all.push(Box::new(Member::new(number, rng(number))));
    }
    all.push(Box::new(SimOffsetCommitter::new(8, rng(8))));
    let [first, second, reader] = BOOKKEEPERS;
    for number in [first, second] {
        all.push(Box::new(SimTxnProducer::new(number, rng(number))));
    }
    all.push(Box::new(ReadCommittedConsumer::new(reader, rng(reader))));
    all.push(Box::new(Mover::new(options.brokers().len(), rng(MOVER))));
    for number in SHARERS {
        all.push(Box::new(SimShareConsumer::new(number, rng(number))));
    }
    all
}

impl World {
    fn new(options: &Options) -> Result<World, String> {
        let clock = SimClock::default();
        let between = SimNetwork::new(options.control);
        let store = options.tiers.then(|| {
            let store = FaultyMemStore::new(generator(options.seed, RngSubsystem::Store).next_u64());
            store.set_faults(Control::store_faults(options.control));
            store
        });
        let machines = (0..options.nodes).map(|at| {
            let lanes = if options.nodes == 1 { StandaloneNetwork::lanes() } else { between.lanes(at) };
            let outside = |store| TieredStorageDeps { objects: Arc::new(store), peers: between.tiers(at) };
            Machine::new(options, at, Arc::new(clock.beside()), lanes, store.clone().map(outside))
        });
        let machines = machines.collect::<Result<Vec<_>, String>>()?;
        let clients = clients(options);
        Ok(World {
            routes: clients.iter().map(|_| ClientConnections::default()).collect(),
            clients,
            application: options.streams.then(|| Application::new(options, &between)),
            machines,
            between,
            store,
            clock,
            model: Model::new(options.nodes),
            sights: NodeObservations::new(options.nodes),
            trace: Trace::new(),
            changes: logs::ReplicaChangeLog::default(),
            scheduler: generator(options.seed, RngSubsystem::Scheduler),
            time: generator(options.seed, RngSubsystem::Clock),
            network: generator(options.seed, RngSubsystem::Network),
            heard: BTreeMap::new(),
            last_asked: BTreeMap::new(),
            orphans: Vec::new(),
            is_mute: false,
            is_ending: false,
            is_over: false,
            options: options.clone(),
        })
    }

    async fn run(&mut self) {
        (0..self.machines.len()).for_each(|at| self.start(at));
        self.prepare().await;
        while self.trace.steps() < self.options.steps && !self.is_finished() {
            self.step().await;
        }
        if !self.is_finished() {
            self.end().await;
        }
    }

    fn is_finished(&self) -> bool {
        self.is_over || self.model.breached().is_some()
    }

    fn is_cluster(&self) -> bool {
        self.machines.len() > 1
    }

    /// Returns whether this run has traffic on the inter-node network.
    fn has_messages(&self) -> bool {
        self.is_cluster() || self.store.is_some() || self.options.streams
    }

    fn takes_part(&self, client: usize) -> bool {
        self.options.clients & (1 << client) != 0
    }

    /// Returns whether the nodes have background tasks in addition to their connections.
    fn has_tasks(&self) -> bool {
        self.has_messages() || self.shares_records()
    }

    /// Returns the machines whose nodes are running.
    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|at| self.machines[*at].node.is_some())
    }

    /// Executes one action or fault, then checks the invariants.
    async fn step(&mut self) {
        self.trace.step();
        let is_slow = self.is_cluster() || self.options.streams;
        let fault_in = if is_slow { CLUSTER_FAULT_STEPS[self.options.seed as usize % 4] } else { FAULT_STEPS };
        if !self.is_ending && self.scheduler.below(fault_in) == 0 {
            self.fault().await;
        } else if let Some(action) = self.choose() {
            self.carry_out(action).await;
        }
        self.carry_messages();
        self.look();
    }

    /// Advances time, usually by a small amount. Large jumps are rare in a cluster, where they make nodes appear
    /// unresponsive.
    async fn advance(&mut self) {
        let kinds = if self.is_cluster() || self.options.streams { 600 } else { 40 };
        let millis = match self.time.below(kinds) {
            0 => 100 + self.time.below(2_000),
            1..=6 => 10 + self.time.below(100),
            _ => 1 + self.time.below(10),
        };
        self.pass(millis).await;
    }

    async fn pass(&mut self, millis: u64) {
        self.trace.note("advance", [millis.cast_signed(), 0, 0, 0]);
        self.clock.advance(millis);
        tokio::time::advance(Duration::from_millis(millis)).await;
    }

    /// Applies any power loss that occurred during the step, then checks the invariants of the running nodes.
    fn look(&mut self) {
        for at in 0..self.machines.len() {
            if let Some(left) = self.machines[at].disk.take_cut() {
                self.trace.note("power cut within", [at as i64, 0, 0, 0]);
                self.power_cut(at, left);
            }
        }
        let is_due = self.sights.renew(&self.machines);
        (0..self.machines.len()).for_each(|at| self.look_at(at, is_due));
        if self.is_cluster() && is_due {
            self.model.look_at_confirmed();
        }
    }

    /// Checks one node. Cross-node checks only run if `is_due`.
    fn look_at(&mut self, at: usize, is_due: bool) {
        let machine = &self.machines[at];
        let Some((node, sight)) = machine.node.as_ref().zip(self.sights.of(at)) else { return };
        let NodeObservation { views, quorum, snapshot_end, .. } = sight;
        if let Some(named) = &self.options.logs {
            self.changes.look(named, self.trace.steps(), at, views);
        }
        match self.machines.len() {
            1 => self.model.look_inside(views),
            _ if !is_due => {}
            _ => {
                self.model.look_at_replicas(at, views, quorum);
                self.model.look_at_committed(types::NodeId(at as i32 + 1), views, quorum.clone(), *snapshot_end);
                self.model.look_at_candidate(at, node, views, machine.was_wiped.then_some(machine.directory));
                self.model.branches.look_at_metadata(at, node.metadata());
            }
        }
        let is_offline = views.iter().any(|view| view.is_offline);
        if is_offline {
            self.model.seen.offline = 1;
        }
        if let Some(reason) = node.halted() {
            self.model.breach_in_any_case(format!("node {} halts: {reason}", at + 1));
        }
        let failed = node.failed();
        if (is_offline || failed.is_some()) && machine.disk.faults_struck() == 0 && !self.model.is_damaged {
            self.model.breach(format!("a log dir is offline though the disk did nothing wrong: {failed:?}"));
        }
    }
}

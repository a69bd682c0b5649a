//! The core of the simulation: machines, clients, the network, and the scheduler that picks the next event.

mod actions;
mod cluster;
mod degradations;
mod faults;
mod late_requests;
mod logs;
mod mirror;
mod observations;
mod operator;
mod phases;
mod real_clients;
mod restored_metadata;
mod share_group;
mod swarm;
mod tiered_storage;
mod txn_topic;

use crate::application::SimStreamsApplication;
use crate::client_connections::ClientConnections;
use crate::clients::{
    Admin, Client, Consumer, Member, Producer, ReadCommittedConsumer, SimDeployedConsumer,
    SimOffsetCommitter, SimReplicaMover, SimShareConsumer, SimTxnProducer,
};
use crate::clock::SimClock;
use crate::connection::SimConnection;
use crate::machine::Machine;
use crate::machine::peers::{SimNetwork, StandaloneNetwork};
use crate::model::{EventCounts, ExpectedStateModel};
use crate::negative_controls::InjectedBug;
use crate::options::{
    Options, REPLICA_MOVER_CLIENT_INDEX, RngSubsystem, SHARE_CLIENTS, TXN_TOPIC_CLIENT_INDEXES,
    instance_rng, subsystem_rng,
};
use crate::partition_keys::key_of;
use crate::swarm::{Factor, Factors};
use crate::trace::Trace;
use actions::{Activity, PossibleActions};
use observations::{AffectedNodes, NodeObservation, NodeObservations};
use remote_storage::FaultyMemStore;
use server::TieredStorageDeps;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use types::{LeaderEpoch, NodeId, SeededRng, TopicIdPartition};

/// The maximum number of closed connections whose pending frames are still delivered. A higher limit would only slow
/// the run down.
const MAX_ABANDONED_CONNECTIONS: usize = 8;

/// The average number of steps between faults on a single node.
const STEPS_PER_FAULT: u64 = 200;
/// The possible average numbers of steps between faults in a cluster run; the seed selects one. Most values are large
/// because a cluster needs longer to recover than a single node. One is small because some bugs only appear when a
/// fault interrupts recovery.
const CLUSTER_STEPS_PER_FAULT: [u64; 4] = [300, 1_000, 2_000, 2_000];

/// The result of a run.
#[derive(Clone, Debug)]
pub struct RunOutcome {
    /// The seed of the run.
    pub seed: u64,
    /// The number of steps executed.
    pub executed_steps: u64,
    /// The hash of all events.
    pub hash: u64,
    /// The violated invariant, if any.
    pub violation: Option<String>,
    /// The last events.
    pub trace: String,
    /// The replica state changes and batches of the partition selected in the options.
    pub logs: String,
    /// Counts of events in the run.
    pub counts: EventCounts,
    /// The factors that had an effect in a swarm run.
    pub observed: Factors,
}

/// A connection that a client has closed, but whose requests may still arrive.
struct AbandonedConnection {
    client: usize,
    node_index: usize,
    link: SimConnection,
}

struct Simulation {
    options: Options,
    /// The clock that holds the simulation's true time. Clients read their wall clock time from this clock.
    clock: SimClock,
    machines: Vec<Machine>,
    /// The network between the nodes.
    peer_network: SimNetwork,
    /// The object store for tiered storage.
    store: Option<FaultyMemStore>,
    application: Option<SimStreamsApplication>,
    mirror: mirror::MirrorRun,
    real_clients: real_clients::RealClientsRun,
    model: ExpectedStateModel,
    observations: NodeObservations,
    trace: Trace,
    replica_changes: logs::ReplicaChangeLog,
    episodes: degradations::Episodes,
    /// The factors that have had an effect and have no event count.
    observed: Factors,
    scheduler_rng: SeededRng,
    time: SeededRng,
    network: SeededRng,
    clients: Vec<Box<dyn Client>>,
    /// The connections of each client.
    connections: Vec<ClientConnections>,
    /// For each client and partition, the latest leader epoch and leader that the client has seen.
    known_leaders: BTreeMap<(usize, TopicIdPartition), (LeaderEpoch, NodeId)>,
    /// For each client that changes cluster metadata, the index of the machine that received the client's most recent
    /// request.
    last_contacted_machines: BTreeMap<usize, usize>,
    abandoned_connections: Vec<AbandonedConnection>,
    /// Whether frames sent by clients are currently discarded.
    drops_client_frames: bool,
    is_final_phase: bool,
    /// Whether the run cannot continue, either because corruption prevents the node from starting or because a
    /// partition needs data from a disk that was wiped.
    cannot_continue: bool,
}

/// Runs one simulation to completion.
///
/// # Panics
///
/// Panics if the tokio runtime, which uses neither sockets nor threads, cannot be created.
#[must_use]
pub fn run(options: &Options) -> RunOutcome {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("the runtime should build");
    let mut world = match Simulation::new(options) {
        Ok(world) => world,
        Err(reason) => {
            let violation = Some(format!("failed to create the simulated world: {reason}"));
            return RunOutcome {
                seed: options.seed,
                executed_steps: 0,
                hash: 0,
                violation,
                trace: String::new(),
                logs: String::new(),
                counts: EventCounts::default(),
                observed: Factors::default(),
            };
        }
    };
    let ran = std::panic::catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(tokio::task::unconstrained(world.run()));
    }));
    if let Err(panic) = ran {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message
            .or_else(|| {
                panic
                    .downcast_ref::<&str>()
                    .map(|message| (*message).to_owned())
            })
            .unwrap_or_default();
        world.model.force_record_violation(format!(
            "the node violated an internal invariant: {message}"
        ));
    }
    world.model.event_counts.reappended_record_partitions = world
        .model
        .logs
        .values()
        .filter(|log| log.has_reappended_deleted_record)
        .count() as u64;
    let outcome = RunOutcome {
        seed: options.seed,
        executed_steps: world.trace.step_count(),
        hash: world.trace.hash(),
        violation: world.model.first_violation().map(str::to_owned),
        trace: world.trace.format_recent(),
        logs: options
            .logs
            .as_deref()
            .map_or_else(String::new, |partition| {
                world.model.scenario_detector.format_quorum_log()
                    + &world.replica_changes.text
                    + &world.format_logs(partition)
            }),
        counts: world.model.event_counts,
        observed: world.observed_factors(),
    };
    // Futures hold timers, which must be dropped inside the runtime.
    let _within = runtime.enter();
    drop(world);
    outcome
}

fn create_clients(options: &Options) -> Vec<Box<dyn Client>> {
    let rng = |number: usize| instance_rng(options.seed, RngSubsystem::Client, number as u64);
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
    let [first, second, reader] = TXN_TOPIC_CLIENT_INDEXES;
    for number in [first, second] {
        all.push(Box::new(SimTxnProducer::new(number, rng(number))));
    }
    all.push(Box::new(ReadCommittedConsumer::new(reader, rng(reader))));
    all.push(Box::new(SimReplicaMover::new(
        options,
        rng(REPLICA_MOVER_CLIENT_INDEX),
    )));
    for number in SHARE_CLIENTS {
        all.push(Box::new(SimShareConsumer::new(number, rng(number))));
    }
    if options.has_factor(Factor::Deployments) {
        for consumer in SimDeployedConsumer::for_all_pods(rng(all.len())) {
            all.push(Box::new(consumer));
        }
    }
    all
}

impl Simulation {
    fn new(options: &Options) -> Result<Simulation, String> {
        let clock = SimClock::default();
        let peer_network = SimNetwork::new(options.control);
        let store = options.tiered_storage.then(|| {
            let store =
                FaultyMemStore::new(subsystem_rng(options.seed, RngSubsystem::Store).next_u64());
            store.set_faults(InjectedBug::store_faults(options.control));
            store
        });
        let machines = (0..options.nodes).map(|at| {
            let connections = if options.nodes == 1 {
                StandaloneNetwork::peer_connections()
            } else {
                peer_network.peer_connections(at)
            };
            let outside = |store| TieredStorageDeps {
                object_store: Arc::new(store),
                transport: peer_network.remote_metadata_transport(at),
            };
            Machine::new(
                options,
                at,
                Arc::new(clock.clone_with_independent_skew()),
                connections,
                store.clone().map(outside),
                options.mirror.then(|| peer_network.mirror_transport(at)),
            )
        });
        let machines = machines.collect::<Result<Vec<_>, String>>()?;
        let clients = create_clients(options);
        Ok(Simulation {
            connections: clients
                .iter()
                .map(|_| ClientConnections::default())
                .collect(),
            clients,
            application: options
                .streams
                .then(|| SimStreamsApplication::new(options, &peer_network)),
            mirror: mirror::MirrorRun::new(options),
            real_clients: real_clients::RealClientsRun::new(options),
            machines,
            peer_network,
            store,
            clock,
            model: ExpectedStateModel::new(options.nodes),
            observations: NodeObservations::new(options.nodes),
            trace: Trace::new(),
            replica_changes: logs::ReplicaChangeLog::default(),
            episodes: degradations::Episodes::new(options),
            observed: Factors::default(),
            scheduler_rng: subsystem_rng(options.seed, RngSubsystem::Scheduler),
            time: subsystem_rng(options.seed, RngSubsystem::Clock),
            network: subsystem_rng(options.seed, RngSubsystem::Network),
            known_leaders: BTreeMap::new(),
            last_contacted_machines: BTreeMap::new(),
            abandoned_connections: Vec::new(),
            drops_client_frames: false,
            is_final_phase: false,
            cannot_continue: false,
            options: options.clone(),
        })
    }

    async fn run(&mut self) {
        (0..self.machines.len()).for_each(|at| self.start_node(at));
        if self.options.mirror {
            let result = self.run_mirror().await;
            return self.model.record_if_violation(result);
        }
        if self.options.real_clients {
            let result = self.run_real_clients().await;
            return self.model.record_if_violation(result);
        }
        self.create_static_topics().await;
        if self.options.swarm.is_some() {
            return self.run_swarm().await;
        }
        // The steps of episodes do not count, so that they take nothing away from the ordinary faults.
        let mut remaining = self
            .options
            .step_count
            .saturating_sub(self.trace.step_count());
        while remaining > 0 && !self.is_finished() {
            let steps = self.episodes.take_steps_until_next(remaining);
            self.run_steps(steps).await;
            remaining -= steps;

            if remaining > 0 && !self.is_finished() {
                let kind = self.episodes.take_next();
                self.run_episode(kind).await;
                remaining -= 1;
            }
        }

        if !self.is_finished() {
            self.run_final_phase().await;
        }
    }

    fn is_finished(&self) -> bool {
        self.cannot_continue || self.model.first_violation().is_some()
    }

    /// Returns whether the ordinary faults are enabled at this point of the run.
    fn may_inject_faults(&self) -> bool {
        !self.is_final_phase && !self.episodes.is_isolated
    }

    fn is_cluster(&self) -> bool {
        self.machines.len() > 1
    }

    /// Returns whether this run has traffic on the inter-node network.
    fn has_messages(&self) -> bool {
        self.is_cluster() || self.store.is_some() || self.options.streams
    }

    fn is_client_enabled(&self, client: usize) -> bool {
        self.options.clients & (1 << client) != 0
    }

    /// Returns whether the nodes have background tasks in addition to their connections.
    fn has_tasks(&self) -> bool {
        self.has_messages() || self.has_share_clients()
    }

    /// Returns the machines whose nodes are running.
    fn running_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|at| self.machines[*at].node.is_some())
    }

    /// Executes up to `count` steps, and stops early if that finishes the run.
    async fn run_steps(&mut self, count: u64) {
        let mut possible = PossibleActions::default();

        for _ in 0..count {
            if self.step(&mut possible).await == Activity::Active {
                possible.invalidate();
            }
            if self.is_finished() {
                return;
            }
        }
    }

    /// Executes one action or fault, then checks the invariants.
    async fn step(&mut self, possible: &mut PossibleActions) -> Activity {
        self.trace.start_step();
        if self.options.mirror {
            return self.step_with_mirror(possible).await;
        }
        if self.options.real_clients {
            self.step_with_real_clients(possible).await;
            return Activity::Active;
        }

        let affected = if self.is_fault_due() {
            self.inject_random_fault().await;
            AffectedNodes::All
        } else {
            let action = self.choose_action(possible);
            if self.execute_action(action).await == Activity::Idle {
                return Activity::Idle;
            }
            action.affected_nodes()
        };

        self.poll_peer_network();
        self.check_invariants(affected);
        Activity::Active
    }

    fn is_fault_due(&mut self) -> bool {
        if !self.may_inject_faults() {
            return false;
        }

        let steps_per_fault = if self.is_cluster() || self.options.streams {
            CLUSTER_STEPS_PER_FAULT[self.options.seed as usize % 4]
        } else {
            STEPS_PER_FAULT
        };
        let steps = steps_per_fault * Options::step_factor(self.options.nodes);
        self.scheduler_rng.below(steps) == 0
    }

    /// Advances simulated time, usually by a small amount. Cluster runs rarely use large jumps, because a large jump
    /// makes the nodes appear unresponsive to each other.
    async fn advance_time(&mut self) {
        let kinds = if self.is_cluster() || self.options.streams {
            600
        } else {
            40
        };
        let has_deadlines = self.options.swarm.is_some() || self.options.real_clients;
        let millis = match self.time.below(kinds) {
            // A sample of a mirror's source takes tens of round trips, which must fit between two faults.
            _ if self.options.mirror => 1 + self.time.below(4),
            // The deadlines of these runs do not allow for the failovers that a jump causes.
            0 if has_deadlines && !self.may_inject_faults() => 1,
            0 => 100 + self.time.below(2_000),
            1..=6 => 10 + self.time.below(100),
            _ => 1 + self.time.below(10),
        };
        self.advance_by(millis).await;
    }

    async fn advance_by(&mut self, millis: u64) {
        self.trace
            .record("advance", [millis.cast_signed(), 0, 0, 0]);
        self.clock.advance(millis);
        tokio::time::advance(Duration::from_millis(millis)).await;
    }

    /// Applies any power loss that occurred during the step.
    fn apply_power_losses(&mut self) {
        for at in 0..self.machines.len() {
            if let Some(left) = self.machines[at].disk.take_crashed_disk() {
                self.trace
                    .record("power loss during step", [at as i64, 0, 0, 0]);
                self.inject_power_loss(at, left);
            }
        }
    }

    /// Applies any power loss that occurred during the step, then checks the invariants of the running nodes.
    fn check_invariants(&mut self, affected: AffectedNodes) {
        self.apply_power_losses();
        self.check_nodes_have_not_failed(affected);
        if !self.observations.refresh(&self.machines, affected) {
            return;
        }

        // The node that has changed comes first, because what it reveals may be a violation on another node.
        let first = self.observations.last_changed_machine();
        for at in (first..self.machines.len()).chain(0..first) {
            self.check_node(at);
        }
        if self.is_cluster() {
            self.model.check_acked_durability();
        }
        self.observations.on_checked();
    }

    fn check_nodes_have_not_failed(&mut self, affected: AffectedNodes) {
        for at in (0..self.machines.len()).filter(|at| affected.contains(*at)) {
            let Some(node) = &self.machines[at].node else {
                continue;
            };

            if let Some(reason) = node.halt_reason() {
                self.model
                    .force_record_violation(format!("node {} halted: {reason}", at + 1));
            }
            if let Some(reason) = node.failure_reason()
                && !self.may_have_offline_log_dir(at)
            {
                self.model.record_violation(format!(
                    "node {} failed without a disk error: {reason}",
                    at + 1
                ));
            }
        }
    }

    fn may_have_offline_log_dir(&self, at: usize) -> bool {
        self.machines[at].disk.faults_triggered() > 0 && self.episodes.full_disk != Some(at)
    }

    /// Checks the invariants of node `at`, for the partitions that have changed on any node.
    fn check_node(&mut self, at: usize) {
        let machine = &self.machines[at];
        let (Some(node), Some(observation)) = (&machine.node, self.observations.for_machine(at))
        else {
            return;
        };
        let NodeObservation {
            partition_views,
            quorum,
            snapshot_end,
            ..
        } = observation;

        if let Some(named) = &self.options.logs {
            let step = self.trace.step_count();
            self.replica_changes
                .record_changes(named, step, at, partition_views);
        }

        let views = self.observations.changed_among(partition_views);
        if !self.is_cluster() {
            self.model.check_node_state(&views);
        } else if self.options.mirror || self.options.real_clients {
            // The other checks assume one cluster, whose committed records are never truncated.
            for view in &views {
                self.model.check_offset_order(view);
            }
        } else {
            let node_id = NodeId(at as i32 + 1);
            let new_disk = machine.was_wiped.then_some(machine.directory);

            self.model.check_replicas(at, &views, quorum);
            self.model
                .check_committed(node_id, &views, quorum.clone(), *snapshot_end);
            self.model
                .check_leader_candidate(at, node, &views, new_disk);
            self.model
                .scenario_detector
                .observe_metadata(at, node.metadata());
        }

        for view in partition_views.iter().filter(|view| view.is_offline) {
            let key = key_of(view);
            if self
                .model
                .damage
                .is_some_and(|damage| damage.affects(at, key))
            {
                continue;
            }

            self.model.event_counts.offline = 1;
            if !self.may_have_offline_log_dir(at) {
                self.model.record_violation(format!(
                    "a log dir of node {} is offline without a disk error",
                    at + 1
                ));
            }
        }
    }
}

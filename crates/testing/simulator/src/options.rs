//! The options of a simulation run. Anything that the options do not specify is derived from the seed. Each subsystem
//! has its own random generator, so that disabling one subsystem changes the behavior of the other subsystems as little
//! as possible.

use crate::negative_controls::InjectedBug;
use crate::swarm::{Factor, Factors};
use std::ops::Range;
use types::SeededRng;

/// The cluster layouts, each given as the number of broker-only, combined and controller-only nodes.
///
/// The seed selects the layout, and other options depend on the seed modulo 2, 3, 4 or 8. There are five layouts
/// because 5 is coprime to those numbers, so every layout occurs in combination with each of those options.
const CLUSTER_LAYOUTS: [(usize, usize, usize); 5] =
    [(3, 0, 3), (3, 0, 1), (2, 1, 0), (2, 1, 2), (1, 2, 1)];

/// The largest cluster in which every node is a controller and holds a replica of every static topic.
const SMALL_CLUSTER_NODES_MAX: usize = 5;
/// The number of nodes that take about as many steps per simulated second as a small cluster with its clients.
const NODES_PER_STEP_FACTOR: usize = 6;

/// The number of nodes in each of the two clusters of a run with a mirror.
pub(crate) const MIRROR_CLUSTER_NODES: usize = 3;

/// The number of brokers in a swarm run without a mirror.
const SWARM_BROKERS: usize = 3;
/// How many times more steps a swarm run takes if it has a mirror.
const SWARM_MIRROR_STEP_FACTOR: u64 = 4;

/// One in this many cluster runs has episodes of any given [`Degradation`].
const RUNS_PER_DEGRADATION: u64 = 10;

/// A fault that leaves one machine of a cluster slow, full, damaged or far behind for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Degradation {
    /// Network links with high latency and low bandwidth.
    SlowLinks,
    /// Disks that are slow or hang.
    SlowDisks,
    /// Disks that another program fills.
    FullDisks,
    /// Damage to the files of one replica.
    CorruptReplicas,
    /// Nodes that stay down for longer than `delete.retention.ms`.
    LongAbsences,
}

impl Degradation {
    /// All degradations.
    pub const ALL: [Degradation; 5] = [
        Degradation::SlowLinks,
        Degradation::SlowDisks,
        Degradation::FullDisks,
        Degradation::CorruptReplicas,
        Degradation::LongAbsences,
    ];

    fn factor(self) -> Factor {
        match self {
            Degradation::SlowLinks => Factor::SlowLinks,
            Degradation::SlowDisks => Factor::SlowDisks,
            Degradation::FullDisks => Factor::FullDisks,
            Degradation::CorruptReplicas => Factor::CorruptReplicas,
            Degradation::LongAbsences => Factor::LongAbsences,
        }
    }

    /// Returns the command-line switch that forces this fault.
    #[must_use]
    pub fn switch(self) -> &'static str {
        match self {
            Degradation::SlowLinks => "--slow-links",
            Degradation::SlowDisks => "--slow-disks",
            Degradation::FullDisks => "--full-disks",
            Degradation::CorruptReplicas => "--corrupt-replicas",
            Degradation::LongAbsences => "--long-absences",
        }
    }
}

/// A set of degradations.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Degradations([bool; Degradation::ALL.len()]);

impl Degradations {
    /// Returns whether the set contains `kind`.
    #[must_use]
    pub fn contains(self, kind: Degradation) -> bool {
        self.0[kind as usize]
    }

    /// Returns the members of the set.
    pub fn iter(self) -> impl Iterator<Item = Degradation> {
        Degradation::ALL
            .into_iter()
            .filter(move |kind| self.contains(*kind))
    }

    /// Returns the set without `kind`.
    pub(crate) fn without(self, kind: Degradation) -> Degradations {
        self.iter().filter(|other| *other != kind).collect()
    }
}

impl FromIterator<Degradation> for Degradations {
    fn from_iter<T: IntoIterator<Item = Degradation>>(kinds: T) -> Self {
        let mut set = Degradations::default();
        kinds
            .into_iter()
            .for_each(|kind| set.0[kind as usize] = true);
        set
    }
}

impl std::fmt::Debug for Degradations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// The faults that may be injected in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnabledFaults {
    /// Power losses, at any disk operation.
    pub power_losses: bool,
    /// Process kills. Written data remains in the page cache.
    pub kills: bool,
    /// Clean shutdowns and restarts.
    pub restarts: bool,
    /// Broken connections.
    pub disconnects: bool,
    /// Failed reads, writes and syncs, and a full disk.
    pub disk_errors: bool,
    /// Bit flips on disk.
    pub bit_flips: bool,
    /// Restarts in which one of the node's log directories is left out of the configuration. The directory keeps its
    /// data and is included again in a later restart.
    pub missing_log_dirs: bool,
    /// The faults that last for an episode. Only clusters have them.
    pub degradations: Degradations,
}

impl EnabledFaults {
    /// Picks the faults for a run. Almost all runs have restarts, disconnects and power losses; few have disk faults.
    fn random(rng: &mut SeededRng) -> EnabledFaults {
        let kind = rng.below(20);
        EnabledFaults {
            power_losses: kind != 0,
            kills: kind != 1,
            restarts: kind != 2,
            disconnects: kind != 3,
            disk_errors: kind >= 16,
            bit_flips: kind == 15,
            missing_log_dirs: true,
            degradations: Degradations::default(),
        }
    }
}

/// The options of one run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of all randomness in the run.
    pub seed: u64,
    /// The number of steps before the run's final phase.
    pub step_count: u64,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of broker-only nodes. They have the lowest machine indexes.
    pub broker_only_nodes: usize,
    /// The number of controller-only nodes. They have the highest machine indexes. Nodes that are neither broker-only
    /// nor controller-only have both roles.
    pub controller_only_nodes: usize,
    /// Faults that may happen.
    pub faults: EnabledFaults,
    /// A bitmask of the enabled clients.
    pub clients: u32,
    /// Whether topics use tiered storage, with an object store that occasionally fails.
    pub tiered_storage: bool,
    /// Whether a streams application runs against the cluster.
    pub streams: bool,
    /// Whether the nodes form two clusters, of which one mirrors the other.
    pub mirror: bool,
    /// Whether the real producer and consumers run against a topic that keeps changing.
    pub real_clients: bool,
    /// The features, faults and operator actions of a swarm run. `None` in all other runs.
    pub swarm: Option<Factors>,
    /// The bug to inject, if any, to check that the simulator detects it.
    pub control: Option<InjectedBug>,
    /// A partition, such as `alpha-0`, whose replica states and logs are printed at the end.
    pub logs: Option<String>,
}

impl Options {
    /// The default number of steps for a single-node run.
    pub const DEFAULT_STEPS: u64 = 3_200;
    /// The default number of steps for a cluster run. Most steps go to messages between nodes, so a shorter run would
    /// end before the clients have read a committed transaction.
    pub const DEFAULT_CLUSTER_STEPS: u64 = 20_000;
    /// The default for the most steps for which a mirror runs before its cutover.
    pub const DEFAULT_MIRROR_STEPS: u64 = 150_000;
    /// The default for the most steps with faults that follow each change of the real clients' topic.
    pub const DEFAULT_REAL_CLIENTS_STEPS: u64 = 8_000;

    /// Returns the options for a single-node run.
    #[must_use]
    pub fn new(seed: u64, step_count: u64) -> Options {
        let faults = EnabledFaults::random(&mut subsystem_rng(seed, RngSubsystem::Faults));
        let clients = enabled_clients_mask(seed);
        Options {
            seed,
            step_count,
            nodes: 1,
            broker_only_nodes: 0,
            controller_only_nodes: 0,
            faults,
            clients,
            tiered_storage: false,
            streams: false,
            mirror: false,
            real_clients: false,
            swarm: None,
            control: None,
            logs: None,
        }
    }

    /// Returns the options for a cluster run. Bit flips in arbitrary files and missing log directories are disabled;
    /// they are only tested in single-node runs. In a cluster of more than five nodes, the seed selects three or five
    /// of them as controllers.
    #[must_use]
    pub fn for_cluster(seed: u64, steps: u64, nodes: usize) -> Options {
        let clients = if seed % 8 == 3 {
            u32::MAX
        } else {
            enabled_clients_mask(0)
        };
        let controllers = if seed % 5 < 3 { 3 } else { 5 };
        let broker_only_nodes = if nodes > SMALL_CLUSTER_NODES_MAX {
            nodes - controllers
        } else {
            0
        };
        let mut options = Options {
            nodes,
            broker_only_nodes,
            clients,
            ..Options::new(seed, steps)
        };
        (options.faults.bit_flips, options.faults.missing_log_dirs) = (false, false);
        let mut rng = subsystem_rng(seed, RngSubsystem::Degradations);
        options.faults.degradations = Degradation::ALL
            .into_iter()
            .filter(|_| rng.below(RUNS_PER_DEGRADATION) == 0)
            .collect();
        options
    }

    /// Returns these options with exactly the given degradations, whichever the seed has selected.
    #[must_use]
    pub fn with_degradations(mut self, kinds: impl IntoIterator<Item = Degradation>) -> Options {
        self.faults.degradations = kinds.into_iter().collect();
        self
    }

    /// Returns the options for a run with three brokers, in which some or all nodes have a single role. The seed picks
    /// one of five layouts.
    #[must_use]
    pub fn with_split_roles(seed: u64, steps: u64) -> Options {
        let (broker_only_nodes, both, controller_only_nodes) =
            CLUSTER_LAYOUTS[(seed % CLUSTER_LAYOUTS.len() as u64) as usize];
        let nodes = broker_only_nodes + both + controller_only_nodes;
        Options {
            broker_only_nodes,
            controller_only_nodes,
            ..Options::for_cluster(seed, steps, nodes)
        }
    }

    /// Returns the options for a run with tiered storage. Faults that permanently damage a disk are disabled; they are
    /// only tested without tiered storage.
    #[must_use]
    pub fn for_tiered_storage(seed: u64, steps: u64, nodes: usize) -> Options {
        let options = if nodes == 1 {
            Options::new(seed, steps)
        } else {
            Options::for_cluster(seed, steps, nodes)
        };
        let mut options = Options {
            tiered_storage: true,
            ..options
        };
        (options.faults.bit_flips, options.faults.missing_log_dirs) = (false, false);
        options.faults.degradations = options
            .faults
            .degradations
            .without(Degradation::CorruptReplicas);
        // Only swarm runs reassign tiered partitions.
        options.clients &= !(1 << REPLICA_MOVER_CLIENT_INDEX);
        options
    }

    /// Returns the options for a run with a streams application instead of the simulated clients.
    #[must_use]
    pub fn for_streams_app(seed: u64, steps: u64, nodes: usize) -> Options {
        Options {
            streams: true,
            clients: 0,
            ..Options::for_cluster(seed, steps, nodes)
        }
        .with_degradations([])
    }

    /// Returns the options for a run with two clusters and a mirror, which has its own clients and no disk errors.
    #[must_use]
    pub fn for_mirror(seed: u64, steps: u64) -> Options {
        let mut options =
            Options::for_cluster(seed, steps, MIRROR_CLUSTER_NODES).with_degradations([]);
        options.faults.disk_errors = false;
        Options {
            mirror: true,
            nodes: 2 * MIRROR_CLUSTER_NODES,
            clients: 0,
            ..options
        }
    }

    /// Returns the options for a run of the real clients against three nodes, which has no disk errors.
    #[must_use]
    pub fn for_real_clients(seed: u64, steps: u64) -> Options {
        let mut options = Options::for_cluster(seed, steps, 3).with_degradations([]);
        options.faults.disk_errors = false;

        Options {
            real_clients: true,
            clients: 0,
            ..options
        }
    }

    /// Returns the options for a swarm run with the factors that the seed draws.
    #[must_use]
    pub fn for_swarm(seed: u64, steps: u64) -> Options {
        let factors = Factors::draw(&mut subsystem_rng(seed, RngSubsystem::Swarm));
        Options::for_factors(seed, steps, factors)
    }

    /// Returns the options for a swarm run with `factors`, all of whose pairs must be supported.
    #[must_use]
    pub fn for_factors(seed: u64, steps: u64, factors: Factors) -> Options {
        let factors = factors.with_prerequisites();
        let mut options = if factors.contains(Factor::Mirroring) {
            Options::for_mirror(seed, steps * SWARM_MIRROR_STEP_FACTOR)
        } else {
            Options::for_swarm_cluster(seed, steps, factors)
        };

        options.swarm = Some(factors);
        options.tiered_storage = factors.contains(Factor::TieredStorage);
        options.faults.power_losses = factors.contains(Factor::PowerLosses);
        options.faults.kills = factors.contains(Factor::Kills);
        options.faults.disk_errors = factors.contains(Factor::DiskErrors);
        options
    }

    fn for_swarm_cluster(seed: u64, steps: u64, factors: Factors) -> Options {
        let mut options = Options::for_cluster(seed, steps, SWARM_BROKERS);

        // The metadata must outlive the brokers' disks.
        if factors.contains(Factor::AllDisksLost) {
            options.nodes = SWARM_BROKERS + 1;
            options.broker_only_nodes = SWARM_BROKERS;
            options.controller_only_nodes = 1;
        }

        let optional_clients: [(Factor, &[usize]); 3] = [
            (Factor::Transactions, &TXN_TOPIC_CLIENT_INDEXES),
            (Factor::ShareGroups, &SHARE_CLIENTS),
            (Factor::Reassignments, &[REPLICA_MOVER_CLIENT_INDEX]),
        ];
        options.clients = u32::MAX;
        for (factor, clients) in optional_clients {
            if !factors.contains(factor) {
                for client in clients {
                    options.clients &= !(1 << client);
                }
            }
        }

        let degradations = Degradation::ALL.into_iter();
        options.with_degradations(degradations.filter(|kind| factors.contains(kind.factor())))
    }

    /// Returns whether this is a swarm run that has drawn `factor`.
    pub(crate) fn has_factor(&self, factor: Factor) -> bool {
        self.swarm.is_some_and(|factors| factors.contains(factor))
    }

    /// Returns the indexes of the machines of each cluster.
    pub(crate) fn clusters(&self) -> impl Iterator<Item = Range<usize>> {
        let size = if self.mirror {
            MIRROR_CLUSTER_NODES
        } else {
            self.nodes
        };
        (0..self.nodes)
            .step_by(size)
            .map(move |first| first..first + size)
    }

    /// Returns the number of the cluster that machine `at` belongs to.
    pub(crate) fn cluster_of(&self, at: usize) -> usize {
        if self.mirror {
            at / MIRROR_CLUSTER_NODES
        } else {
            0
        }
    }

    /// Returns the indexes of the machines that run a broker.
    pub(crate) fn broker_indexes(&self) -> Range<usize> {
        0..self.nodes - self.controller_only_nodes
    }

    /// Returns the largest replication factor in the run.
    pub(crate) fn max_replicas(&self) -> usize {
        if self.mirror {
            return MIRROR_CLUSTER_NODES;
        }

        self.broker_indexes().len().min(SMALL_CLUSTER_NODES_MAX)
    }

    /// Returns how many times more steps than a small cluster a cluster of `nodes` takes for the same simulated time,
    /// because all nodes compete for the steps.
    #[must_use]
    pub fn step_factor(nodes: usize) -> u64 {
        (nodes / NODES_PER_STEP_FACTOR).max(1) as u64
    }

    /// Returns the number of partition changes that the controller computes at a time. In every seventh cluster run it
    /// is so low that a failover takes several batches.
    pub(crate) fn partition_changes_per_batch(&self) -> usize {
        if self.nodes > 1 && self.seed % 7 == 6 {
            3
        } else {
            server::PARTITION_CHANGES_PER_BATCH
        }
    }

    /// Returns the indexes of the machines that run a controller.
    pub(crate) fn controller_indexes(&self) -> Range<usize> {
        self.broker_only_nodes..self.nodes
    }

    /// Returns whether the run uses a dynamic quorum, in which the first controller starts as the only voter and the
    /// other controllers join later. One third of the cluster runs do; two thirds use a static voter set.
    pub(crate) fn has_dynamic_quorum(&self) -> bool {
        // The two kinds of quorum replace a voter's disk in different ways, which get half of these runs each.
        if self.has_factor(Factor::ReplacedDisks) {
            return self.seed % 4 >= 2;
        }

        self.nodes > 1 && self.seed % 3 == 2 && !self.mirror && !self.real_clients
    }

    /// Returns whether producers may use older Produce versions, which identify topics by name. True for all
    /// single-node runs and a quarter of the cluster runs.
    pub(crate) fn allows_old_produce_versions(&self) -> bool {
        self.nodes == 1 || self.seed.is_multiple_of(4)
    }

    /// Returns whether automatic balancing runs until the final phase. Runs with a degradation or an injected bug do
    /// without it, because their checks expect replicas to stay in place. A swarm run pauses it for those checks.
    pub(crate) fn has_balancer(&self) -> bool {
        if self.swarm.is_some() {
            return self.has_factor(Factor::Balancing);
        }

        let is_plain = self.faults.degradations.iter().next().is_none() && self.control.is_none();
        let has_mover = self.clients & (1 << REPLICA_MOVER_CLIENT_INDEX) != 0;
        self.nodes > 1 && self.seed % 4 == 1 && is_plain && has_mover && !self.has_disk_wipes()
    }

    /// Returns whether the ordinary faults replace disks with empty ones.
    ///
    /// Half of the runs with a dynamic quorum replace disks. In the other half, a simulated operator removes voters.
    /// The two are never combined, because the quorum could permanently lose its majority. A run that corrupts replicas
    /// replaces no disk, because the two faults together could destroy every intact copy. A swarm run may have
    /// both, but not at the same time.
    pub(crate) fn has_disk_wipes(&self) -> bool {
        if self.swarm.is_some() {
            return self.has_factor(Factor::ReplacedDisks) && self.has_dynamic_quorum();
        }

        self.has_dynamic_quorum()
            && self.seed % 2 == 1
            && !self
                .faults
                .degradations
                .contains(Degradation::CorruptReplicas)
    }
}

/// Returns the bitmask of enabled clients. The share group is slow to consume all its records, so it only takes part in
/// every fourth single-node run and every eighth cluster run.
fn enabled_clients_mask(seed: u64) -> u32 {
    let sharers = SHARE_CLIENTS
        .into_iter()
        .fold(0, |mask, client| mask | 1 << client);
    if seed % 4 == 3 { u32::MAX } else { !sharers }
}

/// The subsystems that have their own random generator.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RngSubsystem {
    Faults = 1,
    Configuration,
    Disk,
    Node,
    Scheduler,
    Clock,
    Network,
    /// The clients. Each has its own generator, selected by the client's number.
    Client,
    /// Restarts without one of the log directories.
    MissingLogDirs = 100,
    /// The object store for tiered storage.
    Store,
    /// The streams application.
    Application,
    /// The selection of a run's degradations.
    Degradations,
    /// The episodes in which the degradations occur.
    Episodes,
    /// The phases, clients and faults of a run with a mirror.
    Mirror,
    /// The factors of a swarm run, and the order of its episodes.
    Swarm,
    /// The topic changes, applications and faults of a run with the real clients.
    RealClients,
}

/// Returns the random generator of a subsystem.
pub(crate) fn subsystem_rng(seed: u64, subject: RngSubsystem) -> SeededRng {
    instance_rng(seed, subject, 0)
}

/// Returns the random generator of instance `number` of a subsystem.
pub(crate) fn instance_rng(seed: u64, subject: RngSubsystem, number: u64) -> SeededRng {
    SeededRng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (((subject as u64) << 32) + number))
}

/// The indexes of the simulated clients that use the topic to which transactional producers write.
pub(crate) const TXN_TOPIC_CLIENT_INDEXES: [usize; 3] = [9, 10, 11];

/// The index of the client that moves replicas.
pub(crate) const REPLICA_MOVER_CLIENT_INDEX: usize = 12;

/// The client indexes of the share group members.
pub(crate) const SHARE_CLIENTS: [usize; 2] = [13, 14];

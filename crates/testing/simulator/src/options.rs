//! The options of a run. Everything else follows from the seed, drawn from a generator of each subject, so that leaving
//! one thing out changes the others as little as can be.

use crate::controls::Control;
use std::ops::Range;
use types::SeededRng;

/// How many nodes are brokers alone, have both roles, and are controllers alone. There are five, so that each meets
/// all that the seed decides by its remainders of 2, 3, 4 and 8.
const LAYOUTS: [(usize, usize, usize); 5] = [(3, 0, 3), (3, 0, 1), (2, 1, 0), (2, 1, 2), (1, 2, 1)];

/// Which faults a run may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Faults {
    /// Power cuts, at any operation of the disk.
    pub power_cuts: bool,
    /// Ends of the process alone: what it wrote stays in the page cache.
    pub kills: bool,
    /// Clean stops.
    pub restarts: bool,
    /// Connections that break.
    pub disconnects: bool,
    /// Reads, writes and syncs that fail, and a full disk.
    pub disk_errors: bool,
    /// Bits that flip.
    pub bit_flips: bool,
    /// Starts without one of several log dirs, which is whole and comes back.
    pub absences: bool,
}

impl Faults {
    /// Those of a seed: every run restarts and disconnects, few lose more than power.
    fn of(rng: &mut SeededRng) -> Faults {
        let kind = rng.below(20);
        Faults {
            power_cuts: kind != 0,
            kills: kind != 1,
            restarts: kind != 2,
            disconnects: kind != 3,
            disk_errors: kind >= 16,
            bit_flips: kind == 15,
            absences: true,
        }
    }
}

/// One run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Everything is drawn from it.
    pub seed: u64,
    /// Steps before the run is brought to its end.
    pub steps: u64,
    /// The nodes of the cluster.
    pub nodes: usize,
    /// The first this many nodes are brokers alone.
    pub brokers_alone: usize,
    /// The last this many nodes are controllers alone. The nodes in between have both roles.
    pub controllers_alone: usize,
    /// Faults that may happen.
    pub faults: Faults,
    /// Clients that take part, as a bit each.
    pub clients: u32,
    /// Whether topics are tiered, over a store that fails now and then.
    pub tiers: bool,
    /// Whether instances of a streams application run on the nodes.
    pub streams: bool,
    /// A safety measure that is left out, for a negative control.
    pub control: Option<Control>,
    /// A partition whose replicas and logs are shown in the end, such as `alpha-0`.
    pub logs: Option<String>,
}

impl Options {
    /// The usual steps of a run with one node.
    pub const STEPS: u64 = 2_500;
    /// The usual steps of a run with several nodes. Their own messages take most of the steps, so a shorter run ends
    /// before the clients have read a committed transaction.
    pub const CLUSTER_STEPS: u64 = 20_000;

    /// The run of a seed.
    #[must_use]
    pub fn new(seed: u64, steps: u64) -> Options {
        let faults = Faults::of(&mut generator(seed, Subject::Faults));
        let clients = clients_of(seed);
        Options {
            seed,
            steps,
            nodes: 1,
            brokers_alone: 0,
            controllers_alone: 0,
            faults,
            clients,
            tiers: false,
            streams: false,
            control: None,
            logs: None,
        }
    }

    /// The run of a seed with several nodes. Faults that damage a disk for good are left to the runs with one.
    #[must_use]
    pub fn cluster(seed: u64, steps: u64, nodes: usize) -> Options {
        let clients = if seed % 8 == 3 { u32::MAX } else { clients_of(0) };
        let mut options = Options { nodes, clients, ..Options::new(seed, steps) };
        (options.faults.bit_flips, options.faults.absences) = (false, false);
        options
    }

    /// The run of a seed with three brokers, in which some or all nodes have a single role. The seed picks one
    /// of five layouts.
    #[must_use]
    pub fn with_roles(seed: u64, steps: u64) -> Options {
        let (brokers_alone, both, controllers_alone) = LAYOUTS[(seed % LAYOUTS.len() as u64) as usize];
        let nodes = brokers_alone + both + controllers_alone;
        Options { brokers_alone, controllers_alone, ..Options::cluster(seed, steps, nodes) }
    }

    /// The run of a seed with tiered storage. Faults that damage a disk for good are left to the other runs.
    #[must_use]
    pub fn tiered(seed: u64, steps: u64, nodes: usize) -> Options {
        let options = if nodes == 1 { Options::new(seed, steps) } else { Options::cluster(seed, steps, nodes) };
        let mut options = Options { tiers: true, ..options };
        (options.faults.bit_flips, options.faults.absences) = (false, false);
        // Replicas of tiered topics cannot be moved between log dirs.
        options.clients &= !(1 << MOVER);
        options
    }

    /// The run of a seed with a streams application instead of the clients.
    #[must_use]
    pub fn streams(seed: u64, steps: u64, nodes: usize) -> Options {
        Options { streams: true, clients: 0, ..Options::cluster(seed, steps, nodes) }
    }

    /// The machines whose nodes are brokers.
    pub(crate) fn brokers(&self) -> Range<usize> {
        0..self.nodes - self.controllers_alone
    }

    /// The machines whose nodes are controllers.
    pub(crate) fn controllers(&self) -> Range<usize> {
        self.brokers_alone..self.nodes
    }

    /// Whether the first controller begins as the only voter of the quorum, and the others join it: a third of the
    /// clusters. The voters of the others are fixed.
    pub(crate) fn is_founded(&self) -> bool {
        self.nodes > 1 && self.seed % 3 == 2
    }

    /// Whether producers may speak a version that names topics: with one node, and in a quarter of the clusters.
    pub(crate) fn has_old_producers(&self) -> bool {
        self.nodes == 1 || self.seed.is_multiple_of(4)
    }

    /// Whether disks are replaced by empty ones: in half of the founded clusters. In the other half an operator takes
    /// voters out. Both together can leave a quorum without its majority for good.
    pub(crate) fn has_wipes(&self) -> bool {
        self.is_founded() && self.seed % 2 == 1
    }
}

/// The clients that take part. The share group does in every fourth run, and in every eighth of a cluster: it takes its
/// time to come to the end of its records.
fn clients_of(seed: u64) -> u32 {
    let sharers = SHARERS.into_iter().fold(0, |mask, client| mask | 1 << client);
    if seed % 4 == 3 { u32::MAX } else { !sharers }
}

/// The subjects that have a generator of their own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject {
    Faults = 1,
    Configuration,
    Disk,
    Node,
    Scheduler,
    Clock,
    Network,
    /// The first client; the others follow.
    Client,
    /// Starts without one of the log dirs.
    Absences = 100,
    /// The store of tiered storage.
    Store,
    /// The streams application.
    Application,
}

/// The generator of a subject.
pub(crate) fn generator(seed: u64, subject: Subject) -> SeededRng {
    numbered(seed, subject, 0)
}

/// The generator of the subject's `number`-th.
pub(crate) fn numbered(seed: u64, subject: Subject, number: u64) -> SeededRng {
    SeededRng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (((subject as u64) << 32) + number))
}

/// The number of the client that moves replicas.
pub(crate) const MOVER: usize = 12;

/// The numbers of the members of the share group.
pub(crate) const SHARERS: [usize; 2] = [13, 14];

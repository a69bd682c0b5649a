//! Swarm testing (Groce et al., ISSTA 2012): each seed draws its own subset of the features, faults and operator
//! actions. This module draws the subsets and reports which pairs have met. `world/swarm.rs` runs them.

use std::collections::BTreeMap;
use std::fmt;
use types::SeededRng;

/// One in this many dense runs has a mirror. Those runs are long, and support only some other factors.
const RUNS_PER_MIRROR: u64 = 12;
/// One in this many runs is dense. The others draw each factor half as often, so they are short and reach the states
/// that one feature or fault would keep another from reaching.
const RUNS_PER_DENSE_RUN: u64 = 4;

/// A feature, fault or operator action that a swarm run may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Factor {
    /// Topics upload their segments to an object store.
    TieredStorage,
    /// The cluster backs itself up to the object store.
    Backups,
    /// A second cluster mirrors the first.
    Mirroring,
    /// The log cleaner runs.
    Compaction,
    /// Transactional producers write to a compacted topic.
    Transactions,
    /// A share group consumes a topic.
    ShareGroups,
    /// Each node has two log directories.
    SeveralDisks,
    /// A client reassigns replicas.
    Reassignments,
    /// Automatic balancing reassigns replicas.
    Balancing,
    /// A group's consumers restart with other protocols, subscriptions and instance IDs while it rebalances.
    Deployments,
    /// Machines lose power.
    PowerLosses,
    /// Processes are killed.
    Kills,
    /// Reads, writes and syncs fail.
    DiskErrors,
    /// See [`crate::Degradation::SlowLinks`].
    SlowLinks,
    /// See [`crate::Degradation::SlowDisks`].
    SlowDisks,
    /// See [`crate::Degradation::FullDisks`].
    FullDisks,
    /// See [`crate::Degradation::CorruptReplicas`].
    CorruptReplicas,
    /// See [`crate::Degradation::LongAbsences`].
    LongAbsences,
    /// A thread panics while it holds a replica's lock.
    Panics,
    /// A fault outlasts the time within which the health check must notice it.
    LastingFaults,
    /// One machine's clock is wrong by more than any retention time.
    WrongClocks,
    /// A closed segment of a stopped replica loses its last batches.
    CutSegments,
    /// A closed segment is removed from a stopped replica.
    RemovedSegments,
    /// The controllers get an older copy of the metadata at the end of the run.
    RestoredSnapshots,
    /// One machine's disk is replaced by an empty one.
    ReplacedDisks,
    /// One node does not return after all machines have lost power.
    DeadNodes,
    /// All brokers lose their disks at the end of the run.
    AllDisksLost,
    /// An administrator grants and revokes ACLs, which a mirror copies.
    Acls,
}

impl Factor {
    const FEATURES: [Factor; 10] = [
        Factor::TieredStorage,
        Factor::Backups,
        Factor::Mirroring,
        Factor::Compaction,
        Factor::Transactions,
        Factor::ShareGroups,
        Factor::SeveralDisks,
        Factor::Reassignments,
        Factor::Balancing,
        Factor::Deployments,
    ];

    const FAULTS: [Factor; 12] = [
        Factor::PowerLosses,
        Factor::Kills,
        Factor::DiskErrors,
        Factor::SlowLinks,
        Factor::SlowDisks,
        Factor::FullDisks,
        Factor::CorruptReplicas,
        Factor::LongAbsences,
        Factor::Panics,
        Factor::LastingFaults,
        Factor::WrongClocks,
        Factor::CutSegments,
    ];

    const OPERATOR_ACTIONS: [Factor; 5] = [
        Factor::RemovedSegments,
        Factor::RestoredSnapshots,
        Factor::ReplacedDisks,
        Factor::DeadNodes,
        Factor::AllDisksLost,
    ];

    /// The factors that the workload and the checks of a run with a mirror support.
    const WITH_MIRROR: [Factor; 11] = [
        Factor::TieredStorage,
        Factor::Backups,
        Factor::Mirroring,
        Factor::Compaction,
        Factor::Transactions,
        Factor::ShareGroups,
        Factor::SeveralDisks,
        Factor::PowerLosses,
        Factor::Kills,
        Factor::SlowLinks,
        Factor::Acls,
    ];

    /// Returns all factors, in ascending order.
    pub fn all() -> impl Iterator<Item = Factor> {
        Factor::FEATURES
            .into_iter()
            .chain(Factor::FAULTS)
            .chain(Factor::OPERATOR_ACTIONS)
            .chain([Factor::Acls])
    }

    /// Returns whether the simulator can put both factors in one run.
    #[must_use]
    pub fn is_supported_with(self, other: Factor) -> bool {
        let pair = [self, other];
        if pair.contains(&Factor::Mirroring) || pair.contains(&Factor::Acls) {
            return pair
                .iter()
                .all(|factor| Factor::WITH_MIRROR.contains(factor));
        }

        true
    }

    /// Returns the factor without which this one has no effect.
    fn prerequisite(self) -> Option<Factor> {
        if self == Factor::Backups {
            Some(Factor::TieredStorage)
        } else if self == Factor::Balancing {
            // A new cluster is balanced.
            Some(Factor::Reassignments)
        } else if self == Factor::Acls {
            Some(Factor::Mirroring)
        } else {
            None
        }
    }

    /// Returns n, where one in n dense runs draws this factor.
    fn runs_per_draw(self) -> u64 {
        if self == Factor::Mirroring {
            RUNS_PER_MIRROR
        } else if Factor::FEATURES.contains(&self) {
            2
        } else {
            3
        }
    }
}

/// A set of factors.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Factors(u32);

impl Factors {
    /// Draws the factors of a run. All their pairs are supported.
    pub(crate) fn draw(rng: &mut SeededRng) -> Factors {
        let sparsity = if rng.below(RUNS_PER_DENSE_RUN) == 0 {
            1
        } else {
            2
        };

        let mut drawn = Factors::default();
        for factor in Factor::all().filter(|factor| *factor != Factor::Acls) {
            if rng.below(factor.runs_per_draw() * sparsity) == 0 {
                drawn.insert(factor);
            }
        }

        if drawn.contains(Factor::Mirroring) {
            return Factors::draw_with_mirror(rng);
        }

        drawn
    }

    /// Draws the factors of a run with a mirror. Such runs are few, so half of them have each factor.
    fn draw_with_mirror(rng: &mut SeededRng) -> Factors {
        let supported = Factor::WITH_MIRROR.into_iter();
        let mut drawn: Factors = supported.filter(|_| rng.below(2) == 0).collect();

        drawn.insert(Factor::Mirroring);
        drawn
    }

    /// Returns these factors and the ones that they need.
    pub(crate) fn with_prerequisites(self) -> Factors {
        let prerequisites = self.iter().filter_map(Factor::prerequisite);
        self.iter().chain(prerequisites).collect()
    }

    /// Returns whether the set contains `factor`.
    #[must_use]
    pub fn contains(self, factor: Factor) -> bool {
        self.0 & (1 << factor as u32) != 0
    }

    /// Returns the members of the set, in ascending order.
    pub fn iter(self) -> impl Iterator<Item = Factor> {
        Factor::all().filter(move |factor| self.contains(*factor))
    }

    /// Returns each pair of different members once.
    pub fn pairs(self) -> impl Iterator<Item = (Factor, Factor)> {
        self.iter().flat_map(move |first| {
            let later = self.iter().filter(move |second| first < *second);
            later.map(move |second| (first, second))
        })
    }

    pub(crate) fn insert(&mut self, factor: Factor) {
        self.0 |= 1 << factor as u32;
    }
}

impl FromIterator<Factor> for Factors {
    fn from_iter<T: IntoIterator<Item = Factor>>(factors: T) -> Self {
        let mut set = Factors::default();
        for factor in factors {
            set.insert(factor);
        }
        set
    }
}

impl fmt::Debug for Factors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// Counts the runs in which each pair of factors has met.
#[derive(Debug, Default)]
pub struct PairCoverage {
    runs: BTreeMap<(Factor, Factor), u64>,
}

impl PairCoverage {
    /// Counts a run. `observed` holds the factors that had an effect in it, not those that it drew.
    pub fn add_run(&mut self, observed: Factors) {
        for pair in observed.pairs() {
            *self.runs.entry(pair).or_default() += 1;
        }
    }
}

/// Lists each pair once, under its first factor: as met with its number of runs, as never met, or as unsupported.
impl fmt::Display for PairCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut met = PairList::default();
        let mut never_met = PairList::default();
        let mut unsupported = PairList::default();

        for (first, second) in Factor::all().collect::<Factors>().pairs() {
            match self.runs.get(&(first, second)) {
                Some(runs) => met.push(first, format!("{second:?} ({runs})")),
                None if first.is_supported_with(second) => {
                    never_met.push(first, format!("{second:?}"))
                }
                None => unsupported.push(first, format!("{second:?}")),
            }
        }

        met.write(f, "have met")?;
        never_met.write(f, "have never met")?;
        unsupported.write(f, "are unsupported")
    }
}

/// A section of the report: the partners of each factor.
#[derive(Default)]
struct PairList(BTreeMap<Factor, Vec<String>>);

impl PairList {
    fn push(&mut self, factor: Factor, partner: String) {
        self.0.entry(factor).or_default().push(partner);
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, heading: &str) -> fmt::Result {
        let count: usize = self.0.values().map(Vec::len).sum();
        writeln!(f, "{count} pairs {heading}")?;

        for (factor, partners) in &self.0 {
            writeln!(f, "  {factor:?} with {}", partners.join(", "))?;
        }
        Ok(())
    }
}

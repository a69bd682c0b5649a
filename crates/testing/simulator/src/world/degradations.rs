//! Faults that leave a machine running, but slow, full, damaged or far behind. Each lasts for an episode, which is one
//! of two kinds:
//!
//! - In a mixed episode, the ordinary faults continue. Only the safety invariants are checked.
//! - In an isolated episode, the ordinary faults pause. The cluster must then also cope within a time limit while the
//!   fault lasts, and recover within a time limit after it is lifted.
//!
//! Episodes have their own random generator, so a run without them has the same schedule as if they did not exist.

mod corruption;
mod dead_node;
mod lasting_fault;
mod panic;
mod removed_segment;
mod replaced_disk;
mod slow_disk;
mod slow_link;
mod wrong_clock;

use super::Simulation;
use super::actions::Action;
use crate::options::{Degradation, Options, RngSubsystem, subsystem_rng};
use crate::partition_keys::partition_key;
use slow_disk::SlowDisk;
use std::sync::Arc;
use types::{Clock, NodeId, SeededRng};

/// The time within which a cluster without faults must react to a fault or recover from it, in milliseconds. It spans
/// many elections, because the scheduler's jumps in time cause failovers too.
pub(super) const LIVENESS_LIMIT_MS: i64 = 20_000;
/// The number of steps between two evaluations of the condition that an episode waits for.
const STEPS_PER_POLL: u64 = 16;
/// The maximum number of steps between two episodes.
const MAX_STEPS_BETWEEN_EPISODES: u64 = 12_000;
/// The default of `thalweg.disk.reserve.bytes`, which the simulated nodes use.
const RESERVE_BYTES: u64 = 256 << 20;

/// The schedule of the episodes, and the fault of the current one.
pub(super) struct Episodes {
    rng: SeededRng,
    kinds: Vec<Degradation>,
    steps_until_next: u64,
    /// Whether the ordinary faults are paused.
    pub(super) is_isolated: bool,
    pub(super) slow_disk: Option<SlowDisk>,
    /// The machine whose disk is full.
    pub(super) full_disk: Option<usize>,
    /// The number of disk faults that occurred because another program had filled a disk.
    pub(super) full_disk_faults: u64,
    /// The machines whose nodes must not start.
    pub(super) absent: Vec<usize>,
    /// Whether the operator has elected a leader of `__remote_log_metadata` that may lack records.
    pub(super) has_lost_remote_metadata: bool,
    /// Each RemoveRaftVoter request holds a clone until it ends.
    pub(super) voter_removals: Arc<()>,
}

impl Episodes {
    pub(super) fn new(options: &Options) -> Episodes {
        let mut rng = subsystem_rng(options.seed, RngSubsystem::Episodes);
        Episodes {
            kinds: options.faults.degradations.iter().collect(),
            // The first episode starts sooner, so that short runs have one too.
            steps_until_next: rng.below(MAX_STEPS_BETWEEN_EPISODES / 3),
            rng,
            is_isolated: false,
            slow_disk: None,
            full_disk: None,
            full_disk_faults: 0,
            absent: Vec::new(),
            has_lost_remote_metadata: false,
            voter_removals: Arc::default(),
        }
    }

    /// Returns the number of steps before the next episode, or `limit` if that is less.
    pub(super) fn take_steps_until_next(&mut self, limit: u64) -> u64 {
        if self.kinds.is_empty() {
            return limit;
        }

        let steps = self.steps_until_next.min(limit);
        self.steps_until_next -= steps;
        steps
    }

    /// Returns the fault of the episode that starts now, and schedules the next one.
    pub(super) fn take_next(&mut self) -> Degradation {
        self.steps_until_next = self.rng.below(MAX_STEPS_BETWEEN_EPISODES);
        self.kinds[self.rng.below(self.kinds.len() as u64) as usize]
    }

    /// Returns a random number of milliseconds below `limit`.
    fn millis_below(&mut self, limit: u64) -> i64 {
        self.rng.below(limit).cast_signed()
    }

    fn pick(&mut self, from: std::ops::Range<usize>) -> usize {
        from.start + self.rng.below(from.len() as u64) as usize
    }
}

fn node_id(at: usize) -> NodeId {
    NodeId(at as i32 + 1)
}

impl Simulation {
    /// Injects a fault, runs the simulation while it lasts, and lifts it.
    pub(super) async fn run_episode(&mut self, kind: Degradation) {
        let faults = self.options.faults;
        if matches!(kind, Degradation::FullDisks | Degradation::CorruptReplicas) {
            // A disk error would explain the offline log directories and lost replicas that these episodes look for.
            self.options.faults.disk_errors = false;
            self.repair_machines();
        }
        if self.episodes.rng.below(2) == 0 {
            self.isolate().await;
        }
        let machines = if kind == Degradation::SlowDisks {
            0..self.machines.len()
        } else {
            self.options.broker_indexes()
        };
        let at = self.episodes.pick(machines);
        self.trace.record(
            "episode",
            [
                kind as i64,
                at as i64,
                i64::from(self.episodes.is_isolated),
                0,
            ],
        );
        match kind {
            Degradation::SlowLinks => self.slow_down_link(at).await,
            Degradation::SlowDisks => self.slow_down_disk(at).await,
            Degradation::FullDisks => self.fill_disk(at).await,
            Degradation::CorruptReplicas => self.corrupt_replica(at).await,
            Degradation::LongAbsences => self.keep_node_down(at).await,
        }
        self.trace.record("episode ends", [0; 4]);
        if self.episodes.is_isolated {
            self.expect(
                |world| world.recovery_problem(at),
                &format!("after {kind:?} on node {}", at + 1),
            )
            .await;
            self.model.event_counts.checked_recoveries += 1;
        }
        (self.options.faults, self.episodes.is_isolated) = (faults, false);
    }

    /// Returns false if [`Simulation::is_blocked`] is false for every action.
    pub(super) fn may_block_actions(&self) -> bool {
        !self.episodes.absent.is_empty() || self.episodes.slow_disk.is_some()
    }

    /// Returns whether the current episode keeps `action` from running.
    pub(super) fn is_blocked(&self, action: Action) -> bool {
        matches!(action, Action::Start(at) if self.episodes.absent.contains(&at))
            || self
                .episodes
                .slow_disk
                .is_some_and(|disk| disk.blocks(action, &self.machines, self.clock.monotonic()))
    }

    /// Pauses the ordinary faults, repairs them, and waits until every node serves.
    async fn isolate(&mut self) {
        self.episodes.is_isolated = true;
        self.peer_network.heal();
        self.repair_machines();
        self.expect(
            |world| (0..world.machines.len()).find_map(|at| world.service_problem(at)),
            "without faults",
        )
        .await;
    }

    /// Runs the simulation until `is_done` returns true or `limit_ms` have passed, and returns whether it did.
    pub(super) async fn run_until(
        &mut self,
        limit_ms: i64,
        mut is_done: impl FnMut(&mut Simulation) -> bool,
    ) -> bool {
        let deadline = self.clock.monotonic().plus_millis(limit_ms);
        while !is_done(self) {
            if self.clock.monotonic() >= deadline || self.is_finished() {
                return false;
            }
            self.run_steps(STEPS_PER_POLL).await;
        }
        true
    }

    pub(super) async fn run_for(&mut self, millis: i64) {
        self.run_until(millis, |_| false).await;
    }

    /// Runs the simulation until `problem` returns `None`, and records a violation if that takes too long. Returns
    /// whether it happened in time.
    pub(super) async fn expect(
        &mut self,
        mut problem: impl FnMut(&mut Simulation) -> Option<String>,
        when: &str,
    ) -> bool {
        let is_met = self
            .run_until(LIVENESS_LIMIT_MS, |world| problem(world).is_none())
            .await;
        if !is_met && let Some(reason) = problem(self) {
            self.model
                .record_violation(format!("{LIVENESS_LIMIT_MS} ms {when}, {reason}"));
        }
        is_met
    }

    /// Returns why node `at` does not serve, or does not see all brokers serve.
    pub(super) fn service_problem(&self, at: usize) -> Option<String> {
        let serves = |node: &&server::SteppedNode| {
            node.is_ready()
                && node.is_registered()
                && !node.wants_fencing()
                && !self.is_shutting_down(at)
        };
        let Some(node) = self.machines[at].node.as_ref().filter(serves) else {
            return Some(format!("node {} does not serve", at + 1));
        };
        let image = node.metadata();
        let fenced = image.brokers().find(|broker| broker.is_fenced());
        fenced.map(|broker| format!("node {} sees broker {} as fenced", at + 1, broker.node()))
    }

    /// Returns why node `at` has not recovered: it does not serve, or one of its replicas is not in sync.
    fn recovery_problem(&self, at: usize) -> Option<String> {
        if let Some(reason) = self.service_problem(at) {
            return Some(reason);
        }

        let image = self.machines[at].node.as_ref()?.metadata();
        let stranded = self.with_dependent_partitions(self.leaderless_partitions());
        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                let must_be_in_sync = partition.replicas.contains(&node_id(at))
                    && !partition.adding.contains(&node_id(at))
                    && !stranded.contains(&partition_key(topic.id(), index));
                if must_be_in_sync && !partition.isr.contains(&node_id(at)) {
                    return Some(format!(
                        "its replica of {}-{index} is not in sync: {partition:?}",
                        topic.name()
                    ));
                }
            }
        }
        None
    }

    /// Lets another program fill a machine's disk. The node must neither fail nor lose a log directory, and must be
    /// able to restart.
    async fn fill_disk(&mut self, at: usize) {
        // Each amount is at or just above a level at which another kind of writer pauses.
        let level = [
            RESERVE_BYTES,
            RESERVE_BYTES,
            RESERVE_BYTES / 2,
            RESERVE_BYTES / 4,
            RESERVE_BYTES / 8,
            0,
        ];
        let free_bytes =
            level[self.episodes.pick(0..level.len())] + self.episodes.rng.below(2) * 8_192;
        self.trace
            .record("fill disk", [at as i64, free_bytes.cast_signed(), 0, 0]);
        self.machines[at].disk.fill(free_bytes);
        self.episodes.full_disk = Some(at);
        self.model.has_full_disk = true;
        self.model.event_counts.full_disks += 1;
        let millis = 500 + self.episodes.millis_below(3_000);
        let faults_before = self.disk_fault_count();
        self.run_for(millis).await;
        self.episodes.full_disk_faults += self.disk_fault_count() - faults_before;
        self.machines[at].disk.set_capacity(None);
        self.episodes.full_disk = None;
        self.model.has_full_disk = false;
    }

    /// Returns the number of disk faults so far, on the current disks and on earlier ones.
    fn disk_fault_count(&self) -> u64 {
        let current = self
            .machines
            .iter()
            .map(|machine| machine.disk.faults_triggered());
        self.model.event_counts.disk_faults + current.sum::<u64>()
    }

    /// Keeps a node down for longer than `delete.retention.ms` of the compacted topic, while the other replicas compact
    /// their logs.
    async fn keep_node_down(&mut self, at: usize) {
        if self.machines[at].node.is_some() {
            self.kill_node(at);
        }
        self.episodes.absent = vec![at];
        let before = self.model.event_counts.compactions;
        let millis = super::txn_topic::MAX_DELETE_RETENTION_MS.cast_signed()
            + self.episodes.millis_below(3_000);
        self.run_for(millis).await;
        self.episodes.absent.clear();
        let counts = &mut self.model.event_counts;
        counts.long_absences += 1;
        counts.compactions_during_absences += counts.compactions - before;
    }
}

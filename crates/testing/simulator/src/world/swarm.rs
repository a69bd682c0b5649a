//! The schedule of a swarm run, and the evidence for the factors that had an effect in it.

use super::Simulation;
use crate::options::{Degradation, RngSubsystem, instance_rng};
use crate::partition_keys::partition_key;
use crate::swarm::{Factor, Factors};
use backup::BackupName;
use server::SteppedNode;
use types::SeededRng;

/// The features that need a stable cluster to take effect for the first time.
const SLOW_FEATURES: [Factor; 6] = [
    Factor::TieredStorage,
    Factor::Backups,
    Factor::Compaction,
    Factor::Transactions,
    Factor::ShareGroups,
    Factor::Deployments,
];
/// How long the faults wait for those features, in milliseconds.
const WARM_UP_LIMIT_MS: i64 = 8_000;
const WARM_UP_POLL_MS: i64 = 100;

/// A fault or operator action that interrupts the ordinary steps.
#[derive(Clone, Copy)]
enum Episode {
    Degradation(Degradation),
    SlowCommits,
    LastingFault,
    WrongClock,
    Panic,
    RemovedSegment,
    CutSegment,
    ReplacedDisk,
    DeadNode,
}

impl Simulation {
    /// Runs each of the run's episodes once, in random order and evenly spaced, and then the final checks.
    pub(super) async fn run_swarm(&mut self) {
        self.warm_up().await;

        let old_metadata = self.copy_metadata_of_controllers();

        let mut rng = instance_rng(self.options.seed, RngSubsystem::Swarm, 1);
        let mut episodes = self.swarm_episodes(&mut rng);
        let steps_per_gap = self.options.step_count / (episodes.len() as u64 + 1);

        loop {
            self.run_steps(steps_per_gap).await;
            self.observe_cluster_state();

            if episodes.is_empty() || self.is_finished() {
                break;
            }
            match episodes.swap_remove(rng.below(episodes.len() as u64) as usize) {
                Episode::Degradation(kind) => self.run_episode(kind).await,
                Episode::SlowCommits => self.run_slow_commits_episode().await,
                Episode::LastingFault => self.run_lasting_fault_episode().await,
                Episode::WrongClock => self.run_wrong_clock_episode().await,
                Episode::Panic => self.run_panic_episode().await,
                Episode::RemovedSegment => self.run_removed_segment_episode().await,
                Episode::CutSegment => self.run_cut_segment_episode().await,
                Episode::ReplacedDisk => self.run_replaced_disk_episode().await,
                Episode::DeadNode => self.run_dead_node_episode().await,
            }
        }

        if !self.is_finished() {
            self.run_final_phase().await;
        }
        self.check_recovery_by_operator().await;

        if self.may_run_final_action(Factor::RestoredSnapshots) {
            self.restore_metadata(&old_metadata).await;
        }
        if self.may_run_final_action(Factor::AllDisksLost) {
            self.replace_all_broker_disks().await;
        }
    }

    /// Returns whether the run continues with an action that loses data which the clients have seen.
    fn may_run_final_action(&self, factor: Factor) -> bool {
        self.options.has_factor(factor) && self.model.first_violation().is_none()
    }

    /// Runs without faults until the run's features have taken effect, so that the faults find their state.
    async fn warm_up(&mut self) {
        self.episodes.is_isolated = true;
        self.stop_store_faults();

        for _ in 0..WARM_UP_LIMIT_MS / WARM_UP_POLL_MS {
            self.observe_cluster_state();
            if !SLOW_FEATURES
                .into_iter()
                .any(|feature| self.is_awaited(feature))
            {
                break;
            }
            self.run_for(WARM_UP_POLL_MS).await;
        }

        self.start_store_faults();
        self.episodes.is_isolated = false;
    }

    /// Returns whether the run has drawn `factor`, which has had no effect so far.
    fn is_awaited(&self, factor: Factor) -> bool {
        self.options.has_factor(factor) && !self.observed_factors().contains(factor)
    }

    fn swarm_episodes(&self, rng: &mut SeededRng) -> Vec<Episode> {
        let degradations = self.options.faults.degradations.iter();
        let mut episodes: Vec<Episode> = degradations.map(Episode::Degradation).collect();

        // This episode takes as long as the rest of a run.
        if self.options.has_factor(Factor::SlowDisks) && rng.below(2) == 0 {
            episodes.push(Episode::SlowCommits);
        }
        if self.options.has_factor(Factor::LastingFaults) {
            episodes.push(Episode::LastingFault);
        }
        if self.options.has_factor(Factor::WrongClocks) {
            episodes.push(Episode::WrongClock);
        }
        if self.options.has_factor(Factor::Panics) {
            episodes.push(Episode::Panic);
        }
        if self.options.has_factor(Factor::RemovedSegments) {
            episodes.push(Episode::RemovedSegment);
        }
        if self.options.has_factor(Factor::CutSegments) {
            episodes.push(Episode::CutSegment);
        }
        if self.options.has_factor(Factor::ReplacedDisks) {
            episodes.push(Episode::ReplacedDisk);
        }
        if self.options.has_factor(Factor::DeadNodes) {
            episodes.push(Episode::DeadNode);
        }

        episodes
    }

    /// Records the factors whose evidence is in the state of the cluster.
    pub(super) fn observe_cluster_state(&mut self) {
        if self.options.has_balancer() && self.has_balancer_moved_replica() {
            self.observed.insert(Factor::Balancing);
        }

        if self.is_awaited(Factor::Backups) {
            let mut keys = self.store.iter().flat_map(|store| store.object_keys());
            if keys.any(|key| BackupName::parse(&key).is_some()) {
                self.observed.insert(Factor::Backups);
            }
        }

        let mut nodes = self.machines.iter().flat_map(|machine| &machine.node);
        if self.is_awaited(Factor::TieredStorage) && nodes.any(has_uploaded_segment) {
            self.observed.insert(Factor::TieredStorage);
        }
    }

    /// Returns whether a partition is at rest elsewhere than where a client last put it.
    fn has_balancer_moved_replica(&self) -> bool {
        let Some(image) = self.newest_metadata() else {
            return false;
        };

        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                let is_moving = !partition.adding.is_empty() || !partition.removing.is_empty();
                let key = partition_key(topic.id(), index);
                if !is_moving && !self.model.replicas.matches_reassignment(key, partition) {
                    return true;
                }
            }
        }
        false
    }

    /// Returns the factors that have had an effect in this run.
    pub(super) fn observed_factors(&self) -> Factors {
        let counts = &self.model.event_counts;
        let several_disks = self.machines.iter().filter(|machine| machine.log_dirs > 1);
        let events = [
            (Factor::Mirroring, counts.mirrored_batches),
            (Factor::Compaction, counts.compactions),
            (
                Factor::Transactions,
                counts.transactions + counts.mirrored_commits,
            ),
            (Factor::ShareGroups, counts.accepted),
            (Factor::Deployments, counts.deployments),
            (Factor::SeveralDisks, several_disks.count() as u64),
            (Factor::Reassignments, counts.reassignments),
            (Factor::PowerLosses, counts.power_losses),
            (Factor::Kills, counts.kills),
            (Factor::SlowLinks, counts.slow_links),
            (Factor::SlowDisks, counts.slow_syncs + counts.hung_disks),
            (Factor::FullDisks, counts.full_disks),
            (Factor::CorruptReplicas, counts.corrupted_replicas),
            (Factor::LongAbsences, counts.long_absences),
            (Factor::ReplacedDisks, counts.disk_wipes),
        ];

        let mut observed = self.observed;
        for (factor, count) in events {
            if count > 0 {
                observed.insert(factor);
            }
        }

        // The writes that a full disk rejects count as disk faults too.
        if self.options.faults.disk_errors && counts.disk_faults > self.episodes.full_disk_faults {
            observed.insert(Factor::DiskErrors);
        }

        observed
    }
}

fn has_uploaded_segment(node: &SteppedNode) -> bool {
    node.remote_segments()
        .iter()
        .any(|(_, segment)| segment.state == remote_log::SegmentState::CopyFinished)
}

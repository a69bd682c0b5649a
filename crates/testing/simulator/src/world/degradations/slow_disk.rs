//! An episode in which one machine's disk is slow or hangs. A step cannot block, so the scheduler instead withholds the
//! steps of the threads that would wait for the disk.

use super::node_id;
use crate::clients::STATIC_TOPICS;
use crate::machine::{GroupCommitStage, Machine};
use crate::world::Simulation;
use crate::world::actions::{Action, NodeTask};
use metadata::DemotionReason;
use types::{Clock, MonotonicTime, NodeId};

/// The interval in milliseconds at which clients give up waiting for the node with the hung disk.
const CLIENT_TIMEOUT_MS: i64 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskDelay {
    /// One sync completes in this many milliseconds.
    SlowSyncs(i64),
    /// Each group commit takes this many milliseconds.
    SlowCommits(i64),
    /// No sync completes, but reads and writes of the page cache do.
    HungSyncs,
    /// No operation completes. Only the heartbeat thread and the controller listener's event loop keep running.
    Hung,
}

/// A slow or hung disk.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct SlowDisk {
    machine: usize,
    delay: DiskDelay,
    /// When the next sync may complete.
    next_sync_at: MonotonicTime,
}

impl SlowDisk {
    /// Returns a disk of machine `at` on which no operation completes.
    pub(super) fn hung(at: usize) -> SlowDisk {
        SlowDisk {
            machine: at,
            delay: DiskDelay::Hung,
            next_sync_at: MonotonicTime(0),
        }
    }

    /// Returns whether this is the disk of machine `at`, and no sync on it completes.
    pub(in crate::world) fn hangs_on(self, at: usize) -> bool {
        at == self.machine && matches!(self.delay, DiskDelay::HungSyncs | DiskDelay::Hung)
    }

    /// Records that a sync on machine `at` has completed, and returns whether this disk delayed it.
    pub(in crate::world) fn on_sync(&mut self, at: usize, now: MonotonicTime) -> bool {
        if let (DiskDelay::SlowSyncs(millis), true) = (self.delay, at == self.machine) {
            self.next_sync_at = now.plus_millis(millis);
        }
        at == self.machine
    }

    /// Returns whether the sync of a commit that has started at `started_at` cannot complete yet.
    fn delays_sync(self, started_at: MonotonicTime, now: MonotonicTime) -> bool {
        match self.delay {
            DiskDelay::SlowSyncs(_) => now < self.next_sync_at,
            DiskDelay::SlowCommits(millis) => now < started_at.plus_millis(millis),
            DiskDelay::HungSyncs | DiskDelay::Hung => true,
        }
    }

    /// Returns whether `action` would wait for the disk.
    pub(super) fn blocks(self, action: Action, machines: &[Machine], now: MonotonicTime) -> bool {
        let blocks_all = |at: usize| at == self.machine && self.delay == DiskDelay::Hung;
        match action {
            Action::Commit {
                node_index,
                committer,
            } => {
                node_index == self.machine
                    && machines[node_index].commit_stages[committer] == GroupCommitStage::Started
                    && self.delays_sync(machines[node_index].commit_start_times[&committer], now)
            }
            Action::NodeTask { node_index, task } => match task {
                // This step also runs the heartbeat thread, which never waits for a disk.
                NodeTask::Housekeeping => false,
                NodeTask::Cleaner(_) | NodeTask::LogDirMoves => self.hangs_on(node_index),
                NodeTask::MetadataPublisher
                | NodeTask::Coordinators
                | NodeTask::UncachedReads
                | NodeTask::Quorum
                | NodeTask::Tasks => blocks_all(node_index),
            },
            Action::Start(at) | Action::StopNode(at) => self.hangs_on(at),
            Action::DeliverRequest { node: at, .. }
            | Action::AdvanceResponse { node_index: at, .. } => blocks_all(at),
            Action::Network(hop) => {
                self.delay == DiskDelay::Hung && hop.may_run_on_broker(self.machine)
            }
            Action::DeliverLateFrame(_) => self.delay == DiskDelay::Hung,
            Action::RunClient(_)
            | Action::ReceiveResponse(_)
            | Action::AdvanceTime
            | Action::Disconnect(_)
            | Action::Application => false,
        }
    }
}

impl Simulation {
    pub(super) async fn slow_down_disk(&mut self, at: usize) {
        let delay = match self.episodes.rng.below(3) {
            0 => DiskDelay::SlowSyncs(100 + self.episodes.millis_below(2_500)),
            1 => DiskDelay::HungSyncs,
            _ => DiskDelay::Hung,
        };
        let must_fail_over = self.episodes.is_isolated && self.quorum_survives_without(at).await;
        let disk = SlowDisk {
            machine: at,
            delay,
            next_sync_at: self.clock.monotonic(),
        };
        self.trace.record(
            "slow disk",
            [
                at as i64,
                i64::from(disk.hangs_on(at)),
                i64::from(delay == DiskDelay::Hung),
                0,
            ],
        );
        self.episodes.slow_disk = Some(disk);
        self.model.event_counts.hung_disks += u64::from(disk.hangs_on(at));
        if must_fail_over && disk.hangs_on(at) {
            let when = format!(
                "after the disk of node {} began to hang ({delay:?})",
                at + 1
            );
            if self.expect(|world| world.failover_problem(at), &when).await {
                self.model.event_counts.hung_disk_failovers += 1;
            }
        }
        let before = self.model.event_counts.acked_batches;
        for _ in 0..=self.episodes.rng.below(10) {
            self.run_for(CLIENT_TIMEOUT_MS).await;
            for client in 0..self.connections.len() {
                if disk.hangs_on(at)
                    && self.connections[client]
                        .connection_to(at)
                        .is_some_and(|link| !link.is_idle())
                {
                    self.disconnect_client(client);
                }
            }
        }
        if disk.hangs_on(at) {
            let counts = &mut self.model.event_counts;
            counts.acked_during_hangs += counts.acked_batches - before;
        }
        self.episodes.slow_disk = None;
    }

    /// Slows a broker's commits down, but not enough for its disk to count as stalled. The health check must name it.
    pub(in crate::world) async fn run_slow_commits_episode(&mut self) {
        let at = self.episodes.pick(self.options.broker_indexes());
        self.prepare_for_damage().await;

        if self.has_steady_writes_with_other_broker(at) {
            self.trace.record("slow commits", [at as i64, 0, 0, 0]);
            self.episodes.slow_disk = Some(SlowDisk {
                machine: at,
                delay: DiskDelay::SlowCommits(600 + self.episodes.millis_below(200)),
                next_sync_at: self.clock.monotonic(),
            });

            self.expect_slow_disk_report(at).await;

            self.episodes.slow_disk = None;
        }

        self.model.pauses_replica_moves = false;
        self.episodes.is_isolated = false;
    }

    /// Returns whether machine `at` and another one have commits to compare, because they have all static topics.
    fn has_steady_writes_with_other_broker(&self, at: usize) -> bool {
        let Some(image) = self.newest_metadata() else {
            return false;
        };

        let topics = STATIC_TOPICS
            .iter()
            .filter_map(|name| image.topics().by_name(name));
        let mut partitions = topics.flat_map(|topic| topic.partitions_from(0));
        let is_shared = partitions
            .all(|(_, partition)| partition.isr.len() > 1 && partition.isr.contains(&node_id(at)));

        is_shared && self.leaderless_partitions().is_empty()
    }

    async fn expect_slow_disk_report(&mut self, at: usize) {
        let demotion_problem = |world: &mut Simulation| {
            let image = world.machines[at].node.as_ref()?.metadata();
            let mut demotions = image.broker(node_id(at))?.demotions();

            let is_demoted = demotions.any(|demotion| demotion.reason == DemotionReason::SlowDisk);
            (!is_demoted).then(|| "it is not demoted".to_owned())
        };
        let when = format!("after the disk of node {} became slow", at + 1);
        if !self.expect(demotion_problem, &when).await {
            return;
        }

        let Some(problems) = self.check_health().await else {
            return;
        };
        let subject = format!("broker {}", at + 1);
        if !problems.iter().any(|problem| problem.subject == subject) {
            self.model.record_violation(format!(
                "{subject} has a slow disk, but the health check reports {problems:?}"
            ));
        }
    }

    /// Returns whether the other controllers are a majority of the voters.
    pub(super) async fn quorum_survives_without(&mut self, at: usize) -> bool {
        let controllers = self.options.controller_indexes();
        !controllers.contains(&at)
            || (controllers.len() >= 3
                && (!self.options.has_dynamic_quorum()
                    || self
                        .run_until(1_000, |world| world.all_controllers_are_voters())
                        .await))
    }

    /// Returns why the other nodes have not yet taken over from node `at`.
    fn failover_problem(&self, at: usize) -> Option<String> {
        let others = self
            .machines
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != at);
        for (other, node) in
            others.filter_map(|(other, machine)| Some((other + 1, machine.node.as_ref()?)))
        {
            let (image, controller) = (node.metadata(), node.quorum_status().leader);
            if controller == node_id(at) || controller == NodeId::NONE {
                return Some(format!(
                    "node {other} sees {controller} as the active controller"
                ));
            }
            for topic in image.topics().iter() {
                let mut partitions = topic.partitions_from(0);
                if let Some((index, partition)) =
                    partitions.find(|(_, partition)| partition.isr.contains(&node_id(at)))
                {
                    return Some(format!(
                        "node {other} still sees {}-{index} as {partition:?}",
                        topic.name()
                    ));
                }
            }
        }
        None
    }
}

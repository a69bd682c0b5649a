//! An episode in which a fault outlasts the detection time of the health check. The check must not pass while a
//! partition is blocked, and must pass again once the fault is lifted.

use super::slow_disk::SlowDisk;
use crate::partition_keys::{key_of, partition_key};
use crate::swarm::Factor;
use crate::world::Simulation;
use std::collections::BTreeMap;
use types::{Clock, MonotonicTime, Offset, TopicIdPartition};

/// The time within which the health check must notice a blocked partition, in milliseconds. With the timeouts of the
/// simulated nodes, the longest of the times in `docs/internals/health.md` is that of a lagging controller.
const DETECTION_MS: i64 = 3_500;
/// The time that a fault may take to block a partition, in milliseconds.
const ONSET_MS: i64 = 1_000;
/// `min.insync.replicas` of every topic.
const MIN_ISR: usize = 2;

#[derive(Clone, Copy, Debug)]
enum LastingFault {
    NetworkPartition,
    TwoNodesDown,
    FullDisks,
    HungDisk,
}

/// The partitions that cannot commit, each with its high watermark and the time since which it has been blocked there.
#[derive(Default)]
struct BlockedPartitions(BTreeMap<TopicIdPartition, (Offset, MonotonicTime)>);

impl BlockedPartitions {
    fn observe(&mut self, world: &Simulation) {
        let now = world.clock.monotonic();
        let before = std::mem::take(&mut self.0);

        for (key, high_watermark) in world.blocked_partitions() {
            let since = match before.get(&key) {
                Some((offset, since)) if *offset == high_watermark => *since,
                Some(_) | None => now,
            };
            self.0.insert(key, (high_watermark, since));
        }
    }

    /// Returns a partition that a health check which starts at `time` must know to be blocked.
    fn find_detectable_at(&self, time: MonotonicTime) -> Option<TopicIdPartition> {
        let mut partitions = self.0.iter();
        let (key, _) =
            partitions.find(|(_, (_, since))| since.plus_millis(DETECTION_MS) <= time)?;
        Some(*key)
    }
}

impl Simulation {
    pub(in crate::world) async fn run_lasting_fault_episode(&mut self) {
        let faults = self.options.faults;
        self.options.faults.disk_errors = false;
        self.prepare_for_damage().await;

        self.observed.insert(Factor::LastingFaults);
        let fault = self.inject_lasting_fault();
        self.check_health_during(fault).await;
        self.lift_lasting_fault();

        self.isolate().await;
        if !self.is_finished() && self.leaderless_partitions().is_empty() {
            self.stop_store_faults();
            self.wait_for_healthy_report().await;
            self.start_store_faults();
        }

        self.model.pauses_replica_moves = false;
        self.options.faults = faults;
        self.episodes.is_isolated = false;
    }

    fn inject_lasting_fault(&mut self) -> LastingFault {
        let kinds = [
            LastingFault::NetworkPartition,
            LastingFault::TwoNodesDown,
            LastingFault::FullDisks,
            LastingFault::HungDisk,
        ];
        let fault = kinds[self.episodes.pick(0..kinds.len())];
        let at = self.episodes.pick(0..self.machines.len());
        self.trace
            .record("lasting fault", [fault as i64, at as i64, 0, 0]);

        match fault {
            LastingFault::NetworkPartition => self.toggle_network_partition(at),
            LastingFault::TwoNodesDown => {
                let other = (at + 1) % self.machines.len();
                self.episodes.absent = vec![at, other];
                self.kill_node(at);
                self.kill_node(other);
            }
            LastingFault::FullDisks => {
                let broker = self.episodes.pick(self.options.broker_indexes());
                self.machines[broker].disk.fill(super::RESERVE_BYTES / 2);
                self.episodes.full_disk = Some(broker);
                self.model.has_full_disk = true;
            }
            LastingFault::HungDisk => self.episodes.slow_disk = Some(SlowDisk::hung(at)),
        }
        fault
    }

    fn lift_lasting_fault(&mut self) {
        self.peer_network.heal();
        self.episodes.absent.clear();
        self.episodes.slow_disk = None;

        if let Some(at) = self.episodes.full_disk.take() {
            self.machines[at].disk.set_capacity(None);
            self.model.has_full_disk = false;
        }
    }

    async fn check_health_during(&mut self, fault: LastingFault) {
        let mut blocked = BlockedPartitions::default();
        self.run_until(ONSET_MS + DETECTION_MS, |world| {
            blocked.observe(world);
            false
        })
        .await;

        let checked_at = self.clock.monotonic();
        let Some(problems) = self.check_health().await else {
            return;
        };

        blocked.observe(self);
        let Some(key) = blocked.find_detectable_at(checked_at) else {
            return;
        };

        self.model.event_counts.checked_outages += 1;
        if problems.is_empty() {
            self.model.record_violation(format!(
                "{fault:?} has blocked {key:?} for {DETECTION_MS} ms, but the cluster is reported as healthy"
            ));
        }
    }

    /// Returns the highest high watermark of each partition that has no leader which is ready to commit a new record.
    fn blocked_partitions(&self) -> BTreeMap<TopicIdPartition, Offset> {
        let Some(image) = self.newest_metadata() else {
            return BTreeMap::new();
        };

        let mut blocked = BTreeMap::new();
        let high_watermarks = self.highest_high_watermarks();
        for topic in image.topics().iter() {
            for (index, _) in topic.partitions_from(0) {
                let key = partition_key(topic.id(), index);
                blocked.insert(
                    key,
                    high_watermarks.get(&key).copied().unwrap_or(Offset::ZERO),
                );
            }
        }

        for at in self.options.broker_indexes() {
            let is_hung = self
                .episodes
                .slow_disk
                .is_some_and(|disk| disk.hangs_on(at));
            if is_hung || self.episodes.full_disk == Some(at) {
                continue;
            }

            for view in self.machines[at]
                .node
                .iter()
                .flat_map(|node| node.partitions())
            {
                let topic = image.topics().by_id(view.topic_id);
                let Some(partition) =
                    topic.and_then(|topic| topic.partition(key_of(&view).partition.0))
                else {
                    continue;
                };

                let is_leader = view.is_local_leader && view.leader_epoch == partition.leader_epoch;
                let has_min_isr =
                    partition.isr.len() >= MIN_ISR.min(partition.original_replication_factor());
                if is_leader
                    && has_min_isr
                    && !view.is_offline
                    && view.high_watermark == view.log_end
                {
                    blocked.remove(&key_of(&view));
                }
            }
        }
        blocked
    }
}

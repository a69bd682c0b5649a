//! The working copy of the cluster that a plan changes, and the cost of moving a replica.
//!
//! Brokers and partitions are identified by their index. Sums are `i128`, so no reported size can overflow them.

use crate::model::{ClusterLoad, DISK_CEILING_PERCENT, PlannedReassignment, Reason};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Replicas move off a broker whose disks are fuller than this.
const DISK_LIMIT_PERCENT: i128 = 80;
/// The disk limit is at least this far above the cluster's mean, so that a nearly full cluster can still be balanced.
const DISK_MARGIN_PERCENT: i128 = 5;
/// Goals below [`Reason::DiskSpace`] stop filling a disk this far below the limit. Without that gap, a disk whose usage
/// varies around the limit would gain and lose replicas in turn.
const DISK_HEADROOM_PERCENT: i128 = 3;
/// The bytes on a broker may differ from the mean by this share, or by [`MIN_TOLERANCE_BYTES`] if that is more.
const TOLERANCE_PERCENT: i128 = 10;
const MIN_TOLERANCE_BYTES: i128 = 16 << 20;
/// A smaller improvement of the byte balance does not justify a reassignment.
pub(crate) const MIN_GAIN_BYTES: i128 = 1 << 20;

/// The goals that moving a replica can serve, in order of priority.
const GOALS: [Reason; 5] = [
    Reason::Racks,
    Reason::DiskSpace,
    Reason::TopicReplicas,
    Reason::Bytes,
    Reason::ReplicaCount,
];

/// The effect of a move on each of [`GOALS`]. A negative number is an improvement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MoveCost([i128; 5]);

impl MoveCost {
    /// Returns whether the move improves `goal` and affects no goal of a higher priority.
    pub(crate) fn improves(&self, goal: Reason) -> bool {
        let first = self.0.iter().zip(GOALS).find(|(cost, _)| **cost != 0);
        first.is_some_and(|(cost, affected)| *cost < 0 && affected == goal)
    }
}

pub(crate) struct BrokerState {
    pub(crate) id: i32,
    pub(crate) is_eligible: bool,
    pub(crate) bytes: i128,
    pub(crate) replicas: i128,
    /// The number of replicas of the topic that was last passed to [`Layout::select_topic`].
    pub(crate) topic_replicas: i128,
    /// The bytes that fit below the disk limit. Negative if the broker is above the limit.
    pub(crate) bytes_to_limit: i128,
    /// The part of `bytes_to_limit` that [`DISK_HEADROOM_PERCENT`] reserves.
    headroom_bytes: i128,
    /// The bytes that fit below [`DISK_CEILING_PERCENT`].
    bytes_to_ceiling: i128,
    /// The index of the first broker in the same rack.
    rack: usize,
}

impl BrokerState {
    /// Returns whether `bytes` can be added without using the headroom below the disk limit.
    pub(crate) fn has_spare_space(&self, bytes: i128) -> bool {
        bytes <= (self.bytes_to_limit - self.headroom_bytes).max(0)
    }
}

pub(crate) struct PartitionState {
    pub(crate) replicas: Vec<usize>,
    pub(crate) size_bytes: i128,
    pub(crate) is_pinned: bool,
    /// The most important goal for which a replica has moved.
    reason: Option<Reason>,
}

pub(crate) struct Layout {
    pub(crate) brokers: Vec<BrokerState>,
    /// The partitions, in the order of [`ClusterLoad::assignments`].
    pub(crate) partitions: Vec<PartitionState>,
    pub(crate) eligible: Vec<usize>,
    /// The bytes that each eligible broker would have in a perfectly balanced cluster.
    mean_bytes: i128,
}

impl Layout {
    pub(crate) fn new(cluster: &ClusterLoad, drained: Option<i32>) -> Self {
        let mut ids: BTreeSet<i32> = cluster.brokers.keys().copied().collect();
        ids.extend(
            cluster
                .assignments
                .iter()
                .flat_map(|assignment| assignment.replicas.iter().copied()),
        );
        let index: BTreeMap<i32, usize> = ids.iter().copied().zip(0..).collect();
        let (limit_percent, fill_percent) = disk_limits_percent(cluster);
        let mut racks: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        let mut brokers = Vec::new();
        for (at, id) in ids.into_iter().enumerate() {
            let known = cluster.brokers.get(&id);
            let bytes_to = |percent: i128| match known.and_then(|broker| broker.disk) {
                Some(disk) => disk.bytes_below(percent),
                None => i128::from(u64::MAX),
            };
            brokers.push(BrokerState {
                id,
                is_eligible: known.is_some_and(|broker| broker.is_eligible) && drained != Some(id),
                bytes: 0,
                replicas: 0,
                topic_replicas: 0,
                bytes_to_limit: bytes_to(limit_percent),
                headroom_bytes: bytes_to(limit_percent) - bytes_to(fill_percent),
                bytes_to_ceiling: bytes_to(i128::from(DISK_CEILING_PERCENT)),
                rack: known.map_or(at, |broker| {
                    *racks.entry(broker.rack.as_deref()).or_insert(at)
                }),
            });
        }
        let mut partitions = Vec::new();
        for (at, assignment) in cluster.assignments.iter().enumerate() {
            let replicas: Vec<usize> = assignment.replicas.iter().map(|id| index[id]).collect();
            let size_bytes = i128::from(assignment.size_bytes);
            for broker in &replicas {
                brokers[*broker].bytes += size_bytes;
                brokers[*broker].replicas += 1;
            }
            partitions.push(PartitionState {
                replicas,
                size_bytes,
                is_pinned: cluster.pinned.contains(&at),
                reason: None,
            });
        }
        let eligible: Vec<usize> = (0..brokers.len())
            .filter(|at| brokers[*at].is_eligible)
            .collect();
        let movable = brokers
            .iter()
            .filter(|broker| broker.is_eligible || drained == Some(broker.id));
        let mean_bytes =
            movable.map(|broker| broker.bytes).sum::<i128>() / eligible.len().max(1) as i128;
        Self {
            brokers,
            partitions,
            eligible,
            mean_bytes,
        }
    }

    /// Counts each broker's replicas of a topic. Call this before you evaluate or move the topic's replicas.
    pub(crate) fn select_topic(&mut self, topic: &[usize]) {
        for broker in &mut self.brokers {
            broker.topic_replicas = 0;
        }
        for at in topic {
            for broker in &self.partitions[*at].replicas {
                self.brokers[*broker].topic_replicas += 1;
            }
        }
    }

    /// Returns whether the eligible brokers are in more than one rack.
    pub(crate) fn has_racks(&self) -> bool {
        self.eligible
            .windows(2)
            .any(|pair| self.brokers[pair[0]].rack != self.brokers[pair[1]].rack)
    }

    /// Returns the number of replicas of partition `at` in the rack of `broker`, not counting the one on `except`.
    pub(crate) fn replicas_in_rack(&self, at: usize, broker: usize, except: usize) -> i128 {
        let rack = self.brokers[broker].rack;
        let replicas = self.partitions[at].replicas.iter();
        replicas
            .filter(|other| **other != except && self.brokers[**other].rack == rack)
            .count() as i128
    }

    /// Returns the effect on the rack goal of moving a replica of partition `at`, or `None` if the partition is pinned,
    /// or if broker `to` already has a replica or has no space for one.
    pub(crate) fn rack_cost(&self, at: usize, from: usize, to: usize) -> Option<i128> {
        let partition = &self.partitions[at];
        let fits = partition.size_bytes <= self.brokers[to].bytes_to_ceiling.max(0);
        (fits && !partition.is_pinned && !partition.replicas.contains(&to))
            .then(|| self.replicas_in_rack(at, to, from) - self.replicas_in_rack(at, from, from))
    }

    /// Returns the effect of moving a replica of partition `at`, or `None` if the move is impossible.
    pub(crate) fn move_cost(&self, at: usize, from: usize, to: usize) -> Option<MoveCost> {
        let racks = self.rack_cost(at, from, to)?;
        let (source, target, size) = (
            &self.brokers[from],
            &self.brokers[to],
            self.partitions[at].size_bytes,
        );
        // Relieving one disk never justifies filling another beyond the limit.
        let overflow = size - target.bytes_to_limit.max(0);
        let disk = if overflow > 0 {
            overflow
        } else {
            source.bytes_to_limit.clamp(-size, 0)
        };
        let topic = target.topic_replicas + 1 - source.topic_replicas;
        Some(MoveCost([
            racks,
            disk,
            topic,
            self.byte_cost(from, to, size),
            target.replicas + 1 - source.replicas,
        ]))
    }

    /// Returns the effect on the byte goal of moving `bytes` between two brokers. A negligible improvement counts as 0.
    pub(crate) fn byte_cost(&self, from: usize, to: usize, bytes: i128) -> i128 {
        let (source, target) = (self.brokers[from].bytes, self.brokers[to].bytes);
        let before = self.byte_imbalance(source) + self.byte_imbalance(target);
        let cost =
            self.byte_imbalance(source - bytes) + self.byte_imbalance(target + bytes) - before;
        if cost > -MIN_GAIN_BYTES {
            cost.max(0)
        } else {
            cost
        }
    }

    /// Returns how far a broker with `bytes` is outside the tolerance around the mean.
    pub(crate) fn byte_imbalance(&self, bytes: i128) -> i128 {
        let tolerance = (self.mean_bytes * TOLERANCE_PERCENT / 100).max(MIN_TOLERANCE_BYTES);
        ((bytes - self.mean_bytes).abs() - tolerance).max(0)
    }

    /// Moves a replica of partition `at`. The new replica takes the old one's position in the replica list.
    pub(crate) fn move_replica(&mut self, at: usize, from: usize, to: usize, reason: Reason) {
        let partition = &mut self.partitions[at];
        let replica = partition
            .replicas
            .iter_mut()
            .find(|broker| **broker == from);
        *replica.expect("the source broker should have a replica") = to;
        partition.reason = Some(
            partition
                .reason
                .map_or(reason, |earlier| earlier.min(reason)),
        );
        for (broker, sign) in [(from, -1_i128), (to, 1)] {
            let (broker, bytes) = (&mut self.brokers[broker], sign * partition.size_bytes);
            broker.replicas += sign;
            broker.topic_replicas += sign;
            broker.bytes += bytes;
            broker.bytes_to_limit -= bytes;
            broker.bytes_to_ceiling -= bytes;
        }
    }

    /// Returns the differences from `cluster`, sorted by reason.
    pub(crate) fn into_plan(self, cluster: &ClusterLoad) -> Vec<PlannedReassignment> {
        let mut plan = Vec::new();
        for (current, partition) in cluster.assignments.iter().zip(&self.partitions) {
            let target_replicas: Vec<i32> = partition
                .replicas
                .iter()
                .map(|at| self.brokers[*at].id)
                .collect();
            if target_replicas != current.replicas {
                let is_copied = target_replicas
                    .iter()
                    .any(|broker| !current.replicas.contains(broker));
                let reason = partition
                    .reason
                    .filter(|_| is_copied)
                    .unwrap_or(Reason::Leaders);
                plan.push(PlannedReassignment {
                    current: current.clone(),
                    target_replicas,
                    reason,
                });
            }
        }
        plan.sort_by_key(|planned| planned.reason);
        plan
    }
}

/// Returns the partitions of each topic. Topics with large partitions come first, because they need the fewest moves to
/// free a disk or to even out bytes.
pub(crate) fn group_by_topic(cluster: &ClusterLoad) -> Vec<Vec<usize>> {
    let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, assignment) in cluster.assignments.iter().enumerate() {
        by_name
            .entry(assignment.topic.as_str())
            .or_default()
            .push(at);
    }
    let mut topics: Vec<Vec<usize>> = by_name.into_values().collect();
    topics.sort_by_cached_key(|topic| {
        Reverse(
            topic
                .iter()
                .map(|at| cluster.assignments[*at].size_bytes)
                .max(),
        )
    });
    topics
}

/// Returns the usage above which replicas move off a disk, and the usage up to which the lower goals may fill it.
fn disk_limits_percent(cluster: &ClusterLoad) -> (i128, i128) {
    let (mut used, mut total) = (0_i128, 0_i128);
    for disk in cluster
        .brokers
        .values()
        .filter(|broker| broker.is_eligible)
        .filter_map(|broker| broker.disk)
    {
        used += i128::from(disk.used_bytes);
        total += i128::from(disk.total_bytes);
    }
    let limit = (used * 100 / total.max(1) + DISK_MARGIN_PERCENT).max(DISK_LIMIT_PERCENT);
    let ceiling = i128::from(DISK_CEILING_PERCENT);
    (
        limit.min(ceiling),
        (limit - DISK_HEADROOM_PERCENT).min(ceiling),
    )
}

//! The working copy of the cluster that a plan changes, and the cost of moving a replica.
//!
//! Brokers and partitions are identified by their index. Sums are `i128`, so no reported size can overflow them.

use crate::model::{ClusterLoad, Location, PlannedReassignment, Reason, ReplicaAssignment};
use crate::space::{BrokerSpace, DiskLimits, FreeSpace};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The bytes on a broker may differ from the mean by this share, or by [`MIN_TOLERANCE_BYTES`] if that is more.
const TOLERANCE_PERCENT: i128 = 10;
const MIN_TOLERANCE_BYTES: i128 = 16 << 20;
/// A smaller improvement of the byte balance does not justify a reassignment.
pub(crate) const MIN_GAIN_BYTES: i128 = 1 << 20;

/// The goals that moving a replica can serve, in order of priority.
pub(crate) const GOALS: [Reason; 5] = [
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
    /// Returns whether the move improves `goal` and affects no goal of a higher priority. A better spread over racks is
    /// no obstacle, because the rack goal does not make every move that would improve it.
    pub(crate) fn improves(&self, goal: Reason) -> bool {
        for (cost, affected) in self.0.into_iter().zip(GOALS) {
            if affected == goal {
                return cost < 0;
            }

            let is_rack_gain = affected == Reason::Racks && cost < 0;
            if cost != 0 && !is_rack_gain {
                return false;
            }
        }
        false
    }
}

pub(crate) struct BrokerState {
    pub(crate) id: i32,
    pub(crate) is_eligible: bool,
    pub(crate) bytes: i128,
    pub(crate) replicas: i128,
    /// The number of replicas of the topic that was last passed to [`Layout::select_topic`].
    pub(crate) topic_replicas: i128,
    space: BrokerSpace,
    /// The index of the first broker in the same rack, or `None` if the rack is unknown.
    rack: Option<usize>,
}

impl BrokerState {
    fn add_replica(&mut self, location: Location, size_bytes: i128) {
        self.replicas += 1;
        self.topic_replicas += 1;
        self.bytes += size_bytes;
        self.space.add(location, size_bytes);
    }

    fn remove_replica(&mut self, location: Location, size_bytes: i128) {
        self.replicas -= 1;
        self.topic_replicas -= 1;
        self.bytes -= size_bytes;
        self.space.add(location, -size_bytes);
    }
}

pub(crate) struct PartitionState {
    pub(crate) replicas: Vec<usize>,
    pub(crate) size_bytes: i128,
    pub(crate) is_pinned: bool,
    /// The brokers that have a replica before the plan, each with its location.
    locations: Vec<(usize, Location)>,
    /// The most important goal for which a replica has moved.
    reason: Option<Reason>,
}

impl PartitionState {
    /// Returns where `broker` stores its replica, or would store a new one.
    pub(crate) fn location_on(&self, broker: usize) -> Location {
        match self.locations.iter().find(|(host, _)| *host == broker) {
            Some((_, location)) => *location,
            None => Location::ChosenByBroker,
        }
    }
}

pub(crate) struct Layout {
    pub(crate) brokers: Vec<BrokerState>,
    /// The partitions, in the order of [`ClusterLoad::assignments`].
    pub(crate) partitions: Vec<PartitionState>,
    pub(crate) eligible: Vec<usize>,
    /// The bytes that each eligible broker would have in a perfectly balanced cluster.
    mean_bytes: i128,
    /// How far the bytes on a broker may differ from `mean_bytes`.
    tolerance_bytes: i128,
}

impl Layout {
    /// Creates the working copy of `cluster`. The `drained` broker is not eligible, and its bytes count toward the mean
    /// of the eligible brokers.
    pub(crate) fn new(cluster: &ClusterLoad, drained: Option<i32>) -> Self {
        let mut brokers = empty_brokers(cluster, drained);
        let partitions = place_partitions(cluster, &mut brokers);

        let eligible: Vec<usize> = (0..brokers.len())
            .filter(|broker| brokers[*broker].is_eligible)
            .collect();
        let movable_bytes: i128 = brokers
            .iter()
            .filter(|broker| broker.is_eligible || drained == Some(broker.id))
            .map(|broker| broker.bytes)
            .sum();
        let mean_bytes = movable_bytes / eligible.len().max(1) as i128;
        let tolerance_bytes = (mean_bytes * TOLERANCE_PERCENT / 100).max(MIN_TOLERANCE_BYTES)
            + retention_noise_bytes(cluster, eligible.len());

        Self {
            brokers,
            partitions,
            eligible,
            mean_bytes,
            tolerance_bytes,
        }
    }

    /// Counts each broker's replicas of a topic. Call this before you evaluate or move the topic's replicas.
    pub(crate) fn select_topic(&mut self, topic: &[usize]) {
        for broker in &mut self.brokers {
            broker.topic_replicas = 0;
        }

        for index in topic {
            for broker in &self.partitions[*index].replicas {
                self.brokers[*broker].topic_replicas += 1;
            }
        }
    }

    /// Returns whether the eligible brokers are known to be in more than one rack.
    pub(crate) fn has_racks(&self) -> bool {
        let racks = self
            .eligible
            .iter()
            .filter_map(|broker| self.brokers[*broker].rack);
        racks.collect::<BTreeSet<usize>>().len() > 1
    }

    /// Returns whether another replica of partition `index` is known to be in the rack of `broker`.
    pub(crate) fn shares_rack(&self, index: usize, broker: usize) -> bool {
        let rack = self.brokers[broker].rack;
        let is_neighbor = |other: &usize| *other != broker && self.brokers[*other].rack == rack;
        rack.is_some() && self.partitions[index].replicas.iter().any(is_neighbor)
    }

    /// Returns the number of pairs of `replicas` that share a rack in the worst case, in which the brokers without a
    /// rack are all in the rack that has the most replicas.
    fn rack_conflicts(&self, replicas: impl Iterator<Item = usize> + Clone) -> i128 {
        let racks = replicas.map(|broker| self.brokers[broker].rack);

        let mut conflicts = 0;
        let mut unknown = 0;
        let mut most_in_one_rack = 0;
        for (position, rack) in racks.clone().enumerate() {
            if rack.is_none() {
                unknown += 1;
                continue;
            }
            // A replica forms one pair with each earlier replica in its rack, which then holds one more than those.
            let earlier = racks
                .clone()
                .take(position)
                .filter(|other| *other == rack)
                .count() as i128;
            conflicts += earlier;
            most_in_one_rack = most_in_one_rack.max(earlier + 1);
        }

        // Each broker without a rack conflicts with the replicas of the fullest rack, and with the other such brokers.
        conflicts + unknown * most_in_one_rack + unknown * (unknown - 1) / 2
    }

    /// Returns how many bytes the disk that holds the replica of partition `index` on `broker` is above the limit,
    /// or 0.
    pub(crate) fn excess_bytes(&self, index: usize, broker: usize) -> i128 {
        let location = self.partitions[index].location_on(broker);
        (-self.brokers[broker].space.at(location).below_limit).max(0)
    }

    /// Returns whether the disk that would take partition `index` on broker `to` can grow by `bytes` without using the
    /// headroom below the limit.
    pub(crate) fn has_spare_space(&self, index: usize, to: usize, bytes: i128) -> bool {
        bytes <= self.available_space(index, to).below_headroom.max(0)
    }

    fn available_space(&self, index: usize, to: usize) -> FreeSpace {
        let location = self.partitions[index].location_on(to);
        self.brokers[to].space.available_at(location)
    }

    /// Returns the effect on the rack goal of moving a replica of partition `index`, or `None` if the partition is
    /// pinned, or if broker `to` already has a replica or has no space for one.
    pub(crate) fn rack_cost(&self, index: usize, from: usize, to: usize) -> Option<i128> {
        let partition = &self.partitions[index];
        if partition.is_pinned || partition.replicas.contains(&to) {
            return None;
        }
        if partition.size_bytes > self.available_space(index, to).below_ceiling.max(0) {
            return None;
        }
        if self.brokers[from].rack == self.brokers[to].rack {
            return Some(0);
        }

        let before = partition.replicas.iter().copied();
        let after = before
            .clone()
            .map(|broker| if broker == from { to } else { broker });
        Some(self.rack_conflicts(after) - self.rack_conflicts(before))
    }

    /// Returns the effect of moving a replica of partition `index`, or `None` if the move is impossible. The cost has
    /// one element for each goal, in order of priority, and a negative element is an improvement.
    pub(crate) fn move_cost(&self, index: usize, from: usize, to: usize) -> Option<MoveCost> {
        let racks = self.rack_cost(index, from, to)?;
        let source = &self.brokers[from];
        let target = &self.brokers[to];
        let size = self.partitions[index].size_bytes;

        // Relieving one disk never justifies filling another beyond the limit.
        let overflow = size - self.available_space(index, to).below_limit.max(0);
        let disk = if overflow > 0 {
            overflow
        } else {
            -self.excess_bytes(index, from).min(size)
        };

        // Moving one replica changes the sum of the squared counts by twice `target + 1 - source`. That is an
        // improvement exactly if the source has at least two replicas more than the target.
        let topic = target.topic_replicas + 1 - source.topic_replicas;
        let bytes = self.byte_cost(from, to, size);
        let count = target.replicas + 1 - source.replicas;
        Some(MoveCost([racks, disk, topic, bytes, count]))
    }

    /// Returns the cost and the target of each possible move of the replica of partition `index` on broker `from`.
    pub(crate) fn possible_moves(
        &self,
        index: usize,
        from: usize,
    ) -> impl Iterator<Item = (MoveCost, usize)> {
        self.eligible
            .iter()
            .filter_map(move |to| Some((self.move_cost(index, from, *to)?, *to)))
    }

    /// Returns the effect on the byte goal of moving `bytes` between two brokers. A negligible improvement counts as 0.
    pub(crate) fn byte_cost(&self, from: usize, to: usize, bytes: i128) -> i128 {
        let source_bytes = self.brokers[from].bytes;
        let target_bytes = self.brokers[to].bytes;
        let before = self.byte_imbalance(source_bytes) + self.byte_imbalance(target_bytes);
        let after =
            self.byte_imbalance(source_bytes - bytes) + self.byte_imbalance(target_bytes + bytes);

        let cost = after - before;
        if cost > -MIN_GAIN_BYTES {
            cost.max(0)
        } else {
            cost
        }
    }

    /// Returns how far a broker with `bytes` is outside the tolerance around the mean.
    pub(crate) fn byte_imbalance(&self, bytes: i128) -> i128 {
        ((bytes - self.mean_bytes).abs() - self.tolerance_bytes).max(0)
    }

    /// Moves a replica of partition `index`. The new replica takes the old one's position in the replica list.
    pub(crate) fn move_replica(&mut self, index: usize, from: usize, to: usize, reason: Reason) {
        let partition = &mut self.partitions[index];
        let replica = partition
            .replicas
            .iter_mut()
            .find(|broker| **broker == from);
        *replica.expect("the source broker should have a replica") = to;

        partition.reason = match partition.reason {
            Some(earlier) => Some(earlier.min(reason)),
            None => Some(reason),
        };

        self.brokers[from].remove_replica(partition.location_on(from), partition.size_bytes);
        self.brokers[to].add_replica(partition.location_on(to), partition.size_bytes);
    }

    /// Returns the differences from `cluster`, sorted by reason.
    pub(crate) fn into_plan(self, cluster: &ClusterLoad) -> Vec<PlannedReassignment> {
        let mut plan = Vec::new();
        for (current, partition) in cluster.assignments.iter().zip(&self.partitions) {
            let target_replicas: Vec<i32> = partition
                .replicas
                .iter()
                .map(|broker| self.brokers[*broker].id)
                .collect();
            if target_replicas == current.replicas {
                continue;
            }

            // Moves that cancel each other out leave only a new order of the replicas.
            let is_copied = target_replicas
                .iter()
                .any(|broker| !current.replicas.contains(broker));
            let reason = match partition.reason {
                Some(reason) if is_copied => reason,
                _ => Reason::Leaders,
            };

            plan.push(PlannedReassignment {
                current: current.clone(),
                target_replicas,
                reason,
            });
        }

        plan.sort_by_key(|planned| planned.reason);
        plan
    }
}

/// Returns the state of each partition of `cluster`, and adds its replicas to the totals of `brokers`.
fn place_partitions(cluster: &ClusterLoad, brokers: &mut [BrokerState]) -> Vec<PartitionState> {
    let index_by_id: BTreeMap<i32, usize> =
        brokers.iter().map(|broker| broker.id).zip(0..).collect();

    let mut partitions = Vec::new();
    for (index, assignment) in cluster.assignments.iter().enumerate() {
        let replicas: Vec<usize> = assignment
            .replicas
            .iter()
            .map(|id| index_by_id[id])
            .collect();
        let size_bytes = i128::from(assignment.size_bytes);
        for broker in &replicas {
            brokers[*broker].bytes += size_bytes;
            brokers[*broker].replicas += 1;
        }

        partitions.push(PartitionState {
            locations: replica_locations(cluster, assignment, &replicas),
            replicas,
            size_bytes,
            is_pinned: cluster.pinned.contains(&index),
            reason: None,
        });
    }
    partitions
}

/// Returns the brokers that `cluster` lists or that have a replica, sorted by ID. Their replicas are not counted yet.
fn empty_brokers(cluster: &ClusterLoad, drained: Option<i32>) -> Vec<BrokerState> {
    let mut ids: BTreeSet<i32> = cluster.brokers.keys().copied().collect();
    for assignment in &cluster.assignments {
        ids.extend(&assignment.replicas);
    }

    let limits = DiskLimits::for_cluster(cluster);
    let mut first_in_rack: BTreeMap<&str, usize> = BTreeMap::new();
    let mut brokers = Vec::new();
    for (index, id) in ids.into_iter().enumerate() {
        let mut state = BrokerState {
            id,
            is_eligible: false,
            bytes: 0,
            replicas: 0,
            topic_replicas: 0,
            space: BrokerSpace::unlimited(),
            rack: None,
        };

        if let Some(broker) = cluster.brokers.get(&id) {
            state.is_eligible = broker.is_eligible && drained != Some(id);
            state.space = BrokerSpace::new(broker, limits);
            if let Some(rack) = &broker.rack {
                // A rack is identified by the index of its first broker.
                state.rack = Some(*first_in_rack.entry(rack).or_insert(index));
            }
        }
        brokers.push(state);
    }

    brokers
}

/// Returns the location of each replica whose broker `cluster` lists. `replicas` has the index of each broker of
/// `assignment`.
fn replica_locations(
    cluster: &ClusterLoad,
    assignment: &ReplicaAssignment,
    replicas: &[usize],
) -> Vec<(usize, Location)> {
    let mut locations = Vec::new();
    for (id, index) in assignment.replicas.iter().zip(replicas) {
        if let Some(broker) = cluster.brokers.get(id) {
            locations.push((*index, broker.location_of(assignment)));
        }
    }
    locations
}

/// Returns the partitions of each topic. Topics with large partitions come first, because they need the fewest moves to
/// free a disk or to even out bytes.
pub(crate) fn group_by_topic(cluster: &ClusterLoad) -> Vec<Vec<usize>> {
    let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, assignment) in cluster.assignments.iter().enumerate() {
        by_name
            .entry(assignment.topic.as_str())
            .or_default()
            .push(index);
    }

    let mut topics: Vec<Vec<usize>> = by_name.into_values().collect();
    topics.sort_by_cached_key(|topic| {
        let sizes = topic
            .iter()
            .map(|index| cluster.assignments[*index].size_bytes);
        Reverse(sizes.max())
    });
    topics
}

/// Returns how far the bytes on one of `brokers` brokers can stray from the mean only because its replicas lose their
/// oldest segments at different times.
///
/// Each replica's size varies evenly over the range of one segment. The result is the root of the sum of the squared
/// ranges on an average broker, which is about three standard deviations. Adding up the ranges instead would hide real
/// differences between brokers with many replicas.
fn retention_noise_bytes(cluster: &ClusterLoad, brokers: usize) -> i128 {
    let mut squares = 0_u128;
    for assignment in &cluster.assignments {
        let Some(segment_bytes) = cluster.segment_bytes.get(&assignment.topic) else {
            continue;
        };

        // Segments that roll by time stay smaller. On average, a replica is at least half as large as they are.
        let range = u128::from(assignment.size_bytes.saturating_mul(2).min(*segment_bytes));
        let replicas = assignment.replicas.len() as u128;
        squares = squares.saturating_add((range * range).saturating_mul(replicas));
    }

    (squares / brokers.max(1) as u128).isqrt().cast_signed()
}

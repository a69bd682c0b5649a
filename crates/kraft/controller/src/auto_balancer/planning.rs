//! Builds the planner's input from the metadata and the load reports, and chooses the plan.

use super::changes::{can_start, find_partition, is_fully_replicated, target_replicas};
use crate::auto_balancer::broker_status::BrokerStatus;
use crate::load_report::LoadReport;
use balancer::{
    Broker, ClusterLoad, PlannedReassignment, Reason, ReplicaAssignment, Schedule, plan_balance,
    plan_urgent,
};
use config::topic_keys;
use metadata::{MetadataImage, PartitionCondition, TopicImage};
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, Uuid};

/// The goals that a plan may serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only the relief of full disks, with partitions that need no other move.
    FullDisks,
    /// Only the replacement of dead brokers and the relief of full disks.
    Urgent,
    /// All goals.
    Full,
}

/// The state of the cluster that a plan is based on.
pub(super) struct PlanInput<'a> {
    pub(super) image: &'a MetadataImage,
    pub(super) brokers: &'a BTreeMap<NodeId, BrokerStatus>,
    /// The reports of online brokers. A broker without one neither gains nor loses replicas, unless it is dead.
    pub(super) reports: &'a BTreeMap<NodeId, LoadReport>,
    pub(super) default_segment_bytes: u64,
}

/// The result of [`plan`].
pub(super) struct Plan {
    pub(super) schedule: Schedule,
    /// The number of partitions that have a replica on a dead broker and cannot be reassigned.
    pub(super) irreplaceable: usize,
}

/// Plans the urgent moves. If none is possible and `scope` allows it, plans the balancing of the cluster instead.
pub(super) fn plan(input: &PlanInput<'_>, scope: Scope) -> Plan {
    let (mut cluster, at_risk) = cluster_load(input, scope);

    let urgent_moves = startable_urgent_moves(input.image, &cluster);
    let irreplaceable = match scope {
        // This scope does not try to replace dead replicas, so it cannot tell which are irreplaceable.
        Scope::FullDisks => 0,
        Scope::Urgent | Scope::Full => count_irreplaceable(&cluster, &urgent_moves),
    };

    let moves = if urgent_moves.is_empty() && scope == Scope::Full {
        // The planner never moves a pinned partition. Unlike an urgent move, balancing must also leave
        // under-replicated partitions alone.
        cluster.pinned = at_risk;
        plan_balance(&cluster)
    } else {
        urgent_moves
    };

    Plan {
        schedule: Schedule::new(&cluster, moves),
        irreplaceable,
    }
}

/// Returns the urgent moves that can start now, the most urgent first.
fn startable_urgent_moves(
    image: &MetadataImage,
    cluster: &ClusterLoad,
) -> Vec<PlannedReassignment> {
    let mut moves = plan_urgent(cluster);
    moves.retain(|planned| can_start(image, planned));
    moves.sort_by_cached_key(|planned| urgency(image, planned));
    moves
}

/// Counts the partitions that have a replica on a dead broker, and no move in `moves` that replaces it.
fn count_irreplaceable(cluster: &ClusterLoad, moves: &[PlannedReassignment]) -> usize {
    let affected = cluster
        .assignments
        .iter()
        .filter(|assignment| has_dead_replica(cluster, &assignment.replicas));
    let replaced = moves
        .iter()
        .filter(|planned| planned.reason == Reason::DeadBroker);

    // Each affected partition has at most one move, and no other partition has one with this reason.
    affected.count() - replaced.count()
}

/// Returns whether one of `replicas` is on a dead broker. `cluster` lists only the other brokers.
fn has_dead_replica(cluster: &ClusterLoad, replicas: &[i32]) -> bool {
    replicas.iter().any(|id| !cluster.brokers.contains_key(id))
}

/// The order of urgent moves.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The move replaces a dead replica of a partition that has only one in-sync replica left.
    LastCopy,
    /// The move relieves a disk. It must not wait for the replacement of a whole broker, which can take hours.
    FullDisk,
    /// The move replaces a dead replica of a partition with this many in-sync replicas.
    InSync(usize),
}

fn urgency(image: &MetadataImage, planned: &PlannedReassignment) -> Urgency {
    if planned.reason == Reason::DiskSpace {
        return Urgency::FullDisk;
    }

    match find_partition(image, planned).map_or(0, |partition| partition.isr.len()) {
        0 | 1 => Urgency::LastCopy,
        in_sync => Urgency::InSync(in_sync),
    }
}

/// Returns the planner's input for urgent moves, and the partitions that the other goals must not change.
fn cluster_load(input: &PlanInput<'_>, scope: Scope) -> (ClusterLoad, BTreeSet<usize>) {
    let mut cluster = ClusterLoad::default();
    for (node, status) in input.brokers {
        if *status != BrokerStatus::Dead {
            cluster.brokers.insert(node.0, broker_load(input, *node));
        }
    }

    let sizes = partition_sizes(input);
    let mut at_risk = BTreeSet::new();
    for topic in input.image.topics().iter() {
        cluster
            .segment_bytes
            .insert(topic.name().to_string(), segment_bytes(input, topic));

        for (index, partition) in topic.partitions_from(0) {
            let position = cluster.assignments.len();
            let replicas = target_replicas(partition);

            if is_pinned(input, scope, partition, &cluster) {
                cluster.pinned.insert(position);
            }
            if !is_fully_replicated(partition) {
                at_risk.insert(position);
            }

            cluster.assignments.push(ReplicaAssignment {
                topic: topic.name().to_string(),
                partition: index,
                replicas,
                size_bytes: sizes.get(&(topic.id(), index)).copied().unwrap_or(0),
            });
        }
    }

    at_risk.extend(&cluster.pinned);
    (cluster, at_risk)
}

/// Returns whether even an urgent move must leave `partition` alone.
fn is_pinned(
    input: &PlanInput<'_>,
    scope: Scope,
    partition: &metadata::PartitionRegistration,
    cluster: &ClusterLoad,
) -> bool {
    // Without a report from a leader, the partition's size is unknown or there is nothing to copy from.
    if !input.reports.contains_key(&partition.leader) {
        return true;
    }

    if has_dead_replica(cluster, &target_replicas(partition)) {
        scope == Scope::FullDisks
    } else {
        PartitionCondition::Reassigning.applies_to(partition)
    }
}

/// Returns the reported size of each partition in bytes, by topic ID and partition index.
fn partition_sizes(input: &PlanInput<'_>) -> BTreeMap<(Uuid, i32), u64> {
    let mut sizes: BTreeMap<(Uuid, i32), u64> = BTreeMap::new();
    for replica in input.reports.values().flat_map(LoadReport::replicas) {
        // A replica that is catching up will grow to the size of the largest one.
        let largest = sizes.entry((replica.topic, replica.partition)).or_default();
        *largest = replica.size_bytes.max(*largest);
    }
    sizes
}

fn broker_load(input: &PlanInput<'_>, node: NodeId) -> Broker {
    let registration = input.image.broker(node);
    let rack = registration
        .and_then(|broker| broker.record.rack.as_deref())
        .map(str::to_owned);
    let Some(report) = input.reports.get(&node) else {
        return Broker::from_log_dirs(rack, &[]);
    };

    let mut broker = Broker::from_log_dirs(rack, &report.summary.dirs);
    for replica in report.replicas() {
        if let Some(topic) = input.image.topics().by_id(replica.topic) {
            broker.locate_replica(topic.name(), replica.partition, usize::from(replica.dir));
        }
    }
    broker
}

fn segment_bytes(input: &PlanInput<'_>, topic: &TopicImage) -> u64 {
    let configs = input.image.topic_configs(topic.name());
    match configs.get(topic_keys::SEGMENT_BYTES) {
        Some(bytes) => u64::try_from(bytes).unwrap_or(input.default_segment_bytes),
        None => input.default_segment_bytes,
    }
}

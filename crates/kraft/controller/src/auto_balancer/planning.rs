//! Builds the planner's input from the metadata and the load reports, and chooses the plan.

use super::changes::{can_start, find_partition, is_fully_replicated, target_replicas};
use crate::load_report::{LoadReport, LoadSummary};
use balancer::{Broker, ClusterLoad, ReplicaAssignment, Schedule, plan_balance, plan_replacement};
use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, Uuid};

/// The config resource type for topics.
const TOPIC_CONFIGS: i8 = 2;

/// Plans the replacement of dead brokers if any of their replicas can move, and otherwise the balancing of the cluster.
/// A broker is dead if it has no entry in `reports`. Also returns the number of partitions that have a replica on a
/// dead broker and cannot be reassigned.
pub(super) fn plan(
    image: &MetadataImage,
    reports: &BTreeMap<NodeId, LoadReport>,
    default_min_isr: usize,
) -> (Schedule, usize) {
    let (mut cluster, not_balanced) = cluster_load(image, reports, default_min_isr);
    let is_dead = |id: &i32| !cluster.brokers.contains_key(id);
    let affected = cluster
        .assignments
        .iter()
        .filter(|assignment| assignment.replicas.iter().any(is_dead))
        .count();
    let mut moves = if affected == 0 {
        Vec::new()
    } else {
        plan_replacement(&cluster)
    };
    moves.retain(|planned| can_start(image, planned));
    // The partitions with the fewest in-sync replicas are most at risk.
    moves.sort_by_cached_key(|planned| {
        find_partition(image, planned).map(|partition| partition.isr.len())
    });
    let irreplaceable = affected - moves.len();
    if moves.is_empty() {
        cluster.pinned = not_balanced;
        moves = plan_balance(&cluster);
    }
    (Schedule::new(&cluster, moves), irreplaceable)
}

/// Returns the planner's input, in which partitions without a leader are pinned, and the partitions that balancing must
/// not change.
fn cluster_load(
    image: &MetadataImage,
    reports: &BTreeMap<NodeId, LoadReport>,
    default_min_isr: usize,
) -> (ClusterLoad, BTreeSet<usize>) {
    let (mut cluster, mut not_balanced) = (ClusterLoad::default(), BTreeSet::new());
    let mut sizes: BTreeMap<(Uuid, i32), u64> = BTreeMap::new();
    for (node, report) in reports {
        let rack = image
            .broker(*node)
            .and_then(|broker| broker.record.rack.as_deref())
            .map(str::to_owned);
        let LoadSummary {
            is_eligible, disk, ..
        } = report.summary;
        cluster.brokers.insert(
            node.0,
            Broker {
                rack,
                is_eligible,
                disk,
            },
        );
        for (key, size_bytes) in report.sizes() {
            // A replica that is catching up will grow to the size of the largest one.
            let largest = sizes.entry(key).or_default();
            *largest = size_bytes.max(*largest);
        }
    }
    for topic in image.topics().iter() {
        let config = image
            .configs(TOPIC_CONFIGS, topic.name())
            .find(|(name, _)| *name == "min.insync.replicas");
        let min_isr = config
            .and_then(|(_, value)| value.trim().parse::<usize>().ok())
            .unwrap_or(default_min_isr);
        for (index, partition) in topic.partitions_from(0) {
            let at = cluster.assignments.len();
            if partition.leader == NodeId::NONE {
                cluster.pinned.insert(at);
            }
            // The effective min ISR is capped at the number of replicas, including added ones. If that cap applies, the
            // partition would reject acks=all until the added replica has caught up.
            if !is_fully_replicated(partition) || partition.replicas.len() < min_isr {
                not_balanced.insert(at);
            }
            cluster.assignments.push(ReplicaAssignment {
                topic: topic.name().to_string(),
                partition: index,
                replicas: target_replicas(partition),
                size_bytes: sizes.get(&(topic.id(), index)).copied().unwrap_or(0),
            });
        }
    }
    (cluster, not_balanced)
}

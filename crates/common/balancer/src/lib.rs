//! Plans the partition reassignments that balance a cluster or drain a broker.
//!
//! The planner is a deterministic local search over the goals that [`Reason`] lists in order of priority. A step must
//! improve one goal and worsen no goal of a higher priority, so the search terminates. It ends when no such step is
//! left, so a plan for the resulting cluster is empty. Leaders are balanced only by reordering replicas, which copies
//! no data.

mod layout;
mod leaders;
mod log_dirs;
mod model;
mod replicas;
mod schedule;
mod space;
#[cfg(test)]
mod tests;

use layout::Layout;
pub use log_dirs::{MovableReplica, PlannedLogDirMove, plan_log_dir_move};
pub use model::{
    Broker, ClusterLoad, DISK_CEILING_PERCENT, DiskUsage, OnlineLogDir, PlannedReassignment,
    Reason, ReplicaAssignment,
};
pub use schedule::Schedule;

/// Plans the reassignments that balance the eligible brokers. The most important reassignments come first.
#[must_use]
pub fn plan_balance(cluster: &ClusterLoad) -> Vec<PlannedReassignment> {
    let mut layout = Layout::new(cluster, None);
    let topics = layout::group_by_topic(cluster);
    replicas::balance(&mut layout, &topics);
    leaders::balance(&mut layout, &topics);
    layout.into_plan(cluster)
}

/// Plans the reassignments that move all replicas off broker `node`, which need not be in [`ClusterLoad::brokers`].
/// Each replica moves to the eligible broker that serves the goals best.
///
/// The controller rejects a target that names an unregistered broker. In the partitions that are reassigned, replicas
/// on brokers missing from [`ClusterLoad::brokers`] therefore move too, if possible. No other replica moves.
///
/// # Errors
/// Fails if no eligible broker can take one of the replicas.
pub fn plan_drain(cluster: &ClusterLoad, node: i32) -> Result<Vec<PlannedReassignment>, String> {
    let mut layout = Layout::new(cluster, Some(node));
    let Some(from) = layout.brokers.iter().position(|broker| broker.id == node) else {
        return Ok(Vec::new());
    };
    for topic in layout::group_by_topic(cluster) {
        layout.select_topic(&topic);
        for at in topic {
            let replicas = &layout.partitions[at].replicas;
            if !replicas.contains(&from) || layout.partitions[at].is_pinned {
                continue;
            }
            let Some(to) = best_target(&layout, at, from) else {
                let ReplicaAssignment {
                    topic, partition, ..
                } = &cluster.assignments[at];
                return Err(
                    if layout
                        .eligible
                        .iter()
                        .all(|broker| replicas.contains(broker))
                    {
                        format!(
                            "{topic}-{partition} has a replica on every other broker that is available: add a broker, or \
                         reduce the topic's replication factor"
                        )
                    } else {
                        format!(
                            "{topic}-{partition} would fill the disks of any other broker to more than \
                         {DISK_CEILING_PERCENT}%: add a broker, or free disk space"
                        )
                    },
                );
            };
            layout.move_replica(at, from, to, Reason::Drain);
            replace_missing_brokers(&mut layout, cluster, at, Reason::Drain);
        }
    }
    Ok(layout.into_plan(cluster))
}

/// Plans only the [urgent](Reason::is_urgent) reassignments. They replace the replicas on brokers missing from
/// [`ClusterLoad::brokers`], and relieve the disks that are above the limit. A replica that no eligible broker can
/// take stays where it is.
#[must_use]
pub fn plan_urgent(cluster: &ClusterLoad) -> Vec<PlannedReassignment> {
    let mut layout = Layout::new(cluster, None);
    let topics = layout::group_by_topic(cluster);

    for topic in &topics {
        layout.select_topic(topic);
        for at in topic {
            replace_missing_brokers(&mut layout, cluster, *at, Reason::DeadBroker);
        }
    }

    replicas::relieve_disks(&mut layout, &topics);
    layout.into_plan(cluster)
}

/// Moves the replicas of partition `at` off the brokers that `cluster` does not list, where possible.
fn replace_missing_brokers(layout: &mut Layout, cluster: &ClusterLoad, at: usize, reason: Reason) {
    for from in layout.partitions[at].replicas.clone() {
        if !cluster.brokers.contains_key(&layout.brokers[from].id)
            && let Some(to) = best_target(layout, at, from)
        {
            layout.move_replica(at, from, to, reason);
        }
    }
}

/// Returns the best new broker for the replica of partition `at` on broker `from`, or `None` if no broker can take it.
fn best_target(layout: &Layout, at: usize, from: usize) -> Option<usize> {
    let targets = layout
        .eligible
        .iter()
        .filter_map(|to| Some((layout.move_cost(at, from, *to)?, *to)));
    targets.min().map(|(_, to)| to)
}

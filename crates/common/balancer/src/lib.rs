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

/// The reason why no eligible broker can take a replica from a broker that is being drained.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    /// Every eligible broker already has a replica of the partition.
    #[error(
        "{topic}-{partition} has a replica on every other broker that is available: add a broker, or reduce the \
         topic's replication factor"
    )]
    NoOtherBroker {
        /// The name of the topic.
        topic: String,
        /// The index of the partition.
        partition: i32,
    },
    /// No eligible broker has enough disk space for the partition.
    #[error(
        "{topic}-{partition} would fill the disks of any other broker to more than {DISK_CEILING_PERCENT}%: add a \
         broker, or free disk space"
    )]
    NoDiskSpace {
        /// The name of the topic.
        topic: String,
        /// The index of the partition.
        partition: i32,
    },
}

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
pub fn plan_drain(
    cluster: &ClusterLoad,
    node: i32,
) -> Result<Vec<PlannedReassignment>, DrainError> {
    let mut layout = Layout::new(cluster, Some(node));
    let Some(from) = layout.brokers.iter().position(|broker| broker.id == node) else {
        return Ok(Vec::new());
    };

    for topic in layout::group_by_topic(cluster) {
        layout.select_topic(&topic);
        for index in topic {
            let partition = &layout.partitions[index];
            if !partition.replicas.contains(&from) || partition.is_pinned {
                continue;
            }

            let Some(to) = best_target(&layout, index, from) else {
                return Err(drain_error(&layout, cluster, index));
            };
            layout.move_replica(index, from, to, Reason::Drain);
            replace_missing_brokers(&mut layout, cluster, index, Reason::Drain);
        }
    }

    Ok(layout.into_plan(cluster))
}

/// Explains why no eligible broker can take a replica of partition `index`.
fn drain_error(layout: &Layout, cluster: &ClusterLoad, index: usize) -> DrainError {
    let topic = cluster.assignments[index].topic.clone();
    let partition = cluster.assignments[index].partition;

    let replicas = &layout.partitions[index].replicas;
    let is_on_every_broker = layout
        .eligible
        .iter()
        .all(|broker| replicas.contains(broker));

    if is_on_every_broker {
        DrainError::NoOtherBroker { topic, partition }
    } else {
        DrainError::NoDiskSpace { topic, partition }
    }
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
        for index in topic {
            replace_missing_brokers(&mut layout, cluster, *index, Reason::DeadBroker);
        }
    }

    replicas::relieve_disks(&mut layout, &topics);
    layout.into_plan(cluster)
}

/// Moves the replicas of partition `index` off the brokers that `cluster` does not list, where possible.
fn replace_missing_brokers(
    layout: &mut Layout,
    cluster: &ClusterLoad,
    index: usize,
    reason: Reason,
) {
    for from in layout.partitions[index].replicas.clone() {
        if !cluster.brokers.contains_key(&layout.brokers[from].id)
            && let Some(to) = best_target(layout, index, from)
        {
            layout.move_replica(index, from, to, reason);
        }
    }
}

/// Returns the best new broker for the replica of partition `index` on broker `from`, if any broker can take it.
fn best_target(layout: &Layout, index: usize, from: usize) -> Option<usize> {
    let (_, to) = layout.possible_moves(index, from).min()?;
    Some(to)
}

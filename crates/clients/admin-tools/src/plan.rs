//! Balances a cluster or drains a broker: collects the state of the cluster, re-exports the planner that takes it as
//! input, and executes the plan.

mod cordon;
mod execution;
mod throttle;

use crate::topic_limits::{MAX_TOPICS_PER_REQUEST, topic_limits};
pub use balancer::{
    Broker, ClusterLoad, DISK_CEILING_PERCENT, DiskUsage, OnlineLogDir, PlannedReassignment,
    Reason, ReplicaAssignment, Schedule, plan_balance, plan_drain,
};
use client::{Admin, Error, LogDirDescription, Reassignment};
pub use cordon::{Cordon, cordon_for_drain};
pub use execution::{ExecutionOptions, check_plan_can_start, execute_plan};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the brokers with their disk space, and the partitions with their sizes. A broker is eligible for new
/// replicas if it is not fenced and has a log directory that is online and not cordoned.
///
/// # Errors
/// Fails if a broker that is not fenced does not respond.
pub async fn cluster_load(admin: &Admin) -> Result<ClusterLoad, Error> {
    let mut brokers = BTreeMap::new();
    let mut sizes: BTreeMap<(String, i32), i64> = BTreeMap::new();

    let described = admin.describe_cluster().await?;
    for (node, is_fenced) in described.brokers {
        let dirs = if is_fenced {
            Vec::new()
        } else {
            admin.describe_log_dirs(node.id).await?
        };
        brokers.insert(node.id, broker_from_log_dirs(node.rack, &dirs));

        for replica in dirs.into_iter().flat_map(|dir| dir.replicas) {
            // A replica that is catching up will grow to the size of the largest one.
            let size = sizes.entry((replica.topic, replica.partition)).or_default();
            *size = replica.size_bytes.max(*size);
        }
    }

    let mut assignments = replica_assignments(admin).await?;
    for assignment in &mut assignments {
        let size = sizes.get(&(assignment.topic.clone(), assignment.partition));
        assignment.size_bytes = size.map_or(0, |size| size.unsigned_abs());
    }

    let segment_bytes = segment_bytes_by_topic(admin, &assignments).await?;
    Ok(ClusterLoad {
        brokers,
        assignments,
        segment_bytes,
        ..ClusterLoad::default()
    })
}

/// Returns `segment.bytes` of those topics in `assignments` whose configs the user may describe.
async fn segment_bytes_by_topic(
    admin: &Admin,
    assignments: &[ReplicaAssignment],
) -> Result<BTreeMap<String, u64>, Error> {
    let topics: BTreeSet<&str> = assignments
        .iter()
        .map(|assignment| assignment.topic.as_str())
        .collect();

    let mut segment_bytes = BTreeMap::new();
    for topics in Vec::from_iter(topics).chunks(MAX_TOPICS_PER_REQUEST) {
        segment_bytes.extend(topic_limits::<u64>(admin, topics, "segment.bytes").await?);
    }
    Ok(segment_bytes)
}

/// Returns all partition assignments, without their sizes. A partition being reassigned is reported with its target
/// replicas.
///
/// # Errors
/// Fails if no broker responds.
pub async fn replica_assignments(admin: &Admin) -> Result<Vec<ReplicaAssignment>, Error> {
    // List reassignments before fetching the topic metadata. If a reassignment completes between the two requests,
    // the metadata then already shows its new replicas.
    let reassignments = admin.reassignments().await?;
    let topics = admin.list_topics().await?;

    let mut in_progress = BTreeMap::new();
    for reassignment in &reassignments {
        in_progress.insert((&reassignment.topic, reassignment.partition), reassignment);
    }

    let mut assignments = Vec::new();
    for topic in &topics {
        for partition in &topic.partitions {
            let replicas = match in_progress.get(&(&topic.name, partition.partition)) {
                Some(reassignment) => target_replicas(reassignment),
                None => partition.replicas.clone(),
            };
            assignments.push(ReplicaAssignment {
                topic: topic.name.clone(),
                partition: partition.partition,
                replicas,
                size_bytes: 0,
            });
        }
    }
    Ok(assignments)
}

fn target_replicas(reassignment: &Reassignment) -> Vec<i32> {
    let mut replicas = reassignment.replicas.clone();
    replicas.retain(|node| !reassignment.removing.contains(node));
    replicas
}

/// Returns the disk usage of a log directory, or `None` if the broker does not report it.
fn disk_usage(dir: &LogDirDescription) -> Option<DiskUsage> {
    let total_bytes = u64::try_from(dir.total_bytes).ok()?;
    let usable_bytes = u64::try_from(dir.usable_bytes).ok()?;

    Some(DiskUsage::from_free_space(total_bytes, usable_bytes))
}

fn broker_from_log_dirs(rack: Option<String>, dirs: &[LogDirDescription]) -> Broker {
    let online: Vec<&LogDirDescription> = dirs.iter().filter(|dir| dir.error.is_none()).collect();
    let spaces = online.iter().map(|dir| OnlineLogDir {
        disk: disk_usage(dir),
        is_cordoned: dir.is_cordoned,
    });
    let mut broker = Broker::from_log_dirs(rack, &spaces.collect::<Vec<_>>());

    for (index, dir) in online.iter().enumerate() {
        for replica in dir.replicas.iter().filter(|replica| !replica.is_future) {
            broker.locate_replica(&replica.topic, replica.partition, index);
        }
    }
    broker
}

#[cfg(test)]
mod tests {
    use super::{DiskUsage, LogDirDescription, broker_from_log_dirs};

    fn log_dir(total_bytes: i64, usable_bytes: i64) -> LogDirDescription {
        let (path, replicas) = (String::new(), Vec::new());
        LogDirDescription {
            path,
            error: None,
            total_bytes,
            usable_bytes,
            is_cordoned: false,
            replicas,
        }
    }

    #[test]
    fn only_usable_log_dirs_provide_space() {
        let offline = LogDirDescription {
            error: Some("KAFKA_STORAGE_ERROR".to_owned()),
            ..log_dir(-1, -1)
        };
        let cordoned = LogDirDescription {
            is_cordoned: true,
            ..log_dir(100, 90)
        };
        let dirs = [offline, cordoned, log_dir(100, 70)];
        let broker = broker_from_log_dirs(None, &dirs);
        let disks: Vec<_> = broker
            .log_dirs
            .iter()
            .map(|dir| (dir.disk, dir.is_cordoned))
            .collect();
        let disk = |free_bytes| Some(DiskUsage::from_free_space(100, free_bytes));
        assert!(broker.is_eligible);
        assert_eq!(disks, [(disk(90), true), (disk(70), false)]);

        assert!(!broker_from_log_dirs(None, &dirs[..2]).is_eligible);
        let unreported = broker_from_log_dirs(None, &[log_dir(-1, -1)]);
        assert_eq!(
            (unreported.is_eligible, unreported.log_dirs[0].disk),
            (true, None)
        );
    }
}

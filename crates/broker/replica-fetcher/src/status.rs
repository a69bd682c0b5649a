//! Determines the state of this node's out-of-sync and damaged replicas, for DescribeLogDirs and the metrics.

use crate::throttle::describe_throttle;
use metadata::MetadataImage;
use partition::ReplicaManager;
use partition::partition::{Partition, ReplicaDamage, ReplicaPauseReason};
use protocol::replica_status::{ReplicaCondition, ReplicaStatus};
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, TopicPartition};

/// A follower that has stored nothing for this many milliseconds is stalled.
const STALL_TIMEOUT_MS: i64 = 30_000;

/// The status of one follower replica.
struct FollowerStatus {
    tp: TopicPartition,
    leader: NodeId,
    status: ReplicaStatus,
}

/// Returns the status of each replica on this node that is damaged, and of each follower that has a leader and is out
/// of sync or has a problem. Takes time proportional to the number of partitions.
pub fn replica_statuses(manager: &ReplicaManager) -> BTreeMap<TopicPartition, ReplicaStatus> {
    let mut statuses: BTreeMap<_, _> = follower_statuses(manager)
        .into_iter()
        .map(|follower| (follower.tp, follower.status))
        .collect();

    for (tp, damage) in manager.partitions.damaged_replicas() {
        let state = match damage {
            ReplicaDamage::Corrupt { .. } => ReplicaCondition::CorruptLog,
            ReplicaDamage::Unreadable(_) => ReplicaCondition::UnreadableLog,
            ReplicaDamage::Rebuilding(_) => continue,
        };

        let status = ReplicaStatus {
            state,
            detail: damage.to_string(),
            ..ReplicaStatus::caught_up()
        };
        statuses.insert(tp, status);
    }

    statuses
}

/// Returns the status of each follower that has a leader and is out of sync or has a problem. Disk space, repairs and
/// throttles take precedence over what its fetches show.
fn follower_statuses(manager: &ReplicaManager) -> Vec<FollowerStatus> {
    let context = &manager.context;
    let now = context.clock.monotonic();
    let image = context.image();

    let mut followers = Vec::new();
    for partition in manager.partitions.all() {
        let Some(mut status) = partition.fetch_status(now) else {
            continue;
        };
        let (leader, _) = partition.leader_and_epoch();
        if leader == NodeId::NONE {
            continue;
        }

        explain_status(&mut status, &partition, &image, leader, context.node_id);
        followers.push(FollowerStatus {
            tp: partition.tp.clone(),
            leader,
            status,
        });
    }

    mark_stalled(&mut followers);
    followers
}

/// Replaces a follower's `status` with a more specific cause, if there is one: a full disk, a throttle or a repair, in
/// that order of precedence.
fn explain_status(
    status: &mut ReplicaStatus,
    partition: &Partition,
    image: &MetadataImage,
    leader: NodeId,
    follower: NodeId,
) {
    if partition.pause_reason() == Some(ReplicaPauseReason::DiskFull) {
        status.state = ReplicaCondition::DiskFull;
        status.detail = String::new();
        return;
    }

    if status.state == ReplicaCondition::CatchingUp
        && let Some(ReplicaDamage::Rebuilding(reason)) = partition.damage()
    {
        status.state = ReplicaCondition::Repairing;
        status.detail = reason;
    }

    let is_fetching = matches!(
        status.state,
        ReplicaCondition::CatchingUp | ReplicaCondition::Repairing
    );
    if is_fetching && let Some(throttle) = describe_throttle(image, &partition.tp, leader, follower)
    {
        status.state = ReplicaCondition::Throttled;
        status.detail = throttle;
    }
}

/// Marks the followers that have no error but make no progress. A follower is not stalled while other partitions catch
/// up from the same leader, because those may fill every fetch response.
fn mark_stalled(followers: &mut [FollowerStatus]) {
    let busy_leaders: BTreeSet<NodeId> = followers
        .iter()
        .filter(|follower| is_catching_up(&follower.status))
        .map(|follower| follower.leader)
        .collect();

    for FollowerStatus { leader, status, .. } in followers {
        let has_known_cause =
            status.state.is_stalled() || status.state == ReplicaCondition::Throttled;
        if !is_idle(status) || has_known_cause {
            continue;
        }

        if status.state == ReplicaCondition::CaughtUp {
            status.detail =
                "the replica has all records, but the leader has not added it to the ISR"
                    .to_owned();
            status.state = ReplicaCondition::Stalled;
        } else if !busy_leaders.contains(leader) {
            status.state = ReplicaCondition::Stalled;
        }
    }
}

/// Returns whether a follower lags and has been receiving records recently.
fn is_catching_up(status: &ReplicaStatus) -> bool {
    status.progress.lag_records > 0 && status.progress.bytes_per_second > 0 && !is_idle(status)
}

fn is_idle(status: &ReplicaStatus) -> bool {
    status.progress.idle_ms >= STALL_TIMEOUT_MS
}

#[cfg(test)]
mod tests {
    use super::{
        FollowerStatus, NodeId, ReplicaCondition, ReplicaStatus, TopicPartition, mark_stalled,
    };
    use protocol::replica_status::ReplicaProgress;

    #[test]
    fn idle_follower_is_stalled_unless_it_waits_for_other_partitions_or_a_throttle() {
        use ReplicaCondition::{CatchingUp, CaughtUp, DiskFull, Stalled, Throttled};
        let follower = |(leader, state, idle_ms): (i32, ReplicaCondition, i64)| {
            let progress = ReplicaProgress {
                lag_records: 5,
                bytes_per_second: 1,
                lag_decrease_per_minute: 0,
                idle_ms,
            };
            let status = ReplicaStatus {
                state,
                progress,
                detail: String::new(),
            };
            FollowerStatus {
                tp: TopicPartition::new("t", 0),
                leader: NodeId(leader),
                status,
            }
        };
        let mut followers = [
            (1, CatchingUp, 100),
            (1, CatchingUp, 90_000),
            (1, CaughtUp, 90_000),
            (2, CatchingUp, 90_000),
            (2, Throttled, 90_000),
            (2, DiskFull, 90_000),
        ]
        .map(follower);
        mark_stalled(&mut followers);
        assert_eq!(
            followers.map(|one| one.status.state),
            [
                CatchingUp, CatchingUp, Stalled, Stalled, Throttled, DiskFull
            ]
        );
    }
}

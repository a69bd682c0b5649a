//! Tests of each goal, and of the properties of plans for random clusters.

mod disks;
mod racks;
mod retention;

use crate::{
    Broker, ClusterLoad, DiskUsage, OnlineLogDir, PlannedReassignment, Reason, ReplicaAssignment,
    Schedule, plan_balance, plan_drain, plan_urgent,
};
use std::collections::{BTreeMap, BTreeSet};
use types::SeededRng;

const GIB: u64 = 1 << 30;

/// Builds one broker for each letter of `racks`, with IDs starting at 1. The letter names the broker's rack,
/// and `-` stands for none.
fn cluster_with_racks(racks: &str) -> ClusterLoad {
    let broker = |rack: char| {
        let dir = OnlineLogDir {
            disk: None,
            is_cordoned: false,
        };
        Broker::from_log_dirs((rack != '-').then(|| rack.to_string()), &[dir])
    };
    ClusterLoad {
        brokers: (1..).zip(racks.chars().map(broker)).collect(),
        ..ClusterLoad::default()
    }
}

fn add_topic(cluster: &mut ClusterLoad, topic: &str, size_bytes: u64, partitions: &[Vec<i32>]) {
    for (partition, replicas) in (0..).zip(partitions.iter().cloned()) {
        cluster.assignments.push(ReplicaAssignment {
            topic: topic.to_owned(),
            partition,
            replicas,
            size_bytes,
        });
    }
}

/// Returns replica lists with three consecutive brokers out of the first `brokers`.
fn ring(partitions: i32, brokers: i32) -> Vec<Vec<i32>> {
    (0..partitions)
        .map(|first| (first..first + 3).map(|at| at % brokers + 1).collect())
        .collect()
}

fn set_disk(cluster: &mut ClusterLoad, broker: i32, used_gib: u64) {
    cluster.brokers.get_mut(&broker).unwrap().log_dirs[0].disk = Some(DiskUsage {
        total_bytes: 100 * GIB,
        used_bytes: used_gib * GIB,
    });
}

fn apply(cluster: &ClusterLoad, plan: &[PlannedReassignment]) -> ClusterLoad {
    let targets: BTreeMap<_, _> = plan
        .iter()
        .map(|one| {
            (
                (one.current.topic.clone(), one.current.partition),
                &one.target_replicas,
            )
        })
        .collect();
    let mut next = cluster.clone();
    for assignment in &mut next.assignments {
        let Some(target) = targets.get(&(assignment.topic.clone(), assignment.partition)) else {
            continue;
        };
        for (id, broker) in &mut next.brokers {
            if let Some(disk) = &mut broker.log_dirs[0].disk {
                disk.used_bytes += assignment.size_bytes * u64::from(target.contains(id));
                disk.used_bytes -=
                    assignment.size_bytes * u64::from(assignment.replicas.contains(id));
            }
        }
        assignment.replicas = target.to_vec();
    }
    next
}

/// Counts each broker's replicas among the first `positions` replicas of the topics whose name starts with `prefix`.
fn counts(cluster: &ClusterLoad, prefix: &str, positions: usize) -> Vec<usize> {
    let mut counts = vec![0; cluster.brokers.len()];
    for assignment in cluster
        .assignments
        .iter()
        .filter(|assignment| assignment.topic.starts_with(prefix))
    {
        for broker in assignment.replicas.iter().take(positions) {
            counts[*broker as usize - 1] += 1;
        }
    }
    counts
}

fn copies(plan: &[PlannedReassignment]) -> usize {
    plan.iter().map(|one| one.added_replicas().count()).sum()
}

fn summary(plan: &[PlannedReassignment]) -> Vec<(Vec<i32>, Reason)> {
    plan.iter()
        .map(|one| (one.target_replicas.clone(), one.reason))
        .collect()
}

#[test]
fn new_brokers_get_their_share_of_each_topic_with_the_fewest_copies() {
    for racks in ["aaaaaa", "abcabc"] {
        let mut cluster = cluster_with_racks(racks);
        add_topic(&mut cluster, "audit", 0, &ring(12, 3));
        add_topic(&mut cluster, "rides", GIB, &ring(12, 3));
        let plan = plan_balance(&cluster);
        let next = apply(&cluster, &plan);
        for topic in ["audit", "rides"] {
            assert_eq!(counts(&next, topic, 3), [6; 6], "{racks} {topic}");
            assert_eq!(counts(&next, topic, 1), [2; 6], "{racks} {topic}");
        }
        assert_eq!(copies(&plan), 36);
        assert_eq!(plan[0].reason, Reason::TopicReplicas);
    }
}

#[test]
fn leaders_move_along_a_chain_without_copying_data() {
    let mut cluster = cluster_with_racks("aaaa");
    add_topic(
        &mut cluster,
        "t",
        GIB,
        &[vec![1, 2], vec![1, 3], vec![2, 4], vec![3, 4]],
    );
    assert_eq!(
        summary(&plan_balance(&cluster)),
        [(vec![2, 1], Reason::Leaders), (vec![4, 2], Reason::Leaders)]
    );
}

#[test]
fn racks_take_priority_over_an_even_spread() {
    let mut cluster = cluster_with_racks("abb");
    add_topic(&mut cluster, "t", 0, &vec![vec![2, 3]; 4]);
    let plan = plan_balance(&cluster);
    assert!(
        plan.iter().all(|one| one.reason == Reason::Racks),
        "{plan:?}"
    );
    assert_eq!(counts(&apply(&cluster, &plan), "t", 2), [4, 2, 2]);
}

#[test]
fn disk_space_takes_priority_over_an_even_spread() {
    let mut cluster = cluster_with_racks("aaa");
    add_topic(
        &mut cluster,
        "t",
        10 * GIB,
        &[vec![1], vec![1], vec![2], vec![2]],
    );
    for (broker, used_gib) in [(1, 85), (2, 20), (3, 75)] {
        set_disk(&mut cluster, broker, used_gib);
    }
    assert_eq!(
        summary(&plan_balance(&cluster)),
        [(vec![2], Reason::DiskSpace)]
    );
}

#[test]
fn cluster_above_the_disk_limit_is_still_balanced() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(&mut cluster, "t", GIB, &[vec![1], vec![1]]);
    set_disk(&mut cluster, 1, 88);
    set_disk(&mut cluster, 2, 88);
    assert_eq!(
        summary(&plan_balance(&cluster)),
        [(vec![2], Reason::TopicReplicas)]
    );
}

#[test]
fn disk_just_below_the_limit_does_not_get_replicas_back() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(&mut cluster, "t", GIB, &[vec![1], vec![1]]);
    set_disk(&mut cluster, 1, 20);
    set_disk(&mut cluster, 2, 78);
    assert!(plan_balance(&cluster).is_empty());
    set_disk(&mut cluster, 2, 76);
    assert_eq!(
        summary(&plan_balance(&cluster)),
        [(vec![2], Reason::TopicReplicas)]
    );
}

#[test]
fn pinned_partitions_count_but_do_not_change() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(&mut cluster, "one", 0, &[vec![1], vec![1]]);
    add_topic(&mut cluster, "two", 0, &[vec![1, 2], vec![1, 2]]);
    cluster.pinned = BTreeSet::from([0, 2]);
    let plan = plan_balance(&cluster);
    assert_eq!(
        summary(&plan),
        [
            (vec![2], Reason::TopicReplicas),
            (vec![2, 1], Reason::Leaders)
        ]
    );
    assert!(
        plan.iter().all(|one| one.current.partition == 1),
        "{plan:?}"
    );
}

#[test]
fn replacement_moves_the_replicas_of_missing_brokers_where_possible() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(&mut cluster, "t", 0, &[vec![1, 2, 9], vec![9, 1], vec![1]]);
    assert_eq!(
        summary(&plan_urgent(&cluster)),
        [(vec![2, 1], Reason::DeadBroker)]
    );
}

#[test]
fn copy_to_a_full_broker_waits_until_space_is_freed() {
    let mut cluster = cluster_with_racks("aaa");
    add_topic(
        &mut cluster,
        "t",
        10 * GIB,
        &[vec![1], vec![3], vec![2], vec![1, 3]],
    );
    set_disk(&mut cluster, 2, 90);
    let targets = [vec![2], vec![2], vec![3], vec![3, 1]];
    let plan =
        cluster
            .assignments
            .iter()
            .cloned()
            .zip(targets)
            .map(|(current, target_replicas)| PlannedReassignment {
                current,
                target_replicas,
                reason: Reason::Requested,
            });
    let mut schedule = Schedule::new(&cluster, plan.collect());
    let mut batches: Vec<Vec<i32>> = Vec::new();
    for _ in 0..4 {
        let batch = schedule.next_batch(10);
        for planned in &batch {
            schedule.complete(planned);
        }
        batches.push(
            batch
                .iter()
                .map(|planned| planned.current.partition)
                .collect(),
        );
    }
    assert_eq!(batches, [vec![3], vec![2], vec![0], vec![]]);
    assert_eq!(
        schedule.remaining(),
        1,
        "broker 2 should have space for only one of the two copies"
    );
}

#[test]
fn large_and_small_partitions_of_a_topic_are_swapped() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(
        &mut cluster,
        "t",
        GIB,
        &[vec![1], vec![1], vec![2], vec![2]],
    );
    cluster.assignments[0].size_bytes = 10 * GIB;
    cluster.assignments[1].size_bytes = 10 * GIB;
    assert_eq!(
        summary(&plan_balance(&cluster)),
        [(vec![2], Reason::Bytes), (vec![1], Reason::Bytes)]
    );
}

#[test]
fn single_partition_topics_are_spread_by_bytes_or_else_by_count() {
    for (size_bytes, reason) in [(GIB, Reason::Bytes), (0, Reason::ReplicaCount)] {
        let mut cluster = cluster_with_racks("aa");
        for topic in ["a", "b", "c", "d"] {
            add_topic(&mut cluster, topic, size_bytes, &[vec![1]]);
        }
        assert_eq!(
            summary(&plan_balance(&cluster)),
            [(vec![2], reason), (vec![2], reason)]
        );
    }
}

#[test]
fn drain_keeps_racks_apart_and_moves_no_other_replica() {
    let mut cluster = cluster_with_racks("abba");
    add_topic(&mut cluster, "t", 0, &[vec![1, 2], vec![4, 2], vec![4, 2]]);
    assert_eq!(
        summary(&plan_drain(&cluster, 1).unwrap()),
        [(vec![4, 2], Reason::Drain)]
    );
    cluster.brokers.remove(&1);
    assert_eq!(
        summary(&plan_drain(&cluster, 1).unwrap()),
        [(vec![4, 2], Reason::Drain)]
    );
}

#[test]
fn drain_leaves_no_unregistered_broker_in_a_target() {
    let mut cluster = cluster_with_racks("aaa");
    add_topic(&mut cluster, "t", 0, &[vec![1, 8, 9], vec![1, 2, 9]]);
    assert_eq!(
        summary(&plan_drain(&cluster, 8).unwrap()),
        [(vec![1, 3, 2], Reason::Drain)]
    );
}

#[test]
fn drain_fails_if_no_broker_can_take_a_replica() {
    let mut cluster = cluster_with_racks("aaa");
    add_topic(&mut cluster, "t", 10 * GIB, &[vec![1, 2]]);
    set_disk(&mut cluster, 3, 90);
    let error = plan_drain(&cluster, 1).unwrap_err().to_string();
    assert!(error.starts_with("t-0 would fill the disks"), "{error}");
    cluster.brokers.get_mut(&3).unwrap().is_eligible = false;
    let error = plan_drain(&cluster, 1).unwrap_err().to_string();
    assert!(
        error.starts_with("t-0 has a replica on every other broker"),
        "{error}"
    );
}

#[test]
fn cluster_with_100_000_partitions_gets_the_fewest_copies() {
    let mut cluster = cluster_with_racks("aaaaaaaaaa");
    for topic in 0..1_000 {
        add_topic(&mut cluster, &format!("t{topic}"), GIB, &ring(100, 9));
    }
    let plan = plan_balance(&cluster);
    assert_eq!(copies(&plan), 30_000);
    assert_eq!(counts(&apply(&cluster, &plan), "t", 1), [10_000; 10]);
}

/// Builds a cluster whose last broker is not eligible. If `is_constrained`, it has racks and nearly full disks.
fn random_cluster(rng: &mut SeededRng, is_constrained: bool) -> ClusterLoad {
    let brokers = 4 + rng.below(7);
    let racks = if is_constrained { 3 } else { 1 };
    let racks: String = (0..brokers)
        .map(|_| char::from(b'a' + rng.below(racks) as u8))
        .collect();
    let mut cluster = cluster_with_racks(&racks);
    for topic in 0..=rng.below(6) {
        let factor = 1 + rng.below(3);
        for partition in 0..=rng.below(20) as i32 {
            let mut unused: Vec<i32> = (1..=brokers as i32).collect();
            let replicas = (0..factor)
                .map(|_| unused.remove(rng.below(unused.len() as u64) as usize))
                .collect();
            let size_bytes = rng.below(4) * rng.below(GIB);
            cluster.assignments.push(ReplicaAssignment {
                topic: format!("t{topic}"),
                partition,
                replicas,
                size_bytes,
            });
        }
    }
    for (id, broker) in &mut cluster.brokers {
        let hosted = cluster
            .assignments
            .iter()
            .filter(|assignment| assignment.replicas.contains(id));
        let used_bytes: u64 = hosted.map(|assignment| assignment.size_bytes).sum();
        broker.log_dirs[0].disk = is_constrained.then(|| DiskUsage {
            total_bytes: used_bytes + rng.below(10 * GIB),
            used_bytes,
        });
        broker.is_eligible = *id < brokers as i32;
    }
    cluster
}

#[test]
fn plans_for_random_clusters_are_safe_and_converge() {
    for seed in 0..200_u64 {
        let is_constrained = seed.is_multiple_of(2);
        let cluster = random_cluster(&mut SeededRng::new(seed), is_constrained);
        let ineligible = cluster.brokers.len() as i32;
        let plan = plan_balance(&cluster);
        let racks = |ids: &[i32]| {
            ids.iter()
                .map(|id| &cluster.brokers[id].rack)
                .collect::<BTreeSet<_>>()
                .len()
        };
        for one in &plan {
            let (before, after) = (&one.current.replicas, &one.target_replicas);
            assert_eq!(
                after.iter().collect::<BTreeSet<_>>().len(),
                before.len(),
                "seed {seed}: {one:?}"
            );
            assert_eq!(
                after.contains(&ineligible),
                before.contains(&ineligible),
                "seed {seed}: {one:?}"
            );
            assert!(racks(after) >= racks(before), "seed {seed}: {one:?}");
        }
        let next = apply(&cluster, &plan);
        for (before, after) in cluster.brokers.values().zip(next.brokers.values()) {
            if let (Some(before), Some(after)) = (before.log_dirs[0].disk, after.log_dirs[0].disk) {
                assert!(
                    after.used_bytes <= before.used_bytes.max(after.total_bytes * 95 / 100),
                    "seed {seed}"
                );
            }
        }
        if !is_constrained {
            for assignment in next
                .assignments
                .iter()
                .filter(|assignment| assignment.partition == 0)
            {
                let mut replicas = counts(&next, &assignment.topic, 3);
                replicas.pop();
                assert!(
                    replicas.iter().max().unwrap() - replicas.iter().min().unwrap() <= 1,
                    "seed {seed}"
                );
            }
        }
        assert!(
            plan_balance(&next).is_empty(),
            "seed {seed}: a second plan should be empty"
        );
    }
}

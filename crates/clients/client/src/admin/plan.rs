//! Plans partition reassignments. The planner considers only each broker's rack and how many replicas and leaders it
//! has.

use super::Admin;
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};

/// A partition's replicas, the preferred leader first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaAssignment {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The broker IDs of the replicas.
    pub replicas: Vec<i32>,
}

/// The brokers that can host replicas, with their racks.
pub type Brokers = BTreeMap<i32, Option<String>>;

/// A planned reassignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedReassignment {
    /// The current assignment.
    pub current: ReplicaAssignment,
    /// The target replicas.
    pub target_replicas: Vec<i32>,
}

/// Plans reassignments that move all replicas off broker `node`. Each replica moves to the broker with the fewest
/// replicas, preferably in a rack where the partition has no replica yet.
///
/// # Errors
/// Fails if a partition already has a replica on every other broker.
pub fn plan_drain(
    assignments: &[ReplicaAssignment],
    brokers: &Brokers,
    node: i32,
) -> Result<Vec<PlannedReassignment>, String> {
    let mut load = replica_counts_by_broker(assignments, brokers);
    load.remove(&node);
    let mut moves = Vec::new();
    for assignment in assignments.iter().filter(|assignment| assignment.replicas.contains(&node)) {
        let stay: Vec<i32> = assignment.replicas.iter().copied().filter(|replica| *replica != node).collect();
        let racks = racks_of(&stay, brokers);
        let free = load.iter().filter(|(broker, _)| !stay.contains(broker));
        let best = free.min_by_key(|(broker, replicas)| (is_in_racks(&racks, brokers, **broker), **replicas, **broker));
        let Some((&best, _)) = best else {
            return Err(format!(
                "{}-{} has a replica on every other broker: add a broker, or reduce the topic's replication factor",
                assignment.topic, assignment.partition
            ));
        };
        *load.entry(best).or_default() += 1;
        let target_replicas =
            assignment.replicas.iter().map(|replica| if *replica == node { best } else { *replica }).collect();
        moves.push(PlannedReassignment { current: assignment.clone(), target_replicas });
    }
    Ok(moves)
}

/// Plans the reassignments that even out replicas and leaders, so that the counts of any two brokers differ by at most
/// one. Never reduces the number of racks that a partition's replicas span.
#[must_use]
pub fn plan_balance(assignments: &[ReplicaAssignment], brokers: &Brokers) -> Vec<PlannedReassignment> {
    let mut next = assignments.to_vec();
    while let Some((at, from, to)) = next_replica(&next, brokers) {
        next[at].replicas.iter_mut().filter(|replica| **replica == from).for_each(|replica| *replica = to);
    }
    while let Some((at, leader)) = next_leader(&next, brokers) {
        let replicas = &mut next[at].replicas;
        if let Some(index) = replicas.iter().position(|replica| *replica == leader) {
            replicas.swap(0, index);
        }
    }
    let changed = assignments.iter().zip(next).filter(|(before, next)| before.replicas != next.replicas);
    changed
        .map(|(before, next)| PlannedReassignment { current: before.clone(), target_replicas: next.replicas })
        .collect()
}

impl Admin {
    /// Returns all partition assignments and the unfenced brokers. A partition being reassigned is reported with its
    /// target replicas.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn replica_assignments(&self) -> Result<(Vec<ReplicaAssignment>, Brokers), Error> {
        let serving = self.describe_cluster().await?.brokers.into_iter().filter(|(_, is_fenced)| !is_fenced);
        let brokers = serving.map(|(node, _)| (node.id, node.rack)).collect();
        // List reassignments before fetching the topic metadata. If a reassignment completes between the two requests,
        // the metadata then already shows its new replicas.
        let moves = self.reassignments().await?;
        let moves: BTreeMap<_, _> = moves.iter().map(|one| ((&one.topic, one.partition), one)).collect();
        let topics = self.list_topics().await?;
        let assignments = topics.iter().flat_map(|topic| {
            let assignment = |partition: &crate::metadata::PartitionMetadata| {
                let replicas = match moves.get(&(&topic.name, partition.partition)) {
                    Some(one) => one.replicas.iter().copied().filter(|node| !one.removing.contains(node)).collect(),
                    None => partition.replicas.clone(),
                };
                ReplicaAssignment { topic: topic.name.clone(), partition: partition.partition, replicas }
            };
            topic.partitions.iter().map(assignment).collect::<Vec<_>>()
        });
        Ok((assignments.collect(), brokers))
    }
}

fn replica_counts_by_broker(assignments: &[ReplicaAssignment], brokers: &Brokers) -> BTreeMap<i32, usize> {
    let mut load: BTreeMap<i32, usize> = brokers.keys().map(|broker| (*broker, 0)).collect();
    for replica in assignments.iter().flat_map(|assignment| &assignment.replicas) {
        if let Some(count) = load.get_mut(replica) {
            *count += 1;
        }
    }
    load
}

fn racks_of<'b>(replicas: &[i32], brokers: &'b Brokers) -> BTreeSet<&'b str> {
    replicas.iter().filter_map(|replica| brokers.get(replica)?.as_deref()).collect()
}

fn is_in_racks(racks: &BTreeSet<&str>, brokers: &Brokers, broker: i32) -> bool {
    brokers.get(&broker).and_then(Option::as_deref).is_some_and(|rack| racks.contains(rack))
}

/// Returns the next replica to move as (index in `assignments`, source broker, target broker). Each move reduces the
/// imbalance between two brokers, so planning terminates.
fn next_replica(assignments: &[ReplicaAssignment], brokers: &Brokers) -> Option<(usize, i32, i32)> {
    let mut by_load: Vec<(usize, i32)> =
        replica_counts_by_broker(assignments, brokers).into_iter().map(|(broker, count)| (count, broker)).collect();
    by_load.sort_unstable();
    for (most, from) in by_load.iter().rev() {
        for (_, to) in by_load.iter().take_while(|(least, _)| least + 1 < *most) {
            let may_move = |assignment: &ReplicaAssignment| {
                let stay: Vec<i32> = assignment.replicas.iter().copied().filter(|replica| replica != from).collect();
                let racks = racks_of(&stay, brokers);
                assignment.replicas.contains(from)
                    && !assignment.replicas.contains(to)
                    && (is_in_racks(&racks, brokers, *from) || !is_in_racks(&racks, brokers, *to))
            };
            if let Some(at) = assignments.iter().position(may_move) {
                return Some((at, *from, *to));
            }
        }
    }
    None
}

/// Returns the next leadership change as (index in `assignments`, new leader).
fn next_leader(assignments: &[ReplicaAssignment], brokers: &Brokers) -> Option<(usize, i32)> {
    let mut leads: BTreeMap<i32, usize> = brokers.keys().map(|broker| (*broker, 0)).collect();
    for leader in assignments.iter().filter_map(|assignment| assignment.replicas.first()) {
        if let Some(count) = leads.get_mut(leader) {
            *count += 1;
        }
    }
    let count = |broker: &i32| leads.get(broker).copied();
    assignments.iter().enumerate().find_map(|(at, assignment)| {
        let led_by = count(assignment.replicas.first()?)?;
        let other =
            assignment.replicas[1..].iter().filter(|replica| count(replica).is_some_and(|few| few + 1 < led_by));
        other.min_by_key(|replica| count(replica)).map(|replica| (at, *replica))
    })
}

#[cfg(test)]
mod tests {
    use super::{Brokers, PlannedReassignment, ReplicaAssignment, plan_balance, plan_drain, replica_counts_by_broker};

    fn assignments_from_replicas(all: &[&[i32]]) -> Vec<ReplicaAssignment> {
        let assignment = |(partition, replicas): (i32, &&[i32])| ReplicaAssignment {
            topic: "t".to_owned(),
            partition,
            replicas: replicas.to_vec(),
        };
        (0..).zip(all).map(assignment).collect()
    }

    fn brokers_with_racks(racks: &[(i32, &str)]) -> Brokers {
        racks.iter().map(|(id, rack)| (*id, (!rack.is_empty()).then(|| (*rack).to_owned()))).collect()
    }

    fn apply_moves(assignments: &[ReplicaAssignment], moves: &[PlannedReassignment]) -> Vec<ReplicaAssignment> {
        let moved = |assignment: &ReplicaAssignment| {
            moves
                .iter()
                .find(|one| one.current == *assignment)
                .map_or(assignment.replicas.clone(), |one| one.target_replicas.clone())
        };
        assignments
            .iter()
            .map(|assignment| ReplicaAssignment { replicas: moved(assignment), ..assignment.clone() })
            .collect()
    }

    #[test]
    fn drain_moves_all_replicas_off_the_broker() {
        let (assignments, four) = (
            assignments_from_replicas(&[&[1, 2], &[2, 1], &[3, 1]]),
            brokers_with_racks(&[(1, ""), (2, ""), (3, ""), (4, "")]),
        );
        let moves = plan_drain(&assignments, &four, 1).unwrap();
        assert_eq!(moves.iter().map(|one| one.target_replicas.clone()).collect::<Vec<_>>(), [[4, 2], [2, 3], [3, 4]]);
        let reason = plan_drain(&assignments, &brokers_with_racks(&[(1, ""), (2, "")]), 1).unwrap_err();
        assert!(reason.starts_with("t-0 has a replica on every other broker"), "{reason}");
    }

    #[test]
    fn drain_preserves_rack_diversity() {
        let racks = brokers_with_racks(&[(1, "a"), (2, "b"), (3, "b"), (4, "a")]);
        let busy = assignments_from_replicas(&[&[1, 2], &[4, 3], &[4, 3]]);
        assert_eq!(
            plan_drain(&busy, &racks, 1).unwrap()[0].target_replicas,
            [4, 2],
            "broker 3 has fewer replicas, but shares a rack with broker 2"
        );
    }

    #[test]
    fn balance_gives_new_broker_its_share_of_replicas_and_leaders() {
        let assignments = assignments_from_replicas(&[&[1, 2], &[1, 2], &[1, 2], &[1, 2], &[1, 2], &[1, 2]]);
        let three = brokers_with_racks(&[(1, ""), (2, ""), (3, "")]);
        let moves = plan_balance(&assignments, &three);
        let next = apply_moves(&assignments, &moves);
        assert!(replica_counts_by_broker(&next, &three).values().all(|replicas| *replicas == 4), "{next:?}");
        let leads = |broker| next.iter().filter(|assignment| assignment.replicas[0] == broker).count();
        assert_eq!([leads(1), leads(2), leads(3)], [2, 2, 2], "{next:?}");
        assert!(next.iter().all(|assignment| assignment.replicas[0] != assignment.replicas[1]));
        assert_eq!(plan_balance(&next, &three), [], "a balanced cluster should need no moves");
    }

    #[test]
    fn balance_preserves_rack_diversity() {
        let racks = brokers_with_racks(&[(1, "a"), (2, "b"), (3, "b")]);
        let assignments = assignments_from_replicas(&[&[1, 2], &[1, 2], &[1, 2], &[1, 2]]);
        let next = apply_moves(&assignments, &plan_balance(&assignments, &racks));
        assert!(next.iter().all(|assignment| assignment.replicas.contains(&1)), "rack a has one broker: {next:?}");
        assert_eq!(replica_counts_by_broker(&next, &racks).into_values().collect::<Vec<_>>(), [4, 2, 2]);
    }
}

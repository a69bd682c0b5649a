//! The simple assignor for share groups (KIP-932). It balances both the number of members per partition and the number
//! of partitions per member. Within those constraints, members keep as many of their current partitions as possible.

use crate::assignor::{GroupAssignment, TopicPartitions};
use std::collections::BTreeSet;
use types::{CollectMap, Uuid};

/// The assignor's view of a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberSpec<'a> {
    pub(super) id: &'a str,
    /// The member's subscribed topics.
    pub(super) topics: &'a BTreeSet<Uuid>,
    /// The member's previous target assignment.
    pub(super) previous_target: &'a TopicPartitions,
}

/// Computes the target assignment. If all members have the same subscription, partitions are balanced across all topics
/// together. Otherwise, each topic is balanced separately.
pub(super) fn assign(members: &[MemberSpec<'_>], assignable: &TopicPartitions) -> GroupAssignment {
    let mut assigned: GroupAssignment = members
        .iter()
        .map(|member| (member.id.to_owned(), TopicPartitions::new()))
        .collect_map();
    let Some(first) = members.first() else {
        return assigned;
    };
    let topic_partitions = |topic: &Uuid| {
        let partitions = assignable.get(topic).into_iter().flatten();
        partitions
            .map(|partition| (*topic, *partition))
            .collect::<Vec<_>>()
    };
    if members.iter().all(|member| member.topics == first.topics) {
        let all: Vec<(Uuid, i32)> = first.topics.iter().flat_map(topic_partitions).collect();
        distribute_partitions(members, &all, &mut assigned);
        return assigned;
    }
    let topics: BTreeSet<&Uuid> = members.iter().flat_map(|member| member.topics).collect();
    for topic in topics {
        let readers: Vec<MemberSpec<'_>> = members
            .iter()
            .filter(|member| member.topics.contains(topic))
            .copied()
            .collect();
        distribute_partitions(&readers, &topic_partitions(topic), &mut assigned);
    }
    assigned
}

fn distribute_partitions(
    members: &[MemberSpec<'_>],
    topic_partitions: &[(Uuid, i32)],
    assigned: &mut GroupAssignment,
) {
    if topic_partitions.is_empty() {
        return;
    }
    // `readers` is the number of members that share each partition, and `all` is the total number of (member,
    // partition) pairs to assign.
    let readers = members.len().div_ceil(topic_partitions.len());
    let all = readers * topic_partitions.len();
    let quota =
        |at: usize| (all * (at + 1)).div_ceil(members.len()) - (all * at).div_ceil(members.len());
    let mut left: Vec<usize> = (0..members.len()).map(quota).collect();
    let mut owners: Vec<BTreeSet<usize>> = vec![BTreeSet::new(); topic_partitions.len()];
    for (at, member) in members.iter().enumerate() {
        for ((topic, partition), owners) in topic_partitions.iter().zip(&mut owners) {
            let had = member
                .previous_target
                .get(topic)
                .is_some_and(|partitions| partitions.contains(partition));
            if had && left[at] > 0 && owners.len() < readers {
                owners.insert(at);
                left[at] -= 1;
            }
        }
    }
    let mut next = 0;
    for owners in &mut owners {
        // Offer the partition to the members in round-robin order. Stop after a full round in which no member can take
        // it.
        let mut passed = 0;
        while owners.len() < readers && passed < members.len() {
            let at = next % members.len();
            next += 1;
            passed += 1;
            if left[at] > 0 && owners.insert(at) {
                left[at] -= 1;
                passed = 0;
            }
        }
    }
    for ((topic, partition), owners) in topic_partitions.iter().zip(owners) {
        for at in owners {
            assigned
                .entry(members[at].id.to_owned())
                .or_default()
                .entry(*topic)
                .or_default()
                .insert(*partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::SeededRng;

    const TOPIC_T: Uuid = Uuid(1);

    fn partition_counts(assigned: &GroupAssignment) -> Vec<usize> {
        assigned
            .values()
            .map(|topics| topics.values().map(BTreeSet::len).sum())
            .collect()
    }

    #[test]
    fn assignment_is_balanced_complete_and_sticky() {
        let mut rng = SeededRng::new(5);
        let topics = BTreeSet::from([TOPIC_T]);
        let mut had = GroupAssignment::new();
        for round in 0..300 {
            let members = 1 + usize::try_from(rng.below(12)).expect("few");
            let partitions = 1 + i32::try_from(rng.below(9)).expect("few");
            let assignable = TopicPartitions::from([(TOPIC_T, (0..partitions).collect())]);
            let ids: Vec<String> = (0..members).map(|at| format!("m{at:02}")).collect();
            let nothing = TopicPartitions::new();
            let specs: Vec<MemberSpec<'_>> = ids
                .iter()
                .map(|id| MemberSpec {
                    id,
                    topics: &topics,
                    previous_target: had.get(id).unwrap_or(&nothing),
                })
                .collect();
            let assigned = assign(&specs, &assignable);
            let counts = partition_counts(&assigned);
            let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most - least <= 1, "round {round}: {counts:?}");
            for partition in 0..partitions {
                let readers = assigned.values().filter(|entry| {
                    entry
                        .get(&TOPIC_T)
                        .is_some_and(|entry| entry.contains(&partition))
                });
                assert!(
                    readers.count() >= 1,
                    "round {round}: no member is assigned {partition}: {assigned:?}"
                );
            }
            let again: Vec<MemberSpec<'_>> = ids
                .iter()
                .map(|id| MemberSpec {
                    id,
                    topics: &topics,
                    previous_target: &assigned[id],
                })
                .collect();
            assert_eq!(
                assign(&again, &assignable),
                assigned,
                "round {round}: assigning again should move nothing"
            );
            had = assigned;
        }
    }

    #[test]
    fn members_are_assigned_only_subscribed_topics() {
        let (t, u) = (
            BTreeSet::from([TOPIC_T]),
            BTreeSet::from([TOPIC_T, Uuid(2)]),
        );
        let assignable = TopicPartitions::from([
            (TOPIC_T, BTreeSet::from([0, 1])),
            (Uuid(2), BTreeSet::from([0])),
        ]);
        let nothing = TopicPartitions::new();
        let members = [
            MemberSpec {
                id: "a",
                topics: &t,
                previous_target: &nothing,
            },
            MemberSpec {
                id: "b",
                topics: &u,
                previous_target: &nothing,
            },
        ];
        let assigned = assign(&members, &assignable);
        assert_eq!(
            assigned["a"],
            TopicPartitions::from([(TOPIC_T, BTreeSet::from([0]))])
        );
        assert_eq!(
            assigned["b"],
            TopicPartitions::from([
                (TOPIC_T, BTreeSet::from([1])),
                (Uuid(2), BTreeSet::from([0]))
            ])
        );
    }
}

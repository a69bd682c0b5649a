//! The simple assignor for share groups (KIP-932). It balances both the number of members per partition and the number
//! of partitions per member. Within those constraints, members keep as many of their current partitions as possible.

use crate::assignor::{GroupAssignment, TopicPartitions};
use std::collections::BTreeSet;
use types::{CollectMap, Uuid};

/// The name of the only assignor.
pub(super) const ASSIGNOR_NAME: &str = "simple";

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

    if members.iter().all(|member| member.topics == first.topics) {
        let mut partitions = Vec::new();
        for topic in first.topics {
            partitions.extend(partitions_of(*topic, assignable));
        }
        distribute_partitions(members, &partitions, &mut assigned);
        return assigned;
    }

    let topics: BTreeSet<&Uuid> = members.iter().flat_map(|member| member.topics).collect();
    for topic in topics {
        let subscribers: Vec<MemberSpec<'_>> = members
            .iter()
            .filter(|member| member.topics.contains(topic))
            .copied()
            .collect();
        distribute_partitions(
            &subscribers,
            &partitions_of(*topic, assignable),
            &mut assigned,
        );
    }

    assigned
}

fn partitions_of(topic: Uuid, assignable: &TopicPartitions) -> Vec<(Uuid, i32)> {
    let partitions = assignable.get(&topic).into_iter().flatten();
    partitions.map(|partition| (topic, *partition)).collect()
}

/// Spreads the partitions evenly over the members, and adds the result to `assigned`.
fn distribute_partitions(
    members: &[MemberSpec<'_>],
    topic_partitions: &[(Uuid, i32)],
    assigned: &mut GroupAssignment,
) {
    if topic_partitions.is_empty() {
        return;
    }

    let mut distribution = Distribution::new(members.len(), topic_partitions.len());
    distribution.retain_previous(members, topic_partitions);
    distribution.fill_round_robin();

    for ((topic, partition), owners) in topic_partitions.iter().zip(distribution.owners) {
        for owner in owners {
            let target = assigned.entry(members[owner].id.to_owned()).or_default();
            target.entry(*topic).or_default().insert(*partition);
        }
    }
}

/// A distribution of partitions in progress. Members and partitions are identified by their indexes.
struct Distribution {
    /// The number of members that share each partition.
    members_per_partition: usize,
    /// The number of further partitions that each member can take.
    quotas: Vec<usize>,
    /// The members of each partition.
    owners: Vec<BTreeSet<usize>>,
}

impl Distribution {
    /// Creates an empty distribution in which the members' quotas differ by at most one.
    fn new(member_count: usize, partition_count: usize) -> Self {
        let members_per_partition = member_count.div_ceil(partition_count);
        let pair_count = members_per_partition * partition_count;

        let mut quotas = Vec::with_capacity(member_count);
        for index in 0..member_count {
            let pairs_before = (pair_count * index).div_ceil(member_count);
            let pairs_after = (pair_count * (index + 1)).div_ceil(member_count);
            quotas.push(pairs_after - pairs_before);
        }

        Self {
            members_per_partition,
            quotas,
            owners: vec![BTreeSet::new(); partition_count],
        }
    }

    /// Lets each member keep its previous partitions, as far as its quota and the partitions' capacity allow.
    fn retain_previous(&mut self, members: &[MemberSpec<'_>], topic_partitions: &[(Uuid, i32)]) {
        for (index, member) in members.iter().enumerate() {
            for ((topic, partition), owners) in topic_partitions.iter().zip(&mut self.owners) {
                let was_assigned = member
                    .previous_target
                    .get(topic)
                    .is_some_and(|partitions| partitions.contains(partition));
                if was_assigned
                    && self.quotas[index] > 0
                    && owners.len() < self.members_per_partition
                {
                    owners.insert(index);
                    self.quotas[index] -= 1;
                }
            }
        }
    }

    /// Gives each partition its missing members.
    fn fill_round_robin(&mut self) {
        let member_count = self.quotas.len();
        let mut next_member = 0;

        for owners in &mut self.owners {
            // Offer the partition to the members in round-robin order. Stop after a full round in which no member can
            // take it.
            let mut declined = 0;
            while owners.len() < self.members_per_partition && declined < member_count {
                if self.quotas[next_member] > 0 && !owners.contains(&next_member) {
                    owners.insert(next_member);
                    self.quotas[next_member] -= 1;
                    declined = 0;
                } else {
                    declined += 1;
                }
                next_member = (next_member + 1) % member_count;
            }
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
    fn topic_without_subscribers_leaves_the_target() {
        let previous = TopicPartitions::from([(TOPIC_T, BTreeSet::from([0]))]);
        let subscriptions = [BTreeSet::from([Uuid(2)]), BTreeSet::from([Uuid(3)])];
        let members = [("a", 0), ("b", 1)].map(|(id, index)| MemberSpec {
            id,
            topics: &subscriptions[index],
            previous_target: &previous,
        });

        assert_eq!(partition_counts(&assign(&members, &previous)), [0, 0]);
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

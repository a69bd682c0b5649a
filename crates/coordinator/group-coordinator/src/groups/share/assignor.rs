//! The simple assignor of KIP-932. It balances both the members per partition and the partitions per member. Members
//! keep their partitions as far as that allows.

use crate::assignor::{GroupAssignment, TopicPartitions};
use std::collections::BTreeSet;
use types::Uuid;

/// The assignor's view of a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seat<'a> {
    pub(super) id: &'a str,
    /// The member's subscribed topics.
    pub(super) topics: &'a BTreeSet<Uuid>,
    /// The member's previous target assignment.
    pub(super) had: &'a TopicPartitions,
}

/// Computes the target assignment. Homogeneous subscriptions are balanced across all topics together, others topic by
/// topic.
pub(super) fn assign(seats: &[Seat<'_>], assignable: &TopicPartitions) -> GroupAssignment {
    let mut assigned: GroupAssignment = seats.iter().map(|seat| (seat.id.to_owned(), TopicPartitions::new())).collect();
    let Some(first) = seats.first() else { return assigned };
    let places = |topic: &Uuid| {
        let partitions = assignable.get(topic).into_iter().flatten();
        partitions.map(|partition| (*topic, *partition)).collect::<Vec<_>>()
    };
    if seats.iter().all(|seat| seat.topics == first.topics) {
        let all: Vec<(Uuid, i32)> = first.topics.iter().flat_map(places).collect();
        share_out(seats, &all, &mut assigned);
        return assigned;
    }
    let topics: BTreeSet<&Uuid> = seats.iter().flat_map(|seat| seat.topics).collect();
    for topic in topics {
        let readers: Vec<Seat<'_>> = seats.iter().filter(|seat| seat.topics.contains(topic)).copied().collect();
        share_out(&readers, &places(topic), &mut assigned);
    }
    assigned
}

fn share_out(seats: &[Seat<'_>], places: &[(Uuid, i32)], assigned: &mut GroupAssignment) {
    if places.is_empty() {
        return;
    }
    // The number of members per partition, and the total number of assignments.
    let readers = seats.len().div_ceil(places.len());
    let all = readers * places.len();
    let room = |at: usize| (all * (at + 1)).div_ceil(seats.len()) - (all * at).div_ceil(seats.len());
    let mut left: Vec<usize> = (0..seats.len()).map(room).collect();
    let mut held: Vec<BTreeSet<usize>> = vec![BTreeSet::new(); places.len()];
    for (at, seat) in seats.iter().enumerate() {
        for ((topic, partition), held) in places.iter().zip(&mut held) {
            let had = seat.had.get(topic).is_some_and(|partitions| partitions.contains(partition));
            if had && left[at] > 0 && held.len() < readers {
                held.insert(at);
                left[at] -= 1;
            }
        }
    }
    let mut next = 0;
    for held in &mut held {
        // After a full pass without a match, no member can take the partition.
        let mut passed = 0;
        while held.len() < readers && passed < seats.len() {
            let at = next % seats.len();
            next += 1;
            passed += 1;
            if left[at] > 0 && held.insert(at) {
                left[at] -= 1;
                passed = 0;
            }
        }
    }
    for ((topic, partition), held) in places.iter().zip(held) {
        for at in held {
            assigned.entry(seats[at].id.to_owned()).or_default().entry(*topic).or_default().insert(*partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::SeededRng;

    const T: Uuid = Uuid(1);

    fn counts(assigned: &GroupAssignment) -> Vec<usize> {
        assigned.values().map(|topics| topics.values().map(BTreeSet::len).sum()).collect()
    }

    #[test]
    fn assignment_is_balanced_complete_and_sticky() {
        let mut rng = SeededRng::new(5);
        let topics = BTreeSet::from([T]);
        let mut had = GroupAssignment::new();
        for round in 0..300 {
            let members = 1 + usize::try_from(rng.below(12)).expect("few");
            let partitions = 1 + i32::try_from(rng.below(9)).expect("few");
            let assignable = TopicPartitions::from([(T, (0..partitions).collect())]);
            let ids: Vec<String> = (0..members).map(|at| format!("m{at:02}")).collect();
            let nothing = TopicPartitions::new();
            let seats: Vec<Seat<'_>> =
                ids.iter().map(|id| Seat { id, topics: &topics, had: had.get(id).unwrap_or(&nothing) }).collect();
            let assigned = assign(&seats, &assignable);
            let counts = counts(&assigned);
            let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most - least <= 1, "round {round}: {counts:?}");
            for partition in 0..partitions {
                let readers = assigned.values().filter(|of| of.get(&T).is_some_and(|of| of.contains(&partition)));
                assert!(readers.count() >= 1, "round {round}: nobody reads {partition}: {assigned:?}");
            }
            let again: Vec<Seat<'_>> = ids.iter().map(|id| Seat { id, topics: &topics, had: &assigned[id] }).collect();
            assert_eq!(assign(&again, &assignable), assigned, "round {round}: it moves without a reason");
            had = assigned;
        }
    }

    #[test]
    fn members_are_assigned_only_subscribed_topics() {
        let (t, u) = (BTreeSet::from([T]), BTreeSet::from([T, Uuid(2)]));
        let assignable = TopicPartitions::from([(T, BTreeSet::from([0, 1])), (Uuid(2), BTreeSet::from([0]))]);
        let nothing = TopicPartitions::new();
        let seats = [Seat { id: "a", topics: &t, had: &nothing }, Seat { id: "b", topics: &u, had: &nothing }];
        let assigned = assign(&seats, &assignable);
        assert_eq!(assigned["a"], TopicPartitions::from([(T, BTreeSet::from([0]))]));
        assert_eq!(assigned["b"], TopicPartitions::from([(T, BTreeSet::from([1])), (Uuid(2), BTreeSet::from([0]))]));
    }
}

//! The `cooperative-sticky` assignor (KIP-429). Members keep their partitions as far as balance allows.
//!
//! Invariant: a partition that one member still owns is assigned to no other. It is left out, so that its owner gives
//! it up and rejoins. The next rebalance assigns it.

use super::assignor::{Assignment, Assignor, Subscription};
use std::collections::BTreeMap;

/// A topic-partition that borrows its topic's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Partition<'a> {
    topic: &'a str,
    number: i32,
}

pub(crate) struct CooperativeStickyAssignor;

impl Assignor for CooperativeStickyAssignor {
    fn name(&self) -> &'static str {
        "cooperative-sticky"
    }

    fn user_data(&self) -> Vec<u8> {
        Vec::new()
    }

    fn assign(
        &self,
        members: &BTreeMap<String, Subscription>,
        counts: &BTreeMap<String, i32>,
    ) -> BTreeMap<String, Assignment> {
        let owners = find_owners(members);

        let mut plan = Plan::new(members);
        plan.keep_owned(&owners, counts);
        plan.place_unassigned(counts);
        while plan.improve_balance() {}

        let mut assignments =
            BTreeMap::from_iter(members.keys().map(|id| (id.clone(), Assignment::default())));
        for (partition, member) in plan.assignees {
            // A partition that moves is left out until its owner has given it up. The next rebalance assigns it
            // (KIP-429).
            if owners.get(&partition).is_some_and(|owner| *owner != member) {
                continue;
            }

            let assignment = assignments.entry(member.to_owned()).or_default();
            assignment
                .partitions
                .entry(partition.topic.to_owned())
                .or_default()
                .push(partition.number);
        }

        assignments
    }
}

/// Returns the owner of each claimed partition. Of several claims, that from the latest generation counts.
fn find_owners(members: &BTreeMap<String, Subscription>) -> BTreeMap<Partition<'_>, &str> {
    let mut by_generation = Vec::from_iter(members);
    by_generation.sort_by_key(|(_, subscription)| subscription.generation);

    let mut owners = BTreeMap::new();
    for (member, subscription) in by_generation {
        for (topic, number) in &subscription.owned {
            let partition = Partition {
                topic,
                number: *number,
            };
            owners.insert(partition, member.as_str());
        }
    }

    owners
}

/// The assignment that the group should reach.
struct Plan<'a> {
    members: &'a BTreeMap<String, Subscription>,
    assignees: BTreeMap<Partition<'a>, &'a str>,
    /// The number of partitions of each member.
    loads: BTreeMap<&'a str, usize>,
}

impl<'a> Plan<'a> {
    fn new(members: &'a BTreeMap<String, Subscription>) -> Self {
        Plan {
            members,
            assignees: BTreeMap::new(),
            loads: members.keys().map(|member| (member.as_str(), 0)).collect(),
        }
    }

    fn assign(&mut self, partition: Partition<'a>, member: &'a str) {
        if let Some(former) = self.assignees.insert(partition, member) {
            *self.loads.entry(former).or_default() -= 1;
        }

        *self.loads.entry(member).or_default() += 1;
    }

    fn is_subscribed(&self, member: &str, topic: &str) -> bool {
        self.members[member].topics.contains(topic)
    }

    fn least_loaded_subscriber(&self, topic: &str) -> Option<&'a str> {
        let subscribers = self
            .loads
            .iter()
            .filter(|(member, _)| self.is_subscribed(member, topic));

        subscribers
            .min_by_key(|(_, load)| **load)
            .map(|(member, _)| *member)
    }

    fn keep_owned(
        &mut self,
        owners: &BTreeMap<Partition<'a>, &'a str>,
        counts: &BTreeMap<String, i32>,
    ) {
        for (&partition, &owner) in owners {
            let exists = counts
                .get(partition.topic)
                .is_some_and(|count| (0..*count).contains(&partition.number));

            if exists && self.is_subscribed(owner, partition.topic) {
                self.assign(partition, owner);
            }
        }
    }

    fn place_unassigned(&mut self, counts: &'a BTreeMap<String, i32>) {
        for (topic, count) in counts {
            for number in 0..*count {
                let partition = Partition { topic, number };
                if self.assignees.contains_key(&partition) {
                    continue;
                }

                if let Some(member) = self.least_loaded_subscriber(topic) {
                    self.assign(partition, member);
                }
            }
        }
    }

    /// Moves one partition of the busiest member that can spare one. Returns whether there was any.
    fn improve_balance(&mut self) -> bool {
        let mut by_load = Vec::from_iter(self.loads.iter().map(|(member, load)| (*load, *member)));
        by_load.sort_unstable();

        for (load, member) in by_load.into_iter().rev() {
            if let Some((partition, receiver)) = self.find_move(member, load) {
                self.assign(partition, receiver);
                return true;
            }
        }

        false
    }

    /// Returns a partition of `member`, and a subscriber of its topic that has at least two fewer than `load`.
    fn find_move(&self, member: &str, load: usize) -> Option<(Partition<'a>, &'a str)> {
        let held = self
            .assignees
            .iter()
            .filter(|(_, assignee)| **assignee == member);

        for (partition, _) in held {
            let receiver = self.least_loaded_subscriber(partition.topic)?;

            if self.loads[receiver] + 1 < load {
                return Some((*partition, receiver));
            }
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assigns six partitions to members that each have a generation and owned partitions.
    fn assign(members: &[(i32, &[i32])]) -> Vec<Vec<i32>> {
        let subscription = |(generation, owned): &(i32, &[i32])| Subscription {
            topics: ["t".to_owned()].into(),
            owned: owned
                .iter()
                .map(|number| ("t".to_owned(), *number))
                .collect(),
            generation: *generation,
            ..Subscription::default()
        };
        let members = ('a'..)
            .map(String::from)
            .zip(members.iter().map(subscription))
            .collect();

        let assignments = CooperativeStickyAssignor.assign(&members, &[("t".to_owned(), 6)].into());
        let partitions =
            |mut assignment: Assignment| assignment.partitions.remove("t").unwrap_or_default();
        assignments.into_values().map(partitions).collect()
    }

    #[test]
    fn partitions_move_in_two_rebalances_and_no_more_than_needed() {
        let first = assign(&[(1, &[0, 1, 2]), (1, &[3, 4, 5]), (-1, &[])]);
        assert_eq!(first, [vec![1, 2], vec![4, 5], vec![]]);

        let second = assign(&[(2, &[1, 2]), (2, &[4, 5]), (2, &[])]);
        assert_eq!(second, [[1, 2], [4, 5], [0, 3]]);
    }

    #[test]
    fn claims_of_an_earlier_generation_and_of_missing_partitions_do_not_count() {
        let assigned = assign(&[(5, &[0, 1, 2]), (3, &[0, 1, 9])]);

        assert_eq!(assigned, [[0, 1, 2], [3, 4, 5]]);
    }
}

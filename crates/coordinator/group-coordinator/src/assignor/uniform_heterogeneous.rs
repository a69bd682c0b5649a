//! Uniform assignor for heterogeneous subscriptions. Unassigned partitions go to each topic's least loaded subscribers,
//! then topics are rebalanced one by one until no move improves the balance.
//!
//! The most constrained topics come first: those with the most partitions per subscriber, then those with the fewest
//! subscribers. As in Kafka, chains of moves across several topics are not considered when subscriptions partly
//! overlap.

use super::load_balancer::MemberLoadBalancer;
use super::{GroupAssignment, GroupSpec, TopicPartitions};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use types::Uuid;

/// Maximum number of balancing passes over all topics, as in Kafka. Two are almost always enough.
const MAX_BALANCE_PASSES: usize = 16;

struct TopicAssignmentState {
    id: Uuid,
    /// The indexes of the members that subscribe to the topic, in ascending order.
    subscribers: Vec<usize>,
    /// The owner of each partition.
    owners: Vec<Option<usize>>,
}

struct AssignmentBuilder<'a> {
    ids: Vec<&'a str>,
    /// The number of partitions of each member, by index.
    member_loads: Vec<usize>,
    topics: Vec<TopicAssignmentState>,
}

pub(super) fn assign(group: &GroupSpec<'_>) -> GroupAssignment {
    let mut builder = AssignmentBuilder::new(group);
    if builder.topics.is_empty() {
        return GroupAssignment::new();
    }

    builder.retain_current(group);
    builder
        .topics
        .sort_unstable_by(cmp_partitions_per_subscriber);
    for topic in &mut builder.topics {
        assign_unassigned(topic, &mut builder.member_loads);
    }

    builder.balance();
    builder.finish()
}

impl<'a> AssignmentBuilder<'a> {
    /// Creates a builder with the topics sorted by ID.
    fn new(group: &GroupSpec<'a>) -> Self {
        let mut subscribers: BTreeMap<Uuid, Vec<usize>> = BTreeMap::new();
        for (index, member) in group.members.values().enumerate() {
            for topic in member.topics {
                subscribers.entry(*topic).or_default().push(index);
            }
        }

        let topics = subscribers
            .into_iter()
            .map(|(id, subscribers)| TopicAssignmentState {
                id,
                subscribers,
                owners: vec![None; group.partition_count(id)],
            });

        Self {
            ids: group.members.keys().copied().collect(),
            member_loads: vec![0; group.members.len()],
            topics: topics.collect(),
        }
    }

    /// Lets each member keep its current partitions of the topics that it still subscribes to. If two members hold the
    /// same partition, the first keeps it. This can happen after an upgrade from a classic group, whose leader may have
    /// assigned the partition twice.
    fn retain_current(&mut self, group: &GroupSpec<'_>) {
        for (index, member) in group.members.values().enumerate() {
            for (topic_id, partitions) in member.assigned {
                if !member.topics.contains(topic_id) {
                    continue;
                }
                let Ok(topic_index) = self.topics.binary_search_by_key(topic_id, |topic| topic.id)
                else {
                    continue;
                };

                let owners = &mut self.topics[topic_index].owners;
                for partition in partitions {
                    if let Ok(partition) = usize::try_from(*partition)
                        && let Some(owner) = owners.get_mut(partition)
                        && owner.is_none()
                    {
                        *owner = Some(index);
                        self.member_loads[index] += 1;
                    }
                }
            }
        }
    }

    fn balance(&mut self) {
        for _ in 0..MAX_BALANCE_PASSES {
            let mut moved = 0;
            for topic in &mut self.topics {
                if topic.subscribers.len() > 1 {
                    moved += balance_topic(topic, &mut self.member_loads);
                }
            }

            if moved == 0 {
                return;
            }
        }
    }

    fn finish(self) -> GroupAssignment {
        let mut members: Vec<TopicPartitions> =
            self.ids.iter().map(|_| TopicPartitions::new()).collect();
        for topic in self.topics {
            for (partition, owner) in (0_i32..).zip(topic.owners) {
                if let Some(owner) = owner {
                    members[owner]
                        .entry(topic.id)
                        .or_default()
                        .insert(partition);
                }
            }
        }

        self.ids
            .into_iter()
            .map(str::to_owned)
            .zip(members)
            .collect()
    }
}

fn cmp_partitions_per_subscriber(a: &TopicAssignmentState, b: &TopicAssignmentState) -> Ordering {
    // Compare partitions per subscriber by cross-multiplying, to avoid a division.
    let a_weight = a.owners.len() * b.subscribers.len();
    let b_weight = b.owners.len() * a.subscribers.len();

    b_weight
        .cmp(&a_weight)
        .then(a.subscribers.len().cmp(&b.subscribers.len()))
        .then(java_uuid_sort_key(a.id).cmp(&java_uuid_sort_key(b.id)))
}

/// Returns a sort key that orders topic IDs as Kafka does, by comparing them as two signed longs.
fn java_uuid_sort_key(id: Uuid) -> (i64, i64) {
    let [high, low] = [id.0 >> 64, id.0].map(|half| (half as u64).cast_signed());
    (high, low)
}

/// Assigns a topic's unassigned partitions to its least loaded subscribers.
fn assign_unassigned(topic: &mut TopicAssignmentState, loads: &mut [usize]) {
    let Some(mut balancer) = MemberLoadBalancer::new(&topic.subscribers, loads) else {
        return;
    };

    for owner in topic.owners.iter_mut().filter(|owner| owner.is_none()) {
        let to = balancer.next_low(loads);
        *owner = Some(to);
        loads[to] += 1;
    }
}

/// Moves a topic's partitions from its most loaded to its least loaded subscribers while that improves the balance.
/// Returns the number moved.
fn balance_topic(topic: &mut TopicAssignmentState, loads: &mut [usize]) -> usize {
    let subscriber_loads = topic.subscribers.iter().map(|member| loads[*member]);
    let lowest_load = subscriber_loads.clone().min().unwrap_or(0);
    let highest_load = subscriber_loads.max().unwrap_or(0);
    // With a difference of one, a move would only swap the loads of two members.
    if highest_load - lowest_load <= 1 {
        return 0;
    }

    let Some(mut balancer) = MemberLoadBalancer::new(&topic.subscribers, loads) else {
        return 0;
    };

    let mut owned: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (partition, owner) in topic.owners.iter().enumerate() {
        if let Some(owner) = owner {
            owned.entry(*owner).or_default().push(partition);
        }
    }

    let mut moved = 0;
    while let Some((from, partition)) = next_partition_to_move(&mut balancer, &mut owned, loads) {
        let to = balancer.next_low(loads);
        if balancer.is_balanced() {
            break;
        }

        topic.owners[partition] = Some(to);
        loads[from] -= 1;
        loads[to] += 1;
        moved += 1;
    }

    moved
}

/// Picks the next partition to move, and returns it along with the index of its owner. A partition may be moved only if
/// it has not already changed owner during this balancing pass. The function finds the most loaded subscriber that has
/// such a partition, and picks the last one that this subscriber owns.
fn next_partition_to_move(
    balancer: &mut MemberLoadBalancer,
    owned: &mut BTreeMap<usize, Vec<usize>>,
    loads: &[usize],
) -> Option<(usize, usize)> {
    while let Some(from) = balancer.next_high(loads) {
        if let Some(partition) = owned.get_mut(&from).and_then(Vec::pop) {
            return Some((from, partition));
        }
        balancer.exclude_last_most_loaded();
    }
    None
}

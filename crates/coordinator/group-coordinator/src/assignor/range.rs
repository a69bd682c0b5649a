//! The range assignor. It divides each topic's partitions into contiguous ranges and assigns them to the topic's
//! subscribers in order, static members first.
//!
//! If members have the same subscription, each member gets the same partition numbers in all topics with the same
//! partition count, as joins on co-partitioned topics require.

use super::{GroupAssignment, GroupSpec, MemberSpec, TopicPartitions};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// Assignment progress for one topic.
struct TopicRangeState {
    min_quota: usize,
    /// The number of remaining members that get one extra partition because the partitions do not divide evenly.
    extra_partitions_left: usize,
    next: i32,
}

impl TopicRangeState {
    /// Takes the next subscriber's range of partitions, which may be empty.
    fn take_range(&mut self) -> BTreeSet<i32> {
        let mut quota = self.min_quota;
        if self.extra_partitions_left > 0 {
            self.extra_partitions_left -= 1;
            quota += 1;
        }

        let start = self.next;
        self.next += i32::try_from(quota).expect("a partition count should fit in an i32");
        (start..self.next).collect()
    }
}

/// Assigns each member one contiguous range of every topic that it subscribes to.
pub(super) fn assign(group: &GroupSpec<'_>) -> GroupAssignment {
    let mut members: Vec<(&str, &MemberSpec<'_>)> = group
        .members
        .iter()
        .map(|(id, member)| (*id, member))
        .collect();
    // A static member gets a new member ID when it restarts. Ordering by instance ID keeps its range.
    members.sort_by(cmp_static_members_first);

    let mut topic_states = initial_topic_states(group);
    let mut assignment = GroupAssignment::new();
    for (id, member) in members {
        let mut assigned = TopicPartitions::new();
        for topic in member.topics {
            let Some(topic_state) = topic_states.get_mut(topic) else {
                continue;
            };

            let partitions = topic_state.take_range();
            if !partitions.is_empty() {
                assigned.insert(*topic, partitions);
            }
        }
        assignment.insert(id.to_owned(), assigned);
    }

    assignment
}

/// Orders static members by instance ID, followed by dynamic members by member ID.
fn cmp_static_members_first(
    (a_id, a): &(&str, &MemberSpec<'_>),
    (b_id, b): &(&str, &MemberSpec<'_>),
) -> Ordering {
    match (a.instance_id, b.instance_id) {
        (Some(a), Some(b)) => cmp_utf16(a, b),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => cmp_utf16(a_id, b_id),
    }
}

/// Computes the quota of each subscribed topic.
fn initial_topic_states(group: &GroupSpec<'_>) -> BTreeMap<Uuid, TopicRangeState> {
    let mut subscriber_counts: BTreeMap<Uuid, usize> = BTreeMap::new();
    for topic in group.members.values().flat_map(|member| member.topics) {
        *subscriber_counts.entry(*topic).or_default() += 1;
    }

    let mut states = BTreeMap::new();
    for (topic, subscribers) in subscriber_counts {
        let partitions = group.partition_count(topic);
        let state = TopicRangeState {
            min_quota: partitions / subscribers,
            extra_partitions_left: partitions % subscribers,
            next: 0,
        };
        states.insert(topic, state);
    }

    states
}

/// Compares strings by UTF-16 code units, as Java does. This differs from Rust's order outside the Basic Multilingual
/// Plane.
fn cmp_utf16(a: &str, b: &str) -> Ordering {
    a.encode_utf16().cmp(b.encode_utf16())
}

//! The range assignor. It divides each topic's partitions into contiguous ranges and assigns them to the topic's
//! subscribers in order, static members first.
//!
//! If members have the same subscription, each member gets the same partition numbers in all topics with the same
//! partition count, as joins on co-partitioned topics require.

use super::{GroupAssignment, GroupSpec, MemberSpec, TopicPartitions};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use types::{CollectMap, Uuid};

/// Assignment progress for one topic.
struct TopicRangeState {
    min_quota: usize,
    /// The number of remaining members that get one extra partition because the partitions do not divide evenly.
    extra_partitions_left: usize,
    next: i32,
}

pub(super) fn assign(group: &GroupSpec<'_>) -> GroupAssignment {
    let mut members: Vec<(&str, &MemberSpec<'_>)> = group
        .members
        .iter()
        .map(|(id, member)| (*id, member))
        .collect();
    members.sort_by(
        |(a_id, a), (b_id, b)| match (a.instance_id, b.instance_id) {
            (Some(a), Some(b)) => cmp_utf16(a, b),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => cmp_utf16(a_id, b_id),
        },
    );
    let mut subscribers: BTreeMap<Uuid, usize> = BTreeMap::new();
    for (_, member) in &members {
        member
            .topics
            .iter()
            .for_each(|topic| *subscribers.entry(*topic).or_default() += 1);
    }
    let mut deals: BTreeMap<Uuid, TopicRangeState> = subscribers
        .into_iter()
        .map(|(topic, count)| {
            let partitions = group.partition_count(topic);
            (
                topic,
                TopicRangeState {
                    min_quota: partitions / count,
                    extra_partitions_left: partitions % count,
                    next: 0,
                },
            )
        })
        .collect_map();
    let assignments = members.into_iter().map(|(id, member)| {
        let mut assigned = TopicPartitions::new();
        for topic in member.topics {
            let Some(topic_state) = deals.get_mut(topic) else {
                continue;
            };
            let share = topic_state.min_quota + usize::from(topic_state.extra_partitions_left > 0);
            topic_state.extra_partitions_left = topic_state.extra_partitions_left.saturating_sub(1);
            if share > 0 {
                assigned.insert(*topic, (topic_state.next..).take(share).collect());
                topic_state.next +=
                    i32::try_from(share).expect("a partition count should fit in an i32");
            }
        }
        (id.to_owned(), assigned)
    });
    assignments.collect()
}

/// Compares strings by UTF-16 code units, as Java does. This differs from Rust's order outside the Basic Multilingual
/// Plane.
fn cmp_utf16(a: &str, b: &str) -> Ordering {
    a.encode_utf16().cmp(b.encode_utf16())
}

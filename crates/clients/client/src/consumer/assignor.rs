//! Client-side partition assignors, run by the group leader.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The subscription that a member sends to the group leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The subscribed topics.
    pub topics: BTreeSet<String>,
    /// Assignor-specific data. This is untrusted input and may contain any bytes.
    pub user_data: Vec<u8>,
    /// The topic and number of each partition that the member keeps reading during the rebalance (KIP-429).
    pub owned: Vec<(String, i32)>,
    /// The generation in which the member was given `owned`, or -1 if it does not say.
    pub generation: i32,
}

/// The assignment that the group leader sends to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The assigned partitions, by topic.
    pub partitions: BTreeMap<String, Vec<i32>>,
    /// Assignor-specific data.
    pub user_data: Vec<u8>,
}

/// Assigns partitions to the members of a group. All members must use an assignor with the same name.
pub trait Assignor: Send + Sync {
    /// Returns the protocol name, which the coordinator compares across members.
    fn name(&self) -> &'static str;

    /// Returns the user data for this member's subscription.
    fn user_data(&self) -> Vec<u8>;

    /// Computes each member's assignment on the group leader. `counts` has the partition counts of all subscribed
    /// topics.
    fn assign(
        &self,
        members: &BTreeMap<String, Subscription>,
        counts: &BTreeMap<String, i32>,
    ) -> BTreeMap<String, Assignment>;
}

/// The equivalent of Java's `RangeAssignor`, which every client supports. Splits each topic's partitions into
/// contiguous ranges, one per member. If they do not divide evenly, the first members get one extra partition.
pub(crate) struct RangeAssignor;

impl Assignor for RangeAssignor {
    fn name(&self) -> &'static str {
        "range"
    }

    fn user_data(&self) -> Vec<u8> {
        Vec::new()
    }

    fn assign(
        &self,
        members: &BTreeMap<String, Subscription>,
        counts: &BTreeMap<String, i32>,
    ) -> BTreeMap<String, Assignment> {
        let mut assignments: BTreeMap<String, Assignment> = members
            .keys()
            .map(|member| (member.clone(), Assignment::default()))
            .collect();

        for (topic, count) in counts {
            let mut subscribers = Vec::new();
            for (member, subscription) in members {
                if subscription.topics.contains(topic) {
                    subscribers.push(member);
                }
            }

            let ranges = split_evenly(*count, subscribers.len());
            for (member, partitions) in subscribers.into_iter().zip(ranges) {
                if !partitions.is_empty() {
                    let assignment = assignments.entry(member.clone()).or_default();
                    assignment
                        .partitions
                        .insert(topic.clone(), partitions.collect());
                }
            }
        }

        assignments
    }
}

/// Splits `0..partition_count` into one range per member. The first ranges take the remainder, one partition each.
fn split_evenly(partition_count: i32, member_count: usize) -> Vec<Range<i32>> {
    let Ok(member_count) = i32::try_from(member_count) else {
        return Vec::new();
    };

    let mut ranges = Vec::new();
    let mut start = 0;
    for index in 0..member_count {
        let mut len = partition_count / member_count;
        if index < partition_count % member_count {
            len += 1;
        }

        ranges.push(start..start + len);
        start += len;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_assignor_matches_java() {
        let reads = |names: &[&str]| Subscription {
            topics: names.iter().map(|name| (*name).to_owned()).collect(),
            ..Subscription::default()
        };
        let members = BTreeMap::from([
            ("a".to_owned(), reads(&["x", "y"])),
            ("b".to_owned(), reads(&["x"])),
            ("c".to_owned(), reads(&["x", "gone"])),
        ]);
        let counts = BTreeMap::from([
            ("x".to_owned(), 7),
            ("y".to_owned(), 1),
            ("gone".to_owned(), 0),
        ]);
        let shares = RangeAssignor.assign(&members, &counts);
        let assigned = |member: &str, topic: &str| {
            shares[member]
                .partitions
                .get(topic)
                .cloned()
                .unwrap_or_default()
        };
        assert_eq!(
            (assigned("a", "x"), assigned("b", "x"), assigned("c", "x")),
            (vec![0, 1, 2], vec![3, 4], vec![5, 6])
        );
        assert_eq!(
            (
                assigned("a", "y"),
                assigned("b", "y"),
                assigned("c", "gone")
            ),
            (vec![0], vec![], vec![])
        );
    }
}

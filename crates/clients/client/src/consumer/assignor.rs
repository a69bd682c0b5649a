//! How a group's leader shares the work out among its members.

use std::collections::{BTreeMap, BTreeSet};

/// The words of a member for the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The topics that it reads.
    pub topics: BTreeSet<String>,
    /// Words that only members with the same assignor understand. They come from outside: any bytes may stand here.
    pub user_data: Vec<u8>,
}

/// The leader's words for a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The partitions that it is to read, by topic.
    pub partitions: BTreeMap<String, Vec<i32>>,
    /// Words that only members with the same assignor understand.
    pub user_data: Vec<u8>,
}

/// Shares the work of a group out. All members need one with the same name.
pub trait Assignor: Send {
    /// Its name, which the coordinator compares.
    fn name(&self) -> &'static str;

    /// This member's words for the leader, beside its topics.
    fn user_data(&self) -> Vec<u8>;

    /// As the leader: what each member is to do. `counts` has the partitions of all subscribed topics.
    fn assign(
        &self,
        members: &BTreeMap<String, Subscription>,
        counts: &BTreeMap<String, i32>,
    ) -> BTreeMap<String, Assignment>;
}

/// Java's `RangeAssignor`, the one that every client has: topic by topic in ranges, the longer ones first.
pub(crate) struct Range;

impl Assignor for Range {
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
        let mut shares: BTreeMap<String, Assignment> =
            members.keys().map(|member| (member.clone(), Assignment::default())).collect();
        for (topic, count) in counts {
            let reads = |(_, subscription): &(&String, &Subscription)| subscription.topics.contains(topic);
            let readers: Vec<&String> = members.iter().filter(reads).map(|(member, _)| member).collect();
            let Ok(number) = i32::try_from(readers.len()) else { continue };
            let mut next = 0;
            for (at, reader) in (0..).zip(readers) {
                let len = count / number + i32::from(at < count % number);
                if len > 0 {
                    let share = shares.entry(reader.clone()).or_default();
                    share.partitions.insert(topic.clone(), (next..next + len).collect());
                }
                next += len;
            }
        }
        shares
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_shared_out_in_ranges_as_java_does() {
        let reads = |names: &[&str]| Subscription {
            topics: names.iter().map(|name| (*name).to_owned()).collect(),
            user_data: Vec::new(),
        };
        let members = BTreeMap::from([
            ("a".to_owned(), reads(&["x", "y"])),
            ("b".to_owned(), reads(&["x"])),
            ("c".to_owned(), reads(&["x", "gone"])),
        ]);
        let counts = BTreeMap::from([("x".to_owned(), 7), ("y".to_owned(), 1), ("gone".to_owned(), 0)]);
        let shares = Range.assign(&members, &counts);
        let of = |member: &str, topic: &str| shares[member].partitions.get(topic).cloned().unwrap_or_default();
        assert_eq!((of("a", "x"), of("b", "x"), of("c", "x")), (vec![0, 1, 2], vec![3, 4], vec![5, 6]));
        assert_eq!((of("a", "y"), of("b", "y"), of("c", "gone")), (vec![0], vec![], vec![]));
    }
}

//! Checks that a classic group's assignment gives every subscribed partition an owner.
//!
//! The members normally see to that: the leader rejoins when a topic grows, and a cooperative member rejoins once it
//! has revoked a partition. Nobody does if that member has restarted, if a downgrade has left the group without a
//! member that knows itself to be the leader, or if the coordinator has forgotten a rebalance when it moved.
//!
//! The check runs only after such events, because an assignor may leave partitions unassigned on purpose.

use super::rebalance::prepare_rebalance;
use super::{ClassicGroup, OperationContext, State};
use metadata::MetadataImage;
use protocol::consumer_protocol;
use std::collections::{BTreeMap, BTreeSet};

/// Starts a rebalance if the group is stable although a subscribed partition has no owner.
pub(crate) fn rebalance_if_uncovered(
    group: &mut ClassicGroup,
    operation: &mut OperationContext<'_>,
) {
    if group.state != State::Stable {
        return;
    }

    if let Some(topic) = group.uncovered_topic(operation.image) {
        let reason = format!("a partition of {topic} has no owner");
        prepare_rebalance(group, operation, reason);
    }
}

impl ClassicGroup {
    /// Returns whether the group subscribes to one of `topics`, and may have no leader that notices their changes.
    pub(crate) fn may_miss_changes_of(&self, topics: &BTreeSet<String>) -> bool {
        let subscribed = self.known_subscribed_topics();
        !self.is_leader_watching && subscribed.is_some_and(|known| !known.is_disjoint(topics))
    }

    /// Returns a subscribed topic with a partition that is assigned to none of the topic's subscribers. Returns `None`
    /// also if the members are not consumers, or if their metadata cannot be parsed.
    pub(crate) fn uncovered_topic(&self, image: &MetadataImage) -> Option<&str> {
        let subscribed = self.known_subscribed_topics()?;
        let protocol = self.protocol()?;

        let mut covered: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
        for member in self.members.values() {
            let topics = consumer_protocol::subscribed_topics(member.metadata(protocol)).ok()?;
            let assigned = consumer_protocol::assigned_partitions(&member.assignment).ok()?;
            for (topic, partitions) in assigned {
                if topics.contains(&topic) {
                    covered.entry(topic).or_default().extend(partitions);
                }
            }
        }

        let no_partitions = BTreeSet::new();
        for name in subscribed {
            let Some(topic) = image.topics().by_name(name) else {
                continue;
            };

            let covered = covered.get(name).unwrap_or(&no_partitions);
            let mut partitions = topic.partitions_from(0);
            if partitions.any(|(index, _)| !covered.contains(&index)) {
                return Some(name);
            }
        }

        None
    }
}

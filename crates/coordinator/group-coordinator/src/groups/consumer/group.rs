//! The persisted state of a consumer group.

use super::Member;
use crate::assignor::TopicPartitions;
use crate::groups::assignment_state::AssignmentState;
use crate::groups::counts::Counts;
use crate::rebalance_history::PartitionOwners;
use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::Uuid;

/// The member epoch that signals leaving the group.
pub(crate) const LEAVE_EPOCH: i32 = -1;
/// The member epoch that signals a static member leaving temporarily.
pub(crate) const STATIC_LEAVE_EPOCH: i32 = -2;
/// The owner epoch of a partition that no member owns.
const NO_OWNER_EPOCH: i32 = -1;

/// A group of the consumer protocol.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerGroup {
    pub(super) assignment: AssignmentState,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) resolved_regexes: BTreeMap<String, ResolvedRegex>,
    /// Whether the log still contains the legacy partition metadata record, which Kafka wrote before version 4.1.
    pub(super) has_partition_metadata: bool,
    /// Member ids by instance id.
    pub(super) static_members: BTreeMap<String, String>,
    /// Maps each owned partition to the member epoch of the member that owns it.
    pub(super) owners: BTreeMap<(Uuid, i32), i32>,
    /// The number of members subscribed to each regular expression.
    pub(super) regex_subscribers: BTreeMap<String, usize>,
    /// The number of members subscribed to each topic by name.
    pub(super) topic_subscribers: Counts<String>,
}

/// The state of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No members.
    Empty,
    /// The target epoch is behind the group epoch.
    Assigning,
    /// Some members have not reached the target assignment.
    Reconciling,
    /// All members have reached the target assignment.
    Stable,
}

impl State {
    /// All states.
    pub const ALL: [State; 4] = [
        State::Empty,
        State::Assigning,
        State::Reconciling,
        State::Stable,
    ];

    /// Returns Kafka's name for the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Assigning => "Assigning",
            State::Reconciling => "Reconciling",
            State::Stable => "Stable",
        }
    }
}

/// The topics that a regex matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedRegex {
    /// The matching topics.
    pub topics: BTreeSet<String>,
    /// The metadata offset at which the regex was resolved.
    pub version: i64,
    /// When the regex was resolved, in ms since the Unix epoch.
    pub timestamp: i64,
}

impl ConsumerGroup {
    /// Returns the group epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.assignment.group_epoch
    }

    /// Returns the epoch of the target assignment.
    #[must_use]
    pub fn target_epoch(&self) -> i32 {
        self.assignment.target_epoch
    }

    /// Returns the members by ID.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// Returns a member's target assignment.
    #[must_use]
    pub fn target_assignment(&self, member: &str) -> Option<&TopicPartitions> {
        self.assignment.targets.get(member)
    }

    /// Returns the group's state.
    #[must_use]
    pub fn state(&self) -> State {
        if self.members.is_empty() {
            State::Empty
        } else if self.assignment.is_target_stale() {
            State::Assigning
        } else if self
            .members
            .values()
            .all(|member| member.is_reconciled_to(self.assignment.target_epoch))
        {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    /// Returns whether the group has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether any member subscribes to `topic`.
    #[must_use]
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.topic_subscribers.get(topic) > 0
            || self.regex_topics().any(|topics| topics.contains(topic))
    }

    /// Returns whether any member subscribes to one of `topics`.
    pub(crate) fn is_subscribed_to_any(&self, topics: &BTreeSet<String>) -> bool {
        self.topic_subscribers
            .keys()
            .any(|topic| topics.contains(topic))
            || self
                .regex_topics()
                .any(|matched| !matched.is_disjoint(topics))
    }

    /// Returns the topics that members subscribe to by name or by regular expression.
    pub(crate) fn subscribed_topics(&self) -> BTreeSet<&str> {
        let by_name = self.topic_subscribers.keys();
        by_name
            .chain(self.regex_topics().flatten())
            .map(String::as_str)
            .collect()
    }

    /// Returns the topics that each regular expression matches.
    fn regex_topics(&self) -> impl Iterator<Item = &BTreeSet<String>> {
        self.resolved_regexes
            .values()
            .map(|resolved| &resolved.topics)
    }

    /// Returns the topics that a member subscribes to by name or by regular expression.
    fn subscribed_topics_of<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a str> {
        let resolved = member
            .subscribed_regex()
            .and_then(|regex| self.resolved_regexes.get(regex));
        let by_regex = resolved.into_iter().flat_map(|resolved| &resolved.topics);
        member.topics.iter().chain(by_regex).map(String::as_str)
    }

    /// Returns the IDs of the member's subscribed topics that exist.
    pub(super) fn topic_ids_of(&self, member: &Member, image: &MetadataImage) -> BTreeSet<Uuid> {
        self.subscribed_topics_of(member)
            .filter_map(|name| Some(image.topics().by_name(name)?.id()))
            .collect()
    }

    pub(super) fn static_member(&self, instance: &str) -> Option<(&str, &Member)> {
        let id = self.static_members.get(instance)?;
        self.members
            .get_key_value(id)
            .map(|(id, member)| (id.as_str(), member))
    }

    /// Returns the epoch of a partition's owner, or -1 if it has none.
    pub(super) fn owner_epoch(&self, topic: Uuid, partition: i32) -> i32 {
        self.owners
            .get(&(topic, partition))
            .copied()
            .unwrap_or(NO_OWNER_EPOCH)
    }

    /// Returns whether a member owns the partition or is still revoking it.
    pub(super) fn has_owner(&self, topic: Uuid, partition: i32) -> bool {
        self.owner_epoch(topic, partition) != NO_OWNER_EPOCH
    }

    /// Returns the assignor that most members request, or `None` if no member requests one. Ties are broken by name.
    pub(crate) fn preferred_assignor(&self) -> Option<&str> {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(name) = &member.assignor {
                *votes.entry(name).or_default() += 1;
            }
        }

        let most_votes = votes.values().max().copied()?;
        let (winner, _) = votes.into_iter().find(|(_, count)| *count == most_votes)?;
        Some(winner)
    }

    pub(super) fn regex_subscriber_count(&self, regex: &str) -> usize {
        self.regex_subscribers.get(regex).copied().unwrap_or(0)
    }

    /// Returns the owner of each partition, for the rebalance history.
    pub(crate) fn partition_owners(&self, image: &MetadataImage) -> PartitionOwners {
        let mut owners = PartitionOwners::new();
        for (id, member) in &self.members {
            let id: Arc<str> = id.as_str().into();
            for (topic, partition) in member.all_partitions() {
                if let Some(topic) = image.topics().by_id(topic) {
                    owners.insert((Arc::clone(topic.name()), partition), Arc::clone(&id));
                }
            }
        }
        owners
    }
}

/// Mutators used when applying records.
impl ConsumerGroup {
    pub(crate) fn set_has_partition_metadata(&mut self, has: bool) {
        self.has_partition_metadata = has;
    }

    pub(crate) fn set_regex(&mut self, regex: &str, resolved: Option<ResolvedRegex>) {
        match resolved {
            Some(resolved) => drop(self.resolved_regexes.insert(regex.to_owned(), resolved)),
            None => drop(self.resolved_regexes.remove(regex)),
        }
    }

    /// Updates a member, creating it if necessary.
    pub(crate) fn update_member(&mut self, id: &str, change: impl FnOnce(&mut Member)) {
        let mut member = self.take_member(id).unwrap_or_default();
        change(&mut member);

        if let Some(instance) = &member.instance_id {
            self.static_members.insert(instance.clone(), id.to_owned());
        }
        if let Some(regex) = member.subscribed_regex() {
            *self.regex_subscribers.entry(regex.to_owned()).or_default() += 1;
        }
        for topic in &member.topics {
            self.topic_subscribers.add(topic);
        }
        for (topic, partition) in member.all_partitions() {
            self.owners.insert((topic, partition), member.epoch);
        }

        self.members.insert(id.to_owned(), member);
    }

    pub(crate) fn remove_member(&mut self, id: &str) {
        drop(self.take_member(id));
    }

    /// Removes a member and its entries in the indexes of partition owners, instance IDs and subscribers.
    fn take_member(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.release_partitions(&member);
        for topic in &member.topics {
            self.topic_subscribers.remove(topic);
        }

        // The instance ID may already belong to the member that has replaced this one.
        if let Some(instance) = &member.instance_id
            && self
                .static_members
                .get(instance)
                .is_some_and(|owner| owner == id)
        {
            self.static_members.remove(instance);
        }

        if let Some(regex) = member.subscribed_regex()
            && let Some(count) = self.regex_subscribers.get_mut(regex)
        {
            *count -= 1;
            if *count == 0 {
                self.regex_subscribers.remove(regex);
            }
        }

        Some(member)
    }

    /// Removes a member's partitions from the map of partition owners. A partition's entry is kept if another member
    /// has acquired that partition in the meantime.
    fn release_partitions(&mut self, member: &Member) {
        for topic_partition in member.all_partitions() {
            if self.owners.get(&topic_partition) == Some(&member.epoch) {
                self.owners.remove(&topic_partition);
            }
        }
    }
}

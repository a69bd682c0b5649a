//! A consumer group's in-memory state: member deadlines, and what must be refreshed after a metadata change.

use super::ConsumerGroup;
use crate::membership::ExpiredMembers;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use types::MonotonicTime;

/// The deadlines of one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemberDeadlines {
    /// Deadline for the next heartbeat.
    pub(super) session_deadline: Option<MonotonicTime>,
    /// Deadline for revoking partitions, and the member epoch to which it applies.
    pub(super) revocation_deadline: Option<(MonotonicTime, i32)>,
    /// Deadline for a classic-protocol member to rejoin.
    pub(super) join: Option<MonotonicTime>,
    /// Deadline for a classic-protocol member that has joined to send SyncGroup.
    pub(super) sync: Option<MonotonicTime>,
}

impl MemberDeadlines {
    /// Returns whether the member, now at `member_epoch`, has missed its deadline to revoke, rejoin or sync.
    fn missed_rebalance_deadline(&self, member_epoch: i32, now: MonotonicTime) -> bool {
        let missed_revocation = match self.revocation_deadline {
            Some((deadline, epoch)) => deadline <= now && epoch == member_epoch,
            None => false,
        };
        let missed_join = self.join.is_some_and(|deadline| deadline <= now);
        let missed_sync = self.sync.is_some_and(|deadline| deadline <= now);

        missed_revocation || missed_join || missed_sync
    }

    fn earliest(&self) -> Option<MonotonicTime> {
        let revocation = self.revocation_deadline.map(|(deadline, _)| deadline);
        [self.session_deadline, revocation, self.join, self.sync]
            .into_iter()
            .flatten()
            .min()
    }
}

/// A consumer group's state that is not persisted in records.
#[derive(Debug, Default)]
pub struct ConsumerRuntimeState {
    pub(super) members: BTreeMap<String, MemberDeadlines>,
    /// Whether the group's metadata hash (KIP-1101) is up to date, meaning that no subscribed topic has changed since
    /// the hash was computed.
    pub(super) is_hash_current: bool,
    /// Whether regular expressions need to be resolved.
    pub(super) needs_regex_resolution: bool,
    /// The authorization filter of the member that sent the latest heartbeat. The group's regex subscriptions match
    /// only topics that this member is authorized to describe. `None` allows all topics.
    pub(super) topic_filter: Option<TopicAuthorizer>,
}

/// A predicate for whether a member is authorized to describe a topic.
#[derive(Clone)]
pub struct TopicAuthorizer(pub Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl fmt::Debug for TopicAuthorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TopicAuthorizer")
    }
}

impl ConsumerRuntimeState {
    pub(crate) fn set_topic_filter(&mut self, filter: TopicAuthorizer) {
        self.topic_filter = Some(filter);
    }

    pub(super) fn remove_member(&mut self, id: &str) {
        self.members.remove(id);
    }

    /// Marks the subscribed topics' metadata as possibly changed.
    pub(crate) fn invalidate_metadata_hash(&mut self) {
        self.is_hash_current = false;
    }

    /// Returns the members whose session has expired, and those that missed a rebalance deadline.
    pub(super) fn expired_members(
        &self,
        group: &ConsumerGroup,
        now: MonotonicTime,
    ) -> ExpiredMembers {
        let mut expired = ExpiredMembers::default();
        for (id, deadlines) in &self.members {
            let Some(member) = group.members().get(id) else {
                continue;
            };

            if deadlines
                .session_deadline
                .is_some_and(|deadline| deadline <= now)
            {
                expired.session.insert(id.clone());
            } else if deadlines.missed_rebalance_deadline(member.epoch, now) {
                expired.rebalance.insert(id.clone());
            }
        }

        expired
    }

    /// Clears the revocation deadlines that have passed, so that they do not set the timer again.
    pub(super) fn clear_past_revocation_deadlines(&mut self, now: MonotonicTime) {
        for deadlines in self.members.values_mut() {
            deadlines
                .revocation_deadline
                .take_if(|(deadline, _)| *deadline <= now);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.members
            .values()
            .filter_map(MemberDeadlines::earliest)
            .min()
    }
}

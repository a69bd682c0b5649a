//! In-memory member timers. A member is fenced if its session expires or it does not revoke partitions in time.

use super::{ConsumerGroup, Member, MemberState, OperationContext, leave, regex};
use crate::group_id::GroupId;
use crate::groups::GroupShardState;
use crate::membership::{ExpiredMembers, format_ids};
use coordinator_core::{CurrentTime, Effects};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use types::MonotonicTime;

/// The deadlines of one member.
#[derive(Clone, Copy, Debug, Default)]
struct MemberDeadlines {
    /// Deadline for the next heartbeat.
    session_deadline: Option<MonotonicTime>,
    /// Deadline for revoking partitions, and the member epoch to which it applies.
    revocation_deadline: Option<(MonotonicTime, i32)>,
    /// Deadline for a classic-protocol member to rejoin.
    join: Option<MonotonicTime>,
    /// Deadline for a classic-protocol member that has joined to send SyncGroup.
    sync: Option<MonotonicTime>,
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
    members: BTreeMap<String, MemberDeadlines>,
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
        f.write_str("Sight")
    }
}

impl ConsumerRuntimeState {
    pub(crate) fn set_topic_filter(&mut self, filter: TopicAuthorizer) {
        self.topic_filter = Some(filter);
    }

    /// Renews a member's session.
    pub(super) fn renew_session(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        timeout_ms: i32,
    ) {
        let deadline = operation.deadline_in_ms(timeout_ms);
        let session = match self.members.get_mut(id) {
            Some(session) => session,
            None => self.members.entry(id.to_owned()).or_default(),
        };
        let old_deadline = session.session_deadline.replace(deadline);

        // Extending a session deadline needs no new timer. When the timer for the old deadline fires, the group
        // rechecks its deadlines and schedules the next timer.
        if old_deadline.is_none_or(|old_deadline| old_deadline > deadline) {
            operation.set_timer(deadline);
        }
    }

    /// Starts the member's rebalance timeout if it has partitions to revoke, and clears the timeout otherwise. The
    /// deadline applies only while the member stays at its current epoch.
    pub(super) fn update_revoke_deadline(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        member: &Member,
    ) {
        let session = self.members.entry(id.to_owned()).or_default();

        if member.state == MemberState::UnrevokedPartitions {
            let deadline = operation.deadline_in_ms(member.rebalance_timeout_ms);
            session.revocation_deadline = Some((deadline, member.epoch));
            operation.set_timer(deadline);
        } else {
            session.revocation_deadline = None;
        }
    }

    /// Gives a classic-protocol member `within_ms` to rejoin. An existing deadline is kept.
    pub(super) fn set_join_deadline(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        within_ms: i32,
    ) {
        let session = self.members.entry(id.to_owned()).or_default();
        if session.join.is_none() {
            let at = operation.deadline_in_ms(within_ms);
            session.join = Some(at);
            operation.set_timer(at);
        }
    }

    /// Records that a classic-protocol member has joined, and starts its SyncGroup deadline.
    pub(super) fn mark_joined(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        session_ms: i32,
        within_ms: i32,
    ) {
        self.renew_session(operation, id, session_ms);

        let deadline = operation.deadline_in_ms(within_ms);
        if let Some(session) = self.members.get_mut(id) {
            session.join = None;
            session.sync = Some(deadline);
        }
        operation.set_timer(deadline);
    }

    /// Records that a classic-protocol member has received its assignment.
    pub(super) fn mark_synced(
        &mut self,
        operation: &mut OperationContext<'_>,
        id: &str,
        session_ms: i32,
    ) {
        self.renew_session(operation, id, session_ms);
        if let Some(session) = self.members.get_mut(id) {
            session.sync = None;
        }
    }

    pub(super) fn remove_member(&mut self, id: &str) {
        self.members.remove(id);
    }

    /// Marks the subscribed topics' metadata as possibly changed.
    pub(crate) fn invalidate_metadata_hash(&mut self) {
        self.is_hash_current = false;
    }

    /// Returns the members whose session has expired, and those that missed a rebalance deadline.
    fn expired_members(&self, group: &ConsumerGroup, now: MonotonicTime) -> ExpiredMembers {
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
    fn clear_past_revocation_deadlines(&mut self, now: MonotonicTime) {
        for deadlines in self.members.values_mut() {
            deadlines
                .revocation_deadline
                .take_if(|(deadline, _)| *deadline <= now);
        }
    }

    fn next_deadline(&self) -> Option<MonotonicTime> {
        self.members
            .values()
            .filter_map(MemberDeadlines::earliest)
            .min()
    }
}

/// Restarts member timers after the group is loaded.
pub(crate) fn on_loaded(
    group: &ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
) {
    let timeout_ms = operation.session_timeout_ms();
    for (id, member) in group.members() {
        runtime.renew_session(operation, id, timeout_ms);
        if member.state == MemberState::UnrevokedPartitions {
            runtime.update_revoke_deadline(operation, id, member);
        }
    }

    if !group.is_empty() {
        operation
            .rebalance_history
            .record_assignment(&operation.id, group.partition_owners(operation.image));
    }
}

/// Processes expired deadlines and schedules the next timer.
pub(crate) fn on_timer(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, runtime, mut operation)) = shard.consumer_context(id, now, effects) else {
        return;
    };
    if runtime.needs_regex_resolution {
        runtime.needs_regex_resolution = false;
        regex::resolve_all(group, runtime, &mut operation);
    }

    let expired = runtime.expired_members(group, now.monotonic);
    let reason = format!(
        "removed members whose sessions timed out: {}",
        format_ids(&expired.session)
    );
    leave::remove_members(shard, id, now, &expired.session, reason, effects);

    let reason = format!(
        "removed members that exceeded the rebalance timeout: {}",
        format_ids(&expired.rebalance)
    );
    leave::remove_members(shard, id, now, &expired.rebalance, reason, effects);

    // Removing members may have downgraded the group to a classic group.
    let Some((_, runtime, mut operation)) = shard.consumer_context(id, now, effects) else {
        return;
    };
    runtime.clear_past_revocation_deadlines(now.monotonic);
    if let Some(deadline) = runtime.next_deadline() {
        operation.set_timer(deadline);
    }
}

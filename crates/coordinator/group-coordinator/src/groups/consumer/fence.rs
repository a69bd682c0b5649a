//! In-memory member timers. A member is fenced if its session expires or it does not revoke partitions in time.

use super::{ConsumerGroup, MemberState, OperationContext, leave, regex};
use crate::group_id::GroupId;
use crate::groups::GroupShardState;
use coordinator_core::{CurrentTime, Effects};
use std::collections::{BTreeMap, BTreeSet};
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
        step: &mut OperationContext<'_>,
        id: &str,
        timeout_ms: i32,
    ) {
        let at = step.deadline_in_ms(timeout_ms);
        let session = match self.members.get_mut(id) {
            Some(session) => session,
            None => self.members.entry(id.to_owned()).or_default(),
        };
        // Extending a session deadline needs no new timer. When the timer for the old deadline fires, the group
        // rechecks its deadlines and schedules the next timer.
        let is_set = session
            .session_deadline
            .replace(at)
            .is_some_and(|known| known <= at);
        if !is_set {
            step.set_timer(at);
        }
    }

    /// Sets the deadline by which a member must revoke partitions. `within` holds the timeout in ms and the member's
    /// epoch, or is `None` to clear the deadline. The deadline applies only while the member stays at that epoch.
    pub(super) fn set_revoke_deadline(
        &mut self,
        step: &mut OperationContext<'_>,
        id: &str,
        within: Option<(i32, i32)>,
    ) {
        let session = self.members.entry(id.to_owned()).or_default();
        session.revocation_deadline = within.map(|(ms, epoch)| (step.deadline_in_ms(ms), epoch));
        if let Some((at, _)) = session.revocation_deadline {
            step.set_timer(at);
        }
    }

    /// Gives a classic-protocol member `within_ms` to rejoin. An existing deadline is kept.
    pub(super) fn set_join_deadline(
        &mut self,
        step: &mut OperationContext<'_>,
        id: &str,
        within_ms: i32,
    ) {
        let session = self.members.entry(id.to_owned()).or_default();
        if session.join.is_none() {
            let at = step.deadline_in_ms(within_ms);
            session.join = Some(at);
            step.set_timer(at);
        }
    }

    /// Records that a classic-protocol member has joined, and starts its SyncGroup deadline.
    pub(super) fn mark_joined(
        &mut self,
        step: &mut OperationContext<'_>,
        id: &str,
        session_ms: i32,
        within_ms: i32,
    ) {
        self.renew_session(step, id, session_ms);
        let at = step.deadline_in_ms(within_ms);
        if let Some(session) = self.members.get_mut(id) {
            (session.join, session.sync) = (None, Some(at));
        }
        step.set_timer(at);
    }

    /// Records that a classic-protocol member has received its assignment.
    pub(super) fn mark_synced(
        &mut self,
        step: &mut OperationContext<'_>,
        id: &str,
        session_ms: i32,
    ) {
        self.renew_session(step, id, session_ms);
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
    fn expired_members(
        &self,
        group: &ConsumerGroup,
        now: MonotonicTime,
    ) -> (BTreeSet<String>, BTreeSet<String>) {
        let (mut timed_out, mut late) = (BTreeSet::new(), BTreeSet::new());
        for (id, session) in &self.members {
            let Some(member) = group.members().get(id) else {
                continue;
            };
            if session.session_deadline.is_some_and(|at| at <= now) {
                timed_out.insert(id.clone());
            } else if session
                .revocation_deadline
                .is_some_and(|(at, epoch)| at <= now && member.epoch == epoch)
                || session
                    .join
                    .into_iter()
                    .chain(session.sync)
                    .any(|at| at <= now)
            {
                late.insert(id.clone());
            }
        }
        (timed_out, late)
    }

    fn next_deadline(&self) -> Option<MonotonicTime> {
        let all = self.members.values();
        let deadlines = |session: &MemberDeadlines| {
            [
                session.session_deadline,
                session.revocation_deadline.map(|(at, _)| at),
                session.join,
                session.sync,
            ]
        };
        all.flat_map(deadlines).flatten().min()
    }
}

/// Restarts member timers after the group is loaded.
pub(crate) fn on_loaded(
    group: &ConsumerGroup,
    sessions: &mut ConsumerRuntimeState,
    step: &mut OperationContext<'_>,
) {
    let timeout_ms = step.session_timeout_ms();
    for (id, member) in group.members() {
        sessions.renew_session(step, id, timeout_ms);
        if member.state == MemberState::UnrevokedPartitions {
            sessions.set_revoke_deadline(
                step,
                id,
                Some((member.rebalance_timeout_ms, member.epoch)),
            );
        }
    }
    if !group.is_empty() {
        step.rebalance_history
            .record_assignment(&step.id, group.partition_owners(step.image));
    }
}

/// Processes expired deadlines and schedules the next timer.
pub(crate) fn on_timer(
    groups: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, sessions, mut step)) = groups.consumer_context(id, now, effects) else {
        return;
    };
    if std::mem::take(&mut sessions.needs_regex_resolution) {
        regex::resolve_all(group, sessions, &mut step);
    }
    let (timed_out, late) = sessions.expired_members(group, now.monotonic);
    let names = |ids: &BTreeSet<String>| {
        ids.iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let reason = format!(
        "removed members whose sessions timed out: {}",
        names(&timed_out)
    );
    leave::remove_members(groups, id, now, &timed_out, reason, effects);
    let reason = format!(
        "removed members that exceeded the rebalance timeout: {}",
        names(&late)
    );
    leave::remove_members(groups, id, now, &late, reason, effects);
    if let Some((_, sessions, mut step)) = groups.consumer_context(id, now, effects) {
        for session in sessions.members.values_mut() {
            session.revocation_deadline = session
                .revocation_deadline
                .filter(|(at, _)| *at > now.monotonic);
        }
        if let Some(at) = sessions.next_deadline() {
            step.set_timer(at);
        }
    }
}

//! Decides which offsets the groups get on this cluster.

use super::MirrorCoordinator;
use super::source_activity::is_selected;
use crate::acls::{TopicRole, TopicRoles};
use crate::offset_origins::{GroupCommit, GroupPartition, LocalOffset, LocalOffsets, OffsetOrigin};
use crate::offsets::{GroupOffset, GroupOffsets, Groups};
use crate::stored::DeferredRewind;
use metadata::Mirror;
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorState, OffsetCommitMode};
use std::collections::{BTreeMap, BTreeSet};
use types::TopicPartition;

impl MirrorCoordinator {
    /// Returns the source's group offsets, lowered to the records that this cluster has.
    #[must_use]
    pub fn group_targets(&self, mirror: &Mirror) -> Groups {
        let has_transactions = self.has_transactions();
        let mut targets = Groups::new();

        for (id, group) in &self.stored.groups {
            let mut offsets = BTreeMap::new();

            for (name, latest) in &group.offsets {
                if let Some(offset) = self.target_offset(mirror, id, name, latest, has_transactions)
                {
                    offsets.insert(name.clone(), offset);
                }
            }

            if !offsets.is_empty() {
                let is_share_group = group.is_share_group;
                targets.insert(
                    id.clone(),
                    GroupOffsets {
                        is_share_group,
                        offsets,
                    },
                );
            }
        }

        targets
    }

    /// Returns the offset that a group should have in one partition, given its `latest` offset at the source. Returns
    /// `None` if the partition is not ready for an offset.
    fn target_offset(
        &self,
        mirror: &Mirror,
        group: &str,
        name: &TopicPartition,
        latest: &GroupOffset,
        mirror_has_transactions: bool,
    ) -> Option<GroupOffset> {
        let leader = self.leaders.get(name)?;
        let state = mirror.state_of(&name.topic);

        let offset = if state == MirrorState::Stopping {
            self.offset_after_cutover(mirror, group, name, leader)?
        } else if !state.is_fetching() || !leader.is_verified {
            // Until the log is known to be a prefix of the source's, an offset may refer to other records here.
            return None;
        } else if mirror_has_transactions && self.stored.recovery_point.is_some() {
            // A later offset would skip input whose output a failover removes.
            self.offset_at_recovery_point(group, name)?.clone()
        } else {
            latest.clone()
        };

        Some(lower_to(offset, leader.mirrored_end_offset))
    }

    /// Returns the latest offset of a group that includes no transaction after the recovery point.
    fn offset_at_recovery_point(&self, group: &str, name: &TopicPartition) -> Option<&GroupOffset> {
        let groups = if self.stored.plain_groups.contains(group) {
            &self.stored.groups
        } else {
            &self.stored.recovery_point.as_ref()?.groups
        };

        groups.get(group)?.offsets.get(name)
    }

    /// Returns the offset from which a group continues in a stopping partition, once that has stopped.
    fn offset_after_cutover(
        &self,
        mirror: &Mirror,
        group: &str,
        name: &TopicPartition,
        leader: &MirrorLeaderStatus<'_>,
    ) -> Option<GroupOffset> {
        if leader.state != MirrorPartitionState::Stopped.name() {
            return None;
        }

        let cutover = self.partition(name)?.cutover.as_ref()?;
        // A leader may report its first transaction only after the cutover was planned.
        let has_late_transactions = if mirror.departed.contains_key(&*name.topic) {
            self.has_departing_transactions()
        } else {
            self.has_transactions()
        };
        let keeps_all = mirror.cutover_of(&name.topic) == CutoverKind::KeepAll;

        let latest = self.stored.groups.get(group)?.offsets.get(name)?;
        let is_rewound = !keeps_all && (cutover.rewinds_groups || has_late_transactions);
        if !is_rewound {
            return Some(latest.clone());
        }

        let log_start = GroupOffset::at(leader.log_start_offset);
        match cutover.group_offsets.get(group) {
            // A consumer would reset an offset below the log start, by default to the end.
            Some(offset) if offset.offset < log_start.offset.min(latest.offset) => Some(log_start),
            Some(offset) => Some(offset.clone()),
            // The failover may lose all of this group's output, so it must read its input again.
            None => Some(log_start),
        }
    }

    /// Returns the changes for a group that has the `current` offsets on this cluster. The stored state must be written
    /// before they are applied.
    ///
    /// A copied offset follows `targets` in both directions. One that the group has committed here stays, unless it
    /// predates a failback or is past the end of the log.
    pub fn plan_group_commit(
        &mut self,
        group: &str,
        targets: &GroupOffsets,
        current: &LocalOffsets,
        is_failback: bool,
    ) -> GroupCommit {
        let is_share_group = targets.is_share_group;
        let mut commit = GroupCommit {
            is_share_group,
            deletions: self.outdated_copies(group, targets, current),
            ..GroupCommit::default()
        };

        for (name, target) in &targets.offsets {
            let key = (group.to_owned(), name.clone());
            let change = match current.get(name) {
                Some(local) => {
                    self.plan_offset_change(&key, local, target, is_share_group, is_failback)
                }
                None => Some((target.clone(), OffsetCommitMode::Follow)),
            };

            if let Some(change) = change {
                commit.offsets.insert(name.clone(), change);
            }
        }

        self.record_share_starts(group, &commit, current);
        commit
    }

    /// Returns the change to an offset that a group already has on this cluster, if it needs one.
    fn plan_offset_change(
        &mut self,
        key: &GroupPartition,
        local: &LocalOffset,
        target: &GroupOffset,
        is_share_group: bool,
        is_failback: bool,
    ) -> Option<(GroupOffset, OffsetCommitMode)> {
        let origins = &self.stored.offset_origins;

        if origins.origin(key, local, is_share_group) == OffsetOrigin::Source {
            let has_changed = local.committed != *target;
            return has_changed.then(|| (target.clone(), OffsetCommitMode::Follow));
        }
        if origins.may_replace(key, local.committed.offset, is_failback) {
            return Some((target.clone(), OffsetCommitMode::Replace));
        }

        let lowered = self.keep_own_offset(key, &local.committed, target)?;
        Some((lowered, OffsetCommitMode::Own))
    }

    /// Records that the plan for these `targets` has been applied.
    pub fn on_group_synced(&mut self, group: &str, targets: &GroupOffsets, is_failback: bool) {
        for name in targets.offsets.keys() {
            let key = (group.to_owned(), name.clone());
            self.stored.offset_origins.on_synced(key, is_failback);
        }
    }

    /// Returns the groups whose offsets were past a truncation when they were last read.
    #[must_use]
    pub fn groups_awaiting_rewind(&self) -> BTreeSet<String> {
        let keys = self.stored.deferred_rewinds.keys();
        keys.map(|(group, _)| group.clone()).collect()
    }

    /// Forgets the planned rewind of a group that has been rewound or deleted.
    pub fn forget_rewind(&mut self, group: &str) {
        let rewinds = &mut self.stored.deferred_rewinds;
        rewinds.retain(|(id, _), _| id != group);
    }

    /// Returns the changes that lower a group's offsets to the truncations, each with its origin unchanged. The stored
    /// state must be written before they are applied.
    ///
    /// Later calls repeat a change until [`Self::forget_rewind`], or until the group commits another offset. A group
    /// rejects the change while it has members, even dead ones whose sessions have yet to expire.
    pub fn plan_group_rewind(
        &mut self,
        group: &str,
        is_share_group: bool,
        current: &LocalOffsets,
    ) -> GroupCommit {
        let mut commit = GroupCommit {
            is_share_group,
            ..GroupCommit::default()
        };

        let rewinds = &mut self.stored.deferred_rewinds;
        rewinds.retain(|(id, name), rewind| {
            let offset = current.get(name).map(|local| local.committed.offset);
            id != group || offset == Some(rewind.from)
        });

        for (name, local) in current {
            let key = (group.to_owned(), name.clone());
            let from = local.committed.offset;
            let truncation = self.stored.truncations.get(name).copied();
            let deferred = rewinds.get(&key).map(|rewind| rewind.to);
            let Some(end) = truncation.into_iter().chain(deferred).min() else {
                continue;
            };
            if from <= end {
                continue;
            }
            rewinds.insert(key.clone(), DeferredRewind { from, to: end });

            let origins = &self.stored.offset_origins;
            let mode = match origins.origin(&key, local, is_share_group) {
                OffsetOrigin::Source => OffsetCommitMode::Follow,
                OffsetOrigin::ThisCluster => OffsetCommitMode::Own,
            };
            let lowered = lower_to(local.committed.clone(), end);
            commit.offsets.insert(name.clone(), (lowered, mode));
        }

        self.record_share_starts(group, &commit, current);
        commit
    }

    /// Returns the origin of an offset that a group has in a stopped partition, if the source has no offset of that
    /// group there. The mirror cannot replace such an offset. If there are several, a copy takes precedence.
    #[must_use]
    pub fn origin_of_offset_unknown_to_source(
        &self,
        group: &str,
        is_share_group: bool,
        current: &LocalOffsets,
    ) -> Option<OffsetOrigin> {
        let at_source = self.stored.groups.get(group);
        let is_known = |name| at_source.is_some_and(|group| group.offsets.contains_key(name));

        let mut origin = None;
        for (name, local) in current {
            if self.stopped_log_end(name).is_none() || is_known(name) {
                continue;
            }

            let key = (group.to_owned(), name.clone());
            let origins = &self.stored.offset_origins;
            match origins.origin(&key, local, is_share_group) {
                OffsetOrigin::Source => return Some(OffsetOrigin::Source),
                OffsetOrigin::ThisCluster => origin = Some(OffsetOrigin::ThisCluster),
            }
        }
        origin
    }

    /// Returns whether a group has committed past the start of a selected partition on this cluster, and has no offset
    /// there at the source. A failback may have removed the output of that work.
    #[must_use]
    pub fn has_progress_unknown_to_source(
        &self,
        mirror: &Mirror,
        group: &str,
        is_share_group: bool,
        current: &LocalOffsets,
    ) -> bool {
        let at_source = self.stored.groups.get(group);
        let is_known = |name| at_source.is_some_and(|group| group.offsets.contains_key(name));

        current.iter().any(|(name, local)| {
            let is_mirrored = self.stored.partitions.contains_key(name);
            if !is_mirrored || !is_selected(mirror, &name.topic) || is_known(name) {
                return false;
            }

            let key = (group.to_owned(), name.clone());
            let origins = &self.stored.offset_origins;
            let leader = self.leaders.get(name);
            origins.origin(&key, local, is_share_group) == OffsetOrigin::ThisCluster
                && leader.is_none_or(|leader| local.committed.offset > leader.log_start_offset)
        })
    }

    /// Returns the copies in partitions that a group has not read since the source deleted its offsets. They would
    /// make it skip records. The group must have an offset in the same topic, because the source omits all offsets of a
    /// topic that is deleted or hidden.
    fn outdated_copies(
        &self,
        group: &str,
        targets: &GroupOffsets,
        current: &LocalOffsets,
    ) -> Vec<TopicPartition> {
        let Some(at_source) = self.stored.groups.get(group) else {
            return Vec::new();
        };
        // Share group offsets can only be deleted for a whole topic.
        if at_source.is_share_group {
            return Vec::new();
        }

        let topics: BTreeSet<&str> = targets.offsets.keys().map(|name| &*name.topic).collect();
        let mut outdated = Vec::new();
        for (name, local) in current {
            let is_deleted = topics.contains(&*name.topic) && !at_source.offsets.contains_key(name);
            if is_deleted && local.origin == OffsetOrigin::Source {
                outdated.push(name.clone());
            }
        }
        outdated
    }

    /// Reports at a cutover that a group keeps its `own` offset. Returns a lower one if that is past the log end.
    fn keep_own_offset(
        &mut self,
        (group, name): &GroupPartition,
        own: &GroupOffset,
        target: &GroupOffset,
    ) -> Option<GroupOffset> {
        let log_end = self.stopped_log_end(name)?;
        let kept = lower_to(own.clone(), log_end);

        if kept.offset != target.offset {
            let note =
                format!("group {group} keeps the offsets that it has committed on this cluster");
            self.stored.cutover_notes.insert(note);
        }
        (kept != *own).then_some(kept)
    }

    /// Returns the log end offset of a partition whose cutover is complete.
    fn stopped_log_end(&self, name: &TopicPartition) -> Option<i64> {
        let leader = self.leaders.get(name)?;
        let is_stopped = leader.state == MirrorPartitionState::Stopped.name();

        is_stopped.then_some(leader.log_end_offset)
    }

    fn record_share_starts(&mut self, group: &str, commit: &GroupCommit, current: &LocalOffsets) {
        if !commit.is_share_group {
            return;
        }

        for (name, (start, mode)) in &commit.offsets {
            let key = (group.to_owned(), name.clone());
            let current_start = current.get(name).map(|local| local.committed.offset);

            self.stored
                .offset_origins
                .on_share_start(key, start.offset, *mode, current_start);
        }
    }

    /// Reports a group that cannot continue from the recovery point, because a partition has skipped past it. Kafka
    /// Streams deletes repartition records soon after it has processed them, so a short lag is enough for that.
    pub(super) fn check_group_inputs(&mut self) {
        if !self.has_transactions() {
            return;
        }
        let Some((id, topic)) = self.find_skipped_input() else {
            return;
        };

        self.stored.missing_input_note = Some(format!(
            "the recovery point lacks input of group {id}: the source deleted records of topic {topic} before they \
             were mirrored, so the group's results may be incomplete after a failover"
        ));
        if let Some(point) = &mut self.stored.recovery_point {
            point.has_exact_groups = false;
        }
    }

    /// Returns the first group and topic in which the group reads a partition whose log starts after the recovery
    /// point.
    fn find_skipped_input(&self) -> Option<(&str, &str)> {
        for (id, group) in &self.stored.groups {
            for name in group.offsets.keys() {
                if let Some(partition) = self.stored.partitions.get(name)
                    && let Some(point) = &partition.recovery
                    && let Some(leader) = self.leaders.get(name)
                    && leader.log_start_offset > point.offset
                {
                    return Some((id, &name.topic));
                }
            }
        }
        None
    }

    /// Returns the groups that read only topics whose ACLs follow the source, and have read no departed one.
    #[must_use]
    pub fn following_groups(&self, topics: &TopicRoles) -> BTreeSet<String> {
        let is_following =
            |name: &TopicPartition| topics.get(&*name.topic) == Some(&TopicRole::Following);
        let mut following = BTreeSet::new();

        for (id, group) in &self.stored.groups {
            let has_moved = self.stored.moved_groups.contains(id);
            if !has_moved && !group.offsets.is_empty() && group.offsets.keys().all(is_following) {
                following.insert(id.clone());
            }
        }
        following
    }

    /// Remembers the groups of the departed topics, before a sample without those topics replaces their offsets.
    pub(super) fn record_moved_groups(&mut self) {
        let has_departed = |name: &TopicPartition| self.stored.departed.contains_key(name);

        for (id, group) in &self.stored.groups {
            if group.offsets.keys().any(has_departed) {
                self.stored.moved_groups.insert(id.clone());
            }
        }
    }

    /// Bounds what is remembered about the groups and partitions that the source no longer has.
    pub(super) fn forget_deleted_groups(&mut self) {
        let groups = &self.stored.groups;

        self.stored
            .moved_groups
            .retain(|id| groups.contains_key(id));
        self.stored.offset_origins.prune(|(id, name)| {
            groups
                .get(id)
                .is_some_and(|group| group.offsets.contains_key(name))
        });
    }
}

fn lower_to(offset: GroupOffset, end: i64) -> GroupOffset {
    if offset.offset > end {
        GroupOffset {
            offset: end,
            leader_epoch: -1,
            ..offset
        }
    } else {
        offset
    }
}

#[cfg(test)]
mod tests;

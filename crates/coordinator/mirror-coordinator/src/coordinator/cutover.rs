//! The conditions on which a promotion or failover advances, and the offsets at which it ends each partition.
//!
//! A cutover applies to the mirror's selection, or to all its topics. These are its *selected* partitions.

use super::MirrorCoordinator;
use super::failover_offsets::FailoverOffsets;
use super::source_activity::{is_recent, is_selected};
use crate::offsets::{GroupOffset, GroupOffsets, Groups};
use crate::sample::SourceSample;
use crate::stored::{PartitionCutover, RecoveryPoint, StoredPartition};
use metadata::{Mirror, TopicImage};
use protocol::messages::alter_mirror_topics_request::{MirrorPartitionEpoch, MirrorTopicChange};
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{
    CutoverKind, MirrorPartitionState, MirrorState, MirrorTopicAction, is_exempt_from_rollback,
};
use std::collections::BTreeMap;
use types::TopicPartition;

/// The most that the recovery point of a default failover may be older than the newest mirrored record, or than the
/// last attempt to advance it.
const MAX_DEFAULT_ROLLBACK_MS: i64 = 5_000;

/// The number of groups that a warning names.
const MAX_NAMED_GROUPS: usize = 10;

/// The reason why a partition's leader is not in the state that a cutover needs.
#[derive(Debug, thiserror::Error)]
pub enum LeaderNotReady {
    /// The leader is in another state, and gives no reason.
    #[error("{partition} is still {state}")]
    OtherState {
        /// The partition.
        partition: TopicPartition,
        /// The name of the leader's state.
        state: String,
    },
    /// The leader reports why it is in another state.
    #[error("{partition}: {reason}")]
    Blocked {
        /// The partition.
        partition: TopicPartition,
        /// The reason that the leader has reported.
        reason: String,
    },
    /// No leader has reported the partition.
    #[error("{partition} has no leader on this cluster")]
    NoLeader {
        /// The partition.
        partition: TopicPartition,
    },
}

/// Returns the offset that each group has in one partition.
fn offsets_in(groups: &Groups, name: &TopicPartition) -> BTreeMap<String, GroupOffset> {
    let mut offsets = BTreeMap::new();

    for (id, group) in groups {
        if let Some(offset) = group.offsets.get(name) {
            offsets.insert(id.clone(), offset.clone());
        }
    }
    offsets
}

/// Returns the first topic outside the selection in which a group's `target` offset is not its `latest` one.
fn first_outdated_topic<'a>(
    mirror: &Mirror,
    latest: &'a GroupOffsets,
    target: Option<&GroupOffsets>,
) -> Option<&'a str> {
    for (name, latest_offset) in &latest.offsets {
        let topic = &*name.topic;
        let target_offset = target.and_then(|target| target.offsets.get(name));
        let is_current = target_offset.is_some_and(|target| target.offset == latest_offset.offset);

        if !is_current && !is_selected(mirror, topic) {
            return Some(topic);
        }
    }
    None
}

impl MirrorCoordinator {
    fn selected<'a>(
        &'a self,
        mirror: &'a Mirror,
    ) -> impl Iterator<Item = (&'a TopicPartition, &'a StoredPartition)> {
        let partitions = self.stored.partitions.iter();

        partitions.filter(|(name, _)| is_selected(mirror, &name.topic))
    }

    /// Returns whether transactions may affect the selected topics, or the offsets of their groups.
    fn selects_transactions(&self, mirror: &Mirror) -> bool {
        let mut selected = self.selected(mirror);

        selected.any(|(name, partition)| partition.can_roll_back(name))
            || self.partition_that_may_hide_transactions().is_some()
    }

    /// Returns a partition that has never caught up, if the mirror has group offsets but has seen no transaction. The
    /// offsets may have been committed with records that are still missing there.
    fn partition_that_may_hide_transactions(&self) -> Option<&TopicPartition> {
        let has_consumer_groups = self
            .stored
            .groups
            .values()
            .any(|group| !group.is_share_group);
        if !has_consumer_groups || self.has_transactions() || self.stored.recovery_point.is_some() {
            return None;
        }

        let mut partitions = self.stored.partitions.iter();
        let (name, _) = partitions.find(|(name, partition)| {
            let topic = &*name.topic;
            partition.caught_up_time.is_none() && !is_exempt_from_rollback(topic)
        })?;
        Some(name)
    }

    /// Returns why the mirror's selection cannot be cut over by itself.
    fn split_refusals(&self, mirror: &Mirror) -> Vec<String> {
        let links = self.topic_links();

        links
            .iter()
            .filter_map(|link| link.refusal(&mirror.selection, mirror.cutover))
            .collect()
    }

    /// Returns the reasons why a promotion now could leave records behind.
    #[must_use]
    pub fn promotion_blockers(&self, mirror: &Mirror) -> Vec<String> {
        let Some(sample) = &self.latest else {
            return vec!["the source does not respond".to_owned()];
        };

        let mut blockers = self.split_refusals(mirror);
        blockers.extend(self.activity.blocker(mirror, sample));

        for (name, _) in self.selected(mirror) {
            if !sample.deleted_topics.contains(&*name.topic) {
                blockers.extend(self.partition_blocker(name, sample));
            }
        }

        if !mirror.selection.is_empty() {
            blockers.extend(self.outdated_group_blockers(mirror, sample));
        }

        if blockers.is_empty() && !sample.is_consistent {
            blockers.push("the source's offsets have not been confirmed yet".to_owned());
        }
        blockers
    }

    /// Returns why a partition does not have exactly the records that it has at the source.
    fn partition_blocker(&self, name: &TopicPartition, sample: &SourceSample) -> Option<String> {
        let leader = match self.leader_in_state(name, MirrorPartitionState::Mirroring) {
            Ok(leader) => leader,
            Err(reason) => return Some(reason.to_string()),
        };

        let sampled = sample.partitions.get(name);
        let Some(end) = sampled.and_then(|sampled| sampled.end()) else {
            return Some(format!("{name} is unavailable at the source"));
        };

        // The mirrored end counts only committed records, and the log end also the uncommitted ones.
        if leader.mirrored_end_offset != end || leader.log_end_offset != end {
            return Some(format!(
                "{name} is at offset {} of {end}",
                leader.mirrored_end_offset
            ));
        }

        let stable_end = sampled.and_then(|sampled| sampled.stable_end);
        if stable_end != Some(end) {
            return Some(format!("{name} has an open transaction at the source"));
        }

        None
    }

    /// Names the stopped groups that would repeat work whose output the selected topics may already have. Their input
    /// stays mirrored, so its offsets on this cluster can be behind those at the source.
    fn outdated_group_blockers(&self, mirror: &Mirror, sample: &SourceSample) -> Vec<String> {
        let targets = self.group_targets(mirror);
        let mut blockers = Vec::new();

        for (id, group) in &sample.groups {
            let target = targets.get(id);
            let Some(topic) = first_outdated_topic(mirror, group, target) else {
                continue;
            };
            if !self.may_be_moving(id, mirror, sample) {
                continue;
            }

            let cause = if mirror.state_of(topic).is_fetching() {
                "are still behind on this cluster"
            } else {
                "cannot be copied until the mirror is resumed"
            };
            blockers.push(format!(
                "group {id} has stopped at the source, and its offsets in {topic} {cause}"
            ));
        }

        blockers
    }

    /// Returns whether a group may belong to the application that has stopped writing the selected topics.
    fn may_be_moving(&self, group: &str, mirror: &Mirror, sample: &SourceSample) -> bool {
        let commit_time = self.activity.last_commit_time(group);
        if commit_time.is_some_and(|time| is_recent(time, sample)) {
            return false;
        }

        // Kafka Streams and static members stay in their group after they have stopped.
        let may_write_selection = !self.possible_outputs(group).is_disjoint(&mirror.selection);
        let reads_selection = sample.groups[group]
            .offsets
            .keys()
            .any(|name| is_selected(mirror, &name.topic));
        let has_just_left =
            commit_time.is_some() && !sample.active_groups.iter().any(|id| id == group);

        may_write_selection || reads_selection || has_just_left
    }

    /// Returns why a failover of this kind needs another decision by the operator, if it does.
    pub(super) fn failover_refusal(&self, kind: CutoverKind) -> Option<String> {
        if !kind.uses_recovery_point() {
            return None;
        }

        if let Some(name) = self.partition_that_may_hide_transactions() {
            return Some(format!(
                "the mirror has no recovery point, because {name} has never caught up. Choose --transactions \
                 keep-all, with which groups skip the input whose output is missing, or discard-all, with which they \
                 read all their input again (not for tiered topics)"
            ));
        }

        if !self.has_transactions() {
            return self.lacks_safe_offsets(|_| true).then(|| {
                format!(
                    "the mirror has no recovery point{}. Choose --transactions keep-all, with which groups skip the \
                     input whose output is missing, or discard-all, with which they read all their input again (not \
                     for tiered topics)",
                    self.stall_clause()
                )
            });
        }

        let Some(point) = &self.stored.recovery_point else {
            return Some(format!(
                "the mirror has transactions but no recovery point{}. Choose --transactions keep-all, which removes \
                 nothing but may leave transactions incomplete, or discard-all, which removes everything from the \
                 first committed transaction on",
                self.stall_clause()
            ));
        };
        // Only the default failover limits the rollback. With `recovery-point`, the operator has accepted it.
        if kind != CutoverKind::RecentRecoveryPoint {
            return None;
        }

        let reason = self.rollback_risk(point)?;
        Some(format!(
            "{reason}. Choose --transactions keep-all, which removes nothing but may leave transactions incomplete and \
             make groups skip input, or recovery-point, which removes the transactions that were mirrored after that \
             point"
        ))
    }

    /// Returns whether a group reads an included topic, and none of its offsets is known to skip nothing.
    fn lacks_safe_offsets(&self, is_included: impl Fn(&str) -> bool) -> bool {
        let mut inputs = self
            .stored
            .groups
            .values()
            .flat_map(|group| group.offsets.keys());

        self.stored.recovery_point.is_none()
            && inputs.any(|name| is_included(&name.topic))
            && !self.keeps_all_output()
    }

    /// Returns why a rollback to `point` is too uncertain or too large to be the default, if it is.
    fn rollback_risk(&self, point: &RecoveryPoint) -> Option<String> {
        if point.is_from_mirror {
            let reason = "the source is itself a mirror, so transactions may be incomplete even \
                          at the recovery point";
            return Some(reason.to_owned());
        }

        let Some(span_ms) = self.rollback_span_ms(point) else {
            let reason = "a partition's leader is new or offline, so it is unknown how much a \
                          rollback would remove";
            return Some(reason.to_owned());
        };
        if span_ms <= MAX_DEFAULT_ROLLBACK_MS {
            return self.ambiguous_group_reason();
        }

        Some(format!(
            "the recovery point is {:.1} s behind, and a rollback would remove later transactions{}",
            span_ms as f64 / 1_000.0,
            self.stall_clause()
        ))
    }

    fn stall_clause(&self) -> String {
        match self.stall_reason() {
            Some(reason) => format!(", because {reason}"),
            None => String::new(),
        }
    }

    /// Returns how far the recovery point is behind the records that a rollback may remove, if that is known.
    ///
    /// The time for which the point has been stuck counts too. However quickly those records arrived, they are then not
    /// the source's last moments, but have long been visible on both clusters.
    fn rollback_span_ms(&self, point: &RecoveryPoint) -> Option<i64> {
        let last_attempt_time = self.stored.fetching_contact_time.unwrap_or(point.time);
        let mut span_ms = 0;

        for (name, partition) in &self.stored.partitions {
            if !self.has_later_commits(name, partition) {
                continue;
            }
            // A leader that does not report may have continued to fetch.
            if !self.leaders.contains_key(name) {
                return None;
            }

            let rollback_offset = partition
                .recovery
                .as_ref()
                .map_or(0, |recovery| recovery.offset);
            if partition.mirrored_end > rollback_offset {
                let time = partition.last_append_time?.max(last_attempt_time);
                span_ms = span_ms.max(time - point.time);
            }
        }

        Some(span_ms)
    }

    /// Returns whether a partition may have a commit marker that a rollback to the recovery point would remove.
    pub(super) fn has_later_commits(
        &self,
        name: &TopicPartition,
        partition: &StoredPartition,
    ) -> bool {
        if !partition.can_roll_back(name) {
            return false;
        }

        let (Some(leader), Some(point)) = (self.leaders.get(name), &partition.recovery) else {
            return true;
        };

        let reports_all_later_markers = leader.transactions_from <= point.offset;
        let mut commits = leader
            .transactions
            .iter()
            .filter(|fragment| !fragment.is_aborted);
        !reports_all_later_markers || commits.any(|fragment| fragment.marker_offset >= point.offset)
    }

    /// Returns the reasons why the mirror's failover cannot start.
    #[must_use]
    pub fn failover_blockers(&self, mirror: &Mirror) -> Vec<String> {
        let mut blockers = self.split_refusals(mirror);

        let lacks_offsets = self.lacks_safe_offsets(|topic| is_selected(mirror, topic));
        if lacks_offsets || self.selects_transactions(mirror) {
            blockers.extend(self.failover_refusal(mirror.cutover));
        }
        if mirror.cutover == CutoverKind::RecentRecoveryPoint {
            blockers.extend(self.offsets_refusal(|topic| is_selected(mirror, topic)));
        }
        if !blockers.is_empty() {
            return blockers;
        }

        // Without a recovery point, every leader must confirm that it has no transactions.
        if mirror.cutover.uses_recovery_point() && self.stored.recovery_point.is_none() {
            for (name, _) in self.selected(mirror) {
                if let Err(reason) = self.leader_in_state(name, MirrorPartitionState::Paused) {
                    blockers.push(reason.to_string());
                }
            }
        }
        blockers
    }

    /// Fixes where the cutover ends each selected partition. Call it once nothing blocks the cutover, and store the
    /// result before the cutover advances.
    pub fn plan_cutover(&mut self, mirror: &Mirror) {
        let has_transactions = self.selects_transactions(mirror);
        self.set_selected_cutovers(mirror, has_transactions);
        self.stored.copied.has_cut_over = true;

        // The notes of an earlier cutover still apply while its topics are not writable yet.
        if !self.has_departing_topics() {
            self.stored.cutover_notes.clear();
        }

        if mirror.cutover == CutoverKind::Promotion {
            self.warn_of_active_groups(mirror);
        } else if mirror.cutover.uses_recovery_point() {
            self.report_repeating_groups(mirror, has_transactions);
            if has_transactions {
                self.record_recovery_point_of_selection(mirror);
            }
        }
    }

    /// Stores the cutover of each selected partition. `has_transactions` says whether any of them has transactions.
    fn set_selected_cutovers(&mut self, mirror: &Mirror, has_transactions: bool) {
        let offsets = self.failover_offsets();
        let rewinds_groups = has_transactions || !self.keeps_all_output();

        let mut cutovers = Vec::new();
        for (name, partition) in self.selected(mirror) {
            let cutover = match mirror.cutover {
                // The source is idle, and has no open transaction in these partitions.
                CutoverKind::Promotion => PartitionCutover {
                    offset: partition.mirrored_end,
                    commits: Vec::new(),
                    group_offsets: offsets_in(&self.stored.groups, name),
                    rewinds_groups: has_transactions,
                },
                kind => rollback_of(name, partition, kind, &offsets, rewinds_groups),
            };
            cutovers.push((name.clone(), cutover));
        }

        for (name, cutover) in cutovers {
            let partition = self
                .stored
                .partitions
                .get_mut(&name)
                .expect("it is selected");
            partition.cutover = Some(cutover);
        }
    }

    /// Names the groups that return to earlier offsets although they commit in no transaction.
    fn report_repeating_groups(&mut self, mirror: &Mirror, has_transactions: bool) {
        let mut repeating = Vec::new();
        for (id, group) in &self.stored.groups {
            let is_plain = !has_transactions || self.stored.plain_groups.contains(id);
            let is_rewound = |(name, latest): (&TopicPartition, &GroupOffset)| {
                let partition = self.stored.partitions.get(name);
                let cutover = partition.and_then(|partition| partition.cutover.as_ref());

                is_selected(mirror, &name.topic)
                    && cutover.is_some_and(|cutover| cutover.group_offsets.get(id) != Some(latest))
            };

            if is_plain && group.offsets.iter().any(is_rewound) {
                repeating.push(id.as_str());
            }
        }
        if repeating.is_empty() {
            return;
        }

        let names = name_groups(&repeating);
        self.stored.cutover_notes.insert(format!(
            "these groups repeat some input, because records that they have written may be missing: {names}"
        ));
    }

    /// Records the weaknesses of the recovery point, which moves on once the selected topics have left the mirror.
    fn record_recovery_point_of_selection(&mut self, mirror: &Mirror) {
        if mirror.selection.is_empty() {
            return;
        }

        if let Some(caveat) = self.atomicity_caveat() {
            let note = format!(
                "transactions of the topics that failed over may be visible in part: {caveat}"
            );
            self.stored.cutover_notes.insert(note);
        }

        let point = self.stored.recovery_point.as_ref();
        if point.is_some_and(|point| !point.has_exact_groups) {
            let note = "the topics that failed over have at-least-once group offsets".to_owned();
            self.stored.cutover_notes.insert(note);
        }
    }

    fn warn_of_active_groups(&mut self, mirror: &Mirror) {
        let Some(sample) = &self.latest else { return };

        for id in &sample.active_groups {
            let Some(group) = sample.groups.get(id) else {
                continue;
            };

            if group
                .offsets
                .keys()
                .any(|name| is_selected(mirror, &name.topic))
            {
                let note = format!(
                    "group {id} still has members at the source; their later commits are not copied"
                );
                self.stored.cutover_notes.insert(note);
            }
        }
    }

    /// Plans the cutover of the stopping partitions that [`Self::plan_cutover`] has not seen. They were added just
    /// before the cutover advanced, or an earlier version of Thalweg has advanced it.
    pub(super) fn plan_unplanned_partitions(&mut self, mirror: &Mirror) {
        let has_transactions = self.has_transactions();
        let offsets = self.failover_offsets();

        let mut cutovers = Vec::new();
        for (name, partition) in self.stored.partitions.iter().chain(&self.stored.departed) {
            let topic = &*name.topic;
            if partition.cutover.is_none() && mirror.state_of(topic) == MirrorState::Stopping {
                let kind = mirror.cutover_of(topic);
                let cutover = rollback_of(name, partition, kind, &offsets, has_transactions);
                cutovers.push((name.clone(), cutover));
            }
        }

        for (name, cutover) in cutovers {
            let partition = match self.stored.partitions.get_mut(&name) {
                Some(partition) => partition,
                None => self
                    .stored
                    .departed
                    .get_mut(&name)
                    .expect("it was in one of the two"),
            };
            partition.cutover = Some(cutover);
        }
    }

    /// Returns the change that makes a topic writable.
    ///
    /// # Errors
    ///
    /// Describes a partition whose cutover is not complete.
    pub fn release(
        &self,
        topic: &TopicImage,
    ) -> Result<MirrorTopicChange<'static>, LeaderNotReady> {
        let mut partitions = Vec::new();
        for (partition_index, _) in topic.partitions_from(0) {
            let name = TopicPartition::new(&**topic.name(), partition_index);
            let leader = self.leader_in_state(&name, MirrorPartitionState::Stopped)?;
            partitions.push(MirrorPartitionEpoch {
                partition_index,
                leader_epoch: leader.leader_epoch,
                ..Default::default()
            });
        }

        Ok(MirrorTopicChange {
            name: topic.name().to_string().into(),
            action: MirrorTopicAction::Release.name().into(),
            topic_id: topic.id(),
            partitions,
            ..MirrorTopicChange::default()
        })
    }

    fn leader_in_state(
        &self,
        name: &TopicPartition,
        state: MirrorPartitionState,
    ) -> Result<&MirrorLeaderStatus<'static>, LeaderNotReady> {
        match self.leaders.get(name) {
            Some(leader) if leader.state == state.name() => Ok(leader),
            Some(leader) if leader.reason.is_empty() => Err(LeaderNotReady::OtherState {
                partition: name.clone(),
                state: leader.state.to_string(),
            }),
            Some(leader) => Err(LeaderNotReady::Blocked {
                partition: name.clone(),
                reason: leader.reason.to_string(),
            }),
            None => Err(LeaderNotReady::NoLeader {
                partition: name.clone(),
            }),
        }
    }
}

/// Returns where a failover of this `kind` ends a partition.
fn rollback_of(
    name: &TopicPartition,
    partition: &StoredPartition,
    kind: CutoverKind,
    offsets: &FailoverOffsets<'_>,
    rewinds_groups: bool,
) -> PartitionCutover {
    let mut cutover = PartitionCutover {
        rewinds_groups,
        ..PartitionCutover::default()
    };
    if kind == CutoverKind::DiscardAll {
        // With offset 0 and no group offsets, the log is truncated at its first commit marker, and every group reads
        // the partition again.
        return cutover;
    }

    if let Some(recovery) = &partition.recovery {
        cutover.offset = recovery.offset;
        cutover.commits.clone_from(&recovery.commits);
    }
    cutover.group_offsets = offsets.of_partition(name);
    cutover
}

/// Lists the first [`MAX_NAMED_GROUPS`] groups, and counts the others.
fn name_groups(ids: &[&str]) -> String {
    if ids.len() <= MAX_NAMED_GROUPS {
        return ids.join(", ");
    }

    let (named, unnamed) = ids.split_at(MAX_NAMED_GROUPS);
    format!("{} and {} more", named.join(", "), unnamed.len())
}

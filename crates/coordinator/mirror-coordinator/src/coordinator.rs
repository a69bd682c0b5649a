//! The coordinator of one mirror. It combines samples of the source with reports of the local partition leaders.
//!
//! Each cycle of its runtime calls, in order: [`MirrorCoordinator::set_topics`], [`MirrorCoordinator::on_sample`],
//! [`MirrorCoordinator::directives`] and [`MirrorCoordinator::on_leaders`]. The runtime stores
//! [`MirrorCoordinator::stored`] before it sends the next directives, commits group offsets or advances a cutover.

mod cutover;
mod groups;
mod recovery_points;

use crate::sample::SourceSample;
use crate::stored::{PartitionName, StoredMirror, StoredPartition};
use metadata::{Mirror, TopicImage};
use protocol::messages::describe_mirrors_response::{
    MirrorProgress, MirroredPartition, MirroredTopic,
};
use protocol::messages::sync_mirror_replicas_request::{MirrorCutover, MirrorReplicaDirective};
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorState};
use recovery_points::PendingSample;
use std::collections::{BTreeMap, BTreeSet};
use types::{CollectMap, Uuid};

/// The state of one mirror's coordinator.
#[derive(Debug, Default)]
pub struct MirrorCoordinator {
    /// The part of the state that a new coordinator starts from.
    pub stored: StoredMirror,
    /// The reports from the last request to the leaders.
    leaders: BTreeMap<PartitionName, MirrorLeaderStatus<'static>>,
    /// The sample of the current cycle, if the source responded.
    latest: Option<SourceSample>,
    /// The time of the last sample that differed from its predecessor, and one of the differences.
    last_change: (i64, String),
    /// For each partition that is behind, the time and end offset of the oldest sample that it has not reached.
    lag_targets: BTreeMap<PartitionName, (i64, i64)>,
    /// The samples that may become the recovery point once all partitions have reached them, oldest first.
    pending: Vec<PendingSample>,
    /// The time of the sample after which each of the source's topics was first listed. A topic that was in the first
    /// listing may have any age.
    first_seen_times: BTreeMap<String, i64>,
    has_listed_topics: bool,
    /// Whether a partition with transactions grew in the last cycle.
    has_new_transactional_records: bool,
    /// The reason why the last sample that was evaluated did not become the recovery point.
    undecided: Option<String>,
}

impl MirrorCoordinator {
    /// Creates a coordinator that continues from `stored`.
    #[must_use]
    pub fn new(stored: StoredMirror) -> Self {
        Self {
            stored,
            ..Self::default()
        }
    }

    /// Sets the topics that the mirror keeps read-only. The topics that a cutover has released stay in its report.
    pub fn set_topics<'a>(
        &mut self,
        now: i64,
        state: MirrorState,
        topics: impl Iterator<Item = &'a TopicImage>,
    ) {
        let mut before = std::mem::take(&mut self.stored.partitions);
        for (topic, (index, _)) in
            topics.flat_map(|topic| std::iter::repeat(topic).zip(topic.partitions_from(0)))
        {
            let (name, topic_id) = ((topic.name().to_string(), index), topic.id().0);
            let known = before
                .remove(&name)
                .filter(|known| known.topic_id == topic_id);
            if known.is_none() {
                self.lag_targets.remove(&name);
                self.leaders.remove(&name);
                if index == 0 && state != MirrorState::Stopping {
                    // Transactions that the recovery point includes may have records in a topic that existed then.
                    self.discard_recovery_points_from(
                        self.first_seen_times
                            .get(&name.0)
                            .copied()
                            .unwrap_or(i64::MIN),
                    );
                }
            }
            let new = || StoredPartition {
                topic_id,
                attach_time: now,
                ..StoredPartition::default()
            };
            self.stored
                .partitions
                .insert(name, known.unwrap_or_else(new));
        }
        if state == MirrorState::Stopping {
            self.stored.partitions.append(&mut before);
        }
        self.clear_discarded_offsets();
        let partitions = &self.stored.partitions;
        self.lag_targets
            .retain(|name, _| partitions.contains_key(name));
    }

    /// Records all topics that the source has after the sample of this `time`, whether they are mirrored or not.
    pub fn set_source_topics<'a>(&mut self, time: i64, topics: impl Iterator<Item = &'a String>) {
        let time = if std::mem::replace(&mut self.has_listed_topics, true) {
            time
        } else {
            i64::MIN
        };
        let mut before = std::mem::take(&mut self.first_seen_times);
        self.first_seen_times = topics
            .map(|name| {
                before
                    .remove_entry(name)
                    .unwrap_or_else(|| (name.clone(), time))
            })
            .collect();
    }

    /// Returns the mirrored partitions, each with whether it is known to have transactions.
    pub fn partitions(&self) -> impl Iterator<Item = (&PartitionName, bool)> {
        self.stored
            .partitions
            .iter()
            .map(|(name, partition)| (name, partition.has_transactions))
    }

    /// Returns whether any partition is known to have transactions.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.partitions()
            .any(|(_, has_transactions)| has_transactions)
    }

    /// Returns whether a mirrored topic has never had a record, or `None` if one of its leaders has not reported.
    #[must_use]
    pub fn is_empty(&self, topic: &TopicImage) -> Option<bool> {
        let leaders = topic
            .partitions_from(0)
            .map(|(index, _)| self.leaders.get(&(topic.name().to_string(), index)));
        Some(
            leaders
                .collect::<Option<Vec<_>>>()?
                .iter()
                .all(|leader| leader.log_end_offset == 0),
        )
    }

    /// Applies a sample of the source, or `None` if the source did not respond.
    pub fn on_sample(&mut self, state: MirrorState, sample: Option<SourceSample>) {
        let previous = self.latest.take();
        let Some(mut sample) = sample else { return };
        if !sample.has_all_groups {
            for (id, group) in &self.stored.groups {
                sample
                    .groups
                    .entry(id.clone())
                    .or_insert_with(|| group.clone());
            }
        }
        if let Some(change) = cutover::find_change(previous.as_ref(), &sample) {
            self.last_change = (sample.time, change);
        }
        for (name, sampled) in &sample.partitions {
            let Some((partition, end)) = self.stored.partitions.get_mut(name).zip(sampled.end())
            else {
                continue;
            };
            (partition.source_start, partition.source_end) = (sampled.start, Some(end));
            self.lag_targets
                .entry(name.clone())
                .or_insert((sample.time, end));
        }
        let active = sample
            .active_groups
            .iter()
            .filter(|_| state == MirrorState::Promoting);
        self.stored.cutover_notes = active
            .map(|id| {
                format!(
                    "group {id} still has members at the source; their later commits are not copied"
                )
            })
            .collect();
        self.stored.source_contact_time = Some(sample.time);
        self.stored.groups.clone_from(&sample.groups);
        self.forget_deleted_groups();
        if state != MirrorState::Paused {
            self.age_recovery_point(
                previous
                    .filter(|_| self.has_new_transactional_records || !self.has_transactions())
                    .map_or(0, |previous| sample.time - previous.time),
            );
            self.add_pending_sample(&sample);
        }
        self.latest = Some(sample);
    }

    /// Returns the directive for the replicas of each partition.
    pub fn directives(&self, mirror: &Mirror) -> impl Iterator<Item = MirrorReplicaDirective> {
        // After a rollback, consumers need the records that the source had at the recovery point.
        let has_transactions = self.has_transactions();
        self.stored.partitions.iter().map(move |(name, partition)| {
            let is_stopping = mirror.state == MirrorState::Stopping;
            let recovery = partition
                .recovery
                .as_ref()
                .filter(|_| !is_stopping || mirror.cutover != CutoverKind::DiscardAll);
            let log_start = match (has_transactions, &self.stored.recovery_point) {
                (true, Some(_)) => recovery.and_then(|point| point.source_start),
                (true, None) => self.oldest_pending_start(name).or(partition.source_start),
                (false, _) => partition.source_start,
            };
            let rollback_offset = match recovery {
                Some(point) if is_stopping => point.offset,
                Some(point) => point.stable_offset,
                None if is_stopping || self.stored.recovery_point.is_some() => 0,
                None => self.next_stable_offset(name),
            };
            MirrorReplicaDirective {
                topic_id: Uuid(partition.topic_id),
                partition_index: name.1,
                rollback_offset,
                has_transactions: partition.has_transactions,
                log_start_offset: log_start
                    .filter(|_| mirror.state.is_fetching())
                    .unwrap_or(-1),
                caught_up_time: partition.caught_up_time.unwrap_or(-1),
                transactions_from: self
                    .oldest_pending_offset(name, true)
                    .unwrap_or(partition.mirrored_end),
                cutover: is_stopping.then(|| MirrorCutover {
                    roll_back: mirror.cutover != CutoverKind::KeepAll,
                    commits: recovery
                        .map(|point| point.commits.clone())
                        .unwrap_or_default(),
                    ..MirrorCutover::default()
                }),
                ..MirrorReplicaDirective::default()
            }
        })
    }

    /// Applies the leaders' responses to the last directives.
    pub fn on_leaders(&mut self, state: MirrorState, leaders: Vec<MirrorLeaderStatus<'static>>) {
        let mut by_id: BTreeMap<_, _> = leaders
            .into_iter()
            .map(|one| ((one.topic_id.0, one.partition_index), one))
            .collect_map();
        self.leaders.clear();
        self.has_new_transactional_records = false;
        let mut has_lost_recovery_point = false;
        for (name, partition) in &mut self.stored.partitions {
            let Some(leader) = by_id.remove(&(partition.topic_id, name.1)) else {
                continue;
            };
            let sampled = self
                .latest
                .as_ref()
                .and_then(|sample| Some((sample.time, sample.partitions.get(name)?.end()?)));
            let is_current = leader.is_verified
                || state == MirrorState::Paused && partition.caught_up_time.is_some();
            let mut targets = sampled
                .into_iter()
                .chain(self.lag_targets.get(name).copied());
            if let Some((time, _)) =
                targets.find(|(_, end)| is_current && leader.mirrored_end_offset >= *end)
            {
                partition.caught_up_time = Some(time);
                self.lag_targets.remove(name);
            }
            self.has_new_transactional_records |=
                partition.has_transactions && leader.mirrored_end_offset > partition.mirrored_end;
            if leader.mirrored_end_offset > partition.mirrored_end {
                partition.last_append_time =
                    Some(leader.last_append_time).filter(|time| *time >= 0);
            }
            partition.mirrored_end = leader.mirrored_end_offset;
            partition.has_transactions |= leader.has_transactions;
            partition.source_end = partition
                .source_end
                .max(Some(leader.source_end_offset).filter(|end| *end >= 0));
            let mut lowest_end = leader.log_end_offset.max(leader.mirrored_end_offset);
            if !leader.last_incident.is_empty() && leader.last_incident != partition.last_incident {
                partition.last_incident = leader.last_incident.to_string();
                if leader.truncation_offset >= 0 {
                    lowest_end = lowest_end.min(leader.truncation_offset);
                    self.stored
                        .truncations
                        .insert(name.clone(), leader.truncation_offset);
                    self.pending.clear();
                }
            }
            has_lost_recovery_point |= partition.has_transactions
                && partition
                    .recovery
                    .as_ref()
                    .is_some_and(|point| lowest_end < point.offset);
            self.leaders.insert(name.clone(), leader);
        }
        // Partitions that have already rolled back depend on the recovery point.
        if state != MirrorState::Stopping {
            if has_lost_recovery_point {
                self.discard_recovery_points_from(i64::MIN);
                self.clear_discarded_offsets();
            }
            self.advance_recovery_point();
        }
        self.check_group_inputs();
    }

    /// Returns the progress to show to users. `read_only` lists the topics that the mirror has not released yet.
    #[must_use]
    pub fn progress(
        &self,
        now: i64,
        mirror: &Mirror,
        read_only: &BTreeSet<&str>,
    ) -> MirrorProgress<'static> {
        let mut topics: Vec<MirroredTopic<'static>> = Vec::new();
        for (name, partition) in &self.stored.partitions {
            let described =
                self.describe_partition(now, name, partition, !read_only.contains(&*name.0));
            match topics.last_mut().filter(|topic| topic.name == name.0) {
                Some(topic) => topic.partitions.push(described),
                None => topics.push(MirroredTopic {
                    name: name.0.clone().into(),
                    partitions: vec![described],
                    ..Default::default()
                }),
            }
        }
        let is_used = mirror.cutover.uses_recovery_point();
        let point = self.stored.recovery_point.as_ref().filter(|_| is_used);
        let stale = self
            .stale_recovery_point_reason()
            .filter(|_| mirror.state.is_fetching());
        MirrorProgress {
            state: mirror.state.name().into(),
            time: now,
            source_contact_time: self.stored.source_contact_time.unwrap_or(-1),
            recovery_point_time: point.map_or(-1, |point| point.time),
            has_exact_group_offsets: point.is_some_and(|point| point.has_exact_groups),
            group_count: i32::try_from(self.stored.groups.len()).unwrap_or(i32::MAX),
            acl_count: i32::try_from(self.stored.copied.acl_count()).unwrap_or(i32::MAX),
            notes: stale
                .into_iter()
                .chain(self.stored.cutover_notes.iter().cloned())
                .map(Into::into)
                .collect(),
            topics,
            failover_refusal: self
                .failover_refusal(CutoverKind::RecentRecoveryPoint)
                .filter(|_| mirror.state != MirrorState::Stopping && !mirror.state.is_finished())
                .unwrap_or_default()
                .into(),
            ..MirrorProgress::default()
        }
    }

    fn describe_partition(
        &self,
        now: i64,
        name: &PartitionName,
        partition: &StoredPartition,
        is_released: bool,
    ) -> MirroredPartition<'static> {
        let leader = self.leaders.get(name);
        let (state, reason) = match leader {
            _ if is_released => (MirrorPartitionState::Stopped.name().into(), "".into()),
            Some(leader) => (leader.state.clone(), leader.reason.clone()),
            None => (
                MirrorPartitionState::Waiting.name().into(),
                "the partition has no leader on this cluster".into(),
            ),
        };
        let is_caught_up = self
            .latest
            .as_ref()
            .is_some_and(|sample| Some(sample.time) == partition.caught_up_time);
        // Producers choose the timestamps, so one from the future says nothing about the lag.
        let last_timestamp = leader
            .map(|leader| leader.last_timestamp)
            .filter(|time| (0..=now).contains(time));
        let complete_until = partition
            .caught_up_time
            .max(last_timestamp)
            .unwrap_or(partition.attach_time);
        let rollback_offset = partition.recovery.as_ref().map_or(0, |point| point.offset);
        MirroredPartition {
            partition_index: name.1,
            state,
            reason,
            last_incident: partition.last_incident.clone().into(),
            source_end_offset: partition.source_end.unwrap_or(-1),
            mirrored_end_offset: partition.mirrored_end,
            time_lag_ms: if is_caught_up || is_released {
                0
            } else {
                (now - complete_until).max(1)
            },
            rollback_offset: if partition.has_transactions {
                rollback_offset
            } else {
                -1
            },
            ..MirroredPartition::default()
        }
    }
}

#[cfg(test)]
mod tests;

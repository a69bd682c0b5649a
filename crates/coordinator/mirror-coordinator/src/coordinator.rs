//! The coordinator of one mirror. It combines samples of the source with reports of the local partition leaders.
//!
//! Each cycle of its runtime calls, in order: [`MirrorCoordinator::set_topics`], [`MirrorCoordinator::on_sample`],
//! [`MirrorCoordinator::directives`] and [`MirrorCoordinator::on_leaders`]. The runtime stores
//! [`MirrorCoordinator::stored`] before it sends the next directives, commits group offsets or advances a cutover.

mod cutover;
mod failover_offsets;
mod groups;
mod links;
pub(crate) mod pending_sample;
mod progress;
mod recovery_points;
mod source_activity;

use crate::sample::SourceSample;
use crate::stored::{StoredMirror, StoredPartition};
use crate::transaction_links::ProducerTopics;
use metadata::{Mirror, TopicImage};
use pending_sample::{NoCut, PendingSample};
use protocol::messages::sync_mirror_replicas_request::{MirrorCutover, MirrorReplicaDirective};
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{CutoverKind, MirrorState, is_exempt_from_rollback};
use source_activity::SourceActivity;
use std::collections::{BTreeMap, BTreeSet};
use types::{TopicPartition, Uuid};

pub use cutover::LeaderNotReady;

/// The leaders' reports, by topic ID and partition index.
type LeaderReports = BTreeMap<(u128, i32), MirrorLeaderStatus<'static>>;

/// The state of one mirror's coordinator.
#[derive(Debug, Default)]
pub struct MirrorCoordinator {
    /// The part of the state that a new coordinator starts from.
    pub stored: StoredMirror,
    /// The reports from the last request to the leaders.
    leaders: BTreeMap<TopicPartition, MirrorLeaderStatus<'static>>,
    /// The sample of the current cycle, if the source responded.
    latest: Option<SourceSample>,
    activity: SourceActivity,
    /// The time between the last two samples, in milliseconds.
    sample_interval_ms: i64,
    producer_topics: ProducerTopics,
    /// The departed topics that are still read-only.
    departing_topics: BTreeSet<String>,
    /// For each partition that is behind, the time and end offset of the oldest sample that it has not reached.
    lag_targets: BTreeMap<TopicPartition, (i64, i64)>,
    /// The samples that may become the recovery point once all partitions have reached them, oldest first.
    pending: Vec<PendingSample>,
    /// The time of the sample after which each of the source's topics was first listed. A topic that was in the first
    /// listing may have any age.
    first_seen_times: BTreeMap<String, i64>,
    has_listed_topics: bool,
    /// Whether a partition with transactions grew in the last cycle.
    has_new_transactional_records: bool,
    /// The reason why the last sample that was evaluated did not become the recovery point.
    undecided: Option<NoCut>,
    /// When a partition was last found to have its first transaction.
    first_transaction_time: Option<i64>,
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
        mirror: &Mirror,
        topics: impl Iterator<Item = &'a TopicImage>,
    ) {
        self.move_departed_partitions(mirror);
        self.departing_topics.clear();

        let mut previous = std::mem::take(&mut self.stored.partitions);
        for topic in topics {
            self.add_topic(now, mirror, topic, &mut previous);
        }

        if mirror.state == MirrorState::Stopping {
            self.stored.partitions.append(&mut previous);
        }
        self.clear_discarded_offsets();
        self.plan_unplanned_partitions(mirror);

        let partitions = &self.stored.partitions;
        self.lag_targets
            .retain(|name, _| partitions.contains_key(name));
    }

    /// Adds the partitions of a read-only topic. Those that were already mirrored are moved out of `previous`.
    fn add_topic(
        &mut self,
        now: i64,
        mirror: &Mirror,
        topic: &TopicImage,
        previous: &mut BTreeMap<TopicPartition, StoredPartition>,
    ) {
        let has_departed = mirror.departed.contains_key(&**topic.name());
        if has_departed {
            self.departing_topics.insert(topic.name().to_string());
        }

        for (index, _) in topic.partitions_from(0) {
            let name = TopicPartition::new(&**topic.name(), index);
            let new = StoredPartition {
                topic_id: topic.id().0,
                attach_time: now,
                ..StoredPartition::default()
            };

            if has_departed {
                self.stored.departed.entry(name).or_insert(new);
                continue;
            }

            let partition = match previous.remove(&name) {
                Some(stored) if stored.topic_id == new.topic_id => stored,
                _ => {
                    self.on_new_partition(&name, mirror.state);
                    new
                }
            };
            self.stored.partitions.insert(name, partition);
        }
    }

    fn move_departed_partitions(&mut self, mirror: &Mirror) {
        let has_departed = |name: &TopicPartition, _: &mut StoredPartition| {
            mirror.departed.contains_key(&*name.topic)
        };
        let departed: Vec<_> = self
            .stored
            .partitions
            .extract_if(.., has_departed)
            .collect();
        if departed.is_empty() {
            return;
        }

        // These partitions fetch no more, so they would never reach the pending samples.
        self.pending.clear();
        self.stored.departed.extend(departed);
    }

    fn on_new_partition(&mut self, name: &TopicPartition, state: MirrorState) {
        self.lag_targets.remove(name);
        self.leaders.remove(name);

        let is_new_topic = name.partition.0 == 0;
        if is_new_topic && state != MirrorState::Stopping {
            // Transactions that the recovery point includes may have records in a topic that existed then.
            let first_seen_time = self.first_seen_times.get(&*name.topic).copied();
            self.discard_recovery_points_from(first_seen_time.unwrap_or(i64::MIN));
        }
    }

    /// Records all topics that the source has after the sample of this `time`, whether they are mirrored or not.
    pub fn set_source_topics<'a>(&mut self, time: i64, topics: impl Iterator<Item = &'a String>) {
        let time = if self.has_listed_topics {
            time
        } else {
            i64::MIN
        };
        self.has_listed_topics = true;

        let mut previous = std::mem::take(&mut self.first_seen_times);
        for topic in topics {
            let (topic, first_seen_time) = match previous.remove_entry(topic) {
                Some(entry) => entry,
                None => (topic.clone(), time),
            };
            self.first_seen_times.insert(topic, first_seen_time);
        }
    }

    /// Returns the mirrored partitions, each with whether it has transactions that a failover may have to remove.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicPartition, bool)> {
        self.stored
            .partitions
            .iter()
            .map(|(name, partition)| (name, partition.can_roll_back(name)))
    }

    /// Returns whether any partition has transactions that a failover may have to remove.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.partitions()
            .any(|(_, has_transactions)| has_transactions)
    }

    /// Returns whether a cutover has taken topics out of the mirror that are not writable yet.
    #[must_use]
    pub fn has_departing_topics(&self) -> bool {
        !self.departing_topics.is_empty()
    }

    /// Returns the partitions of the departed topics that are still read-only.
    fn departing_partitions(&self) -> impl Iterator<Item = (&TopicPartition, &StoredPartition)> {
        let departed = self.stored.departed.iter();

        departed.filter(|(name, _)| self.departing_topics.contains(&*name.topic))
    }

    fn has_departing_transactions(&self) -> bool {
        self.departing_partitions()
            .any(|(name, partition)| partition.can_roll_back(name))
    }

    /// Returns a partition that is mirrored or has departed.
    fn partition(&self, name: &TopicPartition) -> Option<&StoredPartition> {
        self.stored
            .partitions
            .get(name)
            .or_else(|| self.stored.departed.get(name))
    }

    /// Returns when a partition joined the mirror.
    #[must_use]
    pub fn attach_time(&self, name: &TopicPartition) -> Option<i64> {
        Some(self.partition(name)?.attach_time)
    }

    /// Returns whether the leaders have last reported a marker that did not bump its producer's epoch (KIP-890).
    #[must_use]
    pub fn has_old_producers(&self) -> bool {
        let mut fragments = self
            .leaders
            .values()
            .flat_map(|leader| &leader.transactions);

        fragments.any(|fragment| {
            fragment.marker_offset >= 0 && fragment.marker_epoch <= fragment.producer_epoch
        })
    }

    /// Returns the producers whose transactions the leaders have reported last.
    #[must_use]
    pub fn recent_producers(&self) -> BTreeSet<i64> {
        let fragments = self
            .leaders
            .values()
            .flat_map(|leader| &leader.transactions);

        fragments.map(|fragment| fragment.producer_id).collect()
    }

    /// Returns whether a mirrored topic has never had a record, or `None` if one of its leaders has not reported.
    #[must_use]
    pub fn is_empty(&self, topic: &TopicImage) -> Option<bool> {
        let mut is_empty = true;

        for (index, _) in topic.partitions_from(0) {
            let leader = self
                .leaders
                .get(&TopicPartition::new(&**topic.name(), index))?;
            if leader.log_end_offset != 0 {
                is_empty = false;
            }
        }

        Some(is_empty)
    }

    /// Applies a sample of the source, or `None` if the source did not respond.
    pub fn on_sample(&mut self, state: MirrorState, sample: Option<SourceSample>) {
        // Clear the last sample even if there is no new one, so that no promotion relies on outdated offsets.
        let previous = self.latest.take();
        let Some(mut sample) = sample else { return };

        if !sample.has_all_groups {
            self.add_unread_groups(&mut sample);
        }
        self.activity.record(previous.as_ref(), &sample);
        self.sample_interval_ms = previous.map_or(0, |previous| sample.time - previous.time);

        self.record_source_offsets(&sample);
        self.stored.source_contact_time = Some(sample.time);
        self.stored.is_last_sample_inconsistent = !sample.is_consistent;
        if state.is_fetching() {
            self.stored.fetching_contact_time = Some(sample.time);
        }
        self.stored.missing_input_note = None;
        self.set_source_groups(&sample);
        self.link_sampled_transactions(&sample);

        if state != MirrorState::Paused {
            // The recovery point expires because it holds back compaction and tiering. While no partition with
            // transactions grows, it does not age, so that an idle mirror keeps it.
            if self.has_new_transactional_records {
                self.age_recovery_point(self.sample_interval_ms);
            }
            self.add_pending_sample(&sample);
        }

        self.latest = Some(sample);
    }

    /// Stores the sampled start and end offset of each partition that was available.
    fn record_source_offsets(&mut self, sample: &SourceSample) {
        for (name, sampled) in &sample.partitions {
            let Some(partition) = self.stored.partitions.get_mut(name) else {
                continue;
            };
            let Some(end) = sampled.end() else { continue };

            partition.source_start = sampled.start;
            partition.source_end = Some(end);
            // Keep an older target that is still unreached. A partition with a steady lag would never reach a
            // target that moves with each sample.
            self.lag_targets
                .entry(name.clone())
                .or_insert((sample.time, end));
        }
    }

    /// Completes a sample with the last known offsets of the groups that it lacks.
    fn add_unread_groups(&self, sample: &mut SourceSample) {
        for (id, group) in &self.stored.groups {
            if sample.groups.contains_key(id) {
                continue;
            }

            let mut group = group.clone();
            group
                .offsets
                .retain(|name, _| !self.stored.departed.contains_key(name));
            if !group.offsets.is_empty() {
                sample.groups.insert(id.clone(), group);
            }
        }
    }

    /// Replaces the stored groups with those of `sample`, except for their offsets in departing topics.
    fn set_source_groups(&mut self, sample: &SourceSample) {
        self.record_moved_groups();
        let before = std::mem::replace(&mut self.stored.groups, sample.groups.clone());

        // Departing topics are no longer sampled, but their offsets have yet to be committed.
        for (id, mut group) in before {
            group
                .offsets
                .retain(|name, _| self.departing_topics.contains(&*name.topic));
            if group.offsets.is_empty() {
                continue;
            }

            match self.stored.groups.get_mut(&id) {
                Some(sampled) => sampled.offsets.append(&mut group.offsets),
                None => {
                    self.stored.groups.insert(id, group);
                }
            }
        }

        // The source forgets idle producers, so it cannot vouch for the time since an old recovery point.
        self.stored.plain_groups.clear();
        if self.has_recent_recovery_point(sample.time) {
            let plain = sample.groups.keys().filter(|id| sample.is_plain_group(id));
            self.stored.plain_groups.extend(plain.cloned());
        }

        self.forget_deleted_groups();
    }

    /// Returns the directive for the replicas of each read-only partition.
    pub fn directives(&self, mirror: &Mirror) -> impl Iterator<Item = MirrorReplicaDirective> {
        let has_transactions = self.has_transactions();

        let partitions = self
            .stored
            .partitions
            .iter()
            .chain(self.departing_partitions());
        partitions
            .map(move |(name, partition)| self.directive(mirror, name, partition, has_transactions))
    }

    /// Returns what the replicas of a partition must know: its rollback offset, and its cutover once it is stopping.
    fn directive(
        &self,
        mirror: &Mirror,
        name: &TopicPartition,
        partition: &StoredPartition,
        mirror_has_transactions: bool,
    ) -> MirrorReplicaDirective {
        let topic = &*name.topic;
        let state = mirror.state_of(topic);
        // The leader must keep reporting the transactions that overlap the samples that it has yet to reach.
        let unreached_offset = self.oldest_unreached_offset(name);

        let mut directive = MirrorReplicaDirective {
            topic_id: Uuid(partition.topic_id),
            partition_index: name.partition.0,
            has_transactions: partition.has_transactions,
            caught_up_time: partition.caught_up_time.unwrap_or(-1),
            transactions_from: unreached_offset.unwrap_or(partition.mirrored_end),
            ..MirrorReplicaDirective::default()
        };

        if state == MirrorState::Stopping {
            let cutover = partition
                .cutover
                .as_ref()
                .expect("set_topics has planned the cutover");
            let keeps_all = mirror.cutover_of(topic) == CutoverKind::KeepAll;

            directive.rollback_offset = cutover.offset;
            directive.cutover = Some(MirrorCutover {
                roll_back: !keeps_all && !is_exempt_from_rollback(topic),
                commits: cutover.commits.clone(),
                ..MirrorCutover::default()
            });
        } else {
            directive.rollback_offset = self.stable_offset(name, partition);
        }

        if state.is_fetching() {
            let log_start = self.log_start_to_follow(name, partition, mirror_has_transactions);
            directive.log_start_offset = log_start.unwrap_or(-1);
        }

        directive
    }

    /// Returns the offset below which no failover changes a record of the partition.
    fn stable_offset(&self, name: &TopicPartition, partition: &StoredPartition) -> i64 {
        match &partition.recovery {
            Some(point) => point.stable_offset,
            // The partition is newer than the recovery point.
            None if self.stored.recovery_point.is_some() => 0,
            None => self.next_stable_offset(name),
        }
    }

    /// Returns the source's log start offset at the oldest time to which a failover may return. After a rollback,
    /// consumers need the records that the source had then.
    fn log_start_to_follow(
        &self,
        name: &TopicPartition,
        partition: &StoredPartition,
        mirror_has_transactions: bool,
    ) -> Option<i64> {
        // An application deletes its repartition records as soon as it has committed them, so a group that returns to
        // the recovery point would miss them even without transactions.
        let keeps_processed_input = config::is_repartition_topic(&name.topic)
            && self
                .stored
                .source_contact_time
                .is_some_and(|time| self.has_recent_recovery_point(time));

        if !mirror_has_transactions && !keeps_processed_input {
            partition.source_start
        } else if self.stored.recovery_point.is_some() {
            let start = partition.recovery.as_ref()?.source_start?;
            let earlier = keeps_processed_input.then(|| self.earlier_repartition_offset(name));
            Some(start.min(earlier.flatten().unwrap_or(start)))
        } else {
            self.oldest_pending_start(name).or(partition.source_start)
        }
    }

    /// Applies the leaders' responses to the last directives.
    pub fn on_leaders(&mut self, state: MirrorState, leaders: Vec<MirrorLeaderStatus<'static>>) {
        let mut reports = LeaderReports::new();
        for leader in leaders {
            reports.insert((leader.topic_id.0, leader.partition_index), leader);
        }

        self.leaders.clear();
        let has_lost_recovery_point = self.apply_mirrored_reports(state, &mut reports);
        self.link_reported_transactions();
        self.apply_departed_reports(&mut reports);

        // The report of a cutover shows the recovery point that it has used.
        if state != MirrorState::Stopping {
            if has_lost_recovery_point {
                self.discard_recovery_points_from(i64::MIN);
                self.clear_discarded_offsets();
            }
            self.advance_recovery_point();
        }
        self.check_group_inputs();
    }

    /// Takes the reports of the mirrored partitions out of `reports` and applies them. Returns whether a partition that
    /// can roll back now ends, or was truncated, below the recovery point.
    fn apply_mirrored_reports(&mut self, state: MirrorState, reports: &mut LeaderReports) -> bool {
        self.has_new_transactional_records = false;
        let mut has_lost_recovery_point = false;

        // The partitions are taken out so that the rest of the state can change while they are updated.
        let mut partitions = std::mem::take(&mut self.stored.partitions);
        for (name, partition) in &mut partitions {
            let Some(leader) = reports.remove(&(partition.topic_id, name.partition.0)) else {
                continue;
            };

            // These two compare the report with the partition's state before it.
            self.update_lag(state, name, partition, &leader);
            self.observe_transactions(name, partition, &leader);

            let truncation = apply_report(partition, &leader);
            if let Some(offset) = truncation {
                self.stored.truncations.insert(name.clone(), offset);
                // The pending samples may cover records that the truncation has removed.
                self.pending.clear();
            }

            has_lost_recovery_point |= partition.can_roll_back(name)
                && is_below_recovery_point(partition, &leader, truncation);
            self.leaders.insert(name.clone(), leader);
        }
        self.stored.partitions = partitions;

        has_lost_recovery_point
    }

    /// Updates how many of the source's oldest records a partition lacks, and when it was last caught up.
    fn update_lag(
        &mut self,
        state: MirrorState,
        name: &TopicPartition,
        partition: &mut StoredPartition,
        leader: &MirrorLeaderStatus<'_>,
    ) {
        let sampled_end = end_in_sample(self.latest.as_ref(), name);
        // Without a current sample, the source may have deleted the missing records too.
        if let Some(source_start) = partition.source_start
            && sampled_end.is_some()
            && state != MirrorState::Stopping
        {
            partition.missing_oldest = (leader.log_start_offset - source_start).max(0);
        }

        let lag_target = self.lag_targets.get(name).copied();
        if let Some(time) = reached_sample_time(state, partition, leader, [sampled_end, lag_target])
        {
            partition.caught_up_time = Some(time);
            self.lag_targets.remove(name);
        }
    }

    /// Records whether a report shows new records that can roll back, or the partition's first transaction.
    fn observe_transactions(
        &mut self,
        name: &TopicPartition,
        partition: &StoredPartition,
        leader: &MirrorLeaderStatus<'_>,
    ) {
        let has_grown = leader.mirrored_end_offset > partition.mirrored_end;
        self.has_new_transactional_records |= has_grown && partition.can_roll_back(name);

        if leader.has_transactions && !partition.has_transactions {
            self.first_transaction_time = self.stored.source_contact_time;
        }
    }

    /// Takes the reports of the departed partitions out of `reports` and applies them.
    fn apply_departed_reports(&mut self, reports: &mut LeaderReports) {
        for (name, partition) in &mut self.stored.departed {
            let Some(leader) = reports.remove(&(partition.topic_id, name.partition.0)) else {
                continue;
            };

            if let Some(offset) = apply_report(partition, &leader) {
                self.stored.truncations.insert(name.clone(), offset);
            }
            self.leaders.insert(name.clone(), leader);
        }
    }
}

/// Returns whether a partition ends below its recovery point, or has had a `truncation` to an offset below it.
fn is_below_recovery_point(
    partition: &StoredPartition,
    leader: &MirrorLeaderStatus<'_>,
    truncation: Option<i64>,
) -> bool {
    let Some(point) = &partition.recovery else {
        return false;
    };

    let end = leader.log_end_offset.max(leader.mirrored_end_offset);
    end < point.offset || truncation.is_some_and(|offset| offset < point.offset)
}

/// Returns the time of the first of `targets` that a partition has reached, if its records are verified. Each target is
/// the time of a sample and the partition's end offset in it.
fn reached_sample_time(
    state: MirrorState,
    partition: &StoredPartition,
    leader: &MirrorLeaderStatus<'_>,
    targets: [Option<(i64, i64)>; 2],
) -> Option<i64> {
    let was_verified = state == MirrorState::Paused && partition.caught_up_time.is_some();
    if !leader.is_verified && !was_verified {
        return None;
    }

    let mut targets = targets.into_iter().flatten();
    let (time, _) = targets.find(|(_, end)| leader.mirrored_end_offset >= *end)?;
    Some(time)
}

/// Returns the time of a sample, and a partition's end offset in it.
fn end_in_sample(sample: Option<&SourceSample>, name: &TopicPartition) -> Option<(i64, i64)> {
    let sample = sample?;
    let end = sample.partitions.get(name)?.end()?;

    Some((sample.time, end))
}

/// Copies a leader's report, and returns the offset of a truncation that it reports for the first time.
fn apply_report(partition: &mut StoredPartition, leader: &MirrorLeaderStatus<'_>) -> Option<i64> {
    if leader.mirrored_end_offset > partition.mirrored_end {
        partition.last_append_time = Some(leader.last_append_time).filter(|time| *time >= 0);
    }
    partition.mirrored_end = leader.mirrored_end_offset;
    partition.has_transactions |= leader.has_transactions;

    if leader.source_end_offset >= 0 {
        partition.source_end = partition.source_end.max(Some(leader.source_end_offset));
    }

    let is_new_incident =
        !leader.last_incident.is_empty() && leader.last_incident != partition.last_incident;
    if !is_new_incident {
        return None;
    }

    partition.last_incident = leader.last_incident.to_string();
    Some(leader.truncation_offset).filter(|offset| *offset >= 0)
}

#[cfg(test)]
mod tests;

//! Describes a mirror's progress to its users.

use super::MirrorCoordinator;
use crate::stored::StoredPartition;
use crate::verification::describe_missing_start;
use metadata::Mirror;
use protocol::messages::describe_mirrors_response::{
    MirrorProgress, MirroredPartition, MirroredTopic,
};
use protocol::mirror::{CutoverKind, KEEP_ALL_CAVEAT, MirrorPartitionState, MirrorState};
use std::collections::{BTreeMap, BTreeSet};
use types::TopicPartition;

impl MirrorCoordinator {
    /// Returns the progress to show to users. `read_only` lists the topics that the mirror has not released yet.
    #[must_use]
    pub fn progress(
        &self,
        now: i64,
        mirror: &Mirror,
        read_only: &BTreeSet<&str>,
    ) -> MirrorProgress<'static> {
        let mut progress = MirrorProgress {
            state: mirror.state.name().into(),
            time: now,
            source_contact_time: self.stored.source_contact_time.unwrap_or(-1),
            group_count: i32::try_from(self.stored.groups.len()).unwrap_or(i32::MAX),
            acl_count: i32::try_from(self.stored.copied.acl_count()).unwrap_or(i32::MAX),
            topics: self.describe_topics(now, mirror, read_only),
            atomicity_caveat: self.atomicity_caveat().unwrap_or_default().into(),
            ..MirrorProgress::default()
        };

        if let Some(point) = &self.stored.recovery_point
            && mirror.cutover.uses_recovery_point()
        {
            progress.recovery_point_time = point.time;
            progress.has_exact_group_offsets = point.has_exact_groups;
        }

        if mirror.cutover == CutoverKind::KeepAll {
            progress.atomicity_caveat = KEEP_ALL_CAVEAT.into();
        }

        let can_cut_over = mirror.state != MirrorState::Stopping && !mirror.state.is_finished();
        if can_cut_over {
            let refusal = self
                .failover_refusal(CutoverKind::RecentRecoveryPoint)
                .or_else(|| self.offsets_refusal(|_| true));
            progress.failover_refusal = refusal.unwrap_or_default().into();
            progress.topic_links = self.topic_links();
        }

        progress.notes = self
            .notes(mirror, read_only)
            .into_iter()
            .map(Into::into)
            .collect();
        progress
    }

    /// Returns the notes that the progress shows about the recovery point, the cutover and missing records.
    fn notes(&self, mirror: &Mirror, read_only: &BTreeSet<&str>) -> Vec<String> {
        let mut notes = Vec::new();
        if mirror.state.is_fetching() {
            notes.extend(self.stale_recovery_point_reason());
        }
        if matches!(mirror.state, MirrorState::Mirroring | MirrorState::Paused) {
            notes.extend(self.old_offsets_note());
        }
        notes.extend(self.stored.missing_input_note.clone());
        notes.extend(self.stored.cutover_notes.iter().cloned());
        notes.extend(self.missing_start_notes(read_only));
        notes
    }

    /// Describes the read-only partitions that lack the source's oldest records.
    fn missing_start_notes(&self, read_only: &BTreeSet<&str>) -> Vec<String> {
        let mut notes = Vec::new();

        for (name, partition) in &self.stored.partitions {
            if let Some(start) = partition.source_start
                && partition.missing_oldest > 0
                && read_only.contains(&*name.topic)
            {
                let missing = start..start + partition.missing_oldest;
                notes.push(describe_missing_start(name, missing));
            }
        }
        notes
    }

    /// Describes the mirrored and the departed topics. The partitions of one that is not `read_only` count as stopped.
    fn describe_topics(
        &self,
        now: i64,
        mirror: &Mirror,
        read_only: &BTreeSet<&str>,
    ) -> Vec<MirroredTopic<'static>> {
        let mut topics: BTreeMap<&str, MirroredTopic<'static>> = BTreeMap::new();

        for (name, partition) in self.stored.partitions.iter().chain(&self.stored.departed) {
            let topic_name = &*name.topic;
            let earlier_cutover = mirror.departed.get(topic_name);

            let mut described = self.describe_partition(now, name, partition);
            if !read_only.contains(topic_name) {
                described.state = MirrorPartitionState::Stopped.name().into();
                described.reason = "".into();
                described.time_lag_ms = 0;
            } else if earlier_cutover.is_some()
                && described.state == MirrorPartitionState::Stopped.name()
            {
                // The mirror's state does not say when a departed topic is writable, so its partitions do.
                described.state = MirrorPartitionState::Waiting.name().into();
                described.reason = "waiting for the topic's other partitions and its groups".into();
            }

            let topic = topics.entry(topic_name).or_insert_with(|| MirroredTopic {
                name: topic_name.to_owned().into(),
                earlier_cutover: earlier_cutover.map_or("", |kind| kind.name()).into(),
                ..MirroredTopic::default()
            });
            topic.partitions.push(described);
        }

        topics.into_values().collect()
    }

    /// Describes a partition from its stored progress and its leader's last report, if there is one.
    fn describe_partition(
        &self,
        now: i64,
        name: &TopicPartition,
        partition: &StoredPartition,
    ) -> MirroredPartition<'static> {
        let mut described = MirroredPartition {
            partition_index: name.partition.0,
            state: MirrorPartitionState::Waiting.name().into(),
            reason: "the partition has no leader on this cluster".into(),
            last_incident: partition.last_incident.clone().into(),
            source_end_offset: partition.source_end.unwrap_or(-1),
            mirrored_end_offset: partition.mirrored_end,
            missing_oldest: partition.missing_oldest,
            time_lag_ms: self.time_lag_ms(now, name, partition),
            ..MirroredPartition::default()
        };

        if let Some(leader) = self.leaders.get(name) {
            described.state = leader.state.clone();
            described.reason = leader.reason.clone();
        }

        if self.has_later_commits(name, partition) {
            described.rollback_offset = partition.recovery.as_ref().map_or(0, |point| point.offset);
        } else if partition.has_transactions {
            described.rollback_offset = partition.mirrored_end;
        }

        described
    }

    fn time_lag_ms(&self, now: i64, name: &TopicPartition, partition: &StoredPartition) -> i64 {
        let latest_time = self.latest.as_ref().map(|sample| sample.time);
        if latest_time.is_some() && latest_time == partition.caught_up_time {
            return 0;
        }

        // Producers choose the timestamps, so one from the future says nothing about the lag.
        let last_timestamp = self.leaders.get(name).map(|leader| leader.last_timestamp);
        let last_timestamp = last_timestamp.filter(|time| (0..=now).contains(time));

        let complete_until = partition.caught_up_time.max(last_timestamp);
        (now - complete_until.unwrap_or(partition.attach_time)).max(1)
    }
}

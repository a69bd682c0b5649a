//! Unclean recovery (KIP-966): elects the replica with the most complete log when the ISR and the eligible leader
//! replicas (ELR) offer no leader, and removes damaged replicas from both sets.
//!
//! It also elects the eligible leader replicas of Thalweg brokers. One that has not crashed leads as soon as it has
//! reported its log. One that has crashed is a witness, whose log is compared with the others first.
//!
//! Brokers report the log of every leaderless partition, and damage whenever they find it. This state is
//! not stored in the metadata log. After a controller failover, brokers send their reports again, and the known
//! witnesses (see `recovery_choice`) are the ELR and the last known leader. A new controller may wait longer, but it
//! elects no worse.

mod operator;

use crate::log_report::{LogCondition, LogReport};
use crate::partition_change::{LastResort, LeaderElectionType, PartitionChangeSpec};
use crate::recovery_choice::{Presence, ReplicaState, choose};
use crate::recovery_state::RecoveryEvent;
use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::is_thalweg_incarnation;
use metadata::{
    MetadataChanges, PartitionCondition, PartitionRegistration, TopicImage, is_online_dir,
};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{BrokerEpoch, MonotonicTime, NodeId, TopicPartition, Uuid};

/// The maximum number of partitions that one call checks. The next call continues with the remaining partitions.
const MAX_PARTITIONS_PER_CALL: usize = 5_000;

impl Controller {
    /// Applies a record to the image, and updates the recovery state.
    pub(crate) fn apply_and_track(&mut self, record: &MetadataRecord<'_>) {
        // The state of a changed partition before the change.
        let mut changed_partition = None;
        if let MetadataRecord::PartitionChange(change) = record {
            let key = (change.topic_id, change.partition_id);
            if let Some((_, before)) = self.find_partition(key) {
                changed_partition = Some((key, before.clone()));
            }
        }

        self.recovery
            .track_brokers_and_configs(record, self.image.topics());
        self.image.apply(record, &mut MetadataChanges::default());

        if let Some((key, before)) = changed_partition {
            self.track_witnesses(key, &before);
        }
    }

    pub(crate) fn find_partition(
        &self,
        (id, index): (Uuid, i32),
    ) -> Option<(&TopicImage, &PartitionRegistration)> {
        let topic = self.image.topics().by_id(id)?;
        Some((topic, topic.partition(index)?))
    }

    /// Updates a partition's witnesses after a partition change. A witness is a replica that was dropped from the ISR
    /// and the ELR while the partition could not commit, so that it had all committed records.
    fn track_witnesses(&mut self, key: (Uuid, i32), before: &PartitionRegistration) {
        let Some((topic, after)) = self.find_partition(key) else {
            return;
        };

        let dropped = dropped_candidates(before, after);
        if dropped.is_empty() && !self.recovery.is_tracked(key) {
            return;
        }

        let min_isr = self.min_isr(topic).unwrap_or(1).min(after.min_isr_cap());
        let can_commit = after.isr.len() >= min_isr;
        let has_leader = after.leader != NodeId::NONE;
        // A new leader from outside the ISR and the ELR may have a log that differs from the witnesses' logs.
        let has_unclean_leader = has_leader && !is_candidate(before, after.leader);
        // Once the partition commits records again, the witnesses no longer have all of them.
        if (has_leader && can_commit) || has_unclean_leader {
            self.recovery.forget(key);
            return;
        }

        // A replica that is dropped while the ISR is large enough to commit can miss later records.
        let new_witnesses = if can_commit { Vec::new() } else { dropped };
        let after = after.clone();
        self.recovery
            .update_witnesses(key, new_witnesses, before, &after);
    }

    /// Stores a broker's log reports, and returns the records that remove its damaged replicas from the ISR and ELR.
    pub(crate) fn handle_log_reports(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        reports: Vec<LogReport>,
    ) -> Vec<VersionedRecord> {
        // Keep one report per partition, because each change is computed from the state before the request.
        let reports: BTreeMap<_, _> = reports
            .into_iter()
            .map(|report| (report.partition, report))
            .collect();

        let mut records = Vec::new();
        for report in reports.into_values() {
            records.extend(self.handle_log_report(node, epoch, report));
        }
        records
    }

    /// Stores the report of one replica. Returns the record that removes the replica from the ISR and ELR, if it must
    /// leave them.
    fn handle_log_report(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        report: LogReport,
    ) -> Option<VersionedRecord> {
        let key = report.partition;
        let (topic, partition) = self.find_partition(key)?;
        if !partition.replicas.contains(&node) {
            return None;
        }

        let change = self.damaged_replica_change(topic, partition, node, &report);
        // A replica that leaves the ISR for a rebuild is about to discard its log, which also counts as a loss.
        let has_lost_records = change.is_some()
            || matches!(
                report.condition,
                LogCondition::Incomplete | LogCondition::Unreadable
            );
        // A log does not change during a leaderless epoch. Any other report may already be out of date.
        let is_current =
            partition.leader == NodeId::NONE && partition.leader_epoch == report.leader_epoch;

        if has_lost_records {
            self.recovery.record_loss(key, node);
        }
        if is_current {
            self.recovery.add_report(node, epoch, report);
        }

        change.map(|record| self.partition_record(key, record))
    }

    /// Returns the change that removes the replica on `node` from the ISR and ELR, if its report calls for that. The
    /// only available copy stays, and keeps serving what is intact.
    fn damaged_replica_change(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        node: NodeId,
        report: &LogReport,
    ) -> Option<PartitionChangeRecord> {
        let can_lead = |other: NodeId| other != node && self.can_lead(partition, other);

        let has_other_replicas = partition.replicas.len() > 1;
        let must_leave = match report.condition {
            // A corrupt batch is patched in place, so it alone does not remove the replica (RFC 0003).
            LogCondition::Intact
            | LogCondition::Recovered
            | LogCondition::Corrupt
            | LogCondition::Absent => false,
            LogCondition::Incomplete | LogCondition::Unreadable => has_other_replicas,
            LogCondition::NeedsRebuild => {
                let is_current = report.leader_epoch == partition.leader_epoch;
                is_current && partition.isr.iter().copied().any(can_lead)
            }
        };
        if !must_leave {
            return None;
        }

        let spec = PartitionChangeSpec {
            damaged: Some(node),
            // For a rebuild, the broker is about to discard its log. The new leader epoch makes the leader forget the
            // replica's progress, so that it cannot add the empty replica to the ISR.
            starts_new_epoch: report.condition == LogCondition::NeedsRebuild,
            ..PartitionChangeSpec::default()
        };
        let (_, record) = self.build_partition_change(topic, partition, spec, can_lead)?;
        Some(record)
    }

    /// Completes a partition change with its topic ID, partition index and record version.
    pub(crate) fn partition_record(
        &self,
        (topic_id, partition_id): (Uuid, i32),
        record: PartitionChangeRecord,
    ) -> VersionedRecord {
        let record = PartitionChangeRecord {
            partition_id,
            topic_id,
            ..record
        };
        (record.into(), self.metadata_version().partition_version())
    }

    /// Elects leaders for the leaderless partitions that can now have one, and returns what changed for each partition.
    /// Call this several times per second; most calls return immediately.
    pub fn recover_partitions(
        &mut self,
        now: MonotonicTime,
    ) -> ControllerResult<Vec<(TopicPartition, RecoveryEvent)>> {
        let mut result = ControllerResult::response_only(Vec::new());

        let Some(first) = self
            .recovery
            .start_or_resume_check(now, self.image.topics())
        else {
            return result;
        };

        let image = self.image.clone();
        let leaderless = image
            .topics()
            .partitions_in_from(PartitionCondition::Leaderless, first);
        for (checked, (topic, index, partition)) in leaderless.enumerate() {
            if checked == MAX_PARTITIONS_PER_CALL {
                let next = TopicPartition::new(Arc::clone(topic.name()), index);
                self.recovery.suspend_check(next);
                break;
            }

            self.recover_partition(topic, index, partition, &mut result);
        }

        result
    }

    /// Adds the record that elects a leader for a leaderless partition, if it can have one now, and any event.
    fn recover_partition(
        &mut self,
        topic: &TopicImage,
        index: i32,
        partition: &PartitionRegistration,
        result: &mut ControllerResult<Vec<(TopicPartition, RecoveryEvent)>>,
    ) {
        let key = (topic.id(), index);
        let elect = self.election_type_for(topic);
        let (last_resort, event) = self.advance_recovery(key, partition, elect);
        if let Some(event) = event {
            let name = TopicPartition::new(Arc::clone(topic.name()), index);
            result.response.push((name, event));
        }

        let spec = PartitionChangeSpec {
            elect,
            last_resort,
            ..PartitionChangeSpec::default()
        };
        if let Some((next, record)) = self.change_partition(topic, partition, spec)
            && next.leader != NodeId::NONE
        {
            result.records.push(self.partition_record(key, record));
        }
    }

    /// Decides whether a leaderless partition gets a leader on the basis of log reports now.
    fn advance_recovery(
        &mut self,
        key: (Uuid, i32),
        partition: &PartitionRegistration,
        elect: LeaderElectionType,
    ) -> (LastResort, Option<RecoveryEvent>) {
        if !self.compares_logs(partition) {
            return (LastResort::ByMetadata, None);
        }

        let replicas = self.replica_states(key, partition);
        if let Some(decision) = decide_by_eligible_replicas(partition, &replicas, elect) {
            return (decision, None);
        }

        let choice = choose(&replicas, elect);
        let timeout_ms = self.settings.unclean_recovery_timeout_ms;
        self.recovery.decide(key, choice, timeout_ms)
    }

    /// Returns whether elections from outside the ISR and ELR are based on log reports. Otherwise they follow Kafka's
    /// rules, because there is only one log or all replicas are on Apache Kafka brokers.
    pub(crate) fn compares_logs(&self, partition: &PartitionRegistration) -> bool {
        partition.replicas.len() > 1
            && partition
                .replicas
                .iter()
                .any(|node| self.sends_reports(*node))
    }

    pub(crate) fn sends_reports(&self, node: NodeId) -> bool {
        self.image
            .broker(node)
            .is_some_and(|broker| is_thalweg_incarnation(broker.record.incarnation_id))
    }

    /// Returns the state of each replica, starting with the last known leader.
    fn replica_states(
        &self,
        key: (Uuid, i32),
        partition: &PartitionRegistration,
    ) -> Vec<ReplicaState<'_>> {
        let mut replicas = Vec::new();
        for node in &partition.replicas {
            replicas.push(self.replica_state(key, partition, *node));
        }

        replicas.sort_by_key(|replica| !partition.last_known_elr.contains(&replica.node));
        replicas
    }

    /// Combines the metadata with what is known about the log of the replica on `node`.
    fn replica_state(
        &self,
        key: (Uuid, i32),
        partition: &PartitionRegistration,
        node: NodeId,
    ) -> ReplicaState<'_> {
        let broker = self.image.broker(node);
        let report = broker.and_then(|broker| self.recovery.report(key, broker));

        // The metadata may not say yet that the log directory is lost. There is nothing to wait for, or to elect.
        let has_no_log = report.is_some_and(|report| report.condition == LogCondition::Absent);
        let presence = if has_no_log {
            Presence::Offline
        } else {
            self.presence(partition, node)
        };

        let has_lost_records = self.recovery.has_lost_records(key, node);
        let is_tracked = self.recovery.is_witness(key, node);
        // A reported loss removes a replica from the two lists in the metadata, but not from the tracked witnesses.
        let is_witness = partition.elr.contains(&node)
            || partition.last_known_elr.contains(&node)
            || (is_tracked && !has_lost_records);

        ReplicaState {
            node,
            presence,
            is_witness,
            has_lost_records,
            report,
        }
    }

    /// Returns whether the replica on `node` is online, and if not, whether its report can be expected soon.
    fn presence(&self, partition: &PartitionRegistration, node: NodeId) -> Presence {
        if self.can_lead(partition, node) {
            return if self.sends_reports(node) {
                Presence::Online
            } else {
                Presence::OnlineWithoutReports
            };
        }

        let Some(broker) = self.image.broker(node) else {
            return Presence::Offline;
        };
        let has_dir = is_online_dir(partition.directory_of(node), &broker.record.log_dirs);
        // No report can be expected from an offline log directory or from an Apache Kafka broker.
        if !has_dir || !self.sends_reports(node) {
            return Presence::Offline;
        }

        if self.recovery.is_starting(node) {
            return Presence::Starting;
        }

        let last_contact = self
            .last_heartbeat(node)
            .unwrap_or(self.recovery.activated_at);
        let deadline = last_contact.plus_millis(self.settings.unclean_recovery_timeout_ms);
        if self.recovery.now() < deadline {
            Presence::RecentlySeen
        } else {
            Presence::Offline
        }
    }
}

/// Returns whether `node` is in the ISR or the ELR.
fn is_candidate(partition: &PartitionRegistration, node: NodeId) -> bool {
    partition.isr.contains(&node) || partition.elr.contains(&node)
}

/// Returns the replicas that a change has removed from both the ISR and the ELR.
fn dropped_candidates(
    before: &PartitionRegistration,
    after: &PartitionRegistration,
) -> Vec<NodeId> {
    let mut dropped = after.replicas.clone();
    dropped.retain(|node| is_candidate(before, *node) && !is_candidate(after, *node));
    dropped
}

/// Elects an intact member of the ISR, or of the ELR if the ISR is empty, or decides to wait for a member's report.
/// Returns `None` if the logs must be compared instead.
fn decide_by_eligible_replicas(
    partition: &PartitionRegistration,
    replicas: &[ReplicaState<'_>],
    elect: LeaderElectionType,
) -> Option<LastResort> {
    let members = if partition.isr.is_empty() {
        &partition.elr
    } else {
        &partition.isr
    };
    let mut eligible = replicas.to_vec();
    eligible.retain(|replica| members.contains(&replica.node));

    // `replicas` starts with the last known leader. Elect in the order of the assignment instead, as Kafka does.
    for node in &partition.replicas {
        if eligible
            .iter()
            .any(|replica| replica.node == *node && replica.is_intact())
        {
            return Some(LastResort::Elect(*node));
        }
    }

    let has_eligible_log = eligible
        .iter()
        .any(|replica| replica.electable_log().is_some());
    // A member is known to have had all committed records, so its report is worth waiting for. An unclean election
    // accepts data loss, and waits only for a member that is online.
    let waits_for_eligible = if elect == LeaderElectionType::Unclean {
        eligible.iter().any(ReplicaState::can_lead)
    } else {
        !eligible.is_empty()
    };
    if waits_for_eligible && !has_eligible_log {
        return Some(LastResort::Deferred);
    }

    None
}

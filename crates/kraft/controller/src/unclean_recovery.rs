//! Unclean recovery (KIP-966): elects the replica with the most complete log when the ISR and the eligible leader
//! replicas (ELR) offer no leader, and removes damaged replicas from both sets.
//!
//! It also elects the eligible leader replicas of Thalweg brokers. One that has not crashed leads as soon as it has
//! reported its log. One that has crashed is a witness, whose log is compared with the others first.
//!
//! Brokers report the log of every leaderless partition, and damage whenever they find it. The state in this module is
//! not stored in the metadata log. After a controller failover, brokers send their reports again, and the known
//! witnesses (see `choice`) are the ELR and the last known leader. A new controller may wait longer, but it elects no
//! worse.

mod choice;
mod operator;

use crate::log_report::{LogCondition, LogReport};
use crate::partition_change::{LastResort, LeaderElectionType, PartitionChangeSpec};
use crate::sweep::first_partition;
use crate::{Controller, ControllerResult, VersionedRecord};
use choice::{Choice, Presence, ReplicaState, choose};
use metadata::is_thalweg_incarnation;
use metadata::{
    BrokerRegistration, MetadataChanges, PartitionCondition, PartitionRegistration, TopicImage,
    Topics, is_online_dir,
};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{BrokerEpoch, MonotonicTime, NodeId, TopicPartition, Uuid};

pub use choice::RecoveryBlocker;

/// The longest time between two checks of the leaderless partitions. A report or a broker change triggers one sooner.
const CHECK_INTERVAL_MS: i64 = 2_000;
/// The maximum number of partitions that one call checks. The next call continues with the remaining partitions.
const MAX_PARTITIONS_PER_CALL: usize = 5_000;

/// A change in the recovery of a partition, for the operator's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryEvent {
    /// A replica outside the ISR and the ELR was elected.
    Elected {
        /// The new leader.
        leader: NodeId,
        /// The log end offset that each replica reported.
        log_end_offsets: Vec<(i32, i64)>,
    },
    /// The partition stays offline.
    Blocked(RecoveryBlocker),
}

/// The active controller's knowledge about partitions that are, or may soon be, without a leader.
#[derive(Debug)]
pub(crate) struct RecoveryState {
    partitions: BTreeMap<(Uuid, i32), PartitionRecovery>,
    /// The brokers that have registered and have not been unfenced since.
    starting: BTreeSet<NodeId>,
    pub(crate) activated_at: MonotonicTime,
    /// Whether this node had no contact with an earlier active controller, as after a power cut.
    pub(crate) is_cold_start: bool,
    /// The time of the latest call to [`Controller::recover_partitions`].
    now: MonotonicTime,
    /// When the leaderless partitions are checked next. `None` if a check is due.
    next_check: Option<MonotonicTime>,
    /// The partition at which the check in progress continues.
    resume_at: Option<TopicPartition>,
}

impl RecoveryState {
    pub(crate) fn new(now: MonotonicTime) -> Self {
        Self {
            partitions: BTreeMap::new(),
            starting: BTreeSet::new(),
            activated_at: now,
            is_cold_start: false,
            now,
            next_check: None,
            resume_at: None,
        }
    }

    /// Returns the partition at which the check in progress continues, or starts a new check if one is due. A new check
    /// first forgets the deleted topics.
    fn start_or_resume_check(&mut self, topics: &Topics) -> Option<TopicPartition> {
        if self.resume_at.is_some() {
            return self.resume_at.take();
        }
        if self.next_check.is_some_and(|due| self.now < due) {
            return None;
        }

        self.next_check = Some(self.now.plus_millis(CHECK_INTERVAL_MS));
        self.partitions
            .retain(|(topic_id, _), _| topics.by_id(*topic_id).is_some());
        Some(first_partition())
    }
}

#[derive(Debug, Default)]
struct PartitionRecovery {
    /// The replicas that left the ISR and the ELR after the partition stopped committing records.
    witnesses: BTreeSet<NodeId>,
    /// The replicas that have reported the loss of committed records, or are about to discard their log.
    lost: BTreeSet<NodeId>,
    /// The reports for the current leader epoch, each with the epoch of the broker that sent it.
    reports: BTreeMap<NodeId, (BrokerEpoch, LogReport)>,
    /// Since when a leader could have been elected, had the controller not waited for further reports.
    waiting_since: Option<MonotonicTime>,
    /// The latest blocker that was returned as an event.
    blocker: Option<RecoveryBlocker>,
}

impl PartitionRecovery {
    /// Accepts `choice`, unless it awaits further reports and the wait has not timed out. Returns an event for an
    /// election or a new blocker.
    fn decide(
        &mut self,
        choice: Result<Choice, RecoveryBlocker>,
        now: MonotonicTime,
        timeout_ms: i64,
    ) -> (LastResort, Option<RecoveryEvent>) {
        let choice = match choice {
            Ok(choice) => choice,
            Err(blocker) => return (LastResort::Deferred, self.set_blocker(blocker)),
        };

        let waiting_since = *self.waiting_since.get_or_insert(now);
        let deadline = waiting_since.plus_millis(timeout_ms);
        if !choice.awaited.is_empty() && now < deadline {
            return (LastResort::Deferred, None);
        }

        let log_end_offsets = self
            .reports
            .iter()
            .map(|(node, (_, report))| (node.0, report.log_end.0));
        let event = RecoveryEvent::Elected {
            leader: choice.leader,
            log_end_offsets: log_end_offsets.collect(),
        };
        (LastResort::Elect(choice.leader), Some(event))
    }

    /// Forgets the witnesses and reports that a partition change has invalidated.
    fn forget_outdated(&mut self, before: &PartitionRegistration, after: &PartitionRegistration) {
        self.witnesses.retain(|node| {
            // A replica in another log directory may have been re-created empty.
            let has_same_dir = after.directory_of(*node) == before.directory_of(*node);
            has_same_dir && after.replicas.contains(node)
        });

        // A report is valid only for the leader epoch in which it was created.
        if after.leader_epoch != before.leader_epoch {
            self.reports.clear();
            self.waiting_since = None;
            self.blocker = None;
        }
    }

    /// Ends the wait for reports. Returns an event unless `blocker` is the one that was last reported.
    fn set_blocker(&mut self, blocker: RecoveryBlocker) -> Option<RecoveryEvent> {
        self.waiting_since = None;
        if self.blocker.as_ref() == Some(&blocker) {
            return None;
        }

        self.blocker = Some(blocker.clone());
        Some(RecoveryEvent::Blocked(blocker))
    }
}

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

        self.track_brokers_and_configs(record);
        self.image.apply(record, &mut MetadataChanges::default());

        if let Some((key, before)) = changed_partition {
            self.track_witnesses(key, &before);
        }
    }

    /// Updates the recovery state for a record that concerns a broker or a config.
    fn track_brokers_and_configs(&mut self, record: &MetadataRecord<'_>) {
        match record {
            MetadataRecord::RegisterBroker(broker) => {
                self.recovery.starting.insert(NodeId(broker.broker_id));
            }
            MetadataRecord::BrokerRegistrationChange(change) => {
                self.recovery.starting.remove(&NodeId(change.broker_id));
                // The change may allow an election, so check the leaderless partitions without delay.
                self.recovery.next_check = None;
            }
            // With a lower minimum, a leader can commit records that the witnesses do not have.
            MetadataRecord::Config(config) if config.name == "min.insync.replicas" => {
                for recovery in self.recovery.partitions.values_mut() {
                    recovery.witnesses.clear();
                }
            }
            _ => {}
        }
    }

    fn find_partition(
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
        if dropped.is_empty() && !self.recovery.partitions.contains_key(&key) {
            return;
        }

        let min_isr = self.min_isr(topic).unwrap_or(1).min(after.min_isr_cap());
        let can_commit = after.isr.len() >= min_isr;
        let has_leader = after.leader != NodeId::NONE;
        // A new leader from outside the ISR and the ELR may have a log that differs from the witnesses' logs.
        let has_unclean_leader = has_leader && !is_candidate(before, after.leader);
        // Once the partition commits records again, the witnesses no longer have all of them.
        if (has_leader && can_commit) || has_unclean_leader {
            self.recovery.partitions.remove(&key);
            return;
        }

        let after = after.clone();
        let recovery = self.recovery.partitions.entry(key).or_default();
        // A replica that is dropped while the ISR is large enough to commit can miss later records.
        if !can_commit {
            recovery.witnesses.extend(dropped);
        }
        recovery.forget_outdated(before, &after);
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
            let recovery = self.recovery.partitions.entry(key).or_default();
            recovery.lost.insert(node);
        }
        if is_current {
            let recovery = self.recovery.partitions.entry(key).or_default();
            recovery.reports.insert(node, (epoch, report));
            self.recovery.next_check = None;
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
        self.recovery.now = now;
        let mut result = ControllerResult::response_only(Vec::new());

        let Some(first) = self.recovery.start_or_resume_check(self.image.topics()) else {
            return result;
        };

        let image = self.image.clone();
        let leaderless = image
            .topics()
            .partitions_in_from(PartitionCondition::Leaderless, first);
        for (checked, (topic, index, partition)) in leaderless.enumerate() {
            if checked == MAX_PARTITIONS_PER_CALL {
                self.recovery.resume_at =
                    Some(TopicPartition::new(Arc::clone(topic.name()), index));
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
        let recovery = self.recovery.partitions.entry(key).or_default();
        recovery.decide(choice, self.recovery.now, timeout_ms)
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
        let recovery = self.recovery.partitions.get(&key);

        let mut replicas = Vec::new();
        for node in &partition.replicas {
            replicas.push(self.replica_state(partition, *node, recovery));
        }

        replicas.sort_by_key(|replica| !partition.last_known_elr.contains(&replica.node));
        replicas
    }

    fn replica_state<'r>(
        &self,
        partition: &PartitionRegistration,
        node: NodeId,
        recovery: Option<&'r PartitionRecovery>,
    ) -> ReplicaState<'r> {
        let broker_epoch = self.image.broker(node).map(BrokerRegistration::epoch);
        let report = match recovery.and_then(|recovery| recovery.reports.get(&node)) {
            // If the broker has restarted since its report, the log may have changed.
            Some((report_epoch, report)) if Some(*report_epoch) == broker_epoch => Some(report),
            _ => None,
        };

        // The metadata may not say yet that the log directory is lost. There is nothing to wait for, or to elect.
        let has_no_log = report.is_some_and(|report| report.condition == LogCondition::Absent);
        let presence = if has_no_log {
            Presence::Offline
        } else {
            self.presence(partition, node)
        };

        let has_lost_records = recovery.is_some_and(|recovery| recovery.lost.contains(&node));
        let is_tracked = recovery.is_some_and(|recovery| recovery.witnesses.contains(&node));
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

        if self.recovery.starting.contains(&node) {
            return Presence::Starting;
        }

        let last_contact = self
            .last_heartbeat(node)
            .unwrap_or(self.recovery.activated_at);
        let deadline = last_contact.plus_millis(self.settings.unclean_recovery_timeout_ms);
        if self.recovery.now < deadline {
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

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
use crate::sweep::{PartitionCursor, first_partition};
use crate::{Controller, ControllerResult, VersionedRecord};
use choice::{Presence, ReplicaState, choose};
use metadata::is_thalweg_incarnation;
use metadata::{
    MetadataChanges, PartitionCondition, PartitionRegistration, TopicImage, is_online_dir,
};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::{BTreeMap, BTreeSet};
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
    resume_at: Option<PartitionCursor>,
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

impl Controller {
    /// Applies a record to the image, and updates the recovery state.
    pub(crate) fn apply_and_track(&mut self, record: &MetadataRecord<'_>) {
        let before = match record {
            MetadataRecord::PartitionChange(change) => {
                let key = (change.topic_id, change.partition_id);
                self.find_partition(key)
                    .map(|(_, partition)| (key, partition.clone()))
            }
            MetadataRecord::RegisterBroker(broker) => {
                self.recovery.starting.insert(NodeId(broker.broker_id));
                None
            }
            MetadataRecord::BrokerRegistrationChange(change) => {
                self.recovery.starting.remove(&NodeId(change.broker_id));
                self.recovery.next_check = None;
                None
            }
            // With a lower minimum, a leader can commit records that the witnesses do not have.
            MetadataRecord::Config(config) if config.name == "min.insync.replicas" => {
                self.recovery
                    .partitions
                    .values_mut()
                    .for_each(|recovery| recovery.witnesses.clear());
                None
            }
            _ => None,
        };
        self.image.apply(record, &mut MetadataChanges::default());
        if let Some((key, before)) = before {
            self.track_witnesses(key, &before);
        }
    }

    fn find_partition(
        &self,
        (id, index): (Uuid, i32),
    ) -> Option<(&TopicImage, &PartitionRegistration)> {
        let topic = self.image.topics().by_id(id)?;
        Some((topic, topic.partition(index)?))
    }

    /// Updates a partition's witnesses after a partition change.
    fn track_witnesses(&mut self, key: (Uuid, i32), before: &PartitionRegistration) {
        let Some((topic, after)) = self.find_partition(key) else {
            return;
        };
        let was_candidate = |node: &NodeId| before.isr.contains(node) || before.elr.contains(node);
        let is_dropped = |node: &NodeId| {
            was_candidate(node) && !after.isr.contains(node) && !after.elr.contains(node)
        };
        let dropped: Vec<NodeId> = after.replicas.iter().copied().filter(is_dropped).collect();
        if dropped.is_empty() && !self.recovery.partitions.contains_key(&key) {
            return;
        }
        let can_commit =
            after.isr.len() >= self.min_isr(topic).unwrap_or(1).min(after.min_isr_cap());
        // A new leader from outside the ISR and the ELR may have a log that differs from the witnesses' logs.
        let is_recovered = after.leader != NodeId::NONE && !was_candidate(&after.leader);
        if can_commit && after.leader != NodeId::NONE || is_recovered {
            self.recovery.partitions.remove(&key);
            return;
        }
        let after = after.clone();
        let recovery = self.recovery.partitions.entry(key).or_default();
        recovery
            .witnesses
            .extend(dropped.into_iter().filter(|_| !can_commit));
        // A replica in another log directory may have been re-created empty.
        recovery
            .witnesses
            .retain(|node| after.directory_of(*node) == before.directory_of(*node));
        recovery
            .witnesses
            .retain(|node| after.replicas.contains(node));
        if after.leader_epoch != before.leader_epoch {
            (recovery.reports, recovery.waiting_since, recovery.blocker) = Default::default();
        }
    }

    /// Stores a broker's log reports, and returns the records that remove its damaged replicas from the ISR and ELR.
    pub(crate) fn handle_log_reports(
        &mut self,
        (node, epoch): (NodeId, BrokerEpoch),
        reports: Vec<LogReport>,
    ) -> Vec<VersionedRecord> {
        // Keep one report per partition, because each change is computed from the state before the request.
        let reports: BTreeMap<_, _> = reports
            .into_iter()
            .map(|report| (report.partition, report))
            .collect();
        let mut records = Vec::new();
        for (key, report) in reports {
            let found = self
                .find_partition(key)
                .filter(|(_, partition)| partition.replicas.contains(&node));
            let Some((topic, partition)) = found else {
                continue;
            };
            let change = self.damaged_replica_change(topic, partition, node, &report);
            let is_lost = change.is_some()
                || matches!(
                    report.condition,
                    LogCondition::Incomplete | LogCondition::Unreadable
                );
            records.extend(change.map(|record| self.partition_record(key, record)));
            let is_current =
                partition.leader == NodeId::NONE && partition.leader_epoch == report.leader_epoch;
            if is_lost {
                self.recovery
                    .partitions
                    .entry(key)
                    .or_default()
                    .lost
                    .insert(node);
            }
            if is_current {
                self.recovery
                    .partitions
                    .entry(key)
                    .or_default()
                    .reports
                    .insert(node, (epoch, report));
                self.recovery.next_check = None;
            }
        }
        records
    }

    fn damaged_replica_change(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        node: NodeId,
        report: &LogReport,
    ) -> Option<PartitionChangeRecord> {
        let can_lead = |other: NodeId| other != node && self.can_lead(partition, other);
        let starts_new_epoch = match report.condition {
            LogCondition::Intact
            | LogCondition::Recovered
            | LogCondition::Corrupt
            | LogCondition::Absent => return None,
            LogCondition::Incomplete | LogCondition::Unreadable if partition.replicas.len() > 1 => {
                false
            }
            // The broker is about to discard its log. The new leader epoch makes the leader forget the replica's
            // progress, so that it cannot add the empty replica to the ISR.
            LogCondition::NeedsRebuild
                if report.leader_epoch == partition.leader_epoch
                    && partition.isr.iter().copied().any(can_lead) =>
            {
                true
            }
            // The replica is the only available copy, and keeps serving what is intact.
            LogCondition::Incomplete | LogCondition::Unreadable | LogCondition::NeedsRebuild => {
                return None;
            }
        };
        let spec = PartitionChangeSpec {
            damaged: Some(node),
            starts_new_epoch,
            ..PartitionChangeSpec::default()
        };
        self.build_partition_change(topic, partition, spec, can_lead)
            .map(|(_, record)| record)
    }

    pub(crate) fn partition_record(
        &self,
        (topic_id, partition_id): (Uuid, i32),
        record: PartitionChangeRecord,
    ) -> VersionedRecord {
        (
            PartitionChangeRecord {
                partition_id,
                topic_id,
                ..record
            }
            .into(),
            self.metadata_version().partition_version(),
        )
    }

    /// Elects leaders for the leaderless partitions that can now have one, and returns what changed for each partition.
    /// Call this several times per second; most calls return immediately.
    pub fn recover_partitions(
        &mut self,
        now: MonotonicTime,
    ) -> ControllerResult<Vec<(TopicPartition, RecoveryEvent)>> {
        self.recovery.now = now;
        let mut result = ControllerResult::response_only(Vec::new());
        if self.recovery.resume_at.is_none()
            && self.recovery.next_check.is_some_and(|due| now < due)
        {
            return result;
        }
        let image = self.image.clone();
        if self.recovery.resume_at.is_none() {
            self.recovery.next_check = Some(now.plus_millis(CHECK_INTERVAL_MS));
            self.recovery
                .partitions
                .retain(|(id, _), _| image.topics().by_id(*id).is_some());
        }
        let first = self
            .recovery
            .resume_at
            .take()
            .unwrap_or_else(first_partition);
        let leaderless = image
            .topics()
            .partitions_in_from(PartitionCondition::Leaderless, first);
        for (checked, (topic, index, partition)) in leaderless.enumerate() {
            if checked == MAX_PARTITIONS_PER_CALL {
                self.recovery.resume_at = Some((std::sync::Arc::clone(topic.name()), index));
                return result;
            }
            let key = (topic.id(), index);
            let elect = self.election_type_for(topic);
            let (last_resort, event) = self.advance_recovery(key, partition, elect);
            let spec = PartitionChangeSpec {
                elect,
                last_resort,
                ..PartitionChangeSpec::default()
            };
            let change = self.build_partition_change(topic, partition, spec, |node| {
                self.can_lead(partition, node)
            });
            let change = change.filter(|(next, _)| next.leader != NodeId::NONE);
            result
                .records
                .extend(change.map(|(_, record)| self.partition_record(key, record)));
            let name = || TopicPartition::new(std::sync::Arc::clone(topic.name()), index);
            result.response.extend(event.map(|event| (name(), event)));
        }
        result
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
        let is_unclean = elect == LeaderElectionType::Unclean;
        let replicas = self.replica_states(key, partition);

        let is_eligible = |node: &NodeId| {
            if partition.isr.is_empty() {
                partition.elr.contains(node)
            } else {
                partition.isr.contains(node)
            }
        };
        let mut eligible = replicas.iter().filter(|replica| is_eligible(&replica.node));

        // Kafka prefers the order of the assignment to the last known leader.
        let is_intact = |node: &&NodeId| {
            eligible
                .clone()
                .any(|replica| replica.node == **node && replica.is_intact())
        };
        if let Some(leader) = partition.replicas.iter().find(is_intact) {
            return (LastResort::Elect(*leader), None);
        }

        let has_eligible_log = eligible
            .clone()
            .any(|replica| replica.electable_log().is_some());
        let is_eligible_online = eligible.clone().any(ReplicaState::can_lead);
        let waits_for_eligible = eligible.next().is_some() && (!is_unclean || is_eligible_online);
        if waits_for_eligible && !has_eligible_log {
            return (LastResort::Deferred, None);
        }

        let choice = choose(&replicas, is_unclean);
        let (now, timeout_ms) = (self.recovery.now, self.settings.unclean_recovery_timeout_ms);
        let recovery = self.recovery.partitions.entry(key).or_default();
        match choice {
            Ok(choice) => {
                let deadline = recovery
                    .waiting_since
                    .get_or_insert(now)
                    .plus_millis(timeout_ms);
                if !choice.awaited.is_empty() && now < deadline {
                    return (LastResort::Deferred, None);
                }
                let ends = recovery
                    .reports
                    .iter()
                    .map(|(node, (_, report))| (node.0, report.log_end.0));
                let event = RecoveryEvent::Elected {
                    leader: choice.leader,
                    log_end_offsets: ends.collect(),
                };
                (LastResort::Elect(choice.leader), Some(event))
            }
            Err(blocker) => {
                recovery.waiting_since = None;
                let is_new = recovery.blocker.replace(blocker.clone()).as_ref() != Some(&blocker);
                (
                    LastResort::Deferred,
                    is_new.then_some(RecoveryEvent::Blocked(blocker)),
                )
            }
        }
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
        let state = |node: &NodeId| {
            let broker_epoch = self
                .image
                .broker(*node)
                .map(metadata::BrokerRegistration::epoch);
            let stored = recovery.and_then(|recovery| recovery.reports.get(node));
            let has_lost_records = recovery.is_some_and(|recovery| recovery.lost.contains(node));
            let is_tracked = recovery.is_some_and(|recovery| recovery.witnesses.contains(node));
            let report = stored
                .filter(|(epoch, _)| Some(*epoch) == broker_epoch)
                .map(|(_, report)| report);

            // The metadata may not say yet that the log directory is lost. There is nothing to wait for, or to elect.
            let has_no_log = report.is_some_and(|report| report.condition == LogCondition::Absent);
            let presence = if has_no_log {
                Presence::Offline
            } else {
                self.presence(partition, *node)
            };

            ReplicaState {
                node: *node,
                presence,
                is_witness: partition.elr.contains(node)
                    || partition.last_known_elr.contains(node)
                    || is_tracked && !has_lost_records,
                has_lost_records,
                report,
            }
        };
        let mut replicas: Vec<_> = partition.replicas.iter().map(state).collect();
        replicas.sort_by_key(|replica| !partition.last_known_elr.contains(&replica.node));
        replicas
    }

    fn presence(&self, partition: &PartitionRegistration, node: NodeId) -> Presence {
        let has_dir = |broker: &metadata::BrokerRegistration| {
            is_online_dir(partition.directory_of(node), &broker.record.log_dirs)
        };
        let last_contact = self
            .heartbeat_times
            .get(&node)
            .map_or(self.recovery.activated_at, |[_, last]| *last);
        if self.can_lead(partition, node) {
            if self.sends_reports(node) {
                Presence::Online
            } else {
                Presence::OnlineWithoutReports
            }
        } else if !self.image.broker(node).is_some_and(has_dir) || !self.sends_reports(node) {
            Presence::Offline
        } else if self.recovery.starting.contains(&node) {
            Presence::Starting
        } else if self.recovery.now
            < last_contact.plus_millis(self.settings.unclean_recovery_timeout_ms)
        {
            Presence::RecentlySeen
        } else {
            Presence::Offline
        }
    }
}

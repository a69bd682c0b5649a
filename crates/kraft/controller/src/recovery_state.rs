//! The active controller's knowledge about the replicas of partitions that need unclean recovery: their log reports,
//! and which of them are witnesses. It is not stored in the metadata log.

use crate::log_report::LogReport;
use crate::partition_change::LastResort;
use crate::recovery_choice::{Choice, RecoveryBlocker};
use crate::resource_types::TOPIC_RESOURCE_TYPE;
use crate::sweep_position::first_partition;
use config::topic_keys;
use metadata::{BrokerRegistration, PartitionRegistration, Topics};
use protocol::metadata_record::MetadataRecord;
use std::collections::{BTreeMap, BTreeSet};
use types::{BrokerEpoch, MonotonicTime, NodeId, TopicPartition, Uuid};

/// The longest time between two checks of the leaderless partitions. A report or a broker change triggers one sooner.
const CHECK_INTERVAL_MS: i64 = 2_000;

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
    /// This replica outside the ISR and the ELR was elected although it has not reported its log.
    ElectedWithoutReport(NodeId),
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
    /// The time of the latest call to [`RecoveryState::start_or_resume_check`].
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
    pub(crate) fn start_or_resume_check(
        &mut self,
        now: MonotonicTime,
        topics: &Topics,
    ) -> Option<TopicPartition> {
        self.now = now;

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

    /// Makes the check in progress continue at `next`.
    pub(crate) fn suspend_check(&mut self, next: TopicPartition) {
        self.resume_at = Some(next);
    }

    pub(crate) fn now(&self) -> MonotonicTime {
        self.now
    }

    /// Returns whether the broker `node` has registered and has not been unfenced since.
    pub(crate) fn is_starting(&self, node: NodeId) -> bool {
        self.starting.contains(&node)
    }

    /// Updates this state for a record that concerns a broker or a config.
    pub(crate) fn track_brokers_and_configs(
        &mut self,
        record: &MetadataRecord<'_>,
        topics: &Topics,
    ) {
        match record {
            MetadataRecord::RegisterBroker(broker) => {
                self.starting.insert(NodeId(broker.broker_id));
            }
            MetadataRecord::BrokerRegistrationChange(change) => {
                self.starting.remove(&NodeId(change.broker_id));
                // The change may allow an election, so check the leaderless partitions without delay.
                self.next_check = None;
            }
            // With a lower minimum, a leader can commit records that the witnesses do not have.
            MetadataRecord::Config(config)
                if config.name == topic_keys::MIN_INSYNC_REPLICAS.name() =>
            {
                let affected = if config.resource_type == TOPIC_RESOURCE_TYPE
                    && let Some(topic) = topics.by_name(&config.resource_name)
                {
                    self.partitions
                        .range_mut((topic.id(), 0)..=(topic.id(), i32::MAX))
                } else {
                    self.partitions.range_mut(..)
                };

                for (_, recovery) in affected {
                    recovery.witnesses.clear();
                }
            }
            _ => {}
        }
    }

    pub(crate) fn is_tracked(&self, key: (Uuid, i32)) -> bool {
        self.partitions.contains_key(&key)
    }

    pub(crate) fn forget(&mut self, key: (Uuid, i32)) {
        self.partitions.remove(&key);
    }

    /// Adds witnesses of a partition, and forgets what its change from `before` to `after` has invalidated.
    pub(crate) fn update_witnesses(
        &mut self,
        key: (Uuid, i32),
        new_witnesses: Vec<NodeId>,
        before: &PartitionRegistration,
        after: &PartitionRegistration,
    ) {
        let recovery = self.partitions.entry(key).or_default();
        recovery.witnesses.extend(new_witnesses);
        recovery.forget_outdated(before, after);
    }

    /// Returns whether the replica on `node` left the ISR and the ELR after its partition stopped committing records.
    pub(crate) fn is_witness(&self, key: (Uuid, i32), node: NodeId) -> bool {
        self.partitions
            .get(&key)
            .is_some_and(|recovery| recovery.witnesses.contains(&node))
    }

    /// Notes that the replica on `node` has lost committed records, or is about to discard its log.
    pub(crate) fn record_loss(&mut self, key: (Uuid, i32), node: NodeId) {
        self.partitions.entry(key).or_default().lost.insert(node);
    }

    pub(crate) fn has_lost_records(&self, key: (Uuid, i32), node: NodeId) -> bool {
        self.partitions
            .get(&key)
            .is_some_and(|recovery| recovery.lost.contains(&node))
    }

    /// Stores a report for the current leader epoch, and makes a check of the leaderless partitions due.
    pub(crate) fn add_report(&mut self, node: NodeId, epoch: BrokerEpoch, report: LogReport) {
        let recovery = self.partitions.entry(report.partition).or_default();
        recovery.reports.insert(node, (epoch, report));
        self.next_check = None;
    }

    /// Returns the report of the replica on `broker`, unless the broker has restarted since, which may have changed the
    /// log.
    pub(crate) fn report(
        &self,
        key: (Uuid, i32),
        broker: &BrokerRegistration,
    ) -> Option<&LogReport> {
        let (epoch, report) = self.partitions.get(&key)?.reports.get(&broker.node())?;
        (*epoch == broker.epoch()).then_some(report)
    }

    /// Accepts `choice` for a partition, unless it must wait for further reports.
    pub(crate) fn decide(
        &mut self,
        key: (Uuid, i32),
        choice: Result<Choice, RecoveryBlocker>,
        timeout_ms: i64,
    ) -> (LastResort, Option<RecoveryEvent>) {
        let recovery = self.partitions.entry(key).or_default();
        recovery.decide(choice, self.now, timeout_ms)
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

        if !choice.has_report {
            let event = RecoveryEvent::ElectedWithoutReport(choice.leader);
            return (LastResort::Elect(choice.leader), Some(event));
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

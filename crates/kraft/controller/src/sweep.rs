//! The partition sweep: updates leaders and ISRs after a broker or a log directory has gone offline or come back.
//!
//! A broker may have hundreds of thousands of replicas, so the sweep works in batches, between which the controller
//! handles other requests. It has three phases:
//!
//! 1. `Leaders` replaces the leaders that are offline.
//! 2. `Leaderless` elects leaders for the partitions that have none.
//! 3. `Followers` removes the offline followers from the ISRs.
//!
//! Each change is computed from the current metadata, and not from the event that started the sweep. Any change to a
//! broker's state therefore starts the sweep over, and so does a newly active controller, which thereby completes the
//! sweep of its predecessor.
//!
//! Until the sweep reaches a partition, an offline replica stays in its ISR. That is safe, because the replica cannot
//! be elected or complete a reassignment, the leader keeps waiting for it, and its broker cannot register again before
//! it has left every ISR.

use crate::partition_change::PartitionChangeSpec;
use crate::sweep_position::{PartitionSweep, SweepPhase, first_partition};
use crate::{Controller, VersionedRecord};
use metadata::is_thalweg_incarnation;
use metadata::{PartitionCondition, PartitionRegistration, TopicImage};
use std::sync::Arc;
use types::{NodeId, Offset, TopicPartition};

/// The default of [`Settings::partition_changes_per_batch`](crate::settings::Settings::partition_changes_per_batch).
pub const PARTITION_CHANGES_PER_BATCH: usize = 2_500;
/// The number of topics and partitions that a batch may inspect for each change that it may compute.
const VISITS_PER_CHANGE: usize = 20;
/// The sweep pauses while this many batches are uncommitted.
const MAX_UNCOMMITTED_BATCHES: usize = 4;

/// The records of one batch, and the work that it may still do.
struct SweepBatch {
    records: Vec<VersionedRecord>,
    changes_left: usize,
    visits_left: usize,
}

impl SweepBatch {
    /// Counts a visit to a topic or partition. Returns false if the batch must end instead.
    fn try_visit(&mut self) -> bool {
        if self.changes_left == 0 || self.visits_left == 0 {
            return false;
        }

        self.visits_left -= 1;
        true
    }
}

impl Controller {
    /// Starts the sweep, or starts it over.
    pub(crate) fn start_sweep(&mut self) {
        self.sweep = Some(PartitionSweep {
            phase: SweepPhase::Leaders,
            next: first_partition(),
        });
    }

    /// Starts the sweep if an ISR has an offline member and no sweep is in progress.
    pub(crate) fn start_sweep_if_needed(&mut self) {
        if self.sweep.is_none() && !self.offline_isr_members().is_empty() {
            self.start_sweep();
        }
    }

    /// Returns whether [`Controller::continue_sweep`] should be called, given the number of records in the log that are
    /// not committed yet.
    #[must_use]
    pub fn is_sweep_due(&self, uncommitted_records: usize) -> bool {
        if self.sweep.is_none() {
            return false;
        }

        let batch_limit = self.sweep_batch_limit();
        uncommitted_records < batch_limit.saturating_mul(MAX_UNCOMMITTED_BATCHES)
    }

    /// Returns the next batch of leader and ISR changes that brokers going offline or coming back have made necessary.
    /// The first record must be appended at `log_end`, and all of them must be applied before the next call. A batch
    /// may be empty although the sweep is not complete.
    #[must_use]
    pub fn continue_sweep(&mut self, log_end: Offset) -> Vec<VersionedRecord> {
        let Some(sweep) = self.sweep.take() else {
            return Vec::new();
        };

        let limit = self.sweep_batch_limit();
        let mut batch = SweepBatch {
            records: Vec::new(),
            changes_left: limit,
            visits_left: limit.saturating_mul(VISITS_PER_CHANGE),
        };
        let offline = self.offline_isr_members();
        self.sweep = self.fill_batch(sweep, &offline, &mut batch);

        // A controlled shutdown completes only after the other brokers have replayed these changes.
        if !batch.records.is_empty() {
            let last_offset = log_end.plus(batch.records.len() as i64 - 1);
            for node in offline {
                if self.is_shutting_down(node) {
                    self.shutdown_offsets.insert(node, last_offset);
                }
            }
        }

        batch.records
    }

    /// Runs the remaining phases of `sweep` until `batch` is full. Returns where to continue, or `None` if the sweep is
    /// complete.
    fn fill_batch(
        &self,
        sweep: PartitionSweep,
        offline: &[NodeId],
        batch: &mut SweepBatch,
    ) -> Option<PartitionSweep> {
        let mut phase = sweep.phase;
        let mut first = sweep.next;

        loop {
            let interrupted_at = match phase {
                SweepPhase::Leaders | SweepPhase::Followers => {
                    self.sweep_topics(phase, first, offline, batch)
                }
                SweepPhase::Leaderless => self.sweep_leaderless(first, batch),
            };
            if let Some(next) = interrupted_at {
                return Some(PartitionSweep { phase, next });
            }

            phase = phase.next()?;
            first = first_partition();
        }
    }

    /// Returns the number of changes that a batch may compute. An Apache Kafka controller would not complete the sweep
    /// of its predecessor, so there is no limit while one is registered.
    fn sweep_batch_limit(&self) -> usize {
        if self.may_have_kafka_controller() {
            usize::MAX
        } else {
            self.settings.partition_changes_per_batch
        }
    }

    /// Returns whether an Apache Kafka controller is registered, or the `metadata.version` is too old to show that.
    #[must_use]
    pub fn may_have_kafka_controller(&self) -> bool {
        !self.metadata_version().has_controller_registration()
            || self
                .image
                .controllers()
                .any(|other| !is_thalweg_incarnation(other.incarnation_id))
    }

    /// Returns the brokers that have an offline replica in the ISR of a partition with a leader.
    fn offline_isr_members(&self) -> Vec<NodeId> {
        let in_sync = self.image.topics().in_sync_directories();
        in_sync
            .filter(|(node, directory)| !self.can_lead_from(*node, *directory))
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns whether a broker is in the ISR of a partition with a leader.
    pub(crate) fn has_in_sync_replicas(&self, node: NodeId) -> bool {
        self.image
            .topics()
            .in_sync_directories()
            .any(|(other, _)| other == node)
    }

    /// Visits the topics that have a replica on one of the `offline` brokers. Returns where to continue if the batch
    /// ends first.
    fn sweep_topics(
        &self,
        phase: SweepPhase,
        start: TopicPartition,
        offline: &[NodeId],
        batch: &mut SweepBatch,
    ) -> Option<TopicPartition> {
        if offline.is_empty() {
            return None;
        }

        for topic in self.image.topics().iter_from(Arc::clone(&start.topic)) {
            let first = if *topic.name() == start.topic {
                start.partition.0
            } else {
                0
            };
            if !batch.try_visit() {
                return Some(TopicPartition::new(Arc::clone(topic.name()), first));
            }

            if !offline.iter().any(|node| topic.has_replica_on(*node)) {
                continue;
            }

            for (index, partition) in topic.partitions_from(first) {
                if !batch.try_visit() {
                    return Some(TopicPartition::new(Arc::clone(topic.name()), index));
                }
                if self.is_due_in_phase(phase, partition, offline) {
                    self.sweep_partition(topic, index, partition, batch);
                }
            }
        }

        None
    }

    /// Returns whether `phase`, which is `Leaders` or `Followers`, must remove an offline replica from a partition. No
    /// partition belongs to two phases, because a batch can span phases and its records are not applied yet.
    fn is_due_in_phase(
        &self,
        phase: SweepPhase,
        partition: &PartitionRegistration,
        offline: &[NodeId],
    ) -> bool {
        if partition.leader == NodeId::NONE {
            return false;
        }

        let is_offline = |node: NodeId| offline.contains(&node) && !self.can_lead(partition, node);
        let partition_phase = if is_offline(partition.leader) {
            SweepPhase::Leaders
        } else {
            SweepPhase::Followers
        };
        partition_phase == phase && partition.isr.iter().copied().any(is_offline)
    }

    /// Visits the partitions without a leader. Returns where to continue if the batch ends first.
    fn sweep_leaderless(
        &self,
        first: TopicPartition,
        batch: &mut SweepBatch,
    ) -> Option<TopicPartition> {
        let topics = self.image.topics();
        let leaderless = topics.partitions_in_from(PartitionCondition::Leaderless, first);

        for (topic, index, partition) in leaderless {
            if !batch.try_visit() {
                return Some(TopicPartition::new(Arc::clone(topic.name()), index));
            }

            let can_lead = |node: &NodeId| self.can_lead(partition, *node);
            if !partition.isr.is_empty() || partition.replicas.iter().any(can_lead) {
                self.sweep_partition(topic, index, partition, batch);
            }
        }

        None
    }

    /// Adds the change that removes the offline replicas from a partition's ISR, and elects a leader if it needs one.
    fn sweep_partition(
        &self,
        topic: &TopicImage,
        index: i32,
        partition: &PartitionRegistration,
        batch: &mut SweepBatch,
    ) {
        let mut offline = partition.isr.clone();
        offline.retain(|node| !self.can_lead(partition, *node));
        let spec = PartitionChangeSpec {
            offline,
            elect: self.election_type_for(topic),
            ..PartitionChangeSpec::default()
        };

        if let Some((_, record)) = self.change_partition(topic, partition, spec) {
            let record = self.partition_record((topic.id(), index), record);
            batch.records.push(record);
        }
        batch.changes_left -= 1;
    }
}

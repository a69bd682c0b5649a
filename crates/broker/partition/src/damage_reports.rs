//! Reports this node's damaged replicas to the repair task, the controller and the operator. The `rebuild` module
//! replaces those that cannot be patched.

use crate::PartitionRegistry;
use crate::keys::{id_and_index, partition_key};
use crate::lifecycle::{Rebuild, ReplicaEvent, ReplicaState};
use crate::partition::{Partition, ReplicaDamage};
use controller::{LogCondition, LogReport};
use metadata::PartitionRegistration;
use parking_lot::Mutex;
use partition_log::Corruption;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;
use types::{NodeId, Offset, TopicIdPartition, TopicPartition, Uuid};

/// The open partitions that may have corrupt batches or missing segments. The partitions themselves hold the details.
#[derive(Default)]
pub(crate) struct RepairQueue {
    partitions: Mutex<BTreeSet<TopicIdPartition>>,
    damage_found: Notify,
}

impl PartitionRegistry {
    /// Returns the replicas that are damaged or being repaired, including those whose log failed to open.
    pub fn damaged_replicas(&self) -> Vec<(TopicPartition, ReplicaDamage)> {
        let mut open_keys = self.repair_queue.partitions.lock().clone();
        let mut unopenable = Vec::new();
        for (tp, state) in self.lifecycle.lock().unsettled() {
            if let ReplicaState::CatchingUp(rebuild) = state {
                open_keys.insert(partition_key(rebuild.topic_id, tp.partition.0));
            }
            if let ReplicaState::Unopenable(log) = state {
                unopenable.push((tp.clone(), ReplicaDamage::Unreadable(log.error.to_string())));
            }
        }

        let mut partitions = self.suspended_partitions();
        partitions.extend(open_keys.into_iter().filter_map(|key| self.get_by_key(key)));

        let mut damaged = Vec::new();
        for partition in partitions {
            if let Some(damage) = partition.damage() {
                damaged.push((partition.tp.clone(), damage));
            }
        }

        damaged.extend(unopenable);
        damaged
    }

    /// Returns the partitions whose log in log directory `dir` failed to open.
    pub fn unopened_in_dir(&self, dir: usize) -> Vec<TopicPartition> {
        let lifecycle = self.lifecycle.lock();
        let unopenable = lifecycle.unsettled().filter(
            |(_, state)| matches!(state, ReplicaState::Unopenable(log) if log.found.dir == dir),
        );
        unopenable.map(|(tp, _)| tp.clone()).collect()
    }

    /// Returns the partitions that have corrupt batches or missing segments.
    pub fn corrupt_partitions(&self) -> Vec<(TopicIdPartition, Arc<Partition>)> {
        let mut corrupt = Vec::new();
        self.repair_queue.partitions.lock().retain(|key| {
            let Some(partition) = self.get_by_key(*key) else {
                return false;
            };
            if partition.corruptions().is_empty() {
                return false;
            }

            corrupt.push((*key, partition));
            true
        });

        corrupt
    }

    /// Waits until a corrupt batch is found. Returns immediately if one was found since the previous call.
    pub async fn wait_for_corruption(&self) {
        self.repair_queue.damage_found.notified().await;
    }

    /// Records a corrupt batch or a missing segment, and starts its repair.
    pub(crate) fn on_corruption_found(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        corruption: &Corruption,
    ) {
        if !partition.record_corruption(corruption) {
            return;
        }

        let Corruption {
            segment,
            position,
            offset,
            reason,
            ..
        } = corruption;
        tracing::error!(partition = %partition.tp, %offset, %segment, position, reason, "found a corrupt batch; it will be repaired if another replica has an intact copy");
        self.preloader.metrics().replicas.corruptions.add(1);

        self.repair_queue.partitions.lock().insert(key);
        self.repair_queue.damage_found.notify_one();
    }

    /// Starts the repair of the missing segments of a log that has just been opened.
    pub(crate) fn report_missing_segments(&self, key: TopicIdPartition, partition: &Partition) {
        for corruption in partition.missing_segment_damage() {
            self.on_corruption_found(key, partition, &corruption);
        }
    }

    /// Records that corrupt batches were overwritten with intact copies.
    pub fn on_patched(&self, partition: &Partition) {
        self.preloader.metrics().replicas.repairs.add(1);
        self.allow_cleaning(partition);
    }

    pub(crate) fn allow_cleaning(&self, partition: &Partition) {
        if partition.clear_uncleanable() {
            self.preloader
                .metrics()
                .cleaner
                .uncleanable_partitions
                .add(-1);
        }
    }

    /// Records that a log has been opened or created, and reports it if it has lost records. `checkpointed` is the
    /// checkpointed high watermark of a log that existed.
    pub(crate) fn on_log_opened(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        registration: &PartitionRegistration,
        checkpointed: Option<Offset>,
    ) {
        let mut loss = self.find_loss(key.topic_id, partition, checkpointed);
        if let Some(Rebuild { reason, .. }) = &loss {
            let is_replicated = registration.replicas.len() > 1;
            tracing::warn!(partition = %partition.tp, reason, is_replicated, "the replica has lost records");

            if !is_replicated {
                // An only replica has no source for a rebuild, so it continues with the records that it has.
                loss = None;
            }
        }

        self.on_replica_event(&partition.tp, ReplicaEvent::Opened { loss });
        // The lifecycle now records whatever remains of an inherited loss.
        self.inherited_losses.lock().remove(&partition.tp);

        self.report_if_rebuilding(key, partition);
    }

    /// Tells the partition and the controller that its log is incomplete, if the replica is being rebuilt. That is so
    /// after a loss of records, and for a log that replaces a quarantined one.
    fn report_if_rebuilding(&self, key: TopicIdPartition, partition: &Partition) {
        let reason = match self.lifecycle.lock().state(&partition.tp) {
            ReplicaState::CatchingUp(rebuild) => rebuild.reason.clone(),
            _ => return,
        };

        partition.set_rebuilding(Some(reason));
        self.log_reports.send_once(LogReport {
            condition: LogCondition::Incomplete,
            ..partition.log_report(key.topic_id)
        });
    }

    /// Returns the rebuild that a log which has just been opened or created needs, if it lacks committed records.
    fn find_loss(
        &self,
        topic_id: Uuid,
        partition: &Partition,
        checkpointed: Option<Offset>,
    ) -> Option<Rebuild> {
        let rebuild = |end: Offset, reason: String| Rebuild {
            checkpointed_end: Some(end),
            ..Rebuild::new(topic_id, reason)
        };

        if let ReplicaState::DirectoryMissing { end } = self.lifecycle.lock().state(&partition.tp) {
            let reason = format!(
                "the partition directory is missing, but it had records up to offset {end}"
            );
            return Some(rebuild(*end, reason));
        }

        let log_end = partition.log_end();

        // This also applies to a log whose creation was interrupted, which has no checkpoint.
        let inherited = self.inherited_losses.lock().get(&partition.tp).copied();
        if let Some(end) = inherited
            && log_end < end
        {
            let reason =
                format!("the log ends at offset {log_end}, but it had records up to offset {end}");
            return Some(rebuild(end, reason));
        }

        let committed = checkpointed?;

        // With `pagecache` durability, a power loss is expected to lose committed records on every replica.
        if committed <= log_end || !partition.requires_fsync() {
            return None;
        }

        let reason = format!(
            "the log ends at offset {log_end}, but records were committed up to offset {committed}"
        );
        Some(rebuild(committed, reason))
    }

    /// Returns the checkpointed offsets that prove a loss of records which the controller may not know of. See
    /// [`crate::unreported_losses`].
    pub(crate) fn unreported_losses(&self) -> BTreeMap<TopicPartition, Offset> {
        // A loss moves from here to the lifecycle, so it must be looked for in this order.
        let mut losses = self.inherited_losses.lock().clone();

        for (tp, state) in self.lifecycle.lock().unsettled() {
            let end = match state {
                ReplicaState::DirectoryMissing { end } => Some(*end),
                ReplicaState::CatchingUp(rebuild) => {
                    let key = partition_key(rebuild.topic_id, tp.partition.0);
                    let is_known =
                        rebuild.has_left_isr && !self.log_reports.has_unsent_loss(Some(key));
                    if is_known {
                        None
                    } else {
                        rebuild.checkpointed_end
                    }
                }
                _ => None,
            };

            if let Some(end) = end {
                losses.insert(tp.clone(), end);
            }
        }
        losses
    }

    /// Returns those of `partitions` that have an unreported loss.
    pub(crate) fn losses_among<'t>(
        &self,
        partitions: impl IntoIterator<Item = &'t TopicPartition>,
    ) -> Vec<TopicPartition> {
        let mut partitions = partitions.into_iter().peekable();
        if partitions.peek().is_none() {
            return Vec::new();
        }

        let losses = self.unreported_losses();
        partitions
            .filter(|tp| losses.contains_key(tp))
            .cloned()
            .collect()
    }

    /// Forgets the losses of replicas that have been removed, so that no later topic of the same name inherits them.
    pub(crate) fn forget_losses(&self, partitions: &[TopicPartition]) {
        let mut keys = Vec::new();
        for tp in partitions {
            self.inherited_losses.lock().remove(tp);
            keys.push(crate::unreported_losses::checkpoint_key(tp));
        }

        // Each log directory lists all losses.
        for dir in 0..self.dirs.len() {
            self.drop_checkpoint_entries(keys.iter().map(|key| (key, dir)));
        }
    }

    /// Reports the log of a leaderless partition, and completes the rebuild of a replica that has rejoined the ISR.
    /// Call this after `registration` has been applied to the partition.
    pub(crate) fn report_and_finish_rebuild(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        registration: &PartitionRegistration,
    ) {
        if registration.leader == NodeId::NONE && registration.replicas.len() > 1 {
            return self
                .log_reports
                .set_leaderless(partition.log_report(key.topic_id));
        }

        self.log_reports.clear_leaderless(key);
        self.finish_rebuild_if_in_sync(key, partition, registration);
    }

    /// Tells the controller that a leaderless partition has no log on this node, so that an operator can restart the
    /// partition here. While a log directory is offline, the log may still be in it.
    pub(crate) fn report_absent_log(
        &self,
        key: TopicIdPartition,
        registration: &PartitionRegistration,
    ) {
        if registration.leader != NodeId::NONE || self.has_offline_dir() {
            return self.log_reports.clear_leaderless(key);
        }

        let report = LogReport::without_log(
            id_and_index(key),
            registration.leader_epoch,
            LogCondition::Absent,
        );
        self.log_reports.set_leaderless(report);
    }
}

//! Tracks this node's damaged replicas, reports them to the controller, and rebuilds those that cannot be patched.
//!
//! To rebuild a replica, its directory is quarantined by renaming it as a stray, and an empty log replicates the
//! partition from the leader. This happens only while another replica is the leader and this one is in neither the ISR
//! nor the ELR. The quarantined directory is deleted when the replica has rejoined the ISR with the records that the
//! old log was known to have. A replica has at most one quarantined directory while it is being rebuilt.

use super::PartitionRegistry;
use crate::partition::{Partition, ReplicaDamage};
use crate::placement::UnopenedPartition;
use crate::removal::UnsyncedRenames;
use config::NodeConfig;
use controller::{LogCondition, LogReport};
use metadata::{MetadataChanges, MetadataImage, PartitionRegistration};
use parking_lot::Mutex;
use partition_log::{Corruption, DelayedDeletion, LeaderEpochs, LogError, ReleasedFiles};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Notify;
use types::{LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};

/// A partition, identified by topic ID and index.
type PartitionKey = (Uuid, i32);

/// The damaged replicas of a node.
#[derive(Default)]
pub(crate) struct DamagedReplicas {
    /// The partitions that may have corrupt batches.
    corrupt: Mutex<BTreeSet<PartitionKey>>,
    corruption_found: Notify,
    /// The error of each log that failed to open.
    open_errors: Mutex<BTreeMap<TopicPartition, LogError>>,
    /// The unopened logs that were the only eligible leader of their partition when this node crashed. Their last
    /// records may exist nowhere else, and may be newer than the checkpoints.
    sole_copies: Mutex<BTreeSet<TopicPartition>>,
    rebuilds: Mutex<BTreeMap<PartitionKey, Rebuild>>,
    /// The partitions that the checkpoint files list but that have no directory, with the offset up to which they had
    /// records. Empty once startup has finished.
    missing_dirs: Mutex<BTreeMap<TopicPartition, Offset>>,
}

/// A replica that is catching up after losing records.
struct Rebuild {
    reason: String,
    quarantine: Option<Quarantine>,
    /// Whether the metadata has shown the replica outside the ISR since the loss.
    has_left_isr: bool,
}

impl Rebuild {
    fn new(reason: String) -> Rebuild {
        Rebuild {
            reason,
            quarantine: None,
            has_left_isr: false,
        }
    }
}

/// The renamed directory of a damaged log.
struct Quarantine {
    dir: usize,
    path: PathBuf,
    /// The offset up to which the log is known to have had records, and the leader epoch of the last of them.
    known_end: Option<(LeaderEpoch, Offset)>,
}

impl DamagedReplicas {
    pub(crate) fn new(missing_dirs: BTreeMap<TopicPartition, Offset>) -> Self {
        Self {
            missing_dirs: Mutex::new(missing_dirs),
            ..Self::default()
        }
    }

    pub(crate) fn on_open_failure(&self, tp: &TopicPartition, error: &LogError) {
        self.open_errors.lock().insert(tp.clone(), error.clone());
    }

    /// Returns whether the directory of a partition that had records was missing at startup, and is not replaced yet.
    pub(crate) fn has_lost_dir(&self, tp: &TopicPartition) -> bool {
        self.missing_dirs.lock().contains_key(tp)
    }

    pub(crate) fn on_startup_finished(&self) {
        self.missing_dirs.lock().clear();
    }
}

impl PartitionRegistry {
    /// Returns the replicas that are damaged or being repaired, including those whose log failed to open.
    pub fn damaged_replicas(&self) -> Vec<(TopicPartition, ReplicaDamage)> {
        let mut keys = self.damaged.corrupt.lock().clone();
        keys.extend(self.damaged.rebuilds.lock().keys());
        let open = keys
            .into_iter()
            .filter_map(|(id, index)| self.get(id, index));
        let mut all: Vec<_> = open
            .filter_map(|partition| Some((partition.tp.clone(), partition.damage()?)))
            .collect();
        let unopened: Vec<TopicPartition> = self.failed_to_open.lock().keys().cloned().collect();
        let errors = self.damaged.open_errors.lock();
        let reason =
            |tp: &TopicPartition| errors.get(tp).map(LogError::to_string).unwrap_or_default();
        all.extend(
            unopened
                .iter()
                .map(|tp| (tp.clone(), ReplicaDamage::Unreadable(reason(tp)))),
        );
        all
    }

    /// Returns the partitions whose log in log directory `dir` failed to open.
    pub fn unopened_in_dir(&self, dir: usize) -> Vec<TopicPartition> {
        self.failed_to_open
            .lock()
            .iter()
            .filter(|(_, (_, found))| found.dir == dir)
            .map(|(tp, _)| tp.clone())
            .collect()
    }

    /// Returns the partitions that have corrupt batches.
    pub fn corrupt_partitions(&self) -> Vec<(PartitionKey, Arc<Partition>)> {
        let mut all = Vec::new();
        self.damaged.corrupt.lock().retain(|key| {
            let partition = self
                .get(key.0, key.1)
                .filter(|partition| !partition.corruptions().is_empty());
            partition
                .map(|partition| all.push((*key, partition)))
                .is_some()
        });
        all
    }

    /// Waits until a corrupt batch is found. Returns immediately if one was found since the previous call.
    pub async fn wait_for_corruption(&self) {
        self.damaged.corruption_found.notified().await;
    }

    /// Records a corrupt batch and starts its repair.
    pub(crate) fn on_corruption_found(
        &self,
        key: PartitionKey,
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
        self.damaged.corrupt.lock().insert(key);
        self.damaged.corruption_found.notify_one();
    }

    /// Records that corrupt batches were overwritten with intact copies.
    pub fn on_patched(&self, partition: &Partition) {
        self.preloader.metrics().replicas.repairs.add(1);
        self.allow_cleaning(partition);
    }

    fn allow_cleaning(&self, partition: &Partition) {
        if partition.clear_uncleanable() {
            self.preloader
                .metrics()
                .cleaner
                .uncleanable_partitions
                .add(-1);
        }
    }

    /// Asks the controller to remove a corrupt replica from the ISR, so that it can be rebuilt. The controller declines
    /// if no other in-sync replica is available.
    pub fn request_rebuild(&self, topic_id: Uuid, partition: &Partition) {
        if partition.set_needs_rebuild() {
            tracing::warn!(partition = %partition.tp, "cannot repair the corrupt batch in place; asking the controller to remove this replica from the ISR so that it can be rebuilt");
        }
        self.log_reports.send_once(LogReport {
            condition: LogCondition::NeedsRebuild,
            ..partition.log_report(topic_id)
        });
    }

    /// Checks whether a log that has just been opened or created has lost records, and reports it if so. `checkpointed`
    /// is the checkpointed high watermark of an existing log.
    pub(crate) fn check_for_lost_records(
        &self,
        key: PartitionKey,
        partition: &Partition,
        registration: &PartitionRegistration,
        checkpointed: Option<Offset>,
    ) {
        let had_records = self
            .damaged
            .missing_dirs
            .lock()
            .remove(&partition.tp)
            .filter(|_| checkpointed.is_none());
        let (log_end, is_replicated) = (partition.log_end(), registration.replicas.len() > 1);
        let reason = match (had_records, checkpointed) {
            (Some(end), _) => Some(format!(
                "the partition directory is missing, but it had records up to offset {end}"
            )),
            // With `pagecache` durability, a power loss is expected to lose committed records on every replica.
            (None, Some(end)) if end > log_end && partition.requires_fsync() => Some(format!(
                "the log ends at offset {log_end}, but records were committed up to offset {end}"
            )),
            _ => None,
        };
        let mut rebuilds = self.damaged.rebuilds.lock();
        if let Some(reason) = reason {
            tracing::warn!(partition = %partition.tp, reason, is_replicated, "the replica has lost records");
            rebuilds.extend(is_replicated.then(|| (key, Rebuild::new(reason))));
        }
        // A log that replaces a quarantined one has lost its records too.
        let reason = rebuilds.get(&key).map(|rebuild| rebuild.reason.clone());
        drop(rebuilds);
        if reason.is_some() {
            partition.set_rebuilding(reason);
            self.log_reports.send_once(LogReport {
                condition: LogCondition::Incomplete,
                ..partition.log_report(key.0)
            });
        }
    }

    /// Reports the log of a leaderless partition, and completes the rebuild of a replica that has rejoined the ISR.
    /// Call this after `registration` has been applied to the partition.
    pub(crate) fn report_and_finish_rebuild(
        &self,
        key: PartitionKey,
        partition: &Partition,
        registration: &PartitionRegistration,
    ) {
        if registration.leader == NodeId::NONE && registration.replicas.len() > 1 {
            return self.log_reports.set_leaderless(partition.log_report(key.0));
        }
        self.log_reports.clear_leaderless(key);
        let mut rebuilds = self.damaged.rebuilds.lock();
        let Some(rebuild) = rebuilds.get_mut(&key) else {
            return;
        };
        let is_in_sync = registration.isr.contains(&self.node);
        rebuild.has_left_isr |= !is_in_sync;
        // An ISR from before the controller learned of the loss says nothing about this log.
        if !is_in_sync || !rebuild.has_left_isr && self.log_reports.has_unsent_loss(Some(key)) {
            return;
        }
        let quarantine = rebuilds.remove(&key).and_then(|rebuild| rebuild.quarantine);
        drop(rebuilds);
        partition.set_rebuilding(None);
        self.preloader.metrics().replicas.repairs.add(1);
        tracing::info!(partition = %partition.tp, "the damaged replica has been rebuilt and is in sync");
        match quarantine {
            Some(old)
                if old
                    .known_end
                    .is_some_and(|end| partition.has_records_up_to(end)) =>
            {
                self.delete_quarantine(old)
            }
            Some(old) => {
                tracing::warn!(partition = %partition.tp, dir = %old.path.display(), "keeping the damaged log as a stray directory, because it may have records that the leader lacks");
                self.strays.add(old.path, old.dir, false);
            }
            None => {}
        }
    }

    fn delete_quarantine(&self, Quarantine { dir, path, .. }: Quarantine) {
        self.dirs[dir]
            .deletions
            .add(DelayedDeletion::for_dir(path, ReleasedFiles::default(), 0));
    }

    /// Forgets the damage of partitions that have left this node. Their quarantined directories remain as strays.
    pub(crate) fn forget_damage(&self, id: Uuid, index: Option<i32>) {
        self.damaged
            .rebuilds
            .lock()
            .retain(|key, _| key.0 != id || index.is_some_and(|index| index != key.1));
        match index {
            Some(index) => self.log_reports.clear_leaderless((id, index)),
            None => self.log_reports.remove_topic(id),
        }
    }

    /// Quarantines an open, corrupt log if the controller has approved its rebuild. Returns whether the partition
    /// was closed, in which case the caller must create a new log. Call this before `registration` is applied to the
    /// partition.
    pub(crate) fn quarantine_if_approved(
        &self,
        key: PartitionKey,
        partition: &Partition,
        registration: &PartitionRegistration,
    ) -> bool {
        if !self.can_recreate_replica(registration)
            || !partition.needs_rebuild_before(registration.leader_epoch)
        {
            return false;
        }
        let (view, dir) = (partition.view(key.0), partition.log_dir_index());
        let reason = partition
            .damage()
            .map(|damage| damage.to_string())
            .unwrap_or_default();
        self.by_id.write().remove(&key);
        self.allow_cleaning(partition);
        drop(self.close_partition(partition));
        let known_end = (
            view.committed_epoch.unwrap_or(LeaderEpoch::NONE),
            view.high_watermark,
        );
        self.quarantine(key, &partition.tp, dir, Some(known_end), reason);
        true
    }

    /// Renames a damaged log's directory. Returns false if that fails, which takes the log directory offline.
    fn quarantine(
        &self,
        key: PartitionKey,
        tp: &TopicPartition,
        dir: usize,
        known_end: Option<(LeaderEpoch, Offset)>,
        reason: String,
    ) -> bool {
        let (handle, mut renamed) = (&self.dirs[dir], UnsyncedRenames::default());
        let path = self.rename_with_suffix(tp, dir, "stray", &mut renamed);
        self.sync_renamed_dirs(&renamed);
        let invalidate = || handle.mark_offline_on_disk_error(handle.invalidate_wal(tp, key.0));
        let path = match path.and_then(|path| invalidate().map(|()| path)) {
            Ok(path) => path,
            Err(error) => {
                tracing::error!(partition = %tp, %error, "failed to quarantine the damaged log");
                return false;
            }
        };
        tracing::warn!(partition = %tp, dir = %path.display(), reason, "quarantined the damaged log; rebuilding the replica from the leader");
        let new = Quarantine {
            dir,
            path,
            known_end,
        };
        let mut rebuilds = self.damaged.rebuilds.lock();
        match &mut rebuilds
            .entry(key)
            .or_insert_with(|| Rebuild::new(reason))
            .quarantine
        {
            // The log never joined the ISR after the previous quarantine, so it has no records of its own.
            Some(_) => self.delete_quarantine(new),
            none => *none = Some(new),
        }
        true
    }

    /// Handles the changed partitions whose logs failed to open. Quarantines and returns those that can be rebuilt
    /// now, and reports the others to the controller. A log that is the only replica is left untouched.
    pub(crate) fn review_unopened_logs<'i>(
        &self,
        config: &NodeConfig,
        image: &'i MetadataImage,
        changes: &MetadataChanges,
    ) -> Vec<UnopenedPartition<'i>> {
        let mut failed = self.failed_to_open.lock().clone();
        failed.retain(|tp, (id, found)| {
            changes.has_partition(*id, tp.partition.0) && !self.dirs[found.dir].is_offline()
        });
        let mut rebuilt = Vec::new();
        for (tp, (id, found)) in failed {
            let key = (id, tp.partition.0);
            self.log_reports.clear_leaderless(key);
            let registration = image
                .topics()
                .by_id(id)
                .and_then(|topic| topic.partition(key.1));
            let registration = registration
                .filter(|one| one.replicas.len() > 1 && one.replicas.contains(&self.node));
            let error = self.damaged.open_errors.lock().get(&tp).cloned();
            let Some((registration, error)) = registration.zip(error) else {
                continue;
            };
            if !self.can_recreate_replica(registration) {
                let mut eligible = [
                    &registration.isr,
                    &registration.elr,
                    &registration.last_known_elr,
                ]
                .into_iter()
                .flatten();
                let is_sole =
                    eligible.next() == Some(&self.node) && eligible.all(|node| *node == self.node);
                if is_sole && !found.is_clean_shutdown {
                    self.damaged.sole_copies.lock().insert(tp);
                }
                self.report_unopened_log(key, registration, found.high_watermark, &error);
                continue;
            }
            let (dir, end) = (
                &self.dirs[found.dir].dir,
                found.high_watermark.max(found.recovery_point),
            );
            let epochs = LeaderEpochs::load(dir.disk().as_ref(), &dir.partition_dir(&tp).path())
                .unwrap_or_default();
            let was_sole_copy = self.damaged.sole_copies.lock().remove(&tp);
            let known_end = epochs
                .epoch_for_offset(end.plus(-1))
                .filter(|_| !was_sole_copy)
                .map(|epoch| (epoch, end));
            self.failed_to_open.lock().remove(&tp);
            self.damaged.open_errors.lock().remove(&tp);
            if self.quarantine(key, &tp, found.dir, known_end, error.to_string()) {
                // Override the report that the replica is lost, which may still be on its way to the controller.
                let assigned =
                    Some(registration.directory_of(self.node)).filter(|id| !id.is_reserved_dir());
                assigned
                    .into_iter()
                    .for_each(|directory| self.assignments.add(key, directory));
                let settings = self.resolve_config(config, image, &tp.topic);
                rebuilt.push(UnopenedPartition {
                    tp,
                    id,
                    registration,
                    settings,
                });
            }
        }
        rebuilt
    }

    fn report_unopened_log(
        &self,
        partition: PartitionKey,
        registration: &PartitionRegistration,
        high_watermark: Offset,
        error: &LogError,
    ) {
        // Any controller, including Kafka's, treats a replica in the lost directory as offline (KIP-858).
        if registration.directory_of(self.node) != Uuid::LOST_DIR {
            self.assignments.add(partition, Uuid::LOST_DIR);
        }
        // The records may be intact, so the replica stays eligible to lead after a restart.
        if matches!(error, LogError::Disk(_) | LogError::LegacyFormat { .. }) {
            return;
        }
        let report = LogReport {
            partition,
            leader_epoch: registration.leader_epoch,
            condition: LogCondition::Unreadable,
            log_start: Offset::ZERO,
            log_end: Offset::ZERO,
            high_watermark,
            epochs: Vec::new(),
        };
        if registration.leader == NodeId::NONE {
            self.log_reports.set_leaderless(report);
        } else if registration.isr.contains(&self.node) || registration.elr.contains(&self.node) {
            self.log_reports.send_once(report);
        }
    }
}

//! Replica placement on this node. This module decides which log directory gets a new partition, which of several
//! directories with the same name belongs to a partition, and which partitions are in a missing log directory.
//!
//! If the metadata assigns a partition to a log directory (KIP-858), the partition is opened or created only in that
//! directory. Re-creating it elsewhere would silently lose acknowledged records.
//!
//! When this node's controller creates a partition, the partition's first metadata record already names a log directory
//! ([`LogDirAssigner`]). If such a partition is not found at startup, it is either in the named directory or was never
//! created. It is opened or created when that directory is available again, even after several restarts.
//!
//! A partition can lack an assigned log directory only if another controller created it. For example, Kafka's
//! controller assigns none until the broker reports where it placed the partition. Such a partition is created at
//! startup only if all log directories from the node's last registration are present. A missing directory might contain
//! the partition, so in that case the partition is marked LOST. The mark is also stored in the metadata, because the
//! next startup will not know which directories existed.
//!
//! A lost partition is opened wherever it is found, but is never re-created. In contrast, Kafka re-creates it whenever
//! no configured directory is offline, even if the directory that contains it was removed from `log.dirs`.
//!
//! There is one exception, which allows a disk to be replaced. If the partition no longer depends on this replica's
//! data, the replica is re-created and replicates from its leader ([`PartitionRegistry::can_recreate_replica`]).

use super::{LeftoverFutureLog, PartitionRegistry};
use crate::found_dir::FoundPartitionDir;
use crate::keys::partition_key;
use crate::lifecycle::{ReplicaEvent, ReplicaState};
use crate::partition::Partition;
use crate::topic_configs::TopicAndLogConfig;
use balancer::DiskUsage;
use controller::VersionedRecord;
use log_dirs::LogDirHandle;
use metadata::{MetadataImage, PartitionRegistration};
use partition_log::{DiskSpace, PartitionDirOwner, read_dir_owner};
use raft_runtime::LogDirAssigner;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use types::{NodeId, Offset, TopicIdPartition, TopicPartition, Uuid};

/// The partition directories that startup finds in the log directories.
#[derive(Default)]
pub struct FoundPartitionDirs {
    /// The first directory found for each partition.
    pub primary_dirs: BTreeMap<TopicPartition, FoundPartitionDir>,
    /// Further directories for the same partitions, in other log directories.
    pub(crate) duplicates: Vec<(TopicPartition, FoundPartitionDir)>,
    /// The future logs left by unfinished moves between log directories.
    pub future_logs: Vec<LeftoverFutureLog>,
    /// The directories that were renamed as strays earlier, each with the index of its log directory.
    pub strays: BTreeMap<std::path::PathBuf, usize>,
    /// The partitions that a checkpoint file lists but whose directory is missing, each with its checkpointed offset.
    pub missing: BTreeMap<TopicPartition, Offset>,
    /// The [unreported losses](crate::unreported_losses) that the checkpoint files list.
    pub unreported_losses: BTreeMap<TopicPartition, Offset>,
}

impl FoundPartitionDirs {
    /// Adds a partition directory.
    pub fn add(&mut self, tp: TopicPartition, found: FoundPartitionDir) {
        match self.primary_dirs.entry(tp) {
            std::collections::btree_map::Entry::Vacant(entry) => drop(entry.insert(found)),
            std::collections::btree_map::Entry::Occupied(entry) => {
                self.duplicates.push((entry.key().clone(), found))
            }
        }
    }
}

/// The ID of a partition's assigned log directory, for a directory that is missing from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OfflineLogDirId(Uuid);

impl PartitionRegistry {
    /// Resolves duplicate partition directories in favor of the one whose topic ID is in the metadata. Call this before
    /// applying the first metadata change.
    pub fn resolve_duplicate_dirs(&self, image: &MetadataImage) {
        let mut lifecycle = self.lifecycle.lock();

        for (tp, duplicate) in self.duplicate_dirs.lock().iter_mut() {
            let Some(topic) = image.topics().by_name(&tp.topic) else {
                continue;
            };
            let Some(primary) = lifecycle.found_mut(tp) else {
                continue;
            };

            if self.rank_duplicate(topic, tp, duplicate) < self.rank_duplicate(topic, tp, primary) {
                std::mem::swap(primary, duplicate);
            }
        }

        // This is the previous run's registration. If one of its log directories is unavailable now, a partition
        // without a directory may be in there, and must not be created empty.
        let registered_dirs = match image.broker(self.node) {
            Some(broker) => broker.record.log_dirs.as_slice(),
            None => &[],
        };
        let is_missing = registered_dirs
            .iter()
            .any(|id| self.dir_index_by_id(*id).is_none());
        let has_failed = self.dirs.iter().any(LogDirHandle::is_offline);
        self.has_missing_dirs
            .store(is_missing || has_failed, Ordering::Relaxed);
    }

    /// Ranks one of several directories that have the name of a partition of `topic`. Lower is better.
    fn rank_duplicate(
        &self,
        topic: &metadata::TopicImage,
        tp: &TopicPartition,
        found: &FoundPartitionDir,
    ) -> (u8, bool) {
        let owner_rank = self.rank_dir(tp, found, topic.id());

        // Two directories have the same topic ID if a crash interrupted a move between log directories. Use the one
        // that the metadata assigns the replica to.
        let registration = topic.partition(tp.partition.0);
        let assigned = registration.map(|registration| registration.directory_of(self.node));
        let is_elsewhere = self.dirs[found.dir].dir.meta().directory_id != assigned;

        (owner_rank, is_elsewhere)
    }

    /// Ranks a partition directory by how likely it is to belong to the topic with ID `id`. Lower is better.
    fn rank_dir(&self, tp: &TopicPartition, found: &FoundPartitionDir, id: Uuid) -> u8 {
        let dir = &self.dirs[found.dir].dir;
        match read_dir_owner(dir.disk().as_ref(), &dir.partition_dir(tp).path(), id) {
            Ok(PartitionDirOwner::Expected) => 0,
            // Ignore the read error here. It is reported later, when the log is opened.
            Err(_) => 1,
            Ok(PartitionDirOwner::Unassigned) => 2,
            Ok(PartitionDirOwner::OtherTopic(_)) => 3,
        }
    }

    pub(super) fn dir_index_by_id(&self, id: Uuid) -> Option<usize> {
        self.dirs
            .iter()
            .position(|dir| dir.dir.meta().directory_id == Some(id))
    }

    /// Returns the log directories that may receive a new partition, each with the number of partitions that the
    /// metadata assigns to it.
    ///
    /// If no directory is usable, falls back to the full, the cordoned and then the offline ones. Any assignment
    /// is better than none, because a partition without a log directory is marked lost as soon as any directory goes
    /// missing.
    fn count_assigned(&self, image: &MetadataImage) -> Vec<(Uuid, usize)> {
        let local_broker = image.broker(self.node);

        let mut ranked = Vec::new();
        for (dir, handle) in self.dirs.iter().enumerate() {
            if self.is_data_dir[dir]
                && let Some(id) = handle.dir.meta().directory_id
            {
                let is_cordoned = local_broker.is_some_and(|broker| broker.has_cordoned(id));
                // A lower rank is better, and earlier values matter more.
                let rank = (
                    handle.is_offline(),
                    is_cordoned,
                    handle.space_budget.is_full(),
                );
                ranked.push((id, rank));
            }
        }

        let best_rank = ranked.iter().map(|(_, rank)| *rank).min();
        ranked
            .into_iter()
            .filter(|(_, rank)| Some(*rank) == best_rank)
            .map(|(id, _)| (id, image.topics().replica_count(self.node, id)))
            .collect()
    }

    /// Returns whether a log directory is in `log.dirs` and online.
    pub(crate) fn is_usable(&self, dir: usize) -> bool {
        self.is_data_dir[dir] && !self.has_dir_failed(dir)
    }

    /// Returns whether a log directory is offline, or will be as soon as its disk sync thread has seen the failure.
    fn has_dir_failed(&self, dir: usize) -> bool {
        let handle = &self.dirs[dir];
        handle.is_offline() || handle.wal.check_not_failed().is_err()
    }

    /// Returns whether a replica whose log directory is missing may be re-created empty in another log directory. As in
    /// Kafka, it waits while a log directory is offline, because the log may be in there.
    pub(super) fn can_recreate_replica(&self, partition: &PartitionRegistration) -> bool {
        self.is_spare_replica(partition) && !self.has_offline_dir()
    }

    /// Returns whether the partition does not depend on this replica's records. Both of these must hold:
    /// - Another node is the leader.
    /// - This process is registered, and the replica is in neither the ISR nor the ELR. It therefore cannot become
    ///   leader before it has caught up.
    pub(super) fn is_spare_replica(&self, partition: &PartitionRegistration) -> bool {
        let is_counted_on =
            partition.isr.contains(&self.node) || partition.elr.contains(&self.node);
        let is_spare = (partition.leader != NodeId::NONE && !is_counted_on)
            || self
                .disabled_checks
                .allow_unsafe_replica_recreate
                .is_active();
        is_spare && self.is_metadata_current()
    }

    /// Returns whether an operator has accepted the loss of this replica's log directory with an unclean election. The
    /// controller then makes this replica the leader and clears its assignment, which was `previously_assigned`.
    pub(super) fn is_elected_without_log(
        &self,
        previously_assigned: Uuid,
        partition: &PartitionRegistration,
    ) -> bool {
        let is_assignment_cleared = partition.directory_of(self.node) == Uuid::UNASSIGNED_DIR
            && previously_assigned != Uuid::UNASSIGNED_DIR;
        partition.leader == self.node && is_assignment_cleared && self.is_metadata_current()
    }

    pub(super) fn has_offline_dir(&self) -> bool {
        (0..self.dirs.len()).any(|dir| self.has_dir_failed(dir))
    }

    /// Records that the log of a partition may be in a missing or offline log directory.
    pub(super) fn on_log_dir_lost(
        &self,
        topic_id: Uuid,
        tp: &TopicPartition,
        partition: &PartitionRegistration,
    ) {
        let assigned = partition.directory_of(self.node);
        self.on_replica_event(tp, ReplicaEvent::LogDirLost { topic_id, assigned });
        self.report_absent_log(partition_key(topic_id, tp.partition.0), partition);
    }

    /// Returns whether the metadata includes this process's registration. The metadata of a quorum's only voter is
    /// never out of date.
    pub(super) fn is_metadata_current(&self) -> bool {
        self.incarnation.get().is_none() || self.is_broker_registered.load(Ordering::Acquire)
    }

    /// Logs errors for partitions that stay offline. Waits until this process is registered, because only then can it
    /// re-create the replicas of a replaced disk.
    pub(super) fn report_missing_dirs(&self, offline: Vec<(TopicPartition, OfflineLogDirId)>) {
        let mut unreported = self.unreported_offline.lock();

        let may_be_recreated = !self.is_metadata_current() && !self.has_offline_dir();
        if may_be_recreated {
            let is_first_report = unreported.is_empty() && !offline.is_empty();
            if is_first_report {
                tracing::info!(
                    "some replicas are in no log directory; waiting for registration to re-create them"
                );
            }
            unreported.extend(offline);
            return;
        }

        unreported.extend(offline);
        if unreported.is_empty() {
            return;
        }

        // Some of the partitions may have been re-created or removed in the meantime.
        let mut still_offline = std::mem::take(&mut *unreported);
        let lifecycle = self.lifecycle.lock();
        still_offline
            .retain(|(tp, _)| matches!(lifecycle.state(tp), ReplicaState::LogDirMissing { .. }));
        log_missing_dirs(&still_offline);
    }

    /// Chooses the log directory for a partition that has no directory yet.
    pub(super) fn choose_dir(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &[usize],
    ) -> Result<usize, OfflineLogDirId> {
        let offline_dir = match self.assigned_dir(missing, counts) {
            Ok(dir) => return Ok(dir),
            Err(offline_dir) => offline_dir,
        };

        // The log of a replica that is being rebuilt has just been quarantined, so it is not in an offline directory.
        let is_rebuilt = matches!(
            self.lifecycle.lock().state(&missing.tp),
            ReplicaState::Replacing { .. }
        );
        if !is_rebuilt && !self.can_recreate_replica(missing.registration) {
            return Err(offline_dir);
        }

        let dir = self.least_loaded_dir(missing, counts).ok_or(offline_dir)?;
        tracing::info!(partition = %missing.tp, "the replica's log directory is missing; re-creating the replica and replicating it from the leader");

        // Send the assignment even if the metadata already names this directory, because an earlier report that the
        // replica is lost may still be on its way to the controller.
        if let Some(id) = self.dirs[dir].dir.meta().directory_id {
            self.queue_dir_assignment(missing, id);
        }
        Ok(dir)
    }

    /// Returns the best log directory for a new replica. A replica that a reassignment adds is about to grow to the
    /// size of its leader, so it goes where the most space is free, as the balancer expects. Any other replica goes to
    /// the directory with the fewest partitions.
    pub(super) fn least_loaded_dir(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &[usize],
    ) -> Option<usize> {
        let cordoned = self.cordoned.lock().clone();
        let is_reassigned = missing.registration.adding.contains(&self.node);

        (0..self.dirs.len())
            .filter(|dir| self.is_usable(*dir))
            .min_by_key(|&dir| {
                self.rank_for_new_replica(dir, counts[dir], &cordoned, is_reassigned)
            })
    }

    /// Ranks log directory `dir` for a new replica. `partitions` counts its replicas, including those that are still
    /// being placed. Free space counts only if the new replica `is_reassigned`.
    fn rank_for_new_replica(
        &self,
        dir: usize,
        partitions: usize,
        cordoned: &[Uuid],
        is_reassigned: bool,
    ) -> LogDirRank {
        let handle = &self.dirs[dir];
        let id = handle.dir.meta().directory_id;
        let space = if is_reassigned {
            handle.disk_space()
        } else {
            None
        };

        // The replicas that are being placed together with this one are still empty, but will share the space.
        let online = usize::try_from(self.counts_by_dir[dir].load(Ordering::Relaxed)).unwrap_or(0);
        let sharing = 1 + partitions.saturating_sub(online) as i128;

        LogDirRank {
            is_cordoned: id.is_some_and(|id| cordoned.contains(&id)),
            is_full: handle.space_budget.is_full(),
            free_bytes: Reverse(space.map(|space| bytes_below_ceiling(space) / sharing)),
            partitions,
        }
    }

    /// Returns the log directory named in the metadata, or else the least loaded one.
    fn assigned_dir(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &[usize],
    ) -> Result<usize, OfflineLogDirId> {
        let assigned = missing.registration.directory_of(self.node);
        let preferred = self
            .log_dir_moves
            .take_preferred_dir(&missing.tp)
            .filter(|dir| self.is_usable(*dir));

        // A partition that has a future log was being moved, so its current log must exist in a missing log directory.
        if self.has_future(&missing.tp, missing.id) || assigned == Uuid::LOST_DIR {
            return Err(OfflineLogDirId(Uuid::LOST_DIR));
        }

        // If a log directory from the previous run is missing, the partition may be in it. The metadata cannot rule
        // this out if it assigns no directory, or if its assignment may come from an unfinished or canceled move.
        let is_unassigned = assigned.is_reserved_dir();
        let may_be_elsewhere = is_unassigned || may_have_changed_log_dir(missing.registration);
        if may_be_elsewhere && self.has_missing_dirs.load(Ordering::Relaxed) {
            return Err(OfflineLogDirId(Uuid::LOST_DIR));
        }

        let dir = if is_unassigned {
            preferred.or_else(|| self.least_loaded_dir(missing, counts))
        } else {
            self.dir_index_by_id(assigned)
                .filter(|dir| !self.has_dir_failed(*dir))
        };
        dir.ok_or(OfflineLogDirId(assigned))
    }

    /// Records that a partition cannot be opened on this node. If its log directory is unknown, reports it to the
    /// controller as lost, because the next startup will not know which directories existed.
    pub(super) fn mark_in_missing_dir(
        &self,
        missing: &UnopenedPartition<'_>,
        offline_dir: OfflineLogDirId,
    ) {
        self.on_log_dir_lost(missing.id, &missing.tp, missing.registration);
        if offline_dir.0 == Uuid::LOST_DIR
            && missing.registration.directory_of(self.node) != Uuid::LOST_DIR
        {
            self.queue_dir_assignment(missing, Uuid::LOST_DIR);
        }
    }

    /// Assigns a partition to the log directory in which its creation failed. A partial partition directory may remain
    /// there, and creating a second one in another log directory would prevent the node from starting.
    pub(super) fn pin_to_attempted_dir(&self, missing: &UnopenedPartition<'_>, dir: usize) {
        self.report_dir_assignment(missing, dir);
        if self.has_dir_failed(dir) {
            self.on_log_dir_lost(missing.id, &missing.tp, missing.registration);
        }
    }

    /// Reports a partition's log directory to the controller if the metadata names a different one.
    pub(super) fn report_dir_assignment(&self, missing: &UnopenedPartition<'_>, dir: usize) {
        if let Some(id) = self.dirs[dir].dir.meta().directory_id
            && id != missing.registration.directory_of(self.node)
        {
            self.queue_dir_assignment(missing, id);
        }
    }

    /// Reports the log directory of an open replica that the metadata lists as lost. This happens if a report from the
    /// previous process is committed after the log was opened, and would keep the replica out of the ISR.
    pub(super) fn correct_lost_assignment(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        registration: &PartitionRegistration,
    ) {
        if registration.directory_of(self.node) == Uuid::LOST_DIR
            && !self.dirs[partition.log_dir_index()].is_offline()
        {
            self.report_current_dir(key, partition);
        }
    }

    /// Reports the log directory that holds an open replica to the controller.
    pub(super) fn report_current_dir(&self, key: TopicIdPartition, partition: &Partition) {
        let Some(directory) = self.dirs[partition.log_dir_index()].dir.meta().directory_id else {
            return;
        };
        self.assignments.add(key, directory);
    }

    fn queue_dir_assignment(&self, missing: &UnopenedPartition<'_>, directory: Uuid) {
        self.assignments.add(missing.key(), directory);
    }
}

impl LogDirAssigner for PartitionRegistry {
    /// Assigns new replicas to the log directories with the fewest partitions. If the assigned directory fails before
    /// the replica is created, the replica is not created until that directory is available again.
    fn assign_log_dirs(&self, image: &MetadataImage, records: &mut [VersionedRecord]) {
        let mut counts = None;
        controller::assign_replica_dirs(records, self.node, || {
            let counts = counts.get_or_insert_with(|| self.count_assigned(image));
            let (directory, count) = counts.iter_mut().min_by_key(|(_, count)| *count)?;
            *count += 1;
            Some(*directory)
        });
    }
}

/// How well a log directory suits a new replica. The lowest rank is the best, and earlier fields matter more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LogDirRank {
    is_cordoned: bool,
    is_full: bool,
    /// `None` if the space does not matter or cannot be measured.
    free_bytes: Reverse<Option<i128>>,
    partitions: usize,
}

/// Returns how many bytes reassignments may add to a disk.
fn bytes_below_ceiling(space: DiskSpace) -> i128 {
    DiskUsage::from_free_space(space.total_bytes, space.usable_bytes).bytes_below_ceiling()
}

/// Returns whether the metadata may previously have assigned the partition to another log directory.
/// A leader change increments both the leader epoch and the partition epoch, whereas a directory change increments only
/// the partition epoch. If the two epochs are equal, the directory has never changed.
fn may_have_changed_log_dir(partition: &PartitionRegistration) -> bool {
    partition.partition_epoch != partition.leader_epoch.0
}

/// Logs one error per missing log directory about the partitions in it.
fn log_missing_dirs(offline: &[(TopicPartition, OfflineLogDirId)]) {
    let mut by_dir: BTreeMap<OfflineLogDirId, Vec<&TopicPartition>> = BTreeMap::new();
    for (tp, dir) in offline {
        by_dir.entry(*dir).or_default().push(tp);
    }

    for (OfflineLogDirId(id), partitions) in by_dir {
        let directory = if id.is_reserved_dir() {
            "unknown".to_owned()
        } else {
            id.to_string()
        };

        tracing::error!(
            directory_id = directory,
            partitions = partitions.len(),
            first_partition = %partitions[0],
            "partitions are offline because their log directory is missing; they stay offline until the directory is \
             restored to log.dirs, a new leader is available to replicate from, or you accept the loss with `thalweg \
             cluster elect --unclean`"
        );
    }
}

/// A partition that the metadata assigns to this node and that is not open yet.
pub(crate) struct UnopenedPartition<'i> {
    pub(crate) tp: TopicPartition,
    pub(crate) id: Uuid,
    pub(crate) registration: &'i PartitionRegistration,
    pub(crate) settings: TopicAndLogConfig,
}

impl UnopenedPartition<'_> {
    pub(crate) fn key(&self) -> TopicIdPartition {
        partition_key(self.id, self.tp.partition.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{DiskSpace, LogDirRank, Reverse, bytes_below_ceiling};

    #[test]
    fn free_space_outranks_the_number_of_partitions() {
        let rank = |total_bytes: u64, usable_bytes: u64, partitions: usize| {
            let space = DiskSpace {
                total_bytes,
                usable_bytes,
                inodes: None,
            };
            LogDirRank {
                is_cordoned: false,
                is_full: false,
                free_bytes: Reverse(Some(bytes_below_ceiling(space))),
                partitions,
            }
        };

        assert!(rank(2_000, 1_000, 9) < rank(100, 100, 0));
        assert!(
            rank(100, 90, 9) < rank(2_000, 110, 0),
            "the last 5% should not count"
        );
    }
}

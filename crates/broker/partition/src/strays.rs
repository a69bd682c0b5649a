//! Stray replicas: partition directories that the metadata does not assign to this node. They appear when a topic is
//! deleted or a replica is reassigned while the node or the log directory is absent, but also when the metadata itself
//! is lost or restored from an old backup.
//!
//! The absence of a topic from the metadata therefore proves nothing. A directory is handled in one of three ways:
//!
//! - It is deleted if this node has replayed the record that deletes its topic ID, or a record that removed this
//!   replica while the node was fenced and after the last leader epoch in the directory. An assignment to other brokers
//!   is no such proof by itself, because restored metadata may predate the move of the partition to this node.
//! - It is renamed to `TOPIC-N.ID-stray`, as in Kafka, and kept indefinitely if the metadata looks wrong: it does not
//!   know the directory's topic ID or partition, has an older leader epoch than the directory, or has been recovered.
//! - Otherwise, or if its topic was deleted together with a mirror, it is renamed in the same way, and deleted after
//!   `thalweg.stray.replica.retention.ms`.
//!
//! Only a directory that was marked in the last case ever expires, or one with records that a mirror has set aside. Any
//! other stray directory may be the only copy of its records, such as a quarantined log or a directory that Apache
//! Kafka renamed.

use crate::keys::partition_key;
use crate::lifecycle::{ReplicaEvent, ReplicaState};
use crate::unsynced_renames::{UnsyncedRenames, sync_names};
use crate::{LeftoverFutureLog, PartitionRegistry};
use metadata::{MetadataChanges, MetadataImage};
use parking_lot::Mutex;
use partition_log::{
    DelayedDeletion, Disk, DiskError, LeaderEpochs, LogError, OpenMode, ReleasedFiles,
    RemovalReason,
};
use raft_runtime::recoveries_before;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::{ClusterTime, LeaderEpoch, Timestamp, TopicIdPartition, TopicPartition, Uuid};

/// A stray directory that contains a file with this name is never deleted.
const KEEP_FILE: &str = "thalweg.keep";
/// The file that marks a stray directory to expire. It holds the directory's name and the time when it was first seen.
const FIRST_SEEN_FILE: &str = "thalweg.stray";
/// No stray directory expires until the node has run this long (or for the retention time, if that is shorter). A node
/// that starts with a wrong clock therefore deletes nothing at once.
const MIN_UPTIME: Duration = Duration::from_secs(3_600);
/// The reason for keeping a stray directory whose partition is not in the metadata.
const FORGOTTEN_PARTITION: &str = "the metadata may have forgotten its partition";

/// The stray directories of a node, and what the metadata has revealed about them.
pub(crate) struct StrayReplicas {
    /// The renamed directories.
    dirs: Mutex<BTreeMap<PathBuf, TrackedStray>>,
    /// Whether `dirs` has entries that [`PartitionRegistry::expire_strays`] has not seen yet.
    has_unchecked: AtomicBool,
    /// The removals that this node has replayed. `None` once startup is complete.
    removals: Mutex<Option<ReplayedRemovals>>,
    /// Whether the first metadata knew at least one of the topics found on disk, or none was found.
    is_metadata_familiar: OnceLock<bool>,
    /// Held while a metadata change is applied, so that a directory is not retired while its log is being opened.
    pub(crate) metadata_lock: Mutex<()>,
}

#[derive(Clone, Copy)]
struct TrackedStray {
    /// The index of the log directory.
    dir: usize,
    retention: StrayRetention,
}

/// How long a stray directory is kept.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StrayRetention {
    /// The directory must be marked to expire.
    Expiring,
    /// Only the operator deletes the directory, unless an earlier process has marked it to expire.
    Indefinite,
}

/// The metadata records that make directories on this node obsolete.
#[derive(Default)]
struct ReplayedRemovals {
    /// The IDs of the deleted topics.
    topics: BTreeSet<Uuid>,
    /// The IDs of the topics that were deleted together with their mirror.
    set_aside_topics: BTreeSet<Uuid>,
    /// The partitions that were moved off this node, each with the last leader epoch in which it was assigned here.
    replicas: BTreeMap<TopicIdPartition, LeaderEpoch>,
}

impl StrayReplicas {
    pub(crate) fn new(dirs: BTreeMap<PathBuf, usize>) -> Self {
        let mut tracked = BTreeMap::new();
        for (path, dir) in dirs {
            let retention = StrayRetention::Indefinite;
            tracked.insert(path, TrackedStray { dir, retention });
        }

        Self {
            has_unchecked: AtomicBool::new(!tracked.is_empty()),
            dirs: Mutex::new(tracked),
            removals: Mutex::new(Some(ReplayedRemovals::default())),
            is_metadata_familiar: OnceLock::new(),
            metadata_lock: Mutex::new(()),
        }
    }

    /// Tracks a stray directory in log directory `dir`.
    pub(crate) fn add(&self, path: PathBuf, dir: usize, retention: StrayRetention) {
        self.dirs
            .lock()
            .insert(path, TrackedStray { dir, retention });
        self.has_unchecked.store(true, Ordering::Relaxed);
    }

    /// Returns whether the directories found at startup have all been opened or retired.
    pub(crate) fn is_startup_complete(&self) -> bool {
        self.removals.lock().is_none()
    }

    fn is_deleted(&self, topic: Uuid) -> bool {
        self.removals
            .lock()
            .as_ref()
            .is_some_and(|removals| removals.topics.contains(&topic))
    }

    fn is_set_aside(&self, topic: Uuid) -> bool {
        self.removals
            .lock()
            .as_ref()
            .is_some_and(|removals| removals.set_aside_topics.contains(&topic))
    }

    fn last_assigned_epoch(&self, partition: TopicIdPartition) -> Option<LeaderEpoch> {
        self.removals
            .lock()
            .as_ref()?
            .replicas
            .get(&partition)
            .copied()
    }
}

/// The action for a stray directory, with the reason to log.
#[derive(Clone, Copy)]
enum StrayAction {
    Delete(RemovalReason),
    DeleteAfterRetention,
    Keep(&'static str),
}

impl StrayAction {
    fn dir_suffix(self) -> &'static str {
        match self {
            StrayAction::Delete(_) => "delete",
            StrayAction::DeleteAfterRetention | StrayAction::Keep(_) => "stray",
        }
    }
}

/// A stray directory that has been renamed.
struct RenamedStray {
    dir: usize,
    path: PathBuf,
    action: StrayAction,
}

impl PartitionRegistry {
    /// Records what a metadata change proves about the directories found at startup. Call this before applying it.
    pub(crate) fn record_stray_evidence(&self, image: &MetadataImage, changes: &MetadataChanges) {
        if let Some(removals) = self.strays.removals.lock().as_mut() {
            removals.topics.extend(&changes.removed_topics);
            removals.set_aside_topics.extend(&changes.set_aside_topics);

            for (&(node, topic_id, index), &epoch) in &changes.removed_replicas {
                if node == self.node {
                    removals
                        .replicas
                        .insert(partition_key(topic_id, index), epoch);
                }
            }
        }

        self.strays
            .is_metadata_familiar
            .get_or_init(|| self.is_metadata_familiar(image));
    }

    /// Returns whether the metadata knows, or has deleted, at least one of the topics that startup found on disk. Also
    /// returns true if startup found none.
    fn is_metadata_familiar(&self, image: &MetadataImage) -> bool {
        let lifecycle = self.lifecycle.lock();
        if lifecycle.found().next().is_none() {
            return true;
        }

        for (tp, found) in lifecycle.found() {
            let Some(id) = self.topic_id_in(found.dir, &self.live_path(tp, found.dir)) else {
                continue;
            };
            if image.topics().by_id(id).is_some() || self.strays.is_deleted(id) {
                return true;
            }
        }

        false
    }

    /// At the end of startup, retires the directories that no partition has opened. `image` must be at least as new as
    /// this broker's registration.
    pub fn retire_stray_dirs(&self, image: &MetadataImage) {
        let _not_applying = self.strays.metadata_lock.lock();
        self.has_missing_dirs.store(false, Ordering::Relaxed);

        let duplicates = std::mem::take(&mut *self.duplicate_dirs.lock());
        let mut strays = self.retire_startup_states();
        strays.extend(duplicates);
        let future_logs = self.take_unassigned_future_logs(image);

        self.drop_entries_of_deleted_topics(strays.iter().map(|(tp, found)| (tp, found.dir)));

        let mut renames = UnsyncedRenames::default();
        let mut results = Vec::new();
        for (tp, found) in strays {
            results.push(self.rename_stray(Some(image), &tp, found.dir, &mut renames));
        }
        for leftover in &future_logs {
            let action =
                self.choose_action(Some(image), &leftover.tp, leftover.dir, &leftover.path);
            results.push(self.rename_stray_future(leftover, action));
        }
        self.finish_removals(&renames);

        for result in results {
            self.track_stray_or_log(result);
        }
        *self.strays.removals.lock() = None;
    }

    /// Removes and returns the leftover future logs of the partitions that `image` does not assign to this node.
    fn take_unassigned_future_logs(&self, image: &MetadataImage) -> Vec<LeftoverFutureLog> {
        let is_unassigned = |leftover: &mut LeftoverFutureLog| {
            let topic = image.topics().by_name(&leftover.tp.topic);
            let partition = topic.and_then(|topic| topic.partition(leftover.tp.partition.0));
            partition.is_none_or(|partition| !partition.replicas.contains(&self.node))
        };

        let mut leftovers = self.log_dir_moves.leftover_future_logs.lock();
        leftovers.extract_if(.., is_unassigned).collect()
    }

    /// Turns the unfinished copies of a partition that restarts empty into stray replicas. They would prevent its
    /// creation, and hold its only remaining records.
    pub(crate) fn keep_future_logs(&self, tp: &TopicPartition) {
        let mut leftovers = self.log_dir_moves.leftover_future_logs.lock();
        let future_logs = Vec::from_iter(leftovers.extract_if(.., |leftover| leftover.tp == *tp));
        drop(leftovers);

        for leftover in &future_logs {
            let action = StrayAction::Keep("its partition has restarted empty");
            self.track_stray_or_log(self.rename_stray_future(leftover, action));
        }
    }

    fn track_stray_or_log(&self, renamed: Result<RenamedStray, LogError>) {
        match renamed {
            Ok(renamed) => self.track_stray(renamed),
            Err(error) => tracing::error!(%error, "failed to rename a stray partition directory"),
        }
    }

    /// Settles the replicas that startup found or missed and that no partition has claimed. Returns their directories.
    fn retire_startup_states(&self) -> Vec<(TopicPartition, crate::FoundPartitionDir)> {
        let mut names = Vec::new();
        let mut dirs = Vec::new();
        for (tp, state) in self.lifecycle.lock().unsettled() {
            if let ReplicaState::Found(found) = state {
                dirs.push((tp.clone(), found.clone()));
            }
            if matches!(
                state,
                ReplicaState::Found(_) | ReplicaState::DirectoryMissing { .. }
            ) {
                names.push(tp.clone());
            }
        }

        let losses = self.losses_among(&names);
        for tp in &names {
            self.on_replica_event(tp, ReplicaEvent::Retired);
        }
        self.forget_losses(&losses);

        dirs
    }

    /// Retires a directory that has the name of partition `tp` but belongs to an earlier topic.
    pub(crate) fn retire_namesake(&self, tp: &TopicPartition, dir: usize) -> Result<(), LogError> {
        self.drop_entries_of_deleted_topics([(tp, dir)]);

        let renamed = self.rename_stray(None, tp, dir, &mut UnsyncedRenames::default())?;
        sync_names(&self.dirs[dir])?;
        self.track_stray(renamed);
        Ok(())
    }

    /// Drops those of `strays` that belong to deleted topics from the checkpoint files. The others keep their entries
    /// until they are renamed, because the metadata may be wrong about them.
    fn drop_entries_of_deleted_topics<'t>(
        &self,
        strays: impl IntoIterator<Item = (&'t TopicPartition, usize)>,
    ) {
        let is_deleted = |(tp, dir): &(&TopicPartition, usize)| {
            self.topic_id_in(*dir, &self.live_path(tp, *dir))
                .is_some_and(|id| self.strays.is_deleted(id))
        };
        self.drop_checkpoint_entries(strays.into_iter().filter(is_deleted));
    }

    fn live_path(&self, tp: &TopicPartition, dir: usize) -> PathBuf {
        self.dirs[dir].dir.partition_dir(tp).path()
    }

    /// Returns a directory's topic ID. An unreadable ID proves nothing, so it is treated like a missing one.
    fn topic_id_in(&self, dir: usize, path: &Path) -> Option<Uuid> {
        partition_log::topic_id(self.dirs[dir].dir.disk().as_ref(), path)
            .ok()
            .flatten()
    }

    /// Decides what happens to the stray directory at `path`. It is deleted at once only if a replayed record proves it
    /// obsolete, and is kept if the metadata looks wrong. `image` is `None` for a directory of an earlier topic.
    fn choose_action(
        &self,
        image: Option<&MetadataImage>,
        tp: &TopicPartition,
        dir: usize,
        path: &Path,
    ) -> StrayAction {
        let id = self.topic_id_in(dir, path);
        if let Some(id) = id
            && self.strays.is_deleted(id)
        {
            if self.strays.is_set_aside(id) {
                return StrayAction::DeleteAfterRetention;
            }
            return StrayAction::Delete(RemovalReason::TopicDeleted);
        }

        if self.strays.is_metadata_familiar.get() != Some(&true) {
            return StrayAction::Keep("the metadata knows none of the topics on this node");
        }

        let Some(id) = id else {
            return StrayAction::DeleteAfterRetention;
        };
        let Some(image) = image else {
            return StrayAction::Keep(FORGOTTEN_PARTITION);
        };
        // Absence from the metadata proves nothing, because it may have been restored from an old backup.
        let topic = image.topics().by_id(id);
        let Some(partition) = topic.and_then(|topic| topic.partition(tp.partition.0)) else {
            return StrayAction::Keep(FORGOTTEN_PARTITION);
        };

        self.choose_action_by_epoch(
            image,
            partition_key(id, tp.partition.0),
            partition.leader_epoch,
            dir,
            path,
        )
    }

    /// Decides what happens to the stray directory at `path` of a partition that still exists, in `leader_epoch`.
    fn choose_action_by_epoch(
        &self,
        image: &MetadataImage,
        key: TopicIdPartition,
        leader_epoch: LeaderEpoch,
        dir: usize,
        path: &Path,
    ) -> StrayAction {
        let last_assigned = self.strays.last_assigned_epoch(key);
        if let Ok(epochs) = LeaderEpochs::load(self.dirs[dir].dir.disk().as_ref(), path) {
            // A directory without epochs has `None`, which is less than any epoch.
            let last_on_disk = epochs.latest();
            if last_on_disk > Some(leader_epoch) {
                return StrayAction::Keep("it is newer than the metadata");
            }
            // This node has replayed the replica's removal, and the directory has no epoch from after that.
            if last_assigned.is_some() && last_on_disk <= last_assigned {
                return StrayAction::Delete(RemovalReason::Reassigned);
            }
        }

        // A recovery raises the leader epochs, which hides that the directory is newer than the metadata.
        let was_recovered = recoveries_before(image.provenance().offset.plus(1)) > 0;
        if was_recovered {
            return StrayAction::Keep(
                "the metadata was recovered, and may have forgotten a reassignment",
            );
        }

        StrayAction::DeleteAfterRetention
    }

    fn rename_stray(
        &self,
        image: Option<&MetadataImage>,
        tp: &TopicPartition,
        dir: usize,
        renames: &mut UnsyncedRenames,
    ) -> Result<RenamedStray, LogError> {
        let action = self.choose_action(image, tp, dir, &self.live_path(tp, dir));
        Ok(RenamedStray {
            dir,
            path: self.rename_with_suffix(tp, dir, action.dir_suffix(), renames)?,
            action,
        })
    }

    /// Durably replaces the `future` suffix of a leftover future log's directory with the suffix for `action`.
    fn rename_stray_future(
        &self,
        leftover: &LeftoverFutureLog,
        action: StrayAction,
    ) -> Result<RenamedStray, LogError> {
        let name = leftover
            .path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        let new_name = format!("{}{}", name.trim_end_matches("future"), action.dir_suffix());
        let path = leftover.path.with_file_name(new_name);

        let handle = &self.dirs[leftover.dir];
        let disk = handle.dir.disk();
        disk.rename(&leftover.path, &path)
            .map_err(DiskError::context("rename", &leftover.path))?;
        sync_names(handle)?;

        Ok(RenamedStray {
            dir: leftover.dir,
            path,
            action,
        })
    }

    /// Logs a stray directory whose rename is durable, and schedules its deletion.
    fn track_stray(&self, RenamedStray { dir, path, action }: RenamedStray) {
        match action {
            StrayAction::Delete(reason) => {
                tracing::info!(dir = %path.display(), "deleting a stray replica");
                self.delete_stray(path, dir, reason);
            }
            StrayAction::DeleteAfterRetention => {
                tracing::warn!(dir = %path.display(), "found a stray replica; it is deleted after thalweg.stray.replica.retention.ms");
                self.strays.add(path, dir, StrayRetention::Expiring);
            }
            StrayAction::Keep(reason) => {
                tracing::error!(dir = %path.display(), reason, "found a stray replica, but the metadata may be lost or outdated; keeping it until you delete it");
                self.strays.add(path, dir, StrayRetention::Indefinite);
            }
        }
    }

    fn delete_stray(&self, path: PathBuf, dir: usize, reason: RemovalReason) {
        let deletion = DelayedDeletion::for_dir(path, ReleasedFiles::default(), 0, reason);
        self.dirs[dir].deletions.add(deletion);
    }

    /// Returns whether stray directories were found since the last call of [`PartitionRegistry::expire_strays`].
    pub fn has_unchecked_strays(&self) -> bool {
        self.strays.has_unchecked.load(Ordering::Relaxed)
    }

    /// Deletes the stray directories that were first seen at least `retention_ms` ago, and updates the metrics. A
    /// negative `retention_ms` deletes none. `uptime` is how long the node has been running.
    pub fn expire_strays(&self, now: ClusterTime, uptime: Duration, retention_ms: i64) {
        self.strays.has_unchecked.store(false, Ordering::Relaxed);

        // Require some uptime, so that a node that starts with a wrong clock deletes nothing at once.
        let may_delete = match u64::try_from(retention_ms) {
            Ok(retention_ms) => uptime >= MIN_UPTIME.min(Duration::from_millis(retention_ms)),
            Err(_) => false,
        };
        let expiry_ms = may_delete.then_some(retention_ms);

        let strays = self.strays.dirs.lock().clone();
        let mut count = 0;
        let mut total_bytes = 0;
        for (path, stray) in strays {
            if self.dirs[stray.dir].is_offline() {
                continue;
            }

            if let Some(remaining_bytes) = self.expire_stray(path, stray, now, expiry_ms) {
                count += 1;
                total_bytes += remaining_bytes;
            }
        }

        let metrics = self.preloader.metrics();
        metrics.stray_replicas.set(count);
        metrics
            .stray_replica_bytes
            .set(i64::try_from(total_bytes).unwrap_or(i64::MAX));
    }

    /// Deletes a stray directory if it was first seen at least `expiry_ms` ago. `None` deletes nothing. If the
    /// directory remains, returns its size in bytes, which is 0 if it is unknown.
    fn expire_stray(
        &self,
        path: PathBuf,
        TrackedStray { dir, retention }: TrackedStray,
        now: ClusterTime,
        expiry_ms: Option<i64>,
    ) -> Option<u64> {
        let disk = self.dirs[dir].dir.disk();
        let (bytes, first_seen) = match inspect_stray(disk.as_ref(), &path, now.stamp, retention) {
            Ok(inspected) => inspected,
            // The operator has removed the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.strays.dirs.lock().remove(&path);
                return None;
            }
            Err(error) => {
                tracing::warn!(dir = %path.display(), %error, "failed to check a stray replica; keeping it");
                return Some(0);
            }
        };

        if let Some(retention_ms) = expiry_ms
            && let Some(first_seen) = first_seen
            && now.expiry.millis_since(first_seen) >= retention_ms
        {
            tracing::info!(dir = %path.display(), bytes, retention_ms, "deleting a stray replica after its retention time");
            self.strays.dirs.lock().remove(&path);
            self.delete_stray(path, dir, RemovalReason::StrayExpired);
            return None;
        }
        Some(bytes)
    }
}

/// Returns the size in bytes of a stray directory, and the time at which it was first seen. The time is `None` if the
/// directory must be kept. Marks the directory to expire if `retention` requires that.
fn inspect_stray(
    disk: &dyn Disk,
    path: &Path,
    now: Timestamp,
    retention: StrayRetention,
) -> io::Result<(u64, Option<Timestamp>)> {
    let entries = disk.list_entries(path)?;
    let bytes = entries.iter().map(|entry| entry.len).sum();
    if entries.iter().any(|entry| entry.name == KEEP_FILE) {
        return Ok((bytes, None));
    }

    // The name makes the file invalid if the operator restores the directory and it later becomes a stray again.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let marker_path = path.join(FIRST_SEEN_FILE);
    let marker = disk.read(&marker_path)?.unwrap_or_default();
    if let Some(first_seen) = parse_first_seen(&marker, &name) {
        return Ok((bytes, Some(first_seen)));
    }

    if retention == StrayRetention::Indefinite {
        return Ok((bytes, None));
    }

    // The file is not synced. If a crash loses it, the directory is kept.
    let marker = format!("{name} {}\n", now.0);
    disk.open(&marker_path, OpenMode::Truncate)?
        .write_all_at(&[marker.as_bytes()], 0)?;
    Ok((bytes, Some(now)))
}

/// Parses a [`FIRST_SEEN_FILE`]. Returns `None` if it is incomplete, or was not written for the directory `dir_name`.
fn parse_first_seen(contents: &[u8], dir_name: &str) -> Option<Timestamp> {
    let text = String::from_utf8_lossy(contents);
    let time = text.strip_prefix(dir_name)?.strip_suffix('\n')?;
    time.trim().parse().ok().map(Timestamp)
}

//! Renames partition directories that are no longer in use. Directories of deleted topics are renamed and removed
//! later. Directories that the metadata does not account for are handled by the `strays` module.
//! A topic can have 10,000 partition directories. They are renamed one by one, and the log directory is synced after
//! each batch of renames. The partitions of a large topic go offline at once, but the `deferred` module renames their
//! directories later.

use super::PartitionRegistry;
use crate::keys::{partition_key, topic_range};
use crate::lifecycle::{DeletedDir, Disposal, Released, ReplicaEvent, ReplicaState};
use crate::partition::Partition;
use crate::strays::StrayRetention;
use crate::unsynced_renames::{UnsyncedRenames, sync_names};
use config::NodeConfig;
use metadata::{MetadataChanges, MetadataImage, PartitionRegistration};
use partition_log::{DelayedDeletion, LogError, ReleasedFiles, RemovalReason};
use std::collections::BTreeSet;
use std::path::PathBuf;
use types::{TopicIdPartition, TopicPartition, Uuid};

/// The number of directories renamed between syncs. A sync writes all pending renames at once and producers have to
/// wait for it, so the number is kept small.
const RENAMES_PER_SYNC: usize = 512;

impl PartitionRegistry {
    /// Removes the partitions of deleted topics. Renames each topic's directories for deletion and subtracts their
    /// number from `allowance`. If they exceed it, defers all the renames of that topic.
    pub(super) fn remove_topics(
        &self,
        config: &NodeConfig,
        image: &MetadataImage,
        changes: &MetadataChanges,
        allowance: &mut usize,
        renamed: &mut UnsyncedRenames,
    ) {
        let mut topics = Vec::new();
        for &id in &changes.topics {
            if image.topics().by_id(id).is_some() {
                continue;
            }

            let disposal = if changes.set_aside_topics.contains(&id) {
                Disposal::SetAside
            } else {
                Disposal::Delete
            };
            topics.push(self.close_topic(id, disposal, config, image));
        }

        let deleted_dirs = topics.iter().flatten();
        self.drop_checkpoint_entries(deleted_dirs.map(|(tp, deleted)| (tp, deleted.dir)));

        for partitions in topics {
            let is_deferred = partitions.len() > *allowance;
            if !is_deferred {
                *allowance -= partitions.len();
            }

            for (tp, deleted) in partitions {
                if is_deferred {
                    self.on_replica_event(&tp, ReplicaEvent::RenameDeferred(deleted));
                } else {
                    self.rename_for_deletion(&tp, deleted, RemovalReason::TopicDeleted, renamed);
                }
            }
        }
    }

    /// Takes a deleted topic out of service. Returns the directories of its partitions.
    fn close_topic(
        &self,
        id: Uuid,
        disposal: Disposal,
        config: &NodeConfig,
        image: &MetadataImage,
    ) -> Vec<(TopicPartition, DeletedDir)> {
        let mut deleted_dirs = self.settle_replicas_of(id, disposal, config, image);

        let open: Vec<_> = self
            .by_id
            .write()
            .extract_if(topic_range(id), |_, _| true)
            .collect();
        for (_, partition) in open {
            let has_records = partition.log_start_offset() < partition.log_end();

            let mut deleted = self.close_partition(&partition);
            // An empty log is not worth setting aside, so it is always deleted.
            if has_records {
                deleted.disposal = disposal;
            }
            deleted_dirs.push((partition.tp.clone(), deleted));
        }

        self.traffic_stats_by_topic.lock().remove(&id);
        self.tiered_topics.lock().remove(&id);
        self.cleaner_queues.topics.lock().remove(&id);
        self.log_reports.remove_topic(id);

        deleted_dirs
    }

    /// Ends the repairs of a deleted topic's replicas, and returns the directories of its logs that are not open. If a
    /// missing log directory returns later, the topic's directories in it are handled as strays.
    fn settle_replicas_of(
        &self,
        id: Uuid,
        disposal: Disposal,
        config: &NodeConfig,
        image: &MetadataImage,
    ) -> Vec<(TopicPartition, DeletedDir)> {
        let mut replicas = Vec::new();
        for (tp, state) in self.lifecycle.lock().unsettled() {
            if state.topic_id() == Some(id) {
                replicas.push((tp.clone(), state.unopened_log().map(|found| found.dir)));
            }
        }

        // Look the losses up first, because the removal ends the states that record them.
        let losses = self.losses_among(replicas.iter().map(|(tp, _)| tp));

        let mut deleted_dirs = Vec::new();
        for (tp, unopened_in) in replicas {
            self.on_replica_event(&tp, ReplicaEvent::Removed);

            let Some(dir) = unopened_in else { continue };
            let settings = self.resolve_config(config, image, &tp.topic);
            let deleted = DeletedDir {
                dir,
                files: ReleasedFiles::default(),
                delay_ms: settings.log.file_delete_delay_ms,
                disposal,
            };
            deleted_dirs.push((tp, deleted));
        }

        self.forget_losses(&losses);
        deleted_dirs
    }

    /// Drops partitions from the checkpoint files, with one rewrite for each log directory. `partitions` pairs each
    /// with the index of its log directory.
    ///
    /// Call this before renaming the directories of a deleted topic. The files have no topic IDs, so after a crash, an
    /// entry without a directory would make a new topic with the same name seem to have lost records.
    ///
    /// A lack of space is only logged, because deleting a topic is the remedy for it. So is a malformed file. Any other
    /// disk error takes the log directory offline.
    pub(super) fn drop_checkpoint_entries<'t>(
        &self,
        partitions: impl IntoIterator<Item = (&'t TopicPartition, usize)>,
    ) {
        let mut dirs = BTreeSet::new();
        for (tp, dir) in partitions {
            self.dirs[dir].mark_partition_removed(tp);
            dirs.insert(dir);
        }

        for dir in dirs {
            let handle = &self.dirs[dir];
            if handle.is_offline() {
                continue;
            }

            let Err(error) = handle.purge_removed_partitions() else {
                continue;
            };
            tracing::warn!(dir = %handle.dir.path().display(), %error, "failed to drop removed partitions from the checkpoint files");
            if let LogError::Disk(error) = error
                && !partition_log::is_out_of_space(&error.source)
            {
                handle.report_failure(&error);
            }
        }
    }

    /// Removes a partition that was reassigned to other nodes and renames its directory for deletion.
    pub(super) fn remove_partition(&self, key: TopicIdPartition, renamed: &mut UnsyncedRenames) {
        let Some(partition) = self.by_id.write().remove(&key) else {
            return;
        };

        tracing::info!(partition = %partition.tp, "removing the partition from this node after reassignment");
        self.on_replica_event(&partition.tp, ReplicaEvent::Removed);
        self.log_reports.clear_leaderless(key);

        let deleted = self.close_partition(&partition);
        self.rename_for_deletion(&partition.tp, deleted, RemovalReason::Reassigned, renamed);

        let handle = &self.dirs[partition.log_dir_index()];
        if let Err(error) = handle.invalidate_wal(&partition.tp, key.topic_id) {
            handle.report_failure(&error);
        }
    }

    /// Ends the repair of a replica that is not open and was reassigned to other nodes, and deletes its log. A log that
    /// may have the only copy of some records becomes a stray replica instead.
    pub(super) fn remove_unopened_replica(
        &self,
        id: Uuid,
        tp: &TopicPartition,
        registration: &PartitionRegistration,
        renamed: &mut UnsyncedRenames,
    ) {
        let lifecycle = self.lifecycle.lock();
        let state = lifecycle.state(tp);
        if state.topic_id() != Some(id) {
            return;
        }
        let unopened_in = state.unopened_log().map(|found| found.dir);
        let damaged = match state {
            ReplicaState::Unopenable(log) => Some(log.clone()),
            _ => None,
        };
        drop(lifecycle);

        self.on_replica_event(tp, ReplicaEvent::Removed);
        self.log_reports
            .clear_leaderless(partition_key(id, tp.partition.0));

        if let Some(dir) = unopened_in
            && !self.dirs[dir].is_offline()
        {
            let is_kept = damaged.is_some_and(|log| {
                log.may_have_unique_records(self.known_end_of(tp, &log), registration.leader_epoch)
            });

            if is_kept {
                self.keep_unopened_log(tp, dir, renamed);
            } else {
                self.delete_unopened_log(tp, dir, renamed);
            }

            // The replica may return to this log directory, and crash recovery must not replay old records into it.
            if let Err(error) = self.dirs[dir].invalidate_wal(tp, id) {
                self.dirs[dir].report_failure(&error);
            }
        }
    }

    /// Turns the damaged log of `tp` in log directory `dir` into a stray replica.
    fn keep_unopened_log(&self, tp: &TopicPartition, dir: usize, renamed: &mut UnsyncedRenames) {
        match self.rename_with_suffix(tp, dir, "stray", renamed) {
            Ok(path) => self.keep_damaged_dir(tp, path, dir),
            Err(error) => {
                tracing::error!(partition = %tp, %error, "failed to rename a damaged log")
            }
        }
    }

    /// Deletes the log of a reassigned replica without a delay, because nothing reads a log that is not open.
    fn delete_unopened_log(&self, tp: &TopicPartition, dir: usize, renamed: &mut UnsyncedRenames) {
        let deleted = DeletedDir {
            dir,
            files: ReleasedFiles::default(),
            delay_ms: 0,
            disposal: Disposal::Delete,
        };
        self.rename_for_deletion(tp, deleted, RemovalReason::Reassigned, renamed);
    }

    /// Closes a partition that has just been removed from the registry.
    pub(super) fn close_partition(&self, partition: &Partition) -> DeletedDir {
        let (files, delay_ms) = partition.mark_deleted();
        // A deleted partition cannot move to another log directory, so this value is final.
        let dir = partition.log_dir_index();
        self.add_to_dir_count(dir, -1);
        DeletedDir {
            dir,
            files,
            delay_ms,
            disposal: Disposal::Delete,
        }
    }

    /// Returns whether any rename is deferred.
    pub(super) fn has_deleted_dirs(&self) -> bool {
        !self.next_deleted_dirs(1).is_empty()
    }

    fn next_deleted_dirs(&self, count: usize) -> Vec<TopicPartition> {
        let lifecycle = self.lifecycle.lock();
        let deleted = lifecycle
            .unsettled()
            .filter(|(_, state)| matches!(state, ReplicaState::Deleted(_)));
        deleted.take(count).map(|(tp, _)| tp.clone()).collect()
    }

    /// Performs up to `count` deferred renames.
    pub(super) fn rename_next_deleted_dirs(&self, count: usize, renamed: &mut UnsyncedRenames) {
        for tp in self.next_deleted_dirs(count) {
            self.rename_deleted_dir(&tp, renamed);
        }
    }

    /// Performs the deferred rename of the directory with the name of `tp`, if there is one.
    pub(super) fn rename_deleted_dir(&self, tp: &TopicPartition, renamed: &mut UnsyncedRenames) {
        let mut lifecycle = self.lifecycle.lock();
        if !matches!(lifecycle.state(tp), ReplicaState::Deleted(_)) {
            return;
        }
        let Released::DeletedDir(deleted) = lifecycle.apply(tp, ReplicaEvent::Renamed) else {
            unreachable!("the rename releases the directory of {tp}");
        };
        drop(lifecycle);

        self.rename_for_deletion(tp, deleted, RemovalReason::TopicDeleted, renamed);
    }

    /// Renames a deleted partition's directory for deletion. A failure takes the log directory offline, because a
    /// directory that keeps its name would be mistaken for a live partition.
    fn rename_for_deletion(
        &self,
        tp: &TopicPartition,
        deleted: DeletedDir,
        reason: RemovalReason,
        renamed: &mut UnsyncedRenames,
    ) {
        let DeletedDir {
            dir,
            files,
            delay_ms,
            disposal,
        } = deleted;
        if renamed.dir_count >= RENAMES_PER_SYNC {
            // Keep the affected log directories for `finish_removals`.
            renamed.dir_count = 0;
            self.sync_renamed_dirs(renamed);
        }

        let suffix = match disposal {
            Disposal::Delete => "delete",
            Disposal::SetAside => "stray",
        };
        let path = match self.rename_with_suffix(tp, dir, suffix, renamed) {
            Ok(path) => path,
            Err(error) => {
                tracing::error!(partition = %tp, %error, "failed to rename the directory of a deleted partition");
                return;
            }
        };

        match disposal {
            Disposal::Delete => {
                let deletion = DelayedDeletion::for_dir(path, files, delay_ms, reason);
                self.dirs[dir].deletions.add(deletion);
            }
            Disposal::SetAside => {
                tracing::warn!(partition = %tp, dir = %path.display(), "set aside a replica of a deleted mirror; it is deleted after thalweg.stray.replica.retention.ms");
                self.strays.add(path, dir, StrayRetention::Expiring);
            }
        }
    }

    pub(super) fn rename_with_suffix(
        &self,
        tp: &TopicPartition,
        dir: usize,
        reason: &str,
        renamed: &mut UnsyncedRenames,
    ) -> Result<PathBuf, LogError> {
        let handle = &self.dirs[dir];
        handle.mark_partition_removed(tp);
        let unique = Uuid::random(&mut self.rng.lock());
        renamed.dir_count += 1;
        renamed.dirs.insert(dir);
        handle.mark_offline_on_disk_error(handle.dir.rename_with_suffix(tp, unique, reason))
    }

    /// Makes the renames durable, and requests that the checkpoint files drop the partitions that they still list.
    pub(super) fn finish_removals(&self, renamed: &UnsyncedRenames) {
        self.sync_renamed_dirs(renamed);
        for dir in &renamed.dirs {
            self.dirs[*dir].flusher.request_removal_checkpoint();
        }
    }

    /// Makes the renames durable. A failure takes the log directory offline.
    pub(super) fn sync_renamed_dirs(&self, renamed: &UnsyncedRenames) {
        for handle in renamed.dirs.iter().map(|dir| &self.dirs[*dir]) {
            if let Err(error) = sync_names(handle) {
                tracing::error!(dir = %handle.dir.path().display(), %error, "failed to sync directory renames; a crash may undo them");
            }
        }
    }
}

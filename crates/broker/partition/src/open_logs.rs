//! Opens or creates partition logs and brings the partitions online.
//! The metadata publisher thread creates new logs in groups and syncs each group to disk itself. Writes to other topics
//! therefore do not wait for these syncs, and the amount that the file system has to write back at once is limited.

use super::PartitionRegistry;
use super::partition::Partition;
use super::placement::OfflineLogDirId;
use crate::FoundPartitionDir;
use crate::lifecycle::{KnownEnd, ReplicaEvent, ReplicaState, UnopenableLog};
use crate::placement::UnopenedPartition;
use log_dirs::{GroupCommitMember, LogDirHandle};
use metadata::PartitionRegistration;
use partition_log::{DiskError, Log, LogConfig, LogError, LogOptions, PendingLogSync};
use replication::Replica;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{Offset, TopicPartition};

/// The number of partitions that are opened together, so that new partitions can share their syncs. None of them is
/// served until the whole group is open.
///
/// A larger group would use more memory (a few hundred bytes per partition), and would make other writers wait for more
/// file system writeback.
pub const OPEN_BATCH_SIZE: usize = 512;

/// A log that has been opened or created, but whose partition is not online yet.
struct OpenedLog {
    dir: usize,
    log: Log,
    /// Whether the topic ID file still has its temporary name.
    is_new: bool,
    /// The checkpointed offsets of a log that existed.
    found: Option<FoundPartitionDir>,
}

impl OpenedLog {
    /// Returns the high watermark in the checkpoint file, or zero for a log that was created.
    fn checkpointed_high_watermark(&self) -> Offset {
        self.found
            .as_ref()
            .map_or(Offset::ZERO, |found| found.high_watermark)
    }
}

/// The newly created partitions in one log directory that are synced together.
struct NewPartitionsInDir {
    /// Set if no partition can be created because the log directory no longer exists.
    missing_dir_error: Option<LogError>,
    /// The temporary topic ID files, which are synced before they are renamed.
    temp_id_files: Vec<PathBuf>,
    /// The pending syncs of the new directory entries.
    names: Vec<PendingLogSync>,
}

impl NewPartitionsInDir {
    /// Starts a group of new partitions in a log directory. Checks once for the whole group that the directory still
    /// exists.
    fn check_dir(handle: &LogDirHandle) -> NewPartitionsInDir {
        let missing_dir_error = if handle.is_offline() {
            None
        } else {
            handle
                .mark_offline_on_disk_error(handle.dir.check_exists())
                .err()
        };
        NewPartitionsInDir {
            missing_dir_error,
            temp_id_files: Vec::new(),
            names: Vec::new(),
        }
    }
}

impl PartitionRegistry {
    /// Opens or creates the logs of the given partitions, and brings each partition online if that succeeds.
    pub(super) fn open_all(&self, missing: Vec<UnopenedPartition<'_>>) {
        if missing.is_empty() {
            return;
        }
        let mut counts = self.partition_counts_by_dir();
        let mut missing = missing.into_iter().peekable();
        while missing.peek().is_some() {
            self.open_batch(missing.by_ref().take(OPEN_BATCH_SIZE), &mut counts);
        }
    }

    /// Opens or creates a group of logs, syncs the new ones together, and brings their partitions online. `counts` has
    /// the number of partitions in each log directory.
    fn open_batch<'i>(
        &self,
        batch: impl Iterator<Item = UnopenedPartition<'i>>,
        counts: &mut [usize],
    ) {
        let mut dirs: Vec<NewPartitionsInDir> = self
            .dirs
            .iter()
            .map(NewPartitionsInDir::check_dir)
            .collect();

        let mut opened = Vec::new();
        let mut offline = Vec::new();
        for missing in batch {
            let is_postponed = self.postpone_if_out_of_space(&missing, counts);
            if is_postponed {
                continue;
            }

            match self.open_or_create_log(&missing, counts, &mut dirs) {
                Ok(Ok(log)) => opened.push((missing, log)),
                Ok(Err(dir)) => {
                    self.mark_in_missing_dir(&missing, dir);
                    offline.push((missing.tp, dir));
                }
                Err(error) => log_open_failure(&missing.tp, &error),
            }
        }
        self.report_missing_dirs(offline);

        self.sync_new_partitions(&mut opened, &mut dirs);
        for (missing, log) in opened {
            self.bring_online(missing, log);
        }
    }

    /// Makes the new partitions durable with two syncs per log directory: first the topic IDs, then all directory
    /// entries. Removes the partitions that fail from `opened`.
    fn sync_new_partitions(
        &self,
        opened: &mut Vec<(UnopenedPartition<'_>, OpenedLog)>,
        dirs: &mut [NewPartitionsInDir],
    ) {
        // The topic IDs must be on disk before their files get their final names.
        let are_ids_synced = self.sync_each_dir(dirs, |handle, new| {
            partition_log::sync_files(
                handle.dir.disk().as_ref(),
                handle.dir.path(),
                &new.temp_id_files,
            )
        });

        self.run_creation_step(opened, |missing, log| {
            if !log.is_new {
                return true;
            }
            // Do not log the failure for this partition, because it was already logged for the whole log directory.
            if !are_ids_synced[log.dir] {
                return false;
            }
            self.name_topic_id(&missing.tp, log, &mut dirs[log.dir].names)
        });

        let are_names_synced = self.sync_each_dir(dirs, |handle, new| {
            // Sync on this thread instead of on the log directory's disk sync thread, so that writes to other
            // partitions do not wait for this sync.
            partition_log::sync_new_logs(
                handle.dir.disk().as_ref(),
                handle.dir.path(),
                &new.names,
            )?;
            handle.wal.await_commit_and_check_failure()
        });

        // A log that existed needs neither sync.
        self.run_creation_step(opened, |_, log| !log.is_new || are_names_synced[log.dir]);
    }

    /// Gives a new log's topic ID file its final name, and adds the sync of that name to `pending_syncs`. Returns false
    /// if that fails.
    fn name_topic_id(
        &self,
        tp: &TopicPartition,
        opened: &mut OpenedLog,
        pending_syncs: &mut Vec<PendingLogSync>,
    ) -> bool {
        let log = &mut opened.log;
        let named = log.name_topic_id().and_then(|()| log.prepare_sync());

        match self.dirs[opened.dir].mark_offline_on_disk_error(named) {
            Ok(ticket) => {
                pending_syncs.extend(ticket);
                true
            }
            Err(error) => {
                log_open_failure(tp, &error);
                false
            }
        }
    }

    /// Calls `step` for each partition in `opened`, and removes the partitions for which it returns false.
    fn run_creation_step(
        &self,
        opened: &mut Vec<(UnopenedPartition<'_>, OpenedLog)>,
        mut step: impl FnMut(&UnopenedPartition<'_>, &mut OpenedLog) -> bool,
    ) {
        for (missing, log) in opened.extract_if(.., |(missing, log)| !step(missing, log)) {
            self.pin_to_attempted_dir(&missing, log.dir);
        }
    }

    /// Runs `sync` in every log directory that has new partitions. Returns one success flag per log directory. A
    /// failure takes the directory offline.
    fn sync_each_dir(
        &self,
        dirs: &[NewPartitionsInDir],
        sync: impl Fn(&LogDirHandle, &NewPartitionsInDir) -> Result<(), DiskError>,
    ) -> Vec<bool> {
        let mut has_succeeded = vec![true; dirs.len()];

        for (dir, new) in dirs.iter().enumerate() {
            if new.temp_id_files.is_empty() {
                continue;
            }

            let handle = &self.dirs[dir];
            if let Err(error) = sync(handle, new) {
                tracing::error!(dir = %handle.dir.path().display(), %error, "failed to create new partitions");
                handle.report_failure(&error);
                has_succeeded[dir] = false;
            }
        }

        has_succeeded
    }

    /// Opens a partition's log, or creates it if there is none. Adds the topic ID file of a new log to `dirs`, to be
    /// synced with the others. The inner error means that the log belongs in a log directory that is not available.
    fn open_or_create_log(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &mut [usize],
        dirs: &mut [NewPartitionsInDir],
    ) -> Result<Result<OpenedLog, OfflineLogDirId>, LogError> {
        let mut opened = match self.open_existing_log(missing)? {
            Some(opened) => opened,
            None => match self.choose_dir(missing, counts) {
                Ok(dir) => self.create_in_dir(missing, dir, &dirs[dir])?,
                Err(offline_dir) => return Ok(Err(offline_dir)),
            },
        };

        let dir = opened.dir;
        counts[dir] += 1;

        if opened.is_new {
            let written = opened.log.write_topic_id_temp_file(missing.id);
            match self.dirs[dir].mark_offline_on_disk_error(written) {
                Ok(temp_path) => dirs[dir].temp_id_files.push(temp_path),
                Err(error) => {
                    self.pin_to_attempted_dir(missing, dir);
                    return Err(error);
                }
            }
        }

        opened.log.release_files();
        Ok(Ok(opened))
    }

    /// Creates a partition's log in log directory `dir`. A failed attempt assigns the partition to that directory.
    fn create_in_dir(
        &self,
        missing: &UnopenedPartition<'_>,
        dir: usize,
        group: &NewPartitionsInDir,
    ) -> Result<OpenedLog, LogError> {
        if let Some(error) = &group.missing_dir_error {
            return Err(error.clone());
        }

        let created = self.create_log(&missing.tp, dir, Arc::clone(&missing.settings.log));
        match self.dirs[dir].mark_offline_on_disk_error(created) {
            Ok(log) => Ok(OpenedLog {
                dir,
                log,
                is_new: true,
                found: None,
            }),
            Err(error) => {
                self.pin_to_attempted_dir(missing, dir);
                Err(error)
            }
        }
    }

    /// Opens the log that is on disk for a partition. Returns `None` if there is none, or if it belongs to an earlier
    /// topic of that name.
    fn open_existing_log(
        &self,
        missing: &UnopenedPartition<'_>,
    ) -> Result<Option<OpenedLog>, LogError> {
        let tp = &missing.tp;
        let lifecycle = self.lifecycle.lock();
        let is_shortened = matches!(lifecycle.state(tp), ReplicaState::Replacing { .. });
        let Some(found) = lifecycle.state(tp).log_to_open().cloned() else {
            return Ok(None);
        };
        drop(lifecycle);

        if is_shortened {
            self.lower_checkpoints(tp, &found)?;
        }

        match self.take_or_open_log(tp, missing.id, &found, &missing.settings.log) {
            Ok(Some(existing)) => Ok(Some(OpenedLog {
                dir: found.dir,
                log: existing.log,
                // A log without a topic ID file gets one in the same steps as a new log.
                is_new: !existing.has_topic_id,
                found: Some(found),
            })),
            Ok(None) => {
                self.retire_earlier_topic(tp, found.dir, is_shortened)?;
                Ok(None)
            }
            Err(error) => {
                let log = UnopenableLog {
                    topic_id: missing.id,
                    found,
                    error: error.clone(),
                    known_end: KnownEnd::Checkpointed,
                    rebuild: None,
                };
                self.on_replica_event(tp, ReplicaEvent::OpenFailed(Box::new(log)));
                Err(error)
            }
        }
    }

    /// Retires the directory of `tp` in log directory `dir`, which belongs to an earlier topic of that name. Its losses
    /// end here, and so does its rebuild if it `is_shortened`.
    fn retire_earlier_topic(
        &self,
        tp: &TopicPartition,
        dir: usize,
        is_shortened: bool,
    ) -> Result<(), LogError> {
        let event = if is_shortened {
            ReplicaEvent::Removed
        } else {
            ReplicaEvent::Retired
        };
        self.on_replica_event(tp, event);

        let had_lost_records = self.inherited_losses.lock().contains_key(tp);
        if had_lost_records {
            self.forget_losses(std::slice::from_ref(tp));
        }

        self.retire_namesake(tp, dir)?;
        Ok(())
    }

    /// Returns the number of partitions in each log directory.
    fn partition_counts_by_dir(&self) -> Vec<usize> {
        self.counts_by_dir
            .iter()
            .map(|count| usize::try_from(count.load(Ordering::Relaxed)).unwrap_or(0))
            .collect()
    }

    /// Records that partitions have entered or left a log directory.
    pub(crate) fn add_to_dir_count(&self, dir: usize, change: isize) {
        self.counts_by_dir[dir].fetch_add(change, Ordering::Relaxed);
    }

    /// Creates a new log. An existing directory with the same name belongs to an older topic and is moved aside.
    fn create_log(
        &self,
        tp: &TopicPartition,
        dir: usize,
        config: Arc<LogConfig>,
    ) -> Result<Log, LogError> {
        let handle = &self.dirs[dir];
        if handle.dir.has_partition_dir(tp)? {
            handle.dir.check_case_conflict(tp)?;
            self.retire_namesake(tp, dir)?;
        }
        handle.purge_stale_checkpoints(tp)?;

        let options = LogOptions {
            partition_dir: handle.dir.partition_dir(tp),
            config,
            recovery_point: Offset::ZERO,
            synced_offset: Offset::ZERO,
            log_start: Offset::ZERO,
            first_dirty_offset: Offset::ZERO,
            had_clean_shutdown: false,
        };
        Log::create(Arc::clone(handle.dir.disk()), options)
    }

    /// Brings a partition online after its log has been opened.
    fn bring_online(&self, missing: UnopenedPartition<'_>, opened: OpenedLog) {
        let key = missing.key();
        let registration = missing.registration;
        let handle = &self.dirs[opened.dir];
        let is_new = opened.is_new;
        let checkpointed = if is_new {
            None
        } else {
            Some(opened.checkpointed_high_watermark())
        };

        self.report_dir_assignment(&missing, opened.dir);
        self.add_to_dir_count(opened.dir, 1);

        let partition = self.new_partition(missing, opened);
        self.by_id.write().insert(key, Arc::clone(&partition));

        // A checkpoint that was written since the log was attached lacks the partition.
        handle.wal.changes().invalidate_high_watermarks();

        if !is_new && partition.log_end() > Offset::ZERO {
            // Request a sync, because records that were written before a crash may not be on disk yet.
            handle
                .committer
                .enqueue(Arc::clone(&partition) as Arc<dyn GroupCommitMember>);
        }

        self.apply_partition_state(&partition, registration);
        self.report_missing_segments(key, &partition);
        self.on_log_opened(key, &partition, registration, checkpointed);
        self.report_and_finish_rebuild(key, &partition, registration);
    }

    /// Attaches an opened log to its log directory, and creates its partition. The caller adds that to the registry.
    fn new_partition(&self, missing: UnopenedPartition<'_>, opened: OpenedLog) -> Arc<Partition> {
        let UnopenedPartition {
            tp,
            id,
            registration,
            settings,
        } = missing;
        let checkpointed = opened.checkpointed_high_watermark();
        let OpenedLog {
            dir,
            mut log,
            found,
            ..
        } = opened;
        log.attach_wal(Arc::clone(&self.dirs[dir].wal), id);

        // Only committed records are deleted or left to tiered storage, so the high watermark is at least the local log
        // start offset, even if the checkpointed high watermark is lower.
        let high_watermark = checkpointed.max(log.local_start());
        // `Partition::new` replaces this with the topic's durability.
        let requires_fsync = true;
        let replica = Replica::new(self.node, requires_fsync, log.log_end(), high_watermark)
            .with_disabled_checks(self.disabled_checks.replicas);

        let dir_context = Arc::clone(&self.dir_contexts[dir]);
        let traffic = Arc::clone(self.traffic_stats_by_topic.lock().entry(id).or_default());
        let partition = Partition::new(tp, dir_context, log, replica, settings.topic, traffic);
        self.index_if_tiered(id, &partition);
        self.restrict_until_verified(&partition, found.as_ref(), registration);
        Arc::new(partition)
    }

    /// Marks a partition that may lack records after a crash, or that may have remote segments. `found` is its
    /// directory, unless the log had to be created.
    fn restrict_until_verified(
        &self,
        partition: &Partition,
        found: Option<&FoundPartitionDir>,
        registration: &PartitionRegistration,
    ) {
        // A log that had to be created may replace one that vanished in a crash, before any checkpoint listed it.
        let has_crashed = found.is_none_or(|found| !found.is_clean_shutdown);
        if has_crashed {
            partition.mark_unconfirmed();
        }

        // Block the partition until its remote segments are known. This is needed even for a log created before this
        // startup, because the node may have crashed before it learned which segments are in tiered storage.
        // Before this process is registered, epoch 0 may be the one in which its predecessor wrote the partition.
        let may_have_had_records = registration.leader_epoch.0 > 0 || !self.is_metadata_current();
        if self.is_tiering_enabled && partition.is_tiered() && may_have_had_records {
            partition.block_until_remote_known();
        }
    }
}

fn log_open_failure(tp: &TopicPartition, error: &LogError) {
    tracing::error!(partition = %tp, %error, "failed to open the log");
}

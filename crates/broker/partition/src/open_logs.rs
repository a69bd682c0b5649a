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
use partition_log::{Log, LogConfig, LogError, LogOptions, PendingLogSync};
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

    fn open_batch<'i>(
        &self,
        missing: impl Iterator<Item = UnopenedPartition<'i>>,
        counts: &mut [usize],
    ) {
        let (mut opened, mut offline) = (Vec::new(), Vec::new());
        let mut dirs: Vec<NewPartitionsInDir> = self
            .dirs
            .iter()
            .map(NewPartitionsInDir::check_dir)
            .collect();
        for missing in missing {
            if self.postpone_if_out_of_space(&missing, counts) {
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
        opened
            .into_iter()
            .for_each(|(missing, log)| self.bring_online(missing, log));
    }

    /// Makes the new partitions durable with two syncs per log directory: first the topic IDs, then all directory
    /// entries. Removes the partitions that fail from `opened`.
    fn sync_new_partitions(
        &self,
        opened: &mut Vec<(UnopenedPartition<'_>, OpenedLog)>,
        dirs: &mut [NewPartitionsInDir],
    ) {
        let written = self.sync_each_dir(dirs, |handle, new| {
            partition_log::sync_files(
                handle.dir.disk().as_ref(),
                handle.dir.path(),
                &new.temp_id_files,
            )
        });
        self.run_creation_step(
            opened,
            |missing,
             OpenedLog {
                 dir, log, is_new, ..
             }| {
                let named = match is_new {
                    false => return true,
                    true if written[*dir] => self.dirs[*dir].mark_offline_on_disk_error(
                        log.name_topic_id().and_then(|()| log.prepare_sync()),
                    ),
                    // Do not log the failure for this partition, because it was already logged for the whole log
                    // directory.
                    true => return false,
                };
                named
                    .map(|ticket| dirs[*dir].names.extend(ticket))
                    .inspect_err(|error| log_open_failure(&missing.tp, error))
                    .is_ok()
            },
        );
        let named = self.sync_each_dir(dirs, |handle, new| {
            // Sync on this thread instead of on the log directory's disk sync thread, so that writes to other
            // partitions do not wait for this sync.
            partition_log::sync_new_logs(
                handle.dir.disk().as_ref(),
                handle.dir.path(),
                &new.names,
            )?;
            handle.wal.await_commit_and_check_failure()
        });
        self.run_creation_step(opened, |_, log| !log.is_new || named[log.dir]);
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
        sync: impl Fn(&LogDirHandle, &NewPartitionsInDir) -> Result<(), partition_log::DiskError>,
    ) -> Vec<bool> {
        let done = self.dirs.iter().zip(dirs).map(|(handle, new)| {
            let synced = if new.temp_id_files.is_empty() { Ok(()) } else { sync(handle, new) };
            let result = synced.inspect_err(|error| {
                tracing::error!(dir = %handle.dir.path().display(), %error, "failed to create new partitions");
                handle.report_failure(error);
            });
            result.is_ok()
        });
        done.collect()
    }

    fn open_or_create_log(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &mut [usize],
        dirs: &mut [NewPartitionsInDir],
    ) -> Result<Result<OpenedLog, OfflineLogDirId>, LogError> {
        let (tp, id, config) = (&missing.tp, missing.id, &missing.settings.1);
        let (at, mut log, is_new, found) = match self.open_existing_log(missing)? {
            Some((log, has_id, found)) => (found.dir, log, !has_id, Some(found)),
            None => {
                let at = match self.choose_dir(missing, counts) {
                    Ok(at) => at,
                    Err(offline_dir) => return Ok(Err(offline_dir)),
                };
                dirs[at].missing_dir_error.clone().map_or(Ok(()), Err)?;

                let created = self.create_log(tp, at, Arc::clone(config));
                let created = self.dirs[at].mark_offline_on_disk_error(created);
                let log = created.inspect_err(|_| self.pin_to_attempted_dir(missing, at))?;
                (at, log, true, None)
            }
        };

        counts[at] += 1;
        if is_new {
            let temp_path =
                self.dirs[at].mark_offline_on_disk_error(log.write_topic_id_temp_file(id));
            dirs[at]
                .temp_id_files
                .push(temp_path.inspect_err(|_| self.pin_to_attempted_dir(missing, at))?);
        }
        log.release_files();
        Ok(Ok(OpenedLog {
            dir: at,
            log,
            is_new,
            found,
        }))
    }

    /// Opens the log that is on disk for a partition. Returns the log, whether its directory records the topic ID, and
    /// its checkpointed offsets. Returns `None` if there is none, or if it belongs to an earlier topic of that name.
    fn open_existing_log(
        &self,
        missing: &UnopenedPartition<'_>,
    ) -> Result<Option<(Log, bool, FoundPartitionDir)>, LogError> {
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

        match self.take_or_open_log(tp, missing.id, &found, &missing.settings.1) {
            Ok(Some((log, has_id))) => Ok(Some((log, has_id, found))),
            Ok(None) => {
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

                self.retire_namesake(tp, found.dir)?;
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
            self.retire_namesake(tp, dir)?;
        }
        handle.purge_stale_checkpoints(tp)?;
        let partition_dir = handle.dir.partition_dir(tp);
        let [recovery_point, log_start, first_dirty_offset] = [Offset::ZERO; 3];
        let options = LogOptions {
            partition_dir,
            config,
            recovery_point,
            synced_offset: Offset::ZERO,
            log_start,
            first_dirty_offset,
            had_clean_shutdown: false,
        };
        Log::create(Arc::clone(handle.dir.disk()), options)
    }

    /// Brings a partition online after its log has been opened.
    fn bring_online(&self, missing: UnopenedPartition<'_>, opened: OpenedLog) {
        let OpenedLog {
            dir: at,
            mut log,
            is_new,
            found,
        } = opened;
        let high_watermark = found
            .as_ref()
            .map_or(Offset::ZERO, |found| found.high_watermark);
        // A log that had to be created may replace one that vanished in a crash, before any checkpoint listed it.
        let has_crashed = found.is_none_or(|found| !found.is_clean_shutdown);
        self.report_dir_assignment(&missing, at);
        let UnopenedPartition {
            tp,
            id,
            registration,
            settings: (topic, _),
        } = missing;
        self.add_to_dir_count(at, 1);
        let handle = &self.dirs[at];
        log.attach_wal(Arc::clone(&handle.wal), id);
        let checkpointed = (!is_new).then_some(high_watermark);
        // Only committed records are deleted or left to tiered storage, so the high watermark is at least the local log
        // start offset, even if the checkpointed high watermark is lower.
        let high_watermark = high_watermark.max(log.local_start());
        let replica = Replica::new(self.node, true, log.log_end(), high_watermark)
            .with_disabled_checks(self.disabled_checks.replicas);
        let dir_context = Arc::clone(&self.dir_contexts[at]);
        let index = tp.partition.0;
        let traffic = Arc::clone(self.traffic_stats_by_topic.lock().entry(id).or_default());
        let partition = Arc::new(Partition::new(
            tp,
            dir_context,
            log,
            replica,
            topic,
            traffic,
        ));
        self.index_if_tiered(id, &partition);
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
        self.by_id
            .write()
            .insert((id, index), Arc::clone(&partition));
        // A checkpoint that was written since the log was attached lacks the partition.
        handle.wal.changes().invalidate_high_watermarks();
        if !is_new && partition.log_end() > Offset::ZERO {
            // Request a sync, because records that were written before a crash may not be on disk yet.
            handle
                .committer
                .enqueue(Arc::clone(&partition) as Arc<dyn GroupCommitMember>);
        }
        self.apply_partition_state(&partition, registration);
        self.report_missing_segments((id, index), &partition);
        self.on_log_opened((id, index), &partition, registration, checkpointed);
        self.report_and_finish_rebuild((id, index), &partition, registration);
    }
}

fn log_open_failure(tp: &TopicPartition, error: &LogError) {
    tracing::error!(partition = %tp, %error, "failed to open the log");
}

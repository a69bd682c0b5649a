//! Opens the log directories at startup: locks them, checks them against each other and lists their contents.

use crate::node::environment::NodeEnvironment;
use crate::node::start_error::StartError;
use config::{NodeConfig, keys};
use log_dirs::LogDirHandle;
use partition::{FoundPartitionDir, FoundPartitionDirs, LeftoverFutureLog};
use partition_log::{
    Disk, DiskError, LogDir, LogDirState, LogError, MetaProperties, OffsetCheckpoint, PartitionDir,
    WriteAheadLog,
};
use raft_runtime::{METADATA_DIR, METADATA_TOPIC};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use types::{BrokerEpoch, Offset, SeededRng, TopicPartition, Uuid};

/// The maximum number of messages logged per log directory about segments that could not be restored from the
/// write-ahead log.
const MAX_SKIPPED_SEGMENT_WARNINGS: usize = 10;
/// The maximum number of threads that check message formats, and the number of partitions that justifies one.
const MAX_FORMAT_CHECK_THREADS: usize = 8;
const MIN_FORMAT_CHECKS_PER_THREAD: usize = 256;

/// A node's locked log directories and their contents.
pub(super) struct LockedLogDirs {
    pub(super) handles: Arc<Vec<LogDirHandle>>,
    pub(super) partition_dirs: FoundPartitionDirs,
    pub(super) cluster_id: String,
    pub(super) metadata: raft_runtime::MetadataDirState,
    /// The broker epoch of the last clean shutdown, if all log directories agree on it; otherwise -1.
    pub(super) previous_broker_epoch: BrokerEpoch,
}

impl LockedLogDirs {
    /// Opens all of the node's log directories. A directory that fails to open is marked offline. Startup fails only if
    /// the metadata log directory fails to open, or if no directory for partition logs is left.
    pub(super) fn open(
        config: &NodeConfig,
        environment: &NodeEnvironment,
        rng: &mut SeededRng,
    ) -> Result<LockedLogDirs, StartError> {
        let paths = all_paths(config);

        let mut opened = Vec::new();
        for path in &paths {
            let result = LogDir::open(Arc::clone(&environment.disk), path);
            opened.push(result.or_dir_failure(path == &config.metadata_log_dir)?);
        }

        let cluster_id = check_log_dirs(config, environment, &opened)?;
        let mut dirs = LockedLogDirs::empty(cluster_id, previous_broker_epoch(&opened));

        let mut handles = Vec::new();
        for (dir_index, (path, opened)) in paths.iter().zip(opened).enumerate() {
            let handle = match opened {
                Ok((dir, state)) => {
                    dirs.recover_log_dir(config, environment, dir_index, dir, &state, rng)?
                }
                Err(error) => {
                    let disk = Arc::clone(&environment.disk);
                    let placeholder =
                        LogDir::offline_placeholder(disk, path, &dirs.cluster_id, config.node_id);
                    let handle = new_handle(config, environment, placeholder, rng);
                    handle.mark_offline_at_startup(&error);
                    handle
                }
            };
            handles.push(handle);
        }

        for handle in handles.iter().filter(|handle| !handle.is_offline()) {
            handle.measure_free_space();
        }
        dirs.handles = Arc::new(handles);

        match all_log_dirs_failed_error(config, &dirs.handles) {
            Some(reason) => Err(StartError::Configuration(reason)),
            None => Ok(dirs),
        }
    }

    fn empty(cluster_id: String, previous_broker_epoch: BrokerEpoch) -> LockedLogDirs {
        LockedLogDirs {
            handles: Arc::new(Vec::new()),
            partition_dirs: FoundPartitionDirs::default(),
            metadata: raft_runtime::MetadataDirState {
                cluster_id: cluster_id.clone(),
                directory_id: Uuid::ZERO,
                recovery_point: Offset::ZERO,
                was_clean_shutdown: false,
            },
            previous_broker_epoch,
            cluster_id,
        }
    }

    /// Prepares an opened log directory and records its contents. Returns its handle, which is offline if the directory
    /// has failed.
    fn recover_log_dir(
        &mut self,
        config: &NodeConfig,
        environment: &NodeEnvironment,
        dir_index: usize,
        mut dir: LogDir,
        state: &LogDirState,
        rng: &mut SeededRng,
    ) -> Result<LogDirHandle, StartError> {
        let is_metadata_dir = dir.path() == config.metadata_log_dir;
        let prepared =
            prepare_log_dir(config, &mut dir, state, rng).or_dir_failure(is_metadata_dir)?;

        let handle = new_handle(config, environment, dir, rng);
        match prepared {
            Ok(()) => self.add_log_dir(config, dir_index, &handle, state),
            Err(error) => handle.mark_offline_at_startup(&error),
        }
        Ok(handle)
    }

    /// Records what a log directory contains: the metadata log, partition directories and checkpoint entries.
    fn add_log_dir(
        &mut self,
        config: &NodeConfig,
        dir_index: usize,
        handle: &LogDirHandle,
        state: &LogDirState,
    ) {
        let dir = &handle.dir;
        if dir.path() == config.metadata_log_dir {
            let tp = TopicPartition::new(METADATA_TOPIC, 0);
            self.metadata.directory_id = dir.meta().directory_id.unwrap_or(Uuid::ZERO);
            self.metadata.was_clean_shutdown = state.clean_shutdown.is_some();
            self.metadata.recovery_point = checkpointed_offset(&state.recovery_points, &tp);
        }

        self.add_partition_dirs(dir_index, dir, state);
        for name in &state.unknown {
            tracing::warn!(name, dir = %dir.path().display(), "ignoring a directory that does not belong to a partition");
        }

        handle.mark_partitions_compacted(state.cleaner_offsets.0.keys());
        self.add_missing_partitions(handle, state);
    }

    /// Records each partition directory of a log directory by its kind, and removes those of deleted topics.
    fn add_partition_dirs(&mut self, dir_index: usize, dir: &LogDir, state: &LogDirState) {
        for (name, partition) in &state.partitions {
            match partition {
                // The quorum opens the metadata log itself.
                PartitionDir::Live(_) if name == METADATA_DIR => {}
                PartitionDir::Live(tp) if !is_canonical_dir_name(name, tp) => {
                    tracing::warn!(name, dir = %dir.path().display(), "ignoring a directory that does not belong to a partition");
                }
                PartitionDir::Live(tp) => {
                    let found = checkpointed_state(dir_index, state, tp);
                    self.partition_dirs.add(tp.clone(), found);
                }
                PartitionDir::Deleted(_) => {
                    let path = dir.path().join(name);
                    if let Err(error) = dir.disk().remove_dir_all(&path) {
                        tracing::warn!(path = %path.display(), %error, "failed to remove a deleted topic's directory");
                    }
                }
                PartitionDir::Future(tp) => {
                    self.partition_dirs.future_logs.push(LeftoverFutureLog {
                        tp: tp.clone(),
                        dir: dir_index,
                        path: dir.path().join(name),
                    });
                }
                PartitionDir::Stray(tp) => {
                    tracing::warn!(partition = %tp, name, "the log dir contains a stray replica");
                    self.partition_dirs
                        .strays
                        .insert(dir.path().join(name), dir_index);
                }
            }
        }
    }

    /// Finds checkpoint entries whose partition no longer has a directory. They remain if the node crashed between a
    /// topic's deletion and the next checkpoint. Also finds the special entries that record an unreported loss.
    fn add_missing_partitions(&mut self, handle: &LogDirHandle, state: &LogDirState) {
        let live: BTreeSet<&TopicPartition> = live_partitions(state).collect();

        let OffsetCheckpoint(recovery_points) = &state.recovery_points;
        let OffsetCheckpoint(high_watermarks) = &state.high_watermarks;
        for (tp, offset) in recovery_points.iter().chain(high_watermarks) {
            if let Some(damaged) = partition::unreported_losses::partition_of(tp) {
                self.partition_dirs
                    .unreported_losses
                    .insert(damaged, *offset);
            } else if *offset > Offset::ZERO && !live.contains(tp) {
                self.partition_dirs.missing.insert(tp.clone(), *offset);
            }
        }

        // Checkpoint entries have no topic IDs, so a new topic of the same name would inherit the stale ones.
        for OffsetCheckpoint(offsets) in [
            &state.recovery_points,
            &state.high_watermarks,
            &state.log_start_offsets,
            &state.cleaner_offsets,
        ] {
            for tp in offsets.keys().filter(|tp| !live.contains(tp)) {
                handle.mark_partition_removed(tp);
            }
        }
    }
}

/// Returns the directories in `log.dirs`, followed by the metadata log directory if it is a separate one.
fn all_paths(config: &NodeConfig) -> Vec<PathBuf> {
    let mut paths = config.log_dirs.clone();
    if !paths.contains(&config.metadata_log_dir) {
        paths.push(config.metadata_log_dir.clone());
    }
    paths
}

/// Runs those checks of [`LockedLogDirs::open`] that need only each directory's `meta.properties`. Also fails for a
/// directory that cannot be read, which the node would take offline.
pub(super) fn check_without_locking(
    config: &NodeConfig,
    disk: &dyn Disk,
) -> Result<(), StartError> {
    let mut loaded = Vec::new();
    for path in all_paths(config) {
        let Some(meta) = MetaProperties::load(disk, &path)? else {
            return Err(LogError::NotFormatted(path).into());
        };
        loaded.push((path, meta));
    }

    let identities: Vec<_> = loaded
        .iter()
        .map(|(path, meta)| (path.as_path(), meta))
        .collect();
    check_identities(config, &identities).map(drop)
}

/// Checks that the directories are distinct, and belong to this node and to one cluster. Returns its ID.
fn check_identities(
    config: &NodeConfig,
    dirs: &[(&Path, &MetaProperties)],
) -> Result<String, StartError> {
    let cluster_id = cluster_id(config, dirs)?;
    check_unique_dir_ids(dirs)?;
    Ok(cluster_id)
}

/// Checks the log directories that could be opened, each by itself and against the others. Returns their cluster ID.
fn check_log_dirs(
    config: &NodeConfig,
    environment: &NodeEnvironment,
    opened: &[Result<(LogDir, LogDirState), DiskError>],
) -> Result<String, StartError> {
    let identities: Vec<_> = opened
        .iter()
        .flatten()
        .map(|(dir, _)| (dir.path(), dir.meta()))
        .collect();
    let cluster_id = check_identities(config, &identities)?;

    check_no_duplicate_partitions(opened.iter().flatten())?;
    check_message_formats(environment, opened.iter().flatten())?;
    Ok(cluster_id)
}

/// Returns what the checkpoint files of a log directory say about partition `tp`.
fn checkpointed_state(
    dir_index: usize,
    state: &LogDirState,
    tp: &TopicPartition,
) -> FoundPartitionDir {
    FoundPartitionDir {
        dir: dir_index,
        recovery_point: checkpointed_offset(&state.recovery_points, tp),
        synced_offset: checkpointed_offset(&state.synced_offsets, tp),
        high_watermark: checkpointed_offset(&state.high_watermarks, tp),
        log_start: checkpointed_offset(&state.log_start_offsets, tp),
        cleaner_offset: checkpointed_offset(&state.cleaner_offsets, tp),
        is_clean_shutdown: state.clean_shutdown.is_some(),
    }
}

/// Creates a log directory's handle and write-ahead log. The directories share the tail cache size equally.
fn new_handle(
    config: &NodeConfig,
    environment: &NodeEnvironment,
    dir: LogDir,
    rng: &mut SeededRng,
) -> LogDirHandle {
    let tail_bytes = config.get(keys::THALWEG_LOG_TAIL_CACHE_BYTES);
    let tail_bytes_per_dir =
        usize::try_from(tail_bytes).unwrap_or(usize::MAX) / config.log_dirs.len().max(1);

    let disk = Arc::clone(dir.disk());
    let wal = WriteAheadLog::with_region_bytes(disk, dir.path(), rng, environment.wal_half_bytes)
        .with_tail_cache_bytes(tail_bytes_per_dir)
        .with_runner(Arc::clone(&environment.startup_runner));

    let clock = Arc::clone(&environment.clock);
    LogDirHandle::new(dir, clock, wal, config.disk_reserve_bytes)
}

/// Returns a partition's offset in a checkpoint, or zero if it has no entry.
fn checkpointed_offset(checkpoint: &OffsetCheckpoint, tp: &TopicPartition) -> Offset {
    checkpoint.0.get(tp).copied().unwrap_or(Offset::ZERO)
}

/// Returns whether `name` is the canonical directory name of the partition.
fn is_canonical_dir_name(name: &str, tp: &TopicPartition) -> bool {
    *name == tp.to_string()
}

/// Returns the partitions that have a directory in a log directory.
fn live_partitions(state: &LogDirState) -> impl Iterator<Item = &TopicPartition> {
    state.partitions.iter().filter_map(|(name, dir)| match dir {
        PartitionDir::Live(tp) if is_canonical_dir_name(name, tp) => Some(tp),
        PartitionDir::Live(_)
        | PartitionDir::Deleted(_)
        | PartitionDir::Future(_)
        | PartitionDir::Stray(_) => None,
    })
}

/// Fails if two log directories have the same ID, since the metadata could not tell them apart. This happens if one was
/// copied or mounted twice.
fn check_unique_dir_ids(dirs: &[(&Path, &MetaProperties)]) -> Result<(), StartError> {
    let mut seen: BTreeMap<Uuid, &Path> = BTreeMap::new();
    for &(path, meta) in dirs {
        let Some(id) = meta.directory_id else {
            continue;
        };

        if let Some(other) = seen.insert(id, path) {
            let reason = format!(
                "{} and {} have the same directory.id, {id}: one meta.properties is a copy of the other. Remove the \
                 directory.id line in the newly added directory, which then gets its own ID",
                other.display(),
                path.display()
            );
            return Err(StartError::Configuration(reason));
        }
    }
    Ok(())
}

/// Fails if a partition has two directories with the same topic ID, because it is then unknown which one holds the
/// acknowledged records.
/// Two directories with different topic IDs are allowed. One of them belongs to an older topic, and is renamed as a
/// stray once the metadata is loaded.
fn check_no_duplicate_partitions<'d>(
    dirs: impl Iterator<Item = &'d (LogDir, LogDirState)>,
) -> Result<(), StartError> {
    let mut dirs_by_partition: BTreeMap<&TopicPartition, Vec<&LogDir>> = BTreeMap::new();
    for (dir, state) in dirs {
        for tp in live_partitions(state) {
            dirs_by_partition.entry(tp).or_default().push(dir);
        }
    }

    for (tp, dirs) in dirs_by_partition {
        if dirs.len() > 1 {
            check_distinct_topic_ids(tp, &dirs)?;
        }
    }
    Ok(())
}

/// Fails if the directories of partition `tp` in two of `dirs` have the same topic ID.
fn check_distinct_topic_ids(tp: &TopicPartition, dirs: &[&LogDir]) -> Result<(), StartError> {
    let mut paths_by_topic_id: BTreeMap<Option<Uuid>, PathBuf> = BTreeMap::new();
    for dir in dirs {
        let path = dir.path().join(tp.to_string());

        // A move marker file means that the node crashed while moving the partition between the two log
        // directories. Both copies have all records, so this duplicate is not an error.
        if partition_log::has_move_marker(dir.disk().as_ref(), &path).unwrap_or(false) {
            continue;
        }

        // An unreadable directory is reported when its log is opened.
        let Ok(topic_id) = partition_log::topic_id(dir.disk().as_ref(), &path) else {
            continue;
        };

        if let Some(other) = paths_by_topic_id.insert(topic_id, path.clone()) {
            let reason = format!(
                "partition {tp} exists in two places, {} and {}: move the outdated copy out of its log dir and \
                 restart. The outdated copy is the one whose log dir failed or was temporarily removed from \
                 log.dirs",
                other.display(),
                path.display()
            );
            return Err(StartError::Configuration(reason));
        }
    }

    Ok(())
}

/// Fails if a partition has records in message format v0 or v1. No log has been opened yet, so Apache Kafka can start
/// again on the same files.
fn check_message_formats<'d>(
    environment: &NodeEnvironment,
    dirs: impl Iterator<Item = &'d (LogDir, LogDirState)>,
) -> Result<(), LogError> {
    let paths = paths_to_check_for_formats(dirs);
    let chunk_len = paths
        .len()
        .div_ceil(MAX_FORMAT_CHECK_THREADS)
        .max(MIN_FORMAT_CHECKS_PER_THREAD);
    let chunks: Vec<&[PathBuf]> = paths.chunks(chunk_len).collect();

    let first_error = OnceLock::new();
    let check_chunk = |index: usize| {
        for path in chunks[index] {
            // A disk error is reported when the log is opened.
            let checked = partition_log::check_message_format(environment.disk.as_ref(), path);
            if let Err(error @ LogError::LegacyFormat { .. }) = checked {
                first_error.get_or_init(|| error);
                return;
            }
        }
    };

    match chunks.len() {
        0 => {}
        1 => check_chunk(0),
        count => environment.startup_runner.run(count, &check_chunk),
    }

    match first_error.into_inner() {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Returns the directories of the partitions that have records which recovery will not scan.
fn paths_to_check_for_formats<'d>(
    dirs: impl Iterator<Item = &'d (LogDir, LogDirState)>,
) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for (dir, state) in dirs {
        for tp in live_partitions(state) {
            // Recovery scans a log that has no recovery point, and refuses only that log.
            let needs_check = match state.recovery_points.0.get(tp) {
                Some(recovery_point) => *recovery_point > Offset::ZERO,
                None => state.clean_shutdown.is_some(),
            };
            if needs_check {
                paths.push(dir.path().join(tp.to_string()));
            }
        }
    }
    paths
}

/// Distinguishes a log directory failure from an error that prevents startup.
trait OrLogDirFailure<T> {
    /// Separates errors that only take one log directory offline from errors that prevent startup. A directory failure
    /// is returned as the inner `Err`. Any error in the metadata log directory is fatal and is returned as the outer
    /// `Err`.
    fn or_dir_failure(self, is_metadata_dir: bool) -> Result<Result<T, DiskError>, LogError>;
}

impl<T> OrLogDirFailure<T> for Result<T, LogError> {
    fn or_dir_failure(self, is_metadata_dir: bool) -> Result<Result<T, DiskError>, LogError> {
        match self {
            Ok(done) => Ok(Ok(done)),
            Err(error) if is_metadata_dir => Err(error),
            Err(error) => error.into_dir_failure().map(Err),
        }
    }
}

/// Returns the broker epoch recorded at the last clean shutdown. Returns -1 if a log directory is missing, or if the
/// log directories recorded different epochs.
fn previous_broker_epoch(opened: &[Result<(LogDir, LogDirState), DiskError>]) -> BrokerEpoch {
    let mut common_epoch = None;
    for result in opened {
        let Ok((_, state)) = result else {
            return BrokerEpoch::NONE;
        };
        let Some(marker) = state.clean_shutdown else {
            return BrokerEpoch::NONE;
        };

        let epoch = BrokerEpoch(marker.broker_epoch);
        if common_epoch.is_some_and(|common| common != epoch) {
            return BrokerEpoch::NONE;
        }
        common_epoch = Some(epoch);
    }

    common_epoch.unwrap_or(BrokerEpoch::NONE)
}

/// Returns the cluster ID, checking that all directories belong to the same cluster and to this node.
fn cluster_id(
    config: &NodeConfig,
    dirs: &[(&Path, &MetaProperties)],
) -> Result<String, StartError> {
    let mut cluster_id = String::new();
    for (path, meta) in dirs {
        let path = path.display();

        if meta.node_id != config.node_id {
            let reason = format!(
                "{path} belongs to node {}, but this is node {}",
                meta.node_id, config.node_id
            );
            return Err(StartError::Configuration(reason));
        }

        if !cluster_id.is_empty() && cluster_id != meta.cluster_id {
            let reason = format!(
                "{path} belongs to cluster {}, but another log directory belongs to cluster {cluster_id}",
                meta.cluster_id
            );
            return Err(StartError::Configuration(reason));
        }

        cluster_id.clone_from(&meta.cluster_id);
    }

    Ok(cluster_id)
}

/// Prepares a log directory for use, before any of its logs is opened.
fn prepare_log_dir(
    config: &NodeConfig,
    dir: &mut LogDir,
    state: &LogDirState,
    rng: &mut SeededRng,
) -> Result<(), LogError> {
    // Let startup use the emergency space that the previous run allocated, in case the disk is completely full.
    if config.disk_reserve_bytes > 0 {
        dir.disk()
            .set_aside_space(dir.path(), 0)
            .map_err(DiskError::context("open", dir.path()))?;
    }

    for error in &state.discarded_checkpoints {
        tracing::warn!(%error, "discarded a malformed checkpoint file; it will be rebuilt");
    }

    if dir.meta().directory_id.is_none() {
        dir.set_directory_id(Uuid::random(rng))?;
    }

    // Mark the directory as in use before recovery starts, so that the next startup runs recovery after any crash,
    // including a crash during this recovery.
    dir.mark_in_use()?;
    replay_wal(dir, state)
}

/// Replays a log directory's write-ahead log: records that are missing from their segments are written back to those
/// segments.
fn replay_wal(dir: &LogDir, state: &LogDirState) -> Result<(), LogError> {
    let dir_path = dir.path().display();
    let partition_log::WalReplayStats {
        block_count,
        bytes,
        segments,
        skipped_segments,
        stale_file,
    } = dir.recover_wal(state)?;

    if block_count > 0 {
        tracing::info!(dir = %dir_path, block_count, bytes, segments, "recovered records from the write-ahead file");
    }

    for reason in skipped_segments.iter().take(MAX_SKIPPED_SEGMENT_WARNINGS) {
        tracing::error!(dir = %dir_path, %reason, "could not recover records from the write-ahead file: the log is damaged, or another process has since written to it");
    }

    if let Some(file) = stale_file {
        tracing::error!(file = %file.display(), "keeping the write-ahead file because it may hold acknowledged records that were not recovered");
    }

    Ok(())
}

/// Returns an error message if every directory in `log.dirs` has failed. A separate metadata log directory does not
/// count, because it cannot hold partitions.
pub(super) fn all_log_dirs_failed_error(
    config: &NodeConfig,
    handles: &[LogDirHandle],
) -> Option<String> {
    for handle in handles {
        let holds_partitions = config.log_dirs.iter().any(|path| path == handle.dir.path());
        if holds_partitions && !handle.is_offline() {
            return None;
        }
    }

    Some("all log directories have failed".to_owned())
}

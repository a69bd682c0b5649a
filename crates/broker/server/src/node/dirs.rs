//! Opens the log directories at startup: locks them, checks them against each other and lists their contents.

use super::{StartError, all_log_dirs_failed_error};
use crate::node::environment::NodeEnvironment;
use config::NodeConfig;
use log_dirs::LogDirHandle;
use partition::{FoundPartitionDir, FoundPartitionDirs, LeftoverFutureLog};
use partition_log::{
    DiskError, LogDir, LogDirState, LogError, OffsetCheckpoint, PartitionDir, WriteAheadLog,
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
        let mut paths = config.log_dirs.clone();
        if !paths.contains(&config.metadata_log_dir) {
            paths.push(config.metadata_log_dir.clone());
        }
        let opened = paths.iter().map(|path| {
            LogDir::open(Arc::clone(&environment.disk), path)
                .or_dir_failure(path == &config.metadata_log_dir)
        });
        let opened = opened.collect::<Result<Vec<_>, LogError>>()?;
        let last_epoch = previous_broker_epoch(&opened);
        let cluster_id = cluster_id(config, opened.iter().flatten().map(|(dir, _)| dir))?;
        let (directory_id, recovery_point, was_clean_shutdown) = (Uuid::ZERO, Offset::ZERO, false);
        let mut dirs = LockedLogDirs {
            handles: Arc::new(Vec::new()),
            partition_dirs: FoundPartitionDirs::default(),
            metadata: raft_runtime::MetadataDirState {
                cluster_id: cluster_id.clone(),
                directory_id,
                recovery_point,
                was_clean_shutdown,
            },
            previous_broker_epoch: last_epoch,
            cluster_id,
        };
        check_unique_dir_ids(opened.iter().flatten().map(|(dir, _)| dir))?;
        check_no_duplicate_partitions(opened.iter().flatten())?;
        check_message_formats(environment, opened.iter().flatten())?;

        let tail_bytes = config.get_i64("thalweg.log.tail.cache.bytes");
        let tail_bytes_per_dir =
            usize::try_from(tail_bytes).unwrap_or(usize::MAX) / config.log_dirs.len().max(1);

        let mut handles = Vec::new();
        for (at, (path, opened)) in paths.iter().zip(opened).enumerate() {
            let handle = |dir: LogDir, rng: &mut SeededRng| {
                let (disk, area_bytes) = (Arc::clone(dir.disk()), environment.wal_half_bytes);
                let wal = WriteAheadLog::with_region_bytes(disk, dir.path(), rng, area_bytes)
                    .with_tail_cache_bytes(tail_bytes_per_dir)
                    .with_runner(Arc::clone(&environment.startup_runner));
                LogDirHandle::new(
                    dir,
                    Arc::clone(&environment.clock),
                    wal,
                    config.disk_reserve_bytes,
                )
            };
            handles.push(match opened {
                Ok((mut dir, state)) => {
                    let readied = prepare_log_dir(config, &mut dir, &state, rng)
                        .or_dir_failure(path == &config.metadata_log_dir)?;
                    let handle = handle(dir, rng);
                    match readied {
                        Ok(()) => dirs.add_log_dir(config, at, &handle, &state),
                        Err(error) => handle.mark_offline_at_startup(&error),
                    }
                    handle
                }
                Err(error) => {
                    let disk = Arc::clone(&environment.disk);
                    let handle = handle(
                        LogDir::offline_placeholder(disk, path, &dirs.cluster_id, config.node_id),
                        rng,
                    );
                    handle.mark_offline_at_startup(&error);
                    handle
                }
            });
        }
        handles
            .iter()
            .filter(|handle| !handle.is_offline())
            .for_each(LogDirHandle::measure_free_space);
        dirs.handles = Arc::new(handles);
        match all_log_dirs_failed_error(config, &dirs.handles) {
            Some(reason) => Err(StartError::Configuration(reason)),
            None => Ok(dirs),
        }
    }

    fn add_log_dir(
        &mut self,
        config: &NodeConfig,
        at: usize,
        handle: &LogDirHandle,
        state: &LogDirState,
    ) {
        let dir = &handle.dir;
        let is_clean_shutdown = state.clean_shutdown.is_some();
        let offset_in = |checkpoint: &OffsetCheckpoint, tp: &TopicPartition| {
            checkpoint.0.get(tp).copied().unwrap_or(Offset::ZERO)
        };
        let point = |tp: &TopicPartition| offset_in(&state.recovery_points, tp);
        if dir.path() == config.metadata_log_dir {
            let id = dir.meta().directory_id.unwrap_or(Uuid::ZERO);
            (self.metadata.directory_id, self.metadata.was_clean_shutdown) =
                (id, is_clean_shutdown);
            self.metadata.recovery_point = point(&TopicPartition::new(METADATA_TOPIC, 0));
        }
        for (name, partition) in &state.partitions {
            match partition {
                PartitionDir::Live(_) if name == METADATA_DIR => {}
                PartitionDir::Live(tp) if !is_canonical_dir_name(name, tp) => {
                    tracing::warn!(name, dir = %dir.path().display(), "ignoring a directory that does not belong to a partition");
                }
                PartitionDir::Live(tp) => {
                    let (log_start, cleaner_offset) = (
                        offset_in(&state.log_start_offsets, tp),
                        offset_in(&state.cleaner_offsets, tp),
                    );
                    let (recovery_point, high_watermark) =
                        (point(tp), offset_in(&state.high_watermarks, tp));
                    let found = FoundPartitionDir {
                        dir: at,
                        recovery_point,
                        synced_offset: offset_in(&state.synced_offsets, tp),
                        high_watermark,
                        log_start,
                        cleaner_offset,
                        is_clean_shutdown,
                    };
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
                        dir: at,
                        path: dir.path().join(name),
                    });
                }
                PartitionDir::Stray(tp) => {
                    tracing::warn!(partition = %tp, name, "the log dir contains a stray replica");
                    self.partition_dirs.strays.insert(dir.path().join(name), at);
                }
            }
        }
        for name in &state.unknown {
            tracing::warn!(name, dir = %dir.path().display(), "ignoring a directory that does not belong to a partition");
        }
        // Find checkpoint entries whose partition no longer has a directory. They remain if the node crashed between a
        // topic's deletion and the next checkpoint.
        let live: BTreeSet<&TopicPartition> = live_partitions(state).collect();
        handle.mark_partitions_compacted(state.cleaner_offsets.0.keys());
        for (tp, offset) in state
            .recovery_points
            .0
            .iter()
            .chain(&state.high_watermarks.0)
        {
            if let Some(damaged) = partition::unreported_losses::partition_of(tp) {
                self.partition_dirs
                    .unreported_losses
                    .insert(damaged, *offset);
            } else if *offset > Offset::ZERO && !live.contains(tp) {
                self.partition_dirs.missing.insert(tp.clone(), *offset);
            }
        }
        let all = [
            &state.recovery_points,
            &state.high_watermarks,
            &state.log_start_offsets,
            &state.cleaner_offsets,
        ];
        let checkpointed = all.into_iter().flat_map(|checkpoint| checkpoint.0.keys());
        checkpointed
            .filter(|tp| !live.contains(tp))
            .for_each(|tp| handle.mark_partition_removed(tp));
    }
}

/// Returns whether `name` is the canonical directory name of the partition.
fn is_canonical_dir_name(name: &str, tp: &TopicPartition) -> bool {
    *name == tp.to_string()
}

/// Returns the partitions that have a directory in a log directory.
fn live_partitions(state: &LogDirState) -> impl Iterator<Item = &TopicPartition> {
    state.partitions.iter().filter_map(|(name, dir)| match dir {
        PartitionDir::Live(tp) => is_canonical_dir_name(name, tp).then_some(tp),
        PartitionDir::Deleted(_) | PartitionDir::Future(_) | PartitionDir::Stray(_) => None,
    })
}

/// Fails if two log directories have the same ID, since the metadata could not tell them apart. This happens if one was
/// copied or mounted twice.
fn check_unique_dir_ids<'d>(dirs: impl Iterator<Item = &'d LogDir>) -> Result<(), StartError> {
    let mut seen: BTreeMap<Uuid, &Path> = BTreeMap::new();
    for dir in dirs {
        let Some(id) = dir.meta().directory_id else {
            continue;
        };
        if let Some(other) = seen.insert(id, dir.path()) {
            let reason = format!(
                "{} and {} have the same directory.id, {id}: one meta.properties is a copy of the other. Remove the \
                 directory.id line in the newly added directory, which then gets its own ID",
                other.display(),
                dir.path().display()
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
    let mut directories: BTreeMap<&TopicPartition, Vec<&LogDir>> = BTreeMap::new();
    for (dir, state) in dirs {
        live_partitions(state).for_each(|tp| directories.entry(tp).or_default().push(dir));
    }
    for (tp, dirs) in directories.into_iter().filter(|(_, dirs)| dirs.len() > 1) {
        let mut seen: BTreeMap<Option<Uuid>, PathBuf> = BTreeMap::new();
        for dir in dirs {
            let path = dir.path().join(tp.to_string());
            // A move marker file means that the node crashed while moving the partition between the two log
            // directories. Both copies have all records, so this duplicate is not an error.
            if partition_log::has_move_marker(dir.disk().as_ref(), &path).unwrap_or(false) {
                continue;
            }
            // An unreadable directory is reported when its log is opened.
            let Ok(id) = partition_log::topic_id(dir.disk().as_ref(), &path) else {
                continue;
            };
            if let Some(other) = seen.insert(id, path.clone()) {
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
    }
    Ok(())
}

/// Fails if a partition has records in message format v0 or v1. No log has been opened yet, so Apache Kafka can start
/// again on the same files.
fn check_message_formats<'d>(
    environment: &NodeEnvironment,
    dirs: impl Iterator<Item = &'d (LogDir, LogDirState)>,
) -> Result<(), LogError> {
    let mut paths = Vec::new();
    for (dir, state) in dirs {
        // Recovery scans a log that has no recovery point, and refuses only that log.
        let needs_check = |tp: &&TopicPartition| match state.recovery_points.0.get(*tp) {
            Some(recovery_point) => *recovery_point > Offset::ZERO,
            None => state.clean_shutdown.is_some(),
        };
        let partitions = live_partitions(state).filter(needs_check);
        paths.extend(partitions.map(|tp| dir.path().join(tp.to_string())));
    }

    let chunk_len = paths.len().div_ceil(MAX_FORMAT_CHECK_THREADS);
    let chunks = Vec::from_iter(paths.chunks(chunk_len.max(MIN_FORMAT_CHECKS_PER_THREAD)));
    let refusal = OnceLock::new();
    let check_chunk = |index: usize| {
        for path in chunks[index] {
            // A disk error is reported when the log is opened.
            let checked = partition_log::check_message_format(environment.disk.as_ref(), path);
            if let Err(error @ LogError::LegacyFormat { .. }) = checked {
                refusal.get_or_init(|| error);
                return;
            }
        }
    };
    match chunks.len() {
        0 => {}
        1 => check_chunk(0),
        count => environment.startup_runner.run(count, &check_chunk),
    }

    refusal.into_inner().map_or(Ok(()), Err)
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
    let mut epochs = opened.iter().map(|dir| {
        dir.as_ref()
            .ok()?
            .1
            .clean_shutdown
            .map(|clean| clean.broker_epoch)
    });
    let first = epochs.next().flatten();
    first
        .filter(|epoch| epochs.all(|other| other == Some(*epoch)))
        .map_or(BrokerEpoch::NONE, BrokerEpoch)
}

/// Returns the cluster ID, checking that all directories belong to the same cluster and to this node.
fn cluster_id<'d>(
    config: &NodeConfig,
    dirs: impl Iterator<Item = &'d LogDir>,
) -> Result<String, StartError> {
    let mut cluster_id = String::new();
    for dir in dirs {
        let (path, meta) = (dir.path().display(), dir.meta());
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

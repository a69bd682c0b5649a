//! The tasks of a log directory's flusher thread, and its checkpoints:
//! - Sync segments whose data is so far durable only in the write-ahead file.
//! - Flush the logs that have changed before their recovery points are checkpointed.
//! - Write the checkpoint files, which tell startup which parts of the logs it does not need to reread.
//!
//! Periodic work visits only the logs that have changed, except when it rewrites one of Kafka's checkpoint files.

use crate::partition::{CheckpointOffsets, FlushReason, Partition};
use crate::{PartitionRegistry, ReplicaManager};
use config::keys;
use log_dirs::{FLUSH_BATCH_LOGS, FlushTasks, LogDirHandle};
use partition_log::{
    BulkSync, DiskError, OffsetCheckpoint, PendingLogSync, SyncMethod, WriteAheadKey,
    checkpoint_name,
};
use raft_runtime::METADATA_TOPIC;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use telemetry::{HardLimit, Metrics};
use types::{Clock, Offset, TopicPartition};

/// While only the metadata log changes, the recovery points are checkpointed once per this many replicas, counted in
/// checkpoint intervals. The cost of an idle node then does not grow with its replicas.
const REPLICAS_PER_IDLE_INTERVAL: usize = 10_000;
/// The maximum number of logs that are closed together. Each such group needs only two syncs in total. The limit bounds
/// memory use: a pending flush holds only file names and no open files, but 10,000 pending flushes still take
/// megabytes.
const CLOSE_BATCH_LOGS: usize = 1_024;

/// Performs one commit for a log directory: syncs the pending writes in `tickets` to disk together, or as much of them
/// as the result says. Any number of threads may call this at once.
pub fn sync_group_commit(
    handle: &LogDirHandle,
    metrics: &Metrics,
    clock: &dyn Clock,
    tickets: &[PendingLogSync],
) -> Result<SyncMethod, DiskError> {
    let started = clock.monotonic();
    handle.wal.on_commit_start(started);
    let synced = partition_log::try_group_commit(
        handle.dir.disk().as_ref(),
        handle.dir.path(),
        &handle.wal,
        tickets,
    );

    if !matches!(synced, Ok(SyncMethod::Declined)) {
        metrics.disk_sync_batches.add(1);
        metrics
            .commit_seconds
            .observe(clock.monotonic().since(started));
    }

    metrics
        .limits
        .record(HardLimit::WriteAheadLog, handle.wal.take_overflows());

    let has_used_wal = matches!(
        synced,
        Ok(SyncMethod::WalSynced | SyncMethod::WalSyncedExceptDirs)
    );
    if has_used_wal && handle.wal.is_retirement_urgent() {
        handle.flusher.request_wal_reclaim();
    }

    synced
}

/// Performs the requested flush work for log directory `dir` and returns whether it succeeded. Any failure takes the
/// directory offline.
pub fn run_flush(manager: &ReplicaManager, dir: usize, tasks: FlushTasks) -> bool {
    let handle = &manager.log_dirs[dir];
    if handle.is_offline() {
        return false;
    }
    // Never retry a failed sync. The unsynced data is already lost, but a second attempt would report success.
    try_flush(manager, dir, handle, tasks)
        .inspect_err(|error| handle.report_failure(error))
        .is_ok()
}

/// Runs the requested `tasks` for log directory `dir`, which `handle` belongs to. Stops at the first disk error.
fn try_flush(
    manager: &ReplicaManager,
    dir: usize,
    handle: &LogDirHandle,
    tasks: FlushTasks,
) -> Result<(), DiskError> {
    let clock = &manager.context.clock;

    if tasks.checkpoint_log_start_offsets {
        write_offset_checkpoint(manager, dir, checkpoint_name::LOG_START)?;
    }
    // Free the write-ahead file before any slow work, because commits need many more syncs while it is full.
    if tasks.reclaim_wal {
        handle.wal.advance_retirement(clock.monotonic())?;
        handle.wal.advance_erasure()?;
    }
    if tasks.write_tails {
        handle.wal.tail_cache().write_all()?;
    }
    if tasks.probe {
        handle.probe_sync_latency();
    }
    // This rewrite needs disk space, and a failure would take the log directory offline.
    if tasks.checkpoint_removals && !handle.space_budget.is_full() {
        write_offset_checkpoint(
            manager,
            dir,
            checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
        )?;
        write_offset_checkpoint(manager, dir, checkpoint_name::HIGH_WATERMARK)?;
    }

    if tasks.checkpoint {
        start_checkpoint_pass(manager, handle);
    }
    if tasks.checkpoint || tasks.continue_pass {
        advance_recovery_points(manager, dir, handle)?;
    }

    if tasks.flush_closed_segments {
        flush_closed_segments(manager, dir, handle)?;
    }

    Ok(())
}

/// Starts a pass that flushes the changed logs in batches, spread over half of the checkpoint interval.
fn start_checkpoint_pass(manager: &ReplicaManager, handle: &LogDirHandle) {
    // Leave half of the interval free, so that a pass that falls behind still ends before the next is due.
    let interval_ms = manager
        .context
        .config
        .get(keys::LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS);
    let duration = Duration::from_millis(interval_ms.unsigned_abs() / 2);

    let logs = handle.wal.changes().unflushed.to_vec();
    handle
        .flusher
        .start_pass(logs, manager.context.clock.monotonic(), duration);
}

/// Flushes the logs in which compaction or tiered storage waits for a closed segment.
fn flush_closed_segments(
    manager: &ReplicaManager,
    dir: usize,
    handle: &LogDirHandle,
) -> Result<(), DiskError> {
    let mut waiting = find_partitions(manager, &handle.wal.changes().unflushed.to_vec());
    waiting.retain(|partition| partition.has_segment_awaiting_flush());

    for group in waiting.chunks(FLUSH_BATCH_LOGS) {
        handle
            .wal
            .advance_retirement(manager.context.clock.monotonic())?;
        flush_group(manager, dir, group, FlushReason::ClosedSegment)?;
    }

    Ok(())
}

/// Flushes the next batch of the pass in progress, if it is due. After the last batch, writes the checkpoints.
fn advance_recovery_points(
    manager: &ReplicaManager,
    dir: usize,
    handle: &LogDirHandle,
) -> Result<(), DiskError> {
    let now = manager.context.clock.monotonic();
    let Some(batch) = handle.flusher.take_due_batch(now) else {
        return Ok(());
    };

    let partitions = find_partitions(manager, &batch.logs);
    flush_group(manager, dir, &partitions, FlushReason::CheckpointInterval)?;
    if !batch.is_last {
        return Ok(());
    }

    if handle.dir.path() == manager.context.config.metadata_log_dir {
        manager.context.quorum.flush()?;
    }

    // The more replicas a node has, the less often it rewrites the checkpoint files while it is idle.
    let replicas = manager.partitions.replica_count();
    let passes_per_checkpoint = replicas.div_ceil(REPLICAS_PER_IDLE_INTERVAL).max(1);
    if batch.idle_passes.is_multiple_of(passes_per_checkpoint) {
        write_offset_checkpoint(
            manager,
            dir,
            checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
        )?;
        write_offset_checkpoint(manager, dir, checkpoint_name::LOG_START)?;
    }

    Ok(())
}

/// Returns the partitions of `logs`. Skips a log that has just been removed, or is not online yet.
fn find_partitions(manager: &ReplicaManager, logs: &[WriteAheadKey]) -> Vec<Arc<Partition>> {
    logs.iter()
        .filter_map(|log| manager.partitions.get(log.topic_id, log.partition_index()?))
        .collect()
}

/// Flushes all logs of one log directory and prepares them for a clean restart. Syncs the whole file system, so call
/// this only after the node has stopped serving.
pub fn flush_logs_for_shutdown(manager: &ReplicaManager, dir: usize) -> Result<(), DiskError> {
    manager
        .partitions
        .in_dir(dir)
        .chunks(CLOSE_BATCH_LOGS)
        .try_for_each(|group| flush_group(manager, dir, group, FlushReason::Shutdown))
}

/// Flushes the logs of `group` with shared syncs: first their files, and then the new names of those files.
fn flush_group(
    manager: &ReplicaManager,
    dir: usize,
    group: &[Arc<Partition>],
    reason: FlushReason,
) -> Result<(), DiskError> {
    let handle = &manager.log_dirs[dir];
    let disk = handle.dir.disk().as_ref();
    let method = if reason == FlushReason::Shutdown {
        BulkSync::FileSystem(handle.dir.path())
    } else {
        handle.wal.bulk_sync()
    };

    let mut partitions = Vec::new();
    let mut tickets = Vec::new();
    for partition in group {
        if let Some(ticket) = partition.prepare_flush(dir, reason)? {
            partitions.push(partition);
            tickets.push(ticket);
        }
    }

    // These syncs can consume a write error, so the write-ahead file must not be freed until their result is known.
    handle
        .wal
        .run_commit(|| partition_log::flush_files(disk, method, &tickets))?;

    for (partition, ticket) in partitions.iter().zip(&tickets) {
        partition.rename_flushed_files(ticket)?;
    }
    partition_log::flush_names(disk, method, &tickets)?;

    // Check whether a concurrent sync by one of the disk sync threads has failed. The OS reports an I/O error
    // to only one sync call, so the syncs above may have succeeded although data was lost.
    handle.wal.await_commit_and_check_failure()?;

    for (partition, ticket) in partitions.iter().zip(&tickets) {
        partition.on_flushed(ticket)?;
    }
    Ok(())
}

/// Makes the high watermarks of log directory `dir` durable. Call this once per
/// `replica.high.watermark.checkpoint.interval.ms`. Does no I/O if none has changed.
pub fn checkpoint_high_watermarks(manager: &ReplicaManager, dir: usize) -> Result<(), DiskError> {
    let handle = &manager.log_dirs[dir];
    let is_stored = handle.store_high_watermark_delta(|| {
        let advanced = find_partitions(manager, &handle.wal.changes().advanced.to_vec());

        let mut high_watermarks = Vec::new();
        for partition in advanced {
            if let Some(high_watermark) = partition.take_high_watermark(dir) {
                high_watermarks.push((partition.tp.clone(), high_watermark));
            }
        }
        high_watermarks
    })?;

    if is_stored {
        Ok(())
    } else {
        write_offset_checkpoint(manager, dir, checkpoint_name::HIGH_WATERMARK)
    }
}

/// Writes one of the offset checkpoints of a log dir, with the offsets of all its replicas.
pub fn write_offset_checkpoint(
    manager: &ReplicaManager,
    dir: usize,
    name: &str,
) -> Result<(), DiskError> {
    let handle = &manager.log_dirs[dir];
    let quorum = &manager.context.quorum;

    // This needs the quorum's lock, whose holder may be waiting for the checkpoint lock, so it must come first.
    let lists_metadata_log = name == checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE
        && handle.dir.path() == manager.context.config.metadata_log_dir;
    if lists_metadata_log {
        quorum.refresh_recovery_point();
    }

    let mut partitions = Vec::new();
    let checkpoint = handle.store_checkpoint(name, || {
        // A log that is opened or closed meanwhile is in at least one of the three lists.
        let mut unopened = manager.partitions.unopened_partitions_in(dir);
        partitions = manager.partitions.in_dir(dir);
        unopened.extend(manager.partitions.unopened_partitions_in(dir));

        let mut checkpoint = partitions_checkpoint(name, &partitions, unopened);

        if name == checkpoint_name::HIGH_WATERMARK {
            add_unreported_losses(&mut checkpoint, handle, &manager.partitions);
        }
        if lists_metadata_log {
            let metadata_log = TopicPartition::new(METADATA_TOPIC, 0);
            checkpoint.0.insert(metadata_log, quorum.recovery_point());
        }
        checkpoint
    })?;

    if name == checkpoint_name::LOG_START {
        apply_checkpointed_log_starts(handle, dir, &partitions, &checkpoint);
    }

    Ok(())
}

/// Lets `partitions` apply their log start offsets in `checkpoint`, which is now on disk in log directory `dir`.
///
/// Pass the same partition objects that were checkpointed. A lookup by name could find a topic that was re-created in
/// the meantime, which must not inherit the old topic's log start offset.
fn apply_checkpointed_log_starts(
    handle: &LogDirHandle,
    dir: usize,
    partitions: &[Arc<Partition>],
    checkpoint: &OffsetCheckpoint,
) {
    for partition in partitions {
        if let Some(deletion) = partition.on_log_start_checkpointed(dir, checkpoint) {
            handle.deletions.add(deletion);
        }
    }
}

/// Makes the losses of records that startup has found durable. Call this before any log is opened or created.
///
/// Creating a log drops the checkpoint entries of all missing directories, which until now are the only proof of their
/// loss. Any failure other than a lack of space takes the log directory offline.
pub fn checkpoint_losses_found_at_startup(registry: &PartitionRegistry) {
    if registry.unreported_losses().is_empty() {
        return;
    }

    let name = checkpoint_name::HIGH_WATERMARK;
    for (dir, handle) in registry.dirs.iter().enumerate() {
        if handle.is_offline() || !registry.is_data_dir[dir] {
            continue;
        }

        let stored = handle.store_checkpoint(name, || {
            let mut checkpoint =
                partitions_checkpoint(name, &[], registry.unopened_partitions_in(dir));
            add_unreported_losses(&mut checkpoint, handle, registry);
            checkpoint
        });
        match stored {
            Ok(_) => {}
            Err(error) if partition_log::is_out_of_space(&error.source) => {
                tracing::warn!(%error, "failed to checkpoint the replicas that have lost records");
            }
            Err(error) => handle.report_failure(&error),
        }
    }
}

/// Adds all losses to the high watermark checkpoint of a log directory. A missing partition directory belongs to no
/// log directory, so each of them lists all losses.
fn add_unreported_losses(
    checkpoint: &mut OffsetCheckpoint,
    handle: &LogDirHandle,
    registry: &PartitionRegistry,
) {
    let losses = registry.unreported_losses();
    if losses.is_empty() {
        return;
    }

    for (tp, end) in losses {
        let key = crate::unreported_losses::checkpoint_key(&tp);
        checkpoint.0.insert(key, end);
    }

    // Write the next checkpoint in full too, so that even an idle log directory drops a loss that has been reported.
    handle.wal.changes().invalidate_high_watermarks();
}

/// Returns the contents of the checkpoint file `name` for the open `partitions` and the `unopened` logs.
fn partitions_checkpoint(
    name: &str,
    partitions: &[Arc<Partition>],
    unopened: Vec<(TopicPartition, CheckpointOffsets)>,
) -> OffsetCheckpoint {
    // Collecting is much faster than inserting the entries one by one.
    let mut replicas: BTreeMap<TopicPartition, CheckpointOffsets> = partitions
        .iter()
        .map(|partition| (partition.tp.clone(), partition.checkpoints()))
        .collect();

    // A partition whose log is being opened is listed more than once. The open log takes precedence, and then the
    // later entry.
    for (tp, offsets) in unopened.into_iter().rev() {
        replicas.entry(tp).or_insert(offsets);
    }

    let mut entries = Vec::with_capacity(replicas.len());
    for (tp, offsets) in replicas {
        // The recovery point checkpoint also lists each synced offset that is ahead of its recovery point.
        let has_synced_offset = name == checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE
            && offsets.synced_offset > offsets.recovery_point;
        if has_synced_offset {
            let key = OffsetCheckpoint::synced_offset_key(&tp);
            entries.push((key, offsets.synced_offset));
        }

        if let Some(offset) = offset_in_checkpoint(name, &offsets) {
            entries.push((tp, offset));
        }
    }

    OffsetCheckpoint(BTreeMap::from_iter(entries))
}

/// Returns a replica's entry in the checkpoint file `name`, if it has one.
fn offset_in_checkpoint(name: &str, offsets: &CheckpointOffsets) -> Option<Offset> {
    // Match Kafka, which omits two kinds of entries: a log start offset that equals the first segment's base offset,
    // and the cleaner offset of a log that was never compacted.
    let unless_zero = |offset: Offset| (offset != Offset::ZERO).then_some(offset);

    match name {
        checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE => Some(offsets.recovery_point),
        checkpoint_name::HIGH_WATERMARK => Some(offsets.high_watermark),
        checkpoint_name::CLEANER_CHECKPOINT_FILE => unless_zero(offsets.cleaner_offset),
        _ => unless_zero(offsets.log_start),
    }
}

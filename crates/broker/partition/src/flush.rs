//! The tasks of a log directory's flusher thread:
//! - Sync segments whose data is so far durable only in the write-ahead file.
//! - Flush entire logs before their recovery points are checkpointed.
//! - Write the checkpoint files, which tell startup which parts of the logs it does not need to reread.

use crate::ReplicaManager;
use crate::partition::Partition;
use log_dirs::{FlushTasks, LogDirHandle};
use partition_log::{DiskError, OffsetCheckpoint, PendingLogSync, SyncMethod, checkpoint_name};
use raft_runtime::METADATA_TOPIC;
use std::collections::BTreeMap;
use std::sync::Arc;
use telemetry::{HardLimit, Metrics};
use types::{Clock, Offset, TopicPartition};

/// Performs one group commit for a log directory: syncs the pending writes in `tickets` to disk together.
pub fn sync_group_commit(
    handle: &LogDirHandle,
    metrics: &Metrics,
    clock: &dyn Clock,
    tickets: &[PendingLogSync],
) -> Result<(), DiskError> {
    let started = clock.monotonic();
    handle.wal.on_commit_start(started);
    let synced = partition_log::commit_pending_syncs(
        handle.dir.disk().as_ref(),
        handle.dir.path(),
        Some(handle.wal.as_ref()),
        tickets,
    );
    metrics.disk_sync_batches.add(1);
    metrics.commit_seconds.observe(clock.monotonic().since(started));
    metrics.limits.record(HardLimit::WriteAheadLog, handle.wal.take_overflows());
    if synced? == SyncMethod::WalSynced && handle.wal.should_retire_active_region() {
        handle.flusher.request_wal_reclaim();
    }
    Ok(())
}

/// Performs the requested flush work for log directory `at` and returns whether it succeeded. Any failure takes the
/// directory offline.
pub fn run_flush(manager: &ReplicaManager, at: usize, tasks: FlushTasks) -> bool {
    let handle = &manager.log_dirs[at];
    if handle.is_offline() {
        return false;
    }
    // Never retry a failed sync. The unsynced data is already lost, but a second attempt would report success.
    try_flush(manager, at, handle, tasks).inspect_err(|error| handle.report_failure(error)).is_ok()
}

fn try_flush(manager: &ReplicaManager, at: usize, handle: &LogDirHandle, tasks: FlushTasks) -> Result<(), DiskError> {
    if tasks.checkpoint_log_start_offsets {
        write_offset_checkpoint(manager, at, checkpoint_name::LOG_START)?;
    }
    if tasks.checkpoint_removals && !handle.space_budget.is_full() {
        write_offset_checkpoint(manager, at, checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE)?;
        write_offset_checkpoint(manager, at, checkpoint_name::HIGH_WATERMARK)?;
    }
    if tasks.checkpoint {
        advance_recovery_points(manager, at, handle)?;
    } else if tasks.flush_closed_segments {
        let waiting: Vec<_> =
            manager.partitions.in_dir(at).into_iter().filter(|log| log.has_segment_awaiting_flush()).collect();
        waiting.chunks(FLUSH_BATCH_SIZE).try_for_each(|group| flush_group(manager, at, group, false))?;
    }
    // Space in the write-ahead file can be reused only after the segments that hold the same records are synced.
    // Syncing them is cheap here, because the flush above has already synced most of them.
    if tasks.reclaim_wal {
        handle.wal.sync_and_retire_region()?;
    }
    Ok(())
}

fn advance_recovery_points(manager: &ReplicaManager, at: usize, handle: &LogDirHandle) -> Result<(), DiskError> {
    flush_logs(manager, at, false)?;
    if handle.dir.path() == manager.context.config.metadata_log_dir {
        manager.context.quorum.flush()?;
    }
    for name in [checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE, checkpoint_name::LOG_START] {
        write_offset_checkpoint(manager, at, name)?;
    }
    Ok(())
}

/// The maximum number of logs that are flushed together. Each such group needs only two syncs in total. The limit
/// bounds memory use: a pending flush holds only file names and no open files, but 10,000 pending flushes still take
/// megabytes.
const FLUSH_BATCH_SIZE: usize = 1_024;

/// Flushes the logs of one log directory, in groups that share their syncs. If `closes` is set, also prepares the logs
/// for a clean restart.
pub fn flush_logs(manager: &ReplicaManager, at: usize, closes: bool) -> Result<(), DiskError> {
    let all: Vec<_> = manager.partitions.in_dir(at).into_iter().collect();
    all.chunks(FLUSH_BATCH_SIZE).try_for_each(|group| flush_group(manager, at, group, closes))
}

fn flush_group(manager: &ReplicaManager, at: usize, group: &[Arc<Partition>], closes: bool) -> Result<(), DiskError> {
    let handle = &manager.log_dirs[at];
    let (disk, root) = (handle.dir.disk().as_ref(), handle.dir.path());
    let (mut partitions, mut tickets): (Vec<Arc<Partition>>, Vec<_>) = (Vec::new(), Vec::new());
    for partition in group {
        if let Some(ticket) = partition.prepare_flush(at, closes)? {
            partitions.push(Arc::clone(partition));
            tickets.push(ticket);
        }
    }
    partition_log::flush_files(disk, root, &tickets)?;
    let flushed = partitions.iter().zip(&tickets);
    flushed.clone().try_for_each(|(partition, ticket)| partition.rename_flushed_files(ticket))?;
    partition_log::flush_names(disk, root, &tickets)?;
    // Check whether a concurrent sync by the log directory's disk sync thread has failed. The OS reports an I/O error
    // to only one sync call, so the syncs above may have succeeded although data was lost.
    handle.wal.await_commit_and_check_failure()?;
    flushed.clone().try_for_each(|(partition, ticket)| partition.on_flushed(ticket))
}

/// Writes one of the offset checkpoints of a log dir.
pub fn write_offset_checkpoint(manager: &ReplicaManager, at: usize, name: &str) -> Result<(), DiskError> {
    let handle = &manager.log_dirs[at];
    // Read the metadata log's recovery point before taking the checkpoint lock, to avoid a deadlock. The read needs the
    // quorum's lock, and the metadata publisher may hold that lock while it waits for the checkpoint lock.
    let is_metadata_dir = handle.dir.path() == manager.context.config.metadata_log_dir;
    let metadata = (name == checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE && is_metadata_dir)
        .then(|| manager.context.quorum.recovery_point());
    let mut partitions = Vec::new();
    let checkpoint = handle.store_checkpoint(name, || {
        partitions = manager.partitions.in_dir(at);
        let mut checkpoint = partitions_checkpoint(manager, at, name, &partitions);
        if let Some(offset) = metadata {
            checkpoint.0.insert(TopicPartition::new(METADATA_TOPIC, 0), offset);
        }
        checkpoint
    })?;
    if name == checkpoint_name::LOG_START {
        // Notify the same partition objects that were checkpointed. A lookup by name could find a topic that was
        // re-created in the meantime, which must not inherit the old topic's log start offset.
        let dropped = partitions.iter().filter_map(|partition| partition.on_log_start_checkpointed(at, &checkpoint));
        dropped.for_each(|deletion| handle.deletions.add(deletion));
    }
    Ok(())
}

fn partitions_checkpoint(
    manager: &ReplicaManager,
    at: usize,
    name: &str,
    partitions: &[Arc<Partition>],
) -> OffsetCheckpoint {
    let mut offsets: BTreeMap<TopicPartition, Offset> = BTreeMap::new();
    let open = partitions.iter().map(|partition| (partition.tp.clone(), partition.checkpoints()));
    // A partition whose log is being opened is listed as both unopened and open. The offsets of the open log come last,
    // so they take precedence.
    for (tp, checkpoints) in manager.partitions.unopened_partitions_in(at).into_iter().chain(open) {
        let offset = match name {
            checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE => checkpoints.recovery_point,
            checkpoint_name::HIGH_WATERMARK => checkpoints.high_watermark,
            // Match Kafka, which omits two kinds of entries: a log start offset that equals the first segment's base
            // offset, and the cleaner offset of a log that was never compacted.
            checkpoint_name::CLEANER_CHECKPOINT_FILE if checkpoints.cleaner_offset == Offset::ZERO => continue,
            checkpoint_name::CLEANER_CHECKPOINT_FILE => checkpoints.cleaner_offset,
            _ if checkpoints.log_start == Offset::ZERO => continue,
            _ => checkpoints.log_start,
        };
        offsets.insert(tp, offset);
    }
    OffsetCheckpoint(offsets)
}

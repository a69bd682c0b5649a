//! The log cleaner. Each log directory has its own threads, so that no disk waits for another. They share the disk with
//! producers, so they hold a partition's lock only to plan and to swap segments.

mod disk_space;
mod queue;
mod thread_control;
mod throttle;

use crate::ReplicaManager;
use crate::flush::write_offset_checkpoint;
use crate::partition::{Partition, VerificationExtent};
use config::keys;
use disk_space::{CleanerDiskSpace, NextSegment};
use log_dirs::{LogDirHandle, WorkerPool};
use node_context::DynamicConfig;
use partition_log::{
    CleaningPlan, CleaningStats, CompactionRun, CompactionThrottle, KeyMapConfig, ReadError,
    checkpoint_name,
};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use throttle::CleanerThrottle;
use types::Offset;

pub(crate) use disk_space::PausedCompactions;
pub(crate) use queue::CleanerQueues;
pub use thread_control::CleanerThreadControl;

/// Returns the cleaner threads of a log directory. Their job is [`clean_dirtiest_log`]. Once woken, they continue until
/// no log needs compaction.
pub fn workers(manager: &ReplicaManager, dir: usize) -> &WorkerPool {
    manager.partitions.cleaner_queues.workers(dir)
}

/// Returns each log directory's share of `log.cleaner.threads`, rounded up.
pub fn threads_per_dir(manager: &ReplicaManager) -> usize {
    let config = &manager.context.config;
    let threads =
        DynamicConfig::new(config, &manager.context.quorum.borrow_image()).cleaner_threads();
    threads.div_ceil(config.log_dirs.len().max(1))
}

/// Compacts one log in a log directory, stopping early on shutdown. Returns false if no log needs compaction.
pub fn clean_dirtiest_log(
    manager: &ReplicaManager,
    dir: usize,
    thread: CleanerThreadControl<'_>,
) -> bool {
    let is_disabled = !manager.context.config.get(keys::LOG_CLEANER_ENABLE);
    if is_disabled || manager.log_dirs[dir].is_offline() {
        return false;
    }

    let Some(claimed) = queue::claim_next_log(manager, dir) else {
        return false;
    };

    // Let another thread take the next log.
    workers(manager, dir).wake();

    let should_continue = clean_and_report(manager, dir, &claimed.partition, thread);
    drop(claimed);

    if should_continue {
        workers(manager, dir).wake();
    }
    should_continue
}

/// Compacts a log and records the outcome. Returns false if the disk has failed.
fn clean_and_report(
    manager: &ReplicaManager,
    dir: usize,
    partition: &Arc<Partition>,
    thread: CleanerThreadControl<'_>,
) -> bool {
    let metrics = &manager.context.metrics.cleaner;

    match clean_log(manager, dir, partition, thread) {
        Ok(stats) => {
            metrics.compactions.add(1);
            metrics.read_bytes.add(stats.read_bytes);
            metrics.written_bytes.add(stats.written_bytes);
            true
        }
        Err(ReadError::Disk(error)) if error.is_not_found() && !partition.is_log_offline() => {
            partition.on_file_missing(&error);
            true
        }
        Err(ReadError::Disk(error)) => {
            manager.log_dirs[dir].report_failure(&error);
            false
        }
        Err(error) => {
            tracing::error!(partition = %partition.tp, %error, "failed to compact the log; skipping it until it is repaired or the node restarts. Run `thalweg storage verify` for details");
            partition.set_uncleanable();
            partition.request_verification(VerificationExtent::From(Offset::ZERO));
            metrics.uncleanable_partitions.add(1);
            true
        }
    }
}

/// Plans and runs one compaction of a log. Ignores a failure that the deletion of the plan's files can explain.
fn clean_log(
    manager: &ReplicaManager,
    dir: usize,
    partition: &Arc<Partition>,
    thread: CleanerThreadControl<'_>,
) -> Result<CleaningStats, ReadError> {
    if !manager.partitions.is_moving(&partition.tp) {
        partition.forget_future_log();
    }

    let Some(plan) = partition.plan_cleaning(manager.context.cluster_time())? else {
        return Ok(CleaningStats::default());
    };

    match execute_plan(manager, dir, partition, &plan, thread) {
        Err(error) if partition.is_plan_stale(&plan) && may_be_deleted_file_error(&error) => {
            tracing::debug!(partition = %partition.tp, %error, "log cleaning aborted");
            Ok(CleaningStats::default())
        }
        cleaned => cleaned,
    }
}

/// Returns whether an error can result from files being deleted during compaction, rather than from a disk failure.
fn may_be_deleted_file_error(error: &ReadError) -> bool {
    match error {
        ReadError::Disk(error) => error.source.kind() == ErrorKind::NotFound,
        ReadError::OutOfRange { .. }
        | ReadError::Corrupt(_)
        | ReadError::MissingSegment { .. }
        | ReadError::TxnIndexMismatch(_) => true,
    }
}

/// Compacts the segments of `plan` one by one, and then checkpoints the new cleaner offset. If the compaction stops
/// early, the segments that were swapped in stay compacted, and the cleaner offset is unchanged.
fn execute_plan(
    manager: &ReplicaManager,
    dir: usize,
    partition: &Arc<Partition>,
    plan: &CleaningPlan,
    thread: CleanerThreadControl<'_>,
) -> Result<CleaningStats, ReadError> {
    let started = manager.context.clock.monotonic();
    let handle = &manager.log_dirs[dir];

    // Otherwise a replay after a crash would write the old records into the compacted segments.
    if !plan.release_from_wal(&handle.wal, thread.sleep)? {
        return Ok(CleaningStats::default());
    }

    let throttle = CleanerThrottle::new(manager, thread);
    let limits = KeyMapConfig {
        map_bytes_max: map_bytes_max(manager),
        hash_seed: manager.context.random_secret(),
    };
    let space = CleanerDiskSpace::new(manager, handle, &partition.tp, &throttle);
    let mut cleaning =
        CompactionRun::start(Arc::clone(handle.dir.disk()), plan.clone(), limits, &space)?;

    let is_complete = rewrite_segments(handle, partition, plan, &mut cleaning, &space, thread)?;
    if !is_complete {
        return Ok(cleaning.stats());
    }

    // This leaves idle priority, because other threads may wait for the locks that the next steps hold.
    throttle.before_disk_io();
    partition.set_cleaner_offset(plan, cleaning.cleaned_end_offset());
    handle.mark_partitions_compacted(std::iter::once(&partition.tp));
    write_offset_checkpoint(manager, dir, checkpoint_name::CLEANER_CHECKPOINT_FILE)?;

    let elapsed = manager.context.clock.monotonic().since(started);
    log_compaction(partition, plan, &cleaning, elapsed);
    Ok(cleaning.stats())
}

/// Writes each compacted segment and swaps it in. Returns false if it stops early, for lack of disk space, because the
/// log has changed, or on shutdown.
fn rewrite_segments(
    handle: &LogDirHandle,
    partition: &Partition,
    plan: &CleaningPlan,
    cleaning: &mut CompactionRun<'_>,
    space: &CleanerDiskSpace<'_>,
    thread: CleanerThreadControl<'_>,
) -> Result<bool, ReadError> {
    loop {
        let segment = match space.write_next_segment(cleaning)? {
            NextSegment::Written(segment) => segment,
            NextSegment::Paused => return Ok(false),
            NextSegment::Finished => return Ok(true),
        };

        match partition.swap_cleaned_segment(plan, segment)? {
            Some(old) => handle.deletions.add(old),
            // The log has changed since compaction was planned, because of retention or truncation, or the
            // partition has a new replica. Stop here; a later run makes a new plan.
            None => return Ok(false),
        }

        // A sleep of zero only checks for shutdown.
        let is_running = (thread.sleep)(Duration::ZERO);
        if !is_running {
            return Ok(false);
        }
    }
}

/// Logs a finished compaction, and the follower that has kept it from removing tombstones, if any.
fn log_compaction(
    partition: &Partition,
    plan: &CleaningPlan,
    cleaning: &CompactionRun<'_>,
    elapsed: Duration,
) {
    let stats = cleaning.stats();
    let before = plan.input_bytes();
    let after = stats.written_bytes;
    let elapsed_ms = elapsed.as_millis();
    tracing::info!(partition = %partition.tp, before, after, to = %cleaning.cleaned_end_offset(), elapsed_ms, "compacted the log");

    if stats.blocked_batches > 0
        && let Some((replica, replica_offset)) = partition.follower_blocking_tombstone_removal()
    {
        tracing::warn!(
            partition = %partition.tp, %replica, %replica_offset, batches = stats.blocked_batches,
            "retained expired tombstones and transaction markers because a replica has not fetched them. Start the \
             replica's broker or reassign the partition"
        );
    }
}

/// Returns the memory limit for one thread's offset map. All threads share the configured amount.
fn map_bytes_max(manager: &ReplicaManager) -> usize {
    let total_bytes = DynamicConfig::new(&manager.context.config, &manager.context.image())
        .cleaner_buffer_bytes();
    let threads = threads_per_dir(manager) * manager.context.config.log_dirs.len();
    total_bytes / threads.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use partition_log::DiskError;
    use std::path::Path;

    #[test]
    fn disk_failure_during_compaction_is_not_attributed_to_log_deletion() {
        let disk_error = |kind: ErrorKind| {
            ReadError::Disk(DiskError::context("write", Path::new("log"))(kind.into()))
        };
        assert!(may_be_deleted_file_error(&disk_error(ErrorKind::NotFound)));
        assert!(!may_be_deleted_file_error(&disk_error(
            ErrorKind::StorageFull
        )));
        assert!(!may_be_deleted_file_error(&disk_error(ErrorKind::Other)));
    }
}

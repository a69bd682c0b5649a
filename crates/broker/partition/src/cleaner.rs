//! The log cleaner of a log directory: repeatedly compacts the dirtiest log. It shares the disk with producers, so it
//! holds a partition's lock only to plan and to swap segments.

mod disk_space;
mod throttle;

use crate::ReplicaManager;
use crate::flush::write_offset_checkpoint;
use crate::partition::Partition;
use disk_space::{CleanerDiskSpace, NextSegment};
use node_context::DynamicConfig;
use partition_log::{
    CleanableStats, CleaningPlan, CleaningStats, CompactionRun, CompactionThrottle, KeyMapConfig, ReadError,
    checkpoint_name,
};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use throttle::CleanerThrottle;

pub(crate) use disk_space::PausedCompactions;

/// Callbacks with which a cleaner controls the thread that it runs on.
#[derive(Clone, Copy)]
pub struct CleanerThreadControl<'a> {
    /// Sleeps for the given duration. Returns false, without further sleeping, once the node is shutting down.
    pub sleep: &'a dyn Fn(Duration) -> bool,
    /// Sets whether the thread runs at idle priority, that is, only while no other thread needs the core.
    pub set_idle_priority: &'a dyn Fn(bool),
}

/// Compacts one log in a log directory, stopping early on shutdown. Returns false if no log needs compaction.
pub fn clean_dirtiest_log(manager: &ReplicaManager, at: usize, thread: CleanerThreadControl<'_>) -> bool {
    let handle = &manager.log_dirs[at];
    if handle.is_offline() || manager.context.config.value("log.cleaner.enable") == Some("false") {
        return false;
    }
    let Some(partition) = dirtiest_log(manager, at) else { return false };
    match clean_log(manager, at, &partition, thread) {
        Ok(tally) => {
            let metrics = &manager.context.metrics.cleaner;
            metrics.compactions.add(1);
            metrics.read_bytes.add(tally.read_bytes);
            metrics.written_bytes.add(tally.written_bytes);
            true
        }
        Err(ReadError::Disk(error)) => {
            handle.report_failure(&error);
            false
        }
        Err(error) => {
            tracing::error!(partition = %partition.tp, %error, "failed to compact the log; skipping it until it is repaired or the node restarts. Run `thalweg storage verify` for details");
            partition.set_uncleanable();
            partition.request_verification(crate::partition::VerificationExtent::From(types::Offset::ZERO));
            manager.context.metrics.cleaner.uncleanable_partitions.add(1);
            true
        }
    }
}

/// Returns the log with the highest dirty ratio. Logs that exceed their maximum compaction lag come first.
fn dirtiest_log(manager: &ReplicaManager, at: usize) -> Option<Arc<Partition>> {
    let now = manager.context.clock.wall_time();
    let (paused, budget) = (&manager.partitions.paused_compactions, &manager.log_dirs[at].space_budget);
    paused.expire(manager.context.clock.monotonic());
    let all = manager.partitions.in_dir(at).into_iter();
    let dirty = all.filter_map(|partition| partition.cleanable_stats(now).map(|dirty_stats| (partition, dirty_stats)));
    let dirty = dirty.filter(|(partition, _)| !paused.is_paused(&partition.tp, budget));
    let rank = |dirty_stats: &CleanableStats| (dirty_stats.is_overdue, dirty_stats.dirty_ratio_ppm());
    dirty.max_by_key(|(_, dirty_stats)| rank(dirty_stats)).map(|(partition, _)| partition)
}

fn clean_log(
    manager: &ReplicaManager,
    at: usize,
    partition: &Arc<Partition>,
    thread: CleanerThreadControl<'_>,
) -> Result<CleaningStats, ReadError> {
    if !manager.partitions.is_moving(&partition.tp) {
        partition.forget_future_log();
    }
    let Some(plan) = partition.plan_cleaning(manager.context.clock.wall_time())? else {
        return Ok(CleaningStats::default());
    };
    match execute_plan(manager, at, partition, &plan, thread) {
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
        ReadError::OutOfRange { .. } | ReadError::Corrupt(_) => true,
    }
}

fn execute_plan(
    manager: &ReplicaManager,
    at: usize,
    partition: &Arc<Partition>,
    plan: &CleaningPlan,
    thread: CleanerThreadControl<'_>,
) -> Result<CleaningStats, ReadError> {
    let (started, handle) = (manager.context.clock.monotonic(), &manager.log_dirs[at]);
    let throttle = CleanerThrottle::new(manager, thread);
    // Before compacting, sync the segments whose records are still in the write-ahead file, and discard those records
    // from that file. Otherwise crash recovery would replay them into the compacted segments.
    handle.wal.sync_and_retire_region()?;
    let limits = KeyMapConfig { map_bytes_max: map_bytes_max(manager), hash_seed: manager.context.random_secret() };
    let space = CleanerDiskSpace::new(manager, handle, &partition.tp, &throttle);
    let mut cleaning = CompactionRun::start(Arc::clone(handle.dir.disk()), plan.clone(), limits, &space)?;
    loop {
        let segment = match space.write_next_segment(&mut cleaning)? {
            NextSegment::Written(segment) => segment,
            NextSegment::Paused => return Ok(cleaning.stats()),
            NextSegment::Finished => break,
        };
        match partition.swap_cleaned_segment(plan, segment)? {
            Some(old) => handle.deletions.add(old),
            // The log has changed since compaction was planned, because of retention or truncation, or the
            // partition has a new replica. Stop here; a later run makes a new plan.
            None => return Ok(cleaning.stats()),
        }
        if !(thread.sleep)(Duration::ZERO) {
            return Ok(cleaning.stats());
        }
    }
    throttle.before_disk_io();
    partition.set_cleaner_offset(plan, cleaning.cleaned_end_offset());
    handle.mark_partitions_compacted(std::iter::once(&partition.tp));
    write_offset_checkpoint(manager, at, checkpoint_name::CLEANER_CHECKPOINT_FILE)?;
    let tally = cleaning.stats();
    let elapsed_ms = manager.context.clock.monotonic().since(started).as_millis();
    let (before, after) = (plan.input_bytes(), tally.written_bytes);
    tracing::info!(partition = %partition.tp, before, after, to = %cleaning.cleaned_end_offset(), elapsed_ms, "compacted the log");
    if tally.blocked_batches > 0
        && let Some((replica, replica_offset)) = partition.follower_blocking_tombstone_removal()
    {
        tracing::warn!(
            partition = %partition.tp, %replica, %replica_offset, batches = tally.blocked_batches,
            "retained expired tombstones and transaction markers because a replica has not fetched them. Start the \
             replica's broker or reassign the partition"
        );
    }
    Ok(tally)
}

/// Returns the memory limit for one cleaner's offset map. All cleaners share the configured amount.
fn map_bytes_max(manager: &ReplicaManager) -> usize {
    let all = DynamicConfig::new(&manager.context.config, &manager.context.image()).cleaner_buffer_bytes();
    all / manager.log_dirs.len().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use partition_log::DiskError;
    use std::path::Path;

    #[test]
    fn disk_failure_during_compaction_is_not_attributed_to_log_deletion() {
        let disk_error = |kind: ErrorKind| ReadError::Disk(DiskError::context("write", Path::new("log"))(kind.into()));
        assert!(may_be_deleted_file_error(&disk_error(ErrorKind::NotFound)));
        assert!(!may_be_deleted_file_error(&disk_error(ErrorKind::StorageFull)));
        assert!(!may_be_deleted_file_error(&disk_error(ErrorKind::Other)));
    }
}

//! The work of the housekeeping thread: retention, checkpoints, metadata snapshots, ISR checks and the audit log.
//!
//! It ticks ten times a second and may wait for disks. Work that must be on time belongs in [`super::heartbeat`].

use super::interval::IntervalTimer;
use apis::Broker;
use log_dirs::LogDirHandle;
use node_context::{DynamicConfig, lifecycle_stage};
use partition::flush::write_offset_checkpoint;
use partition_log::checkpoint_name;
use raft_runtime::SnapshotConfig;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{MonotonicTime, Timestamp};

/// The maximum time that data stays in the write-ahead log. This limits how much data crash recovery has to read again.
const WAL_RETIRE_INTERVAL_MS: i64 = 5_000;

/// How often memory that has been unused for a while is returned to the operating system. This needs a timer, because
/// the allocator returns memory by itself only while the process is allocating.
const MEMORY_RELEASE_INTERVAL_MS: i64 = 2_000;

/// The minimum interval between checks for expired producer IDs.
const PRODUCER_EXPIRATION_MIN_INTERVAL_MS: i64 = 500;

/// Removes the files of deleted segments and topics whose deletion delay has passed. Stops early if `should_continue`
/// returns false.
pub(crate) fn remove_deleted_files(broker: &Broker, should_continue: &dyn Fn() -> bool) {
    for handle in broker.replica_manager.log_dirs.iter().filter(|handle| !handle.is_offline()) {
        handle.deletions.remove_due(&handle.dir, !handle.space_budget.is_full(), should_continue);
    }
}

/// The state of the housekeeping thread.
pub(crate) struct HousekeepingState {
    broker: Arc<Broker>,
    /// True until the broker is unfenced for the first time.
    is_starting: bool,
    retention: IntervalTimer,
    producers_expired_at: MonotonicTime,
    hw_checkpoint_interval: IntervalTimer,
    recovery_points: IntervalTimer,
    wal_retire_interval: IntervalTimer,
    memory_release_interval: IntervalTimer,
    /// The interval at which a leader checks for out-of-sync followers.
    isr_check_interval: IntervalTimer,
}

impl HousekeepingState {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        let now = broker.context.clock.monotonic();
        let every = |name: &str| IntervalTimer::new(now, broker.context.config.get_i64(name));
        Self {
            is_starting: !broker.context.was_ever_unfenced(),
            retention: every("log.retention.check.interval.ms"),
            producers_expired_at: now,
            hw_checkpoint_interval: every("replica.high.watermark.checkpoint.interval.ms"),
            recovery_points: every("log.flush.offset.checkpoint.interval.ms"),
            wal_retire_interval: IntervalTimer::new(now, WAL_RETIRE_INTERVAL_MS),
            memory_release_interval: IntervalTimer::new(now, MEMORY_RELEASE_INTERVAL_MS),
            isr_check_interval: IntervalTimer::new(now, broker.context.config.get_i64("replica.lag.time.max.ms") / 2),
            broker,
        }
    }

    /// Runs the tasks that are due.
    pub(crate) fn tick(&mut self, now: MonotonicTime, wall: Timestamp) {
        if self.is_starting && self.broker.context.lifecycle_stage.load(Ordering::Acquire) == lifecycle_stage::SERVING {
            self.finish_startup();
        }
        self.broker
            .replica_manager
            .log_dirs
            .iter()
            .filter(|handle| !handle.is_offline())
            .for_each(LogDirHandle::measure_free_space);
        self.broker.authorization.audit.flush(false);
        if self.isr_check_interval.is_due(now) {
            self.maybe_shrink_isrs(now);
        }
        if self.hw_checkpoint_interval.is_due(now) {
            self.checkpoint_high_watermarks();
        }
        if self.recovery_points.is_due(now) {
            self.broker.replica_manager.log_dirs.iter().for_each(|handle| handle.flusher.request_checkpoint());
            self.maybe_snapshot_metadata(wall);
        }
        if self.memory_release_interval.is_due(now) {
            (self.broker.context.release_memory)(false);
        }
        if self.wal_retire_interval.is_due(now) {
            let filled = self.broker.replica_manager.log_dirs.iter().filter(|handle| !handle.wal.is_empty());
            filled.for_each(|handle| handle.flusher.request_wal_reclaim());
        }
        if self.retention.is_due(now) {
            self.enforce_retention(now, wall);
            self.producers_expired_at = now;
        }
        self.maybe_expire_producers(now);
    }

    /// Expires idle producers ten times per `producer.id.expiration.ms`. The retention check expires them too, so this
    /// adds work only if that config is short.
    fn maybe_expire_producers(&mut self, now: MonotonicTime) {
        let context = &self.broker.context;
        let expiration_ms =
            DynamicConfig::new(&context.config, &context.quorum.borrow_image()).producer_id_expiration_ms();
        if now >= self.producers_expired_at.plus_millis((expiration_ms / 10).max(PRODUCER_EXPIRATION_MIN_INTERVAL_MS)) {
            self.producers_expired_at = now;
            self.broker.replica_manager.partitions.all().iter().for_each(|partition| partition.expire_producers(now));
        }
    }

    /// Completes startup once the broker is unfenced: renames stray partition directories and marks the node as ready.
    /// Stray directories cannot be identified earlier, because the broker must first catch up with the metadata.
    fn finish_startup(&mut self) {
        self.is_starting = false;
        self.broker.replica_manager.partitions.rename_stray_dirs();
        self.broker.context.ready.store(true, Ordering::Release);
        tracing::info!("node is ready to serve requests");
    }

    fn checkpoint_high_watermarks(&self) {
        for (at, handle) in
            self.broker.replica_manager.log_dirs.iter().enumerate().filter(|(_, handle)| !handle.is_offline())
        {
            if let Err(error) =
                write_offset_checkpoint(&self.broker.replica_manager, at, checkpoint_name::HIGH_WATERMARK)
            {
                tracing::error!(%error, "failed to write the high watermark checkpoint");
                handle.report_failure(&error);
            }
        }
    }

    /// Proposes removing from the ISR the followers that have lagged for too long.
    fn maybe_shrink_isrs(&self, now: MonotonicTime) {
        let lag_max_ms = self.broker.context.config.get_i64("replica.lag.time.max.ms");
        for (key, partition) in self.broker.replica_manager.partitions.all_with_keys() {
            self.broker.replicas.alter_partition_queue.maybe_propose(
                key,
                &partition,
                &self.broker.context.quorum.borrow_image(),
                now,
                lag_max_ms,
            );
        }
    }

    fn maybe_snapshot_metadata(&self, wall: Timestamp) {
        let policy = SnapshotConfig::from_config(&self.broker.context.config);
        if let Err(error) = self.broker.context.quorum.snapshot_if_due(wall, &policy) {
            tracing::error!(%error, "failed to write a metadata snapshot");
        }
    }

    fn enforce_retention(&self, now: MonotonicTime, wall: Timestamp) {
        for partition in self.broker.replica_manager.partitions.all() {
            if let Some(deletion) = partition.run_maintenance(now, wall) {
                self.broker.replica_manager.log_dirs[partition.log_dir_index()].deletions.add(deletion);
            }
            partition.release_files();
        }
        self.broker.replica_manager.prefetcher.evict_unused();
    }
}

//! The work of the housekeeping thread: retention, checkpoints, metadata snapshots, ISR checks and the audit log.
//!
//! It ticks ten times a second and may wait for disks. Work that must be on time belongs in [`super::heartbeat`].

use super::interval::IntervalTimer;
use apis::Broker;
use log_dirs::{DiskWriter, LogDirHandle};
use node_context::{DynamicConfig, lifecycle_stage};
use partition::IsrChecker;
use partition::flush::checkpoint_high_watermarks;
use protocol::broker_history::BrokerSample;
use raft_runtime::SnapshotConfig;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use telemetry::{HardLimit, RequestKind};
use types::{MonotonicTime, Timestamp};

/// How often the data in the write-ahead log is synced in the segments, if there are few. This limits how much data
/// crash recovery has to read again.
const WAL_RETIRE_INTERVAL_MS: i64 = 5_000;

/// How often old batches are dropped from the tail caches. A batch stays for one or two intervals, unless newer ones
/// displace it.
const TAIL_EXPIRATION_INTERVAL_MS: i64 = 1_000;

/// How often memory that has been unused for a while is returned to the operating system. This needs a timer, because
/// the allocator returns memory by itself only while the process is allocating.
const MEMORY_RELEASE_INTERVAL_MS: i64 = 2_000;

/// How often cold reads may displace another share of the page cache.
const CACHE_ALLOWANCE_INTERVAL_MS: i64 = 300_000;

/// The minimum interval between checks for expired producer IDs.
const PRODUCER_EXPIRATION_MIN_INTERVAL_MS: i64 = 500;

/// Removes the files of deleted segments and topics whose deletion delay has passed. Stops early if `should_continue`
/// returns false.
pub(crate) fn remove_deleted_files(broker: &Broker, should_continue: &dyn Fn() -> bool) {
    for handle in broker
        .replica_manager
        .log_dirs
        .iter()
        .filter(|handle| !handle.is_offline())
    {
        handle
            .deletions
            .remove_due(&handle.dir, !handle.space_budget.is_full(), should_continue);
    }
}

/// Returns whether a log directory has space for a periodic checkpoint. Skipping one is safe, because the previous
/// checkpoint stays valid.
fn can_checkpoint(handle: &LogDirHandle) -> bool {
    handle
        .space_budget
        .has_space(DiskWriter::PeriodicCheckpoint, 0)
}

/// Reads the counters and gauges of the broker's sample history.
fn take_sample(broker: &Broker, wall: Timestamp) -> BrokerSample {
    let metrics = &broker.context.metrics;
    let online_dirs = broker
        .replica_manager
        .log_dirs
        .iter()
        .filter(|handle| !handle.is_offline());
    let disks = online_dirs.filter_map(|handle| handle.maintenance.track(|| handle.disk_space()));
    let used_fractions =
        disks.map(|disk| 1.0 - disk.usable_bytes as f64 / disk.total_bytes.max(1) as f64);
    BrokerSample {
        at_ms: wall.0,
        bytes_in: metrics.produced_bytes.get(),
        bytes_out: metrics.fetched_bytes.get(),
        records_in: metrics.produced_records.get(),
        records_out: metrics.fetched_records.get() + metrics.share_groups.deliveries.get(),
        lag_records: broker.coordinators.lag_histories.total_records(),
        disk_used_ppm: (used_fractions.fold(0.0, f64::max) * 1e6) as u64,
        brokers_online: broker
            .context
            .image()
            .brokers()
            .filter(|broker| !broker.is_fenced())
            .count() as u64,
        // The counts wrap around, and readers use only their differences.
        produce_latency: metrics
            .requests
            .latency_counts(RequestKind::PRODUCE)
            .map(|count| count as u32),
        fetch_latency: metrics
            .consumer_fetch_latency_counts()
            .map(|count| count as u32),
    }
}

/// The state of the housekeeping thread.
pub(crate) struct HousekeepingState {
    broker: Arc<Broker>,
    /// True until the broker is unfenced for the first time.
    is_starting: bool,
    started_at: MonotonicTime,
    retention: IntervalTimer,
    producers_expired_at: MonotonicTime,
    hw_checkpoint_interval: IntervalTimer,
    recovery_points: IntervalTimer,
    wal_retire_interval: IntervalTimer,
    tail_expiration_interval: IntervalTimer,
    memory_release_interval: IntervalTimer,
    cache_allowance_interval: IntervalTimer,
    /// The interval at which a leader checks for out-of-sync followers.
    isr_check_interval: IntervalTimer,
    isr_checker: IsrChecker,
}

impl HousekeepingState {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        let now = broker.context.clock.monotonic();
        let every = |name: &str| IntervalTimer::new(now, broker.context.config.get_i64(name));
        Self {
            is_starting: !broker.context.was_ever_unfenced(),
            started_at: now,
            retention: every("log.retention.check.interval.ms"),
            producers_expired_at: now,
            hw_checkpoint_interval: every("replica.high.watermark.checkpoint.interval.ms"),
            recovery_points: every("log.flush.offset.checkpoint.interval.ms"),
            wal_retire_interval: IntervalTimer::new(now, WAL_RETIRE_INTERVAL_MS),
            tail_expiration_interval: IntervalTimer::new(now, TAIL_EXPIRATION_INTERVAL_MS),
            memory_release_interval: IntervalTimer::new(now, MEMORY_RELEASE_INTERVAL_MS),
            cache_allowance_interval: IntervalTimer::new(now, CACHE_ALLOWANCE_INTERVAL_MS),
            isr_check_interval: IntervalTimer::new(
                now,
                broker.context.config.get_i64("replica.lag.time.max.ms") / 2,
            ),
            isr_checker: IsrChecker::default(),
            broker,
        }
    }

    /// Runs the tasks that are due.
    pub(crate) fn tick(&mut self, now: MonotonicTime, wall: Timestamp) {
        if self.is_starting
            && self.broker.context.lifecycle_stage.load(Ordering::Acquire)
                == lifecycle_stage::SERVING
        {
            self.finish_startup();
        }
        self.broker
            .replica_manager
            .log_dirs
            .iter()
            .filter(|handle| !handle.is_offline())
            .for_each(|handle| handle.maintenance.track(|| handle.measure_free_space()));
        self.broker.replica_manager.reopen_suspended_logs(now);
        let creatable = self
            .broker
            .replica_manager
            .partitions
            .take_creatable_topics();
        if !creatable.is_empty() {
            self.broker.context.quorum.republish_topics(creatable);
        }
        self.broker
            .authorization
            .audit
            .flush(false, &self.broker.replica_manager.log_dirs);
        if !self.is_starting && self.broker.sample_history.is_due(wall.0) {
            self.broker
                .sample_history
                .record(take_sample(&self.broker, wall));
        }
        let dirs = self.broker.replica_manager.log_dirs.iter();
        let evictions = dirs.map(|handle| handle.dir.disk().take_segment_evictions());
        self.broker
            .context
            .metrics
            .limits
            .record(HardLimit::OpenSegments, evictions.sum());
        // Followers cannot fetch from a broker that is out of service, so their lag says nothing about them.
        if self.isr_check_interval.is_due(now) && !self.broker.context.wants_fencing() {
            self.maybe_shrink_isrs(now);
        }
        if self.hw_checkpoint_interval.is_due(now) {
            self.checkpoint_high_watermarks();
        }
        if self.recovery_points.is_due(now) {
            let with_space = self
                .broker
                .replica_manager
                .log_dirs
                .iter()
                .filter(|handle| can_checkpoint(handle));
            with_space.for_each(|handle| handle.flusher.request_checkpoint());
            self.maybe_snapshot_metadata(wall);
        } else if self.broker.context.quorum.is_repair_due() {
            self.maybe_snapshot_metadata(wall);
        }
        if self.tail_expiration_interval.is_due(now) {
            for handle in self.broker.replica_manager.log_dirs.iter() {
                let tails = handle.wal.tail_cache();
                tails.expire();

                if tails.unwritten_bytes() > 0 {
                    handle.flusher.request_tail_write();
                }
            }
        }
        if self.memory_release_interval.is_due(now) {
            (self.broker.context.release_memory)(false);
        }
        if self.cache_allowance_interval.is_due(now) {
            self.broker
                .replica_manager
                .prefetcher
                .renew_cache_allowance();
        }
        self.request_paced_work(now);
        let is_retention_due = self.retention.is_due(now);
        if is_retention_due {
            self.enforce_retention(now, wall);
            self.producers_expired_at = now;
        }
        self.maybe_expire_producers(now);
        let partitions = &self.broker.replica_manager.partitions;
        if !self.is_starting && (is_retention_due || partitions.has_unchecked_strays()) {
            let retention_ms = self
                .broker
                .context
                .config
                .get_i64("thalweg.stray.replica.retention.ms");
            partitions.expire_strays(wall, now.since(self.started_at), retention_ms);
        }
    }

    /// Asks each flusher for the steps of its retirement and its checkpoint pass that are due.
    fn request_paced_work(&mut self, now: MonotonicTime) {
        let has_interval_ended = self.wal_retire_interval.is_due(now);

        for handle in self.broker.replica_manager.log_dirs.iter() {
            let is_region_old = has_interval_ended && handle.wal.on_retirement_interval();
            let needs_step = handle.wal.is_retiring() && !handle.is_offline();
            if is_region_old || needs_step {
                handle.flusher.request_wal_reclaim();
            }

            handle.flusher.request_due_batch(now);
        }
    }

    /// Expires idle producers ten times per `producer.id.expiration.ms`. The retention check expires them too, so this
    /// adds work only if that config is short.
    fn maybe_expire_producers(&mut self, now: MonotonicTime) {
        let context = &self.broker.context;
        let expiration_ms = DynamicConfig::new(&context.config, &context.quorum.borrow_image())
            .producer_id_expiration_ms();
        if now
            >= self
                .producers_expired_at
                .plus_millis((expiration_ms / 10).max(PRODUCER_EXPIRATION_MIN_INTERVAL_MS))
        {
            self.producers_expired_at = now;
            self.broker
                .replica_manager
                .partitions
                .all()
                .iter()
                .for_each(|partition| partition.expire_producers(now));
        }
    }

    /// Completes startup once the broker is unfenced: retires stray partition directories and marks the node as ready.
    /// Stray directories cannot be identified earlier, because the broker must first catch up with the metadata.
    fn finish_startup(&mut self) {
        self.is_starting = false;
        self.broker
            .replica_manager
            .partitions
            .retire_stray_dirs(&self.broker.context.image());
        self.broker.context.ready.store(true, Ordering::Release);
        tracing::info!("node is ready to serve requests");
    }

    fn checkpoint_high_watermarks(&self) {
        for (at, handle) in self
            .broker
            .replica_manager
            .log_dirs
            .iter()
            .enumerate()
            .filter(|(_, handle)| !handle.is_offline() && can_checkpoint(handle))
        {
            let write = || checkpoint_high_watermarks(&self.broker.replica_manager, at);
            if let Err(error) = handle.maintenance.track(write) {
                tracing::error!(%error, "failed to write the high watermark checkpoint");
                handle.report_failure(&error);
                continue;
            }

            let quorum = &self.broker.context.quorum;
            let write = || quorum.checkpoint_position(handle.dir.path());
            if let Err(error) = handle.maintenance.track(write) {
                tracing::error!(%error, "failed to write the metadata position");
                handle.report_failure(&error);
            }
        }
    }

    /// Proposes removing from the ISR the followers that have lagged for too long.
    fn maybe_shrink_isrs(&mut self, now: MonotonicTime) {
        let broker = &self.broker;
        let lag_max_ms = broker.context.config.get_i64("replica.lag.time.max.ms");
        self.isr_checker
            .run(&broker.replica_manager, |key, partition| {
                let image = broker.context.quorum.borrow_image();
                broker
                    .replicas
                    .alter_partition_queue
                    .maybe_propose(key, partition, &image, now, lag_max_ms)
            });
    }

    fn maybe_snapshot_metadata(&self, wall: Timestamp) {
        let policy = SnapshotConfig::from_config(&self.broker.context.config);
        let mut dirs = self.broker.replica_manager.log_dirs.iter();
        let handle =
            dirs.find(|handle| handle.dir.path() == self.broker.context.config.metadata_log_dir);
        let handle =
            handle.expect("the metadata directory should be one of the node's log directories");
        if let Err(error) =
            self.broker
                .context
                .quorum
                .snapshot_if_due(wall, &policy, &handle.maintenance)
        {
            tracing::error!(%error, "failed to write a metadata snapshot");
        }
    }

    fn enforce_retention(&self, now: MonotonicTime, wall: Timestamp) {
        for partition in self.broker.replica_manager.partitions.all() {
            let maintenance =
                &self.broker.replica_manager.log_dirs[partition.log_dir_index()].maintenance;
            if let Some(deletion) = maintenance.track(|| partition.run_maintenance(now, wall)) {
                self.broker.replica_manager.log_dirs[partition.log_dir_index()]
                    .deletions
                    .add(deletion);
            }
            partition.release_files();
        }
        self.broker.replica_manager.prefetcher.evict_unused();
    }
}

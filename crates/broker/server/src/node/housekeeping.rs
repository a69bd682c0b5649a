//! The work of the housekeeping thread: retention, checkpoints, metadata snapshots, ISR checks and the audit log.
//!
//! It ticks ten times a second and may wait for disks. Work that must be on time belongs in [`super::heartbeat`].

use super::interval::IntervalTimer;
use apis::Broker;
use config::{Key, keys};
use log_dirs::{DiskWriter, LogDirHandle};
use node_context::{DynamicConfig, lifecycle_stage};
use partition::IsrChecker;
use partition::flush::checkpoint_high_watermarks;
use protocol::broker_history::BrokerSample;
use raft_runtime::SnapshotConfig;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use telemetry::{HardLimit, RequestKind};
use types::{ClusterTime, MonotonicTime, Timestamp};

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

/// How often the logs are told that this machine's clock is behind, while it is.
const SLOW_CLOCK_INTERVAL_MS: i64 = 1_000;

/// The minimum interval between checks for expired producer IDs.
const PRODUCER_EXPIRATION_MIN_INTERVAL_MS: i64 = 500;

/// Removes the files of deleted segments and topics whose deletion delay has passed. Stops early if `should_continue`
/// returns false.
pub(crate) fn remove_deleted_files(broker: &Broker, should_continue: &dyn Fn() -> bool) {
    for handle in online_dirs(broker) {
        handle
            .deletions
            .remove_due(&handle.dir, !handle.space_budget.is_full(), should_continue);
    }
}

fn online_dirs(broker: &Broker) -> impl Iterator<Item = &LogDirHandle> {
    let log_dirs = &broker.replica_manager.log_dirs;
    log_dirs.iter().filter(|handle| !handle.is_offline())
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

    let mut max_used_fraction: f64 = 0.0;
    for handle in online_dirs(broker) {
        if let Some(disk) = handle.maintenance.track(|| handle.disk_space()) {
            let free_fraction = disk.usable_bytes as f64 / disk.total_bytes.max(1) as f64;
            max_used_fraction = max_used_fraction.max(1.0 - free_fraction);
        }
    }

    let image = broker.context.image();
    let brokers_online = image.brokers().filter(|other| !other.is_fenced()).count();

    BrokerSample {
        at_ms: wall.0,
        bytes_in: metrics.produced_bytes.get(),
        bytes_out: metrics.fetched_bytes.get(),
        records_in: metrics.produced_records.get(),
        records_out: metrics.fetched_records.get() + metrics.share_groups.deliveries.get(),
        lag_records: broker.coordinators.lag_histories.total_records(),
        disk_used_ppm: (max_used_fraction * 1e6) as u64,
        brokers_online: brokers_online as u64,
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
    slow_clock_interval: IntervalTimer,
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
        let config = &broker.context.config;
        let every = |key: Key<i64>| IntervalTimer::new(now, config.get(key));
        let isr_check_interval_ms = config.get(keys::REPLICA_LAG_TIME_MAX_MS) / 2;

        Self {
            is_starting: !broker.context.was_ever_unfenced(),
            started_at: now,
            retention: every(keys::LOG_RETENTION_CHECK_INTERVAL_MS),
            slow_clock_interval: IntervalTimer::new(now, SLOW_CLOCK_INTERVAL_MS),
            producers_expired_at: now,
            hw_checkpoint_interval: every(keys::REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS),
            recovery_points: every(keys::LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS),
            wal_retire_interval: IntervalTimer::new(now, WAL_RETIRE_INTERVAL_MS),
            tail_expiration_interval: IntervalTimer::new(now, TAIL_EXPIRATION_INTERVAL_MS),
            memory_release_interval: IntervalTimer::new(now, MEMORY_RELEASE_INTERVAL_MS),
            cache_allowance_interval: IntervalTimer::new(now, CACHE_ALLOWANCE_INTERVAL_MS),
            isr_check_interval: IntervalTimer::new(now, isr_check_interval_ms),
            isr_checker: IsrChecker::default(),
            broker,
        }
    }

    /// Runs the tasks that are due.
    pub(crate) fn tick(&mut self, now: MonotonicTime, wall: Timestamp) {
        let stage = self.broker.context.lifecycle_stage.load(Ordering::Acquire);
        if self.is_starting && stage == lifecycle_stage::SERVING {
            self.finish_startup();
        }

        self.check_log_dirs(now);
        self.record_activity(wall);

        // Followers cannot fetch from a broker that is out of service, so their lag says nothing about them.
        if self.isr_check_interval.is_due(now) && !self.broker.context.wants_fencing() {
            self.maybe_shrink_isrs(now);
        }

        self.checkpoint_if_due(now, wall);
        self.release_memory_if_due(now);
        self.request_paced_work(now);
        self.expire_data_if_due(now, self.broker.context.cluster_time());
    }

    /// Measures the free disk space, and retries the logs and topics that could not be opened or created.
    fn check_log_dirs(&self, now: MonotonicTime) {
        for handle in online_dirs(&self.broker) {
            handle.maintenance.track(|| handle.measure_free_space());
        }

        let manager = &self.broker.replica_manager;
        manager.reopen_suspended_logs(now);

        let creatable = manager.partitions.take_creatable_topics();
        if !creatable.is_empty() {
            self.broker.context.quorum.republish_topics(creatable);
        }
    }

    /// Writes the audit log, adds to the sample history if a sample is due, and counts the evicted segment files.
    fn record_activity(&self, wall: Timestamp) {
        let broker = &self.broker;
        let log_dirs = &broker.replica_manager.log_dirs;
        broker.authorization.audit.flush(false, log_dirs);

        if !self.is_starting && broker.sample_history.is_due(wall.0) {
            broker.sample_history.record(take_sample(broker, wall));
        }

        let evictions = log_dirs
            .iter()
            .map(|handle| handle.dir.disk().take_segment_evictions())
            .sum();
        let limits = &broker.context.metrics.limits;
        limits.record(HardLimit::OpenSegments, evictions);
    }

    /// Checkpoints the high watermarks and the recovery points, and snapshots the metadata, each if it is due.
    fn checkpoint_if_due(&mut self, now: MonotonicTime, wall: Timestamp) {
        if self.hw_checkpoint_interval.is_due(now) {
            self.checkpoint_high_watermarks();
        }

        if self.recovery_points.is_due(now) {
            for handle in self.broker.replica_manager.log_dirs.iter() {
                if can_checkpoint(handle) {
                    handle.flusher.request_checkpoint();
                }
            }
            self.maybe_snapshot_metadata(wall);
        } else if self.broker.context.quorum.is_repair_due() {
            self.maybe_snapshot_metadata(wall);
        }
    }

    /// Expires the tail caches, returns unused memory and renews the page cache allowance, each if it is due.
    fn release_memory_if_due(&mut self, now: MonotonicTime) {
        let manager = &self.broker.replica_manager;

        if self.tail_expiration_interval.is_due(now) {
            for handle in manager.log_dirs.iter() {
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
            manager.prefetcher.renew_cache_allowance();
        }
    }

    /// Enforces retention, and expires idle producers and stray replicas, each if it is due.
    fn expire_data_if_due(&mut self, now: MonotonicTime, time: ClusterTime) {
        let is_retention_due = self.retention.is_due(now);
        if self.slow_clock_interval.is_due(now) || is_retention_due {
            self.correct_file_times();
        }

        if is_retention_due {
            self.enforce_retention(now, time.expiry);
            self.producers_expired_at = now;
        }
        self.maybe_expire_producers(now);

        let partitions = &self.broker.replica_manager.partitions;
        if !self.is_starting && (is_retention_due || partitions.has_unchecked_strays()) {
            let config = &self.broker.context.config;
            let retention_ms = config.get(keys::THALWEG_STRAY_REPLICA_RETENTION_MS);
            partitions.expire_strays(time, now.since(self.started_at), retention_ms);
        }
    }

    /// Tells the logs how far this machine's clock is behind, if it is, because it sets the times of their files.
    fn correct_file_times(&self) {
        let context = &self.broker.context;
        let wall = context.clock.wall_time();
        let time = context
            .cluster_clock
            .time_at(context.clock.monotonic(), wall);

        if let Ok(lag_ms @ 1..) = u64::try_from(time.stamp.millis_since(wall)) {
            for partition in &self.broker.replica_manager.partitions.all() {
                partition.on_slow_clock(lag_ms);
            }
        }
    }

    /// Asks each flusher for the steps of its retirement and its checkpoint pass that are due.
    fn request_paced_work(&mut self, now: MonotonicTime) {
        let has_interval_ended = self.wal_retire_interval.is_due(now);

        for handle in self.broker.replica_manager.log_dirs.iter() {
            let is_region_old = has_interval_ended && handle.wal.on_retirement_interval();
            let has_work = handle.wal.is_retiring() || handle.wal.is_erasing();
            let needs_step = has_work && !handle.is_offline();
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
        let interval_ms = (expiration_ms / 10).max(PRODUCER_EXPIRATION_MIN_INTERVAL_MS);
        if now < self.producers_expired_at.plus_millis(interval_ms) {
            return;
        }

        self.producers_expired_at = now;
        for partition in &self.broker.replica_manager.partitions.all() {
            partition.expire_producers(now);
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

    /// Writes the high watermarks and then the metadata position to each online log directory that has space.
    fn checkpoint_high_watermarks(&self) {
        let manager = &self.broker.replica_manager;

        for (dir_index, handle) in manager.log_dirs.iter().enumerate() {
            if handle.is_offline() || !can_checkpoint(handle) {
                continue;
            }

            let write = || checkpoint_high_watermarks(manager, dir_index);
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
        let lag_max_ms = broker.context.config.get(keys::REPLICA_LAG_TIME_MAX_MS);
        let queue = &broker.replicas.alter_partition_queue;

        self.isr_checker
            .run(&broker.replica_manager, |key, partition| {
                let image = broker.context.quorum.borrow_image();
                queue.maybe_propose(key, partition, &image, now, lag_max_ms)
            });
    }

    fn maybe_snapshot_metadata(&self, wall: Timestamp) {
        let context = &self.broker.context;
        let policy = SnapshotConfig::from_config(&context.config);
        let log_dirs = &self.broker.replica_manager.log_dirs;
        let handle = log_dirs
            .iter()
            .find(|handle| handle.dir.path() == context.config.metadata_log_dir)
            .expect("the metadata directory should be one of the node's log directories");

        let expiry_time = context.cluster_time().expiry;
        let result =
            context
                .quorum
                .snapshot_if_due(wall, expiry_time, &policy, &handle.maintenance);
        if let Err(error) = result {
            tracing::error!(%error, "failed to write a metadata snapshot");
        }
    }

    fn enforce_retention(&self, now: MonotonicTime, expiry_time: Timestamp) {
        let manager = &self.broker.replica_manager;

        for partition in manager.partitions.all() {
            let maintenance = &manager.log_dirs[partition.log_dir_index()].maintenance;
            if let Some(deletion) =
                maintenance.track(|| partition.run_maintenance(now, expiry_time))
            {
                let handle = &manager.log_dirs[partition.log_dir_index()];
                handle.deletions.add(deletion);
            }
            partition.release_files();
        }

        manager.prefetcher.evict_unused();
    }
}

//! The work of the housekeeping thread: retention, checkpoints, metadata snapshots, ISR checks and the audit log.
//!
//! It ticks ten times a second and may wait for disks. Work that must be on time belongs in [`super::heartbeat`].

use super::interval::Interval;
use apis::Broker;
use log_dirs::LogDirHandle;
use node_context::stage;
use partition::flush::checkpoint;
use partition_log::checkpoint_name;
use raft_runtime::SnapshotPolicy;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{Monotonic, Timestamp};

/// The maximum time data stays in a write-ahead file, which bounds what crash recovery rereads.
const RETIRE_INTERVAL_MS: i64 = 5_000;

/// How often long-unused memory is returned to the operating system. The allocator does this on its own only while it
/// is allocating.
const RELEASE_INTERVAL_MS: i64 = 2_000;

/// Removes the deleted segments and topics that are due, for as long as `goes_on` returns true.
pub(crate) fn remove_due(broker: &Broker, goes_on: &dyn Fn() -> bool) {
    for handle in broker.manager.log_dirs.iter().filter(|handle| !handle.is_offline()) {
        handle.deletions.remove_due(&handle.dir, !handle.room.is_full(), goes_on);
    }
}

/// The state of the housekeeping thread.
pub(crate) struct HousekeepingState {
    broker: Arc<Broker>,
    /// Whether the broker has yet to be unfenced.
    is_starting: bool,
    retention: Interval,
    high_watermarks: Interval,
    recovery_points: Interval,
    retiring: Interval,
    releasing: Interval,
    /// The interval at which a leader checks for out-of-sync followers.
    lagging: Interval,
}

impl HousekeepingState {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        let now = broker.context.clock.monotonic();
        let every = |name: &str| Interval::new(now, broker.context.config.number(name));
        Self {
            is_starting: !broker.context.has_begun(),
            retention: every("log.retention.check.interval.ms"),
            high_watermarks: every("replica.high.watermark.checkpoint.interval.ms"),
            recovery_points: every("log.flush.offset.checkpoint.interval.ms"),
            retiring: Interval::new(now, RETIRE_INTERVAL_MS),
            releasing: Interval::new(now, RELEASE_INTERVAL_MS),
            lagging: Interval::new(now, broker.context.config.number("replica.lag.time.max.ms") / 2),
            broker,
        }
    }

    /// Runs the tasks that are due.
    pub(crate) fn tick(&mut self, now: Monotonic, wall: Timestamp) {
        if self.is_starting && self.broker.context.stage.load(Ordering::Acquire) == stage::SERVING {
            self.finish_start();
        }
        self.broker.manager.log_dirs.iter().filter(|handle| !handle.is_offline()).for_each(LogDirHandle::measure);
        self.broker.rights.audit.flush(false);
        if self.lagging.is_due(now) {
            self.look_for_laggards(now);
        }
        if self.high_watermarks.is_due(now) {
            self.note_high_watermarks();
        }
        if self.recovery_points.is_due(now) {
            self.broker.manager.log_dirs.iter().for_each(|handle| handle.flusher.want_checkpoint());
            self.snapshot(wall);
        }
        if self.releasing.is_due(now) {
            (self.broker.context.release_memory)(false);
        }
        if self.retiring.is_due(now) {
            let filled = self.broker.manager.log_dirs.iter().filter(|handle| !handle.write_ahead.is_empty());
            filled.for_each(|handle| handle.flusher.want_retire());
        }
        if self.retention.is_due(now) {
            self.retain(now, wall);
        }
    }

    /// Runs once the broker is unfenced. It has then caught up with the metadata, so stray directories are known.
    fn finish_start(&mut self) {
        self.is_starting = false;
        self.broker.manager.partitions.put_strays_aside();
        self.broker.context.ready.store(true, Ordering::Release);
        tracing::info!("node is ready to serve requests");
    }

    fn note_high_watermarks(&self) {
        for (at, handle) in self.broker.manager.log_dirs.iter().enumerate().filter(|(_, handle)| !handle.is_offline()) {
            if let Err(error) = checkpoint(&self.broker.manager, at, checkpoint_name::HIGH_WATERMARK) {
                tracing::error!(%error, "failed to write the high watermark checkpoint");
                handle.fail(&error);
            }
        }
    }

    /// Proposes removing from the ISR the followers that have lagged for too long.
    fn look_for_laggards(&self, now: Monotonic) {
        let lag_max_ms = self.broker.context.config.number("replica.lag.time.max.ms");
        for (key, partition) in self.broker.manager.partitions.with_keys() {
            self.broker.replicas.in_sync.look(
                key,
                &partition,
                &self.broker.context.quorum.borrowed_image(),
                now,
                lag_max_ms,
            );
        }
    }

    fn snapshot(&self, wall: Timestamp) {
        let policy = SnapshotPolicy::of(&self.broker.context.config);
        if let Err(error) = self.broker.context.quorum.snapshot_if_due(wall, &policy) {
            tracing::error!(%error, "the snapshot of the metadata could not be written");
        }
    }

    fn retain(&self, now: Monotonic, wall: Timestamp) {
        for partition in self.broker.manager.partitions.all() {
            if let Some(deletion) = partition.maintain(now, wall) {
                self.broker.manager.log_dirs[partition.dir()].deletions.add(deletion);
            }
            partition.release_files();
        }
        self.broker.manager.cold_reads.let_go();
    }
}

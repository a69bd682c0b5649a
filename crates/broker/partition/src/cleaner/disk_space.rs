//! Reserves disk space for the log cleaner's output, one new segment at a time.
//!
//! A log whose next segment does not fit is skipped until enough space is free, so that the cleaner can still shrink
//! other logs. The segments that were already swapped in stay compacted.

use crate::ReplicaManager;
use crate::partition::may_use_reserve;
use log_dirs::{DiskSpaceBudget, DiskWriter, LogDirHandle, SpaceReservation};
use parking_lot::Mutex;
use partition_log::{CleanedSegment, CompactionRun, CompactionThrottle, ReadError};
use std::cell::RefCell;
use std::collections::BTreeMap;
use types::{MonotonicTime, TopicPartition};

/// How long (ms) a log is skipped if no space is freed. It is then tried again, because newer records may have made its
/// output smaller.
const RETRY_INTERVAL_MS: i64 = 300_000;

/// The logs that wait for disk space, each with the bytes that it needs and the time at which it is tried regardless.
#[derive(Default)]
pub(crate) struct PausedCompactions(Mutex<BTreeMap<TopicPartition, (u64, MonotonicTime)>>);

impl PausedCompactions {
    /// Forgets the logs that are due for another attempt.
    pub(super) fn expire(&self, now: MonotonicTime) {
        self.0.lock().retain(|_, (_, retry_at)| *retry_at > now);
    }

    /// Pauses the compaction of a log. Returns false if it was already paused.
    fn insert(&self, tp: TopicPartition, needed_bytes: u64, retry_at: MonotonicTime) -> bool {
        let previous = self.0.lock().insert(tp, (needed_bytes, retry_at));
        previous.is_none()
    }

    /// Returns whether the log still lacks the space that its last compaction needed.
    pub(super) fn is_paused(&self, tp: &TopicPartition, budget: &DiskSpaceBudget) -> bool {
        self.0
            .lock()
            .get(tp)
            .is_some_and(|(needed_bytes, _)| !budget.has_space(disk_writer(tp), *needed_bytes))
    }
}

fn disk_writer(tp: &TopicPartition) -> DiskWriter {
    if may_use_reserve(&tp.topic) {
        DiskWriter::InternalCompaction
    } else {
        DiskWriter::Compaction
    }
}

/// The next step of a compaction.
pub(super) enum NextSegment {
    Written(CleanedSegment),
    /// The segment does not fit on the disk, so the compaction must stop.
    Paused,
    Finished,
}

/// The disk space of one compaction. Wraps the cleaner's throttle to learn how much has been written.
pub(super) struct CleanerDiskSpace<'a> {
    manager: &'a ReplicaManager,
    handle: &'a LogDirHandle,
    tp: &'a TopicPartition,
    throttle: &'a dyn CompactionThrottle,
    reservation: RefCell<Option<SpaceReservation<'a>>>,
}

impl<'a> CleanerDiskSpace<'a> {
    pub(super) fn new(
        manager: &'a ReplicaManager,
        handle: &'a LogDirHandle,
        tp: &'a TopicPartition,
        throttle: &'a dyn CompactionThrottle,
    ) -> Self {
        Self {
            manager,
            handle,
            tp,
            throttle,
            reservation: RefCell::default(),
        }
    }

    /// Reserves space for the next segment of `cleaning`, and writes that segment.
    pub(super) fn write_next_segment(
        &self,
        cleaning: &mut CompactionRun<'_>,
    ) -> Result<NextSegment, ReadError> {
        let budget: &'a DiskSpaceBudget = &self.handle.space_budget;
        let writer = disk_writer(self.tp);

        // An estimate can be far too high, so it may take only half of the space that producers could use.
        let spare_bytes = budget.available_bytes(DiskWriter::Producer) / 2;
        let Some(needed_bytes) = cleaning.next_segment_bytes(spare_bytes)? else {
            return Ok(NextSegment::Finished);
        };

        if needed_bytes > spare_bytes {
            self.throttle.before_disk_io();
            self.handle.reclaim_deleted_files();
        }

        let Some(reservation) = budget.try_reserve(writer, needed_bytes) else {
            return Ok(self.pause(needed_bytes));
        };
        self.reservation.replace(Some(reservation));
        let written = cleaning.next_segment();
        self.reservation.take();

        match written {
            Ok(Some(segment)) => Ok(NextSegment::Written(segment)),
            Ok(None) => Ok(NextSegment::Finished),
            // Another program has taken the space. The partial segment is removed, and the log is unchanged.
            Err(ReadError::Disk(error)) if partition_log::is_out_of_space(&error.source) => {
                self.handle.measure_free_space();
                Ok(self.pause(budget.available_bytes(writer).saturating_add(needed_bytes)))
            }
            Err(error) => Err(error),
        }
    }

    /// Skips this log until `needed_bytes` are available or the retry interval has passed.
    fn pause(&self, needed_bytes: u64) -> NextSegment {
        let now = self.manager.context.clock.monotonic();
        let retry_at = now.plus_millis(RETRY_INTERVAL_MS);

        let paused = &self.manager.partitions.paused_compactions;
        let is_newly_paused = paused.insert(self.tp.clone(), needed_bytes, retry_at);
        if is_newly_paused {
            let available_bytes = self
                .handle
                .space_budget
                .available_bytes(disk_writer(self.tp));
            tracing::warn!(partition = %self.tp, needed_bytes, available_bytes, "compaction paused: not enough disk space for the next compacted segment");
        }

        NextSegment::Paused
    }
}

impl CompactionThrottle for CleanerDiskSpace<'_> {
    fn before_disk_io(&self) {
        self.throttle.before_disk_io();
    }

    fn maybe_throttle(&self, bytes: u64) {
        self.throttle.maybe_throttle(bytes);
    }

    fn on_written(&self, bytes: u64) {
        if let Some(reservation) = self.reservation.borrow_mut().as_mut() {
            reservation.record_written(bytes);
        }
    }
}

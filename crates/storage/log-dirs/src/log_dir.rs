//! A log directory together with its disk sync queue (`Committer`), background flusher, write-ahead file and free space
//! tracker.

use crate::space_monitor::SpaceMonitor;
use crate::stall::{DiskOperations, OperationTracker};
use crate::{Committer, DiskSpaceBudget, Flusher, PendingDeletions, sync_latency};
use parking_lot::Mutex;
use partition_log::{
    CheckpointDelta, CheckpointUpdate, DiskError, DiskSpace, LogDir, LogError, OffsetCheckpoint,
    WriteAheadKey, WriteAheadLog, checkpoint_name,
};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use types::{Clock, Offset, TopicPartition, Uuid};

/// Callback that receives the error that took a log directory offline.
type OfflineCallback = Box<dyn Fn(&DiskError) + Send + Sync>;

/// A log directory and the components that operate on it.
pub struct LogDirHandle {
    /// The locked directory.
    pub dir: LogDir,
    /// Makes acknowledged records durable by group commit (one fsync shared by many writes).
    pub committer: Arc<Committer>,
    /// The write-ahead file, which makes small appends durable before their segments are synced.
    pub wal: Arc<WriteAheadLog>,
    /// The flusher, which syncs segments in the background.
    pub flusher: Arc<Flusher>,
    /// Deleted segments and partitions awaiting removal.
    pub deletions: PendingDeletions,
    /// Free space tracker for the directory's disk.
    pub space_budget: Arc<DiskSpaceBudget>,
    /// Tracks the housekeeping thread's current operation on this directory or on one of its partitions. A write that
    /// hangs on any other thread shows here too, because that thread holds the partition's lock.
    pub maintenance: OperationTracker,
    space_monitor: Mutex<SpaceMonitor>,
    clock: Arc<dyn Clock>,
    offline: AtomicBool,
    stalled: AtomicBool,
    /// Called when the directory goes offline. Set once the directory has partitions.
    on_offline: OnceLock<OfflineCallback>,
    /// For each checkpoint file, the partitions that have been removed from this directory but may still have an entry
    /// in that file. The mutex is also held while a checkpoint is built and written.
    removed_partitions: Mutex<BTreeMap<&'static str, BTreeSet<TopicPartition>>>,
    /// The changes to the high watermark checkpoint that this process wrote last, or `None` if the next checkpoint must
    /// be written in full. Locked only while `removed_partitions` is.
    high_watermark_delta: Mutex<Option<CheckpointDelta>>,
    /// Partitions that have, or are about to get, an entry in the log cleaner's checkpoint file.
    compacted_partitions: Mutex<BTreeSet<TopicPartition>>,
}

/// A shared reference to one of a node's log directories.
pub struct SharedLogDir {
    handles: Arc<Vec<LogDirHandle>>,
    index: usize,
}

impl SharedLogDir {
    /// Returns the directory at `path`, or `None` if it is not among `handles`.
    #[must_use]
    pub fn find(handles: &Arc<Vec<LogDirHandle>>, path: &Path) -> Option<Self> {
        let index = handles
            .iter()
            .position(|handle| handle.dir.path() == path)?;

        Some(Self {
            handles: Arc::clone(handles),
            index,
        })
    }
}

impl Deref for SharedLogDir {
    type Target = LogDirHandle;

    fn deref(&self) -> &LogDirHandle {
        &self.handles[self.index]
    }
}

/// The checkpoint files that identify partitions only by topic name and partition number. At startup, a stale entry in
/// one of them would be applied to a new partition with the same name.
const CHECKPOINTS_WITHOUT_TOPIC_ID: [&str; 4] = [
    checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
    checkpoint_name::HIGH_WATERMARK,
    checkpoint_name::LOG_START,
    checkpoint_name::CLEANER_CHECKPOINT_FILE,
];

impl LogDirHandle {
    /// Creates the handle for `dir` and its `write_ahead` file. `reserve_bytes` is the size of the disk reserve; see
    /// [`DiskSpaceBudget`].
    pub fn new(
        dir: LogDir,
        clock: Arc<dyn Clock>,
        write_ahead: WriteAheadLog,
        reserve_bytes: i64,
    ) -> Self {
        let space_budget = Arc::new(DiskSpaceBudget::new(reserve_bytes));
        Self {
            wal: Arc::new(write_ahead.with_growth_limit(Arc::clone(&space_budget) as _)),
            space_budget,
            space_monitor: Mutex::default(),
            clock: Arc::clone(&clock),
            flusher: Arc::default(),
            deletions: PendingDeletions::new(Arc::clone(&clock)),
            dir,
            committer: Arc::new(Committer::new(clock)),
            maintenance: OperationTracker::default(),
            offline: AtomicBool::new(false),
            stalled: AtomicBool::new(false),
            on_offline: OnceLock::new(),
            removed_partitions: Mutex::default(),
            high_watermark_delta: Mutex::default(),
            compacted_partitions: Mutex::default(),
        }
    }

    /// Drops the queued disk syncs and releases the directory lock, so that another node can open the directory and
    /// find it in the state that a crash would leave.
    ///
    /// Call this once no thread reads or writes the directory anymore. Dropping the handle is not enough, because an
    /// in-flight request to another node may still hold a reference to it.
    pub fn release_without_flush(&self) {
        self.committer.drop_queued_members();

        // A log that is dropped later must not write its tail, because its files may then belong to the next node.
        let released = std::io::Error::other("the log directory was released");
        self.wal
            .mark_failed(&DiskError::context("write to", self.dir.path())(released));

        self.dir.release_lock();
    }

    /// Records that a partition was removed but may still be listed in the checkpoint files. Call this after removing
    /// it from the node's partitions.
    pub fn mark_partition_removed(&self, tp: &TopicPartition) {
        let mut removed = self.removed_partitions.lock();
        self.wal.changes().invalidate_high_watermarks();

        let was_compacted = self.compacted_partitions.lock().contains(tp);
        for name in CHECKPOINTS_WITHOUT_TOPIC_ID {
            if name == checkpoint_name::CLEANER_CHECKPOINT_FILE && !was_compacted {
                continue;
            }
            removed.entry(name).or_default().insert(tp.clone());
        }
    }

    /// Records that the cleaner's checkpoint lists these partitions, or is about to.
    pub fn mark_partitions_compacted<'a>(&self, all: impl Iterator<Item = &'a TopicPartition>) {
        self.compacted_partitions.lock().extend(all.cloned());
    }

    /// Deletes the entries of all removed partitions from the checkpoint files before partition `tp` is recreated.
    ///
    /// Otherwise, the new log would inherit three stale offsets from the old log:
    ///
    /// - The recovery point, which would make a partially written last batch look like corruption.
    /// - The log start offset, which would hide records.
    /// - The high watermark, which would expose uncommitted records.
    pub fn purge_stale_checkpoints(&self, tp: &TopicPartition) -> Result<(), LogError> {
        // Purge every removed partition, not just `tp`. Otherwise, recreating a topic with 10,000 partitions would
        // rewrite the file 10,000 times.
        self.purge_checkpoints_if(|removed| removed.contains(tp))
    }

    /// Deletes the entries of all removed partitions from the checkpoint files.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if a file is malformed.
    pub fn purge_removed_partitions(&self) -> Result<(), LogError> {
        self.purge_checkpoints_if(|_| true)
    }

    /// Deletes the entries of removed partitions from the checkpoint files. `is_needed` is given the partitions that
    /// were removed since a file was last written, and decides whether to purge that file now.
    fn purge_checkpoints_if(
        &self,
        is_needed: impl Fn(&BTreeSet<TopicPartition>) -> bool,
    ) -> Result<(), LogError> {
        let mut all_removed = self.removed_partitions.lock();

        for name in CHECKPOINTS_WITHOUT_TOPIC_ID {
            if let Some(removed) = all_removed.get(name)
                && is_needed(removed)
            {
                self.purge_checkpoint(name, removed)?;
                all_removed.remove(name);
            }
        }
        Ok(())
    }

    /// Rewrites the checkpoint file `name` without the `removed` partitions, if it lists any of them. The caller must
    /// hold the lock of `removed_partitions`.
    fn purge_checkpoint(
        &self,
        name: &str,
        removed: &BTreeSet<TopicPartition>,
    ) -> Result<(), LogError> {
        let mut checkpoint = self.load_checkpoint(name)?;
        let len_before = checkpoint.0.len();
        checkpoint.0.retain(|tp, _| !removed.contains(tp));
        if checkpoint.0.len() == len_before {
            return Ok(());
        }

        // The delta may extend the file that is about to be replaced, so the next checkpoint must be a full one.
        *self.high_watermark_delta.lock() = None;
        Ok(self.dir.store_checkpoint(name, &checkpoint)?)
    }

    /// Durably lowers the entry of `tp` in the checkpoint file `name` to `offset`, if it is higher. A synced offset is
    /// lowered with its recovery point.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the file is malformed.
    pub fn lower_checkpoint(
        &self,
        name: &str,
        tp: &TopicPartition,
        offset: Offset,
    ) -> Result<(), LogError> {
        // This mutex also serializes the writes of checkpoint files.
        let _checkpoints = self.removed_partitions.lock();
        let mut checkpoint = self.load_checkpoint(name)?;

        let mut is_changed = false;
        for key in [tp, &OffsetCheckpoint::synced_offset_key(tp)] {
            if let Some(stored) = checkpoint.0.get_mut(key)
                && *stored > offset
            {
                *stored = offset;
                is_changed = true;
            }
        }
        if !is_changed {
            return Ok(());
        }

        if name == checkpoint_name::HIGH_WATERMARK {
            // The delta extends the file that is about to be replaced, so the next checkpoint must be a full one.
            *self.high_watermark_delta.lock() = None;
        }
        Ok(self.dir.store_checkpoint(name, &checkpoint)?)
    }

    /// Reads a checkpoint file. The high watermarks include the changes since the file was written.
    fn load_checkpoint(&self, name: &str) -> Result<OffsetCheckpoint, LogError> {
        let mut checkpoint =
            OffsetCheckpoint::load(self.dir.disk().as_ref(), &self.dir.path().join(name))?;

        if name == checkpoint_name::HIGH_WATERMARK
            && let Some(delta) = &*self.high_watermark_delta.lock()
        {
            delta.apply_to(&mut checkpoint);
        }
        Ok(checkpoint)
    }

    /// Invalidates the write-ahead entries of a partition that has left this directory. The partition may return with
    /// the same directory name and topic ID, and crash recovery must not replay the old records into it.
    pub fn invalidate_wal(&self, tp: &TopicPartition, topic_id: Uuid) -> Result<(), DiskError> {
        self.invalidate_wal_from(tp, topic_id, Offset::ZERO)
    }

    /// Works like [`LogDirHandle::invalidate_wal`], but only for the segments from base offset `from` onward.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn invalidate_wal_from(
        &self,
        tp: &TopicPartition,
        topic_id: Uuid,
        from: Offset,
    ) -> Result<(), DiskError> {
        let key = WriteAheadKey {
            dir_name: tp.to_string().into(),
            topic_id,
        };
        self.wal.record_truncation(&key, from, 0)
    }

    /// Calls `build` to collect the offsets of the current partitions, and writes them to the checkpoint file `name`.
    pub fn store_checkpoint(
        &self,
        name: &str,
        build: impl FnOnce() -> OffsetCheckpoint,
    ) -> Result<OffsetCheckpoint, DiskError> {
        self.wal.check_not_failed()?;

        // Build under the lock, so that older offsets cannot overwrite those of a concurrent checkpoint.
        let mut removed = self.removed_partitions.lock();
        let checkpoint = build();

        let mut delta = self.high_watermark_delta.lock();
        let stored = self.dir.store_checkpoint(name, &checkpoint);
        if name == checkpoint_name::HIGH_WATERMARK {
            *delta = match stored {
                Ok(()) => Some(CheckpointDelta::new(&checkpoint)),
                // It is unknown which version the file now has, so the next checkpoint must be a full one.
                Err(_) => None,
            };
        }
        stored?;

        // The new file has no entries for partitions that were removed earlier.
        removed.remove(name);
        if name == checkpoint_name::CLEANER_CHECKPOINT_FILE {
            *self.compacted_partitions.lock() = checkpoint.0.keys().cloned().collect();
        }
        Ok(checkpoint)
    }

    /// Calls `collect` for the high watermarks that have advanced in this checkpoint interval, and makes them durable
    /// without rewriting Kafka's checkpoint file. Writes nothing if there are none.
    ///
    /// Returns false if the caller must write that file with [`LogDirHandle::store_checkpoint`] instead.
    pub fn store_high_watermark_delta(
        &self,
        collect: impl FnOnce() -> Vec<(TopicPartition, Offset)>,
    ) -> Result<bool, DiskError> {
        self.wal.check_not_failed()?;

        // Collect under the lock, so that no offset is older than the checkpoint that a truncation has written.
        let _checkpoints = self.removed_partitions.lock();
        let advanced = collect();
        let needs_full_checkpoint = self.wal.changes().take_high_watermarks_invalid();
        if needs_full_checkpoint {
            return Ok(false);
        }

        let mut delta = self.high_watermark_delta.lock();
        let Some(delta) = delta.as_mut() else {
            return Ok(false);
        };

        match delta.on_interval(advanced) {
            CheckpointUpdate::Full => Ok(false),
            CheckpointUpdate::Nothing => Ok(true),
            CheckpointUpdate::Delta(entries) => {
                self.dir
                    .store_checkpoint(checkpoint_name::HIGH_WATERMARK_DELTA, entries)?;
                Ok(true)
            }
        }
    }

    /// Checks that the directory still exists, and measures its free space.
    pub fn measure_free_space(&self) {
        if let Err(error) = self.dir.check_exists() {
            return self.report_failure(&error);
        }

        // Count these first. A batch that is written in between is then subtracted twice, rather than not at all.
        let unwritten_bytes = self.wal.tail_cache().unwritten_bytes() as u64;

        if let Some(mut space) = self.disk_space() {
            space.usable_bytes = space.usable_bytes.saturating_sub(unwritten_bytes);

            let now = self.clock.monotonic();
            self.space_monitor
                .lock()
                .on_measured(now, &self.dir, &self.space_budget, space);
        }
    }

    /// Syncs a small file, and adds the duration to [`Committer::sync_totals`]. Does nothing if the disk is full.
    pub fn probe_sync_latency(&self) {
        if self.space_budget.is_full() {
            return;
        }

        match sync_latency::probe(&self.dir, self.clock.as_ref()) {
            Ok(duration) => self.committer.record_probe(duration),
            // The file holds no data, so its loss is no reason to take the directory offline.
            Err(error) => tracing::warn!(%error, "failed to measure the latency of a slow disk"),
        }
    }

    /// Removes the deleted files that no consumer is reading, without waiting for their deletion delay, and measures
    /// the free space again.
    pub fn reclaim_deleted_files(&self) {
        self.deletions.remove_due(&self.dir, false, &|| true);
        self.measure_free_space();
    }

    /// Registers `callback` to be called when the directory goes offline. Only the first registration takes effect.
    pub fn set_on_offline(&self, callback: impl Fn(&DiskError) + Send + Sync + 'static) {
        self.on_offline.get_or_init(|| Box::new(callback));
    }

    /// Reports a failure to persist data in this directory. Every later group commit (shared disk sync) in the
    /// directory fails, and the disk sync thread takes the directory offline.
    pub fn report_failure(&self, error: &DiskError) {
        self.wal.mark_failed(error);
        self.committer.report_failure(error);
    }

    /// Passes through the result of an operation on this log directory. If the result is a disk error, takes the whole
    /// directory offline.
    pub fn mark_offline_on_disk_error<T>(
        &self,
        result: Result<T, impl Into<LogError>>,
    ) -> Result<T, LogError> {
        result.map_err(Into::into).inspect_err(|error| {
            if let LogError::Disk(error) = error {
                self.report_failure(error);
            }
        })
    }

    /// Returns the disk operations in progress, for a [`StallDetector`](crate::StallDetector). Never blocks.
    pub fn operations_in_progress(&self) -> DiskOperations {
        DiskOperations([self.committer.oldest_commit(), self.maintenance.current()])
    }

    /// Records the verdict of the directory's [`StallDetector`](crate::StallDetector).
    pub fn set_stalled(&self, is_stalled: bool) {
        self.stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Returns whether the directory's disk has stopped responding.
    pub fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Returns whether the directory has failed.
    pub fn is_offline(&self) -> bool {
        self.offline.load(Ordering::Acquire)
    }

    /// Takes the directory offline until the next restart. Its partitions respond with `KAFKA_STORAGE_ERROR`; other
    /// directories are unaffected.
    pub fn set_offline(&self, error: &DiskError) {
        self.offline.store(true, Ordering::Release);
        let dir = self.dir.path().display();
        tracing::error!(%dir, %error, "log dir failed; it and all its partitions are offline until the node restarts");
        if let Some(callback) = self.on_offline.get() {
            callback(error);
        }
    }

    /// Marks the directory as offline at startup, before it has any partitions.
    pub fn mark_offline_at_startup(&self, error: &DiskError) {
        self.offline.store(true, Ordering::Release);
        self.committer.report_failure(error);
    }

    /// Returns the disk's total and usable space, or `None` if it cannot be determined.
    pub fn disk_space(&self) -> Option<DiskSpace> {
        self.dir.disk().disk_space(self.dir.path()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::LogDirHandle;
    use partition_log::{
        Disk, FaultyMemDisk, LogDir, OffsetCheckpoint, WriteAheadLog, checkpoint_name,
    };
    use std::path::Path;
    use std::sync::Arc;
    use test_util::ManualClock;
    use types::{Offset, SeededRng, TopicPartition};

    fn new_handle() -> LogDirHandle {
        let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(FaultyMemDisk::new(1)), Path::new("/d"));
        disk.create_dir(path).unwrap();
        let wal = WriteAheadLog::new(Arc::clone(&disk), path, &mut SeededRng::new(1));
        let dir = LogDir::offline_placeholder(disk, path, "cluster", 1);
        LogDirHandle::new(dir, Arc::new(ManualClock::default()), wal, 0)
    }

    /// Regression test: the purge deleted the delta file, so the other partitions' high watermarks moved back.
    #[test]
    fn purging_a_partition_keeps_the_high_watermarks_of_the_delta() {
        let (handle, name) = (new_handle(), checkpoint_name::HIGH_WATERMARK);
        let tp = |index: i32| TopicPartition::new("t", index);
        // A smaller checkpoint would have no delta.
        let base = || OffsetCheckpoint((0..1_000).map(|index| (tp(index), Offset(3))).collect());
        handle.store_checkpoint(name, base).unwrap();
        assert!(
            handle
                .store_high_watermark_delta(|| vec![(tp(0), Offset(7))])
                .unwrap()
        );
        handle.mark_partition_removed(&tp(1));
        handle.purge_stale_checkpoints(&tp(1)).unwrap();
        let stored =
            OffsetCheckpoint::load(handle.dir.disk().as_ref(), &handle.dir.path().join(name))
                .unwrap();
        let offsets = [0, 1, 2].map(|index| stored.0.get(&tp(index)).copied());
        assert_eq!(offsets, [Some(Offset(7)), None, Some(Offset(3))]);
    }

    #[test]
    fn partition_is_forgotten_once_the_cleaner_checkpoint_omits_it() {
        let handle = new_handle();
        let all = [
            TopicPartition::new("deleted", 0),
            TopicPartition::new("kept", 0),
        ];
        handle.mark_partitions_compacted(all.iter());
        let checkpoint = || OffsetCheckpoint([(all[1].clone(), Offset(5))].into());
        handle
            .store_checkpoint(checkpoint_name::CLEANER_CHECKPOINT_FILE, checkpoint)
            .unwrap();
        assert!(handle.compacted_partitions.lock().iter().eq(&all[1..]));
    }
}

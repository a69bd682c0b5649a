//! A log directory together with its committer, flusher, write-ahead file and free space tracker.

use crate::{Committer, DiskSpaceBudget, Flusher, PendingDeletions};
use parking_lot::Mutex;
use partition_log::{
    DiskError, DiskSpace, LogDir, LogError, OffsetCheckpoint, WriteAhead, WriteAheadKey, checkpoint_name,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use types::{Clock, Offset, TopicPartition, Uuid};

/// Callback that receives the error that took a log directory offline.
type OnOffline = Box<dyn Fn(&DiskError) + Send + Sync>;

/// A log directory and the components that operate on it.
pub struct LogDirHandle {
    /// The locked directory.
    pub dir: LogDir,
    /// The group committer, which makes acknowledged records durable.
    pub committer: Arc<Committer>,
    /// The write-ahead file, which makes small appends durable before their segments are synced.
    pub write_ahead: Arc<WriteAhead>,
    /// The flusher, which syncs segments in the background.
    pub flusher: Arc<Flusher>,
    /// Deleted segments and partitions awaiting removal.
    pub deletions: PendingDeletions,
    /// Free space tracker for the directory's disk.
    pub room: Arc<DiskSpaceBudget>,
    offline: AtomicBool,
    /// Called when the directory goes offline. Set once the directory has partitions.
    on_offline: OnceLock<OnOffline>,
    /// For each checkpoint file, the removed partitions that it may still list. This lock is held while a checkpoint is
    /// built and written.
    gone: Mutex<BTreeMap<&'static str, BTreeSet<TopicPartition>>>,
    /// Partitions that are, or were, in the cleaner's checkpoint.
    compacted: Mutex<BTreeSet<TopicPartition>>,
}

/// Checkpoint files whose entries the next start applies to any partition with a matching name.
const BELIEVED: [&str; 4] = [
    checkpoint_name::RECOVERY_POINT,
    checkpoint_name::HIGH_WATERMARK,
    checkpoint_name::LOG_START,
    checkpoint_name::CLEANER,
];

impl LogDirHandle {
    /// Creates the handle for `dir` and its `write_ahead` file. `reserve_bytes` of disk space are withheld from
    /// producers.
    pub fn new(dir: LogDir, clock: Arc<dyn Clock>, write_ahead: WriteAhead, reserve_bytes: i64) -> Self {
        Self {
            room: Arc::new(DiskSpaceBudget::new(reserve_bytes)),
            write_ahead: Arc::new(write_ahead),
            flusher: Arc::default(),
            deletions: PendingDeletions::new(Arc::clone(&clock)),
            dir,
            committer: Arc::new(Committer::new(clock)),
            offline: AtomicBool::new(false),
            on_offline: OnceLock::new(),
            gone: Mutex::default(),
            compacted: Mutex::default(),
        }
    }

    /// Releases the directory to the next node, leaving it as it would be after a crash. Call this once no thread reads
    /// or writes it anymore. Dropping is not enough, because an in-flight request to another node may still hold this
    /// handle.
    pub fn abandon(&self) {
        self.committer.abandon();
        self.dir.release();
    }

    /// Records that a partition was removed but may still be listed in the checkpoint files. Call this after removing
    /// it from the node's partitions.
    pub fn note_gone(&self, tp: &TopicPartition) {
        let mut gone = self.gone.lock();
        let was_compacted = self.compacted.lock().contains(tp);
        for name in BELIEVED.into_iter().filter(|name| was_compacted || *name != checkpoint_name::CLEANER) {
            gone.entry(name).or_default().insert(tp.clone());
        }
    }

    /// Records that the cleaner's checkpoint lists these partitions, or is about to.
    pub fn note_compacted<'a>(&self, all: impl Iterator<Item = &'a TopicPartition>) {
        self.compacted.lock().extend(all.cloned());
    }

    /// Purges all removed partitions from the checkpoint files before partition `tp` is recreated.
    ///
    /// Otherwise the new log would inherit the old one's recovery point, which makes a torn tail look like corruption;
    /// its log start offset, which hides records; and its high watermark, which exposes uncommitted records.
    pub fn forget_gone(&self, tp: &TopicPartition) -> Result<(), LogError> {
        let mut all_gone = self.gone.lock();
        for name in BELIEVED {
            // Purge all at once, or recreating a topic with ten thousand partitions would rewrite the file that many
            // times.
            let Some(gone) = all_gone.get(name).filter(|gone| gone.contains(tp)) else { continue };
            let mut checkpoint = OffsetCheckpoint::load(self.dir.disk().as_ref(), &self.dir.path().join(name))?;
            let told = checkpoint.0.len();
            checkpoint.0.retain(|tp, _| !gone.contains(tp));
            if checkpoint.0.len() < told {
                self.dir.store_checkpoint(name, &checkpoint)?;
            }
            all_gone.remove(name);
        }
        Ok(())
    }

    /// Invalidates the write-ahead entries of a partition that has left this directory. The partition may return with
    /// the same directory name and topic ID, and crash recovery must not replay the old records into it.
    pub fn forget_written_ahead(&self, tp: &TopicPartition, topic_id: Uuid) -> Result<(), DiskError> {
        self.write_ahead.cut(&WriteAheadKey { folder: tp.to_string().into(), topic_id }, Offset::ZERO, 0)
    }

    /// Builds a checkpoint of the current partitions with `make` and writes it.
    pub fn store_checkpoint(
        &self,
        name: &str,
        make: impl FnOnce() -> OffsetCheckpoint,
    ) -> Result<OffsetCheckpoint, DiskError> {
        self.write_ahead.check()?;
        let mut gone = self.gone.lock();
        let checkpoint = make();
        self.dir.store_checkpoint(name, &checkpoint)?;
        gone.remove(name);
        Ok(checkpoint)
    }

    /// Checks that the directory still exists, and measures the space available to producers.
    pub fn measure(&self) {
        if let Err(error) = self.dir.check_present() {
            return self.fail(&error);
        }
        let Some(space) = self.space().filter(|space| self.room.measure(space.usable_bytes)) else { return };
        let (dir, usable_bytes) = (self.dir.path().display(), space.usable_bytes);
        if self.room.is_full() {
            tracing::error!(%dir, usable_bytes, "the disk is nearly full: producers are refused until there is room");
        } else {
            tracing::info!(%dir, usable_bytes, "the disk has room again: accepting produce requests");
        }
    }

    /// Registers `tell` to be called when the directory goes offline. Only the first registration takes effect.
    pub fn on_offline(&self, tell: impl Fn(&DiskError) + Send + Sync + 'static) {
        self.on_offline.get_or_init(|| Box::new(tell));
    }

    /// Reports a failure to persist data in this directory. Nothing in it is committed afterward, and the committer
    /// takes it offline.
    pub fn fail(&self, error: &DiskError) {
        self.write_ahead.fail(error);
        self.committer.break_with(error);
    }

    /// Passes through the result of an operation on the directory's contents. A disk error takes the whole log
    /// directory offline.
    pub fn failing<T>(&self, done: Result<T, impl Into<LogError>>) -> Result<T, LogError> {
        done.map_err(Into::into).inspect_err(|error| {
            if let LogError::Disk(error) = error {
                self.fail(error);
            }
        })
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
        tracing::error!(%dir, %error, "the log dir is offline, with all partitions in it, until the node is started again");
        if let Some(tell) = self.on_offline.get() {
            tell(error);
        }
    }

    /// Marks the directory as offline at startup, before it has any partitions.
    pub fn fail_at_start(&self, error: &DiskError) {
        self.offline.store(true, Ordering::Release);
        self.committer.break_with(error);
    }

    /// Returns the disk's total and usable space, or `None` if it cannot be determined.
    pub fn space(&self) -> Option<DiskSpace> {
        self.dir.disk().space(self.dir.path()).ok()
    }
}

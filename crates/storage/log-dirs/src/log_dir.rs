//! A log dir of the node, with what works on it: its committer, its flusher, its write-ahead file and its room.

use crate::{Committer, Deletions, Flusher, Room};
use parking_lot::Mutex;
use partition_log::{DiskError, LogDir, LogError, OffsetCheckpoint, Space, WriteAhead, WriteAheadKey, checkpoint_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use types::{Clock, Offset, TopicPartition, Uuid};

/// Hears of what took a log dir offline.
type OnOffline = Box<dyn Fn(&DiskError) + Send + Sync>;

/// A log dir with its committer.
pub struct LogDirHandle {
    /// The directory, locked.
    pub dir: LogDir,
    /// Makes what is acknowledged durable.
    pub committer: Arc<Committer>,
    /// Where small appends become durable before their segments are synced.
    pub write_ahead: Arc<WriteAhead>,
    /// Syncs segments later.
    pub flusher: Arc<Flusher>,
    /// Deleted segments and topics that are to be removed.
    pub deletions: Deletions,
    /// How full its disk is.
    pub room: Arc<Room>,
    offline: AtomicBool,
    /// Told when the dir goes offline, once there are partitions in it.
    on_offline: OnceLock<OnOffline>,
    /// By checkpoint: partitions that are gone, and of which the file may still tell. Held while a checkpoint is made
    /// and written.
    gone: Mutex<BTreeMap<&'static str, BTreeSet<TopicPartition>>>,
    /// Partitions that are, or were, in the cleaner's checkpoint.
    compacted: Mutex<BTreeSet<TopicPartition>>,
}

/// Checkpoints that the next start believes of a partition of the name.
const BELIEVED: [&str; 4] = [
    checkpoint_name::RECOVERY_POINT,
    checkpoint_name::HIGH_WATERMARK,
    checkpoint_name::LOG_START,
    checkpoint_name::CLEANER,
];

impl LogDirHandle {
    /// `reserve_bytes` of its disk are kept from producers. `write_ahead` is that of the dir.
    pub fn new(dir: LogDir, clock: Arc<dyn Clock>, write_ahead: WriteAhead, reserve_bytes: i64) -> Self {
        Self {
            room: Arc::new(Room::new(reserve_bytes)),
            write_ahead: Arc::new(write_ahead),
            flusher: Arc::default(),
            deletions: Deletions::new(Arc::clone(&clock)),
            dir,
            committer: Arc::new(Committer::new(clock)),
            offline: AtomicBool::new(false),
            on_offline: OnceLock::new(),
            gone: Mutex::default(),
            compacted: Mutex::default(),
        }
    }

    /// Leaves the dir as after a crash, and to the next node. To be called once no thread reads or writes there any
    /// more: a request to another node that is under way may still hold this.
    pub fn abandon(&self) {
        self.committer.abandon();
        self.dir.release();
    }

    /// A partition of this name is gone, while the checkpoints may still tell of it. Called once the node's partitions
    /// lack it.
    pub fn note_gone(&self, tp: &TopicPartition) {
        let mut gone = self.gone.lock();
        let was_compacted = self.compacted.lock().contains(tp);
        for name in BELIEVED.into_iter().filter(|name| was_compacted || *name != checkpoint_name::CLEANER) {
            gone.entry(name).or_default().insert(tp.clone());
        }
    }

    /// The cleaner's checkpoint tells of these partitions, or is about to.
    pub fn note_compacted<'a>(&self, all: impl Iterator<Item = &'a TopicPartition>) {
        self.compacted.lock().extend(all.cloned());
    }

    /// Removes all partitions that are gone from the checkpoints, before one of the name `tp` is made anew. Else the
    /// new log would inherit the old one's recovery point, which makes damage of a torn tail, its log start, which
    /// hides records, and its high watermark, which shows uncommitted ones.
    pub fn forget_gone(&self, tp: &TopicPartition) -> Result<(), LogError> {
        let mut all_gone = self.gone.lock();
        for name in BELIEVED {
            // All at once: a topic of ten thousand partitions that is made again would write the file as often.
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

    /// Voids what the write-ahead file holds of a partition that has left this dir. It may come back to a folder of the
    /// same name and topic id, and a crash must not put the old records into that one.
    pub fn forget_written_ahead(&self, tp: &TopicPartition, topic_id: Uuid) -> Result<(), DiskError> {
        self.write_ahead.cut(&WriteAheadKey { folder: tp.to_string().into(), topic_id }, Offset::ZERO, 0)
    }

    /// Makes a checkpoint of the partitions that there are, and writes it.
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

    /// Looks whether the dir is still there, and how much room there is for producers.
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

    /// `tell` is called when the dir goes offline; only the first call of this method counts.
    pub fn on_offline(&self, tell: impl Fn(&DiskError) + Send + Sync + 'static) {
        self.on_offline.get_or_init(|| Box::new(tell));
    }

    /// Something of the dir could not be made durable: from now on nothing of it is, and its committer takes it offline
    /// (R25).
    pub fn fail(&self, error: &DiskError) {
        self.write_ahead.fail(error);
        self.committer.break_with(error);
    }

    /// Passes the result of a change of the dir's folders on; an error of the disk takes the whole dir offline (R21).
    pub fn failing<T>(&self, done: Result<T, impl Into<LogError>>) -> Result<T, LogError> {
        done.map_err(Into::into).inspect_err(|error| {
            if let LogError::Disk(error) = error {
                self.fail(error);
            }
        })
    }

    /// Whether the dir has failed.
    pub fn is_offline(&self) -> bool {
        self.offline.load(Ordering::Acquire)
    }

    /// Takes the dir offline for good: every partition in it answers KAFKA_STORAGE_ERROR, others go on.
    pub fn set_offline(&self, error: &DiskError) {
        self.offline.store(true, Ordering::Release);
        let dir = self.dir.path().display();
        tracing::error!(%dir, %error, "the log dir is offline, with all partitions in it, until the node is started again");
        if let Some(tell) = self.on_offline.get() {
            tell(error);
        }
    }

    /// The dir has failed before it had a partition: it is offline from the start.
    pub fn fail_at_start(&self, error: &DiskError) {
        self.offline.store(true, Ordering::Release);
        self.committer.break_with(error);
    }

    /// The room on its disk; `None` when the system does not say.
    pub fn space(&self) -> Option<Space> {
        self.dir.disk().space(self.dir.path()).ok()
    }
}

//! Tracks which logs of a log directory have changed, so that flushes and checkpoints do not visit idle logs.
//!
//! The logs report their own changes. A log remembers that it has done so, and takes a shared lock only for its first
//! change after each flush or checkpoint.

use crate::wal_block::WriteAheadKey;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The changes in a log directory that its flushes and checkpoints do not cover yet.
#[derive(Debug, Default)]
pub struct LogDirChanges {
    /// The logs that were written since their last flush began.
    pub unflushed: LogSet,
    /// The logs whose high watermark has advanced since [`crate::Log::on_high_watermark_checkpoint`] was called.
    pub advanced: LogSet,
    /// The logs that have had a commit of many bytes since their last flush began or was deferred. Each such commit
    /// takes the lock.
    pub(crate) bulk_writers: LogSet,
    are_high_watermarks_invalid: AtomicBool,
}

/// A set of the open logs of one log directory.
#[derive(Debug, Default)]
pub struct LogSet(Mutex<BTreeSet<WriteAheadKey>>);

impl LogDirChanges {
    /// Records that a log was opened, truncated or removed. The high watermark checkpoint may then lack an entry or
    /// have one that is too high, so it must be rewritten in full.
    pub fn invalidate_high_watermarks(&self) {
        self.are_high_watermarks_invalid
            .store(true, Ordering::Release);
    }

    /// Returns whether [`LogDirChanges::invalidate_high_watermarks`] was called since the last call of this method.
    #[must_use]
    pub fn take_high_watermarks_invalid(&self) -> bool {
        self.are_high_watermarks_invalid
            .swap(false, Ordering::AcqRel)
    }
}

impl LogSet {
    /// Returns the logs in the set, sorted by directory name.
    #[must_use]
    pub fn to_vec(&self) -> Vec<WriteAheadKey> {
        self.lock().iter().cloned().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    pub(crate) fn set(&self, key: WriteAheadKey, is_member: bool) {
        if is_member {
            self.lock().insert(key);
        } else {
            self.lock().remove(&key);
        }
    }

    /// Locks the set. Mutex poisoning is ignored, because the set is always consistent.
    fn lock(&self) -> MutexGuard<'_, BTreeSet<WriteAheadKey>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

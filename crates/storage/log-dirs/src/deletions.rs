//! Deleted segments and partitions of a log directory, which stay on disk until their deletion delay expires.
//!
//! Deletions are only queued here, because removing ten thousand directories takes seconds and must run on a thread
//! that no request waits for. Files left behind at shutdown are recognized by name and removed on the next start.

use parking_lot::Mutex;
use partition_log::{DelayedDeletion, LogDir};
use std::sync::Arc;
use types::{Clock, MonotonicTime};

/// The pending deletions of one log directory.
pub struct PendingDeletions {
    clock: Arc<dyn Clock>,
    /// Pending deletions, each with its due time.
    pending: Mutex<Vec<(MonotonicTime, DelayedDeletion)>>,
}

impl PendingDeletions {
    /// Creates an empty queue.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            pending: Mutex::default(),
        }
    }

    /// Schedules the removal of files that were just renamed for deletion.
    pub fn add(&self, deletion: DelayedDeletion) {
        let due = self.clock.monotonic().plus_millis(deletion.delay_ms);
        self.pending.lock().push((due, deletion));
    }

    /// Returns whether no deletions are pending.
    pub fn is_empty(&self) -> bool {
        self.pending.lock().is_empty()
    }

    /// Removes the files in `dir` whose deletion delay has expired.
    ///
    /// If the disk is full (`has_space` is false), also removes files whose delay has not expired, unless a consumer is
    /// reading them. Producers are rejected until space is freed and the error tells the user to delete data, so
    /// deleting must free space promptly.
    ///
    /// Does not block [`PendingDeletions::add`]. If `should_continue` returns false, the remaining deletions are left
    /// for the next startup.
    pub fn remove_due(&self, dir: &LogDir, has_space: bool, should_continue: &dyn Fn() -> bool) {
        let now = self.clock.monotonic();
        let is_due = |(due, deletion): &mut (MonotonicTime, DelayedDeletion)| {
            *due <= now || (!has_space && !deletion.is_read())
        };
        let due: Vec<_> = self.pending.lock().extract_if(.., is_due).collect();
        // The removals are not synced to disk here. The next sync of a partition makes the completed removals durable.
        // If a crash undoes a removal, the next startup removes the files again.
        for (_, deletion) in due {
            if !should_continue() {
                return;
            }
            if let Err(error) = deletion.remove(dir.disk().as_ref()) {
                tracing::error!(%error, "failed to remove files marked for deletion");
            }
        }
    }
}

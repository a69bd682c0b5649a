//! Deleted segments and partitions of a log directory, which stay on disk until their deletion delay expires.
//!
//! Deletions are only queued here, because removing ten thousand directories takes seconds and must run on a thread
//! that no request waits for. Files left behind at shutdown are recognized by name and removed on the next start.

use parking_lot::Mutex;
use partition_log::{DelayedDeletion, LogDir};
use std::sync::Arc;
use std::time::Duration;
use types::{Clock, MonotonicTime};

/// The time after which [`PendingDeletions::remove_due`] starts no further removal, unless the disk is full. Removals
/// occupy the file system's journal, which commits need too, so they pause between calls.
const MAX_REMOVAL_BURST: Duration = Duration::from_millis(50);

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

    /// Removes the files in `dir` whose deletion delay has expired. After 50 ms, leaves the rest for the next call.
    ///
    /// If the disk is full (`has_space` is false), has no time limit, and also removes files whose delay has not
    /// expired, unless a consumer is reading them. Producers are rejected until space is freed and the error tells the
    /// user to delete data, so deleting must free space promptly.
    ///
    /// Does not block [`PendingDeletions::add`]. If `should_continue` returns false, the remaining deletions are left
    /// for the next startup.
    pub fn remove_due(&self, dir: &LogDir, has_space: bool, should_continue: &dyn Fn() -> bool) {
        let started_at = self.clock.monotonic();
        let due = self.take_due(started_at, has_space);

        // The removals are not synced to disk here. The next sync of a partition makes the completed removals durable.
        // If a crash undoes a removal, the next startup removes the files again.
        let mut due = due.into_iter();
        while let Some((_, deletion)) = due.next() {
            if !should_continue() {
                return;
            }

            if let Err(error) = deletion.remove(dir.disk().as_ref()) {
                tracing::error!(%error, "failed to remove files marked for deletion");
            }

            let should_pause =
                has_space && self.clock.monotonic().since(started_at) >= MAX_REMOVAL_BURST;
            if should_pause {
                // The rest goes to the front, so that the next call starts with it.
                self.pending.lock().splice(..0, due);
                return;
            }
        }
    }

    /// Removes and returns the deletions that are due at `now`. On a full disk, so is each that has no reader.
    fn take_due(
        &self,
        now: MonotonicTime,
        has_space: bool,
    ) -> Vec<(MonotonicTime, DelayedDeletion)> {
        let is_due = |(due_at, deletion): &mut (MonotonicTime, DelayedDeletion)| {
            *due_at <= now || (!has_space && !deletion.is_read())
        };
        self.pending.lock().extract_if(.., is_due).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::PendingDeletions;
    use partition_log::{
        DelayedDeletion, Disk, FaultyMemDisk, LogDir, ReleasedFiles, RemovalReason,
    };
    use std::path::Path;
    use std::sync::Arc;
    use test_util::ManualClock;

    #[test]
    fn slow_removals_pause_unless_the_disk_is_full() {
        let root = Path::new("/d");
        let disk = Arc::new(FaultyMemDisk::new(1));
        disk.create_dir(root).unwrap();
        let dir = LogDir::offline_placeholder(disk.clone(), root, "cluster", 1);

        let clock = Arc::new(ManualClock::default());
        let deletions = PendingDeletions::new(clock.clone());
        for index in 0..10 {
            let path = root.join(format!("t-{index}.delete"));
            disk.create_dir(&path).unwrap();

            let reason = RemovalReason::TopicDeleted;
            deletions.add(DelayedDeletion::for_dir(
                path,
                ReleasedFiles::default(),
                0,
                reason,
            ));
        }

        let remaining_after_call = |has_space: bool| {
            let take_20_ms = || {
                clock.advance(20);
                true
            };
            deletions.remove_due(&dir, has_space, &take_20_ms);

            disk.list_entries(root).unwrap().len()
        };

        assert_eq!(remaining_after_call(true), 7);
        assert_eq!(remaining_after_call(true), 4);
        assert_eq!(remaining_after_call(false), 0);
        assert!(deletions.is_empty());
    }
}

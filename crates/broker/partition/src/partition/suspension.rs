//! Contains a panic to the partition whose lock was held, and handles files that vanish under an open log.
//!
//! In both cases the log's state in memory no longer describes its files. The log is *suspended*: requests get
//! `NOT_LEADER_OR_FOLLOWER`, which clients retry, and background work skips it. After a backoff it is recovered from
//! disk as after a crash.
//!
//! The replication state survives, because a leader that forgot a pending ISR change could commit records without the
//! new member. That is safe because a reopened log is never shorter than it was.

use super::{CommitQueueStatus, LockedPartitionState, LogStatus, Partition, wake_all};
use parking_lot::MutexGuard;
use partition_log::{DiskError, LogError, Unlisting};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::MonotonicTime;

/// The delay before the first attempt to reopen a log, in ms. It doubles with each further attempt.
const INITIAL_BACKOFF_MS: i64 = 100;
/// The longest delay in ms. It is short, because the partition serves nobody meanwhile.
const MAX_BACKOFF_MS: i64 = 5_000;
/// The time without an attempt after which the delay starts over, in ms.
const BACKOFF_RESET_MS: i64 = 60_000;

/// The lock of a partition. Suspends the log if it is dropped by a panic.
pub(super) struct PartitionGuard<'p> {
    state: MutexGuard<'p, LockedPartitionState>,
    partition: &'p Partition,
    /// A destructor may take the lock while a panic from elsewhere unwinds. That leaves the state consistent.
    was_locked_during_panic: bool,
}

impl<'p> PartitionGuard<'p> {
    #[inline]
    pub(super) fn lock(partition: &'p Partition) -> Self {
        Self {
            state: partition.state.lock(),
            partition,
            was_locked_during_panic: std::thread::panicking(),
        }
    }

    /// Syncs `unlisting`, if there is one, and releases the lock meanwhile. Returns whether its removal can proceed.
    pub(super) fn sync_unlisting(
        &mut self,
        unlisting: Option<&Unlisting>,
    ) -> Result<bool, DiskError> {
        let Some(unlisting) = unlisting else {
            return Ok(true);
        };

        let is_online = self.sync_without_lock(|| unlisting.sync())?;
        Ok(is_online && self.log.is_prepared_by(unlisting))
    }

    /// Releases the lock while `sync` runs. Returns false if the log has been closed, suspended, moved or taken offline
    /// in that time. Any other state may have changed too.
    pub(super) fn sync_without_lock(
        &mut self,
        sync: impl FnOnce() -> Result<(), DiskError>,
    ) -> Result<bool, DiskError> {
        let dir = self.partition.log_dir_index();
        let synced = MutexGuard::unlocked(&mut self.state, sync);

        // An error would concern a disk that the log no longer uses.
        if self.partition.log_dir_index() != dir {
            return Ok(false);
        }

        synced?;
        Ok(self.is_online())
    }

    /// Suspends the log, unless it is closed or already suspended.
    #[cold]
    pub(super) fn suspend(&mut self, reason: &dyn std::fmt::Display) {
        if self.status != LogStatus::Open {
            return;
        }
        self.status = LogStatus::Suspended;

        tracing::error!(partition = %self.partition.tp, %reason, "suspended the log; it will be reopened from disk");
        self.partition.request_reopen();
        wake_all(self.take_all_waiters());
    }
}

impl Drop for PartitionGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        if std::thread::panicking() && !self.was_locked_during_panic {
            self.suspend(&"a panic interrupted a change");
        }
    }
}

impl Deref for PartitionGuard<'_> {
    type Target = LockedPartitionState;

    #[inline]
    fn deref(&self) -> &LockedPartitionState {
        &self.state
    }
}

impl DerefMut for PartitionGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut LockedPartitionState {
        &mut self.state
    }
}

/// The schedule of the attempts to reopen a log.
#[derive(Debug, Default)]
pub(super) struct ReopenBackoff {
    delay_ms: i64,
    due_at: Option<MonotonicTime>,
    last_attempt_at: Option<MonotonicTime>,
}

impl ReopenBackoff {
    /// Returns whether to attempt a reopen at `now`. The first call after an attempt starts the next delay.
    fn poll(&mut self, now: MonotonicTime) -> bool {
        let Some(due_at) = self.due_at else {
            let is_repeated = self
                .last_attempt_at
                .is_some_and(|at| now < at.plus_millis(BACKOFF_RESET_MS));
            self.delay_ms = if is_repeated {
                (2 * self.delay_ms).min(MAX_BACKOFF_MS)
            } else {
                INITIAL_BACKOFF_MS
            };
            self.due_at = Some(now.plus_millis(self.delay_ms));
            return false;
        };
        if now < due_at {
            return false;
        }

        self.due_at = None;
        self.last_attempt_at = Some(now);
        true
    }
}

impl Partition {
    /// Returns whether the log waits to be reopened from disk.
    pub fn is_suspended(&self) -> bool {
        self.lock().status == LogStatus::Suspended
    }

    /// Panics while holding the partition's lock, as a bug would.
    ///
    /// # Panics
    ///
    /// Always.
    #[cfg(any(test, feature = "test-support"))]
    pub fn inject_panic(&self) {
        let _state = self.lock();
        panic!("injected panic in partition {}", self.tp);
    }

    /// Suspends the log because one of its files has vanished. Reopening it rebuilds a missing index, and reports a
    /// missing segment.
    pub(crate) fn on_file_missing(&self, error: &dyn std::fmt::Display) {
        self.lock().suspend(error);
    }

    /// Makes the next call of [`ReplicaManager::reopen_suspended_logs`](crate::ReplicaManager::reopen_suspended_logs)
    /// look for suspended logs.
    pub(crate) fn request_reopen(&self) {
        self.dir_context
            .load()
            .has_suspended_logs
            .store(true, Ordering::Release);
    }

    /// Returns whether the log is suspended and its backoff has passed.
    pub(crate) fn is_due_for_reopen(&self, now: MonotonicTime) -> bool {
        let mut state = self.lock();
        state.status == LogStatus::Suspended && state.damage_mut().reopen_backoff.poll(now)
    }

    /// Recovers the suspended log from disk and puts it back in service. Does not hold the lock during recovery.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`partition_log::PendingReopen::open`]. The log then stays suspended.
    pub(crate) fn reopen_log(self: &Arc<Self>) -> Result<(), LogError> {
        let pending = self.lock().log.start_reopen()?;
        let reopened = pending.open()?;

        let mut state = self.lock();
        assert_eq!(state.status, LogStatus::Suspended, "{}", self.tp);
        let before = state.replica.high_watermark();
        state.log.finish_reopen(reopened);
        state.status = LogStatus::Open;
        state.commit_queue_status = CommitQueueStatus::NotQueued;

        // The panic may have come between a change of the log and its report to the replication state.
        let log_end = state.log.log_end();
        state.replica.on_truncated(log_end);
        state.replica.on_appended(log_end);
        state.replica.on_durable(log_end);
        state.update_log_epoch();

        let high_watermark = state.replica.high_watermark();
        state.log.on_high_watermark(high_watermark);
        let mut wakeups = state.high_watermark_wakeups(before);
        wakeups.waiters.extend(state.take_all_waiters());
        drop(state);

        wakeups.notify();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{MonotonicTime, ReopenBackoff};
    use crate::partition::testing::{drain_commits, new_leader_partition, sample_batch};
    use log_dirs::Committer;
    use partition_log::{Disk, FaultyMemDisk};
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::path::Path;
    use std::sync::Arc;
    use test_util::ManualClock;
    use types::{ErrorCode, Offset, Timestamp};

    #[test]
    fn panic_suspends_the_partition_until_it_is_reopened_with_all_records() {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let partition = new_leader_partition(&disk, &committer, 0);
        let append = || partition.append_internal(&sample_batch(), Timestamp(0));
        assert_eq!(append(), Ok(Offset(1)));

        catch_unwind(AssertUnwindSafe(|| partition.inject_panic())).unwrap_err();
        assert_eq!(append().unwrap_err().code, ErrorCode::NotLeaderOrFollower);
        assert!(partition.damage().is_some());

        partition.reopen_log().unwrap();
        assert_eq!(partition.high_watermark(), Offset(1));
        assert_eq!(append(), Ok(Offset(2)));
        drain_commits(&disk, &committer, std::slice::from_ref(&partition));
        assert_eq!(
            (partition.high_watermark(), partition.damage()),
            (Offset(2), None)
        );
    }

    #[test]
    fn backoff_doubles_up_to_its_limit_and_starts_over_after_a_quiet_minute() {
        let mut backoff = ReopenBackoff::default();
        let mut now_ms = 0;
        let mut wait_for_attempt = |pause_ms: i64| {
            now_ms += pause_ms;
            let start_ms = now_ms;
            while !backoff.poll(MonotonicTime(0).plus_millis(now_ms)) {
                now_ms += 100;
            }
            now_ms - start_ms
        };

        let delays_ms = [0, 0, 0, 0, 0, 0, 0, 0, 60_000].map(&mut wait_for_attempt);
        assert_eq!(
            delays_ms,
            [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 100]
        );
    }
}

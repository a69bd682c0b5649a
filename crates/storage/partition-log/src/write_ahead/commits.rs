//! Tracks the commits of a log directory: which are in progress, and how often they start. No lock in this module is
//! held during I/O, so a commit that does not use the write-ahead file never waits for one that does.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::MonotonicTime;

/// A log directory counts as busy after this many consecutive commits that each started soon after the previous one.
const BUSY_THRESHOLD_COMMITS: u32 = 16;
/// The maximum time between commits for a log directory to count as busy, for a commit of one segment and of two.
///
/// With one segment, the write-ahead file saves only the update of the file's length. The first interval is therefore
/// shorter than the one at which `acks=1` records are synced. With two segments it saves a whole sync, which pays for
/// syncing the segments later at a much lower rate of commits.
const MAX_BUSY_INTERVALS: [Duration; 2] = [Duration::from_millis(8), Duration::from_millis(64)];

#[derive(Debug, Default)]
pub(super) struct CommitTracker {
    state: Mutex<TrackerState>,
    commit_ended: Condvar,
}

#[derive(Debug, Default)]
struct TrackerState {
    /// The numbers of the commits in progress, in ascending order. Bounded by the number of threads.
    in_progress: Vec<u64>,
    last_number: u64,
    /// The number of threads in [`CommitTracker::wait_for_current_commits`].
    waiting_threads: usize,
    last_start: MonotonicTime,
    /// For each of [`MAX_BUSY_INTERVALS`], how many commits in a row have started within it.
    streaks: [u32; 2],
}

/// Marks a commit as in progress until it is dropped.
pub(super) struct CommitInProgress<'t> {
    tracker: &'t CommitTracker,
    number: u64,
}

impl CommitTracker {
    pub(super) fn begin(&self) -> CommitInProgress<'_> {
        let mut state = self.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.in_progress.push(number);
        CommitInProgress {
            tracker: self,
            number,
        }
    }

    /// Waits until the commits that are in progress now have ended. Later commits are neither awaited nor delayed.
    pub(super) fn wait_for_current_commits(&self) {
        let mut state = self.lock();
        let last_number = state.last_number;

        state.waiting_threads += 1;
        while let Some(&oldest) = state.in_progress.first()
            && oldest <= last_number
        {
            state = self
                .commit_ended
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        state.waiting_threads -= 1;
    }

    pub(super) fn record_start(&self, now: MonotonicTime) {
        let mut state = self.lock();
        let interval = now.since(state.last_start);
        state.last_start = now;

        for (streak, max_interval) in state.streaks.iter_mut().zip(MAX_BUSY_INTERVALS) {
            *streak = if interval <= max_interval {
                streak.saturating_add(1)
            } else {
                1
            };
        }
    }

    /// Returns whether commits are frequent enough that one of `files` segments is cheaper in the write-ahead file.
    pub(super) fn is_busy_for(&self, files: usize) -> bool {
        let [streak_for_one, streak_for_two] = self.lock().streaks;
        let streak = if files > 1 {
            streak_for_two
        } else {
            streak_for_one
        };

        streak >= BUSY_THRESHOLD_COMMITS
    }

    /// Locks the state. Mutex poisoning is ignored, because the state is always consistent.
    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for CommitInProgress<'_> {
    fn drop(&mut self) {
        let mut state = self.tracker.lock();
        state.in_progress.retain(|number| *number != self.number);
        // A notification is a system call even if no thread is waiting.
        if state.waiting_threads > 0 {
            self.tracker.commit_ended.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CommitTracker;

    #[test]
    fn wait_covers_only_the_commits_that_began_before_it() {
        let tracker = CommitTracker::default();
        let (first, second) = (tracker.begin(), tracker.begin());
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                tracker.wait_for_current_commits();
                tracker.lock().in_progress.clone()
            });
            while tracker.lock().waiting_threads == 0 && !waiter.is_finished() {
                std::thread::yield_now();
            }
            let _later = tracker.begin();
            drop(second);
            drop(first);
            assert_eq!(waiter.join().unwrap(), [3]);
        });
    }
}

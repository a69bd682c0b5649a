//! Tracks the active partitions of a follower's fetch session.
//! Most partitions in a large cluster receive no records for long periods. Such a partition is *idle*, and fetches skip
//! it until it is woken. The cost of a fetch therefore depends on what has changed, not on how many partitions the
//! follower replicates.
//! A periodic *sweep* also wakes each idle partition in turn. Without it, the leader would see no fetches for the
//! partition and would remove the follower from its ISR.

use std::collections::BTreeSet;
use std::time::Duration;
use types::MonotonicTime;

/// The partitions of a fetch session that are not idle and must be read by each fetch. They are identified by their
/// indexes in the session.
pub(super) struct ActivePartitions {
    positions: BTreeSet<usize>,
    /// The session indexes of idle partitions that have been reactivated but not yet read by a fetch.
    woken_positions: Vec<usize>,
    /// The number of indexes in the session, including those of removed partitions.
    len: usize,
    /// How often each idle partition is reactivated even if nothing has changed. The actual interval can be up to twice
    /// as long.
    period: Duration,
    /// The index of the next partition to reactivate periodically, and the time at which that index last advanced.
    sweep_cursor: (usize, MonotonicTime),
}

impl ActivePartitions {
    /// Creates a set in which the partitions at `positions` are active. All positions are below `len`.
    pub(super) fn new(positions: BTreeSet<usize>, len: usize, now: MonotonicTime, period: Duration) -> Self {
        Self { positions, woken_positions: Vec::new(), len, period, sweep_cursor: (0, now) }
    }

    pub(super) fn mark_idle(&mut self, at: usize) {
        self.positions.remove(&at);
    }

    /// Marks the partition at index `at` of the session as active. The partition may be new to the session.
    pub(super) fn wake(&mut self, at: usize) {
        self.len = self.len.max(at + 1);
        if self.positions.insert(at) {
            self.woken_positions.push(at);
        }
    }

    /// Activates the idle partitions whose check is due. `exists` is false for the index of a removed partition.
    pub(super) fn sweep(&mut self, now: MonotonicTime, exists: impl Fn(usize) -> bool) {
        let (next, moved) = self.sweep_cursor;
        let due = now.since(moved).as_nanos() * self.len as u128 / self.period.as_nanos().max(1);
        let due = usize::try_from(due).unwrap_or(usize::MAX).min(self.len);
        if due > 0 {
            let len = self.len;
            self.positions.extend((next..next + due).map(|at| at % len).filter(|at| exists(*at)));
            self.sweep_cursor = ((next + due) % len, now);
        }
    }

    /// Returns the indexes of the active partitions that a new fetch must read, starting at index `start` and wrapping
    /// around.
    pub(super) fn start_fetch(&mut self, start: usize) -> impl Iterator<Item = usize> {
        self.woken_positions.clear();
        self.positions.range(start..).chain(self.positions.range(..start)).copied()
    }

    /// Returns and clears the indexes of the partitions that became active while a fetch was waiting.
    pub(super) fn take_woken(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.woken_positions)
    }
}

//! Tracks the active partitions of a follower's fetch session.
//! Most partitions in a large cluster receive no records for long periods. Such a partition is *idle*, and fetches skip
//! it until it is woken. The cost of a fetch therefore depends on what has changed, not on how many partitions the
//! follower replicates.
//! A periodic *sweep* also wakes each idle partition in turn. Without it, the leader would see no fetches for the
//! partition and would remove the follower from its ISR.

use std::collections::BTreeSet;
use std::time::Duration;
use types::MonotonicTime;

/// The active partitions, identified by their positions in the session.
pub(super) struct ActivePartitions {
    positions: BTreeSet<usize>,
    /// The positions of the partitions that have been woken but not yet picked up by a fetch.
    woken_positions: Vec<usize>,
    /// The number of partitions in the session.
    len: usize,
    /// The target interval at which each idle partition is woken by the sweep. The actual interval can be up to twice
    /// as long.
    period: Duration,
    /// The sweep's next position, and when it last advanced.
    sweep_cursor: (usize, MonotonicTime),
}

impl ActivePartitions {
    /// Creates a set with all `len` partitions active.
    pub(super) fn new(len: usize, now: MonotonicTime, period: Duration) -> Self {
        Self { positions: (0..len).collect(), woken_positions: Vec::new(), len, period, sweep_cursor: (0, now) }
    }

    pub(super) fn mark_idle(&mut self, at: usize) {
        self.positions.remove(&at);
    }

    /// Activates position `at`, which may belong to a newly added partition.
    pub(super) fn wake(&mut self, at: usize) {
        self.len = self.len.max(at + 1);
        if self.positions.insert(at) {
            self.woken_positions.push(at);
        }
    }

    /// Returns the positions for a new fetch, starting at `start` and wrapping around.
    pub(super) fn start_fetch(&mut self, now: MonotonicTime, start: usize) -> impl Iterator<Item = usize> {
        let (next, moved) = self.sweep_cursor;
        let due = now.since(moved).as_nanos() * self.len as u128 / self.period.as_nanos().max(1);
        let due = usize::try_from(due).unwrap_or(usize::MAX).min(self.len);
        if due > 0 {
            let len = self.len;
            self.positions.extend((next..next + due).map(|at| at % len));
            self.sweep_cursor = ((next + due) % len, now);
        }
        self.woken_positions.clear();
        self.positions.range(start..).chain(self.positions.range(..start)).copied()
    }

    /// Takes the positions woken while a fetch was waiting.
    pub(super) fn take_woken(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.woken_positions)
    }
}

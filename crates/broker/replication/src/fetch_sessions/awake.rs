//! The partitions of a follower's session that its fetches look at.
//!
//! Most partitions of a large cluster get no records for long. Such a partition *rests*: no fetch looks at it until it
//! is woken. So a fetch costs as much as has changed, and not as much as the follower copies. Each partition is also
//! woken in turn by a sweep, because the leader keeps a follower in the ISR only while it sees its fetches.

use std::collections::BTreeSet;
use std::time::Duration;
use types::Monotonic;

/// Partitions are named by their positions in the session.
pub(super) struct Awake {
    positions: BTreeSet<usize>,
    /// Woken since a fetch last took its partitions.
    woken: Vec<usize>,
    /// Partitions in the session.
    len: usize,
    /// The sweep passes all partitions once in this time, or in twice as much at most.
    period: Duration,
    /// The sweep's next partition, and when it last moved.
    sweep: (usize, Monotonic),
}

impl Awake {
    /// All `len` partitions are awake.
    pub(super) fn new(len: usize, now: Monotonic, period: Duration) -> Self {
        Self { positions: (0..len).collect(), woken: Vec::new(), len, period, sweep: (0, now) }
    }

    pub(super) fn rest(&mut self, at: usize) {
        self.positions.remove(&at);
    }

    /// `at` may be the position of a partition that was just added.
    pub(super) fn wake(&mut self, at: usize) {
        self.len = self.len.max(at + 1);
        if self.positions.insert(at) {
            self.woken.push(at);
        }
    }

    /// The partitions of a fetch that begins, from `start` on and round.
    pub(super) fn begin(&mut self, now: Monotonic, start: usize) -> impl Iterator<Item = usize> {
        let (next, moved) = self.sweep;
        let due = now.since(moved).as_nanos() * self.len as u128 / self.period.as_nanos().max(1);
        let due = usize::try_from(due).unwrap_or(usize::MAX).min(self.len);
        if due > 0 {
            let len = self.len;
            self.positions.extend((next..next + due).map(|at| at % len));
            self.sweep = ((next + due) % len, now);
        }
        self.woken.clear();
        self.positions.range(start..).chain(self.positions.range(..start)).copied()
    }

    /// The partitions that were woken while a fetch waits.
    pub(super) fn take_woken(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.woken)
    }
}

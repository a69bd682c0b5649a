//! Tracks jumps of the nodes' wall clocks, which can make a transaction time out early.

use std::ops::RangeInclusive;

/// For each wall clock jump, the range from the lowest to the highest node clock skew after the jump, in milliseconds.
/// Before the first jump, all skews are 0.
#[derive(Debug, Default)]
pub(crate) struct ClockJumps(Vec<RangeInclusive<i64>>);

impl ClockJumps {
    pub(crate) fn record(&mut self, skews_ms: RangeInclusive<i64>) {
        self.0.push(skews_ms);
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the largest forward clock jump, in milliseconds, that a transaction may have experienced if it began
    /// after the first `count` jumps. Differences between the clocks of different nodes count as jumps too, because the
    /// transaction's coordinator may move to another node.
    pub(crate) fn max_forward_jump_ms(&self, count: usize) -> i64 {
        let (before, since) = self.0.split_at(count);
        let (mut lowest, mut most) = (i64::MAX, 0);
        for skews in [before.last().unwrap_or(&(0..=0))].into_iter().chain(since) {
            lowest = lowest.min(*skews.start());
            most = most.max(skews.end() - lowest);
        }
        most
    }
}

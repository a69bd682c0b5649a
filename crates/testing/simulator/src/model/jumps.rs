//! The jumps of the nodes' wall clocks, which may end a transaction before its time.

use std::ops::RangeInclusive;

/// The lowest and the highest error of the clocks after each jump, in milliseconds. Both are 0 before the first.
#[derive(Debug, Default)]
pub(crate) struct Jumps(Vec<RangeInclusive<i64>>);

impl Jumps {
    pub(crate) fn note(&mut self, skews_ms: RangeInclusive<i64>) {
        self.0.push(skews_ms);
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// The most that any clock has gained on any clock of an earlier moment, after the first `count` jumps. Two clocks
    /// count because a coordinator may move.
    pub(crate) fn most_gained_ms(&self, count: usize) -> i64 {
        let (before, since) = self.0.split_at(count);
        let (mut lowest, mut most) = (i64::MAX, 0);
        for skews in [before.last().unwrap_or(&(0..=0))].into_iter().chain(since) {
            lowest = lowest.min(*skews.start());
            most = most.max(skews.end() - lowest);
        }
        most
    }
}

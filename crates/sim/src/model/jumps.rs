//! The jumps of the wall clock, which may end a transaction before its time.

/// The error of the wall clock after each jump, in milliseconds. It is 0 before the first.
#[derive(Debug, Default)]
pub(crate) struct Jumps(Vec<i64>);

impl Jumps {
    pub(crate) fn note(&mut self, skew_ms: i64) {
        self.0.push(skew_ms);
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// The most that the wall clock has gained between any two moments after the first `count` jumps.
    pub(crate) fn most_gained_ms(&self, count: usize) -> i64 {
        let (before, since) = self.0.split_at(count);
        let (mut lowest, mut most) = (before.last().copied().unwrap_or(0), 0);
        for skew in since {
            lowest = lowest.min(*skew);
            most = most.max(skew - lowest);
        }
        most
    }
}

//! Shortens a consumer's wait while it holds partitions back.
//!
//! The Java consumer before 4.0 removes a partition from its session for as long as it has buffered records of it, and
//! sends no other fetch to the node until this one returns:
//!
//! ```text
//! fetch {A, B}  ->  records of A
//! fetch {B}     ->  waits for B, while the application finishes A's records and then has nothing to do
//! ```
//!
//! The broker cannot tell that from a pause. The wait therefore grows with the time since the removal: a busy consumer
//! loses a fraction of its own processing time, and a paused one sends about 30 more fetches in all.

use std::time::Duration;
use types::MonotonicTime;

/// A fetch waits for at most this fraction of the time since the removal.
const ELAPSED_DIVISOR: u32 = 4;
const WAIT_MIN: Duration = Duration::from_millis(2);

/// The partitions that a client has removed from its session right after it received their records.
#[derive(Debug, Default)]
pub(super) struct BufferedPartitions {
    /// How many have not come back. Any added partition counts as one that has.
    count: usize,
    /// The time of the last removal, or `None` until [`BufferedPartitions::wait_max`] has learned it.
    removed_at: Option<MonotonicTime>,
}

impl BufferedPartitions {
    pub(super) fn on_removed(&mut self) {
        self.count += 1;
        self.removed_at = None;
    }

    pub(super) fn on_added(&mut self) {
        self.count = self.count.saturating_sub(1);
    }

    /// Returns for how long a fetch that arrives `now` may wait, or `None` if only its own limit applies.
    pub(super) fn wait_max(&mut self, now: MonotonicTime) -> Option<Duration> {
        if self.count == 0 {
            return None;
        }

        let elapsed = now.since(*self.removed_at.get_or_insert(now));
        Some((elapsed / ELAPSED_DIVISOR).max(WAIT_MIN))
    }
}

//! Lets a slow follower rejoin an ISR that has only the leader left (docs/rfcs/0008-slow-replicas.md).
//!
//! With `min.insync.replicas=1`, such a leader commits at the pace of its own disk, and a slow follower would never
//! reach the high watermark. The leader therefore waits for it as if it were in the ISR already.

use super::{FollowerIdentity, Replica};
use types::MonotonicTime;

impl Replica {
    /// Chooses the followers for which the high watermark waits while this leader is alone in the ISR: those for which
    /// `is_slow` returns true, and which have been caught up within `lag_max_ms`. The choice holds until the next call
    /// or the next partition epoch. The high watermark may advance.
    pub fn await_slow_followers(
        &mut self,
        now: MonotonicTime,
        lag_max_ms: i64,
        is_slow: impl Fn(FollowerIdentity) -> bool,
    ) {
        let is_alone = self.is_leader() && self.isr_size() == 1;
        let Some(peers) = &mut self.peers else {
            return;
        };

        for progress in &mut peers.progress {
            let follower = progress.identity();
            // A new leader treats every follower as caught up, so the time alone proves nothing.
            let is_close = progress.has_fetched()
                && progress.end >= self.epoch_start
                && progress.last_caught_up.plus_millis(lag_max_ms) > now;

            progress.is_awaited = is_alone && is_close && !progress.is_paused && is_slow(follower);
        }

        self.advance_high_watermark();
    }
}

//! Group commit for one partition: the leader batches the requests of busy producers into one round.
//!
//! A round is one fetch by each follower and, with fsync durability, one sync on each replica. If a round starts with
//! the first of a producer's five requests, the other four wait for it and then for their own round, and the two groups
//! never merge again. Each request then takes two rounds instead of one.
//!
//! So after a commit, the leader delays new records until as many requests are waiting as before the commit. This pays
//! off only if they arrive within about two rounds. If they do not (a miss), the leader pauses batching for a number of
//! rounds that grows with each miss. The delay changes when a round starts, never what a commit requires.
//!
//! A producer with a deep pipeline needs more than two rounds to refill it. It is recognized by a commit that completes
//! many requests while hardly any new ones have arrived, and gets a longer delay. If it misses and then has exactly as
//! many requests in flight again, it was only late, and batching continues without a pause.

use std::time::Duration;
use types::Monotonic;

/// The maximum delay, in rounds. One round after such a delay is about as fast as two rounds that overlap with the
/// arrival of their requests, and needs half the syncs.
const ROUNDS: u32 = 2;
/// The maximum delay for a deep pipeline, in rounds.
const DEEP_ROUNDS: u32 = 8;
/// A pipeline is deep if a commit completes at least `DEEP_ANSWERED * (left + 1)` requests, where `left` are still
/// waiting. A producer that does not wait for responses reaches a factor of about [`ROUNDS`].
const DEEP_ANSWERED: usize = 12;
/// A pipeline no longer counts as deep after this many paused rounds in which it has not reached its depth. The count
/// resets whenever it does.
const DEEP_CHANCES: u8 = 3;
/// The maximum delay, however long a round takes.
const HOLD_MAX: Duration = Duration::from_millis(5);
/// A miss multiplies the pause by this factor and a hit halves it, so batching continues while three in four delays are
/// hits.
const PAUSE_GROWTH: u32 = 8;
/// The longest pause, in rounds.
const PAUSE_MAX: u32 = 2_048;

/// Decides whether a leader delays syncing and replicating its newest records in order to batch them.
#[derive(Clone, Debug)]
pub struct CommitBatchingPolicy {
    /// When the current round started.
    round_began: Monotonic,
    hold: Option<BatchingDelay>,
    /// The remaining rounds without batching. The next field is the pause after the next miss.
    paused: u32,
    pause: u32,
    /// The number of in-flight requests of the last deep pipeline.
    depth: Option<usize>,
    /// The pipeline's remaining [`DEEP_CHANCES`]. It counts as deep while there are any.
    chances: u8,
}

#[derive(Clone, Copy, Debug)]
struct BatchingDelay {
    requests: usize,
    until: Monotonic,
}

impl CommitBatchingPolicy {
    /// Creates the state with a round starting at `now`.
    #[must_use]
    pub fn new(now: Monotonic) -> Self {
        Self { round_began: now, hold: None, paused: 0, pause: 1, depth: None, chances: 0 }
    }

    /// Records that a request started waiting on a partition that had no waiters.
    pub fn on_first_request(&mut self, now: Monotonic) {
        self.round_began = now;
    }

    /// Records a commit that completed requests. `waited` requests were waiting before it, and `left` of them still
    /// are. If a delay starts, returns its deadline, at which [`CommitBatchingPolicy::release`] must be called.
    pub fn on_commit(&mut self, now: Monotonic, waited: usize, left: usize) -> Option<Monotonic> {
        if self.hold.is_some() {
            return None;
        }
        let round = now.since(std::mem::replace(&mut self.round_began, now));
        if self.depth == Some(waited) {
            // Once a pipeline no longer counts as deep, a single match may be a coincidence, so only a second one ends
            // the pause.
            if self.chances > 0 {
                (self.paused, self.pause) = (0, 1);
            }
            self.chances = DEEP_CHANCES;
        }
        if self.paused > 0 {
            self.paused -= 1;
            self.chances = self.chances.saturating_sub(1);
        } else if waited > 1 {
            if waited >= left + DEEP_ANSWERED * (left + 1) {
                (self.depth, self.chances) = (Some(waited), DEEP_CHANCES);
            }
            let rounds = if self.chances > 0 { DEEP_ROUNDS } else { ROUNDS };
            self.hold = Some(BatchingDelay { requests: waited, until: now.plus((round * rounds).min(HOLD_MAX)) });
        }
        self.hold.map(|hold| hold.until)
    }

    /// Ends the delay if enough requests are `waiting` or its deadline has passed. Returns whether it ended.
    pub fn release(&mut self, now: Monotonic, waiting: usize) -> bool {
        let Some(hold) = self.hold.take_if(|hold| now >= hold.until || waiting >= hold.requests) else { return false };
        self.round_began = now;
        if now < hold.until {
            self.pause = (self.pause / 2).max(1);
        } else {
            self.paused = self.pause;
            // A delay during which no request arrived cost nothing.
            self.pause = PAUSE_MAX.min(self.pause * if waiting == 0 { 1 } else { PAUSE_GROWTH });
        }
        true
    }

    /// Returns whether records are being delayed.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.hold.is_some()
    }
}

#[cfg(test)]
mod tests;

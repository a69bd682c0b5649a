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
const MAX_DELAY_ROUNDS: u32 = 2;
/// The maximum delay for a deep pipeline, in rounds.
const DEEP_PIPELINE_DELAY_ROUNDS: u32 = 8;
/// A pipeline is deep if a commit completes at least `DEEP_PIPELINE_RATIO * (left + 1)` requests, where `left` are
/// still waiting. A producer that does not wait for responses reaches a factor of about [`MAX_DELAY_ROUNDS`].
const DEEP_PIPELINE_RATIO: usize = 12;
/// A pipeline no longer counts as deep after this many paused rounds in which it has not reached its depth. The count
/// resets whenever it does.
const DEEP_PIPELINE_GRACE_ROUNDS: u8 = 3;
/// The maximum delay, however long a round takes.
const MAX_DELAY: Duration = Duration::from_millis(5);
/// A miss multiplies the pause by this factor and a hit halves it, so batching continues while three in four delays are
/// hits.
const BACKOFF_MULTIPLIER: u32 = 8;
/// The longest pause, in rounds.
const MAX_BACKOFF_ROUNDS: u32 = 2_048;

/// Decides whether a leader delays syncing and replicating its newest records in order to batch them.
#[derive(Clone, Debug)]
pub struct CommitBatchingPolicy {
    /// When the current round started.
    round_start: Monotonic,
    delay: Option<BatchingDelay>,
    /// The remaining rounds without batching. The next field is the pause after the next miss.
    backoff_rounds_left: u32,
    next_backoff_rounds: u32,
    /// The number of in-flight requests of the last deep pipeline.
    pipeline_depth: Option<usize>,
    /// The pipeline's remaining [`DEEP_PIPELINE_GRACE_ROUNDS`]. It counts as deep while there are any.
    grace_rounds_left: u8,
}

#[derive(Clone, Copy, Debug)]
struct BatchingDelay {
    requests: usize,
    deadline: Monotonic,
}

impl CommitBatchingPolicy {
    /// Creates the state with a round starting at `now`.
    #[must_use]
    pub fn new(now: Monotonic) -> Self {
        Self {
            round_start: now,
            delay: None,
            backoff_rounds_left: 0,
            next_backoff_rounds: 1,
            pipeline_depth: None,
            grace_rounds_left: 0,
        }
    }

    /// Records that a request started waiting on a partition that had no waiters.
    pub fn on_first_request(&mut self, now: Monotonic) {
        self.round_start = now;
    }

    /// Records a commit that completed requests. `waited` requests were waiting before it, and `left` of them still
    /// are. If a delay starts, returns its deadline, at which [`CommitBatchingPolicy::try_end_delay`] must be called.
    pub fn on_commit(&mut self, now: Monotonic, waited: usize, left: usize) -> Option<Monotonic> {
        if self.delay.is_some() {
            return None;
        }
        let round = now.since(std::mem::replace(&mut self.round_start, now));
        if self.pipeline_depth == Some(waited) {
            // Once a pipeline no longer counts as deep, a single match may be a coincidence, so only a second one ends
            // the pause.
            if self.grace_rounds_left > 0 {
                (self.backoff_rounds_left, self.next_backoff_rounds) = (0, 1);
            }
            self.grace_rounds_left = DEEP_PIPELINE_GRACE_ROUNDS;
        }
        if self.backoff_rounds_left > 0 {
            self.backoff_rounds_left -= 1;
            self.grace_rounds_left = self.grace_rounds_left.saturating_sub(1);
        } else if waited > 1 {
            if waited >= left + DEEP_PIPELINE_RATIO * (left + 1) {
                (self.pipeline_depth, self.grace_rounds_left) = (Some(waited), DEEP_PIPELINE_GRACE_ROUNDS);
            }
            let rounds = if self.grace_rounds_left > 0 { DEEP_PIPELINE_DELAY_ROUNDS } else { MAX_DELAY_ROUNDS };
            self.delay = Some(BatchingDelay { requests: waited, deadline: now.plus((round * rounds).min(MAX_DELAY)) });
        }
        self.delay.map(|delay| delay.deadline)
    }

    /// Ends the delay if enough requests are `waiting` or its deadline has passed. Returns whether it ended.
    pub fn try_end_delay(&mut self, now: Monotonic, waiting: usize) -> bool {
        let Some(delay) = self.delay.take_if(|delay| now >= delay.deadline || waiting >= delay.requests) else {
            return false;
        };
        self.round_start = now;
        if now < delay.deadline {
            self.next_backoff_rounds = (self.next_backoff_rounds / 2).max(1);
        } else {
            self.backoff_rounds_left = self.next_backoff_rounds;
            // A delay during which no request arrived cost nothing.
            self.next_backoff_rounds =
                MAX_BACKOFF_ROUNDS.min(self.next_backoff_rounds * if waiting == 0 { 1 } else { BACKOFF_MULTIPLIER });
        }
        true
    }

    /// Returns whether records are being delayed.
    #[must_use]
    pub fn is_delaying(&self) -> bool {
        self.delay.is_some()
    }
}

#[cfg(test)]
mod tests;

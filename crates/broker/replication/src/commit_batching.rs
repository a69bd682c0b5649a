//! Group commit for one partition: the leader batches the requests of busy producers into one round.
//! A *round* is one fetch by each follower and, with fsync durability, one sync on each replica. Suppose that a
//! producer has five requests in flight, and a round starts as soon as the first arrives. The other four wait for that
//! round and then for their own, and the two groups never merge again. Each request then takes two rounds instead of
//! one.
//! To prevent this, the leader delays the next round after a commit, until as many requests are waiting as before the
//! commit. The delay pays off only if the requests arrive within about two rounds (a *hit*). If they do not (a *miss*),
//! the leader pauses batching for a number of rounds that grows with each miss. The delay changes only when a round
//! starts, never what a commit requires.
//! A producer with a *deep pipeline* has so many requests in flight that it needs more than two rounds to send them all
//! again. The leader recognizes such a producer when a commit completes many requests while hardly any new ones have
//! arrived, and uses a longer delay. If the producer misses but then reaches exactly the same number of in-flight
//! requests, it was only late, and batching continues without a pause.

use std::time::Duration;
use types::MonotonicTime;

/// The maximum batching delay, measured in replication rounds. Waiting this long and then running one round takes about
/// as long as not batching, and needs half as many syncs.
const MAX_DELAY_ROUNDS: u32 = 2;
/// The maximum batching delay, in replication rounds, for a producer with a deep pipeline (many requests in flight).
const DEEP_PIPELINE_DELAY_ROUNDS: u32 = 8;
/// The threshold for treating a producer's pipeline as deep. A commit must complete at least
/// `DEEP_PIPELINE_RATIO * (left + 1)` requests, where `left` is the number of requests still waiting afterward.
/// For comparison, a producer that sends without waiting for responses reaches a ratio of only about
/// [`MAX_DELAY_ROUNDS`].
const DEEP_PIPELINE_RATIO: usize = 12;
/// The number of rounds for which a producer is still treated as having a deep pipeline (many requests in flight) while
/// batching is paused. The countdown restarts whenever the producer reaches its previous number of in-flight requests
/// again.
const DEEP_PIPELINE_GRACE_ROUNDS: u8 = 3;
/// The upper limit on the batching delay, regardless of how long replication takes.
const MAX_DELAY: Duration = Duration::from_millis(5);
/// The factor by which the pause in batching grows when a batching delay expires before enough requests have arrived. A
/// delay that does collect enough requests halves the pause. Batching therefore continues as long as three out of four
/// delays succeed.
const BACKOFF_MULTIPLIER: u32 = 8;
/// The longest time for which batching is paused, measured in replication rounds (one fetch by each follower).
const MAX_BACKOFF_ROUNDS: u32 = 2_048;

/// Decides whether a leader delays syncing and replicating its newest records in order to batch them.
#[derive(Clone, Debug)]
pub struct CommitBatchingPolicy {
    /// When the current replication round (one fetch by each follower) started.
    round_start: MonotonicTime,
    delay: Option<ActiveBatchingDelay>,
    /// The number of replication rounds (one fetch by each follower) left until batching resumes.
    backoff_rounds_left: u32,
    next_backoff_rounds: u32,
    /// The number of in-flight requests at the last time a producer was found to have a deep pipeline, meaning too many
    /// requests in flight for the normal batching delay.
    pipeline_depth: Option<usize>,
    /// How many of the [`DEEP_PIPELINE_GRACE_ROUNDS`] remain. While this is greater than zero, the producer is assumed
    /// to have many requests in flight and gets the longer batching delay.
    grace_rounds_left: u8,
}

#[derive(Clone, Copy, Debug)]
struct ActiveBatchingDelay {
    requests: usize,
    deadline: MonotonicTime,
}

impl CommitBatchingPolicy {
    /// Creates the policy. The first replication round starts at `now`.
    #[must_use]
    pub fn new(now: MonotonicTime) -> Self {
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
    pub fn on_first_request(&mut self, now: MonotonicTime) {
        self.round_start = now;
    }

    /// Records a commit that completed at least one request. `waited` is the number of requests that were waiting
    /// before the commit, and `left` is the number still waiting.
    /// If this starts a batching delay, returns its deadline. The caller must call
    /// [`CommitBatchingPolicy::try_end_delay`] at that time.
    pub fn on_commit(
        &mut self,
        now: MonotonicTime,
        waited: usize,
        left: usize,
    ) -> Option<MonotonicTime> {
        if self.delay.is_some() {
            return None;
        }

        let round_time = now.since(self.round_start);
        self.round_start = now;

        if self.pipeline_depth == Some(waited) {
            self.on_pipeline_refilled();
        }

        if self.backoff_rounds_left > 0 {
            self.backoff_rounds_left -= 1;
            self.grace_rounds_left = self.grace_rounds_left.saturating_sub(1);
            return None;
        }
        // A single request has no others to share a round with.
        if waited <= 1 {
            return None;
        }

        Some(self.start_delay(now, round_time, waited, left))
    }

    /// Records that as many requests are waiting as the producer was last known to keep in flight.
    fn on_pipeline_refilled(&mut self) {
        // If `grace_rounds_left` has reached zero, a single match may be a coincidence, so batching resumes only on the
        // second match.
        if self.grace_rounds_left > 0 {
            self.backoff_rounds_left = 0;
            self.next_backoff_rounds = 1;
        }

        self.grace_rounds_left = DEEP_PIPELINE_GRACE_ROUNDS;
    }

    /// Starts a delay that lasts until `waited` requests are waiting again, and returns its deadline. `left` of them
    /// are still waiting.
    fn start_delay(
        &mut self,
        now: MonotonicTime,
        round_time: Duration,
        waited: usize,
        left: usize,
    ) -> MonotonicTime {
        // The pipeline is deep if the commit completed several times as many requests as it left waiting.
        let is_deep_pipeline = waited >= left + DEEP_PIPELINE_RATIO * (left + 1);
        if is_deep_pipeline {
            self.pipeline_depth = Some(waited);
            self.grace_rounds_left = DEEP_PIPELINE_GRACE_ROUNDS;
        }

        let rounds = if self.grace_rounds_left > 0 {
            DEEP_PIPELINE_DELAY_ROUNDS
        } else {
            MAX_DELAY_ROUNDS
        };
        let deadline = now.plus((round_time * rounds).min(MAX_DELAY));

        self.delay = Some(ActiveBatchingDelay {
            requests: waited,
            deadline,
        });
        deadline
    }

    /// Ends the delay if enough requests are `waiting` or its deadline has passed. Returns whether it ended.
    pub fn try_end_delay(&mut self, now: MonotonicTime, waiting: usize) -> bool {
        let Some(delay) = self.delay else {
            return false;
        };

        let has_expired = now >= delay.deadline;
        if !has_expired && waiting < delay.requests {
            return false;
        }

        self.delay = None;
        self.round_start = now;

        if has_expired {
            self.pause_batching(waiting);
        } else {
            self.next_backoff_rounds = (self.next_backoff_rounds / 2).max(1);
        }

        true
    }

    /// Pauses batching after a delay has expired while `waiting` requests were held back.
    fn pause_batching(&mut self, waiting: usize) {
        self.backoff_rounds_left = self.next_backoff_rounds;

        // Make the next pause longer only if the delay held back a request. If none arrived, the delay cost nothing.
        let multiplier = if waiting == 0 { 1 } else { BACKOFF_MULTIPLIER };
        self.next_backoff_rounds = MAX_BACKOFF_ROUNDS.min(self.next_backoff_rounds * multiplier);
    }

    /// Returns whether records are being delayed.
    #[must_use]
    pub fn is_delaying(&self) -> bool {
        self.delay.is_some()
    }
}

#[cfg(test)]
mod tests;

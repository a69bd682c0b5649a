//! Group commit of one partition: its leader gathers the requests of busy producers into one round.
//!
//! A round is a fetch of each follower's and, under fsync, a sync of each replica's. If a round begins with the first
//! of a producer's five requests, the other four wait for it and then for their own, and the two groups never join
//! again. Each request then takes two rounds instead of one.
//!
//! So after a commit the leader holds new records back until as many requests wait as did before it. That pays only
//! if they come within about two rounds. When they do not, the leader stops gathering for a number of rounds that
//! grows with each miss. A hold changes when a round begins, and nothing about what a commit requires.
//!
//! A producer with a deep pipeline needs longer than two rounds to send it again. It is recognised by a commit that
//! answers many requests while hardly any new ones have come, and gets more time. If it misses a hold and then
//! has exactly as many requests in flight again, it was only late, and gathering goes on without a pause.

use std::time::Duration;
use types::Monotonic;

/// A hold may last as long as this many rounds. One round after such a hold is about as fast as two that overlap with
/// the arrival of their requests, and costs half the syncs.
const ROUNDS: u32 = 2;
/// The same for a deep pipeline.
const DEEP_ROUNDS: u32 = 8;
/// A pipeline is deep if a commit answers at least `DEEP_ANSWERED * (left + 1)` requests, where `left` still wait. A
/// producer that does not wait for answers reaches a factor of about [`ROUNDS`].
const DEEP_ANSWERED: usize = 12;
/// A pipeline no longer counts as deep after this many rounds of pause in which it has not shown its depth. The
/// count begins again whenever it does.
const DEEP_CHANCES: u8 = 3;
/// The longest time that records are held back, however long a round takes.
const HOLD_MAX: Duration = Duration::from_millis(5);
/// A miss multiplies the pause by this and a hit halves it, so gathering goes on while three in four are hits.
const PAUSE_GROWTH: u32 = 8;
/// The longest pause, in rounds.
const PAUSE_MAX: u32 = 2_048;

/// Whether a leader holds its newest records back from its disk and its followers.
#[derive(Clone, Debug)]
pub struct Gathering {
    /// When the round began that is under way.
    round_began: Monotonic,
    hold: Option<Hold>,
    /// Rounds without gathering that are left, and how many follow the next miss.
    paused: u32,
    pause: u32,
    /// Requests in flight of the last deep pipeline.
    depth: Option<usize>,
    /// Its remaining [`DEEP_CHANCES`]. It counts as deep while there are any.
    chances: u8,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    requests: usize,
    until: Monotonic,
}

impl Gathering {
    /// Begins with a round at `now`.
    #[must_use]
    pub fn new(now: Monotonic) -> Self {
        Self { round_began: now, hold: None, paused: 0, pause: 1, depth: None, chances: 0 }
    }

    /// A request begins to wait at a partition where none did.
    pub fn on_first_request(&mut self, now: Monotonic) {
        self.round_began = now;
    }

    /// A commit has answered requests. `waited` of them waited before it, and `left` of those still do. If a hold
    /// begins, returns when its time is over: [`Gathering::release`] has to be called then.
    pub fn on_commit(&mut self, now: Monotonic, waited: usize, left: usize) -> Option<Monotonic> {
        if self.hold.is_some() {
            return None;
        }
        let round = now.since(std::mem::replace(&mut self.round_began, now));
        if self.depth == Some(waited) {
            // After a pipeline was given up, a single match may be chance, so only a second one ends the pause.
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
            self.hold = Some(Hold { requests: waited, until: now.plus((round * rounds).min(HOLD_MAX)) });
        }
        self.hold.map(|hold| hold.until)
    }

    /// Ends the hold if enough requests are `waiting` or its time is over. Returns whether it has ended it.
    pub fn release(&mut self, now: Monotonic, waiting: usize) -> bool {
        let Some(hold) = self.hold.take_if(|hold| now >= hold.until || waiting >= hold.requests) else { return false };
        self.round_began = now;
        if now < hold.until {
            self.pause = (self.pause / 2).max(1);
        } else {
            self.paused = self.pause;
            // A hold during which no request came has delayed none.
            self.pause = PAUSE_MAX.min(self.pause * if waiting == 0 { 1 } else { PAUSE_GROWTH });
        }
        true
    }

    /// Whether records are held back.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.hold.is_some()
    }
}

#[cfg(test)]
mod tests;

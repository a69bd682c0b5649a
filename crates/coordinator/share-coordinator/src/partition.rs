//! A partition as one share group reads it, on its leader: which records are held, by whom and until when.
//!
//! Offsets from `start` to `next` are in flight. Each of them is in a run of records that share their fate; a hole
//! between runs was never delivered. Records that were taken together stay together: what is released of them is taken
//! together again, and fewer at a time when the group is about to give up on them.
//!
//! ```text
//!          start                                      next
//!   done   |  acquired by a  | free, once | done | hole |   never read
//! ```
//!
//! A member's decision takes effect when it is written ([`SharePartition::settle`]). The end of a lock, or of a member,
//! takes effect at once: if the write is lost, a record is delivered once more than it should.

mod acknowledge;
mod acquire;
mod ordered;

pub use acknowledge::Acknowledgement;
pub use acquire::{AcquireMode, Acquired, LogBatch, Wish};
pub use ordered::Keyed;

use crate::{StateBatch, delivery_state};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Monotonic;

/// The group's settings that a leader heeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `share.record.lock.duration.ms`.
    pub lock_ms: i32,
    /// `share.partition.max.record.locks`: records in flight.
    pub locks_max: i64,
    /// `share.delivery.count.limit`.
    pub deliveries_max: i16,
    /// `share.renew.acknowledge.enable`.
    pub may_renew: bool,
    /// Whether the group keeps what it gives up on.
    pub has_dead_letters: bool,
}

/// A member's hold on records.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lock {
    member: Arc<str>,
    until: Monotonic,
}

/// The outcome of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Available,
    Acknowledged,
    /// Given up on, and on the way to the dead letters.
    Archiving,
    Archived,
}

impl Outcome {
    fn code(self) -> i8 {
        match self {
            Outcome::Available => delivery_state::AVAILABLE,
            Outcome::Acknowledged => delivery_state::ACKNOWLEDGED,
            Outcome::Archiving => delivery_state::ARCHIVING,
            Outcome::Archived => delivery_state::ARCHIVED,
        }
    }

    fn from_code(code: i8) -> Option<Self> {
        let all = [Outcome::Available, Outcome::Acknowledged, Outcome::Archiving, Outcome::Archived];
        all.into_iter().find(|outcome| outcome.code() == code)
    }

    fn is_final(self) -> bool {
        matches!(self, Outcome::Acknowledged | Outcome::Archived)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Is(Outcome),
    Held(Lock),
    /// Its holder has decided, and the write with this number is on its way.
    Deciding(Outcome, Lock, u64),
}

/// Records next to each other that share their fate.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Run {
    last: i64,
    /// Deliveries so far.
    count: i16,
    state: State,
    /// The first and last record that these were taken with at first.
    taken_with: (i64, i64),
}

impl Run {
    fn is_free(&self) -> bool {
        self.state == State::Is(Outcome::Available)
    }

    /// Whether nobody will get these any more, if what is being written gets there.
    fn is_done(&self) -> bool {
        matches!(self.state, State::Is(outcome) | State::Deciding(outcome, ..) if outcome.is_final())
    }
}

/// Records that the group has given up on, for its dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// The first offset.
    pub first: i64,
    /// The last offset.
    pub last: i64,
    /// How often they were delivered.
    pub count: i16,
    /// A member has rejected them; else they were delivered too often.
    pub is_rejected: bool,
}

/// A change that the share coordinator has to write down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    number: u64,
    /// The first offset that is not done with.
    pub start: i64,
    /// How many records after that are.
    pub complete_count: i32,
    /// The records that have changed.
    pub batches: Vec<StateBatch>,
    /// Of those, the ones that go to the dead letters once this is written.
    pub dead: Vec<DeadLetters>,
}

/// A partition as one share group reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharePartition {
    start: i64,
    next: i64,
    runs: BTreeMap<i64, Run>,
    writes: u64,
    /// No lock runs out before.
    locked_until: Option<Monotonic>,
}

impl SharePartition {
    /// The partition as the share coordinator knows it. Records that were held when the last leader went were not
    /// written: they are a hole, and delivered again.
    ///
    /// # Errors
    /// When the batches contradict each other or the start.
    pub fn new(start: i64, batches: &[StateBatch]) -> Result<Self, String> {
        let offsets = batches.iter().map(|batch| batch.last).chain([start]);
        crate::check_offsets(offsets).map_err(|refusal| refusal.message.into_owned())?;
        let mut partition = Self { start, next: start, runs: BTreeMap::new(), writes: 0, locked_until: None };
        for batch in batches {
            let StateBatch { first, last, state, count } = *batch;
            let outcome = Outcome::from_code(state).filter(|_| first >= partition.next && last >= first);
            let outcome = outcome.ok_or_else(|| format!("{batch:?} cannot follow offset {}", partition.next))?;
            partition.runs.insert(first, Run { last, count, state: State::Is(outcome), taken_with: (first, last) });
            partition.next = last + 1;
        }
        partition.advance();
        Ok(partition)
    }

    /// The first offset that is not done with.
    #[must_use]
    pub fn start(&self) -> i64 {
        self.start
    }

    /// Records that were given up on and have not reached the dead letters, as far as is known.
    #[must_use]
    pub fn dying(&self, limits: &Limits) -> Vec<DeadLetters> {
        let dying = self.runs.iter().filter(|(_, run)| run.state == State::Is(Outcome::Archiving));
        let letters = dying.map(|(first, run)| DeadLetters {
            first: *first,
            last: run.last,
            count: run.count,
            is_rejected: run.count < limits.deliveries_max,
        });
        letters.collect()
    }

    /// No lock runs out before this time.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.locked_until
    }

    /// Records from the start to the last that was ever delivered.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        if self.runs.is_empty() { 0 } else { self.next - self.start }
    }

    /// The log begins here now: records before it are done with, also those that a member holds.
    pub fn begin_at(&mut self, log_start: i64) {
        if log_start <= self.start {
            return;
        }
        self.cut(log_start);
        self.runs = self.runs.split_off(&log_start);
        self.start = log_start;
        self.next = self.next.max(log_start);
        self.advance();
    }

    /// Makes a run begin at `at`, if there is one around it.
    fn cut(&mut self, at: i64) {
        let Some((_, run)) = self.runs.range_mut(..at).next_back() else { return };
        if run.last >= at {
            let tail = run.clone();
            run.last = at - 1;
            self.runs.insert(at, tail);
        }
    }

    /// The runs within these offsets, cut so that none reaches out of them.
    fn within(&mut self, first: i64, last: i64) -> impl Iterator<Item = (i64, &mut Run)> {
        self.cut(first);
        self.cut(last + 1);
        self.runs.range_mut(first..=last).map(|(first, run)| (*first, run))
    }

    /// Moves the start past what is done with.
    fn advance(&mut self) {
        while let Some(entry) = self.runs.first_entry() {
            let is_final = matches!(entry.get().state, State::Is(outcome) if outcome.is_final());
            if *entry.key() != self.start || !is_final {
                return;
            }
            self.start = entry.remove().last + 1;
        }
    }

    /// How many records from the start on are done with.
    fn complete_count(&self) -> i32 {
        let done = self.runs.iter().filter(|(_, run)| run.is_done()).map(|(first, run)| run.last - first + 1);
        i32::try_from(done.sum::<i64>()).unwrap_or(i32::MAX)
    }

    fn write(&mut self, batches: Vec<StateBatch>, dead: Vec<DeadLetters>) -> Write {
        self.writes += 1;
        Write { number: self.writes, start: self.start, complete_count: self.complete_count(), batches, dead }
    }
}

/// The outcome of a record that is given back after so many deliveries.
fn given_back(count: i16, limits: &Limits) -> Outcome {
    match (count >= limits.deliveries_max, limits.has_dead_letters) {
        (false, _) => Outcome::Available,
        (true, true) => Outcome::Archiving,
        (true, false) => Outcome::Archived,
    }
}

#[cfg(test)]
mod tests;

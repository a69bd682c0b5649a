//! The leader-side state of a share-partition: which records are acquired, by which member and until when.
//!
//! Offsets from `start` to `next` are in flight. They are grouped into runs of records with the same state; a gap
//! between runs was never delivered. Records that were acquired together stay together: released records are reacquired
//! together, and in smaller groups as they approach the delivery limit.
//!
//! ```text
//!          start                                      next
//!   done   |  acquired by a  | free, once | done | hole |   never read
//! ```
//!
//! Record state transitions:
//!
//! - Available to acquired: a member fetches the record, which increments its delivery count.
//! - Acquired to acknowledged: the member accepts it.
//! - Acquired to available: the member releases it, its lock expires or the member leaves, below the delivery limit.
//! - Acquired to archiving: the member rejects it, or it is released at the delivery limit. Without a dead-letter topic
//!   it is archived directly.
//! - Archiving to archived: the dead-letter write completes or is abandoned.
//! - Available or acquired to archived: the offset has no record or belongs to an aborted transaction.
//!
//! An acknowledgement takes effect when it is persisted ([`SharePartition::settle`]). Lock expiry and a member leaving
//! take effect immediately; if that write is lost, a record is delivered one extra time.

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

/// The share group settings that a partition leader enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `share.record.lock.duration.ms`.
    pub lock_ms: i32,
    /// `share.partition.max.record.locks`: the maximum number of records in flight.
    pub locks_max: i64,
    /// `share.delivery.count.limit`.
    pub deliveries_max: i16,
    /// `share.renew.acknowledge.enable`.
    pub may_renew: bool,
    /// Whether the group has a dead-letter topic.
    pub has_dead_letters: bool,
}

/// A member's acquisition lock on records.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AcquisitionLock {
    member: Arc<str>,
    until: Monotonic,
}

/// The state of records that are not acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Available,
    Acknowledged,
    /// The records will not be redelivered and are being written to the dead-letter topic.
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
    Held(AcquisitionLock),
    /// The holder has acknowledged the records, and the write with this number is in flight.
    Deciding(Outcome, AcquisitionLock, u64),
}

/// A range of consecutive records with the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
struct InFlightRange {
    last: i64,
    /// The delivery count.
    count: i16,
    state: State,
    /// The first and last offsets of the range in which these records were first acquired.
    taken_with: (i64, i64),
}

impl InFlightRange {
    fn is_free(&self) -> bool {
        self.state == State::Is(Outcome::Available)
    }

    /// Returns whether the records are complete, assuming that the in-flight write succeeds.
    fn is_done(&self) -> bool {
        matches!(self.state, State::Is(outcome) | State::Deciding(outcome, ..) if outcome.is_final())
    }
}

/// A range of records to write to the group's dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterRange {
    /// The first offset.
    pub first: i64,
    /// The last offset.
    pub last: i64,
    /// The delivery count.
    pub count: i16,
    /// True if a member rejected the records, false if they reached the delivery limit.
    pub is_rejected: bool,
}

/// A state change that the share coordinator must persist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    number: u64,
    /// The first offset that is not complete.
    pub start: i64,
    /// The number of complete records after the start offset.
    pub complete_count: i32,
    /// The record ranges whose state has changed.
    pub batches: Vec<StateBatch>,
    /// The changed records that go to the dead-letter topic once this write is persisted.
    pub dead: Vec<DeadLetterRange>,
}

/// A partition leader's delivery state for one share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharePartition {
    start: i64,
    next: i64,
    runs: BTreeMap<i64, InFlightRange>,
    writes: u64,
    /// A lower bound on the earliest lock expiry.
    locked_until: Option<Monotonic>,
}

impl SharePartition {
    /// Restores a share-partition from its persisted state. Acquisitions under the previous leader were not persisted,
    /// so those records form a gap and are redelivered.
    ///
    /// # Errors
    ///
    /// Fails if the batches are inconsistent with each other or with the start offset.
    pub fn new(start: i64, batches: &[StateBatch]) -> Result<Self, String> {
        let offsets = batches.iter().map(|batch| batch.last).chain([start]);
        crate::check_offsets(offsets).map_err(|refusal| refusal.message.into_owned())?;
        let mut partition = Self { start, next: start, runs: BTreeMap::new(), writes: 0, locked_until: None };
        for batch in batches {
            let StateBatch { first, last, state, count } = *batch;
            let outcome = Outcome::from_code(state).filter(|_| first >= partition.next && last >= first);
            let outcome = outcome.ok_or_else(|| format!("{batch:?} cannot follow offset {}", partition.next))?;
            partition
                .runs
                .insert(first, InFlightRange { last, count, state: State::Is(outcome), taken_with: (first, last) });
            partition.next = last + 1;
        }
        partition.advance();
        Ok(partition)
    }

    /// Returns the start offset: the first offset that is not complete.
    #[must_use]
    pub fn start(&self) -> i64 {
        self.start
    }

    /// Returns the records that are not yet known to have reached the dead-letter topic.
    #[must_use]
    pub fn dying(&self, limits: &Limits) -> Vec<DeadLetterRange> {
        let dying = self.runs.iter().filter(|(_, run)| run.state == State::Is(Outcome::Archiving));
        let letters = dying.map(|(first, run)| DeadLetterRange {
            first: *first,
            last: run.last,
            count: run.count,
            is_rejected: run.count < limits.deliveries_max,
        });
        letters.collect()
    }

    /// Returns a lower bound on the earliest lock expiry.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.locked_until
    }

    /// Returns the number of offsets from the start offset through the last delivered record.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        if self.runs.is_empty() { 0 } else { self.next - self.start }
    }

    /// Advances the start offset to a new log start offset. Earlier records count as complete, even if a member holds
    /// them.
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

    /// Splits the run that contains `at`, if any, so that a run starts there.
    fn cut(&mut self, at: i64) {
        let Some((_, run)) = self.runs.range_mut(..at).next_back() else { return };
        if run.last >= at {
            let tail = run.clone();
            run.last = at - 1;
            self.runs.insert(at, tail);
        }
    }

    /// Returns the runs from `first` to `last`, splitting those that cross the boundaries.
    fn within(&mut self, first: i64, last: i64) -> impl Iterator<Item = (i64, &mut InFlightRange)> {
        self.cut(first);
        self.cut(last + 1);
        self.runs.range_mut(first..=last).map(|(first, run)| (*first, run))
    }

    /// Advances the start offset past complete records.
    fn advance(&mut self) {
        while let Some(entry) = self.runs.first_entry() {
            let is_final = matches!(entry.get().state, State::Is(outcome) if outcome.is_final());
            if *entry.key() != self.start || !is_final {
                return;
            }
            self.start = entry.remove().last + 1;
        }
    }

    /// Returns the number of complete records at or after the start offset.
    fn complete_count(&self) -> i32 {
        let done = self.runs.iter().filter(|(_, run)| run.is_done()).map(|(first, run)| run.last - first + 1);
        i32::try_from(done.sum::<i64>()).unwrap_or(i32::MAX)
    }

    fn write(&mut self, batches: Vec<StateBatch>, dead: Vec<DeadLetterRange>) -> Write {
        self.writes += 1;
        Write { number: self.writes, start: self.start, complete_count: self.complete_count(), batches, dead }
    }
}

/// Returns the state of a record that is released after `count` deliveries.
fn given_back(count: i16, limits: &Limits) -> Outcome {
    match (count >= limits.deliveries_max, limits.has_dead_letters) {
        (false, _) => Outcome::Available,
        (true, true) => Outcome::Archiving,
        (true, false) => Outcome::Archived,
    }
}

#[cfg(test)]
mod tests;

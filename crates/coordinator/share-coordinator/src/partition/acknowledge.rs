//! Acknowledges and releases records: on a member's request, when it leaves, or when its lock expires.

use super::{
    AcquisitionLock, DeadLetterRange, InFlightRange, Limits, Outcome, SharePartition, State, Write, given_back,
};
use crate::StateBatch;
use std::sync::Arc;
use types::{ErrorCode, Monotonic, Refusal};

/// Acknowledge types, with Kafka's numeric codes.
mod said {
    /// There is no record at this offset: it was compacted or is a marker.
    pub(super) const GAP: i8 = 0;
    pub(super) const ACCEPT: i8 = 1;
    pub(super) const RELEASE: i8 = 2;
    pub(super) const REJECT: i8 = 3;
    /// The member needs more time and renews its lock (KIP-1222).
    pub(super) const RENEW: i8 = 4;
}

/// A member's acknowledgement of a range of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The first offset.
    pub first: i64,
    /// The last offset.
    pub last: i64,
    /// The acknowledge types: one per record, or a single one for the entire range.
    pub said: Vec<i8>,
}

impl Acknowledgement {
    /// Splits the range into runs of consecutive records with the same acknowledge type.
    fn parts(&self) -> Vec<(i64, i64, i8)> {
        let mut parts: Vec<(i64, i64, i8)> = Vec::new();
        if let [said] = self.said[..] {
            return vec![(self.first, self.last, said)];
        }
        for (offset, said) in (self.first..=self.last).zip(&self.said) {
            match parts.last_mut() {
                Some((_, last, before)) if before == said => *last = offset,
                _ => parts.push((offset, offset, *said)),
            }
        }
        parts
    }
}

fn refuse(why: &'static str) -> Refusal {
    Refusal::new(ErrorCode::InvalidRecordState, why)
}

/// The changes accumulated while processing one request's acknowledgements.
#[derive(Default)]
struct Deciding {
    number: u64,
    batches: Vec<StateBatch>,
    dead: Vec<DeadLetterRange>,
}

impl SharePartition {
    /// Applies a member's acknowledgements of records that it holds. They take effect only when persisted: pass the
    /// returned write to [`SharePartition::settle`] when it completes. Returns `None` if there is nothing to write.
    ///
    /// # Errors
    ///
    /// Returns INVALID_RECORD_STATE for records that the member does not hold, or INVALID_REQUEST for records that were
    /// never delivered. In that case nothing changes, except that renewed locks stay renewed.
    pub fn acknowledge(
        &mut self,
        now: Monotonic,
        limits: &Limits,
        member: &Arc<str>,
        all: &[Acknowledgement],
    ) -> Result<Option<Write>, Refusal> {
        let mut deciding = Deciding { number: self.writes + 1, ..Deciding::default() };
        let start = self.start;
        for one in all.iter().filter(|one| one.last >= start) {
            let taken = self.check_delivered(one).and_then(|()| {
                let mut parts = one.parts().into_iter();
                parts.try_for_each(|(first, last, said)| {
                    self.decide(now, limits, member, (first.max(start), last), said, &mut deciding)
                })
            });
            if let Err(refusal) = taken {
                let undone = self.write(deciding.batches, Vec::new());
                self.settle(now, limits, &undone, false);
                return Err(refusal);
            }
        }
        let Deciding { batches, dead, .. } = deciding;
        Ok((!batches.is_empty()).then(|| self.write(batches, dead)))
    }

    fn check_delivered(&self, one: &Acknowledgement) -> Result<(), Refusal> {
        let invalid = |why: &'static str| Err(Refusal::new(ErrorCode::InvalidRequest, why));
        let from = one.first.max(self.start);
        if self.runs.range(..=from).next_back().is_none() {
            return Err(refuse("Batch record not found. The request batch offsets are not found in the cache."));
        }
        let end = self.runs.range(..=one.last).next_back().map_or(self.start, |(_, run)| run.taken_with.1);
        if end < one.first {
            return invalid("Batch record not found. The first offset in request is past acquired records.");
        }
        if end < one.last {
            return invalid("Batch record not found. The last offset in request is past acquired records.");
        }
        Ok(())
    }

    fn decide(
        &mut self,
        now: Monotonic,
        limits: &Limits,
        member: &Arc<str>,
        (first, last): (i64, i64),
        said: i8,
        deciding: &mut Deciding,
    ) -> Result<(), Refusal> {
        if first > last {
            return Ok(());
        }
        self.check_held(member, first, last)?;
        if said == said::RENEW && !limits.may_renew {
            return Err(refuse("Renewing acquisition locks is not enabled for the group."));
        }
        let number = deciding.number;
        for (first, run) in self.within(first, last) {
            let State::Held(lock) = &mut run.state else { continue };
            let outcome = match said {
                said::RENEW => {
                    lock.until = now.plus_millis(i64::from(limits.lock_ms));
                    continue;
                }
                said::ACCEPT => Outcome::Acknowledged,
                said::RELEASE => given_back(run.count, limits),
                said::REJECT if limits.has_dead_letters => Outcome::Archiving,
                said::REJECT | said::GAP => Outcome::Archived,
                _ => return Err(Refusal::new(ErrorCode::InvalidRequest, format!("Invalid acknowledge type: {said}"))),
            };
            let (last, count) = (run.last, run.count);
            run.state = State::Deciding(outcome, lock.clone(), number);
            deciding.batches.push(StateBatch { first, last, state: outcome.code(), count });
            if outcome == Outcome::Archiving {
                deciding.dead.push(DeadLetterRange { first, last, count, is_rejected: said == said::REJECT });
            }
        }
        Ok(())
    }

    /// Checks that the member holds all of these records.
    fn check_held(&self, member: &Arc<str>, first: i64, last: i64) -> Result<(), Refusal> {
        let around = self.runs.range(..=first).next_back().filter(|(_, run)| run.last >= first);
        let from = around.map_or(first, |(first, _)| *first);
        let mut at = from;
        for (begin, run) in self.runs.range(from..=last) {
            if *begin > at {
                return Err(refuse("The offset cannot be acknowledged. The offset is not acquired."));
            }
            at = run.last + 1;
            let is_whole = (*begin, run.last) == run.taken_with;
            match (&run.state, is_whole) {
                (State::Held(lock), _) if lock.member == *member => {}
                (State::Held(_), true) => return Err(refuse("Member is not the owner of batch record")),
                (State::Held(_), false) => return Err(refuse("Member is not the owner of offset")),
                (State::Is(_) | State::Deciding(..), true) => {
                    return Err(refuse("The batch cannot be acknowledged. The batch is not in the acquired state."));
                }
                (State::Is(_) | State::Deciding(..), false) => {
                    return Err(refuse("The offset cannot be acknowledged. The offset is not acquired."));
                }
            }
        }
        Ok(())
    }

    /// Completes a write. If it failed, its records go back to their holder, unless the lock has expired. Returns
    /// whether more records can now be acquired.
    pub fn settle(&mut self, now: Monotonic, limits: &Limits, write: &Write, is_written: bool) -> bool {
        let start = self.start;
        let (mut is_free, mut held_until) = (false, self.locked_until);
        for batch in &write.batches {
            for (_, run) in self.runs.range_mut(batch.first..=batch.last) {
                let State::Deciding(outcome, lock, number) = &run.state else { continue };
                if *number != write.number {
                    continue;
                }
                run.state = match is_written {
                    true => State::Is(*outcome),
                    false if lock.until <= now => State::Is(given_back(run.count, limits)),
                    false => {
                        held_until = held_until.into_iter().chain([lock.until]).min();
                        State::Held(lock.clone())
                    }
                };
                is_free |= run.is_free();
            }
        }
        self.locked_until = held_until;
        self.advance();
        is_free || self.start > start
    }

    /// Releases all records held by a member that has left.
    pub fn release(&mut self, limits: &Limits, member: &str) -> Option<Write> {
        self.give_back(limits, |lock| *lock.member == *member)
    }

    /// Releases records whose lock has expired.
    pub fn expire(&mut self, now: Monotonic, limits: &Limits) -> Option<Write> {
        let write = self.give_back(limits, |lock| lock.until <= now);
        let locks = self.runs.values().filter_map(|run| match &run.state {
            State::Held(lock) => Some(lock.until),
            State::Is(_) | State::Deciding(..) => None,
        });
        self.locked_until = locks.min();
        write
    }

    fn give_back(&mut self, limits: &Limits, is_over: impl Fn(&AcquisitionLock) -> bool) -> Option<Write> {
        let (mut batches, mut dead) = (Vec::new(), Vec::new());
        for (first, run) in &mut self.runs {
            let InFlightRange { last, count, state, .. } = run;
            let (first, last, count) = (*first, *last, *count);
            let State::Held(lock) = state else { continue };
            if !is_over(lock) {
                continue;
            }
            let outcome = given_back(count, limits);
            *state = State::Is(outcome);
            batches.push(StateBatch { first, last, state: outcome.code(), count });
            if outcome == Outcome::Archiving {
                dead.push(DeadLetterRange { first, last, count, is_rejected: false });
            }
        }
        if batches.is_empty() {
            return None;
        }
        let write = self.write(batches, dead);
        self.advance();
        Some(write)
    }

    /// Archives records after their dead-letter write has completed or been abandoned.
    pub fn buried(&mut self, letters: &DeadLetterRange) -> Option<Write> {
        let mut batches = Vec::new();
        for (first, run) in self.within(letters.first, letters.last) {
            if run.state == State::Is(Outcome::Archiving) {
                run.state = State::Is(Outcome::Archived);
                let state = Outcome::Archived.code();
                batches.push(StateBatch { first, last: run.last, state, count: run.count });
            }
        }
        if batches.is_empty() {
            return None;
        }
        let write = self.write(batches, Vec::new());
        self.advance();
        Some(write)
    }
}

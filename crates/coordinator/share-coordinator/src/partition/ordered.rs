//! Acquires records in per-key order. While a member holds a record with some key, no other member gets a record with
//! that key, and no record is delivered before an earlier one with the same key.

use super::{Acquired, AcquisitionLock, InFlightRange, Limits, Outcome, SharePartition, State, Wish};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Monotonic;

/// A log record's offset and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keyed {
    /// The record's offset.
    pub offset: i64,
    /// A hash of the key, or `None` for a record without a key, which has no ordering constraint.
    pub key: Option<u64>,
}

/// The status of a record from the requesting member's point of view.
enum RecordAvailability {
    Done,
    Free(i16),
    Own,
    Elsewhere,
}

impl SharePartition {
    /// Returns the offset range to read for key-ordered acquisition. It includes all in-flight records, because they
    /// determine what can be acquired. Returns `None` if the in-flight limit is reached and no released record is
    /// available.
    #[must_use]
    pub fn wanted_in_order(&self, limits: &Limits, records_max: i64) -> Option<(i64, i64)> {
        let room = limits.locks_max - self.in_flight();
        let is_free = self.free().next().is_some();
        (room > 0 || is_free).then(|| (self.start, self.next + records_max.min(room.max(0)) - 1))
    }

    /// Like [`SharePartition::acquire`], but preserves per-key order. `records` must hold all log records from the
    /// start offset through `end`; offsets missing from it are treated as having no record.
    pub fn acquire_in_order(
        &mut self,
        now: Monotonic,
        limits: &Limits,
        wish: &Wish,
        records: &[Keyed],
        end: i64,
    ) -> Vec<Acquired> {
        let until = now.plus_millis(i64::from(limits.lock_ms));
        let lock = AcquisitionLock { member: Arc::clone(&wish.member), until };
        let last = end.min(self.start + limits.locks_max - 1).max(self.next - 1).min(end);
        let (mut taken, mut left): (Vec<Acquired>, i64) = (Vec::new(), wish.records_max);
        let mut closed: BTreeSet<u64> = BTreeSet::new();
        let (start, mut at, mut is_full) = (self.start, self.start, false);
        for record in records.iter().filter(|record| (start..=last).contains(&record.offset)) {
            self.pass(at, record.offset - 1);
            at = record.offset + 1;
            let is_closed = record.key.is_some_and(|key| closed.contains(&key));
            match self.standing(record.offset, &wish.member) {
                RecordAvailability::Done | RecordAvailability::Own => {}
                RecordAvailability::Free(count) if !is_closed && left > 0 => {
                    left -= 1;
                    self.set(record.offset, count.saturating_add(1), State::Held(lock.clone()));
                    match taken.last_mut() {
                        Some(before) if before.last + 1 == record.offset && before.count == count.saturating_add(1) => {
                            before.last = record.offset;
                        }
                        _ => taken.push(Acquired {
                            first: record.offset,
                            last: record.offset,
                            count: count.saturating_add(1),
                        }),
                    }
                }
                standing => {
                    // Do not start tracking new records beyond the requested number.
                    if left <= 0 && record.offset >= self.next {
                        is_full = true;
                        break;
                    }
                    if let RecordAvailability::Free(count) = standing {
                        self.set(record.offset, count, State::Is(Outcome::Available));
                    }
                    closed.extend(record.key);
                }
            }
        }
        if !is_full {
            self.pass(at, last);
        }
        if !taken.is_empty() {
            self.locked_until = Some(self.locked_until.map_or(until, |known| known.min(until)));
        }
        self.advance();
        taken
    }

    /// Archives offsets that have no record.
    fn pass(&mut self, first: i64, last: i64) {
        for offset in first..=last {
            if let RecordAvailability::Free(count) = self.standing(offset, "") {
                self.set(offset, count, State::Is(Outcome::Archived));
            }
        }
    }

    fn standing(&self, offset: i64, member: &str) -> RecordAvailability {
        let run = self.runs.range(..=offset).next_back().filter(|(_, run)| run.last >= offset).map(|(_, run)| run);
        match run {
            None if offset < self.start => RecordAvailability::Done,
            None => RecordAvailability::Free(0),
            Some(run) => match &run.state {
                State::Is(Outcome::Available) => RecordAvailability::Free(run.count),
                State::Is(_) => RecordAvailability::Done,
                State::Held(lock) if *lock.member == *member => RecordAvailability::Own,
                // The acknowledgement's write can still fail.
                State::Held(_) | State::Deciding(..) => RecordAvailability::Elsewhere,
            },
        }
    }

    fn set(&mut self, offset: i64, count: i16, state: State) {
        self.cut(offset);
        self.cut(offset + 1);
        self.runs.insert(offset, InFlightRange { last: offset, count, state, taken_with: (offset, offset) });
        self.next = self.next.max(offset + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Acknowledgement, AcquireMode};
    use super::*;

    const LIMITS: Limits =
        Limits { lock_ms: 1_000, locks_max: 8, deliveries_max: 5, may_renew: true, has_dead_letters: false };

    /// Builds a log from keys: `a b a` is three records. `-` is a record without a key and `.` an offset without a
    /// record.
    fn log(keys: &str) -> Vec<Keyed> {
        let keys = keys.split(' ').enumerate().filter(|(_, key)| *key != ".");
        let keyed = |(at, key): (usize, &str)| Keyed {
            offset: i64::try_from(at).expect("a few"),
            key: (key != "-").then(|| u64::from(key.as_bytes()[0])),
        };
        keys.map(keyed).collect()
    }

    fn take(partition: &mut SharePartition, member: &str, records_max: i64, log: &[Keyed]) -> Vec<(i64, i64, i16)> {
        let wish = Wish { member: member.into(), mode: AcquireMode::RecordLimit, records_max, batch_size: records_max };
        let end = log.last().map_or(-1, |last| last.offset);
        let taken = partition.acquire_in_order(Monotonic(0), &LIMITS, &wish, log, end);
        taken.into_iter().map(|taken| (taken.first, taken.last, taken.count)).collect()
    }

    fn say(partition: &mut SharePartition, member: &str, offset: i64, said: i8) {
        let said = [Acknowledgement { first: offset, last: offset, said: vec![said] }];
        let write = partition.acknowledge(Monotonic(0), &LIMITS, &member.into(), &said).expect("it holds it");
        partition.settle(Monotonic(0), &LIMITS, &write.expect("something changes"), true);
    }

    #[test]
    fn key_stays_with_one_member_until_acknowledged() {
        let log = log("a b a c b - a");
        let mut partition = SharePartition::new(0, &[]).unwrap();
        assert_eq!(take(&mut partition, "one", 1, &log), [(0, 0, 1)]);
        // Another member holds key `a`. Records without a key can go to any member.
        assert_eq!(take(&mut partition, "other", 9, &log), [(1, 1, 1), (3, 5, 1)]);
        assert_eq!(take(&mut partition, "third", 9, &log), []);
        assert_eq!(take(&mut partition, "one", 1, &log), [(2, 2, 1)]);
        say(&mut partition, "one", 0, 1);
        assert_eq!(take(&mut partition, "third", 9, &log), [], "one still holds an a");
        // The released record is redelivered before later records with its key.
        say(&mut partition, "one", 2, 2);
        assert_eq!(take(&mut partition, "third", 1, &log), [(2, 2, 2)]);
        assert_eq!(take(&mut partition, "one", 9, &log), []);
        say(&mut partition, "third", 2, 1);
        assert_eq!(take(&mut partition, "one", 9, &log), [(6, 6, 1)]);
    }

    #[test]
    fn offsets_without_records_are_skipped() {
        let log = log(". a . . b");
        let mut partition = SharePartition::new(0, &[]).unwrap();
        assert_eq!(take(&mut partition, "one", 9, &log), [(1, 1, 1), (4, 4, 1)]);
        say(&mut partition, "one", 1, 1);
        assert_eq!(partition.start(), 4);
        say(&mut partition, "one", 4, 1);
        assert_eq!(partition.start(), 5);
    }

    #[test]
    fn in_flight_limit_is_enforced() {
        let log = log("a a a a a a a a a a a a");
        let mut partition = SharePartition::new(0, &[]).unwrap();
        assert_eq!(take(&mut partition, "one", 99, &log), [(0, 7, 1)]);
        assert_eq!(partition.wanted_in_order(&LIMITS, 99), None);
        say(&mut partition, "one", 0, 1);
        assert_eq!(take(&mut partition, "one", 99, &log), [(8, 8, 1)]);
    }

    #[test]
    fn unwritten_records_are_redelivered_when_a_restored_window_is_full() {
        // Offsets 0 to 6 were acquired under the previous leader, which does not persist acquisitions.
        let acknowledged = crate::StateBatch { first: 7, last: 7, state: Outcome::Acknowledged.code(), count: 1 };
        let mut partition = SharePartition::new(0, &[acknowledged]).unwrap();
        assert_eq!(partition.wanted_in_order(&LIMITS, 99), Some((0, 7)));
        assert_eq!(take(&mut partition, "one", 99, &log("a a a a a a a a a a")), [(0, 6, 1)]);
    }
}

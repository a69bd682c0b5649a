//! The records of a share group (KIP-932). Each is held by one member at a time, so many times at most, and by none
//! once it is done with; none is left out.

use super::Key;
use std::collections::BTreeMap;
use std::ops::Range;
use types::Monotonic;

/// A member may hold records for so long (`group.share.record.lock.duration.ms`).
pub(crate) const LOCK_MS: i64 = 1_000;
/// The group gives a record up after so many deliveries (`group.share.delivery.count.limit`).
const DELIVERIES_MAX: i16 = 5;

/// The moment at which a request for records was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) step: u64,
    pub(crate) at: Monotonic,
    /// The epoch of the partition's newest leader.
    pub(crate) epoch: i32,
    /// The end of the records that were known to be committed.
    pub(crate) end: i64,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    member: usize,
    asked: Asked,
    told: u64,
}

#[derive(Debug, Default)]
struct Record {
    hold: Option<Hold>,
    deliveries: i16,
    /// The step in which the group has confirmed that it is done with.
    done: Option<u64>,
    /// A member has said so, and may not have been answered.
    may_be_done: bool,
}

/// The records of the group, by partition and offset.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    records: BTreeMap<(Key, i64), Record>,
    /// Answers that were lost: their records may have been given to nobody.
    lost: i16,
    /// From this time on no record is held by a member that has forgotten it, or held up by a slow store.
    quiet_from: Monotonic,
}

impl Shares {
    /// A member was given records from one offset to another, which were delivered so often.
    pub(crate) fn give(
        &mut self,
        key: Key,
        (first, last, deliveries): (i64, i64, i16),
        member: usize,
        asked: Asked,
        (step, now): (u64, Monotonic),
    ) -> Result<(), String> {
        if !(1..=DELIVERIES_MAX).contains(&deliveries) {
            return Err(format!("{first} to {last} are given for the {deliveries}th time"));
        }
        for offset in first..=last {
            let record = self.records.entry((key, offset)).or_default();
            if record.done.is_some_and(|done| done < asked.step) {
                return Err(format!("{offset} was done with, and is given again"));
            }
            let is_held = |hold: &Hold| {
                let lasts = now < hold.asked.at.plus_millis(LOCK_MS) && hold.asked.epoch == asked.epoch;
                hold.member != member && hold.told < asked.step && lasts
            };
            if let Some(hold) = record.hold.filter(is_held) {
                return Err(format!("{offset} is held by members {} and {member}", hold.member));
            }
            record.hold = Some(Hold { member, asked, told: step });
            record.deliveries = record.deliveries.max(deliveries);
        }
        Ok(())
    }

    /// A member says what became of records; `is_done` unless others are to have them.
    pub(crate) fn say(&mut self, key: Key, first: i64, last: i64, is_done: bool) {
        for (_, record) in self.records.range_mut((key, first)..=(key, last)) {
            record.hold = None;
            record.may_be_done |= is_done;
        }
    }

    /// The group has confirmed that records are done with.
    pub(crate) fn confirm(&mut self, key: Key, (first, last): (i64, i64), step: u64) {
        for (_, record) in self.records.range_mut((key, first)..=(key, last)) {
            record.done.get_or_insert(step);
        }
    }

    /// A member has lost its connection, or begun anew: others may have what it held.
    pub(crate) fn leave(&mut self, member: usize, loses_answer: bool) {
        self.lost = self.lost.saturating_add(i16::from(loses_answer));
        for record in self.records.values_mut() {
            record.hold = record.hold.filter(|hold| hold.member != member);
        }
    }

    /// A member has forgotten what it holds: it comes back when its lock has run out.
    pub(crate) fn lose(&mut self, now: Monotonic) {
        self.expect_delays(now.plus_millis(LOCK_MS + 100));
    }

    /// Until then an empty answer does not mean that no records are left.
    pub(crate) fn expect_delays(&mut self, until: Monotonic) {
        self.quiet_from = self.quiet_from.max(until);
    }

    pub(crate) fn quiet_from(&self) -> Monotonic {
        self.quiet_from
    }

    /// Each record at these offsets is done with, or was given up.
    pub(super) fn check_done(&self, key: Key, offsets: Range<i64>) -> Result<(), String> {
        for offset in offsets {
            let record = self.records.get(&(key, offset));
            let deliveries = record.map_or(0, |record| record.deliveries);
            let is_done = record.is_some_and(|record| record.may_be_done);
            if !is_done && deliveries.saturating_add(self.lost) < DELIVERIES_MAX {
                return Err(format!("{offset} was given {deliveries} times, and never again"));
            }
        }
        Ok(())
    }
}

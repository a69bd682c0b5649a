//! The model of a share group's records (KIP-932). A record is acquired by one member at a time, is delivered a limited
//! number of times, and is never redelivered after it is accepted or rejected. No record is skipped.

use super::Key;
use std::collections::BTreeMap;
use std::ops::Range;
use types::Monotonic;

/// The acquisition lock duration in milliseconds (`group.share.record.lock.duration.ms`).
pub(crate) const LOCK_MS: i64 = 1_000;
/// The number of deliveries after which a record is archived (`group.share.delivery.count.limit`).
const DELIVERIES_MAX: i16 = 5;

/// The state at the time a ShareFetch was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) step: u64,
    pub(crate) at: Monotonic,
    /// The partition's latest leader epoch.
    pub(crate) epoch: i32,
    /// The end offset of the records known to be committed.
    pub(crate) end: i64,
}

#[derive(Clone, Copy, Debug)]
struct RecordAcquisition {
    member: usize,
    asked: Asked,
    told: u64,
}

#[derive(Debug, Default)]
struct Record {
    hold: Option<RecordAcquisition>,
    deliveries: i16,
    /// The step in which the broker confirmed that the record was accepted or rejected.
    done: Option<u64>,
    /// Whether a member has sent an accept or reject, possibly without getting a response.
    may_be_done: bool,
}

/// The records of the group, by partition and offset.
#[derive(Debug, Default)]
pub(crate) struct ShareGroupModel {
    records: BTreeMap<(Key, i64), Record>,
    /// The number of lost ShareFetch responses. Each may have used up a delivery attempt.
    lost: i16,
    /// The time after which no record is locked by a member that has forgotten it, or delayed by a slow object store.
    quiet_from: Monotonic,
}

impl ShareGroupModel {
    /// Checks and records that a member acquired offsets `first..=last` with delivery count `deliveries`.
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
            let is_held = |hold: &RecordAcquisition| {
                let lasts = now < hold.asked.at.plus_millis(LOCK_MS) && hold.asked.epoch == asked.epoch;
                hold.member != member && hold.told < asked.step && lasts
            };
            if let Some(hold) = record.hold.filter(is_held) {
                return Err(format!("{offset} is held by members {} and {member}", hold.member));
            }
            record.hold = Some(RecordAcquisition { member, asked, told: step });
            record.deliveries = record.deliveries.max(deliveries);
        }
        Ok(())
    }

    /// Records that a member sent an acknowledgement. `is_done` is `false` for a release.
    pub(crate) fn say(&mut self, key: Key, first: i64, last: i64, is_done: bool) {
        for (_, record) in self.records.range_mut((key, first)..=(key, last)) {
            record.hold = None;
            record.may_be_done |= is_done;
        }
    }

    /// Records that the broker confirmed an accept or reject.
    pub(crate) fn confirm(&mut self, key: Key, (first, last): (i64, i64), step: u64) {
        for (_, record) in self.records.range_mut((key, first)..=(key, last)) {
            record.done.get_or_insert(step);
        }
    }

    /// Records that a member disconnected or reset its session, so others may acquire its records.
    pub(crate) fn leave(&mut self, member: usize, loses_answer: bool) {
        self.lost = self.lost.saturating_add(i16::from(loses_answer));
        for record in self.records.values_mut() {
            record.hold = record.hold.filter(|hold| hold.member != member);
        }
    }

    /// Records that a member has forgotten its acquired records. They become available when their locks expire.
    pub(crate) fn lose(&mut self, now: Monotonic) {
        self.expect_delays(now.plus_millis(LOCK_MS + 100));
    }

    /// Records that, until `until`, an empty response does not mean that no records are left.
    pub(crate) fn expect_delays(&mut self, until: Monotonic) {
        self.quiet_from = self.quiet_from.max(until);
    }

    pub(crate) fn quiet_from(&self) -> Monotonic {
        self.quiet_from
    }

    /// Checks that each record in `offsets` was accepted or rejected, or reached the delivery limit.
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

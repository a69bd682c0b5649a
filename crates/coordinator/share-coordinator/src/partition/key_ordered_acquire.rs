//! Acquires records in per-key order. While a member holds a record with some key, no other member gets a record with
//! that key, and no record is delivered before an earlier one with the same key.

use super::{
    AcquireRequest, AcquiredRange, AcquisitionLock, DeliveryState, InFlightRange, RangeState,
    SharePartition, SharePartitionConfig, earliest_expiry,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::MonotonicTime;

/// A log record's offset and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyedRecord {
    /// The record's offset.
    pub offset: i64,
    /// A hash of the key, or `None` for a record without a key, which has no ordering constraint.
    pub key: Option<u64>,
}

/// The status of a record from the requesting member's point of view.
enum RecordAvailability {
    Complete,
    Available(i16),
    HeldByMember,
    HeldByOther,
}

impl SharePartition {
    /// Returns the range of offsets to read from the log in order to acquire records in per-key order. The range
    /// includes all in-flight records, because their keys determine which later records can be acquired. Returns `None`
    /// if the in-flight limit is reached and no released record is available.
    #[must_use]
    pub fn key_ordered_fetch_range(
        &self,
        limits: &SharePartitionConfig,
        records_max: i64,
    ) -> Option<(i64, i64)> {
        let capacity = limits.max_record_locks - self.in_flight_count();
        let has_available_records = self.available_ranges().next().is_some();
        if capacity <= 0 && !has_available_records {
            return None;
        }

        let new_records = records_max.min(capacity.max(0));
        Some((self.start, self.next + new_records - 1))
    }

    /// Like [`SharePartition::acquire`], but preserves per-key order. `records` must hold all log records from the
    /// start offset through `end`; offsets missing from it are treated as having no record.
    pub fn acquire_in_key_order(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        request: &AcquireRequest,
        records: &[KeyedRecord],
        end: i64,
    ) -> Vec<AcquiredRange> {
        let expires_at = now.plus_millis(i64::from(limits.lock_ms));
        let lock = AcquisitionLock {
            member: Arc::clone(&request.member),
            expires_at,
        };

        // Records that are already in flight are considered even if they exceed the limit.
        let last_within_limit = self.start + limits.max_record_locks - 1;
        let last_offset = last_within_limit.max(self.next - 1).min(end);

        let acquired = self.lock_in_key_order(&lock, request.records_max, records, last_offset);
        if !acquired.is_empty() {
            self.next_lock_expiry = Some(earliest_expiry(self.next_lock_expiry, expires_at));
        }

        self.advance_start_offset();
        acquired
    }

    /// Acquires up to `records_max` of the `records` from the start offset through `last_offset`. A record that cannot
    /// be acquired blocks all later records with its key. Offsets without a record are archived.
    fn lock_in_key_order(
        &mut self,
        lock: &AcquisitionLock,
        records_max: i64,
        records: &[KeyedRecord],
        last_offset: i64,
    ) -> Vec<AcquiredRange> {
        let offsets = self.start..=last_offset;
        let mut acquired = Vec::new();
        let mut remaining_records = records_max;
        let mut blocked_keys: BTreeSet<u64> = BTreeSet::new();
        let mut gap_start = self.start;

        for &KeyedRecord { offset, key } in records {
            if !offsets.contains(&offset) {
                continue;
            }
            self.archive_gap(gap_start, offset - 1);
            gap_start = offset + 1;

            let count = match self.availability(offset, &lock.member) {
                RecordAvailability::Complete | RecordAvailability::HeldByMember => continue,
                // Once enough records have been acquired, stop at the first record that is not in flight yet. Going
                // further would needlessly add records to the in-flight state.
                _ if remaining_records <= 0 && offset >= self.next => return acquired,
                RecordAvailability::HeldByOther => {
                    blocked_keys.extend(key);
                    continue;
                }
                RecordAvailability::Available(count) => count,
            };

            let is_blocked = key.is_some_and(|key| blocked_keys.contains(&key));
            if is_blocked || remaining_records <= 0 {
                self.set_record_state(offset, count, RangeState::Is(DeliveryState::Available));
                blocked_keys.extend(key);
            } else {
                let count = count.saturating_add(1);
                self.set_record_state(offset, count, RangeState::Acquired(lock.clone()));
                push_acquired(&mut acquired, offset, count);
                remaining_records -= 1;
            }
        }

        self.archive_gap(gap_start, last_offset);
        acquired
    }

    /// Archives offsets that have no record.
    fn archive_gap(&mut self, first: i64, last: i64) {
        for offset in first..=last {
            if let RecordAvailability::Available(count) = self.availability(offset, "") {
                self.set_record_state(offset, count, RangeState::Is(DeliveryState::Archived));
            }
        }
    }

    fn availability(&self, offset: i64, member: &str) -> RecordAvailability {
        let run = match self.range_containing(offset) {
            Some((_, run)) => run,
            None if offset < self.start => return RecordAvailability::Complete,
            None => return RecordAvailability::Available(0),
        };

        match &run.state {
            RangeState::Is(DeliveryState::Available) => RecordAvailability::Available(run.count),
            RangeState::Is(_) => RecordAvailability::Complete,
            RangeState::Acquired(lock) if *lock.member == *member => {
                RecordAvailability::HeldByMember
            }
            // A record with a pending acknowledgement still counts as held, because the write that persists the
            // acknowledgement can fail.
            RangeState::Acquired(_) | RangeState::PendingWrite(..) => {
                RecordAvailability::HeldByOther
            }
        }
    }

    fn set_record_state(&mut self, offset: i64, count: i16, state: RangeState) {
        self.split_range_at(offset);
        self.split_range_at(offset + 1);
        self.ranges.insert(
            offset,
            InFlightRange {
                last_offset: offset,
                count,
                state,
                original_range: (offset, offset),
            },
        );
        self.next = self.next.max(offset + 1);
    }
}

/// Appends a record to `acquired`, extending the last range if the record follows it with the same delivery count.
fn push_acquired(acquired: &mut Vec<AcquiredRange>, offset: i64, count: i16) {
    match acquired.last_mut() {
        Some(previous) if previous.last_offset + 1 == offset && previous.count == count => {
            previous.last_offset = offset;
        }
        _ => acquired.push(AcquiredRange {
            first_offset: offset,
            last_offset: offset,
            count,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Acknowledgement, AcquireMode};
    use super::*;

    const LIMITS: SharePartitionConfig = SharePartitionConfig {
        lock_ms: 1_000,
        max_record_locks: 8,
        max_deliveries: 5,
        renew_enabled: true,
        has_dlq: false,
    };

    /// Builds a log from a space-separated list of record keys. For example, `a b a` is three records. `-` stands for a
    /// record without a key, and `.` for an offset without a record.
    fn keyed_records(keys: &str) -> Vec<KeyedRecord> {
        let keys = keys.split(' ').enumerate().filter(|(_, key)| *key != ".");
        let keyed = |(at, key): (usize, &str)| KeyedRecord {
            offset: i64::try_from(at).expect("the index should fit in an i64"),
            key: (key != "-").then(|| u64::from(key.as_bytes()[0])),
        };
        keys.map(keyed).collect()
    }

    fn acquire(
        partition: &mut SharePartition,
        member: &str,
        records_max: i64,
        log: &[KeyedRecord],
    ) -> Vec<(i64, i64, i16)> {
        let request = AcquireRequest {
            member: member.into(),
            mode: AcquireMode::RecordLimit,
            records_max,
            batch_size: records_max,
        };
        let end = log.last().map_or(-1, |last| last.offset);
        let acquired =
            partition.acquire_in_key_order(MonotonicTime(0), &LIMITS, &request, log, end);
        acquired
            .into_iter()
            .map(|acquired| (acquired.first_offset, acquired.last_offset, acquired.count))
            .collect()
    }

    fn acknowledge(partition: &mut SharePartition, member: &str, offset: i64, ack: i8) {
        let ack = [Acknowledgement {
            first_offset: offset,
            last_offset: offset,
            ack_types: vec![ack],
        }];
        let write = partition
            .acknowledge(MonotonicTime(0), &LIMITS, &member.into(), &ack)
            .expect("the member should hold the record");
        partition.complete_write(
            MonotonicTime(0),
            &LIMITS,
            &write.expect("the acknowledgement should produce a write"),
            true,
        );
    }

    #[test]
    fn records_with_same_key_go_to_only_one_member_until_acknowledged() {
        let log = keyed_records("a b a c b - a");
        let mut partition = SharePartition::new(0, &[]).unwrap();
        assert_eq!(acquire(&mut partition, "one", 1, &log), [(0, 0, 1)]);
        // Another member holds key `a`. Records without a key can go to any member.
        assert_eq!(
            acquire(&mut partition, "other", 9, &log),
            [(1, 1, 1), (3, 5, 1)]
        );
        assert_eq!(acquire(&mut partition, "third", 9, &log), []);
        assert_eq!(acquire(&mut partition, "one", 1, &log), [(2, 2, 1)]);
        acknowledge(&mut partition, "one", 0, 1);
        assert_eq!(
            acquire(&mut partition, "third", 9, &log),
            [],
            "nothing should be acquired while member `one` still holds key `a`"
        );
        // The released record is redelivered before later records with its key.
        acknowledge(&mut partition, "one", 2, 2);
        assert_eq!(acquire(&mut partition, "third", 1, &log), [(2, 2, 2)]);
        assert_eq!(acquire(&mut partition, "one", 9, &log), []);
        acknowledge(&mut partition, "third", 2, 1);
        assert_eq!(acquire(&mut partition, "one", 9, &log), [(6, 6, 1)]);
    }

    #[test]
    fn offsets_without_records_are_skipped() {
        let log = keyed_records(". a . . b");
        let mut partition = SharePartition::new(0, &[]).unwrap();
        assert_eq!(
            acquire(&mut partition, "one", 9, &log),
            [(1, 1, 1), (4, 4, 1)]
        );
        acknowledge(&mut partition, "one", 1, 1);
        assert_eq!(partition.start_offset(), 4);
        acknowledge(&mut partition, "one", 4, 1);
        assert_eq!(partition.start_offset(), 5);
    }

    #[test]
    fn in_flight_limit_is_enforced() {
        let log = keyed_records("a a a a a a a a a a a a");
        let mut partition = SharePartition::new(0, &[]).unwrap();
        assert_eq!(acquire(&mut partition, "one", 99, &log), [(0, 7, 1)]);
        assert_eq!(partition.key_ordered_fetch_range(&LIMITS, 99), None);
        acknowledge(&mut partition, "one", 0, 1);
        assert_eq!(acquire(&mut partition, "one", 99, &log), [(8, 8, 1)]);
    }

    #[test]
    fn new_leader_redelivers_unacknowledged_records_even_at_in_flight_limit() {
        // Offsets 0 to 6 were acquired under the previous leader. Acquisitions are not persisted, so the new leader has
        // no state for those offsets.
        let acknowledged = crate::StateBatch {
            first_offset: 7,
            last_offset: 7,
            state: DeliveryState::Acknowledged.code(),
            count: 1,
        };
        let mut partition = SharePartition::new(0, &[acknowledged]).unwrap();
        assert_eq!(partition.key_ordered_fetch_range(&LIMITS, 99), Some((0, 7)));
        assert_eq!(
            acquire(
                &mut partition,
                "one",
                99,
                &keyed_records("a a a a a a a a a a")
            ),
            [(0, 6, 1)]
        );
    }
}

//! Acknowledges and releases acquired records. This happens when a member requests it, when a member leaves, or when an
//! acquisition lock expires.

use super::{
    AcquisitionLock, DeadLetterRange, DeliveryState, InFlightRange, RangeState, SharePartition,
    SharePartitionConfig, StateWrite, state_after_release,
};
use crate::StateBatch;
use std::sync::Arc;
use types::{ApiError, ErrorCode, MonotonicTime};

/// Acknowledge types, with Kafka's numeric codes.
mod ack_type {
    /// There is no record at this offset, because compaction removed it or the offset holds a transaction marker.
    pub(super) const ACK_TYPE_GAP: i8 = 0;
    pub(super) const ACK_TYPE_ACCEPT: i8 = 1;
    pub(super) const ACK_TYPE_RELEASE: i8 = 2;
    pub(super) const ACK_TYPE_REJECT: i8 = 3;
    /// The member needs more time and renews its lock (KIP-1222).
    pub(super) const ACK_TYPE_RENEW: i8 = 4;
}

/// A member's acknowledgement of a range of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The first offset.
    pub first_offset: i64,
    /// The last offset.
    pub last_offset: i64,
    /// The acknowledge types: one per record, or a single one for the entire range.
    pub ack_types: Vec<i8>,
}

impl Acknowledgement {
    /// Splits the range into runs of consecutive records with the same acknowledge type.
    fn ranges_by_type(&self) -> Vec<(i64, i64, i8)> {
        let mut parts: Vec<(i64, i64, i8)> = Vec::new();
        if let [ack_type] = self.ack_types[..] {
            return vec![(self.first_offset, self.last_offset, ack_type)];
        }
        for (offset, ack_type) in (self.first_offset..=self.last_offset).zip(&self.ack_types) {
            match parts.last_mut() {
                Some((_, last, before)) if before == ack_type => *last = offset,
                _ => parts.push((offset, offset, *ack_type)),
            }
        }
        parts
    }
}

fn invalid_record_state(reason: &'static str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRecordState, reason)
}

/// The changes accumulated while processing one request's acknowledgements.
#[derive(Default)]
struct AckChanges {
    write_id: u64,
    batches: Vec<StateBatch>,
    dead_letters: Vec<DeadLetterRange>,
}

impl SharePartition {
    /// Applies a member's acknowledgements of records that it has acquired. Returns the write that must be persisted,
    /// or `None` if there is nothing to write.
    ///
    /// The acknowledgements take effect only once they are persisted. When the write completes, pass it to
    /// [`SharePartition::complete_write`].
    ///
    /// # Errors
    ///
    /// Returns INVALID_RECORD_STATE for records that the member does not hold, or INVALID_REQUEST for records that were
    /// never delivered. In that case nothing changes, except that renewed locks stay renewed.
    pub fn acknowledge(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        member: &Arc<str>,
        all: &[Acknowledgement],
    ) -> Result<Option<StateWrite>, ApiError> {
        let mut deciding = AckChanges {
            write_id: self.write_count + 1,
            ..AckChanges::default()
        };
        let start = self.start;
        for one in all.iter().filter(|one| one.last_offset >= start) {
            let result = self.check_delivered(one).and_then(|()| {
                let mut parts = one.ranges_by_type().into_iter();
                parts.try_for_each(|(first, last, ack_type)| {
                    self.apply_ack(
                        now,
                        limits,
                        member,
                        (first.max(start), last),
                        ack_type,
                        &mut deciding,
                    )
                })
            });
            if let Err(error) = result {
                let undone = self.next_state_write(deciding.batches, Vec::new());
                self.complete_write(now, limits, &undone, false);
                return Err(error);
            }
        }
        let AckChanges {
            batches,
            dead_letters,
            ..
        } = deciding;
        // If a new leader could redeliver records below the start offset, acknowledging them persists that offset.
        let is_late = all.iter().any(|one| one.first_offset < start);
        let needs_write = !batches.is_empty() || (is_late && self.has_unpersisted_archives);
        Ok(needs_write.then(|| self.next_state_write(batches, dead_letters)))
    }

    fn check_delivered(&self, one: &Acknowledgement) -> Result<(), ApiError> {
        let invalid = |reason: &'static str| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        let from = one.first_offset.max(self.start);
        if self.ranges.range(..=from).next_back().is_none() {
            return Err(invalid_record_state(
                "Batch record not found. The request batch offsets are not found in the cache.",
            ));
        }
        let end = self
            .ranges
            .range(..=one.last_offset)
            .next_back()
            .map_or(self.start, |(_, run)| run.original_range.1);
        if end < one.first_offset {
            return invalid(
                "Batch record not found. The first offset in request is past acquired records.",
            );
        }
        if end < one.last_offset {
            return invalid(
                "Batch record not found. The last offset in request is past acquired records.",
            );
        }
        Ok(())
    }

    fn apply_ack(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        member: &Arc<str>,
        (first_offset, last_offset): (i64, i64),
        ack_type: i8,
        deciding: &mut AckChanges,
    ) -> Result<(), ApiError> {
        if first_offset > last_offset {
            return Ok(());
        }
        self.check_acquired_by(member, first_offset, last_offset)?;
        if ack_type == ack_type::ACK_TYPE_RENEW && !limits.renew_enabled {
            return Err(invalid_record_state(
                "Renewing acquisition locks is not enabled for the group.",
            ));
        }
        let number = deciding.write_id;
        for (first_offset, run) in self.ranges_within(first_offset, last_offset) {
            let RangeState::Acquired(lock) = &mut run.state else {
                continue;
            };
            let outcome = match ack_type {
                ack_type::ACK_TYPE_RENEW => {
                    lock.expires_at = now.plus_millis(i64::from(limits.lock_ms));
                    continue;
                }
                ack_type::ACK_TYPE_ACCEPT => DeliveryState::Acknowledged,
                ack_type::ACK_TYPE_RELEASE => state_after_release(run.count, limits),
                ack_type::ACK_TYPE_REJECT if limits.has_dlq => DeliveryState::Archiving,
                ack_type::ACK_TYPE_REJECT | ack_type::ACK_TYPE_GAP => DeliveryState::Archived,
                _ => {
                    return Err(ApiError::new(
                        ErrorCode::InvalidRequest,
                        format!("Invalid acknowledge type: {ack_type}"),
                    ));
                }
            };
            let (last_offset, count) = (run.last_offset, run.count);
            run.state = RangeState::PendingWrite(outcome, lock.clone(), number);
            deciding.batches.push(StateBatch {
                first_offset,
                last_offset,
                state: outcome.code(),
                count,
            });
            if outcome == DeliveryState::Archiving {
                deciding.dead_letters.push(DeadLetterRange {
                    first_offset,
                    last_offset,
                    count,
                    is_rejected: ack_type == ack_type::ACK_TYPE_REJECT,
                });
            }
        }
        Ok(())
    }

    /// Checks that the member holds all of these records.
    fn check_acquired_by(&self, member: &Arc<str>, first: i64, last: i64) -> Result<(), ApiError> {
        let around = self
            .ranges
            .range(..=first)
            .next_back()
            .filter(|(_, run)| run.last_offset >= first);
        let from = around.map_or(first, |(first, _)| *first);
        let mut at = from;
        for (start, run) in self.ranges.range(from..=last) {
            if *start > at {
                return Err(invalid_record_state(
                    "The offset cannot be acknowledged. The offset is not acquired.",
                ));
            }
            at = run.last_offset + 1;
            let is_full_range = (*start, run.last_offset) == run.original_range;
            match (&run.state, is_full_range) {
                (RangeState::Acquired(lock), _) if lock.member == *member => {}
                (RangeState::Acquired(_), true) => {
                    return Err(invalid_record_state(
                        "Member is not the owner of batch record",
                    ));
                }
                (RangeState::Acquired(_), false) => {
                    return Err(invalid_record_state("Member is not the owner of offset"));
                }
                (RangeState::Is(_) | RangeState::PendingWrite(..), true) => {
                    return Err(invalid_record_state(
                        "The batch cannot be acknowledged. The batch is not in the acquired state.",
                    ));
                }
                (RangeState::Is(_) | RangeState::PendingWrite(..), false) => {
                    return Err(invalid_record_state(
                        "The offset cannot be acknowledged. The offset is not acquired.",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Handles the completion of a write to the share coordinator. If the write failed, its records stay acquired by
    /// the member that acknowledged them, unless that member's lock has expired. Returns whether more records can now
    /// be acquired.
    pub fn complete_write(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        write: &StateWrite,
        is_written: bool,
    ) -> bool {
        let start = self.start;
        let (mut is_free, mut earliest_expiry) = (false, self.next_lock_expiry);
        for batch in &write.batches {
            for (_, run) in self
                .ranges
                .range_mut(batch.first_offset..=batch.last_offset)
            {
                let RangeState::PendingWrite(outcome, lock, number) = &run.state else {
                    continue;
                };
                if *number != write.write_id {
                    continue;
                }
                run.state = match is_written {
                    true => RangeState::Is(*outcome),
                    false if lock.expires_at <= now => {
                        RangeState::Is(state_after_release(run.count, limits))
                    }
                    false => {
                        earliest_expiry =
                            earliest_expiry.into_iter().chain([lock.expires_at]).min();
                        RangeState::Acquired(lock.clone())
                    }
                };
                is_free |= run.is_available();
                self.has_unpersisted_archives |= !is_written && run.count >= limits.max_deliveries;
            }
        }
        self.next_lock_expiry = earliest_expiry;
        self.advance_start_offset();
        is_free || self.start > start
    }

    /// Releases all records held by a member that has left.
    pub fn release_member_records(
        &mut self,
        limits: &SharePartitionConfig,
        member: &str,
    ) -> Option<StateWrite> {
        self.release_locks_where(limits, |lock| *lock.member == *member)
    }

    /// Releases records whose lock has expired.
    pub fn release_expired_locks(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
    ) -> Option<StateWrite> {
        let write = self.release_locks_where(limits, |lock| lock.expires_at <= now);
        let locks = self.ranges.values().filter_map(|run| match &run.state {
            RangeState::Acquired(lock) => Some(lock.expires_at),
            RangeState::Is(_) | RangeState::PendingWrite(..) => None,
        });
        self.next_lock_expiry = locks.min();
        write
    }

    fn release_locks_where(
        &mut self,
        limits: &SharePartitionConfig,
        is_over: impl Fn(&AcquisitionLock) -> bool,
    ) -> Option<StateWrite> {
        let (mut batches, mut dead) = (Vec::new(), Vec::new());
        for (first_offset, run) in &mut self.ranges {
            let InFlightRange {
                last_offset,
                count,
                state,
                ..
            } = run;
            let (first_offset, last_offset, count) = (*first_offset, *last_offset, *count);
            let RangeState::Acquired(lock) = state else {
                continue;
            };
            if !is_over(lock) {
                continue;
            }
            let outcome = state_after_release(count, limits);
            *state = RangeState::Is(outcome);
            self.has_unpersisted_archives |= outcome != DeliveryState::Available;
            batches.push(StateBatch {
                first_offset,
                last_offset,
                state: outcome.code(),
                count,
            });
            if outcome == DeliveryState::Archiving {
                dead.push(DeadLetterRange {
                    first_offset,
                    last_offset,
                    count,
                    is_rejected: false,
                });
            }
        }
        if batches.is_empty() {
            return None;
        }
        let write = self.next_state_write(batches, dead);
        self.advance_start_offset();
        Some(write)
    }

    /// Archives records after their dead-letter write has completed or been abandoned.
    pub fn archive_dead_letters(&mut self, range: &DeadLetterRange) -> Option<StateWrite> {
        let mut batches = Vec::new();
        for (first_offset, run) in self.ranges_within(range.first_offset, range.last_offset) {
            if run.state == RangeState::Is(DeliveryState::Archiving) {
                run.state = RangeState::Is(DeliveryState::Archived);
                let state = DeliveryState::Archived.code();
                batches.push(StateBatch {
                    first_offset,
                    last_offset: run.last_offset,
                    state,
                    count: run.count,
                });
            }
        }
        if batches.is_empty() {
            return None;
        }
        let write = self.next_state_write(batches, Vec::new());
        self.advance_start_offset();
        Some(write)
    }
}

//! Acknowledges and releases acquired records. This happens when a member requests it, when a member leaves, or when an
//! acquisition lock expires.

use super::{
    AcquisitionLock, DeadLetterRange, DeliveryState, InFlightRange, RangeState, SharePartition,
    SharePartitionConfig, StateWrite, earliest_expiry, state_after_release,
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
    fn ranges_by_type(&self) -> Vec<AckRange> {
        if let [ack_type] = self.ack_types[..] {
            return vec![AckRange {
                first_offset: self.first_offset,
                last_offset: self.last_offset,
                ack_type,
            }];
        }

        let mut ranges: Vec<AckRange> = Vec::new();
        for (offset, &ack_type) in (self.first_offset..=self.last_offset).zip(&self.ack_types) {
            match ranges.last_mut() {
                Some(previous) if previous.ack_type == ack_type => previous.last_offset = offset,
                _ => ranges.push(AckRange {
                    first_offset: offset,
                    last_offset: offset,
                    ack_type,
                }),
            }
        }
        ranges
    }
}

/// Consecutive records with the same acknowledge type.
#[derive(Clone, Copy)]
struct AckRange {
    first_offset: i64,
    last_offset: i64,
    ack_type: i8,
}

/// Returns the state that an acknowledgement other than a renewal gives to a record after `count` deliveries.
fn state_after_ack(
    ack_type: i8,
    count: i16,
    limits: &SharePartitionConfig,
) -> Result<DeliveryState, ApiError> {
    match ack_type {
        ack_type::ACK_TYPE_ACCEPT => Ok(DeliveryState::Acknowledged),
        ack_type::ACK_TYPE_RELEASE => Ok(state_after_release(count, limits)),
        ack_type::ACK_TYPE_REJECT if limits.has_dlq => Ok(DeliveryState::Archiving),
        ack_type::ACK_TYPE_REJECT | ack_type::ACK_TYPE_GAP => Ok(DeliveryState::Archived),
        _ => Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("Invalid acknowledge type: {ack_type}"),
        )),
    }
}

fn invalid_record_state(reason: &'static str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRecordState, reason)
}

const OFFSET_NOT_ACQUIRED: &str = "The offset cannot be acknowledged. The offset is not acquired.";

/// Returns the error for acknowledging `run`, which starts at `first_offset` and which the member does not hold.
fn not_held_error(first_offset: i64, run: &InFlightRange) -> ApiError {
    // The distinction only selects which of Kafka's error messages to return.
    let is_whole_batch = (first_offset, run.last_offset) == run.original_range;
    let reason = match &run.state {
        RangeState::Acquired(_) if is_whole_batch => "Member is not the owner of batch record",
        RangeState::Acquired(_) => "Member is not the owner of offset",
        RangeState::Is(_) | RangeState::PendingWrite(..) if is_whole_batch => {
            "The batch cannot be acknowledged. The batch is not in the acquired state."
        }
        RangeState::Is(_) | RangeState::PendingWrite(..) => OFFSET_NOT_ACQUIRED,
    };
    invalid_record_state(reason)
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
        acknowledgements: &[Acknowledgement],
    ) -> Result<Option<StateWrite>, ApiError> {
        let mut changes = AckChanges {
            // This is the ID that `next_state_write` assigns below.
            write_id: self.write_count + 1,
            ..AckChanges::default()
        };

        for ack in acknowledgements {
            if let Err(error) = self.apply_ack(now, limits, member, ack, &mut changes) {
                // Undo the changes so far by treating them as a write that failed.
                let failed_write = self.next_state_write(changes.batches, Vec::new());
                let is_written = false;
                self.complete_write(now, limits, &failed_write, is_written);
                return Err(error);
            }
        }

        // If a new leader could redeliver records below the start offset, acknowledging them persists that offset.
        let is_late = acknowledgements
            .iter()
            .any(|ack| ack.first_offset < self.start);
        let must_persist_start = is_late && self.has_unpersisted_archives;
        if changes.batches.is_empty() && !must_persist_start {
            return Ok(None);
        }

        Ok(Some(
            self.next_state_write(changes.batches, changes.dead_letters),
        ))
    }

    /// Applies one acknowledgement, ignoring the records below the start offset.
    fn apply_ack(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        member: &Arc<str>,
        ack: &Acknowledgement,
        changes: &mut AckChanges,
    ) -> Result<(), ApiError> {
        if ack.last_offset < self.start {
            return Ok(());
        }
        self.check_delivered(ack)?;

        for mut range in ack.ranges_by_type() {
            range.first_offset = range.first_offset.max(self.start);
            if range.first_offset > range.last_offset {
                continue;
            }

            self.check_acquired_by(member, range.first_offset, range.last_offset)?;
            self.apply_ack_range(now, limits, range, changes)?;
        }
        Ok(())
    }

    /// Checks that the acknowledged offsets are within the in-flight ranges.
    fn check_delivered(&self, ack: &Acknowledgement) -> Result<(), ApiError> {
        let first_offset = ack.first_offset.max(self.start);
        if self.ranges.range(..=first_offset).next_back().is_none() {
            return Err(invalid_record_state(
                "Batch record not found. The request batch offsets are not found in the cache.",
            ));
        }

        let (_, last_delivered) = match self.ranges.range(..=ack.last_offset).next_back() {
            Some((_, run)) => run.original_range,
            None => (self.start, self.start),
        };
        if last_delivered < ack.first_offset {
            let reason =
                "Batch record not found. The first offset in request is past acquired records.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        if last_delivered < ack.last_offset {
            let reason =
                "Batch record not found. The last offset in request is past acquired records.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }

        Ok(())
    }

    /// Renews the locks of acquired records, or marks the records as pending and adds their new state to `changes`.
    fn apply_ack_range(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        range: AckRange,
        changes: &mut AckChanges,
    ) -> Result<(), ApiError> {
        let is_renewal = range.ack_type == ack_type::ACK_TYPE_RENEW;
        if is_renewal && !limits.renew_enabled {
            return Err(invalid_record_state(
                "Renewing acquisition locks is not enabled for the group.",
            ));
        }

        for (first_offset, run) in self.ranges_within(range.first_offset, range.last_offset) {
            let RangeState::Acquired(lock) = &mut run.state else {
                continue;
            };
            if is_renewal {
                lock.expires_at = now.plus_millis(i64::from(limits.lock_ms));
                continue;
            }

            let outcome = state_after_ack(range.ack_type, run.count, limits)?;
            run.state = RangeState::PendingWrite(outcome, lock.clone(), changes.write_id);

            changes.batches.push(StateBatch {
                first_offset,
                last_offset: run.last_offset,
                state: outcome.code(),
                count: run.count,
            });
            if outcome == DeliveryState::Archiving {
                changes.dead_letters.push(DeadLetterRange {
                    first_offset,
                    last_offset: run.last_offset,
                    count: run.count,
                    is_rejected: range.ack_type == ack_type::ACK_TYPE_REJECT,
                });
            }
        }

        Ok(())
    }

    /// Checks that the member holds all of these records.
    fn check_acquired_by(&self, member: &Arc<str>, first: i64, last: i64) -> Result<(), ApiError> {
        // The ranges must follow each other without a gap, from the one that contains `first`.
        let mut expected_offset = match self.range_containing(first) {
            Some((first_offset, _)) => first_offset,
            None => first,
        };

        for (&first_offset, run) in self.ranges.range(expected_offset..=last) {
            if first_offset > expected_offset {
                return Err(invalid_record_state(OFFSET_NOT_ACQUIRED));
            }
            expected_offset = run.last_offset + 1;

            let is_held_by_member =
                matches!(&run.state, RangeState::Acquired(lock) if lock.member == *member);
            if !is_held_by_member {
                return Err(not_held_error(first_offset, run));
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
        let previous_start = self.start;
        let mut has_released_records = false;

        for batch in &write.batches {
            has_released_records |=
                self.complete_batch(now, limits, write.write_id, batch, is_written);
        }

        self.advance_start_offset();
        has_released_records || self.start > previous_start
    }

    /// Ends the pending state of the records in `batch` that wait for the write `write_id`. Returns whether any of them
    /// has become available.
    fn complete_batch(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        write_id: u64,
        batch: &StateBatch,
        is_written: bool,
    ) -> bool {
        let mut has_released_records = false;

        for (_, run) in self
            .ranges
            .range_mut(batch.first_offset..=batch.last_offset)
        {
            let RangeState::PendingWrite(outcome, lock, awaited_id) = &run.state else {
                continue;
            };
            if *awaited_id != write_id {
                continue;
            }

            if is_written {
                run.state = RangeState::Is(*outcome);
            } else if lock.expires_at <= now {
                run.state = RangeState::Is(state_after_release(run.count, limits));
            } else {
                // The expiry check ignores pending writes, so the deadline may no longer cover this lock.
                self.next_lock_expiry =
                    Some(earliest_expiry(self.next_lock_expiry, lock.expires_at));
                run.state = RangeState::Acquired(lock.clone());
            }

            if run.is_available() {
                has_released_records = true;
            }
            if !is_written && run.count >= limits.max_deliveries {
                // The records may be archived in memory only, so a new leader could deliver them again.
                self.has_unpersisted_archives = true;
            }
        }

        has_released_records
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

    /// Releases the acquired records whose lock satisfies `must_release`. Returns the write that persists their new
    /// state, or `None` if there are no such records.
    fn release_locks_where(
        &mut self,
        limits: &SharePartitionConfig,
        must_release: impl Fn(&AcquisitionLock) -> bool,
    ) -> Option<StateWrite> {
        let mut batches = Vec::new();
        let mut dead_letters = Vec::new();

        for (&first_offset, run) in &mut self.ranges {
            let RangeState::Acquired(lock) = &run.state else {
                continue;
            };
            if !must_release(lock) {
                continue;
            }

            let outcome = state_after_release(run.count, limits);
            run.state = RangeState::Is(outcome);
            if outcome != DeliveryState::Available {
                // A release takes effect immediately, and nothing waits for its write, which may be lost.
                self.has_unpersisted_archives = true;
            }

            batches.push(StateBatch {
                first_offset,
                last_offset: run.last_offset,
                state: outcome.code(),
                count: run.count,
            });
            if outcome == DeliveryState::Archiving {
                dead_letters.push(DeadLetterRange {
                    first_offset,
                    last_offset: run.last_offset,
                    count: run.count,
                    is_rejected: false,
                });
            }
        }

        if batches.is_empty() {
            return None;
        }

        let write = self.next_state_write(batches, dead_letters);
        self.advance_start_offset();
        Some(write)
    }

    /// Archives records after their dead-letter write has completed or been abandoned.
    pub fn archive_dead_letters(&mut self, range: &DeadLetterRange) -> Option<StateWrite> {
        let mut batches = Vec::new();
        for (first_offset, run) in self.ranges_within(range.first_offset, range.last_offset) {
            if run.state == RangeState::Is(DeliveryState::Archiving) {
                run.state = RangeState::Is(DeliveryState::Archived);
                batches.push(StateBatch {
                    first_offset,
                    last_offset: run.last_offset,
                    state: DeliveryState::Archived.code(),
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

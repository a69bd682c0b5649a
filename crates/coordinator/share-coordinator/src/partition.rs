//! The leader-side state of a share-partition: which records are acquired, by which member and until when.
//!
//! Offsets from `start` to `next` are in flight. They are grouped into runs of records with the same state; a gap
//! between runs was never delivered. Records that were acquired together stay together: released records are reacquired
//! together, and in smaller groups as they approach the delivery limit.
//!
//! ```text
//!          start                                      next
//!   done   |    acquired     | available  | done | gap  |   never read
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
//! Invariants:
//!
//! - At most one member holds the acquisition lock of a record.
//! - Acknowledged and archived are final states.
//! - An acknowledgement takes effect when it is persisted ([`SharePartition::complete_write`]). Until then, the record
//!   is in `RangeState::PendingWrite` and cannot be acquired.
//! - Lock expiry and a member leaving take effect immediately. If that write is lost, a record is delivered one extra
//!   time.

mod acknowledge;
mod acquire;
mod key_ordered_acquire;

pub use acknowledge::Acknowledgement;
pub use acquire::{AcquireMode, AcquireRequest, AcquiredRange, LogBatch};
pub use key_ordered_acquire::KeyedRecord;

use crate::{StateBatch, delivery_state};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, MonotonicTime};

/// The share group settings that a partition leader enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharePartitionConfig {
    /// `share.record.lock.duration.ms`.
    pub lock_ms: i32,
    /// `share.partition.max.record.locks`: the maximum number of records in flight.
    pub max_record_locks: i64,
    /// `share.delivery.count.limit`.
    pub max_deliveries: i16,
    /// `share.renew.acknowledge.enable`.
    pub renew_enabled: bool,
    /// Whether the group has a dead-letter topic.
    pub has_dlq: bool,
}

/// A member's acquisition lock on records.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AcquisitionLock {
    member: Arc<str>,
    expires_at: MonotonicTime,
}

/// The state of records that are not acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryState {
    Available,
    Acknowledged,
    /// The records will not be redelivered and are being written to the dead-letter topic.
    Archiving,
    Archived,
}

impl DeliveryState {
    fn code(self) -> i8 {
        match self {
            DeliveryState::Available => delivery_state::AVAILABLE,
            DeliveryState::Acknowledged => delivery_state::ACKNOWLEDGED,
            DeliveryState::Archiving => delivery_state::ARCHIVING,
            DeliveryState::Archived => delivery_state::ARCHIVED,
        }
    }

    fn from_code(code: i8) -> Option<Self> {
        let all = [
            DeliveryState::Available,
            DeliveryState::Acknowledged,
            DeliveryState::Archiving,
            DeliveryState::Archived,
        ];
        all.into_iter().find(|outcome| outcome.code() == code)
    }

    fn is_final(self) -> bool {
        matches!(self, DeliveryState::Acknowledged | DeliveryState::Archived)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum RangeState {
    Is(DeliveryState),
    Acquired(AcquisitionLock),
    /// The member that holds the records has acknowledged them, but the acknowledgement is not persisted yet. The
    /// fields are the state that the records will have once it is persisted, the member's lock, and the ID of the
    /// pending write.
    PendingWrite(DeliveryState, AcquisitionLock, u64),
}

/// A range of consecutive records with the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
struct InFlightRange {
    last_offset: i64,
    /// The delivery count.
    count: i16,
    state: RangeState,
    /// The first and last offsets of the original range in which these records were first acquired. The current range
    /// may be only a part of it, because ranges can be split.
    original_range: (i64, i64),
}

impl InFlightRange {
    fn is_available(&self) -> bool {
        self.state == RangeState::Is(DeliveryState::Available)
    }

    /// Returns whether the records are complete (acknowledged or archived), assuming that any pending write of their
    /// state succeeds.
    fn is_complete(&self) -> bool {
        matches!(self.state, RangeState::Is(outcome) | RangeState::PendingWrite(outcome, ..) if outcome.is_final())
    }
}

/// A range of records to write to the group's dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterRange {
    /// The first offset.
    pub first_offset: i64,
    /// The last offset.
    pub last_offset: i64,
    /// The delivery count.
    pub count: i16,
    /// True if a member rejected the records, false if they reached the delivery limit.
    pub is_rejected: bool,
}

/// A state change that the share coordinator must persist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateWrite {
    write_id: u64,
    /// The start offset: the first offset that is neither acknowledged nor archived.
    pub start: i64,
    /// The number of acknowledged or archived records after the start offset.
    pub complete_count: i32,
    /// The record ranges whose state has changed.
    pub batches: Vec<StateBatch>,
    /// The record ranges to send to the dead-letter topic once this state change is persisted.
    pub dead_letters: Vec<DeadLetterRange>,
}

/// The reason why the persisted state of a share-partition cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// An offset is outside the supported range.
    #[error("{}", .0.message)]
    InvalidOffset(ApiError),
    /// A batch has an unknown state, is empty, or starts before the end of its predecessor.
    #[error("{batch:?} cannot follow offset {next_offset}")]
    InvalidBatch {
        /// The batch.
        batch: StateBatch,
        /// The lowest offset at which the batch may start.
        next_offset: i64,
    },
}

/// A partition leader's delivery state for one share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharePartition {
    start: i64,
    next: i64,
    ranges: BTreeMap<i64, InFlightRange>,
    write_count: u64,
    /// Whether records have been archived or skipped without a confirmed write, so that a new leader may deliver
    /// records below `start`.
    has_unpersisted_archives: bool,
    /// No acquisition lock expires before this time. The earliest actual expiry may be later.
    next_lock_expiry: Option<MonotonicTime>,
}

impl SharePartition {
    /// Restores a share-partition from its persisted state. Acquisitions are never persisted, so records that were
    /// acquired under the previous leader look undelivered and are delivered again.
    ///
    /// # Errors
    ///
    /// Fails if the batches are inconsistent with each other or with the start offset.
    pub fn new(start: i64, batches: &[StateBatch]) -> Result<Self, RestoreError> {
        let offsets = batches.iter().map(|batch| batch.last_offset).chain([start]);
        crate::check_offsets(offsets).map_err(RestoreError::InvalidOffset)?;

        let mut partition = Self {
            start,
            next: start,
            ranges: BTreeMap::new(),
            write_count: 0,
            has_unpersisted_archives: false,
            next_lock_expiry: None,
        };

        for batch in batches {
            partition.restore_batch(*batch)?;
        }

        partition.advance_start_offset();
        Ok(partition)
    }

    /// Adds a persisted batch after the ranges that have been restored so far.
    fn restore_batch(&mut self, batch: StateBatch) -> Result<(), RestoreError> {
        let StateBatch {
            first_offset,
            last_offset,
            state,
            count,
        } = batch;
        let is_in_order = first_offset >= self.next && last_offset >= first_offset;
        let state = match DeliveryState::from_code(state) {
            Some(state) if is_in_order => RangeState::Is(state),
            _ => {
                return Err(RestoreError::InvalidBatch {
                    batch,
                    next_offset: self.next,
                });
            }
        };

        let range = InFlightRange {
            last_offset,
            count,
            state,
            original_range: (first_offset, last_offset),
        };
        self.ranges.insert(first_offset, range);
        self.next = last_offset + 1;
        Ok(())
    }

    /// Returns the start offset: the first offset that is neither acknowledged nor archived.
    #[must_use]
    pub fn start_offset(&self) -> i64 {
        self.start
    }

    /// Returns the record ranges whose write to the dead-letter topic has not been confirmed yet.
    #[must_use]
    pub fn pending_dead_letters(&self, limits: &SharePartitionConfig) -> Vec<DeadLetterRange> {
        let archiving = self
            .ranges
            .iter()
            .filter(|(_, run)| run.state == RangeState::Is(DeliveryState::Archiving));
        let dead_letters = archiving.map(|(first, run)| DeadLetterRange {
            first_offset: *first,
            last_offset: run.last_offset,
            count: run.count,
            is_rejected: run.count < limits.max_deliveries,
        });
        dead_letters.collect()
    }

    /// Returns the time at which to check for expired acquisition locks. No lock expires before this time.
    #[must_use]
    pub fn next_deadline(&self) -> Option<MonotonicTime> {
        self.next_lock_expiry
    }

    /// Returns the number of offsets from the start offset through the last delivered record.
    #[must_use]
    pub fn in_flight_count(&self) -> i64 {
        if self.ranges.is_empty() {
            0
        } else {
            self.next - self.start
        }
    }

    /// Advances the share-partition's start offset to a new log start offset. Records before that offset are no longer
    /// tracked or delivered, even if a member has acquired them.
    pub fn advance_to_log_start(&mut self, log_start: i64) {
        if log_start <= self.start {
            return;
        }

        self.has_unpersisted_archives = true;
        self.split_range_at(log_start);
        self.ranges = self.ranges.split_off(&log_start);
        self.start = log_start;
        self.next = self.next.max(log_start);
        self.advance_start_offset();
    }

    /// Returns the in-flight range that contains `offset`, with its first offset.
    fn range_containing(&self, offset: i64) -> Option<(i64, &InFlightRange)> {
        let (first_offset, run) = self.ranges.range(..=offset).next_back()?;
        (run.last_offset >= offset).then_some((*first_offset, run))
    }

    /// Splits the in-flight range that contains offset `at`, if there is one, so that a new range starts at `at`.
    fn split_range_at(&mut self, at: i64) {
        let Some((_, run)) = self.ranges.range_mut(..at).next_back() else {
            return;
        };
        if run.last_offset >= at {
            let tail = run.clone();
            run.last_offset = at - 1;
            self.ranges.insert(at, tail);
        }
    }

    /// Returns the in-flight ranges between offsets `first` and `last`. A range that extends beyond either offset is
    /// split first.
    fn ranges_within(
        &mut self,
        first: i64,
        last: i64,
    ) -> impl Iterator<Item = (i64, &mut InFlightRange)> {
        self.split_range_at(first);
        self.split_range_at(last + 1);
        self.ranges
            .range_mut(first..=last)
            .map(|(first, run)| (*first, run))
    }

    /// Advances the start offset past records that are acknowledged or archived.
    fn advance_start_offset(&mut self) {
        while let Some(entry) = self.ranges.first_entry() {
            let is_final =
                matches!(entry.get().state, RangeState::Is(outcome) if outcome.is_final());
            if *entry.key() != self.start || !is_final {
                return;
            }
            self.start = entry.remove().last_offset + 1;
        }
    }

    /// Returns the number of acknowledged or archived records at or after the start offset.
    fn complete_count(&self) -> i32 {
        let done = self
            .ranges
            .iter()
            .filter(|(_, run)| run.is_complete())
            .map(|(first, run)| run.last_offset - first + 1);
        i32::try_from(done.sum::<i64>()).unwrap_or(i32::MAX)
    }

    fn next_state_write(
        &mut self,
        batches: Vec<StateBatch>,
        dead_letters: Vec<DeadLetterRange>,
    ) -> StateWrite {
        self.write_count += 1;
        StateWrite {
            write_id: self.write_count,
            start: self.start,
            complete_count: self.complete_count(),
            batches,
            dead_letters,
        }
    }
}

/// Returns the state of a record that is released after `count` deliveries.
fn state_after_release(count: i16, limits: &SharePartitionConfig) -> DeliveryState {
    if count < limits.max_deliveries {
        DeliveryState::Available
    } else if limits.has_dlq {
        DeliveryState::Archiving
    } else {
        DeliveryState::Archived
    }
}

/// Returns the next lock expiry after a lock that expires at `expires_at` is added.
fn earliest_expiry(
    next_lock_expiry: Option<MonotonicTime>,
    expires_at: MonotonicTime,
) -> MonotonicTime {
    match next_lock_expiry {
        Some(next_lock_expiry) => next_lock_expiry.min(expires_at),
        None => expires_at,
    }
}

#[cfg(test)]
mod tests;

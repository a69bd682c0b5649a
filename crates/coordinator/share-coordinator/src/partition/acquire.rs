//! Acquires records for a share group member. Released records are redelivered first, followed by records that were
//! never delivered.

use super::{
    AcquisitionLock, DeliveryState, InFlightRange, RangeState, SharePartition, SharePartitionConfig,
};
use std::sync::Arc;
use types::MonotonicTime;

/// Records that have been delivered many times are redelivered in smaller groups. This is the lowest delivery count at
/// which that throttling can start.
const REDELIVERY_THROTTLE_THRESHOLD: i16 = 2;

/// Whether a member acquires entire batches (KIP-1206).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcquireMode {
    /// All records of a batch go to one member, even if that exceeds the requested maximum.
    BatchOptimized,
    /// The requested maximum is never exceeded.
    RecordLimit,
}

/// A log batch from which records can be acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBatch {
    /// The first offset.
    pub first_offset: i64,
    /// The last offset.
    pub last_offset_in_batch: i64,
    /// Whether the batch belongs to an aborted transaction and the group uses `read_committed`.
    pub is_aborted: bool,
}

/// A member's request to acquire records.
#[derive(Clone, Debug)]
pub struct AcquireRequest {
    /// The member.
    pub member: Arc<str>,
    /// Whether `records_max` is a strict limit.
    pub mode: AcquireMode,
    /// The maximum number of records to acquire.
    pub records_max: i64,
    /// The minimum number of records per acquired range, if enough are available.
    pub batch_size: i64,
}

/// A range of records that a member has acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    /// The first offset.
    pub first_offset: i64,
    /// The last offset.
    pub last_offset: i64,
    /// The delivery count, including this delivery.
    pub count: i16,
}

/// The state of an acquisition in progress.
struct AcquisitionProgress<'a> {
    lock: AcquisitionLock,
    limits: &'a SharePartitionConfig,
    request: &'a AcquireRequest,
    log: &'a [LogBatch],
    /// Number of records that may still be acquired.
    remaining_records: i64,
    acquired: Vec<AcquiredRange>,
}

impl AcquisitionProgress<'_> {
    fn add_acquired(&mut self, first_offset: i64, last_offset: i64, count: i16) {
        self.remaining_records -= last_offset - first_offset + 1;
        self.acquired.push(AcquiredRange {
            first_offset,
            last_offset,
            count,
        });
    }
}

impl SharePartition {
    /// Returns the range of offsets to read from the log in order to acquire up to `records_max` records. The range
    /// starts at the first available offset. Returns `None` if no records can be acquired until some in-flight records
    /// are acknowledged.
    #[must_use]
    pub fn fetch_range(
        &self,
        limits: &SharePartitionConfig,
        records_max: i64,
    ) -> Option<(i64, i64)> {
        let (mut from, mut left) = (None, records_max);
        for (first, last) in self.available_ranges() {
            from.get_or_insert(first);
            left -= last - first + 1;
            if left <= 0 {
                return from.map(|from| (from, last + left));
            }
        }
        let capacity = limits.max_record_locks - self.in_flight_count();
        if capacity > 0 {
            return Some((
                from.unwrap_or(self.next),
                self.next + left.min(capacity) - 1,
            ));
        }
        from.map(|from| (from, self.next - 1))
    }

    /// Returns the ranges of in-flight offsets that can be acquired, in offset order. These are the released records,
    /// and any never-delivered offsets that lie between delivered ones.
    pub(super) fn available_ranges(&self) -> impl Iterator<Item = (i64, i64)> {
        let mut at = self.start;
        self.ranges.iter().flat_map(move |(first, run)| {
            let hole = (at < *first).then(|| (at, first - 1));
            at = run.last_offset + 1;
            hole.into_iter()
                .chain(run.is_available().then_some((*first, run.last_offset)))
        })
    }

    /// Acquires records for a member. `log` holds the batches that were read starting at offset `from`, which must be
    /// the start of the range returned by [`SharePartition::fetch_range`]. Records of aborted transactions are archived
    /// instead of acquired.
    pub fn acquire(
        &mut self,
        now: MonotonicTime,
        limits: &SharePartitionConfig,
        request: &AcquireRequest,
        from: i64,
        log: &[LogBatch],
    ) -> Vec<AcquiredRange> {
        let (Some(first), Some(last)) = (log.first(), log.last()) else {
            return Vec::new();
        };
        if last.last_offset_in_batch < self.start || request.records_max <= 0 {
            return Vec::new();
        }
        let capacity = limits.max_record_locks - self.in_flight_count();
        let (remaining_records, last) = match capacity {
            1.. => (request.records_max.min(capacity), last.last_offset_in_batch),
            // The limit on in-flight records is reached, so only released records can be acquired and no new ones.
            _ => (
                request.records_max.min(self.next - from),
                last.last_offset_in_batch.min(self.next - 1),
            ),
        };
        // Another request may have advanced the start offset while the log was read.
        self.archive_compacted_offsets(from.max(self.start), first.first_offset);
        let expires_at = now.plus_millis(i64::from(limits.lock_ms));
        let lock = AcquisitionLock {
            member: Arc::clone(&request.member),
            expires_at,
        };
        let mut acquisition = AcquisitionProgress {
            lock,
            limits,
            request,
            log,
            remaining_records,
            acquired: Vec::new(),
        };
        let mut at = first.first_offset.max(self.start);
        while at <= last && acquisition.remaining_records > 0 {
            let around = self
                .ranges
                .range(..=at)
                .next_back()
                .filter(|(_, run)| run.last_offset >= at);
            let next = around
                .or_else(|| self.ranges.range(at..).next())
                .map(|(first, run)| (*first, run.original_range));
            at = match next {
                Some((first, (_, end))) if first <= at => {
                    let end = end.min(last);
                    if !self.acquire_for_redelivery(&mut acquisition, at, end) {
                        break;
                    }
                    end + 1
                }
                Some((first, _)) => self.acquire_new(&mut acquisition, at, last.min(first - 1)) + 1,
                None => self.acquire_new(&mut acquisition, at, last) + 1,
            };
        }
        let acquired = self.filter_aborted(acquisition.acquired, log);
        if !acquired.is_empty() {
            self.next_lock_expiry = Some(
                self.next_lock_expiry
                    .map_or(expires_at, |known| known.min(expires_at)),
            );
        }
        acquired
    }

    /// Archives the offsets in `from..to`, whose records compaction has removed from the log.
    fn archive_compacted_offsets(&mut self, from: i64, to: i64) {
        if to <= from {
            return;
        }
        self.has_unpersisted_archives = true;
        if self.ranges.is_empty() {
            self.start = to;
            self.next = to;
            return;
        }
        let mut at = from;
        while at < to {
            let next = self
                .ranges
                .range(at..)
                .next()
                .map(|(first, run)| (*first, run.last_offset));
            let (first, last_offset) = next.unwrap_or((to, to));
            if first > at {
                let last_offset = first.min(to) - 1;
                let state = RangeState::Is(DeliveryState::Archived);
                self.ranges.insert(
                    at,
                    InFlightRange {
                        last_offset,
                        count: 0,
                        state,
                        original_range: (at, last_offset),
                    },
                );
                at = last_offset + 1;
            } else {
                at = last_offset + 1;
            }
        }
        self.next = self.next.max(to);
        for (_, run) in self
            .ranges_within(from, to - 1)
            .filter(|(_, run)| run.is_available())
        {
            run.state = RangeState::Is(DeliveryState::Archived);
        }
        self.advance_start_offset();
    }

    /// Acquires never-delivered records from offset `first` up to at most `last`. Returns the last offset that was
    /// processed.
    fn acquire_new(
        &mut self,
        acquisition: &mut AcquisitionProgress<'_>,
        first: i64,
        last: i64,
    ) -> i64 {
        let end = if acquisition.remaining_records < last - first + 1 {
            // Extend the range to the end of the batch that contains the last requested record.
            let target_last = first + acquisition.remaining_records - 1;
            let batch = acquisition
                .log
                .iter()
                .rfind(|batch| batch.first_offset <= target_last);
            batch
                .map_or(target_last, |batch| {
                    batch.last_offset_in_batch.max(target_last)
                })
                .min(last)
        } else {
            last
        };
        if self.ranges.is_empty() {
            self.start = first;
        }
        let (request, log) = (acquisition.request, acquisition.log);
        match request.mode {
            AcquireMode::BatchOptimized => {
                let mut from = first;
                if end - first + 1 > request.batch_size {
                    for batch in log.iter().take_while(|batch| batch.first_offset <= end) {
                        if batch.first_offset - from >= request.batch_size {
                            self.lock_new(
                                acquisition,
                                from,
                                batch.first_offset - 1,
                                batch.first_offset - 1,
                            );
                            from = batch.first_offset;
                        }
                    }
                }
                self.lock_new(acquisition, from, end, end);
            }
            AcquireMode::RecordLimit => {
                let last_locked = end.min(first + acquisition.remaining_records - 1);
                self.lock_new(acquisition, first, end, last_locked);
            }
        }
        self.next = self.next.max(end + 1);
        end
    }

    /// Starts tracking the never-delivered records from `first` to `last_offset`. Records up to `last_locked` are
    /// acquired, and later records stay available.
    fn lock_new(
        &mut self,
        acquisition: &mut AcquisitionProgress<'_>,
        first: i64,
        last_offset: i64,
        last_locked: i64,
    ) {
        let original_range = (first, last_offset);
        let locked = InFlightRange {
            last_offset: last_locked,
            count: 1,
            state: RangeState::Acquired(acquisition.lock.clone()),
            original_range,
        };
        self.ranges.insert(first, locked);
        if last_locked < last_offset {
            let free = InFlightRange {
                last_offset,
                count: 0,
                state: RangeState::Is(DeliveryState::Available),
                original_range,
            };
            self.ranges.insert(last_locked + 1, free);
        }
        acquisition.add_acquired(first, last_locked, 1);
    }

    /// Acquires the available records of a range that was delivered before. Returns whether acquisition may continue
    /// after this range.
    ///
    /// Records with a high delivery count are handed out in progressively smaller groups, and one at a time on the last
    /// attempt. This keeps a poison record from using up the delivery attempts of the records around it.
    fn acquire_for_redelivery(
        &mut self,
        acquisition: &mut AcquisitionProgress<'_>,
        first: i64,
        last: i64,
    ) -> bool {
        let limit = acquisition.limits.max_deliveries;
        let throttled_from = REDELIVERY_THROTTLE_THRESHOLD.max(limit.saturating_add(1) / 2);
        let free: Vec<(i64, i16)> = self
            .ranges_within(first, last)
            .filter(|(_, run)| run.is_available())
            .map(|(first, run)| (first, run.count))
            .collect();
        let is_throttled = free.iter().any(|(_, count)| *count >= throttled_from);
        if is_throttled && !acquisition.acquired.is_empty() {
            return false;
        }
        let (mut acquired, mut part) = (0, None);
        for (first, count) in free {
            let is_last_attempt = limit > 2 && count == limit - 1;
            if is_last_attempt && acquired > 0 {
                break;
            }
            let run = &self.ranges[&first];
            let len = run.last_offset - first + 1;
            if count >= throttled_from && part.is_none() {
                let (start, end) = run.original_range;
                let halved = u32::from(count.abs_diff(throttled_from)) + 1;
                part = Some(((end - start + 1) >> halved.min(62)).max(1));
            }
            let mut allowed = if is_last_attempt { 1 } else { len };
            if acquisition.request.mode == AcquireMode::RecordLimit {
                allowed = allowed.min(acquisition.remaining_records);
            }
            allowed = part.map_or(allowed, |part: i64| allowed.min((part - acquired).max(1)));
            self.split_range_at(first + allowed);
            self.lock_range_for_redelivery(acquisition, first);
            acquired += allowed;
            let is_full = acquisition.request.mode == AcquireMode::RecordLimit
                && acquisition.remaining_records <= 0;
            if allowed < len
                || is_last_attempt
                || is_full
                || part.is_some_and(|part| acquired >= part)
            {
                break;
            }
        }
        !(is_throttled && acquired > 0)
    }

    fn lock_range_for_redelivery(&mut self, acquisition: &mut AcquisitionProgress<'_>, first: i64) {
        let Some(run) = self.ranges.get_mut(&first) else {
            return;
        };
        run.count = run.count.saturating_add(1);
        run.state = RangeState::Acquired(acquisition.lock.clone());
        let (last, count) = (run.last_offset, run.count);
        match acquisition.acquired.last_mut() {
            Some(before)
                if before.last_offset + 1 == first
                    && before.count == count
                    && before.first_offset >= run.original_range.0 =>
            {
                before.last_offset = last;
                acquisition.remaining_records -= last - first + 1;
            }
            _ => acquisition.add_acquired(first, last, count),
        }
    }

    /// Archives records of aborted transactions and removes them from `acquired`.
    fn filter_aborted(
        &mut self,
        acquired: Vec<AcquiredRange>,
        log: &[LogBatch],
    ) -> Vec<AcquiredRange> {
        let mut left = acquired;
        for batch in log.iter().filter(|batch| batch.is_aborted) {
            let mut rest = Vec::with_capacity(left.len() + 1);
            for one in left {
                let (first, last) = (
                    one.first_offset.max(batch.first_offset),
                    one.last_offset.min(batch.last_offset_in_batch),
                );
                if first > last {
                    rest.push(one);
                    continue;
                }
                self.ranges_within(first, last)
                    .for_each(|(_, run)| run.state = RangeState::Is(DeliveryState::Archived));
                rest.extend((one.first_offset < first).then(|| AcquiredRange {
                    last_offset: first - 1,
                    ..one
                }));
                rest.extend((last < one.last_offset).then(|| AcquiredRange {
                    first_offset: last + 1,
                    ..one
                }));
            }
            left = rest;
        }
        self.advance_start_offset();
        left
    }
}

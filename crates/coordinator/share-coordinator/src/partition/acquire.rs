//! Acquires records for a share group member. Released records are redelivered first, followed by records that were
//! never delivered.

use super::{
    AcquisitionLock, DeliveryState, InFlightRange, RangeState, SharePartition,
    SharePartitionConfig, earliest_expiry,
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
    /// The minimum number of records per acquired range, if enough are available. Values below 1 count as 1.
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

    /// Returns the last offset of a new range that starts at `first` and ends at or before `last`.
    fn last_offset_of_new_range(&self, first: i64, last: i64) -> i64 {
        let available_records = last - first + 1;
        if self.remaining_records >= available_records {
            return last;
        }

        // Extend the range to the end of the batch that contains the last requested record.
        let last_requested = first + self.remaining_records - 1;
        let batch = self
            .log
            .iter()
            .rfind(|batch| batch.first_offset <= last_requested);
        let batch_end = match batch {
            Some(batch) => batch.last_offset_in_batch.max(last_requested),
            None => last_requested,
        };
        batch_end.min(last)
    }
}

/// Consecutive offsets that are acquired in the same way.
enum Segment {
    /// The rest of a range that was delivered before.
    InFlight { last_offset: i64 },
    /// A gap between the in-flight ranges, or the offsets after them.
    Undelivered { last_offset: i64 },
}

/// Limits the redelivery of records that were first acquired together.
struct RedeliveryBudget {
    acquired_records: i64,
    /// The most records to redeliver, once a range with a high delivery count has been reached.
    throttle_limit: Option<i64>,
}

impl RedeliveryBudget {
    /// Returns how many of the next `wanted` records may be acquired. Throttling always allows one.
    fn allow(&self, wanted: i64, acquisition: &AcquisitionProgress<'_>) -> i64 {
        let mut allowed = wanted;
        if acquisition.request.mode == AcquireMode::RecordLimit {
            allowed = allowed.min(acquisition.remaining_records);
        }
        if let Some(limit) = self.throttle_limit {
            allowed = allowed.min((limit - self.acquired_records).max(1));
        }
        allowed
    }

    /// Returns whether the request's strict limit or the throttle has been reached.
    fn is_exhausted(&self, acquisition: &AcquisitionProgress<'_>) -> bool {
        let has_record_limit = acquisition.request.mode == AcquireMode::RecordLimit;
        let is_request_full = has_record_limit && acquisition.remaining_records <= 0;
        let is_throttle_reached = self
            .throttle_limit
            .is_some_and(|limit| self.acquired_records >= limit);

        is_request_full || is_throttle_reached
    }
}

/// Returns whether a record that was delivered `count` times has its last attempt next. It is then delivered alone, so
/// that a poison record cannot get its neighbors archived. With a limit of 2 or less, that would apply to every
/// redelivery.
fn is_last_attempt(count: i16, limits: &SharePartitionConfig) -> bool {
    limits.max_deliveries > 2 && count == limits.max_deliveries - 1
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
        let first_available = self.available_ranges().next().map(|(first, _)| first);
        let from = first_available.unwrap_or(self.next);

        // Released records come first. They may be enough.
        let mut remaining_records = records_max;
        for (first, last) in self.available_ranges() {
            remaining_records -= last - first + 1;
            if remaining_records <= 0 {
                let excess_records = -remaining_records;
                return Some((from, last - excess_records));
            }
        }

        let capacity = limits.max_record_locks - self.in_flight_count();
        if capacity <= 0 {
            // The limit on in-flight records is reached, so only offsets that are already in flight can be read.
            return first_available.map(|from| (from, self.next - 1));
        }

        let new_records = remaining_records.min(capacity);
        Some((from, self.next + new_records - 1))
    }

    /// Returns the ranges of in-flight offsets that can be acquired, in offset order. These are the released records,
    /// and any never-delivered offsets that lie between delivered ones.
    pub(super) fn available_ranges(&self) -> impl Iterator<Item = (i64, i64)> {
        let mut gap_start = self.start;
        self.ranges.iter().flat_map(move |(&first, run)| {
            let gap = (gap_start < first).then(|| (gap_start, first - 1));
            let released = run.is_available().then_some((first, run.last_offset));
            gap_start = run.last_offset + 1;
            gap.into_iter().chain(released)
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
        let (Some(first_batch), Some(last_batch)) = (log.first(), log.last()) else {
            return Vec::new();
        };
        let mut last_offset = last_batch.last_offset_in_batch;
        if last_offset < self.start || request.records_max <= 0 {
            return Vec::new();
        }

        let mut capacity = limits.max_record_locks - self.in_flight_count();
        if capacity <= 0 {
            // The limit on in-flight records is reached, so only released records can be acquired and no new ones.
            capacity = self.next - from;
            last_offset = last_offset.min(self.next - 1);
        }

        // Another request may have advanced the start offset while the log was read.
        self.archive_compacted_offsets(from.max(self.start), first_batch.first_offset);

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
            remaining_records: request.records_max.min(capacity),
            acquired: Vec::new(),
        };
        let first_offset = first_batch.first_offset.max(self.start);
        self.acquire_offsets(&mut acquisition, first_offset, last_offset);

        let acquired = self.filter_aborted(acquisition.acquired, log);
        if !acquired.is_empty() {
            self.next_lock_expiry = Some(earliest_expiry(self.next_lock_expiry, expires_at));
        }
        acquired
    }

    /// Acquires the available records from offset `first` through `last`, until the request is satisfied or redelivery
    /// is throttled.
    fn acquire_offsets(
        &mut self,
        acquisition: &mut AcquisitionProgress<'_>,
        first: i64,
        last: i64,
    ) {
        let mut offset = first;

        while offset <= last && acquisition.remaining_records > 0 {
            match self.segment_at(offset, last) {
                Segment::InFlight { last_offset } => {
                    let may_continue =
                        self.acquire_for_redelivery(acquisition, offset, last_offset);
                    if !may_continue {
                        break;
                    }
                    offset = last_offset + 1;
                }
                Segment::Undelivered { last_offset } => {
                    let last_processed = self.acquire_new(acquisition, offset, last_offset);
                    offset = last_processed + 1;
                }
            }
        }
    }

    /// Returns the offsets from `offset` through at most `last` that are acquired in one step.
    fn segment_at(&self, offset: i64, last: i64) -> Segment {
        match self.range_at_or_after(offset) {
            Some((run_first, run)) if run_first <= offset => {
                // Records that were first acquired together are redelivered together, even if their range was split.
                let (_, original_last) = run.original_range;
                Segment::InFlight {
                    last_offset: original_last.min(last),
                }
            }
            Some((run_first, _)) => Segment::Undelivered {
                last_offset: last.min(run_first - 1),
            },
            None => Segment::Undelivered { last_offset: last },
        }
    }

    /// Returns the in-flight range that contains `offset`, or else the next one, with its first offset.
    fn range_at_or_after(&self, offset: i64) -> Option<(i64, &InFlightRange)> {
        if let Some(containing) = self.range_containing(offset) {
            return Some(containing);
        }

        let (first_offset, run) = self.ranges.range(offset..).next()?;
        Some((*first_offset, run))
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

        self.archive_undelivered(from, to);
        self.next = self.next.max(to);

        for (_, run) in self.ranges_within(from, to - 1) {
            if run.is_available() {
                run.state = RangeState::Is(DeliveryState::Archived);
            }
        }
        self.advance_start_offset();
    }

    /// Fills the gaps between the in-flight ranges in `from..to` with archived ranges.
    fn archive_undelivered(&mut self, from: i64, to: i64) {
        let mut offset = from;

        while offset < to {
            let gap_end = match self.ranges.range(offset..).next() {
                Some((&first, run)) if first == offset => {
                    offset = run.last_offset + 1;
                    continue;
                }
                Some((&first, _)) => first.min(to),
                None => to,
            };

            let archived = InFlightRange {
                last_offset: gap_end - 1,
                count: 0,
                state: RangeState::Is(DeliveryState::Archived),
                original_range: (offset, gap_end - 1),
            };
            self.ranges.insert(offset, archived);
            offset = gap_end;
        }
    }

    /// Acquires never-delivered records from offset `first` up to at most `last`. Returns the last offset that was
    /// processed.
    fn acquire_new(
        &mut self,
        acquisition: &mut AcquisitionProgress<'_>,
        first: i64,
        last: i64,
    ) -> i64 {
        let end = acquisition.last_offset_of_new_range(first, last);
        if self.ranges.is_empty() {
            self.start = first;
        }

        match acquisition.request.mode {
            AcquireMode::BatchOptimized => self.lock_new_batches(acquisition, first, end),
            AcquireMode::RecordLimit => {
                let last_locked = end.min(first + acquisition.remaining_records - 1);
                self.lock_new(acquisition, first, end, last_locked);
            }
        }

        self.next = self.next.max(end + 1);
        end
    }

    /// Acquires the never-delivered records from `first` through `last`, divided at batch boundaries into ranges of at
    /// least the requested batch size. The last range may be smaller.
    fn lock_new_batches(
        &mut self,
        acquisition: &mut AcquisitionProgress<'_>,
        first: i64,
        last: i64,
    ) {
        // The size comes from the client. Below 1, a range would end before it starts.
        let batch_size = acquisition.request.batch_size.max(1);
        let log = acquisition.log;
        let mut range_first = first;

        if last - first + 1 > batch_size {
            for batch in log.iter().take_while(|batch| batch.first_offset <= last) {
                if batch.first_offset - range_first >= batch_size {
                    let range_last = batch.first_offset - 1;
                    self.lock_new(acquisition, range_first, range_last, range_last);
                    range_first = batch.first_offset;
                }
            }
        }

        self.lock_new(acquisition, range_first, last, last);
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
            let available = InFlightRange {
                last_offset,
                count: 0,
                state: RangeState::Is(DeliveryState::Available),
                original_range,
            };
            self.ranges.insert(last_locked + 1, available);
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
        let max_deliveries = acquisition.limits.max_deliveries;
        let throttled_from =
            REDELIVERY_THROTTLE_THRESHOLD.max(max_deliveries.saturating_add(1) / 2);
        let available: Vec<(i64, i16)> = self
            .ranges_within(first, last)
            .filter(|(_, run)| run.is_available())
            .map(|(first, run)| (first, run.count))
            .collect();

        let is_throttled = available.iter().any(|(_, count)| *count >= throttled_from);
        if is_throttled && !acquisition.acquired.is_empty() {
            return false;
        }

        let acquired_records = self.redeliver(acquisition, &available, throttled_from);
        !is_throttled || acquired_records <= 0
    }

    /// Acquires the `available` ranges, given as first offset and delivery count, and returns the number of acquired
    /// records. The first range whose delivery count is at least `throttled_from` limits that number.
    fn redeliver(
        &mut self,
        acquisition: &mut AcquisitionProgress<'_>,
        available: &[(i64, i16)],
        throttled_from: i16,
    ) -> i64 {
        let mut budget = RedeliveryBudget {
            acquired_records: 0,
            throttle_limit: None,
        };

        for &(first_offset, count) in available {
            let is_last_attempt = is_last_attempt(count, acquisition.limits);
            if is_last_attempt && budget.acquired_records > 0 {
                break;
            }

            let run = &self.ranges[&first_offset];
            let run_records = run.last_offset - first_offset + 1;
            if count >= throttled_from && budget.throttle_limit.is_none() {
                budget.throttle_limit = Some(throttled_record_limit(run, throttled_from));
            }

            let wanted = if is_last_attempt { 1 } else { run_records };
            let allowed = budget.allow(wanted, acquisition);
            self.split_range_at(first_offset + allowed);
            self.lock_range_for_redelivery(acquisition, first_offset);
            budget.acquired_records += allowed;

            let is_range_split = allowed < run_records;
            if is_range_split || is_last_attempt || budget.is_exhausted(acquisition) {
                break;
            }
        }

        budget.acquired_records
    }

    /// Acquires the in-flight range that starts at `first`, and increments its delivery count.
    fn lock_range_for_redelivery(&mut self, acquisition: &mut AcquisitionProgress<'_>, first: i64) {
        let Some(run) = self.ranges.get_mut(&first) else {
            return;
        };
        run.count = run.count.saturating_add(1);
        run.state = RangeState::Acquired(acquisition.lock.clone());

        // Parts of the same original range are reported to the member as one range.
        let (original_first, _) = run.original_range;
        if let Some(previous) = acquisition.acquired.last_mut()
            && previous.last_offset + 1 == first
            && previous.count == run.count
            && previous.first_offset >= original_first
        {
            previous.last_offset = run.last_offset;
            acquisition.remaining_records -= run.last_offset - first + 1;
        } else {
            acquisition.add_acquired(first, run.last_offset, run.count);
        }
    }

    /// Archives records of aborted transactions and removes them from `acquired`.
    fn filter_aborted(
        &mut self,
        mut acquired: Vec<AcquiredRange>,
        log: &[LogBatch],
    ) -> Vec<AcquiredRange> {
        for batch in log.iter().filter(|batch| batch.is_aborted) {
            acquired = self.archive_aborted_batch(acquired, batch);
        }

        self.advance_start_offset();
        acquired
    }

    /// Archives the acquired records of an aborted batch. Returns the parts of `acquired` outside of that batch.
    fn archive_aborted_batch(
        &mut self,
        acquired: Vec<AcquiredRange>,
        batch: &LogBatch,
    ) -> Vec<AcquiredRange> {
        let mut retained = Vec::with_capacity(acquired.len() + 1);

        for range in acquired {
            let first_aborted = range.first_offset.max(batch.first_offset);
            let last_aborted = range.last_offset.min(batch.last_offset_in_batch);
            if first_aborted > last_aborted {
                retained.push(range);
                continue;
            }

            for (_, run) in self.ranges_within(first_aborted, last_aborted) {
                run.state = RangeState::Is(DeliveryState::Archived);
            }

            if range.first_offset < first_aborted {
                retained.push(AcquiredRange {
                    last_offset: first_aborted - 1,
                    ..range
                });
            }
            if last_aborted < range.last_offset {
                retained.push(AcquiredRange {
                    first_offset: last_aborted + 1,
                    ..range
                });
            }
        }

        retained
    }
}

/// Returns how many records may be redelivered together with `run`: the size of its original range, halved once for
/// each delivery from `throttled_from` on, but at least 1.
fn throttled_record_limit(run: &InFlightRange, throttled_from: i16) -> i64 {
    let (original_first, original_last) = run.original_range;
    let original_records = original_last - original_first + 1;
    let halvings = u32::from(run.count.abs_diff(throttled_from)) + 1;
    (original_records >> halvings.min(62)).max(1)
}

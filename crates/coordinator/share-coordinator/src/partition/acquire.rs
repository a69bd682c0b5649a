//! Acquires records: first those that were released, then new ones.

use super::{AcquisitionLock, InFlightRange, Limits, Outcome, SharePartition, State};
use std::sync::Arc;
use types::Monotonic;

/// Minimum delivery count at which redelivery is throttled to fewer records at a time.
const THROTTLED_FROM: i16 = 2;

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
    pub first: i64,
    /// The last offset.
    pub last: i64,
    /// Whether the batch belongs to an aborted transaction and the group uses `read_committed`.
    pub is_aborted: bool,
}

/// A member's request to acquire records.
#[derive(Clone, Debug)]
pub struct Wish {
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
pub struct Acquired {
    /// The first offset.
    pub first: i64,
    /// The last offset.
    pub last: i64,
    /// The delivery count, including this delivery.
    pub count: i16,
}

/// The state of an acquisition in progress.
struct Acquisition<'a> {
    lock: AcquisitionLock,
    limits: &'a Limits,
    wish: &'a Wish,
    log: &'a [LogBatch],
    /// Number of records that may still be acquired.
    left: i64,
    taken: Vec<Acquired>,
}

impl Acquisition<'_> {
    fn take(&mut self, first: i64, last: i64, count: i16) {
        self.left -= last - first + 1;
        self.taken.push(Acquired { first, last, count });
    }
}

impl SharePartition {
    /// Returns the offset range to read in order to acquire up to `records_max` records: from the first available
    /// offset to the last one that may be needed. Returns `None` if nothing can be acquired until records are
    /// acknowledged.
    #[must_use]
    pub fn wanted(&self, limits: &Limits, records_max: i64) -> Option<(i64, i64)> {
        let (mut from, mut left) = (None, records_max);
        for (first, last) in self.free() {
            from.get_or_insert(first);
            left -= last - first + 1;
            if left <= 0 {
                return from.map(|from| (from, last + left));
            }
        }
        let room = limits.locks_max - self.in_flight();
        if room > 0 {
            return Some((from.unwrap_or(self.next), self.next + left.min(room) - 1));
        }
        from.map(|from| (from, self.next - 1))
    }

    /// Returns the available in-flight ranges in order: gaps and released records.
    pub(super) fn free(&self) -> impl Iterator<Item = (i64, i64)> {
        let mut at = self.start;
        self.runs.iter().flat_map(move |(first, run)| {
            let hole = (at < *first).then(|| (at, first - 1));
            at = run.last + 1;
            hole.into_iter().chain(run.is_free().then_some((*first, run.last)))
        })
    }

    /// Acquires records for a member from `log`, the batches read starting at `from`. `from` must come from
    /// [`SharePartition::wanted`]. Records of aborted transactions are archived instead of acquired.
    pub fn acquire(
        &mut self,
        now: Monotonic,
        limits: &Limits,
        wish: &Wish,
        from: i64,
        log: &[LogBatch],
    ) -> Vec<Acquired> {
        let (Some(first), Some(last)) = (log.first(), log.last()) else { return Vec::new() };
        if last.last < self.start || wish.records_max <= 0 {
            return Vec::new();
        }
        let room = limits.locks_max - self.in_flight();
        let (left, last) = match room {
            1.. => (wish.records_max.min(room), last.last),
            // At the in-flight limit, only released records can be acquired.
            _ => (wish.records_max.min(self.next - from), last.last.min(self.next - 1)),
        };
        self.skip(from, first.first);
        let until = now.plus_millis(i64::from(limits.lock_ms));
        let lock = AcquisitionLock { member: Arc::clone(&wish.member), until };
        let mut taking = Acquisition { lock, limits, wish, log, left, taken: Vec::new() };
        let mut at = first.first.max(self.start);
        while at <= last && taking.left > 0 {
            let around = self.runs.range(..=at).next_back().filter(|(_, run)| run.last >= at);
            let next = around.or_else(|| self.runs.range(at..).next()).map(|(first, run)| (*first, run.taken_with));
            at = match next {
                Some((first, (_, end))) if first <= at => {
                    let end = end.min(last);
                    if !self.take_again(&mut taking, at, end) {
                        break;
                    }
                    end + 1
                }
                Some((first, _)) => self.take_new(&mut taking, at, last.min(first - 1)) + 1,
                None => self.take_new(&mut taking, at, last) + 1,
            };
        }
        let taken = self.without_aborted(taking.taken, log);
        if !taken.is_empty() {
            self.locked_until = Some(self.locked_until.map_or(until, |known| known.min(until)));
        }
        taken
    }

    /// Archives the offsets from `from` up to `to`, which compaction has removed from the log.
    fn skip(&mut self, from: i64, to: i64) {
        if to <= from {
            return;
        }
        if self.runs.is_empty() {
            self.start = to;
            self.next = to;
            return;
        }
        let mut at = from;
        while at < to {
            let next = self.runs.range(at..).next().map(|(first, run)| (*first, run.last));
            let (first, last) = next.unwrap_or((to, to));
            if first > at {
                let last = first.min(to) - 1;
                let state = State::Is(Outcome::Archived);
                self.runs.insert(at, InFlightRange { last, count: 0, state, taken_with: (at, last) });
                at = last + 1;
            } else {
                at = last + 1;
            }
        }
        self.next = self.next.max(to);
        for (_, run) in self.within(from, to - 1).filter(|(_, run)| run.is_free()) {
            run.state = State::Is(Outcome::Archived);
        }
        self.advance();
    }

    /// Acquires never-delivered records in this range. Returns the last offset covered.
    fn take_new(&mut self, taking: &mut Acquisition<'_>, first: i64, last: i64) -> i64 {
        let end = if taking.left < last - first + 1 {
            // Extend to the end of the batch that contains the last requested record.
            let wanted = first + taking.left - 1;
            let batch = taking.log.iter().rfind(|batch| batch.first <= wanted);
            batch.map_or(wanted, |batch| batch.last.max(wanted)).min(last)
        } else {
            last
        };
        if self.runs.is_empty() {
            self.start = first;
        }
        let (wish, log) = (taking.wish, taking.log);
        match wish.mode {
            AcquireMode::BatchOptimized => {
                let mut from = first;
                if end - first + 1 > wish.batch_size {
                    for batch in log.iter().take_while(|batch| batch.first <= end) {
                        if batch.first - from >= wish.batch_size {
                            self.hold_new(taking, from, batch.first - 1, batch.first - 1);
                            from = batch.first;
                        }
                    }
                }
                self.hold_new(taking, from, end, end);
            }
            AcquireMode::RecordLimit => {
                let held_to = end.min(first + taking.left - 1);
                self.hold_new(taking, first, end, held_to);
            }
        }
        self.next = self.next.max(end + 1);
        end
    }

    /// Acquires records up to `held_to`. The rest of the range stays available.
    fn hold_new(&mut self, taking: &mut Acquisition<'_>, first: i64, last: i64, held_to: i64) {
        let taken_with = (first, last);
        let held = InFlightRange { last: held_to, count: 1, state: State::Held(taking.lock.clone()), taken_with };
        self.runs.insert(first, held);
        if held_to < last {
            let free = InFlightRange { last, count: 0, state: State::Is(Outcome::Available), taken_with };
            self.runs.insert(held_to + 1, free);
        }
        taking.take(first, held_to, 1);
    }

    /// Reacquires the available records of a previously acquired range. Records with a high delivery count are handed
    /// out in ever smaller groups, and alone on the last attempt, so that a poison record does not exhaust the
    /// deliveries of others. Returns whether acquisition may continue after this range.
    fn take_again(&mut self, taking: &mut Acquisition<'_>, first: i64, last: i64) -> bool {
        let limit = taking.limits.deliveries_max;
        let throttled_from = THROTTLED_FROM.max(limit.saturating_add(1) / 2);
        let free: Vec<(i64, i16)> =
            self.within(first, last).filter(|(_, run)| run.is_free()).map(|(first, run)| (first, run.count)).collect();
        let is_throttled = free.iter().any(|(_, count)| *count >= throttled_from);
        if is_throttled && !taking.taken.is_empty() {
            return false;
        }
        let (mut taken, mut part) = (0, None);
        for (first, count) in free {
            let is_last_attempt = limit > 2 && count == limit - 1;
            if is_last_attempt && taken > 0 {
                break;
            }
            let run = &self.runs[&first];
            let len = run.last - first + 1;
            if count >= throttled_from && part.is_none() {
                let (begin, end) = run.taken_with;
                let halved = u32::from(count.abs_diff(throttled_from)) + 1;
                part = Some(((end - begin + 1) >> halved.min(62)).max(1));
            }
            let mut allowed = if is_last_attempt { 1 } else { len };
            if taking.wish.mode == AcquireMode::RecordLimit {
                allowed = allowed.min(taking.left);
            }
            allowed = part.map_or(allowed, |part: i64| allowed.min((part - taken).max(1)));
            self.cut(first + allowed);
            self.hold_again(taking, first);
            taken += allowed;
            let is_full = taking.wish.mode == AcquireMode::RecordLimit && taking.left <= 0;
            if allowed < len || is_last_attempt || is_full || part.is_some_and(|part| taken >= part) {
                break;
            }
        }
        !(is_throttled && taken > 0)
    }

    fn hold_again(&mut self, taking: &mut Acquisition<'_>, first: i64) {
        let Some(run) = self.runs.get_mut(&first) else { return };
        run.count = run.count.saturating_add(1);
        run.state = State::Held(taking.lock.clone());
        let (last, count) = (run.last, run.count);
        match taking.taken.last_mut() {
            Some(before) if before.last + 1 == first && before.count == count && before.first >= run.taken_with.0 => {
                before.last = last;
                taking.left -= last - first + 1;
            }
            _ => taking.take(first, last, count),
        }
    }

    /// Archives records of aborted transactions and removes them from `taken`.
    fn without_aborted(&mut self, taken: Vec<Acquired>, log: &[LogBatch]) -> Vec<Acquired> {
        let mut left = taken;
        for batch in log.iter().filter(|batch| batch.is_aborted) {
            let mut rest = Vec::with_capacity(left.len() + 1);
            for one in left {
                let (first, last) = (one.first.max(batch.first), one.last.min(batch.last));
                if first > last {
                    rest.push(one);
                    continue;
                }
                self.within(first, last).for_each(|(_, run)| run.state = State::Is(Outcome::Archived));
                rest.extend((one.first < first).then(|| Acquired { last: first - 1, ..one }));
                rest.extend((last < one.last).then(|| Acquired { first: last + 1, ..one }));
            }
            left = rest;
        }
        self.advance();
        left
    }
}

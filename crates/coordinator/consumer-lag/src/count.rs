//! How many records a group has left in a partition.

use crate::walk::Readable;
use types::Timestamp;

/// The offsets of a partition's log, as its leader knows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// The first offset that can be read.
    pub start: i64,
    /// The last stable offset: where readers of committed records stop.
    pub stable_end: i64,
    /// The high watermark.
    pub end: i64,
}

/// Whether a group's place in a partition is known, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// An offset is committed.
    Committed,
    /// None is. Where a reader begins is its own setting, so the records count from the log's start.
    NothingCommitted,
    /// A negative offset is committed, as kafkajs does to have its readers begin at one of the log's ends.
    ReaderDecides,
    /// The commit is after the log's end: there is nothing to read until the log gets there.
    PastEnd,
    /// The partition has no leader, or it does not answer.
    Unreachable,
}

impl State {
    /// Its name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Committed => "committed",
            State::NothingCommitted => "nothing_committed",
            State::ReaderDecides => "reader_decides",
            State::PastEnd => "past_end",
            State::Unreachable => "unreachable",
        }
    }
}

/// The records that a group has left in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// Whether the group's place is known.
    pub state: State,
    /// Records that a reader of committed records still gets; `None` when the partition cannot be reached.
    pub records: Option<u64>,
    /// There may be fewer: too many to look at each batch, and some are markers or were compacted away.
    pub at_most: bool,
    /// Offsets that were deleted before the group read them.
    pub lost: u64,
    /// Offsets after the start of the first open transaction, which nobody can read yet.
    pub in_transactions: u64,
    /// The timestamp of the first record that is left, where it is known.
    pub oldest: Option<Timestamp>,
}

impl Count {
    /// A partition of which nothing is known.
    pub const UNREACHABLE: Count =
        Count { state: State::Unreachable, records: None, at_most: false, lost: 0, in_transactions: 0, oldest: None };

    /// How long the first record that is left has been waiting, in ms; 0 when none is left, `None` when that is not
    /// known. A producer's clock may be ahead of ours: then it is 0, too.
    #[must_use]
    pub fn waiting_ms(&self, now: Timestamp) -> Option<u64> {
        match (self.records?, self.oldest) {
            (0, _) => Some(0),
            (_, Some(oldest)) => Some(u64::try_from(now.0.saturating_sub(oldest.0)).unwrap_or(0)),
            (_, None) => None,
        }
    }
}

fn offsets(from: i64, to: i64) -> u64 {
    u64::try_from(to.saturating_sub(from)).unwrap_or(0)
}

/// The offset that a group reads next: its commit, or the log's start where that is later or nothing is committed.
#[must_use]
pub fn begin(committed: Option<i64>, log: &Log) -> i64 {
    committed.unwrap_or(log.start).max(log.start)
}

/// Counts the records that a group has left. `readable` is the outcome of a [`crate::Walk`] from [`begin`] on; without
/// it the offsets count, as at most so many records. A share group is `done` with so many records after its offset.
#[must_use]
pub fn count(committed: Option<i64>, log: &Log, readable: Option<&Readable>, done: u64) -> Count {
    let state = match committed {
        None => State::NothingCommitted,
        Some(offset) if offset < 0 => State::ReaderDecides,
        Some(offset) if offset > log.end => State::PastEnd,
        Some(_) => State::Committed,
    };
    let from = begin(committed, log);
    let left = offsets(from, log.stable_end);
    let (records, at_most, oldest) = match readable {
        _ if left == 0 => (0, false, None),
        Some(readable) => (readable.records.min(left), readable.at_most, readable.oldest),
        None => (left, true, None),
    };
    let records = records.saturating_sub(done);
    Count {
        state,
        records: Some(records),
        at_most: records > 0 && (at_most || state == State::ReaderDecides),
        lost: committed.filter(|offset| *offset >= 0).map_or(0, |offset| offsets(offset, log.start)),
        in_transactions: offsets(from.max(log.stable_end), log.end),
        oldest: oldest.filter(|_| records > 0),
    }
}

#[cfg(test)]
mod tests {
    use super::{Count, Log, State, begin, count};
    use crate::walk::Readable;
    use types::Timestamp;

    const LOG: Log = Log { start: 0, stable_end: 100, end: 100 };

    fn all(records: u64) -> Readable {
        Readable { records, at_most: false, oldest: Some(Timestamp(5)) }
    }

    /// Records left, lost and in open transactions.
    fn numbers(count: Count) -> (Option<u64>, u64, u64) {
        (count.records, count.lost, count.in_transactions)
    }

    #[test]
    fn a_group_has_left_what_it_can_read() {
        assert_eq!(numbers(count(Some(40), &LOG, Some(&all(60)), 0)), (Some(60), 0, 0));
        let cut = Log { start: 80, ..LOG };
        assert_eq!(begin(Some(50), &cut), 80);
        assert_eq!(numbers(count(Some(50), &cut, Some(&all(20)), 0)), (Some(20), 30, 0));
        let emptied = Log { start: 100, ..LOG };
        assert_eq!(numbers(count(Some(50), &emptied, None, 0)), (Some(0), 50, 0));
        let open = Log { stable_end: 10, end: 40, start: 0 };
        assert_eq!(numbers(count(Some(10), &open, None, 0)), (Some(0), 0, 30));
        // A reader of uncommitted records has gone on.
        assert_eq!(numbers(count(Some(35), &open, None, 0)), (Some(0), 0, 5));
        assert_eq!(numbers(count(None, &LOG, Some(&all(100)), 0)), (Some(100), 0, 0));
        assert_eq!(numbers(count(Some(0), &LOG, Some(&all(100)), 30)), (Some(70), 0, 0), "a share group");
    }

    #[test]
    fn no_count_is_negative_and_each_odd_commit_has_its_state() {
        let past = count(Some(100), &Log { start: 0, stable_end: 10, end: 10 }, None, 0);
        assert_eq!((past.state, numbers(past)), (State::PastEnd, (Some(0), 0, 0)));
        for committed in [-1, -2, i64::MIN] {
            let negative = count(Some(committed), &LOG, Some(&all(100)), 0);
            assert_eq!((negative.state, negative.records, negative.at_most), (State::ReaderDecides, Some(100), true));
            assert_eq!(negative.lost, 0);
        }
        assert_eq!(count(Some(i64::MAX), &LOG, None, u64::MAX).records, Some(0));
    }

    #[test]
    fn waiting_time_is_that_of_the_first_record_left() {
        let behind = count(Some(40), &LOG, Some(&all(60)), 0);
        assert_eq!(behind.waiting_ms(Timestamp(1_005)), Some(1_000));
        assert_eq!(behind.waiting_ms(Timestamp(1)), Some(0), "the producer's clock is ahead");
        assert_eq!(count(Some(100), &LOG, None, 0).waiting_ms(Timestamp(9)), Some(0));
        assert_eq!(count(Some(40), &LOG, None, 0).waiting_ms(Timestamp(9)), None);
        assert_eq!(Count::UNREACHABLE.waiting_ms(Timestamp(9)), None);
    }
}

//! The offsets at which leader epochs begin in the log. Elections and replication need to know nothing else about the
//! log.
//!
//! Invariants: both the epochs and their first offsets ascend; after a truncation every first offset is below the log
//! end.

use types::{LeaderEpoch, Offset};

/// A leader epoch and the offset at which it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochEnd {
    /// The epoch; [`LeaderEpoch::NONE`] for an empty log.
    pub epoch: LeaderEpoch,
    /// The offset after the last record of the epoch.
    pub end: Offset,
}

impl EpochEnd {
    /// The end of a log without records.
    pub const NOTHING: EpochEnd = EpochEnd { epoch: LeaderEpoch::NONE, end: Offset::ZERO };
}

/// The epochs of a log, each with its first offset, and the log end offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEpochs {
    /// The last record before the log's first one: only a snapshot holds it.
    floor: EpochEnd,
    starts: Vec<(LeaderEpoch, Offset)>,
    end: Offset,
}

impl LogEpochs {
    /// Describes a log that follows the record that `floor` ends with, and itself ends at `end`. `starts` has the first
    /// offset of each of its epochs.
    ///
    /// # Panics
    /// When the epochs or the offsets do not ascend: then the log is damaged, or was read wrongly.
    #[must_use]
    pub fn new(floor: EpochEnd, starts: impl IntoIterator<Item = (LeaderEpoch, Offset)>, end: Offset) -> Self {
        let mut epochs = Self { floor, starts: Vec::new(), end };
        for (epoch, start) in starts {
            epochs.begin(epoch, start);
        }
        epochs
    }

    /// The last record before the log's first one.
    #[must_use]
    pub fn floor(&self) -> EpochEnd {
        self.floor
    }

    /// The log end offset: that of the next record.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.end
    }

    /// The epoch of the last record, and the log end offset. Votes compare these two, the epoch first: a candidate
    /// whose log is behind gets no vote (R18).
    #[must_use]
    pub fn last(&self) -> EpochEnd {
        EpochEnd { epoch: self.starts.last().map_or(self.floor.epoch, |(epoch, _)| *epoch), end: self.end }
    }

    /// The first offset of an epoch, as far as the log goes back.
    #[must_use]
    pub fn start_of(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let found = self.starts.iter().rev().find(|(known, _)| *known == epoch).map(|(_, start)| *start);
        found.or((self.floor.epoch == epoch && epoch != LeaderEpoch::NONE).then_some(self.floor.end))
    }

    /// Finds the newest epoch that is not newer than `epoch`, and its end, as OffsetForLeaderEpoch does. When every
    /// record is of a newer epoch, the result is the [`LogEpochs::floor`]'s epoch and the log start.
    #[must_use]
    pub fn end_of(&self, epoch: LeaderEpoch) -> EpochEnd {
        let after = self.starts.partition_point(|(known, _)| *known <= epoch);
        let end = self.starts.get(after).map_or(self.end, |(_, start)| *start);
        match after.checked_sub(1) {
            Some(at) => EpochEnd { epoch: self.starts[at].0, end },
            None => EpochEnd { epoch: self.floor.epoch, end },
        }
    }

    /// Notes that a batch of `epoch` was appended; the log now ends at `end`.
    pub(crate) fn append(&mut self, epoch: LeaderEpoch, end: Offset) {
        assert!(end > self.end, "a batch must extend the log: it ends at {end}, the log at {}", self.end);
        self.begin(epoch, self.end);
        self.end = end;
    }

    /// Notes that the log was truncated to `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.end = self.end.min(end);
        self.starts.retain(|(_, start)| *start < end);
    }

    /// Notes that the records up to the one that `floor` ends with were removed from the log's beginning.
    pub(crate) fn trim(&mut self, floor: EpochEnd) {
        if floor.end > self.floor.end {
            self.floor = floor;
            // An epoch that goes on after the floor is the floor's.
            self.starts.retain(|(epoch, start)| *start >= floor.end && *epoch > floor.epoch);
        }
    }

    fn begin(&mut self, epoch: LeaderEpoch, start: Offset) {
        if let Some((last, at)) = self.starts.last() {
            if *last == epoch {
                return;
            }
            assert!(*last < epoch && *at <= start, "epoch {epoch} at {start} after epoch {last} at {at}");
        }
        if epoch > self.floor.epoch {
            self.starts.push((epoch, start));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{EpochEnd, LogEpochs};
    use types::{LeaderEpoch, Offset};

    fn end(epoch: i32, end: i64) -> EpochEnd {
        EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) }
    }

    fn epochs() -> LogEpochs {
        LogEpochs::new(EpochEnd::NOTHING, [(LeaderEpoch(1), Offset(0)), (LeaderEpoch(4), Offset(5))], Offset(9))
    }

    #[test]
    fn an_epoch_ends_where_the_next_begins_and_cut_epochs_are_gone() {
        let mut log = epochs();
        assert_eq!(log.end_of(LeaderEpoch(0)), end(-1, 0));
        assert_eq!(log.end_of(LeaderEpoch(1)), end(1, 5));
        assert_eq!(log.end_of(LeaderEpoch(3)), end(1, 5));
        assert_eq!(log.end_of(LeaderEpoch(7)), end(4, 9));
        log.truncate(Offset(5));
        assert_eq!(log.last(), end(1, 5));
        log.append(LeaderEpoch(6), Offset(6));
        assert_eq!(log.end_of(LeaderEpoch(6)), end(6, 6));
    }

    #[test]
    fn a_log_without_its_beginning_knows_the_epoch_before_it() {
        let mut log = epochs();
        log.trim(end(1, 3));
        assert_eq!((log.end_of(LeaderEpoch(1)), log.last()), (end(1, 5), end(4, 9)));
        log.trim(end(4, 9));
        assert_eq!((log.last(), log.floor()), (end(4, 9), end(4, 9)));
        log.append(LeaderEpoch(4), Offset(12));
        log.append(LeaderEpoch(5), Offset(13));
        assert_eq!((log.end_of(LeaderEpoch(4)), log.last()), (end(4, 12), end(5, 13)));
        log.truncate(Offset(9));
        assert_eq!(log.last(), end(4, 9), "a vote is decided by the epoch of a record that only a snapshot has");
    }
}

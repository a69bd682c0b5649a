//! The start offset of each leader epoch in the log. This is all that elections and replication need to know about the
//! log.
//!
//! Invariants: epochs and their start offsets are ascending; after a truncation, every start offset is below the log
//! end offset.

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
    /// The end of an empty log.
    pub const NOTHING: EpochEnd = EpochEnd { epoch: LeaderEpoch::NONE, end: Offset::ZERO };
}

/// The epochs of a log, each with its first offset, and the log end offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEpochs {
    /// The epoch and end offset just before the log start. That record exists only in a snapshot.
    floor: EpochEnd,
    starts: Vec<(LeaderEpoch, Offset)>,
    end: Offset,
}

impl LogEpochs {
    /// Creates the epoch history of a log that starts at `floor` and ends at `end`. `starts` gives the start offset of
    /// each epoch.
    ///
    /// # Panics
    /// Panics if the epochs or offsets are not ascending, which means that the log is corrupt or was misread.
    #[must_use]
    pub fn new(floor: EpochEnd, starts: impl IntoIterator<Item = (LeaderEpoch, Offset)>, end: Offset) -> Self {
        let mut epochs = Self { floor, starts: Vec::new(), end };
        for (epoch, start) in starts {
            epochs.begin(epoch, start);
        }
        epochs
    }

    /// Returns the epoch and end offset just before the log start.
    #[must_use]
    pub fn floor(&self) -> EpochEnd {
        self.floor
    }

    /// Returns the log end offset.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.end
    }

    /// Returns the last record's epoch and the log end offset. Elections compare this pair, epoch first: a candidate
    /// whose log is behind is denied the vote.
    #[must_use]
    pub fn last(&self) -> EpochEnd {
        EpochEnd { epoch: self.starts.last().map_or(self.floor.epoch, |(epoch, _)| *epoch), end: self.end }
    }

    /// Returns an epoch's start offset, clamped to the log start offset.
    #[must_use]
    pub fn start_of(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let found = self.starts.iter().rev().find(|(known, _)| *known == epoch).map(|(_, start)| *start);
        found.or((self.floor.epoch == epoch && epoch != LeaderEpoch::NONE).then_some(self.floor.end))
    }

    /// Returns the largest epoch that is at most `epoch`, with its end offset, like OffsetForLeaderEpoch. If all
    /// records have a later epoch, returns the epoch of [`LogEpochs::floor`] and the log start offset.
    #[must_use]
    pub fn end_of(&self, epoch: LeaderEpoch) -> EpochEnd {
        let after = self.starts.partition_point(|(known, _)| *known <= epoch);
        let end = self.starts.get(after).map_or(self.end, |(_, start)| *start);
        match after.checked_sub(1) {
            Some(at) => EpochEnd { epoch: self.starts[at].0, end },
            None => EpochEnd { epoch: self.floor.epoch, end },
        }
    }

    /// Records the append of a batch of `epoch` that ends at `end`.
    pub(crate) fn append(&mut self, epoch: LeaderEpoch, end: Offset) {
        assert!(end > self.end, "a batch must extend the log: it ends at {end}, the log at {}", self.end);
        self.begin(epoch, self.end);
        self.end = end;
    }

    /// Records a truncation to `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.end = self.end.min(end);
        self.starts.retain(|(_, start)| *start < end);
    }

    /// Records that the log start offset advanced to `floor`.
    pub(crate) fn trim(&mut self, floor: EpochEnd) {
        if floor.end > self.floor.end {
            self.floor = floor;
            // An epoch that spans the floor is represented by the floor itself.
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
    fn epoch_ends_at_next_epoch_and_truncation_removes_epochs() {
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
    fn trimmed_log_remembers_the_epoch_before_its_start() {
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

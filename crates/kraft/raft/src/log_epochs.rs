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
    pub const EMPTY: EpochEnd = EpochEnd {
        epoch: LeaderEpoch::NONE,
        end: Offset::ZERO,
    };
}

/// The epochs of a log, each with its first offset, and the log end offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEpochs {
    /// The epoch and end offset of the last record before the log start offset. That record is no longer in the log;
    /// only a snapshot covers it.
    epoch_before_start: EpochEnd,
    epoch_starts: Vec<(LeaderEpoch, Offset)>,
    end: Offset,
}

impl LogEpochs {
    /// Creates the epoch history of a log. `epoch_before_start` holds the log start offset and the epoch of the record
    /// before it. `starts` gives the start offset of each epoch, and `end` is the log end offset.
    ///
    /// # Panics
    /// Panics if the epochs or offsets are not ascending, which means that the log is corrupt or was misread.
    #[must_use]
    pub fn new(
        epoch_before_start: EpochEnd,
        starts: impl IntoIterator<Item = (LeaderEpoch, Offset)>,
        end: Offset,
    ) -> Self {
        let mut epochs = Self {
            epoch_before_start,
            epoch_starts: Vec::new(),
            end,
        };
        for (epoch, start) in starts {
            epochs.start_epoch(epoch, start);
        }
        epochs
    }

    /// Returns the log start offset, paired with the epoch of the record just before it.
    #[must_use]
    pub fn epoch_before_start(&self) -> EpochEnd {
        self.epoch_before_start
    }

    /// Returns the log end offset.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.end
    }

    /// Returns the last record's epoch and the log end offset. Elections compare this pair, epoch first: a candidate
    /// whose log is behind is denied the vote.
    #[must_use]
    pub fn last_epoch_end(&self) -> EpochEnd {
        EpochEnd {
            epoch: self
                .epoch_starts
                .last()
                .map_or(self.epoch_before_start.epoch, |(epoch, _)| *epoch),
            end: self.end,
        }
    }

    /// Returns what [`LogEpochs::last_epoch_end`] would return if the log ended at `end`, or `None` if `end` is below
    /// the log start offset.
    #[must_use]
    pub fn epoch_ending_at(&self, end: Offset) -> Option<EpochEnd> {
        if end < self.epoch_before_start.end {
            return None;
        }

        let epoch = match self.epoch_starts.iter().rfind(|(_, start)| *start < end) {
            Some((epoch, _)) => *epoch,
            None => self.epoch_before_start.epoch,
        };
        Some(EpochEnd { epoch, end })
    }

    /// Returns an epoch's start offset, clamped to the log start offset.
    #[must_use]
    pub fn epoch_start(&self, epoch: LeaderEpoch) -> Option<Offset> {
        for &(listed_epoch, start) in self.epoch_starts.iter().rev() {
            if listed_epoch == epoch {
                return Some(start);
            }
        }

        let began_before_log_start =
            epoch == self.epoch_before_start.epoch && epoch != LeaderEpoch::NONE;
        began_before_log_start.then_some(self.epoch_before_start.end)
    }

    /// Returns the largest epoch in the log that is at most `epoch`, with its end offset, as OffsetForLeaderEpoch does.
    /// If every record has a later epoch, returns [`LogEpochs::epoch_before_start`]: the log start offset and the epoch
    /// of the record before it.
    #[must_use]
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> EpochEnd {
        let later_index = self
            .epoch_starts
            .partition_point(|(listed_epoch, _)| *listed_epoch <= epoch);
        let (earlier_epochs, later_epochs) = self.epoch_starts.split_at(later_index);

        let epoch = match earlier_epochs.last() {
            Some((epoch, _)) => *epoch,
            None => self.epoch_before_start.epoch,
        };
        let end = match later_epochs.first() {
            Some((_, start)) => *start,
            None => self.end,
        };
        EpochEnd { epoch, end }
    }

    /// Updates the history after a batch was appended. `epoch` is the batch's leader epoch, and `end` is the new log
    /// end offset.
    pub(crate) fn append(&mut self, epoch: LeaderEpoch, end: Offset) {
        assert!(
            end > self.end,
            "an appended batch must advance the log end offset: the batch ends at {end}, but the log already ends at {}",
            self.end
        );
        self.start_epoch(epoch, self.end);
        self.end = end;
    }

    /// Records a truncation to `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.end = self.end.min(end);
        self.epoch_starts.retain(|(_, start)| *start < end);
    }

    /// Records that the log start offset advanced to `floor.end`. `floor.epoch` is the epoch of the last record that
    /// was deleted.
    pub(crate) fn advance_start(&mut self, floor: EpochEnd) {
        if floor.end > self.epoch_before_start.end {
            self.epoch_before_start = floor;
            // An epoch that began before the new log start offset needs no entry, because `epoch_before_start` now
            // describes it.
            self.epoch_starts
                .retain(|(epoch, start)| *start >= floor.end && *epoch > floor.epoch);
        }
    }

    fn start_epoch(&mut self, epoch: LeaderEpoch, start: Offset) {
        if let Some(&(last_epoch, last_start)) = self.epoch_starts.last() {
            if last_epoch == epoch {
                return;
            }
            assert!(
                last_epoch < epoch && last_start <= start,
                "epochs must be ascending: epoch {epoch} at offset {start} follows epoch {last_epoch} at offset \
                 {last_start}"
            );
        }

        if epoch > self.epoch_before_start.epoch {
            self.epoch_starts.push((epoch, start));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{EpochEnd, LogEpochs};
    use types::{LeaderEpoch, Offset};

    fn epoch_end(epoch: i32, end: i64) -> EpochEnd {
        EpochEnd {
            epoch: LeaderEpoch(epoch),
            end: Offset(end),
        }
    }

    fn sample_log_epochs() -> LogEpochs {
        LogEpochs::new(
            EpochEnd::EMPTY,
            [(LeaderEpoch(1), Offset(0)), (LeaderEpoch(4), Offset(5))],
            Offset(9),
        )
    }

    #[test]
    fn epoch_ends_where_the_next_epoch_starts() {
        let mut log = sample_log_epochs();
        assert_eq!(log.epoch_end(LeaderEpoch(0)), epoch_end(-1, 0));
        assert_eq!(log.epoch_end(LeaderEpoch(1)), epoch_end(1, 5));
        assert_eq!(log.epoch_end(LeaderEpoch(3)), epoch_end(1, 5));
        assert_eq!(log.epoch_end(LeaderEpoch(7)), epoch_end(4, 9));
        log.truncate(Offset(5));
        assert_eq!(log.last_epoch_end(), epoch_end(1, 5));
        log.append(LeaderEpoch(6), Offset(6));
        assert_eq!(log.epoch_end(LeaderEpoch(6)), epoch_end(6, 6));
    }

    #[test]
    fn only_an_epoch_with_records_has_a_start() {
        let mut log = sample_log_epochs();
        assert_eq!(log.epoch_start(LeaderEpoch::NONE), None);
        assert_eq!(log.epoch_start(LeaderEpoch(4)), Some(Offset(5)));

        log.advance_start(epoch_end(4, 9));
        assert_eq!(log.epoch_start(LeaderEpoch(4)), Some(Offset(9)));
        assert_eq!(log.epoch_start(LeaderEpoch(5)), None);
    }

    #[test]
    fn epoch_before_log_start_is_retained_when_log_start_advances() {
        let mut log = sample_log_epochs();
        log.advance_start(epoch_end(1, 3));
        assert_eq!(
            (log.epoch_end(LeaderEpoch(1)), log.last_epoch_end()),
            (epoch_end(1, 5), epoch_end(4, 9))
        );
        log.advance_start(epoch_end(4, 9));
        assert_eq!(
            (log.last_epoch_end(), log.epoch_before_start()),
            (epoch_end(4, 9), epoch_end(4, 9))
        );
        log.append(LeaderEpoch(4), Offset(12));
        log.append(LeaderEpoch(5), Offset(13));
        assert_eq!(
            (log.epoch_end(LeaderEpoch(4)), log.last_epoch_end()),
            (epoch_end(4, 12), epoch_end(5, 13))
        );
        log.truncate(Offset(9));
        assert_eq!(
            log.last_epoch_end(),
            epoch_end(4, 9),
            "the last epoch, which decides votes, should come from the snapshot"
        );
    }
}

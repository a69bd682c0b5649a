//! The leader epoch history of a log. It is used to tell the log's records apart from divergent records that a former
//! leader uploaded.

use crate::RemoteSegment;
use types::{LeaderEpoch, Offset};

/// The only version of the `leader-epoch-checkpoint` format.
const CHECKPOINT_VERSION: &str = "0";

/// The start offset of each leader epoch of a log, oldest first. Epochs before the first entry are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochHistory(Vec<(LeaderEpoch, Offset)>);

impl LeaderEpochHistory {
    /// Creates a history from entries with ascending epochs and offsets.
    #[must_use]
    pub fn new(entries: Vec<(LeaderEpoch, Offset)>) -> LeaderEpochHistory {
        LeaderEpochHistory(entries)
    }

    /// Parses a `leader-epoch-checkpoint` file: a version, a count, and one line per epoch. Returns `None` if it is
    /// malformed.
    #[must_use]
    pub fn from_checkpoint(text: &[u8]) -> Option<LeaderEpochHistory> {
        if text.is_empty() {
            return Some(LeaderEpochHistory::default());
        }

        let mut lines = std::str::from_utf8(text).ok()?.lines();
        let version = lines.next()?;
        let count: usize = lines.next()?.parse().ok()?;

        let mut entries = Vec::new();
        for line in lines {
            let (epoch, start) = line.split_once(' ')?;
            let epoch = LeaderEpoch(epoch.parse().ok()?);
            let start = Offset(start.trim().parse().ok()?);
            entries.push((epoch, start));
        }

        if version != CHECKPOINT_VERSION || entries.len() != count {
            return None;
        }
        Some(LeaderEpochHistory(entries))
    }

    /// Returns all entries.
    #[must_use]
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.0
    }

    /// Returns the epoch in which the record at `offset` was appended.
    #[must_use]
    pub fn epoch_for_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.0
            .iter()
            .rev()
            .find(|(_, start)| *start <= offset)
            .map(|(epoch, _)| *epoch)
    }

    /// Returns the leader epochs of the records from `first` to `last`, each with its start offset. As in remote
    /// segment metadata, the start offset of the first epoch is set to `first`.
    #[must_use]
    pub fn epochs_between(&self, first: Offset, last: Offset) -> Vec<(LeaderEpoch, Offset)> {
        let mut epochs = Vec::new();
        if let Some(epoch) = self.epoch_for_offset(first) {
            epochs.push((epoch, first));
        }

        for &(epoch, start) in &self.0 {
            if start > first && start <= last {
                epochs.push((epoch, start));
            }
        }
        epochs
    }

    /// Returns whether a remote segment's leader epochs match this history. Records older than the first entry of the
    /// history are not compared.
    #[must_use]
    pub fn matches_segment(&self, segment: &RemoteSegment) -> bool {
        let Some((_, known_from)) = self.0.first() else {
            return false;
        };

        let from = segment.first_offset.max(*known_from);
        if from > segment.last_offset {
            return false;
        }

        let segment_history = LeaderEpochHistory(segment.epochs.clone());
        let segment_epochs = segment_history.epochs_between(from, segment.last_offset);
        segment_epochs == self.epochs_between(from, segment.last_offset)
    }

    /// Returns the offset up to which a remote segment has the records of this log, or `None` if it has none of them.
    /// Records older than the first entry of the history are not compared.
    #[must_use]
    pub fn matching_end(&self, segment: &RemoteSegment) -> Option<Offset> {
        let (_, known_from) = self.0.first()?;
        let from = segment.first_offset.max(*known_from);

        let segment_history = LeaderEpochHistory(segment.epochs.clone());
        let differs_at = |offset: &Offset| {
            self.epoch_for_offset(*offset) != segment_history.epoch_for_offset(*offset)
        };

        // The histories differ from the start, or begin to differ where one of them starts an epoch.
        let epoch_starts = self
            .0
            .iter()
            .chain(&segment.epochs)
            .map(|(_, start)| *start);
        let first_difference = epoch_starts
            .chain([from])
            .filter(|offset| (from..=segment.last_offset).contains(offset))
            .filter(differs_at)
            .min();

        let end = first_difference.unwrap_or(segment.end_offset());
        if end > from { Some(end) } else { None }
    }
}

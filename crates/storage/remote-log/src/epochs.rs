//! The leader epochs of a log: they tell its records from those of a leader that was replaced.

use crate::RemoteSegment;
use types::{LeaderEpoch, Offset};

/// Where each leader epoch of a log began, oldest first. Below the first entry nothing is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Vec<(LeaderEpoch, Offset)>);

impl Lineage {
    /// From entries whose epochs and offsets ascend.
    #[must_use]
    pub fn new(entries: Vec<(LeaderEpoch, Offset)>) -> Lineage {
        Lineage(entries)
    }

    /// All entries.
    #[must_use]
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.0
    }

    /// The epoch that the record at `offset` was appended in.
    #[must_use]
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.0.iter().rev().find(|(_, start)| *start <= offset).map(|(epoch, _)| *epoch)
    }

    /// The epochs of the records from `first` to `last`, as a segment's metadata has them: the first one begins at
    /// `first`.
    #[must_use]
    pub fn between(&self, first: Offset, last: Offset) -> Vec<(LeaderEpoch, Offset)> {
        let mut found: Vec<(LeaderEpoch, Offset)> =
            self.epoch_of(first).map(|epoch| (epoch, first)).into_iter().collect();
        found.extend(self.0.iter().filter(|(_, start)| *start > first && *start <= last));
        found
    }

    /// Whether a copied segment holds this log's records, as far back as the epochs are known.
    #[must_use]
    pub fn has(&self, segment: &RemoteSegment) -> bool {
        let Some((_, known_from)) = self.0.first() else { return false };
        let from = segment.first.max(*known_from);
        if from > segment.last {
            return false;
        }
        let of_segment = Lineage(segment.epochs.clone()).between(from, segment.last);
        of_segment == self.between(from, segment.last)
    }
}

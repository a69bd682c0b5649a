//! Rewinds a share-partition whose log was truncated, as after an unclean election.
//!
//! A share-partition's state refers to the log of the leader that last read it. Later leaders reuse the offsets of any
//! records that they lack, and the group would skip the new records at those offsets. A leader therefore sends its
//! leader epoch history when it reads the state, and the coordinator drops the state from the offset at which the next
//! epoch starts. After a clean election there is no such state, because groups consume only committed records.

use super::{SharePartitionState, ShareStateSummary};
use crate::StateBatch;
use crate::delivery_state::{ACKNOWLEDGED, ARCHIVED};
use types::{LeaderEpoch, Offset};

/// The maximum number of epochs in a history. Omitting older epochs never causes a needless rewind.
const EPOCHS_MAX: usize = 1_024;
/// The encoded size of an epoch and its start offset.
const ENTRY_BYTES: usize = 12;

/// The start offsets of the latest leader epochs in a partition leader's log, oldest first. Empty if the leader did not
/// send them, like a Kafka broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochStarts(Vec<(LeaderEpoch, Offset)>);

impl LeaderEpochStarts {
    /// Creates the history from entries in ascending order.
    #[must_use]
    pub fn new(entries: &[(LeaderEpoch, Offset)]) -> Self {
        Self(entries[entries.len().saturating_sub(EPOCHS_MAX)..].to_vec())
    }

    /// Encodes the history as the value of a tagged field.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let entry = |(epoch, start): &(LeaderEpoch, Offset)| {
            epoch
                .0
                .to_be_bytes()
                .into_iter()
                .chain(start.0.to_be_bytes())
        };
        self.0.iter().flat_map(entry).collect()
    }

    /// Decodes the result of [`LeaderEpochStarts::to_bytes`]. Ignores incomplete entries and negative offsets.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let entries = bytes
            .chunks(ENTRY_BYTES)
            .take(EPOCHS_MAX)
            .filter_map(|entry| {
                let (epoch, rest) = entry.split_first_chunk()?;
                let start = i64::from_be_bytes(*rest.first_chunk()?);
                (start >= 0).then_some((LeaderEpoch(i32::from_be_bytes(*epoch)), Offset(start)))
            });
        Self(entries.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Describes the rewind of a share-partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareRewind {
    /// The start offset before the rewind.
    pub previous_start: i64,
    /// The offset at which the log was truncated. All records from this offset on are delivered as new records.
    pub truncation_offset: i64,
}

impl SharePartitionState {
    /// Returns the rewind that is needed if this state covers offsets that later epochs have reused.
    pub(super) fn required_rewind(&self, epochs: &LeaderEpochStarts) -> Option<ShareRewind> {
        let (_, end) = epochs
            .0
            .iter()
            .find(|(epoch, _)| epoch.0 > self.summary.leader_epoch)?;
        let state_end = self
            .batches
            .last()
            .map_or(self.summary.start, |last| last.last_offset + 1);
        let rewind = ShareRewind {
            previous_start: self.summary.start,
            truncation_offset: end.0,
        };
        (self.is_leader_epoch_confirmed && state_end > end.0).then_some(rewind)
    }

    /// Returns the summary and the record states without the offsets from `end` on.
    pub(super) fn truncated_to(&self, end: i64) -> (ShareStateSummary, Vec<StateBatch>) {
        let retained = self.batches.iter().filter(|batch| batch.first_offset < end);
        let batches: Vec<StateBatch> = retained
            .map(|batch| StateBatch {
                last_offset: batch.last_offset.min(end - 1),
                ..*batch
            })
            .collect();
        let complete = batches
            .iter()
            .filter(|batch| matches!(batch.state, ACKNOWLEDGED | ARCHIVED));
        let count: i64 = complete
            .map(|batch| batch.last_offset - batch.first_offset + 1)
            .sum();
        let complete_count = i32::try_from(count).unwrap_or(i32::MAX);
        (
            ShareStateSummary {
                start: self.summary.start.min(end),
                complete_count,
                ..self.summary
            },
            batches,
        )
    }
}

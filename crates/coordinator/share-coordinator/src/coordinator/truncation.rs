//! Rewinds a share-partition whose log was truncated, as after an unclean election.
//!
//! A share-partition's state refers to the log of the leader that last read it. Later leaders reuse the offsets of any
//! records that they lack, and the group would skip the new records at those offsets. A leader therefore sends its
//! leader epoch history when it reads the state, and the coordinator drops the state from the offset at which the next
//! epoch starts. After a clean election there is no such state, because groups consume only committed records.

use super::partition_state::{SharePartitionState, ShareStateSummary};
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
        let mut bytes = Vec::with_capacity(self.0.len() * ENTRY_BYTES);
        for (epoch, start) in &self.0 {
            bytes.extend(epoch.0.to_be_bytes());
            bytes.extend(start.0.to_be_bytes());
        }
        bytes
    }

    /// Decodes the result of [`LeaderEpochStarts::to_bytes`]. Ignores incomplete entries and negative offsets.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let entries = bytes.chunks(ENTRY_BYTES).take(EPOCHS_MAX);
        Self(entries.filter_map(Self::decode_entry).collect())
    }

    fn decode_entry(entry: &[u8]) -> Option<(LeaderEpoch, Offset)> {
        let (epoch, rest) = entry.split_first_chunk()?;
        let epoch = i32::from_be_bytes(*epoch);
        let start = i64::from_be_bytes(*rest.first_chunk()?);
        if start < 0 {
            return None;
        }

        Some((LeaderEpoch(epoch), Offset(start)))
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
        let (_, next_epoch_start) = epochs
            .0
            .iter()
            .find(|(epoch, _)| epoch.0 > self.summary.leader_epoch)?;
        let state_end = match self.batches.last() {
            Some(batch) => batch.last_offset + 1,
            None => self.summary.start,
        };
        if !self.is_leader_epoch_confirmed || state_end <= next_epoch_start.0 {
            return None;
        }

        Some(ShareRewind {
            previous_start: self.summary.start,
            truncation_offset: next_epoch_start.0,
        })
    }

    /// Returns the summary and the record states without the offsets from `end` on.
    pub(super) fn truncated_to(&self, end: i64) -> (ShareStateSummary, Vec<StateBatch>) {
        let mut batches = Vec::new();
        let mut complete_count: i64 = 0;
        for batch in &self.batches {
            if batch.first_offset >= end {
                continue;
            }

            let last_offset = batch.last_offset.min(end - 1);
            batches.push(StateBatch {
                last_offset,
                ..*batch
            });
            if matches!(batch.state, ACKNOWLEDGED | ARCHIVED) {
                complete_count += last_offset - batch.first_offset + 1;
            }
        }

        let summary = ShareStateSummary {
            start: self.summary.start.min(end),
            complete_count: i32::try_from(complete_count).unwrap_or(i32::MAX),
            ..self.summary
        };
        (summary, batches)
    }
}

//! The state that the share coordinator stores for one share-partition.

use crate::StateBatch;
use crate::delivery_state::{ACKNOWLEDGED, ARCHIVED};

/// A share-partition's progress, without per-record state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareStateSummary {
    /// The state epoch.
    pub state_epoch: i32,
    /// The epoch of the leader that last read or wrote the state.
    pub leader_epoch: i32,
    /// The first offset that is neither acknowledged nor archived, or
    /// [`UNINITIALIZED_START_OFFSET`](super::UNINITIALIZED_START_OFFSET) if there is no start offset yet.
    pub start: i64,
    /// The number of acknowledged or archived records after the start offset, or -1 if there is no start offset.
    pub complete_count: i32,
}

/// The state of one share-partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SharePartitionState {
    pub(super) snapshot_epoch: i32,
    pub(super) summary: ShareStateSummary,
    /// The highest leader epoch seen. It is kept when the share-partition's state is reset.
    pub(super) highest_leader_epoch: i32,
    /// Whether the summary's leader epoch is that of the leader that last read the state. After a reset it is only a
    /// placeholder, which says nothing about the log that the offsets refer to.
    pub(super) is_leader_epoch_confirmed: bool,
    pub(super) batches: Vec<StateBatch>,
    /// Updates since the last snapshot.
    pub(super) updates: u32,
}

impl SharePartitionState {
    /// Returns the summary with its start offset moved past the finished records that follow it.
    pub(super) fn progress(&self) -> ShareStateSummary {
        let mut summary = self.summary;

        for batch in &self.batches {
            let is_finished = [ACKNOWLEDGED, ARCHIVED].contains(&batch.state);
            if batch.first_offset != summary.start || !is_finished {
                break;
            }

            let count = i32::try_from(batch.last_offset + 1 - summary.start).unwrap_or(i32::MAX);
            summary.start = batch.last_offset + 1;
            summary.complete_count = summary.complete_count.saturating_sub(count).max(0);
        }
        summary
    }
}

//! The follower's side of a replication stream: appends the entries of its frames.

use super::{AwaitedRounds, LockedPartitionState, Partition};
use replication::Entry;
use std::sync::Arc;
use types::{LeaderEpoch, MonotonicTime, Offset, Timestamp};

/// What applies to all entries of one slot and frame.
#[derive(Clone, Copy, Debug)]
pub struct StreamedAppend {
    /// The leader epoch in which the partition joined the stream.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset that the leader believes this replica to have.
    pub log_start: Offset,
    /// The time on this node's wall clock.
    pub wall_time: Timestamp,
    /// The time on this node's monotonic clock.
    pub now: MonotonicTime,
}

/// What must happen before an appended entry may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamedDurability {
    /// Nothing.
    Stored,
    /// Nothing, because the log ends below the leader's high watermark. It is synced in the background.
    CatchingUp,
    /// The commit of a round that has been added to the [`AwaitedRounds`].
    Journaled,
    /// A commit of the partition's own.
    Unsynced,
}

impl Partition {
    /// Appends an entry of a stream. Returns `None` if the partition must leave the stream, without acknowledging the
    /// entry. The Fetch that follows then meets the same problem, and reports it.
    pub fn append_streamed(
        self: &Arc<Self>,
        entry: &Entry<'_>,
        context: &StreamedAppend,
        rounds: &mut AwaitedRounds,
    ) -> Option<StreamedDurability> {
        let bytes = entry.batches;
        if !bytes.is_empty() && !self.claim_replication_space(bytes.len()) {
            return None;
        }

        let state = self.lock();
        let is_continued = state.check_is_follower(context.leader_epoch).is_ok()
            && state.log.log_end() == entry.offsets.start
            && state.log.log_start() == context.log_start;
        if !is_continued {
            return None;
        }

        let finish = |state: &mut LockedPartitionState| {
            if state.log.log_end() != entry.offsets.end {
                return None;
            }

            state.on_fetch_success(context.now, bytes.len(), entry.high_watermark);
            Some(self.journal_as_follower(state, rounds))
        };
        let leader_offsets = (entry.high_watermark, Offset::ZERO);
        self.append_from_leader(state, bytes, leader_offsets, context.wall_time, finish)
            .ok()?
    }

    /// Adds a settled follower's new batches to the journal, if they must be synced before they are acknowledged.
    fn journal_as_follower(
        &self,
        state: &mut LockedPartitionState,
        rounds: &mut AwaitedRounds,
    ) -> StreamedDurability {
        if state.replica.is_catching_up() {
            return StreamedDurability::CatchingUp;
        }
        if state.replica.fetch_offset() == state.log.log_end() {
            return StreamedDurability::Stored;
        }

        let durable_end = state.replica.durable_end_offset();
        let Some(round) = state.log.journal(durable_end, || None) else {
            return StreamedDurability::Unsynced;
        };

        rounds.add(&self.dir_context.load().journal, round);
        StreamedDurability::Journaled
    }

    /// Returns whether this replica still follows in `epoch`, and may acknowledge the records below `end`.
    pub fn has_stored(&self, epoch: LeaderEpoch, end: Offset) -> bool {
        let mut state = self.lock();
        if state.check_is_follower(epoch).is_err() {
            return false;
        }

        state.settle();
        state.replica.committable_end_offset() >= end
    }
}

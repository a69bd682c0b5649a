//! Detects that the quorum has lost records that this node knows to be committed (RFC 0007).
//!
//! Raft never loses a committed record, but a restored backup or several replaced disks do. The node then emits
//! [`RaftOutput::MetadataLost`] instead of changing its log or its high watermark.
//!
//! A *position* is the epoch of a record and the offset after it. Two logs that share a position share all earlier
//! records, and within one log a later position never has a lower epoch.

use super::{Quorum, RaftOutput};
use crate::log_epochs::EpochEnd;
use crate::message::FetchResponse;
use types::{LeaderEpoch, MonotonicTime, NodeId, Offset};

/// The number of voter liveness timeouts for which an outdated leader is tolerated. A deposed leader resigns after one.
const OUTDATED_LEADER_TIMEOUTS: u32 = 4;
/// The number of responses that an outdated leader must also have sent. A paused process sends one or two.
const OUTDATED_LEADER_RESPONSES: u32 = 10;

/// A node that claims to lead an older epoch than that of a committed record.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutdatedLeader {
    pub(super) node: NodeId,
    epoch: LeaderEpoch,
    first_response_at: MonotonicTime,
    responses: u32,
}

impl Quorum {
    /// Restores a [`Quorum::committed_position`] from before the restart. Call this before the first step.
    pub fn restore_committed_position(&mut self, position: EpochEnd) {
        self.committed_before_start = position;

        if self.state.epoch < position.epoch {
            self.state.epoch = position.epoch;
            self.state.leader = None;
            self.state.voted = None;
            self.voted_for = None;
        }
    }

    /// Returns the position of the last committed record that this node has had on disk. It never decreases.
    #[must_use]
    pub fn committed_position(&self) -> EpochEnd {
        let end = self.high_watermark.min(self.durable_end_offset);
        match self.log.epoch_ending_at(end) {
            Some(position) => position.max(self.committed_before_start),
            None => self.committed_before_start,
        }
    }

    /// Returns whether the log or a snapshot has the records that were known to be committed before the restart.
    #[must_use]
    pub fn has_committed_records(&self) -> bool {
        let committed = self.committed_before_start;
        if committed.end <= self.log.epoch_before_start().end {
            return true;
        }

        committed.end <= self.log_end()
            && self.log.epoch_ending_at(committed.end) == Some(committed)
    }

    pub(super) fn report_metadata_loss(&self, out: &mut Vec<RaftOutput>) {
        out.push(RaftOutput::MetadataLost(self.committed_position()));
    }

    /// Returns whether truncating the log to `end` would remove a committed record.
    pub(super) fn truncation_loses_metadata(&self, end: Offset) -> bool {
        let removes_restored =
            self.has_committed_records() && end < self.committed_before_start.end;
        removes_restored || end < self.high_watermark
    }

    /// Returns whether the leader's committed `position` cannot be in the same log as this node's committed position.
    pub(super) fn conflicts_with_committed(&self, position: EpochEnd) -> bool {
        let committed = self.committed_position();
        match position.epoch.cmp(&committed.epoch) {
            std::cmp::Ordering::Less => position.end >= committed.end,
            std::cmp::Ordering::Equal => false,
            std::cmp::Ordering::Greater => position.end <= committed.end,
        }
    }

    /// Returns whether this follower's copy of the leader's log, committed up to `high_watermark`, should have this
    /// node's committed position and does not.
    pub(super) fn leader_lacks_committed_records(&self, high_watermark: Offset) -> bool {
        if self.has_committed_records() {
            return false;
        }
        let Some(position) = self.log.epoch_ending_at(high_watermark) else {
            return false;
        };

        let committed = self.committed_before_start;
        let is_past_committed = position.end >= committed.end || position.epoch > committed.epoch;
        let is_leaders_latest =
            position.epoch == self.state.epoch && position.end >= self.leader_high_watermark;
        is_past_committed || is_leaders_latest
    }

    /// Reports a loss if a node keeps leading an epoch that a majority has left. This node can never follow such a
    /// leader, so it would otherwise serve its old metadata indefinitely.
    pub(super) fn check_for_outdated_leader(
        &mut self,
        from: NodeId,
        response: &FetchResponse,
        out: &mut Vec<RaftOutput>,
    ) {
        if response.leader != Some(from) {
            return;
        }
        if response.epoch >= self.committed_position().epoch {
            self.outdated_leader = None;
            return;
        }

        let mut outdated = match self.outdated_leader {
            Some(tracked) if tracked.node == from && tracked.epoch == response.epoch => tracked,
            Some(_) | None => OutdatedLeader {
                node: from,
                epoch: response.epoch,
                first_response_at: self.now,
                responses: 0,
            },
        };
        outdated.responses = outdated.responses.saturating_add(1);
        self.outdated_leader = Some(outdated);

        // Neither condition suffices alone. A deposed leader responds until it resigns, and a paused process can send
        // a response or two at any later time.
        let tolerance = self.settings.timeouts.voter_liveness_timeout() * OUTDATED_LEADER_TIMEOUTS;
        let has_persisted = self.now >= outdated.first_response_at.plus(tolerance);
        if has_persisted && outdated.responses >= OUTDATED_LEADER_RESPONSES {
            self.report_metadata_loss(out);
        }
    }
}

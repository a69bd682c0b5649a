//! Restricts the votes of a node whose log may lack records that it has acknowledged (RFC 0007).
//!
//! Raft assumes that a voter keeps what it has acknowledged. A voter with a replaced disk or a damaged log does not, so
//! its vote could elect a leader that lacks committed records. Such a node is *catching up*. It fetches and
//! acknowledges records as usual, but votes, also for itself, only in two cases:
//!
//! - The candidate's log is empty, and this node knows of no record anywhere. This is a new cluster's first election.
//! - Every other voter has reported its log in a pre-vote request, and none is ahead of the candidate.
//!
//! Before it runs in a first election, it also waits for the pre-vote of every voter that it can reach. Otherwise two
//! replaced disks would form a new cluster beside a running voter that has the old one.
//!
//! A node stops catching up when it votes in a first election, reaches a leader's high watermark, or becomes leader.

use super::{Quorum, RaftOutput};
use crate::log_epochs::EpochEnd;
use std::collections::BTreeMap;
use types::NodeId;

/// What a node that is catching up has learned since it started.
#[derive(Clone, Debug, Default)]
pub(super) struct CatchUp {
    /// The end of each other voter's log, from its latest pre-vote request.
    voter_logs: BTreeMap<NodeId, EpochEnd>,
}

impl Quorum {
    /// Restricts this node's votes until it emits [`RaftOutput::CaughtUp`]. Call this before the first step, also after
    /// a restart that interrupted the catching up.
    pub fn start_catching_up(&mut self) {
        self.catch_up = Some(CatchUp::default());
    }

    pub(super) fn finish_catching_up(&mut self, out: &mut Vec<RaftOutput>) {
        if self.catch_up.take().is_some() {
            out.push(RaftOutput::CaughtUp);
        }
    }

    /// Returns whether electing this node would start a new cluster, although it may only have lost its disk.
    pub(super) fn would_start_new_cluster(&self) -> bool {
        self.catch_up.is_some() && self.log.last_epoch_end() == EpochEnd::EMPTY
    }

    /// Ends the catching up if this node is about to vote for an empty log. Only a new cluster elects such a candidate,
    /// so there is no record that this node could have lost.
    pub(super) fn on_voting_for(&mut self, candidate: EpochEnd, out: &mut Vec<RaftOutput>) {
        if candidate == EpochEnd::EMPTY {
            self.finish_catching_up(out);
        }
    }

    /// Records the log end in a voter's pre-vote request. A request for a real vote is no substitute: its sender may
    /// still be counting a vote that this node has forgotten.
    pub(super) fn record_voter_log(
        &mut self,
        voter: NodeId,
        log_end: EpochEnd,
        out: &mut Vec<RaftOutput>,
    ) {
        if !self.voter_states.contains_key(&voter) {
            return;
        }
        let Some(catch_up) = &mut self.catch_up else {
            return;
        };

        catch_up.voter_logs.insert(voter, log_end);

        let committed = self.committed_before_start;
        let all_lack_committed = catch_up.voter_logs.values().all(|end| *end < committed);
        if all_lack_committed && self.knows_all_voter_logs() && !self.has_committed_records() {
            self.report_metadata_loss(out);
        }
    }

    /// Returns whether a candidate with this log has every committed record that this node may have lost.
    pub(super) fn covers_lost_records(&self, candidate: EpochEnd) -> bool {
        let Some(catch_up) = &self.catch_up else {
            return true;
        };

        let is_behind_a_voter = catch_up.voter_logs.values().any(|end| *end > candidate);
        if is_behind_a_voter || candidate < self.committed_before_start {
            return false;
        }

        candidate == EpochEnd::EMPTY || self.knows_all_voter_logs()
    }

    fn knows_all_voter_logs(&self) -> bool {
        let Some(catch_up) = &self.catch_up else {
            return false;
        };

        // A node that is missing from its own voter set may not know the other voters either.
        let has_reported = |voter: &NodeId| catch_up.voter_logs.contains_key(voter);
        self.is_voter() && self.peers().iter().all(has_reported)
    }
}

//! Invariants that are checked after every simulation step.

use super::{LogBatch, Quorum, Simulation};
use crate::message::{Response, VoterChangeOutcome};
use std::collections::BTreeMap;
use types::{NodeId, Offset, Uuid};

/// What the simulation has observed so far, such as each epoch's leader and the committed batches. Later states of the
/// quorum are checked against it.
#[derive(Default)]
pub(super) struct ObservedHistory {
    /// The leader of each epoch.
    leaders: BTreeMap<i32, i32>,
    /// All batches that any node has ever considered committed.
    committed: Vec<LogBatch>,
    /// The high watermark of each node since its last start.
    high_watermarks: BTreeMap<i32, Offset>,
    /// The number of snapshots fetched from a leader.
    pub(super) snapshots_fetched: usize,
    /// The largest high watermark that any leader has reached.
    max_leader_high_watermark: Offset,
    /// The log end offsets of voters at the time they lost their disk.
    pub(super) lost_disk_end_offsets: BTreeMap<(NodeId, Uuid), Offset>,
    /// The outcomes of all voter change requests.
    pub(super) voter_change_outcomes: Vec<VoterChangeOutcome>,
}

impl ObservedHistory {
    pub(super) fn on_restart(&mut self, id: i32) {
        self.high_watermarks.remove(&id);
    }

    /// Records the response to a voter change that the simulated operator requested.
    pub(super) fn record_response(&mut self, response: &Response) {
        let Response::ChangeVoters(outcome) = response else {
            panic!("unexpected response type: {response:?}")
        };
        self.voter_change_outcomes.push(*outcome);
    }

    pub(super) fn committed_end_offset(&self) -> Offset {
        self.committed.last().map_or(Offset(0), |entry| entry.end)
    }
}

impl Simulation {
    /// Checks a new high watermark of a node.
    pub(super) fn check_high_watermark(&mut self, id: i32, offset: Offset) {
        let seed = self.seed;
        let before = self
            .history
            .high_watermarks
            .insert(id, offset)
            .unwrap_or(Offset(0));
        assert!(
            offset >= before,
            "seed {seed}: node {id}: the high watermark went back from {before} to {offset}"
        );
        let log = &self.nodes[&id].log;
        for (at, entry) in log
            .iter()
            .take_while(|entry| entry.end <= offset)
            .enumerate()
        {
            match self.history.committed.get(at) {
                Some(known) => {
                    assert_eq!(
                        known, entry,
                        "seed {seed}: node {id}: state machine safety: a committed batch changed"
                    );
                }
                None => self.history.committed.push(entry.clone()),
            }
        }
        if offset > self.history.max_leader_high_watermark {
            self.history.max_leader_high_watermark = offset;
            self.check_offset_on_majority(id, offset);
        }
    }

    /// Checks that a majority of voters has the log on disk up to `offset`. Uses the leader's voter set, because the
    /// leader is the first node to learn of a commit.
    fn check_offset_on_majority(&self, id: i32, offset: Offset) {
        let voters = self.stored_voters(id).latest().clone();
        let has_offset = |voter: &&NodeId| {
            let node = &self.nodes[&voter.0];
            let key = (**voter, voters.voters[*voter].directory_id);
            let has_now = voters.contains_replica(**voter, node.directory)
                && node.log[..node.synced_batches]
                    .last()
                    .is_some_and(|entry| entry.end >= offset);
            has_now
                || self
                    .history
                    .lost_disk_end_offsets
                    .get(&key)
                    .is_some_and(|end| *end >= offset)
        };
        let durable = voters.voters.keys().filter(has_offset).count();
        assert!(
            durable > voters.voters.len() / 2,
            "seed {}: node {id}: {offset} is reported as committed, but only {durable} voters have it on disk",
            self.seed
        );
    }

    pub(super) fn check_invariants(&mut self) {
        let seed = self.seed;
        for (id, node) in &mut self.nodes {
            let Some(quorum) = &node.quorum else { continue };
            let epoch = quorum.epoch();
            assert!(
                epoch >= node.epoch,
                "seed {seed}: node {id}: epoch went back from {} to {epoch}",
                node.epoch
            );
            node.epoch = epoch;
            assert_eq!(
                quorum.log_end(),
                node.log.last().map_or(Offset(0), |entry| entry.end),
                "seed {seed}: node {id}: the quorum's log end offset differs from the log's"
            );
            assert!(
                quorum.high_watermark() <= quorum.log_end(),
                "seed {seed}: node {id}: the high watermark is past the log end offset"
            );
            if quorum.is_leader() {
                let first = *self.history.leaders.entry(epoch.0).or_insert(*id);
                assert_eq!(
                    first, *id,
                    "seed {seed}: election safety: two leaders in epoch {epoch}"
                );
            }
        }
        self.check_logs();
    }

    /// Checks two Raft properties. Leader completeness: the leader of the highest epoch has all committed batches. Log
    /// matching: two logs with a batch of the same epoch at the same offset are identical before it.
    fn check_logs(&self) {
        let seed = self.seed;
        let newest = self.nodes.values().map(|node| node.epoch).max();
        for (id, node) in &self.nodes {
            let leads =
                node.quorum.as_ref().is_some_and(Quorum::is_leader) && Some(node.epoch) == newest;
            if leads {
                let all = node.log.get(..self.history.committed.len());
                assert!(
                    all == Some(&self.history.committed[..]),
                    "seed {seed}: leader completeness: node {id} is missing committed records below {}",
                    self.history.committed_end_offset()
                );
            }
            for (other_id, other) in self.nodes.range(id + 1..) {
                let same = |(mine, theirs): (&LogBatch, &LogBatch)| {
                    mine.epoch == theirs.epoch && mine.base == theirs.base
                };
                let pairs = node.log.iter().zip(&other.log);
                let Some(last) = pairs.clone().rposition(same) else {
                    continue;
                };
                assert!(
                    node.log[..=last] == other.log[..=last],
                    "seed {seed}: log matching: nodes {id} and {other_id} differ before their batch {last}"
                );
            }
        }
    }
}

//! Simulates voter changes and disk replacements.

use super::{Event, LogBatch, NANOS_PER_MILLI, Simulation};
use crate::message::{Request, VoterChange};
use crate::quorum::{Quorum, RaftInput, RequestId};
use crate::{ElectionState, VoterHistory, VoterSet};
use record::BatchView;
use record::control::{ControlType, Voter, VoterEndpoint};
use types::{LeaderEpoch, NodeId, Offset, Uuid};

/// The pseudo node ID of the operator that requests voter changes.
pub(super) const OPERATOR_NODE_ID: i32 = 0;

pub(super) fn voter(id: i32, directory_id: Uuid) -> Voter {
    let endpoint = VoterEndpoint {
        name: "CONTROLLER".into(),
        host: "localhost".into(),
        port: 9_000 + id as u16,
    };
    let (min_kraft_version, max_kraft_version) = (0, 1);
    Voter {
        node: NodeId(id),
        directory_id,
        endpoints: vec![endpoint],
        min_kraft_version,
        max_kraft_version,
    }
}

/// Returns the pseudo node ID of a bootstrap server.
pub(super) fn bootstrap_server_id(id: i32) -> NodeId {
    NodeId(-1 - id)
}

/// Maps a node ID or a bootstrap server's pseudo ID to the actual node.
pub(super) fn resolve_node_id(id: i32) -> i32 {
    if id < 0 { -1 - id } else { id }
}

/// Returns the voters of a dynamic quorum that starts with nodes 1 to `count`.
pub(super) fn dynamic_voters(count: i32) -> VoterSet {
    let voters = (1..=count).map(|id| (NodeId(id), voter(id, Uuid(id as u128))));
    VoterSet {
        kraft_version: 1,
        voters: voters.collect(),
    }
}

fn apply_voter_records(voters: &mut VoterHistory, entry: &LogBatch) {
    let (batch, _) = BatchView::parse(&entry.bytes).unwrap();
    let mut scratch = Vec::new();
    for record in batch
        .records(&mut scratch, 1 << 20)
        .unwrap()
        .map(Result::unwrap)
    {
        if batch.header.is_control() {
            let kind = record.key.and_then(ControlType::from_key);
            voters
                .apply_control_record(record.offset, kind, record.value.unwrap())
                .unwrap();
        }
    }
}

impl Simulation {
    /// Returns the voter history stored on a node's disk.
    pub(super) fn stored_voters(&self, id: i32) -> VoterHistory {
        let node = &self.nodes[&id];
        let mut voters = VoterHistory::new(Offset::NONE, node.initial_voters.clone());
        node.log
            .iter()
            .for_each(|entry| apply_voter_records(&mut voters, entry));
        voters.prune_before(node.epoch_before_start().end);
        voters
    }

    /// Occasionally requests a voter change from the leader, or replaces a disk.
    pub(super) fn change_members(&mut self, any: i32) {
        if self.chance_per_mille(30) {
            let leads = |quorum: &Quorum| quorum.is_leader();
            let leader = self
                .nodes
                .iter()
                .find(|(_, node)| node.quorum.as_ref().is_some_and(leads));
            if let Some(leader) = leader.map(|(id, _)| *id) {
                self.request_voter_change(leader, any);
            }
        }
        if self.chance_per_mille(4) && self.can_lose_disk(any) {
            self.replace_disk(any);
        }
    }

    /// Requests that `node` be added as a voter, or removed if it already is one.
    pub(super) fn request_voter_change(&mut self, leader: i32, node: i32) {
        let directory = self.nodes[&node].directory;
        let known = self
            .stored_voters(leader)
            .latest()
            .voters
            .get(&NodeId(node))
            .map(|voter| voter.directory_id);
        let mut others = self.stored_voters(leader).latest().clone();
        others.voters.remove(&NodeId(node));
        let change = match known {
            // Skip a removal that would leave no majority of voters with intact disks. The leader might accept it,
            // because it takes a while to notice that a voter has lost its disk.
            Some(_) if !self.survives_disk_loss(&others, OPERATOR_NODE_ID) => return,
            Some(directory_id) => VoterChange::Remove {
                node: NodeId(node),
                directory_id,
            },
            None => VoterChange::Add {
                voter: voter(node, directory),
                ack_when_committed: true,
            },
        };
        self.sequence += 1;
        self.request_routes
            .insert(self.sequence, (OPERATOR_NODE_ID, leader));
        let (from, id) = (NodeId::NONE, RequestId(self.sequence));
        self.step_node(
            leader,
            RaftInput::Request {
                from,
                id,
                request: Request::ChangeVoters(change),
            },
        );
    }

    /// Returns whether a majority of `voters` would still have their original disks if node `lost` also lost its disk.
    fn survives_disk_loss(&self, voters: &VoterSet, lost: i32) -> bool {
        let is_intact = |voter: &&Voter| {
            voter.node.0 != lost && self.nodes[&voter.node.0].directory == voter.directory_id
        };
        voters.voters.is_empty()
            || voters.voters.values().filter(is_intact).count() > voters.voters.len() / 2
    }

    /// Returns whether the simulation may destroy a node's disk. No quorum survives losing a majority of its disks, so
    /// this checks every node's voter set. Returns false while a voter change is in flight, because the change could
    /// alter that majority.
    fn can_lose_disk(&self, id: i32) -> bool {
        let is_visible =
            self.now_ns > self.last_voter_change_at + 2 * self.fault_probabilities.max_delay_ns;
        is_visible
            && self.nodes.keys().all(|node| {
                let voters = self.stored_voters(*node);
                self.survives_disk_loss(voters.voters_at(self.history.committed_end_offset()), id)
                    && self.survives_disk_loss(voters.latest(), id)
            })
    }

    /// Restarts the node with an empty disk, formatted with `--no-initial-controllers`.
    pub(super) fn replace_disk(&mut self, id: i32) {
        self.crash_node(id);
        let end = self.nodes[&id]
            .log
            .last()
            .map_or(Offset(0), |entry| entry.end);
        let directory = Uuid(u128::from(self.rng.next_u64()));
        let node = self.nodes.get_mut(&id).unwrap();
        self.history
            .lost_disk_end_offsets
            .insert((NodeId(id), node.directory), end);
        (
            node.log,
            node.snapshots,
            node.synced_batches,
            node.trimmed_batches,
        ) = Default::default();
        (node.state, node.epoch) = (ElectionState::unattached(vec![]), LeaderEpoch(0));
        node.committed_position = crate::EpochEnd::EMPTY;
        (node.directory, node.initial_voters) = (directory, VoterSet::default());
        let down = self.rng.below(3_000) * NANOS_PER_MILLI;
        self.schedule(down, Event::Restart { node: id });
    }
}

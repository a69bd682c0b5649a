//! A snapshot of the quorum state that can be read without the lock.

use crate::nodes::NodeAddressBook;
use network::PeerAddress;
use raft::{Quorum, QuorumRole, ReplicaState, VoterState};
use std::collections::BTreeMap;
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// The quorum state, as reported by DescribeQuorum and the metrics.
#[derive(Clone, Debug)]
pub struct QuorumStatus {
    /// The leader of this epoch.
    pub leader: NodeId,
    /// The leader's address, if known.
    pub leader_address: Option<PeerAddress>,
    /// The quorum's epoch.
    pub epoch: LeaderEpoch,
    /// This node's role in the epoch.
    pub role: QuorumRole,
    /// The candidate that this node has voted for in the epoch.
    pub voted_for: Option<NodeId>,
    /// The kraft.version level; 0 for a static quorum.
    pub kraft_version: i16,
    /// The high watermark. All records below it are committed.
    pub high_watermark: Offset,
    /// The local log start offset. Earlier records are in a snapshot.
    pub log_start: Offset,
    /// The local log end offset.
    pub log_end: Offset,
    /// The voters, including this node if it is one.
    pub voters: Vec<ReplicaStatus>,
    /// The observers. Known only while this node is the leader.
    pub observers: Vec<ReplicaStatus>,
}

/// The leader's view of a voter or observer.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// The replica's node ID.
    pub node: NodeId,
    /// The ID of the replica's metadata directory.
    pub directory_id: Uuid,
    /// The replica's log end offset.
    pub log_end_offset: Offset,
    /// The time of the replica's last fetch.
    pub last_fetch_at: Timestamp,
    /// The last time the replica was caught up.
    pub last_caught_up_at: Timestamp,
    /// The replica's address, if known.
    pub address: Option<PeerAddress>,
}

impl ReplicaStatus {
    /// Returns the status of a replica that has fetched from this leader.
    fn from_last_fetch(node: NodeId, state: &ReplicaState, nodes: &NodeAddressBook) -> Self {
        Self {
            node,
            directory_id: state.directory_id,
            log_end_offset: state.log_end,
            last_fetch_at: state.last_fetch_wall_time,
            last_caught_up_at: state.last_caught_up_wall_time,
            address: nodes.address(node),
        }
    }

    /// Returns the status of a voter. `last_fetch` is the last fetch with the voter's node ID, from any directory.
    fn of_voter(
        node: NodeId,
        voter: VoterState,
        last_fetch: Option<&ReplicaState>,
        nodes: &NodeAddressBook,
    ) -> Self {
        // A static quorum learns its voters' directory IDs only from their requests.
        let accepts_any_directory = voter.directory_id == Uuid::ZERO;
        if let Some(state) = last_fetch
            && (accepts_any_directory || state.directory_id == voter.directory_id)
        {
            return Self::from_last_fetch(node, state, nodes);
        }

        Self {
            node,
            directory_id: voter.directory_id,
            log_end_offset: voter.durable_end_offset,
            last_fetch_at: Timestamp::NONE,
            last_caught_up_at: Timestamp::NONE,
            address: nodes.address(node),
        }
    }
}

impl QuorumStatus {
    pub(crate) fn from_quorum(
        quorum: &Quorum,
        local_node: NodeId,
        nodes: &NodeAddressBook,
    ) -> QuorumStatus {
        let replicas: BTreeMap<NodeId, ReplicaState> = quorum.replicas().collect();

        let mut voters = Vec::new();
        for (node, mut state) in quorum.voters() {
            // This node reports its whole log, including the records that are not on disk yet.
            if node == local_node {
                state.durable_end_offset = quorum.log_end();
            }
            voters.push(ReplicaStatus::of_voter(
                node,
                state,
                replicas.get(&node),
                nodes,
            ));
        }

        let observers = replicas
            .iter()
            .filter(|(node, state)| !quorum.has_voter(**node, state.directory_id))
            .map(|(node, state)| ReplicaStatus::from_last_fetch(*node, state, nodes))
            .collect();

        let leader = quorum.leader();
        QuorumStatus {
            leader: leader.unwrap_or(NodeId::NONE),
            leader_address: leader.and_then(|leader| nodes.address(leader)),
            epoch: quorum.epoch(),
            role: quorum.role(),
            voted_for: quorum.voted_for(),
            kraft_version: quorum.voter_history().latest().kraft_version,
            high_watermark: quorum.high_watermark(),
            log_start: quorum.log_epochs().epoch_before_start().end,
            log_end: quorum.log_end(),
            voters,
            observers,
        }
    }

    /// Returns a copy of the status. If `node` is the leader, its last fetch time and last caught-up time are set to
    /// `now`.
    pub(crate) fn with_leader_caught_up_at(&self, node: NodeId, now: Timestamp) -> QuorumStatus {
        let mut status = self.clone();
        if status.leader == node {
            for voter in status.voters.iter_mut().filter(|voter| voter.node == node) {
                voter.last_fetch_at = now;
                voter.last_caught_up_at = now;
            }
        }
        status
    }
}

//! A snapshot of the quorum state that can be read without the lock.

use crate::nodes::NodeAddressBook;
use network::PeerAddress;
use raft::{Quorum, ReplicaState};
use std::collections::BTreeMap;
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// The quorum state, as reported by DescribeQuorum.
#[derive(Clone, Debug)]
pub struct QuorumStatus {
    /// The leader of this epoch.
    pub leader: NodeId,
    /// The leader's address, if known.
    pub leader_address: Option<PeerAddress>,
    /// The quorum's epoch.
    pub epoch: LeaderEpoch,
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

impl QuorumStatus {
    pub(crate) fn from_quorum(
        quorum: &Quorum,
        node: NodeId,
        nodes: &NodeAddressBook,
    ) -> QuorumStatus {
        let known: BTreeMap<NodeId, ReplicaState> = quorum.replicas().collect();
        let seen = |replica: NodeId, directory_id: Uuid, log_end_offset: Offset| {
            let state = known
                .get(&replica)
                .filter(|state| state.directory_id == directory_id);
            ReplicaStatus {
                node: replica,
                directory_id,
                log_end_offset: state.map_or(log_end_offset, |state| state.log_end),
                last_fetch_at: state.map_or(Timestamp::NONE, |state| state.last_fetch_wall_time),
                last_caught_up_at: state
                    .map_or(Timestamp::NONE, |state| state.last_caught_up_wall_time),
                address: nodes.address(replica),
            }
        };
        let voters = quorum.voters().map(|(voter, state)| {
            let end = if voter == node {
                quorum.log_end()
            } else {
                state.durable_end_offset
            };
            // A static quorum learns its voters' directory IDs only from their requests.
            let reported_dir = known
                .get(&voter)
                .map_or(state.directory_id, |reported_dir| reported_dir.directory_id);
            seen(
                voter,
                if state.directory_id == Uuid::ZERO {
                    reported_dir
                } else {
                    state.directory_id
                },
                end,
            )
        });
        let observers = known
            .iter()
            .filter(|(node, state)| !quorum.has_voter(**node, state.directory_id));
        let leader = quorum.leader();
        QuorumStatus {
            leader: leader.unwrap_or(NodeId::NONE),
            leader_address: leader.and_then(|leader| nodes.address(leader)),
            epoch: quorum.epoch(),
            kraft_version: quorum.voter_history().latest().kraft_version,
            high_watermark: quorum.high_watermark(),
            log_start: quorum.log_epochs().epoch_before_start().end,
            log_end: quorum.log_end(),
            voters: voters.collect(),
            observers: observers
                .map(|(node, state)| seen(*node, state.directory_id, state.log_end))
                .collect(),
        }
    }

    /// Returns a copy of the status. If `node` is the leader, its last fetch time and last caught-up time are set to
    /// `now`.
    pub(crate) fn with_leader_caught_up_at(&self, node: NodeId, now: Timestamp) -> QuorumStatus {
        let mut status = self.clone();
        if status.leader == node {
            for voter in status.voters.iter_mut().filter(|voter| voter.node == node) {
                (voter.last_fetch_at, voter.last_caught_up_at) = (now, now);
            }
        }
        status
    }
}

//! The state of the quorum, read without its lock.

use crate::nodes::Nodes;
use network::Address;
use raft::{Quorum, ReplicaState};
use std::collections::BTreeMap;
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// The state of the quorum, as DescribeQuorum tells it.
#[derive(Clone, Debug)]
pub struct Status {
    /// The leader of this epoch.
    pub leader: NodeId,
    /// Where it can be reached, if that is known.
    pub leader_address: Option<Address>,
    /// The quorum's epoch.
    pub epoch: LeaderEpoch,
    /// The level of kraft.version: 0 for a static quorum.
    pub kraft_version: i16,
    /// Everything below is committed.
    pub high_watermark: Offset,
    /// The first offset of this node's own log. A snapshot holds what was before.
    pub log_start: Offset,
    /// The end of this node's own log.
    pub log_end: Offset,
    /// Itself among them.
    pub voters: Vec<ReplicaStatus>,
    /// The other replicas, as far as this node leads.
    pub observers: Vec<ReplicaStatus>,
}

/// A voter or observer, as the leader knows it.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// Its id.
    pub node: NodeId,
    /// Of its metadata dir.
    pub directory_id: Uuid,
    /// The next offset that it lacks.
    pub log_end_offset: Offset,
    /// When it last asked for records.
    pub last_fetch: Timestamp,
    /// When it last had everything.
    pub last_caught_up: Timestamp,
    /// Where it can be reached, if that is known.
    pub address: Option<Address>,
}

impl Status {
    pub(crate) fn of(quorum: &Quorum, node: NodeId, nodes: &Nodes) -> Status {
        let known: BTreeMap<NodeId, ReplicaState> = quorum.replicas().collect();
        let seen = |replica: NodeId, directory_id: Uuid, log_end_offset: Offset| {
            let state = known.get(&replica).filter(|state| state.directory_id == directory_id);
            ReplicaStatus {
                node: replica,
                directory_id,
                log_end_offset: state.map_or(log_end_offset, |state| state.log_end),
                last_fetch: state.map_or(Timestamp::NONE, |state| state.last_fetch),
                last_caught_up: state.map_or(Timestamp::NONE, |state| state.last_caught_up),
                address: nodes.address(replica),
            }
        };
        let voters = quorum.voters().map(|(voter, state)| {
            let end = if voter == node { quorum.log_end() } else { state.durable_end };
            // A static quorum knows its voters' directories only from what they say.
            let told = known.get(&voter).map_or(state.directory_id, |told| told.directory_id);
            seen(voter, if state.directory_id == Uuid::ZERO { told } else { state.directory_id }, end)
        });
        let observers = known.iter().filter(|(node, state)| !quorum.has_voter(**node, state.directory_id));
        let leader = quorum.leader();
        Status {
            leader: leader.unwrap_or(NodeId::NONE),
            leader_address: leader.and_then(|leader| nodes.address(leader)),
            epoch: quorum.epoch(),
            kraft_version: quorum.voter_history().latest().kraft_version,
            high_watermark: quorum.high_watermark(),
            log_start: quorum.log().floor().end,
            log_end: quorum.log_end(),
            voters: voters.collect(),
            observers: observers.map(|(node, state)| seen(*node, state.directory_id, state.log_end)).collect(),
        }
    }

    /// As seen at `now`: the leader itself always has everything.
    pub(crate) fn at(&self, node: NodeId, now: Timestamp) -> Status {
        let mut status = self.clone();
        if status.leader == node {
            for voter in status.voters.iter_mut().filter(|voter| voter.node == node) {
                (voter.last_fetch, voter.last_caught_up) = (now, now);
            }
        }
        status
    }
}

//! Where the nodes of the quorum are, and how they name the cluster and themselves to each other.

use network::Address;
use raft::VoterSet;
use std::collections::BTreeMap;
use std::time::Duration;
use types::{NodeId, Uuid};

/// The most leaders whose addresses are kept.
const MET_MAX: usize = 64;

/// The facts that stand in the quorum's messages, beside those of the raft core.
#[derive(Clone, Debug)]
pub struct Nodes {
    /// The cluster's id.
    pub(crate) cluster_id: String,
    /// This node.
    pub(crate) node: NodeId,
    /// Its metadata directory.
    pub(crate) directory_id: Uuid,
    /// The name of the listener on which controllers are reached.
    pub(crate) listener: String,
    /// `controller.quorum.request.timeout.ms`.
    pub(crate) timeout: Duration,
    /// The voters that are in force.
    pub(crate) voters: VoterSet,
    /// Any node of the quorum is reached here: `controller.quorum.bootstrap.servers`.
    pub(crate) servers: Vec<Address>,
    /// Where leaders are, as nodes have told. The voters' record may be older.
    pub(crate) met: BTreeMap<NodeId, Address>,
}

impl Nodes {
    /// The number by which the raft core knows a bootstrap server.
    pub(crate) fn server(at: usize) -> NodeId {
        NodeId(-2 - i32::try_from(at).unwrap_or(i32::MAX - 2))
    }

    /// Where a node or bootstrap server can be reached, if that is known.
    pub(crate) fn address(&self, node: NodeId) -> Option<Address> {
        if let Ok(at) = usize::try_from(-2 - i64::from(node.0)) {
            return self.servers.get(at).cloned();
        }
        let named = || {
            let endpoints = &self.voters.voters.get(&node)?.endpoints;
            let endpoint = endpoints.iter().find(|one| one.name == self.listener).or(endpoints.first())?;
            Some(Address { host: endpoint.host.clone(), port: endpoint.port })
        };
        self.met.get(&node).cloned().or_else(named)
    }

    /// A voter's metadata directory.
    pub(crate) fn directory_of(&self, voter: NodeId) -> Uuid {
        self.voters.voters.get(&voter).map(|voter| voter.directory_id).unwrap_or_default()
    }

    /// Notes where a leader is. There are few, and anybody may claim to be one.
    pub(crate) fn meet(&mut self, node: NodeId, address: Address) {
        if self.met.len() >= MET_MAX {
            self.met.clear();
        }
        self.met.insert(node, address);
    }

    /// Takes over the voters that are in force now. The address of one that has left is kept. A leader that is taken
    /// out leads until the others have that record, and they fetch it there.
    pub(crate) fn follow(&mut self, voters: &VoterSet) {
        if self.voters == *voters {
            return;
        }
        let is_gone = |node: &&NodeId| !voters.voters.contains_key(*node);
        let gone = self.voters.voters.keys().filter(is_gone);
        let gone: Vec<(NodeId, Address)> = gone.filter_map(|node| Some((*node, self.address(*node)?))).collect();
        self.met.retain(|node, _| self.voters.voters.get(node) == voters.voters.get(node));
        self.met.extend(gone);
        self.voters.clone_from(voters);
    }
}

#[cfg(test)]
mod tests {
    use super::Nodes;
    use network::Address;
    use raft::VoterSet;
    use record::control::{Voter, VoterEndpoint, Voters};
    use std::time::Duration;
    use types::{NodeId, Uuid};

    #[test]
    fn a_leader_that_has_moved_is_reached_where_it_says() {
        let address = |port| Address { host: "localhost".into(), port };
        let endpoint = |name: &str, port| VoterEndpoint { name: name.into(), host: "localhost".into(), port };
        let voter = Voter {
            node: NodeId(1),
            directory_id: Uuid(7),
            endpoints: vec![endpoint("OTHER", 1), endpoint("CONTROLLER", 2)],
            kraft_version_min: 0,
            kraft_version_max: 1,
        };
        let mut nodes = Nodes {
            cluster_id: "c".into(),
            node: NodeId(2),
            directory_id: Uuid(8),
            listener: "CONTROLLER".into(),
            timeout: Duration::ZERO,
            voters: VoterSet::default(),
            servers: vec![address(9)],
            met: [(NodeId(1), address(3))].into(),
        };
        assert_eq!(nodes.address(Nodes::server(0)), Some(address(9)));
        assert_eq!((nodes.address(Nodes::server(1)), nodes.address(NodeId(1))), (None, Some(address(3))));
        nodes.follow(&VoterSet::dynamic(Voters { voters: vec![voter] }));
        assert_eq!((nodes.address(NodeId(1)), nodes.directory_of(NodeId(1))), (Some(address(2)), Uuid(7)));
        nodes.follow(&VoterSet::default());
        assert_eq!(nodes.address(NodeId(1)), Some(address(2)), "it may lead until its removal is committed");
    }
}

//! Addresses of the quorum's nodes, and the cluster and node identifiers that they exchange.

use network::PeerAddress;
use raft::VoterSet;
use std::collections::BTreeMap;
use std::time::Duration;
use types::{NodeId, Uuid};

/// Maximum number of cached leader addresses.
const MAX_DISCOVERED_LEADERS: usize = 64;
/// The placeholder node ID of the first bootstrap server. The others count down from it; -1 means no node.
const FIRST_BOOTSTRAP_ID: i32 = -2;

/// The cluster ID, directory IDs and addresses needed to turn the Raft state machine's messages into Kafka requests and
/// send them.
#[derive(Clone, Debug)]
pub struct NodeAddressBook {
    /// The cluster's id.
    pub(crate) cluster_id: String,
    /// This node's ID.
    pub(crate) node: NodeId,
    /// The ID of this node's metadata directory.
    pub(crate) directory_id: Uuid,
    /// The name of the controller listener.
    pub(crate) listener: String,
    /// `controller.quorum.request.timeout.ms`.
    pub(crate) timeout: Duration,
    /// `controller.quorum.fetch.max.bytes`.
    pub(crate) fetch_bytes_max: i32,
    /// `controller.quorum.fetch.snapshot.max.bytes`.
    pub(crate) snapshot_chunk_bytes_max: i32,
    /// The current voter set.
    pub(crate) voters: VoterSet,
    /// Bootstrap addresses, from `controller.quorum.bootstrap.servers`.
    pub(crate) bootstrap_servers: Vec<PeerAddress>,
    /// Leader addresses reported by other nodes. They may be newer than the voters record.
    pub(crate) discovered_leaders: BTreeMap<NodeId, PeerAddress>,
}

impl NodeAddressBook {
    /// Returns the negative placeholder node ID by which the Raft state machine refers to the bootstrap server at
    /// `index`.
    pub(crate) fn bootstrap_server_id(index: usize) -> NodeId {
        let index = i32::try_from(index).unwrap_or(i32::MAX + FIRST_BOOTSTRAP_ID);
        NodeId(FIRST_BOOTSTRAP_ID - index)
    }

    /// Returns the address of a node or bootstrap server, if known.
    pub(crate) fn address(&self, node: NodeId) -> Option<PeerAddress> {
        if node.0 <= FIRST_BOOTSTRAP_ID {
            let index = node.0.abs_diff(FIRST_BOOTSTRAP_ID) as usize;
            return self.bootstrap_servers.get(index).cloned();
        }
        if let Some(address) = self.discovered_leaders.get(&node) {
            return Some(address.clone());
        }

        let endpoints = &self.voters.voters.get(&node)?.endpoints;
        let same_listener = endpoints
            .iter()
            .find(|endpoint| endpoint.name == self.listener);
        let endpoint = same_listener.or(endpoints.first())?;
        Some(PeerAddress {
            host: endpoint.host.clone(),
            port: endpoint.port,
        })
    }

    /// Returns the ID of a voter's metadata directory.
    pub(crate) fn directory_of(&self, voter: NodeId) -> Uuid {
        self.voters
            .voters
            .get(&voter)
            .map(|voter| voter.directory_id)
            .unwrap_or_default()
    }

    /// Caches a leader's address. The cache is bounded because any peer can claim to be a leader.
    pub(crate) fn cache_leader_address(&mut self, node: NodeId, address: PeerAddress) {
        if self.discovered_leaders.len() >= MAX_DISCOVERED_LEADERS {
            self.discovered_leaders.clear();
        }
        self.discovered_leaders.insert(node, address);
    }

    /// Updates the voter set, but keeps the addresses of removed voters, because a removed leader continues to lead
    /// until the remaining voters have fetched the record that removes it.
    pub(crate) fn update_voters(&mut self, voters: &VoterSet) {
        if self.voters == *voters {
            return;
        }

        let mut removed_addresses = Vec::new();
        for &node in self.voters.voters.keys() {
            if !voters.voters.contains_key(&node)
                && let Some(address) = self.address(node)
            {
                removed_addresses.push((node, address));
            }
        }

        // A changed entry in the voters record is newer than the address that was discovered.
        self.discovered_leaders
            .retain(|node, _| self.voters.voters.get(node) == voters.voters.get(node));
        self.discovered_leaders.extend(removed_addresses);
        self.voters.clone_from(voters);
    }
}

#[cfg(test)]
mod tests {
    use super::NodeAddressBook;
    use network::PeerAddress;
    use raft::VoterSet;
    use record::control::{Voter, VoterEndpoint, Voters};
    use std::time::Duration;
    use types::{NodeId, Uuid};

    #[test]
    fn leader_that_changed_address_is_reached_at_its_new_address() {
        let address = |port| PeerAddress {
            host: "localhost".into(),
            port,
        };
        let endpoint = |name: &str, port| VoterEndpoint {
            name: name.into(),
            host: "localhost".into(),
            port,
        };
        let voter = Voter {
            node: NodeId(1),
            directory_id: Uuid(7),
            endpoints: vec![endpoint("OTHER", 1), endpoint("CONTROLLER", 2)],
            min_kraft_version: 0,
            max_kraft_version: 1,
        };
        let mut nodes = NodeAddressBook {
            cluster_id: "c".into(),
            node: NodeId(2),
            directory_id: Uuid(8),
            listener: "CONTROLLER".into(),
            timeout: Duration::ZERO,
            fetch_bytes_max: 1,
            snapshot_chunk_bytes_max: 1,
            voters: VoterSet::default(),
            bootstrap_servers: vec![address(9)],
            discovered_leaders: [(NodeId(1), address(3))].into(),
        };
        assert_eq!(
            nodes.address(NodeAddressBook::bootstrap_server_id(0)),
            Some(address(9))
        );
        assert_eq!(
            (
                nodes.address(NodeAddressBook::bootstrap_server_id(1)),
                nodes.address(NodeId(1))
            ),
            (None, Some(address(3)))
        );
        nodes.update_voters(&VoterSet::from_voters_record(Voters {
            voters: vec![voter],
        }));
        assert_eq!(
            (nodes.address(NodeId(1)), nodes.directory_of(NodeId(1))),
            (Some(address(2)), Uuid(7))
        );
        nodes.update_voters(&VoterSet::default());
        assert_eq!(
            nodes.address(NodeId(1)),
            Some(address(2)),
            "a removed voter's address should be kept: it may lead until the removal is committed"
        );
    }
}

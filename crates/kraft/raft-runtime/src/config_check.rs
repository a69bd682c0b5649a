//! Startup check that a node's configuration is consistent with the quorum state on its disk.

use crate::load::LoadedMetadata;
use config::NodeConfig;
use protocol::metadata_record::MetadataRecord;
use types::{ConfigError, NodeId};

impl LoadedMetadata {
    /// Checks that the node can join the quorum with this configuration.
    ///
    /// # Errors
    /// Returns an error that names the cause and the fix if this node is a voter but no longer has the controller role,
    /// or if too many voters were added to `controller.quorum.voters` at once.
    pub fn check_quorum_config(&self, config: &NodeConfig) -> Result<(), ConfigError> {
        if config.roles.controller {
            self.check_new_voters(config)
        } else {
            self.check_broker_is_not_voter()
        }
    }

    /// Fails if this node is a voter but does not have the controller role. Such a node could win an election, but it
    /// has no controller listener from which the other nodes could fetch.
    fn check_broker_is_not_voter(&self) -> Result<(), ConfigError> {
        let node = self.node;
        if !self.quorum.has_voter(node, self.nodes.directory_id) {
            return Ok(());
        }

        Err(format!(
            "node {node} is a voter according to its metadata log, but process.roles lacks `controller`: start it as \
             a controller again, run `thalweg cluster remove-controller {node}`, then change its roles"
        )
        .into())
    }

    /// Fails if the voters newly added to `controller.quorum.voters` form a majority on their own. The new voters could
    /// elect a leader with an empty log, and this node would then lose its metadata or continue as a separate cluster.
    fn check_new_voters(&self, config: &NodeConfig) -> Result<(), ConfigError> {
        // A node that has not been a voter has no earlier voters to compare with.
        if !self.is_known_voter(self.node) {
            return Ok(());
        }

        let configured = config.quorum_voters.iter().map(|voter| voter.node_id);
        let new_voters: Vec<i32> = configured
            .filter(|node| !self.is_known_voter(NodeId(*node)))
            .collect();
        let is_majority = 2 * new_voters.len() > config.quorum_voters.len();
        if !is_majority {
            return Ok(());
        }

        let remedy = if self.is_static_quorum() {
            "remove the added voters and upgrade to a dynamic quorum"
        } else {
            "replace controller.quorum.voters with controller.quorum.bootstrap.servers"
        };
        Err(format!(
            "controller.quorum.voters adds {new_voters:?}; these new voters form a majority and could elect a leader \
             that lacks this node's metadata: {remedy}. Then add one voter at a time with `thalweg cluster \
             add-controller`"
        )
        .into())
    }

    fn is_static_quorum(&self) -> bool {
        self.quorum.voter_history().latest().kraft_version == 0
    }

    /// Returns whether `node` is an entry of `controller.quorum.voters` that must not count as newly added.
    fn is_known_voter(&self, node: NodeId) -> bool {
        if self.is_static_quorum() {
            return self.last_static_voters.contains(&node);
        }

        // A dynamic quorum does not take its voters from `controller.quorum.voters`, so that config may still list
        // controllers that have been removed.
        node == self.node || !self.quorum.is_sole_voter() || self.has_registration_of(node)
    }

    fn has_registration_of(&self, node: NodeId) -> bool {
        if self.image.controller(node).is_some() {
            return true;
        }

        self.uncommitted_records
            .iter()
            .any(|(_, record)| match record {
                MetadataRecord::RegisterController(registration) => {
                    registration.controller_id == node.0
                }
                _ => false,
            })
    }
}

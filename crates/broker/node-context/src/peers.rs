//! The connections from a node to the other nodes.

use network::Peers;
use std::sync::Arc;

/// The connections of a node to the others. A node answers the requests of one connection in their order, so requests
/// that may wait there have a connection apart from those that must not.
#[derive(Clone, Debug)]
pub struct PeerConnections {
    /// For the quorum's votes and records.
    pub quorum: Arc<dyn Peers>,
    /// For signs of life of brokers. Their timeout is short, and ends the connection.
    pub signs: Arc<dyn Peers>,
    /// For asking replicas which leader epoch they know.
    pub epochs: Arc<dyn Peers>,
    /// For heartbeats to the controller.
    pub heartbeats: Arc<dyn Peers>,
    /// For the node's other requests to the controller.
    pub controller: Arc<dyn Peers>,
    /// For requests of clients that are forwarded to the controller.
    pub forwarded: Arc<dyn Peers>,
    /// For the records of partitions.
    pub replicas: Arc<dyn Peers>,
    /// For questions to the coordinators of transactions.
    pub transactions: Arc<dyn Peers>,
    /// For the markers that end transactions, which wait for all replicas.
    pub markers: Arc<dyn Peers>,
    /// For questions to the share coordinators.
    pub shares: Arc<dyn Peers>,
    /// For what metrics tell of other nodes' logs.
    pub observation: Arc<dyn Peers>,
}

impl PeerConnections {
    /// Sends every kind of request through the same `peers`.
    pub fn shared(peers: &Arc<dyn Peers>) -> PeerConnections {
        let lane = || Arc::clone(peers);
        PeerConnections {
            quorum: lane(),
            controller: lane(),
            heartbeats: lane(),
            forwarded: lane(),
            replicas: lane(),
            transactions: lane(),
            markers: lane(),
            shares: lane(),
            observation: lane(),
            signs: lane(),
            epochs: lane(),
        }
    }
}

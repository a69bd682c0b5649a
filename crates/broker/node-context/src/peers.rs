//! The connections from a node to the other nodes.

use network::Peers;
use std::sync::Arc;

/// A node's connections to other nodes. A node responds to the requests on a connection in order, so requests that may
/// wait use separate connections from those that must not.
#[derive(Clone, Debug)]
pub struct PeerConnections {
    /// Raft votes and metadata log replication.
    pub quorum: Arc<dyn Peers>,
    /// Broker liveness probes. Their timeout is short and closes the connection.
    pub signs: Arc<dyn Peers>,
    /// Queries for the leader epoch that a replica knows.
    pub epochs: Arc<dyn Peers>,
    /// Heartbeats to the controller.
    pub heartbeats: Arc<dyn Peers>,
    /// The node's other requests to the controller.
    pub controller: Arc<dyn Peers>,
    /// Client requests forwarded to the controller.
    pub forwarded: Arc<dyn Peers>,
    /// Partition replication.
    pub replicas: Arc<dyn Peers>,
    /// Requests to transaction coordinators.
    pub transactions: Arc<dyn Peers>,
    /// Transaction markers, which wait for all replicas.
    pub markers: Arc<dyn Peers>,
    /// Requests to share coordinators.
    pub shares: Arc<dyn Peers>,
    /// Queries of other nodes' logs for metrics.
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

//! The connections from a node to the other nodes.

use network::PeerTransport;
use std::sync::Arc;

/// A node's connections to other nodes, with a separate transport for each kind of request. Responses on a connection
/// are sent in request order, so sharing a connection would let a slow request delay an urgent one.
#[derive(Clone, Debug)]
pub struct PeerConnections {
    /// Raft votes and metadata log replication.
    pub quorum: Arc<dyn PeerTransport>,
    /// The idle connections with which a node notices that a broker's process has exited.
    pub liveness_probes: Arc<dyn PeerTransport>,
    /// The transport for OffsetForLeaderEpoch requests, with which a leader confirms that it has not been replaced.
    pub epochs: Arc<dyn PeerTransport>,
    /// Heartbeats to the controller.
    pub heartbeats: Arc<dyn PeerTransport>,
    /// The node's other requests to the controller.
    pub controller: Arc<dyn PeerTransport>,
    /// Client requests forwarded to the controller.
    pub forwarded_requests: Arc<dyn PeerTransport>,
    /// Partition replication.
    pub replicas: Arc<dyn PeerTransport>,
    /// Requests to transaction coordinators.
    pub transactions: Arc<dyn PeerTransport>,
    /// The transport for WriteTxnMarkers requests, which can be slow because they wait for all replicas.
    pub markers: Arc<dyn PeerTransport>,
    /// Requests to share coordinators.
    pub share_state: Arc<dyn PeerTransport>,
    /// The transport for requests that compute group lag and that read or write the lag history.
    pub metrics_queries: Arc<dyn PeerTransport>,
}

impl PeerConnections {
    /// Creates connections that use the single transport `peers` for every kind of request.
    pub fn from_single_transport(peers: &Arc<dyn PeerTransport>) -> PeerConnections {
        let transport = || Arc::clone(peers);
        PeerConnections {
            quorum: transport(),
            controller: transport(),
            heartbeats: transport(),
            forwarded_requests: transport(),
            replicas: transport(),
            transactions: transport(),
            markers: transport(),
            share_state: transport(),
            metrics_queries: transport(),
            liveness_probes: transport(),
            epochs: transport(),
        }
    }
}

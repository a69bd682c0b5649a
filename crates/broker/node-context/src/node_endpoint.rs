//! The address of one listener of a node.

use types::NodeId;

/// The address of one listener of a node.
#[derive(Clone, Debug)]
pub struct NodeEndpoint {
    /// The node's ID.
    pub node: NodeId,
    /// The listener's name.
    pub listener: String,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: i32,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// Whether the controller has fenced the node.
    pub fenced: bool,
}

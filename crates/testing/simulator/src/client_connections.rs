//! A client's connections, one per node. Responses are delivered in request order across all nodes, so a client need
//! not know how many nodes there are.

use crate::connection::SimConnection;
use std::collections::{BTreeMap, VecDeque};

/// The connections of a client.
#[derive(Default)]
pub(crate) struct ClientConnections {
    connections: BTreeMap<usize, SimConnection>,
    /// The destination node of each in-flight request, in send order.
    in_flight_nodes: VecDeque<usize>,
}

impl ClientConnections {
    /// Sends a frame to a node, calling `connect` if there is no connection yet.
    pub(crate) fn send(
        &mut self,
        node: usize,
        frame: Vec<u8>,
        expects_response: bool,
        connect: impl FnOnce() -> SimConnection,
    ) {
        self.connections
            .entry(node)
            .or_insert_with(connect)
            .send(frame);
        if expects_response {
            self.in_flight_nodes.push_back(node);
        }
    }

    pub(crate) fn connections(&self) -> impl Iterator<Item = (usize, &SimConnection)> {
        self.connections.iter().map(|(node, link)| (*node, link))
    }

    pub(crate) fn connection_to(&mut self, node: usize) -> Option<&mut SimConnection> {
        self.connections.get_mut(&node)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Returns whether nothing is in flight or pending in either direction.
    pub(crate) fn is_idle(&self) -> bool {
        self.connections.values().all(SimConnection::is_idle)
    }

    /// Returns whether a node has closed its connection and the client has read all its earlier responses.
    pub(crate) fn has_closed_connection(&self) -> bool {
        self.connections.values().any(SimConnection::is_finished)
    }

    /// Returns the node whose response is next in order, if that response is ready.
    pub(crate) fn next_ready_node(&self) -> Option<usize> {
        self.in_flight_nodes.front().copied().filter(|node| {
            self.connections
                .get(node)
                .is_some_and(SimConnection::has_reply)
        })
    }

    /// Returns the next response for the client.
    pub(crate) fn receive(&mut self) -> Option<Vec<u8>> {
        let frame = self
            .connections
            .get_mut(&self.next_ready_node()?)?
            .receive_response()?;
        self.in_flight_nodes.pop_front();
        Some(frame)
    }

    /// Drops the connection to a node, with everything in flight on it.
    pub(crate) fn close(&mut self, node: usize) {
        self.connections.remove(&node);
    }

    /// Returns the connection to each node, so that requests still in flight can be delivered after the client has
    /// disconnected.
    pub(crate) fn into_connections(self) -> impl Iterator<Item = (usize, SimConnection)> {
        self.connections.into_iter()
    }
}

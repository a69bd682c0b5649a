//! A client's connections, one per node. Responses are delivered in request order across all nodes, so a client need
//! not know how many nodes there are.

use crate::link::SimConnection;
use std::collections::{BTreeMap, VecDeque};

/// The connections of a client.
#[derive(Default)]
pub(crate) struct ClientConnections {
    links: BTreeMap<usize, SimConnection>,
    /// The destination node of each in-flight request, in send order.
    awaited: VecDeque<usize>,
}

impl ClientConnections {
    /// Sends a frame to a node, calling `connect` if there is no connection yet.
    pub(crate) fn send(
        &mut self,
        node: usize,
        frame: Vec<u8>,
        is_answered: bool,
        connect: impl FnOnce() -> SimConnection,
    ) {
        self.links.entry(node).or_insert_with(connect).send(frame);
        if is_answered {
            self.awaited.push_back(node);
        }
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = (usize, &SimConnection)> {
        self.links.iter().map(|(node, link)| (*node, link))
    }

    pub(crate) fn to(&mut self, node: usize) -> Option<&mut SimConnection> {
        self.links.get_mut(&node)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.links.is_empty()
    }

    /// Returns whether nothing is in flight or pending in either direction.
    pub(crate) fn is_idle(&self) -> bool {
        self.links.values().all(SimConnection::is_idle)
    }

    /// Returns whether a node has closed its connection and the client has read all its earlier responses.
    pub(crate) fn is_over(&self) -> bool {
        self.links.values().any(SimConnection::is_over)
    }

    /// Returns the node whose response is next in order, if that response is ready.
    pub(crate) fn next(&self) -> Option<usize> {
        self.awaited.front().copied().filter(|node| self.links.get(node).is_some_and(SimConnection::has_reply))
    }

    /// Returns the next response for the client.
    pub(crate) fn receive(&mut self) -> Option<Vec<u8>> {
        let frame = self.links.get_mut(&self.next()?)?.receive()?;
        self.awaited.pop_front();
        Some(frame)
    }

    /// Drops the connection to a node, with everything in flight on it.
    pub(crate) fn close(&mut self, node: usize) {
        self.links.remove(&node);
    }

    /// Returns the individual connections, so that their frames can still be delivered.
    pub(crate) fn into_links(self) -> impl Iterator<Item = (usize, SimConnection)> {
        self.links.into_iter()
    }
}

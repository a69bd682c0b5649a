//! A client's connections, one to each node that it asks. Replies come in the order of the requests, whichever nodes
//! they are from, so that a client need not know how many nodes there are.

use crate::link::Link;
use std::collections::{BTreeMap, VecDeque};

/// The connections of a client.
#[derive(Default)]
pub(crate) struct Routes {
    links: BTreeMap<usize, Link>,
    /// The nodes whose replies are awaited, in the order of the requests.
    awaited: VecDeque<usize>,
}

impl Routes {
    /// Sends a frame to a node, over the connection that `connect` makes if there is none.
    pub(crate) fn send(&mut self, node: usize, frame: Vec<u8>, is_answered: bool, connect: impl FnOnce() -> Link) {
        self.links.entry(node).or_insert_with(connect).send(frame);
        if is_answered {
            self.awaited.push_back(node);
        }
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = (usize, &Link)> {
        self.links.iter().map(|(node, link)| (*node, link))
    }

    pub(crate) fn to(&mut self, node: usize) -> Option<&mut Link> {
        self.links.get_mut(&node)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.links.is_empty()
    }

    /// Nothing is on its way in either direction, and nothing waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.links.values().all(Link::is_idle)
    }

    /// A node has closed its connection, and the client has read all that came before.
    pub(crate) fn is_over(&self) -> bool {
        self.links.values().any(Link::is_over)
    }

    /// The node whose reply is the next one for the client.
    pub(crate) fn next(&self) -> Option<usize> {
        self.awaited.front().copied().filter(|node| self.links.get(node).is_some_and(Link::has_reply))
    }

    /// The next reply reaches the client.
    pub(crate) fn receive(&mut self) -> Option<Vec<u8>> {
        let frame = self.links.get_mut(&self.next()?)?.receive()?;
        self.awaited.pop_front();
        Some(frame)
    }

    /// The connection to a node is gone, with all that was on its way.
    pub(crate) fn close(&mut self, node: usize) {
        self.links.remove(&node);
    }

    /// Takes the connections apart, for those that frames may still arrive on.
    pub(crate) fn into_links(self) -> impl Iterator<Item = (usize, Link)> {
        self.links.into_iter()
    }
}

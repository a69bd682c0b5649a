//! Leader discovery for the topic's only partition in a cluster.

use super::{TOPIC, World};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::fault::{Fault, fail};
use std::time::Duration;

/// The timeout for an unresponsive node. Requests already sent may still arrive there.
const PATIENCE: Duration = Duration::from_secs(1);

/// Queries the nodes in turn until one names a leader that accepts a connection. Fails when the gate closes.
pub(super) fn connect(world: &World, addresses: &str) -> Result<Connection, Fault> {
    let nodes: Vec<&str> = addresses.split(',').collect();
    while world.gate.is_open() {
        // A node may be down, or name a leader that is. If that persists, the harness notices because nothing is
        // acknowledged.
        if let Ok(connection) = connect_as_told(&nodes, nodes[world.tick() as usize % nodes.len()]) {
            return Ok(connection);
        }
        world.gate.pace(1);
    }
    fail("the gate is closed")
}

fn connect_as_told(nodes: &[&str], asked: &str) -> Result<Connection, Fault> {
    let topics = messages::topics(&Connection::open_within(asked, PATIENCE)?.call(&messages::metadata())?)?;
    let placed = topics.iter().find(|(name, _)| name == TOPIC).and_then(|(_, placed)| placed.first());
    match placed.and_then(|placed| nodes.get(usize::try_from(placed.leader - 1).ok()?)) {
        Some(leader) => Connection::open_within(leader, PATIENCE),
        None => fail("there is no leader"),
    }
}

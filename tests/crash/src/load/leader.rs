//! Leader discovery for the topic's only partition in a cluster.

use super::{SharedState, TOPIC};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::{TestError, fail};
use std::time::Duration;

/// How long to wait for an unresponsive node before trying another. Requests that were already sent to that node may
/// still be processed later.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks the nodes in turn for the partition's leader, until one reports a leader that accepts a connection. Fails if
/// the test pauses the clients first.
pub(super) fn connect_to_leader(
    world: &SharedState,
    addresses: &str,
) -> Result<Connection, TestError> {
    let nodes: Vec<&str> = addresses.split(',').collect();
    while world.gate.is_open() {
        // Ignore failures: this node may be down, or may name a leader that is down. If that persists, the harness
        // notices because no records are acknowledged.
        if let Ok(connection) = connect_to_reported_leader(
            &nodes,
            nodes[world.next_logical_time() as usize % nodes.len()],
        ) {
            return Ok(connection);
        }
        world.gate.throttle(1);
    }
    fail("the gate is closed")
}

fn connect_to_reported_leader(nodes: &[&str], bootstrap: &str) -> Result<Connection, TestError> {
    let topics = messages::parse_metadata_response(
        &Connection::open_with_timeout(bootstrap, NODE_TIMEOUT)?
            .call(&messages::metadata_request())?,
    )?;
    let metadata = topics
        .iter()
        .find(|(name, _)| name == TOPIC)
        .and_then(|(_, metadata)| metadata.first());
    match metadata.and_then(|metadata| nodes.get(usize::try_from(metadata.leader - 1).ok()?)) {
        Some(leader) => Connection::open_with_timeout(leader, NODE_TIMEOUT),
        None => fail("there is no leader"),
    }
}

//! Derives the Raft settings from the node configuration.

use crate::nodes::NodeAddressBook;
use config::{Key, NodeConfig, keys};
use network::PeerAddress;
use raft::{QuorumTimeouts, Settings, VoterSet};
use record::control::{Voter, VoterEndpoint, Voters};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{NodeId, Uuid};

/// Returns the bootstrap addresses used to discover the quorum's leader.
pub(crate) fn bootstrap_servers(config: &NodeConfig) -> Vec<PeerAddress> {
    let configured = config
        .text(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS)
        .unwrap_or_default();
    let mut servers: Vec<PeerAddress> = config::list_items(configured)
        .filter_map(parse_address)
        .collect();

    for voter in &config.quorum_voters {
        servers.push(PeerAddress {
            host: voter.endpoint.host.clone(),
            port: voter.endpoint.port,
        });
    }
    servers
}

/// Parses `host:port`, where an IPv6 host is in brackets.
fn parse_address(server: &str) -> Option<PeerAddress> {
    let (host, port) = server.rsplit_once(':')?;
    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    Some(PeerAddress {
        host,
        port: port.parse().ok()?,
    })
}

/// Builds the Raft settings. The initial voters are those chosen when the log directory was formatted, or else those in
/// `controller.quorum.voters`.
pub(crate) fn raft_settings(
    config: &NodeConfig,
    directory_id: Uuid,
    formatted: Option<Voters>,
) -> Settings {
    let local_replica = local_voter(config, directory_id);
    let voters = match formatted {
        Some(formatted) => VoterSet::from_voters_record(formatted),
        None => static_voters(config, &local_replica),
    };

    let server_count = bootstrap_servers(config).len();
    let auto_join = config.get(keys::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE);

    Settings {
        seed: u64::from(local_replica.node.0.unsigned_abs()),
        local_replica,
        voters,
        bootstrap: (0..server_count)
            .map(NodeAddressBook::bootstrap_server_id)
            .collect(),
        auto_join: config.roles.controller && auto_join,
        timeouts: raft_timeouts(config),
    }
}

/// Returns the voters in `controller.quorum.voters`. They are assumed to support the same kraft.version range as
/// `local_replica`.
fn static_voters(config: &NodeConfig, local_replica: &Voter) -> VoterSet {
    let mut voters = BTreeMap::new();
    for configured in &config.quorum_voters {
        let endpoint = VoterEndpoint {
            name: String::new(),
            host: configured.endpoint.host.clone(),
            port: configured.endpoint.port,
        };
        let voter = Voter {
            node: NodeId(configured.node_id),
            directory_id: Uuid::ZERO,
            endpoints: vec![endpoint],
            ..local_replica.clone()
        };
        voters.insert(voter.node, voter);
    }

    VoterSet {
        kraft_version: 0,
        voters,
    }
}

/// Returns the voter entry that describes this node. The entry has no endpoints if the configuration gives no address
/// that other nodes can reach.
fn local_voter(config: &NodeConfig, directory_id: Uuid) -> Voter {
    let listeners = config
        .listeners
        .iter()
        .filter(|listener| listener.is_controller);
    let mut endpoints: Vec<VoterEndpoint> = listeners
        .map(|listener| VoterEndpoint {
            name: listener.name.clone(),
            host: listener.advertised_endpoint.host.clone(),
            port: listener.advertised_endpoint.port,
        })
        .collect();
    if !endpoints.iter().all(is_reachable) {
        endpoints.clear();
    }

    let levels = metadata::supported_feature(metadata::KRAFT_VERSION)
        .expect("kraft.version should be a supported feature");
    Voter {
        node: NodeId(config.node_id),
        directory_id,
        endpoints,
        min_kraft_version: levels.min,
        max_kraft_version: levels.max,
    }
}

/// Returns whether other nodes can connect to `endpoint`, which rules out a wildcard host and an unassigned port.
fn is_reachable(endpoint: &VoterEndpoint) -> bool {
    let is_wildcard = ["", "0.0.0.0", "::"].contains(&endpoint.host.as_str());
    !is_wildcard && endpoint.port != 0
}

/// Returns the Raft timeouts from the node configuration. Timeouts that have no Kafka config keep their defaults.
pub(crate) fn raft_timeouts(config: &NodeConfig) -> QuorumTimeouts {
    let defaults = QuorumTimeouts::default();
    let fetch_timeout = duration_config(config, keys::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS);

    QuorumTimeouts {
        election_timeout: duration_config(config, keys::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS),
        fetch_timeout,
        // An idle leader must respond well within the fetch timeout, or its followers start an election.
        fetch_wait: defaults.fetch_wait.min(fetch_timeout / 4),
        fetch_request_timeout: duration_config(config, keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS),
        retry_backoff: duration_config(config, keys::CONTROLLER_QUORUM_RETRY_BACKOFF_MS)
            .max(Duration::from_millis(1)),
        election_backoff_max: duration_config(
            config,
            keys::CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS,
        )
        .max(Duration::from_millis(1)),
        ..defaults
    }
}

pub(crate) fn int_config(config: &NodeConfig, key: Key<i64>) -> i32 {
    i32::try_from(config.get(key)).unwrap_or(i32::MAX)
}

pub(crate) fn duration_config(config: &NodeConfig, key: Key<i64>) -> Duration {
    Duration::from_millis(u64::try_from(config.get(key)).unwrap_or(0))
}

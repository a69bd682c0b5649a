//! The hosts and ports of the nodes that `thalweg security init` sets up.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use types::ConfigError;

/// The distance between the ports of two nodes on one host, unless `--host` names their ports.
const PORT_STEP: u16 = 100;

/// The ports of a node. Each discriminant is the default port number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Port {
    Client = 9092,
    Controller = 9093,
    Internal = 9094,
    Console = 8080,
    SchemaRegistry = 8081,
    RestProxy = 8082,
    Sql = 8088,
    Postgres = 5433,
    Metrics = 9404,
}

pub(super) const KAFKA_PORTS: [Port; 3] = [Port::Client, Port::Controller, Port::Internal];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum NodeRole {
    Broker,
    BrokerAndController,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) id: usize,
    /// A DNS name, or an IP address without brackets.
    pub(super) host: String,
    client_port: u16,
    pub(super) role: NodeRole,
}

impl Node {
    /// Returns the name of the node's directory, which is also the common name in its certificate.
    pub(super) fn name(&self) -> String {
        format!("node-{}", self.id)
    }

    /// Returns the host names and addresses that the node's certificate is valid for.
    pub(super) fn certificate_names(&self) -> Vec<String> {
        let mut names = vec![self.host.clone()];
        if self.host == "localhost" {
            names.extend(["127.0.0.1".to_owned(), "::1".to_owned()]);
        }

        names
    }

    /// Returns whether the node has a port that its cluster has enabled.
    pub(super) fn listens_on(&self, port: Port) -> bool {
        port != Port::Controller || self.role == NodeRole::BrokerAndController
    }

    /// Returns a port number. All ports are as far from their defaults as the client port is.
    pub(super) fn port(&self, port: Port) -> i32 {
        port as i32 + i32::from(self.client_port) - Port::Client as i32
    }

    /// Returns the `HOST:PORT` at which others reach a port.
    pub(super) fn address(&self, port: Port) -> String {
        format_address(&self.host, self.port(port))
    }

    /// Returns the `HOST:PORT` to bind. Unless the host is a loopback address, the node binds all interfaces, because
    /// the host may be the address of a NAT gateway or a load balancer.
    pub(super) fn bind_address(&self, port: Port) -> String {
        let host = if self.is_loopback() {
            self.canonical_host()
        } else if KAFKA_PORTS.contains(&port) {
            ""
        } else if self.host.contains(':') {
            "::"
        } else {
            "0.0.0.0"
        };

        format_address(host, self.port(port))
    }

    fn canonical_host(&self) -> &str {
        if self.host == "localhost" {
            "127.0.0.1"
        } else {
            &self.host
        }
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.canonical_host()
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
    }
}

pub(super) fn format_address(host: &str, port: i32) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Returns one port's address on every node that has it, separated by commas.
pub(super) fn addresses(nodes: &[Node], port: Port) -> String {
    nodes
        .iter()
        .filter(|node| node.listens_on(port))
        .map(|node| node.address(port))
        .collect::<Vec<_>>()
        .join(",")
}

/// Parses the `HOST[:PORT]` of each node of a new cluster. See [`append_node`].
pub(super) fn parse_nodes(hosts: &[String], ports: &[Port]) -> Result<Vec<Node>, ConfigError> {
    let mut nodes = Vec::new();
    for host in hosts {
        append_node(&mut nodes, host, NodeRole::BrokerAndController, ports)?;
    }

    Ok(nodes)
}

/// Appends the node at `HOST[:PORT]`, and checks that the `ports` of all nodes are valid and distinct.
pub(super) fn append_node(
    nodes: &mut Vec<Node>,
    text: &str,
    role: NodeRole,
    ports: &[Port],
) -> Result<(), ConfigError> {
    let (host, port) = parse_host(text.trim()).ok_or_else(|| {
        format!(
            "`{}` is not the HOST or HOST:PORT at which clients reach a node",
            text.escape_debug()
        )
    })?;

    let id = nodes.last().map_or(1, |last| last.id + 1);
    let mut node = Node {
        id,
        host,
        client_port: Port::Client as u16,
        role,
    };

    // Nodes on the same machine need distinct ports, so continue from the last node on this host.
    let previous = nodes
        .iter()
        .rfind(|other| other.canonical_host() == node.canonical_host());
    if let Some(port) = port {
        node.client_port = port;
    } else if let Some(previous) = previous {
        node.client_port = previous.client_port.saturating_add(PORT_STEP);
    }

    let mixes_loopback = nodes
        .iter()
        .any(|other| other.is_loopback() != node.is_loopback());
    if mixes_loopback {
        return Err(
            "nodes on other machines cannot reach a loopback address: either all nodes have one, or all have the name \
             of their machine"
                .into(),
        );
    }

    nodes.push(node);
    check_ports(nodes, ports)
}

/// Fails if one of the `ports` of a node is out of range, or is used twice on one host.
fn check_ports(nodes: &[Node], ports: &[Port]) -> Result<(), ConfigError> {
    let mut owners = BTreeMap::new();

    for node in nodes {
        for number in ports.iter().map(|port| node.port(*port)) {
            let id = node.id;
            // Binding a port below 1024 requires privileges.
            if !(1024..=65535).contains(&number) {
                return Err(format!(
                    "node {id} would need port {number}: choose a client port closer to 9092"
                )
                .into());
            }

            if let Some(other) = owners.insert((node.canonical_host(), number), id) {
                return Err(format!(
                    "nodes {other} and {id} would both use port {number} on {}: each node needs several ports, so \
                     choose client ports that are {PORT_STEP} apart, or omit them",
                    node.host
                ).into());
            }
        }
    }

    Ok(())
}

pub(super) fn is_domain_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };

    text.split('.').all(is_label)
}

/// Parses `HOST[:PORT]` into a lowercase host without brackets and a port. Rejects a wildcard address.
fn parse_host(text: &str) -> Option<(String, Option<u16>)> {
    let is_bare_address = text.parse::<IpAddr>().is_ok() || text.ends_with(']');
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !is_bare_address => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };

    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_valid = match host.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified(),
        Err(_) => is_domain_name(host),
    };
    is_valid.then(|| (host.to_ascii_lowercase(), port))
}

//! A node's directory and its `server.properties`.
//!
//! Nodes authenticate to each other with certificates. Passwords would not work for that in a new cluster: they are
//! stored in the metadata log, which cannot commit anything until the controllers are connected.
//!
//! All node certificates map to one user, so that a new node is a super user without a restart of the others.

use super::certificate_authority::{CA_CERT_FILE, CertificateAuthority};
use super::cluster_state::ClusterState;
use super::files::{
    CONFIG_FILE, NODE_KEY_FILE, create_private_dir, write_secret, write_world_readable,
};
use super::nodes::{Node, NodeRole, Port, addresses};
use crate::cmd::storage::check_config;
use cli_common::output::{Failure, print_warning};
use cli_common::properties::load_properties;
use config::NodeConfig;
use std::path::Path;

const DEBIAN_SCRIPT_FILE: &str = "install-debian.sh";
const DEBIAN_SCRIPT: &str = include_str!("install-debian.sh");
/// The Kafka listeners, by name.
const LISTENERS: [(&str, Port); 3] = [
    ("CLIENT", Port::Client),
    ("CONTROLLER", Port::Controller),
    ("INTERNAL", Port::Internal),
];

/// A service that a node can run.
pub(super) struct Service {
    pub(super) port: Port,
    pub(super) title: &'static str,
    /// The key in `--output json`.
    pub(super) key: &'static str,
    config: &'static str,
    /// The prefix of the service's address. The PostgreSQL protocol negotiates TLS itself.
    pub(super) scheme: &'static str,
}

const fn https(
    port: Port,
    title: &'static str,
    key: &'static str,
    config: &'static str,
) -> Service {
    Service {
        port,
        title,
        key,
        config,
        scheme: "https://",
    }
}

pub(super) const SERVICES: [Service; 5] = [
    https(
        Port::Console,
        "Console",
        "console",
        "thalweg.console.listen",
    ),
    https(
        Port::SchemaRegistry,
        "Schema registry",
        "schema_registry",
        "thalweg.schema.registry.listen",
    ),
    https(
        Port::RestProxy,
        "REST proxy",
        "rest_proxy",
        "thalweg.rest.proxy.listen",
    ),
    https(Port::Sql, "SQL", "sql", "thalweg.sql.listen"),
    Service {
        port: Port::Postgres,
        title: "PostgreSQL",
        key: "postgres",
        config: "thalweg.sql.postgres.listen",
        scheme: "",
    },
];

/// Writes the directory of `node` in `dir`, except for its configuration and its data directory.
pub(super) fn write_node_dir(
    dir: &Path,
    node: &Node,
    cluster: &ClusterState,
    authority: &CertificateAuthority,
) -> Result<(), Failure> {
    let key = authority.issue_for_node(node)?;
    let node_dir = dir.join(node.name());

    // This copy is for a node that is configured by hand, and stays here when the directory is moved.
    write_secret(&node_dir.with_extension("pem"), &key)?;

    create_private_dir(&node_dir)?;
    write_secret(&node_dir.join(NODE_KEY_FILE), &key)?;
    write_world_readable(&node_dir.join(CA_CERT_FILE), &cluster.trusted_pem())?;
    write_world_readable(&node_dir.join(DEBIAN_SCRIPT_FILE), DEBIAN_SCRIPT)
}

/// Writes the initial `server.properties` of `node` to its directory in `dir`. Returns the node's configuration.
pub(super) fn write_initial_config(
    dir: &Path,
    node: &Node,
    cluster: &ClusterState,
) -> Result<NodeConfig, Failure> {
    let path = dir.join(node.name()).join(CONFIG_FILE);
    write_world_readable(&path, &server_properties(node, cluster))?;

    check_config(
        &load_properties(&path)?,
        &path.display().to_string(),
        |warning| print_warning(warning),
    )
}

fn listeners(node: &Node, address: fn(&Node, Port) -> String) -> String {
    let enabled = LISTENERS
        .into_iter()
        .filter(|(_, port)| node.listens_on(*port));
    let urls = enabled.map(|(name, port)| format!("{name}://{}", address(node, port)));

    Vec::from_iter(urls).join(",")
}

/// Returns a line for each service. A service whose port is not among `ports` is commented out.
fn service_lines(node: &Node, ports: &[Port]) -> String {
    let lines = SERVICES.iter().map(|service| {
        let comment = if ports.contains(&service.port) {
            ""
        } else {
            "#"
        };

        format!(
            "{comment}{}={}{}",
            service.config,
            service.scheme,
            node.bind_address(service.port)
        )
    });

    Vec::from_iter(lines).join("\n")
}

/// Returns the configuration of `node` without the changes of an operator.
pub(super) fn server_properties(node: &Node, cluster: &ClusterState) -> String {
    let id = node.id;
    let admin = &cluster.admin;
    let roles = match node.role {
        NodeRole::Broker => "broker",
        NodeRole::BrokerAndController => "broker,controller",
    };
    let auto_join = node.role == NodeRole::BrokerAndController;

    let bound = listeners(node, Node::bind_address);
    let advertised = listeners(node, Node::address);
    let controllers = addresses(&cluster.nodes, Port::Controller);
    let metrics_port = node.port(Port::Metrics);
    let services = service_lines(node, &cluster.ports);

    let replicas = cluster.replicas;
    let min_isr = if replicas < 3 { 1 } else { 2 };

    format!(
        "# Written by `thalweg security`. ${{config.dir}} is the directory that contains this file.
process.roles={roles}
node.id={id}
# This directory is already formatted. To use another disk, move the directory there.
log.dirs=${{config.dir}}/data
controller.quorum.bootstrap.servers={controllers}
controller.quorum.auto.join.enable={auto_join}

# CLIENT requires a password. CONTROLLER and INTERNAL require a certificate, whose common name is the user name.
listeners={bound}
advertised.listeners={advertised}
listener.security.protocol.map=CLIENT:SASL_SSL,CONTROLLER:SSL,INTERNAL:SSL
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
listener.name.controller.ssl.client.auth=required
listener.name.internal.ssl.client.auth=required
# The certificates of all nodes map to the user `node`.
ssl.principal.mapping.rules=RULE:^CN=node-[0-9]+$/node/,RULE:^CN=([^,]+)$/$1/
ssl.keystore.type=PEM
ssl.keystore.location=${{config.dir}}/node.pem
ssl.truststore.type=PEM
ssl.truststore.location=${{config.dir}}/ca.pem

# Manage users with `thalweg user`. PLAIN accepts the same passwords, for clients that cannot use SCRAM.
sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256,PLAIN
thalweg.sasl.plain.scram.enable=true

# Users can do only what their ACLs allow. Super users can do everything.
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{admin};User:node
# No password or token can give access as a node.
thalweg.certificate.only.users=User:node

# Denials and changes. To rotate the file, rename it.
thalweg.audit.log=${{config.dir}}/audit.jsonl
# Prometheus metrics and health probes. They need no login, so other machines also require thalweg.insecure.metrics.
thalweg.metrics.listen=127.0.0.1:{metrics_port}

default.replication.factor={replicas}
min.insync.replicas={min_isr}
offsets.topic.replication.factor={replicas}
transaction.state.log.replication.factor={replicas}
transaction.state.log.min.isr={min_isr}
share.coordinator.state.topic.replication.factor={replicas}
share.coordinator.state.topic.min.isr={min_isr}

# The services use the node's certificate, and the same users and ACLs. SQL needs the thalweg-sql executable.
{services}
"
    )
}

//! The `server.properties` that `thalweg security init` writes.
//!
//! Nodes authenticate to each other with certificates. Passwords would not work for that in a new cluster: they are
//! stored in the metadata log, which cannot commit anything until the controllers are connected.

use super::nodes::{Node, Port, addresses};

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

/// Returns the configuration of `node`. A service whose port is not among `ports` is commented out.
pub(super) fn server_properties(
    node: &Node,
    nodes: &[Node],
    admin: &str,
    ports: &[Port],
) -> String {
    let listeners = |address: fn(&Node, Port) -> String| {
        let [client, controller, internal] =
            super::nodes::KAFKA_PORTS.map(|port| address(node, port));
        format!("CLIENT://{client},CONTROLLER://{controller},INTERNAL://{internal}")
    };
    let (bound, advertised) = (listeners(Node::bind_address), listeners(Node::address));
    let (id, controllers) = (node.id, addresses(nodes, Port::Controller));
    let node_users = nodes
        .iter()
        .map(|node| format!("User:{}", node.name()))
        .collect::<Vec<_>>()
        .join(";");
    let (replicas, min_isr) = (nodes.len().min(3), if nodes.len() < 3 { 1 } else { 2 });
    let service = |Service {
                       port,
                       config,
                       scheme,
                       ..
                   }: &Service| {
        format!(
            "{}{config}={scheme}{}",
            if ports.contains(port) { "" } else { "#" },
            node.bind_address(*port)
        )
    };
    let services = SERVICES.iter().map(service).collect::<Vec<_>>().join("\n");
    format!(
        "# Written by `thalweg security init`. ${{config.dir}} is the directory that contains this file.
process.roles=broker,controller
node.id={id}
# This directory is already formatted. To use another disk, move the directory there.
log.dirs=${{config.dir}}/data
controller.quorum.bootstrap.servers={controllers}
controller.quorum.auto.join.enable=true

# CLIENT requires a password. CONTROLLER and INTERNAL require a certificate, whose common name is the user name.
listeners={bound}
advertised.listeners={advertised}
listener.security.protocol.map=CLIENT:SASL_SSL,CONTROLLER:SSL,INTERNAL:SSL
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
listener.name.controller.ssl.client.auth=required
listener.name.internal.ssl.client.auth=required
ssl.principal.mapping.rules=RULE:^CN=([^,]+)$/$1/
ssl.keystore.type=PEM
ssl.keystore.location=${{config.dir}}/node.pem
ssl.truststore.type=PEM
ssl.truststore.location=${{config.dir}}/ca.pem

# Manage users with `thalweg user`. PLAIN accepts the same passwords, for clients that cannot use SCRAM.
sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256,PLAIN
thalweg.sasl.plain.scram.enable=true

# Users can do only what their ACLs allow. Super users can do everything.
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{admin};{node_users}
# No password or token can give access as a node. If you add a node, add its user to both lists.
thalweg.certificate.only.users={node_users}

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

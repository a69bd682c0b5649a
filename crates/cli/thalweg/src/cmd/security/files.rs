//! The files that `thalweg security` writes. They use Kafka's config names, so Java clients can read them too.

use super::certificate_authority;
use cli_common::output::Failure;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The name of the file that stores the node addresses. `thalweg security user` reads it to write the client config of
/// each new user.
pub(super) const BOOTSTRAP_FILE: &str = "bootstrap";

/// Port for clients and other brokers.
const BROKER_PORT: u16 = 9092;
/// Controller port in a multi-node cluster.
const CONTROLLER_PORT: u16 = 9093;

/// Returns the `bootstrap.servers` value.
pub(super) fn bootstrap_servers(hosts: &[String]) -> String {
    hosts.iter().map(|host| format_host_port(host, BROKER_PORT)).collect::<Vec<_>>().join(",")
}

fn format_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the configuration of node `id` (1-based).
pub(super) fn node_properties(dir: &Path, hosts: &[String], id: usize, admin: &str) -> String {
    let node_host = &hosts[id - 1];
    let stores = format_store_configs(dir, &format!("node-{id}"));
    let quorum = match hosts.len() {
        1 => format!(
            "listeners=SSL://:{BROKER_PORT}\noffsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
             share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n"
        ),
        _ => {
            let voter =
                |(at, host): (usize, &String)| format!("{}@{}", at + 1, format_host_port(host, CONTROLLER_PORT));
            let voters = hosts.iter().enumerate().map(voter).collect::<Vec<_>>().join(",");
            format!(
                "listeners=SSL://:{BROKER_PORT},CONTROLLER://:{CONTROLLER_PORT}\ncontroller.listener.names=CONTROLLER\n\
                 listener.security.protocol.map=SSL:SSL,CONTROLLER:SSL\ncontroller.quorum.voters={voters}\n"
            )
        }
    };
    let nodes: String = (1..=hosts.len()).map(|id| format!(";User:node-{id}")).collect();
    format!(
        "# Node {id} of a cluster that uses mutual TLS between nodes and \
         clients.\nprocess.roles=broker,controller\nnode.id={id}\nlog.dirs=thalweg-data\n{quorum}advertised.listeners=SSL://{}\nsecurity.inter.broker.protocol=SSL\n\n# \
         Clients must present a certificate. Its common name (CN) is the user \
         name.\nssl.client.auth=required\nssl.principal.mapping.rules=RULE:^CN=([^,]+)$/$1/\n{stores}\n# Users can \
         do only what their ACLs allow. Super users can do \
         everything.\nauthorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:{admin}{nodes}\n",
        format_host_port(node_host, BROKER_PORT)
    )
}

/// Returns a user's client configuration.
pub(super) fn user_properties(dir: &Path, name: &str, bootstrap: &str) -> String {
    format!("bootstrap.servers={bootstrap}\nsecurity.protocol=SSL\n{}", format_store_configs(dir, name))
}

fn format_store_configs(dir: &Path, name: &str) -> String {
    let path = |file: &str| dir.join(file).display().to_string().replace('\\', "\\\\");
    let (own_pem, trusted) = (path(&format!("{name}.pem")), path(certificate_authority::CA_CERT_FILE));
    format!(
        "ssl.keystore.type=PEM\nssl.keystore.location={own_pem}\nssl.truststore.type=PEM\nssl.truststore.location={trusted}\n"
    )
}

/// Writes a world-readable file.
pub(super) fn write_world_readable(path: &Path, text: &str) -> Result<(), Failure> {
    write_with_mode(path, text, 0o644)
}

/// Writes a file that only its owner may read.
pub(super) fn write_secret(path: &Path, text: &str) -> Result<(), Failure> {
    write_with_mode(path, text, 0o600)
}

/// Writes a new file. Never overwrites, because a lost key cannot be recreated.
fn write_with_mode(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::msg(format!("cannot write {}: {error}", path.display())))
}

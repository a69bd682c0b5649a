//! Checks that brokers are reachable at the bootstrap and advertised addresses.

use super::Finding;
use cli_common::output::Failure;
use client::Admin;
use network::{Channel, ChannelOptions, ClientSecurity};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Duration;

/// The client's TLS and authentication settings.
type OptionalClientSecurity = Option<Arc<ClientSecurity>>;

/// Connection timeout per address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

async fn try_connect(address: &str, security: OptionalClientSecurity, timeout: Duration) -> Result<(), String> {
    let connect_timeout = timeout.min(CONNECT_TIMEOUT);
    let options =
        ChannelOptions { connect_timeout, request_timeout: connect_timeout, security, ..ChannelOptions::default() };
    Channel::connect(address, options).await.map(drop).map_err(|error| error.to_string())
}

/// Tries to connect to each bootstrap address.
pub(super) async fn check_bootstrap_addresses(
    addresses: &str,
    security: &OptionalClientSecurity,
    timeout: Duration,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for address in addresses.split(',').map(str::trim).filter(|address| !address.is_empty()) {
        if let Err(reason) = try_connect(address, security.clone(), timeout).await {
            let fix = "start the node at that address, check that no firewall blocks the connection, or specify another address with --bootstrap";
            findings.push(Finding::error(format!("address {address}"), reason, fix));
        }
    }
    findings
}

/// Tries to connect to each broker at its advertised address.
pub(super) async fn check_advertised_listeners(
    admin: &Admin,
    security: &OptionalClientSecurity,
    bootstrap: &str,
) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    let brokers = admin.describe_cluster().await?.brokers;
    let is_remote_bootstrap = bootstrap.split(',').any(|address| !is_loopback(host_of(address.trim())));
    for (node, _) in brokers.iter().filter(|(_, is_fenced)| !is_fenced) {
        let subject = format!("advertised address of broker {}", node.id);
        let fix = "set advertised.listeners of that broker to a name that all of its clients can reach";
        if let Err(reason) = try_connect(&node.address(), security.clone(), CONNECT_TIMEOUT).await {
            findings.push(Finding::error(
                subject,
                format!("clients are told to connect to {}: {reason}", node.address()),
                fix,
            ));
        } else if is_loopback(&node.host) && (is_remote_bootstrap || brokers.len() > 1) {
            let reason = format!(
                "clients are told to connect to {}, which is a loopback address that other machines cannot reach",
                node.address()
            );
            findings.push(Finding::warning(subject, reason, fix));
        }
    }
    Ok(findings)
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::{host_of, is_loopback};

    #[test]
    fn loopback_addresses_are_recognized() {
        let is_local = |address| is_loopback(host_of(address));
        assert!(is_local("localhost:9092") && is_local("127.0.0.1:1") && is_local("[::1]:9092"));
        assert!(!is_local("kafka-1:9092") && !is_local("10.0.0.1:9092") && !is_local("[fe80::1]:9092"));
    }
}

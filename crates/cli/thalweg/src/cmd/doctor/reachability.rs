//! Checks that brokers are reachable at the bootstrap and advertised addresses.

use crate::cmd::doctor::finding::Finding;
use cli_common::output::Failure;
use client::Admin;
use network::{Channel, ChannelError, ChannelOptions, ClientSecurity};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::time::Duration;

/// The client's TLS and authentication settings.
type OptionalClientSecurity = Option<Arc<ClientSecurity>>;

/// Connection timeout per address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

async fn try_connect(
    address: &str,
    security: OptionalClientSecurity,
    timeout: Duration,
) -> Result<(), ChannelError> {
    let connect_timeout = timeout.min(CONNECT_TIMEOUT);
    let options = ChannelOptions {
        connect_timeout,
        request_timeout: connect_timeout,
        security,
        ..ChannelOptions::default()
    };

    Channel::connect(address, options).await.map(drop)
}

/// Tries to connect to each bootstrap address.
pub(super) async fn check_bootstrap_addresses(
    addresses: &str,
    security: &OptionalClientSecurity,
    timeout: Duration,
) -> Vec<Finding> {
    let mut findings = Vec::new();

    for address in addresses.split(',').map(str::trim) {
        if address.is_empty() {
            continue;
        }

        if let Err(error) = try_connect(address, security.clone(), timeout).await {
            let subject = format!("address {address}");
            let fix = "start the node at that address, check that no firewall blocks the connection, or specify \
                       another address with --bootstrap";
            findings.push(Finding::error(subject, error.to_string(), fix));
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
    let brokers = admin.describe_cluster().await?.brokers;

    // A cluster that runs entirely on loopback addresses, and is reached through one, is not meant for other machines.
    let bootstrap_addresses = bootstrap
        .split(',')
        .map(|address| address.trim().to_owned());
    let advertised = brokers.iter().map(|(node, _)| node.address());
    let has_remote_clients = any_resolves_externally(bootstrap_addresses.chain(advertised)).await;

    let mut findings = Vec::new();
    for (node, _) in brokers.iter().filter(|(_, is_fenced)| !is_fenced) {
        let subject = format!("advertised address of broker {}", node.id);
        let fix =
            "set advertised.listeners of that broker to a name that all of its clients can reach";
        let address = node.address();

        if let Err(error) = try_connect(&address, security.clone(), CONNECT_TIMEOUT).await {
            let cause = format!("clients are told to connect to {address}: {error}");
            let fix = format!(
                "check that the broker is neither down nor frozen; if it is healthy, {fix}"
            );
            findings.push(Finding::error(subject, cause, fix));
        } else if is_loopback(&node.host) && has_remote_clients {
            let cause = format!(
                "clients are told to connect to {address}, which is a loopback address that other machines cannot reach"
            );
            findings.push(Finding::warning(subject, cause, fix));
        }
    }

    Ok(findings)
}

async fn any_resolves_externally(addresses: impl Iterator<Item = String>) -> bool {
    for address in addresses {
        if resolves_to_external_address(&address).await {
            return true;
        }
    }
    false
}

async fn resolves_to_external_address(address: &str) -> bool {
    let lookup = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::lookup_host(address)).await;
    let Ok(Ok(mut resolved)) = lookup else {
        // An address that cannot be resolved is reported when connecting to it fails.
        return false;
    };

    resolved.any(|socket: SocketAddr| !socket.ip().is_loopback() && !socket.ip().is_unspecified())
}

fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::{is_loopback, resolves_to_external_address};

    #[tokio::test]
    async fn loopback_addresses_are_recognized() {
        assert!(
            is_loopback("localhost")
                && is_loopback("127.0.0.1")
                && is_loopback("::1")
                && !is_loopback("kafka-1")
        );
        for (address, is_external) in [
            ("127.0.1.1:1", false),
            ("0.0.0.0:1", false),
            ("[::1]:1", false),
            ("10.0.0.1:1", true),
        ] {
            assert_eq!(
                resolves_to_external_address(address).await,
                is_external,
                "{address}"
            );
        }
    }
}

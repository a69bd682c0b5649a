//! Listeners that require no authentication and are not bound to a loopback address.

use crate::cmd::storage::check_config;
use cli_common::output::Failure;
use config::{Listener, NodeConfig, Properties, SecurityProtocol};
use std::net::IpAddr;

/// Validates `properties` and builds a node configuration.
///
/// An open listener on a wildcard address is normally an error. On a machine that has only a loopback interface, such a
/// listener is bound to loopback instead, so that an interface that is added later cannot expose it.
pub(super) fn check_or_bind_to_loopback(
    properties: &Properties,
    source: &str,
    warn: &dyn Fn(&str),
) -> Result<NodeConfig, Failure> {
    let failure = match check_config(properties, source, warn) {
        Ok(config) => return Ok(config),
        Err(failure) => failure,
    };

    if !platform::has_only_loopback_interface() {
        return Err(failure);
    }

    // Allow open listeners in a copy of the configuration, only to find out which listeners it has.
    let mut permissive = properties.clone();
    permissive.set("thalweg.insecure.listeners", "true");
    let config = check_config(&permissive, source, |_| {})?;

    let listeners: Vec<String> = config
        .listeners
        .iter()
        .map(|listener| on_loopback(&config, listener))
        .collect();
    let mut rebound = properties.clone();
    rebound.set("listeners", listeners.join(","));
    check_config(&rebound, source, warn)
}

/// Logs a warning that names the open listeners, if there are any.
pub(super) fn warn_if_open(config: &NodeConfig) {
    let open = config
        .listeners
        .iter()
        .filter(|listener| is_open(config, listener));
    let listeners = open
        .map(|listener| listener.name.as_str())
        .collect::<Vec<_>>()
        .join(",");
    if !listeners.is_empty() {
        tracing::warn!(
            listeners,
            "listeners require no authentication: anyone who can reach their ports can read and delete all data"
        );
    }
}

fn is_open(config: &NodeConfig, listener: &Listener) -> bool {
    let host = &listener.bind_endpoint.host;
    let is_loopback = host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    if is_loopback {
        return false;
    }

    match listener.protocol {
        SecurityProtocol::Plaintext => true,
        SecurityProtocol::Ssl => {
            config.listener_value(&listener.name, "ssl.client.auth") != Some("required")
        }
        SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => false,
    }
}

/// Returns a listener's entry for `listeners`, with a loopback address if it is open on a wildcard address.
fn on_loopback(config: &NodeConfig, listener: &Listener) -> String {
    let name = &listener.name;
    let configured = listener.bind_endpoint.host.as_str();

    let host = match configured {
        "" | "0.0.0.0" if is_open(config, listener) => "127.0.0.1",
        "::" if is_open(config, listener) => "::1",
        other => other,
    };
    if host != configured {
        tracing::warn!(
            listener = %name,
            "binding to {host} instead of all interfaces: the listener requires no authentication, and this machine \
             has only a loopback interface"
        );
    }

    let port = listener.bind_endpoint.port;
    if host.contains(':') {
        format!("{name}://[{host}]:{port}")
    } else {
        format!("{name}://{host}:{port}")
    }
}

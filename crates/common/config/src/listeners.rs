//! A node's listeners: their bind addresses, advertised addresses and security protocols.
//!
//! Listener configurations that Kafka rejects at startup are rejected here too, with all errors reported together.

use crate::list::list_items;
use crate::values::{ProcessRoles, RawConfigValues};
use std::net::IpAddr;
use types::ConfigError;

/// The security protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// No encryption or authentication.
    Plaintext,
    /// TLS.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    fn parse(name: &str) -> Option<SecurityProtocol> {
        Some(match name.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => SecurityProtocol::Plaintext,
            "SSL" => SecurityProtocol::Ssl,
            "SASL_PLAINTEXT" => SecurityProtocol::SaslPlaintext,
            "SASL_SSL" => SecurityProtocol::SaslSsl,
            _ => return None,
        })
    }

    /// Returns whether connections are encrypted.
    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
    }

    /// Returns whether clients authenticate with SASL.
    #[must_use]
    pub const fn has_sasl(self) -> bool {
        matches!(
            self,
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl
        )
    }

    /// Returns the protocol's name in configs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        }
    }

    /// Returns the numeric ID that identifies the protocol in broker and controller registrations.
    #[must_use]
    pub const fn id(self) -> i16 {
        match self {
            SecurityProtocol::Plaintext => 0,
            SecurityProtocol::Ssl => 1,
            SecurityProtocol::SaslPlaintext => 2,
            SecurityProtocol::SaslSsl => 3,
        }
    }
}

/// A listener's bind address or advertised address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Host name or address; empty for all addresses.
    pub host: String,
    /// Port; 0 for any.
    pub port: u16,
}

/// A listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The listener name, in upper case.
    pub name: String,
    /// The bind address.
    pub bind_endpoint: Endpoint,
    /// The address advertised to clients.
    pub advertised_endpoint: Endpoint,
    /// The security protocol.
    pub protocol: SecurityProtocol,
    /// Whether the listener is in `controller.listener.names`.
    pub is_controller: bool,
}

/// Parses `NAME://host:port` and converts the name to upper case.
fn parse_endpoint(text: &str) -> Result<(String, Endpoint), ConfigError> {
    let invalid = || format!("invalid listener `{text}`: expected NAME://HOST:PORT");
    let (name, address) = text.split_once("://").ok_or_else(invalid)?;
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().map_err(|_| invalid())?;

    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);

    Ok((
        name.to_ascii_uppercase(),
        Endpoint {
            host: host.to_owned(),
            port,
        },
    ))
}

fn parse_endpoints(list: &str, errors: &mut Vec<String>) -> Vec<(String, Endpoint)> {
    let mut endpoints = Vec::new();
    for item in list_items(list) {
        match parse_endpoint(item) {
            Ok(endpoint) => endpoints.push(endpoint),
            Err(reason) => errors.push(reason.into()),
        }
    }

    endpoints
}

/// Parses all listeners in configured order. Problems that prevent startup are added to `errors`.
pub(crate) fn parse_listeners(
    values: &RawConfigValues<'_>,
    roles: ProcessRoles,
    errors: &mut Vec<String>,
) -> Vec<Listener> {
    let bind_list = values.get_or_default("listeners").unwrap_or_default();
    let advertised_list = values
        .get_explicit("advertised.listeners")
        .unwrap_or_default();
    let binds = parse_endpoints(bind_list, errors);
    let advertised = parse_endpoints(advertised_list, errors);
    let controllers: Vec<String> = values
        .explicit_items("controller.listener.names")
        .map(str::to_ascii_uppercase)
        .collect();
    let listeners = build_listeners(values, binds, &advertised, &controllers, errors);

    // A standalone node is a single-node quorum that opens no controller port.
    let is_standalone = roles.broker && values.has_no_quorum_config();
    if roles.controller && !is_standalone {
        check_controllers(&listeners, &controllers, errors);
    }
    check_roles(&listeners, roles, errors);
    check_ports(&listeners, errors);
    check_advertised_listeners(&listeners, &advertised, &controllers, errors);

    if roles.broker {
        check_client_listeners(values, &listeners, &advertised, &controllers, errors);
    }

    listeners
}

/// Checks that a broker binds and advertises a client listener, and that its inter-broker listener is one.
fn check_client_listeners(
    values: &RawConfigValues<'_>,
    listeners: &[Listener],
    advertised: &[(String, Endpoint)],
    controllers: &[String],
    errors: &mut Vec<String>,
) {
    let advertises_only_controllers = advertised
        .iter()
        .all(|(name, _)| controllers.contains(name));
    if !advertised.is_empty() && advertises_only_controllers {
        errors.push("advertised.listeners contains no client listener".into());
    }

    if listeners.iter().all(|listener| listener.is_controller) {
        errors.push("listeners contains no client listener".into());
    } else {
        check_inter_broker_listener(values, listeners, advertised, errors);
    }
}

/// Checks that the node has the role that each of its listeners needs.
fn check_roles(listeners: &[Listener], roles: ProcessRoles, errors: &mut Vec<String>) {
    for listener in listeners
        .iter()
        .filter(|listener| !listener.is_controller && !roles.broker)
    {
        errors.push(format!(
            "listeners contains {}, which is a client listener, but this node is only a controller: remove it, or \
             add it to controller.listener.names",
            listener.name
        ));
    }

    for listener in listeners
        .iter()
        .filter(|listener| listener.is_controller && !roles.controller)
    {
        errors.push(format!(
            "listeners contains {}, which is in controller.listener.names, but this node is not a controller: remove \
             it",
            listener.name
        ));
    }
}

/// Returns the security protocol for a listener name, on this node or another.
pub(crate) fn security_protocol_for(
    values: &RawConfigValues<'_>,
    listener: &str,
    is_controller: bool,
) -> Option<SecurityProtocol> {
    let map = values
        .get_or_default("listener.security.protocol.map")
        .unwrap_or_default();
    for entry in list_items(map) {
        if let Some((name, protocol)) = entry.split_once(':')
            && name.trim().eq_ignore_ascii_case(listener)
        {
            return SecurityProtocol::parse(protocol.trim());
        }
    }

    // If no map is configured, Kafka defaults a controller listener to PLAINTEXT.
    let map_is_default = values
        .get_explicit("listener.security.protocol.map")
        .is_none();
    if map_is_default && is_controller {
        return Some(SecurityProtocol::Plaintext);
    }

    None
}

/// Builds the listeners with their security protocols.
fn build_listeners(
    values: &RawConfigValues<'_>,
    binds: Vec<(String, Endpoint)>,
    advertised: &[(String, Endpoint)],
    controllers: &[String],
    errors: &mut Vec<String>,
) -> Vec<Listener> {
    let mut listeners: Vec<Listener> = Vec::new();
    for (name, bind_endpoint) in binds {
        let is_controller = controllers.contains(&name);
        let Some(protocol) = security_protocol_for(values, &name, is_controller) else {
            errors.push(format!(
                "listener {name} has no security protocol in listener.security.protocol.map"
            ));
            continue;
        };

        if listeners.iter().any(|earlier| earlier.name == name) {
            errors.push(format!("listener {name} is defined twice"));
        }

        let advertised_endpoint = match advertised.iter().find(|(other, _)| *other == name) {
            Some((_, endpoint)) => endpoint.clone(),
            None => bind_endpoint.clone(),
        };
        listeners.push(Listener {
            name,
            bind_endpoint,
            advertised_endpoint,
            protocol,
            is_controller,
        });
    }

    listeners
}

/// Checks that each name in `controller.listener.names` is a configured listener. With a misspelled name, the intended
/// controller listener would be treated as a client listener.
fn check_controllers(listeners: &[Listener], controllers: &[String], errors: &mut Vec<String>) {
    if controllers.is_empty() {
        errors.push(
            "controller.listener.names is missing: specify the listener that controllers use"
                .into(),
        );
    }

    for name in controllers
        .iter()
        .filter(|name| !listeners.iter().any(|listener| listener.name == **name))
    {
        errors.push(format!(
            "controller.listener.names contains {name}, which is not in listeners"
        ));
    }
}

/// Checks that no two listeners use the same port. Sharing a port is allowed only if one listener has an IPv4 address
/// and the other an IPv6 address.
fn check_ports(listeners: &[Listener], errors: &mut Vec<String>) {
    for (index, later) in listeners.iter().enumerate() {
        for earlier in &listeners[..index] {
            if earlier.name != later.name
                && endpoints_conflict(&earlier.bind_endpoint, &later.bind_endpoint)
            {
                errors.push(format!(
                    "listeners {} and {} both use port {}: use a different port for each",
                    earlier.name, later.name, later.bind_endpoint.port
                ));
            }
        }
    }
}

fn endpoints_conflict(first: &Endpoint, second: &Endpoint) -> bool {
    // Port 0 selects a free port.
    if first.port != second.port || first.port == 0 {
        return false;
    }

    match (first.host.parse::<IpAddr>(), second.host.parse::<IpAddr>()) {
        (Ok(first), Ok(second)) => first.is_ipv4() == second.is_ipv4(),
        _ => true,
    }
}

/// Checks that each entry in `advertised.listeners` names a known listener, and that no client listener advertises the
/// unroutable address 0.0.0.0.
fn check_advertised_listeners(
    listeners: &[Listener],
    advertised: &[(String, Endpoint)],
    controllers: &[String],
    errors: &mut Vec<String>,
) {
    for (name, _) in advertised {
        let is_bound = listeners.iter().any(|listener| listener.name == *name);
        if !is_bound && !controllers.contains(name) {
            errors.push(format!(
                "advertised.listeners contains {name}, which is not in listeners"
            ));
        }
    }

    for listener in listeners.iter().filter(|listener| !listener.is_controller) {
        if listener.advertised_endpoint.host == "0.0.0.0" {
            errors.push(format!(
                "listener {} would be advertised as 0.0.0.0, which is not routable: set advertised.listeners to an \
                 address of this machine",
                listener.name
            ));
        }
    }
}

/// Checks that the configured inter-broker listener is an advertised listener.
fn check_inter_broker_listener(
    values: &RawConfigValues<'_>,
    listeners: &[Listener],
    advertised: &[(String, Endpoint)],
    errors: &mut Vec<String>,
) {
    let listener_name = values.get_explicit("inter.broker.listener.name");
    let protocol = values.get_explicit("security.inter.broker.protocol");
    let (config, expected) = match (listener_name, protocol) {
        (Some(_), Some(_)) => {
            let reason = "inter.broker.listener.name and security.inter.broker.protocol cannot both be set: \
                          remove one";
            errors.push(reason.into());
            return;
        }
        (Some(name), None) => ("inter.broker.listener.name", name.to_ascii_uppercase()),
        (None, Some(protocol)) => (
            "security.inter.broker.protocol",
            protocol.to_ascii_uppercase(),
        ),
        (None, None) => return,
    };

    let is_broker_listener = listeners
        .iter()
        .any(|listener| listener.name == expected && !listener.is_controller);
    let is_advertised =
        advertised.is_empty() || advertised.iter().any(|(name, _)| *name == expected);
    if !is_broker_listener || !is_advertised {
        errors.push(format!(
            "{config} is {expected}, which is not a broker listener in advertised.listeners"
        ));
    }
}

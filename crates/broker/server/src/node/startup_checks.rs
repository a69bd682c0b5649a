//! The part of a node's startup that only reads. `thalweg doctor` runs it without starting the node.
//!
//! A config that can prevent startup must be loaded here, so that the node and `doctor` cannot disagree about it.

use crate::node::connection_limits::connection_limits;
use crate::node::start_error::StartError;
use crate::node::{dirs, metrics_http};
use apis::authentication::Authentication;
use apis::request::authorization::Authorization;
use config::{Listener, NodeConfig};
use metadata::MetadataImage;
use network::QuotaLimits;
use partition_log::Disk;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use types::{Clock, ConfigError};

/// The components that a node builds from its configuration and the files that it names.
pub(super) struct LoadedSettings {
    pub(super) authentication: Arc<Authentication>,
    pub(super) authorization: Arc<Authorization>,
    pub(super) connection_limits: QuotaLimits,
}

impl LoadedSettings {
    /// Loads the settings. Writes no file and opens no socket.
    pub(super) fn load(
        config: &Arc<NodeConfig>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, ConfigError> {
        let authentication = Authentication::new(config)?;

        // Tiered storage reads and writes its metadata as a client of its own cluster.
        if config.roles.broker && config.tiered_storage.is_some() {
            authentication.internal_client_security()?;
        }

        Ok(LoadedSettings {
            authentication,
            connection_limits: connection_limits(config, &MetadataImage::default())?,
            authorization: Arc::new(Authorization::new(config, clock)?),
        })
    }
}

/// Returns the errors with which a node would reject its security settings, connection limits and listener addresses.
/// Writes no file and binds no port, so the node may be running.
#[must_use]
pub fn check_settings(config: &Arc<NodeConfig>, clock: &Arc<dyn Clock>) -> Vec<StartError> {
    let mut errors = Vec::new();

    if let Err(error) = LoadedSettings::load(config, clock) {
        errors.push(StartError::Configuration(error.into()));
    }

    errors.extend(metrics_http::check_address(&config.metrics_listen).err());
    for listener in &config.listeners {
        errors.extend(resolve_bind_address(listener).err());
    }

    errors
}

/// Checks the `meta.properties` of a node's log directories, without locking them or reading their logs.
///
/// # Errors
/// Fails as the node would, if a directory is not formatted, is a copy of another, or belongs to another node or
/// cluster.
pub fn check_storage(config: &NodeConfig, disk: &dyn Disk) -> Result<(), StartError> {
    dirs::check_without_locking(config, disk)
}

/// Returns the address that a listener binds, or `None` if it binds all interfaces.
pub(super) fn resolve_bind_address(listener: &Listener) -> Result<Option<SocketAddr>, StartError> {
    let endpoint = &listener.bind_endpoint;
    if endpoint.host.is_empty() {
        return Ok(None);
    }

    let mut addresses = (endpoint.host.as_str(), endpoint.port)
        .to_socket_addrs()
        .map_err(|source| bind_error(listener, source))?;

    match addresses.next() {
        Some(address) => Ok(Some(address)),
        None => {
            let source = std::io::Error::other("the host name did not resolve to any address");
            Err(bind_error(listener, source))
        }
    }
}

pub(super) fn bind_error(listener: &Listener, source: std::io::Error) -> StartError {
    let endpoint = &listener.bind_endpoint;

    StartError::Bind {
        listener: listener.name.clone(),
        address: format!("{}:{}", endpoint.host, endpoint.port),
        source,
    }
}

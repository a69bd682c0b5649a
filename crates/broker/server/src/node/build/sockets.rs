//! Applies the socket and timeout configs to the node's listeners and to its connections to other nodes.

use config::{Listener, NodeConfig};
use network::{ClientSecurity, ListenerOptions, ListenerRole, PeerOptions};
use std::sync::Arc;
use std::time::Duration;

/// Returns the settings for one kind of connection to other nodes. `timeout_config` names the config that bounds the
/// timeouts of its requests, unless those requests have a timeout config of their own.
pub(super) fn peer_options(
    config: &NodeConfig,
    security: Option<&Arc<ClientSecurity>>,
    timeout_config: Option<&str>,
) -> PeerOptions {
    let duration = |name: &str| Duration::from_millis(config.get_i64(name).max(1).unsigned_abs());
    PeerOptions {
        security: security.cloned(),
        connect_timeout: duration("socket.connection.setup.timeout.ms"),
        connect_timeout_max: duration("socket.connection.setup.timeout.max.ms"),
        request_timeout_max: timeout_config.map(duration),
        send_buffer_bytes: None,
        receive_buffer_bytes: None,
    }
}

/// Returns the settings for the connections of the replica fetchers.
pub(super) fn fetcher_options(
    config: &NodeConfig,
    security: Option<&Arc<ClientSecurity>>,
) -> PeerOptions {
    let receive_buffer_bytes = buffer_bytes(config, "replica.socket.receive.buffer.bytes");
    PeerOptions {
        receive_buffer_bytes,
        ..peer_options(config, security, None)
    }
}

/// Sets a listener's socket buffer sizes and its role in the connection limits.
pub(super) fn configure_listener(
    config: &NodeConfig,
    listener: &Listener,
    options: &mut ListenerOptions,
) {
    options.send_buffer_bytes = buffer_bytes(config, "socket.send.buffer.bytes");
    options.receive_buffer_bytes = buffer_bytes(config, "socket.receive.buffer.bytes");

    let has_other_broker_listener = config
        .listeners
        .iter()
        .any(|other| !other.is_controller && other.name != listener.name);
    options.role = if listener.is_controller {
        ListenerRole::Controller
    } else if listener.name != config.inter_broker_listener() {
        ListenerRole::Client
    } else if has_other_broker_listener {
        ListenerRole::InterBroker
    } else {
        ListenerRole::Shared
    };
}

/// Returns a configured socket buffer size, or `None` (-1) if the kernel sizes the buffer.
fn buffer_bytes(config: &NodeConfig, name: &str) -> Option<usize> {
    usize::try_from(config.get_i64(name))
        .ok()
        .filter(|bytes| *bytes > 0)
}

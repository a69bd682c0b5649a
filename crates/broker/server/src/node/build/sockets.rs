//! Applies the socket and timeout configs to the node's listeners and to its connections to other nodes.

use config::{Key, Listener, NodeConfig, keys};
use network::{ClientSecurity, ListenerOptions, ListenerRole, PeerOptions};
use std::sync::Arc;
use std::time::Duration;

/// Returns the settings for one kind of connection to other nodes. `timeout_config` names the config that bounds the
/// timeouts of its requests, unless those requests have a timeout config of their own.
pub(super) fn peer_options(
    config: &NodeConfig,
    security: Option<&Arc<ClientSecurity>>,
    timeout_config: Option<Key<i64>>,
) -> PeerOptions {
    let duration = |key: Key<i64>| Duration::from_millis(config.get(key).max(1).unsigned_abs());
    PeerOptions {
        security: security.cloned(),
        connect_timeout: duration(keys::SOCKET_CONNECTION_SETUP_TIMEOUT_MS),
        connect_timeout_max: duration(keys::SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS),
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
    let receive_buffer_bytes = buffer_bytes(config, keys::REPLICA_SOCKET_RECEIVE_BUFFER_BYTES);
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
    options.send_buffer_bytes = buffer_bytes(config, keys::SOCKET_SEND_BUFFER_BYTES);
    options.receive_buffer_bytes = buffer_bytes(config, keys::SOCKET_RECEIVE_BUFFER_BYTES);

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
fn buffer_bytes(config: &NodeConfig, key: Key<i64>) -> Option<usize> {
    usize::try_from(config.get(key))
        .ok()
        .filter(|bytes| *bytes > 0)
}

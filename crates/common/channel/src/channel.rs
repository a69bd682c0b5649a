//! The client side of one connection. Many requests can be in flight, and responses are matched by correlation ID.
//!
//! One task owns the socket. As in Kafka, a request timeout closes the connection, so a late response can never be
//! mistaken for the response to another request. Unlike in Kafka, the timeout restarts whenever the connection makes
//! progress (see `progress`). This module handles request headers and API version negotiation. It does not interpret
//! request bodies and never retries a request.

mod error;
mod handle;
mod impersonation;
mod options;
mod peer_transport_relay;
mod response_buffer;
mod sasl;
mod task;
mod versions;

use crate::dial::{DialOptions, dial, split_address};
use crate::name_cache::NameCache;
use crate::peer_transport::{PeerAddress, PeerTransport};
use crate::socket::Socket;
use crate::spawner::Spawner;
pub use error::ChannelError;
use handle::ChannelFuture;
pub use handle::{Channel, InFlightRequest, RawInFlightRequest, ResponseFrame, VersionRange};
pub use options::{ChannelOptions, ImpersonatedUser};
use std::net::SocketAddr;
use std::sync::Arc;
use task::{ConnectionState, ConnectionTask};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// Capacity of the request queue to the connection's task.
const COMMAND_QUEUE_CAPACITY: usize = 16;

impl Channel {
    /// Connects to `address` (`host:port`) and requests the broker's API versions. Must run inside a Tokio runtime, on
    /// which the connection's task is spawned.
    ///
    /// # Errors
    ///
    /// Fails if the name does not resolve, the connection is refused, or the broker does not respond to ApiVersions.
    pub fn connect(address: &str, options: ChannelOptions) -> ChannelFuture<'_, Channel> {
        Channel::connect_with(address, options, Spawner::Runtime)
    }

    /// Connects like [`Channel::connect`], and spawns the connection's task with `spawner`.
    pub(super) fn connect_with(
        address: &str,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> ChannelFuture<'_, Channel> {
        Box::pin(Channel::connect_and_authenticate(address, options, spawner))
    }

    /// Opens a connection to `address`, which is `HOST:PORT`, and prepares it for requests.
    async fn connect_and_authenticate(
        address: &str,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> Result<Channel, ChannelError> {
        if let Some(peers) = options.peer_transport.clone() {
            let channel =
                Channel::from_peer_transport(peers, address, options).ok_or_else(|| {
                    ChannelError::connect_failed(address, "expected an IP address and port")
                })?;
            return channel.fetch_api_versions().await;
        }

        let (host, port) =
            split_address(address).map_err(|error| ChannelError::connect_failed(address, error))?;
        let dial_options = DialOptions {
            timeout: options.connect_timeout,
            send_buffer_bytes: options.send_buffer_bytes,
            receive_buffer_bytes: options.receive_buffer_bytes,
        };
        let names = NameCache::system();
        let stream = dial(names, (host, port), dial_options)
            .await
            .map_err(|error| ChannelError::Connect {
                address: address.to_owned(),
                reason: error.to_string(),
                is_connection_refused: error.kind() == std::io::ErrorKind::ConnectionRefused,
            })?;

        let remote = stream.peer_addr();
        let channel = Channel::handshake(address, host, stream, options, spawner).await;
        if channel.is_err()
            && let Ok(remote) = remote
        {
            // This address accepts connections but does not serve them, so try the host's other addresses next time.
            names.record_outcome(host, remote.ip(), false);
        }

        channel
    }

    /// Runs the TLS handshake, requests the API versions and authenticates.
    async fn handshake(
        address: &str,
        host: &str,
        stream: TcpStream,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> Result<Channel, ChannelError> {
        let security = options.security.clone();
        let socket = match &security {
            None => Socket::Plain(stream),
            Some(security) => {
                let handshake = security.connect_tls(host, stream);
                tokio::time::timeout(options.connect_timeout, handshake)
                    .await
                    .map_err(|_| ChannelError::connect_failed(address, "TLS handshake timed out"))?
                    .map_err(|error| {
                        ChannelError::connect_failed(address, format!("TLS failed: {error}"))
                    })?
            }
        };

        let channel = Channel::from_socket(socket, options, spawner)
            .map_err(|error| ChannelError::connect_failed(address, error))?;
        let channel = channel.fetch_api_versions().await?;

        if let Some(login) = security.and_then(|security| security.sasl_login())
            && let Some(lifetime) = sasl::authenticate(&channel, &login, host).await?
        {
            channel.limit_session_end(tokio::time::Instant::now() + lifetime);
        }

        if let Some(user) = &channel.shared.options.on_behalf_of {
            channel.impersonate(user).await?;
        }

        Ok(channel)
    }

    /// Fetches the broker's supported API versions.
    async fn fetch_api_versions(self) -> Result<Channel, ChannelError> {
        let served = versions::fetch_supported_apis(&self).await?;
        self.shared.supported_apis.get_or_init(|| served);
        Ok(self)
    }

    /// Creates a channel that sends through `peers` instead of a socket.
    fn from_peer_transport(
        peers: Arc<dyn PeerTransport>,
        address: &str,
        options: ChannelOptions,
    ) -> Option<Channel> {
        let socket_address: SocketAddr = address.parse().ok()?;
        let to = PeerAddress {
            host: socket_address.ip().to_string(),
            port: socket_address.port(),
        };

        let (commands, receiver) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let state = Arc::new(ConnectionState::default());
        tokio::spawn(peer_transport_relay::relay_requests(
            receiver,
            peers,
            to,
            Arc::clone(&state),
            options.request_timeout,
        ));

        Some(Channel::new(socket_address, options, commands, state))
    }

    fn from_socket(
        socket: Socket,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> std::io::Result<Channel> {
        let address = socket.tcp().peer_addr()?;
        let (commands, receiver) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let state = Arc::new(ConnectionState::default());
        let task = ConnectionTask::new(socket, receiver, Arc::clone(&state), &options);
        spawner.spawn(task.run());
        Ok(Channel::new(address, options, commands, state))
    }
}

#[cfg(test)]
mod tests;

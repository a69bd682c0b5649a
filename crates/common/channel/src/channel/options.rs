//! The settings of a channel, including the user on whose behalf it is opened.

use crate::client_security::ClientSecurity;
use crate::peer_transport::PeerTransport;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Duration;

/// Configuration of a channel.
#[derive(Clone, Debug)]
pub struct ChannelOptions {
    /// `client.id`, sent with every request.
    pub client_id: String,
    /// The client software name sent in ApiVersions (KIP-511).
    pub software_name: String,
    /// The client software version sent in ApiVersions (KIP-511).
    pub software_version: String,
    /// `socket.connection.setup.timeout.ms`: how long the TCP handshake and the TLS handshake may each take. The name
    /// lookup does not count.
    pub connect_timeout: Duration,
    /// `request.timeout.ms`: how long a request waits while no bytes of it or of a response are transferred. A request
    /// that times out closes the channel.
    pub request_timeout: Duration,
    /// `send.buffer.bytes`. If `None`, the kernel sizes the socket's send buffer.
    pub send_buffer_bytes: Option<usize>,
    /// `receive.buffer.bytes`. If `None`, the kernel sizes the socket's receive buffer.
    pub receive_buffer_bytes: Option<usize>,
    /// Maximum number of in-flight requests. Further requests wait.
    pub max_in_flight: usize,
    /// Maximum response size in bytes. A larger response closes the channel.
    pub response_bytes_max: usize,
    /// `connections.max.idle.ms`: the idle time after which the channel closes. If `None`, only the broker closes idle
    /// connections.
    pub idle_max: Option<Duration>,
    /// TLS and SASL settings, or `None` for a PLAINTEXT listener.
    pub security: Option<Arc<ClientSecurity>>,
    /// If set, the broker authorizes requests as this user instead of as the principal that authenticates with
    /// `security`.
    pub on_behalf_of: Option<Arc<ImpersonatedUser>>,
    /// In-memory transport used by the simulator instead of a socket.
    pub peer_transport: Option<Arc<dyn PeerTransport>>,
}

impl Default for ChannelOptions {
    fn default() -> Self {
        Self {
            client_id: "thalweg".to_owned(),
            software_name: "thalweg".to_owned(),
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            send_buffer_bytes: None,
            receive_buffer_bytes: None,
            max_in_flight: 64,
            response_bytes_max: 1024 * 1024 * 1024,
            idle_max: None,
            security: None,
            on_behalf_of: None,
            peer_transport: None,
        }
    }
}

/// The user on whose behalf a connection is opened.
#[derive(Clone, Debug)]
pub enum ImpersonatedUser {
    /// The user who logs in with the given credentials. They are verified each time a connection is opened, and the
    /// connection expires when the user's own SASL session would.
    Login {
        /// The listener (`host:port`) that verifies the credentials.
        login_address: String,
        /// The user's credentials; `None` for a listener without authentication.
        user_credentials: Option<Arc<ClientSecurity>>,
        /// The user's address.
        host: IpAddr,
    },
    /// A user whom the service has authenticated itself, or the author of work that outlasts a login.
    Principal {
        /// The principal, such as `User:alice`.
        principal: String,
        /// The user's address.
        host: IpAddr,
    },
}

//! The connections that a process opens: to brokers as a client, to other nodes, and to HTTP servers.
//!
//! Invariants:
//!
//! - One task owns each socket.
//! - Every queue is bounded, and so is the size of a response.
//! - A request times out only if its connection makes no progress, however long the transfer takes.
//! - Name lookups and Kerberos calls never block the runtime.
//! - Nothing needs Linux, except the Cargo feature `kerberos`.

mod body;
mod channel;
mod client_security;
mod dial;
#[cfg(feature = "tls")]
mod http_client;
mod name_cache;
mod peer_transport;
mod peers;
mod progress;
mod socket;
mod spawner;

pub use body::ResponseBody;
pub use channel::{
    Channel, ChannelError, ChannelOptions, ImpersonatedUser, InFlightRequest, RawInFlightRequest,
    ResponseFrame, VersionRange,
};
pub use client_security::{
    ClientSecurity, ConfigValues, TokenError, UserLoginConfig, random_bytes, random_hex,
};
#[cfg(feature = "tls")]
pub use http_client::{HttpClient, HttpError, PostForm, fetch, fetch_from_identity_provider};
pub use name_cache::NameCache;
pub use peer_transport::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerRequest, PeerTransport,
    PeerWatchEvent, PendingResponse, ResponseCallback,
};
pub use peers::{PeerOptions, SocketPeerTransport};
pub use progress::ProgressCallback;
#[cfg(feature = "tls")]
pub use tls::{TlsClient, TlsSettings};

//! The connections that a process opens: to brokers as a client, to other nodes, and to HTTP servers.
//!
//! Invariants:
//!
//! - One task owns each socket.
//! - Every queue is bounded, and so is the size of a response.
//! - A request times out only if its connection makes no progress, however long the transfer takes.
//! - Name lookups and Kerberos calls never block the runtime.
//! - Nothing needs Linux, except the Cargo feature `kerberos`.

mod channel;
mod client_security;
mod dial;
#[cfg(feature = "tls")]
mod http_client;
mod name_cache;
mod peers;
mod socket;
mod spawner;

pub use channel::{
    Channel, ChannelError, ChannelOptions, ImpersonatedUser, InFlightRequest, ProgressCallback,
    RawInFlightRequest, ResponseBody, ResponseFrame, VersionRange,
};
pub use client_security::{
    ClientSecurity, ConfigValues, UserLoginConfig, random_bytes, random_hex,
};
#[cfg(feature = "tls")]
pub use http_client::{HttpClient, HttpError, PostForm, fetch, fetch_from_identity_provider};
pub use name_cache::NameCache;
pub use peers::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerOptions, PeerRequest,
    PeerTransport, PeerWatchEvent, PendingResponse, ResponseCallback, SocketPeerTransport,
};
#[cfg(feature = "tls")]
pub use tls::{TlsClient, TlsSettings};

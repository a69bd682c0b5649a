//! Connections: listeners that accept and spread them, one task each that keeps replies in request order, and the
//! client side of one connection.
//!
//! Invariants: one task owns a socket, and waits while another thread sends for it. Memory grows only with bytes
//! received, and all connections' together has a limit. Replies leave in the order of their requests. Every queue has
//! a limit. A malformed frame closes its own connection and no other. The server's side knows frames and their sizes,
//! and not their content; only [`Channel`] reads headers. Everything runs on current-thread runtimes inside a
//! `LocalSet`.

mod config_providers;
mod connection;
mod error;
mod http_client;
mod listener;
mod log_limit;
mod options;
mod outbound;
mod pool;
mod quotas;
mod reply_memory;
mod request_memory;
mod service;
mod shutdown;
mod timers;
mod transport;

pub use config_providers::resolve_placeholders;
pub use error::ProtocolError;
pub use http_client::{Form, HttpClient, HttpError, fetch, fetch_from_provider};
pub use listener::{Acceptor, ConnectionLoop, Listener, Opener};
pub use options::ListenerOptions;
pub use outbound::channel::{
    Channel, ChannelError, ChannelOptions, Exchange, InFlight, OnBehalfOf, ResponseBody, ResponseFrame, VersionRange,
};
pub use outbound::client_security::{ClientSecurity, ConfigValues, UserLogin, random_bytes, random_text};
pub use outbound::peers::{Address, Answered, Asked, Gone, Outbound, PeerError, Peers, SocketPeers, Watch};
pub use quotas::{ConnectionQuotas, QuotaLimits};
pub use reply_memory::ReplyMemory;
pub use request_memory::RequestMemory;
pub use service::{
    ClientSoftware, ConnContext, FilePiece, FileRange, HeldSend, Mute, NoObserver, Observer, Outgoing, Peer, Reply,
    SendFile, Service, Undecided, Warming,
};
pub use shutdown::{Shutdown, ShutdownTrigger};
pub use timers::Timers;
pub use transport::tls::{ClientAuth, TlsClient, TlsServer, TlsSettings, TlsSocket};

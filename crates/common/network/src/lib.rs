//! Networking: listeners that accept and distribute connections, one task per connection that keeps responses in
//! request order, and the client side of a connection.
//!
//! Invariants:
//!
//! - One task owns each socket. If it offloads a send to another thread, it waits for that send to finish.
//! - A connection's memory grows only with the bytes received, and the total across connections is limited.
//! - Responses are sent in request order.
//! - Every queue is bounded.
//! - A malformed frame closes only its own connection.
//! - The server side handles frames and their sizes but never parses their content. Only [`Channel`] reads headers.
//! - A request times out only if its connection makes no progress, however long the transfer takes.
//! - Everything except name lookups and Kerberos calls runs on current-thread runtimes inside a `LocalSet`.

mod buffer_pool;
mod config_providers;
mod connection;
mod descriptors;
mod dial;
mod error;
mod http_client;
mod listener;
mod log_limit;
mod name_cache;
mod options;
mod outbound;
mod quotas;
mod request_memory;
mod response_memory;
mod service;
mod shutdown;
mod timers;
mod transport;
mod watched;

pub use config_providers::resolve_placeholders;
pub use error::ProtocolError;
pub use http_client::{HttpClient, HttpError, PostForm, fetch, fetch_from_identity_provider};
pub use listener::{Acceptor, ConnectionLoop, Listener, ReservedSocket};
pub use options::ListenerOptions;
pub use outbound::channel::{
    Channel, ChannelError, ChannelOptions, ImpersonatedUser, InFlightRequest, ProgressCallback,
    RawInFlightRequest, ResponseBody, ResponseFrame, VersionRange,
};
pub use outbound::client_security::{
    ClientSecurity, ConfigValues, UserLoginConfig, random_bytes, random_hex,
};
pub use outbound::peers::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerOptions, PeerRequest,
    PeerTransport, PeerWatchEvent, PendingResponse, ResponseCallback, SocketPeerTransport,
};
pub use quotas::{ConnectionQuotas, ListenerRole, QuotaLimits};
pub use request_memory::RequestMemory;
pub use response_memory::ResponseMemory;
pub use service::{
    BlockingReply, ClientSoftware, ConnectionContext, ConnectionInfo, ConnectionObserver,
    ConnectionThrottle, FileRange, FileSplice, NoObserver, OffloadedSend, OutgoingResponse,
    PrefetchFuture, Reply, SendFile, SendObserver, Service,
};
pub use shutdown::{ShutdownSignal, ShutdownTrigger};
pub use timers::TimerPool;
pub use transport::tls::{ClientAuth, TlsClient, TlsServer, TlsSettings, TlsSocket};
pub use watched::Watched;

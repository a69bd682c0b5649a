//! Kafka listeners, which accept and distribute connections, and one task per connection that keeps responses in
//! request order. The crate also re-exports what a node needs from `thalweg-channel` and `thalweg-tls`.
//!
//! Invariants:
//!
//! - One task owns each socket. If it offloads a send to another thread, it waits for that send to finish.
//! - A connection's memory grows only with the bytes received, and the total across connections is limited.
//! - Responses are sent in request order.
//! - Every queue is bounded.
//! - A malformed frame closes only its own connection.
//! - A connection handles frames and their sizes but never parses their content.
//! - Everything runs on current-thread runtimes inside a `LocalSet`.

mod buffer_pool;
mod closer;
mod config_providers;
mod connection;
mod descriptors;
mod error;
mod listener;
mod log_limit;
mod options;
mod quotas;
mod request_memory;
mod response_memory;
mod service;
mod shutdown;
mod timers;
mod transport;
mod watched;

pub use channel::{
    Channel, ChannelError, ChannelOptions, ClientSecurity, ConfigValues, ExitWatchGuard,
    HttpClient, HttpError, ImpersonatedUser, InFlightRequest, PeerAddress, PeerError,
    PeerExitCallback, PeerOptions, PeerRequest, PeerTransport, PeerWatchEvent, PendingResponse,
    PostForm, ProgressCallback, RawInFlightRequest, ResponseBody, ResponseCallback, ResponseFrame,
    SocketPeerTransport, UserLoginConfig, VersionRange, fetch, fetch_from_identity_provider,
    random_bytes, random_hex,
};
pub use closer::ConnectionCloser;
pub use config_providers::resolve_placeholders;
pub use error::ProtocolError;
pub use listener::{Acceptor, ConnectionLoop, Listener, ReservedSocket};
pub use options::ListenerOptions;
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
pub use tls::{
    ClientAuth, StoreFiles, TlsClient, TlsServer, TlsSettings, TlsSocket, expiry_warning,
};
pub use watched::Watched;

//! The transport to the other nodes that uses sockets: one connection for each address, and one to watch for its exit.

use crate::channel::{Channel, ChannelError, ChannelOptions, RawInFlightRequest};
use crate::client_security::ClientSecurity;
use crate::dial::{DialOptions, dial, split_address};
use crate::name_cache::NameCache;
use crate::peer_transport::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerRequest, PeerTransport,
    PeerWatchEvent, ResponseCallback, disconnected_error,
};
use crate::spawner::Spawner;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::thread::ThreadId;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Duration, Instant};

/// Maximum number of queued requests per node. Further requests fail immediately.
const MAX_QUEUED_REQUESTS: usize = 256;
/// How long an address must be unused before its connection is dropped to make way for a new address.
const UNUSED_ADDRESS_TIMEOUT: Duration = Duration::from_secs(600);
/// The backoff after a failed connection attempt to a node that is being monitored for process exit.
const EXIT_WATCH_BACKOFF: Duration = Duration::from_millis(200);
/// The maximum number of connection attempts per backoff period when monitoring a node to detect that its process has
/// exited. Without this limit, a proxy in front of a dead node could cause a busy loop by accepting each connection and
/// closing it immediately.
const MAX_EXIT_WATCH_ATTEMPTS: u32 = 8;

struct QueuedPeerRequest {
    request: PeerRequest,
    on_response: ResponseCallback,
}

/// The settings of a [`SocketPeerTransport`]'s connections.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// TLS and SASL settings, or `None` for a PLAINTEXT listener.
    pub security: Option<Arc<ClientSecurity>>,
    /// `socket.connection.setup.timeout.ms`. The timeout doubles after each attempt that exceeds it (KIP-601).
    pub connect_timeout: Duration,
    /// `socket.connection.setup.timeout.max.ms`: the limit of that doubling.
    pub connect_timeout_max: Duration,
    /// The upper bound of each request's timeout, which also applies to the requests that set up a connection.
    pub request_timeout_max: Option<Duration>,
    /// The size of each socket's send buffer in bytes. If `None`, the kernel sizes it.
    pub send_buffer_bytes: Option<usize>,
    /// The size of each socket's receive buffer in bytes. If `None`, the kernel sizes it.
    pub receive_buffer_bytes: Option<usize>,
}

impl Default for PeerOptions {
    fn default() -> Self {
        Self {
            security: None,
            connect_timeout: Duration::from_secs(2),
            connect_timeout_max: Duration::from_secs(30),
            request_timeout_max: None,
            send_buffer_bytes: None,
            receive_buffer_bytes: None,
        }
    }
}

/// A `PeerTransport` that uses sockets. It keeps one connection to each node and runs all connections on one thread.
pub struct SocketPeerTransport {
    runtime: Arc<OnceLock<TransportRuntime>>,
    options: ChannelOptions,
    connect_timeout_max: Duration,
    request_timeout_max: Option<Duration>,
    nodes: Mutex<BTreeMap<PeerAddress, PeerQueue>>,
}

/// The queue of the task that sends to one address. Dropping it ends that task.
struct PeerQueue {
    sender: mpsc::Sender<QueuedPeerRequest>,
    last_used_at: Instant,
}

impl fmt::Debug for SocketPeerTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketPeerTransport")
            .field("nodes", &self.nodes.lock().keys().collect::<Vec<_>>())
            .finish()
    }
}

/// The event loop that runs the connections: either the caller's, or one on a dedicated thread. The dedicated thread
/// stops when this value is dropped.
struct TransportRuntime {
    handle: Handle,
    /// The event loop's thread, if that thread sends its requests from within a `LocalSet`.
    local_thread: Option<ThreadId>,
    _stop_on_drop: Option<oneshot::Sender<()>>,
}

impl TransportRuntime {
    /// Starts a dedicated thread with its own runtime.
    fn start(name: &str) -> std::io::Result<TransportRuntime> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();

        let (stop_on_drop, stopped) = oneshot::channel::<()>();
        let body = move || drop(runtime.block_on(stopped));
        std::thread::Builder::new()
            .name(format!("peers-{name}"))
            .spawn(body)?;

        Ok(TransportRuntime {
            handle,
            local_thread: None,
            _stop_on_drop: Some(stop_on_drop),
        })
    }
}

impl SocketPeerTransport {
    /// Creates a transport whose connections use `client_id` and `options`. The transport's thread starts with the
    /// first request, so a standalone node never starts it.
    #[must_use]
    pub fn new_lazy(client_id: String, options: PeerOptions) -> Arc<Self> {
        Self::with_runtime(Arc::default(), client_id, options)
    }

    /// Creates a transport that runs on the same thread as this one but opens its own connections. Use it for requests
    /// that may block: a node responds to each connection's requests in order, so they would delay other requests on a
    /// shared connection.
    #[must_use]
    pub fn with_separate_connections(&self, client_id: String, options: PeerOptions) -> Arc<Self> {
        Self::with_runtime(Arc::clone(&self.runtime), client_id, options)
    }

    fn with_runtime(
        runtime: Arc<OnceLock<TransportRuntime>>,
        client_id: String,
        options: PeerOptions,
    ) -> Arc<Self> {
        let defaults = ChannelOptions::default();
        let channel_options = ChannelOptions {
            client_id,
            connect_timeout: options.connect_timeout,
            request_timeout: options
                .request_timeout_max
                .unwrap_or(defaults.request_timeout),
            send_buffer_bytes: options.send_buffer_bytes,
            receive_buffer_bytes: options.receive_buffer_bytes,
            security: options.security,
            ..defaults
        };

        Arc::new(Self {
            runtime,
            options: channel_options,
            connect_timeout_max: options.connect_timeout_max,
            request_timeout_max: options.request_timeout_max,
            nodes: Mutex::default(),
        })
    }

    /// Creates a transport like [`SocketPeerTransport::new_lazy`], on an event loop that the caller runs.
    #[must_use]
    pub fn new(runtime: Handle, client_id: String) -> Arc<Self> {
        let peers = Self::new_lazy(client_id, PeerOptions::default());
        peers.runtime.get_or_init(|| TransportRuntime {
            handle: runtime,
            local_thread: None,
            _stop_on_drop: None,
        });
        peers
    }

    /// Returns the event loop, starting its thread if needed. That fails while the process has no free file descriptor.
    fn runtime(&self) -> std::io::Result<&Handle> {
        if let Some(running) = self.runtime.get() {
            return Ok(&running.handle);
        }
        // If another caller starts a thread at the same time, the unused thread stops when `started` is dropped.
        let started = TransportRuntime::start(&self.options.client_id)?;
        Ok(&self.runtime.get_or_init(|| started).handle)
    }

    /// Returns the queue of the task that sends to `to`, starting that task if it is not running.
    fn request_sender_for(
        &self,
        to: &PeerAddress,
    ) -> std::io::Result<mpsc::Sender<QueuedPeerRequest>> {
        let mut nodes = self.nodes.lock();
        let now = Instant::now();
        if let Some(queue) = nodes.get_mut(to)
            && !queue.sender.is_closed()
        {
            queue.last_used_at = now;
            return Ok(queue.sender.clone());
        }

        let sender = self.spawn_connection(to)?;

        // Forget the addresses that nodes no longer have. Requests that are in flight keep their connection open.
        nodes.retain(|_, queue| now - queue.last_used_at < UNUSED_ADDRESS_TIMEOUT);
        let queue = PeerQueue {
            sender: sender.clone(),
            last_used_at: now,
        };
        nodes.insert(to.clone(), queue);

        Ok(sender)
    }

    /// Starts the task that sends to `to`, and returns its queue.
    fn spawn_connection(
        &self,
        to: &PeerAddress,
    ) -> std::io::Result<mpsc::Sender<QueuedPeerRequest>> {
        let runtime = self.runtime()?;
        let local_thread = self.runtime.get().and_then(|running| running.local_thread);
        let is_local = local_thread == Some(std::thread::current().id());
        let spawner = if is_local {
            Spawner::LocalSet
        } else {
            Spawner::Runtime
        };

        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let task = run_connection(
            to.to_string(),
            self.options.clone(),
            self.connect_timeout_max,
            receiver,
            spawner,
        );
        if is_local {
            spawner.spawn(task);
        } else {
            runtime.spawn(task);
        }

        Ok(sender)
    }
}

impl PeerTransport for SocketPeerTransport {
    fn send(&self, to: &PeerAddress, mut request: PeerRequest, on_response: ResponseCallback) {
        if let Some(timeout_max) = self.request_timeout_max {
            request.timeout = request.timeout.min(timeout_max);
        }

        let sender = match self.request_sender_for(to) {
            Ok(sender) => sender,
            Err(error) => {
                let reason = format!("failed to start a thread: {error}");
                return on_response(Err(PeerError::Disconnected(reason)));
            }
        };

        if let Err(error) = sender.try_send(QueuedPeerRequest {
            request,
            on_response,
        }) {
            let rejected = error.into_inner();
            let reason = format!("{MAX_QUEUED_REQUESTS} requests are already queued for {to}");
            (rejected.on_response)(Err(PeerError::Disconnected(reason)));
        }
    }

    fn watch_for_exit(&self, address: &PeerAddress, on_exit: PeerExitCallback) -> ExitWatchGuard {
        match self.runtime() {
            Ok(runtime) => {
                let task = runtime.spawn(watch_for_peer_exit(
                    address.to_string(),
                    self.options.clone(),
                    on_exit,
                ));
                Box::new(WatchTaskGuard(task.abort_handle()))
            }
            Err(error) => {
                tracing::warn!(%address, %error, "cannot monitor a node; its exit will be detected only by a timeout");
                Box::new(())
            }
        }
    }

    fn use_current_runtime(&self) {
        let local_thread = Some(std::thread::current().id());
        self.runtime.get_or_init(|| TransportRuntime {
            handle: Handle::current(),
            local_thread,
            _stop_on_drop: None,
        });
    }

    fn new_connection_pool(&self, _index: usize) -> Option<Arc<dyn PeerTransport>> {
        let pool = Self {
            runtime: Arc::default(),
            options: self.options.clone(),
            nodes: Mutex::default(),
            ..*self
        };
        pool.use_current_runtime();
        Some(Arc::new(pool))
    }
}

struct WatchTaskGuard(AbortHandle);

impl Drop for WatchTaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The unsent requests to one node.
struct RequestQueue {
    commands: mpsc::Receiver<QueuedPeerRequest>,
    /// The oldest unsent requests, each with its arrival time. Holds at most [`MAX_QUEUED_REQUESTS`] requests.
    queued: VecDeque<(Instant, QueuedPeerRequest)>,
}

impl RequestQueue {
    /// Waits until `queued` has a request. Returns `false` if no more can arrive.
    async fn wait_for_request(&mut self) -> bool {
        !self.queued.is_empty() || self.receive_next().await
    }

    async fn receive_next(&mut self) -> bool {
        let Some(command) = self.commands.recv().await else {
            return false;
        };
        self.queued.push_back((Instant::now(), command));
        true
    }

    /// Awaits `connecting`, and meanwhile fails any queued requests that time out. This is needed because the kernel
    /// still accepts connections for a frozen process, so the connection handshake may hang for far longer than the
    /// request timeouts. No request waits longer than `wait_max`.
    async fn expire_while_connecting<T>(
        &mut self,
        wait_max: Duration,
        mut connecting: impl Future<Output = T> + Unpin,
    ) -> T {
        loop {
            let next_expiry = self.next_expiry(wait_max);
            let (deadline, index) = next_expiry.unwrap_or_else(|| (Instant::now(), 0));
            let has_capacity = self.queued.len() < MAX_QUEUED_REQUESTS;

            tokio::select! {
                connected = &mut connecting => return connected,
                true = self.receive_next(), if has_capacity => {}
                () = tokio::time::sleep_until(deadline), if next_expiry.is_some() => {
                    self.expire(index, wait_max);
                }
            }
        }
    }

    /// Returns the deadline and the index of the queued request that times out first.
    fn next_expiry(&self, wait_max: Duration) -> Option<(Instant, usize)> {
        self.queued
            .iter()
            .enumerate()
            .map(|(index, (arrived_at, queued))| {
                (*arrived_at + queued.request.timeout.min(wait_max), index)
            })
            .min()
    }

    /// Fails the queued request at `index`, which has waited for its own timeout or for `wait_max`.
    fn expire(&mut self, index: usize, wait_max: Duration) {
        let (_, expired) = self
            .queued
            .remove(index)
            .expect("the request was just found at this index");

        let error = if expired.request.timeout <= wait_max {
            PeerError::TimedOut
        } else {
            disconnected_error("the node does not respond to connection attempts")
        };
        (expired.on_response)(Err(error));
    }
}

/// Sends the requests to one node over one connection, reconnecting when it closes.
async fn run_connection(
    address: String,
    options: ChannelOptions,
    connect_timeout_max: Duration,
    commands: mpsc::Receiver<QueuedPeerRequest>,
    spawner: Spawner,
) {
    let mut channel: Option<Channel> = None;
    let mut waiting = RequestQueue {
        commands,
        queued: VecDeque::new(),
    };
    let mut connector = PeerConnector {
        address: &address,
        timeout: options.connect_timeout,
        options,
        timeout_max: connect_timeout_max,
        spawner,
    };

    while waiting.wait_for_request().await {
        let connected = match channel.take().filter(|channel| !channel.is_closed()) {
            Some(open) => Ok(open),
            None => connector.connect(&mut waiting).await,
        };
        channel = connected.as_ref().ok().cloned();

        // All requests may have timed out during the connection attempt.
        let Some((_, queued)) = waiting.queued.pop_front() else {
            continue;
        };

        let started = match connected {
            Ok(open) => start_request(&open, queued.request).await,
            Err(error) => Err(error),
        };
        connector.respond(started, queued.on_response).await;
    }
}

/// Opens the connections to one node, with a timeout that doubles after each attempt that exceeds it (KIP-601).
struct PeerConnector<'a> {
    address: &'a str,
    /// The settings of each connection. Their `connect_timeout` is the initial timeout.
    options: ChannelOptions,
    /// The timeout of the next attempt.
    timeout: Duration,
    timeout_max: Duration,
    spawner: Spawner,
}

impl PeerConnector<'_> {
    /// Passes the outcome of a request to `on_response`. Waits for a request that was `started` in a task of its own,
    /// so that the next request can be sent meanwhile.
    async fn respond(
        &self,
        started: Result<RawInFlightRequest, ChannelError>,
        on_response: ResponseCallback,
    ) {
        let timeout = self.options.connect_timeout;
        let in_flight = match started {
            Ok(in_flight) => in_flight,
            Err(error) => return on_response(Err(peer_error(self.address, timeout, error).await)),
        };

        let address = self.address.to_owned();
        self.spawner.spawn(async move {
            let result = match in_flight.response().await {
                Ok(body) => Ok(body),
                Err(error) => Err(peer_error(&address, timeout, error).await),
            };
            on_response(result);
        });
    }

    /// Makes one connection attempt, and meanwhile fails the requests in `waiting` that time out.
    async fn connect(&mut self, waiting: &mut RequestQueue) -> Result<Channel, ChannelError> {
        let initial_timeout = self.options.connect_timeout;

        // A longer attempt must not delay failover, so requests wait for it only as long as for the first attempt.
        let wait_max = if self.timeout > initial_timeout {
            initial_timeout
        } else {
            Duration::MAX
        };

        let started_at = Instant::now();
        let options = ChannelOptions {
            connect_timeout: self.timeout,
            ..self.options.clone()
        };
        let connecting = Channel::connect_with(self.address, options, self.spawner);
        let result = waiting.expire_while_connecting(wait_max, connecting).await;

        let has_timed_out = result.is_err() && started_at.elapsed() >= self.timeout;
        self.timeout = if has_timed_out {
            (2 * self.timeout)
                .min(self.timeout_max)
                .max(initial_timeout)
        } else {
            initial_timeout
        };

        if let Err(error) = &result {
            self.log_failure(error);
        }
        result
    }

    /// Logs a failure that may be a misconfiguration. A wrong host name, certificate or password prevents the cluster
    /// from starting, and no other code would log the cause.
    fn log_failure(&self, error: &ChannelError) {
        let may_be_misconfigured =
            self.options.security.is_some() || matches!(error, ChannelError::Connect { .. });
        if may_be_misconfigured && !error.is_connection_refused() {
            tracing::warn!(%error, "failed to connect to another node");
        }
    }
}

async fn start_request(
    channel: &Channel,
    request: PeerRequest,
) -> Result<RawInFlightRequest, ChannelError> {
    let PeerRequest { key, version, .. } = request;
    let is_supported = channel
        .broker_versions(key)
        .is_some_and(|range| (range.min..=range.max).contains(&version));
    if !is_supported {
        return Err(ChannelError::UnsupportedVersion {
            address: channel.address(),
            api: key.name(),
            broker_versions: "in other versions".to_owned(),
            client_versions: format!("version {version}"),
        });
    }

    channel.start_peer_request(request).await
}

/// Converts a connection error to a peer error. If the connection was closed, first tries to reconnect, because only a
/// refused connection shows that the peer's process has exited.
async fn peer_error(address: &str, connect_timeout: Duration, error: ChannelError) -> PeerError {
    match error {
        ChannelError::Connect {
            is_connection_refused: true,
            ..
        } => PeerError::PeerExited,
        ChannelError::Timeout { .. } => PeerError::TimedOut,
        ChannelError::Closed { .. } if is_connection_refused(address, connect_timeout).await => {
            PeerError::PeerExited
        }
        error => PeerError::Disconnected(error.to_string()),
    }
}

async fn is_connection_refused(address: &str, timeout: Duration) -> bool {
    connect_tcp(address, timeout)
        .await
        .is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

async fn connect_tcp(address: &str, timeout: Duration) -> std::io::Result<TcpStream> {
    dial(
        NameCache::system(),
        split_address(address)?,
        DialOptions::with_timeout(timeout),
    )
    .await
}

/// Keeps an idle connection to a peer open, reconnecting whenever it closes. A refused connection means that the peer's
/// process has exited.
async fn watch_for_peer_exit(address: String, options: ChannelOptions, on_exit: PeerExitCallback) {
    let mut has_listened = false;
    let mut period_started_at = Instant::now();
    let mut attempts = 0;

    loop {
        if attempts == MAX_EXIT_WATCH_ATTEMPTS {
            tokio::time::sleep_until(period_started_at + EXIT_WATCH_BACKOFF).await;
            period_started_at = Instant::now();
            attempts = 0;
        }
        attempts += 1;

        match IdleConnection::open(&address, &options).await {
            Ok(mut connection) => {
                has_listened = true;
                on_exit(PeerWatchEvent::Connected);

                // The connection closes when the process exits. If it closes for any other reason, simply reconnect.
                connection.wait_closed().await;
                on_exit(PeerWatchEvent::Closed);
            }
            Err(failure) => {
                if failure == ConnectFailure::Refused {
                    on_exit(PeerWatchEvent::Refused { has_listened });
                }
                tokio::time::sleep(EXIT_WATCH_BACKOFF).await;
            }
        }
    }
}

/// A connection that exists only to notice when the peer closes it.
enum IdleConnection {
    Plain(TcpStream),
    Authenticated(Channel),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectFailure {
    Refused,
    Other,
}

impl IdleConnection {
    async fn open(address: &str, options: &ChannelOptions) -> Result<Self, ConnectFailure> {
        if options.security.is_some() {
            // Authenticate, because the peer would close an idle unauthenticated connection.
            return match Channel::connect(address, options.clone()).await {
                Ok(channel) => Ok(Self::Authenticated(channel)),
                Err(error) if error.is_connection_refused() => Err(ConnectFailure::Refused),
                Err(_) => Err(ConnectFailure::Other),
            };
        }

        match connect_tcp(address, options.connect_timeout).await {
            Ok(stream) => Ok(Self::Plain(stream)),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                Err(ConnectFailure::Refused)
            }
            Err(_) => Err(ConnectFailure::Other),
        }
    }

    async fn wait_closed(&mut self) {
        match self {
            Self::Plain(stream) => {
                while stream.read(&mut [0; 64]).await.is_ok_and(|read| read > 0) {}
            }
            Self::Authenticated(channel) => channel.wait_closed().await,
        }
    }
}

#[cfg(test)]
mod tests;

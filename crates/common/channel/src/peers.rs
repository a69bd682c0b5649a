//! The transport to the other nodes that uses sockets: one connection for each address, and one to watch for its exit.

use crate::channel::{Channel, ChannelError, ChannelOptions};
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
        let (until_dropped, dropped) = oneshot::channel::<()>();
        let body = move || drop(runtime.block_on(dropped));
        std::thread::Builder::new()
            .name(format!("peers-{name}"))
            .spawn(body)?;
        Ok(TransportRuntime {
            handle,
            local_thread: None,
            _stop_on_drop: Some(until_dropped),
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
        let PeerOptions {
            connect_timeout_max,
            request_timeout_max,
            ..
        } = options;
        let defaults = ChannelOptions::default();
        let options = ChannelOptions {
            client_id,
            connect_timeout: options.connect_timeout,
            request_timeout: request_timeout_max.unwrap_or(defaults.request_timeout),
            send_buffer_bytes: options.send_buffer_bytes,
            receive_buffer_bytes: options.receive_buffer_bytes,
            security: options.security,
            ..defaults
        };
        Arc::new(Self {
            runtime,
            options,
            connect_timeout_max,
            request_timeout_max,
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

    fn request_sender_for(
        &self,
        to: &PeerAddress,
    ) -> std::io::Result<mpsc::Sender<QueuedPeerRequest>> {
        let (mut nodes, now) = (self.nodes.lock(), Instant::now());
        if let Some(known) = nodes.get_mut(to).filter(|known| !known.sender.is_closed()) {
            known.last_used_at = now;
            return Ok(known.sender.clone());
        }
        let (runtime, (sender, receiver)) = (self.runtime()?, mpsc::channel(MAX_QUEUED_REQUESTS));
        let is_local = self.runtime.get().and_then(|running| running.local_thread)
            == Some(std::thread::current().id());
        let spawner = if is_local {
            Spawner::LocalSet
        } else {
            Spawner::Runtime
        };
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
        // Forget the addresses that nodes no longer have. Requests that are in flight keep their connection open.
        nodes.retain(|_, known| now - known.last_used_at < UNUSED_ADDRESS_TIMEOUT);
        nodes.insert(
            to.clone(),
            PeerQueue {
                sender: sender.clone(),
                last_used_at: now,
            },
        );
        Ok(sender)
    }
}

impl PeerTransport for SocketPeerTransport {
    fn send(&self, to: &PeerAddress, mut request: PeerRequest, on_response: ResponseCallback) {
        request.timeout = request
            .timeout
            .min(self.request_timeout_max.unwrap_or(Duration::MAX));
        let result = match self.request_sender_for(to) {
            Ok(sender) => sender.try_send(QueuedPeerRequest {
                request,
                on_response,
            }),
            Err(error) => {
                return on_response(Err(disconnected_error(format!(
                    "failed to start a thread: {error}"
                ))));
            }
        };
        if let Err(
            mpsc::error::TrySendError::Full(command) | mpsc::error::TrySendError::Closed(command),
        ) = result
        {
            (command.on_response)(Err(PeerError::Disconnected(format!(
                "{MAX_QUEUED_REQUESTS} requests are already queued for {to}"
            ))));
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
            let deadlines = self
                .queued
                .iter()
                .map(|(arrived_at, one)| *arrived_at + one.request.timeout.min(wait_max));
            let first = deadlines.zip(0..).min();
            let (deadline, at) = first.unwrap_or_else(|| (Instant::now(), 0));
            let has_capacity = self.queued.len() < MAX_QUEUED_REQUESTS;
            tokio::select! {
                connected = &mut connecting => return connected,
                true = self.receive_next(), if has_capacity => {}
                () = tokio::time::sleep_until(deadline), if first.is_some() => {
                    let (_, late) = self.queued.remove(at).expect("the request was just found at this index");
                    (late.on_response)(Err(match late.request.timeout <= wait_max {
                        true => PeerError::TimedOut,
                        false => disconnected_error("the node does not respond to connection attempts"),
                    }));
                }
            }
        }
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
    let initial_timeout = options.connect_timeout;
    let mut connect_timeout = initial_timeout;
    while waiting.wait_for_request().await {
        let open = if let Some(open) = channel.take().filter(|channel| !channel.is_closed()) {
            Ok(open)
        } else {
            // A longer attempt must not delay failover, so requests wait for it only as long as for the first attempt.
            let wait_max = if connect_timeout > initial_timeout {
                initial_timeout
            } else {
                Duration::MAX
            };
            let started_at = Instant::now();
            let connecting = Channel::connect_with(
                &address,
                ChannelOptions {
                    connect_timeout,
                    ..options.clone()
                },
                spawner,
            );
            let open = waiting.expire_while_connecting(wait_max, connecting).await;
            connect_timeout = match open.is_err() && started_at.elapsed() >= connect_timeout {
                true => (2 * connect_timeout)
                    .min(connect_timeout_max)
                    .max(initial_timeout),
                false => initial_timeout,
            };
            open
        };
        if let Err(error) = &open
            && (options.security.is_some() || matches!(error, ChannelError::Connect { .. }))
            && !matches!(
                error,
                ChannelError::Connect {
                    is_connection_refused: true,
                    ..
                }
            )
        {
            // Log the failure here. A wrong host name, certificate or password prevents the cluster from starting,
            // and no other code would log the cause.
            tracing::warn!(%error, "failed to connect to another node");
        }
        channel = open.as_ref().ok().cloned();
        let Some((
            _,
            QueuedPeerRequest {
                request,
                on_response,
            },
        )) = waiting.queued.pop_front()
        else {
            continue;
        };
        let send_result = match open {
            Ok(open) => start_request(&open, request).await,
            Err(error) => Err(error),
        };
        match send_result {
            Err(error) => on_response(Err(peer_error(&address, initial_timeout, error).await)),
            Ok(exchange) => {
                let address = address.clone();
                spawner.spawn(async move {
                    on_response(match exchange.response().await {
                        Ok(body) => Ok(body),
                        Err(error) => Err(peer_error(&address, initial_timeout, error).await),
                    });
                });
            }
        }
    }
}

async fn start_request(
    channel: &Channel,
    request: PeerRequest,
) -> Result<crate::channel::RawInFlightRequest, ChannelError> {
    let PeerRequest { key, version, .. } = request;
    if !channel
        .broker_versions(key)
        .is_some_and(|range| (range.min..=range.max).contains(&version))
    {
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
    let (mut since, mut attempts) = (Instant::now(), 0);
    loop {
        if attempts == MAX_EXIT_WATCH_ATTEMPTS {
            tokio::time::sleep_until(since + EXIT_WATCH_BACKOFF).await;
            (since, attempts) = (Instant::now(), 0);
        }
        attempts += 1;
        if options.security.is_some() {
            // Authenticate, because the peer would close an idle unauthenticated connection.
            match Channel::connect(&address, options.clone()).await {
                Ok(channel) => {
                    has_listened = true;
                    on_exit(PeerWatchEvent::Connected);
                    channel.wait_closed().await;
                    on_exit(PeerWatchEvent::Closed);
                    continue;
                }
                Err(ChannelError::Connect {
                    is_connection_refused: true,
                    ..
                }) => on_exit(PeerWatchEvent::Refused { has_listened }),
                Err(_) => {}
            }
            tokio::time::sleep(EXIT_WATCH_BACKOFF).await;
            continue;
        }
        match connect_tcp(&address, options.connect_timeout).await {
            Ok(mut stream) => {
                has_listened = true;
                on_exit(PeerWatchEvent::Connected);
                // The connection closes when the process exits. If it closes for any other reason, simply reconnect.
                while stream.read(&mut [0; 64]).await.is_ok_and(|read| read > 0) {}
                on_exit(PeerWatchEvent::Closed);
                continue;
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                on_exit(PeerWatchEvent::Refused { has_listened })
            }
            Err(_) => {}
        }
        tokio::time::sleep(EXIT_WATCH_BACKOFF).await;
    }
}

#[cfg(test)]
mod tests;

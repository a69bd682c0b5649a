//! Requests to the other nodes of a cluster. The transport is injected, so that a simulation can replace the network.
//!
//! Every request completes with exactly one response or error. An exited process is distinguished from an unresponsive
//! one: its connections close, and a new one is refused.

use crate::outbound::channel::{Channel, ChannelError, ChannelOptions, EncodedBody, ResponseBody};
use crate::outbound::client_security::ClientSecurity;
use parking_lot::Mutex;
use protocol::wire::{Decode, Encode, EncodeError, Reader, Request, Writer};
use protocol::{ApiKey, frame};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Duration, Instant};

/// Maximum number of queued requests per node. Further requests fail immediately.
const WAITING_MAX: usize = 256;
/// Timeout for connecting. It is short because the nodes of a cluster are close to each other.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between log messages about a node that rejects this one.
const REFUSAL_SAID_EVERY: Duration = Duration::from_secs(30);
/// Backoff after a failed connection to a watched node.
const WATCH_PAUSE: Duration = Duration::from_millis(200);
/// Maximum connection attempts of a watch per backoff period. A proxy in front of a dead node accepts each and closes
/// it immediately.
const WATCH_ATTEMPTS_MAX: u32 = 8;

/// The address at which a node listens for other nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A request for another node.
#[derive(Clone, Debug)]
pub struct Outbound {
    /// The API key.
    pub key: ApiKey,
    /// The API version, which the other node must support.
    pub version: i16,
    /// The encoded request without its header.
    pub body: Vec<u8>,
    /// How long to wait for the response.
    pub timeout: Duration,
}

impl Outbound {
    /// Encodes a request in the given version.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be encoded in this version.
    pub fn new<R: Request + Encode>(request: &R, version: i16, timeout: Duration) -> Result<Self, EncodeError> {
        let mut writer = Writer::default();
        request.encode(&mut writer, version)?;
        Ok(Self { key: R::KEY, version, body: writer.buf, timeout })
    }

    /// Returns the request as a complete frame, including the size prefix.
    ///
    /// # Errors
    ///
    /// Fails if it exceeds the maximum frame size.
    pub fn frame(&self, correlation_id: i32, client_id: &str) -> Result<Vec<u8>, EncodeError> {
        frame::encode_request(self.key, self.version, correlation_id, Some(client_id), &EncodedBody(&self.body))
    }
}

/// The reason why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The connection was refused, so the process has exited.
    #[error("connection refused")]
    Gone,
    /// The connection closed or could not be established. Whether the request was executed is unknown.
    #[error("{0}")]
    Broken(String),
    /// The request timed out.
    #[error("the request timed out")]
    Silent,
}

/// Callback for a request's result. It is called once and must not block.
pub type Answered = Box<dyn FnOnce(Result<ResponseBody, PeerError>) + Send>;

/// Callback that is invoked repeatedly while nothing listens at an address. The argument tells whether anything has
/// listened there since the watch started.
pub type Gone = Box<dyn Fn(bool) + Send + Sync>;

/// A guard that stops watching a node when dropped.
pub type Watch = Box<dyn Send + Sync>;

/// The transport to the other nodes.
pub trait PeerTransport: fmt::Debug + Send + Sync {
    /// Sends a request. Requests to one address are sent in the order of these calls.
    fn ask(&self, to: &Address, request: Outbound, answered: Answered);

    /// Calls `gone` whenever nothing listens at `address`, until the result is dropped.
    fn watch(&self, address: &Address, gone: Gone) -> Watch;

    /// Runs the connections on the caller's event loop, which saves two thread switches per request. Has no effect
    /// after the first request, or if the transport has no sockets.
    fn run_on_this_loop(&self) {}
}

impl dyn PeerTransport {
    /// Sends a request and passes the decoded response to `see`.
    ///
    /// # Errors
    ///
    /// See [`PeerError`].
    pub async fn exchange<R: Request + Encode, T>(
        &self,
        to: &Address,
        request: &R,
        version: i16,
        timeout: Duration,
        see: impl FnOnce(R::Response<'_>) -> T,
    ) -> Result<T, PeerError> {
        self.begin(to, request, version, timeout)?.response(see).await
    }

    /// Sends a request now, for a caller that awaits something else before it needs the response.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be encoded in this version.
    pub fn begin<R: Request + Encode>(
        &self,
        to: &Address,
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<Asked<R>, PeerError> {
        let outbound = Outbound::new(request, version, timeout).map_err(broken)?;
        let (answered, answer) = oneshot::channel();
        self.ask(to, outbound, Box::new(|outcome| drop(answered.send(outcome))));
        Ok(Asked { answer, version, request: PhantomData })
    }
}

/// An in-flight request of type `R`.
#[derive(Debug)]
pub struct Asked<R> {
    answer: oneshot::Receiver<Result<ResponseBody, PeerError>>,
    version: i16,
    request: PhantomData<fn(R)>,
}

impl<R: Request> Asked<R> {
    /// Waits for the response and passes it, decoded, to `see`.
    ///
    /// # Errors
    ///
    /// See [`PeerError`].
    pub async fn response<T>(self, see: impl FnOnce(R::Response<'_>) -> T) -> Result<T, PeerError> {
        let body = self.answer.await.map_err(|_| broken("the node is shutting down"))??;
        Ok(see(R::Response::decode(&mut Reader::new(&body), self.version).map_err(broken)?))
    }
}

fn broken(why: impl fmt::Display) -> PeerError {
    PeerError::Broken(why.to_string())
}

struct Command {
    request: Outbound,
    answered: Answered,
}

/// The socket transport: one connection per node, all on one thread.
pub struct SocketPeerTransport {
    runtime: Arc<OnceLock<Runtime>>,
    options: ChannelOptions,
    nodes: Mutex<BTreeMap<Address, mpsc::Sender<Command>>>,
}

impl fmt::Debug for SocketPeerTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketPeers").field("nodes", &self.nodes.lock().keys().collect::<Vec<_>>()).finish()
    }
}

/// The event loop for the connections: the caller's, or a dedicated thread that runs until this is dropped.
struct Runtime {
    handle: Handle,
    _until_dropped: Option<oneshot::Sender<()>>,
}

impl Runtime {
    /// Starts a dedicated thread with its own runtime.
    fn begin(name: &str) -> std::io::Result<Runtime> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (until_dropped, dropped) = oneshot::channel::<()>();
        let body = move || drop(runtime.block_on(dropped));
        std::thread::Builder::new().name(format!("peers-{name}")).spawn(body)?;
        Ok(Runtime { handle, _until_dropped: Some(until_dropped) })
    }
}

impl SocketPeerTransport {
    /// Creates a transport whose connections use `client_id` and `security`. Its thread starts with the first request,
    /// so a standalone node has none.
    #[must_use]
    pub fn on_demand(client_id: String, security: Option<Arc<ClientSecurity>>) -> Arc<Self> {
        Self::on(Arc::default(), client_id, security)
    }

    /// Creates another set of connections on the same thread. A node responds to a connection's requests in order, so
    /// requests that may block need separate connections.
    #[must_use]
    pub fn beside(&self, client_id: String, security: Option<Arc<ClientSecurity>>) -> Arc<Self> {
        Self::on(Arc::clone(&self.runtime), client_id, security)
    }

    fn on(runtime: Arc<OnceLock<Runtime>>, client_id: String, security: Option<Arc<ClientSecurity>>) -> Arc<Self> {
        let options =
            ChannelOptions { client_id, connect_timeout: CONNECT_TIMEOUT, security, ..ChannelOptions::default() };
        Arc::new(Self { runtime, options, nodes: Mutex::default() })
    }

    /// Creates a transport like [`SocketPeerTransport::on_demand`], on an event loop that the caller runs.
    #[must_use]
    pub fn new(runtime: Handle, client_id: String) -> Arc<Self> {
        let peers = Self::on_demand(client_id, None);
        peers.runtime.get_or_init(|| Runtime { handle: runtime, _until_dropped: None });
        peers
    }

    fn runtime(&self) -> &Handle {
        let begin = || Runtime::begin(&self.options.client_id).expect("failed to spawn the peer network thread");
        &self.runtime.get_or_init(begin).handle
    }

    fn sender(&self, to: &Address) -> mpsc::Sender<Command> {
        let mut nodes = self.nodes.lock();
        if let Some(known) = nodes.get(to).filter(|known| !known.is_closed()) {
            return known.clone();
        }
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.runtime().spawn(serve(to.to_string(), self.options.clone(), receiver));
        nodes.insert(to.clone(), sender.clone());
        sender
    }
}

impl PeerTransport for SocketPeerTransport {
    fn ask(&self, to: &Address, request: Outbound, answered: Answered) {
        let refused = self.sender(to).try_send(Command { request, answered });
        if let Err(mpsc::error::TrySendError::Full(command) | mpsc::error::TrySendError::Closed(command)) = refused {
            (command.answered)(Err(PeerError::Broken(format!("{WAITING_MAX} requests are already queued for {to}"))));
        }
    }

    fn watch(&self, address: &Address, gone: Gone) -> Watch {
        let task = self.runtime().spawn(watch(address.to_string(), self.options.clone(), gone));
        Box::new(LivenessProbeGuard(task.abort_handle()))
    }

    fn run_on_this_loop(&self) {
        self.runtime.get_or_init(|| Runtime { handle: Handle::current(), _until_dropped: None });
    }
}

struct LivenessProbeGuard(AbortHandle);

impl Drop for LivenessProbeGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The unsent requests to one node.
struct Waiting {
    commands: mpsc::Receiver<Command>,
    /// The oldest requests with their deadlines, at most [`WAITING_MAX`].
    taken: VecDeque<(Instant, Command)>,
}

impl Waiting {
    /// Waits until `taken` has a request. Returns `false` if no more can arrive.
    async fn has_any(&mut self) -> bool {
        !self.taken.is_empty() || self.take().await
    }

    async fn take(&mut self) -> bool {
        let Some(command) = self.commands.recv().await else { return false };
        self.taken.push_back((Instant::now() + command.request.timeout, command));
        true
    }

    /// Times out queued requests while `connecting` runs. The kernel of a frozen process still accepts connections, so
    /// a handshake may take far longer than their timeouts.
    async fn during<T>(&mut self, mut connecting: impl Future<Output = T> + Unpin) -> T {
        loop {
            let first = self.taken.iter().map(|(deadline, _)| *deadline).zip(0..).min();
            let (deadline, at) = first.unwrap_or_else(|| (Instant::now(), 0));
            let has_room = self.taken.len() < WAITING_MAX;
            tokio::select! {
                connected = &mut connecting => return connected,
                true = self.take(), if has_room => {}
                () = tokio::time::sleep_until(deadline), if first.is_some() => {
                    let (_, late) = self.taken.remove(at).expect("the request was just found at this index");
                    (late.answered)(Err(PeerError::Silent));
                }
            }
        }
    }
}

/// Sends the requests to one node over one connection, reconnecting when it closes.
async fn serve(address: String, options: ChannelOptions, commands: mpsc::Receiver<Command>) {
    let mut channel: Option<Channel> = None;
    let mut said: Option<Instant> = None;
    let mut waiting = Waiting { commands, taken: VecDeque::new() };
    while waiting.has_any().await {
        let open = match channel.take().filter(|channel| !channel.is_closed()) {
            Some(open) => Ok(open),
            None => waiting.during(Channel::connect(&address, options.clone())).await,
        };
        if let Err(error) = &open
            && options.security.is_some()
            && !matches!(error, ChannelError::Connect { is_refused: true, .. })
            && said.is_none_or(|said| said.elapsed() > REFUSAL_SAID_EVERY)
        {
            // A wrong certificate or password prevents the cluster from starting, and nothing else would log the cause.
            tracing::warn!(%error, "failed to connect to another node");
            said = Some(Instant::now());
        }
        channel = open.as_ref().ok().cloned();
        let Some((_, Command { request, answered })) = waiting.taken.pop_front() else { continue };
        let begun = match open {
            Ok(open) => begin(&open, &request).await,
            Err(error) => Err(error),
        };
        match begun {
            Err(error) => answered(Err(peer_error(&address, error).await)),
            Ok(exchange) => {
                let address = address.clone();
                tokio::spawn(async move {
                    answered(match exchange.response().await {
                        Ok(body) => Ok(body),
                        Err(error) => Err(peer_error(&address, error).await),
                    });
                });
            }
        }
    }
}

async fn begin(channel: &Channel, request: &Outbound) -> Result<crate::outbound::channel::RawInFlight, ChannelError> {
    let Outbound { key, version, body, timeout } = request;
    if !channel.broker_versions(*key).is_some_and(|range| (range.min..=range.max).contains(version)) {
        return Err(ChannelError::UnsupportedVersion {
            address: channel.address(),
            api: key.name(),
            theirs: "in other versions".to_owned(),
            ours: format!("version {version}"),
        });
    }
    channel.start_encoded(*key, *version, body, *timeout).await
}

/// Converts a connection error to a peer error. After a close, it tries a new connection, since only that shows whether
/// the process has exited.
async fn peer_error(address: &str, error: ChannelError) -> PeerError {
    match error {
        ChannelError::Connect { is_refused: true, .. } => PeerError::Gone,
        ChannelError::Timeout { .. } => PeerError::Silent,
        ChannelError::Closed { .. } if is_refused(address).await => PeerError::Gone,
        error => PeerError::Broken(error.to_string()),
    }
}

async fn is_refused(address: &str) -> bool {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// Keeps an idle connection to a peer. When it closes, reconnects; a refused connection means that the peer has exited.
async fn watch(address: String, options: ChannelOptions, gone: Gone) {
    let mut has_listened = false;
    let (mut since, mut attempts) = (Instant::now(), 0);
    loop {
        if attempts == WATCH_ATTEMPTS_MAX {
            tokio::time::sleep_until(since + WATCH_PAUSE).await;
            (since, attempts) = (Instant::now(), 0);
        }
        attempts += 1;
        if options.security.is_some() {
            // Authenticate, because the peer would close an idle unauthenticated connection.
            match Channel::connect(&address, options.clone()).await {
                Ok(channel) => {
                    has_listened = true;
                    channel.ended().await;
                    continue;
                }
                Err(ChannelError::Connect { is_refused: true, .. }) => gone(has_listened),
                Err(_) => {}
            }
            tokio::time::sleep(WATCH_PAUSE).await;
            continue;
        }
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await {
            Ok(Ok(mut stream)) => {
                has_listened = true;
                // The connection closes when the process exits. If it closes for any other reason, simply reconnect.
                while stream.read(&mut [0; 64]).await.is_ok_and(|read| read > 0) {}
                continue;
            }
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => gone(has_listened),
            Ok(Err(_)) | Err(_) => {}
        }
        tokio::time::sleep(WATCH_PAUSE).await;
    }
}

#[cfg(test)]
mod tests;

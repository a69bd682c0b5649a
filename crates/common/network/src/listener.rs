//! A listening socket, the acceptor that distributes its connections round-robin, and the event loops that run them.
//!
//! A single acceptor is used rather than SO_REUSEPORT, so that counts and limits stay exact and even a few connections
//! are spread evenly.

use crate::buffer_pool::BufferPool;
use crate::connection::{self, ConnectionResources};
use crate::descriptors::{DescriptorPriority, DescriptorUsage, descriptor_limit};
use crate::log_limit::{LogRateLimiter, sanitize_for_log};
use crate::options::ListenerOptions;
use crate::quotas::{ConnectionPermit, ListenerRole, Rejection};
use crate::service::{ConnectionInfo, Service};
use crate::shutdown::ShutdownSignal;
use crate::transport::Transport;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tls::TlsServer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Duration;

/// Capacity of the queue from the acceptor to one event loop. When the queue is full, the acceptor waits and new
/// connections stay in the listen backlog.
const ACCEPT_QUEUE_CAPACITY: usize = 256;
/// Backoff after a failed accept (usually EMFILE), so that the acceptor does not spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The name prefix of the BBR family of TCP congestion control algorithms. They use a kernel timer to pace (space out)
/// outgoing segments.
const BBR_CONGESTION_CONTROL_PREFIX: &[u8] = b"bbr";
/// A TCP congestion control algorithm that does not pace outgoing segments and is available in every Linux kernel.
const UNPACED_CONGESTION_CONTROL: &[u8] = b"reno";

/// A bound socket.
pub struct Listener {
    socket: std::net::TcpListener,
    options: Arc<ListenerOptions>,
    /// The system's default TCP congestion control algorithm, if [`disable_pacing`] replaced it on this socket. It is
    /// restored on each accepted connection from another machine.
    congestion_control: Option<Arc<[u8]>>,
}

impl Listener {
    /// Binds and listens. Port 0 selects a free port.
    ///
    /// # Errors
    ///
    /// Returns the error of bind(2) or listen(2).
    pub fn bind(address: SocketAddr, options: ListenerOptions) -> io::Result<Listener> {
        let listener = Listener::bind_without_listening(address, options)?;
        listener.listen_handle()?.listen()?;
        Ok(listener)
    }

    /// Binds without listening. Connections are refused until [`ReservedSocket::listen`].
    ///
    /// # Errors
    /// Returns the error of bind(2).
    pub fn bind_without_listening(
        address: SocketAddr,
        options: ListenerOptions,
    ) -> io::Result<Listener> {
        let socket = socket2::Socket::new(
            socket2::Domain::for_address(address),
            socket2::Type::STREAM,
            None,
        )?;

        if address.is_ipv6() && address.ip().is_unspecified() {
            // Like Java's sockets, accept both IPv4 and IPv6 regardless of the system default.
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        // Accepted sockets inherit this size. Setting it on them would be too late, because the TCP window scale
        // is fixed during the handshake.
        if let Some(bytes) = options.receive_buffer_bytes {
            socket.set_recv_buffer_size(bytes)?;
        }

        socket.bind(&address.into())?;
        let congestion_control = disable_pacing(&socket);
        Ok(Listener {
            socket: socket.into(),
            options: Arc::new(options),
            congestion_control,
        })
    }

    /// Calls [`Listener::bind_without_listening`] with the wildcard address. The socket accepts both IPv6 and IPv4, or
    /// only IPv4 if IPv6 is unavailable.
    ///
    /// # Errors
    ///
    /// Returns the error of bind(2).
    pub fn bind_wildcard_without_listening(
        port: u16,
        options: ListenerOptions,
    ) -> io::Result<Listener> {
        let dual_stack = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        match Listener::bind_without_listening(dual_stack, options.clone()) {
            Err(error) if is_ipv6_unavailable(&error) => {
                Listener::bind_without_listening((Ipv4Addr::UNSPECIFIED, port).into(), options)
            }
            bound => bound,
        }
    }

    /// Returns a handle that can be used from any thread to start listening on this socket.
    ///
    /// # Errors
    /// Returns the error of dup(2).
    pub fn listen_handle(&self) -> io::Result<ReservedSocket> {
        Ok(ReservedSocket {
            socket: self.socket.try_clone()?.into(),
            backlog: self.options.backlog.max(1),
        })
    }

    /// Returns the bound address. If the socket was bound to port 0, the address has the port that the system assigned.
    ///
    /// # Errors
    ///
    /// Returns the error of getsockname(2).
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Splits the listener into one acceptor and `loops` connection loops, which may run on different threads.
    ///
    /// # Panics
    ///
    /// Panics if `loops` is 0.
    #[must_use]
    pub fn split(self, loops: usize) -> (Acceptor, Vec<ConnectionLoop>) {
        assert!(loops > 0, "at least one connection loop is required");

        let log = Arc::new(LogRateLimiter::new());
        let mut loop_senders = Vec::with_capacity(loops);
        let mut connection_loops = Vec::with_capacity(loops);
        for _ in 0..loops {
            let (sender, incoming) = mpsc::channel(ACCEPT_QUEUE_CAPACITY);
            loop_senders.push(sender);
            connection_loops.push(ConnectionLoop {
                incoming,
                options: Arc::clone(&self.options),
                log: Arc::clone(&log),
            });
        }

        let acceptor = Acceptor {
            socket: self.socket,
            options: self.options,
            loop_senders,
            log,
            congestion_control: self.congestion_control,
        };
        (acceptor, connection_loops)
    }
}

/// A handle to a socket that is bound but not yet listening. Use it to start listening later.
pub struct ReservedSocket {
    socket: socket2::Socket,
    backlog: i32,
}

impl ReservedSocket {
    /// Starts listening. Call this before [`Acceptor::run`]; connections wait in the backlog until the acceptor runs.
    ///
    /// # Errors
    /// Returns the error of listen(2): another process may have started to listen on the port since it was reserved.
    pub fn listen(self) -> io::Result<()> {
        self.socket.listen(self.backlog)
    }
}

/// An accepted connection that is being handed to an event loop.
struct AcceptedConnection {
    stream: std::net::TcpStream,
    peer: ConnectionInfo,
    permit: ConnectionPermit,
}

/// Accepts the connections of one listener.
pub struct Acceptor {
    socket: std::net::TcpListener,
    options: Arc<ListenerOptions>,
    loop_senders: Vec<mpsc::Sender<AcceptedConnection>>,
    log: Arc<LogRateLimiter>,
    congestion_control: Option<Arc<[u8]>>,
}

/// Switches a listening socket to a congestion control algorithm without pacing if the system default uses pacing, as
/// BBR does. Returns the system default, which must be restored on connections from other machines.
///
/// Local connections have no congestion, so pacing is useless for them, and the pacing timer costs three times as much
/// as sending the segment (docs/internals/hot-path.md). Pacing cannot be turned off once a connection has started it,
/// so the algorithm must be changed before connections are accepted.
fn disable_pacing(socket: &socket2::Socket) -> Option<Arc<[u8]>> {
    let padded_name = platform::congestion_control(socket.as_fd()).ok()?;
    let name = padded_name.split(|byte| *byte == 0).next()?;
    if !name.starts_with(BBR_CONGESTION_CONTROL_PREFIX) {
        return None;
    }

    platform::set_congestion_control(socket.as_fd(), UNPACED_CONGESTION_CONTROL).ok()?;
    Some(Arc::from(name))
}

/// Returns whether `error` means that IPv6 is disabled or not supported by the kernel. Returns `false` for other
/// errors, such as a port in use.
fn is_ipv6_unavailable(error: &io::Error) -> bool {
    use rustix::io::Errno;

    matches!(
        Errno::from_io_error(error),
        Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL | Errno::PROTONOSUPPORT)
    )
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn to_canonical_addr(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns whether both ends are on this machine.
fn is_local(remote: SocketAddr, local: SocketAddr) -> bool {
    remote.ip().is_loopback() || remote.ip() == local.ip()
}

impl Acceptor {
    /// Accepts connections until shutdown starts. May run on any runtime.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be registered with the runtime.
    pub async fn run(self, mut shutdown: ShutdownSignal) -> io::Result<()> {
        let socket = TcpListener::from_std(self.socket.try_clone()?)?;

        tokio::select! {
            () = self.accept_forever(&socket) => {}
            _ = shutdown.wait_started() => {}
        }
        Ok(())
    }

    /// Accepts connections, and hands them to the event loops in turn.
    async fn accept_forever(&self, socket: &TcpListener) {
        let mut loop_index = 0_usize;

        loop {
            let (stream, remote) = match socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.warn_rate_limited(&format!("failed to accept a connection: {error}"));
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            if let Err(error) = self.dispatch(stream, remote, loop_index).await {
                self.warn_rate_limited(&format!(
                    "failed to set up a connection from {remote}: {error}"
                ));
            }
            loop_index = loop_index.wrapping_add(1);
        }
    }

    /// Admits and configures a new connection, and hands it to an event loop. A rejected connection is closed, which is
    /// not an error.
    async fn dispatch(
        &self,
        stream: TcpStream,
        remote: SocketAddr,
        loop_index: usize,
    ) -> io::Result<()> {
        let remote = to_canonical_addr(remote);
        let permit = match self.admit(&stream, remote).await {
            Ok(permit) => permit,
            Err(reason) => {
                self.options.observer.connection_refused(&self.options.name);
                self.warn_rate_limited(&format!("closed a connection from {remote}: {reason}"));
                return Ok(());
            }
        };

        // Deregister the socket from this runtime's reactor, since it moves to the event loop's runtime.
        let stream = stream.into_std()?;
        let local = self.configure(&stream, remote)?;

        let listener = Arc::clone(&self.options.name);
        let peer = ConnectionInfo {
            id: next_connection_id(),
            remote,
            local,
            listener,
            certificate: None,
        };

        let target = &self.loop_senders[loop_index % self.loop_senders.len()];
        let accepted = AcceptedConnection {
            stream,
            peer,
            permit,
        };
        target
            .send(accepted)
            .await
            .map_err(|_| io::Error::other("the connection loop has stopped"))
    }

    /// Sets the socket options of a new connection, and returns its local address.
    fn configure(
        &self,
        stream: &std::net::TcpStream,
        remote: SocketAddr,
    ) -> io::Result<SocketAddr> {
        stream.set_nodelay(true)?;
        let socket = socket2::SockRef::from(stream);
        socket.set_keepalive(true)?;
        if let Some(bytes) = self.options.send_buffer_bytes {
            socket.set_send_buffer_size(bytes)?;
        }
        let local = to_canonical_addr(stream.local_addr()?);

        // The listening socket has an algorithm without pacing, which only local connections keep.
        if let Some(name) = &self.congestion_control
            && !is_local(remote, local)
            && let Err(error) = platform::set_congestion_control(socket.as_fd(), name)
        {
            // Only log the failure, because a sandbox may forbid changing the congestion control algorithm. The
            // connection still works with the algorithm that it inherited from the listening socket.
            self.warn_rate_limited(&format!(
                "failed to set the system's congestion control on the connection from {remote}; continuing: {error}"
            ));
        }

        Ok(local)
    }

    /// Applies the file descriptor limit and the connection quotas. Returns the reason for a rejection.
    async fn admit(
        &self,
        stream: &TcpStream,
        remote: SocketAddr,
    ) -> Result<ConnectionPermit, Rejection> {
        let quotas = &self.options.quotas;
        let usage = DescriptorUsage {
            limit: descriptor_limit(),
            for_segments: self.options.segment_descriptors,
            connections: quotas.connection_count(),
            descriptor: usize::try_from(stream.as_raw_fd()).unwrap_or(0),
        };

        // Clients have the lowest priority, so the connection's own priority matters only if descriptors are scarce.
        let has_descriptor = usage.admits(DescriptorPriority::Client)
            || usage.admits(self.descriptor_priority(remote));
        if !has_descriptor {
            return Err(Rejection::Descriptors {
                connections: usage.connections,
                limit: usage.limit,
            });
        }

        quotas.admit(remote, self.options.role).await
    }

    fn descriptor_priority(&self, remote: SocketAddr) -> DescriptorPriority {
        match self.options.role {
            ListenerRole::Controller => DescriptorPriority::Node,
            ListenerRole::Shared | ListenerRole::InterBroker
                if self.options.quotas.is_broker_address(remote.ip()) =>
            {
                DescriptorPriority::Node
            }
            ListenerRole::InterBroker => DescriptorPriority::InterBrokerListener,
            ListenerRole::Shared | ListenerRole::Client => DescriptorPriority::Client,
        }
    }

    fn warn_rate_limited(&self, message: &str) {
        if let Some(suppressed) = self.log.admit(tokio::time::Instant::now()) {
            tracing::warn!(listener = %self.options.name, suppressed, "{message}");
        }
    }
}

fn next_connection_id() -> u64 {
    static NEXT_CONNECTION_ID: AtomicU64 = AtomicU64::new(1);
    NEXT_CONNECTION_ID.fetch_add(1, Ordering::Relaxed)
}

/// Runs the connections that the acceptor assigns to one event loop, on a current-thread runtime.
pub struct ConnectionLoop {
    incoming: mpsc::Receiver<AcceptedConnection>,
    options: Arc<ListenerOptions>,
    log: Arc<LogRateLimiter>,
}

impl ConnectionLoop {
    /// Runs the assigned connections until shutdown starts. Then waits until they have sent their remaining responses
    /// or the shutdown deadline passes. Must run inside a `LocalSet`. Listeners on the same event loop may share one
    /// `service`.
    pub async fn run<S: Service>(mut self, service: Rc<S>, mut shutdown: ShutdownSignal) {
        let pool = Rc::new(BufferPool::default());
        let mut tasks = JoinSet::new();
        let signal = shutdown.clone();

        let deadline = loop {
            tokio::select! {
                deadline = shutdown.wait_started() => break deadline,
                Some(ended) = tasks.join_next(), if !tasks.is_empty() => log_task_panic(ended),
                accepted = self.incoming.recv() => match accepted {
                    Some(accepted) => self.spawn_connection(accepted, &service, &pool, &signal, &mut tasks),
                    None => break shutdown.wait_started().await,
                },
            }
        };

        let drained = async {
            while let Some(ended) = tasks.join_next().await {
                log_task_panic(ended);
            }
        };
        if tokio::time::timeout_at(deadline, drained).await.is_err() {
            tracing::info!(
                listener = %self.options.name,
                connections = tasks.len(),
                "timed out waiting for pending responses; closing connections"
            );
            tasks.shutdown().await;
        }
    }

    /// Starts the task that runs a connection, after its TLS handshake if the listener uses TLS.
    fn spawn_connection<S: Service>(
        &self,
        accepted: AcceptedConnection,
        service: &Rc<S>,
        pool: &Rc<BufferPool>,
        shutdown: &ShutdownSignal,
        tasks: &mut JoinSet<()>,
    ) {
        let stream = match TcpStream::from_std(accepted.stream) {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to register a connection with its event loop");
                return;
            }
        };

        let resources = ConnectionResources {
            service: Rc::clone(service),
            pool: Rc::clone(pool),
            options: Arc::clone(&self.options),
            log: Arc::clone(&self.log),
            shutdown: shutdown.clone(),
        };
        let guard = ConnectionGuard::new(&self.options, accepted.permit);

        tasks.spawn_local(async move {
            let _guard = guard;
            let Some(tls) = resources.options.tls.clone() else {
                return connection::run(Transport::Plain(stream), accepted.peer, resources).await;
            };

            // Box the handshake future so that TLS does not increase the size of every plaintext connection's future
            // (S13 in docs/internals/attacks.md).
            if let Some(transport) =
                Box::pin(tls_handshake(&tls, stream, &accepted.peer, &resources)).await
            {
                let peer = ConnectionInfo {
                    certificate: transport.peer_certificate(),
                    ..accepted.peer
                };
                Box::pin(connection::run(transport, peer, resources)).await;
            }
        });
    }
}

/// Runs the TLS handshake. Returns `None` if it fails or the node shuts down meanwhile.
async fn tls_handshake<S>(
    tls: &TlsServer,
    stream: TcpStream,
    peer: &ConnectionInfo,
    resources: &ConnectionResources<S>,
) -> Option<Transport> {
    let mut shutdown = resources.shutdown.clone();
    let result = tokio::select! {
        result = Transport::accept_tls(tls, stream) => result,
        _ = shutdown.wait_started() => return None,
    };

    match result {
        Ok(transport) => Some(transport),
        Err(error) => {
            log_handshake_failure(&error, peer, &resources.log);
            None
        }
    }
}

fn log_handshake_failure(error: &io::Error, peer: &ConnectionInfo, log: &LogRateLimiter) {
    let ConnectionInfo {
        listener, remote, ..
    } = peer;

    match error.kind() {
        // Log only at debug level, because handshake timeouts are expected. If a controller does not have the brokers'
        // certificates, it monitors each broker by opening a connection and sending nothing.
        io::ErrorKind::TimedOut => {
            tracing::debug!(%listener, %remote, "closed a connection: TLS handshake timed out");
        }
        // Health checks, and clients that exit while they connect to another broker, leave without an error. A client
        // that rejects the certificate sends an alert instead.
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe => {
            tracing::debug!(%listener, %remote, "the client left during the TLS handshake");
        }
        _ => {
            if let Some(suppressed) = log.admit(tokio::time::Instant::now()) {
                let reason = sanitize_for_log(&error.to_string());
                tracing::warn!(%listener, %remote, suppressed, "closed a connection: TLS failed: {reason}");
            }
        }
    }
}

fn log_task_panic(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a connection task panicked; closed the connection");
    }
}

/// Counts a connection as open until this guard is dropped, which happens when the connection's task ends for any
/// reason.
struct ConnectionGuard {
    options: Arc<ListenerOptions>,
    _permit: ConnectionPermit,
}

impl ConnectionGuard {
    fn new(options: &Arc<ListenerOptions>, permit: ConnectionPermit) -> Self {
        options.observer.connection_opened(&options.name);
        Self {
            options: Arc::clone(options),
            _permit: permit,
        }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.options.observer.connection_closed(&self.options.name);
    }
}

#[cfg(test)]
mod tests;

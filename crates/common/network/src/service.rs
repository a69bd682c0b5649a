//! The interface between a connection and the node: the service that handles frames, and its replies.

use crate::closer::ConnectionCloser;
use std::cell::Cell;
use std::future::Future;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The maximum time that a connection is throttled for exceeding a quota. Throttling for longer would be pointless,
/// because the client will have timed out long before.
const MAX_THROTTLE_TIME: Duration = Duration::from_secs(3_600);

/// A future that resolves to a response that is not ready yet. If it resolves to `None`, the connection is closed.
pub type DeferredResponse = Pin<Box<dyn Future<Output = Option<OutgoingResponse>>>>;

/// A future that resolves to the reply to a request. The connection handles no later requests until it resolves.
pub type BlockingReply = Pin<Box<dyn Future<Output = Reply>>>;

/// A future that completes when a file range has been loaded into memory. The connection holds on to the future until
/// the range has been sent.
pub type PrefetchFuture = Pin<Box<dyn Future<Output = ()>>>;

/// A send that can be offloaded to another thread. See [`Service::offload_send`].
pub type OffloadedSend = Box<dyn FnOnce() -> usize + Send>;

/// Handles request frames. One instance serves all connections of an event loop.
pub trait Service: 'static {
    /// State that the service keeps for each connection.
    type Session: 'static;

    /// Creates the session state for a newly accepted connection.
    fn create_session(&self, peer: &ConnectionInfo) -> Self::Session;

    /// Handles one request frame, which excludes the size prefix.
    ///
    /// For each connection, this method is called for one frame at a time, in the order received, and possibly before
    /// earlier replies are ready. Work that must be done in request order must therefore be done in this method rather
    /// than in a [`Reply::Deferred`] future.
    fn call(&self, cx: &mut ConnectionContext<Self::Session>, frame: &[u8]) -> Reply;

    /// Returns the maximum request size currently allowed on this connection, if it is lower than the listener's limit.
    /// An unauthenticated client needs only small requests (S01 in docs/internals/attacks.md).
    fn request_bytes_max(&self, session: &Self::Session) -> Option<usize> {
        let _ = session;
        None
    }

    /// Called before sending `len` bytes of a file at `position`. If the bytes may not be in memory, returns a future
    /// that the connection awaits first, so that a disk read never blocks the event loop (KAFKA-7504).
    fn prefetch(
        &self,
        file: &Arc<dyn SendFile>,
        position: u64,
        len: usize,
    ) -> Option<PrefetchFuture> {
        let _ = (file, position, len);
        None
    }

    /// Offloads a large send to a thread with a lower priority than the event loops. This is used for data from
    /// [`SendFile::bytes_in_memory`]. The `send` closure never blocks and returns the number of bytes sent.
    ///
    /// If this method returns `None`, the closure is not run, and the event loop sends the data itself in slices.
    fn offload_send(&self, send: OffloadedSend) -> Option<JoinHandle<usize>> {
        drop(send);
        None
    }
}

/// The endpoints and identity of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The connection ID, unique within this process.
    pub id: u64,
    /// The remote address.
    pub remote: SocketAddr,
    /// The local address.
    pub local: SocketAddr,
    /// The listener's name, such as `PLAINTEXT` or `CONTROLLER`.
    pub listener: Arc<str>,
    /// The peer's certificate in DER, or `None` if it presented none or TLS is not used.
    pub certificate: Option<Arc<[u8]>>,
}

/// The client software name and version from the ApiVersions request (KIP-511). Both are empty until the client reports
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientSoftware {
    /// The software name, such as `apache-kafka-java`.
    pub name: String,
    /// The software version, such as `4.4.0`.
    pub version: String,
}

/// Throttles a connection that has exceeded its quota (KIP-219). Requests that were already accepted still get
/// responses.
#[derive(Clone, Debug, Default)]
pub struct ConnectionThrottle(Rc<Cell<Option<Instant>>>);

impl ConnectionThrottle {
    /// Throttles the connection so that its next frame is not handled until at least `wait` from now.
    pub fn extend(&self, wait: Duration) {
        let until = Instant::now().checked_add(wait.min(MAX_THROTTLE_TIME));
        self.0.set(self.0.get().max(until));
    }

    /// Returns and clears the time at which the throttle ends. Returns `None` if no throttle was set since the last
    /// call.
    pub(crate) fn take_deadline(&self) -> Option<Instant> {
        self.0.take()
    }

    /// Returns whether a throttle has been set since the last call to `take_deadline`.
    pub(crate) fn is_set(&self) -> bool {
        self.0.get().is_some()
    }
}

/// The per-connection state that is passed to the service with each request.
#[derive(Debug)]
pub struct ConnectionContext<S> {
    /// The connection's endpoints.
    pub peer: ConnectionInfo,
    /// The client software, set by the service when the client reports it.
    pub client: ClientSoftware,
    /// The service's state for this connection.
    pub session: S,
    /// The quota throttle.
    pub throttle: ConnectionThrottle,
    /// Closes the connection between its requests.
    pub closer: ConnectionCloser,
    /// Whether the receive buffer already holds at least part of the next frame. If it does, and the service returns a
    /// [`Reply::Deferred`] for the current frame, the connection polls that future again without waiting for a wakeup.
    pub has_next_frame: bool,
    /// How long the current frame has waited since its last byte was read from the socket.
    pub queue_time: Duration,
}

/// The service's reply to one frame.
pub enum Reply {
    /// The response is ready.
    Ready(OutgoingResponse),
    /// The response will be ready later. The future is polled once immediately, and not again until all earlier
    /// responses have been sent. Because it may go unpolled for a long time, nothing outside this connection may depend
    /// on it making progress. The future is dropped when the connection closes.
    Deferred(DeferredResponse),
    /// The reply is not known yet, and later frames on the connection depend on it. No further frames are handled until
    /// the future resolves, so it must resolve quickly.
    Blocking(BlockingReply),
    /// The request has no reply (Produce with acks=0).
    NoResponse,
    /// The response is ready, and the connection closes after it. The reason is logged.
    RespondAndClose(OutgoingResponse, String),
    /// Close the connection once every earlier reply is sent, and log this reason.
    Close(String),
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Ready(outgoing) => f.debug_tuple("Ready").field(outgoing).finish(),
            Reply::Deferred(_) => f.write_str("Deferred"),
            Reply::Blocking(_) => f.write_str("Blocking"),
            Reply::NoResponse => f.write_str("NoResponse"),
            Reply::RespondAndClose(outgoing, reason) => f
                .debug_tuple("RespondAndClose")
                .field(outgoing)
                .field(reason)
                .finish(),
            Reply::Close(reason) => f.debug_tuple("Close").field(reason).finish(),
        }
    }
}

/// A complete response frame. It consists of in-memory bytes and of file ranges that are inserted between those bytes
/// when the frame is sent.
#[derive(Debug, Default)]
pub struct OutgoingResponse {
    /// The in-memory part of the response, starting with the size prefix.
    pub bytes: Vec<u8>,
    /// File ranges, in ascending order of [`FileSplice::insert_at`].
    pub files: Vec<FileSplice>,
    /// Whether the response contains an error. This crate ignores it; services use it for metrics.
    pub has_error: bool,
    /// Whether the response goes to another node of the cluster, which is exempt from quota throttling.
    pub is_inter_broker: bool,
    /// The offset of the throttle time field in `bytes`, if the response has one.
    pub throttle_time_offset: Option<usize>,
    /// Notified when the response has been sent. It is dropped without a notification if the connection closes first.
    pub send_observer: Option<Rc<dyn SendObserver>>,
}

/// Learns when a response has been sent.
pub trait SendObserver: fmt::Debug {
    /// Called once the socket, or the TLS layer in front of it, has accepted the response's last byte.
    fn on_sent(&self);
}

impl OutgoingResponse {
    /// Creates a frame without file ranges.
    #[must_use]
    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            ..Self::default()
        }
    }

    /// Raises the response's throttle time to `wait`, unless it is already higher.
    pub fn raise_throttle_time(&mut self, wait: Duration) {
        let Some(field) = self
            .throttle_time_offset
            .and_then(|at| self.bytes.get_mut(at..at + 4))
        else {
            return;
        };
        let current_ms = i32::from_be_bytes([field[0], field[1], field[2], field[3]]);
        let wait_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        field.copy_from_slice(&current_ms.max(wait_ms).to_be_bytes());
    }

    /// Returns the number of bytes that the response keeps in this process's memory.
    pub(crate) fn bytes_in_memory(&self) -> usize {
        let in_memory = self
            .files
            .iter()
            .filter(|splice| splice.file.bytes_in_memory(splice.position).is_some());
        self.bytes.len() + in_memory.map(|splice| splice.len).sum::<usize>()
    }

    /// Returns the size on the wire, in bytes.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.bytes.len() + self.files.iter().map(|splice| splice.len).sum::<usize>()
    }
}

/// A range of a file that holds record batches for a response.
#[derive(Debug)]
pub struct FileRange {
    /// The file.
    pub file: Arc<dyn SendFile>,
    /// The position of the first byte.
    pub position: u64,
    /// The length in bytes.
    pub len: usize,
}

/// A file range that is part of a frame.
#[derive(Debug)]
pub struct FileSplice {
    /// The offset in [`OutgoingResponse::bytes`] at which the range is inserted.
    pub insert_at: usize,
    /// The file.
    pub file: Arc<dyn SendFile>,
    /// The start of the range in the file.
    pub position: u64,
    /// The length in bytes.
    pub len: usize,
}

/// A file whose contents can be sent to a socket.
///
/// The file may be deleted at any time between method calls, after which reads fail. If a connection has already sent
/// part of the file by then, the connection is closed.
pub trait SendFile: fmt::Debug + Send + Sync {
    /// Calls `send` with the file's descriptor and returns the number of bytes sent. An implementation may instead
    /// return `None` without calling `send`. The connection then copies the data with [`SendFile::read_at`].
    fn with_fd(
        &self,
        send: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>>;

    /// If the file's data is held in this process's memory, returns the contiguous bytes that start at `position`, so
    /// that they can be sent directly. Returns `None` for a file in the operating system's file system.
    fn bytes_in_memory(&self, position: u64) -> Option<&[u8]> {
        let _ = position;
        None
    }

    /// Returns whether the given range is already in memory, so that sending it does not have to wait for the disk.
    fn is_in_memory(&self, position: u64, len: usize) -> bool {
        let _ = (position, len);
        true
    }

    /// Loads a range into memory, which may be slow. Errors are ignored, since they recur when the range is sent.
    fn read_ahead(&self, position: u64, len: usize) {
        let _ = (position, len);
    }

    /// Called when a connection is about to close because the file could not be read at `position`, or ends there.
    fn on_read_failed(&self, position: u64) {
        let _ = position;
    }

    /// Hints that a previously loaded range no longer needs to be cached in memory.
    fn evict_from_cache(&self, position: u64, len: usize) {
        let _ = (position, len);
    }

    /// Reads at `position` and returns the number of bytes read, which is 0 at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error from the disk.
    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize>;
}

/// Receives connection events for metrics. The methods are called on the connection's event loop and must not block.
pub trait ConnectionObserver: Send + Sync {
    /// Called when a connection has been accepted and assigned to an event loop.
    fn connection_opened(&self, listener: &str) {
        let _ = listener;
    }
    /// Called when an accepted connection has closed.
    fn connection_closed(&self, listener: &str) {
        let _ = listener;
    }
    /// Called when a connection is refused because of a limit.
    fn connection_refused(&self, listener: &str) {
        let _ = listener;
    }
    /// Called when a connection stops reading to wait for request memory.
    fn request_memory_blocked(&self) {}
    /// Called when a connection is closed because its peer sent or read data too slowly while the connection held
    /// memory that other connections need.
    fn slow_request_closed(&self) {}
    /// Called when bytes have been received.
    fn bytes_received(&self, bytes: usize) {
        let _ = bytes;
    }
    /// Called when bytes have been sent.
    fn bytes_sent(&self, bytes: usize) {
        let _ = bytes;
    }
}

/// An observer that ignores all events.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoObserver;

impl ConnectionObserver for NoObserver {}

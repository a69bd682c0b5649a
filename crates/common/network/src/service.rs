//! The seam between a connection and the node: the calls of a connection, and their answers.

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

/// No quota keeps a connection waiting for longer: its client has given up long before.
const MUTED_MAX: Duration = Duration::from_secs(3_600);

/// A reply that is not ready yet. `None` closes the connection.
pub type Pending = Pin<Box<dyn Future<Output = Option<Outgoing>>>>;

/// The answer to a frame that decides about it later.
pub type Undecided = Pin<Box<dyn Future<Output = Reply>>>;

/// A wait until a range of a file is in memory. It is kept until the range is sent, and then dropped.
pub type Warming = Pin<Box<dyn Future<Output = ()>>>;

/// A send that another thread may make, see [`Service::aside`].
pub type HeldSend = Box<dyn FnOnce() -> usize + Send>;

/// Answers frames. One value serves all connections of one loop.
pub trait Service: 'static {
    /// State that the service keeps for each connection.
    type Session: 'static;

    /// A connection was accepted.
    fn connected(&self, peer: &Peer) -> Self::Session;

    /// Answers one frame (without its size). Called in the order of the frames, one at a time for each connection, and
    /// before earlier replies are ready: whatever must happen in request order has to happen in here, not in a
    /// [`Reply::Later`].
    fn call(&self, cx: &mut ConnContext<Self::Session>, frame: &[u8]) -> Reply;

    /// The largest request that this connection may send now, where it is less than the listener's limit: a stranger
    /// needs little (S01).
    fn request_bytes_max(&self, session: &Self::Session) -> Option<usize> {
        let _ = session;
        None
    }

    /// Called before `len` bytes of a file at `position` are sent. When they may not be in memory, the returned future
    /// is awaited first, so that a cold read never blocks the loop (KAFKA-7504).
    fn before_send(&self, file: &Arc<dyn SendFile>, position: u64, len: usize) -> Option<Warming> {
        let _ = (file, position, len);
        None
    }

    /// Runs a large send of [`SendFile::held`] bytes on a thread that gives way to the loops. The send never waits,
    /// and returns how many bytes have left. With `None` it is not run, and the loop sends in slices.
    fn aside(&self, send: HeldSend) -> Option<JoinHandle<usize>> {
        drop(send);
        None
    }
}

/// Where a connection comes from and goes to.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Unique among the connections of this process.
    pub id: u64,
    /// The other end.
    pub remote: SocketAddr,
    /// Our end.
    pub local: SocketAddr,
    /// The listener's name, such as `PLAINTEXT` or `CONTROLLER`.
    pub listener: Arc<str>,
    /// The certificate that the other end has shown, in DER; `None` without TLS, and where it has none.
    pub certificate: Option<Arc<[u8]>>,
}

/// The client's software as it named itself in ApiVersions (KIP-511); empty until then.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientSoftware {
    /// Such as `apache-kafka-java`.
    pub name: String,
    /// Such as `4.4.0`.
    pub version: String,
}

/// Keeps a connection waiting for having done more than its quota allows (KIP-219). Requests that
/// have come by then are answered.
#[derive(Clone, Debug, Default)]
pub struct Mute(Rc<Cell<Option<Instant>>>);

impl Mute {
    /// The connection's next frame is taken after this time at the earliest.
    pub fn extend(&self, wait: Duration) {
        let until = Instant::now().checked_add(wait.min(MUTED_MAX));
        self.0.set(self.0.get().max(until));
    }

    /// Until when the connection waits, if that was said since the last look.
    pub(crate) fn take(&self) -> Option<Instant> {
        self.0.take()
    }

    /// Whether a wait was asked for since the last look.
    pub(crate) fn is_set(&self) -> bool {
        self.0.get().is_some()
    }
}

/// One connection as the service sees it.
#[derive(Debug)]
pub struct ConnContext<S> {
    /// Its two ends.
    pub peer: Peer,
    /// Set by the service when the client tells.
    pub client: ClientSoftware,
    /// The service's state for this connection.
    pub session: S,
    /// For quotas.
    pub mute: Mute,
    /// Bytes of a later frame have arrived with the one that is being answered. Its [`Reply::Later`] is then polled a
    /// second time without a wake.
    pub is_followed: bool,
}

/// The answer to one frame.
pub enum Reply {
    /// Ready.
    Now(Outgoing),
    /// Ready later. It is polled at once and then when every earlier reply has been sent, so it must not hold up
    /// anything but its own connection. Dropped when the connection closes.
    Later(Pending),
    /// The reply is not known yet, and the connection's next frames depend on it: none is taken until it is there. That
    /// may not take long.
    Undecided(Undecided),
    /// The request has no reply (Produce with acks=0).
    Nothing,
    /// Ready, and the connection closes after it, which the log tells with this reason.
    Last(Outgoing, String),
    /// Close the connection once every earlier reply is sent, and log this reason.
    Close(String),
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Now(outgoing) => f.debug_tuple("Now").field(outgoing).finish(),
            Reply::Later(_) => f.write_str("Later"),
            Reply::Undecided(_) => f.write_str("Undecided"),
            Reply::Nothing => f.write_str("Nothing"),
            Reply::Last(outgoing, reason) => f.debug_tuple("Last").field(outgoing).field(reason).finish(),
            Reply::Close(reason) => f.debug_tuple("Close").field(reason).finish(),
        }
    }
}

/// A whole response frame: bytes, and file ranges that stand between them.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// The bytes that are not in files, the frame's size first.
    pub bytes: Vec<u8>,
    /// File ranges, in ascending order of [`FilePiece::at`].
    pub files: Vec<FilePiece>,
    /// Whether it tells of an error. Nothing is done for it here; a service counts by it.
    pub has_error: bool,
    /// Whether it goes to another node of the cluster, which no quota keeps waiting.
    pub is_for_node: bool,
    /// Where the throttle time stands in the bytes, if the answer has one.
    pub throttle_time_at: Option<usize>,
}

impl Outgoing {
    /// A frame without file ranges.
    #[must_use]
    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Tells the client how long it has to wait, unless it is told more already.
    pub fn tell_throttle_time(&mut self, wait: Duration) {
        let Some(field) = self.throttle_time_at.and_then(|at| self.bytes.get_mut(at..at + 4)) else { return };
        let told = i32::from_be_bytes([field[0], field[1], field[2], field[3]]);
        let wait_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        field.copy_from_slice(&told.max(wait_ms).to_be_bytes());
    }

    /// Bytes that it keeps in this process's memory.
    pub(crate) fn held(&self) -> usize {
        let held = self.files.iter().filter(|piece| piece.file.held(piece.position).is_some());
        self.bytes.len() + held.map(|piece| piece.len).sum::<usize>()
    }

    /// Bytes on the wire.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.bytes.len() + self.files.iter().map(|piece| piece.len).sum::<usize>()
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

/// A range of a file that belongs into a frame.
#[derive(Debug)]
pub struct FilePiece {
    /// How many of [`Outgoing::bytes`] come before it.
    pub at: usize,
    /// The file.
    pub file: Arc<dyn SendFile>,
    /// Where the range begins in the file.
    pub position: u64,
    /// Its length in bytes.
    pub len: usize,
}

/// A file that can be sent. It may be taken away between two calls, when it is removed from the disk: reading it then
/// fails, and so does the connection that has sent a part of it.
pub trait SendFile: fmt::Debug + Send + Sync {
    /// Lets `send` send some of the kernel's file, and returns how many bytes it has sent. `None`, without a call of
    /// it, makes the connection copy with [`SendFile::read_at`].
    fn with_fd(&self, send: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>) -> Option<io::Result<usize>>;

    /// The bytes from `position` on that this process holds side by side, to be sent as they are; `None` for a file of
    /// the kernel's.
    fn held(&self, position: u64) -> Option<&[u8]> {
        let _ = position;
        None
    }

    /// Whether a range can be sent without waiting for a device.
    fn is_in_memory(&self, position: u64, len: usize) -> bool {
        let _ = (position, len);
        true
    }

    /// Brings a range into memory, which may take long; what fails will fail again when it is sent.
    fn read_ahead(&self, position: u64, len: usize) {
        let _ = (position, len);
    }

    /// Says that a range that was brought into memory need not stay there.
    fn drop_behind(&self, position: u64, len: usize) {
        let _ = (position, len);
    }

    /// Reads at `position`, returning how many bytes were read; 0 at the end of the file.
    ///
    /// # Errors
    /// Those of the disk.
    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize>;
}

/// Is told what happens on connections, for metrics. Called on the connection's own loop: it must not block.
pub trait Observer: Send + Sync {
    /// A connection was accepted and given to a loop.
    fn connection_opened(&self, listener: &str) {
        let _ = listener;
    }
    /// An accepted connection is gone.
    fn connection_closed(&self, listener: &str) {
        let _ = listener;
    }
    /// A connection was refused because of a limit.
    fn connection_refused(&self, listener: &str) {
        let _ = listener;
    }
    /// A connection waits for memory that other requests hold; nothing is read from it meanwhile.
    fn request_waits(&self) {}
    /// A connection was closed because it held memory that others want, and sent or read too slowly.
    fn slow_request_closed(&self) {}
    /// Bytes were received.
    fn bytes_in(&self, bytes: usize) {
        let _ = bytes;
    }
    /// Bytes were sent.
    fn bytes_out(&self, bytes: usize) {
        let _ = bytes;
    }
}

/// Listens to nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoObserver;

impl Observer for NoObserver {}

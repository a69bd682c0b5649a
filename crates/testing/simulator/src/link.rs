//! A simulated connection between a client and a node. Frames stay in order in both directions, and the scheduler
//! decides when each is delivered.
//!
//! The node's side mirrors how `net` handles a socket. Each request is dispatched without waiting for earlier
//! responses. A deferred response is polled immediately, and again when it has been woken and is first in the queue.
//! Files are read as they are sent.

use crate::trace::Trace;
use network::{FileSplice, OutgoingResponse, PrefetchFuture, Reply, Undecided};
use server::{SteppedConnection, SteppedNode};
use std::collections::VecDeque;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

type Pending = Pin<Box<dyn Future<Output = Option<OutgoingResponse>>>>;

/// Records that a future was woken. As in a real node, a response that is never woken is never polled again.
#[derive(Debug, Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// An entry in the response queue, which is in request order.
enum Slot {
    Waiting(Pending),
    Sending(Sending),
    Close,
}

/// A response being sent. Its file ranges are read one at a time.
struct Sending {
    bytes: Vec<u8>,
    /// The number of bytes of `bytes` already copied to `out`.
    taken: usize,
    files: VecDeque<FileSplice>,
    out: Vec<u8>,
    warming: Option<PrefetchFuture>,
}

impl Sending {
    fn new(outgoing: OutgoingResponse) -> Sending {
        Sending { bytes: outgoing.bytes, taken: 0, files: outgoing.files.into(), out: Vec::new(), warming: None }
    }
}

/// A simulated connection.
pub(crate) struct SimConnection {
    connection: SteppedConnection,
    woken: Arc<WakeFlag>,
    waker: Waker,
    /// Request frames in flight to the node.
    inbound: VecDeque<Vec<u8>>,
    slots: VecDeque<Slot>,
    /// The pending request that blocks later requests.
    undecided: Option<Undecided>,
    /// Responses in flight to the client.
    outbound: VecDeque<Vec<u8>>,
    /// Whether the node has closed the connection.
    closed: bool,
}

impl SimConnection {
    /// Opens a client connection.
    pub(crate) fn new(node: &mut SteppedNode, client: usize) -> SimConnection {
        Self::over(node.connect(local(10_000, client)))
    }

    /// Opens a connection from another machine's node. Returns `None` if nothing listens on `port`.
    pub(crate) fn between(node: &mut SteppedNode, port: u16, from: usize) -> Option<SimConnection> {
        node.connect_at(port, local(20_000, from)).map(Self::over)
    }

    fn over(connection: SteppedConnection) -> SimConnection {
        let woken = Arc::new(WakeFlag::default());
        SimConnection {
            connection,
            waker: Waker::from(Arc::clone(&woken)),
            woken,
            inbound: VecDeque::new(),
            slots: VecDeque::new(),
            undecided: None,
            outbound: VecDeque::new(),
            closed: false,
        }
    }

    /// Queues a size-prefixed frame from the client.
    pub(crate) fn send(&mut self, frame: Vec<u8>) {
        self.inbound.push_back(frame);
    }

    /// Returns the next frame to be delivered to the node.
    pub(crate) fn next_frame(&mut self) -> Option<&mut Vec<u8>> {
        self.inbound.front_mut()
    }

    pub(crate) fn has_frame(&self) -> bool {
        !self.inbound.is_empty() && !self.closed && self.undecided.is_none()
    }

    /// Returns whether a response may be able to make progress.
    pub(crate) fn can_settle(&self) -> bool {
        if self.undecided.is_some() && self.woken.0.load(Ordering::Relaxed) {
            return true;
        }
        match self.slots.front() {
            None => false,
            Some(Slot::Waiting(_)) => self.woken.0.load(Ordering::Relaxed),
            Some(Slot::Sending(sending)) => sending.warming.is_none() || self.woken.0.load(Ordering::Relaxed),
            Some(Slot::Close) => true,
        }
    }

    pub(crate) fn has_reply(&self) -> bool {
        !self.outbound.is_empty()
    }

    /// Returns whether nothing is in flight or pending in either direction.
    pub(crate) fn is_idle(&self) -> bool {
        self.inbound.is_empty() && self.undecided.is_none() && self.slots.is_empty() && self.outbound.is_empty()
    }

    /// Returns whether the node has closed the connection and the client has read all earlier responses.
    pub(crate) fn is_over(&self) -> bool {
        self.closed && self.outbound.is_empty()
    }

    /// Delivers the next response to the client, without its size prefix.
    pub(crate) fn receive(&mut self) -> Option<Vec<u8>> {
        self.outbound.pop_front().map(|frame| frame[4..].to_vec())
    }

    /// Delivers the next request to the node.
    pub(crate) fn deliver(&mut self, trace: &mut Trace) {
        let Some(frame) = self.inbound.pop_front() else { return };
        trace.absorb(&frame);
        let is_followed = !self.inbound.is_empty();
        self.connection.set_followed(is_followed);
        self.woken.0.fetch_or(is_followed, Ordering::Relaxed);
        let reply = self.connection.call(&frame[4..]);
        self.take(reply);
    }

    fn take(&mut self, reply: Reply) {
        let waker = self.waker.clone();
        let mut cx = Context::from_waker(&waker);
        let slot = match reply {
            Reply::Now(outgoing) => Slot::Sending(Sending::new(outgoing)),
            Reply::Later(mut pending) => match self.connection.poll(pending.as_mut(), &mut cx) {
                Poll::Ready(Some(outgoing)) => Slot::Sending(Sending::new(outgoing)),
                Poll::Ready(None) => Slot::Close,
                Poll::Pending => Slot::Waiting(pending),
            },
            Reply::Undecided(mut undecided) => {
                return match self.connection.poll(undecided.as_mut(), &mut cx) {
                    Poll::Ready(reply) => self.take(reply),
                    Poll::Pending => self.undecided = Some(undecided),
                };
            }
            Reply::Nothing => return,
            Reply::Last(outgoing, _) => {
                self.slots.push_back(Slot::Sending(Sending::new(outgoing)));
                Slot::Close
            }
            Reply::Close(_) => Slot::Close,
        };
        if matches!(slot, Slot::Close) {
            self.inbound.clear();
        }
        self.slots.push_back(slot);
    }

    /// Advances the first response in the queue. Reads one file range per call, so that other events can interleave.
    pub(crate) fn settle(&mut self, trace: &mut Trace) {
        self.woken.0.store(false, Ordering::Relaxed);
        if let Some(undecided) = self.undecided.take() {
            self.take(Reply::Undecided(undecided));
        }
        let mut cx = Context::from_waker(&self.waker);
        let Some(slot) = self.slots.front_mut() else { return };
        match slot {
            Slot::Waiting(pending) => match self.connection.poll(pending.as_mut(), &mut cx) {
                Poll::Pending => {}
                Poll::Ready(Some(outgoing)) => *slot = Slot::Sending(Sending::new(outgoing)),
                Poll::Ready(None) => *slot = Slot::Close,
            },
            Slot::Sending(sending) => match progress(&self.connection, sending, &mut cx) {
                Progress::More => {}
                Progress::Failed => *slot = Slot::Close,
                Progress::Done => {
                    let frame = std::mem::take(&mut sending.out);
                    trace.absorb(&frame);
                    self.outbound.push_back(frame);
                    self.slots.pop_front();
                    // The new head of the queue may have been woken earlier, so poll it again, as a real connection
                    // does.
                    self.woken.0.store(true, Ordering::Relaxed);
                }
            },
            Slot::Close => {
                self.closed = true;
                self.slots.clear();
                self.inbound.clear();
            }
        }
    }
}

fn local(first: u16, number: usize) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), first + u16::try_from(number).unwrap_or(0))
}

enum Progress {
    More,
    Done,
    Failed,
}

fn progress(connection: &SteppedConnection, sending: &mut Sending, cx: &mut Context<'_>) -> Progress {
    if let Some(warming) = &mut sending.warming {
        if warming.as_mut().poll(cx).is_pending() {
            return Progress::More;
        }
        sending.warming = None;
    } else if let Some(piece) = sending.files.front() {
        sending.warming = connection.before_send(&piece.file, piece.position, piece.len);
        if let Some(warming) = &mut sending.warming
            && warming.as_mut().poll(cx).is_pending()
        {
            return Progress::More;
        }
        sending.warming = None;
    }
    let Some(piece) = sending.files.pop_front() else {
        sending.out.extend_from_slice(&sending.bytes[sending.taken..]);
        return Progress::Done;
    };
    sending.out.extend_from_slice(&sending.bytes[sending.taken..piece.at]);
    sending.taken = piece.at;
    let mut bytes = vec![0; piece.len];
    let mut read = 0;
    while read < piece.len {
        match piece.file.read_at(piece.position + read as u64, &mut bytes[read..]) {
            // The file is too short or unreadable. The frame size has already been sent, so the connection must close.
            Ok(0) | Err(_) => return Progress::Failed,
            Ok(more) => read += more,
        }
    }
    sending.out.extend_from_slice(&bytes);
    Progress::More
}

//! A simulated connection between a client and a node. Frames stay in order in both directions, and the scheduler
//! decides when each is delivered.
//!
//! The node's end of the connection behaves like a real socket in the `network` crate. Each request is dispatched
//! without waiting for earlier responses. A response future is polled once immediately. It is polled again only after
//! it has been woken and has reached the head of the response queue. File ranges are read only when they are sent.

use crate::trace::Trace;
use network::{BlockingReply, FileSplice, OutgoingResponse, PrefetchFuture, Reply};
use server::{SteppedConnection, SteppedNode};
use std::collections::VecDeque;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

type ResponseFuture = Pin<Box<dyn Future<Output = Option<OutgoingResponse>>>>;

/// Records that a future was woken. As in a real node, a response that is never woken is never polled again.
#[derive(Debug, Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// An entry in the response queue, which is in request order.
enum ResponseSlot {
    Waiting(ResponseFuture),
    Sending(SendingResponse),
    Close,
}

/// A response being sent. Its file ranges are read one at a time.
struct SendingResponse {
    bytes: Vec<u8>,
    /// The number of bytes of `bytes` already copied to `output_buffer`.
    copied_bytes: usize,
    files: VecDeque<FileSplice>,
    output_buffer: Vec<u8>,
    prefetch: Option<PrefetchFuture>,
}

impl SendingResponse {
    fn new(outgoing: OutgoingResponse) -> SendingResponse {
        SendingResponse {
            bytes: outgoing.bytes,
            copied_bytes: 0,
            files: outgoing.files.into(),
            output_buffer: Vec::new(),
            prefetch: None,
        }
    }
}

/// A simulated connection.
pub(crate) struct SimConnection {
    connection: SteppedConnection,
    woken: Arc<WakeFlag>,
    waker: Waker,
    /// Request frames in flight to the node.
    inbound_requests: VecDeque<Vec<u8>>,
    response_queue: VecDeque<ResponseSlot>,
    /// The pending reply to a request that must complete before the node processes later requests on this connection.
    blocking_reply: Option<BlockingReply>,
    /// Responses in flight to the client.
    outbound_responses: VecDeque<Vec<u8>>,
    /// Whether the node has closed the connection.
    closed: bool,
}

impl SimConnection {
    /// Opens a client connection.
    pub(crate) fn new(node: &mut SteppedNode, client: usize) -> SimConnection {
        Self::from_connection(node.connect(localhost_address(10_000, client)))
    }

    /// Opens a connection from another machine's node. Returns `None` if nothing listens on `port`.
    pub(crate) fn connect_from_node(
        node: &mut SteppedNode,
        port: u16,
        from: usize,
    ) -> Option<SimConnection> {
        node.connect_to_port(port, localhost_address(20_000, from))
            .map(Self::from_connection)
    }

    fn from_connection(connection: SteppedConnection) -> SimConnection {
        let woken = Arc::new(WakeFlag::default());
        SimConnection {
            connection,
            waker: Waker::from(Arc::clone(&woken)),
            woken,
            inbound_requests: VecDeque::new(),
            response_queue: VecDeque::new(),
            blocking_reply: None,
            outbound_responses: VecDeque::new(),
            closed: false,
        }
    }

    /// Queues a size-prefixed frame from the client.
    pub(crate) fn send(&mut self, frame: Vec<u8>) {
        self.inbound_requests.push_back(frame);
    }

    /// Returns the next frame to be delivered to the node.
    pub(crate) fn next_frame(&mut self) -> Option<&mut Vec<u8>> {
        self.inbound_requests.front_mut()
    }

    /// Returns the sizes in bytes of the next request and the next response that are in flight.
    pub(crate) fn next_frame_sizes(&self) -> (Option<usize>, Option<usize>) {
        (
            self.inbound_requests.front().map(Vec::len),
            self.outbound_responses.front().map(Vec::len),
        )
    }

    /// Returns the number of requests that have not reached the node yet.
    pub(crate) fn undelivered_requests(&self) -> usize {
        self.inbound_requests.len()
    }

    pub(crate) fn has_frame(&self) -> bool {
        !self.inbound_requests.is_empty() && !self.closed && self.blocking_reply.is_none()
    }

    /// Returns whether a response may be able to make progress.
    pub(crate) fn can_advance(&self) -> bool {
        if self.blocking_reply.is_some() && self.woken.0.load(Ordering::Relaxed) {
            return true;
        }
        match self.response_queue.front() {
            None => false,
            Some(ResponseSlot::Waiting(_)) => self.woken.0.load(Ordering::Relaxed),
            Some(ResponseSlot::Sending(sending)) => {
                sending.prefetch.is_none() || self.woken.0.load(Ordering::Relaxed)
            }
            Some(ResponseSlot::Close) => true,
        }
    }

    pub(crate) fn has_reply(&self) -> bool {
        !self.outbound_responses.is_empty()
    }

    /// Returns whether nothing is in flight or pending in either direction.
    pub(crate) fn is_idle(&self) -> bool {
        self.inbound_requests.is_empty()
            && self.blocking_reply.is_none()
            && self.response_queue.is_empty()
            && self.outbound_responses.is_empty()
    }

    /// Returns whether the node has closed the connection and the client has read all earlier responses.
    pub(crate) fn is_finished(&self) -> bool {
        self.closed && self.outbound_responses.is_empty()
    }

    /// Delivers the next response to the client, without its size prefix.
    pub(crate) fn receive_response(&mut self) -> Option<Vec<u8>> {
        self.outbound_responses
            .pop_front()
            .map(|frame| frame[4..].to_vec())
    }

    /// Delivers the next request to the node.
    pub(crate) fn deliver_request(&mut self, trace: &mut Trace) {
        let Some(frame) = self.inbound_requests.pop_front() else {
            return;
        };
        trace.hash_bytes(&frame);
        let is_followed = !self.inbound_requests.is_empty();
        self.connection.set_pipelined(is_followed);
        self.woken.0.fetch_or(is_followed, Ordering::Relaxed);
        let reply = self.connection.send_frame(&frame[4..]);
        self.enqueue_reply(reply);
    }

    fn enqueue_reply(&mut self, reply: Reply) {
        let waker = self.waker.clone();
        let mut cx = Context::from_waker(&waker);
        let slot = match reply {
            Reply::Ready(outgoing) => ResponseSlot::Sending(SendingResponse::new(outgoing)),
            Reply::Deferred(mut pending) => {
                match self.connection.poll_response(pending.as_mut(), &mut cx) {
                    Poll::Ready(Some(outgoing)) => {
                        ResponseSlot::Sending(SendingResponse::new(outgoing))
                    }
                    Poll::Ready(None) => ResponseSlot::Close,
                    Poll::Pending => ResponseSlot::Waiting(pending),
                }
            }
            Reply::Blocking(mut undecided) => {
                return match self.connection.poll_response(undecided.as_mut(), &mut cx) {
                    Poll::Ready(reply) => self.enqueue_reply(reply),
                    Poll::Pending => self.blocking_reply = Some(undecided),
                };
            }
            Reply::NoResponse => return,
            Reply::RespondAndClose(outgoing, _) => {
                self.response_queue
                    .push_back(ResponseSlot::Sending(SendingResponse::new(outgoing)));
                ResponseSlot::Close
            }
            Reply::Close(_) => ResponseSlot::Close,
        };
        if matches!(slot, ResponseSlot::Close) {
            self.inbound_requests.clear();
        }
        self.response_queue.push_back(slot);
    }

    /// Makes progress on sending the first response in the queue. Reads at most one file range per call, so that other
    /// simulated events can happen in between.
    pub(crate) fn advance_response(&mut self, trace: &mut Trace) {
        self.woken.0.store(false, Ordering::Relaxed);
        if let Some(undecided) = self.blocking_reply.take() {
            self.enqueue_reply(Reply::Blocking(undecided));
        }
        let mut cx = Context::from_waker(&self.waker);
        let Some(slot) = self.response_queue.front_mut() else {
            return;
        };
        match slot {
            ResponseSlot::Waiting(pending) => {
                match self.connection.poll_response(pending.as_mut(), &mut cx) {
                    Poll::Pending => {}
                    Poll::Ready(Some(outgoing)) => {
                        *slot = ResponseSlot::Sending(SendingResponse::new(outgoing))
                    }
                    Poll::Ready(None) => *slot = ResponseSlot::Close,
                }
            }
            ResponseSlot::Sending(sending) => match poll_send(&self.connection, sending, &mut cx) {
                SendProgress::Incomplete => {}
                SendProgress::Failed => *slot = ResponseSlot::Close,
                SendProgress::Done => {
                    let frame = std::mem::take(&mut sending.output_buffer);
                    trace.hash_bytes(&frame);
                    self.outbound_responses.push_back(frame);
                    self.response_queue.pop_front();
                    // The new head of the queue may have been woken earlier, so poll it again, as a real connection
                    // does.
                    self.woken.0.store(true, Ordering::Relaxed);
                }
            },
            ResponseSlot::Close => {
                self.closed = true;
                self.response_queue.clear();
                self.inbound_requests.clear();
            }
        }
    }
}

fn localhost_address(first: u16, number: usize) -> SocketAddr {
    SocketAddr::new(
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        first + u16::try_from(number).unwrap_or(0),
    )
}

enum SendProgress {
    Incomplete,
    Done,
    Failed,
}

fn poll_send(
    connection: &SteppedConnection,
    sending: &mut SendingResponse,
    cx: &mut Context<'_>,
) -> SendProgress {
    if let Some(warming) = &mut sending.prefetch {
        if warming.as_mut().poll(cx).is_pending() {
            return SendProgress::Incomplete;
        }
        sending.prefetch = None;
    } else if let Some(file_range) = sending.files.front() {
        sending.prefetch =
            connection.prefetch_for_send(&file_range.file, file_range.position, file_range.len);
        if let Some(warming) = &mut sending.prefetch
            && warming.as_mut().poll(cx).is_pending()
        {
            return SendProgress::Incomplete;
        }
        sending.prefetch = None;
    }
    let Some(file_range) = sending.files.pop_front() else {
        sending
            .output_buffer
            .extend_from_slice(&sending.bytes[sending.copied_bytes..]);
        return SendProgress::Done;
    };
    sending
        .output_buffer
        .extend_from_slice(&sending.bytes[sending.copied_bytes..file_range.insert_at]);
    sending.copied_bytes = file_range.insert_at;
    let mut bytes = vec![0; file_range.len];
    let mut read = 0;
    while read < file_range.len {
        match file_range
            .file
            .read_at(file_range.position + read as u64, &mut bytes[read..])
        {
            // The file is too short or unreadable. The frame size has already been sent, so the connection must close.
            Ok(0) | Err(_) => return SendProgress::Failed,
            Ok(more) => read += more,
        }
    }
    sending.output_buffer.extend_from_slice(&bytes);
    SendProgress::Incomplete
}

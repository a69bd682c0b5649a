//! Server-side connection: one task that reads from the socket, splits the input into frames, calls the service, and
//! sends the responses in order.
//!
//! Each time the task runs (a "turn"), it handles every complete frame that has arrived, and then sends every ready
//! response with as few system calls as possible. It stops reading when the number or total size of queued responses
//! exceeds its limit. Responses that are waiting for an earlier response to become ready count toward those limits. A
//! peer that does not read therefore cannot make the node buffer without bound (S12 in docs/internals/attacks.md). If
//! requests take long to handle, the task yields to other connections between requests.

pub(crate) mod input;
mod output;

use crate::buffer_pool::BufferPool;
use crate::closer::ConnectionCloser;
use crate::log_limit::{LogRateLimiter, sanitize_for_log};
use crate::options::ListenerOptions;
use crate::request_memory::RequestReservation;
use crate::response_memory::ResponseReservation;
use crate::service::{
    BlockingReply, ClientSoftware, ConnectionContext, ConnectionInfo, ConnectionThrottle,
    DeferredResponse, OutgoingResponse, Reply, Service,
};
use crate::shutdown::ShutdownSignal;
use crate::transport::Transport;
use input::{CONTENDED_GRACE_PERIOD, ReceiveBuffer, ReceiveOutcome};
use output::{SendFailure, SendOutcome, SendQueue};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant, Sleep};

/// The number of iterations of the read-and-send loop after which a busy connection's task yields to other tasks.
const IO_ROUNDS_BEFORE_YIELD: usize = 8;
/// How long a connection may process frames before it yields to other connections. Most frames take microseconds, but a
/// single request can make the node scan gigabytes (S16 in docs/internals/attacks.md).
const FRAME_TIME_BEFORE_YIELD: Duration = Duration::from_millis(1);

/// How long a connection closed by the node waits for the peer to read its last responses and close.
const CLOSE_LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// The size of the buffer into which a closing connection reads and discards input while it waits for the peer to
/// close.
const DISCARD_BUFFER_BYTES: usize = 16 * 1024;

/// The resources that all connections of a listener share.
pub(crate) struct ConnectionResources<S> {
    pub(crate) service: Rc<S>,
    pub(crate) pool: Rc<BufferPool>,
    pub(crate) options: Arc<ListenerOptions>,
    pub(crate) log: Arc<LogRateLimiter>,
    pub(crate) shutdown: ShutdownSignal,
}

impl<S: Service> ConnectionResources<S> {
    /// Returns the largest frame size that the peer may currently send.
    fn request_bytes_max(&self, session: &S::Session) -> usize {
        let max = self.options.request_bytes_max;
        self.service
            .request_bytes_max(session)
            .map_or(max, |lower| lower.min(max))
    }
}

/// Why a connection ends.
enum CloseReason {
    /// The connection was closed by the peer, by a network failure, or by this node's shutdown. Nothing is logged.
    Normal,
    /// Closed for a reason that is logged for the operator.
    Abnormal(String),
}

/// An entry in the connection's response queue, which keeps responses in request order.
enum ResponseSlot {
    Ready(OutgoingResponse),
    Waiting(DeferredResponse),
    Close(String),
}

/// Tracks how long a connection's task has spent processing frames since it last yielded. The clock is read only from
/// the second frame on, so there is no overhead for a client with one request in flight.
#[derive(Default)]
struct FrameTimeBudget {
    frames: usize,
    started_at: Option<Instant>,
    is_exhausted: bool,
}

impl FrameTimeBudget {
    /// Returns whether the connection may handle another frame before it has to yield to other connections.
    fn can_handle_frame(&mut self) -> bool {
        if self.frames > 0 && !self.is_exhausted {
            let now = Instant::now();
            let started_at = *self.started_at.get_or_insert(now);
            self.is_exhausted = now - started_at > FRAME_TIME_BEFORE_YIELD;
        }
        !self.is_exhausted
    }
}

/// The result of one round of reading requests and sending responses.
enum RoundOutcome {
    /// Something was read, handled or sent, so another round may achieve more.
    Progress,
    /// Nothing can be done until the task is woken.
    Blocked,
    /// The turn has had its one slice of file data, and the response that is due needs another turn.
    ResponseDeferred,
    /// The turn has taken so long that other connections may have received requests.
    TimeUp,
}

/// Notices the start of the node's shutdown, without polling the shutdown future in every turn. Each poll of that
/// future takes a lock that all connections share.
struct ShutdownWatch<'a, F> {
    started: Pin<&'a mut F>,
    is_waker_registered: bool,
    has_started: bool,
}

impl<F: Future> ShutdownWatch<'_, F> {
    /// Returns true once, in the first turn after shutdown has started.
    #[inline(always)]
    fn poll_start(&mut self, signal: &ShutdownSignal, cx: &mut Context<'_>) -> bool {
        // The task's waker never changes, so one poll registers it for good.
        let should_poll = !self.is_waker_registered || signal.has_unobserved_start();
        if self.has_started || !should_poll {
            return false;
        }

        // If Tokio's cooperative scheduling budget has run out, the poll does not register the waker and must be
        // repeated.
        self.is_waker_registered |= tokio::task::coop::has_budget_remaining();
        self.has_started = self.started.as_mut().poll(cx).is_ready();
        self.has_started
    }
}

struct Connection<S: Service> {
    transport: Transport,
    cx: ConnectionContext<S::Session>,
    resources: ConnectionResources<S>,
    input: ReceiveBuffer,
    response_slots: VecDeque<ResponseSlot>,
    /// The pending reply to a request that later requests depend on. No further frames are handled until it resolves.
    blocking_reply: Option<BlockingReply>,
    /// Wire size of the ready responses in `response_slots`, in bytes.
    ready_bytes: usize,
    /// Memory used by the ready responses in `response_slots`, in bytes.
    ready_memory_bytes: usize,
    output: SendQueue,
    unsent_response_reservation: ResponseReservation,
    time_budget: FrameTimeBudget,
    /// Whether a slice of file data has been sent in the current turn.
    has_sent_file_slice: bool,
    last_active_at: Instant,
    /// When the socket was last read. No read happens while a complete frame is waiting.
    last_received_at: Instant,
    /// Set when the peer, the service or the node is closing the connection. No more frames are accepted.
    is_closing: bool,
    /// A timer that fires when the current quota throttling ends. Nothing is read from the socket until then.
    throttle_timer: Option<Pin<Box<Sleep>>>,
}

/// Runs a connection until it closes.
pub(crate) async fn run<S: Service>(
    transport: Transport,
    peer: ConnectionInfo,
    resources: ConnectionResources<S>,
) {
    let mut shutdown = resources.shutdown.clone();
    let mut connection = Connection::new(transport, peer, resources);
    let mut shutdown_watch = ShutdownWatch {
        started: pin!(shutdown.wait_started()),
        is_waker_registered: false,
        has_started: false,
    };
    let idle_max = connection.resources.options.idle_max;
    let mut idle_timer = pin!(tokio::time::sleep(idle_max.unwrap_or(Duration::ZERO)));

    std::future::poll_fn(|cx| {
        connection.cx.closer.register_task(cx.waker());
        Poll::Ready(())
    })
    .await;

    let close_reason = std::future::poll_fn(|cx| {
        if let Some(reason) = connection.cx.closer.reason() {
            connection.log_requested_close(reason);
            return Poll::Ready(CloseReason::Normal);
        }
        if shutdown_watch.poll_start(&connection.resources.shutdown, cx) {
            connection.is_closing = true;
        }

        let turn = connection.poll_connection(cx);
        connection.update_response_reservation();
        match turn {
            Poll::Ready(reason) => Poll::Ready(reason),
            Poll::Pending => connection.poll_idle(cx, idle_timer.as_mut()),
        }
    })
    .await;

    if let CloseReason::Abnormal(reason) = close_reason {
        connection.log_close(&reason);
    }
    std::future::poll_fn(|cx| {
        connection.transport.send_close_notify(cx);
        Poll::Ready(())
    })
    .await;

    // Closing a socket with unread requests resets the connection, which would discard responses that the peer
    // has not read yet.
    if shutdown_watch.has_started {
        // Box the `linger` future so that its buffer does not increase the size of every connection's future (S13 in
        // docs/internals/attacks.md).
        Box::pin(linger_until_peer_closes(connection.transport.socket())).await;
    }
}

/// Schedules the task to run again after all other tasks have run and the runtime has polled the sockets. A task that
/// simply wakes itself can be polled about sixty times before the runtime polls the sockets, which delays newly arrived
/// requests.
fn wake_after_io_poll(cx: &mut Context<'_>) {
    // The first poll hands the waker to the runtime, which is all that is needed.
    let _pending = pin!(tokio::task::yield_now()).poll(cx);
}

/// Shuts down the write side of the socket and discards input until the peer closes its side. Closing a socket with
/// unread requests would make the kernel reset the connection, which discards responses that the peer has not read yet.
/// The peer would then resend requests that had already been acknowledged.
async fn linger_until_peer_closes(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    if socket.shutdown(std::net::Shutdown::Write).is_err() {
        return;
    }

    let drained = async {
        let mut discarded = [0; DISCARD_BUFFER_BYTES];
        while stream.readable().await.is_ok() {
            match stream.try_read(&mut discarded) {
                Ok(0) => break,
                Err(error) if error.kind() != std::io::ErrorKind::WouldBlock => break,
                Ok(_) | Err(_) => {}
            }
        }
    };

    // The timeout ensures that a peer that keeps sending cannot keep the connection open.
    let _in_time = tokio::time::timeout(CLOSE_LINGER_TIMEOUT, drained).await;
}

impl<S: Service> Connection<S> {
    fn new(transport: Transport, peer: ConnectionInfo, resources: ConnectionResources<S>) -> Self {
        let session = resources.service.create_session(&peer);
        let request_bytes_max = resources.request_bytes_max(&session);
        let input = ReceiveBuffer::new(
            Rc::clone(&resources.pool),
            RequestReservation::new(&resources.options.request_memory),
            request_bytes_max,
        );
        let unsent_response_reservation =
            ResponseReservation::new(&resources.options.response_memory);

        Connection {
            transport,
            cx: ConnectionContext {
                peer,
                client: ClientSoftware::default(),
                session,
                throttle: ConnectionThrottle::default(),
                closer: ConnectionCloser::default(),
                has_next_frame: false,
                queue_time: Duration::ZERO,
            },
            resources,
            input,
            response_slots: VecDeque::new(),
            blocking_reply: None,
            ready_bytes: 0,
            ready_memory_bytes: 0,
            output: SendQueue::default(),
            unsent_response_reservation,
            time_budget: FrameTimeBudget::default(),
            has_sent_file_slice: false,
            last_active_at: Instant::now(),
            last_received_at: Instant::now(),
            is_closing: false,
            throttle_timer: None,
        }
    }

    /// Counts the responses that are still unsent against the node's response memory.
    fn update_response_reservation(&mut self) {
        let unsent_bytes = self.output.memory_bytes() + self.ready_memory_bytes;
        self.unsent_response_reservation
            .set_reserved_bytes(unsent_bytes);
    }

    /// Reads requests and sends responses until no more progress is possible or the task should yield to other
    /// connections.
    fn poll_connection(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        self.time_budget = FrameTimeBudget::default();
        self.has_sent_file_slice = false;

        for _ in 0..IO_ROUNDS_BEFORE_YIELD {
            match self.run_round(cx) {
                Ok(RoundOutcome::Progress) => {}
                Ok(RoundOutcome::Blocked) => return Poll::Pending,
                Ok(RoundOutcome::ResponseDeferred) => break,
                Ok(RoundOutcome::TimeUp) => {
                    wake_after_io_poll(cx);
                    return Poll::Pending;
                }
                Err(reason) => return Poll::Ready(reason),
            }
        }

        // Work remains, so run again after the other tasks.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads once and sends once. Fails with the reason if the connection must close.
    #[inline(always)]
    fn run_round(&mut self, cx: &mut Context<'_>) -> Result<RoundOutcome, CloseReason> {
        let has_received = self.receive(cx)?;
        let has_queued = self.queue_ready_responses(cx);

        if self.must_defer_response() {
            return Ok(RoundOutcome::ResponseDeferred);
        }

        let has_sent = self.send(cx)?;
        if let Some(reason) = self.take_close_reason() {
            return Err(reason);
        }

        let is_between_file_slices = self.has_sent_file_slice && self.output.is_sending_file();
        if self.time_budget.is_exhausted || is_between_file_slices {
            Ok(RoundOutcome::TimeUp)
        } else if has_received || has_queued || has_sent {
            Ok(RoundOutcome::Progress)
        } else {
            Ok(RoundOutcome::Blocked)
        }
    }

    /// Returns whether the queued output must wait for the next turn. A turn sends at most one slice of file data. It
    /// still sends the in-memory bytes that end that response, because the peer cannot use an incomplete response.
    #[inline(always)]
    fn must_defer_response(&self) -> bool {
        self.has_sent_file_slice && !self.output.is_empty() && !self.output.all_ranges_sent()
    }

    /// Sends queued responses with one system call. Returns whether any bytes were sent.
    #[inline(always)]
    fn send(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let service = &*self.resources.service;

        match self.output.send(&mut self.transport, service, cx) {
            Ok(SendOutcome::NoProgress) => Ok(false),
            Ok(SendOutcome::Sent {
                bytes,
                completes_file_slice,
            }) => {
                self.resources.options.observer.bytes_sent(bytes);
                self.last_active_at = Instant::now();
                self.has_sent_file_slice |= completes_file_slice;
                Ok(true)
            }
            Err(SendFailure::PeerDisconnected) => Err(CloseReason::Normal),
            Err(failure) => Err(CloseReason::Abnormal(failure.to_string())),
        }
    }

    /// Returns the reason to close the connection, once everything that must precede the close has been sent.
    #[inline(always)]
    fn take_close_reason(&mut self) -> Option<CloseReason> {
        if !self.output.is_empty() || self.transport.has_buffered_output() {
            return None;
        }

        match self.response_slots.front_mut() {
            Some(ResponseSlot::Close(reason)) => {
                let reason = std::mem::take(reason);
                self.response_slots.pop_front();
                Some(CloseReason::Abnormal(reason))
            }
            None if self.is_closing && self.blocking_reply.is_none() => Some(CloseReason::Normal),
            Some(ResponseSlot::Ready(_) | ResponseSlot::Waiting(_)) | None => None,
        }
    }

    #[inline(always)]
    fn can_accept_frames(&self) -> bool {
        let unsent = self.output.unsent_bytes() + self.ready_bytes;
        !self.is_closing
            && self.blocking_reply.is_none()
            && self.response_slots.len() < self.resources.options.max_pipelined_responses
            && unsent < self.resources.options.max_response_bytes
            // A connection with no unsent responses may always accept a request, even if other connections have
            // exhausted the shared response memory.
            && (unsent == 0 || !self.unsent_response_reservation.is_exhausted())
    }

    /// Returns whether a quota is throttling the peer. If so, the task is woken when the throttle ends.
    #[inline(always)]
    fn is_muted(&mut self, cx: &mut Context<'_>) -> bool {
        (self.throttle_timer.is_some() || self.cx.throttle.is_set()) && self.poll_mute(cx)
    }

    #[cold]
    fn poll_mute(&mut self, cx: &mut Context<'_>) -> bool {
        if let Some(until) = self.cx.throttle.take_deadline() {
            self.throttle_timer = Some(Box::pin(tokio::time::sleep_until(until)));
        }

        if let Some(timer) = &mut self.throttle_timer
            && timer.as_mut().poll(cx).is_ready()
        {
            self.throttle_timer = None;
        }

        self.throttle_timer.is_some()
    }

    /// Handles the frames that are already buffered, and then reads from the socket once if the connection can accept
    /// more frames. Returns whether any progress was made.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let has_resolved_reply = self.poll_blocking_reply(cx);
        let has_handled_frames = self.handle_frames(cx);
        let has_progressed = has_resolved_reply || has_handled_frames;

        if self.time_budget.is_exhausted || !self.can_accept_frames() || self.is_muted(cx) {
            self.input.release_if_empty();
            return Ok(has_progressed);
        }

        let was_waiting_for_memory = self.input.is_waiting_for_memory();
        match self.input.receive(&mut self.transport, cx) {
            Ok(ReceiveOutcome::WouldBlock) => Ok(has_progressed),
            Ok(ReceiveOutcome::WaitingForMemory) => {
                if !was_waiting_for_memory {
                    self.resources.options.observer.request_memory_blocked();
                }
                Ok(has_progressed)
            }
            Ok(ReceiveOutcome::Bytes(bytes)) => {
                self.resources.options.observer.bytes_received(bytes);
                self.last_received_at = Instant::now();
                self.last_active_at = self.last_received_at;
                self.handle_frames(cx);
                Ok(true)
            }
            Ok(ReceiveOutcome::End) => {
                self.handle_disconnect(cx);
                Ok(true)
            }
            Err(_) => Err(CloseReason::Normal),
        }
    }

    /// Queues the ready responses for a peer that has closed its side, and drops the rest.
    fn handle_disconnect(&mut self, cx: &mut Context<'_>) {
        self.is_closing = true;
        self.queue_ready_responses(cx);

        self.response_slots.clear();
        self.blocking_reply = None;
        self.ready_bytes = 0;
        self.ready_memory_bytes = 0;
    }

    /// Passes the complete frames in the buffer to the service, for as long as the connection may accept frames.
    /// Returns whether any progress was made.
    fn handle_frames(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_progressed = false;

        while self.can_accept_frames() && !self.is_muted(cx) {
            // Checking the time budget reads the clock, which is not worth it without another frame.
            if !self.input.is_drained() && !self.time_budget.can_handle_frame() {
                break;
            }

            let frame = match self.input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(reason) => {
                    self.enqueue(ResponseSlot::Close(reason.into()));
                    return true;
                }
            };

            has_progressed = true;
            self.time_budget.frames += 1;
            self.cx.has_next_frame = !self.input.is_drained();
            self.cx.queue_time = self.last_received_at.elapsed();

            let reply = self
                .resources
                .service
                .call(&mut self.cx, self.input.frame_bytes(frame));
            self.handle_reply(reply, cx);

            // The request may have authenticated the client, which raises the limit.
            self.input
                .set_frame_bytes_max(self.resources.request_bytes_max(&self.cx.session));
        }

        self.input.compact();
        has_progressed
    }

    /// Processes the service's reply to a frame.
    fn handle_reply(&mut self, reply: Reply, cx: &mut Context<'_>) {
        match reply {
            Reply::Ready(outgoing) => self.enqueue(ResponseSlot::Ready(outgoing)),
            Reply::Deferred(mut pending) => match pending.as_mut().poll(cx) {
                Poll::Ready(Some(outgoing)) => self.enqueue(ResponseSlot::Ready(outgoing)),
                Poll::Ready(None) => {
                    self.enqueue(ResponseSlot::Close("a response was abandoned".to_owned()))
                }
                Poll::Pending => self.enqueue(ResponseSlot::Waiting(pending)),
            },
            Reply::Blocking(pending) => {
                self.blocking_reply = Some(pending);
                self.poll_blocking_reply(cx);
            }
            Reply::NoResponse => {}
            Reply::RespondAndClose(outgoing, reason) => {
                self.enqueue(ResponseSlot::Ready(outgoing));
                self.enqueue(ResponseSlot::Close(reason));
            }
            Reply::Close(reason) => self.enqueue(ResponseSlot::Close(reason)),
        }
    }

    /// Polls the pending `Reply::Blocking`, if any, which must resolve before later frames are handled. Returns `true`
    /// if it has just resolved.
    fn poll_blocking_reply(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(pending) = &mut self.blocking_reply else {
            return false;
        };
        let Poll::Ready(reply) = pending.as_mut().poll(cx) else {
            return false;
        };

        self.blocking_reply = None;
        self.handle_reply(reply, cx);
        true
    }

    fn enqueue(&mut self, slot: ResponseSlot) {
        if matches!(slot, ResponseSlot::Close(_)) {
            self.is_closing = true;
        }

        match slot {
            // If a response is ready and no earlier response is pending, move it straight to the send queue, where it
            // immediately counts toward `max_response_bytes`.
            ResponseSlot::Ready(outgoing) if self.response_slots.is_empty() => {
                self.output.push(outgoing, &*self.resources.service)
            }
            ResponseSlot::Ready(outgoing) => {
                self.ready_bytes += outgoing.wire_len();
                self.ready_memory_bytes += outgoing.bytes_in_memory();
                self.response_slots.push_back(ResponseSlot::Ready(outgoing));
            }
            slot => self.response_slots.push_back(slot),
        }
    }

    /// Moves the ready responses to the output, in order. Returns whether any were moved.
    fn queue_ready_responses(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_moved = false;

        while let Some(slot) = self.response_slots.front_mut() {
            let outgoing = match slot {
                ResponseSlot::Close(_) => break,
                ResponseSlot::Ready(outgoing) => {
                    self.ready_bytes -= outgoing.wire_len();
                    self.ready_memory_bytes -= outgoing.bytes_in_memory();
                    std::mem::take(outgoing)
                }
                ResponseSlot::Waiting(pending) => match pending.as_mut().poll(cx) {
                    Poll::Pending => break,
                    Poll::Ready(Some(outgoing)) => outgoing,
                    Poll::Ready(None) => {
                        *slot = ResponseSlot::Close("a response was abandoned".to_owned());
                        self.is_closing = true;
                        break;
                    }
                },
            };

            self.response_slots.pop_front();
            self.output.push(outgoing, &*self.resources.service);
            has_moved = true;
        }

        has_moved
    }

    /// Closes the connection if it has been idle for too long, or if its peer is too slow while holding memory that
    /// other connections need. A connection does not count as idle while the service is preparing a response for it.
    fn poll_idle(&mut self, cx: &mut Context<'_>, mut timer: Pin<&mut Sleep>) -> Poll<CloseReason> {
        let has_idle_timeout = self.resources.options.idle_max.is_some();

        if let Some(deadline) = self.slow_peer_deadline() {
            // With an idle timeout, the timer is always running, and must only be brought forward.
            if !has_idle_timeout || deadline < timer.deadline() {
                timer.as_mut().reset(deadline);
            }
        } else if !has_idle_timeout {
            return Poll::Pending;
        }

        while timer.as_mut().poll(cx).is_ready() {
            match self.check_deadlines(Instant::now()) {
                Ok(Some(next_check)) => timer.as_mut().reset(next_check),
                Ok(None) => break,
                Err(reason) => return Poll::Ready(reason),
            }
        }

        Poll::Pending
    }

    /// Fails if the connection is too slow or has been idle for too long. Otherwise returns when to check again.
    #[inline(always)]
    fn check_deadlines(&self, now: Instant) -> Result<Option<Instant>, CloseReason> {
        if let Some(reason) = self.slow_close_reason(now) {
            self.resources.options.observer.slow_request_closed();
            return Err(CloseReason::Abnormal(reason.to_owned()));
        }

        let idle_max = self.resources.options.idle_max;
        let idle_deadline = idle_max.map(|idle_max| self.idle_deadline(now, idle_max));
        if idle_deadline.is_some_and(|deadline| deadline <= now) {
            tracing::debug!(connection = self.cx.peer.id, "closed idle connection");
            return Err(CloseReason::Normal);
        }

        // Schedule another slow-peer check even if no other connection is waiting for memory now, because one may
        // start waiting later.
        let slow_peer_check = self
            .slow_peer_deadline()
            .map(|deadline| deadline.max(now + CONTENDED_GRACE_PERIOD));
        Ok(earliest(slow_peer_check, idle_deadline))
    }

    /// Returns the deadline after which this connection is closed as too slow, provided that other connections need its
    /// memory.
    fn slow_peer_deadline(&self) -> Option<Instant> {
        earliest(self.input.slow_peer_deadline(), self.peer_read_deadline())
    }

    /// Returns the time by which the peer must read some of its pending responses. Responses that are queued behind an
    /// unfinished response are ignored, because the peer cannot read them yet.
    fn peer_read_deadline(&self) -> Option<Instant> {
        if self.output.memory_bytes() == 0 {
            return None;
        }

        Some(self.last_active_at + CONTENDED_GRACE_PERIOD)
    }

    /// Returns the reason to close the connection if it has spent too long holding memory that other connections need.
    fn slow_close_reason(&self, now: Instant) -> Option<&'static str> {
        let is_sending_too_slowly = self
            .input
            .slow_peer_deadline()
            .is_some_and(|deadline| deadline <= now);
        if is_sending_too_slowly && self.input.is_memory_contended() {
            return Some(
                "a request arrived too slowly while other connections were waiting for memory \
                 (queued.max.request.bytes)",
            );
        }

        let has_stopped_reading = self
            .peer_read_deadline()
            .is_some_and(|deadline| deadline <= now);
        if has_stopped_reading && self.unsent_response_reservation.is_exhausted() {
            return Some(
                "the client did not read its responses while unsent responses were at the memory limit \
                 (queued.max.request.bytes)",
            );
        }

        None
    }

    fn idle_deadline(&self, now: Instant, idle_max: Duration) -> Instant {
        let is_waiting_for_service = !self.response_slots.is_empty() && self.output.is_empty();
        let deadline = if is_waiting_for_service {
            now + idle_max
        } else {
            self.last_active_at + idle_max
        };

        match self.input.frame_deadline(idle_max) {
            Some(frame_deadline) => frame_deadline.min(deadline),
            None => deadline,
        }
    }

    /// Logs a close that the node has asked for, which is no fault of the peer.
    #[cold]
    fn log_requested_close(&self, reason: &str) {
        let ConnectionInfo {
            listener, remote, ..
        } = &self.cx.peer;
        let reason = sanitize_for_log(reason);
        tracing::info!(%listener, %remote, "closed a connection: {reason}");
    }

    fn log_close(&self, reason: &str) {
        if let Some(suppressed) = self.resources.log.admit(Instant::now()) {
            let ConnectionInfo {
                listener, remote, ..
            } = &self.cx.peer;
            let reason = sanitize_for_log(reason);
            tracing::warn!(%listener, %remote, suppressed, "closed a connection: {reason}");
        }
    }
}

/// Returns the earlier of two optional deadlines.
fn earliest(first: Option<Instant>, second: Option<Instant>) -> Option<Instant> {
    match (first, second) {
        (Some(first), Some(second)) => Some(first.min(second)),
        (deadline, None) | (None, deadline) => deadline,
    }
}

//! Server-side connection: one task that reads, splits frames, calls the service, and sends the responses in order.
//!
//! Each turn handles every complete frame that has arrived, and then sends every ready response with as few system
//! calls as possible. It stops reading when the number or total size of queued responses exceeds its limit, including
//! responses blocked behind one that is not ready. A peer that does not read therefore cannot make it buffer more
//! (S12). When requests take long, it yields to other connections between them.

pub(crate) mod input;
mod output;

use crate::log_limit::{LogRateLimiter, safe};
use crate::options::ListenerOptions;
use crate::pool::BufferPool;
use crate::reply_memory::ResponseReservation;
use crate::request_memory::RequestReservation;
use crate::service::{ClientSoftware, ConnContext, Mute, OutgoingResponse, Peer, Pending, Reply, Service, Undecided};
use crate::shutdown::Shutdown;
use crate::transport::Transport;
use input::{HELD_GRACE, ReceiveBuffer, ReceiveOutcome};
use output::{Output, SendOutcome};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant, Sleep};

/// Number of read-and-send rounds after which a busy connection yields.
const ROUNDS_PER_TURN: usize = 8;
/// Frame processing time after which a connection yields. Most frames take microseconds, but one may make the node scan
/// gigabytes (S16).
const FRAMES_PER_TURN_MAX: Duration = Duration::from_millis(1);

/// How long a connection closed by the node waits for the peer to read its last responses and close.
const LINGER_MAX: Duration = Duration::from_millis(500);
/// Size of the buffer for input that is discarded while lingering.
const DISCARD: usize = 16 * 1024;

/// State that a connection shares with others.
pub(crate) struct ConnectionResources<S> {
    pub(crate) service: Rc<S>,
    pub(crate) pool: Rc<BufferPool>,
    pub(crate) options: Arc<ListenerOptions>,
    pub(crate) log: Arc<LogRateLimiter>,
    pub(crate) shutdown: Shutdown,
}

impl<S: Service> ConnectionResources<S> {
    /// Returns the largest frame size that the peer may currently send.
    fn request_bytes_max(&self, session: &S::Session) -> usize {
        let max = self.options.request_bytes_max;
        self.service.request_bytes_max(session).map_or(max, |lower| lower.min(max))
    }
}

/// Why a connection ends.
enum End {
    /// Closed by the peer, the network or our own shutdown. Nothing is logged.
    Quiet,
    /// Closed for a reason that is logged for the operator.
    Because(String),
}

/// A response's slot in request order.
enum Slot {
    Ready(OutgoingResponse),
    Waiting(Pending),
    Close(String),
}

/// Tracks the frame processing time of one turn. The clock is read only from the second frame on, so a client with one
/// request in flight pays nothing.
#[derive(Default)]
struct FrameTimeBudget {
    frames: usize,
    since: Option<Instant>,
    is_over: bool,
}

impl FrameTimeBudget {
    /// Returns whether another frame may be handled in this turn.
    fn admits_frame(&mut self) -> bool {
        if self.frames > 0 && !self.is_over {
            let now = Instant::now();
            self.is_over = now - *self.since.get_or_insert(now) > FRAMES_PER_TURN_MAX;
        }
        !self.is_over
    }
}

struct Connection<S: Service> {
    transport: Transport,
    cx: ConnContext<S::Session>,
    wiring: ConnectionResources<S>,
    input: ReceiveBuffer<Rc<BufferPool>>,
    replies: VecDeque<Slot>,
    /// The frame that blocks the handling of later frames.
    undecided: Option<Undecided>,
    /// Wire size of the ready responses in `replies`, in bytes.
    ready_bytes: usize,
    /// Memory used by the ready responses in `replies`, in bytes.
    ready_held: usize,
    output: Output,
    unsent: ResponseReservation,
    pace: FrameTimeBudget,
    last_active: Instant,
    /// Set when the peer, the service or the node is closing the connection. No more frames are accepted.
    closing: bool,
    /// The end of the current quota throttle, during which nothing is read.
    muted: Option<Pin<Box<Sleep>>>,
}

/// Runs a connection until it closes.
pub(crate) async fn run<S: Service>(transport: Transport, peer: Peer, wiring: ConnectionResources<S>) {
    let session = wiring.service.connected(&peer);
    let request_bytes_max = wiring.request_bytes_max(&session);
    let input = ReceiveBuffer::new(
        Rc::clone(&wiring.pool),
        RequestReservation::of(&wiring.options.request_memory),
        request_bytes_max,
    );
    let mut shutdown = wiring.shutdown.clone();
    let unsent = ResponseReservation::of(&wiring.options.reply_memory);
    let mut connection = Connection {
        transport,
        cx: ConnContext { peer, client: ClientSoftware::default(), session, mute: Mute::default(), is_followed: false },
        wiring,
        input,
        replies: VecDeque::new(),
        undecided: None,
        ready_bytes: 0,
        ready_held: 0,
        output: Output::default(),
        unsent,
        pace: FrameTimeBudget::default(),
        last_active: Instant::now(),
        closing: false,
        muted: None,
    };
    let mut ending = pin!(shutdown.begun());
    let (mut is_registered, mut ending_seen) = (false, false);
    let mut idle = pin!(tokio::time::sleep(connection.wiring.options.idle_max.unwrap_or(Duration::ZERO)));
    let end = std::future::poll_fn(|cx| {
        // A task keeps its waker, so one poll suffices until shutdown starts. This matters because each poll takes a
        // lock shared by all connections. A poll without coop budget does not register the waker.
        let may_end = !is_registered || connection.wiring.shutdown.has_changed();
        is_registered = is_registered || tokio::task::coop::has_budget_remaining();
        if may_end && !ending_seen && ending.as_mut().poll(cx).is_ready() {
            ending_seen = true;
            connection.closing = true;
        }
        let turned = connection.turn(cx);
        connection.unsent.set(connection.output.held() + connection.ready_held);
        match turned {
            Poll::Ready(end) => Poll::Ready(end),
            Poll::Pending => connection.poll_idle(cx, idle.as_mut()),
        }
    })
    .await;
    if let End::Because(reason) = end {
        connection.tell(&reason);
    }
    std::future::poll_fn(|cx| {
        connection.transport.say_goodbye(cx);
        Poll::Ready(())
    })
    .await;
    if ending_seen {
        // Boxed so that its buffer does not enlarge every connection's future (S13).
        Box::pin(linger(connection.transport.socket())).await;
    }
}

/// Schedules the task to run again after all other tasks and after the runtime has polled the sockets. A task that
/// simply wakes itself may be polled about sixty times before that, which delays newly arrived requests.
fn after_the_sockets(cx: &mut Context<'_>) {
    // The first poll hands the waker to the runtime, which is all that is needed.
    let _pending = pin!(tokio::task::yield_now()).poll(cx);
}

/// Shuts down the write side and drains input until the peer closes too. Closing with unread requests would make the
/// kernel reset the connection, which discards responses that the peer has not read yet. It would then resend requests
/// that were already acknowledged.
async fn linger(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    if socket.shutdown(std::net::Shutdown::Write).is_err() {
        return;
    }
    let drained = async {
        let mut discarded = [0; DISCARD];
        while stream.readable().await.is_ok() {
            match stream.try_read(&mut discarded) {
                Ok(0) => break,
                Err(error) if error.kind() != std::io::ErrorKind::WouldBlock => break,
                Ok(_) | Err(_) => {}
            }
        }
    };
    // Stop waiting for a peer that keeps sending.
    let _in_time = tokio::time::timeout(LINGER_MAX, drained).await;
}

impl<S: Service> Connection<S> {
    /// Runs until all work is blocked or the connection should yield.
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        self.pace = FrameTimeBudget::default();
        let mut give_way = false;
        for _ in 0..ROUNDS_PER_TURN {
            let mut progress = false;
            match self.receive(cx) {
                Ok(moved) => progress |= moved,
                Err(end) => return Poll::Ready(end),
            }
            progress |= self.settle(cx);
            // A turn sends one slice of a file at most. The bytes after a reply's last slice leave in the same turn,
            // since the peer cannot use the reply without them.
            if give_way && !self.output.is_empty() && !self.output.is_after_files() {
                break;
            }
            match self.output.send(&mut self.transport, &*self.wiring.service, cx) {
                Ok(SendOutcome::Nothing) => {}
                Ok(SendOutcome::Some { bytes, slice }) => {
                    self.wiring.options.observer.bytes_out(bytes);
                    self.last_active = Instant::now();
                    (progress, give_way) = (true, give_way || slice);
                }
                Err(reason) => return Poll::Ready(reason.map_or(End::Quiet, End::Because)),
            }
            if self.output.is_empty() && !self.transport.holds_back() {
                match self.replies.front() {
                    Some(Slot::Close(_)) => return Poll::Ready(self.take_close_reason()),
                    None if self.closing && self.undecided.is_none() => return Poll::Ready(End::Quiet),
                    _ => {}
                }
            }
            // Yield between the slices of a large response, since other connections may have received requests.
            if self.pace.is_over || (give_way && self.output.is_in_file()) {
                after_the_sockets(cx);
                return Poll::Pending;
            }
            if !progress {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn take_close_reason(&mut self) -> End {
        match self.replies.pop_front() {
            Some(Slot::Close(reason)) => End::Because(reason),
            _ => End::Quiet,
        }
    }

    fn may_take_frames(&self) -> bool {
        let unsent = self.output.wire_len() + self.ready_bytes;
        !self.closing
            && self.undecided.is_none()
            && self.replies.len() < self.wiring.options.pipeline_max
            && unsent < self.wiring.options.reply_bytes_max
            // Every connection may have one response, regardless of the memory that others use.
            && (unsent == 0 || !self.unsent.is_used_up())
    }

    /// Returns whether a quota is throttling the peer. If so, the task is woken when the throttle ends.
    fn is_muted(&mut self, cx: &mut Context<'_>) -> bool {
        (self.muted.is_some() || self.cx.mute.is_set()) && self.poll_mute(cx)
    }

    #[cold]
    fn poll_mute(&mut self, cx: &mut Context<'_>) -> bool {
        if let Some(until) = self.cx.mute.take() {
            self.muted = Some(Box::pin(tokio::time::sleep_until(until)));
        }
        if self.muted.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_ready()) {
            self.muted = None;
        }
        self.muted.is_some()
    }

    /// Handles the buffered frames, and then reads once if more may be accepted. Returns whether it made progress.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let mut moved = self.decide(cx);
        moved |= self.handle_frames(cx)?;
        if self.pace.is_over || !self.may_take_frames() || self.is_muted(cx) {
            self.input.release();
            return Ok(moved);
        }
        let starved_before = self.input.is_starved();
        match self.input.receive(&mut self.transport, cx) {
            Ok(ReceiveOutcome::Nothing) => {}
            Ok(ReceiveOutcome::Starved) if starved_before => {}
            Ok(ReceiveOutcome::Starved) => self.wiring.options.observer.request_waits(),
            Ok(ReceiveOutcome::Bytes(bytes)) => {
                self.wiring.options.observer.bytes_in(bytes);
                self.last_active = Instant::now();
                self.handle_frames(cx)?;
                moved = true;
            }
            Ok(ReceiveOutcome::End) => {
                // The peer has disconnected: send the ready responses and drop the rest.
                self.closing = true;
                self.settle(cx);
                self.replies.clear();
                self.undecided = None;
                (self.ready_bytes, self.ready_held) = (0, 0);
                moved = true;
            }
            Err(_) => return Err(End::Quiet),
        }
        Ok(moved)
    }

    fn handle_frames(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let mut moved = false;
        while self.may_take_frames() && !self.is_muted(cx) && (self.input.is_drained() || self.pace.admits_frame()) {
            let frame = match self.input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(reason) => {
                    self.enqueue(Slot::Close(reason.into()));
                    return Ok(true);
                }
            };
            moved = true;
            self.pace.frames += 1;
            self.cx.is_followed = !self.input.is_drained();
            let reply = self.wiring.service.call(&mut self.cx, self.input.bytes(frame));
            self.take(reply, cx);
            self.input.set_frame_bytes_max(self.wiring.request_bytes_max(&self.cx.session));
        }
        self.input.rest();
        Ok(moved)
    }

    /// Processes the service's reply to a frame.
    fn take(&mut self, reply: Reply, cx: &mut Context<'_>) {
        match reply {
            Reply::Now(outgoing) => self.enqueue(Slot::Ready(outgoing)),
            Reply::Later(mut pending) => match pending.as_mut().poll(cx) {
                Poll::Ready(Some(outgoing)) => self.enqueue(Slot::Ready(outgoing)),
                Poll::Ready(None) => self.enqueue(Slot::Close("a reply was abandoned".to_owned())),
                Poll::Pending => self.enqueue(Slot::Waiting(pending)),
            },
            Reply::Undecided(undecided) => {
                self.undecided = Some(undecided);
                self.decide(cx);
            }
            Reply::Nothing => {}
            Reply::Last(outgoing, reason) => {
                self.enqueue(Slot::Ready(outgoing));
                self.enqueue(Slot::Close(reason));
            }
            Reply::Close(reason) => self.enqueue(Slot::Close(reason)),
        }
    }

    /// Polls the reply that blocks later frames. Returns `true` if it has just resolved.
    fn decide(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(undecided) = &mut self.undecided else { return false };
        let Poll::Ready(reply) = undecided.as_mut().poll(cx) else { return false };
        self.undecided = None;
        self.take(reply, cx);
        true
    }

    fn enqueue(&mut self, slot: Slot) {
        if matches!(slot, Slot::Close(_)) {
            self.closing = true;
        }
        match slot {
            // A ready response with nothing ahead of it goes straight to the output and counts against the byte limit
            // immediately.
            Slot::Ready(outgoing) if self.replies.is_empty() => self.output.push(outgoing, &*self.wiring.service),
            Slot::Ready(outgoing) => {
                self.ready_bytes += outgoing.wire_len();
                self.ready_held += outgoing.held();
                self.replies.push_back(Slot::Ready(outgoing));
            }
            slot => self.replies.push_back(slot),
        }
    }

    /// Moves the ready responses to the output, in order. Returns whether any were moved.
    fn settle(&mut self, cx: &mut Context<'_>) -> bool {
        let mut moved = false;
        while let Some(slot) = self.replies.front_mut() {
            let outgoing = match slot {
                Slot::Close(_) => break,
                Slot::Ready(outgoing) => {
                    self.ready_bytes -= outgoing.wire_len();
                    self.ready_held -= outgoing.held();
                    std::mem::take(outgoing)
                }
                Slot::Waiting(pending) => match pending.as_mut().poll(cx) {
                    Poll::Pending => break,
                    Poll::Ready(Some(outgoing)) => outgoing,
                    Poll::Ready(None) => {
                        *slot = Slot::Close("a reply was abandoned".to_owned());
                        self.closing = true;
                        break;
                    }
                },
            };
            self.replies.pop_front();
            self.output.push(outgoing, &*self.wiring.service);
            moved = true;
        }
        moved
    }

    /// Closes a connection that has been idle too long, or that is slow while holding memory that others need. A
    /// response that the service is still preparing keeps it open.
    fn poll_idle(&mut self, cx: &mut Context<'_>, mut idle: Pin<&mut Sleep>) -> Poll<End> {
        let idle_max = self.wiring.options.idle_max;
        let held = self.held_until();
        if held.is_some_and(|held| idle_max.is_none() || held < idle.deadline()) {
            idle.as_mut().reset(held.unwrap_or_else(Instant::now));
        } else if idle_max.is_none() {
            return Poll::Pending;
        }
        while idle.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            if let Some(reason) = self.is_too_slow(now) {
                self.wiring.options.observer.slow_request_closed();
                return Poll::Ready(End::Because(reason.to_owned()));
            }
            // Check again later, since others may start waiting for memory.
            let held = self.held_until().map(|held| held.max(now + HELD_GRACE));
            let deadline = idle_max.map(|idle_max| self.idle_deadline(now, idle_max));
            if deadline.is_some_and(|deadline| deadline <= now) {
                tracing::debug!(connection = self.cx.peer.id, "closed idle connection");
                return Poll::Ready(End::Quiet);
            }
            let Some(next) = held.into_iter().chain(deadline).min() else { return Poll::Pending };
            idle.as_mut().reset(next);
        }
        Poll::Pending
    }

    /// Returns the deadline until which the connection may hold its memory while others need it.
    fn held_until(&self) -> Option<Instant> {
        self.input.held_until().into_iter().chain(self.unread_until()).min()
    }

    /// Returns the deadline by which the peer must read some of the responses available to it. Responses blocked behind
    /// an earlier one that is not ready do not count.
    fn unread_until(&self) -> Option<Instant> {
        (self.output.held() > 0).then(|| self.last_active + HELD_GRACE)
    }

    /// Returns the reason to close the connection if it has held contended memory for too long.
    fn is_too_slow(&self, now: Instant) -> Option<&'static str> {
        let is_over = |until: Option<Instant>| until.is_some_and(|until| until <= now);
        if is_over(self.input.held_until()) && self.input.others_wait() {
            return Some("a request came too slowly while others waited for its memory (queued.max.request.bytes)");
        }
        let reason = "its answers were not read while those of all took as much memory as requests may (queued.max.request.bytes)";
        (is_over(self.unread_until()) && self.unsent.is_used_up()).then_some(reason)
    }

    fn idle_deadline(&self, now: Instant, idle_max: Duration) -> Instant {
        let waiting = !self.replies.is_empty() && self.output.is_empty();
        let deadline = if waiting { now + idle_max } else { self.last_active + idle_max };
        self.input.frame_deadline(idle_max).map_or(deadline, |slow| slow.min(deadline))
    }

    fn tell(&self, reason: &str) {
        if let Some(suppressed) = self.wiring.log.admit(Instant::now()) {
            let peer = &self.cx.peer;
            tracing::warn!(listener = %peer.listener, remote = %peer.remote, suppressed, "closed a connection: {}", safe(reason));
        }
    }
}

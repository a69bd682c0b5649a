//! The task that owns a channel's socket.

use super::ChannelOptions;
use crate::connection::input::{Input, Received};
use crate::error::ProtocolError;
use crate::pool::NoPool;
use crate::request_memory::Share;
use crate::transport::Transport;
use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, Sleep};

/// The size before every frame.
pub(super) const SIZE_BYTES: usize = 4;
/// Request bytes that wait for the socket; beyond it no further request is taken.
const OUT_BYTES_MAX: usize = 1024 * 1024;
/// Frames gathered into one send.
const GATHER_MAX: usize = 32;

/// A request for the socket.
pub(super) struct Command {
    pub(super) frame: Vec<u8>,
    pub(super) correlation_id: i32,
    pub(super) notify: Notify,
}

/// The sender of a request, who waits for its answer or only for its last byte to leave.
pub(super) enum Notify {
    /// The response goes here, its size included.
    Answered(oneshot::Sender<Vec<u8>>),
    /// There is no response; the system has taken the last byte.
    Written(oneshot::Sender<()>),
}

/// A request on its way to the socket.
struct Outbound {
    frame: Vec<u8>,
    written: Option<oneshot::Sender<()>>,
}

/// State that the connection's task and its handles both see.
#[derive(Default)]
pub(super) struct State {
    pub(super) ended: OnceLock<Arc<str>>,
    pub(super) give_up: tokio::sync::Notify,
}

/// Ends a connection that is not used (`connections.max.idle.ms`).
struct Idle {
    max: Duration,
    used_at: Instant,
    timer: Pin<Box<Sleep>>,
}

impl Idle {
    fn new(max: Duration) -> Idle {
        Idle { max, used_at: Instant::now(), timer: Box::pin(tokio::time::sleep(max)) }
    }

    /// Whether the last request or answer was so long ago. The timer is set again when it has run out, not with each
    /// request.
    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        while self.timer.as_mut().poll(cx).is_ready() {
            let end = self.used_at + self.max;
            if end <= Instant::now() {
                return true;
            }
            self.timer.as_mut().reset(end);
        }
        false
    }
}

pub(super) struct Task {
    transport: Transport,
    commands: mpsc::Receiver<Command>,
    state: Arc<State>,
    in_flight_max: usize,
    input: Input<NoPool>,
    out: VecDeque<Outbound>,
    /// Of the front frame.
    out_sent: usize,
    out_bytes: usize,
    /// A broker answers in the order of the requests.
    in_flight: VecDeque<(i32, oneshot::Sender<Vec<u8>>)>,
    idle: Option<Idle>,
    /// No request comes any more.
    closing: bool,
}

impl Task {
    pub(super) fn new(
        transport: Transport,
        commands: mpsc::Receiver<Command>,
        state: Arc<State>,
        options: &ChannelOptions,
    ) -> Self {
        Self {
            transport,
            commands,
            state,
            in_flight_max: options.in_flight_max,
            input: Input::new(NoPool, Share::default(), options.response_bytes_max),
            out: VecDeque::new(),
            out_sent: 0,
            out_bytes: 0,
            in_flight: VecDeque::new(),
            idle: options.idle_max.map(Idle::new),
            closing: false,
        }
    }

    pub(super) async fn run(mut self) {
        let state = Arc::clone(&self.state);
        let mut give_up = pin!(state.give_up.notified());
        let reason = std::future::poll_fn(|cx| {
            if give_up.as_mut().poll(cx).is_ready() {
                return Poll::Ready("a request was not answered in time".to_owned());
            }
            self.poll(cx)
        })
        .await;
        // Before the reply senders are dropped, so that a caller who waits for a reply finds the reason.
        let _ = state.ended.set(Arc::from(reason));
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<String> {
        loop {
            let taken = self.take_commands(cx);
            let sent = match self.send(cx) {
                Ok(sent) => sent,
                Err(error) => return Poll::Ready(error.to_string()),
            };
            let received = match self.receive(cx) {
                Ok(received) => received,
                Err(reason) => return Poll::Ready(reason.into()),
            };
            if self.closing && self.in_flight.is_empty() && self.out.is_empty() && !self.transport.holds_back() {
                self.transport.say_goodbye(cx);
                return Poll::Ready("it was closed by the client".to_owned());
            }
            if !(taken || sent || received) {
                if self.closing || !self.is_unused(cx) {
                    return Poll::Pending;
                }
                // Requests that were handed over before are still sent.
                self.commands.close();
            }
        }
    }

    fn note_use(&mut self) {
        if let Some(idle) = &mut self.idle {
            idle.used_at = Instant::now();
        }
    }

    fn is_unused(&mut self, cx: &mut Context<'_>) -> bool {
        let rests = self.in_flight.is_empty() && self.out.is_empty();
        rests && self.idle.as_mut().is_some_and(|idle| idle.is_over(cx))
    }

    fn take_commands(&mut self, cx: &mut Context<'_>) -> bool {
        let mut taken = false;
        while !self.closing && self.out_bytes < OUT_BYTES_MAX && self.in_flight.len() < self.in_flight_max {
            match self.commands.poll_recv(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.closing = true,
                Poll::Ready(Some(command)) => {
                    taken = true;
                    self.note_use();
                    self.out_bytes += command.frame.len();
                    let written = match command.notify {
                        Notify::Answered(reply) => {
                            self.in_flight.push_back((command.correlation_id, reply));
                            None
                        }
                        Notify::Written(written) => Some(written),
                    };
                    self.out.push_back(Outbound { frame: command.frame, written });
                }
            }
        }
        taken
    }

    fn send(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut moved = false;
        while !self.out.is_empty() {
            let mut slices = [IoSlice::new(&[]); GATHER_MAX];
            let mut begin = self.out_sent;
            let mut count = 0;
            for outbound in self.out.iter().take(GATHER_MAX) {
                slices[count] = IoSlice::new(&outbound.frame[begin..]);
                (begin, count) = (0, count + 1);
            }
            match self.transport.poll_write(cx, &slices[..count]) {
                Poll::Pending => return Ok(moved),
                Poll::Ready(sent) => {
                    moved = true;
                    self.advance(sent?);
                }
            }
        }
        match self.transport.poll_flush(cx) {
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(moved),
        }
    }

    fn advance(&mut self, mut sent: usize) {
        self.out_bytes -= sent;
        while let Some(front) = self.out.front_mut() {
            let left = front.frame.len() - self.out_sent;
            if sent < left {
                self.out_sent += sent;
                return;
            }
            sent -= left;
            self.out_sent = 0;
            // The receiver is gone when the caller was cancelled.
            let _ = front.written.take().map(|written| written.send(()));
            self.out.pop_front();
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>) -> Result<bool, ProtocolError> {
        match self.input.receive(&mut self.transport, cx) {
            // A client's own connections share no memory that could be used up.
            Ok(Received::Nothing | Received::Starved) => return Ok(false),
            Ok(Received::Bytes(_)) => {}
            Ok(Received::End) => return Err("the broker closed it".into()),
            Err(error) => return Err(error.to_string().into()),
        }
        while let Some(frame) = self.input.next_frame()? {
            let bytes = self.input.take_frame(frame);
            let id =
                bytes.get(SIZE_BYTES..2 * SIZE_BYTES).and_then(|id| id.first_chunk()).copied().map(i32::from_be_bytes);
            match self.in_flight.pop_front() {
                // The receiver is gone when the caller was cancelled.
                Some((expected, reply)) if Some(expected) == id => drop(reply.send(bytes)),
                Some((expected, _)) => {
                    return Err(format!("received correlation ID {id:?} where {expected} was expected").into());
                }
                None => return Err("received a response with no request in flight".into()),
            }
        }
        self.input.rest();
        self.note_use();
        Ok(true)
    }
}

//! The task that owns a channel's socket.

use super::options::ChannelOptions;
use super::response_buffer::{ResponseBuffer, SIZE_BYTES};
use crate::progress::{PROGRESS_INTERVAL, ProgressCallback, UploadMonitor};
use crate::socket::Socket;
use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, Sleep};

/// The maximum number of request bytes that may wait to be written to the socket. While this limit is reached, the task
/// accepts no new requests.
const MAX_UNSENT_BYTES: usize = 1024 * 1024;
/// Maximum number of frames in one vectored send.
const MAX_FRAMES_PER_WRITE: usize = 32;

/// A request that a `Channel` handle passes to the task that owns the socket.
pub(super) struct SendCommand {
    pub(super) frame: Vec<u8>,
    pub(super) correlation_id: i32,
    pub(super) completion: CompletionSender,
}

/// Notifies the caller when its request completes, which is either when the response arrives or when the request has
/// been written to the socket.
pub(super) enum CompletionSender {
    /// Receives the response, including its size prefix. The callback is called while a response is arriving.
    OnResponse(oneshot::Sender<Vec<u8>>, Option<ProgressCallback>),
    /// Signaled when the kernel has accepted the last byte of a request that has no response.
    OnWrite(oneshot::Sender<()>),
}

/// A request waiting to be written to the socket.
struct QueuedFrame {
    frame: Vec<u8>,
    on_write: Option<oneshot::Sender<()>>,
}

/// State shared between the task that owns the socket and the `Channel` handles.
#[derive(Default)]
pub(super) struct ConnectionState {
    pub(super) close_reason: OnceLock<Arc<str>>,
    pub(super) abort: tokio::sync::Notify,
    /// Whether a response has arrived only in part.
    pub(super) is_receiving: AtomicBool,
    last_progress_at: parking_lot::Mutex<Option<Instant>>,
}

impl ConnectionState {
    /// Restarts the timeouts of the in-flight requests.
    pub(super) fn record_progress(&self, now: Instant) {
        *self.last_progress_at.lock() = Some(now);
    }

    pub(super) fn last_progress_at(&self) -> Option<Instant> {
        *self.last_progress_at.lock()
    }
}

/// A request that awaits its response.
struct AwaitedResponse {
    correlation_id: i32,
    /// The position in the connection's outgoing byte stream at which the request ends.
    end_position: u64,
    reply: oneshot::Sender<Vec<u8>>,
    on_progress: Option<ProgressCallback>,
}

/// The idle timer of a connection (`connections.max.idle.ms`).
struct IdleTimer {
    max: Duration,
    last_used_at: Instant,
    timer: Pin<Box<Sleep>>,
}

impl IdleTimer {
    fn new(max: Duration) -> IdleTimer {
        IdleTimer {
            max,
            last_used_at: Instant::now(),
            timer: Box::pin(tokio::time::sleep(max)),
        }
    }

    /// Returns whether the connection has been idle for longer than the idle timeout. The timer is not reset on every
    /// request. Instead, when it fires, it is rescheduled based on the time of the last request or response.
    fn poll_expired(&mut self, cx: &mut Context<'_>) -> bool {
        while self.timer.as_mut().poll(cx).is_ready() {
            let end = self.last_used_at + self.max;
            if end <= Instant::now() {
                return true;
            }
            self.timer.as_mut().reset(end);
        }
        false
    }
}

pub(super) struct ConnectionTask {
    socket: Socket,
    commands: mpsc::Receiver<SendCommand>,
    state: Arc<ConnectionState>,
    max_in_flight: usize,
    input: ResponseBuffer,
    send_queue: VecDeque<QueuedFrame>,
    /// The number of bytes of the first queued frame that have already been sent.
    front_frame_sent_bytes: usize,
    unsent_bytes: usize,
    /// The requests awaiting responses. A broker responds in request order.
    in_flight: VecDeque<AwaitedResponse>,
    /// The number of bytes written since the connection was opened.
    written_bytes: u64,
    upload: UploadMonitor,
    /// The earliest time at which the progress callbacks are called again.
    next_progress_report_at: Instant,
    idle: Option<IdleTimer>,
    /// Set once no more requests can arrive.
    closing: bool,
}

impl ConnectionTask {
    pub(super) fn new(
        socket: Socket,
        commands: mpsc::Receiver<SendCommand>,
        state: Arc<ConnectionState>,
        options: &ChannelOptions,
    ) -> Self {
        Self {
            socket,
            commands,
            state,
            max_in_flight: options.max_in_flight,
            input: ResponseBuffer::new(options.response_bytes_max),
            send_queue: VecDeque::new(),
            front_frame_sent_bytes: 0,
            unsent_bytes: 0,
            in_flight: VecDeque::new(),
            written_bytes: 0,
            upload: UploadMonitor::default(),
            next_progress_report_at: Instant::now(),
            idle: options.idle_max.map(IdleTimer::new),
            closing: false,
        }
    }

    pub(super) async fn run(mut self) {
        let state = Arc::clone(&self.state);
        let mut aborted = pin!(state.abort.notified());

        let reason = std::future::poll_fn(|cx| {
            if aborted.as_mut().poll(cx).is_ready() {
                return Poll::Ready("a request timed out".to_owned());
            }
            self.poll(cx)
        })
        .await;

        // Set the close reason before dropping the reply senders, so that callers woken by the drop can see it.
        let _ = state.close_reason.set(Arc::from(reason));
    }

    /// Sends requests and receives responses until no more progress is possible. Resolves to the reason why the
    /// connection has closed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<String> {
        loop {
            let has_progressed = match self.transfer(cx) {
                Ok(has_progressed) => has_progressed,
                Err(error) => return Poll::Ready(error.to_string()),
            };

            if self.closing && self.is_idle() && !self.socket.has_buffered_output() {
                self.socket.shut_down(cx);
                return Poll::Ready("closed by the client".to_owned());
            }
            if has_progressed {
                continue;
            }

            self.poll_upload(cx);
            if self.closing || !self.is_idle_expired(cx) {
                return Poll::Pending;
            }

            // Stop accepting new requests. Requests that are already in the queue are still sent.
            self.commands.close();
        }
    }

    /// Accepts new requests, writes the queued ones and reads once. Returns whether any of these made progress.
    fn transfer(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let has_accepted = self.take_commands(cx);
        let has_sent = self.write_queued_frames(cx)?;
        let has_received = self.receive_responses(cx)?;

        Ok(has_accepted || has_sent || has_received)
    }

    /// Records progress if the peer has acknowledged more of the oldest in-flight request.
    fn poll_upload(&mut self, cx: &mut Context<'_>) {
        let Some(oldest) = self.in_flight.front() else {
            return;
        };

        let has_progressed = self.upload.poll_progress(
            cx,
            self.socket.tcp(),
            self.written_bytes,
            oldest.end_position,
        );
        if has_progressed {
            self.state.record_progress(Instant::now());
        }
    }

    /// Records that response bytes have arrived, and reports the progress of an incomplete response.
    fn on_bytes_received(&mut self) {
        let now = Instant::now();
        self.state.record_progress(now);

        let is_receiving = !self.input.is_drained();
        self.state
            .is_receiving
            .store(is_receiving, Ordering::Relaxed);

        if is_receiving && now >= self.next_progress_report_at {
            self.next_progress_report_at = now + PROGRESS_INTERVAL;
            self.in_flight
                .iter()
                .filter_map(|awaited| awaited.on_progress.as_ref())
                .for_each(ProgressCallback::report);
        }
    }

    fn record_activity(&mut self) {
        if let Some(idle) = &mut self.idle {
            idle.last_used_at = Instant::now();
        }
    }

    fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.send_queue.is_empty()
    }

    fn is_idle_expired(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.is_idle() {
            return false;
        }

        match &mut self.idle {
            Some(timer) => timer.poll_expired(cx),
            None => false,
        }
    }

    /// Moves requests to the send queue, up to the limits. Returns whether it moved any.
    fn take_commands(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_accepted = false;

        while !self.closing
            && self.unsent_bytes < MAX_UNSENT_BYTES
            && self.in_flight.len() < self.max_in_flight
        {
            match self.commands.poll_recv(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.closing = true,
                Poll::Ready(Some(command)) => {
                    has_accepted = true;
                    self.enqueue(command);
                }
            }
        }

        has_accepted
    }

    /// Queues a request's frame for sending, and registers what its caller waits for: the response or the write.
    fn enqueue(&mut self, command: SendCommand) {
        self.record_activity();
        self.unsent_bytes += command.frame.len();

        let on_write = match command.completion {
            CompletionSender::OnResponse(reply, on_progress) => {
                self.in_flight.push_back(AwaitedResponse {
                    correlation_id: command.correlation_id,
                    end_position: self.written_bytes + self.unsent_bytes as u64,
                    reply,
                    on_progress,
                });
                None
            }
            CompletionSender::OnWrite(on_write) => Some(on_write),
        };

        self.send_queue.push_back(QueuedFrame {
            frame: command.frame,
            on_write,
        });
    }

    /// Writes until the send queue is empty or the socket is full. Returns whether it wrote anything.
    fn write_queued_frames(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut has_sent = false;

        while !self.send_queue.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_FRAMES_PER_WRITE];
            let count = self.send_queue.len().min(MAX_FRAMES_PER_WRITE);
            for (slice, queued) in slices.iter_mut().zip(&self.send_queue) {
                *slice = IoSlice::new(&queued.frame);
            }
            slices[0].advance(self.front_frame_sent_bytes);

            let Poll::Ready(sent) = self.socket.poll_write(cx, &slices[..count])? else {
                return Ok(has_sent);
            };
            has_sent = true;
            self.advance_send_queue(sent);
        }

        match self.socket.poll_flush(cx) {
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(has_sent),
        }
    }

    /// Records that the next `sent` bytes of the send queue were written, and removes the frames that are complete.
    fn advance_send_queue(&mut self, mut sent: usize) {
        self.unsent_bytes -= sent;
        self.written_bytes += sent as u64;

        while let Some(front) = self.send_queue.front_mut() {
            let left = front.frame.len() - self.front_frame_sent_bytes;
            if sent < left {
                self.front_frame_sent_bytes += sent;
                return;
            }

            sent -= left;
            self.front_frame_sent_bytes = 0;
            if let Some(on_write) = front.on_write.take() {
                // Ignore a send error, which only means that the caller was canceled and dropped the receiver.
                let _ = on_write.send(());
            }
            self.send_queue.pop_front();
        }
    }

    /// Reads from the socket once, and completes the requests whose responses have arrived. Returns whether it read any
    /// bytes.
    fn receive_responses(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        match self.input.poll_receive(&mut self.socket, cx)? {
            Poll::Pending => return Ok(false),
            Poll::Ready(0) => return Err(io::Error::other("closed by the broker")),
            Poll::Ready(_) => {}
        }

        while let Some(frame) = self.input.take_frame()? {
            self.complete_oldest_request(frame)?;
        }

        self.on_bytes_received();
        self.record_activity();
        Ok(true)
    }

    /// Passes a response frame to the oldest in-flight request. Fails if it is the response to another request.
    fn complete_oldest_request(&mut self, frame: Vec<u8>) -> io::Result<()> {
        let Some(awaited) = self.in_flight.pop_front() else {
            return Err(io::Error::other(
                "received a response with no request in flight",
            ));
        };

        let expected = awaited.correlation_id;
        let id = frame[SIZE_BYTES..]
            .first_chunk()
            .copied()
            .map(i32::from_be_bytes);
        if id != Some(expected) {
            let message = format!("received correlation ID {id:?} where {expected} was expected");
            return Err(io::Error::other(message));
        }

        self.upload.on_response(awaited.end_position);

        // A send fails only if the caller was canceled.
        drop(awaited.reply.send(frame));
        Ok(())
    }
}

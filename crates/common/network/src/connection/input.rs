//! The receiving half of a connection: a receive buffer and the frames in it.
//!
//! The buffer grows only as bytes arrive.
//!
//! Buffer capacity beyond [`BUFFER_BYTES`] counts against the node's request memory, through the connection's
//! [`RequestReservation`].

use crate::buffer_pool::{BUFFER_BYTES, BufferPool};
use crate::error::ProtocolError;
use crate::request_memory::{RequestReservation, ReserveOutcome};
use crate::transport::{KernelTls, Transport};
use bytes::BufMut;
use bytes::buf::Limit;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use tls::ReadAheadSocket;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant};
use tokio_rustls::TlsStream;

/// Length of the size prefix before every frame.
const SIZE_BYTES: usize = 4;
/// The maximum size of one read when the size of the next frame is unknown. Reading several frames at once saves system
/// calls. More importantly, the sender is then woken once for all of those frames instead of once per frame.
const READ_BYTES_MAX: usize = 256 * 1024;
/// The minimum rate at which a frame must arrive if receiving it takes longer than the idle timeout (S03 in
/// docs/internals/attacks.md).
const MIN_BYTES_PER_SECOND: u64 = 1024;
/// The minimum rate at which a peer must send while its connection holds request memory that other connections are
/// waiting for. It is enforced only after a grace period.
const MIN_CONTENDED_BYTES_PER_SECOND: u64 = 256 * 1024;
/// The time before `MIN_CONTENDED_BYTES_PER_SECOND` is enforced. It is also the longest that a peer may send nothing
/// while its connection holds memory that other connections are waiting for.
pub(crate) const CONTENDED_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// A buffer with more than this capacity is replaced by a smaller one when only a few unhandled bytes remain in it.
const SHRINK_THRESHOLD_BYTES: usize = 1024 * 1024;

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReceiveOutcome {
    /// No data is available. The task is woken when some arrives.
    WouldBlock,
    /// The number of bytes read.
    Bytes(usize),
    /// The peer has closed its side.
    End,
    /// Nothing is read until other connections have released memory; the task is woken then.
    WaitingForMemory,
}

/// The receive buffer. `buffer[start..]` has been received but not yet handled.
pub(crate) struct ReceiveBuffer {
    pool: Rc<BufferPool>,
    buffer: Vec<u8>,
    start: usize,
    frame_bytes_max: usize,
    /// The size of the previous frame, including its size prefix. It is used to size the next read, because the next
    /// frame is likely to be the same size.
    last_frame_bytes: usize,
    /// Minimum size of the next read. It grows when recent reads filled the available space.
    read_bytes: usize,
    /// When the first frame in the buffer started to arrive, if it is incomplete.
    partial_frame_started_at: Option<Instant>,
    share: RequestReservation,
    receive_progress: ReceiveProgress,
}

/// Tracks how fast a connection receives data while it holds request memory, in order to detect slow peers.
#[derive(Clone, Copy, Debug)]
struct ReceiveProgress {
    memory_held_since: Instant,
    received_bytes: u64,
    last_received_at: Instant,
    /// The time at which the connection started waiting for more memory. Time spent waiting is excluded when checking
    /// the peer's minimum send rate.
    memory_wait_since: Option<Instant>,
}

impl ReceiveProgress {
    fn starting_at(now: Instant) -> ReceiveProgress {
        ReceiveProgress {
            memory_held_since: now,
            received_bytes: 0,
            last_received_at: now,
            memory_wait_since: None,
        }
    }
}

impl ReceiveBuffer {
    pub(crate) fn new(
        pool: Rc<BufferPool>,
        share: RequestReservation,
        frame_bytes_max: usize,
    ) -> Self {
        Self {
            pool,
            buffer: Vec::new(),
            start: 0,
            frame_bytes_max,
            last_frame_bytes: 0,
            read_bytes: BUFFER_BYTES,
            partial_frame_started_at: None,
            share,
            receive_progress: ReceiveProgress::starting_at(Instant::now()),
        }
    }

    /// Returns the bytes of a frame returned by [`ReceiveBuffer::next_frame`].
    pub(crate) fn frame_bytes(&self, frame: Range<usize>) -> &[u8] {
        &self.buffer[frame]
    }

    /// Returns the size of the first frame, once its four-byte prefix has arrived.
    #[inline(always)]
    fn first_frame_size(&self) -> Result<Option<usize>, ProtocolError> {
        let Some((size, _)) = self.buffer[self.start..].split_first_chunk::<SIZE_BYTES>() else {
            return Ok(None);
        };

        let size = i32::from_be_bytes(*size);
        match usize::try_from(size) {
            Ok(bytes) if bytes > 0 && bytes <= self.frame_bytes_max => Ok(Some(bytes)),
            _ => Err(format!(
                "invalid frame size {size}: must be between 1 and {} bytes",
                self.frame_bytes_max
            )
            .into()),
        }
    }

    /// Returns whether all received bytes have been consumed.
    #[inline(always)]
    pub(crate) fn is_drained(&self) -> bool {
        self.start == self.buffer.len()
    }

    /// Consumes the next complete frame and returns its range, excluding the size prefix.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Range<usize>>, ProtocolError> {
        let Some(bytes) = self.first_frame_size()? else {
            return Ok(None);
        };

        let body_start = self.start + SIZE_BYTES;
        if self.buffer.len() - body_start < bytes {
            return Ok(None);
        }

        self.start = body_start + bytes;
        self.last_frame_bytes = SIZE_BYTES + bytes;
        self.partial_frame_started_at = None;
        self.share.on_frame_complete();
        Ok(Some(body_start..self.start))
    }

    /// Discards the bytes that have been handled. Called when no complete frame is left in the buffer. A large buffer
    /// that holds only a few bytes is released. An empty buffer is also released if other connections are waiting for
    /// memory.
    pub(crate) fn compact(&mut self) {
        let unhandled_bytes = self.buffer.len() - self.start;
        if unhandled_bytes == 0 {
            self.buffer.clear();
            self.start = 0;
        }
        if unhandled_bytes > BUFFER_BYTES {
            return;
        }

        let is_sparse = self.buffer.capacity() > SHRINK_THRESHOLD_BYTES && unhandled_bytes > 0;
        let is_contended = self.share.bytes() > 0 && self.share.has_waiters();
        if is_sparse || is_contended {
            let capacity = if unhandled_bytes > 0 { BUFFER_BYTES } else { 0 };
            let mut small = Vec::with_capacity(capacity);
            small.extend_from_slice(&self.buffer[self.start..]);
            self.start = 0;

            self.pool
                .release(std::mem::replace(&mut self.buffer, small));
            self.share.shrink(0);
        }
    }

    /// Returns the deadline for completing the first frame, if one has started to arrive.
    pub(crate) fn frame_deadline(&self, idle_max: Duration) -> Option<Instant> {
        let received = (self.buffer.len() - self.start) as u64;
        self.partial_frame_started_at
            .map(|since| since + idle_max + Duration::from_secs(received / MIN_BYTES_PER_SECOND))
    }

    /// Returns the deadline by which the peer must send more data if other connections are waiting for request memory.
    /// Returns `None` if this connection holds no request memory or is itself waiting for more.
    pub(crate) fn slow_peer_deadline(&self) -> Option<Instant> {
        if self.share.bytes() == 0 || self.share.is_waiting() {
            return None;
        }

        let progress = &self.receive_progress;
        let earned_time =
            Duration::from_secs(progress.received_bytes / MIN_CONTENDED_BYTES_PER_SECOND);
        let on_schedule_until = progress.memory_held_since + earned_time;

        Some(on_schedule_until.min(progress.last_received_at) + CONTENDED_GRACE_PERIOD)
    }

    /// Returns whether other connections are waiting for memory.
    pub(crate) fn is_memory_contended(&self) -> bool {
        self.share.has_waiters()
    }

    /// Returns whether this connection is waiting for memory.
    pub(crate) fn is_waiting_for_memory(&self) -> bool {
        self.share.is_waiting()
    }

    /// Sets the maximum size of subsequent frames.
    pub(crate) fn set_frame_bytes_max(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Reads from the socket once. If no data is available and the receive buffer is empty, releases the buffer to the
    /// pool.
    pub(crate) fn receive(
        &mut self,
        transport: &mut Transport,
        cx: &mut Context<'_>,
    ) -> io::Result<ReceiveOutcome> {
        // Checking socket readiness is enough only for plaintext. With TLS, data may also be buffered in the TLS layer,
        // which only a read reveals.
        if let Transport::Plain(stream) = transport
            && stream.poll_read_ready(cx)?.is_pending()
        {
            self.release_if_empty();
            return Ok(ReceiveOutcome::WouldBlock);
        }

        let Some(space) = self.reserve_for_read(cx)? else {
            return Ok(ReceiveOutcome::WaitingForMemory);
        };
        let mut limited = (&mut self.buffer).limit(space);

        // Use `read_buf` rather than `try_read_buf`. After a short read, `read_buf` treats the socket as drained, which
        // saves a system call that would return no data.
        let read = match transport {
            Transport::Plain(stream) => pin!(stream.read_buf(&mut limited)).poll(cx),
            Transport::Tls(stream) => read_records(stream, &mut limited, cx),
            Transport::KernelTls(tls) => read_ktls(&tls.socket, &mut limited, cx),
        };

        match read {
            Poll::Ready(Ok(0)) => Ok(ReceiveOutcome::End),
            Poll::Ready(Ok(bytes)) => {
                self.adapt_read_size(bytes, space);
                self.record_progress(bytes);
                Ok(ReceiveOutcome::Bytes(bytes))
            }
            // Treat a close without TLS's close_notify as a normal end of stream. This is safe because frames are
            // length-prefixed, so a truncated frame cannot be mistaken for a complete one.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(ReceiveOutcome::End)
            }
            Poll::Ready(Err(error)) => Err(error),
            Poll::Pending => {
                self.release_if_empty();
                Ok(ReceiveOutcome::WouldBlock)
            }
        }
    }

    /// Updates the times and counts by which slow peers are detected, after a read of `bytes`.
    #[inline]
    fn record_progress(&mut self, bytes: usize) {
        self.partial_frame_started_at
            .get_or_insert_with(Instant::now);

        if self.share.bytes() > 0 {
            self.receive_progress.received_bytes += bytes as u64;
            self.receive_progress.last_received_at = Instant::now();
        }
    }

    /// Increases the read size if the last read filled the available space, and decreases it if the last read was
    /// small.
    fn adapt_read_size(&mut self, bytes: usize, space: usize) {
        if bytes == space && bytes >= self.read_bytes {
            self.read_bytes = (2 * bytes).min(READ_BYTES_MAX);
        } else if bytes < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(BUFFER_BYTES);
        }
    }

    /// Returns the buffer to the pool if it is empty.
    pub(crate) fn release_if_empty(&mut self) {
        if self.buffer.is_empty() && self.buffer.capacity() > 0 {
            self.pool.release(std::mem::take(&mut self.buffer));
            self.share.shrink(0);
        }
    }

    /// Reserves buffer space for the next read and returns the number of bytes to read, or `None` if no memory is
    /// available.
    ///
    /// A large size prefix alone cannot cause a large allocation: the buffer grows to at most twice the bytes received
    /// so far, or [`BUFFER_BYTES`] if that is more (attacks S01 and S03 in docs/internals/attacks.md).
    fn reserve_for_read(&mut self, cx: &Context<'_>) -> io::Result<Option<usize>> {
        let buffered = self.buffer.len() - self.start;
        if buffered == 0 {
            return Ok(Some(self.reserve_in_empty_buffer()));
        }

        if self.start > 0 {
            self.buffer.drain(..self.start);
            self.start = 0;
        }

        // `next_frame` has already validated the frame size. If the size prefix has not fully arrived, treat the size
        // as 0, because only a little space is needed to read it.
        let body_bytes = self
            .first_frame_size()
            .map_err(io::Error::other)?
            .unwrap_or(0);
        let frame_bytes = SIZE_BYTES + body_bytes;
        let missing_bytes = frame_bytes.saturating_sub(buffered);

        if let Some(growth_bytes) = self.growth_for_read(missing_bytes) {
            // Wait for memory only if the buffer is full. Otherwise, the rest of the frame may still fit in the
            // existing capacity.
            let is_full = self.spare_bytes() == 0;
            let wait = if is_full { Some(cx) } else { None };
            self.grow(self.buffer.len() + growth_bytes, frame_bytes, wait);
        }

        let desired_bytes = missing_bytes.max(self.read_bytes);
        match self.spare_bytes() {
            0 => Ok(None),
            available_bytes => Ok(Some(desired_bytes.min(available_bytes))),
        }
    }

    /// Returns how much spare space the buffer should get before the next read, or `None` if it has enough. The buffer
    /// starts with a frame that lacks `missing_bytes`.
    #[inline]
    fn growth_for_read(&self, missing_bytes: usize) -> Option<usize> {
        let ends_within_one_read = missing_bytes <= self.read_bytes;
        let is_full = self.spare_bytes() == 0;

        if ends_within_one_read && (is_full || self.spare_bytes() < self.read_bytes) {
            Some(self.read_bytes)
        } else if is_full {
            // At most double the buffer, because only the received bytes show that the frame size is real.
            Some(missing_bytes.min(self.buffer.len().max(BUFFER_BYTES)))
        } else {
            None
        }
    }

    /// Prepares a buffer without unhandled bytes for the next read, and returns the number of bytes to read.
    #[inline]
    fn reserve_in_empty_buffer(&mut self) -> usize {
        let desired = self.last_frame_bytes.clamp(self.read_bytes, READ_BYTES_MAX);
        self.buffer.clear();
        self.start = 0;
        if self.buffer.capacity() == 0 {
            self.acquire_pooled_buffer(desired);
        }

        // Try to grow the buffer without waiting. If the memory is unavailable, read into the existing capacity.
        self.grow(desired, desired, None);
        desired.min(self.buffer.capacity())
    }

    fn spare_bytes(&self) -> usize {
        self.buffer.capacity() - self.buffer.len()
    }

    /// Takes a buffer from the pool. If the memory budget cannot cover that buffer's capacity, allocates a small buffer
    /// instead.
    fn acquire_pooled_buffer(&mut self, desired: usize) {
        self.buffer = self.pool.acquire(desired);
        let capacity = self.buffer.capacity();
        if self.reserve_request_memory(capacity, desired, None) == ReserveOutcome::Unavailable {
            self.buffer = Vec::with_capacity(BUFFER_BYTES);
        }
    }

    /// Grows the buffer to `capacity` bytes if the memory budget allows it.
    fn grow(&mut self, capacity: usize, frame: usize, wait: Option<&Context<'_>>) {
        if capacity <= self.buffer.capacity() {
            return;
        }

        let outcome = self.reserve_request_memory(capacity, frame, wait);
        if outcome == ReserveOutcome::Granted {
            self.buffer.reserve_exact(capacity - self.buffer.len());
        }
    }

    /// Reserves request memory for the part of `capacity` that exceeds `BUFFER_BYTES`, which every connection may use
    /// without a reservation.
    fn reserve_request_memory(
        &mut self,
        capacity: usize,
        frame: usize,
        wait: Option<&Context<'_>>,
    ) -> ReserveOutcome {
        let bytes = capacity.saturating_sub(BUFFER_BYTES);
        if bytes <= self.share.bytes() {
            return ReserveOutcome::Granted;
        }

        let had_reservation = self.share.bytes() > 0;
        let outcome = self.share.grow(bytes, frame, wait);
        let now = Instant::now();

        match outcome {
            ReserveOutcome::Granted => {
                self.end_memory_wait(now);
                if !had_reservation {
                    self.receive_progress = ReceiveProgress::starting_at(now);
                }
            }
            ReserveOutcome::Unavailable if self.share.is_waiting() => {
                self.receive_progress.memory_wait_since.get_or_insert(now);
            }
            ReserveOutcome::Unavailable => {}
        }

        outcome
    }

    /// Extends the peer's deadlines by the time that this connection spent waiting for memory, because it could not
    /// receive anything during that time.
    fn end_memory_wait(&mut self, now: Instant) {
        let Some(wait_started_at) = self.receive_progress.memory_wait_since.take() else {
            return;
        };
        let waited = now - wait_started_at;

        if let Some(started_at) = &mut self.partial_frame_started_at {
            *started_at += waited;
        }
        self.receive_progress.memory_held_since += waited;
        self.receive_progress.last_received_at += waited;
    }
}

/// Reads until the buffer is full or no data is left. TLS yields one record at a time, which may be less than a frame.
fn read_records(
    stream: &mut TlsStream<ReadAheadSocket>,
    space: &mut Limit<&mut Vec<u8>>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let mut total_bytes = 0;
    while space.has_remaining_mut() {
        match pin!(stream.read_buf(space)).poll(cx) {
            Poll::Ready(Ok(bytes)) if bytes > 0 => total_bytes += bytes,
            // The next read will report the EOF or error again.
            _ if total_bytes > 0 => break,
            result => return result,
        }
    }

    Poll::Ready(Ok(total_bytes))
}

/// Reads data that the kernel has decrypted. A short read may stop before an alert, so it does not mean that the socket
/// is drained.
fn read_ktls(
    socket: &TcpStream,
    space: &mut Limit<&mut Vec<u8>>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    loop {
        ready!(socket.poll_read_ready(cx))?;
        match socket.try_read_buf(space) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if KernelTls::is_control_record_error(&error) => return Poll::Ready(Ok(0)),
            read => return Poll::Ready(read),
        }
    }
}

#[cfg(test)]
mod tests;

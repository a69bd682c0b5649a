//! The sending half of a connection. Small responses are combined into one vectored send. File ranges are sent in
//! slices with sendfile, and their headers with MSG_MORE. With TLS, all data passes through this process in chunks,
//! unless the kernel encrypts.

use crate::service::{OutgoingResponse, PrefetchFuture, SendFile, Service};
use crate::transport::Transport;
use rustix::net::{SendAncillaryBuffer, SendFlags};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// Maximum number of buffers in one vectored send.
const GATHER_MAX: usize = 64;
/// Size of one file slice, which takes 0.1 to 0.4 ms. The connection yields after each; 16 MiB slices starve the
/// others. Smaller slices cost three times the CPU, because each ends in a push that wakes the reader
/// (docs/internals/hot-path.md).
const SLICE_BYTES: usize = 1024 * 1024;
/// Like [`SLICE_BYTES`], for data in this process's memory. The kernel must copy it, which takes several times as long.
/// Slices of 256 KiB more than double the p99 latency of other clients without making tiered storage reads faster.
const HELD_SLICE_BYTES: usize = 32 * 1024;
/// Minimum number of in-memory bytes left after a slice for another thread to send them. Less is not worth waking it.
const ASIDE_BYTES_MIN: usize = 128 * 1024;
/// Size of one copy, for files that do not support sendfile.
const COPY_BYTES: usize = 64 * 1024;
/// Maximum file bytes passed to TLS at a time while its records are sent immediately: 256 KiB costs a third less CPU
/// than 64 KiB. Under backpressure, a connection buffers the records for at most [`COPY_BYTES`].
const ENCRYPTED_BYTES_MAX: usize = 256 * 1024;
/// Offset that makes the TLS source buffer start in the middle of a page. A record's payload starts at the fifth byte
/// of a page; if its source started at the first, the copy would take fifteen times as long on AMD processors (glibc
/// bug 30994).
const IN_MIDDLE_OF_PAGE: usize = 2048;
/// Replies with at most this many file bytes are copied into one send.
const INLINE_BYTES_MAX: usize = 8 * 1024;

thread_local! {
    /// Scratch buffer for file data passed to TLS. Used by one connection at a time, and only within one call.
    static FILE_BYTES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The result of a send.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// Nothing was sent: the socket is full, a file range is not in memory, or the queue is empty.
    Nothing,
    /// Bytes were sent. `slice` is set if they completed a file slice.
    Some { bytes: usize, slice: bool },
}

/// The queue of outgoing responses.
#[derive(Default)]
pub(crate) struct Output {
    queue: VecDeque<OutgoingResponse>,
    /// Progress in the front response: buffer bytes sent, file ranges completed, and bytes sent of the next range.
    bytes_sent: usize,
    pieces_sent: usize,
    piece_bytes_sent: usize,
    /// Wire bytes not sent yet.
    wire_len: usize,
    /// Memory used by the queued responses, in bytes.
    held: usize,
    warming: Option<PrefetchFuture>,
    /// Number of file bytes from the cursor on that are known to be in memory.
    warm: usize,
    /// The completed prefetch. The data that it loaded stays in memory as long as this is held.
    brought: Option<PrefetchFuture>,
    /// Number of file bytes beyond [`COPY_BYTES`] to pass to TLS next.
    encrypted_more: usize,
    /// A send offloaded to another thread, which returns the bytes sent. Nothing else may be sent until it completes.
    aside: Option<JoinHandle<usize>>,
}

impl Output {
    pub(crate) fn wire_len(&self) -> usize {
        self.wire_len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.wire_len == 0
    }

    /// Returns the memory used by queued responses. File ranges use none, and a response counts until it is fully sent.
    pub(crate) fn held(&self) -> usize {
        self.held
    }

    /// Queues a response. Small file ranges that are already in memory are copied now, so that it takes a single send.
    pub(crate) fn push(&mut self, mut outgoing: OutgoingResponse, service: &impl Service) {
        outgoing.files.retain(|piece| piece.len > 0);
        let file_bytes: usize = outgoing.files.iter().map(|piece| piece.len).sum();
        if outgoing.wire_len() == 0 {
            return;
        }
        let small = !outgoing.files.is_empty() && file_bytes <= INLINE_BYTES_MAX;
        if small
            && is_warm(&outgoing, service)
            && let Some(bytes) = inline(&outgoing)
        {
            outgoing = OutgoingResponse::from_bytes(bytes);
        }
        self.wire_len += outgoing.wire_len();
        self.held += outgoing.held();
        self.queue.push_back(outgoing);
    }

    /// Sends as much as one system call accepts. Returns `Err(None)` if the peer has disconnected, and
    /// `Err(Some(reason))` for a local failure.
    pub(crate) fn send(
        &mut self,
        transport: &mut Transport,
        service: &impl Service,
        cx: &mut Context<'_>,
    ) -> Result<SendOutcome, Option<String>> {
        if let Some(aside) = &mut self.aside {
            let Poll::Ready(sent) = Pin::new(aside).poll(cx) else { return Ok(SendOutcome::Nothing) };
            self.aside = None;
            match sent {
                Ok(0) => {}
                Ok(bytes) => {
                    self.advance_file(bytes);
                    count_for_key(transport, bytes)?;
                    return Ok(SendOutcome::Some { bytes, slice: true });
                }
                // The offloaded send was canceled before it started.
                Err(error) if error.is_cancelled() => {}
                Err(error) => return Err(Some(format!("failed to send a reply: {error}"))),
            }
        }
        while !self.is_empty() {
            let in_file = self.at_file();
            if in_file && !self.is_file_warm(service, cx) {
                break;
            }
            let sent = match transport {
                Transport::Plain(_) | Transport::Kernel(_) => {
                    let stream = transport.socket();
                    let Poll::Ready(ready) = stream.poll_write_ready(cx) else { return Ok(SendOutcome::Nothing) };
                    ready.map_err(|_| None)?;
                    // The socket may stay full for a long time, and the slice may be evicted from memory meanwhile.
                    let sent = if in_file { self.send_file(stream) } else { self.send_bytes(stream) };
                    if let Ok(bytes) = sent {
                        self.cool_down();
                        count_for_key(transport, bytes)?;
                        if in_file && bytes == HELD_SLICE_BYTES {
                            self.aside = self.send_aside(transport.socket(), service);
                        }
                    }
                    sent
                }
                Transport::Tls(_) => match self.encrypt(transport, in_file, cx) {
                    Poll::Pending => {
                        self.cool_down();
                        return Ok(SendOutcome::Nothing);
                    }
                    Poll::Ready(sent) => sent,
                },
            };
            match sent {
                Ok(bytes) => return Ok(SendOutcome::Some { bytes, slice: in_file && self.warm == 0 }),
                Err(SendError::Full) => {}
                Err(SendError::Peer) => return Err(None),
                Err(SendError::File(reason)) => return Err(Some(reason)),
            }
        }
        match transport.poll_flush(cx) {
            Poll::Ready(Err(_)) => Err(None),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(SendOutcome::Nothing),
        }
    }

    /// Offloads the next bytes to another thread if they are a large in-memory range. That thread sends as much as the
    /// socket accepts. The event loop sends the following slice, and so detects a full socket or a disconnected peer
    /// itself.
    fn send_aside(&self, stream: &TcpStream, service: &impl Service) -> Option<JoinHandle<usize>> {
        let piece = self.is_in_file().then(|| &self.queue[0].files[self.pieces_sent])?;
        let position = piece.position + self.piece_bytes_sent as u64;
        let len = piece.file.held(position)?.len().min(piece.len - self.piece_bytes_sent);
        if len < ASIDE_BYTES_MIN {
            return None;
        }
        // Duplicate the descriptor, because the connection may close meanwhile and its number be reused.
        let (socket, file) = (stream.as_fd().try_clone_to_owned().ok()?, Arc::clone(&piece.file));
        service.aside(Box::new(move || {
            send_until_full(socket.as_fd(), file.held(position).and_then(|bytes| bytes.get(..len)).unwrap_or_default())
        }))
    }

    /// Returns whether the next bytes to send come from a file.
    pub(crate) fn is_in_file(&self) -> bool {
        !self.is_empty() && self.at_file()
    }

    /// Returns whether the front response has file ranges and all of them have been sent.
    pub(crate) fn is_after_files(&self) -> bool {
        self.pieces_sent > 0 && self.pieces_sent == self.queue[0].files.len()
    }

    /// Returns whether the next byte of the front response is in a file.
    fn at_file(&self) -> bool {
        let front = &self.queue[0];
        front.files.get(self.pieces_sent).is_some_and(|piece| piece.at == self.bytes_sent)
    }

    fn is_file_warm(&mut self, service: &impl Service, cx: &mut Context<'_>) -> bool {
        if self.warm > 0 {
            return true;
        }
        let left = self.queue[0].files[self.pieces_sent].len - self.piece_bytes_sent;
        if self.warming.is_none() {
            let piece = &self.queue[0].files[self.pieces_sent];
            let position = piece.position + self.piece_bytes_sent as u64;
            let len = (piece.len - self.piece_bytes_sent).min(SLICE_BYTES);
            self.warming = service.before_send(&piece.file, position, len);
        }
        if let Some(warming) = &mut self.warming {
            if warming.as_mut().poll(cx).is_pending() {
                return false;
            }
            self.brought = self.warming.take();
        }
        self.warm = left.min(SLICE_BYTES);
        true
    }

    /// Forgets which bytes are in memory, so that they are checked again.
    fn cool_down(&mut self) {
        (self.warm, self.brought) = (0, None);
    }

    /// Sends through TLS, like [`Output::send_bytes`] and [`Output::send_file`]. Bytes that TLS has accepted count as
    /// sent.
    fn encrypt(
        &mut self,
        transport: &mut Transport,
        in_file: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, SendError>> {
        if !in_file {
            let mut slices = [IoSlice::new(&[]); GATHER_MAX];
            let (count, _) = self.gather(&mut slices);
            let written = ready!(transport.poll_write(cx, &slices[..count]));
            return Poll::Ready(written.map_err(socket_error).inspect(|sent| self.advance_bytes(*sent)));
        }
        // Flush before reading the file, because the read would have to be repeated if the socket is full.
        if let Err(error) = ready!(transport.poll_flush(cx)) {
            return Poll::Ready(Err(socket_error(error)));
        }
        let piece = &self.queue[0].files[self.pieces_sent];
        let position = piece.position + self.piece_bytes_sent as u64;
        let left = piece.len - self.piece_bytes_sent;
        let wanted = left.min(COPY_BYTES + self.encrypted_more);
        let sent = ready!(FILE_BYTES.with_borrow_mut(|buffer| {
            buffer.resize(IN_MIDDLE_OF_PAGE + ENCRYPTED_BYTES_MAX, 0);
            let buffer = &mut buffer[IN_MIDDLE_OF_PAGE..][..wanted];
            match piece.file.read_at(position, buffer) {
                Ok(0) => Poll::Ready(Err(ended_early(position, left))),
                Ok(read) => {
                    let written = transport.poll_write(cx, &[IoSlice::new(&buffer[..read])]);
                    written.map(|written| written.map_err(socket_error))
                }
                Err(error) => Poll::Ready(Err(unreadable(position, &error))),
            }
        }));
        let more = if transport.holds_back() { 0 } else { self.encrypted_more + COPY_BYTES };
        self.encrypted_more = more.min(ENCRYPTED_BYTES_MAX - COPY_BYTES);
        Poll::Ready(sent.inspect(|sent| self.advance_file(*sent)))
    }

    /// Collects buffers up to the next file range. Returns their number and whether a file range follows.
    fn gather<'s>(&'s self, slices: &mut [IoSlice<'s>]) -> (usize, bool) {
        let mut count = 0;
        let mut more = false;
        let mut begin = self.bytes_sent;
        let mut next_piece = self.pieces_sent;
        for outgoing in &self.queue {
            if count == slices.len() {
                break;
            }
            let end = outgoing.files.get(next_piece).map(|piece| piece.at);
            slices[count] = IoSlice::new(&outgoing.bytes[begin..end.unwrap_or(outgoing.bytes.len())]);
            count += 1;
            if end.is_some() {
                more = true;
                break;
            }
            (begin, next_piece) = (0, 0);
        }
        (count, more)
    }

    fn send_bytes(&mut self, stream: &TcpStream) -> Result<usize, SendError> {
        let slices: &mut [IoSlice<'_>] = match self.queue.len() {
            1 => &mut [IoSlice::new(&[])],
            _ => &mut [IoSlice::new(&[]); GATHER_MAX],
        };
        let (count, more) = self.gather(slices);
        let flags = if more { SendFlags::MORE | SendFlags::NOSIGNAL } else { SendFlags::NOSIGNAL };
        let sent = stream.try_io(Interest::WRITABLE, || {
            let sent = match &slices[..count] {
                // A single buffer does not need sendmsg.
                [one] => rustix::net::send(stream, one, flags),
                many => rustix::net::sendmsg(stream, many, &mut SendAncillaryBuffer::default(), flags),
            };
            sent.map_err(io::Error::from)
        });
        let sent = sent.map_err(socket_error)?;
        self.advance_bytes(sent);
        Ok(sent)
    }

    fn advance_bytes(&mut self, mut sent: usize) {
        self.wire_len -= sent;
        loop {
            let Some(front) = self.queue.front() else { return };
            let end = front.files.get(self.pieces_sent).map_or(front.bytes.len(), |piece| piece.at);
            let here = sent.min(end - self.bytes_sent);
            self.bytes_sent += here;
            sent -= here;
            if self.bytes_sent < end || self.pieces_sent < front.files.len() {
                return;
            }
            self.finish_front();
        }
    }

    fn finish_front(&mut self) {
        self.held -= self.queue.pop_front().map_or(0, |sent| sent.held());
        (self.bytes_sent, self.pieces_sent, self.piece_bytes_sent) = (0, 0, 0);
    }

    fn send_file(&mut self, stream: &TcpStream) -> Result<usize, SendError> {
        let front = &self.queue[0];
        let piece = &front.files[self.pieces_sent];
        let position = piece.position + self.piece_bytes_sent as u64;
        let left = piece.len - self.piece_bytes_sent;
        let by_the_kernel = piece.file.with_fd(&mut |fd| {
            let (mut position, slice) = (position, left.min(SLICE_BYTES));
            stream.try_io(Interest::WRITABLE, || {
                rustix::fs::sendfile(stream, fd, Some(&mut position), slice).map_err(io::Error::from)
            })
        });
        let sent = by_the_kernel.unwrap_or_else(|| {
            // More bytes of this reply follow, so the kernel need not push a small segment yet.
            let more = |len: usize| {
                if left > len || front.bytes.len() > self.bytes_sent { SendFlags::MORE } else { SendFlags::empty() }
            };
            match piece.file.held(position) {
                Some(bytes) => {
                    let bytes = &bytes[..bytes.len().min(left).min(HELD_SLICE_BYTES)];
                    send(stream, bytes, more(bytes.len()))
                }
                None => copy(stream, &*piece.file, position, left, more(COPY_BYTES)),
            }
        });
        let sent = match sent {
            Ok(0) => return Err(ended_early(position, left)),
            Ok(sent) => sent,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock || is_peer_gone(&error) => {
                return Err(socket_error(error));
            }
            Err(error) => return Err(unreadable(position, &error)),
        };
        self.advance_file(sent);
        Ok(sent)
    }

    fn advance_file(&mut self, sent: usize) {
        self.wire_len -= sent;
        self.warm = self.warm.saturating_sub(sent);
        if self.warm == 0 {
            self.brought = None;
        }
        self.piece_bytes_sent += sent;
        let front = &self.queue[0];
        if self.piece_bytes_sent == front.files[self.pieces_sent].len {
            self.pieces_sent += 1;
            self.piece_bytes_sent = 0;
            if self.pieces_sent == front.files.len() && self.bytes_sent == front.bytes.len() {
                self.finish_front();
            }
        }
    }
}

enum SendError {
    /// The socket's send buffer is full.
    Full,
    /// The peer has disconnected.
    Peer,
    /// Reading the file failed.
    File(String),
}

/// Counts sent bytes toward the key's usage limit when the kernel encrypts.
fn count_for_key(transport: &mut Transport, bytes: usize) -> Result<(), String> {
    if let Transport::Kernel(tls) = transport { tls.count(bytes) } else { Ok(()) }
}

fn ended_early(position: u64, left: usize) -> SendError {
    SendError::File(format!("a file ended at {position}, {left} bytes before the end of its reply"))
}

fn unreadable(position: u64, error: &io::Error) -> SendError {
    SendError::File(format!("failed to read a file at position {position} for a reply: {error}"))
}

fn socket_error(error: io::Error) -> SendError {
    if error.kind() == io::ErrorKind::WouldBlock { SendError::Full } else { SendError::Peer }
}

fn is_peer_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, TimedOut};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | TimedOut)
}

fn copy(stream: &TcpStream, file: &dyn SendFile, position: u64, left: usize, more: SendFlags) -> io::Result<usize> {
    let mut buffer = vec![0; left.min(COPY_BYTES)];
    let read = file.read_at(position, &mut buffer)?;
    send(stream, &buffer[..read], more)
}

fn send(stream: &TcpStream, bytes: &[u8], more: SendFlags) -> io::Result<usize> {
    if bytes.is_empty() {
        return Ok(0);
    }
    let send = || rustix::net::send(stream, bytes, more | SendFlags::NOSIGNAL).map_err(io::Error::from);
    stream.try_io(Interest::WRITABLE, send)
}

/// Sends until the socket is full or fails, and returns the number of bytes sent. Between slices, the socket is free to
/// process the peer's acknowledgments.
fn send_until_full(socket: BorrowedFd<'_>, bytes: &[u8]) -> usize {
    let mut sent = 0;
    for slice in bytes.chunks(HELD_SLICE_BYTES) {
        let more = if sent + slice.len() < bytes.len() { SendFlags::MORE } else { SendFlags::empty() };
        let taken = rustix::net::send(socket, slice, more | SendFlags::NOSIGNAL).unwrap_or(0);
        sent += taken;
        if taken < slice.len() {
            break;
        }
    }
    sent
}

fn is_warm(outgoing: &OutgoingResponse, service: &impl Service) -> bool {
    outgoing.files.iter().all(|piece| service.before_send(&piece.file, piece.position, piece.len).is_none())
}

/// Returns the response with its file ranges copied in, or `None` if a file cannot be read. The later send reports that
/// error.
fn inline(outgoing: &OutgoingResponse) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(outgoing.wire_len());
    let mut done = 0;
    for piece in &outgoing.files {
        bytes.extend_from_slice(&outgoing.bytes[done..piece.at]);
        done = piece.at;
        let begin = bytes.len();
        bytes.resize(begin + piece.len, 0);
        let mut filled = 0;
        while filled < piece.len {
            match piece.file.read_at(piece.position + filled as u64, &mut bytes[begin + filled..]) {
                Ok(read) if read > 0 => filled += read,
                _ => return None,
            }
        }
    }
    bytes.extend_from_slice(&outgoing.bytes[done..]);
    Some(bytes)
}

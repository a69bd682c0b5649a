//! The sending half of a connection.
//!
//! Small responses are combined into one vectored send. File ranges are sent in slices with sendfile, and the bytes
//! that precede them are sent with MSG_MORE. With TLS, file data is instead read into this process in chunks to be
//! encrypted, unless kernel TLS is in use.

use crate::service::{FileSplice, OutgoingResponse, PrefetchFuture, SendFile, Service};
use crate::transport::{KeyLimitReached, Transport};
use platform::{SEND_MORE, SEND_NO_SIGNAL};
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
use tokio::task::{JoinError, JoinHandle};

/// Maximum number of buffers in one vectored send.
const MAX_IO_SLICES: usize = 64;
/// The maximum number of file bytes that a connection sends before it yields. Sending this much takes 0.1 to 0.4 ms.
/// With 16 MiB slices, other connections are starved. Smaller slices use three times the CPU, because the end of each
/// slice pushes a TCP segment that wakes the reader (docs/internals/hot-path.md).
const MAX_FILE_BYTES_BEFORE_YIELD: usize = 1024 * 1024;
/// Like [`MAX_FILE_BYTES_BEFORE_YIELD`], for data in this process's memory. The kernel must copy it, which takes
/// several times as long. Slices of 256 KiB more than double the p99 latency of other clients without making tiered
/// storage reads faster.
const MAX_MEMORY_BYTES_BEFORE_YIELD: usize = 32 * 1024;
/// The minimum number of in-memory bytes that must remain to be sent for the send to be offloaded to another thread.
/// Smaller sends are not worth the cost of waking that thread.
const MIN_OFFLOAD_BYTES: usize = 128 * 1024;
/// Size of the buffer used to copy data from files that do not support sendfile.
const COPY_BUFFER_BYTES: usize = 64 * 1024;
/// The maximum number of file bytes passed to TLS at a time while the socket accepts the encrypted records immediately.
/// Chunks of 256 KiB use a third less CPU than chunks of 64 KiB. Under backpressure, chunks are limited to
/// [`COPY_BUFFER_BYTES`], which bounds the encrypted data that a connection buffers.
const MAX_TLS_CHUNK_BYTES: usize = 256 * 1024;
/// An offset that makes the plaintext buffer passed to TLS start in the middle of a memory page. This works around
/// glibc bug 30994. The plaintext is copied into a TLS record whose payload starts at the fifth byte of a page. If the
/// source started at the first byte of a page, that copy would take fifteen times as long on AMD processors.
const TLS_BUFFER_PAGE_OFFSET: usize = 2048;
/// If a response's file ranges total at most this many bytes, they are copied into the response's buffer so that the
/// response takes only one send.
const MAX_INLINE_FILE_BYTES: usize = 8 * 1024;

thread_local! {
    /// Scratch buffer for file data passed to TLS. Used by one connection at a time, and only within one call.
    static FILE_BYTES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The result of a send.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// Nothing was sent: the socket is full, a file range is not in memory, or the queue is empty.
    NoProgress,
    /// Some bytes were sent. Large file ranges are sent in slices, and `completes_file_slice` is `true` if this send
    /// finished such a slice.
    Sent {
        bytes: usize,
        completes_file_slice: bool,
    },
}

/// The reason why a connection can send no more responses.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendFailure {
    #[error("the peer has disconnected")]
    PeerDisconnected,
    #[error("failed to send a response: {0}")]
    Offload(JoinError),
    #[error(transparent)]
    KeyLimit(#[from] KeyLimitReached),
    #[error(transparent)]
    File(#[from] FileReadError),
}

/// A failure to read the file range of a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileReadError {
    #[error(
        "unexpected end of file at position {position}: the response needs {missing_bytes} more bytes"
    )]
    UnexpectedEof { position: u64, missing_bytes: usize },
    #[error("failed to read a file at position {position} for a response: {error}")]
    Io { position: u64, error: io::Error },
}

/// The queue of outgoing responses.
#[derive(Default)]
pub(crate) struct SendQueue {
    queue: VecDeque<OutgoingResponse>,
    /// How many in-memory bytes of the first queued response have been sent. `ranges_sent` and `range_bytes_sent` track
    /// the progress through that response's file ranges.
    bytes_sent: usize,
    ranges_sent: usize,
    range_bytes_sent: usize,
    /// Wire bytes not sent yet.
    unsent_bytes: usize,
    /// Memory used by the queued responses, in bytes.
    memory_bytes: usize,
    pending_prefetch: Option<PrefetchFuture>,
    /// How many file bytes, starting at the next byte to send, are known to be in memory and can be sent without a disk
    /// read.
    resident_file_bytes: usize,
    /// The prefetch future that has finished loading file data into memory. It is kept because the data stays in memory
    /// only until the future is dropped.
    completed_prefetch: Option<PrefetchFuture>,
    /// The number of bytes by which the next chunk of file data passed to TLS may exceed [`COPY_BUFFER_BYTES`].
    extra_tls_bytes: usize,
    /// The handle of a send that is running on another thread. Its result is the number of bytes sent. Nothing else may
    /// be sent until it completes.
    offloaded_send: Option<JoinHandle<usize>>,
}

impl SendQueue {
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unsent_bytes == 0
    }

    /// Returns the memory used by queued responses. File ranges use none, and a response counts until it is fully sent.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Queues a response. If its file ranges are small and already in memory, they are copied into the response's
    /// buffer so that the response takes only one send.
    pub(crate) fn push(&mut self, mut outgoing: OutgoingResponse, service: &impl Service) {
        outgoing.files.retain(|range| range.len > 0);
        let file_bytes: usize = outgoing.files.iter().map(|range| range.len).sum();
        if outgoing.wire_len() == 0 {
            return;
        }

        let has_small_files = !outgoing.files.is_empty() && file_bytes <= MAX_INLINE_FILE_BYTES;
        if has_small_files
            && are_files_resident(&outgoing, service)
            && let Some(bytes) = inline_file_ranges(&outgoing)
        {
            outgoing.bytes = bytes;
            outgoing.files.clear();
        }

        self.unsent_bytes += outgoing.wire_len();
        self.memory_bytes += outgoing.bytes_in_memory();
        self.queue.push_back(outgoing);
    }

    /// Sends as much as one system call accepts. After a failure, the connection must be closed.
    pub(crate) fn send(
        &mut self,
        transport: &mut Transport,
        service: &impl Service,
        cx: &mut Context<'_>,
    ) -> Result<SendOutcome, SendFailure> {
        if self.offloaded_send.is_some() {
            let Poll::Ready(bytes) = self.poll_offloaded_send(cx)? else {
                return Ok(SendOutcome::NoProgress);
            };
            // The offloaded send reports no errors. If it sent nothing, the send below finds out why.
            if bytes > 0 {
                self.advance_file_bytes(bytes);
                count_tls_key_usage(transport, bytes)?;
                return Ok(SendOutcome::Sent {
                    bytes,
                    completes_file_slice: true,
                });
            }
        }

        while !self.is_empty() {
            let in_file = self.is_at_file_range();
            if in_file && !self.poll_file_resident(service, cx) {
                break;
            }

            let Poll::Ready(sent) = self.poll_send(transport, service, in_file, cx) else {
                return Ok(SendOutcome::NoProgress);
            };
            match sent {
                Ok(bytes) => {
                    return Ok(SendOutcome::Sent {
                        bytes,
                        completes_file_slice: in_file && self.resident_file_bytes == 0,
                    });
                }
                // The failed send has cleared the socket's readiness, so the next iteration registers the waker.
                Err(SendError::SocketFull) => {}
                Err(SendError::Peer) => return Err(SendFailure::PeerDisconnected),
                Err(SendError::KeyLimit(error)) => return Err(error.into()),
                Err(SendError::File(error)) => {
                    let range = self.current_range();
                    range.splice.file.on_read_failed(range.position);
                    return Err(error.into());
                }
            }
        }

        match transport.poll_flush(cx) {
            Poll::Ready(Err(_)) => Err(SendFailure::PeerDisconnected),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(SendOutcome::NoProgress),
        }
    }

    /// Makes one attempt to send the next bytes, which come from a file if `in_file` is set.
    #[inline]
    fn poll_send(
        &mut self,
        transport: &mut Transport,
        service: &impl Service,
        in_file: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, SendError>> {
        if let Transport::Tls(_) = transport {
            let sent = self.send_tls(transport, in_file, cx);
            if sent.is_pending() {
                self.reset_resident_file_bytes();
            }
            return sent;
        }

        let stream = transport.socket();
        ready!(stream.poll_write_ready(cx)).map_err(|_| SendError::Peer)?;

        let bytes = if in_file {
            self.send_file(stream)?
        } else {
            self.send_bytes(stream)?
        };
        self.finish_socket_send(transport, service, in_file, bytes)
            .map_err(SendError::KeyLimit)?;
        Poll::Ready(Ok(bytes))
    }

    /// Waits for the offloaded send and returns the number of bytes that it sent.
    fn poll_offloaded_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, SendFailure>> {
        let Some(offloaded) = &mut self.offloaded_send else {
            return Poll::Ready(Ok(0));
        };
        let result = ready!(Pin::new(offloaded).poll(cx));
        self.offloaded_send = None;

        Poll::Ready(match result {
            Ok(bytes) => Ok(bytes),
            // The offloaded send was canceled before it started.
            Err(error) if error.is_cancelled() => Ok(0),
            Err(error) => Err(SendFailure::Offload(error)),
        })
    }

    /// Accounts for `bytes` that were sent directly to the socket, and prepares the next send.
    #[inline]
    fn finish_socket_send(
        &mut self,
        transport: &mut Transport,
        service: &impl Service,
        in_file: bool,
        bytes: usize,
    ) -> Result<(), KeyLimitReached> {
        // After each send, forget which file data was known to be in memory. The socket may stay full for a
        // long time, and the data may be evicted in the meantime.
        self.reset_resident_file_bytes();
        count_tls_key_usage(transport, bytes)?;

        if in_file && bytes == MAX_MEMORY_BYTES_BEFORE_YIELD {
            self.offloaded_send = self.offload_send(transport.socket(), service);
        }
        Ok(())
    }

    /// Offloads the next send to another thread if the next bytes are a large range held in this process's memory. That
    /// thread sends as much as the socket accepts and reports no errors. The event loop makes the following send, and
    /// thereby detects a full socket or a disconnected peer.
    fn offload_send(
        &self,
        stream: &TcpStream,
        service: &impl Service,
    ) -> Option<JoinHandle<usize>> {
        if !self.is_sending_file() {
            return None;
        }

        let UnsentRange {
            splice,
            position,
            len: unsent_bytes,
        } = self.current_range();
        let len = splice
            .file
            .bytes_in_memory(position)?
            .len()
            .min(unsent_bytes);
        if len < MIN_OFFLOAD_BYTES {
            return None;
        }

        // Duplicate the socket's file descriptor, because the connection may close during the offloaded send and the
        // descriptor number could then be reused.
        let socket = stream.as_fd().try_clone_to_owned().ok()?;
        let file = Arc::clone(&splice.file);

        service.offload_send(Box::new(move || {
            let bytes = file
                .bytes_in_memory(position)
                .and_then(|bytes| bytes.get(..len));
            send_until_full(socket.as_fd(), bytes.unwrap_or_default())
        }))
    }

    /// Returns whether the next bytes to send come from a file.
    pub(crate) fn is_sending_file(&self) -> bool {
        !self.is_empty() && self.is_at_file_range()
    }

    /// Returns whether the first queued response has file ranges and all of them have been sent.
    pub(crate) fn all_ranges_sent(&self) -> bool {
        self.ranges_sent > 0 && self.ranges_sent == self.queue[0].files.len()
    }

    /// Returns whether the next unsent byte of the first queued response comes from a file.
    fn is_at_file_range(&self) -> bool {
        let front = &self.queue[0];
        front
            .files
            .get(self.ranges_sent)
            .is_some_and(|range| range.insert_at == self.bytes_sent)
    }

    /// Returns the unsent part of the file range that is being sent.
    #[inline]
    fn current_range(&self) -> UnsentRange<'_> {
        let splice = &self.queue[0].files[self.ranges_sent];

        UnsentRange {
            splice,
            position: splice.position + self.range_bytes_sent as u64,
            len: splice.len - self.range_bytes_sent,
        }
    }

    /// Returns whether the next slice of the current file range is in memory. If it is not, starts to load it, and the
    /// task is woken when it has been loaded.
    fn poll_file_resident(&mut self, service: &impl Service, cx: &mut Context<'_>) -> bool {
        if self.resident_file_bytes > 0 {
            return true;
        }

        let range = self.current_range();
        let slice_bytes = range.len.min(MAX_FILE_BYTES_BEFORE_YIELD);
        if self.pending_prefetch.is_none() {
            self.pending_prefetch =
                service.prefetch(&range.splice.file, range.position, slice_bytes);
        }

        if let Some(prefetch) = &mut self.pending_prefetch {
            if prefetch.as_mut().poll(cx).is_pending() {
                return false;
            }
            self.completed_prefetch = self.pending_prefetch.take();
        }

        self.resident_file_bytes = slice_bytes;
        true
    }

    /// Clears the cached count of file bytes known to be in memory, so that the file is checked again before the next
    /// send.
    fn reset_resident_file_bytes(&mut self) {
        self.resident_file_bytes = 0;
        self.completed_prefetch = None;
    }

    /// Sends through TLS, like [`SendQueue::send_bytes`] and [`SendQueue::send_file`]. Bytes that TLS has accepted
    /// count as sent.
    fn send_tls(
        &mut self,
        transport: &mut Transport,
        in_file: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, SendError>> {
        if in_file {
            return self.send_file_tls(transport, cx);
        }

        let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
        let (count, _) = self.gather_io_slices(&mut slices);
        let sent = ready!(transport.poll_write(cx, &slices[..count])).map_err(socket_error)?;

        self.advance_memory_bytes(sent);
        Poll::Ready(Ok(sent))
    }

    /// Reads the next chunk of the current file range and passes it to TLS.
    fn send_file_tls(
        &mut self,
        transport: &mut Transport,
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, SendError>> {
        // Flush before reading the file, because the read would have to be repeated if the socket is full.
        ready!(transport.poll_flush(cx)).map_err(socket_error)?;

        let range = self.current_range();
        let chunk_len = range.len.min(COPY_BUFFER_BYTES + self.extra_tls_bytes);
        let result = ready!(FILE_BYTES.with_borrow_mut(|buffer| {
            buffer.resize(TLS_BUFFER_PAGE_OFFSET + MAX_TLS_CHUNK_BYTES, 0);
            let chunk = &mut buffer[TLS_BUFFER_PAGE_OFFSET..][..chunk_len];
            range.copy_to_tls(chunk, transport, cx)
        }));

        // Grow the chunks while the socket keeps up, and return to the smallest size under backpressure.
        self.extra_tls_bytes = if transport.has_buffered_output() {
            0
        } else {
            (self.extra_tls_bytes + COPY_BUFFER_BYTES).min(MAX_TLS_CHUNK_BYTES - COPY_BUFFER_BYTES)
        };

        let sent = result?;
        self.advance_file_bytes(sent);
        Poll::Ready(Ok(sent))
    }

    /// Fills `slices` with the queued in-memory buffers that precede the next file range. Returns the number of slices
    /// filled and whether a file range follows them.
    fn gather_io_slices<'s>(&'s self, slices: &mut [IoSlice<'s>]) -> (usize, bool) {
        let mut count = 0;
        let mut start = self.bytes_sent;
        let mut next_range = self.ranges_sent;

        for outgoing in &self.queue {
            if count == slices.len() {
                break;
            }

            let range = outgoing.files.get(next_range);
            let end = range.map_or(outgoing.bytes.len(), |range| range.insert_at);
            slices[count] = IoSlice::new(&outgoing.bytes[start..end]);
            count += 1;
            if range.is_some() {
                return (count, true);
            }

            // Only the first response can be partially sent.
            start = 0;
            next_range = 0;
        }

        (count, false)
    }

    /// Sends the in-memory bytes that precede the next file range.
    fn send_bytes(&mut self, stream: &TcpStream) -> Result<usize, SendError> {
        let slices: &mut [IoSlice<'_>] = match self.queue.len() {
            1 => &mut [IoSlice::new(&[])],
            _ => &mut [IoSlice::new(&[]); MAX_IO_SLICES],
        };
        let (count, is_file_next) = self.gather_io_slices(slices);
        // MSG_MORE lets the kernel put these bytes in the same TCP segment as the file data that follows.
        let flags = if is_file_next {
            SEND_MORE | SEND_NO_SIGNAL
        } else {
            SEND_NO_SIGNAL
        };

        let result = stream.try_io(Interest::WRITABLE, || {
            let sent = match &slices[..count] {
                // A single buffer does not need sendmsg.
                [single] => rustix::net::send(stream, single, flags),
                many => {
                    rustix::net::sendmsg(stream, many, &mut SendAncillaryBuffer::default(), flags)
                }
            };
            sent.map_err(io::Error::from)
        });

        let sent = result.map_err(socket_error)?;
        self.advance_memory_bytes(sent);
        Ok(sent)
    }

    /// Records that `sent` in-memory bytes have been sent, and removes the responses that are now complete.
    fn advance_memory_bytes(&mut self, mut sent: usize) {
        self.unsent_bytes -= sent;

        while let Some(front) = self.queue.front() {
            // The in-memory bytes are contiguous only up to the response's next file range.
            let next_range = front.files.get(self.ranges_sent);
            let run_end = next_range.map_or(front.bytes.len(), |range| range.insert_at);

            let consumed = sent.min(run_end - self.bytes_sent);
            self.bytes_sent += consumed;
            sent -= consumed;

            let is_complete = self.bytes_sent == run_end && next_range.is_none();
            if !is_complete {
                return;
            }
            self.finish_front_response();
        }
    }

    fn finish_front_response(&mut self) {
        let sent = self
            .queue
            .pop_front()
            .expect("the response that was sent is in the queue");
        self.memory_bytes -= sent.bytes_in_memory();
        self.bytes_sent = 0;
        self.ranges_sent = 0;
        self.range_bytes_sent = 0;

        if let Some(observer) = sent.send_observer {
            observer.on_sent();
        }
    }

    /// Sends the next slice of the current file range, with sendfile if the file has a descriptor.
    fn send_file(&mut self, stream: &TcpStream) -> Result<usize, SendError> {
        let range = self.current_range();
        let position = range.position;

        let result = match range.send_with_sendfile(stream) {
            Some(result) => result,
            None => {
                let has_trailing_bytes = self.queue[0].bytes.len() > self.bytes_sent;
                range.send_from_user_space(stream, has_trailing_bytes)
            }
        };

        let sent = match result {
            Ok(0) => return Err(unexpected_eof_error(position, range.len)),
            Ok(sent) => sent,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock || is_disconnect(&error) => {
                return Err(socket_error(error));
            }
            Err(error) => return Err(file_read_error(position, error)),
        };

        self.advance_file_bytes(sent);
        Ok(sent)
    }

    fn advance_file_bytes(&mut self, sent: usize) {
        self.unsent_bytes -= sent;
        self.resident_file_bytes = self.resident_file_bytes.saturating_sub(sent);
        if self.resident_file_bytes == 0 {
            self.completed_prefetch = None;
        }

        self.range_bytes_sent += sent;
        let front = &self.queue[0];
        if self.range_bytes_sent != front.files[self.ranges_sent].len {
            return;
        }

        self.ranges_sent += 1;
        self.range_bytes_sent = 0;
        if self.ranges_sent == front.files.len() && self.bytes_sent == front.bytes.len() {
            self.finish_front_response();
        }
    }
}

/// The part of a file range that has not been sent yet.
#[derive(Clone, Copy)]
struct UnsentRange<'a> {
    splice: &'a FileSplice,
    /// The position in the file of the first unsent byte.
    position: u64,
    len: usize,
}

impl UnsentRange<'_> {
    /// Sends the next slice with sendfile. Returns `None` if the file has no descriptor.
    fn send_with_sendfile(self, stream: &TcpStream) -> Option<io::Result<usize>> {
        let slice_bytes = self.len.min(MAX_FILE_BYTES_BEFORE_YIELD);

        self.splice.file.with_fd(&mut |fd| {
            stream.try_io(Interest::WRITABLE, || {
                platform::send_file(stream.as_fd(), fd, self.position, slice_bytes)
            })
        })
    }

    /// Sends the next slice from the file's memory, or else through a temporary buffer. `has_trailing_bytes` is whether
    /// the response has in-memory bytes after this range.
    fn send_from_user_space(
        self,
        stream: &TcpStream,
        has_trailing_bytes: bool,
    ) -> io::Result<usize> {
        let file = &*self.splice.file;

        // Set MSG_MORE if more bytes of this response follow, so that the kernel does not send a small TCP segment
        // early.
        let flags_for = |slice_bytes: usize| {
            if self.len > slice_bytes || has_trailing_bytes {
                SEND_MORE
            } else {
                SendFlags::empty()
            }
        };

        match file.bytes_in_memory(self.position) {
            Some(bytes) => {
                let slice_bytes = bytes.len().min(self.len).min(MAX_MEMORY_BYTES_BEFORE_YIELD);
                send_with_flags(stream, &bytes[..slice_bytes], flags_for(slice_bytes))
            }
            None => send_by_copy(
                stream,
                file,
                self.position,
                self.len,
                flags_for(COPY_BUFFER_BYTES),
            ),
        }
    }

    /// Reads the start of the range into `chunk` and passes it to TLS.
    fn copy_to_tls(
        self,
        chunk: &mut [u8],
        transport: &mut Transport,
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, SendError>> {
        match self.splice.file.read_at(self.position, chunk) {
            Ok(0) => Poll::Ready(Err(unexpected_eof_error(self.position, self.len))),
            Ok(read) => transport
                .poll_write(cx, &[IoSlice::new(&chunk[..read])])
                .map_err(socket_error),
            Err(error) => Poll::Ready(Err(file_read_error(self.position, error))),
        }
    }
}

enum SendError {
    /// The socket's send buffer is full.
    SocketFull,
    /// The peer has disconnected.
    Peer,
    /// Reading the file failed.
    File(FileReadError),
    KeyLimit(KeyLimitReached),
}

/// With kernel TLS, adds `bytes` to the amount of data encrypted with the current key, which must stay below the key's
/// usage limit.
fn count_tls_key_usage(transport: &mut Transport, bytes: usize) -> Result<(), KeyLimitReached> {
    if let Transport::KernelTls(tls) = transport {
        tls.record_sent_bytes(bytes)
    } else {
        Ok(())
    }
}

fn unexpected_eof_error(position: u64, left: usize) -> SendError {
    SendError::File(FileReadError::UnexpectedEof {
        position,
        missing_bytes: left,
    })
}

fn file_read_error(position: u64, error: io::Error) -> SendError {
    SendError::File(FileReadError::Io { position, error })
}

fn socket_error(error: io::Error) -> SendError {
    if error.kind() == io::ErrorKind::WouldBlock {
        SendError::SocketFull
    } else {
        SendError::Peer
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, TimedOut};
    matches!(
        error.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | TimedOut
    )
}

fn send_by_copy(
    stream: &TcpStream,
    file: &dyn SendFile,
    position: u64,
    left: usize,
    more: SendFlags,
) -> io::Result<usize> {
    let mut buffer = vec![0; left.min(COPY_BUFFER_BYTES)];
    let read = file.read_at(position, &mut buffer)?;
    send_with_flags(stream, &buffer[..read], more)
}

fn send_with_flags(stream: &TcpStream, bytes: &[u8], more: SendFlags) -> io::Result<usize> {
    if bytes.is_empty() {
        return Ok(0);
    }
    let send = || rustix::net::send(stream, bytes, more | SEND_NO_SIGNAL).map_err(io::Error::from);
    stream.try_io(Interest::WRITABLE, send)
}

/// Sends until the socket is full or fails, and returns the number of bytes sent. The data is sent in slices so that
/// the kernel can process the peer's TCP acknowledgments between system calls.
fn send_until_full(socket: BorrowedFd<'_>, bytes: &[u8]) -> usize {
    let mut sent = 0;
    for slice in bytes.chunks(MAX_MEMORY_BYTES_BEFORE_YIELD) {
        let more = if sent + slice.len() < bytes.len() {
            SEND_MORE
        } else {
            SendFlags::empty()
        };
        let written = rustix::net::send(socket, slice, more | SEND_NO_SIGNAL).unwrap_or(0);
        sent += written;
        if written < slice.len() {
            break;
        }
    }

    sent
}

fn are_files_resident(outgoing: &OutgoingResponse, service: &impl Service) -> bool {
    outgoing.files.iter().all(|range| {
        service
            .prefetch(&range.file, range.position, range.len)
            .is_none()
    })
}

/// Returns the response as one buffer with its file ranges copied in. Returns `None` if a file cannot be read; the
/// error is reported later, when that range is sent.
fn inline_file_ranges(outgoing: &OutgoingResponse) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(outgoing.wire_len());
    let mut copied_end = 0;

    for range in &outgoing.files {
        bytes.extend_from_slice(&outgoing.bytes[copied_end..range.insert_at]);
        copied_end = range.insert_at;

        let start = bytes.len();
        bytes.resize(start + range.len, 0);
        read_exact_at(&*range.file, range.position, &mut bytes[start..])?;
    }

    bytes.extend_from_slice(&outgoing.bytes[copied_end..]);
    Some(bytes)
}

/// Fills `buffer` from `position` in `file`. Returns `None` if the file ends first or cannot be read.
fn read_exact_at(file: &dyn SendFile, position: u64, buffer: &mut [u8]) -> Option<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(position + filled as u64, &mut buffer[filled..]) {
            Ok(0) | Err(_) => return None,
            Ok(read) => filled += read,
        }
    }

    Some(())
}

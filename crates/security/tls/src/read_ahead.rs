//! A socket wrapper below the TLS layer that reads ahead. rustls reads only 4 KiB at a time, and one system call per
//! read would cost more than decrypting the data. This wrapper therefore reads larger amounts, into a buffer shared by
//! all connections of a thread.
//!
//! Bytes that rustls has not consumed yet are kept in a per-connection buffer. rustls consumes them right away, so an
//! idle connection holds no buffer.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The size of one read from the socket, which is about two TLS records. Larger reads would save little, and a
/// connection that has paused reading would have to keep the extra data in memory.
const READ_BYTES: usize = 32 * 1024;

thread_local! {
    /// Scratch buffer, used by one connection at a time and only within one call.
    static READ_SCRATCH_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A socket that reads ahead.
#[derive(Debug)]
pub struct ReadAheadSocket {
    stream: TcpStream,
    /// Read-ahead buffer. The bytes from the read position on have not been consumed yet.
    buffer: Vec<u8>,
    read_pos: usize,
    /// The read position in the current TLS record, used to read one record at a time. It is `Some` only during the
    /// handshake of a connection that may switch to kernel TLS.
    record: Option<RecordCursor>,
}

/// Length of a TLS record header. Its last two bytes are the length of the body.
const HEADER_BYTES: usize = 5;

/// The read position within a TLS record.
#[derive(Debug, Default)]
struct RecordCursor {
    header: [u8; HEADER_BYTES],
    read: usize,
}

impl RecordCursor {
    /// Returns the number of unread bytes in the record's header or, once the header has been read, in the record's
    /// body.
    fn remaining(&self) -> usize {
        if self.read < HEADER_BYTES {
            return HEADER_BYTES - self.read;
        }

        let body_bytes = usize::from(u16::from_be_bytes([self.header[3], self.header[4]]));
        HEADER_BYTES + body_bytes - self.read
    }

    /// Reads from `stream`, but never past the end of the current record's header or body.
    fn poll_read(
        &mut self,
        stream: &mut TcpStream,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.remaining() == 0 {
            // End of a TLS record: yield here. rustls keeps reading as long as data is available, and yielding lets it
            // notice that the handshake is complete before it reads further.
            self.read = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let limit = self.remaining().min(to.remaining());
        let mut part = ReadBuf::new(to.initialize_unfilled_to(limit));
        ready!(Pin::new(stream).poll_read(cx, &mut part))?;

        let bytes_read = part.filled().len();
        if self.read < HEADER_BYTES {
            self.header[self.read..self.read + bytes_read].copy_from_slice(part.filled());
        }
        self.read += bytes_read;
        to.advance(bytes_read);
        Poll::Ready(Ok(()))
    }
}

impl ReadAheadSocket {
    pub(crate) fn new(stream: TcpStream) -> ReadAheadSocket {
        ReadAheadSocket {
            stream,
            buffer: Vec::new(),
            read_pos: 0,
            record: None,
        }
    }

    /// Creates a socket that reads one TLS record at a time instead of reading ahead. This leaves any requests that
    /// follow the handshake in the kernel's socket buffer, which is required for switching to kernel TLS.
    #[must_use]
    pub fn reading_one_record_at_a_time(stream: TcpStream) -> ReadAheadSocket {
        ReadAheadSocket {
            record: Some(RecordCursor::default()),
            ..ReadAheadSocket::new(stream)
        }
    }

    /// Stops reading one TLS record at a time and starts reading ahead. Returns whether the bytes read so far end at a
    /// record boundary.
    pub fn enable_read_ahead(&mut self) -> bool {
        self.record
            .take()
            .is_some_and(|record| record.read == 0 || record.remaining() == 0)
    }

    /// Returns the socket, and discards any bytes that were read ahead.
    #[must_use]
    pub fn into_socket(self) -> TcpStream {
        self.stream
    }

    /// Returns the underlying socket.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        &self.stream
    }

    fn read_buffered(&mut self, buffer: &mut ReadBuf<'_>) {
        let count = buffer.remaining().min(self.buffer.len() - self.read_pos);
        buffer.put_slice(&self.buffer[self.read_pos..self.read_pos + count]);
        self.read_pos += count;

        if self.read_pos == self.buffer.len() {
            self.buffer = Vec::new();
            self.read_pos = 0;
        }
    }
}

impl AsyncRead for ReadAheadSocket {
    /// Returns the bytes that were read ahead, if any. Otherwise reads a large block from the socket, and keeps what
    /// does not fit into `buffer`.
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(record) = &mut this.record {
            return record.poll_read(&mut this.stream, cx, buffer);
        }

        if !this.buffer.is_empty() {
            this.read_buffered(buffer);
            return Poll::Ready(Ok(()));
        }

        READ_SCRATCH_BUFFER.with_borrow_mut(|shared| {
            shared.resize(READ_BYTES, 0);
            let mut read = ReadBuf::new(shared);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut read))?;

            let count = read.filled().len().min(buffer.remaining());
            let (requested, read_ahead) = read.filled().split_at(count);
            buffer.put_slice(requested);
            this.buffer.extend_from_slice(read_ahead);
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for ReadAheadSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

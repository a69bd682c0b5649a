//! The socket of a channel, with or without TLS.

use bytes::buf::Limit;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

#[derive(Debug)]
pub(crate) enum Socket {
    Plain(TcpStream),
    /// Boxed so that it does not enlarge every plaintext connection.
    #[cfg(feature = "tls")]
    Tls(Box<tls::TlsSocket>),
}

impl Socket {
    pub(crate) fn tcp(&self) -> &TcpStream {
        match self {
            Socket::Plain(stream) => stream,
            #[cfg(feature = "tls")]
            Socket::Tls(stream) => stream.get_ref().0.socket(),
        }
    }

    /// Returns whether TLS records are buffered that the kernel has not accepted yet.
    pub(crate) fn has_buffered_output(&self) -> bool {
        match self {
            Socket::Plain(_) => false,
            #[cfg(feature = "tls")]
            Socket::Tls(stream) => stream.get_ref().1.wants_write(),
        }
    }

    /// Ends the outgoing stream, and sends TLS's close_notify if the kernel accepts it immediately.
    pub(crate) fn shut_down(&mut self, cx: &mut Context<'_>) {
        // A peer that misses this still sees the socket close.
        let _outcome = match self {
            Socket::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            #[cfg(feature = "tls")]
            Socket::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        };
    }

    /// Passes the buffered TLS records to the kernel.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Socket::Plain(stream) => Pin::new(stream).poll_flush(cx),
            #[cfg(feature = "tls")]
            Socket::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    /// Writes as much of `slices` as possible. With TLS, it first waits until the records of earlier writes are sent.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_flush(cx))?;

        match (self, slices) {
            // For a single buffer, send(2) is cheaper than writev(2).
            (Socket::Plain(stream), [only]) => Pin::new(stream).poll_write(cx, only),
            (Socket::Plain(stream), _) => Pin::new(stream).poll_write_vectored(cx, slices),
            #[cfg(feature = "tls")]
            (Socket::Tls(stream), _) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    /// Returns `Pending` if a read would certainly find nothing, so that the caller need not allocate a buffer for it.
    pub(crate) fn poll_may_read(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Socket::Plain(stream) => stream.poll_read_ready(cx),
            // Only a read reveals the data that the TLS layer has buffered.
            #[cfg(feature = "tls")]
            Socket::Tls(_) => Poll::Ready(Ok(())),
        }
    }

    /// Reads the available bytes into `space`. Returns their number, which is 0 at the end of the stream.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        space: &mut Limit<&mut Vec<u8>>,
    ) -> Poll<io::Result<usize>> {
        match self {
            // After a short read, `read_buf` treats the socket as drained, which saves a system call.
            Socket::Plain(stream) => pin!(stream.read_buf(space)).poll(cx),
            #[cfg(feature = "tls")]
            Socket::Tls(stream) => poll_read_records(stream, cx, space),
        }
    }
}

/// Reads until `space` is full or no data is left, because TLS yields one record at a time.
#[cfg(feature = "tls")]
fn poll_read_records(
    stream: &mut tls::TlsSocket,
    cx: &mut Context<'_>,
    space: &mut Limit<&mut Vec<u8>>,
) -> Poll<io::Result<usize>> {
    let mut total_bytes = 0;

    while bytes::BufMut::has_remaining_mut(space) {
        let read = pin!(stream.read_buf(space)).poll(cx);
        if let Poll::Ready(Ok(bytes @ 1..)) = read {
            total_bytes += bytes;
            continue;
        }

        // Return the bytes first. The next read reports the end or the error again.
        if total_bytes > 0 {
            break;
        }

        return match read {
            // A close without close_notify is harmless, because a frame's size prefix reveals a truncation.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(0))
            }
            nothing => nothing,
        };
    }

    Poll::Ready(Ok(total_bytes))
}

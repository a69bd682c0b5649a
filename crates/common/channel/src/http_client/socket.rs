//! The socket of an HTTP connection, which fails when its transfer stalls and not when it is slow.
//!
//! Watching the socket covers every phase of a request: the upload, the wait for the headers, and the response body. It
//! also closes a pooled connection that has been idle for as long.

use crate::progress::unacknowledged_bytes;
use hyper_util::client::legacy::connect::{Connected, Connection};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tls::TlsSocket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant, Sleep};
use tokio_util::either::Either;

/// How long a connection is silent before the first keepalive probe, and the interval between the probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How often the send buffer is sampled during one stall timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;

type Stream = Either<TcpStream, Box<TlsSocket>>;

/// Makes the kernel fail `socket` if its peer has disappeared without closing it.
pub(super) fn enable_keepalive(socket: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL);

    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

pub(super) struct HttpSocket {
    stream: Stream,
    stall_timer: Option<StallTimer>,
}

impl HttpSocket {
    pub(super) fn new(stream: Stream, stall_timeout: Option<Duration>) -> HttpSocket {
        HttpSocket {
            stream,
            stall_timer: stall_timeout.map(StallTimer::new),
        }
    }

    /// Passes on the outcome of an operation, or fails it if it is blocked and the connection has stalled.
    fn watch<T>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Some(timer) = &mut self.stall_timer else {
            return outcome;
        };
        if outcome.is_ready() {
            timer.on_progress();
            return outcome;
        }

        let tcp = match &self.stream {
            Either::Left(tcp) => tcp,
            Either::Right(tls) => tls.get_ref().0.socket(),
        };
        timer.poll_stall(cx, || unacknowledged_bytes(tcp)).map(Err)
    }
}

impl Connection for HttpSocket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for HttpSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Some servers close without TLS's close_notify. HTTP's own framing shows whether the body is complete.
        let read = Pin::new(&mut self.stream)
            .poll_read(cx, buffer)
            .map(|read| match read {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                read => read,
            });

        self.watch(cx, read)
    }
}

impl AsyncWrite for HttpSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A completed flush is no progress, because hyper flushes whenever it is polled.
        match Pin::new(&mut self.stream).poll_flush(cx) {
            Poll::Pending => self.watch(cx, Poll::Pending),
            flushed => flushed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.watch(cx, closed)
    }
}

/// Measures the time since a connection last made progress.
struct StallTimer {
    timeout: Duration,
    last_progress_at: Instant,
    /// The bytes in the send buffer at the last check.
    unacknowledged_bytes: u64,
    next_check: Pin<Box<Sleep>>,
}

impl StallTimer {
    fn new(timeout: Duration) -> StallTimer {
        StallTimer {
            timeout,
            last_progress_at: Instant::now(),
            unacknowledged_bytes: 0,
            next_check: Box::pin(tokio::time::sleep(timeout / CHECKS_PER_TIMEOUT)),
        }
    }

    fn on_progress(&mut self) {
        self.last_progress_at = Instant::now();
    }

    /// Returns an error once there has been no progress for the timeout.
    fn poll_stall(
        &mut self,
        cx: &mut Context<'_>,
        unacknowledged_bytes: impl Fn() -> u64,
    ) -> Poll<io::Error> {
        loop {
            ready!(self.next_check.as_mut().poll(cx));

            // The kernel buffers megabytes of an upload, which a slow link can take minutes to send.
            let remaining_bytes = unacknowledged_bytes();
            if remaining_bytes != self.unacknowledged_bytes {
                self.unacknowledged_bytes = remaining_bytes;
                self.on_progress();
            }

            if self.last_progress_at.elapsed() >= self.timeout {
                let reason = format!("timed out after {:?} without progress", self.timeout);
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, reason));
            }

            let next_check = Instant::now() + self.timeout / CHECKS_PER_TIMEOUT;
            self.next_check.as_mut().reset(next_check);
        }
    }
}

#[cfg(test)]
mod tests;

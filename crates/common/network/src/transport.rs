//! A connection's socket, with or without TLS.
//!
//! Plaintext connections must have no overhead compared with a bare socket. The transport is therefore an enum, and
//! each method matches on it and calls the socket directly in the plaintext case.

mod kernel_tls;

pub(crate) use kernel_tls::{KernelTls, KeyLimitReached};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tls::{ReadAheadSocket, TlsServer, peer_certificate};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

/// A socket and its encryption mode.
#[derive(Debug)]
pub(crate) enum Transport {
    /// No encryption.
    Plain(TcpStream),
    /// TLS in user space. Boxed so that it does not enlarge every plaintext connection.
    Tls(Box<TlsStream<ReadAheadSocket>>),
    /// Kernel TLS: this process reads and writes plaintext, and the kernel encrypts it.
    KernelTls(Box<KernelTls>),
}

impl Transport {
    /// Runs the server side of the TLS handshake, and then switches to kernel TLS if that is enabled and available.
    pub(crate) async fn accept_tls(server: &TlsServer, socket: TcpStream) -> io::Result<Transport> {
        if !server.prefers_kernel_tls() {
            let stream = server.accept(socket).await?;
            return Ok(Transport::Tls(Box::new(stream)));
        }

        let socket = ReadAheadSocket::reading_one_record_at_a_time(socket);
        let mut stream = server.handshake(socket).await?;

        // The kernel can take over only if this process has read nothing that follows the handshake.
        let (socket, connection) = stream.get_mut();
        let buffered = connection.process_new_packets().map_err(io::Error::other)?;
        let is_at_record_boundary = socket.enable_read_ahead();
        let can_hand_over = is_at_record_boundary && buffered.plaintext_bytes_to_read() == 0;

        if can_hand_over && kernel_tls::try_enable_kernel_tls(socket.socket()) {
            let (socket, connection) = stream.into_inner();
            let tls = KernelTls::from_handshake(socket, connection)?;
            return Ok(Transport::KernelTls(Box::new(tls)));
        }

        Ok(Transport::Tls(Box::new(TlsStream::Server(stream))))
    }

    /// Returns the underlying socket.
    pub(crate) fn socket(&self) -> &TcpStream {
        match self {
            Transport::Plain(stream) => stream,
            Transport::Tls(stream) => stream.get_ref().0.socket(),
            Transport::KernelTls(tls) => &tls.socket,
        }
    }

    /// Returns the certificate that the peer presented.
    pub(crate) fn peer_certificate(&self) -> Option<Arc<[u8]>> {
        match self {
            Transport::Plain(_) => None,
            Transport::Tls(stream) => peer_certificate(stream.get_ref().1),
            Transport::KernelTls(tls) => tls.peer_certificate.clone(),
        }
    }

    /// Returns whether TLS records are buffered that the socket has not accepted yet.
    pub(crate) fn has_buffered_output(&self) -> bool {
        match self {
            Transport::Plain(_) | Transport::KernelTls(_) => false,
            Transport::Tls(stream) => stream.get_ref().1.wants_write(),
        }
    }

    /// Sends TLS's close_notify if the socket accepts it immediately.
    pub(crate) fn send_close_notify(&mut self, cx: &mut Context<'_>) {
        match self {
            Transport::Plain(_) => {}
            // Ignore failures: a peer that does not receive close_notify still sees the socket close.
            Transport::Tls(stream) => drop(Pin::new(&mut **stream).poll_shutdown(cx)),
            Transport::KernelTls(tls) => tls.send_close_notify(),
        }
    }

    /// Flushes the buffered TLS records.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Transport::Plain(_) | Transport::KernelTls(_) => Poll::Ready(Ok(())),
            Transport::Tls(stream) => Pin::new(&mut **stream).poll_flush(cx),
        }
    }

    /// Writes as much of `slices` as possible without blocking. With TLS, encrypted records that do not fit in the
    /// socket are buffered, and further writes are not accepted until those records have been sent.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Transport::Tls(stream) = self {
            let mut stream = Pin::new(&mut **stream);
            ready!(stream.as_mut().poll_flush(cx))?;
            return stream.poll_write_vectored(cx, slices);
        }

        let stream = self.socket();
        loop {
            ready!(stream.poll_write_ready(cx))?;

            // For a single buffer, send(2) is cheaper than writev(2).
            let written = if let [single] = slices {
                stream.try_write(single)
            } else {
                stream.try_write_vectored(slices)
            };

            match written {
                // The failed write has cleared the socket's readiness, so the next iteration registers the waker.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }
}

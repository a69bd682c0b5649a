//! A client connection, with or without TLS.

use crate::connections::Connection;
use network::TlsServer;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;

/// The byte stream of an accepted connection. It reports blocked writes to the listener, which closes the connection if
/// writes stay blocked for too long.
pub struct ConnectionStream {
    transport: Either<TcpStream, Box<network::TlsSocket>>,
    connection: Connection,
}

impl ConnectionStream {
    pub(crate) fn new(socket: TcpStream, connection: Connection) -> ConnectionStream {
        ConnectionStream {
            transport: Either::Left(socket),
            connection,
        }
    }

    /// Returns the connection's state.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Runs the TLS handshake, unless the stream already uses TLS.
    ///
    /// # Errors
    /// Fails if the handshake fails.
    pub async fn upgrade_to_tls(self, tls: &TlsServer) -> io::Result<ConnectionStream> {
        let Either::Left(socket) = self.transport else {
            return Ok(self);
        };
        tls.reload_if_changed();
        Ok(ConnectionStream {
            transport: Either::Right(Box::new(tls.accept(socket).await?)),
            connection: self.connection,
        })
    }

    fn track_write<T>(&self, write: Poll<T>) -> Poll<T> {
        self.connection.record_write(write.is_pending());
        write
    }
}

impl AsyncRead for ConnectionStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ConnectionStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = match &mut self.transport {
            Either::Left(socket) => Pin::new(socket).poll_write_vectored(cx, slices),
            Either::Right(socket) => Pin::new(socket).poll_write_vectored(cx, slices),
        };
        self.track_write(write)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.transport).poll_flush(cx);
        self.track_write(flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shutdown = Pin::new(&mut self.transport).poll_shutdown(cx);
        self.track_write(shutdown)
    }
}

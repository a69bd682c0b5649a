//! A connection, with or without TLS: one type, so that the code of HTTP is there once.

use network::{TlsServer, TlsSocket};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A connection to a client.
pub enum Stream {
    /// In clear text.
    Plain(TcpStream),
    /// Encrypted.
    Tls(Box<TlsSocket>),
}

impl Stream {
    /// Goes on with TLS.
    ///
    /// # Errors
    /// When the client does not.
    pub async fn secured(self, tls: Arc<TlsServer>) -> io::Result<Stream> {
        match self {
            Stream::Plain(stream) => Stream::begin(stream, Some(tls)).await,
            Stream::Tls(_) => Ok(self),
        }
    }

    /// Begins TLS, where the listener has it.
    ///
    /// # Errors
    /// When the client has gone, or does not speak it.
    pub async fn begin(stream: TcpStream, tls: Option<Arc<TlsServer>>) -> io::Result<Stream> {
        // A piece of an answer would wait until the client has confirmed the one before it.
        stream.set_nodelay(true)?;
        match tls {
            None => Ok(Stream::Plain(stream)),
            Some(tls) => {
                // To look costs nothing beside a handshake.
                tls.refresh();
                Ok(Stream::Tls(Box::new(tls.accept(stream).await?)))
            }
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Stream::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Stream::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

//! A connection's socket, with or without TLS on it.
//!
//! A plain one must cost no more than a socket: it is matched here, and its calls are the socket's own.

pub(crate) mod tls;

use crate::transport::tls::{Below, KernelTls, certificate_of};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

/// A socket.
#[derive(Debug)]
pub(crate) enum Transport {
    /// Bytes as they are.
    Plain(TcpStream),
    /// Records of TLS. Boxed, since what every plain connection is made of would grow by it.
    Tls(Box<TlsStream<Below>>),
    /// Bytes as they are, which the kernel turns into records of TLS.
    Kernel(Box<KernelTls>),
}

impl Transport {
    /// The socket below.
    pub(crate) fn socket(&self) -> &TcpStream {
        match self {
            Transport::Plain(stream) => stream,
            Transport::Tls(stream) => stream.get_ref().0.socket(),
            Transport::Kernel(tls) => &tls.socket,
        }
    }

    /// The certificate that the other side has shown.
    pub(crate) fn certificate(&self) -> Option<Arc<[u8]>> {
        match self {
            Transport::Plain(_) => None,
            Transport::Tls(stream) => certificate_of(stream.get_ref().1),
            Transport::Kernel(tls) => tls.certificate.clone(),
        }
    }

    /// Whether records wait here that the socket has not taken.
    pub(crate) fn holds_back(&self) -> bool {
        match self {
            Transport::Plain(_) | Transport::Kernel(_) => false,
            Transport::Tls(stream) => stream.get_ref().1.wants_write(),
        }
    }

    /// Says that nothing more will be sent, as far as the socket takes it now.
    pub(crate) fn say_goodbye(&mut self, cx: &mut Context<'_>) {
        match self {
            Transport::Plain(_) => {}
            // A peer that does not hear it sees the socket close.
            Transport::Tls(stream) => drop(Pin::new(&mut **stream).poll_shutdown(cx)),
            Transport::Kernel(tls) => tls.say_goodbye(),
        }
    }

    /// Passes on the records that wait here.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Transport::Plain(_) | Transport::Kernel(_) => Poll::Ready(Ok(())),
            Transport::Tls(stream) => Pin::new(&mut **stream).poll_flush(cx),
        }
    }

    /// Sends as much as is taken at once. With TLS, records that the socket does not take wait here, and nothing more
    /// is taken before they are gone.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if let Transport::Tls(stream) = self {
            let mut stream = Pin::new(&mut **stream);
            ready!(stream.as_mut().poll_flush(cx))?;
            return stream.poll_write_vectored(cx, slices);
        }
        let stream = self.socket();
        loop {
            ready!(stream.poll_write_ready(cx))?;
            match stream.try_write_vectored(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }
}

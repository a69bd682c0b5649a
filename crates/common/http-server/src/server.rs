//! Serves HTTP/1.1 on the connections of a listener.

use crate::body::{Body, Sent};
use crate::connections::{Connection, Limits};
use crate::listener::Listener;
use crate::memory::{MemoryBudget, Reservation};
use crate::request::Request;
use crate::response::{Answer, Response};
use crate::stream::Stream;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::ORIGIN;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// The maximum size of a request line and its headers.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// How long input is discarded before a connection is closed. Closing with unread input would reset the connection,
/// and the client would not see why its request was rejected.
const LINGER: Duration = Duration::from_secs(5);
/// Smaller responses fit a socket's send buffer, so they are not charged to the memory budget.
const CHARGED_RESPONSE_BYTES_MIN: usize = 16 << 10;

struct Server<H> {
    handler: H,
    memory: Arc<MemoryBudget>,
    /// Whether the `Host` header may name another machine.
    allows_any_host: bool,
    is_secure: bool,
}

/// Passes every request to `handler`. Returns only if the listener cannot be used. Must run inside a `LocalSet`.
pub async fn serve<F: Future<Output: Into<Answer>> + 'static>(
    listener: Listener,
    handler: impl Fn(Request) -> F + 'static,
) -> io::Error {
    let (tls, memory) = (listener.tls.clone(), Arc::clone(&listener.limits.memory));
    let server = Server { handler, memory, allows_any_host: listener.allows_any_host, is_secure: tls.is_some() };
    let server = Rc::new(server);
    let serve_client = async move |mut stream: Stream| {
        if let Some(tls) = tls {
            stream = stream.secured(&tls).await?;
        }
        let connection = stream.connection().clone();
        server.serve(&mut stream, connection).await.map_err(io::Error::other)?;
        tokio::time::timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await?.map(drop)
    };
    listener.accept_all(move |stream| serve_client.clone()(stream)).await
}

/// Serves one local client over any transport, such as a buffer in a fuzz target.
///
/// # Errors
/// Fails if the transport does, or if the client does not speak HTTP/1.1.
pub async fn serve_connection<F: Future<Output: Into<Answer>> + 'static>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    handler: impl Fn(Request) -> F + 'static,
) -> Result<(), hyper::Error> {
    let server = Server { handler, memory: Limits::default().memory, allows_any_host: false, is_secure: false };
    server.serve(stream, Connection::new(Ipv4Addr::LOCALHOST.into(), Weak::new())).await
}

impl<F: Future<Output: Into<Answer>>, H: Fn(Request) -> F> Server<H> {
    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin, connection: Connection) -> hyper::Result<()> {
        let connection = &connection;
        let service = service_fn(move |request| async move {
            Ok::<_, Infallible>(match connection.start_work() {
                Ok(busy) => self.respond(request, connection).await.map(|body| Sent::new(body, Some(busy))),
                Err(rejected) => {
                    Answer::from(Response::from(rejected)).into_hyper(None).map(|body| Sent::new(body, None))
                }
            })
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        // The listener enforces the deadline for headers.
        builder.header_read_timeout(None).max_buf_size(HEADER_BYTES_MAX);
        builder.serve_connection(TokioIo::new(stream), service).await
    }

    async fn respond(&self, request: hyper::Request<Incoming>, connection: &Connection) -> hyper::Response<Body> {
        let request = Request::new(request, connection.clone(), Arc::clone(&self.memory), self.is_secure);
        let (origin, memory) = (request.headers.get(ORIGIN).cloned(), Rc::clone(&request.memory));
        let answer: Answer = match request.is_proper(self.allows_any_host) {
            true => (self.handler)(request).await.into(),
            false => Response::text(403, "this listener only accepts the host names localhost and 127.0.0.1").into(),
        };
        answer.into_hyper(origin).map(|body| match (body, Rc::into_inner(memory)) {
            (Body::Whole(bytes), Some(memory)) if bytes.len() >= CHARGED_RESPONSE_BYTES_MIN => {
                let mut memory = memory.into_inner();
                memory.set(bytes.len());
                Body::Whole(Bytes::from_owner(Charged { bytes, _memory: memory }))
            }
            (body, _) => body,
        })
    }
}

/// A response body that counts against the memory budget until it has been written.
struct Charged {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

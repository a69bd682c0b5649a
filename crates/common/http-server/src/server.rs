//! Serves HTTP/1.1 on the connections of a listener.

use crate::body::{Body, MAX_QUEUED_CHUNKS};
use crate::connections::{BusyGuard, Connection, ListenerLimits};
use crate::limit_error::LimitError;
use crate::listener::Listener;
use crate::memory::{MemoryBudget, MemoryReservation};
use crate::request::Request;
use crate::response::{Response, ResponseWithHeaders};
use crate::stream::ConnectionStream;
use auth::Secret;
use bytes::Bytes;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::header::ORIGIN;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// The header with which a trusted service sends a request for one of its users, so that ACLs apply to the user's
/// address. The value is that address, a space, and the secret from [`Listener::with_forwarding_secret`].
pub const FORWARDED_FOR_HEADER: &str = "x-thalweg-forwarded-for";

/// The maximum size of a request line and its headers.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// How long input is discarded before a connection is closed. Closing with unread input would reset the connection,
/// and the client would not see why its request was rejected.
const CLOSE_LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum size of a response that counts against the memory budget. Smaller responses are exempt because they fit
/// in the socket's send buffer.
const MIN_BUDGETED_RESPONSE_BYTES: usize = 16 << 10;

/// The fixed amount of memory reserved for a streamed response. It covers the Kafka records that the response's handler
/// has fetched.
const STREAM_BYTES: usize = 1 << 20;

struct Server<H> {
    handler: H,
    memory: Arc<MemoryBudget>,
    /// Whether the `Host` header may name another machine.
    allows_any_host: bool,
    is_secure: bool,
    forwarding_secret: Option<Secret>,
}

/// Passes every request to `handler`. Returns only if the listener cannot be used. Must run inside a `LocalSet`.
pub async fn serve<F: Future<Output: Into<ResponseWithHeaders>> + 'static>(
    listener: Listener,
    handler: impl Fn(Request) -> F + 'static,
) -> io::Error {
    let (tls, memory) = (listener.tls.clone(), Arc::clone(&listener.limits.memory));
    let (allows_any_host, forwarding_secret) =
        (listener.allows_any_host, listener.forwarding_secret.clone());
    let server = Server {
        handler,
        memory,
        allows_any_host,
        is_secure: tls.is_some(),
        forwarding_secret,
    };
    let server = Rc::new(server);
    let serve_client = async move |mut stream: ConnectionStream| {
        if let Some(tls) = tls {
            stream = stream.upgrade_to_tls(&tls).await?;
        }
        let connection = stream.connection().clone();
        server
            .serve(&mut stream, connection)
            .await
            .map_err(io::Error::other)?;
        tokio::time::timeout(
            CLOSE_LINGER_TIMEOUT,
            tokio::io::copy(&mut stream, &mut tokio::io::sink()),
        )
        .await?
        .map(drop)
    };
    listener
        .accept_loop(move |stream| serve_client.clone()(stream))
        .await
}

/// Serves a single connection from a local client over any transport, such as an in-memory buffer in a fuzz target.
///
/// # Errors
/// Fails on a transport error, or if the client does not speak HTTP/1.1.
pub async fn serve_connection<F: Future<Output: Into<ResponseWithHeaders>> + 'static>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    handler: impl Fn(Request) -> F + 'static,
) -> Result<(), hyper::Error> {
    let memory = ListenerLimits::default().memory;
    let server = Server {
        handler,
        memory,
        allows_any_host: false,
        is_secure: false,
        forwarding_secret: None,
    };
    server
        .serve(
            stream,
            Connection::new(Ipv4Addr::LOCALHOST.into(), Weak::new()),
        )
        .await
}

impl<F: Future<Output: Into<ResponseWithHeaders>>, H: Fn(Request) -> F> Server<H> {
    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        connection: Connection,
    ) -> hyper::Result<()> {
        let connection = &connection;
        let service = service_fn(move |request| async move {
            let response = self
                .respond(request, connection)
                .await
                .unwrap_or_else(|rejected| {
                    let response =
                        ResponseWithHeaders::from(Response::from(rejected)).into_hyper(None);
                    response.map(|body| InFlightBody {
                        body,
                        stream_memory: None,
                        _busy_guard: None,
                    })
                });
            Ok::<_, Infallible>(response)
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        // Disable hyper's header timeout, because the listener enforces its own.
        builder
            .header_read_timeout(None)
            .max_buf_size(HEADER_BYTES_MAX);
        builder
            .serve_connection(TokioIo::new(stream), service)
            .await
    }

    /// Returns the address that a request is sent for, or `None` if its [`FORWARDED_FOR_HEADER`] is invalid.
    fn client_ip(&self, request: &Request) -> Option<IpAddr> {
        let Some(forwarded) = request.header(FORWARDED_FOR_HEADER) else {
            return Some(request.client_ip);
        };
        let (address, secret) = forwarded.split_once(' ')?;
        address
            .parse()
            .ok()
            .filter(|_| self.forwarding_secret == Some(Secret::new(secret)))
    }

    async fn respond(
        &self,
        request: hyper::Request<Incoming>,
        connection: &Connection,
    ) -> Result<hyper::Response<InFlightBody>, LimitError> {
        let busy = connection.mark_busy()?;
        let mut request = Request::new(
            request,
            connection.clone(),
            Arc::clone(&self.memory),
            self.is_secure,
        );
        let (origin, memory) = (
            request.headers.get(ORIGIN).cloned(),
            Rc::clone(&request.memory),
        );
        let reply: ResponseWithHeaders = match self.client_ip(&request) {
            _ if !request.has_valid_host_and_origin(self.allows_any_host) => Response::text(
                403,
                "this listener only accepts the host names localhost and 127.0.0.1",
            )
            .into(),
            Some(client_ip) => {
                request.client_ip = client_ip;
                (self.handler)(request).await.into()
            }
            None => {
                Response::text(403, "this client may not send requests for other addresses").into()
            }
        };
        let (head, body) = reply.into_hyper(origin).into_parts();
        let mut memory = memory.borrow().new_empty();
        let (body, stream_memory) = match body {
            Body::Full(bytes) if bytes.len() >= MIN_BUDGETED_RESPONSE_BYTES => {
                memory.force_resize(bytes.len());
                (
                    Body::Full(Bytes::from_owner(BudgetedBytes {
                        bytes,
                        _memory: memory,
                    })),
                    None,
                )
            }
            Body::Full(_) => (body, None),
            Body::Streamed(_) => (body, Some(memory.grow(STREAM_BYTES).map(|()| memory)?)),
        };
        Ok(hyper::Response::from_parts(
            head,
            InFlightBody {
                body,
                stream_memory,
                _busy_guard: Some(busy),
            },
        ))
    }
}

/// A response body that is being sent. Its connection counts as in use until the body is dropped.
struct InFlightBody {
    body: Body,
    /// The memory reserved for a streamed body. The stream is aborted if it needs more than the client's share of the
    /// memory budget.
    stream_memory: Option<MemoryReservation>,
    _busy_guard: Option<BusyGuard>,
}

impl hyper::body::Body for InFlightBody {
    type Data = Bytes;
    type Error = LimitError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, LimitError>>> {
        let Some(Ok(frame)) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        // Estimate the stream's memory use by assuming that all chunks are as large as this one. In addition to the
        // queued chunks, allow for three more: one held by the handler, one for the records it has fetched, and one in
        // the write buffer.
        let bytes = STREAM_BYTES + (MAX_QUEUED_CHUNKS + 3) * frame.data_ref().map_or(0, Bytes::len);
        Poll::Ready(Some(
            self.stream_memory
                .as_mut()
                .map_or(Ok(()), |memory| memory.grow_to(bytes))
                .map(|()| frame),
        ))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response body that counts against the memory budget until it has been written.
struct BudgetedBytes {
    bytes: Bytes,
    _memory: MemoryReservation,
}

impl AsRef<[u8]> for BudgetedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

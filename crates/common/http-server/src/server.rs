//! Serves HTTP/1.1 on the connections of a listener.

use crate::body::MAX_QUEUED_CHUNKS;
use crate::connections::{BusyGuard, Connection, ListenerLimits};
use crate::limit_error::LimitError;
use crate::listener::Listener;
use crate::memory::{MemoryBudget, MemoryReservation};
use crate::request::Request;
use crate::response::{EVENT_STREAM_CONTENT_TYPE, Response};
use crate::stream::ConnectionStream;
use auth::Secret;
use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use network::TlsServer;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tower_service::Service;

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

struct Server {
    router: Router,
    memory: Arc<MemoryBudget>,
    /// Whether the `Host` header may name another machine.
    allows_any_host: bool,
    is_secure: bool,
    forwarding_secret: Option<Secret>,
}

/// Passes every request to `router`. Returns only if the listener cannot be used.
///
/// Must run inside a `LocalSet`. All handlers run on its thread, so they can call `spawn_local`.
pub async fn serve(listener: Listener, router: Router) -> io::Error {
    let tls = listener.tls.clone();
    let server = Rc::new(Server {
        // Without this call, axum would convert a handler to a service for each request.
        router: router.with_state(()),
        memory: Arc::clone(&listener.limits.memory),
        allows_any_host: listener.allows_any_host,
        is_secure: tls.is_some(),
        forwarding_secret: listener.forwarding_secret.clone(),
    });

    listener
        .accept_loop(move |stream| serve_client(Rc::clone(&server), tls.clone(), stream))
        .await
}

/// Serves the requests of one connection, after its TLS handshake if there is one, and closes it gracefully.
async fn serve_client(
    server: Rc<Server>,
    tls: Option<Arc<TlsServer>>,
    mut stream: ConnectionStream,
) -> io::Result<()> {
    if let Some(tls) = tls {
        stream = stream.upgrade_to_tls(&tls).await?;
    }

    let connection = stream.connection().clone();
    server
        .serve(&mut stream, connection)
        .await
        .map_err(io::Error::other)?;

    // Closing with unread input would reset the connection, and the client would not see why its request was
    // rejected.
    let mut sink = tokio::io::sink();
    let discard_input = tokio::io::copy(&mut stream, &mut sink);
    tokio::time::timeout(CLOSE_LINGER_TIMEOUT, discard_input)
        .await?
        .map(drop)
}

/// Serves a single connection from a local client over any transport, such as an in-memory buffer in a fuzz target.
///
/// # Errors
/// Fails on a transport error, or if the client does not speak HTTP/1.1.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
) -> Result<(), hyper::Error> {
    let memory = ListenerLimits::default().memory;
    let server = Server {
        router,
        memory,
        allows_any_host: false,
        is_secure: false,
        forwarding_secret: None,
    };

    let connection = Connection::new(Ipv4Addr::LOCALHOST.into(), Weak::new());
    server.serve(stream, connection).await
}

impl Server {
    /// Responds to the HTTP/1 requests on `stream` until it closes.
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
                .unwrap_or_else(rejection_response);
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
    fn client_ip(&self, headers: &HeaderMap, connection: &Connection) -> Option<IpAddr> {
        let forwarded = headers.get(FORWARDED_FOR_HEADER).map(HeaderValue::to_str);
        let Some(Ok(forwarded)) = forwarded else {
            return Some(connection.address());
        };

        let (address, secret) = forwarded.split_once(' ')?;
        if self.forwarding_secret != Some(Secret::new(secret)) {
            return None;
        }

        address.parse().ok()
    }

    /// Routes a request if its host and its forwarded address are acceptable. The response keeps the connection busy,
    /// and counts toward the memory budget, until it has been sent.
    async fn respond(
        &self,
        request: hyper::Request<Incoming>,
        connection: &Connection,
    ) -> Result<hyper::Response<InFlightBody>, LimitError> {
        let busy = connection.mark_busy()?;

        let (mut head, body) = request.into_parts();
        let origin = head.headers.get(header::ORIGIN).cloned();
        let client_ip = self.client_ip(&head.headers, connection);
        let request = Request::new(
            &head,
            body,
            connection,
            client_ip.unwrap_or(connection.address()),
            Arc::clone(&self.memory),
            self.is_secure,
        );

        let mut response = if !request.has_valid_host_and_origin(self.allows_any_host) {
            let message = "this listener only accepts the host names localhost and 127.0.0.1";
            Response::text(403, message).into_response()
        } else if client_ip.is_none() {
            let message = "this client may not send requests for other addresses";
            Response::text(403, message).into_response()
        } else {
            // The body is available only through `Request`, so that no extractor can bypass its limits.
            head.extensions.insert(request.clone());
            let routed = hyper::Request::from_parts(head, Body::empty());
            let Ok(response) = self.router.clone().call(routed).await;
            response
        };
        finish_headers(&mut response, origin);

        // Release the request's memory first, so that it does not count against the response.
        let reservation = request.new_reservation();
        drop(request);
        let memory = BodyMemory::reserve(reservation, response.body())?;

        Ok(response.map(|body| InFlightBody {
            body,
            memory,
            _busy_guard: Some(busy),
        }))
    }
}

/// Builds the response to a request that has exceeded a limit.
fn rejection_response(rejected: LimitError) -> hyper::Response<InFlightBody> {
    let mut response = Response::from(rejected).into_response();
    finish_headers(&mut response, None);

    response.map(|body| InFlightBody {
        body,
        memory: BodyMemory::Exempt,
        _busy_guard: None,
    })
}

/// Sets the headers that follow from a response's status and content type. `origin` is that of the request.
fn finish_headers(response: &mut axum::response::Response, origin: Option<HeaderValue>) {
    let status = response.status();
    let headers = response.headers_mut();

    // axum adds this header outside all middleware, so it would reveal routes to a client that failed to authenticate.
    headers.remove(header::ALLOW);

    match status {
        StatusCode::UNAUTHORIZED => {
            let challenge = HeaderValue::from_static("Basic realm=\"Kafka\"");
            headers.entry(header::WWW_AUTHENTICATE).or_insert(challenge);
        }
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        _ => {}
    }

    let content_type = headers.get(header::CONTENT_TYPE);
    if content_type.is_some_and(|value| value == EVENT_STREAM_CONTENT_TYPE) {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(header::VARY, HeaderValue::from_static("origin"));
        // Add a CORS header, because a browser treats a page from another port on this machine as a different origin.
        headers.extend(origin.map(|origin| (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
    }
}

/// A response body that is being sent. Its connection counts as in use until the body is dropped.
struct InFlightBody {
    body: Body,
    memory: BodyMemory,
    _busy_guard: Option<BusyGuard>,
}

/// The memory that a response body counts against its client's share of the budget.
enum BodyMemory {
    /// The body is smaller than [`MIN_BUDGETED_RESPONSE_BYTES`].
    Exempt,
    /// The body is in memory. Its bytes share the reservation, because hyper drops a body before it has written them.
    Buffered(Arc<MemoryReservation>),
    /// The body is a stream, which is aborted if it needs more than the client's share.
    Streamed(MemoryReservation),
}

impl BodyMemory {
    fn reserve(mut reservation: MemoryReservation, body: &Body) -> Result<BodyMemory, LimitError> {
        let Some(bytes) = body.size_hint().exact() else {
            reservation.grow(STREAM_BYTES)?;
            return Ok(BodyMemory::Streamed(reservation));
        };

        let bytes = usize::try_from(bytes).expect("a buffered body fits in memory");
        if bytes < MIN_BUDGETED_RESPONSE_BYTES {
            return Ok(BodyMemory::Exempt);
        }

        reservation.force_resize(bytes);
        Ok(BodyMemory::Buffered(Arc::new(reservation)))
    }

    /// Accounts for a chunk of the body, and returns the bytes to write.
    fn charge(&mut self, bytes: Bytes) -> Result<Bytes, LimitError> {
        match self {
            BodyMemory::Exempt => Ok(bytes),
            BodyMemory::Buffered(reservation) => Ok(Bytes::from_owner(BudgetedBytes {
                bytes,
                _memory: Arc::clone(reservation),
            })),
            BodyMemory::Streamed(reservation) => {
                // Estimate the stream's memory use by assuming that all chunks are as large as this one. In addition to
                // the queued chunks, allow for three more: one held by the handler, one for the records it has fetched,
                // and one in the write buffer.
                reservation.grow_to(STREAM_BYTES + (MAX_QUEUED_CHUNKS + 3) * bytes.len())?;
                Ok(bytes)
            }
        }
    }
}

impl hyper::body::Body for InFlightBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };

        let frame = match frame?.into_data() {
            Ok(bytes) => Frame::data(self.memory.charge(bytes).map_err(axum::Error::new)?),
            Err(trailers) => trailers,
        };
        Poll::Ready(Some(Ok(frame)))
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
    _memory: Arc<MemoryReservation>,
}

impl AsRef<[u8]> for BudgetedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

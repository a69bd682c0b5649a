//! The HTTP/1.1 client for identity providers, schema registries and object stores: `hyper` over this crate's TLS.
//!
//! It never follows a redirect, so only the configured host is contacted.

mod socket;

use crate::dial::{DialOptions, dial};
use crate::name_cache::NameCache;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use socket::{HttpSocket, enable_keepalive};
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tls::TlsClient;
use tokio::time::Instant;
use tokio_util::either::Either;
use tower_service::Service;

/// The minimum rate at which a response body must arrive, so that a server cannot block [`fetch`] indefinitely.
const MIN_BODY_BYTES_PER_SECOND: u32 = 1024;
const MAX_IDLE_CONNECTIONS_PER_HOST: usize = 16;
/// The maximum size of an identity provider's response. A key takes a few hundred bytes.
const MAX_IDP_RESPONSE_BYTES: usize = 1 << 20;

type BoxError = Box<dyn Error + Send + Sync>;

/// The timeouts of an HTTP request. Neither includes the name lookup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpTimeouts {
    /// How long the TCP handshake and the TLS handshake may each take.
    pub(crate) connect: Duration,
    /// How long to wait for more of the response.
    pub(crate) read: Duration,
}

impl Default for HttpTimeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(5),
            read: Duration::from_secs(10),
        }
    }
}

/// The reason why an HTTP request failed. It never contains the request's headers or body.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The URL or a header is invalid.
    #[error("invalid request: {0}")]
    Invalid(#[from] hyper::http::Error),
    /// The URL is not `https://`.
    #[error("invalid URL {0}: expected https://HOST[:PORT]/PATH")]
    NotHttps(String),
    /// No connection could be opened.
    #[error("failed to connect: {}", root_cause(&**.0))]
    Connect(BoxError),
    /// The connection failed, or the response is too large.
    #[error("the request failed: {}", root_cause(&**.0))]
    Transport(BoxError),
    /// The response did not arrive in time.
    #[error("timed out after {} s", .0.as_secs())]
    Timeout(Duration),
    /// The server responded with a status other than 200.
    #[error("the server responded with status {0}")]
    Status(StatusCode),
}

fn root_cause<'e>(error: &'e (dyn Error + 'static)) -> &'e dyn Error {
    error.source().map_or(error, root_cause)
}

/// A client that keeps connections open for later requests. `B` is the type of request bodies.
#[derive(Debug)]
pub struct HttpClient<B>(Client<Connector, B>);

impl<B: Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static> HttpClient<B> {
    /// Creates a client. Without `tls`, requests to `https://` URLs fail.
    ///
    /// A request, or the body of its response, fails once no byte has moved in either direction for `stall_timeout`.
    /// Pass `None` only if the server may stay silent for any time. TCP keepalive then still detects a dead connection.
    #[must_use]
    pub fn new(tls: Option<Arc<TlsClient>>, stall_timeout: Option<Duration>) -> Self {
        Self::with_connector(Connector {
            timeout: HttpTimeouts::default().connect,
            stall_timeout,
            tls,
        })
    }

    fn with_connector(connector: Connector) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        Self(
            builder
                .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS_PER_HOST)
                .build(connector),
        )
    }

    /// Sends a request with an absolute URL, and returns when the response's headers have arrived.
    ///
    /// # Errors
    /// Returns [`HttpError::Connect`] or [`HttpError::Transport`].
    pub async fn send(&self, request: Request<B>) -> Result<Response<Incoming>, HttpError> {
        match self.0.request(request).await {
            Ok(response) => Ok(response),
            Err(error) if error.is_connect() => Err(HttpError::Connect(error.into())),
            Err(error) => Err(HttpError::Transport(error.into())),
        }
    }
}

/// Sends one request on a new connection and returns the response. The response body may be at most `bytes_max` bytes.
/// The request times out if the response stalls for ten seconds.
///
/// # Errors
/// Fails if no complete response arrives. An HTTP error status is not treated as a failure.
pub async fn fetch(
    tls: Option<Arc<TlsClient>>,
    request: Request<String>,
    bytes_max: usize,
) -> Result<Response<Bytes>, HttpError> {
    fetch_with_timeouts(tls, request, bytes_max, HttpTimeouts::default()).await
}

async fn fetch_with_timeouts(
    tls: Option<Arc<TlsClient>>,
    request: Request<String>,
    bytes_max: usize,
    timeouts: HttpTimeouts,
) -> Result<Response<Bytes>, HttpError> {
    // Fill the name cache first, so that a slow lookup does not count against the timeout below.
    let host = request.uri().host().unwrap_or_default();
    NameCache::system()
        .resolve(host)
        .await
        .map_err(|error| HttpError::Connect(error.into()))?;

    let client = HttpClient::with_connector(Connector {
        timeout: timeouts.connect,
        stall_timeout: None,
        tls,
    });
    let head_timeout = timeouts.connect + timeouts.read;
    let Ok(response) = tokio::time::timeout(head_timeout, client.send(request)).await else {
        return Err(HttpError::Timeout(head_timeout));
    };

    let (head, body) = response?.into_parts();
    let body = read_body(Limited::new(body, bytes_max), timeouts.read).await?;
    Ok(Response::from_parts(head, body))
}

/// Reads a whole response body. Fails if it stalls for `timeout`, or falls that far behind the minimum rate.
async fn read_body(mut body: Limited<Incoming>, timeout: Duration) -> Result<Bytes, HttpError> {
    let mut bytes = Vec::new();
    let mut deadline = Instant::now() + timeout;

    loop {
        let frame = match tokio::time::timeout_at(deadline, body.frame()).await {
            Ok(Some(frame)) => frame.map_err(HttpError::Transport)?,
            Ok(None) => return Ok(bytes.into()),
            Err(_) => return Err(HttpError::Timeout(timeout)),
        };

        if let Ok(chunk) = frame.into_data() {
            bytes.extend_from_slice(&chunk);
            let earned = Duration::from_secs(chunk.len() as u64) / MIN_BODY_BYTES_PER_SECOND;
            deadline = (deadline + earned).min(Instant::now() + timeout);
        }
    }
}

/// A form to post to an identity provider.
#[derive(Debug)]
pub struct PostForm<'f> {
    /// The value of the `Authorization` header.
    pub authorization: &'f str,
    /// The URL-encoded fields.
    pub body: &'f str,
}

/// Sends a GET request to an identity provider, or a POST request if `form` is given, and returns the response body.
///
/// # Errors
/// Fails if `url` is not `https://`, or if the provider does not respond with status 200.
pub async fn fetch_from_identity_provider(
    tls: &Arc<TlsClient>,
    url: &str,
    form: Option<PostForm<'_>>,
) -> Result<Bytes, HttpError> {
    fetch_from_identity_provider_with_timeouts(tls, url, form, HttpTimeouts::default()).await
}

pub(crate) async fn fetch_from_identity_provider_with_timeouts(
    tls: &Arc<TlsClient>,
    url: &str,
    form: Option<PostForm<'_>>,
    timeouts: HttpTimeouts,
) -> Result<Bytes, HttpError> {
    if !url.starts_with("https://") {
        return Err(HttpError::NotHttps(url.to_owned()));
    }

    let request = match form {
        None => Request::get(url)
            .header(ACCEPT, "application/json")
            .body(String::new()),
        Some(PostForm {
            authorization,
            body,
        }) => Request::post(url)
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, authorization)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(body.to_owned()),
    };

    let response = fetch_with_timeouts(
        Some(Arc::clone(tls)),
        request?,
        MAX_IDP_RESPONSE_BYTES,
        timeouts,
    )
    .await?;

    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(HttpError::Status(status)),
    }
}

#[derive(Clone, Debug)]
struct Connector {
    timeout: Duration,
    stall_timeout: Option<Duration>,
    tls: Option<Arc<TlsClient>>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<HttpSocket>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}

impl Connector {
    async fn connect(self, url: Uri) -> Result<TokioIo<HttpSocket>, BoxError> {
        let is_https = url.scheme_str() == Some("https");
        let host = url.host().ok_or("the URL has no host")?;
        let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });

        let options = DialOptions::with_timeout(self.timeout);
        let socket = dial(NameCache::system(), (host, port), options).await?;
        enable_keepalive(&socket)?;
        if !is_https {
            let socket = HttpSocket::new(Either::Left(socket), self.stall_timeout);
            return Ok(TokioIo::new(socket));
        }

        let tls = self.tls.ok_or("TLS is not configured for https:// URLs")?;
        let Ok(tls_socket) = tokio::time::timeout(self.timeout, tls.connect(host, socket)).await
        else {
            return Err("the TLS handshake timed out".into());
        };

        let socket = HttpSocket::new(Either::Right(Box::new(tls_socket?)), self.stall_timeout);
        Ok(TokioIo::new(socket))
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, HttpError, HttpTimeouts, fetch, fetch_with_timeouts};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Returns the request that a server receives, and the body that the client decodes from `response`.
    async fn round_trip(
        response: &str,
        bytes_max: usize,
    ) -> (String, Result<bytes::Bytes, HttpError>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
            while !request.ends_with(b"\r\n\r\n") {
                stream.read_buf(&mut request).await.unwrap();
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(request)
                .unwrap()
                .replace(&address.port().to_string(), "PORT")
        };
        let request = hyper::Request::get(format!("http://{address}/keys"))
            .body(String::new())
            .unwrap();
        let (request, response) = tokio::join!(server, fetch(None, request, bytes_max));
        (request, response.map(hyper::Response::into_body))
    }

    #[tokio::test]
    async fn client_round_trip_supports_explicit_port_and_chunked_encoding() {
        let chunked =
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n";
        let (request, body) = round_trip(chunked, 2).await;
        assert_eq!(
            request,
            "GET /keys HTTP/1.1\r\nhost: 127.0.0.1:PORT\r\n\r\n"
        );
        assert_eq!(body.unwrap(), "{}");
    }

    /// Sends a response with 20 chunks of `chunk_bytes`, one every 50 ms, to a client whose read timeout is 500 ms.
    async fn fetch_slow_body(chunk_bytes: usize) -> Result<usize, HttpError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, mut pace) = (
                listener.accept().await?.0,
                tokio::time::interval(Duration::from_millis(50)),
            );
            stream.read_buf(&mut Vec::with_capacity(1024)).await?;
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
                .await?;
            for _ in 0..20 {
                pace.tick().await;
                stream.write_all(&vec![b' '; chunk_bytes]).await?;
            }
            stream.shutdown().await
        });
        let timeouts = HttpTimeouts {
            read: Duration::from_millis(500),
            ..HttpTimeouts::default()
        };
        let request = hyper::Request::get(url).body(String::new()).unwrap();
        fetch_with_timeouts(None, request, 1 << 20, timeouts)
            .await
            .map(|response| response.body().len())
    }

    #[tokio::test]
    async fn slow_response_times_out_only_below_the_minimum_rate() {
        let (slow, too_slow) = tokio::join!(fetch_slow_body(1000), fetch_slow_body(1));
        assert_eq!(slow.unwrap(), 20_000);
        assert!(
            matches!(too_slow, Err(HttpError::Timeout(_))),
            "{too_slow:?}"
        );
    }

    /// Covers attack S31 of `docs/internals/attacks.md`.
    #[tokio::test]
    async fn oversized_or_incomplete_http_response_is_rejected() {
        for response in [
            "HTTP/1.0 200 OK\r\n\r\n{ }",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{",
            "not HTTP",
        ] {
            assert!(
                matches!(
                    round_trip(response, 2).await.1,
                    Err(HttpError::Transport(_))
                ),
                "{response}"
            );
        }
    }
}

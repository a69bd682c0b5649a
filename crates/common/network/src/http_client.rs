//! The HTTP/1.1 client for identity providers, schema registries and object stores: `hyper` over this crate's TLS.
//!
//! It never follows a redirect, so only the configured host is contacted.

use crate::transport::tls::{TlsClient, TlsSocket};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tower_service::Service;

/// How long the TCP and TLS handshakes may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long [`fetch`] may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_IDLE_CONNECTIONS_PER_HOST: usize = 16;
/// The maximum size of an identity provider's response. A key takes a few hundred bytes.
const MAX_IDP_RESPONSE_BYTES: usize = 1 << 20;

type BoxError = Box<dyn Error + Send + Sync>;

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
    #[must_use]
    pub fn new(tls: Option<Arc<TlsClient>>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let mut builder = Client::builder(TokioExecutor::new());
        Self(builder.pool_max_idle_per_host(MAX_IDLE_CONNECTIONS_PER_HOST).build(Connector { tcp, tls }))
    }

    /// Sends a request with an absolute URL, and returns when the response's headers have arrived.
    ///
    /// # Errors
    /// Returns [`HttpError::Connect`] or [`HttpError::Transport`].
    pub async fn send(&self, request: Request<B>) -> Result<Response<Incoming>, HttpError> {
        self.0.request(request).await.map_err(|error| match error.is_connect() {
            true => HttpError::Connect(error.into()),
            false => HttpError::Transport(error.into()),
        })
    }
}

/// Sends one request on a new connection and returns the response. The response body may be at most `bytes_max` bytes,
/// and the whole exchange must finish within ten seconds.
///
/// # Errors
/// Fails if no complete response arrives. An HTTP error status is not treated as a failure.
pub async fn fetch(
    tls: Option<Arc<TlsClient>>,
    request: Request<String>,
    bytes_max: usize,
) -> Result<Response<Bytes>, HttpError> {
    let exchange = async {
        let (head, body) = HttpClient::new(tls).send(request).await?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await.map_err(HttpError::Transport)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    tokio::time::timeout(FETCH_TIMEOUT, exchange).await.map_err(|_| HttpError::Timeout(FETCH_TIMEOUT))?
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
    if !url.starts_with("https://") {
        return Err(HttpError::NotHttps(url.to_owned()));
    }
    let request = match form {
        None => Request::get(url).header(ACCEPT, "application/json").body(String::new()),
        Some(PostForm { authorization, body }) => Request::post(url)
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, authorization)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(body.to_owned()),
    };
    let response = fetch(Some(Arc::clone(tls)), request?, MAX_IDP_RESPONSE_BYTES).await?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(HttpError::Status(status)),
    }
}

#[derive(Clone, Debug)]
struct Connector {
    tcp: HttpConnector,
    tls: Option<Arc<TlsClient>>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<MaybeTlsSocket>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let (connecting, tls) = (self.tcp.call(url.clone()), self.tls.clone());
        let connect = async move {
            let socket = connecting.await?.into_inner();
            if url.scheme_str() != Some("https") {
                return Ok(TokioIo::new(MaybeTlsSocket(Either::Left(socket))));
            }
            let tls = tls.ok_or("TLS is not configured for https:// URLs")?;
            let socket = tls.connect(url.host().unwrap_or_default(), socket).await?;
            Ok(TokioIo::new(MaybeTlsSocket(Either::Right(Box::new(socket)))))
        };
        Box::pin(async move { tokio::time::timeout(CONNECT_TIMEOUT, connect).await? })
    }
}

struct MaybeTlsSocket(Either<TcpStream, Box<TlsSocket>>);

impl Connection for MaybeTlsSocket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for MaybeTlsSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // Some servers close without TLS's close_notify. HTTP's own framing shows whether the body is complete.
        Pin::new(&mut self.0).poll_read(cx, buffer).map(|read| match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        })
    }
}

impl AsyncWrite for MaybeTlsSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::{HttpError, fetch};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Returns the request that a server receives, and the body that the client decodes from `response`.
    async fn round_trip(response: &str, bytes_max: usize) -> (String, Result<bytes::Bytes, HttpError>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
            while !request.ends_with(b"\r\n\r\n") {
                stream.read_buf(&mut request).await.unwrap();
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap().replace(&address.port().to_string(), "PORT")
        };
        let request = hyper::Request::get(format!("http://{address}/keys")).body(String::new()).unwrap();
        let (request, response) = tokio::join!(server, fetch(None, request, bytes_max));
        (request, response.map(hyper::Response::into_body))
    }

    #[tokio::test]
    async fn client_round_trip_supports_explicit_port_and_chunked_encoding() {
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n";
        let (request, body) = round_trip(chunked, 2).await;
        assert_eq!(request, "GET /keys HTTP/1.1\r\nhost: 127.0.0.1:PORT\r\n\r\n");
        assert_eq!(body.unwrap(), "{}");
    }

    /// Covers attack S31 of `docs/internals/attacks.md`.
    #[tokio::test]
    async fn oversized_or_incomplete_http_response_is_rejected() {
        for response in ["HTTP/1.0 200 OK\r\n\r\n{ }", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{", "not HTTP"] {
            assert!(matches!(round_trip(response, 2).await.1, Err(HttpError::Transport(_))), "{response}");
        }
    }
}

//! HTTP to a store, by hyper and the node's own TLS.
//!
//! `object_store` signs requests, understands answers and tries again; this sends them, over connections that are kept
//! for the next request.

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::HOST;
use hyper::http::{HeaderValue, Uri};
use hyper_util::rt::TokioIo;
use network::{TlsClient, TlsSettings};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// How long a connection may take to be made.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the head of an answer may take after the request began: a part of an upload goes before it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Connections to one host that wait for their next request.
const IDLE_MAX: usize = 16;

type Sender = SendRequest<HttpRequestBody>;

/// Makes HTTP clients for `object_store`.
#[derive(Clone, Debug)]
pub(crate) struct Connector(Option<Arc<TlsClient>>);

impl Connector {
    /// For a store at `endpoint`, or at its maker's. The certificates are those that the system trusts, of which it may
    /// have none where the store speaks plain HTTP.
    pub(crate) fn new(endpoint: Option<&str>) -> Result<Connector, String> {
        if endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")) {
            return Ok(Connector(None));
        }
        let settings = TlsSettings::read(&|_| None)?;
        Ok(Connector(Some(Arc::new(TlsClient::new(settings)?))))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Connections { tls: self.0.clone(), idle: Mutex::default() }))
    }
}

/// The connections to a store, by scheme, host and port.
#[derive(Debug)]
struct Connections {
    tls: Option<Arc<TlsClient>>,
    idle: Mutex<BTreeMap<String, Vec<Sender>>>,
}

fn fault(kind: HttpErrorKind) -> impl Fn(Box<dyn std::error::Error + Send + Sync>) -> HttpError {
    move |error| HttpError::new_boxed(kind, error)
}

impl Connections {
    /// A connection that has nothing to do.
    fn take(&self, origin: &str) -> Option<Sender> {
        let mut idle = self.idle.lock();
        let senders = idle.get_mut(origin)?;
        senders.retain(|sender| !sender.is_closed());
        let at = senders.iter().position(SendRequest::is_ready)?;
        Some(senders.swap_remove(at))
    }

    /// Keeps a connection. Its last answer may not have been read yet; it is taken again once it was.
    fn keep(&self, origin: String, sender: Sender) {
        let mut idle = self.idle.lock();
        let senders = idle.entry(origin).or_default();
        senders.retain(|sender| !sender.is_closed());
        if senders.len() < IDLE_MAX {
            senders.push(sender);
        }
    }

    async fn open(&self, uri: &Uri) -> io::Result<Sender> {
        let host = uri.host().ok_or_else(|| io::Error::other("the store's URL names no host"))?;
        let is_secure = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let stream = TcpStream::connect((host.trim_start_matches('[').trim_end_matches(']'), port)).await?;
        stream.set_nodelay(true)?;
        if !is_secure {
            return shake_hands(TokioIo::new(stream)).await;
        }
        let tls = self.tls.as_ref().ok_or_else(|| io::Error::other("a store at an http:// address led to https://"))?;
        shake_hands(TokioIo::new(tls.connect(host, stream).await?)).await
    }
}

async fn shake_hands<S>(stream: S) -> io::Result<Sender>
where
    S: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let (sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection to the object store ended");
        }
    });
    Ok(sender)
}

#[async_trait]
impl HttpService for Connections {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let uri = request.uri().clone();
        let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
        let origin = format!("{}://{authority}", uri.scheme_str().unwrap_or_default());
        let host = HeaderValue::from_str(&authority).map_err(|error| fault(HttpErrorKind::Unknown)(error.into()))?;
        request.headers_mut().entry(HOST).or_insert(host);
        // A server wants the path alone; only a proxy gets the whole URL.
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() =
            path.parse().map_err(|error: hyper::http::uri::InvalidUri| fault(HttpErrorKind::Unknown)(error.into()))?;
        let mut sender = match self.take(&origin) {
            Some(sender) => sender,
            None => {
                let opened = tokio::time::timeout(CONNECT_TIMEOUT, self.open(&uri)).await;
                let opened = opened.map_err(|late| fault(HttpErrorKind::Connect)(late.into()))?;
                opened.map_err(|error| fault(HttpErrorKind::Connect)(error.into()))?
            }
        };
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, sender.send_request(request)).await;
        let answer = answer.map_err(|late| fault(HttpErrorKind::Timeout)(late.into()))?;
        let answer = answer.map_err(|error| {
            // The server may close a connection while a request is on its way: it is sent again.
            let kind = if error.is_canceled() || error.is_closed() {
                HttpErrorKind::Request
            } else {
                HttpErrorKind::Interrupted
            };
            fault(kind)(error.into())
        })?;
        self.keep(origin, sender);
        let (head, body) = answer.into_parts();
        let body = body
            .map_err(|error| fault(HttpErrorKind::Interrupted)(error.into()))
            .map_frame(|frame| frame.map_data(Bytes::from));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

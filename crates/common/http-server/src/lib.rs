//! HTTP/1.1 for what people reach with curl and with clients of other protocols than Kafka's.
//!
//! A service finds out itself who its clients are: [`Request::credentials`]. Where it asks none of them, its listener
//! takes loopback addresses only, unless its operator wants it otherwise. There a request may only name this machine: a
//! web page that is open in a browser here could otherwise send requests too. TLS is that of the brokers' listeners.
//! Connections, headers and bodies have limits.

mod body;
mod connections;
mod listener;
mod service;
mod stream;

use auth::{Credentials, Secret};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use body::Sent;
pub use body::{Body, Sender};
use bytes::Bytes;
use connections::{Activity, Answering, Connections};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::{
    ACCEPT, ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, COOKIE, HOST, HeaderMap,
    HeaderName, HeaderValue, ORIGIN, VARY, WWW_AUTHENTICATE,
};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
pub use listener::{Listener, Protection};
pub use service::Service;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
pub use stream::Stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// So many connections are open at once; others wait to be accepted.
const CONNECTIONS_MAX: usize = 1024;
/// The largest body that is taken as a whole.
const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The content type of server-sent events, which pages of this machine may follow.
pub const EVENTS: &str = "text/event-stream";

/// A request whose body is still to be read.
pub struct Request {
    /// The method, in capitals.
    pub method: String,
    /// The path, still encoded.
    pub path: String,
    /// The part after `?`.
    pub query: String,
    /// Where the client is.
    pub from: IpAddr,
    /// Whether it came over TLS.
    pub is_secure: bool,
    headers: HeaderMap,
    body: Incoming,
}

impl Request {
    /// `Content-Type`.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.header(CONTENT_TYPE.as_str())
    }

    /// `Accept`.
    #[must_use]
    pub fn accept(&self) -> Option<&str> {
        self.header(ACCEPT.as_str())
    }

    /// `Host`.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.header(HOST.as_str())
    }

    /// The last event that a client has seen, when it follows a stream of them again.
    #[must_use]
    pub fn last_event(&self) -> Option<&str> {
        self.header("last-event-id")
    }

    /// The credentials that the request shows. `None` where it has none: some clients send an empty name.
    ///
    /// # Errors
    /// The answer to credentials of another kind, or none that can be read.
    pub fn credentials(&self) -> Result<Option<Credentials>, Response> {
        let Some(header) = self.headers.get(AUTHORIZATION) else { return Ok(None) };
        match header.to_str().ok().and_then(read_credentials) {
            Some(Credentials::Password { user, .. }) if user.is_empty() => Ok(None),
            Some(credentials) => Ok(Some(credentials)),
            None => Err(Response::text(
                401,
                "a name and a password are taken, as `Authorization: Basic ..`, or a token, as `Authorization: Bearer ..`",
            )),
        }
    }

    /// The start of this service's addresses as the client knows them; `listener` where it does not say.
    #[must_use]
    pub fn base(&self, listener: &str) -> String {
        let scheme = if self.is_secure { "https" } else { "http" };
        format!("{scheme}://{}", self.host().unwrap_or(listener))
    }

    /// A header by its name; `None` also when it is not plain text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// A cookie by its name (RFC 6265).
    #[must_use]
    pub fn cookie(&self, name: &str) -> Option<&str> {
        let cookies = self.headers.get_all(COOKIE).into_iter().filter_map(|header| header.to_str().ok());
        let mut pairs = cookies.flat_map(|header| header.split(';')).filter_map(|pair| pair.trim().split_once('='));
        pairs.find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// The whole body.
    ///
    /// # Errors
    /// The answer to a body that is too large or breaks off.
    pub async fn body(&mut self) -> Result<Bytes, Response> {
        if self.body.is_end_stream() {
            return Ok(Bytes::new());
        }
        match Limited::new(&mut self.body, BODY_BYTES_MAX).collect().await {
            Ok(body) => Ok(body.to_bytes()),
            Err(error) => Err(Response::text(413, &format!("the body was not taken: {error}"))),
        }
    }

    /// The next piece of the body, as it comes; `None` at its end.
    ///
    /// # Errors
    /// When the connection breaks off.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        while let Some(frame) = self.body.frame().await {
            match frame.map_err(|error| error.to_string())?.into_data() {
                Ok(data) => return Ok(Some(data)),
                // Trailers say nothing here.
                Err(_) => continue,
            }
        }
        Ok(None)
    }

    /// Whether no page of another machine sent the request. A listener that others may use has names of its own, and a
    /// page that came from there may use it too.
    fn is_proper(&self, is_for_others: bool) -> bool {
        let origin =
            self.header(ORIGIN.as_str()).map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host));
        let is_own = |origin: &str| is_for_others && self.host() == Some(origin);
        (is_for_others || self.host().is_none_or(names_this_machine))
            && origin.is_none_or(|origin| names_this_machine(origin) || is_own(origin))
    }
}

/// Reads `Authorization`: a name and a password (RFC 7617), or a token (RFC 6750).
fn read_credentials(header: &str) -> Option<Credentials> {
    let (scheme, rest) = header.split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return (!rest.is_empty()).then(|| Credentials::Bearer(Secret::new(rest)));
    }
    let decoded = BASE64_STANDARD.decode(rest).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"));
    let text = String::from_utf8(decoded?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some(Credentials::Password { user: user.to_owned(), password: Secret::new(password), is_token: false })
}

/// An answer.
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// `Content-Type`; none for an empty body.
    pub content_type: Option<String>,
    /// The body.
    pub body: Body,
}

impl Response {
    /// A sentence.
    #[must_use]
    pub fn text(status: u16, sentence: &str) -> Response {
        Response { status, content_type: Some("text/plain".to_owned()), body: Body::from(format!("{sentence}\n")) }
    }

    fn into_hyper(self, origin: Option<HeaderValue>) -> hyper::Response<Body> {
        let mut response = hyper::Response::new(self.body);
        *response.status_mut() = hyper::StatusCode::from_u16(self.status).unwrap_or_default();
        let headers = response.headers_mut();
        if self.status == 401 {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Kafka\""));
        }
        if self.content_type.as_deref() == Some(EVENTS) {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            headers.insert(VARY, HeaderValue::from_static("origin"));
            // A page of another port of this machine is another origin to a browser.
            headers.extend(origin.map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
        }
        if let Some(value) = self.content_type.and_then(|value| HeaderValue::try_from(value).ok()) {
            headers.insert(CONTENT_TYPE, value);
        }
        response
    }
}

/// An answer with headers of its own, which replace those that an answer has anyway.
pub struct Answer {
    /// Its status and body.
    pub response: Response,
    /// Names in small letters, and values. One whose value is no text of a header is left out.
    pub headers: Vec<(&'static str, String)>,
}

impl From<Response> for Answer {
    fn from(response: Response) -> Answer {
        Answer { response, headers: Vec::new() }
    }
}

impl Answer {
    fn into_hyper(self, origin: Option<HeaderValue>) -> hyper::Response<Body> {
        let mut response = self.response.into_hyper(origin);
        for (name, value) in self.headers {
            if let Ok(value) = HeaderValue::try_from(value) {
                response.headers_mut().insert(HeaderName::from_static(name), value);
            }
        }
        response
    }
}

/// The addresses to listen on for HOST:PORT, of which the first that can be had is to be taken. Without a host it is
/// every address of the machine: of IPv6 and IPv4, or of IPv4 alone. Some C libraries find none for an empty name.
///
/// # Errors
/// When the name is not known, or there is no port.
pub fn addresses(address: &str) -> std::io::Result<Vec<SocketAddr>> {
    use std::net::ToSocketAddrs;
    match address.strip_prefix(':') {
        Some(port) => {
            let port = port.parse().map_err(|_| std::io::Error::other("the port is no number up to 65535"))?;
            Ok(vec![(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()])
        }
        None => Ok(address.to_socket_addrs()?.collect()),
    }
}

/// Answers requests for ever. Must run inside a `LocalSet`: answers may hold what belongs to one thread.
pub async fn serve<F: Future<Output: Into<Answer>> + 'static>(
    listener: Listener,
    answer: impl Fn(Request) -> F + 'static,
) -> std::io::Error {
    let is_for_others = listener.is_for_others();
    let (socket, tls) = listener.into_parts();
    let listener = match TcpListener::from_std(socket) {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    let (answer, connections) = (Rc::new(answer), Rc::new(Connections::default()));
    let watched = Rc::clone(&connections);
    tokio::task::spawn_local(async move { watched.watch().await });
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = Arc::clone(&room).acquire_owned().await.expect("the semaphore is never closed");
        let (stream, from) = match listener.accept().await {
            Ok((stream, from)) => (stream, from.ip()),
            Err(error) => {
                // Mostly too many open files: some may be closed soon.
                tracing::warn!(%error, "an HTTP connection could not be accepted");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let client = Client { from, is_for_others, is_secure: tls.is_some() };
        let (answer, tls, activity) = (Rc::clone(&answer), tls.clone(), Rc::<Activity>::default());
        let active = Rc::clone(&activity);
        let task = tokio::task::spawn_local(async move {
            let served = async { converse(Stream::begin(stream, tls).await?, (client, active), answer).await };
            if let Err(error) = served.await {
                tracing::debug!(%error, %from, "an HTTP connection ended early");
            }
            drop(place);
        });
        connections.add(task.abort_handle(), activity);
    }
}

/// The other side of a connection.
#[derive(Clone, Copy)]
struct Client {
    from: IpAddr,
    /// Whether the listener can be reached from other machines.
    is_for_others: bool,
    is_secure: bool,
}

/// Serves one local client over any transport, such as a buffer in a fuzz target.
///
/// # Errors
/// Fails if the transport does, or if the client does not speak HTTP/1.1.
pub async fn serve_connection<F: Future<Output: Into<Answer>> + 'static>(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    answer: impl Fn(Request) -> F + 'static,
) -> Result<(), Box<dyn std::error::Error>> {
    let client = Client { from: Ipv4Addr::LOCALHOST.into(), is_for_others: false, is_secure: false };
    converse(stream, (client, Rc::default()), Rc::new(answer)).await
}

/// Answers the requests of one connection.
async fn converse<F: Future<Output: Into<Answer>> + 'static>(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    (client, activity): (Client, Rc<Activity>),
    answer: Rc<impl Fn(Request) -> F + 'static>,
) -> Result<(), Box<dyn std::error::Error>> {
    let service = service_fn(move |request| {
        let (answering, answer) = (Answering::begin(&activity), Rc::clone(&answer));
        async move {
            let response = respond(answer, request, client).await;
            Ok::<_, Infallible>(response.map(|body| Sent::new(body, answering)))
        }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    // Silence is for `Connections`.
    let connection = builder.header_read_timeout(None);
    Ok(connection.serve_connection(TokioIo::new(stream), service).await?)
}

async fn respond<F: Future<Output: Into<Answer>>>(
    answer: Rc<impl Fn(Request) -> F>,
    request: hyper::Request<Incoming>,
    Client { from, is_for_others, is_secure }: Client,
) -> hyper::Response<Body> {
    let (head, body) = request.into_parts();
    let request = Request {
        method: head.method.as_str().to_owned(),
        path: head.uri.path().to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        from,
        is_secure,
        headers: head.headers,
        body,
    };
    let origin = request.headers.get(ORIGIN).cloned();
    let answer = match request.is_proper(is_for_others) {
        true => answer(request).await.into(),
        false => {
            Response::text(403, "requests are taken under the names of this machine: localhost or 127.0.0.1").into()
        }
    };
    answer.into_hyper(origin)
}

/// Whether a host, with or without a port, is this machine's loopback.
fn names_this_machine(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests;

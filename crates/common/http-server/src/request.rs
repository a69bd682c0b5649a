//! HTTP requests, and the limits on their bodies.

use crate::connections::Connection;
use crate::limit_error::LimitError;
use crate::memory::{MemoryBudget, MemoryOwner, MemoryReservation, estimate_parsed_size};
use crate::response::Response;
use auth::{Credentials, Secret};
use axum::extract::FromRequestParts;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, HeaderMap, ORIGIN};
use hyper::http::request::Parts;
use hyper::{Method, Uri};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum request body size for a client that has not authenticated. It is large enough for a login form.
const MAX_ANONYMOUS_BODY_BYTES: usize = 16 << 10;
/// The maximum body size for an authenticated client.
const BODY_BYTES_MAX: usize = 16 << 20;
/// The fixed amount of memory reserved for each authenticated request, to cover its headers and its handler. Because
/// each user's memory is limited, this also limits a user's concurrent requests, including those that are still running
/// after the client has disconnected.
pub(crate) const REQUEST_BYTES: usize = 256 << 10;
/// The base timeout for receiving a request body. The time needed to transfer the body at [`MIN_BODY_BYTES_PER_SECOND`]
/// is added to it.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BODY_BYTES_PER_SECOND: u32 = 4096;
/// The maximum time to wait for the next chunk of a streamed request body.
const STREAM_TIMEOUT: Duration = Duration::from_secs(600);

/// The extractor for a request as the client sent it, and for its body.
///
/// Clones share one request. Its memory counts against the client's share of the budget until the last clone is
/// dropped, so a task that outlives the connection must keep one.
#[derive(Clone)]
pub struct Request(Arc<RequestState>);

struct RequestState {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    client_ip: IpAddr,
    is_secure: bool,
    body: tokio::sync::Mutex<Incoming>,
    is_awaiting_body: Arc<AtomicBool>,
    is_authenticated: AtomicBool,
    budget: Arc<MemoryBudget>,
    memory: Mutex<MemoryReservation>,
}

impl<S: Sync> FromRequestParts<S> for Request {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Request, Infallible> {
        let request: &Request = parts
            .extensions
            .get()
            .expect("the server attaches a `Request` before it calls the router");
        Ok(request.clone())
    }
}

impl Request {
    pub(crate) fn new(
        head: &Parts,
        body: Incoming,
        connection: &Connection,
        client_ip: IpAddr,
        budget: Arc<MemoryBudget>,
        is_secure: bool,
    ) -> Request {
        let owner = MemoryOwner::Address(connection.address_for_limits());
        let memory = MemoryReservation::new(Arc::clone(&budget), owner);

        Request(Arc::new(RequestState {
            method: head.method.clone(),
            uri: head.uri.clone(),
            headers: head.headers.clone(),
            client_ip,
            is_secure,
            body: tokio::sync::Mutex::new(body),
            is_awaiting_body: connection.awaiting_body_flag(),
            is_authenticated: AtomicBool::new(false),
            budget,
            memory: Mutex::new(memory),
        }))
    }

    /// Returns the method.
    #[must_use]
    pub fn method(&self) -> &Method {
        &self.0.method
    }

    /// Returns the whole path, still percent-encoded.
    #[must_use]
    pub fn path(&self) -> &str {
        self.0.uri.path()
    }

    /// Returns the part after `?`, which is empty if there is none.
    #[must_use]
    pub fn query(&self) -> &str {
        self.0.uri.query().unwrap_or_default()
    }

    /// Returns the client's IP address, or the address for which a trusted service has sent the request.
    #[must_use]
    pub fn client_ip(&self) -> IpAddr {
        self.0.client_ip
    }

    /// Returns whether the connection uses TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.0.is_secure
    }

    /// Returns the `Content-Type` header.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.header(CONTENT_TYPE.as_str())
    }

    /// Returns the `Accept` header.
    #[must_use]
    pub fn accept_header(&self) -> Option<&str> {
        self.header(ACCEPT.as_str())
    }

    /// Returns the `Host` header.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.header(HOST.as_str())
    }

    /// Returns the `Last-Event-ID` header, which a client sends when it resumes an event stream.
    #[must_use]
    pub fn last_event_id(&self) -> Option<&str> {
        self.header("last-event-id")
    }

    /// Returns the request's credentials, or `None` if it has none. An empty user name, which some clients send, counts
    /// as none.
    ///
    /// # Errors
    ///
    /// Returns a 401 response if the credentials are malformed or use an unsupported scheme.
    pub fn credentials(&self) -> Result<Option<Credentials>, Response> {
        let Some(header) = self.0.headers.get(AUTHORIZATION) else {
            return Ok(None);
        };
        match header.to_str().ok().and_then(read_credentials) {
            Some(Credentials::Password { user, .. }) if user.is_empty() => Ok(None),
            Some(credentials) => Ok(Some(credentials)),
            None => Err(Response::text(
                401,
                "expected a user name and password as `Authorization: Basic ...`, or a token as `Authorization: Bearer ...`",
            )),
        }
    }

    /// Returns the service's base URL as the client sees it. Uses `listener` if there is no `Host` header.
    #[must_use]
    pub fn base_url(&self, listener: &str) -> String {
        let scheme = if self.is_secure() { "https" } else { "http" };
        format!("{scheme}://{}", self.host().unwrap_or(listener))
    }

    /// Returns a header by name, or `None` if it is missing or not plain text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.0.headers.get(name)?.to_str().ok()
    }

    /// Returns a cookie by name (RFC 6265).
    #[must_use]
    pub fn cookie(&self, name: &str) -> Option<&str> {
        for header in self.0.headers.get_all(COOKIE) {
            let Ok(cookies) = header.to_str() else {
                continue;
            };

            for cookie in cookies.split(';') {
                if let Some((key, value)) = cookie.trim().split_once('=')
                    && key == name
                {
                    return Some(value);
                }
            }
        }

        None
    }

    /// Marks the request as authenticated, which raises the body size limit from 16 KiB to 16 MiB. The request's memory
    /// then counts against `user`'s share of the memory budget. If the service requires no login, pass `None` to use
    /// the share of the client's IP address.
    ///
    /// # Errors
    ///
    /// Returns 429 if the client's other requests and unread responses already use its whole share of the memory
    /// budget.
    pub fn set_authenticated(&self, user: Option<Arc<str>>) -> Result<(), LimitError> {
        self.0.is_authenticated.store(true, Ordering::Relaxed);

        let mut memory = self.0.memory.lock();
        if let Some(user) = user {
            *memory = MemoryReservation::new(Arc::clone(&self.0.budget), MemoryOwner::User(user));
        }

        memory.grow(REQUEST_BYTES)
    }

    fn is_authenticated(&self) -> bool {
        self.0.is_authenticated.load(Ordering::Relaxed)
    }

    /// Returns an empty reservation that is charged to the same client as this request.
    pub(crate) fn new_reservation(&self) -> MemoryReservation {
        self.0.memory.lock().new_empty()
    }

    /// Reads the whole body. A second call returns an empty body.
    ///
    /// # Errors
    /// Fails if the body is too large, arrives too slowly, or does not fit the memory budget.
    pub async fn read_body(&self) -> Result<Bytes, LimitError> {
        let mut body = self.0.body.lock().await;
        if body.is_end_stream() {
            return Ok(Bytes::new());
        }

        let is_awaiting_body = &self.0.is_awaiting_body;
        is_awaiting_body.store(!self.is_authenticated(), Ordering::Relaxed);
        let collected = self.collect_body(&mut body).await;
        is_awaiting_body.store(false, Ordering::Relaxed);

        collected
    }

    /// Reads the whole body. Fails if it is too large, or arrives too slowly.
    async fn collect_body(&self, body: &mut Incoming) -> Result<Bytes, LimitError> {
        let limit = if self.is_authenticated() {
            BODY_BYTES_MAX
        } else {
            MAX_ANONYMOUS_BODY_BYTES
        };
        let too_large = || {
            LimitError::new(
                413,
                format!("the request body is larger than the limit of {limit} bytes"),
            )
        };
        if body.size_hint().lower() > limit as u64 {
            return Err(too_large());
        }

        let mut collected = Vec::new();
        let mut deadline = Instant::now() + BODY_TIMEOUT;
        while let Some(chunk) = self.read_chunk(body, deadline).await? {
            if collected.len() + chunk.len() > limit {
                return Err(too_large());
            }
            collected.extend_from_slice(&chunk);

            // Each chunk extends the deadline by its transfer time at the minimum rate. The cap keeps a client from
            // saving up time with a fast start and then stalling.
            let earned = Duration::from_secs(chunk.len() as u64) / MIN_BODY_BYTES_PER_SECOND;
            deadline = (deadline + earned).min(Instant::now() + BODY_TIMEOUT);
        }

        Ok(Bytes::from(collected))
    }

    /// Returns the next chunk of a streamed body, or `None` at its end. Chunks count against the memory budget until
    /// [`Request::release_chunk_memory`].
    ///
    /// # Errors
    /// Fails if the client sends nothing for ten minutes, or if the chunk does not fit the memory budget.
    pub async fn next_chunk(&self) -> Result<Option<Bytes>, LimitError> {
        let mut body = self.0.body.lock().await;
        self.read_chunk(&mut body, Instant::now() + STREAM_TIMEOUT)
            .await
    }

    /// Releases the memory reserved for the body chunks read so far, except for the `buffered` bytes that the caller
    /// still holds.
    pub fn release_chunk_memory(&self, buffered: &[u8]) {
        let bytes = REQUEST_BYTES + estimate_parsed_size(buffered);
        self.0.memory.lock().force_resize(bytes);
    }

    /// Returns the next chunk of the body, or `None` at its end. Reserves memory for it if the client is authenticated.
    async fn read_chunk(
        &self,
        body: &mut Incoming,
        deadline: Instant,
    ) -> Result<Option<Bytes>, LimitError> {
        loop {
            let frame = tokio::time::timeout_at(deadline, body.frame())
                .await
                .map_err(|_| LimitError::new(408, "the request body arrived too slowly"))?;
            let Some(frame) = frame else {
                return Ok(None);
            };

            let frame = frame.map_err(|error| {
                LimitError::new(400, format!("failed to read the body: {error}"))
            })?;
            let Ok(chunk) = frame.into_data() else {
                // No service uses trailers.
                continue;
            };

            if self.is_authenticated() {
                self.0.memory.lock().grow(estimate_parsed_size(&chunk))?;
            }
            return Ok(Some(chunk));
        }
    }

    /// Checks the `Host` and `Origin` headers, to reject requests that a browser sends on behalf of another website. A
    /// loopback listener requires a loopback name in both headers. A public listener accepts any `Host`, and requires
    /// the `Origin` to be either a loopback name or equal to the `Host`.
    pub(crate) fn has_valid_host_and_origin(&self, allows_any_host: bool) -> bool {
        let host = self.host();
        if !allows_any_host && host.is_some_and(|host| !is_loopback_host(host)) {
            return false;
        }

        let Some(origin) = self.header(ORIGIN.as_str()) else {
            return true;
        };
        let origin_host = origin.split_once("://").map_or(origin, |(_, host)| host);

        is_loopback_host(origin_host) || (allows_any_host && host == Some(origin_host))
    }
}

/// Parses an `Authorization` header: Basic (RFC 7617) or Bearer (RFC 6750).
fn read_credentials(header: &str) -> Option<Credentials> {
    let (scheme, rest) = header.split_once(' ')?;
    let rest = rest.trim();

    if scheme.eq_ignore_ascii_case("bearer") && !rest.is_empty() {
        return Some(Credentials::Bearer(Secret::new(rest)));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }

    let decoded = BASE64_STANDARD.decode(rest).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    let (user, password) = text.split_once(':')?;
    Some(Credentials::Password {
        user: user.to_owned(),
        password: Secret::new(password),
        is_token: false,
    })
}

/// Returns whether `host`, with or without a port, is a loopback name or address.
pub(crate) fn is_loopback_host(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.eq_ignore_ascii_case("localhost")
        || name
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

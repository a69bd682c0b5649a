//! HTTP requests, and the limits on their bodies.

use crate::connections::Connection;
use crate::limit_error::LimitError;
use crate::memory::{MemoryBudget, MemoryOwner, MemoryReservation, estimate_parsed_size};
use crate::response::Response;
use auth::{Credentials, Secret};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, HeaderMap, ORIGIN};
use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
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

/// A request whose body has not been read yet.
pub struct Request {
    /// The method, in upper case.
    pub method: String,
    /// The path, still percent-encoded.
    pub path: String,
    /// The part after `?`.
    pub query: String,
    /// The client's IP address.
    pub client_ip: IpAddr,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    pub(crate) headers: HeaderMap,
    body: Incoming,
    connection: Connection,
    is_authenticated: bool,
    budget: Arc<MemoryBudget>,
    /// The memory reserved for this request. The response's memory is later charged to the same client.
    pub(crate) memory: Rc<RefCell<MemoryReservation>>,
}

impl Request {
    pub(crate) fn new(
        request: hyper::Request<Incoming>,
        connection: Connection,
        budget: Arc<MemoryBudget>,
        is_secure: bool,
    ) -> Request {
        let (head, body) = request.into_parts();
        let (client_ip, connection_group) = (connection.address(), connection.address_for_limits());
        Request {
            method: head.method.as_str().to_owned(),
            path: head.uri.path().to_owned(),
            query: head.uri.query().unwrap_or_default().to_owned(),
            client_ip,
            is_secure,
            headers: head.headers,
            body,
            connection,
            is_authenticated: false,
            memory: Rc::new(RefCell::new(MemoryReservation::new(
                Arc::clone(&budget),
                MemoryOwner::Address(connection_group),
            ))),
            budget,
        }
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
        let Some(header) = self.headers.get(AUTHORIZATION) else {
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
        let scheme = if self.is_secure { "https" } else { "http" };
        format!("{scheme}://{}", self.host().unwrap_or(listener))
    }

    /// Returns a header by name, or `None` if it is missing or not plain text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns a cookie by name (RFC 6265).
    #[must_use]
    pub fn cookie(&self, name: &str) -> Option<&str> {
        let cookies = self
            .headers
            .get_all(COOKIE)
            .into_iter()
            .filter_map(|header| header.to_str().ok());
        let mut pairs = cookies
            .flat_map(|header| header.split(';'))
            .filter_map(|pair| pair.trim().split_once('='));
        pairs
            .find(|(known, _)| *known == name)
            .map(|(_, value)| value)
    }

    /// Marks the request as authenticated, which raises the body size limit from 16 KiB to 16 MiB. The request's memory
    /// then counts against `user`'s share of the memory budget. If the service requires no login, pass `None` to use
    /// the share of the client's IP address.
    ///
    /// # Errors
    ///
    /// Returns 429 if the client's other requests and unread responses already use its whole share of the memory
    /// budget.
    pub fn set_authenticated(&mut self, user: Option<Arc<str>>) -> Result<(), LimitError> {
        self.is_authenticated = true;
        if let Some(user) = user {
            *self.memory.borrow_mut() =
                MemoryReservation::new(Arc::clone(&self.budget), MemoryOwner::User(user));
        }
        self.memory.borrow_mut().grow(REQUEST_BYTES)
    }

    /// Reads the whole body.
    ///
    /// # Errors
    /// Fails if the body is too large, arrives too slowly, or does not fit the memory budget.
    pub async fn read_body(&mut self) -> Result<Bytes, LimitError> {
        if self.body.is_end_stream() {
            return Ok(Bytes::new());
        }
        self.connection.set_awaiting_body(!self.is_authenticated);
        let body = self.collect_body().await;
        self.connection.set_awaiting_body(false);
        body
    }

    async fn collect_body(&mut self) -> Result<Bytes, LimitError> {
        let limit = if self.is_authenticated {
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
        if self.body.size_hint().lower() > limit as u64 {
            return Err(too_large());
        }
        let (mut body, mut deadline) = (Vec::new(), Instant::now() + BODY_TIMEOUT);
        while let Some(chunk) = self.read_chunk(deadline).await? {
            if body.len() + chunk.len() > limit {
                return Err(too_large());
            }
            body.extend_from_slice(&chunk);
            let earned = Duration::from_secs(chunk.len() as u64) / MIN_BODY_BYTES_PER_SECOND;
            deadline = (deadline + earned).min(Instant::now() + BODY_TIMEOUT);
        }
        Ok(Bytes::from(body))
    }

    /// Returns the next chunk of a streamed body, or `None` at its end. Chunks count against the memory budget until
    /// [`Request::release_chunk_memory`].
    ///
    /// # Errors
    /// Fails if the client sends nothing for ten minutes, or if the chunk does not fit the memory budget.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, LimitError> {
        self.read_chunk(Instant::now() + STREAM_TIMEOUT).await
    }

    /// Releases the memory reserved for the body chunks read so far, except for the `buffered` bytes that the caller
    /// still holds.
    pub fn release_chunk_memory(&mut self, buffered: &[u8]) {
        self.memory
            .borrow_mut()
            .force_resize(REQUEST_BYTES + estimate_parsed_size(buffered));
    }

    async fn read_chunk(&mut self, deadline: Instant) -> Result<Option<Bytes>, LimitError> {
        loop {
            let frame = tokio::time::timeout_at(deadline, self.body.frame()).await;
            let frame = frame
                .map_err(|_| LimitError::new(408, "the request body arrived too slowly"))?
                .transpose();
            let frame = frame.map_err(|error| {
                LimitError::new(400, format!("failed to read the body: {error}"))
            })?;
            match frame.map(hyper::body::Frame::into_data) {
                None => return Ok(None),
                Some(Ok(chunk)) if !self.is_authenticated => return Ok(Some(chunk)),
                Some(Ok(chunk)) => {
                    return self
                        .memory
                        .borrow_mut()
                        .grow(estimate_parsed_size(&chunk))
                        .map(|()| Some(chunk));
                }
                Some(Err(_trailers)) => {}
            }
        }
    }

    /// Checks the `Host` and `Origin` headers, to reject requests that a browser sends on behalf of another website. A
    /// loopback listener requires a loopback name in both headers. A public listener accepts any `Host`, and requires
    /// the `Origin` to be either a loopback name or equal to the `Host`.
    pub(crate) fn has_valid_host_and_origin(&self, is_for_others: bool) -> bool {
        let origin = self
            .header(ORIGIN.as_str())
            .map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host));
        let is_own = |origin: &str| is_for_others && self.host() == Some(origin);
        (is_for_others || self.host().is_none_or(is_loopback_host))
            && origin.is_none_or(|origin| is_loopback_host(origin) || is_own(origin))
    }
}

/// Parses an `Authorization` header: Basic (RFC 7617) or Bearer (RFC 6750).
fn read_credentials(header: &str) -> Option<Credentials> {
    let (scheme, rest) = header.split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return (!rest.is_empty()).then(|| Credentials::Bearer(Secret::new(rest)));
    }
    let decoded = BASE64_STANDARD
        .decode(rest)
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("basic"));
    let text = String::from_utf8(decoded?).ok()?;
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

//! Requests to the other nodes of a cluster. The transport is injected, so that a simulation can replace the network.
//!
//! Every request completes with exactly one response or error. A node whose process has exited can be told apart from a
//! node that is merely unresponsive: an exited node's connections close, and new connections to it are refused.

use crate::body::{EncodedBody, ResponseBody};
use crate::progress::ProgressCallback;
use protocol::wire::{Decode, Encode, EncodeError, Reader, Request, Writer};
use protocol::{ApiKey, frame};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Duration;

/// The address at which a node listens for other nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A request for another node.
#[derive(Clone, Debug)]
pub struct PeerRequest {
    /// The API key.
    pub key: ApiKey,
    /// The API version, which the other node must support.
    pub version: i16,
    /// The encoded request without its header.
    pub body: Vec<u8>,
    /// How long to wait for the response while the connection makes no progress. The timeout restarts whenever response
    /// bytes arrive on the connection, or bytes of its oldest in-flight request reach the other node.
    pub timeout: Duration,
    /// Called while the response to this request or to an earlier one on its connection is arriving.
    pub on_progress: Option<ProgressCallback>,
}

impl PeerRequest {
    /// Encodes a request in the given version.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be encoded in this version.
    pub fn new<R: Request + Encode>(
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<Self, EncodeError> {
        let mut writer = Writer::default();
        request.encode(&mut writer, version)?;
        Ok(Self {
            key: R::KEY,
            version,
            body: writer.buf,
            timeout,
            on_progress: None,
        })
    }

    /// Returns the request as a complete frame, including the size prefix.
    ///
    /// # Errors
    ///
    /// Fails if it exceeds the maximum frame size.
    pub fn encode_frame(
        &self,
        correlation_id: i32,
        client_id: &str,
    ) -> Result<Vec<u8>, EncodeError> {
        frame::encode_request(
            self.key,
            self.version,
            correlation_id,
            Some(client_id),
            &EncodedBody(&self.body),
        )
    }
}

/// The reason why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The connection was refused, so the process has exited.
    #[error("connection refused")]
    PeerExited,
    /// The connection closed or could not be established. Whether the request was executed is unknown.
    #[error("{0}")]
    Disconnected(String),
    /// The request timed out.
    #[error("the request timed out")]
    TimedOut,
}

/// Callback for a request's result. It is called once and must not block.
pub type ResponseCallback = Box<dyn FnOnce(Result<ResponseBody, PeerError>) + Send>;

/// A change in the connection with which a node is monitored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerWatchEvent {
    /// The node has accepted the connection.
    Connected,
    /// The connection has closed. The next event shows whether the node's process has exited.
    Closed,
    /// No process is listening at the address. Repeated for as long as connections are refused.
    Refused {
        /// Whether the address has accepted at least one connection since monitoring started.
        has_listened: bool,
    },
}

/// A callback for the events of a monitored node. It must not block.
pub type PeerExitCallback = Box<dyn Fn(PeerWatchEvent) + Send + Sync>;

/// Keeps [`PeerTransport::watch_for_exit`] monitoring a node until this guard is dropped.
pub type ExitWatchGuard = Box<dyn Send + Sync>;

/// The transport to the other nodes.
pub trait PeerTransport: fmt::Debug + Send + Sync {
    /// Sends a request. Requests to one address are sent in the order of these calls.
    fn send(&self, to: &PeerAddress, request: PeerRequest, on_response: ResponseCallback);

    /// Monitors `address` until the returned guard is dropped, and calls `on_exit` for each event. Sends no
    /// requests, except to authenticate.
    fn watch_for_exit(&self, address: &PeerAddress, on_exit: PeerExitCallback) -> ExitWatchGuard;

    /// Makes the transport run its connections in the caller's `LocalSet` instead of on a dedicated thread, which saves
    /// two thread switches per request. Has no effect if a request has already been sent, or if the transport does not
    /// use sockets.
    fn use_current_runtime(&self) {}

    /// Returns a transport with the same settings that opens its own connections, on the caller's event loop. Pools
    /// that send to the same address at the same time must have different values of `index`. Returns `None` if this
    /// transport cannot open more than one connection to a node.
    fn new_connection_pool(&self, _index: usize) -> Option<Arc<dyn PeerTransport>> {
        None
    }
}

impl dyn PeerTransport {
    /// Sends a request, passes the decoded response to the `see` callback, and returns the callback's result.
    ///
    /// # Errors
    ///
    /// See [`PeerError`].
    pub async fn send_request<R: Request + Encode, T>(
        &self,
        to: &PeerAddress,
        request: &R,
        version: i16,
        timeout: Duration,
        see: impl FnOnce(R::Response<'_>) -> T,
    ) -> Result<T, PeerError> {
        self.start_request(to, request, version, timeout)?
            .response(see)
            .await
    }

    /// Sends a request immediately and returns a handle to its pending response, so that the caller can await something
    /// else first.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be encoded in this version.
    pub fn start_request<R: Request + Encode>(
        &self,
        to: &PeerAddress,
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<PendingResponse<R>, PeerError> {
        let outbound = PeerRequest::new(request, version, timeout).map_err(disconnected_error)?;

        let (on_response, receiver) = oneshot::channel();
        self.send(
            to,
            outbound,
            Box::new(|outcome| drop(on_response.send(outcome))),
        );

        Ok(PendingResponse {
            receiver,
            version,
            request: PhantomData,
        })
    }
}

/// An in-flight request of type `R`.
#[derive(Debug)]
pub struct PendingResponse<R> {
    receiver: oneshot::Receiver<Result<ResponseBody, PeerError>>,
    version: i16,
    request: PhantomData<fn(R)>,
}

impl<R: Request> PendingResponse<R> {
    /// Returns whether the response or an error has arrived, so that [`PendingResponse::response`] does not wait.
    #[must_use]
    pub fn has_arrived(&self) -> bool {
        !self.receiver.is_empty()
    }

    /// Waits for the response, decodes it, and returns the result of calling the `see` callback on it.
    ///
    /// # Errors
    ///
    /// See [`PeerError`].
    pub async fn response<T>(self, see: impl FnOnce(R::Response<'_>) -> T) -> Result<T, PeerError> {
        let body = self
            .receiver
            .await
            .map_err(|_| disconnected_error("the node is shutting down"))??;

        let response = R::Response::decode(&mut Reader::new(&body), self.version)
            .map_err(disconnected_error)?;
        Ok(see(response))
    }
}

pub(crate) fn disconnected_error(reason: impl fmt::Display) -> PeerError {
    PeerError::Disconnected(reason.to_string())
}

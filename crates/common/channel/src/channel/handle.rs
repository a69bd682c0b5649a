//! The handle to an open connection, which encodes requests, passes them to the connection's task and awaits their
//! responses.

use super::error::ChannelError;
use super::options::ChannelOptions;
use super::response_buffer::SIZE_BYTES;
use super::task::{CompletionSender, ConnectionState, SendCommand};
use crate::body::{EncodedBody, ResponseBody};
use crate::peer_transport::PeerRequest;
use crate::progress::ProgressCallback;
use protocol::wire::{Encode, Reader, Request};
use protocol::{ApiKey, frame};
use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Duration;

/// A pending result. The future is boxed so that it is compiled once here rather than at every call site.
pub type ChannelFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ChannelError>> + Send + 'a>>;

/// The versions of one API that a broker supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    /// The lowest supported version.
    pub min: i16,
    /// The highest supported version.
    pub max: i16,
}

/// The content of a broker's ApiVersions response.
pub(super) struct SupportedApis {
    /// The supported versions by API key.
    pub(super) apis: Vec<(i16, VersionRange)>,
    /// The cluster's finalized feature levels.
    pub(super) features: Vec<(Box<str>, i16)>,
}

/// One connection to a broker. Cheap to clone; the connection closes when the last clone is dropped.
#[derive(Clone)]
pub struct Channel {
    pub(super) shared: Arc<SharedChannelState>,
}

pub(super) struct SharedChannelState {
    address: SocketAddr,
    pub(super) options: ChannelOptions,
    commands: mpsc::Sender<SendCommand>,
    correlation: AtomicI32,
    state: Arc<ConnectionState>,
    pub(super) supported_apis: OnceLock<SupportedApis>,
    /// When the SASL session expires (KIP-368). The client then opens a new connection.
    pub(super) session_end: parking_lot::Mutex<Option<tokio::time::Instant>>,
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel")
            .field("address", &self.shared.address)
            .field("ended", &self.shared.state.close_reason)
            .finish()
    }
}

impl Channel {
    pub(super) fn new(
        address: SocketAddr,
        options: ChannelOptions,
        commands: mpsc::Sender<SendCommand>,
        state: Arc<ConnectionState>,
    ) -> Channel {
        let shared = SharedChannelState {
            address,
            options,
            commands,
            correlation: AtomicI32::new(0),
            state,
            supported_apis: OnceLock::new(),
            session_end: parking_lot::Mutex::new(None),
        };

        Channel {
            shared: Arc::new(shared),
        }
    }

    pub(super) fn limit_session_end(&self, end: tokio::time::Instant) {
        let mut session_end = self.shared.session_end.lock();
        *session_end = Some(session_end.map_or(end, |earlier| earlier.min(end)));
    }

    /// Returns the broker's address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.shared.address
    }

    /// Returns whether the connection has closed or its SASL session is about to expire.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        let is_over = |end: &tokio::time::Instant| *end <= tokio::time::Instant::now();
        self.shared.state.close_reason.get().is_some()
            || self.shared.commands.is_closed()
            || self.shared.session_end.lock().as_ref().is_some_and(is_over)
    }

    /// Returns whether a response has started to arrive and is not complete yet. If it stalls, its request times out.
    #[must_use]
    pub fn is_receiving(&self) -> bool {
        self.shared.state.is_receiving.load(Ordering::Relaxed)
            && self.shared.state.close_reason.get().is_none()
    }

    /// Waits until the connection has closed.
    pub(crate) async fn wait_closed(&self) {
        self.shared.commands.closed().await;
    }

    /// Returns the versions of an API that the broker supports, or `None` if it does not support the API.
    #[must_use]
    pub fn broker_versions(&self, key: ApiKey) -> Option<VersionRange> {
        let served = self.shared.supported_apis.get()?;
        served
            .apis
            .iter()
            .find(|(code, _)| *code == key.code())
            .map(|(_, range)| *range)
    }

    /// Returns the finalized level that the broker reported for a feature when this channel connected, or 0 if it
    /// reported none.
    #[must_use]
    pub fn feature_level(&self, name: &str) -> i16 {
        let Some(supported) = self.shared.supported_apis.get() else {
            return 0;
        };

        supported
            .features
            .iter()
            .find(|(feature, _)| **feature == *name)
            .map_or(0, |(_, level)| *level)
    }

    /// Returns the highest version of `R` within `requested` that both sides support.
    ///
    /// # Errors
    ///
    /// Returns [`ChannelError::UnsupportedVersion`] if there is none.
    pub fn negotiate_version<R: Request>(
        &self,
        requested: RangeInclusive<i16>,
    ) -> Result<i16, ChannelError> {
        let client = R::KEY
            .stable_versions()
            .unwrap_or(R::MIN_VERSION..=R::MAX_VERSION);
        let client_min = *client.start().max(requested.start());
        let client_max = *client.end().min(requested.end());

        let broker_versions = match self.broker_versions(R::KEY) {
            Some(broker) => {
                let version = client_max.min(broker.max);
                if version >= client_min && version >= broker.min {
                    return Ok(version);
                }
                format!("in versions {}-{}", broker.min, broker.max)
            }
            None => "in no version".to_owned(),
        };

        Err(ChannelError::UnsupportedVersion {
            address: self.shared.address,
            api: R::KEY.name(),
            broker_versions,
            client_versions: format!("versions {client_min}-{client_max}"),
        })
    }

    /// Sends a request and waits for the response, until the connection has made no progress for `request.timeout.ms`.
    ///
    /// # Errors
    ///
    /// See [`ChannelError`].
    pub async fn send<R: Request + Encode>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<ResponseFrame<R>, ChannelError> {
        self.send_with_timeout(request, version, self.shared.options.request_timeout)
            .await
    }

    /// Sends a request like [`Channel::send`], with the given timeout.
    ///
    /// # Errors
    ///
    /// See [`ChannelError`].
    pub async fn send_with_timeout<R: Request + Encode>(
        &self,
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<ResponseFrame<R>, ChannelError> {
        let frame = self.encode_frame(R::KEY, request, version)?;
        let body = self.send_frame(frame, timeout).await?;

        Ok(ResponseFrame {
            body,
            version,
            request: PhantomData,
        })
    }

    fn send_frame(
        &self,
        frame: RequestFrame,
        timeout: Duration,
    ) -> ChannelFuture<'_, ResponseBody> {
        Box::pin(async move {
            self.start_frame(frame, timeout, None)
                .await?
                .response()
                .await
        })
    }

    /// Enqueues a request and returns without waiting for the response. Requests are sent in the order in which they
    /// were enqueued, so you can have several in flight in a known order and await their responses separately.
    ///
    /// # Errors
    ///
    /// See [`ChannelError`].
    pub async fn start_request<R: Request + Encode>(
        &self,
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<InFlightRequest<R>, ChannelError> {
        let frame = self.encode_frame(R::KEY, request, version)?;
        let raw = self.start_frame(frame, timeout, None).await?;

        Ok(InFlightRequest {
            raw,
            request: PhantomData,
        })
    }

    /// Enqueues a request for another node.
    pub(crate) async fn start_peer_request(
        &self,
        request: PeerRequest,
    ) -> Result<RawInFlightRequest, ChannelError> {
        let frame = self.encode_frame(request.key, &EncodedBody(&request.body), request.version)?;
        self.start_frame(frame, request.timeout, request.on_progress)
            .await
    }

    /// Queues a frame for sending, and returns the handle that waits up to `timeout` for its response.
    async fn start_frame(
        &self,
        frame: RequestFrame,
        timeout: Duration,
        on_progress: Option<ProgressCallback>,
    ) -> Result<RawInFlightRequest, ChannelError> {
        let RequestFrame {
            key,
            version,
            correlation_id,
            ..
        } = frame;
        let (reply, response) = oneshot::channel();
        self.enqueue(frame, CompletionSender::OnResponse(reply, on_progress))
            .await?;

        let deadline = tokio::time::Instant::now() + timeout;
        Ok(RawInFlightRequest {
            channel: self.clone(),
            response,
            key,
            version,
            correlation_id,
            deadline,
            timeout,
        })
    }

    /// Sends a request that has no response (Produce with `acks=0`). Waits until the whole request has been written to
    /// the socket, because data that is still buffered in this process would be lost if the process exited.
    ///
    /// # Errors
    ///
    /// See [`ChannelError`].
    pub async fn send_one_way<R: Request + Encode>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<(), ChannelError> {
        let frame = self.encode_frame(R::KEY, request, version)?;
        let (written, is_written) = oneshot::channel();
        self.enqueue(frame, CompletionSender::OnWrite(written))
            .await?;

        is_written.await.map_err(|_| self.closed_error())
    }

    /// Encodes a request with the channel's next correlation ID.
    fn encode_frame(
        &self,
        key: ApiKey,
        body: &impl Encode,
        version: i16,
    ) -> Result<RequestFrame, ChannelError> {
        // The mask keeps the ID non-negative when the counter wraps.
        let correlation_id = self.shared.correlation.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        let client_id = Some(self.shared.options.client_id.as_str());
        let bytes = frame::encode_request(key, version, correlation_id, client_id, body).map_err(
            |error| ChannelError::Encode {
                api: key.name(),
                error,
            },
        )?;

        Ok(RequestFrame {
            key,
            version,
            correlation_id,
            bytes,
        })
    }

    async fn enqueue(
        &self,
        frame: RequestFrame,
        completion: CompletionSender,
    ) -> Result<(), ChannelError> {
        let command = SendCommand {
            frame: frame.bytes,
            correlation_id: frame.correlation_id,
            completion,
        };
        self.shared
            .commands
            .send(command)
            .await
            .map_err(|_| self.closed_error())
    }

    fn closed_error(&self) -> ChannelError {
        let reason = self
            .shared
            .state
            .close_reason
            .get()
            .cloned()
            .unwrap_or_else(|| Arc::from("the connection task has stopped"));
        ChannelError::Closed {
            address: self.shared.address,
            reason,
        }
    }
}

/// An encoded request frame.
struct RequestFrame {
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    bytes: Vec<u8>,
}

/// An in-flight request of any type.
pub struct RawInFlightRequest {
    channel: Channel,
    response: oneshot::Receiver<Vec<u8>>,
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    deadline: tokio::time::Instant,
    timeout: Duration,
}

impl RawInFlightRequest {
    /// Waits for the response.
    ///
    /// # Errors
    /// See [`ChannelError`].
    pub async fn response(mut self) -> Result<ResponseBody, ChannelError> {
        loop {
            if let Ok(received) = tokio::time::timeout_at(self.deadline, &mut self.response).await {
                let bytes = received.map_err(|_| self.channel.closed_error())?;
                return split_off_header(bytes, self.key, self.version, self.correlation_id);
            }

            // The timeout restarts whenever the connection makes progress.
            let last_progress_at = self.channel.shared.state.last_progress_at();
            match last_progress_at.map(|time| time + self.timeout) {
                Some(extended) if extended > self.deadline => self.deadline = extended,
                _ => break,
            }
        }

        // Close the connection, so that the late response cannot be mistaken for another.
        self.channel.shared.state.abort.notify_one();
        Err(ChannelError::Timeout {
            address: self.channel.shared.address,
            api: self.key.name(),
            millis: self.timeout.as_millis(),
        })
    }
}

/// Checks the header of a response frame, which starts with its size, and returns its body.
fn split_off_header(
    bytes: Vec<u8>,
    key: ApiKey,
    version: i16,
    correlation_id: i32,
) -> Result<ResponseBody, ChannelError> {
    let mut reader = Reader::new(&bytes[SIZE_BYTES..]);
    let read = frame::decode_response_header(&mut reader, key, version).map_err(|error| {
        ChannelError::Decode {
            api: key.name(),
            error,
        }
    })?;
    assert_eq!(
        read, correlation_id,
        "the connection task should match responses to requests"
    );

    let body_offset = bytes.len() - reader.remaining();
    Ok(ResponseBody { bytes, body_offset })
}

/// An in-flight request of type `R`.
pub struct InFlightRequest<R> {
    raw: RawInFlightRequest,
    request: PhantomData<fn() -> R>,
}

impl<R> InFlightRequest<R> {
    /// Converts this handle to one whose request type differs only in its lifetime. This is possible because the
    /// response borrows nothing from the request.
    #[must_use]
    pub fn rebind_lifetime<S: Request>(self) -> InFlightRequest<S>
    where
        R: Request,
    {
        assert!(
            R::KEY == S::KEY,
            "cannot convert a {} request to {}",
            S::NAME,
            R::NAME
        );
        InFlightRequest {
            raw: self.raw,
            request: PhantomData,
        }
    }
}

impl<R: Request> InFlightRequest<R> {
    /// Waits for the response.
    ///
    /// # Errors
    /// See [`ChannelError`].
    pub async fn response(self) -> Result<ResponseFrame<R>, ChannelError> {
        let version = self.raw.version;
        Ok(ResponseFrame {
            body: self.raw.response().await?,
            version,
            request: PhantomData,
        })
    }
}

/// An undecoded response. The decoded form borrows from it.
pub struct ResponseFrame<R> {
    body: ResponseBody,
    version: i16,
    request: PhantomData<fn() -> R>,
}

impl<R: Request> ResponseFrame<R> {
    /// Returns the API version of the request and response.
    #[must_use]
    pub fn version(&self) -> i16 {
        self.version
    }

    /// Decodes the response.
    ///
    /// # Errors
    ///
    /// Returns [`ChannelError::Decode`] if it is malformed.
    pub fn decode(&self) -> Result<R::Response<'_>, ChannelError> {
        use protocol::wire::Decode;
        R::Response::decode(&mut Reader::new(&self.body), self.version).map_err(|error| {
            ChannelError::Decode {
                api: R::KEY.name(),
                error,
            }
        })
    }

    /// Returns the response's bytes after the header.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }
}

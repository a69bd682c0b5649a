//! The client side of one connection. Many requests can be in flight, and responses are matched by correlation ID.
//!
//! One task owns the socket. As in Kafka, a request timeout closes the connection, so a late response can never be
//! mistaken for the response to another request. Unlike in Kafka, the timeout restarts whenever the connection makes
//! progress (see `progress`). This module handles request headers and API version negotiation. It does not interpret
//! request bodies and never retries a request.

mod impersonation;
mod peer_transport_relay;
mod response_buffer;
mod sasl;
mod task;
mod versions;

use crate::body::{EncodedBody, ResponseBody};
use crate::channel::task::{CompletionSender, ConnectionState, ConnectionTask, SendCommand};
use crate::client_security::ClientSecurity;
use crate::dial::{DialOptions, dial, split_address};
use crate::name_cache::NameCache;
use crate::peer_transport::{PeerAddress, PeerRequest, PeerTransport};
use crate::progress::ProgressCallback;
use crate::socket::Socket;
use crate::spawner::Spawner;
pub use impersonation::ImpersonatedUser;
use protocol::wire::{DecodeError, Encode, EncodeError, Reader, Request};
use protocol::{ApiKey, frame};
use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Duration;
pub use versions::VersionRange;

/// A pending result. The future is boxed so that it is compiled once here rather than at every call site.
pub type ChannelFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ChannelError>> + Send + 'a>>;

/// Capacity of the request queue to the connection's task.
const COMMAND_QUEUE_CAPACITY: usize = 16;

/// Configuration of a channel.
#[derive(Clone, Debug)]
pub struct ChannelOptions {
    /// `client.id`, sent with every request.
    pub client_id: String,
    /// The client software name sent in ApiVersions (KIP-511).
    pub software_name: String,
    /// The client software version sent in ApiVersions (KIP-511).
    pub software_version: String,
    /// `socket.connection.setup.timeout.ms`: how long the TCP handshake and the TLS handshake may each take. The name
    /// lookup does not count.
    pub connect_timeout: Duration,
    /// `request.timeout.ms`: how long a request waits while no bytes of it or of a response are transferred. A request
    /// that times out closes the channel.
    pub request_timeout: Duration,
    /// `send.buffer.bytes`. If `None`, the kernel sizes the socket's send buffer.
    pub send_buffer_bytes: Option<usize>,
    /// `receive.buffer.bytes`. If `None`, the kernel sizes the socket's receive buffer.
    pub receive_buffer_bytes: Option<usize>,
    /// Maximum number of in-flight requests. Further requests wait.
    pub max_in_flight: usize,
    /// Maximum response size in bytes. A larger response closes the channel.
    pub response_bytes_max: usize,
    /// `connections.max.idle.ms`: the idle time after which the channel closes. If `None`, only the broker closes idle
    /// connections.
    pub idle_max: Option<Duration>,
    /// TLS and SASL settings, or `None` for a PLAINTEXT listener.
    pub security: Option<Arc<ClientSecurity>>,
    /// If set, the broker authorizes requests as this user instead of as the principal that authenticates with
    /// `security`.
    pub on_behalf_of: Option<Arc<ImpersonatedUser>>,
    /// In-memory transport used by the simulator instead of a socket.
    pub peer_transport: Option<Arc<dyn PeerTransport>>,
}

impl Default for ChannelOptions {
    fn default() -> Self {
        Self {
            client_id: "thalweg".to_owned(),
            software_name: "thalweg".to_owned(),
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            send_buffer_bytes: None,
            receive_buffer_bytes: None,
            max_in_flight: 64,
            response_bytes_max: 1024 * 1024 * 1024,
            idle_max: None,
            security: None,
            on_behalf_of: None,
            peer_transport: None,
        }
    }
}

/// An error on a channel.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChannelError {
    /// The connection could not be established.
    #[error("cannot connect to {address}: {reason}")]
    Connect {
        /// The target address.
        address: String,
        /// The underlying error message.
        reason: String,
        /// Whether the connection was refused, which means that nothing listens on the port.
        is_connection_refused: bool,
    },
    /// The request timed out, and the channel is closed.
    #[error("{address} did not respond to {api} within {millis} ms")]
    Timeout {
        /// The broker.
        address: SocketAddr,
        /// The API of the request.
        api: &'static str,
        /// The timeout in milliseconds.
        millis: u128,
    },
    /// The connection closed. Whether the request was executed is unknown.
    #[error("the connection to {address} was closed: {reason}")]
    Closed {
        /// The broker.
        address: SocketAddr,
        /// The reason for the close.
        reason: Arc<str>,
    },
    /// Authentication failed: the broker rejected this client or could not prove its own identity. Retrying does not
    /// help.
    #[error("authentication with {address} failed: {reason}")]
    AuthenticationFailed {
        /// The broker.
        address: SocketAddr,
        /// The broker's error message, or a description of the failure.
        reason: Arc<str>,
    },
    /// The request cannot be encoded in this version.
    #[error("failed to encode the {api} request: {error}")]
    Encode {
        /// The API of the request.
        api: &'static str,
        /// The encoding error.
        error: EncodeError,
    },
    /// The response is malformed.
    #[error("failed to decode the {api} response: {error}")]
    Decode {
        /// The API of the response.
        api: &'static str,
        /// The decoding error.
        error: DecodeError,
    },
    /// The broker and this client support no common version of the API.
    #[error(
        "{address} supports {api} {broker_versions}, but this client supports {client_versions}"
    )]
    UnsupportedVersion {
        /// The broker.
        address: SocketAddr,
        /// The API.
        api: &'static str,
        /// The versions that the broker supports, as text.
        broker_versions: String,
        /// The versions that this client supports, as text.
        client_versions: String,
    },
}

impl ChannelError {
    /// Creates the error for a failed connection attempt that was not refused.
    fn connect_failed(address: &str, reason: impl fmt::Display) -> ChannelError {
        ChannelError::Connect {
            address: address.to_owned(),
            reason: reason.to_string(),
            is_connection_refused: false,
        }
    }

    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(
            self,
            ChannelError::Connect {
                is_connection_refused: true,
                ..
            }
        )
    }
}

/// One connection to a broker. Cheap to clone; the connection closes when the last clone is dropped.
#[derive(Clone)]
pub struct Channel {
    shared: Arc<SharedChannelState>,
}

struct SharedChannelState {
    address: SocketAddr,
    options: ChannelOptions,
    commands: mpsc::Sender<SendCommand>,
    correlation: AtomicI32,
    state: Arc<ConnectionState>,
    supported_apis: OnceLock<versions::SupportedApis>,
    /// When the SASL session expires (KIP-368). The client then opens a new connection.
    session_end: parking_lot::Mutex<Option<tokio::time::Instant>>,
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
    /// Connects to `address` (`host:port`) and requests the broker's API versions. Must run inside a Tokio runtime, on
    /// which the connection's task is spawned.
    ///
    /// # Errors
    ///
    /// Fails if the name does not resolve, the connection is refused, or the broker does not respond to ApiVersions.
    pub fn connect(address: &str, options: ChannelOptions) -> ChannelFuture<'_, Channel> {
        Channel::connect_with(address, options, Spawner::Runtime)
    }

    /// Connects like [`Channel::connect`], and spawns the connection's task with `spawner`.
    pub(super) fn connect_with(
        address: &str,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> ChannelFuture<'_, Channel> {
        Box::pin(Channel::connect_and_authenticate(address, options, spawner))
    }

    async fn connect_and_authenticate(
        address: &str,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> Result<Channel, ChannelError> {
        if let Some(peers) = options.peer_transport.clone() {
            let channel =
                Channel::from_peer_transport(peers, address, options).ok_or_else(|| {
                    ChannelError::connect_failed(address, "expected an IP address and port")
                })?;
            return channel.fetch_api_versions().await;
        }

        let (host, port) =
            split_address(address).map_err(|error| ChannelError::connect_failed(address, error))?;
        let dial_options = DialOptions {
            timeout: options.connect_timeout,
            send_buffer_bytes: options.send_buffer_bytes,
            receive_buffer_bytes: options.receive_buffer_bytes,
        };
        let names = NameCache::system();
        let stream = dial(names, (host, port), dial_options)
            .await
            .map_err(|error| ChannelError::Connect {
                address: address.to_owned(),
                reason: error.to_string(),
                is_connection_refused: error.kind() == std::io::ErrorKind::ConnectionRefused,
            })?;

        let remote = stream.peer_addr();
        let channel = Channel::handshake(address, host, stream, options, spawner).await;
        if channel.is_err()
            && let Ok(remote) = remote
        {
            // This address accepts connections but does not serve them, so try the host's other addresses next time.
            names.record_outcome(host, remote.ip(), false);
        }

        channel
    }

    /// Runs the TLS handshake, requests the API versions and authenticates.
    async fn handshake(
        address: &str,
        host: &str,
        stream: TcpStream,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> Result<Channel, ChannelError> {
        let security = options.security.clone();
        let socket = match &security {
            None => Socket::Plain(stream),
            Some(security) => {
                let handshake = security.connect_tls(host, stream);
                match tokio::time::timeout(options.connect_timeout, handshake).await {
                    Ok(Ok(socket)) => socket,
                    Ok(Err(error)) => {
                        let reason = format!("TLS failed: {error}");
                        return Err(ChannelError::connect_failed(address, reason));
                    }
                    Err(_) => {
                        return Err(ChannelError::connect_failed(
                            address,
                            "TLS handshake timed out",
                        ));
                    }
                }
            }
        };

        let channel = Channel::from_socket(socket, options, spawner)
            .map_err(|error| ChannelError::connect_failed(address, error))?;
        let channel = channel.fetch_api_versions().await?;

        if let Some(login) = security.and_then(|security| security.sasl_login())
            && let Some(lifetime) = sasl::authenticate(&channel, &login, host).await?
        {
            channel.limit_session_end(tokio::time::Instant::now() + lifetime);
        }

        if let Some(user) = &channel.shared.options.on_behalf_of {
            channel.impersonate(user).await?;
        }

        Ok(channel)
    }

    fn limit_session_end(&self, end: tokio::time::Instant) {
        let mut session_end = self.shared.session_end.lock();
        *session_end = Some(session_end.map_or(end, |earlier| earlier.min(end)));
    }

    /// Fetches the broker's supported API versions.
    async fn fetch_api_versions(self) -> Result<Channel, ChannelError> {
        let served = versions::fetch_supported_apis(&self).await?;
        self.shared.supported_apis.get_or_init(|| served);
        Ok(self)
    }

    /// Creates a channel that sends through `peers` instead of a socket.
    fn from_peer_transport(
        peers: Arc<dyn PeerTransport>,
        address: &str,
        options: ChannelOptions,
    ) -> Option<Channel> {
        let socket_address: SocketAddr = address.parse().ok()?;
        let to = PeerAddress {
            host: socket_address.ip().to_string(),
            port: socket_address.port(),
        };

        let (commands, receiver) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let state = Arc::new(ConnectionState::default());
        tokio::spawn(peer_transport_relay::relay_requests(
            receiver,
            peers,
            to,
            Arc::clone(&state),
            options.request_timeout,
        ));

        Some(Channel::new(socket_address, options, commands, state))
    }

    fn new(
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

    fn from_socket(
        socket: Socket,
        options: ChannelOptions,
        spawner: Spawner,
    ) -> std::io::Result<Channel> {
        let address = socket.tcp().peer_addr()?;
        let (commands, receiver) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let state = Arc::new(ConnectionState::default());
        let task = ConnectionTask::new(socket, receiver, Arc::clone(&state), &options);
        spawner.spawn(task.run());
        Ok(Channel::new(address, options, commands, state))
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
    let mut reader = Reader::new(&bytes[response_buffer::SIZE_BYTES..]);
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

#[cfg(test)]
mod tests;

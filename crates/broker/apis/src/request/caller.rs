//! The caller of a request. Every handler receives one; ACLs, quotas, audit logging and forwarding are based on it.
//!
//! The identity comes from the connection. A request that another broker forwards in an Envelope (KIP-590) has the
//! identity given in the envelope.

use crate::request::answer::ReplyTo;
use crate::request::authorization::Authorization;
use crate::request::session::LoopShared;
use coordinator_core::{Now, PendingRequestId};
use group_coordinator::RequestContext;
use network::{FileRange, OutgoingResponse, ProtocolError, Reply, TimerPool};
use partition::partition::Partition;
use protocol::ApiKey;
use protocol::wire::{Request, Response};
use record::Scratch;
use std::borrow::Cow;
use std::cell::RefMut;
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

/// A principal as used in ACLs and quotas, such as `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    kind: Cow<'static, str>,
    name: Cow<'static, str>,
}

impl Principal {
    pub(crate) fn new(kind: String, name: String) -> Self {
        Self { kind: Cow::Owned(kind), name: Cow::Owned(name) }
    }

    /// Kafka's name for all clients of a listener without authentication.
    pub(crate) const ANONYMOUS: Principal = Principal { kind: Cow::Borrowed("User"), name: Cow::Borrowed("ANONYMOUS") };
}

impl Principal {
    /// Returns the borrowed form used by the authorizer and by quotas.
    pub(crate) fn borrowed(&self) -> authorizer::Principal<'_> {
        authorizer::Principal { kind: &self.kind, name: &self.name }
    }

    /// Creates the principal of an authenticated user.
    pub fn user(name: String) -> Principal {
        Principal { kind: Cow::Borrowed("User"), name: Cow::Owned(name) }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

/// How a client authenticated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AuthenticationMethod {
    /// Not authenticated: the listener does not require it, or accepts clients without a certificate.
    #[default]
    None,
    /// A delegation token, which another user may have created on the client's behalf.
    Token,
    /// The user's own credentials: a password, a certificate or an identity provider.
    Own,
}

/// The part of a caller that stays the same from one request of a connection to the next.
#[derive(Clone, Debug)]
pub struct Identity {
    pub principal: Principal,
    pub(crate) proof: AuthenticationMethod,
    /// The `client.id`; empty if the client sends none.
    pub client_id: String,
    /// The client's address in the format Kafka uses for group members, such as `/127.0.0.1`.
    pub host: String,
    /// The client's IP address, in canonical form.
    pub address: IpAddr,
    /// The name of the listener that accepted the connection.
    pub listener: Arc<str>,
    /// Whether the listener is a controller listener.
    pub(crate) is_controller_listener: bool,
}

/// One request's caller. Cheap to clone, for requests that outlive their call.
#[derive(Clone, Debug)]
pub struct Caller {
    identity: Arc<Identity>,
    to: ReplyTo,
    of_loop: Rc<LoopShared>,
    is_node: bool,
    is_followed: bool,
}

impl Caller {
    pub(crate) fn new(identity: Arc<Identity>, to: ReplyTo, of_loop: Rc<LoopShared>) -> Self {
        Self { identity, to, of_loop, is_node: false, is_followed: false }
    }

    /// Records whether the connection's next request has started to arrive.
    pub(crate) fn followed(self, is_followed: bool) -> Caller {
        Caller { is_followed, ..self }
    }

    /// See [`network::ConnContext::is_followed`].
    pub fn is_followed(&self) -> bool {
        self.is_followed
    }

    /// Records a produce to `partition` and predicts whether the next request produces to it too.
    pub(crate) fn expects_more_for(&self, partition: &Arc<Partition>) -> bool {
        self.of_loop.produces_again(partition) && self.is_followed
    }

    /// Returns a caller that represents the node itself, for work that this request triggers but that is not done on
    /// the client's behalf.
    pub(crate) fn of_node(&self) -> Caller {
        Caller { is_node: true, ..self.clone() }
    }

    /// Returns the caller for a request embedded in this one.
    pub(crate) fn instead(&self, identity: Identity, to: ReplyTo) -> Caller {
        Caller::new(Arc::new(identity), to, Rc::clone(&self.of_loop))
    }

    /// Returns whether the caller is the node itself rather than a client.
    pub(crate) fn is_node(&self) -> bool {
        self.is_node
    }

    pub fn client_id(&self) -> &str {
        &self.identity.client_id
    }

    /// Returns the principal that ACLs and quotas apply to.
    pub fn principal(&self) -> authorizer::Principal<'_> {
        self.identity.principal.borrowed()
    }

    /// Returns the client's IP address.
    pub fn address(&self) -> IpAddr {
        self.identity.address
    }

    /// Returns the client's IP address as text, such as `127.0.0.1`.
    pub fn host(&self) -> &str {
        self.identity.host.trim_start_matches('/')
    }

    pub fn listener(&self) -> &str {
        &self.identity.listener
    }

    pub(crate) fn is_on_controller_listener(&self) -> bool {
        self.identity.is_controller_listener
    }

    /// Returns the request's API key.
    pub fn key(&self) -> ApiKey {
        self.to.key
    }

    /// Returns the API version of the request and its response.
    pub(crate) fn version(&self) -> i16 {
        self.to.version
    }

    /// Returns the request context for a group coordinator shard.
    pub(crate) fn in_group(&self, now: Now, ticket: PendingRequestId) -> RequestContext<'_> {
        let Identity { client_id, host, .. } = &*self.identity;
        RequestContext { now, ticket, version: self.version(), client_id, client_host: host }
    }

    /// Encodes `response` as an immediate reply.
    pub fn now(&self, response: &impl Response) -> Reply {
        self.to.now(response)
    }

    /// Encodes the response to a delayed request. `None` closes the connection.
    pub(crate) fn later(&self, response: &impl Response) -> Option<OutgoingResponse> {
        let encoded = self.encode(response, Vec::new());
        encoded.inspect_err(|reason| tracing::error!(%reason, caller = %self, "failed to encode a response")).ok()
    }

    /// Encodes `response`, with `files` taking the place of its spliced records, in order.
    pub(crate) fn encode(
        &self,
        response: &impl Response,
        files: Vec<FileRange>,
    ) -> Result<OutgoingResponse, ProtocolError> {
        self.to.encode(response, files)
    }

    /// Returns an error response for the entire `request`.
    pub(crate) fn refuse<R: Request>(&self, request: &R, refusal: &types::Refusal) -> Reply
    where
        R::Response<'static>: Response,
    {
        self.now(&request.refused(self.version(), refusal))
    }

    /// Returns the event loop's scratch buffers for record validation.
    pub(crate) fn scratch(&self) -> RefMut<'_, Scratch> {
        self.of_loop.scratch()
    }

    /// Returns the authorizer used by [`Caller::check`] and related methods.
    pub fn rights(&self) -> &Arc<Authorization> {
        self.of_loop.rights()
    }

    /// Returns the caller's identity, which outlives the request.
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Returns the event loop's timers for delayed requests.
    pub(crate) fn timers(&self) -> &TimerPool {
        self.of_loop.timers()
    }
}

impl Caller {
    /// Returns the node's client quotas.
    pub(crate) fn throttle(&self) -> &crate::request::throttle::Throttle {
        &self.of_loop.throttle
    }
}

impl fmt::Display for Caller {
    /// Formats the caller for logs: `User:ANONYMOUS (client-7 at 127.0.0.1)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Identity { principal, client_id, host, .. } = &*self.identity;
        let client = if client_id.is_empty() { "a client" } else { client_id };
        write!(f, "{principal} ({} at {})", telemetry::shown(client), host.trim_start_matches('/'))
    }
}

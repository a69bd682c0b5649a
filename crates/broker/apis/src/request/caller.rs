//! The caller of a request: every handler gets one, and ACLs, quotas, audit lines and forwarding stand on it.
//!
//! It is made from the connection. A request that another broker forwards in an Envelope (KIP-590) will have the
//! identity that stands in there.

use crate::request::answer::ReplyTo;
use crate::request::authorization::Authorization;
use crate::request::session::LoopShared;
use coordinator_core::{Now, Ticket};
use group_coordinator::RequestContext;
use network::{FileRange, Outgoing, ProtocolError, Reply, Timers};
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

/// A user as ACLs and quotas name it, `User:alice`.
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
    /// As the authorizer and quotas take it.
    pub(crate) fn borrowed(&self) -> authorizer::Principal<'_> {
        authorizer::Principal { kind: &self.kind, name: &self.name }
    }

    /// A user who has shown that it is this one.
    pub fn user(name: String) -> Principal {
        Principal { kind: Cow::Borrowed("User"), name: Cow::Owned(name) }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

/// How a client has shown who it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Proof {
    /// Not at all: its listener does not ask, or lets in who has no certificate.
    #[default]
    None,
    /// By a delegation token, which somebody else may have made for it.
    Token,
    /// By something that is the user's own: a password, a certificate, an identity provider.
    Own,
}

/// The part of a caller that stays the same from one request of a connection to the next.
#[derive(Clone, Debug)]
pub struct Identity {
    pub principal: Principal,
    pub(crate) proof: Proof,
    /// The client's name for itself; empty when it gives none.
    pub client_id: String,
    /// The client's address as Kafka writes it into groups, `/127.0.0.1`.
    pub host: String,
    /// The same as an address, in canonical form.
    pub address: IpAddr,
    /// The name of the listener that it came in on.
    pub listener: Arc<str>,
    /// Whether that is a controller's.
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

    /// Notes whether the connection's next request has begun to arrive.
    pub(crate) fn followed(self, is_followed: bool) -> Caller {
        Caller { is_followed, ..self }
    }

    /// See [`network::ConnContext::is_followed`].
    pub fn is_followed(&self) -> bool {
        self.is_followed
    }

    /// Notes that a batch goes to `partition`, and guesses whether the next request brings one for it too.
    pub(crate) fn expects_more_for(&self, partition: &Arc<Partition>) -> bool {
        self.of_loop.produces_again(partition) && self.is_followed
    }

    /// The node itself, for what it does because of this caller's request but not on its behalf.
    pub(crate) fn of_node(&self) -> Caller {
        Caller { is_node: true, ..self.clone() }
    }

    /// The caller of a request that came in another one.
    pub(crate) fn instead(&self, identity: Identity, to: ReplyTo) -> Caller {
        Caller::new(Arc::new(identity), to, Rc::clone(&self.of_loop))
    }

    /// Whether the node acts, and not its client.
    pub(crate) fn is_node(&self) -> bool {
        self.is_node
    }

    pub fn client_id(&self) -> &str {
        &self.identity.client_id
    }

    /// The user, whose rights and quotas count.
    pub fn principal(&self) -> authorizer::Principal<'_> {
        self.identity.principal.borrowed()
    }

    /// Where it is.
    pub fn address(&self) -> IpAddr {
        self.identity.address
    }

    /// Its address, such as `127.0.0.1`.
    pub fn host(&self) -> &str {
        self.identity.host.trim_start_matches('/')
    }

    pub fn listener(&self) -> &str {
        &self.identity.listener
    }

    pub(crate) fn is_on_controller_listener(&self) -> bool {
        self.identity.is_controller_listener
    }

    /// The API that is called.
    pub fn key(&self) -> ApiKey {
        self.to.key
    }

    /// The version of request and response.
    pub(crate) fn version(&self) -> i16 {
        self.to.version
    }

    /// The caller as a group's shard sees it.
    pub(crate) fn in_group(&self, now: Now, ticket: Ticket) -> RequestContext<'_> {
        let Identity { client_id, host, .. } = &*self.identity;
        RequestContext { now, ticket, version: self.version(), client_id, client_host: host }
    }

    /// The answer, ready to be sent.
    pub fn now(&self, response: &impl Response) -> Reply {
        self.to.now(response)
    }

    /// The answer of a request that waited; `None` closes the connection.
    pub(crate) fn later(&self, response: &impl Response) -> Option<Outgoing> {
        let encoded = self.encode(response, Vec::new());
        encoded.inspect_err(|reason| tracing::error!(%reason, caller = %self, "failed to encode a response")).ok()
    }

    /// The encoded answer with `files` standing where the response's spliced records are, in their order.
    pub(crate) fn encode(&self, response: &impl Response, files: Vec<FileRange>) -> Result<Outgoing, ProtocolError> {
        self.to.encode(response, files)
    }

    /// The answer that refuses all of `request`.
    pub(crate) fn refuse<R: Request>(&self, request: &R, refusal: &types::Refusal) -> Reply
    where
        R::Response<'static>: Response,
    {
        self.now(&request.refused(self.version(), refusal))
    }

    /// The loop's buffers for validation.
    pub(crate) fn scratch(&self) -> RefMut<'_, Scratch> {
        self.of_loop.scratch()
    }

    /// For [`Caller::check`] and the like.
    pub fn rights(&self) -> &Arc<Authorization> {
        self.of_loop.rights()
    }

    /// The part of it that outlives the request.
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// For requests that wait.
    pub(crate) fn timers(&self) -> &Timers {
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
    /// As the log names it: `User:ANONYMOUS (client-7 at 127.0.0.1)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Identity { principal, client_id, host, .. } = &*self.identity;
        let client = if client_id.is_empty() { "a client" } else { client_id };
        write!(f, "{principal} ({} at {})", telemetry::shown(client), host.trim_start_matches('/'))
    }
}

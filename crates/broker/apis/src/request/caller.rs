//! The client that sent a request. Every handler receives a `Caller`, which is used for ACLs, quotas, audit logging and
//! forwarding.
//!
//! The caller's identity normally comes from the connection. A request that another broker forwards in an Envelope
//! (KIP-590) has the identity given in the envelope.

use crate::request::authorization::Authorization;
use crate::request::identity::Identity;
use crate::request::reply_to::ReplyTo;
use crate::request::session::EventLoopState;
use crate::request::trace::RequestTrace;
use coordinator_core::{CurrentTime, PendingRequestId};
use group_coordinator::RequestContext;
use network::{FileRange, OutgoingResponse, ProtocolError, Reply, TimerPool};
use partition::partition::Partition;
use protocol::ApiKey;
use protocol::wire::{Request, Response};
use record::CompressionScratch;
use std::cell::RefMut;
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

/// The client that sent a request, and the context needed to respond to it. Cheap to clone, so that a delayed request
/// can keep a copy after its handler returns.
#[derive(Clone, Debug)]
pub struct Caller {
    identity: Arc<Identity>,
    reply_to: ReplyTo,
    event_loop_state: Rc<EventLoopState>,
    is_node: bool,
    has_next_request: bool,
    /// `None` for a request that is embedded in another.
    trace: Option<Rc<RequestTrace>>,
}

impl Caller {
    pub(crate) fn new(
        identity: Arc<Identity>,
        reply_to: ReplyTo,
        event_loop_state: Rc<EventLoopState>,
    ) -> Self {
        Self {
            identity,
            reply_to,
            event_loop_state,
            is_node: false,
            has_next_request: false,
            trace: None,
        }
    }

    /// Records whether the connection's next request has started to arrive.
    pub(crate) fn with_next_request_pending(self, has_next_request: bool) -> Caller {
        Caller {
            has_next_request,
            ..self
        }
    }

    /// Attaches the trace of the request.
    pub(crate) fn with_trace(self, trace: &Rc<RequestTrace>) -> Caller {
        trace.set_client(&self.identity);

        Caller {
            trace: Some(Rc::clone(trace)),
            ..self
        }
    }

    /// Calls `update` with the trace of the request, if it has its own.
    pub(crate) fn trace(&self, update: impl FnOnce(&RequestTrace)) {
        if let Some(trace) = &self.trace {
            update(trace);
        }
    }

    /// See [`network::ConnectionContext::has_next_frame`].
    pub fn has_next_request(&self) -> bool {
        self.has_next_request
    }

    /// Records that this request produces to `partition`, and predicts whether the next request will too. Returns true
    /// if both of these hold: the previous Produce request on this event loop also went to `partition`, and the
    /// connection's next request has started to arrive.
    pub(crate) fn expects_same_partition_next(&self, partition: &Arc<Partition>) -> bool {
        let is_same_as_previous = self.event_loop_state.record_produce_target(partition);
        is_same_as_previous && self.has_next_request
    }

    /// Returns a caller that represents the node itself. Use it for work that this request triggers but that must run
    /// with the node's permissions instead of the client's.
    pub(crate) fn with_node_privileges(&self) -> Caller {
        Caller {
            is_node: true,
            ..self.clone()
        }
    }

    /// Returns the caller for a request that is embedded in this request, such as one forwarded in an Envelope.
    pub(crate) fn for_embedded_request(&self, identity: Identity, to: ReplyTo) -> Caller {
        Caller::new(Arc::new(identity), to, Rc::clone(&self.event_loop_state))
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
        self.identity.principal.as_borrowed()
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
    pub fn api_key(&self) -> ApiKey {
        self.reply_to.key
    }

    /// Returns the API version of the request and its response.
    pub(crate) fn version(&self) -> i16 {
        self.reply_to.version
    }

    /// Returns the request context to pass to the group coordinator.
    pub(crate) fn group_request_context(
        &self,
        now: CurrentTime,
        request_id: PendingRequestId,
    ) -> RequestContext<'_> {
        let Identity {
            client_id, host, ..
        } = &*self.identity;
        RequestContext {
            now,
            request_id,
            version: self.version(),
            client_id,
            client_host: host,
        }
    }

    /// Encodes `response` as an immediate reply.
    pub fn reply_now(&self, response: &impl Response) -> Reply {
        match self.encode(response, Vec::new()) {
            Ok(outgoing) => Reply::Ready(outgoing),
            Err(reason) => Reply::Close(reason.into()),
        }
    }

    /// Encodes the response to a delayed request. A return value of `None` means that the connection must be closed.
    pub(crate) fn encode_delayed(&self, response: &impl Response) -> Option<OutgoingResponse> {
        match self.encode(response, Vec::new()) {
            Ok(outgoing) => Some(outgoing),
            Err(reason) => {
                tracing::error!(%reason, caller = %self, "failed to encode a response");
                None
            }
        }
    }

    /// Like [`Caller::encode_delayed`], but encodes an error as the error response for the entire `request`.
    pub(crate) fn encode_delayed_result<R: Request>(
        &self,
        request: &R,
        result: Result<R::Response<'static>, types::ApiError>,
    ) -> Option<OutgoingResponse>
    where
        R::Response<'static>: Response,
    {
        match result {
            Ok(response) => self.encode_delayed(&response),
            Err(error) => self.encode_delayed(&request.error_response(self.version(), &error)),
        }
    }

    /// Encodes `response`. If a record set in the response holds only a length, its bytes are sent directly from a
    /// file. `files` lists the file ranges for these record sets, in order.
    pub(crate) fn encode(
        &self,
        response: &impl Response,
        files: Vec<FileRange>,
    ) -> Result<OutgoingResponse, ProtocolError> {
        let outgoing = self.reply_to.encode(response, files)?;
        if outgoing.has_error {
            self.trace(|trace| trace.record_error_codes(response));
        }

        Ok(outgoing)
    }

    /// Returns an error response for the entire `request`.
    pub(crate) fn reply_error<R: Request>(&self, request: &R, error: &types::ApiError) -> Reply
    where
        R::Response<'static>: Response,
    {
        self.reply_now(&request.error_response(self.version(), error))
    }

    /// Returns the event loop's scratch buffers for record validation.
    pub(crate) fn validation_buffers(&self) -> RefMut<'_, CompressionScratch> {
        self.event_loop_state.validation_buffers()
    }

    /// Returns the authorizer used by [`Caller::check`] and related methods.
    pub fn authorization(&self) -> &Arc<Authorization> {
        self.event_loop_state.authorization()
    }

    /// Returns the caller's identity, which outlives the request.
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Returns the event loop's timers for delayed requests.
    pub(crate) fn timers(&self) -> &TimerPool {
        self.event_loop_state.timers()
    }
}

impl Caller {
    /// Returns the node's client quotas.
    pub(crate) fn quota_manager(&self) -> &crate::request::throttle::ClientQuotaManager {
        &self.event_loop_state.throttle
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.identity.fmt(f)
    }
}

/// Waits until `reply` resolves to a response. If the connection must be closed instead, logs the reason and returns
/// `None`.
pub(crate) async fn await_response(caller: &Caller, mut reply: Reply) -> Option<OutgoingResponse> {
    while let Reply::Blocking(undecided) = reply {
        reply = undecided.await;
    }

    match reply {
        Reply::Blocking(_) => unreachable!("a blocking reply should already have been resolved"),
        Reply::RespondAndClose(..) => {
            unreachable!("only a failed authentication closes the connection after its response")
        }
        Reply::Ready(outgoing) => Some(outgoing),
        Reply::Deferred(pending) => pending.await,
        Reply::NoResponse => None,
        Reply::Close(reason) => {
            tracing::warn!(%caller, %reason, "closing connection");
            None
        }
    }
}

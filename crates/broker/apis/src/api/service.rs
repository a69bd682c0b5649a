//! The node's request service for the connections of one event loop.

use crate::Broker;
use crate::api::dispatch;
use crate::request::identity::{AuthenticationMethod, Principal};
use crate::request::session::{EventLoopState, Session};
use crate::request::throttle::{QuotaUsage, RequestAccounting};
use crate::request::trace::RequestTrace;
use network::{
    ConnectionContext, ConnectionInfo, ConnectionObserver, OutgoingResponse, PrefetchFuture, Reply,
    SendFile, Service,
};
use protocol::ApiKey;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use telemetry::Metrics;

/// The request service. There is one per event loop.
pub struct NodeService {
    broker: Arc<Broker>,
    event_loop_state: Rc<EventLoopState>,
    accounting: Rc<RequestAccounting>,
}

impl NodeService {
    /// Creates the service of one event loop.
    pub fn new(broker: Arc<Broker>) -> Self {
        Self {
            event_loop_state: Rc::new(EventLoopState::new(
                Arc::clone(&broker.authorization),
                Arc::clone(&broker.throttle),
            )),
            accounting: Rc::new(RequestAccounting {
                clock: Arc::clone(&broker.context.clock),
                metrics: Arc::clone(&broker.context.metrics),
                quotas: Arc::clone(&broker.throttle),
            }),
            broker,
        }
    }
}

impl Service for NodeService {
    type Session = Session;

    fn create_session(&self, peer: &ConnectionInfo) -> Session {
        let listener = self.broker.context.config.listener(&peer.listener);
        let is_controller = listener.is_some_and(|listener| listener.is_controller);
        let mut session = Session::new(
            Arc::clone(&peer.listener),
            is_controller,
            peer.remote.ip(),
            Rc::clone(&self.event_loop_state),
        );

        let authentication = &self.broker.authentication;
        if let Some(reason) = authentication.rejection_reason(&peer.listener) {
            session.reject_all(reason.to_owned());
            return session;
        }

        // On a SASL listener, the login determines the principal, even if the client also has a certificate.
        let uses_sasl = !authentication.mechanisms(&peer.listener).is_empty();
        if uses_sasl {
            session.require_authentication();
            return session;
        }

        match authentication.user_from_certificate(peer) {
            Ok(Some(user)) => {
                session.set_principal(Principal::user(user), AuthenticationMethod::UserCredentials)
            }
            Ok(None) => {}
            Err(reason) => session.reject_all(reason.into()),
        }
        session
    }

    fn request_bytes_max(&self, session: &Session) -> Option<usize> {
        if session.needs_authentication() {
            Some(self.broker.authentication.max_unauthenticated_bytes)
        } else {
            None
        }
    }

    fn call(&self, cx: &mut ConnectionContext<Session>, frame: &[u8]) -> Reply {
        let started = self.broker.context.clock.monotonic();
        let key = peek_api_key(frame);
        let trace = Rc::new(RequestTrace::start(
            Rc::clone(&self.accounting),
            key,
            frame.len(),
            cx.queue_time,
            started,
        ));

        let mut reply = dispatch::handle_request(&self.broker, cx, frame, started, &trace);

        let has_quotas =
            self.broker.throttle.is_enabled() && !cx.session.is_on_controller_listener();
        if has_quotas && let Some(key) = key {
            let mut usage = QuotaUsage {
                accounting: Rc::clone(&self.accounting),
                identity: Arc::clone(cx.session.identity()),
                connection_throttle: cx.throttle.clone(),
                key,
                produce_throttle_time: Duration::ZERO,
                busy_time: self.broker.context.clock.monotonic().since(started),
            };
            if key == ApiKey::Produce {
                usage.charge_produced_bytes(started, frame.len());
            }
            reply = usage.apply_to(reply);
        }

        trace_reply(trace, reply)
    }

    fn prefetch(
        &self,
        file: &Arc<dyn SendFile>,
        position: u64,
        len: usize,
    ) -> Option<PrefetchFuture> {
        if file.is_in_memory(position, len) {
            None
        } else {
            self.broker
                .replica_manager
                .prefetcher
                .prefetch(file, position, len)
        }
    }

    fn offload_send(&self, send: network::OffloadedSend) -> Option<tokio::task::JoinHandle<usize>> {
        self.broker
            .remote_log_manager
            .as_ref()?
            .send_on_read_thread(send)
    }
}

/// Returns the API key with which a request frame starts, if it is a known one.
fn peek_api_key(frame: &[u8]) -> Option<ApiKey> {
    let key_bytes = frame.first_chunk()?;
    ApiKey::from_code(i16::from_be_bytes(*key_bytes))
}

/// Makes `trace` follow the reply until its response has been sent.
fn trace_reply(trace: Rc<RequestTrace>, reply: Reply) -> Reply {
    match reply {
        Reply::Ready(outgoing) => Reply::Ready(trace_response(trace, outgoing)),
        Reply::RespondAndClose(mut outgoing, reason) => {
            outgoing.has_error = true;
            Reply::RespondAndClose(trace_response(trace, outgoing), reason)
        }

        Reply::Close(reason) => {
            trace.on_closed();
            Reply::Close(reason)
        }
        Reply::NoResponse => {
            trace.on_no_response();
            Reply::NoResponse
        }

        Reply::Deferred(pending) => {
            trace.on_deferred();
            Reply::Deferred(Box::pin(async move {
                let Some(outgoing) = pending.await else {
                    trace.on_closed();
                    return None;
                };
                Some(trace_response(trace, outgoing))
            }))
        }
        Reply::Blocking(undecided) => {
            trace.on_deferred();
            Reply::Blocking(Box::pin(async move { trace_reply(trace, undecided.await) }))
        }
    }
}

fn trace_response(trace: Rc<RequestTrace>, outgoing: OutgoingResponse) -> OutgoingResponse {
    trace.on_response_ready(outgoing.has_error);

    OutgoingResponse {
        send_observer: Some(trace),
        ..outgoing
    }
}

/// Records the connection events of one listener in the metrics.
pub struct ConnectionMetrics {
    node: Arc<Metrics>,
    listener_connections: Arc<telemetry::Gauge>,
}

impl ConnectionMetrics {
    /// Adds the listener with this name to `metrics`.
    #[must_use]
    pub fn new(metrics: &Arc<Metrics>, listener: &str) -> Self {
        Self {
            node: Arc::clone(metrics),
            listener_connections: metrics.listener_connections.register(listener),
        }
    }
}

impl ConnectionObserver for ConnectionMetrics {
    fn connection_opened(&self, _listener: &str) {
        self.node.accepted.add(1);
        self.node.connections.add(1);
        self.listener_connections.add(1);
    }
    fn connection_closed(&self, _listener: &str) {
        self.node.connections.add(-1);
        self.listener_connections.add(-1);
    }
    fn connection_refused(&self, _listener: &str) {
        self.node.rejected_connections.add(1);
    }
    fn request_memory_blocked(&self) {
        self.node.request_memory_waits.add(1);
    }
    fn slow_request_closed(&self) {
        self.node.slow_connections_closed.add(1);
    }
    fn bytes_received(&self, bytes: usize) {
        self.node.received_bytes.add(bytes as u64);
    }
    fn bytes_sent(&self, bytes: usize) {
        self.node.sent_bytes.add(bytes as u64);
    }
}

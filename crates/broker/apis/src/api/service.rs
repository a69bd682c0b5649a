//! The node's request service for the connections of one event loop.

use crate::Broker;
use crate::api::dispatch;
use crate::request::caller::{AuthenticationMethod, Principal};
use crate::request::session::{LoopShared, Session};
use crate::request::throttle::QuotaUsage;
use network::{ConnContext, Observer, Peer, PrefetchFuture, Reply, SendFile, Service};
use protocol::ApiKey;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use telemetry::Metrics;
use types::Monotonic;

/// The request service. There is one per event loop.
pub struct NodeService {
    broker: Arc<Broker>,
    of_loop: Rc<LoopShared>,
}

impl NodeService {
    /// Creates the service of one event loop.
    pub fn new(broker: Arc<Broker>) -> Self {
        Self { of_loop: Rc::new(LoopShared::new(Arc::clone(&broker.rights), Arc::clone(&broker.throttle))), broker }
    }
}

impl Service for NodeService {
    type Session = Session;

    fn connected(&self, peer: &Peer) -> Session {
        let is_controller =
            self.broker.context.config.listener(&peer.listener).is_some_and(|listener| listener.is_controller);
        let mut session =
            Session::new(Arc::clone(&peer.listener), is_controller, peer.remote.ip(), Rc::clone(&self.of_loop));
        let authentication = &self.broker.authentication;
        if let Some(why) = authentication.closed(&peer.listener) {
            session.refuse(why.to_owned());
            return session;
        }
        if !authentication.mechanisms(&peer.listener).is_empty() {
            session.require_login();
            return session;
        }
        match authentication.user_of_certificate(peer) {
            Ok(Some(user)) => session.become_user(Principal::user(user), AuthenticationMethod::Own),
            Ok(None) => {}
            Err(why) => session.refuse(why.into()),
        }
        session
    }

    fn request_bytes_max(&self, session: &Session) -> Option<usize> {
        session.is_stranger().then_some(self.broker.authentication.stranger_bytes_max)
    }

    fn call(&self, cx: &mut ConnContext<Session>, frame: &[u8]) -> Reply {
        let started = self.broker.context.clock.monotonic();
        let key = frame.first_chunk::<2>().and_then(|key| ApiKey::from_code(i16::from_be_bytes(*key)));
        let mut reply = dispatch::call(&self.broker, cx, frame, started);
        if let Some(key) = key.filter(|_| self.broker.throttle.is_on() && !cx.session.is_on_controller_listener()) {
            let mut charge = QuotaUsage {
                broker: Arc::clone(&self.broker),
                identity: Arc::clone(cx.session.identity()),
                mute: cx.mute.clone(),
                key,
                for_produced: Duration::ZERO,
                work: self.broker.context.clock.monotonic().since(started),
            };
            if key == ApiKey::Produce {
                charge.count_produced(started, frame.len());
            }
            reply = charge.to(reply);
        }
        measured(&self.broker, key.map(ApiKey::code), started, reply)
    }

    fn before_send(&self, file: &Arc<dyn SendFile>, position: u64, len: usize) -> Option<PrefetchFuture> {
        if file.is_in_memory(position, len) { None } else { self.broker.manager.cold_reads.bring(file, position, len) }
    }

    fn aside(&self, send: network::OffloadedSend) -> Option<tokio::task::JoinHandle<usize>> {
        self.broker.tiers.as_ref()?.send_aside(send)
    }
}

/// Records the request's API and latency in the metrics once its response is ready.
fn measured(broker: &Arc<Broker>, key: Option<i16>, started: Monotonic, reply: Reply) -> Reply {
    let count = move |broker: &Broker, failed: bool| {
        broker.context.metrics.request(key, broker.context.clock.monotonic().since(started), failed);
    };
    match reply {
        Reply::Now(ref outgoing) => count(broker, outgoing.has_error),
        Reply::Last(..) | Reply::Close(_) => count(broker, true),
        Reply::Nothing => count(broker, false),
        Reply::Later(pending) => {
            let broker = Arc::clone(broker);
            return Reply::Later(Box::pin(async move {
                let answer = pending.await;
                count(&broker, answer.as_ref().is_none_or(|outgoing| outgoing.has_error));
                answer
            }));
        }
        Reply::Undecided(undecided) => {
            let broker = Arc::clone(broker);
            return Reply::Undecided(Box::pin(async move { measured(&broker, key, started, undecided.await) }));
        }
    }
    reply
}

/// Records connection events in the metrics.
pub struct ConnectionMetrics(pub Arc<Metrics>);

impl Observer for ConnectionMetrics {
    fn connection_opened(&self, _listener: &str) {
        self.0.accepted.add(1);
        self.0.connections.add(1);
    }
    fn connection_closed(&self, _listener: &str) {
        self.0.connections.add(-1);
    }
    fn connection_refused(&self, _listener: &str) {
        self.0.refused.add(1);
    }
    fn request_waits(&self) {
        self.0.request_waits.add(1);
    }
    fn slow_request_closed(&self) {
        self.0.slow_requests_closed.add(1);
    }
    fn bytes_in(&self, bytes: usize) {
        self.0.received_bytes.add(bytes as u64);
    }
    fn bytes_out(&self, bytes: usize) {
        self.0.sent_bytes.add(bytes as u64);
    }
}

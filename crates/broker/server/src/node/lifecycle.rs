//! The broker lifecycle as seen by the controller: registered, caught up with the metadata, serving, shutting down.
//!
//! Each step handles the controller's response and sends the next request, without blocking. A quorum's only voter is
//! registered during startup and begins in the serving stage. Stage transitions:
//!
//! - Starting to serving: a heartbeat response reports that the broker is unfenced.
//! - Serving to leaving: controlled shutdown starts.
//! - Leaving to free: a heartbeat response allows the broker to shut down.

mod listing;
mod patience;

use crate::node::errands::BackgroundRequests;
use crate::node::pending_listeners::PendingListeners;
use apis::Broker;
use listing::{ControllerRegistrar, register_controller};
use metadata::BrokerRegistration;
use node_context::stage;
use patience::{RegistrationDeadlines, Verdict};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{ErrorCode, Monotonic, Refusal, Uuid};

/// The BrokerRegistration version that includes the epoch of the last clean shutdown.
pub(super) const REGISTRATION_VERSION: i16 = 4;
/// The BrokerHeartbeat version that includes cordoned log directories.
pub(crate) const HEARTBEAT_VERSION: i16 = 2;
/// The timeout for requests to the controller.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between registration attempts, and between heartbeats while the broker is fenced, in ms.
const RETRY_MS: i64 = 50;

/// A node's registration requests.
#[derive(Clone, Debug)]
pub(crate) struct Registration {
    /// The broker registration; `None` on a controller-only node.
    pub(crate) broker: Option<BrokerRegistrationRequest<'static>>,
    /// The controller registration; `None` on a broker-only node.
    pub(crate) controller: Option<ControllerRegistrationRequest<'static>>,
}

enum Stage {
    /// This incarnation of the broker is not registered yet.
    New,
    Registering(oneshot::Receiver<Result<Option<BrokerRegistrationResponse>, Refusal>>),
    /// Registered, and sending periodic heartbeats.
    Known,
    Beating(oneshot::Receiver<Result<BrokerHeartbeatResponse, Refusal>>),
    /// A controller-only node has registered its endpoints. It has no session.
    Told,
}

/// The broker lifecycle state machine.
pub(crate) struct Lifecycle {
    broker: Arc<Broker>,
    registration: Registration,
    stage: Stage,
    next: Monotonic,
    interval_ms: i64,
    /// The number of offline log directories reported in the last heartbeat.
    told_offline: usize,
    /// The metadata offset reported in the last heartbeat.
    told_offset: i64,
    /// The error of the last registration or heartbeat, if it failed.
    failure: Option<Refusal>,
    patience: RegistrationDeadlines,
    listing: ControllerRegistrar,
    listeners: PendingListeners,
    /// When the next heartbeat to all voters may be sent.
    next_broadcast: Monotonic,
}

impl Lifecycle {
    /// Creates the lifecycle. The broker counts as already registered if its epoch is known.
    pub(super) fn new(broker: Arc<Broker>, registration: Registration, listeners: PendingListeners) -> Self {
        let is_known = broker.context.epoch.load(Ordering::Acquire) >= 0;
        Self {
            stage: if is_known { Stage::Known } else { Stage::New },
            next: broker.context.clock.monotonic(),
            interval_ms: broker.context.config.number("broker.heartbeat.interval.ms"),
            told_offline: 0,
            told_offset: -1,
            failure: None,
            patience: RegistrationDeadlines::default(),
            listing: ControllerRegistrar::default(),
            listeners,
            next_broadcast: broker.context.clock.monotonic(),
            registration,
            broker,
        }
    }

    /// Handles any response that has arrived and sends the requests that are due.
    pub(crate) fn step(&mut self, now: Monotonic, offline: &[Uuid], errands: &mut BackgroundRequests) {
        let reached = self.broker.context.stage.load(Ordering::Acquire);
        if reached == stage::FREE {
            // The broker is fenced. Another heartbeat would unfence it and leave other nodes waiting for it until its
            // session expires.
            return;
        }
        self.report_failure(now, reached == stage::STARTING);
        if let Some(request) = self.registration.controller.as_ref().filter(|_| reached == stage::SERVING) {
            self.listing.keep(now, &self.broker, request, errands);
        }
        let is_leaving = reached == stage::LEAVING;
        let is_awaited = self.is_awaited();
        match &mut self.stage {
            Stage::Registering(answer) => match answer.try_recv() {
                Ok(answer) => self.registered(now, answer),
                Err(oneshot::error::TryRecvError::Empty) => {}
                Err(oneshot::error::TryRecvError::Closed) => self.stage = Stage::New,
            },
            Stage::Beating(answer) => match answer.try_recv() {
                Ok(answer) => self.heard(now, answer),
                Err(oneshot::error::TryRecvError::Empty) => {}
                Err(oneshot::error::TryRecvError::Closed) => self.stage = Stage::Known,
            },
            Stage::New if now >= self.next => self.register(now, errands),
            // Report a failed log directory immediately, as Kafka does, so that clients find another leader.
            Stage::Known if now >= self.next || offline.len() != self.told_offline || is_leaving || is_awaited => {
                self.beat(now, offline, is_leaving, errands);
            }
            Stage::New | Stage::Known | Stage::Told => {}
        }
        if reached == stage::SERVING {
            self.broadcast_if_unsure(now, offline);
        }
    }

    /// Sends heartbeats to all voters while this node may not know the active controller. A node whose metadata disk
    /// hangs does not notice an election, but its broker must not lose its session for that.
    fn broadcast_if_unsure(&mut self, now: Monotonic, offline: &[Uuid]) {
        let is_overdue = match self.stage {
            Stage::Beating(_) => now >= self.next,
            Stage::Known => false,
            Stage::New | Stage::Registering(_) | Stage::Told => return,
        };
        if now >= self.next_broadcast && (is_overdue || self.failure.is_some() || self.broker.context.quorum.is_busy())
        {
            self.next_broadcast = now.plus_millis(self.interval_ms);
            self.broker.context.controller.broadcast_heartbeat(
                HEARTBEAT_VERSION,
                &self.broker.manager.heartbeat(offline),
                TIMEOUT,
            );
        }
    }

    /// Warns when the node has had no controller for a while, and halts a startup that is permanently rejected.
    fn report_failure(&mut self, now: Monotonic, is_starting: bool) {
        let Some(failure) = self.broker.context.quorum.why_leaderless().or_else(|| self.failure.clone()) else {
            self.patience = RegistrationDeadlines::default();
            return;
        };
        let limit_ms = is_starting.then(|| self.broker.context.config.number("initial.broker.registration.timeout.ms"));
        match self.patience.judge(now, failure.code, limit_ms) {
            Verdict::Wait => {}
            Verdict::Warn => tracing::warn!(why = %failure.message, "this node waits for its controller"),
            Verdict::GiveUp => {
                self.broker.context.halt.set(format!("the node failed to join the cluster: {}", failure.message))
            }
        }
    }

    /// Describes the cause and fix of a failed registration or heartbeat, whose responses have an error code but no
    /// message.
    fn explain(&self, code: ErrorCode, refusal: Option<&Refusal>) -> Option<Refusal> {
        let why = match (code, refusal) {
            (ErrorCode::None, _) => return None,
            (ErrorCode::DuplicateBrokerRegistration, _) => {
                let (image, node) = (self.broker.context.image(), self.broker.context.node_id);
                let holder = image.broker(node).and_then(|holder| holder.record.end_points.first());
                let at = holder.map_or_else(String::new, |at| format!(" at {}:{}", at.host, at.port));
                format!("another broker{at} has node.id {node}: give each node an id of its own")
            }
            (_, Some(refusal)) => return Some(refusal.clone()),
            (ErrorCode::UnsupportedVersion, None) => {
                "this version does not support one of the cluster's feature levels; see `thalweg cluster features`"
                    .to_owned()
            }
            (_, None) => format!("the controller answers {}", code.name()),
        };
        Some(Refusal::new(code, why))
    }

    /// Returns whether another broker in controlled shutdown is waiting for this one to confirm that it has seen the
    /// new leaders.
    fn is_awaited(&self) -> bool {
        let image = self.broker.context.quorum.borrowed_image();
        let leaves = |other: &BrokerRegistration| {
            other.is_shutting_down() && !other.is_fenced() && other.node() != self.broker.context.node_id
        };
        image.provenance().offset.0 > self.told_offset && image.brokers().any(leaves)
    }

    fn register(&mut self, now: Monotonic, errands: &mut BackgroundRequests) {
        let (sender, receiver) = oneshot::channel();
        let (broker, request) = (Arc::clone(&self.broker), self.registration.clone());
        errands.add(async move {
            // Controllers also register their endpoints. Each retries until it succeeds.
            let controller = match &request.controller {
                Some(request) => register_controller(&broker, request).await,
                None => Ok(()),
            };
            let answer = match (controller, &request.broker) {
                (Ok(()), Some(request)) => {
                    broker.context.controller.ask_wherever(REGISTRATION_VERSION, request, TIMEOUT).await.map(Some)
                }
                (Ok(()), None) => Ok(None),
                (Err(refusal), _) => Err(refusal),
            };
            drop(sender.send(answer));
        });
        self.stage = Stage::Registering(receiver);
        self.next = now.plus_millis(RETRY_MS);
    }

    fn registered(&mut self, now: Monotonic, answer: Result<Option<BrokerRegistrationResponse>, Refusal>) {
        self.next = now.plus_millis(RETRY_MS);
        let code = match &answer {
            Ok(None) => ErrorCode::None,
            Ok(Some(response)) => ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError),
            Err(refusal) => refusal.code,
        };
        self.failure = self.explain(code, answer.as_ref().err());
        match (answer, code) {
            (Ok(None), _) => {
                self.stage = Stage::Told;
                self.serve();
            }
            (Ok(Some(response)), ErrorCode::None) => {
                tracing::info!(epoch = response.broker_epoch, "broker registered with the controller");
                self.broker.context.epoch.store(response.broker_epoch, Ordering::Release);
                self.stage = Stage::Known;
            }
            // There is no controller yet, or it still has a session for a previous incarnation of this broker.
            (_, ErrorCode::NotController | ErrorCode::DuplicateBrokerRegistration | ErrorCode::RequestTimedOut) => {
                self.stage = Stage::New;
            }
            (answer, code) => {
                let why = answer.err().map(|refusal| refusal.message).unwrap_or_default();
                tracing::error!(?code, %why, "the controller rejected this node's registration");
                self.next = now.plus_millis(20 * RETRY_MS);
                self.stage = Stage::New;
            }
        }
    }

    fn beat(&mut self, now: Monotonic, offline: &[Uuid], want_shut_down: bool, errands: &mut BackgroundRequests) {
        self.told_offline = offline.len();
        let request = BrokerHeartbeatRequest { want_shut_down, ..self.broker.manager.heartbeat(offline) };
        self.told_offset = request.current_metadata_offset;
        let can_unfence = request.current_metadata_offset >= request.broker_epoch;
        if can_unfence && let Err(error) = self.listeners.listen() {
            return self.broker.context.halt.set(error.to_string());
        }
        let (sender, receiver) = oneshot::channel();
        let broker = Arc::clone(&self.broker);
        errands.add(async move {
            drop(sender.send(broker.context.controller.heartbeat(HEARTBEAT_VERSION, &request, TIMEOUT).await));
        });
        self.stage = Stage::Beating(receiver);
        self.next = now.plus_millis(self.interval_ms);
    }

    fn heard(&mut self, now: Monotonic, answer: Result<BrokerHeartbeatResponse, Refusal>) {
        self.stage = Stage::Known;
        let code = match &answer {
            Ok(response) => ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError),
            Err(refusal) => refusal.code,
        };
        self.failure = self.explain(code, answer.as_ref().err());
        match (answer, code) {
            (Ok(response), ErrorCode::None) => {
                if response.should_shut_down {
                    self.broker.context.stage.store(stage::FREE, Ordering::Release);
                } else if response.is_fenced {
                    self.next = now.plus_millis(RETRY_MS);
                } else {
                    self.serve();
                }
            }
            // The controller has no registration for this broker, or has one for another incarnation.
            (_, ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered) => {
                tracing::warn!(?code, "the controller does not know this broker: it registers again");
                self.stage = Stage::New;
                self.next = now;
            }
            (_, ErrorCode::NotController | ErrorCode::RequestTimedOut) => self.next = now.plus_millis(RETRY_MS),
            (answer, code) => {
                let why = answer.err().map(|refusal| refusal.message).unwrap_or_default();
                tracing::error!(?code, %why, "the controller rejected a heartbeat");
            }
        }
    }

    /// Starts serving clients, after the controller has unfenced the broker.
    fn serve(&mut self) {
        let before = self.broker.context.stage.compare_exchange(
            stage::STARTING,
            stage::SERVING,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
        if before.is_ok()
            && let Err(error) = self.listeners.accept()
        {
            self.broker.context.halt.set(error.to_string());
        }
    }
}

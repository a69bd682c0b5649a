//! The broker lifecycle as seen by the controller: registered, caught up with the metadata, serving, shutting down.
//!
//! Each step handles the controller's response and sends the next request, without blocking. A quorum's only voter is
//! registered during startup and begins in the serving stage. Stage transitions:
//!
//! - `STARTING` to `SERVING`: a heartbeat response reports that the broker is unfenced.
//! - `SERVING` to `CONTROLLED_SHUTDOWN`: controlled shutdown starts.
//! - `CONTROLLED_SHUTDOWN` to `SHUTDOWN_APPROVED`: a heartbeat response allows the broker to shut down.
//! - Any stage to `STOPPING`: the node stops its threads.
//!
//! Invariants:
//!
//! - No heartbeat is sent in `SHUTDOWN_APPROVED` or `STOPPING`, because the controller could unfence the broker again.
//! - A broker that has left `STARTING` never registers over another process with its ID. It halts instead, because it
//!   would otherwise take the ID back, with outdated logs, as soon as its replacement is fenced. The quorum's only
//!   voter is exempt.

mod controller_registrar;
mod registration_deadlines;

use crate::node::background_requests::BackgroundRequests;
use crate::node::lifecycle::controller_registrar::CONTROLLER_REQUEST_TIMEOUT;
use crate::node::pending_listeners::PendingListeners;
use apis::Broker;
use config::keys;
use controller_registrar::{ControllerRegistrar, register_controller};
use metadata::BrokerRegistration;
use node_context::lifecycle_stage;
use protocol::custom_tagged_fields::RETRIED_REGISTRATION_TAG;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use registration_deadlines::{FailureAction, RegistrationDeadlines};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use types::{ApiError, ErrorCode, MonotonicTime, Uuid};

/// The BrokerRegistration version that includes the epoch of the last clean shutdown.
pub(super) const REGISTRATION_VERSION: i16 = 4;
/// The BrokerHeartbeat version that includes cordoned log directories.
pub(crate) const HEARTBEAT_VERSION: i16 = 2;
/// The longest interval between registration attempts, and between heartbeats while the broker is fenced, in ms.
const RETRY_MS: i64 = 50;
/// The interval between registration attempts after an unexpected rejection, in ms.
const REJECTED_RETRY_MS: i64 = 20 * RETRY_MS;

/// A node's registration requests.
#[derive(Clone, Debug)]
pub(crate) struct RegistrationRequests {
    /// The broker registration; `None` on a controller-only node.
    pub(crate) broker: Option<BrokerRegistrationRequest<'static>>,
    /// The controller registration; `None` on a broker-only node.
    pub(crate) controller: Option<ControllerRegistrationRequest<'static>>,
}

enum LifecycleStage {
    /// This incarnation of the broker is not registered yet.
    New,
    Registering(oneshot::Receiver<Result<Option<BrokerRegistrationResponse>, ApiError>>),
    /// Registered, and sending periodic heartbeats.
    Registered,
    AwaitingHeartbeat(oneshot::Receiver<Result<BrokerHeartbeatResponse, ApiError>>),
    /// The node is a controller only and has registered its endpoints. Unlike a broker, it has no session and sends no
    /// heartbeats.
    ControllerRegistered,
}

/// The broker lifecycle state machine.
pub(crate) struct BrokerLifecycle {
    broker: Arc<Broker>,
    registration: RegistrationRequests,
    stage: LifecycleStage,
    next: MonotonicTime,
    interval_ms: i64,
    /// The number of offline log directories reported in the last heartbeat.
    reported_offline_dir_count: usize,
    /// The metadata offset reported in the last heartbeat.
    reported_metadata_offset: i64,
    /// The error of the last registration or heartbeat, if it failed.
    last_error: Option<ApiError>,
    deadlines: RegistrationDeadlines,
    registrar: ControllerRegistrar,
    listeners: PendingListeners,
    /// The earliest time at which the next heartbeat may be broadcast to all voters. Heartbeats are broadcast when this
    /// node may not know the active controller.
    next_broadcast_at: MonotonicTime,
}

impl BrokerLifecycle {
    /// Creates the broker lifecycle state machine. If the broker already has an epoch, it starts in the registered
    /// stage.
    pub(super) fn new(
        broker: Arc<Broker>,
        registration: RegistrationRequests,
        listeners: PendingListeners,
    ) -> Self {
        let context = &broker.context;
        let has_epoch = context.epoch.load(Ordering::Acquire) >= 0;
        let stage = if has_epoch {
            LifecycleStage::Registered
        } else {
            LifecycleStage::New
        };

        Self {
            stage,
            next: context.clock.monotonic(),
            interval_ms: context.config.get(keys::BROKER_HEARTBEAT_INTERVAL_MS),
            reported_offline_dir_count: 0,
            reported_metadata_offset: -1,
            last_error: None,
            deadlines: RegistrationDeadlines::default(),
            registrar: ControllerRegistrar::default(),
            listeners,
            next_broadcast_at: context.clock.monotonic(),
            registration,
            broker,
        }
    }

    /// Handles any response that has arrived and sends the requests that are due.
    pub(crate) fn step(
        &mut self,
        now: MonotonicTime,
        offline: &[Uuid],
        requests: &mut BackgroundRequests,
    ) {
        let node_stage = self.broker.context.lifecycle_stage.load(Ordering::Acquire);
        if matches!(
            node_stage,
            lifecycle_stage::SHUTDOWN_APPROVED | lifecycle_stage::STOPPING
        ) {
            // The controller has fenced the broker or is about to, so stop sending heartbeats. Another heartbeat would
            // unfence the broker, and other nodes would then wait for it until its session expires.
            return;
        }
        let is_serving = node_stage == lifecycle_stage::SERVING;
        let want_shut_down = node_stage == lifecycle_stage::CONTROLLED_SHUTDOWN;

        self.report_failure(now, node_stage == lifecycle_stage::STARTING);
        if is_serving && let Some(request) = &self.registration.controller {
            self.registrar
                .ensure_registered(now, &self.broker, request, requests);
        }

        match &mut self.stage {
            LifecycleStage::Registering(response) => match response.try_recv() {
                Ok(response) => self.on_registration_response(now, response),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Closed) => self.stage = LifecycleStage::New,
            },
            LifecycleStage::AwaitingHeartbeat(response) => match response.try_recv() {
                Ok(response) => self.on_heartbeat_response(now, response),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Closed) => self.stage = LifecycleStage::Registered,
            },
            LifecycleStage::New => {
                if now >= self.next {
                    self.register(now, requests);
                }
            }
            LifecycleStage::Registered => {
                if want_shut_down || self.is_heartbeat_due(now, offline) {
                    self.send_heartbeat(now, offline, want_shut_down, requests);
                }
            }
            LifecycleStage::ControllerRegistered => {}
        }

        if is_serving {
            self.maybe_broadcast_heartbeat(now, offline);
        }
    }

    /// Returns whether the interval has passed, or another node is waiting for what the next heartbeat reports.
    fn is_heartbeat_due(&self, now: MonotonicTime, offline: &[Uuid]) -> bool {
        // Report a failed log directory immediately, as Kafka does, so that clients find another leader.
        let has_new_offline_dirs = offline.len() != self.reported_offline_dir_count;
        now >= self.next || has_new_offline_dirs || self.blocks_peer_shutdown()
    }

    /// Returns when to repeat a registration or a heartbeat that did not unfence the broker. A retry never waits longer
    /// than a regular heartbeat.
    fn retry_at(&self, now: MonotonicTime) -> MonotonicTime {
        now.plus_millis(RETRY_MS.min(self.interval_ms))
    }

    /// Sends a heartbeat to every voter if this node may not know which one is the active controller.
    /// A node whose metadata disk hangs does not notice a controller election. Broadcasting ensures that its heartbeats
    /// still reach the new controller, so that the broker keeps its session.
    fn maybe_broadcast_heartbeat(&mut self, now: MonotonicTime, offline: &[Uuid]) {
        let is_overdue = match self.stage {
            LifecycleStage::AwaitingHeartbeat(_) => now >= self.next,
            LifecycleStage::Registered => false,
            LifecycleStage::New
            | LifecycleStage::Registering(_)
            | LifecycleStage::ControllerRegistered => return,
        };
        if now < self.next_broadcast_at {
            return;
        }

        let context = &self.broker.context;
        let may_miss_controller =
            is_overdue || self.last_error.is_some() || context.quorum.is_lock_held();
        if !may_miss_controller {
            return;
        }

        self.next_broadcast_at = now.plus_millis(self.interval_ms);
        let request = self.broker.replica_manager.build_heartbeat_request(offline);
        context.controller.broadcast_heartbeat(
            HEARTBEAT_VERSION,
            &request,
            CONTROLLER_REQUEST_TIMEOUT,
        );
    }

    /// Reports repeated registration or heartbeat failures. Logs a warning if the node has not reached a controller for
    /// a while. During startup, halts the node if the controller keeps rejecting it with a permanent error.
    fn report_failure(&mut self, now: MonotonicTime, is_starting: bool) {
        let context = &self.broker.context;
        let no_leader_error = context.quorum.no_leader_error();
        let Some(failure) = no_leader_error.or_else(|| self.last_error.clone()) else {
            self.deadlines = RegistrationDeadlines::default();
            return;
        };

        // A node that has joined the cluster once never gives up.
        let timeout_ms = context
            .config
            .get(keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
        let limit_ms = is_starting.then_some(timeout_ms);

        match self.deadlines.on_failure(now, failure.code, limit_ms) {
            FailureAction::Wait => {}
            // The first nodes of a new cluster are expected to wait for the others.
            FailureAction::Warn if self.has_never_found_a_controller() => {
                tracing::info!(why = %failure.message, "waiting for the controller")
            }
            FailureAction::Warn => {
                tracing::warn!(why = %failure.message, "waiting for the controller")
            }
            FailureAction::GiveUp => context.halt.set(format!(
                "the node failed to join the cluster: {}",
                failure.message
            )),
        }
    }

    fn has_never_found_a_controller(&self) -> bool {
        let context = &self.broker.context;
        context.quorum.no_leader_error().is_some() && context.image().brokers().next().is_none()
    }

    /// Returns an error that explains why a registration or heartbeat failed and how to fix it. The controller's
    /// responses to these requests contain only an error code and no message.
    fn explain_error(&self, code: ErrorCode, error: Option<&ApiError>) -> Option<ApiError> {
        if code == ErrorCode::None {
            return None;
        }
        if code == ErrorCode::DuplicateBrokerRegistration {
            return Some(ApiError::new(code, self.duplicate_id_message()));
        }
        if let Some(error) = error {
            return Some(error.clone());
        }

        let reason = if code == ErrorCode::UnsupportedVersion {
            "this version does not support one of the cluster's feature levels; see `thalweg cluster features`"
                .to_owned()
        } else {
            format!("the controller returned {}", code.name())
        };
        Some(ApiError::new(code, reason))
    }

    /// Returns the message for a duplicate `node.id`, with the other broker's address if the metadata has it.
    fn duplicate_id_message(&self) -> String {
        let image = self.broker.context.image();
        let node = self.broker.context.node_id;

        let endpoint = image
            .broker(node)
            .and_then(|other| other.record.end_points.first());
        let location = match endpoint {
            Some(endpoint) => format!(" at {}:{}", endpoint.host, endpoint.port),
            None => String::new(),
        };

        format!("another broker{location} has node.id {node}; give each node a unique ID")
    }

    /// Returns whether another broker's controlled shutdown may be waiting for this broker's next heartbeat. That
    /// shutdown is approved only after this broker reports a metadata offset that includes the new partition leaders.
    fn blocks_peer_shutdown(&self) -> bool {
        let image = self.broker.context.quorum.borrow_image();
        let has_unreported_metadata = image.provenance().offset.0 > self.reported_metadata_offset;
        let awaits_approval = |other: &BrokerRegistration| {
            other.is_shutting_down()
                && !other.is_fenced()
                && other.node() != self.broker.context.node_id
        };

        has_unreported_metadata && image.brokers().any(awaits_approval)
    }

    /// Starts a registration attempt in the background.
    fn register(&mut self, now: MonotonicTime, requests: &mut BackgroundRequests) {
        let (sender, receiver) = oneshot::channel();
        let broker = Arc::clone(&self.broker);

        let mut registration = self.registration.clone();
        if let Some(request) = &mut registration.broker {
            request
                .unknown_tags
                .push(RETRIED_REGISTRATION_TAG, Vec::new());
        }

        requests.add(async move {
            let response = send_registration(&broker, &registration).await;
            drop(sender.send(response));
        });

        self.stage = LifecycleStage::Registering(receiver);
        self.next = self.retry_at(now);
    }

    /// Moves to the next stage according to the outcome of a registration. `Ok(None)` means that the node is a
    /// controller only, and has registered as one.
    fn on_registration_response(
        &mut self,
        now: MonotonicTime,
        result: Result<Option<BrokerRegistrationResponse>, ApiError>,
    ) {
        self.next = self.retry_at(now);

        let code = match &result {
            Ok(None) => ErrorCode::None,
            Ok(Some(response)) => {
                ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError)
            }
            Err(error) => error.code,
        };
        self.last_error = self.explain_error(code, result.as_ref().err());

        match result {
            Ok(None) => {
                self.stage = LifecycleStage::ControllerRegistered;
                self.start_serving();
            }
            Ok(Some(response)) if code == ErrorCode::None => {
                tracing::info!(
                    epoch = response.broker_epoch,
                    "broker registered with the controller"
                );
                let epoch = &self.broker.context.epoch;
                epoch.store(response.broker_epoch, Ordering::Release);
                self.stage = LifecycleStage::Registered;
            }
            failed => self.on_registration_failure(now, code, failed.err()),
        }
    }

    /// Prepares the next registration attempt, which is delayed if the rejection is unexpected.
    fn on_registration_failure(
        &mut self,
        now: MonotonicTime,
        code: ErrorCode,
        error: Option<ApiError>,
    ) {
        self.stage = LifecycleStage::New;

        // There is no controller yet, or it still has a session for a previous incarnation of this broker.
        let is_expected = matches!(
            code,
            ErrorCode::NotController
                | ErrorCode::DuplicateBrokerRegistration
                | ErrorCode::RequestTimedOut
        );
        if !is_expected {
            let reason = error.map(|error| error.message).unwrap_or_default();
            tracing::error!(?code, %reason, "the controller rejected this node's registration");
            self.next = now.plus_millis(REJECTED_RETRY_MS);
        }
    }

    /// Starts a heartbeat in the background. Halts the node instead if the client listeners cannot be opened.
    fn send_heartbeat(
        &mut self,
        now: MonotonicTime,
        offline: &[Uuid],
        want_shut_down: bool,
        requests: &mut BackgroundRequests,
    ) {
        let request = self.heartbeat_request(offline, want_shut_down);
        self.reported_offline_dir_count = offline.len();
        self.reported_metadata_offset = request.current_metadata_offset;

        // Listen before a heartbeat can unfence the broker, which needs the metadata up to its own registration.
        // The broker epoch is the offset of that record.
        // The controller takes a refused connection to an unfenced broker as a sign that its process has exited.
        let can_unfence = request.current_metadata_offset >= request.broker_epoch;
        if can_unfence && let Err(error) = self.listeners.listen() {
            self.broker.context.halt.set(error.to_string());
            return;
        }

        let (sender, receiver) = oneshot::channel();
        let broker = Arc::clone(&self.broker);
        requests.add(async move {
            let controller = &broker.context.controller;
            let response = controller
                .heartbeat(HEARTBEAT_VERSION, &request, CONTROLLER_REQUEST_TIMEOUT)
                .await;
            drop(sender.send(response));
        });

        self.stage = LifecycleStage::AwaitingHeartbeat(receiver);
        self.next = now.plus_millis(self.interval_ms);
    }

    fn heartbeat_request(&self, offline: &[Uuid], want_shut_down: bool) -> BrokerHeartbeatRequest {
        let manager = &self.broker.replica_manager;
        let mut request = BrokerHeartbeatRequest {
            want_shut_down,
            ..manager.build_heartbeat_request(offline)
        };

        // Stay fenced until the controller knows which logs are damaged, so that it cannot elect them. The logs were
        // opened before the metadata offset in the request was published, so their reports are already queued.
        if !self.broker.context.was_ever_unfenced() && manager.partitions.log_reports.has_unsent() {
            request.want_fence = true;
        }
        request
    }

    /// Acts on the outcome of a heartbeat: starts serving, finishes the shutdown, retries or registers again.
    fn on_heartbeat_response(
        &mut self,
        now: MonotonicTime,
        result: Result<BrokerHeartbeatResponse, ApiError>,
    ) {
        self.stage = LifecycleStage::Registered;

        let code = match &result {
            Ok(response) => {
                ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError)
            }
            Err(error) => error.code,
        };
        self.last_error = self.explain_error(code, result.as_ref().err());

        match result {
            Ok(response) if code == ErrorCode::None => {
                if response.should_shut_down {
                    let node_stage = &self.broker.context.lifecycle_stage;
                    node_stage.store(lifecycle_stage::SHUTDOWN_APPROVED, Ordering::Release);
                } else if response.is_fenced {
                    self.next = self.retry_at(now);
                } else {
                    self.start_serving();
                }
            }
            failed => self.on_heartbeat_failure(now, code, failed.err()),
        }
    }

    fn on_heartbeat_failure(
        &mut self,
        now: MonotonicTime,
        code: ErrorCode,
        error: Option<ApiError>,
    ) {
        match code {
            ErrorCode::StaleBrokerEpoch if self.can_be_replaced() => self.halt_if_replaced(),
            // The controller has no registration for this broker. During startup, it may instead have accepted a
            // delayed registration request from this broker's previous process.
            ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered => {
                tracing::warn!(
                    ?code,
                    "the controller does not recognize this broker; registering again"
                );
                self.stage = LifecycleStage::New;
                self.next = now;
            }
            ErrorCode::NotController | ErrorCode::RequestTimedOut => self.next = self.retry_at(now),
            _ => {
                let reason = error.map(|error| error.message).unwrap_or_default();
                tracing::error!(?code, %reason, "the controller rejected a heartbeat");
            }
        }
    }

    /// Returns whether another process can take over this broker's ID. The quorum's only voter cannot be replaced,
    /// because the cluster would stop with it.
    fn can_be_replaced(&self) -> bool {
        self.broker.context.was_ever_unfenced() && !self.broker.context.quorum.is_sole_voter()
    }

    /// Halts the node once the committed metadata confirms that its registration is gone. A rejected heartbeat alone
    /// proves nothing, because it may come from a deposed controller that has not seen this registration.
    fn halt_if_replaced(&self) {
        let context = &self.broker.context;
        let node = context.node_id;
        let epoch = context.epoch.load(Ordering::Acquire);

        let is_replaced = match context.quorum.borrow_image().broker(node) {
            Some(registered) => registered.epoch().0 > epoch,
            None => true,
        };
        if is_replaced {
            context.halt.set_replaced(format!(
                "broker {node} has been replaced: the controller no longer accepts its epoch {epoch}, because another \
                 process registered with node.id {node} or the broker was unregistered. Do not restart this node while \
                 its replacement is in use"
            ));
        }
    }

    /// Starts serving clients, after the controller has unfenced the broker.
    fn start_serving(&mut self) {
        let transition = self.broker.context.lifecycle_stage.compare_exchange(
            lifecycle_stage::STARTING,
            lifecycle_stage::SERVING,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
        if transition.is_err() {
            return;
        }

        if let Err(error) = self.listeners.start_accepting() {
            self.broker.context.halt.set(error.to_string());
        }
    }
}

/// Registers the node in each of its roles. Returns the response to the broker registration, if the node is a broker.
async fn send_registration(
    broker: &Broker,
    registration: &RegistrationRequests,
) -> Result<Option<BrokerRegistrationResponse>, ApiError> {
    // A node with the controller role also registers its controller endpoints. Both registrations are retried
    // until they succeed.
    if let Some(request) = &registration.controller {
        register_controller(broker, request).await?;
    }

    let Some(request) = &registration.broker else {
        return Ok(None);
    };
    let controller = &broker.context.controller;
    let response = controller
        .send_request(REGISTRATION_VERSION, request, CONTROLLER_REQUEST_TIMEOUT)
        .await?;
    Ok(Some(response))
}

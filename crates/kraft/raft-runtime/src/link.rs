//! Sends requests to the active controller. Uses Kafka's protocol messages, so callers need not know whether the
//! controller is local or remote.

use crate::state_lock::StateGuard;
use crate::{Inner, MetadataQuorum};
use controller::{Asked, ChargeMutationQuota, ControllerRequest, Decision, FREE, VersionedRecord};
use metadata::MetadataImage;
use network::{Address, Outbound, PeerError, PeerTransport};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use protocol::wire::{Encode, Request};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use types::{Awaited, Clock, ErrorCode, NodeId, Refusal};

/// Assigns this node's new replicas to log directories when the local controller creates them. A remote controller
/// leaves them unassigned, and the node reports its choice later (KIP-858).
pub trait LogDirAssigner: Send + Sync {
    /// Assigns a log directory to each of this node's new replicas in `records`. `image` is the controller's image,
    /// which includes uncommitted changes.
    fn place(&self, image: &MetadataImage, records: &mut [VersionedRecord]);
}

/// The caller of a controller request.
#[derive(Clone, Copy)]
pub struct Asker<'a> {
    /// The caller's principal, such as `User:alice`; empty for a node.
    pub principal: &'a str,
    /// The client's address; `None` for a node.
    pub host: Option<IpAddr>,
    /// Charges the request against the caller's quota.
    pub spend: ChargeMutationQuota<'a>,
}

/// The caller for a node's own requests.
const NODE: Asker<'static> = Asker { principal: "", host: None, spend: FREE };

/// The outcome of a request.
#[derive(Clone, Copy, Debug)]
pub struct Decided {
    /// The log position that must be committed before the response is sent.
    pub awaited: Awaited,
    /// The number of records that the request produced.
    pub records: usize,
}

/// Connections to a remote active controller. They are separate because each responds in request order, and a client's
/// request can be slow.
#[derive(Clone, Debug)]
pub struct ControllerConnections {
    /// For heartbeats, which must not wait for other requests.
    pub heartbeats: Arc<dyn PeerTransport>,
    /// For the node's other internal requests.
    pub own: Arc<dyn PeerTransport>,
    /// For requests forwarded from clients.
    pub forwarded: Arc<dyn PeerTransport>,
}

/// A client of the active controller, whether local or remote.
pub struct ControllerLink {
    quorum: Arc<MetadataQuorum>,
    clock: Arc<dyn Clock>,
    placement: Arc<dyn LogDirAssigner>,
    ways: ControllerConnections,
}

impl ControllerLink {
    /// Creates a link that uses this node's quorum.
    pub fn new(
        quorum: Arc<MetadataQuorum>,
        clock: Arc<dyn Clock>,
        placement: Arc<dyn LogDirAssigner>,
        ways: ControllerConnections,
    ) -> Self {
        Self { quorum, clock, placement, ways }
    }

    /// Returns whether the active controller is in this process.
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.quorum.is_active()
    }

    /// Sends a request to the active controller, local or remote, and returns the response once it is committed. If the
    /// controller changes in the meantime, the outcome of the request is unknown.
    ///
    /// # Errors
    /// Returns an error if the controller rejects the whole request, no controller is known, or it does not respond
    /// within `timeout`.
    pub async fn ask_wherever<R>(
        &self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response<'static>, Refusal>
    where
        R: ControllerRequest + Encode,
    {
        if self.is_here() {
            let (reply, decided) = self.ask(version, request).await?;
            self.committed(decided).await?;
            return Ok(reply);
        }
        self.send(&self.ways.own, version, request, timeout).await
    }

    /// Sends this broker's heartbeat to the active controller and returns the response.
    ///
    /// # Errors
    /// See [`ControllerLink::ask_wherever`].
    pub async fn heartbeat(
        &self,
        version: i16,
        request: &BrokerHeartbeatRequest,
        timeout: Duration,
    ) -> Result<BrokerHeartbeatResponse, Refusal> {
        if !self.is_here() {
            return self.send(&self.ways.heartbeats, version, request, timeout).await;
        }
        match self.receive_heartbeat(request) {
            Some(response) => Ok(response),
            None => self.ask_wherever(version, request, timeout).await,
        }
    }

    /// Sends this broker's heartbeat to every other voter and ignores the responses. Keeps the session alive while this
    /// node is unsure which controller is active.
    pub fn broadcast_heartbeat(&self, version: i16, request: &BrokerHeartbeatRequest, timeout: Duration) {
        let outbound = Outbound::new(request, version, timeout).expect("a heartbeat can be encoded in its version");
        let status = self.quorum.status.load();
        let others = status.voters.iter().filter(|voter| voter.node != self.quorum.node);
        for address in others.filter_map(|voter| voter.address.as_ref()) {
            self.ways.heartbeats.ask(address, outbound.clone(), Box::new(|_| {}));
        }
    }

    /// Records the arrival of a heartbeat, without waiting for the quorum's lock or for a commit.
    ///
    /// Returns the response if this node is the active controller and the heartbeat changes no metadata. Otherwise the
    /// caller continues with [`ControllerLink::ask`].
    #[must_use]
    pub fn receive_heartbeat(&self, request: &BrokerHeartbeatRequest) -> Option<BrokerHeartbeatResponse> {
        let image = self.quorum.committed_image();
        image.broker(NodeId(request.broker_id)).filter(|broker| broker.epoch().0 == request.broker_epoch)?;
        let response = controller::routine_heartbeat(&image, request).filter(|_| self.is_here());
        // Otherwise the controller is about to handle the request itself.
        if response.is_some() || !self.is_here() || self.quorum.is_busy() {
            self.quorum.sessions.record_heartbeat(self.clock.monotonic(), request);
        }
        response
    }

    /// Forwards a client's request to a remote active controller.
    ///
    /// # Errors
    /// Returns an error if no controller is known or it does not respond within `timeout`.
    pub async fn forward<R: Request + Encode>(
        &self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response<'static>, Refusal> {
        self.send(&self.ways.forwarded, version, request, timeout).await
    }

    async fn send<R: Request + Encode>(
        &self,
        way: &Arc<dyn PeerTransport>,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response<'static>, Refusal> {
        let (asked, address) = self.elsewhere()?;
        tokio::select! {
            biased;
            reply = way.exchange(&address, request, version, timeout, R::owned) => {
                reply.map_err(|error| no_answer(&address, &error))
            }
            next = self.successor_of(asked) => {
                Err(Refusal::new(ErrorCode::NotController, format!("controller {next} has taken over from {asked}")))
            }
        }
    }

    /// Waits until a different controller is active. Requests to an unresponsive controller are aborted then, because
    /// the new controller's session timers are already running.
    async fn successor_of(&self, asked: NodeId) -> NodeId {
        loop {
            let changed = self.quorum.leader_changed.notified();
            let leader = self.quorum.status.load().leader;
            if leader != asked && leader != NodeId::NONE {
                return leader;
            }
            changed.await;
        }
    }

    /// Returns the ID and address of the remote active controller.
    fn elsewhere(&self) -> Result<(NodeId, Address), Refusal> {
        let status = self.quorum.status();
        status.leader_address.map(|address| (status.leader, address)).ok_or_else(|| {
            Refusal::new(
                ErrorCode::NotController,
                "there is no active controller: a majority of the voters is unreachable",
            )
        })
    }

    /// Submits a request of the given `version` to the local controller. The response must not be sent until
    /// [`ControllerLink::committed`] returns.
    ///
    /// # Errors
    /// Returns an error if the controller rejects the whole request or is not active, or if the metadata log has
    /// failed.
    pub async fn ask<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<(R::Response<'static>, Decided), Refusal> {
        let inner = self.quorum.lock_to_decide().await?;
        self.submit(inner, NODE, version, request, |_, _| ())
    }

    /// Like [`ControllerLink::ask`], on behalf of a client. `see` receives the resulting records and the image before
    /// they are applied.
    ///
    /// # Errors
    /// See [`ControllerLink::ask`].
    pub async fn ask_and_see<R: ControllerRequest>(
        &self,
        by: Asker<'_>,
        version: i16,
        request: &R,
        see: impl FnOnce(&MetadataImage, &[VersionedRecord]),
    ) -> Result<(R::Response<'static>, Decided), Refusal> {
        let inner = self.quorum.lock_to_decide().await?;
        self.submit(inner, by, version, request, see)
    }

    fn submit<R: ControllerRequest>(
        &self,
        inner: StateGuard<'_, Inner>,
        by: Asker<'_>,
        version: i16,
        request: &R,
        see: impl FnOnce(&MetadataImage, &[VersionedRecord]),
    ) -> Result<(R::Response<'static>, Decided), Refusal> {
        let mut records = 0;
        let (reply, awaited) = self.quorum.submit(inner, |controller, log_end| {
            let mut decision = self.decide(controller, log_end, version, by, request)?;
            self.placement.place(controller.image(), &mut decision.records);
            records = decision.records.len();
            see(controller.image(), &decision.records);
            Ok(decision)
        })?;
        Ok((reply, Decided { awaited, records }))
    }

    /// Like [`ControllerLink::ask`], but syncs and publishes before returning. Used at startup and shutdown of a sole
    /// voter, when nothing else is running.
    ///
    /// # Errors
    /// See [`ControllerLink::ask`].
    pub fn ask_and_sync<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response<'static>, Refusal> {
        self.quorum.submit_and_sync(|controller, log_end| self.decide(controller, log_end, version, NODE, request))
    }

    /// Like [`ControllerLink::ask_and_sync`], but shares the sync of the next request. The response is valid only after
    /// that request has returned.
    ///
    /// # Errors
    /// See [`ControllerLink::ask`].
    pub fn ask_before_sync<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response<'static>, Refusal> {
        let decide = |controller: &mut _, log_end| self.decide(controller, log_end, version, NODE, request);
        self.quorum.decide(&mut self.quorum.inner.lock(), decide)
    }

    fn decide<R: ControllerRequest>(
        &self,
        controller: &mut controller::Controller,
        log_end: types::Offset,
        version: i16,
        by: Asker<'_>,
        request: &R,
    ) -> Result<Decision<R::Response<'static>>, Refusal> {
        let kraft_version = self.quorum.kraft_version();
        let asked = Asked {
            version,
            now: self.clock.monotonic(),
            wall: self.clock.wall(),
            log_end,
            kraft_version,
            by: by.principal,
            host: by.host,
            spend: by.spend,
        };
        request.decide(controller, &asked)
    }

    /// Waits until the request's records are committed and published.
    ///
    /// # Errors
    /// Returns an error if the metadata log fails first or another controller takes over.
    pub async fn committed(&self, decided: Decided) -> Result<(), Refusal> {
        self.quorum.committed(decided.awaited).await
    }
}

fn no_answer(address: &Address, error: &PeerError) -> Refusal {
    let code = match error {
        PeerError::Silent => ErrorCode::RequestTimedOut,
        PeerError::Gone | PeerError::Broken(_) => ErrorCode::NotController,
    };
    Refusal::new(code, format!("no response from the active controller at {address}: {error}"))
}

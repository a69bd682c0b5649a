//! How a node talks to its active controller: in Kafka's own messages, so that it makes no difference to a caller
//! where the controller is.

use crate::state_lock::StateGuard;
use crate::{Inner, MetadataQuorum};
use controller::{Asked, ControllerRequest, Decision, FREE, Spend, VersionedRecord};
use metadata::MetadataImage;
use network::{Address, Outbound, PeerError, Peers};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use protocol::wire::{Encode, Request};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use types::{Awaited, Clock, ErrorCode, NodeId, Refusal};

/// Decides at once where new replicas of this node go. From another node's controller they come without a place, and
/// the node says where it has put them (KIP-858).
pub trait Placement: Send + Sync {
    /// Puts this node's new replicas among `records` into its log dirs. `image` is the controller's: it has what is
    /// decided, also before it is committed.
    fn place(&self, image: &MetadataImage, records: &mut [VersionedRecord]);
}

/// A client that asks the controller for something.
#[derive(Clone, Copy)]
pub struct Asker<'a> {
    /// Its principal, such as `User:alice`; empty for a node.
    pub principal: &'a str,
    /// The client's address; `None` for a node.
    pub host: Option<IpAddr>,
    /// Pays for what has a quota.
    pub spend: Spend<'a>,
}

/// A node asks for itself.
const NODE: Asker<'static> = Asker { principal: "", host: None, spend: FREE };

/// The outcome of a request.
#[derive(Clone, Copy, Debug)]
pub struct Decided {
    /// The records that must be committed before its reply may be given.
    pub awaited: Awaited,
    /// How many records it takes.
    pub records: usize,
}

/// The connections to an active controller on another node. Each answers its requests in their order, and a client's
/// may take long.
#[derive(Clone, Debug)]
pub struct Ways {
    /// For heartbeats, which must not wait for other requests.
    pub heartbeats: Arc<dyn Peers>,
    /// For the node's other requests.
    pub own: Arc<dyn Peers>,
    /// For those that clients have sent to this node.
    pub forwarded: Arc<dyn Peers>,
}

/// The way to the active controller.
pub struct ControllerLink {
    quorum: Arc<MetadataQuorum>,
    clock: Arc<dyn Clock>,
    placement: Arc<dyn Placement>,
    ways: Ways,
}

impl ControllerLink {
    /// Through the quorum of this node.
    pub fn new(quorum: Arc<MetadataQuorum>, clock: Arc<dyn Clock>, placement: Arc<dyn Placement>, ways: Ways) -> Self {
        Self { quorum, clock, placement, ways }
    }

    /// Whether the active controller is in this process.
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.quorum.is_active()
    }

    /// Asks the active controller, wherever it is, and returns its reply when that is committed. Should the controller
    /// change meanwhile, whether the request was carried out is not known.
    ///
    /// # Errors
    /// When the controller refuses the request as a whole, none is known, or it does not answer within `timeout`.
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
    /// As [`ControllerLink::ask_wherever`].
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
        // In the remaining case the controller is about to see the request itself.
        if response.is_some() || !self.is_here() || self.quorum.is_busy() {
            self.quorum.sessions.record_heartbeat(self.clock.monotonic(), request);
        }
        response
    }

    /// Sends a client's request to the active controller in another process.
    ///
    /// # Errors
    /// When none is known, or it does not answer within `timeout`.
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
        way: &Arc<dyn Peers>,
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

    /// Waits until another controller is active. Requests to a silent one end then, because the successor's sessions
    /// have begun to run.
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

    /// The active controller and its address, in another process.
    fn elsewhere(&self) -> Result<(NodeId, Address), Refusal> {
        let status = self.quorum.status();
        status.leader_address.map(|address| (status.leader, address)).ok_or_else(|| {
            Refusal::new(
                ErrorCode::NotController,
                "there is no active controller: a majority of the voters is unreachable",
            )
        })
    }

    /// Lets the controller of this process decide on a request that came in `version`. Its reply may be given once
    /// [`ControllerLink::committed`].
    ///
    /// # Errors
    /// When the controller refuses the request as a whole, is not the active one, or the metadata log has failed.
    pub async fn ask<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<(R::Response<'static>, Decided), Refusal> {
        let inner = self.quorum.lock_to_decide().await?;
        self.submit(inner, NODE, version, request, |_, _| ())
    }

    /// As [`ControllerLink::ask`], for a client. `see` gets the records that are decided, and the metadata
    /// without them.
    ///
    /// # Errors
    /// As [`ControllerLink::ask`].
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

    /// As [`ControllerLink::ask`], but everything is on disk and published when it returns: for start and stop of the
    /// only voter, when nothing else runs.
    ///
    /// # Errors
    /// As [`ControllerLink::ask`].
    pub fn ask_and_sync<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response<'static>, Refusal> {
        self.quorum.submit_and_sync(|controller, log_end| self.decide(controller, log_end, version, NODE, request))
    }

    /// As [`ControllerLink::ask_and_sync`], for a request that shares the sync of the next one. The answer counts only
    /// once that has returned.
    ///
    /// # Errors
    /// As [`ControllerLink::ask`].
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

    /// Waits until what was decided is committed and published.
    ///
    /// # Errors
    /// When the metadata log fails before, or another controller takes over.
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

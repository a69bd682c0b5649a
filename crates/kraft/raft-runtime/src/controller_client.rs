//! Sends requests to the active controller. Uses Kafka's protocol messages, so callers need not know whether the
//! controller is local or remote.

use crate::executed_requests::RequestAttempt;
use crate::state_lock::StateGuard;
use crate::{LockedQuorumState, MetadataQuorum};
use controller::{
    ChargeMutationQuota, ControllerRequest, ControllerRequestContext, ControllerResult,
    ResponseProgress, UNLIMITED_QUOTA, VersionedRecord,
};
use metadata::MetadataImage;
use network::{PeerAddress, PeerError, PeerRequest, PeerTransport};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use protocol::wire::{Encode, Request};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::{ApiError, AwaitedOffset, BrokerEpoch, Clock, ErrorCode, NodeId};

/// Assigns this node's new replicas to log directories when the local controller creates them. A remote controller
/// leaves them unassigned, and the node reports its choice later (KIP-858).
pub trait LogDirAssigner: Send + Sync {
    /// Assigns a log directory to each of this node's new replicas in `records`. `image` is the controller's image,
    /// which includes uncommitted changes.
    fn assign_log_dirs(&self, image: &MetadataImage, records: &mut [VersionedRecord]);
}

/// The caller of a controller request.
#[derive(Clone, Copy)]
pub struct RequestCaller<'a> {
    /// The caller's principal, such as `User:alice`. Empty if a cluster node, not a client, made the request.
    pub principal: &'a str,
    /// The client's IP address. `None` if a cluster node, not a client, made the request.
    pub host: Option<IpAddr>,
    /// Charges the request against the caller's quota.
    pub charge_quota: ChargeMutationQuota<'a>,
    /// Identifies a request that may be submitted again, so that it is executed at most once.
    pub attempt: Option<RequestAttempt>,
}

/// The caller that is used when the node itself, not a client, makes the request.
const INTERNAL_CALLER: RequestCaller<'static> = RequestCaller {
    principal: "",
    host: None,
    charge_quota: UNLIMITED_QUOTA,
    attempt: None,
};

/// A request that the local controller has handled, but whose response must wait until its records are committed.
#[derive(Clone, Copy, Debug)]
pub struct PendingResponse {
    /// The log position that must be committed before the response is sent.
    pub commit_position: AwaitedOffset,
    /// The number of records that the request produced.
    pub records: usize,
}

/// The outcome of the parts of a request that the local controller has handled so far.
struct SubmittedParts<T> {
    progress: ResponseProgress<T>,
    pending: PendingResponse,
}

/// Connections to a remote active controller, one for each kind of traffic. A connection delivers responses in request
/// order, so on a shared connection a slow forwarded client request would delay heartbeats.
#[derive(Clone, Debug)]
pub struct ControllerConnections {
    /// The connection for broker heartbeats, which must not wait behind other requests.
    pub heartbeat_transport: Arc<dyn PeerTransport>,
    /// The connection for the node's own requests other than heartbeats.
    pub internal: Arc<dyn PeerTransport>,
    /// The connection for client requests that this node forwards to the controller.
    pub forwarding_transport: Arc<dyn PeerTransport>,
}

/// A client of the active controller, whether local or remote.
pub struct ControllerClient {
    quorum: Arc<MetadataQuorum>,
    clock: Arc<dyn Clock>,
    dir_assigner: Arc<dyn LogDirAssigner>,
    connections: ControllerConnections,
    /// The sequence number in the next [`RequestAttempt`].
    next_request: AtomicU64,
}

impl ControllerClient {
    /// Creates a client that uses this node's quorum.
    pub fn new(
        quorum: Arc<MetadataQuorum>,
        clock: Arc<dyn Clock>,
        dir_assigner: Arc<dyn LogDirAssigner>,
        connections: ControllerConnections,
    ) -> Self {
        Self {
            quorum,
            clock,
            dir_assigner,
            connections,
            next_request: AtomicU64::new(0),
        }
    }

    /// Returns whether the active controller is in this process.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.quorum.is_active()
    }

    /// Returns the first attempt of a new client request on the broker with this epoch. Returns `None` if the broker is
    /// not registered, or if this node is the only controller, so that the request will never be forwarded.
    #[must_use]
    pub fn new_attempt(&self, broker_epoch: BrokerEpoch) -> Option<RequestAttempt> {
        let status = self.quorum.status.load();
        let is_only_controller = status.leader == self.quorum.node && status.voters.len() == 1;
        let is_registered = broker_epoch.0 >= 0;
        if !is_registered || is_only_controller {
            return None;
        }

        let sequence = self.next_request.fetch_add(1, Ordering::Relaxed);
        Some(RequestAttempt::first(
            broker_epoch,
            sequence,
            status.high_watermark,
        ))
    }

    /// Sends a request to the active controller, local or remote, and returns the response once it is committed. If the
    /// controller changes in the meantime, the outcome of the request is unknown.
    ///
    /// # Errors
    /// Returns an error if the controller rejects the whole request, no controller is known, or it does not respond
    /// within `timeout`.
    pub async fn send_request<R>(
        &self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response<'static>, ApiError>
    where
        R: ControllerRequest + Encode,
    {
        if self.is_local() {
            let (response, pending) = self.submit_local(version, request).await?;
            self.wait_for_commit(pending).await?;
            return Ok(response);
        }

        self.send(&self.connections.internal, version, request, timeout)
            .await
    }

    /// Sends this broker's heartbeat to the active controller and returns the response.
    ///
    /// # Errors
    /// See [`ControllerClient::send_request`].
    pub async fn heartbeat(
        &self,
        version: i16,
        request: &BrokerHeartbeatRequest,
        timeout: Duration,
    ) -> Result<BrokerHeartbeatResponse, ApiError> {
        if !self.is_local() {
            let transport = &self.connections.heartbeat_transport;
            return self.send(transport, version, request, timeout).await;
        }

        match self.receive_heartbeat(request) {
            Some(response) => Ok(response),
            None => self.send_request(version, request, timeout).await,
        }
    }

    /// Sends this broker's heartbeat to every other voter and ignores the responses. This keeps the broker's session
    /// alive while the node does not know which controller is active.
    pub fn broadcast_heartbeat(
        &self,
        version: i16,
        request: &BrokerHeartbeatRequest,
        timeout: Duration,
    ) {
        let outbound = PeerRequest::new(request, version, timeout)
            .expect("a heartbeat should encode in its version");

        let status = self.quorum.status.load();
        for voter in &status.voters {
            if voter.node != self.quorum.node
                && let Some(address) = &voter.address
            {
                self.connections.heartbeat_transport.send(
                    address,
                    outbound.clone(),
                    Box::new(|_| {}),
                );
            }
        }
    }

    /// Records the arrival of a heartbeat, without waiting for the quorum's lock or for a commit.
    ///
    /// Returns the response if this node is the active controller and the heartbeat changes no metadata. Otherwise the
    /// caller continues with [`ControllerClient::submit_local`].
    #[must_use]
    pub fn receive_heartbeat(
        &self,
        request: &BrokerHeartbeatRequest,
    ) -> Option<BrokerHeartbeatResponse> {
        let image = self.quorum.publisher.latest_brokers();
        let broker = image.broker(NodeId(request.broker_id))?;
        // A heartbeat from another incarnation must not renew the registered broker's session.
        if broker.epoch().0 != request.broker_epoch {
            return None;
        }

        let response = if self.is_local() {
            controller::no_op_heartbeat_response(&image, request)
        } else {
            None
        };

        // Record the heartbeat's arrival now, unless the local controller can handle the request right away. In that
        // case the controller renews the session itself.
        let is_submitted_now = response.is_none() && self.is_local() && !self.quorum.is_lock_held();
        if !is_submitted_now {
            self.quorum
                .sessions
                .record_heartbeat(self.clock.monotonic(), request);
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
    ) -> Result<R::Response<'static>, ApiError> {
        self.send(
            &self.connections.forwarding_transport,
            version,
            request,
            timeout,
        )
        .await
    }

    async fn send<R: Request + Encode>(
        &self,
        transport: &Arc<dyn PeerTransport>,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response<'static>, ApiError> {
        let (target, address) = self.remote_controller()?;
        tokio::select! {
            biased;
            reply = transport.send_request(&address, request, version, timeout, R::owned) => {
                reply.map_err(|error| no_response_error(&address, &error))
            }
            next = self.wait_for_new_controller(target) => {
                Err(ApiError::new(ErrorCode::NotController, format!("the active controller is now node {next} instead of node {target}")))
            }
        }
    }

    /// Waits until a controller other than `target` is active, and returns its ID. The caller then abandons its request
    /// to the unresponsive `target` and must contact the new controller promptly, because broker sessions are already
    /// running there.
    async fn wait_for_new_controller(&self, target: NodeId) -> NodeId {
        loop {
            let changed = self.quorum.leader_changed.notified();
            let leader = self.quorum.status.load().leader;
            if leader != target && leader != NodeId::NONE {
                return leader;
            }
            changed.await;
        }
    }

    /// Returns the ID and address of the remote active controller.
    fn remote_controller(&self) -> Result<(NodeId, PeerAddress), ApiError> {
        let status = self.quorum.status();
        let Some(address) = status.leader_address else {
            return Err(ApiError::new(
                ErrorCode::NotController,
                "there is no active controller: a majority of the voters is unreachable",
            ));
        };
        Ok((status.leader, address))
    }

    /// Submits a request of the given `version` to the local controller. The response must not be sent until
    /// [`ControllerClient::wait_for_commit`] returns. Between the parts of a large request, the quorum lock is released
    /// and other tasks run.
    ///
    /// # Errors
    /// Returns an error if the controller rejects the whole request or is not active, or if the metadata log has
    /// failed.
    pub async fn submit_local<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<(R::Response<'static>, PendingResponse), ApiError> {
        let mut earlier = None;
        loop {
            let submitted = {
                let inner = self.quorum.lock_active_controller().await?;
                let accept_all = |_: &_, _: &mut _, _: &_| Ok(());
                self.submit_part(
                    inner,
                    INTERNAL_CALLER,
                    version,
                    request,
                    earlier,
                    accept_all,
                )?
            };
            if submitted.progress.is_complete {
                return Ok((submitted.progress.response, submitted.pending));
            }

            earlier = Some(submitted);
            tokio::task::yield_now().await;
        }
    }

    /// Like [`ControllerClient::submit_local`], but for a request from a client. The `inspect` callback is called with
    /// the records of each part and with the metadata image from before those records are applied. If it fails, they
    /// are discarded. If an earlier attempt has executed the request, returns that attempt's response instead.
    ///
    /// # Errors
    /// See [`ControllerClient::submit_local`]. Also returns the error of `inspect`, or REQUEST_TIMED_OUT if an earlier
    /// attempt may have executed the request, but its response is unknown.
    pub async fn submit_and_inspect<R>(
        &self,
        by: RequestCaller<'_>,
        version: i16,
        request: &R,
        mut inspect: impl FnMut(&MetadataImage, &[VersionedRecord]) -> Result<(), ApiError>,
    ) -> Result<(R::Response<'static>, PendingResponse), ApiError>
    where
        R: ControllerRequest,
        R::Response<'static>: Encode,
    {
        let mut earlier = None;
        loop {
            let submitted = {
                let inner = self.quorum.lock_active_controller().await?;
                self.submit_client_part(inner, by, version, request, earlier, &mut inspect)?
            };
            if submitted.progress.is_complete {
                return Ok((submitted.progress.response, submitted.pending));
            }

            earlier = Some(submitted);
            tokio::task::yield_now().await;
        }
    }

    /// Submits the next part of a client's request, unless an earlier attempt has executed the request.
    fn submit_client_part<R>(
        &self,
        inner: StateGuard<'_, LockedQuorumState>,
        by: RequestCaller<'_>,
        version: i16,
        request: &R,
        earlier: Option<SubmittedParts<R::Response<'static>>>,
        inspect: impl FnOnce(&MetadataImage, &[VersionedRecord]) -> Result<(), ApiError>,
    ) -> Result<SubmittedParts<R::Response<'static>>, ApiError>
    where
        R: ControllerRequest,
        R::Response<'static>: Encode,
    {
        let is_first_part = earlier.is_none();
        if is_first_part && let Some(attempt) = by.attempt {
            let executed = &inner.executed_requests;
            if let Some(response) = executed.find_response::<R>(attempt, version, &inner.pending)? {
                return self.repeat_response(inner, response);
            }
        }

        let has_earlier_records = earlier
            .as_ref()
            .is_some_and(|earlier| earlier.pending.records > 0);
        let inspect_and_mark =
            |image: &MetadataImage,
             records: &mut Vec<VersionedRecord>,
             progress: &ResponseProgress<R::Response<'static>>| {
                inspect(image, records)?;

                // The last part of a request that changed anything marks the request as executed, for later attempts.
                let has_changes = has_earlier_records || !records.is_empty();
                if progress.is_complete
                    && has_changes
                    && let Some(attempt) = by.attempt
                {
                    records.push(attempt.executed_record(R::KEY, version, &progress.response));
                }
                Ok(())
            };

        self.submit_part(inner, by, version, request, earlier, inspect_and_mark)
    }

    /// Completes a request with an earlier attempt's response. That attempt's records may still be uncommitted, so the
    /// response waits for the current log end offset.
    fn repeat_response<T>(
        &self,
        inner: StateGuard<'_, LockedQuorumState>,
        response: T,
    ) -> Result<SubmittedParts<T>, ApiError> {
        let ((), commit_position) = self
            .quorum
            .submit(inner, |_, _| Ok(ControllerResult::response_only(())))?;

        Ok(SubmittedParts {
            progress: ResponseProgress {
                response,
                is_complete: true,
            },
            pending: PendingResponse {
                commit_position,
                records: 0,
            },
        })
    }

    /// Submits the next part of a request. `before_append` may add records, or reject them all.
    fn submit_part<R: ControllerRequest>(
        &self,
        inner: StateGuard<'_, LockedQuorumState>,
        by: RequestCaller<'_>,
        version: i16,
        request: &R,
        earlier: Option<SubmittedParts<R::Response<'static>>>,
        before_append: impl FnOnce(
            &MetadataImage,
            &mut Vec<VersionedRecord>,
            &ResponseProgress<R::Response<'static>>,
        ) -> Result<(), ApiError>,
    ) -> Result<SubmittedParts<R::Response<'static>>, ApiError> {
        let mut partial_response = None;
        let mut record_count = 0;
        if let Some(earlier) = earlier {
            // The records of the earlier parts may have been truncated.
            if earlier.pending.commit_position.epoch != inner.quorum.epoch() {
                return Err(ApiError::new(
                    ErrorCode::NotController,
                    "the active controller changed during the request",
                ));
            }
            partial_response = Some(earlier.progress.response);
            record_count = earlier.pending.records;
        }

        let (progress, commit_position) = self.quorum.submit(inner, |controller, log_end| {
            let mut decision =
                self.handle_request(controller, log_end, version, by, request, partial_response)?;
            record_count += decision.records.len();

            let image = controller.image();
            self.dir_assigner
                .assign_log_dirs(image, &mut decision.records);
            before_append(image, &mut decision.records, &decision.response)?;
            Ok(decision)
        })?;

        Ok(SubmittedParts {
            progress,
            pending: PendingResponse {
                commit_position,
                records: record_count,
            },
        })
    }

    /// Like [`ControllerClient::submit_local`], but syncs the metadata log and publishes the change before returning.
    /// Used when the quorum's only voter starts or shuts down, while nothing else is running.
    ///
    /// # Errors
    /// See [`ControllerClient::submit_local`].
    pub fn submit_and_sync<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response<'static>, ApiError> {
        let response = self.submit_without_sync(version, request)?;
        self.quorum.sync_and_publish()?;
        Ok(response)
    }

    /// Like [`ControllerClient::submit_and_sync`], but does not sync the metadata log. The caller must not rely on the
    /// response until a later request has synced the log, because the records are not durable until then.
    ///
    /// # Errors
    /// See [`ControllerClient::submit_local`].
    pub fn submit_without_sync<R: ControllerRequest>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response<'static>, ApiError> {
        let mut partial = None;
        loop {
            let mut inner = self.quorum.inner.lock();
            let progress =
                self.quorum
                    .run_controller_operation(&mut inner, |controller, log_end| {
                        self.handle_request(
                            controller,
                            log_end,
                            version,
                            INTERNAL_CALLER,
                            request,
                            partial,
                        )
                    })?;
            drop(inner);

            if progress.is_complete {
                return Ok(progress.response);
            }
            partial = Some(progress.response);
        }
    }

    /// Lets the controller handle the next part of a request. `partial` is the response to the earlier parts.
    fn handle_request<R: ControllerRequest>(
        &self,
        controller: &mut controller::Controller,
        log_end: types::Offset,
        version: i16,
        by: RequestCaller<'_>,
        request: &R,
        partial: Option<R::Response<'static>>,
    ) -> Result<ControllerResult<ResponseProgress<R::Response<'static>>>, ApiError> {
        let context = ControllerRequestContext {
            version,
            now: self.clock.monotonic(),
            wall_time: self.clock.wall_time(),
            log_end,
            kraft_version: self.quorum.kraft_version(),
            principal: by.principal,
            host: by.host,
            charge_quota: by.charge_quota,
        };

        request.handle(controller, &context, partial)
    }

    /// Waits until the request's records are committed and published.
    ///
    /// # Errors
    /// Returns an error if the metadata log fails first or another controller takes over.
    pub async fn wait_for_commit(&self, pending: PendingResponse) -> Result<(), ApiError> {
        self.quorum.wait_for_commit(pending.commit_position).await
    }
}

fn no_response_error(address: &PeerAddress, error: &PeerError) -> ApiError {
    let code = match error {
        PeerError::TimedOut => ErrorCode::RequestTimedOut,
        PeerError::PeerExited | PeerError::Disconnected(_) => ErrorCode::NotController,
    };
    ApiError::new(
        code,
        format!("no response from the active controller at {address}: {error}"),
    )
}

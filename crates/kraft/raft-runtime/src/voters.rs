//! Changes to the voter set, requested by an operator or by a node that adds or updates itself (KIP-853, KIP-1186).
//!
//! The Raft state machine decides whether a change is allowed. Before that, this module connects to a new voter at its
//! advertised address, so that an unreachable voter is never added. It also retries changes that are temporarily
//! blocked.

use crate::MetadataQuorum;
use metadata::KRAFT_VERSION;
use network::PeerAddress;
use protocol::ApiKey;
use protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::api_versions_response::ApiVersionsResponse;
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::update_raft_voter_request::UpdateRaftVoterRequest;
use raft::{Request, Response, VoterChange, VoterChangeOutcome};
use record::control::{Voter, VoterEndpoint};
use std::borrow::Cow;
use std::time::Duration;
use tokio::time::Instant;
use types::{ApiError, ErrorCode, NodeId, Uuid};

/// The ApiVersions request version used to query a new voter. It is the first version whose response includes features
/// with a minimum level of 0.
const API_VERSIONS: i16 = 4;
/// Timeout for changes whose request does not specify one.
const CHANGE_MAX: Duration = Duration::from_secs(30);
/// Backoff between retries of a blocked voter change.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// What a new voter's ApiVersions response shows.
struct VoterSupport {
    has_vote_api: bool,
    /// The minimum and maximum kraft.version, if the node knows that feature.
    kraft_versions: Option<(i16, i16)>,
}

impl VoterSupport {
    fn from_response(response: &ApiVersionsResponse<'_>) -> Self {
        let has_vote_api = response
            .api_keys
            .iter()
            .any(|api| ApiKey::from_code(api.api_key) == Some(ApiKey::Vote));
        let kraft_feature = response
            .supported_features
            .iter()
            .find(|feature| feature.name == KRAFT_VERSION);

        Self {
            has_vote_api,
            kraft_versions: kraft_feature.map(|feature| (feature.min_version, feature.max_version)),
        }
    }
}

impl MetadataQuorum {
    /// Handles an AddRaftVoter request.
    ///
    /// # Errors
    /// Returns an error if the node is unreachable or already a voter, or the change is not committed in time.
    pub async fn add_voter(&self, request: &AddRaftVoterRequest<'_>) -> Result<(), ApiError> {
        self.check_cluster(request.cluster_id.as_deref())?;

        let node = NodeId(request.voter_id);
        let directory_id = request.voter_directory_id;
        if let Some(rejection) = self.precheck_new_voter(node) {
            return Err(voter_change_error(node, directory_id, rejection));
        }

        let endpoints: Vec<VoterEndpoint> = request
            .listeners
            .iter()
            .map(|listener| VoterEndpoint {
                name: listener.name.to_string(),
                host: listener.host.to_string(),
                port: listener.port,
            })
            .collect();
        let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        let (min_kraft_version, max_kraft_version) = self
            .query_kraft_versions(request.voter_id, &endpoints, timeout)
            .await?;

        let voter = Voter {
            node,
            directory_id,
            endpoints,
            min_kraft_version,
            max_kraft_version,
        };
        let change = VoterChange::Add {
            voter,
            ack_when_committed: request.ack_when_committed,
        };
        self.change_voters(&change, timeout).await
    }

    /// Returns the reason why `node` cannot be added, if that is clear without contacting it.
    fn precheck_new_voter(&self, node: NodeId) -> Option<VoterChangeOutcome> {
        let status = self.status();
        if status.voters.iter().any(|voter| voter.node == node) {
            Some(VoterChangeOutcome::DuplicateVoter)
        } else if status.kraft_version == 0 {
            Some(VoterChangeOutcome::StaticQuorum)
        } else {
            None
        }
    }

    /// Handles a RemoveRaftVoter request.
    ///
    /// # Errors
    /// Returns an error if there is no such voter, no reachable majority would remain, or the change is not committed
    /// in time.
    pub async fn remove_voter(&self, request: &RemoveRaftVoterRequest<'_>) -> Result<(), ApiError> {
        self.check_cluster(request.cluster_id.as_deref())?;

        let change = VoterChange::Remove {
            node: NodeId(request.voter_id),
            directory_id: request.voter_directory_id,
        };
        self.change_voters(&change, CHANGE_MAX).await
    }

    /// Handles an UpdateRaftVoter request.
    ///
    /// # Errors
    /// Returns an error if there is no such voter, its leader epoch is stale, or the change is not committed in time.
    pub async fn update_voter(&self, request: &UpdateRaftVoterRequest<'_>) -> Result<(), ApiError> {
        self.check_cluster(request.cluster_id.as_deref())?;

        let listeners = request.listeners.iter().map(|listener| VoterEndpoint {
            name: listener.name.to_string(),
            host: listener.host.to_string(),
            port: listener.port,
        });
        let voter = Voter {
            node: NodeId(request.voter_id),
            directory_id: request.voter_directory_id,
            endpoints: listeners.collect(),
            min_kraft_version: request.k_raft_version_feature.min_supported_version,
            max_kraft_version: request.k_raft_version_feature.max_supported_version,
        };

        let epoch = types::LeaderEpoch(request.current_leader_epoch);
        self.change_voters(&VoterChange::Update { epoch, voter }, CHANGE_MAX)
            .await
    }

    /// Converts a static quorum to a dynamic one by upgrading kraft.version to 1.
    ///
    /// # Errors
    /// Returns an error if a voter has not yet reported its directory ID and its support for kraft.version 1, or if the
    /// change is not committed in time.
    pub async fn upgrade_to_dynamic_quorum(&self) -> Result<(), ApiError> {
        self.change_voters(&VoterChange::Upgrade, CHANGE_MAX).await
    }

    fn check_cluster(&self, cluster_id: Option<&str>) -> Result<(), ApiError> {
        if self.is_same_cluster(cluster_id) {
            return Ok(());
        }
        let reason = "The clusterId in the request does not match that found on the server";
        Err(ApiError::new(ErrorCode::InconsistentClusterId, reason))
    }

    /// Queries a new voter's supported kraft.version range, at the address that the other voters will use.
    async fn query_kraft_versions(
        &self,
        voter: i32,
        endpoints: &[VoterEndpoint],
        timeout: Duration,
    ) -> Result<(i16, i16), ApiError> {
        let address = self.controller_address(voter, endpoints)?;

        let request = ApiVersionsRequest {
            client_software_name: Cow::Borrowed("thalweg"),
            client_software_version: Cow::Borrowed(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let transport = &self.deps.voter_change_transport;
        let response =
            transport.send_request(&address, &request, API_VERSIONS, timeout, |response| {
                VoterSupport::from_response(&response)
            });
        let support = response.await.map_err(|error| {
            let reason = format!(
                "voter {voter} is unreachable at {address} (every controller must be able to reach this address): \
                 {error}"
            );
            ApiError::new(ErrorCode::RequestTimedOut, reason)
        })?;

        if !support.has_vote_api {
            let reason = format!(
                "{address} is not a controller listener: a voter needs `controller` in process.roles"
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }

        match support.kraft_versions {
            Some((min_version, max_version)) if max_version > 0 => Ok((min_version, max_version)),
            _ => {
                let reason = format!(
                    "the node at {address} cannot become a voter because it does not support {KRAFT_VERSION} 1"
                );
                Err(ApiError::new(ErrorCode::InvalidRequest, reason))
            }
        }
    }

    /// Returns the address of a new voter's endpoint for this node's controller listener.
    fn controller_address(
        &self,
        voter: i32,
        endpoints: &[VoterEndpoint],
    ) -> Result<PeerAddress, ApiError> {
        let Some(endpoint) = endpoints
            .iter()
            .find(|endpoint| endpoint.name == self.listener)
        else {
            let reason = format!(
                "voter {voter} has no endpoint for listener {}: all controllers must use that listener name",
                self.listener
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        };

        Ok(PeerAddress {
            host: endpoint.host.clone(),
            port: endpoint.port,
        })
    }

    /// Submits a voter change to the Raft core, retrying until it succeeds, fails permanently or times out.
    async fn change_voters(&self, change: &VoterChange, timeout: Duration) -> Result<(), ApiError> {
        let deadline = Instant::now() + timeout;

        loop {
            let outcome = self.try_change_voters(change, deadline).await?;
            if outcome == VoterChangeOutcome::Done {
                return Ok(());
            }

            let is_temporary = matches!(
                outcome,
                VoterChangeOutcome::ChangePending | VoterChangeOutcome::NotCaughtUp
            );
            if !is_temporary || Instant::now() + RETRY_BACKOFF >= deadline {
                let (node, directory) = affected_voter(change);
                return Err(voter_change_error(node, directory, outcome));
            }

            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Submits a voter change once. Fails if its outcome is still unknown at `deadline`.
    async fn try_change_voters(
        &self,
        change: &VoterChange,
        deadline: Instant,
    ) -> Result<VoterChangeOutcome, ApiError> {
        let response = self.enqueue_request(NodeId::NONE, Request::ChangeVoters(change.clone()));
        let Ok(response) = tokio::time::timeout_at(deadline, response).await else {
            let reason = "the voter change was written but is not yet replicated to a majority; it may still take \
                          effect";
            return Err(ApiError::new(ErrorCode::RequestTimedOut, reason));
        };

        match response {
            Ok(Response::ChangeVoters(outcome)) => Ok(outcome),
            _ => Ok(VoterChangeOutcome::NotLeader),
        }
    }
}

/// Returns the node ID and directory ID of the voter that a change applies to. For a kraft.version upgrade, which
/// affects the whole quorum, returns `NodeId::NONE` and `Uuid::ZERO`.
fn affected_voter(change: &VoterChange) -> (NodeId, Uuid) {
    match change {
        VoterChange::Add { voter, .. } | VoterChange::Update { voter, .. } => {
            (voter.node, voter.directory_id)
        }
        VoterChange::Remove { node, directory_id } => (*node, *directory_id),
        VoterChange::Upgrade => (NodeId::NONE, Uuid::ZERO),
    }
}

/// Converts a failed voter change to a Kafka error code and message.
fn voter_change_error(node: NodeId, directory: Uuid, outcome: VoterChangeOutcome) -> ApiError {
    let (code, reason) = match outcome {
        VoterChangeOutcome::Done => unreachable!("a successful voter change is not an error"),
        VoterChangeOutcome::NotLeader => (
            ErrorCode::NotLeaderOrFollower,
            "this controller is not the quorum leader: send the request to the active controller"
                .to_owned(),
        ),
        VoterChangeOutcome::ChangePending => (
            ErrorCode::RequestTimedOut,
            "an earlier voter change is not committed yet: try again".to_owned(),
        ),
        VoterChangeOutcome::NotCaughtUp => {
            let reason = format!(
                "node {node} with directory {directory} is not replicating the metadata log, or has not caught up: start it and try again"
            );
            (ErrorCode::RequestTimedOut, reason)
        }
        VoterChangeOutcome::StaticQuorum => {
            let reason = "the quorum is static: make it dynamic first, with kafka-features.sh upgrade --feature kraft.version=1";
            (ErrorCode::UnsupportedVersion, reason.to_owned())
        }
        VoterChangeOutcome::DuplicateVoter => (
            ErrorCode::DuplicateVoter,
            format!("voter {node} already exists: remove it first if its disk was replaced"),
        ),
        VoterChangeOutcome::Unknown => (
            ErrorCode::VoterNotFound,
            format!("there is no voter {node} with directory {directory}"),
        ),
        VoterChangeOutcome::NoReachableMajority => {
            let reason = format!(
                "removing voter {node} would leave the quorum without a reachable majority"
            );
            (ErrorCode::InvalidRequest, reason)
        }
        VoterChangeOutcome::VoterNotReady => {
            let reason = "a voter has not yet reported support for kraft.version 1: start all controllers and retry";
            (ErrorCode::InvalidUpdateVersion, reason.to_owned())
        }
    };

    ApiError::new(code, reason)
}

//! Voter changes requested by an operator or by a node for itself (KIP-853, KIP-1186).
//!
//! The Raft core decides on the change. This module first connects to a new voter at its advertised address, so that an
//! unreachable voter is never added, and retries changes that are temporarily blocked.

use crate::MetadataQuorum;
use metadata::KRAFT_VERSION;
use network::Address;
use protocol::ApiKey;
use protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::update_raft_voter_request::UpdateRaftVoterRequest;
use raft::{Request, Response, VoterChange, VoterOutcome};
use record::control::{Voter, VoterEndpoint};
use std::borrow::Cow;
use std::time::Duration;
use tokio::time::Instant;
use types::{ErrorCode, NodeId, Refusal, Uuid};

/// The first ApiVersions version that reports features with a minimum level of 0.
const API_VERSIONS: i16 = 4;
/// Timeout for changes whose request does not specify one.
const CHANGE_MAX: Duration = Duration::from_secs(30);
/// Backoff between retries of a blocked voter change.
const PAUSE: Duration = Duration::from_millis(20);

impl MetadataQuorum {
    /// Handles an AddRaftVoter request.
    ///
    /// # Errors
    /// Returns an error if the node is unreachable or already a voter, or the change is not committed in time.
    pub async fn add_voter(&self, request: &AddRaftVoterRequest<'_>) -> Result<(), Refusal> {
        self.check_cluster(request.cluster_id.as_deref())?;
        let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        let listeners = request.listeners.iter();
        let endpoint = |(name, host, port): (&str, &str, u16)| VoterEndpoint {
            name: name.to_owned(),
            host: host.to_owned(),
            port,
        };
        let endpoints: Vec<VoterEndpoint> =
            listeners.map(|listener| endpoint((&listener.name, &listener.host, listener.port))).collect();
        let status = self.status();
        let is_known = status.voters.iter().any(|voter| voter.node.0 == request.voter_id);
        if status.kraft_version == 0 || is_known {
            let outcome = if is_known { VoterOutcome::Duplicate } else { VoterOutcome::Static };
            return Err(refusal(NodeId(request.voter_id), request.voter_directory_id, outcome));
        }
        let (kraft_version_min, kraft_version_max) = self.call_back(request.voter_id, &endpoints, timeout).await?;
        let voter = Voter {
            node: NodeId(request.voter_id),
            directory_id: request.voter_directory_id,
            endpoints,
            kraft_version_min,
            kraft_version_max,
        };
        let ack_when_committed = request.ack_when_committed;
        self.change_voters(&VoterChange::Add { voter, ack_when_committed }, timeout).await
    }

    /// Handles a RemoveRaftVoter request.
    ///
    /// # Errors
    /// Returns an error if there is no such voter, no reachable majority would remain, or the change is not committed
    /// in time.
    pub async fn remove_voter(&self, request: &RemoveRaftVoterRequest<'_>) -> Result<(), Refusal> {
        self.check_cluster(request.cluster_id.as_deref())?;
        let (node, directory_id) = (NodeId(request.voter_id), request.voter_directory_id);
        self.change_voters(&VoterChange::Remove { node, directory_id }, CHANGE_MAX).await
    }

    /// Handles an UpdateRaftVoter request.
    ///
    /// # Errors
    /// Returns an error if there is no such voter, its leader epoch is stale, or the change is not committed in time.
    pub async fn update_voter(&self, request: &UpdateRaftVoterRequest<'_>) -> Result<(), Refusal> {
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
            kraft_version_min: request.k_raft_version_feature.min_supported_version,
            kraft_version_max: request.k_raft_version_feature.max_supported_version,
        };
        let epoch = types::LeaderEpoch(request.current_leader_epoch);
        self.change_voters(&VoterChange::Update { epoch, voter }, CHANGE_MAX).await
    }

    /// Converts a static quorum to a dynamic one by upgrading kraft.version to 1.
    ///
    /// # Errors
    /// Returns an error if a voter has not reported its details yet, or the change is not committed in time.
    pub async fn make_dynamic(&self) -> Result<(), Refusal> {
        self.change_voters(&VoterChange::Upgrade, CHANGE_MAX).await
    }

    fn check_cluster(&self, cluster_id: Option<&str>) -> Result<(), Refusal> {
        if self.is_of_cluster(cluster_id) {
            return Ok(());
        }
        let why = "The clusterId in the request does not match that found on the server";
        Err(Refusal::new(ErrorCode::InconsistentClusterId, why))
    }

    /// Queries a new voter's supported kraft.version range, at the address that the other voters will use.
    async fn call_back(
        &self,
        voter: i32,
        endpoints: &[VoterEndpoint],
        timeout: Duration,
    ) -> Result<(i16, i16), Refusal> {
        let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.name == self.listener) else {
            let why = format!(
                "voter {voter} has no endpoint for listener {}: use this listener name on all controllers",
                self.listener
            );
            return Err(Refusal::new(ErrorCode::InvalidRequest, why));
        };
        let address = Address { host: endpoint.host.clone(), port: endpoint.port };
        let request = ApiVersionsRequest {
            client_software_name: Cow::Borrowed("thalweg"),
            client_software_version: Cow::Borrowed(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let answer = self.around.errands.exchange(&address, &request, API_VERSIONS, timeout, |response| {
            let found = response.supported_features.iter().find(|feature| feature.name == KRAFT_VERSION);
            let votes = response.api_keys.iter().any(|api| ApiKey::from_code(api.api_key) == Some(ApiKey::Vote));
            (votes, found.map(|feature| (feature.min_version, feature.max_version)))
        });
        let (votes, levels) = answer.await.map_err(|error| {
            let why = format!(
                "voter {voter} is unreachable at {address}, which all controllers must be able to reach: {error}"
            );
            Refusal::new(ErrorCode::RequestTimedOut, why)
        })?;
        if !votes {
            let why = format!("{address} is no listener of a controller: a voter needs `controller` in process.roles");
            return Err(Refusal::new(ErrorCode::InvalidRequest, why));
        }
        levels.filter(|(_, max)| *max > 0).ok_or_else(|| {
            let why = format!("the node at {address} does not run {KRAFT_VERSION} 1, which a voter needs");
            Refusal::new(ErrorCode::InvalidRequest, why)
        })
    }

    /// Submits a voter change to the Raft core, retrying until it succeeds, fails permanently or times out.
    async fn change_voters(&self, change: &VoterChange, timeout: Duration) -> Result<(), Refusal> {
        let deadline = Instant::now() + timeout;
        loop {
            let response = self.asked(NodeId::NONE, Request::ChangeVoters(change.clone()));
            let outcome = match tokio::time::timeout_at(deadline, response).await {
                Ok(Ok(Response::ChangeVoters(outcome))) => outcome,
                Ok(_) => VoterOutcome::NotLeader,
                Err(_) => {
                    let why = "the voter change was written but is not yet replicated to a majority; it may still take \
                         effect";
                    return Err(Refusal::new(ErrorCode::RequestTimedOut, why));
                }
            };
            let may_wait = matches!(outcome, VoterOutcome::Busy | VoterOutcome::Behind);
            if outcome == VoterOutcome::Done {
                return Ok(());
            }
            if !may_wait || Instant::now() + PAUSE >= deadline {
                let (node, directory) = subject(change);
                return Err(refusal(node, directory, outcome));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Returns the voter that a change applies to, or none for a quorum-wide change.
fn subject(change: &VoterChange) -> (NodeId, Uuid) {
    match change {
        VoterChange::Add { voter, .. } | VoterChange::Update { voter, .. } => (voter.node, voter.directory_id),
        VoterChange::Remove { node, directory_id } => (*node, *directory_id),
        VoterChange::Upgrade => (NodeId::NONE, Uuid::ZERO),
    }
}

/// Converts a failed voter change to a Kafka error code and message.
fn refusal(node: NodeId, directory: Uuid, outcome: VoterOutcome) -> Refusal {
    let (code, why) = match outcome {
        VoterOutcome::Done => unreachable!("a successful voter change is not an error"),
        VoterOutcome::NotLeader => (
            ErrorCode::NotLeaderOrFollower,
            "this controller is not the quorum leader: send the request to the active controller".to_owned(),
        ),
        VoterOutcome::Busy => {
            (ErrorCode::RequestTimedOut, "an earlier change of the voters is not committed yet: ask again".to_owned())
        }
        VoterOutcome::Behind => {
            let why = format!(
                "node {node} with directory {directory} does not copy the metadata, or is behind: start it, and ask again"
            );
            (ErrorCode::RequestTimedOut, why)
        }
        VoterOutcome::Static => {
            let why =
                "the quorum is static: make it dynamic first, with kafka-features.sh upgrade --feature kraft.version=1";
            (ErrorCode::UnsupportedVersion, why.to_owned())
        }
        VoterOutcome::Duplicate => (
            ErrorCode::DuplicateVoter,
            format!("voter {node} already exists: remove it first if its disk was replaced"),
        ),
        VoterOutcome::Unknown => {
            (ErrorCode::VoterNotFound, format!("there is no voter {node} with directory {directory}"))
        }
        VoterOutcome::NoMajority => {
            let why = format!("removing voter {node} would leave the quorum without a reachable majority");
            (ErrorCode::InvalidRequest, why)
        }
        VoterOutcome::Unprepared => {
            let why = "a voter has not yet reported support for kraft.version 1: start all controllers and retry";
            (ErrorCode::InvalidUpdateVersion, why.to_owned())
        }
    };
    Refusal::new(code, why)
}

//! Conversion between Raft core messages and Kafka's wire messages.
//!
//! Kafka's messages can carry several partitions, but the metadata log has only one. The Raft core needs only the epoch
//! and the leader from a response; the error codes are for operators and other implementations.

use crate::nodes::NodeAddressBook;
use network::{PeerAddress, PeerRequest};
use protocol::messages::add_raft_voter_request::{self as add, AddRaftVoterRequest};
use protocol::messages::add_raft_voter_response::AddRaftVoterResponse;
use protocol::messages::begin_quorum_epoch_request::{self as begin, BeginQuorumEpochRequest};
use protocol::messages::begin_quorum_epoch_response::BeginQuorumEpochResponse;
use protocol::messages::end_quorum_epoch_request::{self as end, EndQuorumEpochRequest};
use protocol::messages::end_quorum_epoch_response::EndQuorumEpochResponse;
use protocol::messages::fetch_request::{self as fetch, FetchRequest};
use protocol::messages::fetch_response::{FetchResponse, PartitionData};
use protocol::messages::fetch_snapshot_request::{self as snapshot, FetchSnapshotRequest};
use protocol::messages::fetch_snapshot_response::FetchSnapshotResponse;
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::remove_raft_voter_response::RemoveRaftVoterResponse;
use protocol::messages::update_raft_voter_request::{self as update, UpdateRaftVoterRequest};
use protocol::messages::update_raft_voter_response::UpdateRaftVoterResponse;
use protocol::messages::vote_request::{self as vote, VoteRequest};
use protocol::messages::vote_response::VoteResponse;
use protocol::wire::{Decode, Encode, Reader, Records, Request as ProtocolRequest};
use raft::{
    EpochEnd, EpochResponse, Request, Response, SnapshotId, VoterChange, VoterChangeOutcome,
};
use record::control::{Voter, VoterEndpoint};
use std::borrow::Cow;
use std::time::Duration;
use types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

/// The API versions that nodes of this release use with each other.
const VOTE_VERSION: i16 = 2;
const EPOCH_VERSION: i16 = 1;
const FETCH_VERSION: i16 = 18;
const SNAPSHOT_VERSION: i16 = 1;
const ADD_VERSION: i16 = 1;

/// The timeout that this node sets in its voter change requests to the leader. The node retries such a request before
/// the timeout expires.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a leader may delay a fetch response, in ms.
const FETCH_WAIT_MS: i32 = 500;

const NO_ERROR: i16 = ErrorCode::None.code();
const METADATA_TOPIC_NAME: Cow<'static, str> = Cow::Borrowed(crate::METADATA_TOPIC);

/// The response type to expect for a request, with the context needed to decode it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResponseKind {
    Vote { pre_vote: bool },
    BeginQuorumEpoch,
    EndQuorumEpoch,
    Fetch { correlation: u64 },
    AddVoter,
    RemoveVoter,
    UpdateVoter,
}

/// Encodes a request and returns it with its expected response type.
pub(crate) fn encode_request(
    nodes: &NodeAddressBook,
    to: NodeId,
    request: &Request,
) -> (PeerRequest, ResponseKind) {
    match request {
        Request::Vote(vote) => (
            to_peer_request(&vote_request(nodes, to, vote), VOTE_VERSION, nodes.timeout),
            ResponseKind::Vote {
                pre_vote: vote.pre_vote,
            },
        ),
        Request::BeginQuorumEpoch { epoch } => (
            to_peer_request(
                &begin_epoch_request(nodes, to, *epoch),
                EPOCH_VERSION,
                nodes.timeout,
            ),
            ResponseKind::BeginQuorumEpoch,
        ),
        Request::EndQuorumEpoch { epoch, successors } => (
            to_peer_request(
                &end_request(nodes, *epoch, successors),
                EPOCH_VERSION,
                nodes.timeout,
            ),
            ResponseKind::EndQuorumEpoch,
        ),
        Request::Fetch(fetch) => {
            let waits = Duration::from_millis(u64::from(FETCH_WAIT_MS.unsigned_abs()));
            let encoded = to_peer_request(
                &fetch_request(nodes, fetch),
                FETCH_VERSION,
                nodes.timeout + waits,
            );
            (
                encoded,
                ResponseKind::Fetch {
                    correlation: fetch.correlation,
                },
            )
        }
        Request::ChangeVoters(change) => voter_change(nodes, change),
    }
}

fn cluster_id(nodes: &NodeAddressBook) -> Option<Cow<'_, str>> {
    Some(Cow::Borrowed(&nodes.cluster_id))
}

/// Encodes the voter change request that this node sends about itself, for example to be added as a voter.
fn voter_change(nodes: &NodeAddressBook, change: &VoterChange) -> (PeerRequest, ResponseKind) {
    match change {
        VoterChange::Add {
            voter,
            ack_when_committed,
        } => {
            let listener = |endpoint: &VoterEndpoint| add::Listener {
                name: Cow::Owned(endpoint.name.clone()),
                host: Cow::Owned(endpoint.host.clone()),
                port: endpoint.port,
                ..add::Listener::default()
            };
            let request = AddRaftVoterRequest {
                cluster_id: cluster_id(nodes),
                timeout_ms: i32::try_from(CHANGE_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
                voter_id: voter.node.0,
                voter_directory_id: voter.directory_id,
                listeners: voter.endpoints.iter().map(listener).collect(),
                ack_when_committed: *ack_when_committed,
                ..AddRaftVoterRequest::default()
            };
            (
                to_peer_request(&request, ADD_VERSION, CHANGE_TIMEOUT),
                ResponseKind::AddVoter,
            )
        }
        VoterChange::Remove { node, directory_id } => {
            let request = RemoveRaftVoterRequest {
                cluster_id: cluster_id(nodes),
                voter_id: node.0,
                voter_directory_id: *directory_id,
                ..RemoveRaftVoterRequest::default()
            };
            (
                to_peer_request(&request, 0, CHANGE_TIMEOUT),
                ResponseKind::RemoveVoter,
            )
        }
        VoterChange::Update { epoch, voter } => (
            to_peer_request(&update_request(nodes, *epoch, voter), 0, CHANGE_TIMEOUT),
            ResponseKind::UpdateVoter,
        ),
        VoterChange::Upgrade => {
            unreachable!("a node never sends a quorum upgrade request to another node")
        }
    }
}

fn update_request<'a>(
    nodes: &'a NodeAddressBook,
    epoch: LeaderEpoch,
    voter: &Voter,
) -> UpdateRaftVoterRequest<'a> {
    let listener = |endpoint: &VoterEndpoint| update::Listener {
        name: Cow::Owned(endpoint.name.clone()),
        host: Cow::Owned(endpoint.host.clone()),
        port: endpoint.port,
        ..update::Listener::default()
    };
    UpdateRaftVoterRequest {
        cluster_id: cluster_id(nodes),
        current_leader_epoch: epoch.0,
        voter_id: voter.node.0,
        voter_directory_id: voter.directory_id,
        listeners: voter.endpoints.iter().map(listener).collect(),
        k_raft_version_feature: update::KRaftVersionFeature {
            min_supported_version: voter.min_kraft_version,
            max_supported_version: voter.max_kraft_version,
            ..update::KRaftVersionFeature::default()
        },
        ..UpdateRaftVoterRequest::default()
    }
}

fn vote_request<'a>(
    nodes: &'a NodeAddressBook,
    to: NodeId,
    vote: &raft::VoteRequest,
) -> VoteRequest<'a> {
    let partition = vote::PartitionData {
        replica_epoch: vote.epoch.0,
        replica_id: nodes.node.0,
        replica_directory_id: vote.directory_id,
        voter_directory_id: vote.voter_directory_id,
        last_offset_epoch: vote.log_end.epoch.0.max(0),
        last_offset: vote.log_end.end.0,
        pre_vote: vote.pre_vote,
        ..vote::PartitionData::default()
    };
    let topic = vote::TopicData {
        topic_name: METADATA_TOPIC_NAME,
        partitions: vec![partition],
        ..Default::default()
    };
    VoteRequest {
        cluster_id: cluster_id(nodes),
        voter_id: to.0,
        topics: vec![topic],
        ..VoteRequest::default()
    }
}

fn begin_epoch_request(
    nodes: &NodeAddressBook,
    to: NodeId,
    epoch: LeaderEpoch,
) -> BeginQuorumEpochRequest<'_> {
    let partition = begin::PartitionData {
        voter_directory_id: nodes.directory_of(to),
        leader_id: nodes.node.0,
        leader_epoch: epoch.0,
        ..begin::PartitionData::default()
    };
    let topic = begin::TopicData {
        topic_name: METADATA_TOPIC_NAME,
        partitions: vec![partition],
        ..Default::default()
    };
    let local_endpoint = nodes
        .address(nodes.node)
        .map(|address| begin::LeaderEndpoint {
            name: Cow::Borrowed(&nodes.listener),
            host: Cow::Owned(address.host),
            port: address.port,
            ..begin::LeaderEndpoint::default()
        });
    BeginQuorumEpochRequest {
        cluster_id: cluster_id(nodes),
        voter_id: to.0,
        topics: vec![topic],
        leader_endpoints: local_endpoint.into_iter().collect(),
        ..BeginQuorumEpochRequest::default()
    }
}

fn end_request<'a>(
    nodes: &'a NodeAddressBook,
    epoch: LeaderEpoch,
    successors: &[NodeId],
) -> EndQuorumEpochRequest<'a> {
    let candidate = |node: &NodeId| end::ReplicaInfo {
        candidate_id: node.0,
        candidate_directory_id: nodes.directory_of(*node),
        ..end::ReplicaInfo::default()
    };
    let partition = end::PartitionData {
        leader_id: nodes.node.0,
        leader_epoch: epoch.0,
        preferred_candidates: successors.iter().map(candidate).collect(),
        ..end::PartitionData::default()
    };
    let topic = end::TopicData {
        topic_name: METADATA_TOPIC_NAME,
        partitions: vec![partition],
        ..Default::default()
    };
    EndQuorumEpochRequest {
        cluster_id: cluster_id(nodes),
        topics: vec![topic],
        ..EndQuorumEpochRequest::default()
    }
}

fn fetch_request<'a>(nodes: &'a NodeAddressBook, fetch: &raft::FetchRequest) -> FetchRequest<'a> {
    let partition = fetch::FetchPartition {
        current_leader_epoch: fetch.epoch.0,
        fetch_offset: fetch.log_end.end.0,
        last_fetched_epoch: fetch.log_end.epoch.0.max(0),
        replica_directory_id: fetch.directory_id,
        high_watermark: fetch.high_watermark.0,
        ..fetch::FetchPartition::default()
    };
    let topic = fetch::FetchTopic {
        topic_id: Uuid::METADATA_TOPIC,
        partitions: vec![partition],
        ..Default::default()
    };
    FetchRequest {
        cluster_id: cluster_id(nodes),
        replica_state: fetch::ReplicaState {
            replica_id: nodes.node.0,
            ..fetch::ReplicaState::default()
        },
        max_wait_ms: FETCH_WAIT_MS,
        max_bytes: nodes.fetch_bytes_max,
        session_epoch: -1,
        topics: vec![topic],
        ..FetchRequest::default()
    }
}

fn to_peer_request<R: ProtocolRequest + Encode>(
    request: &R,
    version: i16,
    timeout: Duration,
) -> PeerRequest {
    PeerRequest::new(request, version, timeout)
        .expect("a quorum request should encode in its version")
}

/// Converts a wire node ID, where -1 means none.
fn node_id_from_wire(id: i32) -> Option<NodeId> {
    (id >= 0).then_some(NodeId(id))
}

/// A leader and the address of its controller listener.
type LeaderAddress = (NodeId, PeerAddress);

/// Pairs a response with the leader's address, if the response includes it.
fn with_leader_address(
    response: Response,
    leader: i32,
    endpoint: Option<(i32, &str, i64)>,
) -> Option<(Response, Option<LeaderAddress>)> {
    let leader_address =
        endpoint
            .filter(|(node, ..)| *node == leader)
            .and_then(|(node, host, port)| {
                Some((
                    NodeId(node),
                    PeerAddress {
                        host: host.to_owned(),
                        port: u16::try_from(port).ok()?,
                    },
                ))
            });
    Some((response, leader_address))
}

impl ResponseKind {
    /// Returns the top-level error code of a Vote or Fetch response. Only these two APIs are checked, because they are
    /// the ones used to discover the leader.
    pub(crate) fn top_level_error(self, body: &[u8]) -> Option<ErrorCode> {
        let mut reader = Reader::new(body);
        let code = match self {
            ResponseKind::Vote { .. } => {
                VoteResponse::decode(&mut reader, VOTE_VERSION).map(|vote| vote.error_code)
            }
            ResponseKind::Fetch { .. } => {
                FetchResponse::decode(&mut reader, FETCH_VERSION).map(|fetch| fetch.error_code)
            }
            ResponseKind::BeginQuorumEpoch
            | ResponseKind::EndQuorumEpoch
            | ResponseKind::AddVoter
            | ResponseKind::RemoveVoter
            | ResponseKind::UpdateVoter => {
                return None;
            }
        };
        match code {
            Ok(NO_ERROR) => None,
            Ok(code) => Some(ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)),
            Err(_) => Some(ErrorCode::CorruptMessage),
        }
    }

    /// Decodes a response body. Returns `None` if it is malformed or has no data for the metadata partition.
    pub(crate) fn decode_response(self, body: &[u8]) -> Option<(Response, Option<LeaderAddress>)> {
        let mut reader = Reader::new(body);
        match self {
            ResponseKind::Vote { pre_vote } => {
                let response = VoteResponse::decode(&mut reader, VOTE_VERSION).ok()?;
                let one = response.topics.first()?.partitions.first()?;
                let granted = one.vote_granted && one.error_code == NO_ERROR;
                let (epoch, leader) = (
                    LeaderEpoch(one.leader_epoch),
                    node_id_from_wire(one.leader_id),
                );
                let vote = Response::Vote(raft::VoteResponse {
                    epoch,
                    leader,
                    granted,
                    pre_vote,
                });
                let endpoint = response
                    .node_endpoints
                    .first()
                    .map(|at| (at.node_id, &*at.host, i64::from(at.port)));
                with_leader_address(vote, one.leader_id, endpoint)
            }
            ResponseKind::BeginQuorumEpoch => {
                let response = BeginQuorumEpochResponse::decode(&mut reader, EPOCH_VERSION).ok()?;
                let one = response.topics.first()?.partitions.first()?;
                let (epoch, leader) = (
                    LeaderEpoch(one.leader_epoch),
                    node_id_from_wire(one.leader_id),
                );
                let endpoint = response
                    .node_endpoints
                    .first()
                    .map(|at| (at.node_id, &*at.host, i64::from(at.port)));
                with_leader_address(
                    Response::Epoch(EpochResponse { epoch, leader }),
                    one.leader_id,
                    endpoint,
                )
            }
            ResponseKind::EndQuorumEpoch => {
                let response = EndQuorumEpochResponse::decode(&mut reader, EPOCH_VERSION).ok()?;
                let one = response.topics.first()?.partitions.first()?;
                let (epoch, leader) = (
                    LeaderEpoch(one.leader_epoch),
                    node_id_from_wire(one.leader_id),
                );
                let endpoint = response
                    .node_endpoints
                    .first()
                    .map(|at| (at.node_id, &*at.host, i64::from(at.port)));
                with_leader_address(
                    Response::Epoch(EpochResponse { epoch, leader }),
                    one.leader_id,
                    endpoint,
                )
            }
            ResponseKind::Fetch { correlation } => {
                let response = FetchResponse::decode(&mut reader, FETCH_VERSION).ok()?;
                let endpoints = response.node_endpoints;
                let one = response
                    .responses
                    .into_iter()
                    .next()?
                    .partitions
                    .into_iter()
                    .next()?;
                let leader = one.current_leader.leader_id;
                let endpoint = endpoints
                    .first()
                    .map(|at| (at.node_id, &*at.host, i64::from(at.port)));
                with_leader_address(
                    Response::Fetch(to_raft_fetch_response(correlation, one)),
                    leader,
                    endpoint,
                )
            }
            ResponseKind::AddVoter => voter_change_response(
                AddRaftVoterResponse::decode(&mut reader, ADD_VERSION)
                    .ok()?
                    .error_code,
            ),
            ResponseKind::RemoveVoter => voter_change_response(
                RemoveRaftVoterResponse::decode(&mut reader, 0)
                    .ok()?
                    .error_code,
            ),
            ResponseKind::UpdateVoter => voter_change_response(
                UpdateRaftVoterResponse::decode(&mut reader, 0)
                    .ok()?
                    .error_code,
            ),
        }
    }
}

fn to_raft_fetch_response(correlation: u64, one: PartitionData<'_>) -> raft::FetchResponse {
    let (diverging, snapshot) = (&one.diverging_epoch, &one.snapshot_id);
    raft::FetchResponse {
        correlation,
        epoch: LeaderEpoch(one.current_leader.leader_epoch),
        leader: node_id_from_wire(one.current_leader.leader_id),
        high_watermark: Offset(one.high_watermark.max(0)),
        diverging: (diverging.end_offset >= 0).then_some(EpochEnd {
            epoch: LeaderEpoch(diverging.epoch),
            end: Offset(diverging.end_offset),
        }),
        snapshot: (snapshot.end_offset >= 0).then_some(SnapshotId {
            end_offset: Offset(snapshot.end_offset),
            epoch: LeaderEpoch(snapshot.epoch),
        }),
        records: match one.records {
            Records::Bytes(bytes) => bytes.into_owned(),
            Records::Null | Records::FileRegionLen(_) => Vec::new(),
        },
    }
}

/// Converts the error code of a voter change response to a `Response` for the Raft state machine. Every error becomes
/// `ChangePending`, so that the node keeps retrying until the voter set contains the requested change.
fn voter_change_response(code: i16) -> Option<(Response, Option<LeaderAddress>)> {
    let outcome = if code == NO_ERROR {
        VoterChangeOutcome::Done
    } else {
        VoterChangeOutcome::ChangePending
    };
    Some((Response::ChangeVoters(outcome), None))
}

/// Builds a FetchSnapshot request for the bytes starting at `position`.
pub(crate) fn fetch_snapshot_request(
    nodes: &NodeAddressBook,
    epoch: LeaderEpoch,
    id: SnapshotId,
    position: usize,
) -> PeerRequest {
    let partition = snapshot::PartitionSnapshot {
        current_leader_epoch: epoch.0,
        snapshot_id: snapshot::SnapshotId {
            end_offset: id.end_offset.0,
            epoch: id.epoch.0,
            ..snapshot::SnapshotId::default()
        },
        position: i64::try_from(position).unwrap_or(i64::MAX),
        replica_directory_id: nodes.directory_id,
        ..snapshot::PartitionSnapshot::default()
    };
    let topic = snapshot::TopicSnapshot {
        name: METADATA_TOPIC_NAME,
        partitions: vec![partition],
        ..snapshot::TopicSnapshot::default()
    };
    let request = FetchSnapshotRequest {
        cluster_id: cluster_id(nodes),
        replica_id: nodes.node.0,
        max_bytes: nodes.snapshot_chunk_bytes_max,
        topics: vec![topic],
        ..FetchSnapshotRequest::default()
    };
    to_peer_request(&request, SNAPSHOT_VERSION, nodes.timeout)
}

/// A chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotChunk {
    /// Total size of the snapshot in bytes.
    pub(crate) size: usize,
    pub(crate) position: usize,
    pub(crate) bytes: Vec<u8>,
}

impl SnapshotChunk {
    /// Decodes a FetchSnapshot response body. If it has no chunk, returns the reason.
    pub(crate) fn from_response_body(body: &[u8]) -> Result<SnapshotChunk, String> {
        let malformed = || "the response is malformed".to_owned();
        let check = |code| match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
        {
            ErrorCode::None => Ok(()),
            code => Err(format!("the leader returned {}", code.name())),
        };
        let response = FetchSnapshotResponse::decode(&mut Reader::new(body), SNAPSHOT_VERSION)
            .map_err(|_| malformed())?;
        check(response.error_code)?;
        let one = response
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .next()
            .ok_or_else(malformed)?;
        check(one.error_code)?;
        let bytes = match one.unaligned_records {
            Records::Bytes(bytes) => bytes.into_owned(),
            Records::Null | Records::FileRegionLen(_) => Vec::new(),
        };
        let (size, position) = usize::try_from(one.size)
            .ok()
            .zip(usize::try_from(one.position).ok())
            .ok_or_else(malformed)?;
        Ok(SnapshotChunk {
            size,
            position,
            bytes,
        })
    }
}

/// Converts an address to the host and port fields of a message.
pub(crate) fn host_and_port(address: &PeerAddress) -> (Cow<'static, str>, u16) {
    (Cow::Owned(address.host.clone()), address.port)
}

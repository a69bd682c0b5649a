//! Conversion between Raft core messages and Kafka's wire messages.
//!
//! Kafka's messages can carry several partitions, but the metadata log has only one. The Raft core needs only the epoch
//! and the leader from a response; the error codes are for operators and other implementations.

use crate::nodes::NodeAddressBook;
use network::{PeerAddress, PeerError, PeerRequest};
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
const REMOVE_VERSION: i16 = 0;
const UPDATE_VERSION: i16 = 0;

/// The timeout that this node sets in its voter change requests to the leader. The node retries such a request before
/// the timeout expires.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a leader may delay a fetch response, in ms.
const FETCH_WAIT_MS: i32 = 500;

const NO_ERROR: i16 = ErrorCode::None.code();
const METADATA_TOPIC_NAME: Cow<'static, str> = Cow::Borrowed(crate::names::METADATA_TOPIC);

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
        Request::Vote(vote) => {
            let message = vote_request(nodes, to, vote);
            let kind = ResponseKind::Vote {
                pre_vote: vote.pre_vote,
            };
            (to_peer_request(&message, VOTE_VERSION, nodes.timeout), kind)
        }
        Request::BeginQuorumEpoch { epoch } => {
            let message = begin_epoch_request(nodes, to, *epoch);
            let encoded = to_peer_request(&message, EPOCH_VERSION, nodes.timeout);
            (encoded, ResponseKind::BeginQuorumEpoch)
        }
        Request::EndQuorumEpoch { epoch, successors } => {
            let message = end_epoch_request(nodes, *epoch, successors);
            let encoded = to_peer_request(&message, EPOCH_VERSION, nodes.timeout);
            (encoded, ResponseKind::EndQuorumEpoch)
        }
        Request::Fetch(fetch) => {
            // The leader may delay its response, so the timeout must allow for that.
            let max_wait = Duration::from_millis(u64::from(FETCH_WAIT_MS.unsigned_abs()));
            let timeout = nodes.timeout + max_wait;

            let message = fetch_request(nodes, fetch);
            let kind = ResponseKind::Fetch {
                correlation: fetch.correlation,
            };
            (to_peer_request(&message, FETCH_VERSION, timeout), kind)
        }
        Request::ChangeVoters(change) => encode_voter_change(nodes, change),
    }
}

fn cluster_id(nodes: &NodeAddressBook) -> Option<Cow<'_, str>> {
    Some(Cow::Borrowed(&nodes.cluster_id))
}

/// Encodes the voter change request that this node sends about itself, for example to be added as a voter.
fn encode_voter_change(
    nodes: &NodeAddressBook,
    change: &VoterChange,
) -> (PeerRequest, ResponseKind) {
    match change {
        VoterChange::Add {
            voter,
            ack_when_committed,
        } => {
            let request = AddRaftVoterRequest {
                ack_when_committed: *ack_when_committed,
                ..add_request(nodes, voter)
            };
            let encoded = to_peer_request(&request, ADD_VERSION, CHANGE_TIMEOUT);
            (encoded, ResponseKind::AddVoter)
        }
        VoterChange::Remove { node, directory_id } => {
            let request = RemoveRaftVoterRequest {
                cluster_id: cluster_id(nodes),
                voter_id: node.0,
                voter_directory_id: *directory_id,
                ..RemoveRaftVoterRequest::default()
            };
            let encoded = to_peer_request(&request, REMOVE_VERSION, CHANGE_TIMEOUT);
            (encoded, ResponseKind::RemoveVoter)
        }
        VoterChange::Update { epoch, voter } => {
            let request = update_request(nodes, *epoch, voter);
            let encoded = to_peer_request(&request, UPDATE_VERSION, CHANGE_TIMEOUT);
            (encoded, ResponseKind::UpdateVoter)
        }
        VoterChange::Upgrade => {
            unreachable!("a node never sends a quorum upgrade request to another node")
        }
    }
}

fn add_request<'a>(nodes: &'a NodeAddressBook, voter: &Voter) -> AddRaftVoterRequest<'a> {
    let listener = |endpoint: &VoterEndpoint| add::Listener {
        name: Cow::Owned(endpoint.name.clone()),
        host: Cow::Owned(endpoint.host.clone()),
        port: endpoint.port,
        ..add::Listener::default()
    };

    AddRaftVoterRequest {
        cluster_id: cluster_id(nodes),
        timeout_ms: i32::try_from(CHANGE_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
        voter_id: voter.node.0,
        voter_directory_id: voter.directory_id,
        listeners: voter.endpoints.iter().map(listener).collect(),
        ..AddRaftVoterRequest::default()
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
        // An empty log has epoch -1 here, but 0 in Apache Kafka, which rejects a negative epoch.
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

fn end_epoch_request<'a>(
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
        // An empty log has epoch -1 here, but 0 in Apache Kafka, which rejects a negative epoch.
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
        // No fetch session (KIP-227).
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
pub(crate) struct LeaderAddress {
    pub(crate) node: NodeId,
    pub(crate) address: PeerAddress,
}

impl LeaderAddress {
    /// Converts an endpoint from a response. Returns `None` if it is not that of `leader_id`, or its port is invalid.
    fn from_endpoint(
        leader_id: i32,
        node_id: i32,
        host: &str,
        port: impl TryInto<u16>,
    ) -> Option<Self> {
        if node_id != leader_id {
            return None;
        }

        let address = PeerAddress {
            host: host.to_owned(),
            port: port.try_into().ok()?,
        };
        Some(Self {
            node: NodeId(node_id),
            address,
        })
    }
}

/// A response for the Raft state machine.
pub(crate) struct DecodedResponse {
    pub(crate) response: Response,
    /// The leader's address, if the response includes it.
    pub(crate) leader: Option<LeaderAddress>,
}

impl ResponseKind {
    pub(crate) fn is_voter_change(self) -> bool {
        matches!(
            self,
            ResponseKind::AddVoter | ResponseKind::RemoveVoter | ResponseKind::UpdateVoter
        )
    }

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
    pub(crate) fn decode_response(self, body: &[u8]) -> Option<DecodedResponse> {
        let reader = &mut Reader::new(body);

        match self {
            ResponseKind::Vote { pre_vote } => decode_vote_response(reader, pre_vote),
            ResponseKind::BeginQuorumEpoch => decode_begin_epoch_response(reader),
            ResponseKind::EndQuorumEpoch => decode_end_epoch_response(reader),
            ResponseKind::Fetch { correlation } => decode_fetch_response(reader, correlation),
            ResponseKind::AddVoter => {
                let message = AddRaftVoterResponse::decode(reader, ADD_VERSION).ok()?;
                Some(voter_change_response(message.error_code))
            }
            ResponseKind::RemoveVoter => {
                let message = RemoveRaftVoterResponse::decode(reader, REMOVE_VERSION).ok()?;
                Some(voter_change_response(message.error_code))
            }
            ResponseKind::UpdateVoter => {
                let message = UpdateRaftVoterResponse::decode(reader, UPDATE_VERSION).ok()?;
                Some(voter_change_response(message.error_code))
            }
        }
    }
}

/// Decodes a Vote response. `pre_vote` comes from the request, because the response does not repeat it.
fn decode_vote_response(reader: &mut Reader<'_>, pre_vote: bool) -> Option<DecodedResponse> {
    let message = VoteResponse::decode(reader, VOTE_VERSION).ok()?;
    let partition = message.topics.first()?.partitions.first()?;

    let response = Response::Vote(raft::VoteResponse {
        epoch: LeaderEpoch(partition.leader_epoch),
        leader: node_id_from_wire(partition.leader_id),
        granted: partition.vote_granted && partition.error_code == NO_ERROR,
        pre_vote,
    });
    let leader = message.node_endpoints.first().and_then(|node| {
        LeaderAddress::from_endpoint(partition.leader_id, node.node_id, &node.host, node.port)
    });
    Some(DecodedResponse { response, leader })
}

fn decode_begin_epoch_response(reader: &mut Reader<'_>) -> Option<DecodedResponse> {
    let message = BeginQuorumEpochResponse::decode(reader, EPOCH_VERSION).ok()?;
    let partition = message.topics.first()?.partitions.first()?;

    let response = Response::Epoch(EpochResponse {
        epoch: LeaderEpoch(partition.leader_epoch),
        leader: node_id_from_wire(partition.leader_id),
    });
    let leader = message.node_endpoints.first().and_then(|node| {
        LeaderAddress::from_endpoint(partition.leader_id, node.node_id, &node.host, node.port)
    });
    Some(DecodedResponse { response, leader })
}

fn decode_end_epoch_response(reader: &mut Reader<'_>) -> Option<DecodedResponse> {
    let message = EndQuorumEpochResponse::decode(reader, EPOCH_VERSION).ok()?;
    let partition = message.topics.first()?.partitions.first()?;

    let response = Response::Epoch(EpochResponse {
        epoch: LeaderEpoch(partition.leader_epoch),
        leader: node_id_from_wire(partition.leader_id),
    });
    let leader = message.node_endpoints.first().and_then(|node| {
        LeaderAddress::from_endpoint(partition.leader_id, node.node_id, &node.host, node.port)
    });
    Some(DecodedResponse { response, leader })
}

fn decode_fetch_response(reader: &mut Reader<'_>, correlation: u64) -> Option<DecodedResponse> {
    let message = FetchResponse::decode(reader, FETCH_VERSION).ok()?;
    let topic = message.responses.into_iter().next()?;
    let partition = topic.partitions.into_iter().next()?;

    let leader_id = partition.current_leader.leader_id;
    let leader = message.node_endpoints.first().and_then(|node| {
        LeaderAddress::from_endpoint(leader_id, node.node_id, &node.host, node.port)
    });
    let response = Response::Fetch(to_raft_fetch_response(correlation, partition));
    Some(DecodedResponse { response, leader })
}

fn to_raft_fetch_response(correlation: u64, partition: PartitionData<'_>) -> raft::FetchResponse {
    let diverging = EpochEnd {
        epoch: LeaderEpoch(partition.diverging_epoch.epoch),
        end: Offset(partition.diverging_epoch.end_offset),
    };
    let snapshot = SnapshotId {
        end_offset: Offset(partition.snapshot_id.end_offset),
        epoch: LeaderEpoch(partition.snapshot_id.epoch),
    };

    // On the wire, a negative offset means that the field is absent.
    raft::FetchResponse {
        correlation,
        epoch: LeaderEpoch(partition.current_leader.leader_epoch),
        leader: node_id_from_wire(partition.current_leader.leader_id),
        high_watermark: Offset(partition.high_watermark.max(0)),
        diverging: (diverging.end >= Offset::ZERO).then_some(diverging),
        snapshot: (snapshot.end_offset >= Offset::ZERO).then_some(snapshot),
        records: into_bytes(partition.records),
    }
}

fn into_bytes(records: Records<'_>) -> Vec<u8> {
    match records {
        Records::Bytes(bytes) => bytes.into_owned(),
        Records::Null | Records::FileRegionLen(_) => Vec::new(),
    }
}

/// Converts the error code of a voter change response to a `Response` for the Raft state machine. Every error becomes
/// `ChangePending`, so that the node keeps retrying until the voter set contains the requested change.
fn voter_change_response(code: i16) -> DecodedResponse {
    let outcome = if code == NO_ERROR {
        VoterChangeOutcome::Done
    } else {
        VoterChangeOutcome::ChangePending
    };
    DecodedResponse {
        response: Response::ChangeVoters(outcome),
        leader: None,
    }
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

/// The reason why a FetchSnapshot request has yielded no chunk.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChunkError {
    #[error("the leader's address is unknown")]
    UnknownAddress,
    #[error(transparent)]
    Transport(PeerError),
    #[error("the response is malformed")]
    Malformed,
    #[error("the leader returned {}", .0.name())]
    Rejected(ErrorCode),
}

impl SnapshotChunk {
    /// Decodes a FetchSnapshot response body.
    pub(crate) fn from_response_body(body: &[u8]) -> Result<SnapshotChunk, ChunkError> {
        let response = FetchSnapshotResponse::decode(&mut Reader::new(body), SNAPSHOT_VERSION)
            .map_err(|_| ChunkError::Malformed)?;
        check_error_code(response.error_code)?;

        let mut partitions = response
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions);
        let partition = partitions.next().ok_or(ChunkError::Malformed)?;
        check_error_code(partition.error_code)?;

        Ok(SnapshotChunk {
            size: usize::try_from(partition.size).map_err(|_| ChunkError::Malformed)?,
            position: usize::try_from(partition.position).map_err(|_| ChunkError::Malformed)?,
            bytes: into_bytes(partition.unaligned_records),
        })
    }
}

fn check_error_code(code: i16) -> Result<(), ChunkError> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        error => Err(ChunkError::Rejected(error)),
    }
}

/// Converts an address to the host and port fields of a message.
pub(crate) fn host_and_port(address: &PeerAddress) -> (Cow<'static, str>, u16) {
    (Cow::Owned(address.host.clone()), address.port)
}

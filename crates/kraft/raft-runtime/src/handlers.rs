//! Handlers for quorum requests from other nodes. The error codes match Kafka's.

use crate::event_queue::{QuorumEvent, SharedRecords};
use crate::names::METADATA_TOPIC;
use crate::wire::host_and_port;
use crate::{MetadataQuorum, QuorumStatus};
use network::PeerAddress;
use partition_log::{DiskFile, OpenMode};
use protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use protocol::messages::begin_quorum_epoch_response::{self as begun, BeginQuorumEpochResponse};
use protocol::messages::end_quorum_epoch_request::EndQuorumEpochRequest;
use protocol::messages::end_quorum_epoch_response::{self as ended, EndQuorumEpochResponse};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest};
use protocol::messages::fetch_response::{self as fetched, FetchResponse};
use protocol::messages::fetch_snapshot_request::{self, FetchSnapshotRequest};
use protocol::messages::fetch_snapshot_response::{self as snapshot, FetchSnapshotResponse};
use protocol::messages::vote_request::VoteRequest;
use protocol::messages::vote_response::{self as voted, VoteResponse};
use protocol::wire::Records;
use raft::{EpochEnd, RaftInput, Request, Response, SnapshotId};
use std::borrow::Cow;
use std::pin::Pin;
use tokio::sync::oneshot;
use types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

/// A response that resolves after the quorum thread has processed the request.
pub type ResponseFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Maximum number of snapshot bytes in one response.
const MAX_SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Builds an `EpochEnd` from the last epoch and log end offset in a request. If the log ends at offset 0, it is empty,
/// so the request's epoch is ignored.
fn log_end(epoch: i32, end: i64) -> EpochEnd {
    let epoch = if end <= 0 {
        LeaderEpoch::NONE
    } else {
        LeaderEpoch(epoch)
    };
    EpochEnd {
        epoch,
        end: Offset(end.max(0)),
    }
}

/// Returns the first batch of `records`, and as many further batches as fit into `max_bytes`.
fn limit_batches(records: &[u8], max_bytes: i32) -> Vec<u8> {
    let max_bytes = usize::try_from(max_bytes).unwrap_or(0);

    let mut end = 0;
    for batch in record::Batches::new(records).map_while(Result::ok) {
        let batch_end = end + batch.bytes().len();
        if end > 0 && batch_end > max_bytes {
            break;
        }
        end = batch_end;
    }
    records[..end].to_vec()
}

fn ready_response<T: Send + 'static>(response: T) -> ResponseFuture<T> {
    Box::pin(std::future::ready(response))
}

/// Compares a request's epoch with this node's. Returns FENCED_LEADER_EPOCH if it is older, UNKNOWN_LEADER_EPOCH if it
/// is newer, and NONE if they are equal.
fn epoch_mismatch_error(request_epoch: LeaderEpoch, local_epoch: LeaderEpoch) -> ErrorCode {
    match request_epoch.cmp(&local_epoch) {
        std::cmp::Ordering::Less => ErrorCode::FencedLeaderEpoch,
        std::cmp::Ordering::Equal => ErrorCode::None,
        std::cmp::Ordering::Greater => ErrorCode::UnknownLeaderEpoch,
    }
}

/// The fields that the responses to Vote, BeginQuorumEpoch and EndQuorumEpoch have in common.
#[derive(Clone, Copy)]
struct EpochStatus {
    error: ErrorCode,
    leader: NodeId,
    epoch: LeaderEpoch,
}

impl EpochStatus {
    /// Returns the status for a request that the Raft state machine has handled.
    fn handled(
        request_epoch: LeaderEpoch,
        local_epoch: LeaderEpoch,
        leader: Option<NodeId>,
    ) -> Self {
        Self {
            error: epoch_mismatch_error(request_epoch, local_epoch),
            leader: leader.unwrap_or(NodeId::NONE),
            epoch: local_epoch,
        }
    }

    /// Returns the status for a request that is not passed to the Raft state machine.
    fn rejected(error: ErrorCode, quorum: &QuorumStatus) -> Self {
        Self {
            error,
            leader: quorum.leader,
            epoch: quorum.epoch,
        }
    }

    /// Returns the status for a request that was dropped, because the node is stopping or its event queue is full.
    fn unavailable(request_epoch: LeaderEpoch) -> Self {
        Self {
            error: ErrorCode::BrokerNotAvailable,
            leader: NodeId::NONE,
            epoch: request_epoch,
        }
    }

    /// Waits for the Raft state machine's response to BeginQuorumEpoch or EndQuorumEpoch.
    async fn receive(request_epoch: LeaderEpoch, receiver: oneshot::Receiver<Response>) -> Self {
        match receiver.await {
            Ok(Response::Epoch(response)) => {
                Self::handled(request_epoch, response.epoch, response.leader)
            }
            _ => Self::unavailable(request_epoch),
        }
    }
}

impl MetadataQuorum {
    /// Queues a request for the Raft core and returns a receiver for its response. The receiver fails if the node stops
    /// first.
    pub(crate) fn enqueue_request(
        &self,
        from: NodeId,
        request: Request,
    ) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        // Ignore a send error. It means that the connection has closed and nobody is waiting for the response.
        let respond =
            Box::new(|response: Response, _: Option<SharedRecords>| drop(sender.send(response)));

        self.event_queue.push(QuorumEvent::Request {
            from,
            request,
            respond,
        });
        receiver
    }

    pub(crate) fn is_same_cluster(&self, cluster_id: Option<&str>) -> bool {
        cluster_id.is_none_or(|id| id == self.cluster_id)
    }

    /// Returns whether a message is addressed to this voter, and not to an earlier voter with the same node ID.
    fn is_addressed_to_self(&self, voter_id: i32, directory_id: Uuid) -> bool {
        // A sender that does not know one of the IDs leaves it unset.
        let matches_node = voter_id < 0 || voter_id == self.node.0;
        let matches_directory = directory_id == Uuid::ZERO || directory_id == self.directory_id;
        matches_node && matches_directory
    }

    /// Handles a Vote request.
    pub fn handle_vote(&self, request: &VoteRequest<'_>) -> ResponseFuture<VoteResponse<'static>> {
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return ready_response(vote_error(ErrorCode::InconsistentClusterId));
        }
        let requested = match request.topics.first() {
            Some(topic) if topic.topic_name == METADATA_TOPIC => topic.partitions.first(),
            _ => None,
        };
        let Some(requested) = requested else {
            return ready_response(vote_error(ErrorCode::InvalidRequest));
        };

        if !self.is_addressed_to_self(request.voter_id, requested.voter_directory_id) {
            return self.reject_vote(ErrorCode::InvalidVoterKey);
        }
        if requested.last_offset < 0 || requested.last_offset_epoch > requested.replica_epoch {
            return self.reject_vote(ErrorCode::InvalidRequest);
        }

        let vote = raft::VoteRequest {
            epoch: LeaderEpoch(requested.replica_epoch),
            directory_id: requested.replica_directory_id,
            voter_directory_id: requested.voter_directory_id,
            log_end: log_end(requested.last_offset_epoch, requested.last_offset),
            pre_vote: requested.pre_vote,
        };
        let receiver = self.enqueue_request(NodeId(requested.replica_id), Request::Vote(vote));

        Box::pin(async move {
            let Ok(Response::Vote(response)) = receiver.await else {
                return vote_response(EpochStatus::unavailable(vote.epoch), VoteDecision::Denied);
            };

            let status = EpochStatus::handled(vote.epoch, response.epoch, response.leader);
            let decision = if response.granted {
                VoteDecision::Granted
            } else {
                VoteDecision::Denied
            };
            vote_response(status, decision)
        })
    }

    fn reject_vote(&self, error: ErrorCode) -> ResponseFuture<VoteResponse<'static>> {
        let status = EpochStatus::rejected(error, &self.status.load());
        ready_response(vote_response(status, VoteDecision::Denied))
    }

    /// Handles a BeginQuorumEpoch request.
    pub fn handle_begin_quorum_epoch(
        &self,
        request: &BeginQuorumEpochRequest<'_>,
    ) -> ResponseFuture<BeginQuorumEpochResponse<'static>> {
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return ready_response(begin_epoch_error(ErrorCode::InconsistentClusterId));
        }
        let requested = match request.topics.first() {
            Some(topic) if topic.topic_name == METADATA_TOPIC => topic.partitions.first(),
            _ => None,
        };
        let Some(requested) = requested else {
            return ready_response(begin_epoch_error(ErrorCode::InvalidRequest));
        };

        if !self.is_addressed_to_self(request.voter_id, requested.voter_directory_id) {
            let status = EpochStatus::rejected(ErrorCode::InvalidVoterKey, &self.status.load());
            return ready_response(begin_epoch_response(status));
        }

        // The address goes first, because the request makes this node fetch from that leader.
        let leader = NodeId(requested.leader_id);
        if let Some(address) = self.advertised_leader_address(request) {
            self.event_queue.push(QuorumEvent::LeaderDiscovered {
                node: leader,
                address,
            });
        }

        let epoch = LeaderEpoch(requested.leader_epoch);
        let receiver = self.enqueue_request(leader, Request::BeginQuorumEpoch { epoch });
        Box::pin(async move { begin_epoch_response(EpochStatus::receive(epoch, receiver).await) })
    }

    /// Returns the leader's endpoint for this node's controller listener, or else its first endpoint.
    fn advertised_leader_address(
        &self,
        request: &BeginQuorumEpochRequest<'_>,
    ) -> Option<PeerAddress> {
        let endpoints = &request.leader_endpoints;
        let same_listener = endpoints
            .iter()
            .find(|endpoint| *endpoint.name == *self.listener);
        let endpoint = same_listener.or(endpoints.first())?;

        Some(PeerAddress {
            host: endpoint.host.to_string(),
            port: endpoint.port,
        })
    }

    /// Handles an EndQuorumEpoch request.
    pub fn end_quorum_epoch(
        &self,
        request: &EndQuorumEpochRequest<'_>,
    ) -> ResponseFuture<EndQuorumEpochResponse<'static>> {
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return ready_response(end_epoch_error(ErrorCode::InconsistentClusterId));
        }
        let requested = match request.topics.first() {
            Some(topic) if topic.topic_name == METADATA_TOPIC => topic.partitions.first(),
            _ => None,
        };
        let Some(requested) = requested else {
            return ready_response(end_epoch_error(ErrorCode::InvalidRequest));
        };

        // Older versions of EndQuorumEpoch list the preferred successors by node ID only, without directory IDs.
        let candidates = requested.preferred_candidates.iter();
        let mut successors: Vec<NodeId> = candidates
            .map(|candidate| NodeId(candidate.candidate_id))
            .collect();
        successors.extend(requested.preferred_successors.iter().copied().map(NodeId));

        let leader = NodeId(requested.leader_id);
        let epoch = LeaderEpoch(requested.leader_epoch);
        let receiver = self.enqueue_request(leader, Request::EndQuorumEpoch { epoch, successors });
        Box::pin(async move { end_epoch_response(EpochStatus::receive(epoch, receiver).await) })
    }

    /// Handles a Fetch request for the metadata log. `uses_ids` is true if the request identifies topics by ID.
    pub fn handle_fetch(
        &self,
        request: &FetchRequest<'_>,
        uses_ids: bool,
    ) -> ResponseFuture<FetchResponse<'static>> {
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return ready_response(fetch_error(ErrorCode::InconsistentClusterId));
        }
        let Some(requested) = fetched_metadata_partition(request, uses_ids) else {
            return ready_response(fetch_error(ErrorCode::InvalidRequest));
        };

        let fetch = raft::FetchRequest {
            // The correlation is not sent over the network. The fetching node tracks it locally.
            correlation: 0,
            epoch: LeaderEpoch(requested.current_leader_epoch),
            directory_id: requested.replica_directory_id,
            log_end: log_end(requested.last_fetched_epoch, requested.fetch_offset),
            high_watermark: Offset(requested.high_watermark),
        };
        let (sender, receiver) = oneshot::channel();
        let respond = Box::new(|response: Response, records: Option<SharedRecords>| {
            drop(sender.send((response, records)))
        });
        self.event_queue.push(QuorumEvent::Request {
            from: fetching_replica(request),
            request: Request::Fetch(fetch),
            respond,
        });

        let context = FetchContext {
            local_node: self.node,
            log_start: self.status.load().log_start,
            request_epoch: fetch.epoch,
            max_bytes: request.max_bytes,
            uses_ids,
        };
        Box::pin(async move {
            match receiver.await {
                Ok((Response::Fetch(response), records)) => context.response(&response, records),
                _ => fetch_error(ErrorCode::BrokerNotAvailable),
            }
        })
    }

    /// Handles a FetchSnapshot request. The quorum thread reads the requested chunk of the snapshot file.
    pub fn fetch_snapshot(
        &self,
        request: FetchSnapshotRequest<'static>,
    ) -> ResponseFuture<FetchSnapshotResponse<'static>> {
        let (sender, receiver) = oneshot::channel();
        self.event_queue.push(QuorumEvent::ReadSnapshot {
            request: Box::new(request),
            respond: sender,
        });

        Box::pin(async move {
            receiver
                .await
                .unwrap_or_else(|_| fetch_snapshot_error(ErrorCode::BrokerNotAvailable))
        })
    }

    pub(crate) fn read_snapshot(
        &self,
        request: &FetchSnapshotRequest<'_>,
    ) -> FetchSnapshotResponse<'static> {
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return fetch_snapshot_error(ErrorCode::InconsistentClusterId);
        }
        let requested = match request.topics.first() {
            Some(topic) if topic.name == METADATA_TOPIC => topic.partitions.first(),
            _ => None,
        };
        let Some(requested) = requested else {
            return fetch_snapshot_error(ErrorCode::InvalidRequest);
        };

        let topic = snapshot::TopicSnapshot {
            name: Cow::Borrowed(METADATA_TOPIC),
            partitions: vec![self.read_snapshot_partition(request, requested)],
            ..snapshot::TopicSnapshot::default()
        };
        FetchSnapshotResponse {
            topics: vec![topic],
            ..FetchSnapshotResponse::default()
        }
    }

    /// Reads the requested chunk, and returns it or the error as the partition's part of the response.
    fn read_snapshot_partition(
        &self,
        request: &FetchSnapshotRequest<'_>,
        requested: &fetch_snapshot_request::PartitionSnapshot,
    ) -> snapshot::PartitionSnapshot<'static> {
        let status = self.status();
        let snapshot_id = SnapshotId {
            end_offset: Offset(requested.snapshot_id.end_offset),
            epoch: LeaderEpoch(requested.snapshot_id.epoch),
        };
        let mut partition = empty_snapshot_partition(snapshot_id, &status);

        // A replica cannot report that a snapshot is corrupt, so each new download makes this node verify it.
        if requested.position == 0 {
            self.damage.on_snapshot_requested();
        }

        let bytes_max = usize::try_from(request.max_bytes)
            .unwrap_or(0)
            .min(MAX_SNAPSHOT_CHUNK_BYTES);
        let chunk = self.read_snapshot_chunk(snapshot_id, requested.position, bytes_max);
        let (size, bytes) = match chunk {
            Ok(chunk) => chunk,
            Err(error) => {
                partition.error_code = error.code();
                return partition;
            }
        };

        // A voter sends no other fetch until it has the whole snapshot, so this one counts as contact with the leader.
        if requested.current_leader_epoch == status.epoch.0 {
            self.event_queue.push_input(RaftInput::SnapshotChunkSent {
                to: NodeId(request.replica_id),
                bytes: bytes.len(),
            });
        }

        partition.size = size;
        partition.position = requested.position;
        partition.unaligned_records = Records::Bytes(Cow::Owned(bytes));
        partition
    }

    /// Returns a snapshot's size and up to `bytes_max` of its bytes starting at `position`.
    fn read_snapshot_chunk(
        &self,
        id: SnapshotId,
        position: i64,
        bytes_max: usize,
    ) -> Result<(i64, Vec<u8>), ErrorCode> {
        let path = self.dir.join(id.file_name());
        let file = self
            .disk
            .open(&path, OpenMode::Read)
            .map_err(|_| ErrorCode::SnapshotNotFound)?;
        let storage_error = |error: std::io::Error| {
            tracing::error!(path = %path.display(), %error, "failed to read a metadata snapshot for another node");
            ErrorCode::KafkaStorageError
        };
        let size = file.len().map_err(storage_error)?;

        let start = match u64::try_from(position) {
            Ok(start) if start < size => start,
            _ => return Err(ErrorCode::PositionOutOfRange),
        };
        let remaining_bytes = usize::try_from(size - start).unwrap_or(usize::MAX);

        let bytes = read_up_to(file.as_ref(), start, remaining_bytes.min(bytes_max))
            .map_err(storage_error)?;
        Ok((i64::try_from(size).unwrap_or(i64::MAX), bytes))
    }

    /// Returns the leader's ID, host and port, for use in quorum responses.
    pub fn leader_endpoint(&self) -> Option<(NodeId, Cow<'static, str>, u16)> {
        let status = self.status.load();
        let (host, port) = status.leader_address.as_ref().map(host_and_port)?;
        Some((status.leader, host, port))
    }
}

/// Reads `len` bytes starting at `position`, or fewer if the file ends first.
fn read_up_to(file: &dyn DiskFile, position: u64, len: usize) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let mut filled = 0;
    while filled < len {
        let read = file.read_at(&mut bytes[filled..], position + filled as u64)?;
        if read == 0 {
            break;
        }
        filled += read;
    }

    bytes.truncate(filled);
    Ok(bytes)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum VoteDecision {
    Granted,
    Denied,
}

fn vote_error(error: ErrorCode) -> VoteResponse<'static> {
    VoteResponse {
        error_code: error.code(),
        ..VoteResponse::default()
    }
}

fn vote_response(status: EpochStatus, decision: VoteDecision) -> VoteResponse<'static> {
    let partition = voted::PartitionData {
        error_code: status.error.code(),
        leader_id: status.leader.0,
        leader_epoch: status.epoch.0,
        vote_granted: decision == VoteDecision::Granted,
        ..voted::PartitionData::default()
    };
    let topic = voted::TopicData {
        topic_name: Cow::Borrowed(METADATA_TOPIC),
        partitions: vec![partition],
        ..voted::TopicData::default()
    };

    VoteResponse {
        topics: vec![topic],
        ..VoteResponse::default()
    }
}

fn begin_epoch_error(error: ErrorCode) -> BeginQuorumEpochResponse<'static> {
    BeginQuorumEpochResponse {
        error_code: error.code(),
        ..BeginQuorumEpochResponse::default()
    }
}

fn begin_epoch_response(status: EpochStatus) -> BeginQuorumEpochResponse<'static> {
    let partition = begun::PartitionData {
        error_code: status.error.code(),
        leader_id: status.leader.0,
        leader_epoch: status.epoch.0,
        ..begun::PartitionData::default()
    };
    let topic = begun::TopicData {
        topic_name: Cow::Borrowed(METADATA_TOPIC),
        partitions: vec![partition],
        ..begun::TopicData::default()
    };

    BeginQuorumEpochResponse {
        topics: vec![topic],
        ..BeginQuorumEpochResponse::default()
    }
}

fn end_epoch_error(error: ErrorCode) -> EndQuorumEpochResponse<'static> {
    EndQuorumEpochResponse {
        error_code: error.code(),
        ..EndQuorumEpochResponse::default()
    }
}

fn end_epoch_response(status: EpochStatus) -> EndQuorumEpochResponse<'static> {
    let partition = ended::PartitionData {
        error_code: status.error.code(),
        leader_id: status.leader.0,
        leader_epoch: status.epoch.0,
        ..ended::PartitionData::default()
    };
    let topic = ended::TopicData {
        topic_name: Cow::Borrowed(METADATA_TOPIC),
        partitions: vec![partition],
        ..ended::TopicData::default()
    };

    EndQuorumEpochResponse {
        topics: vec![topic],
        ..EndQuorumEpochResponse::default()
    }
}

/// Returns the partition of a Fetch request, if the request is for one partition of the metadata topic and no other.
fn fetched_metadata_partition<'a>(
    request: &'a FetchRequest<'_>,
    uses_ids: bool,
) -> Option<&'a FetchPartition> {
    let [topic] = &request.topics[..] else {
        return None;
    };
    let [partition] = &topic.partitions[..] else {
        return None;
    };

    let is_metadata_topic = if uses_ids {
        topic.topic_id == Uuid::METADATA_TOPIC
    } else {
        topic.topic == METADATA_TOPIC
    };
    is_metadata_topic.then_some(partition)
}

/// Returns the sender of a Fetch request. Older versions have its ID at the top level instead of in `replica_state`.
fn fetching_replica(request: &FetchRequest<'_>) -> NodeId {
    if request.replica_state.replica_id >= 0 {
        NodeId(request.replica_state.replica_id)
    } else {
        NodeId(request.replica_id)
    }
}

fn fetch_error(error: ErrorCode) -> FetchResponse<'static> {
    FetchResponse {
        error_code: error.code(),
        ..FetchResponse::default()
    }
}

/// What is needed to turn the Raft state machine's response to a fetch into a wire message.
struct FetchContext {
    local_node: NodeId,
    log_start: Offset,
    request_epoch: LeaderEpoch,
    max_bytes: i32,
    /// Whether the request identifies topics by ID.
    uses_ids: bool,
}

impl FetchContext {
    /// Converts the Raft response to a Fetch response, with as many of `records` as the request allows.
    fn response(
        &self,
        response: &raft::FetchResponse,
        records: Option<SharedRecords>,
    ) -> FetchResponse<'static> {
        let records = match records {
            Some(shared) => limit_batches(&shared, self.max_bytes),
            None => Vec::new(),
        };

        let mut topic = fetched::FetchableTopicResponse {
            partitions: vec![self.partition(response, records)],
            ..Default::default()
        };
        if self.uses_ids {
            topic.topic_id = Uuid::METADATA_TOPIC;
        } else {
            topic.topic = Cow::Borrowed(METADATA_TOPIC);
        }

        FetchResponse {
            responses: vec![topic],
            ..FetchResponse::default()
        }
    }

    /// Converts the Raft response to the metadata partition's part of a Fetch response.
    fn partition(
        &self,
        response: &raft::FetchResponse,
        records: Vec<u8>,
    ) -> fetched::PartitionData<'static> {
        let is_leader = response.leader == Some(self.local_node);
        let error = match epoch_mismatch_error(self.request_epoch, response.epoch) {
            ErrorCode::None if !is_leader => ErrorCode::NotLeaderOrFollower,
            error => error,
        };

        let mut partition = fetched::PartitionData {
            error_code: error.code(),
            high_watermark: response.high_watermark.0,
            last_stable_offset: Offset::NONE.0,
            log_start_offset: self.log_start.0,
            current_leader: fetched::LeaderIdAndEpoch {
                leader_id: response.leader.unwrap_or(NodeId::NONE).0,
                leader_epoch: response.epoch.0,
                ..fetched::LeaderIdAndEpoch::default()
            },
            records: Records::Bytes(Cow::Owned(records)),
            aborted_transactions: None,
            ..fetched::PartitionData::default()
        };

        if let Some(diverging) = response.diverging {
            partition.diverging_epoch.epoch = diverging.epoch.0;
            partition.diverging_epoch.end_offset = diverging.end.0;
        }
        if let Some(snapshot) = response.snapshot {
            partition.snapshot_id.end_offset = snapshot.end_offset.0;
            partition.snapshot_id.epoch = snapshot.epoch.0;
        }
        partition
    }
}

fn fetch_snapshot_error(error: ErrorCode) -> FetchSnapshotResponse<'static> {
    FetchSnapshotResponse {
        error_code: error.code(),
        ..FetchSnapshotResponse::default()
    }
}

/// Returns a FetchSnapshot partition response that names the snapshot and the leader, but has no bytes yet.
fn empty_snapshot_partition(
    id: SnapshotId,
    status: &QuorumStatus,
) -> snapshot::PartitionSnapshot<'static> {
    snapshot::PartitionSnapshot {
        snapshot_id: snapshot::SnapshotId {
            end_offset: id.end_offset.0,
            epoch: id.epoch.0,
            ..snapshot::SnapshotId::default()
        },
        current_leader: snapshot::LeaderIdAndEpoch {
            leader_id: status.leader.0,
            leader_epoch: status.epoch.0,
            ..snapshot::LeaderIdAndEpoch::default()
        },
        ..snapshot::PartitionSnapshot::default()
    }
}

#[cfg(test)]
mod tests {
    use record::{BatchBuilder, BatchOptions, NewRecord};

    #[test]
    fn fetch_response_has_whole_batches_up_to_the_requested_size_and_at_least_one() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(&NewRecord {
            value: Some(&[0; 900]),
            ..NewRecord::default()
        });
        let batch = builder.build();
        let count =
            |max_bytes| super::limit_batches(&batch.repeat(3), max_bytes).len() / batch.len();
        assert_eq!([1, 2_500, 1 << 20].map(count), [1, 2, 3]);
    }
}

//! Handlers for quorum requests from other nodes. The error codes match Kafka's.

use crate::event_loop::{QuorumEvent, SharedRecords};
use crate::wire::host_and_port;
use crate::{METADATA_TOPIC, MetadataQuorum};
use network::PeerAddress;
use partition_log::OpenMode;
use protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use protocol::messages::begin_quorum_epoch_response::{self as begun, BeginQuorumEpochResponse};
use protocol::messages::end_quorum_epoch_request::EndQuorumEpochRequest;
use protocol::messages::end_quorum_epoch_response::{self as ended, EndQuorumEpochResponse};
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::{self as fetched, FetchResponse};
use protocol::messages::fetch_snapshot_request::FetchSnapshotRequest;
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
    let (max_bytes, mut end) = (usize::try_from(max_bytes).unwrap_or(0), 0);
    for batch in record::Batches::new(records).map_while(Result::ok) {
        if end > 0 && end + batch.bytes().len() > max_bytes {
            break;
        }
        end += batch.bytes().len();
    }
    records[..end].to_vec()
}

fn ready_response<T: Send + 'static>(response: T) -> ResponseFuture<T> {
    Box::pin(std::future::ready(response))
}

/// Compares a request's epoch with this node's. Returns FENCED_LEADER_EPOCH if it is older, UNKNOWN_LEADER_EPOCH if it
/// is newer, and NONE if they are equal.
fn epoch_mismatch_error(requested: i32, now: LeaderEpoch) -> ErrorCode {
    match requested.cmp(&now.0) {
        std::cmp::Ordering::Less => ErrorCode::FencedLeaderEpoch,
        std::cmp::Ordering::Equal => ErrorCode::None,
        std::cmp::Ordering::Greater => ErrorCode::UnknownLeaderEpoch,
    }
}

/// Returns the leader's ID, or -1 if there is none.
fn leader_id_or_unknown(leader: Option<NodeId>) -> i32 {
    leader.unwrap_or(NodeId::NONE).0
}

impl MetadataQuorum {
    /// Queues a request for the Raft core and returns a receiver for its response. The receiver fails if the node stops
    /// first.
    pub(crate) fn enqueue_request(
        &self,
        from: NodeId,
        request: Request,
    ) -> oneshot::Receiver<Response> {
        let (respond, response) = oneshot::channel();
        // Ignore a send error. It means that the connection has closed and nobody is waiting for the response.
        let respond =
            Box::new(|response: Response, _: Option<SharedRecords>| drop(respond.send(response)));
        self.event_queue.push(QuorumEvent::Request {
            from,
            request,
            respond,
        });
        response
    }

    pub(crate) fn is_same_cluster(&self, cluster_id: Option<&str>) -> bool {
        cluster_id.is_none_or(|id| id == self.cluster_id)
    }

    /// Returns whether a message is addressed to this voter, and not to an earlier voter with the same node ID.
    fn is_addressed_to_self(&self, voter_id: i32, directory_id: Uuid) -> bool {
        let local_dir = self.directory_id;
        (voter_id < 0 || voter_id == self.node.0)
            && (directory_id == Uuid::ZERO || directory_id == local_dir)
    }

    /// Handles a Vote request.
    pub fn handle_vote(&self, request: &VoteRequest<'_>) -> ResponseFuture<VoteResponse<'static>> {
        let reject = |code: ErrorCode| {
            ready_response(VoteResponse {
                error_code: code.code(),
                ..VoteResponse::default()
            })
        };
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return reject(ErrorCode::InconsistentClusterId);
        }
        let requested = request
            .topics
            .first()
            .filter(|topic| topic.topic_name == METADATA_TOPIC);
        let Some(requested) = requested.and_then(|topic| topic.partitions.first()) else {
            return reject(ErrorCode::InvalidRequest);
        };
        let status = self.status();
        let make_response =
            move |code: ErrorCode, leader: i32, epoch: LeaderEpoch, vote_granted: bool| {
                let partition = voted::PartitionData {
                    error_code: code.code(),
                    leader_id: leader,
                    leader_epoch: epoch.0,
                    vote_granted,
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
            };
        if !self.is_addressed_to_self(request.voter_id, requested.voter_directory_id) {
            return ready_response(make_response(
                ErrorCode::InvalidVoterKey,
                status.leader.0,
                status.epoch,
                false,
            ));
        }
        if requested.last_offset < 0 || requested.last_offset_epoch > requested.replica_epoch {
            return ready_response(make_response(
                ErrorCode::InvalidRequest,
                status.leader.0,
                status.epoch,
                false,
            ));
        }
        let vote = raft::VoteRequest {
            epoch: LeaderEpoch(requested.replica_epoch),
            directory_id: requested.replica_directory_id,
            voter_directory_id: requested.voter_directory_id,
            log_end: log_end(requested.last_offset_epoch, requested.last_offset),
            pre_vote: requested.pre_vote,
        };
        let response = self.enqueue_request(NodeId(requested.replica_id), Request::Vote(vote));
        Box::pin(async move {
            match response.await {
                Ok(Response::Vote(vote_response)) => {
                    let code = epoch_mismatch_error(vote.epoch.0, vote_response.epoch);
                    make_response(
                        code,
                        leader_id_or_unknown(vote_response.leader),
                        vote_response.epoch,
                        vote_response.granted,
                    )
                }
                _ => make_response(ErrorCode::BrokerNotAvailable, -1, vote.epoch, false),
            }
        })
    }

    /// Handles a BeginQuorumEpoch request.
    pub fn handle_begin_quorum_epoch(
        &self,
        request: &BeginQuorumEpochRequest<'_>,
    ) -> ResponseFuture<BeginQuorumEpochResponse<'static>> {
        let reject = |code: ErrorCode| {
            ready_response(BeginQuorumEpochResponse {
                error_code: code.code(),
                ..BeginQuorumEpochResponse::default()
            })
        };
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return reject(ErrorCode::InconsistentClusterId);
        }
        let requested = request
            .topics
            .first()
            .filter(|topic| topic.topic_name == METADATA_TOPIC);
        let Some(requested) = requested.and_then(|topic| topic.partitions.first()) else {
            return reject(ErrorCode::InvalidRequest);
        };
        let make_response = |code: ErrorCode, leader: i32, epoch: LeaderEpoch| {
            let partition = begun::PartitionData {
                error_code: code.code(),
                leader_id: leader,
                leader_epoch: epoch.0,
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
        };
        let status = self.status();
        if !self.is_addressed_to_self(request.voter_id, requested.voter_directory_id) {
            return ready_response(make_response(
                ErrorCode::InvalidVoterKey,
                status.leader.0,
                status.epoch,
            ));
        }
        let (epoch, leader) = (
            LeaderEpoch(requested.leader_epoch),
            NodeId(requested.leader_id),
        );
        let endpoints = &request.leader_endpoints;
        if let Some(endpoint) = endpoints
            .iter()
            .find(|one| *one.name == *self.listener)
            .or(endpoints.first())
        {
            let address = PeerAddress {
                host: endpoint.host.to_string(),
                port: endpoint.port,
            };
            self.event_queue.push(QuorumEvent::LeaderDiscovered {
                node: leader,
                address,
            });
        }
        let response = self.enqueue_request(leader, Request::BeginQuorumEpoch { epoch });
        Box::pin(async move {
            match response.await {
                Ok(Response::Epoch(now)) => make_response(
                    epoch_mismatch_error(epoch.0, now.epoch),
                    leader_id_or_unknown(now.leader),
                    now.epoch,
                ),
                _ => make_response(ErrorCode::BrokerNotAvailable, -1, epoch),
            }
        })
    }

    /// Handles an EndQuorumEpoch request.
    pub fn end_quorum_epoch(
        &self,
        request: &EndQuorumEpochRequest<'_>,
    ) -> ResponseFuture<EndQuorumEpochResponse<'static>> {
        let reject = |code: ErrorCode| {
            ready_response(EndQuorumEpochResponse {
                error_code: code.code(),
                ..EndQuorumEpochResponse::default()
            })
        };
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return reject(ErrorCode::InconsistentClusterId);
        }
        let requested = request
            .topics
            .first()
            .filter(|topic| topic.topic_name == METADATA_TOPIC);
        let Some(requested) = requested.and_then(|topic| topic.partitions.first()) else {
            return reject(ErrorCode::InvalidRequest);
        };
        let (epoch, leader) = (
            LeaderEpoch(requested.leader_epoch),
            NodeId(requested.leader_id),
        );
        // Older versions of EndQuorumEpoch list the preferred successors by node ID only, without directory IDs.
        let older = requested.preferred_successors.iter().copied();
        let successors = requested
            .preferred_candidates
            .iter()
            .map(|candidate| candidate.candidate_id)
            .chain(older);
        let request = Request::EndQuorumEpoch {
            epoch,
            successors: successors.map(NodeId).collect(),
        };
        let response = self.enqueue_request(leader, request);
        Box::pin(async move {
            let (code, leader, now) = match response.await {
                Ok(Response::Epoch(now)) => (
                    epoch_mismatch_error(epoch.0, now.epoch),
                    leader_id_or_unknown(now.leader),
                    now.epoch,
                ),
                _ => (ErrorCode::BrokerNotAvailable, -1, epoch),
            };
            let partition = ended::PartitionData {
                error_code: code.code(),
                leader_id: leader,
                leader_epoch: now.0,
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
        })
    }

    /// Handles a Fetch request for the metadata log. `uses_ids` is true if the request identifies topics by ID.
    pub fn handle_fetch(
        &self,
        request: &FetchRequest<'_>,
        uses_ids: bool,
    ) -> ResponseFuture<FetchResponse<'static>> {
        let reject = |code: ErrorCode| {
            ready_response(FetchResponse {
                error_code: code.code(),
                ..FetchResponse::default()
            })
        };
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return reject(ErrorCode::InconsistentClusterId);
        }
        let is_metadata = |topic: &&protocol::messages::fetch_request::FetchTopic<'_>| {
            if uses_ids {
                topic.topic_id == Uuid::METADATA_TOPIC
            } else {
                topic.topic == METADATA_TOPIC
            }
        };
        let topic = request
            .topics
            .first()
            .filter(is_metadata)
            .filter(|_| request.topics.len() == 1);
        let Some([requested]) = topic.map(|topic| &topic.partitions[..]) else {
            return reject(ErrorCode::InvalidRequest);
        };
        let is_older = request.replica_state.replica_id < 0;
        let replica = NodeId(if is_older {
            request.replica_id
        } else {
            request.replica_state.replica_id
        });
        let (request_epoch, max_bytes) = (requested.current_leader_epoch, request.max_bytes);
        let fetch = raft::FetchRequest {
            correlation: 0,
            epoch: LeaderEpoch(request_epoch),
            directory_id: requested.replica_directory_id,
            log_end: log_end(requested.last_fetched_epoch, requested.fetch_offset),
            high_watermark: Offset(requested.high_watermark),
        };
        let (sender, response) = oneshot::channel();
        let respond = Box::new(|now: Response, records: Option<SharedRecords>| {
            drop(sender.send((now, records)))
        });
        self.event_queue.push(QuorumEvent::Request {
            from: replica,
            request: Request::Fetch(fetch),
            respond,
        });
        let (node, log_start) = (self.node, self.status.load().log_start);
        Box::pin(async move {
            let Ok((Response::Fetch(now), records)) = response.await else {
                return FetchResponse {
                    error_code: ErrorCode::BrokerNotAvailable.code(),
                    ..FetchResponse::default()
                };
            };
            let code = match epoch_mismatch_error(request_epoch, now.epoch) {
                ErrorCode::None if now.leader != Some(node) => ErrorCode::NotLeaderOrFollower,
                code => code,
            };
            let records = records
                .map(|shared| limit_batches(&shared, max_bytes))
                .unwrap_or_default();
            let mut partition = fetched::PartitionData {
                error_code: code.code(),
                high_watermark: now.high_watermark.0,
                last_stable_offset: -1,
                log_start_offset: log_start.0,
                current_leader: fetched::LeaderIdAndEpoch {
                    leader_id: leader_id_or_unknown(now.leader),
                    leader_epoch: now.epoch.0,
                    ..fetched::LeaderIdAndEpoch::default()
                },
                records: Records::Bytes(Cow::Owned(records)),
                aborted_transactions: None,
                ..fetched::PartitionData::default()
            };
            if let Some(diverging) = now.diverging {
                (
                    partition.diverging_epoch.epoch,
                    partition.diverging_epoch.end_offset,
                ) = (diverging.epoch.0, diverging.end.0);
            }
            if let Some(snapshot) = now.snapshot {
                (
                    partition.snapshot_id.end_offset,
                    partition.snapshot_id.epoch,
                ) = (snapshot.end_offset.0, snapshot.epoch.0);
            }
            let mut topic = fetched::FetchableTopicResponse {
                partitions: vec![partition],
                ..Default::default()
            };
            match uses_ids {
                true => topic.topic_id = Uuid::METADATA_TOPIC,
                false => topic.topic = Cow::Borrowed(METADATA_TOPIC),
            }
            FetchResponse {
                responses: vec![topic],
                ..FetchResponse::default()
            }
        })
    }

    /// Handles a FetchSnapshot request. The quorum thread reads the requested chunk of the snapshot file.
    pub fn fetch_snapshot(
        &self,
        request: FetchSnapshotRequest<'static>,
    ) -> ResponseFuture<FetchSnapshotResponse<'static>> {
        let (respond, response) = oneshot::channel();
        self.event_queue
            .push(QuorumEvent::Read(Box::new(move |quorum| {
                drop(respond.send(quorum.read_snapshot(&request)))
            })));
        let error_code = ErrorCode::BrokerNotAvailable.code();
        Box::pin(async move {
            response.await.unwrap_or_else(|_| FetchSnapshotResponse {
                error_code,
                ..Default::default()
            })
        })
    }

    fn read_snapshot(&self, request: &FetchSnapshotRequest<'_>) -> FetchSnapshotResponse<'static> {
        let reject = |code: ErrorCode| FetchSnapshotResponse {
            error_code: code.code(),
            ..Default::default()
        };
        if !self.is_same_cluster(request.cluster_id.as_deref()) {
            return reject(ErrorCode::InconsistentClusterId);
        }
        let requested = request
            .topics
            .first()
            .filter(|topic| topic.name == METADATA_TOPIC);
        let Some(requested) = requested.and_then(|topic| topic.partitions.first()) else {
            return reject(ErrorCode::InvalidRequest);
        };
        let status = self.status();
        let (end_offset, epoch) = (
            requested.snapshot_id.end_offset,
            requested.snapshot_id.epoch,
        );
        let snapshot_id = SnapshotId {
            end_offset: Offset(end_offset),
            epoch: LeaderEpoch(epoch),
        };
        let mut partition = snapshot::PartitionSnapshot {
            snapshot_id: snapshot::SnapshotId {
                end_offset,
                epoch,
                ..snapshot::SnapshotId::default()
            },
            current_leader: snapshot::LeaderIdAndEpoch {
                leader_id: status.leader.0,
                leader_epoch: status.epoch.0,
                ..snapshot::LeaderIdAndEpoch::default()
            },
            ..snapshot::PartitionSnapshot::default()
        };
        let bytes_max = usize::try_from(request.max_bytes)
            .unwrap_or(0)
            .min(MAX_SNAPSHOT_CHUNK_BYTES);
        if requested.position == 0 {
            self.damage.on_snapshot_requested();
        }
        match self.read_snapshot_chunk(snapshot_id, requested.position, bytes_max) {
            Ok((size, bytes)) => {
                if requested.current_leader_epoch == status.epoch.0 {
                    let sent = RaftInput::SnapshotChunkSent {
                        to: NodeId(request.replica_id),
                        bytes: bytes.len(),
                    };
                    self.event_queue.push(QuorumEvent::Input(sent));
                }
                (partition.size, partition.position) = (size, requested.position);
                partition.unaligned_records = Records::Bytes(Cow::Owned(bytes));
            }
            Err(code) => partition.error_code = code.code(),
        }
        let topic = snapshot::TopicSnapshot {
            name: Cow::Borrowed(METADATA_TOPIC),
            partitions: vec![partition],
            ..snapshot::TopicSnapshot::default()
        };
        FetchSnapshotResponse {
            topics: vec![topic],
            ..FetchSnapshotResponse::default()
        }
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
        let from = u64::try_from(position)
            .ok()
            .filter(|from| *from < size)
            .ok_or(ErrorCode::PositionOutOfRange)?;
        let mut bytes = vec![0; bytes_max.min(usize::try_from(size - from).unwrap_or(usize::MAX))];
        let mut read = 0;
        while read < bytes.len() {
            match file.read_at(&mut bytes[read..], from + read as u64) {
                Ok(0) => break,
                Ok(more) => read += more,
                Err(error) => return Err(storage_error(error)),
            }
        }
        bytes.truncate(read);
        Ok((i64::try_from(size).unwrap_or(i64::MAX), bytes))
    }

    /// Returns the leader's ID, host and port, for use in quorum responses.
    pub fn leader_endpoint(&self) -> Option<(NodeId, Cow<'static, str>, u16)> {
        let status = self.status.load();
        let (host, port) = status.leader_address.as_ref().map(host_and_port)?;
        Some((status.leader, host, port))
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

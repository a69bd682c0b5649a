//! The mock broker's coordinators, which record a description of each request.

use super::{MockBroker, ProduceFault, encode_response};
use network::Reply;
use protocol::ApiKey;
use protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use protocol::messages::add_offsets_to_txn_response::AddOffsetsToTxnResponse;
use protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnRequest;
use protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult,
};
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::end_txn_response::EndTxnResponse;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::init_producer_id_response::InitProducerIdResponse;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequest;
use protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use protocol::wire::{Decode, Reader};

/// First EndTxn version that bumps the producer epoch.
const END_TXN_EPOCH_BUMP_MIN_VERSION: i16 = 5;

impl MockBroker {
    /// Handles a coordinator request. Returns `None` for other requests.
    pub(super) fn handle_coordinator_request(
        &self,
        key: ApiKey,
        version: i16,
        id: i32,
        reader: &mut Reader<'_>,
    ) -> Option<Reply> {
        let reply = match key {
            ApiKey::FindCoordinator => {
                let request = FindCoordinatorRequest::decode(reader, version)
                    .expect("the request should decode");
                let coordinator = |key: &std::borrow::Cow<'_, str>| Coordinator {
                    key: key.to_string().into(),
                    node_id: 1,
                    ..Coordinator::default()
                };
                let coordinators = request.coordinator_keys.iter().map(coordinator).collect();
                let response = FindCoordinatorResponse {
                    coordinators,
                    ..FindCoordinatorResponse::default()
                };
                encode_response(key, version, id, &response)
            }
            ApiKey::InitProducerId => {
                let request = InitProducerIdRequest::decode(reader, version)
                    .expect("the request should decode");
                let producer_epoch = if request.transactional_id.is_some() {
                    self.next_epoch("init")
                } else {
                    0
                };
                let response = InitProducerIdResponse {
                    producer_id: 77,
                    producer_epoch,
                    ..Default::default()
                };
                encode_response(key, version, id, &response)
            }
            ApiKey::AddPartitionsToTxn => {
                let request = AddPartitionsToTxnRequest::decode(reader, version)
                    .expect("the request should decode");
                encode_response(key, version, id, &self.add_partitions_to_txn(&request))
            }
            ApiKey::AddOffsetsToTxn => {
                let request = AddOffsetsToTxnRequest::decode(reader, version)
                    .expect("the request should decode");
                self.record_request(format!("add {}", request.group_id));
                encode_response(key, version, id, &AddOffsetsToTxnResponse::default())
            }
            ApiKey::TxnOffsetCommit => {
                let request = TxnOffsetCommitRequest::decode(reader, version)
                    .expect("the request should decode");
                encode_response(key, version, id, &self.commit_offsets(&request))
            }
            ApiKey::EndTxn => {
                let request =
                    EndTxnRequest::decode(reader, version).expect("the request should decode");
                let outcome = if request.committed { "commit" } else { "abort" };
                let (producer_id, producer_epoch) = if version >= END_TXN_EPOCH_BUMP_MIN_VERSION {
                    (request.producer_id, self.next_epoch(outcome))
                } else {
                    self.record_request(outcome.to_owned());
                    (-1, -1)
                };
                let response = EndTxnResponse {
                    producer_id,
                    producer_epoch,
                    ..EndTxnResponse::default()
                };
                encode_response(key, version, id, &response)
            }
            ApiKey::ShareGroupHeartbeat => {
                let request = ShareGroupHeartbeatRequest::decode(reader, version)
                    .expect("the request should decode");
                let words = if request.subscribed_topic_names.is_some() {
                    "all of itself"
                } else {
                    "nothing new"
                };
                self.record_request(words.to_owned());
                let error_code = match self.state.borrow_mut().faults.pop_front() {
                    Some(ProduceFault::CloseAfterAppend) => {
                        return Some(Reply::Close("after".to_owned()));
                    }
                    Some(ProduceFault::Code(code)) => code.code(),
                    _ => 0,
                };
                let response = ShareGroupHeartbeatResponse {
                    member_epoch: 1,
                    error_code,
                    ..Default::default()
                };
                encode_response(key, version, id, &response)
            }
            _ => return None,
        };
        Some(Reply::Ready(reply))
    }

    fn record_request(&self, description: String) {
        self.state
            .borrow_mut()
            .coordinator_requests
            .push(description);
    }

    fn next_epoch(&self, description: &str) -> i16 {
        self.record_request(description.to_owned());
        let mut state = self.state.borrow_mut();
        state.epoch += 1;
        state.epoch
    }

    fn add_partitions_to_txn(
        &self,
        request: &AddPartitionsToTxnRequest<'_>,
    ) -> AddPartitionsToTxnResponse<'static> {
        let mut topics = Vec::new();
        for topic in &request.v3_and_below_topics {
            let result = |partition: &i32| {
                self.record_request(format!("add {}-{partition}", topic.name));
                AddPartitionsToTxnPartitionResult {
                    partition_index: *partition,
                    ..Default::default()
                }
            };
            let name = topic.name.to_string().into();
            let results_by_partition = topic.partitions.iter().map(result).collect();
            topics.push(AddPartitionsToTxnTopicResult {
                name,
                results_by_partition,
                ..Default::default()
            });
        }
        AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: topics,
            ..AddPartitionsToTxnResponse::default()
        }
    }

    fn commit_offsets(
        &self,
        request: &TxnOffsetCommitRequest<'_>,
    ) -> TxnOffsetCommitResponse<'static> {
        let mut topics = Vec::new();
        for topic in &request.topics {
            let mut partitions = Vec::new();
            for one in &topic.partitions {
                let (group, tp) = (
                    &request.group_id,
                    format!("{}-{}", topic.name, one.partition_index),
                );
                self.record_request(format!("{group} has {tp} up to {}", one.committed_offset));
                partitions.push(TxnOffsetCommitResponsePartition {
                    partition_index: one.partition_index,
                    ..TxnOffsetCommitResponsePartition::default()
                });
            }
            let name = topic.name.to_string().into();
            topics.push(TxnOffsetCommitResponseTopic {
                name,
                partitions,
                ..TxnOffsetCommitResponseTopic::default()
            });
        }
        TxnOffsetCommitResponse {
            topics,
            ..TxnOffsetCommitResponse::default()
        }
    }
}

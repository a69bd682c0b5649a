//! DescribeQuorum (KIP-595, KIP-836, KIP-853): the metadata quorum's leader, its voters and their replication progress.

use crate::request::caller::Caller;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::describe_quorum_request::DescribeQuorumRequest;
use protocol::messages::describe_quorum_response::{
    DescribeQuorumResponse, Listener, Node, PartitionData, ReplicaState, TopicData,
};
use protocol::wire::Request;
use raft_runtime::{METADATA_TOPIC, QuorumStatus, ReplicaStatus};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, Uuid};

/// The first version that includes voters' directory IDs and endpoints (KIP-853).
const DIRECTORY_IDS_MIN_VERSION: i16 = 2;

/// The timeout for forwarding to the quorum leader.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);

/// Handles the request on the quorum leader and forwards it otherwise, because only the leader knows the other
/// replicas' progress.
pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: DescribeQuorumRequest<'_>,
) -> Reply {
    if !is_for_metadata_partition(&request) {
        return caller.reply_now(&unknown_partition_response(&request));
    }
    let status = context.quorum.status();
    if status.leader == context.node_id {
        return caller.reply_now(&describe(context, caller, &request, &status));
    }
    let (context, caller, request) = (Arc::clone(context), caller.clone(), request.into_owned());
    Reply::Deferred(Box::pin(async move {
        let response = crate::api::forwarding::forward_with_retry(
            &context,
            &caller,
            caller.version(),
            &request,
            FORWARD_TIMEOUT,
        )
        .await;
        caller.encode_delayed(
            &response.unwrap_or_else(|error| request.error_response(caller.version(), &error)),
        )
    }))
}

fn describe(
    context: &NodeContext,
    caller: &Caller,
    request: &DescribeQuorumRequest<'_>,
    status: &QuorumStatus,
) -> DescribeQuorumResponse<'static> {
    let has_directories = caller.version() >= DIRECTORY_IDS_MIN_VERSION;
    let state = |replica: &ReplicaStatus| ReplicaState {
        replica_id: replica.node.0,
        replica_directory_id: if has_directories {
            replica.directory_id
        } else {
            Uuid::ZERO
        },
        log_end_offset: replica.log_end_offset.0,
        last_fetch_timestamp: replica.last_fetch_at.0,
        last_caught_up_timestamp: replica.last_caught_up_at.0,
        ..ReplicaState::default()
    };
    let topics = request.topics.iter().map(|topic| TopicData {
        topic_name: Cow::Owned(topic.topic_name.to_string()),
        partitions: topic
            .partitions
            .iter()
            .map(|_| PartitionData {
                partition_index: 0,
                leader_id: status.leader.0,
                leader_epoch: status.epoch.0,
                high_watermark: status.high_watermark.0,
                current_voters: status.voters.iter().map(state).collect(),
                observers: status.observers.iter().map(state).collect(),
                ..PartitionData::default()
            })
            .collect(),
        ..TopicData::default()
    });
    let endpoints = if caller.version() >= DIRECTORY_IDS_MIN_VERSION {
        context.controller_endpoints()
    } else {
        Vec::new()
    };
    let nodes = endpoints.into_iter().map(|endpoint| Node {
        node_id: endpoint.node.0,
        listeners: vec![Listener {
            name: Cow::Owned(endpoint.listener),
            host: Cow::Owned(endpoint.host),
            port: u16::try_from(endpoint.port).unwrap_or(0),
            ..Listener::default()
        }],
        ..Node::default()
    });
    DescribeQuorumResponse {
        topics: topics.collect(),
        nodes: nodes.collect(),
        ..DescribeQuorumResponse::default()
    }
}

/// Returns whether the request lists exactly the metadata partition, the only one that has a quorum.
fn is_for_metadata_partition(request: &DescribeQuorumRequest<'_>) -> bool {
    match &request.topics[..] {
        [topic] => {
            topic.topic_name == METADATA_TOPIC
                && matches!(&topic.partitions[..], [partition] if partition.partition_index == 0)
        }
        _ => false,
    }
}

fn unknown_partition_response(
    request: &DescribeQuorumRequest<'_>,
) -> DescribeQuorumResponse<'static> {
    let error_result = |partition_index| PartitionData {
        partition_index,
        error_code: ErrorCode::UnknownTopicOrPartition.code(),
        error_message: Some(Cow::Borrowed(
            "only partition 0 of __cluster_metadata has a quorum",
        )),
        ..PartitionData::default()
    };
    let topics = request.topics.iter().map(|topic| TopicData {
        topic_name: Cow::Owned(topic.topic_name.to_string()),
        partitions: topic
            .partitions
            .iter()
            .map(|requested| error_result(requested.partition_index))
            .collect(),
        ..TopicData::default()
    });
    DescribeQuorumResponse {
        topics: topics.collect(),
        ..DescribeQuorumResponse::default()
    }
}

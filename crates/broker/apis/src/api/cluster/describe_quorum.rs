//! DescribeQuorum (KIP-595, KIP-836, KIP-853): the metadata quorum's leader, its voters and their replication progress.

use crate::api::forwarding::forward_with_retry;
use crate::request::caller::Caller;
use config::NodeConfig;
use network::Reply;
use node_context::{NodeContext, NodeEndpoint};
use protocol::custom_tagged_fields::DEFAULT_REPLICATION_FACTOR_TAG;
use protocol::messages::describe_quorum_request::DescribeQuorumRequest;
use protocol::messages::describe_quorum_response::{
    DescribeQuorumResponse, Listener, Node, PartitionData, ReplicaState, TopicData,
};
use protocol::wire::UnknownTags;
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
        let response = DescribeQuorumResponse {
            unknown_tags: requested_defaults(&context.config, &request),
            ..describe(context, caller.version(), &status)
        };
        return caller.reply_now(&response);
    }

    let context = Arc::clone(context);
    let caller = caller.clone();
    let request = request.into_owned();

    Reply::Deferred(Box::pin(async move {
        let result = forward_with_retry(
            &context,
            &caller,
            caller.version(),
            &request,
            FORWARD_TIMEOUT,
        )
        .await;
        caller.encode_delayed_result(&request, result)
    }))
}

/// Returns this controller's configured `default.replication.factor`, if the request asks for it. Clients have no other
/// way to read it from a dedicated controller.
fn requested_defaults(config: &NodeConfig, request: &DescribeQuorumRequest<'_>) -> UnknownTags {
    let is_requested = request
        .unknown_tags
        .get(DEFAULT_REPLICATION_FACTOR_TAG)
        .is_some();
    if !is_requested || !config.set.contains_key("default.replication.factor") {
        return UnknownTags::default();
    }

    let factor = config.default_replication_factor.to_be_bytes();
    UnknownTags::single(DEFAULT_REPLICATION_FACTOR_TAG, factor.to_vec())
}

/// Describes the quorum of the metadata partition, as its leader sees it.
fn describe(
    context: &NodeContext,
    version: i16,
    status: &QuorumStatus,
) -> DescribeQuorumResponse<'static> {
    let partition = PartitionData {
        partition_index: 0,
        leader_id: status.leader.0,
        leader_epoch: status.epoch.0,
        high_watermark: status.high_watermark.0,
        current_voters: replica_states(&status.voters, version),
        observers: replica_states(&status.observers, version),
        ..PartitionData::default()
    };
    let topic = TopicData {
        topic_name: Cow::Borrowed(METADATA_TOPIC),
        partitions: vec![partition],
        ..TopicData::default()
    };

    let nodes = if version >= DIRECTORY_IDS_MIN_VERSION {
        context
            .controller_endpoints()
            .into_iter()
            .map(describe_node)
            .collect()
    } else {
        Vec::new()
    };

    DescribeQuorumResponse {
        topics: vec![topic],
        nodes,
        ..DescribeQuorumResponse::default()
    }
}

fn replica_states(replicas: &[ReplicaStatus], version: i16) -> Vec<ReplicaState> {
    let has_directories = version >= DIRECTORY_IDS_MIN_VERSION;

    replicas
        .iter()
        .map(|replica| ReplicaState {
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
        })
        .collect()
}

fn describe_node(endpoint: NodeEndpoint) -> Node<'static> {
    let listener = Listener {
        name: Cow::Owned(endpoint.listener),
        host: Cow::Owned(endpoint.host),
        port: u16::try_from(endpoint.port).unwrap_or(0),
        ..Listener::default()
    };

    Node {
        node_id: endpoint.node.0,
        listeners: vec![listener],
        ..Node::default()
    }
}

/// Returns whether the request lists exactly the metadata partition, the only one that has a quorum.
fn is_for_metadata_partition(request: &DescribeQuorumRequest<'_>) -> bool {
    let [topic] = &request.topics[..] else {
        return false;
    };
    let [partition] = &topic.partitions[..] else {
        return false;
    };

    topic.topic_name == METADATA_TOPIC && partition.partition_index == 0
}

/// Builds a response with UNKNOWN_TOPIC_OR_PARTITION for every requested partition.
fn unknown_partition_response(
    request: &DescribeQuorumRequest<'_>,
) -> DescribeQuorumResponse<'static> {
    let reason = "only partition 0 of __cluster_metadata has a quorum";

    let mut topics = Vec::new();
    for topic in &request.topics {
        let partitions = topic.partitions.iter().map(|partition| PartitionData {
            partition_index: partition.partition_index,
            error_code: ErrorCode::UnknownTopicOrPartition.code(),
            error_message: Some(Cow::Borrowed(reason)),
            ..PartitionData::default()
        });

        topics.push(TopicData {
            topic_name: Cow::Owned(topic.topic_name.to_string()),
            partitions: partitions.collect(),
            ..TopicData::default()
        });
    }

    DescribeQuorumResponse {
        topics,
        ..DescribeQuorumResponse::default()
    }
}

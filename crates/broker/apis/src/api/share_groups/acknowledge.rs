//! ShareAcknowledge: a member acknowledges records that it has acquired.

use super::acknowledgements::{AcknowledgeResults, AcknowledgingMember};
use super::validate_group_member;
use crate::request::caller::Caller;
use crate::request::item_limit::check_partition_counts;
use coordinator_runtime::Coordinators;
use network::Reply;
use node_context::NodeContext;
use partition::keys::partition_key;
use protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, ShareAcknowledgeRequest,
};
use protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
};
use share_coordinator::partition::Acknowledgement;
use share_coordinator::sessions::FINAL_EPOCH;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode, TopicIdPartition};

/// Applies a member's acknowledgements, and responds once they are persisted. Then ends the session if it is asked to.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ShareAcknowledgeRequest<'_>,
) -> Reply {
    let limits = &coordinators.context.metrics.limits;
    let partition_counts = request.topics.iter().map(|topic| topic.partitions.len());
    if let Err(reason) = check_partition_counts(limits, partition_counts) {
        return Reply::Close(reason.into());
    }

    let (group, member) = match advance_session(coordinators, caller, request) {
        Ok(ids) => ids,
        Err(error) => return caller.reply_error(request, &error),
    };

    let image = coordinators.context.image();
    let acknowledger = AcknowledgingMember {
        coordinators,
        caller,
        image: &image,
        group: &group,
        member: &member,
        is_renewal: request.is_renew_ack,
    };
    let pending_acks = acknowledger.acknowledge(request_acks(request));

    let closes_session = request.share_session_epoch == FINAL_EPOCH;
    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let ack_results = pending_acks.await_persisted().await;

        // Ending the session releases the member's records, so its last acknowledgements come first.
        if closes_session {
            coordinators
                .share_partitions
                .end_member_session(&coordinators, &group, &member, None);
        }

        caller.encode_delayed(&build_response(&coordinators, &caller, &group, ack_results))
    }))
}

/// Checks the request's group and member, and advances the epoch of their share session. Returns both IDs.
fn advance_session(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ShareAcknowledgeRequest<'_>,
) -> Result<(Arc<str>, Arc<str>), ApiError> {
    let (group, member) = validate_group_member(
        &coordinators.context,
        caller,
        request.group_id.as_deref(),
        request.member_id.as_deref(),
    )?;

    coordinators.share_partitions.sessions().advance_epoch(
        group,
        member,
        request.share_session_epoch,
    )?;

    Ok((Arc::from(group), Arc::from(member)))
}

/// Returns the acknowledgements of each partition in the request.
fn request_acks(
    request: &ShareAcknowledgeRequest<'_>,
) -> impl Iterator<Item = (TopicIdPartition, Vec<Acknowledgement>)> {
    request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let tp = partition_key(topic.topic_id, partition.partition_index);
            (tp, partition_acks(partition))
        })
    })
}

fn partition_acks(partition: &AcknowledgePartition) -> Vec<Acknowledgement> {
    let batches = partition.acknowledgement_batches.iter();
    batches
        .map(|batch| Acknowledgement {
            first_offset: batch.first_offset,
            last_offset: batch.last_offset,
            ack_types: batch.acknowledge_types.clone(),
        })
        .collect()
}

/// Builds the response from the result of each partition, with the endpoints of the leaders that it refers to.
fn build_response(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    ack_results: AcknowledgeResults,
) -> ShareAcknowledgeResponse<'static> {
    let context = &coordinators.context;
    let mut topics: Vec<ShareAcknowledgeTopicResponse<'static>> = Vec::new();
    let mut leaders = BTreeSet::new();

    for (tp, outcome) in ack_results {
        let data = partition_data(context, tp, outcome, &mut leaders);

        match topics.last_mut() {
            Some(topic) if topic.topic_id == tp.topic_id => topic.partitions.push(data),
            _ => topics.push(ShareAcknowledgeTopicResponse {
                topic_id: tp.topic_id,
                partitions: vec![data],
                ..Default::default()
            }),
        }
    }

    let endpoints = context
        .broker_endpoints(caller.listener(), &leaders)
        .into_iter()
        .map(|endpoint| NodeEndpoint {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..NodeEndpoint::default()
        });
    let settings = coordinators
        .share_partitions
        .settings(&context.image(), group);

    ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: settings.limits.lock_ms,
        responses: topics,
        node_endpoints: endpoints.collect(),
        ..ShareAcknowledgeResponse::default()
    }
}

/// Returns one partition's result. If it refers the client to another leader, adds that node to `leaders`.
fn partition_data(
    context: &NodeContext,
    tp: TopicIdPartition,
    outcome: Result<(), ApiError>,
    leaders: &mut BTreeSet<i32>,
) -> PartitionData<'static> {
    let mut data = PartitionData {
        partition_index: tp.partition.0,
        ..PartitionData::default()
    };
    let Err(error) = outcome else {
        return data;
    };

    if error.code == ErrorCode::NotLeaderOrFollower
        && let Some((leader, epoch)) = context.partition_leader(tp.topic_id, "", tp.partition.0)
    {
        data.current_leader = LeaderIdAndEpoch {
            leader_id: leader.0,
            leader_epoch: epoch.0,
            ..LeaderIdAndEpoch::default()
        };
        leaders.insert(leader.0);
    }

    data.error_code = error.code.code();
    data.error_message = non_empty_message(error);
    data
}

/// Returns the error's message, unless it is empty.
pub(super) fn non_empty_message(error: ApiError) -> Option<Cow<'static, str>> {
    Some(error.message).filter(|message| !message.is_empty())
}

//! ShareAcknowledge: a member acknowledges records that it has acquired.

use super::acknowledgements::{AcknowledgeResults, AcknowledgingMember};
use super::validate_group_member;
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::share_acknowledge_request::ShareAcknowledgeRequest;
use protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
};
use share_coordinator::partition::Acknowledgement;
use share_coordinator::sessions::FINAL_EPOCH;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &ShareAcknowledgeRequest<'_>,
) -> Reply {
    let named = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len().max(1))
        .sum();
    if let Err(reason) = crate::api::check_item_count(&coordinators.context.metrics.limits, named) {
        return Reply::Close(reason.into());
    }
    let counted = validate_group_member(
        &coordinators.context,
        caller,
        request.group_id.as_deref(),
        request.member_id.as_deref(),
    );
    let counted = counted.and_then(|(group, member)| {
        coordinators.share_partitions.sessions().advance_epoch(
            group,
            member,
            request.share_session_epoch,
        )?;
        Ok((Arc::from(group), Arc::from(member)))
    });
    let (group, member): (Arc<str>, Arc<str>) = match counted {
        Ok(counted) => counted,
        Err(error) => return caller.reply_error(request, &error),
    };
    let image = coordinators.context.image();
    let (is_renewal, is_last) = (
        request.is_renew_ack,
        request.share_session_epoch == FINAL_EPOCH,
    );
    let acker = AcknowledgingMember {
        coordinators,
        caller,
        image: &image,
        group: &group,
        member: &member,
        is_renewal,
    };
    let settling = acker.acknowledge(request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let batches = partition
                .acknowledgement_batches
                .iter()
                .map(|batch| Acknowledgement {
                    first_offset: batch.first_offset,
                    last_offset: batch.last_offset,
                    ack_types: batch.acknowledge_types.clone(),
                });
            (
                (topic.topic_id, partition.partition_index),
                batches.collect(),
            )
        })
    }));
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let ack_results = settling.await_persisted().await;
        if is_last {
            coordinators
                .share_partitions
                .end_member_session(&coordinators, &group, &member, None);
        }
        caller.encode_delayed(&build_response(&coordinators, &caller, &group, ack_results))
    }))
}

fn build_response(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    ack_results: AcknowledgeResults,
) -> ShareAcknowledgeResponse<'static> {
    let mut topics: Vec<ShareAcknowledgeTopicResponse<'static>> = Vec::new();
    let mut leaders = BTreeSet::new();
    for ((topic_id, partition_index), outcome) in ack_results {
        let mut data = PartitionData {
            partition_index,
            ..PartitionData::default()
        };
        if let Err(error) = outcome {
            data.error_code = error.code.code();
            data.error_message = non_empty_message(error);
            if data.error_code == ErrorCode::NotLeaderOrFollower.code()
                && let Some((leader, epoch)) =
                    coordinators
                        .context
                        .partition_leader(topic_id, "", partition_index)
            {
                data.current_leader = LeaderIdAndEpoch {
                    leader_id: leader.0,
                    leader_epoch: epoch.0,
                    ..LeaderIdAndEpoch::default()
                };
                leaders.insert(leader.0);
            }
        }
        match topics.last_mut().filter(|topic| topic.topic_id == topic_id) {
            Some(topic) => topic.partitions.push(data),
            None => {
                let partitions = vec![data];
                let topic = ShareAcknowledgeTopicResponse {
                    topic_id,
                    partitions,
                    ..Default::default()
                };
                topics.push(topic);
            }
        }
    }
    let endpoints = coordinators
        .context
        .broker_endpoints(caller.listener(), &leaders)
        .into_iter()
        .map(|endpoint| NodeEndpoint {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..NodeEndpoint::default()
        });
    ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: coordinators
            .share_partitions
            .settings(&coordinators.context.image(), group)
            .limits
            .lock_ms,
        responses: topics,
        node_endpoints: endpoints.collect(),
        ..ShareAcknowledgeResponse::default()
    }
}

/// Returns the error's message, unless it is empty.
pub(super) fn non_empty_message(error: ApiError) -> Option<Cow<'static, str>> {
    Some(error.message).filter(|message| !message.is_empty())
}

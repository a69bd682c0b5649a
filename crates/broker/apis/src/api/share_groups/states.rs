//! The share coordinator APIs used by partition leaders and group coordinators: Initialize, Read, Write and Delete
//! ShareGroupState, and ReadShareGroupStateSummary. Different partitions of the same group may belong to different
//! share coordinator shards.

use super::share_partition_key;
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::ReplyReceiver;
use coordinator_runtime::share_partitions::persister::{
    ShareStateRequest, not_coordinator_error, submit_local,
};
use network::Reply;
use partition::keys::partition_key;
use protocol::custom_tagged_fields::{
    KEEP_SHARE_STATE_TAG, LEADER_EPOCH_HISTORY_TAG, SHARE_PROGRESS_TAG,
};
use protocol::messages::delete_share_group_state_request::DeleteShareGroupStateRequest;
use protocol::messages::delete_share_group_state_response as delete_response;
use protocol::messages::initialize_share_group_state_request::{
    self as initialize_request, InitializeShareGroupStateRequest,
};
use protocol::messages::initialize_share_group_state_response as initialize_response;
use protocol::messages::read_share_group_state_request::{
    self as read_request, ReadShareGroupStateRequest,
};
use protocol::messages::read_share_group_state_response as read_response;
use protocol::messages::read_share_group_state_summary_request::ReadShareGroupStateSummaryRequest;
use protocol::messages::read_share_group_state_summary_response as summary_response;
use protocol::messages::write_share_group_state_request::{
    self as write_request, WriteShareGroupStateRequest,
};
use protocol::messages::write_share_group_state_response as write_response;
use protocol::wire::Response;
use protocol::wire::UnknownTags;
use share_coordinator::coordinator::{InitialState, Reply as CoordinatorReply};
use share_coordinator::{LeaderEpochStarts, ShareStates, StateBatch, StateUpdate};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, Uuid};

/// The per-partition requests, grouped by topic.
type RequestsByTopic = Vec<(Uuid, Vec<(i32, ShareStateRequest)>)>;

/// The share coordinator's result for one partition.
struct PartitionOutcome {
    partition: i32,
    error_code: i16,
    error_message: Option<Cow<'static, str>>,
    reply: CoordinatorReply,
}

/// The outcomes of a request, grouped by topic.
type OutcomesByTopic = Vec<(Uuid, Vec<PartitionOutcome>)>;

/// Submits each partition's request to its share coordinator shard, and responds once all shards have replied.
/// As in Kafka, the response is empty if the request has no group ID. Except for InitializeShareGroupState, the
/// response is also empty if the request lists a topic without partitions (see [`collect_if_valid`]).
fn submit_and_respond<R: Response + 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    requests: RequestsByTopic,
    build_response: fn(OutcomesByTopic) -> R,
) -> Reply {
    if group.is_empty() {
        return caller.reply_now(&build_response(Vec::new()));
    }

    let group: Arc<str> = group.into();
    let mut submitted = Vec::with_capacity(requests.len());
    for (topic_id, partitions) in requests {
        let mut receivers = Vec::with_capacity(partitions.len());
        for (index, request) in partitions {
            let key = share_partition_key(&group, partition_key(topic_id, index));
            receivers.push((index, submit_local(coordinators, &key, &request)));
        }
        submitted.push((topic_id, receivers));
    }

    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let mut topics = Vec::with_capacity(submitted.len());
        for (topic_id, receivers) in submitted {
            topics.push((topic_id, await_outcomes(receivers).await));
        }

        caller.encode_delayed(&build_response(topics))
    }))
}

/// Waits for the reply to each partition's request, or takes the error with which its submission failed.
async fn await_outcomes(
    receivers: Vec<(i32, Result<ReplyReceiver<ShareStates>, ApiError>)>,
) -> Vec<PartitionOutcome> {
    let mut outcomes = Vec::with_capacity(receivers.len());

    for (index, receiver) in receivers {
        let reply = match receiver {
            Ok(receiver) => receiver
                .await
                .unwrap_or_else(|_| Err(not_coordinator_error())),
            Err(error) => Err(error),
        };
        outcomes.push(to_partition_outcome(index, reply));
    }

    outcomes
}

fn to_partition_outcome(
    partition: i32,
    reply: Result<CoordinatorReply, ApiError>,
) -> PartitionOutcome {
    match reply {
        Ok(reply) => PartitionOutcome {
            partition,
            error_code: 0,
            error_message: None,
            reply,
        },
        Err(error) => PartitionOutcome {
            partition,
            error_code: error.code.code(),
            error_message: Some(error.message).filter(|reason| !reason.is_empty()),
            reply: CoordinatorReply::Done,
        },
    }
}

/// Collects the requests. Returns an empty list if any topic is listed without partitions.
fn collect_if_valid(
    requests: impl Iterator<Item = (Uuid, Vec<(i32, ShareStateRequest)>)>,
) -> RequestsByTopic {
    let requests: RequestsByTopic = requests.collect();
    if requests.iter().any(|(_, partitions)| partitions.is_empty()) {
        Vec::new()
    } else {
        requests
    }
}

/// Handles InitializeShareGroupState.
pub(crate) fn initialize(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &InitializeShareGroupStateRequest<'_>,
) -> Reply {
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|data| (data.partition, to_initialize_request(data)));
        (topic.topic_id, partitions.collect())
    });

    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        requests.collect(),
        build_initialize_response,
    )
}

fn to_initialize_request(data: &initialize_request::PartitionData) -> ShareStateRequest {
    ShareStateRequest::Initialize(InitialState {
        state_epoch: data.state_epoch,
        start: data.start_offset,
        replaces_existing: data.unknown_tags.get(KEEP_SHARE_STATE_TAG).is_none(),
    })
}

fn build_initialize_response(
    topics: OutcomesByTopic,
) -> initialize_response::InitializeShareGroupStateResponse<'static> {
    let mut response = initialize_response::InitializeShareGroupStateResponse::default();

    for (topic_id, outcomes) in topics {
        let partitions = outcomes
            .into_iter()
            .map(|outcome| initialize_response::PartitionResult {
                partition: outcome.partition,
                error_code: outcome.error_code,
                error_message: outcome.error_message,
                ..Default::default()
            });

        response
            .results
            .push(initialize_response::InitializeStateResult {
                topic_id,
                partitions: partitions.collect(),
                ..Default::default()
            });
    }

    response
}

/// Handles ReadShareGroupState.
pub(crate) fn read(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ReadShareGroupStateRequest<'_>,
) -> Reply {
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|data| (data.partition, to_read_request(data)));
        (topic.topic_id, partitions.collect())
    });

    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        build_read_response,
    )
}

fn to_read_request(data: &read_request::PartitionData) -> ShareStateRequest {
    let epoch_history = data.unknown_tags.get(LEADER_EPOCH_HISTORY_TAG);

    ShareStateRequest::Read {
        leader_epoch: data.leader_epoch,
        epochs: LeaderEpochStarts::from_bytes(epoch_history.unwrap_or_default()),
    }
}

fn build_read_response(
    topics: OutcomesByTopic,
) -> read_response::ReadShareGroupStateResponse<'static> {
    let results = topics
        .into_iter()
        .map(|(topic_id, outcomes)| read_response::ReadStateResult {
            topic_id,
            partitions: outcomes.into_iter().map(to_read_result).collect(),
            ..Default::default()
        });

    read_response::ReadShareGroupStateResponse {
        results: results.collect(),
        ..Default::default()
    }
}

fn to_read_result(outcome: PartitionOutcome) -> read_response::PartitionResult<'static> {
    let mut result = read_response::PartitionResult {
        partition: outcome.partition,
        error_code: outcome.error_code,
        error_message: outcome.error_message,
        ..Default::default()
    };

    if let CoordinatorReply::Read {
        state_epoch,
        start,
        batches,
    } = outcome.reply
    {
        let batches = batches.into_iter().map(|batch| read_response::StateBatch {
            first_offset: batch.first_offset,
            last_offset: batch.last_offset,
            delivery_state: batch.state,
            delivery_count: batch.count,
            ..Default::default()
        });

        result.state_epoch = state_epoch;
        result.start_offset = start;
        result.state_batches = batches.collect();
    }

    result
}

/// Handles WriteShareGroupState.
pub(crate) fn write(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &WriteShareGroupStateRequest<'_>,
) -> Reply {
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|data| (data.partition, to_write_request(data)));
        (topic.topic_id, partitions.collect())
    });

    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        build_write_response,
    )
}

fn to_write_request(data: &write_request::PartitionData) -> ShareStateRequest {
    let batches = data.state_batches.iter().map(|batch| StateBatch {
        first_offset: batch.first_offset,
        last_offset: batch.last_offset,
        state: batch.delivery_state,
        count: batch.delivery_count,
    });

    ShareStateRequest::Write(StateUpdate {
        state_epoch: data.state_epoch,
        leader_epoch: data.leader_epoch,
        start: data.start_offset,
        complete_count: data.delivery_complete_count,
        batches: batches.collect(),
    })
}

fn build_write_response(
    topics: OutcomesByTopic,
) -> write_response::WriteShareGroupStateResponse<'static> {
    let mut response = write_response::WriteShareGroupStateResponse::default();

    for (topic_id, outcomes) in topics {
        let partitions = outcomes
            .into_iter()
            .map(|outcome| write_response::PartitionResult {
                partition: outcome.partition,
                error_code: outcome.error_code,
                error_message: outcome.error_message,
                ..Default::default()
            });

        response.results.push(write_response::WriteStateResult {
            topic_id,
            partitions: partitions.collect(),
            ..Default::default()
        });
    }

    response
}

/// Handles DeleteShareGroupState.
pub(crate) fn delete(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &DeleteShareGroupStateRequest<'_>,
) -> Reply {
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|data| (data.partition, ShareStateRequest::Delete));
        (topic.topic_id, partitions.collect())
    });

    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        build_delete_response,
    )
}

fn build_delete_response(
    topics: OutcomesByTopic,
) -> delete_response::DeleteShareGroupStateResponse<'static> {
    let mut response = delete_response::DeleteShareGroupStateResponse::default();

    for (topic_id, outcomes) in topics {
        let partitions = outcomes
            .into_iter()
            .map(|outcome| delete_response::PartitionResult {
                partition: outcome.partition,
                error_code: outcome.error_code,
                error_message: outcome.error_message,
                ..Default::default()
            });

        response.results.push(delete_response::DeleteStateResult {
            topic_id,
            partitions: partitions.collect(),
            ..Default::default()
        });
    }

    response
}

/// Returns the kind of summary that a request with these tags asks for.
pub(super) fn summary_request(tags: &UnknownTags) -> ShareStateRequest {
    match tags.get(SHARE_PROGRESS_TAG) {
        Some(_) => ShareStateRequest::Progress,
        None => ShareStateRequest::Summary,
    }
}

/// Handles ReadShareGroupStateSummary.
pub(crate) fn read_summary(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ReadShareGroupStateSummaryRequest<'_>,
) -> Reply {
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|data| (data.partition, summary_request(&data.unknown_tags)));
        (topic.topic_id, partitions.collect())
    });

    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        build_summary_response,
    )
}

fn build_summary_response(
    topics: OutcomesByTopic,
) -> summary_response::ReadShareGroupStateSummaryResponse<'static> {
    let results =
        topics.into_iter().map(
            |(topic_id, outcomes)| summary_response::ReadStateSummaryResult {
                topic_id,
                partitions: outcomes.into_iter().map(to_summary_result).collect(),
                ..Default::default()
            },
        );

    summary_response::ReadShareGroupStateSummaryResponse {
        results: results.collect(),
        ..Default::default()
    }
}

fn to_summary_result(outcome: PartitionOutcome) -> summary_response::PartitionResult<'static> {
    let mut result = summary_response::PartitionResult {
        partition: outcome.partition,
        error_code: outcome.error_code,
        error_message: outcome.error_message,
        ..Default::default()
    };

    if let CoordinatorReply::Summary(summary) = outcome.reply {
        result.state_epoch = summary.state_epoch;
        result.leader_epoch = summary.leader_epoch;
        result.start_offset = summary.start;
        result.delivery_complete_count = summary.complete_count;
    }

    result
}

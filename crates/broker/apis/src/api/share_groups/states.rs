//! The share coordinator APIs used by partition leaders and group coordinators: Initialize, Read, Write and Delete
//! ShareGroupState, and ReadShareGroupStateSummary. Different partitions of the same group may belong to different
//! share coordinator shards.

use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use coordinator_runtime::share_partitions::persister::{
    ShareStateRequest, not_coordinator_error, submit_local,
};
use network::Reply;
use protocol::custom_tagged_fields::{
    KEEP_SHARE_STATE_TAG, LEADER_EPOCH_HISTORY_TAG, SHARE_PROGRESS_TAG,
};
use protocol::messages as m;
use protocol::messages::delete_share_group_state_request::DeleteShareGroupStateRequest;
use protocol::messages::initialize_share_group_state_request::InitializeShareGroupStateRequest;
use protocol::messages::read_share_group_state_request::ReadShareGroupStateRequest;
use protocol::messages::read_share_group_state_summary_request::ReadShareGroupStateSummaryRequest;
use protocol::messages::write_share_group_state_request::WriteShareGroupStateRequest;
use protocol::wire::Response;
use protocol::wire::UnknownTags;
use share_coordinator::coordinator::{InitialState, Reply as CoordinatorReply};
use share_coordinator::{LeaderEpochStarts, SharePartitionKey, StateBatch, StateUpdate};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, Uuid};

/// The per-partition requests, grouped by topic.
type RequestsByTopic = Vec<(Uuid, Vec<(i32, ShareStateRequest)>)>;
/// The result for one partition: the error code, the error message and the share coordinator's reply.
type PartitionOutcome = (i16, Option<Cow<'static, str>>, CoordinatorReply);

/// Submits each partition's request to its share coordinator shard, and responds once all shards have replied.
/// As in Kafka, the response is empty if the request has no group ID. Except for InitializeShareGroupState, the
/// response is also empty if the request lists a topic without partitions (see [`collect_if_valid`]).
fn submit_and_respond<T: 'static, R: Response + 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    requests: RequestsByTopic,
    partition: fn(i32, PartitionOutcome) -> T,
    respond: fn(Vec<(Uuid, Vec<T>)>) -> R,
) -> Reply {
    if group.is_empty() {
        return caller.reply_now(&respond(Vec::new()));
    }
    let group: Arc<str> = group.into();
    let op = |topic: Uuid, (partition, op): (i32, ShareStateRequest)| {
        let key = SharePartitionKey {
            group: Arc::clone(&group),
            topic,
            partition,
        };
        (partition, submit_local(coordinators, &key, &op))
    };
    let waiting: Vec<(Uuid, Vec<_>)> = requests
        .into_iter()
        .map(|(topic, partitions)| {
            (
                topic,
                partitions.into_iter().map(|one| op(topic, one)).collect(),
            )
        })
        .collect();
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let mut results = Vec::with_capacity(waiting.len());
        for (topic, partitions) in waiting {
            let mut partition_results = Vec::with_capacity(partitions.len());
            for (index, reply) in partitions {
                let outcome: Result<CoordinatorReply, ApiError> = match reply {
                    Ok(reply) => reply.await.unwrap_or_else(|_| Err(not_coordinator_error())),
                    Err(error) => Err(error),
                };
                partition_results.push(partition(index, to_partition_outcome(outcome)));
            }
            results.push((topic, partition_results));
        }
        caller.encode_delayed(&respond(results))
    }))
}

fn to_partition_outcome(outcome: Result<CoordinatorReply, ApiError>) -> PartitionOutcome {
    match outcome {
        Ok(reply) => (0, None, reply),
        Err(error) => (
            error.code.code(),
            Some(error.message).filter(|reason| !reason.is_empty()),
            CoordinatorReply::Done,
        ),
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

pub(crate) fn initialize(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &InitializeShareGroupStateRequest<'_>,
) -> Reply {
    use m::initialize_share_group_state_response as r;
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| {
            let replaces_existing = one.unknown_tags.get(KEEP_SHARE_STATE_TAG).is_none();
            let initial = InitialState {
                state_epoch: one.state_epoch,
                start: one.start_offset,
                replaces_existing,
            };
            (one.partition, ShareStateRequest::Initialize(initial))
        });
        (topic.topic_id, partitions.collect())
    });
    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        requests.collect(),
        |partition, (error_code, error_message, _)| r::PartitionResult {
            partition,
            error_code,
            error_message,
            ..Default::default()
        },
        |results| {
            let result = |(topic_id, partitions)| r::InitializeStateResult {
                topic_id,
                partitions,
                ..Default::default()
            };
            let results = results.into_iter().map(result).collect();
            r::InitializeShareGroupStateResponse {
                results,
                ..Default::default()
            }
        },
    )
}

pub(crate) fn read(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ReadShareGroupStateRequest<'_>,
) -> Reply {
    use m::read_share_group_state_response as r;
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| {
            let epochs = LeaderEpochStarts::from_bytes(
                one.unknown_tags
                    .get(LEADER_EPOCH_HISTORY_TAG)
                    .unwrap_or_default(),
            );
            (
                one.partition,
                ShareStateRequest::Read {
                    leader_epoch: one.leader_epoch,
                    epochs,
                },
            )
        });
        (topic.topic_id, partitions.collect())
    });
    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        |partition, (error_code, error_message, reply)| {
            let mut result = r::PartitionResult {
                partition,
                error_code,
                error_message,
                ..Default::default()
            };
            if let CoordinatorReply::Read {
                state_epoch,
                start,
                batches,
            } = reply
            {
                (result.state_epoch, result.start_offset) = (state_epoch, start);
                let batches = batches.into_iter().map(|batch| r::StateBatch {
                    first_offset: batch.first_offset,
                    last_offset: batch.last_offset,
                    delivery_state: batch.state,
                    delivery_count: batch.count,
                    ..Default::default()
                });
                result.state_batches = batches.collect();
            }
            result
        },
        |results| {
            let result = |(topic_id, partitions)| r::ReadStateResult {
                topic_id,
                partitions,
                ..Default::default()
            };
            let results = results.into_iter().map(result).collect();
            r::ReadShareGroupStateResponse {
                results,
                ..Default::default()
            }
        },
    )
}

pub(crate) fn write(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &WriteShareGroupStateRequest<'_>,
) -> Reply {
    use m::write_share_group_state_response as r;
    let requests = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| {
            let batches = one.state_batches.iter().map(|batch| StateBatch {
                first_offset: batch.first_offset,
                last_offset: batch.last_offset,
                state: batch.delivery_state,
                count: batch.delivery_count,
            });
            let written = StateUpdate {
                state_epoch: one.state_epoch,
                leader_epoch: one.leader_epoch,
                start: one.start_offset,
                complete_count: one.delivery_complete_count,
                batches: batches.collect(),
            };
            (one.partition, ShareStateRequest::Write(written))
        });
        (topic.topic_id, partitions.collect())
    });
    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        |partition, (error_code, error_message, _)| r::PartitionResult {
            partition,
            error_code,
            error_message,
            ..Default::default()
        },
        |results| {
            let result = |(topic_id, partitions)| r::WriteStateResult {
                topic_id,
                partitions,
                ..Default::default()
            };
            let results = results.into_iter().map(result).collect();
            r::WriteShareGroupStateResponse {
                results,
                ..Default::default()
            }
        },
    )
}

pub(crate) fn delete(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &DeleteShareGroupStateRequest<'_>,
) -> Reply {
    use m::delete_share_group_state_response as r;
    let requests = request.topics.iter().map(|topic| {
        (
            topic.topic_id,
            topic
                .partitions
                .iter()
                .map(|one| (one.partition, ShareStateRequest::Delete))
                .collect(),
        )
    });
    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        |partition, (error_code, error_message, _)| r::PartitionResult {
            partition,
            error_code,
            error_message,
            ..Default::default()
        },
        |results| {
            let result = |(topic_id, partitions)| r::DeleteStateResult {
                topic_id,
                partitions,
                ..Default::default()
            };
            let results = results.into_iter().map(result).collect();
            r::DeleteShareGroupStateResponse {
                results,
                ..Default::default()
            }
        },
    )
}

/// Returns the kind of summary that a request with these tags asks for.
pub(super) fn summary_request(tags: &UnknownTags) -> ShareStateRequest {
    match tags.get(SHARE_PROGRESS_TAG) {
        Some(_) => ShareStateRequest::Progress,
        None => ShareStateRequest::Summary,
    }
}

pub(crate) fn read_summary(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ReadShareGroupStateSummaryRequest<'_>,
) -> Reply {
    use m::read_share_group_state_summary_response as r;
    let requests = request.topics.iter().map(|topic| {
        (
            topic.topic_id,
            topic
                .partitions
                .iter()
                .map(|one| (one.partition, summary_request(&one.unknown_tags)))
                .collect(),
        )
    });
    submit_and_respond(
        coordinators,
        caller,
        &request.group_id,
        collect_if_valid(requests),
        |partition, (error_code, error_message, reply)| {
            let mut result = r::PartitionResult {
                partition,
                error_code,
                error_message,
                ..Default::default()
            };
            if let CoordinatorReply::Summary(summary) = reply {
                result.state_epoch = summary.state_epoch;
                result.leader_epoch = summary.leader_epoch;
                result.start_offset = summary.start;
                result.delivery_complete_count = summary.complete_count;
            }
            result
        },
        |results| {
            let result = |(topic_id, partitions)| r::ReadStateSummaryResult {
                topic_id,
                partitions,
                ..Default::default()
            };
            let results = results.into_iter().map(result).collect();
            r::ReadShareGroupStateSummaryResponse {
                results,
                ..Default::default()
            }
        },
    )
}

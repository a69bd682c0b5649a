//! The share coordinator APIs used by partition leaders and group coordinators: Initialize, Read, Write and Delete
//! ShareGroupState, and ReadShareGroupStateSummary. Each partition of a group maps to its shard independently.

use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use coordinator_runtime::shares::persister::{Ask, ask_here, gone};
use network::Reply;
use protocol::messages as m;
use protocol::messages::delete_share_group_state_request::DeleteShareGroupStateRequest;
use protocol::messages::initialize_share_group_state_request::InitializeShareGroupStateRequest;
use protocol::messages::read_share_group_state_request::ReadShareGroupStateRequest;
use protocol::messages::read_share_group_state_summary_request::ReadShareGroupStateSummaryRequest;
use protocol::messages::write_share_group_state_request::WriteShareGroupStateRequest;
use protocol::wire::Response;
use share_coordinator::coordinator::{Initial, Reply as Said};
use share_coordinator::{Key, StateBatch, Written};
use std::borrow::Cow;
use std::sync::Arc;
use types::{Refusal, Uuid};

/// The per-partition requests, grouped by topic.
type Asked = Vec<(Uuid, Vec<(i32, Ask)>)>;
/// The error code, the error message and the shard's reply.
type Outcome = (i16, Option<Cow<'static, str>>, Said);

/// Submits each partition's request and responds once all shards have replied. As in Kafka, a request with no group ID
/// gets an empty response. So does one that lists a topic without partitions, except for Initialize (see [`whole`]).
fn answer<T: 'static, R: Response + 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    asked: Asked,
    partition: fn(i32, Outcome) -> T,
    respond: fn(Vec<(Uuid, Vec<T>)>) -> R,
) -> Reply {
    if group.is_empty() {
        return caller.now(&respond(Vec::new()));
    }
    let group: Arc<str> = group.into();
    let ask = |topic: Uuid, (partition, ask): (i32, Ask)| {
        let key = Key { group: Arc::clone(&group), topic, partition };
        (partition, ask_here(coordinators, &key, &ask))
    };
    let waiting: Vec<(Uuid, Vec<_>)> = asked
        .into_iter()
        .map(|(topic, partitions)| (topic, partitions.into_iter().map(|one| ask(topic, one)).collect()))
        .collect();
    let caller = caller.clone();
    Reply::Later(Box::pin(async move {
        let mut results = Vec::with_capacity(waiting.len());
        for (topic, partitions) in waiting {
            let mut said = Vec::with_capacity(partitions.len());
            for (index, answer) in partitions {
                let outcome: Result<Said, Refusal> = match answer {
                    Ok(answer) => answer.await.unwrap_or_else(|_| Err(gone())),
                    Err(refusal) => Err(refusal),
                };
                said.push(partition(index, outcome_of(outcome)));
            }
            results.push((topic, said));
        }
        caller.later(&respond(results))
    }))
}

fn outcome_of(outcome: Result<Said, Refusal>) -> Outcome {
    match outcome {
        Ok(said) => (0, None, said),
        Err(refusal) => (refusal.code.code(), Some(refusal.message).filter(|why| !why.is_empty()), Said::Done),
    }
}

/// Returns the requests, or none if any topic is listed without partitions.
fn whole(asked: impl Iterator<Item = (Uuid, Vec<(i32, Ask)>)>) -> Asked {
    let asked: Asked = asked.collect();
    if asked.iter().any(|(_, partitions)| partitions.is_empty()) { Vec::new() } else { asked }
}

pub(crate) fn initialize(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &InitializeShareGroupStateRequest<'_>,
) -> Reply {
    use m::initialize_share_group_state_response as r;
    let asked = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| {
            (one.partition, Ask::Initialize(Initial { state_epoch: one.state_epoch, start: one.start_offset }))
        });
        (topic.topic_id, partitions.collect())
    });
    answer(
        coordinators,
        caller,
        &request.group_id,
        asked.collect(),
        |partition, (error_code, error_message, _)| r::PartitionResult {
            partition,
            error_code,
            error_message,
            ..Default::default()
        },
        |results| {
            let result =
                |(topic_id, partitions)| r::InitializeStateResult { topic_id, partitions, ..Default::default() };
            let results = results.into_iter().map(result).collect();
            r::InitializeShareGroupStateResponse { results, ..Default::default() }
        },
    )
}

pub(crate) fn read(coordinators: &Coordinators, caller: &Caller, request: &ReadShareGroupStateRequest<'_>) -> Reply {
    use m::read_share_group_state_response as r;
    let asked = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter();
        let partitions = partitions.map(|one| (one.partition, Ask::Read { leader_epoch: one.leader_epoch }));
        (topic.topic_id, partitions.collect())
    });
    answer(
        coordinators,
        caller,
        &request.group_id,
        whole(asked),
        |partition, (error_code, error_message, said)| {
            let mut result = r::PartitionResult { partition, error_code, error_message, ..Default::default() };
            if let Said::Read { state_epoch, start, batches } = said {
                (result.state_epoch, result.start_offset) = (state_epoch, start);
                let batches = batches.into_iter().map(|batch| r::StateBatch {
                    first_offset: batch.first,
                    last_offset: batch.last,
                    delivery_state: batch.state,
                    delivery_count: batch.count,
                    ..Default::default()
                });
                result.state_batches = batches.collect();
            }
            result
        },
        |results| {
            let result = |(topic_id, partitions)| r::ReadStateResult { topic_id, partitions, ..Default::default() };
            let results = results.into_iter().map(result).collect();
            r::ReadShareGroupStateResponse { results, ..Default::default() }
        },
    )
}

pub(crate) fn write(coordinators: &Coordinators, caller: &Caller, request: &WriteShareGroupStateRequest<'_>) -> Reply {
    use m::write_share_group_state_response as r;
    let asked = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| {
            let batches = one.state_batches.iter().map(|batch| StateBatch {
                first: batch.first_offset,
                last: batch.last_offset,
                state: batch.delivery_state,
                count: batch.delivery_count,
            });
            let written = Written {
                state_epoch: one.state_epoch,
                leader_epoch: one.leader_epoch,
                start: one.start_offset,
                complete_count: one.delivery_complete_count,
                batches: batches.collect(),
            };
            (one.partition, Ask::Write(written))
        });
        (topic.topic_id, partitions.collect())
    });
    answer(
        coordinators,
        caller,
        &request.group_id,
        whole(asked),
        |partition, (error_code, error_message, _)| r::PartitionResult {
            partition,
            error_code,
            error_message,
            ..Default::default()
        },
        |results| {
            let result = |(topic_id, partitions)| r::WriteStateResult { topic_id, partitions, ..Default::default() };
            let results = results.into_iter().map(result).collect();
            r::WriteShareGroupStateResponse { results, ..Default::default() }
        },
    )
}

pub(crate) fn delete(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &DeleteShareGroupStateRequest<'_>,
) -> Reply {
    use m::delete_share_group_state_response as r;
    let asked = request
        .topics
        .iter()
        .map(|topic| (topic.topic_id, topic.partitions.iter().map(|one| (one.partition, Ask::Delete)).collect()));
    answer(
        coordinators,
        caller,
        &request.group_id,
        whole(asked),
        |partition, (error_code, error_message, _)| r::PartitionResult {
            partition,
            error_code,
            error_message,
            ..Default::default()
        },
        |results| {
            let result = |(topic_id, partitions)| r::DeleteStateResult { topic_id, partitions, ..Default::default() };
            let results = results.into_iter().map(result).collect();
            r::DeleteShareGroupStateResponse { results, ..Default::default() }
        },
    )
}

pub(crate) fn summary(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ReadShareGroupStateSummaryRequest<'_>,
) -> Reply {
    use m::read_share_group_state_summary_response as r;
    let asked = request
        .topics
        .iter()
        .map(|topic| (topic.topic_id, topic.partitions.iter().map(|one| (one.partition, Ask::Summary)).collect()));
    answer(
        coordinators,
        caller,
        &request.group_id,
        whole(asked),
        |partition, (error_code, error_message, said)| {
            let mut result = r::PartitionResult { partition, error_code, error_message, ..Default::default() };
            if let Said::Summary(summary) = said {
                result.state_epoch = summary.state_epoch;
                result.leader_epoch = summary.leader_epoch;
                result.start_offset = summary.start;
                result.delivery_complete_count = summary.complete_count;
            }
            result
        },
        |results| {
            let result =
                |(topic_id, partitions)| r::ReadStateSummaryResult { topic_id, partitions, ..Default::default() };
            let results = results.into_iter().map(result).collect();
            r::ReadShareGroupStateSummaryResponse { results, ..Default::default() }
        },
    )
}

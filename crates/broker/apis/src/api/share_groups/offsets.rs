//! Share group offsets: DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets. The share
//! coordinator stores a group's state for each partition, and the group coordinator tracks which partitions have such
//! state.

mod end_offsets;

use super::heartbeat::{initialize_states, report_initialized};
use super::share_protocol;
use super::states::summary_request;
use crate::Broker;
use crate::api::groups::{await_submitted_reply, unexpected_reply_error};
use crate::request::caller::Caller;
use crate::request::change_logging;
use authorizer::{Operation, Resource};
use coordinator_core::Effects;
use coordinator_runtime::coordinators::GroupCoordinator;
use coordinator_runtime::share_partitions::persister;
use coordinator_runtime::share_partitions::persister::ShareStateRequest;
use group_coordinator::share::PartitionsByTopicId;
use group_coordinator::{GroupShardState, RequestContext};
use network::Reply;
use protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestTopic,
};
use protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponse, AlterShareGroupOffsetsResponsePartition,
    AlterShareGroupOffsetsResponseTopic,
};
use protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequest;
use protocol::messages::delete_share_group_offsets_response::{
    DeleteShareGroupOffsetsResponse, DeleteShareGroupOffsetsResponseTopic,
};
use protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use protocol::wire::FromApiError;
use share_coordinator::coordinator::Reply as Said;
use share_coordinator::{SharePartitionKey, ShareStateSummary};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, ErrorCode, Uuid};

/// Runs an operation on the group coordinator shard that owns the group.
async fn run_on_group(
    broker: &Broker,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut GroupShardState, RequestContext<'_>, &mut Effects<GroupShardState>),
) -> Result<group_coordinator::Reply, ApiError> {
    let submitted =
        GroupCoordinator::partition_for(&broker.context.image(), group).and_then(|index| {
            broker
                .coordinators
                .groups
                .submit(index, |groups, now, ticket, effects| {
                    decide(groups, caller.group_request_context(now, ticket), effects)
                })
        });
    await_submitted_reply(submitted).await
}

fn check_id(group: &str) -> Result<(), ApiError> {
    if group.is_empty() {
        Err(ApiError::new(
            ErrorCode::InvalidGroupId,
            "the group ID must not be empty",
        ))
    } else {
        Ok(())
    }
}

/// Returns the error's message, unless it is empty.
fn error_message(error: &ApiError) -> Option<Cow<'static, str>> {
    Some(error.message.clone()).filter(|message| !message.is_empty())
}

pub(crate) fn describe(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: DescribeShareGroupOffsetsRequest<'_>,
) -> Reply {
    let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
    Reply::Deferred(Box::pin(async move {
        let mut groups = Vec::with_capacity(request.groups.len());
        for group in request.groups {
            let group_id = group.group_id.clone();
            groups.push(match describe_group(&broker, &caller, group).await {
                Ok(topics) => Group {
                    group_id,
                    topics,
                    ..Group::default()
                },
                Err(error) => {
                    let (error_code, error_message) = (error.code.code(), error_message(&error));
                    Group {
                        group_id,
                        error_code,
                        error_message,
                        ..Group::default()
                    }
                }
            });
        }
        caller.encode_delayed(&DescribeShareGroupOffsetsResponse {
            groups,
            ..DescribeShareGroupOffsetsResponse::default()
        })
    }))
}

async fn describe_group(
    broker: &Arc<Broker>,
    caller: &Caller,
    requested_group: DescribeShareGroupOffsetsRequestGroup<'static>,
) -> Result<Vec<Topic<'static>>, ApiError> {
    let wordless = |error: ApiError| ApiError::new(error.code, "");
    share_protocol(&broker.context.image()).map_err(wordless)?;
    caller
        .check(
            Operation::Describe,
            Resource::group(&requested_group.group_id),
        )
        .map_err(wordless)?;
    let image = broker.context.image();
    let (mut partitions_by_topic, mut others) = (PartitionsByTopicId::new(), Vec::new());
    match requested_group.topics {
        None => {
            let reply = run_on_group(
                broker,
                caller,
                &requested_group.group_id,
                |groups, cx, effects| {
                    groups.list_share_partitions(cx, &requested_group.group_id, effects);
                },
            );
            let group_coordinator::Reply::SharePartitions(known) = reply.await? else {
                return Err(unexpected_reply_error());
            };
            let is_seen = |topic: &(String, _)| {
                caller.is_authorized(Operation::Describe, Resource::topic(&topic.0))
            };
            partitions_by_topic.extend(
                known
                    .into_iter()
                    .filter(|(id, topic)| image.topics().by_id(*id).is_some() && is_seen(topic)),
            );
        }
        Some(topics) => {
            for topic in topics {
                let denied = caller
                    .check(Operation::Describe, Resource::topic(&topic.topic_name))
                    .err();
                match image
                    .topics()
                    .by_name(&topic.topic_name)
                    .filter(|_| denied.is_none())
                {
                    Some(found) => {
                        partitions_by_topic.insert(
                            found.id(),
                            (
                                topic.topic_name.into_owned(),
                                topic.partitions.into_iter().collect(),
                            ),
                        );
                    }
                    None => others.push(unavailable_topic_result(
                        topic.topic_name,
                        &topic.partitions,
                        denied.as_ref(),
                    )),
                }
            }
        }
    }
    let group: Arc<str> = (*requested_group.group_id).into();
    let request = summary_request(&requested_group.unknown_tags);
    let mut summaries: BTreeMap<(Uuid, i32), ShareStateSummary> = BTreeMap::new();
    for (topic, (_, partitions)) in &partitions_by_topic {
        for partition in partitions {
            let key = SharePartitionKey {
                group: Arc::clone(&group),
                topic: *topic,
                partition: *partition,
            };
            match persister::send_with_retry(&broker.coordinators, &key, &request).await {
                Ok(Said::Summary(summary)) => {
                    summaries.insert((*topic, *partition), summary);
                }
                Ok(_) => return Err(unexpected_reply_error()),
                Err(error) => {
                    tracing::warn!(share = %key, %error, "failed to read the state summary of a share group")
                }
            }
        }
    }
    let latest = end_offsets::fetch_latest_offsets(
        &broker.replica_manager,
        caller.timers(),
        &partitions_by_topic,
        |tp| summaries.get(&tp).is_some_and(is_counted),
    )
    .await;
    let topics = partitions_by_topic
        .into_iter()
        .map(|(topic_id, (name, partitions))| {
            let partitions = partitions.into_iter().map(|index| {
                let tp = (topic_id, index);
                describe_partition_offset(index, summaries.get(&tp), latest.get(&tp))
            });
            let (topic_name, partitions) = (Cow::Owned(name), partitions.collect());
            Topic {
                topic_id,
                topic_name,
                partitions,
                ..Topic::default()
            }
        });
    Ok(topics.chain(others).collect())
}

/// Returns whether the summary has enough information to compute the lag.
fn is_counted(summary: &ShareStateSummary) -> bool {
    summary.start >= 0 && summary.complete_count >= 0
}

fn describe_partition_offset(
    index: i32,
    summary: Option<&ShareStateSummary>,
    latest: Option<&Result<i64, ErrorCode>>,
) -> Partition<'static> {
    let nowhere = Partition {
        partition_index: index,
        start_offset: -1,
        lag: -1,
        ..Partition::default()
    };
    let Some(summary) = summary else {
        return nowhere;
    };
    let found = Partition {
        start_offset: summary.start,
        leader_epoch: summary.leader_epoch,
        ..nowhere
    };
    match latest.filter(|_| is_counted(summary)) {
        None => found,
        Some(Ok(end)) => Partition {
            lag: (end - summary.start).saturating_sub(i64::from(summary.complete_count)),
            ..found
        },
        Some(Err(code)) => {
            let (error_code, error_message) = (code.code(), Some(Cow::Borrowed(code.name())));
            Partition {
                partition_index: index,
                error_code,
                error_message,
                ..Partition::default()
            }
        }
    }
}

/// Returns the result for a topic that does not exist or that the caller may not describe.
fn unavailable_topic_result(
    topic_name: Cow<'static, str>,
    partitions: &[i32],
    denied: Option<&ApiError>,
) -> Topic<'static> {
    let partitions = partitions.iter().map(|index| Partition {
        partition_index: *index,
        start_offset: -1,
        lag: -1,
        error_code: denied.map_or(0, |error| error.code.code()),
        error_message: denied.map(|error| Cow::Borrowed(error.code.name())),
        ..Partition::default()
    });
    Topic {
        topic_name,
        topic_id: Uuid::ZERO,
        partitions: partitions.collect(),
        ..Topic::default()
    }
}

pub(crate) fn alter(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterShareGroupOffsetsRequest<'_>,
) -> Reply {
    let checked = share_protocol(&broker.context.quorum.borrow_image())
        .and_then(|()| caller.check(Operation::Read, Resource::group(&request.group_id)))
        .and_then(|()| check_id(&request.group_id));
    if let Err(error) = checked {
        return caller.reply_error(&request, &error);
    }
    let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
    Reply::Deferred(Box::pin(async move {
        let response = alter_offsets(&broker, &caller, request).await;
        caller.encode_delayed(
            &response.unwrap_or_else(|error| AlterShareGroupOffsetsResponse::from_error(&error)),
        )
    }))
}

async fn alter_offsets(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterShareGroupOffsetsRequest<'static>,
) -> Result<AlterShareGroupOffsetsResponse<'static>, ApiError> {
    let (image, mut topics, mut responses) = (broker.context.image(), Vec::new(), Vec::new());
    for topic in request.topics {
        let found = image.topics().by_name(&topic.topic_name);
        let unknown = || {
            ApiError::new(
                ErrorCode::UnknownTopicOrPartition,
                format!("topic {} does not exist", topic.topic_name),
            )
        };
        let checked = caller.check(Operation::Read, Resource::topic(&topic.topic_name));
        let checked = checked.and_then(|()| {
            share_coordinator::check_offsets(topic.partitions.iter().map(|one| one.start_offset))
        });
        match checked.and_then(|()| found.map(drop).ok_or_else(unknown)) {
            Ok(()) => topics.push(topic),
            Err(error) => {
                let partitions = topic
                    .partitions
                    .iter()
                    .map(|one| alter_result(one.partition_index, Some(&error)));
                responses.push(AlterShareGroupOffsetsResponseTopic {
                    partitions: partitions.collect(),
                    topic_id: found.map_or(Uuid::ZERO, metadata::TopicImage::id),
                    topic_name: topic.topic_name,
                    ..AlterShareGroupOffsetsResponseTopic::default()
                });
            }
        }
    }

    if !topics.is_empty() {
        let describe = || describe_start_offsets(&request.group_id, &topics);
        let audit = &caller.authorization().audit;
        audit.record_requested_change(caller, Resource::group(&request.group_id), describe)?;
    }

    let reply = run_on_group(broker, caller, &request.group_id, |groups, cx, effects| {
        groups.alter_share_offsets(cx, &request.group_id, &topics, effects);
    });
    let group_coordinator::Reply::AlterShareOffsets(mut done) = reply.await? else {
        return Err(unexpected_reply_error());
    };
    let group: Arc<str> = (*request.group_id).into();
    if !done.initialize.topics.is_empty() {
        let mut outcomes: [BTreeMap<Uuid, BTreeSet<i32>>; 2] = Default::default();
        for ((topic, index), outcome) in initialize_states(
            broker,
            &caller.with_node_privileges(),
            &group,
            done.initialize,
        )
        .await
        {
            outcomes[usize::from(outcome.is_ok())]
                .entry(topic)
                .or_default()
                .insert(index);
            let Err(error) = outcome else { continue };
            let mut of_topic = done.topics.iter_mut().filter(|one| one.topic_id == topic);
            let partitions = of_topic
                .next()
                .into_iter()
                .flat_map(|one| &mut one.partitions);
            let failed = partitions.filter(|one| one.partition_index == index);
            failed.for_each(|one| *one = alter_result(index, Some(&error)));
        }
        report_initialized(broker, &group, &outcomes);
    }
    responses.extend(done.topics);
    Ok(AlterShareGroupOffsetsResponse {
        responses,
        ..AlterShareGroupOffsetsResponse::default()
    })
}

fn describe_start_offsets(
    group: &str,
    topics: &[AlterShareGroupOffsetsRequestTopic<'_>],
) -> String {
    let offsets = topics.iter().flat_map(|topic| {
        let name = &topic.topic_name;
        let partitions = topic.partitions.iter();
        partitions.map(move |one| format!("{name}-{} to {}", one.partition_index, one.start_offset))
    });

    format!(
        "requested to set the offsets of share group {}: {}",
        telemetry::truncate_and_escape(group),
        change_logging::limit_messages(offsets).join(", ")
    )
}

fn alter_result(
    partition_index: i32,
    error: Option<&ApiError>,
) -> AlterShareGroupOffsetsResponsePartition<'static> {
    AlterShareGroupOffsetsResponsePartition {
        partition_index,
        error_code: error.map_or(0, |error| error.code.code()),
        error_message: error.and_then(error_message),
        ..AlterShareGroupOffsetsResponsePartition::default()
    }
}

pub(crate) fn delete(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: DeleteShareGroupOffsetsRequest<'_>,
) -> Reply {
    let checked = share_protocol(&broker.context.quorum.borrow_image())
        .and_then(|()| caller.check(Operation::Delete, Resource::group(&request.group_id)))
        .and_then(|()| check_id(&request.group_id));
    if let Err(error) = checked {
        return caller.reply_error(&request, &error);
    }
    let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
    Reply::Deferred(Box::pin(async move {
        let response = delete_offsets(&broker, &caller, &request).await;
        caller.encode_delayed(
            &response.unwrap_or_else(|error| DeleteShareGroupOffsetsResponse::from_error(&error)),
        )
    }))
}

async fn delete_offsets(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &DeleteShareGroupOffsetsRequest<'_>,
) -> Result<DeleteShareGroupOffsetsResponse<'static>, ApiError> {
    let (mut topics, mut responses) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        match caller.check(Operation::Read, Resource::topic(&topic.topic_name)) {
            Ok(()) => topics.push(&*topic.topic_name),
            Err(error) => responses.push(topic_deletion_result(
                &topic.topic_name,
                Uuid::ZERO,
                Some(&error),
            )),
        }
    }
    let reply = run_on_group(broker, caller, &request.group_id, |groups, cx, effects| {
        groups.delete_share_offsets(cx, &request.group_id, &topics, effects);
    });
    let group_coordinator::Reply::ShareDeleted(found) = reply.await? else {
        return Err(unexpected_reply_error());
    };
    responses.extend(
        found
            .unknown
            .iter()
            .map(|(name, error)| topic_deletion_result(name, Uuid::ZERO, Some(error))),
    );
    let group: Arc<str> = (*request.group_id).into();
    for (topic, outcome) in delete_group_state(broker, &group, &found.topics).await {
        let name = found.topics.get(&topic).map_or("", |(name, _)| name);
        responses.push(topic_deletion_result(name, topic, outcome.as_ref().err()));
    }
    Ok(DeleteShareGroupOffsetsResponse {
        responses,
        ..DeleteShareGroupOffsetsResponse::default()
    })
}

/// Deletes a share group's state for the given partitions from the share coordinator, and then removes those partitions
/// from the group. Returns the outcome for each topic.
pub(crate) async fn delete_group_state(
    broker: &Arc<Broker>,
    group: &Arc<str>,
    partitions_by_topic: &PartitionsByTopicId,
) -> Vec<(Uuid, Result<(), ApiError>)> {
    let mut outcomes = Vec::with_capacity(partitions_by_topic.len());
    for (topic, (_, partitions)) in partitions_by_topic {
        let mut outcome = Ok(());
        for partition in partitions {
            let key = SharePartitionKey {
                group: Arc::clone(group),
                topic: *topic,
                partition: *partition,
            };
            let deleted =
                persister::send_with_retry(&broker.coordinators, &key, &ShareStateRequest::Delete)
                    .await
                    .map(drop);
            outcome = outcome.and(deleted);
        }
        outcomes.push((*topic, outcome));
    }
    let deleted_ids: Vec<Uuid> = outcomes
        .iter()
        .filter(|(_, outcome)| outcome.is_ok())
        .map(|(topic, _)| *topic)
        .collect();
    if let Ok(index) = GroupCoordinator::partition_for(&broker.context.image(), group).map_err(drop)
        && !deleted_ids.is_empty()
    {
        broker
            .coordinators
            .groups
            .run_operation(index, |groups, now, effects| {
                groups.on_share_state_deleted(now, group, &deleted_ids, effects)
            });
    }
    outcomes
}

fn topic_deletion_result(
    name: &str,
    topic_id: Uuid,
    error: Option<&ApiError>,
) -> DeleteShareGroupOffsetsResponseTopic<'static> {
    DeleteShareGroupOffsetsResponseTopic {
        topic_name: Cow::Owned(name.to_owned()),
        topic_id,
        error_code: error.map_or(0, |error| error.code.code()),
        error_message: error.and_then(error_message),
        ..DeleteShareGroupOffsetsResponseTopic::default()
    }
}

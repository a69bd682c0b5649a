//! Share group offsets: DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets. The share
//! coordinator stores a group's state for each partition, and the group coordinator tracks which partitions have such
//! state.

mod end_offsets;

use super::heartbeat::{initialize_states, report_initialized};
use super::states::summary_request;
use super::{share_partition_key, share_protocol};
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
use metadata::{MetadataImage, TopicImage};
use network::Reply;
use partition::keys::partition_key;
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
    DescribeShareGroupOffsetsRequestTopic,
};
use protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use protocol::wire::FromApiError;
use share_coordinator::ShareStateSummary;
use share_coordinator::coordinator::Reply as ShareCoordinatorReply;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, ErrorCode, TopicIdPartition, Uuid};

/// Runs an operation on the group coordinator shard that owns the group.
async fn run_on_group(
    broker: &Broker,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut GroupShardState, RequestContext<'_>, &mut Effects<GroupShardState>),
) -> Result<group_coordinator::Reply, ApiError> {
    let index = GroupCoordinator::partition_for(&broker.context.image(), group);
    let submitted = index.and_then(|index| {
        broker
            .coordinators
            .groups
            .submit(index, |groups, now, ticket, effects| {
                decide(groups, caller.group_request_context(now, ticket), effects)
            })
    });

    await_submitted_reply(submitted).await
}

/// Checks that share groups are enabled, that the caller may perform `operation` on the group, and that it has an ID.
fn check_group_change(
    broker: &Broker,
    caller: &Caller,
    operation: Operation,
    group: &str,
) -> Result<(), ApiError> {
    share_protocol(&broker.context.quorum.borrow_image())?;
    caller.check(operation, Resource::group(group))?;

    if group.is_empty() {
        return Err(ApiError::new(
            ErrorCode::InvalidGroupId,
            "the group ID must not be empty",
        ));
    }

    Ok(())
}

/// Returns the error's message, unless it is empty.
fn error_message(error: &ApiError) -> Option<Cow<'static, str>> {
    Some(error.message.clone()).filter(|message| !message.is_empty())
}

/// Responds with the start offsets and the lag of each requested group, or with its error.
pub(crate) fn describe(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: DescribeShareGroupOffsetsRequest<'_>,
) -> Reply {
    let broker = Arc::clone(broker);
    let caller = caller.clone();
    let request = request.into_owned();

    Reply::Deferred(Box::pin(async move {
        let mut groups = Vec::with_capacity(request.groups.len());
        for group in request.groups {
            let mut result = Group {
                group_id: group.group_id.clone(),
                ..Group::default()
            };

            match describe_group(&broker, &caller, group).await {
                Ok(topics) => result.topics = topics,
                Err(error) => {
                    result.error_code = error.code.code();
                    result.error_message = error_message(&error);
                }
            }
            groups.push(result);
        }

        caller.encode_delayed(&DescribeShareGroupOffsetsResponse {
            groups,
            ..DescribeShareGroupOffsetsResponse::default()
        })
    }))
}

/// Returns a group's start offset and lag in the requested partitions, or in all of its partitions if none are listed.
async fn describe_group(
    broker: &Arc<Broker>,
    caller: &Caller,
    requested_group: DescribeShareGroupOffsetsRequestGroup<'static>,
) -> Result<Vec<Topic<'static>>, ApiError> {
    let group: Arc<str> = (*requested_group.group_id).into();
    let without_message = |error: ApiError| ApiError::new(error.code, "");
    share_protocol(&broker.context.image()).map_err(without_message)?;
    caller
        .check(Operation::Describe, Resource::group(&group))
        .map_err(without_message)?;

    let image = broker.context.image();
    let (partitions_by_topic, unavailable_topics) = match requested_group.topics {
        Some(topics) => resolve_topics(&image, topics, |name| {
            caller.check(Operation::Describe, Resource::topic(name))
        }),
        None => (
            list_partitions(broker, caller, &image, &group).await?,
            Vec::new(),
        ),
    };

    let request = summary_request(&requested_group.unknown_tags);
    let mut topics =
        describe_partitions(broker, caller, &group, partitions_by_topic, &request).await?;
    topics.extend(unavailable_topics);
    Ok(topics)
}

/// Reads the state of a group's partitions with `request`, and returns their start offsets and lag.
async fn describe_partitions(
    broker: &Broker,
    caller: &Caller,
    group: &Arc<str>,
    partitions_by_topic: PartitionsByTopicId,
    request: &ShareStateRequest,
) -> Result<Vec<Topic<'static>>, ApiError> {
    let summaries = read_summaries(broker, group, &partitions_by_topic, request).await?;
    let latest = end_offsets::fetch_latest_offsets(
        &broker.replica_manager,
        caller.timers(),
        &partitions_by_topic,
        |tp| summaries.get(&tp).is_some_and(can_compute_lag),
    )
    .await;

    let mut topics = Vec::new();
    for (topic_id, (name, indexes)) in partitions_by_topic {
        let partitions = indexes.into_iter().map(|index| {
            let tp = partition_key(topic_id, index);
            describe_partition_offset(index, summaries.get(&tp), latest.get(&tp))
        });

        topics.push(Topic {
            topic_id,
            topic_name: Cow::Owned(name),
            partitions: partitions.collect(),
            ..Topic::default()
        });
    }

    Ok(topics)
}

/// Looks up the requested topics. Returns the partitions to describe, and the results for the topics that do not exist
/// or that `authorize` denies.
fn resolve_topics(
    image: &MetadataImage,
    topics: Vec<DescribeShareGroupOffsetsRequestTopic<'static>>,
    authorize: impl Fn(&str) -> Result<(), ApiError>,
) -> (PartitionsByTopicId, Vec<Topic<'static>>) {
    let mut partitions_by_topic = PartitionsByTopicId::new();
    let mut unavailable_topics = Vec::new();

    for requested in topics {
        let name = requested.topic_name;
        let denial = authorize(&name).err();

        if denial.is_none()
            && let Some(topic) = image.topics().by_name(&name)
        {
            // A request can list a topic more than once.
            let (_, indexes) = partitions_by_topic
                .entry(topic.id())
                .or_insert_with(|| (name.into_owned(), BTreeSet::new()));
            indexes.extend(requested.partitions);
        } else {
            let result = unavailable_topic_result(name, &requested.partitions, denial.as_ref());
            unavailable_topics.push(result);
        }
    }

    (partitions_by_topic, unavailable_topics)
}

/// Returns the partitions for which the group has state, except in deleted topics and those hidden from the caller.
async fn list_partitions(
    broker: &Broker,
    caller: &Caller,
    image: &MetadataImage,
    group: &str,
) -> Result<PartitionsByTopicId, ApiError> {
    let reply = run_on_group(broker, caller, group, |groups, cx, effects| {
        groups.list_share_partitions(cx, group, effects);
    });
    let group_coordinator::Reply::SharePartitions(mut partitions_by_topic) = reply.await? else {
        return Err(unexpected_reply_error());
    };

    partitions_by_topic.retain(|id, (name, _)| {
        let exists = image.topics().by_id(*id).is_some();
        exists && caller.is_authorized(Operation::Describe, Resource::topic(name))
    });

    Ok(partitions_by_topic)
}

/// Reads each partition's state summary from the share coordinator. Omits the partitions for which that fails.
async fn read_summaries(
    broker: &Broker,
    group: &Arc<str>,
    partitions_by_topic: &PartitionsByTopicId,
    request: &ShareStateRequest,
) -> Result<BTreeMap<TopicIdPartition, ShareStateSummary>, ApiError> {
    let mut summaries = BTreeMap::new();

    for (&topic_id, (_, indexes)) in partitions_by_topic {
        for &index in indexes {
            let tp = partition_key(topic_id, index);
            let key = share_partition_key(group, tp);

            match persister::send_with_retry(&broker.coordinators, &key, request).await {
                Ok(ShareCoordinatorReply::Summary(summary)) => {
                    summaries.insert(tp, summary);
                }
                Ok(_) => return Err(unexpected_reply_error()),
                Err(error) => {
                    tracing::warn!(share = %key, %error, "failed to read the state summary of a share group")
                }
            }
        }
    }

    Ok(summaries)
}

/// Returns whether the summary has enough information to compute the lag.
fn can_compute_lag(summary: &ShareStateSummary) -> bool {
    summary.start >= 0 && summary.complete_count >= 0
}

/// Returns one partition's start offset and lag, each of which is -1 if it is unknown. `latest` is the log's latest
/// offset, if it was looked up.
fn describe_partition_offset(
    index: i32,
    summary: Option<&ShareStateSummary>,
    latest: Option<&Result<i64, ErrorCode>>,
) -> Partition<'static> {
    let mut result = Partition {
        partition_index: index,
        start_offset: -1,
        lag: -1,
        ..Partition::default()
    };
    let Some(summary) = summary else {
        return result;
    };

    result.start_offset = summary.start;
    result.leader_epoch = summary.leader_epoch;
    if !can_compute_lag(summary) {
        return result;
    }

    match latest {
        None => result,
        Some(Ok(end)) => Partition {
            // Records after the start offset that are already acknowledged or archived are not lag.
            lag: (end - summary.start).saturating_sub(i64::from(summary.complete_count)),
            ..result
        },
        Some(Err(code)) => Partition {
            partition_index: index,
            error_code: code.code(),
            error_message: Some(Cow::Borrowed(code.name())),
            ..Partition::default()
        },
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

/// Handles AlterShareGroupOffsets.
pub(crate) fn alter(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterShareGroupOffsetsRequest<'_>,
) -> Reply {
    if let Err(error) = check_group_change(broker, caller, Operation::Read, &request.group_id) {
        return caller.reply_error(&request, &error);
    }

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    let request = request.into_owned();
    Reply::Deferred(Box::pin(async move {
        let response = match alter_offsets(&broker, &caller, request).await {
            Ok(response) => response,
            Err(error) => AlterShareGroupOffsetsResponse::from_error(&error),
        };
        caller.encode_delayed(&response)
    }))
}

/// Resets the start offsets: first in the group coordinator, and then in the share coordinator.
async fn alter_offsets(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterShareGroupOffsetsRequest<'static>,
) -> Result<AlterShareGroupOffsetsResponse<'static>, ApiError> {
    let image = broker.context.image();
    let mut topics = Vec::new();
    let mut responses = Vec::new();

    for topic in request.topics {
        match check_topic_to_alter(caller, &image, &topic) {
            Ok(()) => topics.push(topic),
            Err(error) => responses.push(rejected_topic_result(&image, topic, &error)),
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
    let group_coordinator::Reply::AlterShareOffsets(mut altered) = reply.await? else {
        return Err(unexpected_reply_error());
    };

    if !altered.initialize.topics.is_empty() {
        let group: Arc<str> = (*request.group_id).into();
        // The share state topic may have to be created, for which the client needs no permission.
        let node_caller = caller.with_node_privileges();
        let outcomes = initialize_states(broker, &node_caller, &group, altered.initialize).await;

        for (tp, outcome) in &outcomes {
            if let Err(error) = outcome {
                set_partition_error(&mut altered.topics, *tp, error);
            }
        }
        report_initialized(broker, &group, &outcomes);
    }

    responses.extend(altered.topics);
    Ok(AlterShareGroupOffsetsResponse {
        responses,
        ..AlterShareGroupOffsetsResponse::default()
    })
}

/// Checks that the caller may read the topic, that the new offsets are in range, and that the topic exists.
fn check_topic_to_alter(
    caller: &Caller,
    image: &MetadataImage,
    topic: &AlterShareGroupOffsetsRequestTopic<'_>,
) -> Result<(), ApiError> {
    caller.check(Operation::Read, Resource::topic(&topic.topic_name))?;

    let start_offsets = topic
        .partitions
        .iter()
        .map(|partition| partition.start_offset);
    share_coordinator::check_offsets(start_offsets)?;

    if image.topics().by_name(&topic.topic_name).is_none() {
        let reason = format!("topic {} does not exist", topic.topic_name);
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason));
    }

    Ok(())
}

/// Returns a result in which every requested partition of the topic has `error`.
fn rejected_topic_result(
    image: &MetadataImage,
    requested: AlterShareGroupOffsetsRequestTopic<'static>,
    error: &ApiError,
) -> AlterShareGroupOffsetsResponseTopic<'static> {
    // The ID would tell a caller who may not read the topic that it exists.
    let is_denied = error.code == ErrorCode::TopicAuthorizationFailed;
    let topic = image
        .topics()
        .by_name(&requested.topic_name)
        .filter(|_| !is_denied);
    let partitions = requested
        .partitions
        .iter()
        .map(|partition| alter_result(partition.partition_index, Some(error)));

    AlterShareGroupOffsetsResponseTopic {
        partitions: partitions.collect(),
        topic_id: topic.map_or(Uuid::ZERO, TopicImage::id),
        topic_name: requested.topic_name,
        ..AlterShareGroupOffsetsResponseTopic::default()
    }
}

/// Replaces a partition's results in the first entry of its topic with `error`.
fn set_partition_error(
    topics: &mut [AlterShareGroupOffsetsResponseTopic<'static>],
    tp: TopicIdPartition,
    error: &ApiError,
) {
    let Some(topic) = topics
        .iter_mut()
        .find(|topic| topic.topic_id == tp.topic_id)
    else {
        return;
    };

    for result in &mut topic.partitions {
        if result.partition_index == tp.partition.0 {
            *result = alter_result(tp.partition.0, Some(error));
        }
    }
}

/// Describes a request to set start offsets, for the audit log.
fn describe_start_offsets(
    group: &str,
    topics: &[AlterShareGroupOffsetsRequestTopic<'_>],
) -> String {
    let offsets = topics.iter().flat_map(|topic| {
        let name = &topic.topic_name;
        let partitions = topic.partitions.iter();
        partitions.map(move |partition| {
            format!(
                "{name}-{} to {}",
                partition.partition_index, partition.start_offset
            )
        })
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

/// Handles DeleteShareGroupOffsets.
pub(crate) fn delete(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: DeleteShareGroupOffsetsRequest<'_>,
) -> Reply {
    if let Err(error) = check_group_change(broker, caller, Operation::Delete, &request.group_id) {
        return caller.reply_error(&request, &error);
    }

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    let request = request.into_owned();
    Reply::Deferred(Box::pin(async move {
        let response = match delete_offsets(&broker, &caller, &request).await {
            Ok(response) => response,
            Err(error) => DeleteShareGroupOffsetsResponse::from_error(&error),
        };
        caller.encode_delayed(&response)
    }))
}

/// Deletes the group's state for those of the requested topics that the caller may read.
async fn delete_offsets(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &DeleteShareGroupOffsetsRequest<'_>,
) -> Result<DeleteShareGroupOffsetsResponse<'static>, ApiError> {
    let mut topics = Vec::new();
    let mut responses = Vec::new();

    for topic in &request.topics {
        let name = &*topic.topic_name;
        match caller.check(Operation::Read, Resource::topic(name)) {
            Ok(()) => topics.push(name),
            Err(error) => responses.push(topic_deletion_result(name, Uuid::ZERO, Some(&error))),
        }
    }

    let reply = run_on_group(broker, caller, &request.group_id, |groups, cx, effects| {
        groups.delete_share_offsets(cx, &request.group_id, &topics, effects);
    });
    let group_coordinator::Reply::ShareDeleted(deletion) = reply.await? else {
        return Err(unexpected_reply_error());
    };

    for (name, error) in &deletion.unknown {
        responses.push(topic_deletion_result(name, Uuid::ZERO, Some(error)));
    }

    let group: Arc<str> = (*request.group_id).into();
    let outcomes = delete_group_state(broker, &group, &deletion.topics).await;
    for (topic_id, outcome) in outcomes {
        let name = deletion.topics.get(&topic_id).map_or("", |(name, _)| name);
        responses.push(topic_deletion_result(
            name,
            topic_id,
            outcome.as_ref().err(),
        ));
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
    let mut deleted_ids = Vec::new();

    for (&topic_id, (_, indexes)) in partitions_by_topic {
        let outcome = delete_topic_state(broker, group, topic_id, indexes).await;
        if outcome.is_ok() {
            deleted_ids.push(topic_id);
        }
        outcomes.push((topic_id, outcome));
    }

    if !deleted_ids.is_empty()
        && let Ok(index) = GroupCoordinator::partition_for(&broker.context.image(), group)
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

/// Deletes a group's state for these partitions of one topic. Tries every partition, and returns the first error.
async fn delete_topic_state(
    broker: &Broker,
    group: &Arc<str>,
    topic_id: Uuid,
    indexes: &BTreeSet<i32>,
) -> Result<(), ApiError> {
    let mut outcome = Ok(());
    for &index in indexes {
        let key = share_partition_key(group, partition_key(topic_id, index));
        let reply =
            persister::send_with_retry(&broker.coordinators, &key, &ShareStateRequest::Delete)
                .await;
        outcome = outcome.and(reply.map(drop));
    }

    outcome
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

#[cfg(test)]
mod tests {
    use super::*;
    use metadata::MetadataChanges;
    use protocol::messages::topic_record::TopicRecord;
    use protocol::metadata_record::MetadataRecord;

    fn image_with_topic() -> MetadataImage {
        let record = MetadataRecord::Topic(TopicRecord {
            name: "t".into(),
            topic_id: Uuid(7),
            ..TopicRecord::default()
        });
        let mut image = MetadataImage::default();
        image.apply(&record, &mut MetadataChanges::default());
        image
    }

    #[test]
    fn topic_listed_twice_keeps_all_its_partitions() {
        let entry = |partition| DescribeShareGroupOffsetsRequestTopic {
            topic_name: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        };

        let (partitions_by_topic, _) =
            resolve_topics(&image_with_topic(), vec![entry(0), entry(1)], |_| Ok(()));

        let (_, indexes) = &partitions_by_topic[&Uuid(7)];
        assert_eq!(*indexes, BTreeSet::from([0, 1]));
    }
}

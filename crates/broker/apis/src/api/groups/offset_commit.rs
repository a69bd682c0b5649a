//! OffsetCommit (KIP-211, KIP-320, KIP-345, KIP-848; by topic id since version 10).

use super::{group_indexes, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use crate::request::change_logging;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use metadata::MetadataImage;
use network::Reply;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use std::borrow::Cow;
use types::{ErrorCode, Uuid};

/// The first version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 10;

pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    mut request: OffsetCommitRequest<'_>,
) -> Reply {
    if let Err(error) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
        return caller.reply_error(&request, &error);
    }
    let mut unknown = Vec::new();
    let requested = std::mem::take(&mut request.topics);
    request.topics = filter_valid_topics(
        caller,
        &coordinators.context.image(),
        caller.version() >= TOPIC_IDS_MIN_VERSION,
        requested,
        &mut unknown,
    );
    if request.topics.is_empty() {
        return caller.reply_now(&OffsetCommitResponse {
            topics: merge_by_topic(unknown),
            ..OffsetCommitResponse::default()
        });
    }
    // An offset reset is a commit by a client that is not a member of the group.
    if request.generation_id_or_member_epoch < 0 {
        let group = Resource::group(&request.group_id);
        let audit = &caller.authorization().audit;

        if let Err(error) =
            audit.record_requested_change(caller, group, || describe_offsets(&request))
        {
            unknown.extend(with_error_code(
                topic_responses(&request.topics),
                error.code,
            ));
            return caller.reply_now(&OffsetCommitResponse {
                topics: merge_by_topic(unknown),
                ..OffsetCommitResponse::default()
            });
        }
    }
    let failed_topics = topic_responses(&request.topics);
    let request = &request;
    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.commit_offsets(cx, request, effects),
        move |outcome| {
            let mut topics = unknown;
            match outcome {
                Ok(group_coordinator::Reply::OffsetCommit(response)) => {
                    topics.extend(response.topics)
                }
                Ok(_) => topics.extend(with_error_code(
                    failed_topics,
                    unexpected_reply_error().code,
                )),
                Err(error) => topics.extend(with_error_code(failed_topics, error.code)),
            }
            OffsetCommitResponse {
                topics: merge_by_topic(topics),
                ..OffsetCommitResponse::default()
            }
        },
    )
}

fn describe_offsets(request: &OffsetCommitRequest<'_>) -> String {
    let offsets = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|one| {
            format!(
                "{}-{} to {}",
                topic.name, one.partition_index, one.committed_offset
            )
        })
    });
    let group = telemetry::truncate_and_escape(&request.group_id);
    format!(
        "requested to set the offsets of group {group}: {}",
        change_logging::limit_messages(offsets).join(", ")
    )
}

/// Returns the topic partitions that exist and that the caller may read, with both the topic name and ID filled in. For
/// each partition that is missing or unauthorized, adds an error result to `unknown`.
pub(super) fn filter_valid_topics<'a>(
    caller: &Caller,
    image: &MetadataImage,
    by_id: bool,
    requested: Vec<OffsetCommitRequestTopic<'a>>,
    unknown: &mut Vec<OffsetCommitResponseTopic<'static>>,
) -> Vec<OffsetCommitRequestTopic<'a>> {
    let mut known = Vec::with_capacity(requested.len());
    for mut topic in requested {
        let found = if by_id {
            image.topics().by_id(topic.topic_id)
        } else {
            image.topics().by_name(&topic.name)
        };
        let name = found.map_or(&*topic.name, |found| found.name());
        if (found.is_some() || !by_id)
            && caller
                .check(Operation::Read, Resource::topic(name))
                .is_err()
        {
            let code = ErrorCode::TopicAuthorizationFailed;
            unknown.push(topic_response(
                &topic.name,
                topic.topic_id,
                &topic.partitions,
                code,
            ));
            continue;
        }
        let Some(found) = found else {
            let code = if by_id {
                ErrorCode::UnknownTopicId
            } else {
                ErrorCode::UnknownTopicOrPartition
            };
            unknown.push(topic_response(
                &topic.name,
                topic.topic_id,
                &topic.partitions,
                code,
            ));
            continue;
        };
        topic.topic_id = found.id();
        topic.name = Cow::Owned(found.name().to_string());
        let (exist, missing): (Vec<_>, Vec<_>) = std::mem::take(&mut topic.partitions)
            .into_iter()
            .partition(|partition| found.partition(partition.partition_index).is_some());
        if !missing.is_empty() {
            unknown.push(topic_response(
                &topic.name,
                topic.topic_id,
                &missing,
                ErrorCode::UnknownTopicOrPartition,
            ));
        }
        if !exist.is_empty() {
            topic.partitions = exist;
            known.push(topic);
        }
    }
    known
}

fn topic_response(
    name: &str,
    topic_id: Uuid,
    partitions: &[OffsetCommitRequestPartition<'_>],
    code: ErrorCode,
) -> OffsetCommitResponseTopic<'static> {
    let partitions = partitions
        .iter()
        .map(|partition| OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: code.code(),
            ..OffsetCommitResponsePartition::default()
        });
    OffsetCommitResponseTopic {
        name: Cow::Owned(name.to_owned()),
        topic_id,
        partitions: partitions.collect(),
        ..OffsetCommitResponseTopic::default()
    }
}

pub(super) fn topic_responses(
    topics: &[OffsetCommitRequestTopic<'_>],
) -> Vec<OffsetCommitResponseTopic<'static>> {
    topics
        .iter()
        .map(|topic| {
            topic_response(
                &topic.name,
                topic.topic_id,
                &topic.partitions,
                ErrorCode::None,
            )
        })
        .collect()
}

pub(super) fn with_error_code(
    mut topics: Vec<OffsetCommitResponseTopic<'static>>,
    code: ErrorCode,
) -> Vec<OffsetCommitResponseTopic<'static>> {
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    partitions.for_each(|partition| partition.error_code = code.code());
    topics
}

/// Merges the results so that each topic appears once, even if only some of its partitions exist.
pub(super) fn merge_by_topic(
    topics: Vec<OffsetCommitResponseTopic<'static>>,
) -> Vec<OffsetCommitResponseTopic<'static>> {
    let indexes = group_indexes(topics.iter().map(|topic| (&*topic.name, topic.topic_id)));
    let mut merged: Vec<OffsetCommitResponseTopic<'static>> = Vec::new();
    for (topic, index) in topics.into_iter().zip(indexes) {
        match merged.get_mut(index) {
            Some(known) => known.partitions.extend(topic.partitions),
            None => merged.push(topic),
        }
    }
    merged
}

//! OffsetCommit (KIP-211, KIP-320, KIP-345, KIP-848; by topic id since version 10).

use super::{group_indexes, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use crate::request::change_logging;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use metadata::{MetadataImage, TopicImage};
use network::Reply;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use std::borrow::Cow;
use types::{ApiError, ErrorCode, Uuid};

/// The first version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 10;

/// Commits the offsets of the partitions that exist and that the caller may read, and rejects the others.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    mut request: OffsetCommitRequest<'_>,
) -> Reply {
    if let Err(error) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
        return caller.reply_error(&request, &error);
    }

    let by_id = caller.version() >= TOPIC_IDS_MIN_VERSION;
    let mut rejected = remove_invalid_partitions(
        caller,
        &coordinators.context.image(),
        by_id,
        &mut request.topics,
    );
    if request.topics.is_empty() {
        return caller.reply_now(&build_response(rejected));
    }

    let accepted = topic_responses(&request.topics);

    // An offset reset is a commit by a client that is not a member of the group.
    let is_reset = request.generation_id_or_member_epoch < 0;
    if is_reset && let Err(error) = audit_offset_reset(caller, &request) {
        rejected.extend(with_error_code(accepted, error.code));
        return caller.reply_now(&build_response(rejected));
    }

    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.commit_offsets(cx, &request, effects),
        move |outcome| {
            let commit_results = match outcome {
                Ok(group_coordinator::Reply::OffsetCommit(response)) => response.topics,
                Ok(_) => with_error_code(accepted, unexpected_reply_error().code),
                Err(error) => with_error_code(accepted, error.code),
            };

            let mut topics = rejected;
            topics.extend(commit_results);
            build_response(topics)
        },
    )
}

fn build_response(
    topics: Vec<OffsetCommitResponseTopic<'static>>,
) -> OffsetCommitResponse<'static> {
    OffsetCommitResponse {
        topics: merge_by_topic(topics),
        ..OffsetCommitResponse::default()
    }
}

/// Records an offset reset in the audit log. Fails if the log has no room for it.
fn audit_offset_reset(caller: &Caller, request: &OffsetCommitRequest<'_>) -> Result<(), ApiError> {
    let group = Resource::group(&request.group_id);
    let audit = &caller.authorization().audit;

    audit.record_requested_change(caller, group, || describe_offsets(request))
}

fn describe_offsets(request: &OffsetCommitRequest<'_>) -> String {
    let offsets = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            format!("{}-{index} to {}", topic.name, partition.committed_offset)
        })
    });

    let group = telemetry::truncate_and_escape(&request.group_id);
    format!(
        "requested to set the offsets of group {group}: {}",
        change_logging::limit_messages(offsets).join(", ")
    )
}

/// Removes the partitions that do not exist or that the caller may not read from `topics`, and returns their errors.
/// The request identifies topics by ID if `by_id` is set. Both the name and the ID are filled in for those that remain.
pub(super) fn remove_invalid_partitions(
    caller: &Caller,
    image: &MetadataImage,
    by_id: bool,
    topics: &mut Vec<OffsetCommitRequestTopic<'_>>,
) -> Vec<OffsetCommitResponseTopic<'static>> {
    let mut rejected = Vec::new();

    let requested = std::mem::replace(topics, Vec::with_capacity(topics.len()));
    for mut topic in requested {
        let topic_image = match find_readable_topic(caller, image, by_id, &topic) {
            Ok(topic_image) => topic_image,
            Err(code) => {
                rejected.push(topic_response(
                    &topic.name,
                    topic.topic_id,
                    &topic.partitions,
                    code,
                ));
                continue;
            }
        };
        topic.topic_id = topic_image.id();
        topic.name = Cow::Owned(topic_image.name().to_string());

        let (existing, missing): (Vec<_>, Vec<_>) = std::mem::take(&mut topic.partitions)
            .into_iter()
            .partition(|partition| topic_image.partition(partition.partition_index).is_some());

        if !missing.is_empty() {
            let code = ErrorCode::UnknownTopicOrPartition;
            rejected.push(topic_response(&topic.name, topic.topic_id, &missing, code));
        }
        if !existing.is_empty() {
            topic.partitions = existing;
            topics.push(topic);
        }
    }

    rejected
}

/// Looks up a topic by ID or by name, and checks that the caller may read it.
fn find_readable_topic<'a>(
    caller: &Caller,
    image: &'a MetadataImage,
    by_id: bool,
    topic: &OffsetCommitRequestTopic<'_>,
) -> Result<&'a TopicImage, ErrorCode> {
    if by_id {
        let Some(topic_image) = image.topics().by_id(topic.topic_id) else {
            return Err(ErrorCode::UnknownTopicId);
        };
        authorize_read(caller, topic_image.name())?;
        return Ok(topic_image);
    }

    // Authorize first, so that the error does not reveal whether the topic exists.
    authorize_read(caller, &topic.name)?;
    image
        .topics()
        .by_name(&topic.name)
        .ok_or(ErrorCode::UnknownTopicOrPartition)
}

fn authorize_read(caller: &Caller, topic: &str) -> Result<(), ErrorCode> {
    caller
        .check(Operation::Read, Resource::topic(topic))
        .map_err(|_| ErrorCode::TopicAuthorizationFailed)
}

/// Returns a topic's response with the same `code` for all `partitions`.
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
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = code.code();
    }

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
            Some(first) => first.partitions.extend(topic.partitions),
            None => merged.push(topic),
        }
    }

    merged
}

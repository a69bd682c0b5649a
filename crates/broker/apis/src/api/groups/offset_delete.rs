//! OffsetDelete (KIP-496).

use super::{check_group_access, group_indexes, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use metadata::MetadataImage;
use network::Reply;
use protocol::messages::offset_delete_request::{OffsetDeleteRequest, OffsetDeleteRequestTopic};
use protocol::messages::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use protocol::wire::FromApiError;
use std::borrow::Cow;
use types::ErrorCode;

/// Deletes a group's offsets for the partitions that exist and that the caller may read, and rejects the others.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    mut request: OffsetDeleteRequest<'_>,
) -> Reply {
    if let Err(error) = check_group_access(caller, Operation::Delete, &request.group_id) {
        return caller.reply_error(&request, &error);
    }

    let image = coordinators.context.image();
    let mut rejected = Vec::new();
    for topic in &mut request.topics {
        let partitions = remove_invalid_partitions(caller, &image, topic);
        if !partitions.is_empty() {
            let name = Cow::Owned(topic.name.to_string());
            rejected.push(OffsetDeleteResponseTopic { name, partitions });
        }
    }
    request.topics.retain(|topic| !topic.partitions.is_empty());

    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.delete_offsets(cx, &request, effects),
        move |outcome| match outcome {
            Ok(group_coordinator::Reply::OffsetDelete(mut response)) => {
                response.topics.extend(rejected);
                response.topics = merge_by_topic(response.topics);
                response
            }
            Ok(_) => OffsetDeleteResponse::from_error(&unexpected_reply_error()),
            Err(error) => OffsetDeleteResponse::from_error(&error),
        },
    )
}

/// Removes the partitions that do not exist from `topic`, or all of them if the caller may not read it. Returns the
/// errors of the removed partitions.
fn remove_invalid_partitions(
    caller: &Caller,
    image: &MetadataImage,
    topic: &mut OffsetDeleteRequestTopic<'_>,
) -> Vec<OffsetDeleteResponsePartition> {
    let (removed, code) = match caller.check(Operation::Read, Resource::topic(&topic.name)) {
        Err(error) => (std::mem::take(&mut topic.partitions), error.code),
        Ok(()) => {
            let topic_image = image.topics().by_name(&topic.name);
            let exists = |index| topic_image.is_some_and(|topic| topic.partition(index).is_some());

            let missing = topic
                .partitions
                .extract_if(.., |partition| !exists(partition.partition_index));
            (missing.collect(), ErrorCode::UnknownTopicOrPartition)
        }
    };

    removed
        .iter()
        .map(|partition| OffsetDeleteResponsePartition {
            partition_index: partition.partition_index,
            error_code: code.code(),
        })
        .collect()
}

/// Merges the results so that each topic appears once, even if only some of its partitions exist.
fn merge_by_topic(
    topics: Vec<OffsetDeleteResponseTopic<'static>>,
) -> Vec<OffsetDeleteResponseTopic<'static>> {
    let indexes = group_indexes(topics.iter().map(|topic| &*topic.name));

    let mut merged: Vec<OffsetDeleteResponseTopic<'static>> = Vec::new();
    for (topic, index) in topics.into_iter().zip(indexes) {
        match merged.get_mut(index) {
            Some(first) => first.partitions.extend(topic.partitions),
            None => merged.push(topic),
        }
    }

    merged
}

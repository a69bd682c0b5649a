//! OffsetDelete (KIP-496).

use super::{group_indexes, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::offset_delete_request::OffsetDeleteRequest;
use protocol::messages::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use protocol::wire::FromApiError;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    mut request: OffsetDeleteRequest<'_>,
) -> Reply {
    if request.group_id.is_empty() {
        return caller.reply_error(
            &request,
            &ApiError::new(ErrorCode::InvalidGroupId, "the group ID must not be empty"),
        );
    }
    if let Err(error) = caller.check(Operation::Delete, Resource::group(&request.group_id)) {
        return caller.reply_error(&request, &error);
    }
    let image = coordinators.context.image();
    let mut unknown: Vec<OffsetDeleteResponseTopic<'static>> = Vec::new();
    request.topics.retain_mut(|topic| {
        let denied = caller
            .check(Operation::Read, Resource::topic(&topic.name))
            .err();
        let found = image
            .topics()
            .by_name(&topic.name)
            .filter(|_| denied.is_none());
        let error_code = denied
            .map_or(ErrorCode::UnknownTopicOrPartition, |error| error.code)
            .code();
        let exists = |index: i32| found.is_some_and(|found| found.partition(index).is_some());
        let missing = topic
            .partitions
            .iter()
            .filter(|partition| !exists(partition.partition_index));
        let missing: Vec<OffsetDeleteResponsePartition> = missing
            .map(|partition| OffsetDeleteResponsePartition {
                partition_index: partition.partition_index,
                error_code,
            })
            .collect();
        if !missing.is_empty() {
            unknown.push(OffsetDeleteResponseTopic {
                name: Cow::Owned(topic.name.to_string()),
                partitions: missing,
            });
        }
        topic
            .partitions
            .retain(|partition| exists(partition.partition_index));
        !topic.partitions.is_empty()
    });
    let request = &request;
    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.delete_offsets(cx, request, effects),
        move |outcome| match outcome {
            Ok(group_coordinator::Reply::OffsetDelete(mut response)) => {
                response.topics.extend(unknown);
                OffsetDeleteResponse {
                    topics: merge_by_topic(response.topics),
                    ..response
                }
            }
            Ok(_) => OffsetDeleteResponse::from_error(&unexpected_reply_error()),
            Err(error) => OffsetDeleteResponse::from_error(&error),
        },
    )
}

/// Merges the results so that each topic appears once, even if only some of its partitions exist.
fn merge_by_topic(
    topics: Vec<OffsetDeleteResponseTopic<'static>>,
) -> Vec<OffsetDeleteResponseTopic<'static>> {
    let indexes = group_indexes(topics.iter().map(|topic| &*topic.name));
    let mut merged: Vec<OffsetDeleteResponseTopic<'static>> = Vec::new();
    for (topic, index) in topics.into_iter().zip(indexes) {
        match merged.get_mut(index) {
            Some(known) => known.partitions.extend(topic.partitions),
            None => merged.push(topic),
        }
    }
    merged
}

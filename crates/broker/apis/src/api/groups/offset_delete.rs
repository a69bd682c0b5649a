//! OffsetDelete (KIP-496).

use super::{ask_group, mismatch, places};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::offset_delete_request::OffsetDeleteRequest;
use protocol::messages::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use protocol::wire::Refusing;
use std::borrow::Cow;
use types::{ErrorCode, Refusal};

pub(crate) fn handle(coordinators: &Coordinators, caller: &Caller, mut request: OffsetDeleteRequest<'_>) -> Reply {
    if request.group_id.is_empty() {
        return caller.refuse(&request, &Refusal::new(ErrorCode::InvalidGroupId, "a group has a name"));
    }
    if let Err(refusal) = caller.check(Operation::Delete, Resource::group(&request.group_id)) {
        return caller.refuse(&request, &refusal);
    }
    let image = coordinators.context.image();
    let mut unknown: Vec<OffsetDeleteResponseTopic<'static>> = Vec::new();
    request.topics.retain_mut(|topic| {
        let denied = caller.check(Operation::Read, Resource::topic(&topic.name)).err();
        let found = image.topics().by_name(&topic.name).filter(|_| denied.is_none());
        let error_code = denied.map_or(ErrorCode::UnknownTopicOrPartition, |refusal| refusal.code).code();
        let exists = |index: i32| found.is_some_and(|found| found.partition(index).is_some());
        let missing = topic.partitions.iter().filter(|partition| !exists(partition.partition_index));
        let missing: Vec<OffsetDeleteResponsePartition> = missing
            .map(|partition| OffsetDeleteResponsePartition { partition_index: partition.partition_index, error_code })
            .collect();
        if !missing.is_empty() {
            unknown.push(OffsetDeleteResponseTopic { name: Cow::Owned(topic.name.to_string()), partitions: missing });
        }
        topic.partitions.retain(|partition| exists(partition.partition_index));
        !topic.partitions.is_empty()
    });
    let request = &request;
    ask_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.delete_offsets(cx, request, effects),
        move |outcome| match outcome {
            Ok(group_coordinator::Reply::OffsetDelete(mut response)) => {
                response.topics.extend(unknown);
                OffsetDeleteResponse { topics: merged(response.topics), ..response }
            }
            Ok(_) => OffsetDeleteResponse::refusing(&mismatch()),
            Err(refusal) => OffsetDeleteResponse::refusing(&refusal),
        },
    )
}

/// Merges the results so that each topic appears once, even if only some of its partitions exist.
fn merged(topics: Vec<OffsetDeleteResponseTopic<'static>>) -> Vec<OffsetDeleteResponseTopic<'static>> {
    let places = places(topics.iter().map(|topic| &*topic.name));
    let mut merged: Vec<OffsetDeleteResponseTopic<'static>> = Vec::new();
    for (topic, place) in topics.into_iter().zip(places) {
        match merged.get_mut(place) {
            Some(known) => known.partitions.extend(topic.partitions),
            None => merged.push(topic),
        }
    }
    merged
}

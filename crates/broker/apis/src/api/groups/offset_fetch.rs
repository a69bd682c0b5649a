//! OffsetFetch (KIP-447, KIP-709, KIP-848; by topic ID since version 10).
//! Consumers request stable offsets before they start reading. The coordinator answers such a request only after
//! confirming that no other broker has taken over as coordinator.

use super::{ShardResult, await_submitted_reply, unexpected_reply_error};
use crate::request::caller::Caller;
use crate::request::leadership_check;
use crate::request::leadership_check::LeaderEpochSnapshot;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{CoordinatorStateMachine, GroupCoordinator, ReplyReceiver};
use group_coordinator::GroupShardState;
use metadata::MetadataImage;
use network::Reply;
use protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, ErrorCode, Uuid};

/// The first version that supports multiple groups per request (KIP-709).
const BATCHED_MIN_VERSION: i16 = 8;
/// The first version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 10;
/// The first version with a top-level error code.
const TOP_LEVEL_ERROR_MIN_VERSION: i16 = 2;

/// The pending offset fetch for one of the groups in the request.
struct PendingGroupFetch {
    group_id: String,
    /// The requested topics and partitions. If the response version has no top-level error code, an error for the group
    /// is reported on each of these partitions instead.
    topics: Vec<OffsetFetchResponseTopics<'static>>,
    /// The results for unknown topic IDs and for topics that the caller may not describe.
    unknown: Vec<OffsetFetchResponseTopics<'static>>,
    reply: Result<ReplyReceiver<GroupShardState>, ApiError>,
    /// The leader epoch of the offsets partition. If set, this node must confirm that it is still the leader in that
    /// epoch before responding.
    leadership: Option<LeaderEpochSnapshot>,
}

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: OffsetFetchRequest<'_>,
) -> Reply {
    let (require_stable, version) = (request.require_stable, caller.version());
    let requested: Vec<PendingGroupFetch> = requested_groups(version, request)
        .into_iter()
        .map(|group| submit_fetch(coordinators, caller, group, require_stable))
        .collect();
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let claimed = requested.iter().filter_map(|one| one.leadership).collect();
        let confirmed = leadership_check::confirm_leadership(
            &coordinators.replica_manager,
            caller.timers(),
            claimed,
        )
        .await;
        let mut groups = Vec::with_capacity(requested.len());
        for PendingGroupFetch {
            group_id,
            topics,
            unknown,
            reply,
            leadership,
        } in requested
        {
            let mut outcome = await_submitted_reply(reply).await;
            if leadership.is_some_and(|claimed| !confirmed.contains(&claimed)) {
                outcome = Err(ApiError::new(
                    ErrorCode::NotCoordinator,
                    "this node could not confirm that it is still the group coordinator",
                ));
            }
            let fetches_all = topics.is_empty() && unknown.is_empty();
            let mut group = group_response(
                &coordinators.context.image(),
                version,
                group_id,
                topics,
                unknown,
                outcome,
            );
            if fetches_all {
                group.topics.retain(|topic| {
                    caller.is_authorized(Operation::Describe, Resource::topic(&topic.name))
                });
            }
            groups.push(group);
        }
        caller.encode_delayed(&build_response(version, groups))
    }))
}

/// Returns the requested groups. Older request versions name a single group in top-level fields, which are converted to
/// a list with one entry.
fn requested_groups(
    version: i16,
    request: OffsetFetchRequest<'_>,
) -> Vec<OffsetFetchRequestGroup<'_>> {
    if version >= BATCHED_MIN_VERSION {
        return request.groups;
    }
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..OffsetFetchRequestTopics::default()
        });
        topics.collect()
    });
    vec![OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics,
        ..OffsetFetchRequestGroup::default()
    }]
}

fn submit_fetch(
    coordinators: &Coordinators,
    caller: &Caller,
    mut group: OffsetFetchRequestGroup<'_>,
    require_stable: bool,
) -> PendingGroupFetch {
    let image = coordinators.context.image();
    let mut unknown = Vec::new();
    if caller.version() >= TOPIC_IDS_MIN_VERSION
        && let Some(topics) = &mut group.topics
    {
        topics.retain_mut(|topic| match image.topics().by_id(topic.topic_id) {
            Some(found) => {
                topic.name = Cow::Owned(found.name().to_string());
                true
            }
            None => {
                unknown.push(topic_error(topic, ErrorCode::UnknownTopicId));
                false
            }
        });
    }
    let topics = group
        .topics
        .iter()
        .flatten()
        .map(|topic| topic_error(topic, ErrorCode::None))
        .collect();
    if let Some(requested) = &mut group.topics {
        requested.retain(|topic| {
            match caller.check(Operation::Describe, Resource::topic(&topic.name)) {
                Ok(()) => true,
                Err(error) => {
                    unknown.push(topic_error(topic, error.code));
                    false
                }
            }
        });
    }
    let group_id = group.group_id.to_string();
    let group = &group;
    let allowed = caller.check(Operation::Describe, Resource::group(&group_id));
    let shard = allowed.and_then(|()| GroupCoordinator::partition_for(&image, &group_id));
    let leadership = match shard {
        Ok(index) if require_stable => {
            LeaderEpochSnapshot::from_image(&image, GroupShardState::TOPIC, index)
        }
        _ => None,
    };
    let reply = shard.and_then(|index| {
        coordinators
            .groups
            .submit(index, |groups, now, ticket, effects| {
                groups.fetch_offsets(
                    caller.group_request_context(now, ticket),
                    group,
                    require_stable,
                    effects,
                );
            })
    });
    PendingGroupFetch {
        group_id,
        topics,
        unknown,
        reply,
        leadership,
    }
}

fn topic_error(
    topic: &OffsetFetchRequestTopics<'_>,
    code: ErrorCode,
) -> OffsetFetchResponseTopics<'static> {
    let partitions = topic
        .partition_indexes
        .iter()
        .map(|index| OffsetFetchResponsePartitions {
            partition_index: *index,
            committed_offset: -1,
            metadata: Some(Cow::Borrowed("")),
            error_code: code.code(),
            ..OffsetFetchResponsePartitions::default()
        });
    OffsetFetchResponseTopics {
        name: Cow::Owned(topic.name.to_string()),
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
        ..OffsetFetchResponseTopics::default()
    }
}

fn group_response(
    image: &MetadataImage,
    version: i16,
    group_id: String,
    requested: Vec<OffsetFetchResponseTopics<'static>>,
    unknown: Vec<OffsetFetchResponseTopics<'static>>,
    outcome: ShardResult,
) -> OffsetFetchResponseGroup<'static> {
    let mut response = match outcome {
        Ok(group_coordinator::Reply::OffsetFetch(response)) if response.error_code == 0 => response,
        Ok(group_coordinator::Reply::OffsetFetch(response)) => {
            return group_error_response(version, group_id, requested, response.error_code);
        }
        Ok(_) => {
            return group_error_response(
                version,
                group_id,
                requested,
                unexpected_reply_error().code.code(),
            );
        }
        Err(error) => return group_error_response(version, group_id, requested, error.code.code()),
    };
    if version >= TOPIC_IDS_MIN_VERSION {
        // Fill in the topic IDs that are missing because the topics were not requested by ID. Topics that have been
        // deleted no longer have an ID and are omitted.
        response.topics.retain_mut(|topic| {
            if topic.topic_id == Uuid::ZERO {
                topic.topic_id = image
                    .topics()
                    .by_name(&topic.name)
                    .map_or(Uuid::ZERO, metadata::TopicImage::id);
            }
            topic.topic_id != Uuid::ZERO
        });
    }
    response.topics.extend(unknown);
    response
}

fn group_error_response(
    version: i16,
    group_id: String,
    mut requested: Vec<OffsetFetchResponseTopics<'static>>,
    error_code: i16,
) -> OffsetFetchResponseGroup<'static> {
    if version >= TOP_LEVEL_ERROR_MIN_VERSION {
        requested.clear();
    }
    let partitions = requested.iter_mut().flat_map(|topic| &mut topic.partitions);
    partitions.for_each(|partition| partition.error_code = error_code);
    OffsetFetchResponseGroup {
        group_id: Cow::Owned(group_id),
        topics: requested,
        error_code,
        ..OffsetFetchResponseGroup::default()
    }
}

fn build_response(
    version: i16,
    mut groups: Vec<OffsetFetchResponseGroup<'static>>,
) -> OffsetFetchResponse<'static> {
    if version >= BATCHED_MIN_VERSION {
        return OffsetFetchResponse {
            groups,
            ..OffsetFetchResponse::default()
        };
    }
    let group = groups.pop().unwrap_or_default();
    let topics = group.topics.into_iter().map(|topic| {
        let partitions =
            topic
                .partitions
                .into_iter()
                .map(|partition| OffsetFetchResponsePartition {
                    partition_index: partition.partition_index,
                    committed_offset: partition.committed_offset,
                    committed_leader_epoch: partition.committed_leader_epoch,
                    metadata: partition.metadata,
                    error_code: partition.error_code,
                    ..OffsetFetchResponsePartition::default()
                });
        OffsetFetchResponseTopic {
            name: topic.name,
            partitions: partitions.collect(),
            ..OffsetFetchResponseTopic::default()
        }
    });
    OffsetFetchResponse {
        topics: topics.collect(),
        error_code: group.error_code,
        ..OffsetFetchResponse::default()
    }
}

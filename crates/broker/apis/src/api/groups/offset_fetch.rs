//! OffsetFetch (KIP-447, KIP-709, KIP-848; by topic ID since version 10).
//! Consumers request stable offsets before they start reading. The coordinator answers such a request only after
//! confirming that no other broker has taken over as coordinator.

use super::{ShardResult, await_submitted_reply, unexpected_reply_error};
use crate::request::caller::Caller;
use crate::request::leadership_check::{LeaderEpochSnapshot, confirm_leadership};
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{CoordinatorStateMachine, GroupCoordinator, ReplyReceiver};
use group_coordinator::GroupShardState;
use metadata::MetadataImage;
use network::Reply;
use protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode, Offset, Uuid};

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
    requested: Vec<OffsetFetchResponseTopics<'static>>,
    /// The results for unknown topic IDs and for topics that the caller may not describe.
    rejected: Vec<OffsetFetchResponseTopics<'static>>,
    reply: Result<ReplyReceiver<GroupShardState>, ApiError>,
    /// The leader epoch of the offsets partition. If set, this node must confirm that it is still the leader in that
    /// epoch before responding.
    leadership: Option<LeaderEpochSnapshot>,
}

/// Fetches the committed offsets of each requested group from its coordinator shard.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: OffsetFetchRequest<'_>,
) -> Reply {
    let version = caller.version();
    let require_stable = request.require_stable;

    let fetches: Vec<PendingGroupFetch> = requested_groups(version, request)
        .into_iter()
        .map(|group| submit_fetch(coordinators, caller, group, require_stable))
        .collect();

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let claimed = fetches
            .iter()
            .filter_map(|fetch| fetch.leadership)
            .collect();
        let confirmed =
            confirm_leadership(&coordinators.replica_manager, caller.timers(), claimed).await;

        let mut groups = Vec::with_capacity(fetches.len());
        for fetch in fetches {
            groups.push(complete_fetch(&coordinators, &caller, fetch, &confirmed).await);
        }

        caller.encode_delayed(&build_response(version, groups))
    }))
}

/// Waits for the offsets of one group and builds its response. `confirmed` holds the leader epochs in which this node
/// has confirmed that it is still the coordinator.
async fn complete_fetch(
    coordinators: &Coordinators,
    caller: &Caller,
    fetch: PendingGroupFetch,
    confirmed: &BTreeSet<LeaderEpochSnapshot>,
) -> OffsetFetchResponseGroup<'static> {
    let version = caller.version();
    let fetches_all_topics = fetch.requested.is_empty() && fetch.rejected.is_empty();

    let mut outcome = await_submitted_reply(fetch.reply).await;
    if let Some(leadership) = fetch.leadership
        && !confirmed.contains(&leadership)
    {
        let reason = "this node could not confirm that it is still the group coordinator";
        outcome = Err(ApiError::new(ErrorCode::NotCoordinator, reason));
    }

    let mut group = match fetched_offsets(outcome) {
        Ok(group) => group,
        Err(error_code) => {
            return group_error_response(version, fetch.group_id, fetch.requested, error_code);
        }
    };

    if version >= TOPIC_IDS_MIN_VERSION {
        fill_in_topic_ids(&coordinators.context.image(), &mut group.topics);
    }

    // Topics that the request names were authorized before the fetch.
    if fetches_all_topics {
        group
            .topics
            .retain(|topic| caller.can_describe(&topic.name));
    }

    group.topics.extend(fetch.rejected);
    group
}

/// Returns the requested groups. Older request versions name a single group in top-level fields, which are converted to
/// a list with one entry.
fn requested_groups<'a>(
    version: i16,
    request: OffsetFetchRequest<'a>,
) -> Vec<OffsetFetchRequestGroup<'a>> {
    if version >= BATCHED_MIN_VERSION {
        return request.groups;
    }

    let to_batched_topic = |topic: OffsetFetchRequestTopic<'a>| OffsetFetchRequestTopics {
        name: topic.name,
        partition_indexes: topic.partition_indexes,
        ..OffsetFetchRequestTopics::default()
    };
    let topics = request
        .topics
        .map(|topics| topics.into_iter().map(to_batched_topic).collect());

    vec![OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics,
        ..OffsetFetchRequestGroup::default()
    }]
}

/// Authorizes the fetch for one group, and submits it to the group's coordinator shard without the rejected topics.
fn submit_fetch(
    coordinators: &Coordinators,
    caller: &Caller,
    mut group: OffsetFetchRequestGroup<'_>,
    require_stable: bool,
) -> PendingGroupFetch {
    let image = coordinators.context.image();

    let (requested, rejected) = match &mut group.topics {
        Some(topics) => screen_topics(caller, &image, topics),
        None => Default::default(),
    };

    let group_id = group.group_id.to_string();
    let shard = caller
        .check(Operation::Describe, Resource::group(&group_id))
        .and_then(|()| GroupCoordinator::partition_for(&image, &group_id));

    // Consumers request stable offsets before they start reading. A coordinator that has been replaced without
    // noticing would give them stale ones, so its leadership must be confirmed.
    let leadership = match shard {
        Ok(index) if require_stable => {
            LeaderEpochSnapshot::from_image(&image, GroupShardState::TOPIC, index)
        }
        _ => None,
    };

    let reply = shard.and_then(|index| {
        coordinators
            .groups
            .submit(index, |groups, now, request_id, effects| {
                let cx = caller.group_request_context(now, request_id);
                groups.fetch_offsets(cx, &group, require_stable, effects);
            })
    });

    PendingGroupFetch {
        group_id,
        requested,
        rejected,
        reply,
        leadership,
    }
}

/// Removes the topics that have an unknown ID or that the caller may not describe. Returns an entry without offsets
/// for each topic whose name is known, and the errors of the removed topics.
fn screen_topics(
    caller: &Caller,
    image: &MetadataImage,
    topics: &mut Vec<OffsetFetchRequestTopics<'_>>,
) -> (
    Vec<OffsetFetchResponseTopics<'static>>,
    Vec<OffsetFetchResponseTopics<'static>>,
) {
    let mut rejected = Vec::new();
    if caller.version() >= TOPIC_IDS_MIN_VERSION {
        rejected.extend(resolve_topic_ids(image, topics));
    }

    let requested = topics
        .iter()
        .map(|topic| topic_error(topic, ErrorCode::None))
        .collect();
    rejected.extend(remove_unauthorized(caller, topics));

    (requested, rejected)
}

/// Fills in the name of each topic from its ID. Removes the topics with unknown IDs, and returns their errors.
fn resolve_topic_ids(
    image: &MetadataImage,
    topics: &mut Vec<OffsetFetchRequestTopics<'_>>,
) -> Vec<OffsetFetchResponseTopics<'static>> {
    let mut errors = Vec::new();

    topics.retain_mut(|topic| match image.topics().by_id(topic.topic_id) {
        Some(topic_image) => {
            topic.name = Cow::Owned(topic_image.name().to_string());
            true
        }
        None => {
            errors.push(topic_error(topic, ErrorCode::UnknownTopicId));
            false
        }
    });

    errors
}

/// Removes the topics that the caller may not describe, and returns their errors.
fn remove_unauthorized(
    caller: &Caller,
    topics: &mut Vec<OffsetFetchRequestTopics<'_>>,
) -> Vec<OffsetFetchResponseTopics<'static>> {
    let mut errors = Vec::new();

    topics.retain(
        |topic| match caller.check(Operation::Describe, Resource::topic(&topic.name)) {
            Ok(()) => true,
            Err(error) => {
                errors.push(topic_error(topic, error.code));
                false
            }
        },
    );

    errors
}

/// Returns a topic's response with `code` and no offset for each requested partition.
fn topic_error(
    topic: &OffsetFetchRequestTopics<'_>,
    code: ErrorCode,
) -> OffsetFetchResponseTopics<'static> {
    let partitions = topic
        .partition_indexes
        .iter()
        .map(|index| OffsetFetchResponsePartitions {
            partition_index: *index,
            committed_offset: Offset::NONE.0,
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

/// Returns the offsets in a shard's reply, or the error code for the group.
fn fetched_offsets(outcome: ShardResult) -> Result<OffsetFetchResponseGroup<'static>, i16> {
    let group = match outcome {
        Ok(group_coordinator::Reply::OffsetFetch(group)) => group,
        Ok(_) => return Err(unexpected_reply_error().code.code()),
        Err(error) => return Err(error.code.code()),
    };

    if group.error_code != ErrorCode::None.code() {
        return Err(group.error_code);
    }
    Ok(group)
}

/// Fills in the topic IDs that are missing because the topics were not requested by ID.
fn fill_in_topic_ids(image: &MetadataImage, topics: &mut Vec<OffsetFetchResponseTopics<'static>>) {
    for topic in topics.iter_mut() {
        if topic.topic_id == Uuid::ZERO
            && let Some(topic_image) = image.topics().by_name(&topic.name)
        {
            topic.topic_id = topic_image.id();
        }
    }

    // Topics that have been deleted no longer have an ID and are omitted.
    topics.retain(|topic| topic.topic_id != Uuid::ZERO);
}

/// Builds the response for a group that failed. Versions without a top-level error code repeat the error for each
/// `requested` partition.
fn group_error_response(
    version: i16,
    group_id: String,
    mut requested: Vec<OffsetFetchResponseTopics<'static>>,
    error_code: i16,
) -> OffsetFetchResponseGroup<'static> {
    if version >= TOP_LEVEL_ERROR_MIN_VERSION {
        requested.clear();
    }
    for partition in requested.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = error_code;
    }

    OffsetFetchResponseGroup {
        group_id: Cow::Owned(group_id),
        topics: requested,
        error_code,
        ..OffsetFetchResponseGroup::default()
    }
}

/// Builds the response. Versions that fetch a single group have its result in top-level fields.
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
    OffsetFetchResponse {
        topics: group
            .topics
            .into_iter()
            .map(to_single_group_topic)
            .collect(),
        error_code: group.error_code,
        ..OffsetFetchResponse::default()
    }
}

/// Converts a topic's offsets to the format of the versions that fetch a single group.
fn to_single_group_topic(
    topic: OffsetFetchResponseTopics<'static>,
) -> OffsetFetchResponseTopic<'static> {
    let partitions = topic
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
}

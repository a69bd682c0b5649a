//! OffsetForLeaderEpoch (KIP-101, KIP-320): returns the end offset of a leader epoch in this node's log. A client or
//! follower uses it to find the offset at which it diverged from the leader.

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use partition::ReplicaManager;
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use std::borrow::Cow;
use types::{ApiError, LeaderEpoch, Offset};

/// Responds with the end offset of the requested leader epoch in each partition.
pub(crate) fn handle(
    manager: &ReplicaManager,
    caller: &Caller,
    request: &OffsetForLeaderEpochRequest<'_>,
) -> Reply {
    // Followers also use this API, so a caller with CLUSTER_ACTION may query any topic.
    let is_node = caller.is_authorized(Operation::ClusterAction, Resource::CLUSTER);

    let topics = request.topics.iter().map(|topic| {
        let authorize = || {
            if is_node {
                return Ok(());
            }
            caller.check(Operation::Describe, Resource::topic(&topic.topic))
        };

        topic_result(manager, topic, authorize)
    });

    caller.reply_now(&OffsetForLeaderEpochResponse {
        topics: topics.collect(),
        ..OffsetForLeaderEpochResponse::default()
    })
}

/// Looks up the epoch's end offset in each requested partition for which `authorize` succeeds.
fn topic_result<'r>(
    manager: &ReplicaManager,
    topic: &'r OffsetForLeaderTopic<'_>,
    authorize: impl Fn() -> Result<(), ApiError>,
) -> OffsetForLeaderTopicResult<'r> {
    let partitions = topic.partitions.iter().map(|requested| {
        let lookup =
            authorize().and_then(|()| find_epoch_end_offset(manager, &topic.topic, requested));
        epoch_end_offset(requested, lookup)
    });

    OffsetForLeaderTopicResult {
        topic: Cow::Borrowed(&topic.topic),
        partitions: partitions.collect(),
        ..OffsetForLeaderTopicResult::default()
    }
}

fn find_epoch_end_offset(
    manager: &ReplicaManager,
    topic: &str,
    requested: &OffsetForLeaderPartition,
) -> Result<Option<(LeaderEpoch, Offset)>, ApiError> {
    let partition = manager.partition_by_name(topic, requested.partition)?;
    partition.epoch_end(
        LeaderEpoch(requested.current_leader_epoch),
        LeaderEpoch(requested.leader_epoch),
    )
}

/// Converts the result of one partition's lookup to its response entry. An unknown epoch is not an error.
fn epoch_end_offset(
    requested: &OffsetForLeaderPartition,
    lookup: Result<Option<(LeaderEpoch, Offset)>, ApiError>,
) -> EpochEndOffset {
    let blank = EpochEndOffset {
        partition: requested.partition,
        ..EpochEndOffset::default()
    };

    match lookup {
        Ok(Some((epoch, end))) => EpochEndOffset {
            leader_epoch: epoch.0,
            end_offset: end.0,
            ..blank
        },
        Ok(None) => blank,
        Err(error) => EpochEndOffset {
            error_code: error.code.code(),
            ..blank
        },
    }
}

//! OffsetForLeaderEpoch (KIP-101, KIP-320): the end offset of an epoch in this log, from which a client or follower
//! finds where it diverged.

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use partition::ReplicaManager;
use protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderEpochRequest, OffsetForLeaderPartition};
use protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use std::borrow::Cow;
use types::{LeaderEpoch, Offset, Refusal};

pub(crate) fn handle(manager: &ReplicaManager, caller: &Caller, request: &OffsetForLeaderEpochRequest<'_>) -> Reply {
    // Followers use this API too, for any topic.
    let is_node = caller.may(Operation::ClusterAction, Resource::CLUSTER);
    let check = |topic: &str| match is_node {
        true => Ok(()),
        false => caller.check(Operation::Describe, Resource::topic(topic)),
    };
    let find = |topic: &str, asked| check(topic).and_then(|()| find(manager, topic, asked));
    let topics = request.topics.iter().map(|topic| OffsetForLeaderTopicResult {
        topic: Cow::Borrowed(&topic.topic),
        partitions: topic.partitions.iter().map(|asked| answer(asked, find(&topic.topic, asked))).collect(),
        ..OffsetForLeaderTopicResult::default()
    });
    caller.now(&OffsetForLeaderEpochResponse { topics: topics.collect(), ..OffsetForLeaderEpochResponse::default() })
}

fn find(
    manager: &ReplicaManager,
    topic: &str,
    asked: &OffsetForLeaderPartition,
) -> Result<Option<(LeaderEpoch, Offset)>, Refusal> {
    let partition = manager.partition_by_name(topic, asked.partition)?;
    partition.epoch_end(LeaderEpoch(asked.current_leader_epoch), LeaderEpoch(asked.leader_epoch))
}

fn answer(asked: &OffsetForLeaderPartition, found: Result<Option<(LeaderEpoch, Offset)>, Refusal>) -> EpochEndOffset {
    let blank = EpochEndOffset { partition: asked.partition, ..EpochEndOffset::default() };
    match found {
        Ok(Some((epoch, end))) => EpochEndOffset { leader_epoch: epoch.0, end_offset: end.0, ..blank },
        Ok(None) => blank,
        Err(refusal) => EpochEndOffset { error_code: refusal.code.code(), ..blank },
    }
}

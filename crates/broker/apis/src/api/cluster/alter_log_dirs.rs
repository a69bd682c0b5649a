//! AlterReplicaLogDirs (KIP-113): moves replicas between the log directories of this node. The response only confirms
//! that a move has started; DescribeLogDirs reports its progress.

use crate::request::caller::Caller;
use network::Reply;
use partition::{ReplicaManager, has_short_name};
use protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDirsRequest;
use protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsResponse,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, Refusal, TopicPartition};

pub(crate) fn handle(manager: &ReplicaManager, caller: &Caller, request: &AlterReplicaLogDirsRequest<'_>) -> Reply {
    // A topic may be listed under several directories but appears once in the response.
    let mut results: BTreeMap<&str, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let partitions = topic.partitions.iter().map(|index| {
                let begun = begin(manager, &dir.path, &topic.name, *index).inspect_err(|refusal| {
                    tracing::info!(topic = %telemetry::shown(&topic.name), index, %refusal, "a replica is not moved");
                });
                AlterReplicaLogDirPartitionResult {
                    partition_index: *index,
                    error_code: begun.map_or_else(|refusal| refusal.code, |()| ErrorCode::None).code(),
                    ..AlterReplicaLogDirPartitionResult::default()
                }
            });
            results.entry(&topic.name).or_default().extend(partitions);
        }
    }
    let results = results.into_iter().map(|(name, partitions)| AlterReplicaLogDirTopicResult {
        topic_name: Cow::Owned(name.to_owned()),
        partitions,
        ..AlterReplicaLogDirTopicResult::default()
    });
    caller.now(&AlterReplicaLogDirsResponse { results: results.collect(), ..AlterReplicaLogDirsResponse::default() })
}

fn begin(manager: &ReplicaManager, path: &str, topic: &str, index: i32) -> Result<(), Refusal> {
    let tp = TopicPartition::new(topic, index);
    if !has_short_name(&tp) {
        let why = "topic name is too long: the future replica's directory name would exceed 255 bytes";
        return Err(Refusal::new(ErrorCode::InvalidTopicException, why));
    }
    let to = manager.partitions.dir_at(path).ok_or_else(|| {
        let why = format!("{} is not listed in log.dirs", telemetry::shown(path));
        Refusal::new(ErrorCode::LogDirNotFound, why)
    })?;
    if manager.log_dirs[to].is_offline() {
        return Err(Refusal::new(ErrorCode::KafkaStorageError, format!("{path} is offline")));
    }
    let partition = manager.partition_by_name(topic, index).inspect_err(|refusal| {
        // `kafka-reassign-partitions` specifies a replica's log directory before this node hosts the replica.
        if refusal.code == ErrorCode::NotLeaderOrFollower {
            manager.partitions.prefer(tp.clone(), to);
        }
    })?;
    if manager.log_dirs[partition.dir()].is_offline() {
        return Err(Refusal::new(ErrorCode::KafkaStorageError, "the replica is in an offline log dir"));
    }
    if partition.is_tiered() {
        let why = "replicas of topics with tiered storage cannot be moved between log dirs";
        return Err(Refusal::new(ErrorCode::InvalidRequest, why));
    }
    let id = manager.context.image().topics().by_name(topic).map(metadata::TopicImage::id);
    let id = id.ok_or_else(|| Refusal::new(ErrorCode::UnknownTopicOrPartition, "the topic was deleted"))?;
    manager.partitions.want_move((id, index), &partition, to);
    Ok(())
}

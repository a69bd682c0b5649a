//! AlterReplicaLogDirs (KIP-113): moves replicas between the log directories of this node. The response only confirms
//! that a move has started; DescribeLogDirs reports its progress.

use crate::request::caller::Caller;
use network::Reply;
use partition::{ReplicaManager, future_dir_name_fits};
use protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDirsRequest;
use protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsResponse,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ApiError, ErrorCode, TopicPartition};

pub(crate) fn handle(
    manager: &ReplicaManager,
    caller: &Caller,
    request: &AlterReplicaLogDirsRequest<'_>,
) -> Reply {
    // A topic may be listed under several directories but appears once in the response.
    let mut results: BTreeMap<&str, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let partitions = topic.partitions.iter().map(|index| {
                let started = start_replica_move(manager, &dir.path, &topic.name, *index).inspect_err(|error| {
                    tracing::info!(topic = %telemetry::truncate_and_escape(&topic.name), index, %error, "failed to move a replica to another log directory");
                });
                AlterReplicaLogDirPartitionResult {
                    partition_index: *index,
                    error_code: started.map_or_else(|error| error.code, |()| ErrorCode::None).code(),
                    ..AlterReplicaLogDirPartitionResult::default()
                }
            });
            results.entry(&topic.name).or_default().extend(partitions);
        }
    }
    let results = results
        .into_iter()
        .map(|(name, partitions)| AlterReplicaLogDirTopicResult {
            topic_name: Cow::Owned(name.to_owned()),
            partitions,
            ..AlterReplicaLogDirTopicResult::default()
        });
    caller.reply_now(&AlterReplicaLogDirsResponse {
        results: results.collect(),
        ..AlterReplicaLogDirsResponse::default()
    })
}

fn start_replica_move(
    manager: &ReplicaManager,
    path: &str,
    topic: &str,
    index: i32,
) -> Result<(), ApiError> {
    let tp = TopicPartition::new(topic, index);
    if !future_dir_name_fits(&tp) {
        let reason =
            "topic name is too long: the future replica's directory name would exceed 255 bytes";
        return Err(ApiError::new(ErrorCode::InvalidTopicException, reason));
    }
    let to = manager.partitions.dir_index_by_path(path).ok_or_else(|| {
        let reason = format!(
            "{} is not listed in log.dirs",
            telemetry::truncate_and_escape(path)
        );
        ApiError::new(ErrorCode::LogDirNotFound, reason)
    })?;
    if manager.log_dirs[to].is_offline() {
        return Err(ApiError::new(
            ErrorCode::KafkaStorageError,
            format!("log directory {path} is offline"),
        ));
    }
    let partition = manager
        .partition_by_name(topic, index)
        .inspect_err(|error| {
            // Remember the requested log directory for later, because `kafka-reassign-partitions` sends this request
            // before this node hosts the replica.
            if error.code == ErrorCode::NotLeaderOrFollower {
                manager.partitions.set_preferred_dir(tp.clone(), to);
            }
        })?;
    if manager.log_dirs[partition.log_dir_index()].is_offline() {
        return Err(ApiError::new(
            ErrorCode::KafkaStorageError,
            "the replica is in an offline log dir",
        ));
    }
    if partition.is_tiered() {
        let reason = "replicas of topics with tiered storage cannot be moved between log dirs";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }
    let id = manager
        .context
        .image()
        .topics()
        .by_name(topic)
        .map(metadata::TopicImage::id);
    let id = id.ok_or_else(|| {
        ApiError::new(ErrorCode::UnknownTopicOrPartition, "the topic was deleted")
    })?;
    manager.partitions.request_move((id, index), &partition, to);
    Ok(())
}

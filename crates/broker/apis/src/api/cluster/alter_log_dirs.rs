//! AlterReplicaLogDirs (KIP-113): moves replicas between the log directories of this node. The response only confirms
//! that a move has started; DescribeLogDirs reports its progress.

use crate::request::caller::Caller;
use network::Reply;
use partition::keys::partition_key;
use partition::{ReplicaManager, future_dir_name_fits};
use protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDirsRequest;
use protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsResponse,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ApiError, ErrorCode, TopicPartition};

/// Starts each requested move, and responds with one error code per partition.
pub(crate) fn handle(
    manager: &ReplicaManager,
    caller: &Caller,
    request: &AlterReplicaLogDirsRequest<'_>,
) -> Reply {
    // A topic may be listed under several directories but appears once in the response.
    let mut results: BTreeMap<&str, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();

    for dir in &request.dirs {
        for topic in &dir.topics {
            let partitions = results.entry(&topic.name).or_default();
            for &index in &topic.partitions {
                partitions.push(alter_replica_dir(manager, &dir.path, &topic.name, index));
            }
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

/// Starts one move, and logs the reason for a failure, because the response has only the error code.
fn alter_replica_dir(
    manager: &ReplicaManager,
    path: &str,
    topic: &str,
    index: i32,
) -> AlterReplicaLogDirPartitionResult {
    let code = match start_replica_move(manager, path, topic, index) {
        Ok(()) => ErrorCode::None,
        Err(error) => {
            tracing::info!(
                topic = %telemetry::truncate_and_escape(topic),
                index,
                %error,
                "failed to move a replica to another log directory"
            );
            error.code
        }
    };

    AlterReplicaLogDirPartitionResult {
        partition_index: index,
        error_code: code.code(),
        ..AlterReplicaLogDirPartitionResult::default()
    }
}

/// Starts moving this node's replica of a partition to the log directory at `path`.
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

    let Some(target_dir) = manager.partitions.dir_index_by_path(path) else {
        let reason = format!(
            "{} is not listed in log.dirs",
            telemetry::truncate_and_escape(path)
        );
        return Err(ApiError::new(ErrorCode::LogDirNotFound, reason));
    };
    if manager.log_dirs[target_dir].is_offline() {
        let reason = format!("log directory {path} is offline");
        return Err(ApiError::new(ErrorCode::KafkaStorageError, reason));
    }

    // Naming the replica's current directory cancels a move, which must be possible in a cordoned directory too.
    let lookup = manager.partition_by_name(topic, index);
    let is_current_dir = lookup
        .as_ref()
        .is_ok_and(|partition| partition.log_dir_index() == target_dir);
    if !is_current_dir && is_cordoned(manager, target_dir) {
        let reason = format!("log directory {path} is listed in cordoned.log.dirs");
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
    }

    let partition = match lookup {
        Ok(partition) => partition,
        Err(error) if error.code == ErrorCode::NotLeaderOrFollower => {
            // Remember the requested log directory for later, because `kafka-reassign-partitions` sends this request
            // before this node hosts the replica.
            manager.partitions.set_preferred_dir(tp, target_dir);
            return Err(error);
        }
        Err(error) => return Err(error),
    };

    if manager.log_dirs[partition.log_dir_index()].is_offline() {
        let reason = "the replica is in an offline log dir";
        return Err(ApiError::new(ErrorCode::KafkaStorageError, reason));
    }
    if partition.is_tiered() {
        let reason = "replicas of topics with tiered storage cannot be moved between log dirs";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    let image = manager.context.image();
    let Some(topic_id) = image.topics().by_name(topic).map(metadata::TopicImage::id) else {
        let reason = "the topic was deleted";
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason));
    };

    manager
        .partitions
        .request_move(partition_key(topic_id, index), &partition, target_dir);
    Ok(())
}

fn is_cordoned(manager: &ReplicaManager, dir_index: usize) -> bool {
    let directory_id = manager.log_dirs[dir_index].dir.meta().directory_id;
    directory_id.is_some_and(|id| manager.cordoned_dirs().contains(&id))
}

//! DescribeLogDirs (KIP-113, KIP-827): the contents and free space of each log directory.

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use partition::ReplicaManager;
use partition::partition::Partition;
use protocol::custom_tagged_fields::{REPLICA_STATUS_TAG, UNCLEANABLE_PARTITION_TAG};
use protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use protocol::replica_status::ReplicaStatus;
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, TopicPartition};

pub(crate) fn handle(manager: &ReplicaManager, caller: &Caller, request: &DescribeLogDirsRequest<'_>) -> Reply {
    if let Err(error) = caller.check(Operation::Describe, Resource::CLUSTER) {
        // Older response versions have no top-level error code. As in Kafka, an unauthorized client that uses one of
        // them gets an empty list of log directories.
        return caller.reply_error(request, &error);
    }
    let requested: Option<BTreeSet<(&str, i32)>> = request
        .topics
        .as_ref()
        .map(|topics| topics.iter().flat_map(|t| t.partitions.iter().map(|index| (&*t.topic, *index))).collect());
    let (cordoned, statuses) = (manager.cordoned_dirs(), requested_statuses(manager, request));
    let results = manager.log_dirs.iter().enumerate().map(|(at, dir)| {
        let log_dir = Cow::Owned(dir.dir.path().display().to_string());
        if dir.is_offline() {
            let error_code = ErrorCode::KafkaStorageError.code();
            return DescribeLogDirsResult { error_code, log_dir, ..DescribeLogDirsResult::default() };
        }
        let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
        for partition in manager.partitions.in_dir(at) {
            let index = partition.tp.partition.0;
            if requested.as_ref().is_some_and(|requested| !requested.contains(&(&*partition.tp.topic, index))) {
                continue;
            }
            topics.entry(partition.tp.topic.to_string()).or_default().push(DescribeLogDirsPartition {
                partition_index: index,
                partition_size: i64::try_from(partition.size_bytes()).unwrap_or(i64::MAX),
                offset_lag: 0,
                is_future_key: false,
                unknown_tags: partition_tags(&partition, statuses.as_ref()),
            });
        }
        for future in manager.partitions.future_logs_in(at) {
            let index = future.tp.partition.0;
            if requested.as_ref().is_some_and(|requested| !requested.contains(&(&*future.tp.topic, index))) {
                continue;
            }
            topics.entry(future.tp.topic.to_string()).or_default().push(DescribeLogDirsPartition {
                partition_index: index,
                partition_size: i64::try_from(future.bytes).unwrap_or(i64::MAX),
                offset_lag: future.lag,
                is_future_key: true,
                ..DescribeLogDirsPartition::default()
            });
        }
        let space = dir.disk_space();
        DescribeLogDirsResult {
            log_dir,
            topics: topics
                .into_iter()
                .map(|(name, partitions)| DescribeLogDirsTopic {
                    name: Cow::Owned(name),
                    partitions,
                    ..DescribeLogDirsTopic::default()
                })
                .collect(),
            total_bytes: space.map_or(-1, |space| i64::try_from(space.total_bytes).unwrap_or(i64::MAX)),
            usable_bytes: space.map_or(-1, |space| i64::try_from(space.usable_bytes).unwrap_or(i64::MAX)),
            is_cordoned: dir.dir.meta().directory_id.is_some_and(|id| cordoned.contains(&id)),
            ..DescribeLogDirsResult::default()
        }
    });
    caller.reply_now(&DescribeLogDirsResponse { results: results.collect(), ..DescribeLogDirsResponse::default() })
}

/// Returns the status of each out-of-sync follower, or `None` if the request does not ask for it.
fn requested_statuses(
    manager: &ReplicaManager,
    request: &DescribeLogDirsRequest<'_>,
) -> Option<BTreeMap<TopicPartition, ReplicaStatus>> {
    request.unknown_tags.get(REPLICA_STATUS_TAG)?;
    Some(replica_fetcher::follower_statuses(manager).into_iter().map(|one| (one.tp, one.status)).collect())
}

fn partition_tags(partition: &Partition, statuses: Option<&BTreeMap<TopicPartition, ReplicaStatus>>) -> UnknownTags {
    let mut tags = UnknownTags::default();
    if partition.is_uncleanable() {
        tags.push(UNCLEANABLE_PARTITION_TAG, Vec::new());
    }
    if let Some(statuses) = statuses {
        tags.push(REPLICA_STATUS_TAG, statuses.get(&partition.tp).unwrap_or(&ReplicaStatus::caught_up()).encode());
    }
    tags
}

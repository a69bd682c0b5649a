//! DescribeLogDirs (KIP-113, KIP-827): the contents and free space of each log directory.

use crate::Broker;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use metadata::DemotionReason;
use network::Reply;
use partition::ReplicaManager;
use protocol::custom_tagged_fields::{
    CERTIFICATE_EXPIRY_TAG, FULL_LOG_DIR_TAG, REFUSED_SECURITY_CHANGE_TAG, REPLICA_STATUS_TAG,
    SLOW_LOG_DIR_TAG, STALLED_LOG_DIR_TAG, UNCLEANABLE_PARTITION_TAG,
};
use protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use protocol::replica_status::{ReplicaCondition, ReplicaStatus};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, TopicPartition};

pub(crate) fn handle(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeLogDirsRequest<'_>,
) -> Reply {
    let manager = &broker.replica_manager;

    if let Err(error) = caller.check(Operation::Describe, Resource::CLUSTER) {
        // Older response versions have no top-level error code. As in Kafka, an unauthorized client that uses one of
        // them gets an empty list of log directories.
        return caller.reply_error(request, &error);
    }
    let requested: Option<BTreeSet<(&str, i32)>> = request.topics.as_ref().map(|topics| {
        topics
            .iter()
            .flat_map(|t| t.partitions.iter().map(|index| (&*t.topic, *index)))
            .collect()
    });
    let cordoned = manager.cordoned_dirs();
    let statuses = request
        .unknown_tags
        .get(REPLICA_STATUS_TAG)
        .map(|_| replica_statuses(broker));
    let is_requested = |tp: &TopicPartition| {
        requested
            .as_ref()
            .is_none_or(|all| all.contains(&(&*tp.topic, tp.partition.0)))
    };
    // The caller cannot tell from the metadata that these replicas have a problem, so it does not ask for them.
    let has_hidden_problem = |tp: &TopicPartition| {
        statuses
            .as_ref()
            .and_then(|all| all.get(tp))
            .is_some_and(|one| one.state.is_damaged() || one.state.is_leader_problem())
    };
    let results = manager.log_dirs.iter().enumerate().map(|(at, dir)| {
        let log_dir = Cow::Owned(dir.dir.path().display().to_string());
        if dir.is_offline() {
            let error_code = ErrorCode::KafkaStorageError.code();
            return DescribeLogDirsResult {
                error_code,
                log_dir,
                ..DescribeLogDirsResult::default()
            };
        }
        let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
        let mut add = |tp: &TopicPartition, bytes: u64, replica: DescribeLogDirsPartition| {
            let partition_size = i64::try_from(bytes).unwrap_or(i64::MAX);
            let replica = DescribeLogDirsPartition {
                partition_index: tp.partition.0,
                partition_size,
                ..replica
            };
            topics
                .entry(tp.topic.to_string())
                .or_default()
                .push(replica);
        };
        for partition in manager.partitions.in_dir(at) {
            let tp = &partition.tp;
            if is_requested(tp) || has_hidden_problem(tp) {
                add(
                    tp,
                    partition.size_bytes(),
                    tagged_replica(tp, partition.is_uncleanable(), statuses.as_ref()),
                );
            }
        }
        for tp in manager
            .partitions
            .unopened_in_dir(at)
            .into_iter()
            .filter(has_hidden_problem)
        {
            add(&tp, 0, tagged_replica(&tp, false, statuses.as_ref()));
        }
        for future in manager
            .partitions
            .future_logs_in(at)
            .into_iter()
            .filter(|future| is_requested(&future.tp))
        {
            let replica = DescribeLogDirsPartition::default();
            add(
                &future.tp,
                future.bytes,
                DescribeLogDirsPartition {
                    offset_lag: future.lag,
                    is_future_key: true,
                    ..replica
                },
            );
        }
        let mut unknown_tags = UnknownTags::default();
        if statuses.is_some() && dir.space_budget.is_full() {
            unknown_tags.push(FULL_LOG_DIR_TAG, Vec::new());
        }
        if statuses.is_some() && dir.is_stalled() {
            unknown_tags.push(STALLED_LOG_DIR_TAG, Vec::new());
        }
        if statuses.is_some() && is_slow(manager, at) {
            unknown_tags.push(SLOW_LOG_DIR_TAG, Vec::new());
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
            total_bytes: space.map_or(-1, |space| {
                i64::try_from(space.total_bytes).unwrap_or(i64::MAX)
            }),
            usable_bytes: space.map_or(-1, |space| {
                i64::try_from(space.usable_bytes).unwrap_or(i64::MAX)
            }),
            is_cordoned: dir
                .dir
                .meta()
                .directory_id
                .is_some_and(|id| cordoned.contains(&id)),
            unknown_tags,
            ..DescribeLogDirsResult::default()
        }
    });

    let unknown_tags = match statuses {
        Some(_) => certificate_tags(broker),
        None => UnknownTags::default(),
    };

    caller.reply_now(&DescribeLogDirsResponse {
        results: results.collect(),
        unknown_tags,
        ..DescribeLogDirsResponse::default()
    })
}

/// Returns the state of the broker's certificates, for health checks.
fn certificate_tags(broker: &Broker) -> UnknownTags {
    let mut tags = UnknownTags::default();

    let expiries = broker.authentication.certificate_expiries();
    if let Some((listener, store, expires_at)) = expiries.into_iter().min_by_key(|(.., at)| *at) {
        let remaining_ms = expires_at
            .0
            .saturating_sub(broker.context.clock.wall_time().0);
        let location = format!("{store} of listener {listener}");

        tags.push(
            CERTIFICATE_EXPIRY_TAG,
            [&remaining_ms.to_be_bytes(), location.as_bytes()].concat(),
        );
    }

    if let Some(reason) = broker.authentication.refusal() {
        tags.push(REFUSED_SECURITY_CHANGE_TAG, reason.into_bytes());
    }

    tags
}

/// Returns the status of each replica that has a problem. Later steps take precedence, because they find the causes of
/// what earlier ones find.
fn replica_statuses(broker: &Broker) -> BTreeMap<TopicPartition, ReplicaStatus> {
    let manager = &broker.replica_manager;
    let mut statuses = BTreeMap::new();

    for (tp, condition) in broker.coordinators.shard_problems() {
        statuses.insert(tp, ReplicaStatus::new(condition));
    }

    if let Some(remote_logs) = &broker.remote_log_manager {
        statuses.extend(remote_logs.leader_statuses(manager));
    }

    for partition in manager.partitions.all() {
        if partition.is_restoring() && partition.is_leader() {
            statuses.insert(
                partition.tp.clone(),
                ReplicaStatus::new(ReplicaCondition::Restoring),
            );
        }
    }

    statuses.extend(replica_fetcher::replica_statuses(manager));
    statuses
}

/// Returns whether the controller has demoted log directory `at` as slow.
fn is_slow(manager: &ReplicaManager, at: usize) -> bool {
    let Some(directory) = manager.log_dirs[at].dir.meta().directory_id else {
        return false;
    };

    let image = manager.context.image();
    let registration = image.broker(manager.context.node_id);
    registration.is_some_and(|broker| broker.is_demoted(directory, DemotionReason::SlowDisk))
}

/// Returns a replica's entry with only its tagged fields set. `statuses` is `None` unless the request asks for them.
fn tagged_replica(
    tp: &TopicPartition,
    is_uncleanable: bool,
    statuses: Option<&BTreeMap<TopicPartition, ReplicaStatus>>,
) -> DescribeLogDirsPartition {
    let mut unknown_tags = UnknownTags::default();
    if is_uncleanable {
        unknown_tags.push(UNCLEANABLE_PARTITION_TAG, Vec::new());
    }
    if let Some(statuses) = statuses {
        unknown_tags.push(
            REPLICA_STATUS_TAG,
            statuses
                .get(tp)
                .unwrap_or(&ReplicaStatus::caught_up())
                .encode(),
        );
    }
    DescribeLogDirsPartition {
        unknown_tags,
        ..DescribeLogDirsPartition::default()
    }
}

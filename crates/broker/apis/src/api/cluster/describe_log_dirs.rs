//! DescribeLogDirs (KIP-113, KIP-827): the contents and free space of each log directory.

use crate::Broker;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use metadata::DemotionReason;
use network::Reply;
use partition::ReplicaManager;
use protocol::custom_tagged_fields::{
    CERTIFICATE_EXPIRY_TAG, CLOCK_PROBLEM_TAG, FULL_LOG_DIR_TAG, REFUSED_SECURITY_CHANGE_TAG,
    REPLICA_STATUS_TAG, SLOW_LOG_DIR_TAG, STALLED_LOG_DIR_TAG, UNCLEANABLE_PARTITION_TAG,
};
use protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use protocol::replica_status::{ReplicaCondition, ReplicaStatus};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, TopicPartition, Uuid};

/// The sentinel for a disk whose size could not be read.
const UNKNOWN_VOLUME_BYTES: i64 = -1;

/// The replicas that a response lists.
struct ReplicaSelection<'a> {
    /// The requested topic names and partition indexes, or `None` for all.
    requested: Option<BTreeSet<(&'a str, i32)>>,
    /// The status of each replica that has a problem. `None` unless the request is a health check, which asks for them.
    statuses: Option<BTreeMap<TopicPartition, ReplicaStatus>>,
}

impl ReplicaSelection<'_> {
    fn is_health_check(&self) -> bool {
        self.statuses.is_some()
    }

    fn is_requested(&self, tp: &TopicPartition) -> bool {
        match &self.requested {
            Some(requested) => requested.contains(&(&*tp.topic, tp.partition.0)),
            None => true,
        }
    }

    /// Returns whether a replica has a problem that the metadata does not show, so the caller does not ask for it.
    fn has_hidden_problem(&self, tp: &TopicPartition) -> bool {
        let Some(statuses) = &self.statuses else {
            return false;
        };

        statuses
            .get(tp)
            .is_some_and(|status| status.state.is_damaged() || status.state.is_leader_problem())
    }
}

/// Describes each log directory of this broker. A health check also gets the state of the certificates.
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

    let cordoned_dirs = manager.cordoned_dirs();
    let mut selection = ReplicaSelection {
        requested: requested_partitions(request),
        statuses: None,
    };

    let mut unknown_tags = UnknownTags::default();
    if request.unknown_tags.get(REPLICA_STATUS_TAG).is_some() {
        selection.statuses = Some(replica_statuses(broker));
        unknown_tags = certificate_tags(broker);

        if let Some(problem) = broker.context.cluster_clock.problem() {
            unknown_tags.push(CLOCK_PROBLEM_TAG, problem.to_bytes());
        }
    }

    // Planners take each directory as space for replicas, so only a health check gets a separate `metadata.log.dir`.
    let results = (0..manager.log_dirs.len())
        .filter(|dir_index| {
            manager.partitions.is_data_dir(*dir_index) || selection.is_health_check()
        })
        .map(|dir_index| describe_dir(manager, dir_index, &selection, &cordoned_dirs))
        .collect();

    caller.reply_now(&DescribeLogDirsResponse {
        results,
        unknown_tags,
        ..DescribeLogDirsResponse::default()
    })
}

/// Returns the requested topic names and partition indexes, or `None` if the request is for all.
fn requested_partitions<'a>(
    request: &'a DescribeLogDirsRequest<'_>,
) -> Option<BTreeSet<(&'a str, i32)>> {
    let topics = request.topics.as_ref()?;

    let mut partitions = BTreeSet::new();
    for topic in topics {
        partitions.extend(topic.partitions.iter().map(|index| (&*topic.topic, *index)));
    }

    Some(partitions)
}

/// Describes one log directory. An offline directory gets only its path and an error.
fn describe_dir(
    manager: &ReplicaManager,
    dir_index: usize,
    selection: &ReplicaSelection<'_>,
    cordoned_dirs: &[Uuid],
) -> DescribeLogDirsResult<'static> {
    let handle = &manager.log_dirs[dir_index];
    let log_dir = Cow::Owned(handle.dir.path().display().to_string());

    if handle.is_offline() {
        return DescribeLogDirsResult {
            error_code: ErrorCode::KafkaStorageError.code(),
            log_dir,
            ..DescribeLogDirsResult::default()
        };
    }

    let topics = group_by_topic(describe_replicas(manager, dir_index, selection));
    let unknown_tags = if selection.is_health_check() {
        dir_health_tags(manager, dir_index)
    } else {
        UnknownTags::default()
    };

    let space = handle.disk_space();
    let directory_id = handle.dir.meta().directory_id;

    DescribeLogDirsResult {
        log_dir,
        topics,
        total_bytes: space.map_or(UNKNOWN_VOLUME_BYTES, |space| {
            saturating_i64(space.total_bytes)
        }),
        usable_bytes: space.map_or(UNKNOWN_VOLUME_BYTES, |space| {
            saturating_i64(space.usable_bytes)
        }),
        is_cordoned: directory_id.is_some_and(|id| cordoned_dirs.contains(&id)),
        unknown_tags,
        ..DescribeLogDirsResult::default()
    }
}

/// Describes the selected replicas in one log directory, each with the name of its topic.
fn describe_replicas(
    manager: &ReplicaManager,
    dir_index: usize,
    selection: &ReplicaSelection<'_>,
) -> Vec<(String, DescribeLogDirsPartition)> {
    let mut replicas = Vec::new();

    for partition in manager.partitions.in_dir(dir_index) {
        let tp = &partition.tp;
        // The caller cannot request a replica whose problem the metadata does not show, so include it anyway.
        if !selection.is_requested(tp) && !selection.has_hidden_problem(tp) {
            continue;
        }

        let mut replica = replica_entry(tp, partition.size_bytes());
        if partition.is_uncleanable() {
            replica
                .unknown_tags
                .push(UNCLEANABLE_PARTITION_TAG, Vec::new());
        }
        add_status_tag(&mut replica, tp, selection);
        replicas.push((tp.topic.to_string(), replica));
    }

    for tp in manager.partitions.unopened_in_dir(dir_index) {
        if selection.has_hidden_problem(&tp) {
            let mut replica = replica_entry(&tp, 0);
            add_status_tag(&mut replica, &tp, selection);
            replicas.push((tp.topic.to_string(), replica));
        }
    }

    for future_log in manager.partitions.future_logs_in(dir_index) {
        if selection.is_requested(&future_log.tp) {
            let replica = DescribeLogDirsPartition {
                offset_lag: future_log.lag,
                is_future_key: true,
                ..replica_entry(&future_log.tp, future_log.bytes)
            };
            replicas.push((future_log.tp.topic.to_string(), replica));
        }
    }

    replicas
}

fn replica_entry(tp: &TopicPartition, size_bytes: u64) -> DescribeLogDirsPartition {
    DescribeLogDirsPartition {
        partition_index: tp.partition.0,
        partition_size: saturating_i64(size_bytes),
        ..DescribeLogDirsPartition::default()
    }
}

/// Adds a replica's status to its entry, if the request is a health check.
fn add_status_tag(
    replica: &mut DescribeLogDirsPartition,
    tp: &TopicPartition,
    selection: &ReplicaSelection<'_>,
) {
    let Some(statuses) = &selection.statuses else {
        return;
    };

    let status = match statuses.get(tp) {
        Some(status) => status.encode(),
        None => ReplicaStatus::caught_up().encode(),
    };
    replica.unknown_tags.push(REPLICA_STATUS_TAG, status);
}

fn group_by_topic(
    replicas: Vec<(String, DescribeLogDirsPartition)>,
) -> Vec<DescribeLogDirsTopic<'static>> {
    let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for (topic, replica) in replicas {
        topics.entry(topic).or_default().push(replica);
    }

    topics
        .into_iter()
        .map(|(name, partitions)| DescribeLogDirsTopic {
            name: Cow::Owned(name),
            partitions,
            ..DescribeLogDirsTopic::default()
        })
        .collect()
}

fn saturating_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns a tag for each problem of a log directory, for health checks.
fn dir_health_tags(manager: &ReplicaManager, dir_index: usize) -> UnknownTags {
    let handle = &manager.log_dirs[dir_index];
    let mut tags = UnknownTags::default();

    if handle.space_budget.is_full() {
        tags.push(FULL_LOG_DIR_TAG, Vec::new());
    }
    if handle.is_stalled() {
        tags.push(STALLED_LOG_DIR_TAG, Vec::new());
    }
    if is_slow(manager, dir_index) {
        tags.push(SLOW_LOG_DIR_TAG, Vec::new());
    }

    tags
}

/// Returns the state of the broker's certificates, for health checks.
fn certificate_tags(broker: &Broker) -> UnknownTags {
    let mut tags = UnknownTags::default();

    let expiries = broker.authentication.certificate_expiries();
    let first_to_expire = expiries
        .into_iter()
        .min_by_key(|(.., expires_at)| *expires_at);
    if let Some((listener, store, expires_at)) = first_to_expire {
        let now = broker.context.clock.wall_time();
        let remaining_ms = expires_at.0.saturating_sub(now.0);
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

/// Returns whether the controller has demoted a log directory as slow.
fn is_slow(manager: &ReplicaManager, dir_index: usize) -> bool {
    let Some(directory) = manager.log_dirs[dir_index].dir.meta().directory_id else {
        return false;
    };

    let image = manager.context.image();
    let registration = image.broker(manager.context.node_id);
    registration.is_some_and(|broker| broker.is_demoted(directory, DemotionReason::SlowDisk))
}

//! ListOffsets (KIP-79, KIP-734, KIP-1005, KIP-1023): looks up the offset of the first record at or after a timestamp,
//! or a special position such as the earliest or latest offset.

use crate::Broker;
use crate::request::awaited_commits::AwaitedCommits;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::lag;
use network::Reply;
use node_context::{DynamicConfig, YieldBudget};
use partition::partition::{FoundOffset, Isolation, Partition};
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest};
use protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, MonotonicTime, Timestamp};

/// The special timestamps that denote a log position rather than a time.
mod special_timestamp {
    pub(super) const LATEST: i64 = -1;
    pub(super) const EARLIEST: i64 = -2;
    pub(super) const MAX_TIMESTAMP: i64 = -3;
    pub(super) const EARLIEST_LOCAL: i64 = -4;
    pub(super) const LATEST_TIERED: i64 = -5;
    pub(super) const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

const CONSUMER_REPLICA_ID: i32 = -1;
const READ_COMMITTED: i8 = 1;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: ListOffsetsRequest<'_>,
) -> Reply {
    let mut commits = collect_awaited_commits(broker, &request);
    if slow_lookup_count(&request) > 1
        || !commits.is_empty()
        || needs_remote_search(broker, &request)
    {
        let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
        return Reply::Deferred(Box::pin(async move {
            if !commits.is_empty() {
                commits.wait(&broker.replica_manager, caller.timers()).await;
            }
            caller.encode_delayed(&handle_with_yielding(&broker, &caller, &request, &commits).await)
        }));
    }
    let mut lookup = OffsetLookup::new(&request, &commits);
    let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
        name: Cow::Borrowed(&topic.name),
        partitions: topic
            .partitions
            .iter()
            .filter_map(|one| lookup.partition_result(broker, caller, &topic.name, one))
            .collect(),
        ..ListOffsetsTopicResponse::default()
    });
    caller.reply_now(&build_response(topics.collect()))
}

/// Builds the response. As in Kafka, topics with no requested partitions are omitted.
fn build_response(mut topics: Vec<ListOffsetsTopicResponse<'_>>) -> ListOffsetsResponse<'_> {
    topics.retain(|topic| !topic.partitions.is_empty());
    ListOffsetsResponse {
        topics,
        ..ListOffsetsResponse::default()
    }
}

/// Returns the partitions for which a consumer's ListOffsets request must wait until the high watermark covers the
/// records written so far. Lookups of the latest offset or by timestamp must include every acknowledged record, but a
/// record produced with acks=1 can be acknowledged while it is still above the high watermark.
fn collect_awaited_commits(broker: &Broker, request: &ListOffsetsRequest<'_>) -> AwaitedCommits {
    let mut commits = AwaitedCommits::default();
    if request.replica_id != CONSUMER_REPLICA_ID {
        return commits;
    }
    let all = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |one| (&topic.name, one)));
    let about_the_end = |timestamp| {
        matches!(
            timestamp,
            special_timestamp::LATEST | special_timestamp::MAX_TIMESTAMP | 0..
        )
    };
    for (topic, one) in all.filter(|(_, one)| about_the_end(one.timestamp)) {
        // Ignore a failed partition lookup here. The error is reported later, when the partition's offset is looked up.
        if let Ok(partition) = broker
            .replica_manager
            .partition_by_name(topic, one.partition_index)
        {
            commits.add(partition);
        }
    }
    commits
}

/// Returns the number of slow lookups: those that have to read, and possibly decompress, batches.
fn slow_lookup_count(request: &ListOffsetsRequest<'_>) -> usize {
    let all = request.topics.iter().flat_map(|topic| &topic.partitions);
    let is_slow = |one: &&ListOffsetsPartition| {
        one.timestamp >= 0
            || one.timestamp == special_timestamp::MAX_TIMESTAMP
            || lag::is_requested(&one.unknown_tags)
    };
    all.filter(is_slow).count()
}

/// Returns whether any timestamp lookup may need to search tiered storage.
fn needs_remote_search(broker: &Broker, request: &ListOffsetsRequest<'_>) -> bool {
    let mut all = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |one| (&topic.name, one)));
    broker.remote_log_manager.is_some()
        && all.any(|(topic, one)| {
            let partition = broker
                .replica_manager
                .partition_by_name(topic, one.partition_index);
            one.timestamp >= 0
                && partition.is_ok_and(|partition| partition.has_remote_only_records())
        })
}

/// Looks up the offsets one partition at a time, and yields to other tasks between partitions.
async fn handle_with_yielding<'a>(
    broker: &Broker,
    caller: &Caller,
    request: &'a ListOffsetsRequest<'_>,
    commits: &'a AwaitedCommits,
) -> ListOffsetsResponse<'a> {
    let (mut lookup, mut budget) = (
        OffsetLookup::new(request, commits),
        YieldBudget::new(&broker.context.clock),
    );

    // The timeout applies to the whole request, so that a slow store does not multiply it.
    let context = &broker.context;
    let timeout = DynamicConfig::new(&context.config, &context.quorum.borrow_image())
        .remote_list_offsets_timeout();
    let remote_deadline = context.clock.monotonic().plus(timeout);

    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for one in &topic.partitions {
            lookup.remote_result =
                find_remote_offset(broker, caller, &topic.name, one, remote_deadline).await;
            partitions.extend(lookup.partition_result(broker, caller, &topic.name, one));
            budget.yield_if_needed().await;
        }
        let name = Cow::Borrowed(&*topic.name);
        topics.push(ListOffsetsTopicResponse {
            name,
            partitions,
            ..ListOffsetsTopicResponse::default()
        });
    }
    build_response(topics)
}

/// The state shared by the offset lookups for all partitions of one ListOffsets request.
struct OffsetLookup<'a> {
    isolation: Isolation,
    awaited_commits: &'a AwaitedCommits,
    /// The partitions that the request lists more than once.
    duplicates: BTreeSet<(&'a str, i32)>,
    reported_duplicates: BTreeSet<(&'a str, i32)>,
    /// The result of the tiered storage search for the partition that is about to be processed.
    remote_result: Result<Option<FoundOffset>, ApiError>,
}

/// Searches tiered storage for the first record at or after the requested timestamp. Searches only if the log's oldest
/// records are in tiered storage and the caller is authorized.
async fn find_remote_offset(
    broker: &Broker,
    caller: &Caller,
    topic: &str,
    one: &ListOffsetsPartition,
    deadline: MonotonicTime,
) -> Result<Option<FoundOffset>, ApiError> {
    let Some(remote) = broker
        .remote_log_manager
        .as_ref()
        .filter(|_| one.timestamp >= 0)
    else {
        return Ok(None);
    };
    // Ignore errors here. The local offset lookup that follows runs the same checks and reports them.
    let is_allowed = caller
        .check(Operation::Describe, Resource::topic(topic))
        .is_ok();
    let partition = broker
        .replica_manager
        .partition_by_name(topic, one.partition_index);
    let Some(partition) = partition
        .ok()
        .filter(|partition| is_allowed && partition.has_remote_only_records())
    else {
        return Ok(None);
    };

    let timed_out = || {
        ApiError::new(
            ErrorCode::RequestTimedOut,
            "tiered storage offset lookup timed out",
        )
    };
    let wait = deadline.since(broker.context.clock.monotonic());
    if wait.is_zero() {
        return Err(timed_out());
    }

    let search = remote.start_timestamp_lookup(
        broker.context.topic_id_and_index(&partition.tp)?,
        partition,
        Timestamp(one.timestamp),
    )?;
    match caller.timers().timeout(wait, search).await {
        Some(Ok(found)) => found,
        Some(Err(_)) => Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "internal error: the tiered storage offset lookup task panicked or was canceled",
        )),
        None => Err(timed_out()),
    }
}

impl<'a> OffsetLookup<'a> {
    fn new(
        request: &'a ListOffsetsRequest<'_>,
        awaited_commits: &'a AwaitedCommits,
    ) -> OffsetLookup<'a> {
        let isolation = match (request.replica_id, request.isolation_level) {
            (CONSUMER_REPLICA_ID, READ_COMMITTED) => Isolation::ReadCommitted,
            (CONSUMER_REPLICA_ID, _) => Isolation::ReadUncommitted,
            _ => Isolation::LogEnd,
        };
        OffsetLookup {
            isolation,
            awaited_commits,
            duplicates: duplicate_partitions(request),
            reported_duplicates: BTreeSet::new(),
            remote_result: Ok(None),
        }
    }

    /// Returns the result for one partition. A partition listed more than once gets a single error.
    fn partition_result(
        &mut self,
        broker: &Broker,
        caller: &Caller,
        topic: &'a str,
        requested: &ListOffsetsPartition,
    ) -> Option<ListOffsetsPartitionResponse> {
        let named = (topic, requested.partition_index);
        let found = if !self.duplicates.contains(&named) {
            self.find(broker, caller, topic, requested)
        } else if self.reported_duplicates.insert(named) {
            Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "duplicate partition in the request",
            ))
        } else {
            return None;
        };
        let mut response = partition_response(caller.version(), requested.partition_index, found);
        if response.error_code == ErrorCode::None.code()
            && lag::is_requested(&requested.unknown_tags)
        {
            response.unknown_tags = lag_query_tags(broker, caller, topic, requested);
        }
        Some(response)
    }

    fn find(
        &self,
        broker: &Broker,
        caller: &Caller,
        topic: &str,
        requested: &ListOffsetsPartition,
    ) -> Result<Option<FoundOffset>, ApiError> {
        let since = match requested.timestamp {
            special_timestamp::MAX_TIMESTAMP => 7,
            special_timestamp::EARLIEST_LOCAL => 8,
            special_timestamp::LATEST_TIERED => 9,
            special_timestamp::EARLIEST_PENDING_UPLOAD => 11,
            i64::MIN..special_timestamp::EARLIEST_PENDING_UPLOAD => i16::MAX,
            _ => 1,
        };
        if caller.version() < since {
            let (version, timestamp) = (caller.version(), requested.timestamp);
            let reason =
                format!("timestamp {timestamp} is not supported by ListOffsets version {version}");
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
        }
        caller.check(Operation::Describe, Resource::topic(topic))?;
        let partition = broker
            .replica_manager
            .partition_by_name(topic, requested.partition_index)?;
        self.awaited_commits.check_committed(&partition)?;
        let epoch = LeaderEpoch(requested.current_leader_epoch);
        if let Some(found) = self.remote_result.clone()? {
            return partition.filter_remote_offset(found, epoch, self.isolation);
        }
        find_offset(&partition, requested.timestamp, epoch, self.isolation)
    }
}

/// Answers a group coordinator's consumer lag query for this partition. The query requires CLUSTER_ACTION permission,
/// because answering it reads the log.
fn lag_query_tags(
    broker: &Broker,
    caller: &Caller,
    topic: &str,
    requested: &ListOffsetsPartition,
) -> UnknownTags {
    if caller
        .check(Operation::ClusterAction, Resource::CLUSTER)
        .is_err()
    {
        return UnknownTags::default();
    }
    let question = requested
        .unknown_tags
        .get(GROUP_LAG)
        .and_then(consumer_lag::LagRequest::decode);
    let partition = broker
        .replica_manager
        .partition_by_name(topic, requested.partition_index)
        .ok();
    let response = question
        .zip(partition)
        .and_then(|(question, partition)| lag::handle_lag_query(&partition, &question).ok());
    response.map_or_else(UnknownTags::default, |response| {
        UnknownTags::single(GROUP_LAG, response.encode())
    })
}

fn duplicate_partitions<'a>(request: &'a ListOffsetsRequest<'_>) -> BTreeSet<(&'a str, i32)> {
    let mut seen = BTreeSet::new();
    let all = request
        .topics
        .iter()
        .flat_map(|t| t.partitions.iter().map(|p| (&*t.name, p.partition_index)));
    all.filter(|named| !seen.insert(*named)).collect()
}

fn find_offset(
    partition: &Partition,
    timestamp: i64,
    epoch: LeaderEpoch,
    isolation: Isolation,
) -> Result<Option<FoundOffset>, ApiError> {
    match timestamp {
        special_timestamp::LATEST => partition.latest_offset(epoch, isolation).map(Some),
        special_timestamp::EARLIEST => partition.earliest_offset(epoch).map(Some),
        special_timestamp::EARLIEST_LOCAL => partition.earliest_local_offset(epoch).map(Some),
        special_timestamp::LATEST_TIERED => partition.latest_tiered_offset(epoch).map(Some),
        special_timestamp::EARLIEST_PENDING_UPLOAD => {
            partition.earliest_pending_upload(epoch).map(Some)
        }
        special_timestamp::MAX_TIMESTAMP => partition.max_timestamp_offset(epoch, isolation),
        time => partition.offset_for_timestamp(Timestamp(time), epoch, isolation),
    }
}

fn partition_response(
    version: i16,
    partition_index: i32,
    found: Result<Option<FoundOffset>, ApiError>,
) -> ListOffsetsPartitionResponse {
    let blank = ListOffsetsPartitionResponse {
        partition_index,
        ..ListOffsetsPartitionResponse::default()
    };
    match found {
        Ok(None) => blank,
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            timestamp: found.timestamp.0,
            offset: found.offset,
            leader_epoch: if version >= 4 {
                found.epoch.unwrap_or(LeaderEpoch::NONE).0
            } else {
                -1
            },
            ..blank
        },
        Err(error) => {
            // Clients before version 5 do not know OFFSET_NOT_AVAILABLE.
            let code = match error.code {
                ErrorCode::OffsetNotAvailable if version < 5 => ErrorCode::LeaderNotAvailable,
                code => code,
            };
            ListOffsetsPartitionResponse {
                error_code: code.code(),
                ..blank
            }
        }
    }
}

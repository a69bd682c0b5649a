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
/// The first version whose response includes the leader epoch.
const LEADER_EPOCH_MIN_VERSION: i16 = 4;
/// The first version whose clients understand OFFSET_NOT_AVAILABLE.
const OFFSET_NOT_AVAILABLE_MIN_VERSION: i16 = 5;

/// Looks up an offset in each requested partition. Responds immediately, unless the lookups must wait or take long.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: ListOffsetsRequest<'_>,
) -> Reply {
    let commits = collect_awaited_commits(broker, &request);

    // Slow lookups read batches, so several of them must yield to the event loop's other connections in between.
    let may_take_long = slow_lookup_count(&request) > 1
        || !commits.is_empty()
        || needs_remote_search(broker, &request);
    if may_take_long {
        return respond_later(broker, caller, request.into_owned(), commits);
    }

    let mut lookup = OffsetLookup::new(&request, &commits);
    let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
        name: Cow::Borrowed(&topic.name),
        partitions: topic
            .partitions
            .iter()
            .filter_map(|requested| lookup.partition_result(broker, caller, &topic.name, requested))
            .collect(),
        ..ListOffsetsTopicResponse::default()
    });

    caller.reply_now(&build_response(topics.collect()))
}

/// Waits for `commits`, and then looks up the offsets without blocking the event loop.
fn respond_later(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: ListOffsetsRequest<'static>,
    mut commits: AwaitedCommits,
) -> Reply {
    let broker = Arc::clone(broker);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        if !commits.is_empty() {
            commits.wait(&broker.replica_manager, caller.timers()).await;
        }

        let response = handle_with_yielding(&broker, &caller, &request, &commits).await;
        caller.encode_delayed(&response)
    }))
}

/// Returns each requested partition with the name of its topic.
fn requested_partitions<'r>(
    request: &'r ListOffsetsRequest<'_>,
) -> impl Iterator<Item = (&'r str, &'r ListOffsetsPartition)> {
    request.topics.iter().flat_map(|topic| {
        let name = &*topic.name;
        topic
            .partitions
            .iter()
            .map(move |requested| (name, requested))
    })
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

    for (topic, requested) in requested_partitions(request) {
        let depends_on_log_end = matches!(
            requested.timestamp,
            special_timestamp::LATEST | special_timestamp::MAX_TIMESTAMP | 0..
        );
        if !depends_on_log_end {
            continue;
        }

        // Ignore a failed partition lookup here. The error is reported later, when the partition's offset is looked up.
        let lookup = broker
            .replica_manager
            .partition_by_name(topic, requested.partition_index);
        if let Ok(partition) = lookup {
            commits.add(partition);
        }
    }

    commits
}

/// Returns the number of slow lookups: those that have to read, and possibly decompress, batches.
fn slow_lookup_count(request: &ListOffsetsRequest<'_>) -> usize {
    let is_slow = |requested: &ListOffsetsPartition| {
        requested.timestamp >= 0
            || requested.timestamp == special_timestamp::MAX_TIMESTAMP
            || lag::is_requested(&requested.unknown_tags)
    };

    requested_partitions(request)
        .filter(|(_, requested)| is_slow(requested))
        .count()
}

/// Returns whether any timestamp lookup may need to search tiered storage.
fn needs_remote_search(broker: &Broker, request: &ListOffsetsRequest<'_>) -> bool {
    if broker.remote_log_manager.is_none() {
        return false;
    }

    requested_partitions(request).any(|(topic, requested)| {
        let lookup = broker
            .replica_manager
            .partition_by_name(topic, requested.partition_index);
        requested.timestamp >= 0
            && lookup.is_ok_and(|partition| partition.has_remote_only_records())
    })
}

/// Looks up the offsets one partition at a time, and yields to other tasks between partitions.
async fn handle_with_yielding<'a>(
    broker: &Broker,
    caller: &Caller,
    request: &'a ListOffsetsRequest<'_>,
    commits: &'a AwaitedCommits,
) -> ListOffsetsResponse<'a> {
    let mut lookup = OffsetLookup::new(request, commits);
    let mut budget = YieldBudget::new(&broker.context.clock);

    // The timeout applies to the whole request, so that a slow store does not multiply it.
    let context = &broker.context;
    let timeout = DynamicConfig::new(&context.config, &context.quorum.borrow_image())
        .remote_list_offsets_timeout();
    let remote_deadline = context.clock.monotonic().plus(timeout);

    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for requested in &topic.partitions {
            lookup.remote_result =
                find_remote_offset(broker, caller, &topic.name, requested, remote_deadline).await;
            if let Some(result) = lookup.partition_result(broker, caller, &topic.name, requested) {
                partitions.push(result);
            }

            budget.yield_if_needed().await;
        }

        topics.push(ListOffsetsTopicResponse {
            name: Cow::Borrowed(&*topic.name),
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
    requested: &ListOffsetsPartition,
    deadline: MonotonicTime,
) -> Result<Option<FoundOffset>, ApiError> {
    let Some(remote) = &broker.remote_log_manager else {
        return Ok(None);
    };
    let is_special_timestamp = requested.timestamp < 0;
    if is_special_timestamp {
        return Ok(None);
    }

    // Ignore errors here. The local offset lookup that follows runs the same checks and reports them.
    let is_allowed = caller
        .check(Operation::Describe, Resource::topic(topic))
        .is_ok();
    let lookup = broker
        .replica_manager
        .partition_by_name(topic, requested.partition_index);
    let Ok(partition) = lookup else {
        return Ok(None);
    };
    if !is_allowed || !partition.has_remote_only_records() {
        return Ok(None);
    }

    let time_left = deadline.since(broker.context.clock.monotonic());
    if time_left.is_zero() {
        return Err(remote_timeout_error());
    }

    let search = remote.start_timestamp_lookup(
        broker.context.topic_id_partition(&partition.tp)?,
        partition,
        Timestamp(requested.timestamp),
    )?;
    remote_search_result(caller.timers().timeout(time_left, search).await)
}

/// Returns the result of a tiered storage search. `outcome` is `None` if the search has timed out.
fn remote_search_result<E>(
    outcome: Option<Result<Result<Option<FoundOffset>, ApiError>, E>>,
) -> Result<Option<FoundOffset>, ApiError> {
    match outcome {
        Some(Ok(result)) => result,
        Some(Err(_)) => Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "internal error: the tiered storage offset lookup task panicked or was canceled",
        )),
        None => Err(remote_timeout_error()),
    }
}

fn remote_timeout_error() -> ApiError {
    ApiError::new(
        ErrorCode::RequestTimedOut,
        "tiered storage offset lookup timed out",
    )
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
        let key = (topic, requested.partition_index);
        let result = if self.duplicates.contains(&key) {
            let is_first_entry = self.reported_duplicates.insert(key);
            if !is_first_entry {
                return None;
            }

            Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "duplicate partition in the request",
            ))
        } else {
            self.find(broker, caller, topic, requested)
        };

        let mut response = partition_response(caller.version(), requested.partition_index, result);
        if response.error_code == ErrorCode::None.code()
            && lag::is_requested(&requested.unknown_tags)
        {
            response.unknown_tags = lag_query_tags(broker, caller, topic, requested);
        }

        Some(response)
    }

    /// Checks the request for one partition, and looks up its offset. A match in tiered storage takes precedence.
    fn find(
        &self,
        broker: &Broker,
        caller: &Caller,
        topic: &str,
        requested: &ListOffsetsPartition,
    ) -> Result<Option<FoundOffset>, ApiError> {
        check_timestamp_supported(requested.timestamp, caller.version())?;
        caller.check(Operation::Describe, Resource::topic(topic))?;

        let partition = broker
            .replica_manager
            .partition_by_name(topic, requested.partition_index)?;
        self.awaited_commits.check_committed(&partition)?;

        let epoch = LeaderEpoch(requested.current_leader_epoch);
        match self.remote_result.clone()? {
            Some(remote_offset) => {
                partition.filter_remote_offset(remote_offset, epoch, self.isolation)
            }
            None => find_offset(&partition, requested.timestamp, epoch, self.isolation),
        }
    }
}

/// Checks that a special timestamp exists in this ListOffsets version.
fn check_timestamp_supported(timestamp: i64, version: i16) -> Result<(), ApiError> {
    let min_version = match timestamp {
        special_timestamp::MAX_TIMESTAMP => 7,
        special_timestamp::EARLIEST_LOCAL => 8,
        special_timestamp::LATEST_TIERED => 9,
        special_timestamp::EARLIEST_PENDING_UPLOAD => 11,
        // No version defines these timestamps.
        i64::MIN..special_timestamp::EARLIEST_PENDING_UPLOAD => i16::MAX,
        _ => 1,
    };

    if version < min_version {
        let reason =
            format!("timestamp {timestamp} is not supported by ListOffsets version {version}");
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
    }

    Ok(())
}

/// Answers a group coordinator's consumer lag query for this partition. The query requires CLUSTER_ACTION permission,
/// because answering it reads the log.
fn lag_query_tags(
    broker: &Broker,
    caller: &Caller,
    topic: &str,
    requested: &ListOffsetsPartition,
) -> UnknownTags {
    let authorization = caller.check(Operation::ClusterAction, Resource::CLUSTER);
    if authorization.is_err() {
        return UnknownTags::default();
    }

    let tag = requested.unknown_tags.get(GROUP_LAG);
    let Some(query) = tag.and_then(consumer_lag::LagRequest::decode) else {
        return UnknownTags::default();
    };

    let lookup = broker
        .replica_manager
        .partition_by_name(topic, requested.partition_index);
    let Ok(partition) = lookup else {
        return UnknownTags::default();
    };

    match lag::handle_lag_query(&partition, &query) {
        Ok(response) => UnknownTags::single(GROUP_LAG, response.encode()),
        Err(_) => UnknownTags::default(),
    }
}

fn duplicate_partitions<'a>(request: &'a ListOffsetsRequest<'_>) -> BTreeSet<(&'a str, i32)> {
    let mut seen = BTreeSet::new();
    let mut duplicates = BTreeSet::new();

    for (topic, requested) in requested_partitions(request) {
        let key = (topic, requested.partition_index);
        let is_new = seen.insert(key);
        if !is_new {
            duplicates.insert(key);
        }
    }

    duplicates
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

/// Converts the result of one partition's lookup to its entry in a response of this `version`.
fn partition_response(
    version: i16,
    partition_index: i32,
    result: Result<Option<FoundOffset>, ApiError>,
) -> ListOffsetsPartitionResponse {
    let blank = ListOffsetsPartitionResponse {
        partition_index,
        ..ListOffsetsPartitionResponse::default()
    };

    match result {
        Ok(None) => blank,
        Ok(Some(found)) => {
            let leader_epoch = match found.epoch {
                Some(epoch) if version >= LEADER_EPOCH_MIN_VERSION => epoch,
                _ => LeaderEpoch::NONE,
            };

            ListOffsetsPartitionResponse {
                timestamp: found.timestamp.0,
                offset: found.offset,
                leader_epoch: leader_epoch.0,
                ..blank
            }
        }
        Err(error) => {
            // Older clients do not know OFFSET_NOT_AVAILABLE (KIP-207).
            let code = match error.code {
                ErrorCode::OffsetNotAvailable if version < OFFSET_NOT_AVAILABLE_MIN_VERSION => {
                    ErrorCode::LeaderNotAvailable
                }
                code => code,
            };

            ListOffsetsPartitionResponse {
                error_code: code.code(),
                ..blank
            }
        }
    }
}

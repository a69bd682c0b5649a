//! ListOffsets (KIP-79, KIP-734, KIP-1005, KIP-1023): looks up offsets by special timestamp, or the first record at or
//! after a time.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::commits::AwaitedCommits;
use authorizer::{Operation, Resource};
use coordinator_runtime::lag;
use network::Reply;
use node_context::{YieldBudget, broker_config};
use partition::partition::{FoundOffset, Isolation, Partition};
use protocol::extension::GROUP_LAG;
use protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest};
use protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, LeaderEpoch, Refusal, Timestamp};

/// The special timestamps that denote a log position rather than a time.
mod special {
    pub(super) const LATEST: i64 = -1;
    pub(super) const EARLIEST: i64 = -2;
    pub(super) const MAX_TIMESTAMP: i64 = -3;
    pub(super) const EARLIEST_LOCAL: i64 = -4;
    pub(super) const LATEST_TIERED: i64 = -5;
    pub(super) const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

const CONSUMER: i32 = -1;
const READ_COMMITTED: i8 = 1;

pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: ListOffsetsRequest<'_>) -> Reply {
    let mut commits = commits(broker, &request);
    if look_ups(&request) > 1 || !commits.is_empty() || searches_tiers(broker, &request) {
        let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
        return Reply::Later(Box::pin(async move {
            if !commits.is_empty() {
                commits.wait(&broker.manager, caller.timers()).await;
            }
            caller.later(&in_turns(&broker, &caller, &request, &commits).await)
        }));
    }
    let mut asked = Asked::of(&request, &commits);
    let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
        name: Cow::Borrowed(&topic.name),
        partitions: topic.partitions.iter().filter_map(|one| asked.answer(broker, caller, &topic.name, one)).collect(),
        ..ListOffsetsTopicResponse::default()
    });
    caller.now(&response(topics.collect()))
}

/// Builds the response. As in Kafka, topics with no requested partitions are omitted.
fn response(mut topics: Vec<ListOffsetsTopicResponse<'_>>) -> ListOffsetsResponse<'_> {
    topics.retain(|topic| !topic.partitions.is_empty());
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

/// Returns the commits that a consumer's request waits for. Acknowledged records must count for the latest offset and
/// for timestamp lookups.
fn commits(broker: &Broker, request: &ListOffsetsRequest<'_>) -> AwaitedCommits {
    let mut commits = AwaitedCommits::default();
    if request.replica_id != CONSUMER {
        return commits;
    }
    let all = request.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |one| (&topic.name, one)));
    let about_the_end = |timestamp| matches!(timestamp, special::LATEST | special::MAX_TIMESTAMP | 0..);
    for (topic, one) in all.filter(|(_, one)| about_the_end(one.timestamp)) {
        // A partition error is reported by its lookup.
        if let Ok(partition) = broker.manager.partition_by_name(topic, one.partition_index) {
            commits.add(partition);
        }
    }
    commits
}

/// Returns the number of slow lookups: those that have to read, and possibly decompress, batches.
fn look_ups(request: &ListOffsetsRequest<'_>) -> usize {
    let all = request.topics.iter().flat_map(|topic| &topic.partitions);
    let looks = |one: &&ListOffsetsPartition| {
        one.timestamp >= 0 || one.timestamp == special::MAX_TIMESTAMP || lag::is_wanted(&one.unknown_tags)
    };
    all.filter(looks).count()
}

/// Returns whether any timestamp lookup may need to search tiered storage.
fn searches_tiers(broker: &Broker, request: &ListOffsetsRequest<'_>) -> bool {
    let mut all = request.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |one| (&topic.name, one)));
    broker.tiers.is_some()
        && all.any(|(topic, one)| {
            let partition = broker.manager.partition_by_name(topic, one.partition_index);
            one.timestamp >= 0 && partition.is_ok_and(|partition| partition.begins_in_tiers())
        })
}

/// Handles one partition at a time, yielding to other tasks in between.
async fn in_turns<'a>(
    broker: &Broker,
    caller: &Caller,
    request: &'a ListOffsetsRequest<'_>,
    commits: &'a AwaitedCommits,
) -> ListOffsetsResponse<'a> {
    let (mut asked, mut pace) = (Asked::of(request, commits), YieldBudget::new(&broker.context.clock));
    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for one in &topic.partitions {
            asked.in_tiers = find_in_tiers(broker, caller, &topic.name, one).await;
            partitions.extend(asked.answer(broker, caller, &topic.name, one));
            pace.give_way().await;
        }
        let name = Cow::Borrowed(&*topic.name);
        topics.push(ListOffsetsTopicResponse { name, partitions, ..ListOffsetsTopicResponse::default() });
    }
    response(topics)
}

/// The request state shared by all of its partitions.
struct Asked<'a> {
    isolation: Isolation,
    commits: &'a AwaitedCommits,
    /// The partitions listed more than once. The next field holds those already reported as duplicates.
    twice: BTreeSet<(&'a str, i32)>,
    told: BTreeSet<(&'a str, i32)>,
    /// The result of the tiered storage search for the next partition.
    in_tiers: Result<Option<FoundOffset>, Refusal>,
}

/// Looks up a record by timestamp in tiered storage, if the log starts there and the caller is authorized.
async fn find_in_tiers(
    broker: &Broker,
    caller: &Caller,
    topic: &str,
    one: &ListOffsetsPartition,
) -> Result<Option<FoundOffset>, Refusal> {
    let Some(tiers) = broker.tiers.as_ref().filter(|_| one.timestamp >= 0) else { return Ok(None) };
    // Any error is reported by the regular lookup.
    let is_allowed = caller.check(Operation::Describe, Resource::topic(topic)).is_ok();
    let partition = broker.manager.partition_by_name(topic, one.partition_index);
    let Some(partition) = partition.ok().filter(|partition| is_allowed && partition.begins_in_tiers()) else {
        return Ok(None);
    };
    let search = tiers.begin_search(broker.context.key_of(&partition.tp)?, partition, Timestamp(one.timestamp))?;
    let wait = broker_config(
        &broker.context.config,
        &broker.context.quorum.borrowed_image(),
        "remote.list.offsets.request.timeout.ms",
    );
    let wait = Duration::from_millis(wait.and_then(|wait| wait.parse().ok()).unwrap_or(30_000));
    match caller.timers().within(wait, search).await {
        Some(Ok(found)) => found,
        Some(Err(_)) => Err(Refusal::new(
            ErrorCode::UnknownServerError,
            "internal error: a tiered storage offset lookup broke an invariant",
        )),
        None => Err(Refusal::new(ErrorCode::RequestTimedOut, "tiered storage offset lookup timed out")),
    }
}

impl<'a> Asked<'a> {
    fn of(request: &'a ListOffsetsRequest<'_>, commits: &'a AwaitedCommits) -> Asked<'a> {
        let isolation = match (request.replica_id, request.isolation_level) {
            (CONSUMER, READ_COMMITTED) => Isolation::ReadCommitted,
            (CONSUMER, _) => Isolation::ReadUncommitted,
            _ => Isolation::LogEnd,
        };
        Asked { isolation, commits, twice: named_twice(request), told: BTreeSet::new(), in_tiers: Ok(None) }
    }

    /// Returns the result for one partition. A partition listed more than once gets a single error.
    fn answer(
        &mut self,
        broker: &Broker,
        caller: &Caller,
        topic: &'a str,
        wanted: &ListOffsetsPartition,
    ) -> Option<ListOffsetsPartitionResponse> {
        let named = (topic, wanted.partition_index);
        let found = if !self.twice.contains(&named) {
            self.find(broker, caller, topic, wanted)
        } else if self.told.insert(named) {
            Err(Refusal::new(ErrorCode::InvalidRequest, "duplicate partition in the request"))
        } else {
            return None;
        };
        let mut answer = partition_answer(caller.version(), wanted.partition_index, found);
        if answer.error_code == ErrorCode::None.code() && lag::is_wanted(&wanted.unknown_tags) {
            answer.unknown_tags = what_is_left(broker, caller, topic, wanted);
        }
        Some(answer)
    }

    fn find(
        &self,
        broker: &Broker,
        caller: &Caller,
        topic: &str,
        wanted: &ListOffsetsPartition,
    ) -> Result<Option<FoundOffset>, Refusal> {
        let since = match wanted.timestamp {
            special::MAX_TIMESTAMP => 7,
            special::EARLIEST_LOCAL => 8,
            special::LATEST_TIERED => 9,
            special::EARLIEST_PENDING_UPLOAD => 11,
            i64::MIN..special::EARLIEST_PENDING_UPLOAD => i16::MAX,
            _ => 1,
        };
        if caller.version() < since {
            let (version, timestamp) = (caller.version(), wanted.timestamp);
            let why = format!("timestamp {timestamp} is not supported by ListOffsets version {version}");
            return Err(Refusal::new(ErrorCode::UnsupportedVersion, why));
        }
        caller.check(Operation::Describe, Resource::topic(topic))?;
        let partition = broker.manager.partition_by_name(topic, wanted.partition_index)?;
        self.commits.check(&partition)?;
        let epoch = LeaderEpoch(wanted.current_leader_epoch);
        if let Some(found) = self.in_tiers.clone()? {
            return partition.check_epoch(epoch).map(|()| Some(found));
        }
        look_up(&partition, wanted.timestamp, epoch, self.isolation)
    }
}

/// Answers a group coordinator's lag query for this partition. Only nodes may send one, because it requires log reads.
fn what_is_left(broker: &Broker, caller: &Caller, topic: &str, wanted: &ListOffsetsPartition) -> UnknownTags {
    if caller.check(Operation::ClusterAction, Resource::CLUSTER).is_err() {
        return UnknownTags::default();
    }
    let question = wanted.unknown_tags.get(GROUP_LAG).and_then(consumer_lag::Question::decode);
    let partition = broker.manager.partition_by_name(topic, wanted.partition_index).ok();
    let answer = question.zip(partition).and_then(|(question, partition)| lag::answer(&partition, &question).ok());
    answer.map_or_else(UnknownTags::default, |answer| UnknownTags::with(GROUP_LAG, answer.encode()))
}

fn named_twice<'a>(request: &'a ListOffsetsRequest<'_>) -> BTreeSet<(&'a str, i32)> {
    let mut seen = BTreeSet::new();
    let all = request.topics.iter().flat_map(|t| t.partitions.iter().map(|p| (&*t.name, p.partition_index)));
    all.filter(|named| !seen.insert(*named)).collect()
}

fn look_up(
    partition: &Partition,
    timestamp: i64,
    epoch: LeaderEpoch,
    isolation: Isolation,
) -> Result<Option<FoundOffset>, Refusal> {
    match timestamp {
        special::LATEST => partition.latest(epoch, isolation).map(Some),
        special::EARLIEST => partition.earliest(epoch).map(Some),
        special::EARLIEST_LOCAL => partition.earliest_local(epoch).map(Some),
        special::LATEST_TIERED => partition.latest_tiered(epoch).map(Some),
        special::EARLIEST_PENDING_UPLOAD => partition.earliest_pending(epoch).map(Some),
        special::MAX_TIMESTAMP => partition.at_max_timestamp(epoch, isolation),
        time => partition.at_or_after(Timestamp(time), epoch, isolation),
    }
}

fn partition_answer(
    version: i16,
    partition_index: i32,
    found: Result<Option<FoundOffset>, Refusal>,
) -> ListOffsetsPartitionResponse {
    let blank = ListOffsetsPartitionResponse { partition_index, ..ListOffsetsPartitionResponse::default() };
    match found {
        Ok(None) => blank,
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            timestamp: found.timestamp.0,
            offset: found.offset,
            leader_epoch: if version >= 4 { found.epoch.unwrap_or(LeaderEpoch::NONE).0 } else { -1 },
            ..blank
        },
        Err(refusal) => {
            // Clients before version 5 do not know OFFSET_NOT_AVAILABLE.
            let code = match refusal.code {
                ErrorCode::OffsetNotAvailable if version < 5 => ErrorCode::LeaderNotAvailable,
                code => code,
            };
            ListOffsetsPartitionResponse { error_code: code.code(), ..blank }
        }
    }
}

//! Computes consumer group lag by querying the partition leaders, local or remote.

use super::leader;
use crate::Coordinators;
use crate::coordinators::GroupCoordinator;
use crate::share_partitions::persister;
use consumer_lag::lag_request::OFFSETS_MAX;
use consumer_lag::{LagRequest, LagResponse, LogOffsets, PartitionLag};
use group_coordinator::GroupLagView;
use group_coordinator::rebalance_history::PartitionOwners;
use network::{PeerRequest, ResponseBody};
use node_context::YieldBudget;
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse,
};
use protocol::wire::{Decode, Reader, UnknownTags};
use share_coordinator::SharePartitionKey;
use share_coordinator::coordinator::Reply;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{ErrorCode, NodeId, Uuid};

/// The timeout for a lag query to another node. It is well below Prometheus' default scrape timeout of 10 seconds.
const LAG_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The ListOffsets version to send. It identifies topics by name.
const LIST_OFFSETS_VERSION: i16 = 9;
const CONSUMER_REPLICA_ID: i32 = -1;
const READ_COMMITTED: i8 = 1;
const LATEST_TIMESTAMP: i64 = -1;
/// Sentinel for no committed offset: lag is counted from the log start offset.
const NO_COMMITTED_OFFSET: i64 = -1;

/// A group's position and lag in one partition.
#[derive(Clone, Debug)]
pub struct GroupPartitionLag {
    /// The group ID.
    pub group: Arc<str>,
    /// The topic name.
    pub topic: Arc<str>,
    id: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The group's committed offset. For a share group, this is the share partition's start offset, which is `None`
    /// until the share coordinator has reported it.
    pub committed: Option<i64>,
    is_share: bool,
    /// The number of records after the start offset that a share group has completed.
    completed_records: u64,
    /// The state of the partition's log, if its leader has reported it.
    pub log: Option<LogOffsets>,
    /// The lag.
    pub count: PartitionLag,
}

/// Returns the groups that this node coordinates and that match `filter`, sorted by ID.
pub fn matching_groups(
    coordinators: &Coordinators,
    filter: impl Fn(&str) -> bool,
) -> Vec<(Arc<str>, GroupLagView)> {
    let mut matches = Vec::new();
    coordinators.groups.for_each_shard(|_, groups| {
        for id in groups.group_ids() {
            if filter(id)
                && let Some(view) = groups.lag_view(id)
            {
                matches.push((Arc::clone(id), view));
            }
        }
    });

    matches.sort_by(|(left, _), (right, _)| left.cmp(right));
    matches
}

/// Returns a group that this node coordinates, and the member assigned to each partition.
pub(super) fn group_and_partition_owners(
    coordinators: &Coordinators,
    id: &str,
) -> Option<(GroupLagView, PartitionOwners)> {
    let index =
        GroupCoordinator::partition_for(&coordinators.context.quorum.borrow_image(), id).ok()?;

    let mut group = None;
    coordinators.groups.with_shard(index, |groups| {
        if let Some(view) = groups.lag_view(id) {
            group = Some((view, groups.partition_owners(id)));
        }
    });
    group
}

/// Returns the partitions that a group consumes, with their lag not yet computed.
pub fn consumed_partitions<'a>(
    id: &'a Arc<str>,
    view: &'a GroupLagView,
) -> impl Iterator<Item = GroupPartitionLag> + 'a {
    view.topics.iter().flat_map(move |topic| {
        topic
            .partitions
            .iter()
            .map(move |partition| GroupPartitionLag {
                group: Arc::clone(id),
                topic: Arc::clone(&topic.name),
                id: topic.id,
                partition: *partition,
                committed: topic.committed.get(partition).copied(),
                is_share: view.group_type == "share",
                completed_records: 0,
                log: None,
                count: PartitionLag::UNREACHABLE,
            })
    })
}

/// Computes the lag of every entry in `entries`. Setting `needs_exact_timestamp` gives exact record timestamps but
/// takes longer, so use it only when describing a single group.
pub async fn compute_lag(
    coordinators: &Arc<Coordinators>,
    entries: &mut [GroupPartitionLag],
    needs_exact_timestamp: bool,
) {
    // Without its position, an entry's lag stays unknown.
    let mut positioned = Vec::with_capacity(entries.len());
    for entry in entries {
        if !entry.is_share || fetch_share_position(coordinators, entry).await {
            positioned.push(entry);
        }
    }

    let context = &coordinators.context;
    let mut remote_entries = EntriesByLeader::new();
    // Cache the results for local partitions, so that groups with the same committed offset share one log scan. Queries
    // to remote leaders are deduplicated in the same way.
    let mut local_results: BTreeMap<(Uuid, i32, i64), Option<LagResponse>> = BTreeMap::new();
    let mut budget = YieldBudget::new(&context.clock);

    for entry in positioned {
        budget.yield_if_needed().await;

        let Some((leader, _)) = context.partition_leader(entry.id, &entry.topic, entry.partition)
        else {
            continue;
        };

        if leader == context.node_id {
            let response = local_results
                .entry((entry.id, entry.partition, entry.query_offset()))
                .or_insert_with(|| query_local(coordinators, entry, needs_exact_timestamp));
            if let Some(response) = response {
                // A local query has only this entry's offset, so its result is at position 0.
                entry.apply_response(response, 0);
            }
        } else if leader != NodeId::NONE {
            remote_entries.entry(leader).or_default().push(entry);
        }
    }

    query_leaders(coordinators, remote_entries, needs_exact_timestamp).await;
}

/// Scans a partition that this node leads, from the entry's offset.
fn query_local(
    coordinators: &Coordinators,
    entry: &GroupPartitionLag,
    needs_exact_timestamp: bool,
) -> Option<LagResponse> {
    let partitions = &coordinators.replica_manager.partitions;
    let partition = partitions.get(entry.id, entry.partition)?;
    let request = LagRequest {
        needs_exact_timestamp,
        offsets: vec![entry.query_offset()],
    };

    // This fails if the leader has just changed. The partition is then reported as unreachable.
    leader::handle_lag_query(&partition, &request).ok()
}

impl GroupPartitionLag {
    /// Returns the offset that a lag query carries for this entry.
    fn query_offset(&self) -> i64 {
        self.committed.unwrap_or(NO_COMMITTED_OFFSET)
    }

    /// Computes the lag from the response to a query, in which this entry's offset was at `position`.
    fn apply_response(&mut self, response: &LagResponse, position: usize) {
        self.log = Some(response.log);
        self.count = consumer_lag::compute_partition_lag(
            self.committed,
            &response.log,
            response.readable_records.get(position),
            self.completed_records,
        );
    }
}

/// Fetches a share group's position: its first unfinished record, and how many later records are complete. Returns
/// whether the share coordinator has responded.
async fn fetch_share_position(
    coordinators: &Arc<Coordinators>,
    entry: &mut GroupPartitionLag,
) -> bool {
    let key = SharePartitionKey {
        group: Arc::clone(&entry.group),
        topic: entry.id,
        partition: entry.partition,
    };

    match persister::read_summary(coordinators, &key).await {
        Ok(Reply::Summary(summary)) if summary.start >= 0 => {
            entry.committed = Some(summary.start);
            entry.completed_records = u64::try_from(summary.complete_count).unwrap_or(0);
        }
        // No member has consumed from this partition yet.
        Ok(_) => {}
        Err(error) => {
            tracing::warn!(share = %key, %error, "failed to read the state summary of a share group");
            return false;
        }
    }

    true
}

/// The lag entries whose partitions other nodes lead.
type EntriesByLeader<'p> = BTreeMap<NodeId, Vec<&'p mut GroupPartitionLag>>;

/// The lag entries that need a query to one leader, grouped by partition and then by committed offset.
type LagQueriesByPartition<'p> =
    BTreeMap<(Arc<str>, i32), BTreeMap<i64, Vec<&'p mut GroupPartitionLag>>>;

/// Queries all remote leaders concurrently, with one request per leader for all of its partitions. Sends further
/// requests if a partition has more distinct committed offsets than fit in one query.
async fn query_leaders(
    coordinators: &Coordinators,
    mut pending: EntriesByLeader<'_>,
    needs_exact_timestamp: bool,
) {
    while !pending.is_empty() {
        let mut responses = Vec::new();
        let mut deferred = EntriesByLeader::new();
        for (leader, entries) in pending {
            let (queries, excess) = group_queries(entries);
            if !excess.is_empty() {
                deferred.insert(leader, excess);
            }

            let response = send_list_offsets(coordinators, leader, &queries, needs_exact_timestamp);
            if let Some(response) = response {
                responses.push((leader, queries, response));
            }
        }

        for (leader, queries, response) in responses {
            await_response(leader, queries, response).await;
        }

        pending = deferred;
    }
}

/// Waits for a leader's response and applies it to `queries`. Their lag stays unknown if there is none.
async fn await_response(
    leader: NodeId,
    queries: LagQueriesByPartition<'_>,
    response: PendingPeerResponse,
) {
    match response.await {
        Ok(Ok(body)) => apply_response(&body, queries),
        Ok(Err(error)) => {
            tracing::warn!(%leader, %error, "group lag is unknown: no response from the partition leader");
        }
        Err(_) => {
            tracing::debug!(%leader, "group lag is unknown: the node is shutting down")
        }
    }
}

/// Groups one leader's entries into the queries of one request. Also returns the entries that do not fit.
fn group_queries(
    entries: Vec<&mut GroupPartitionLag>,
) -> (LagQueriesByPartition<'_>, Vec<&mut GroupPartitionLag>) {
    let mut queries = LagQueriesByPartition::new();
    let mut excess = Vec::new();

    for entry in entries {
        let offsets = queries
            .entry((Arc::clone(&entry.topic), entry.partition))
            .or_default();
        let offset = entry.query_offset();

        if offsets.len() < OFFSETS_MAX || offsets.contains_key(&offset) {
            offsets.entry(offset).or_default().push(entry);
        } else {
            excess.push(entry);
        }
    }

    (queries, excess)
}

type PendingPeerResponse = oneshot::Receiver<Result<ResponseBody, network::PeerError>>;

/// Sends the ListOffsets request. Returns `None` if the leader's address is unknown.
fn send_list_offsets(
    coordinators: &Coordinators,
    leader: NodeId,
    queries: &LagQueriesByPartition<'_>,
    needs_exact_timestamp: bool,
) -> Option<PendingPeerResponse> {
    let address = coordinators.context.broker_address(leader)?;

    let request = ListOffsetsRequest {
        replica_id: CONSUMER_REPLICA_ID,
        isolation_level: READ_COMMITTED,
        topics: list_offsets_topics(queries, needs_exact_timestamp),
        ..ListOffsetsRequest::default()
    };
    let outbound = PeerRequest::new(&request, LIST_OFFSETS_VERSION, LAG_QUERY_TIMEOUT)
        .expect("the request should be encodable in this version");

    let (sender, receiver) = oneshot::channel();
    // The receiver may have been dropped.
    let on_response = Box::new(|outcome| drop(sender.send(outcome)));
    let transport = &coordinators.context.peers.metrics_queries;
    transport.send(&address, outbound, on_response);
    Some(receiver)
}

/// Returns the topics of a ListOffsets request. Each partition carries its lag query in a tagged field.
fn list_offsets_topics<'q>(
    queries: &'q LagQueriesByPartition<'_>,
    needs_exact_timestamp: bool,
) -> Vec<ListOffsetsTopic<'q>> {
    let mut topics: Vec<ListOffsetsTopic<'_>> = Vec::new();
    for ((topic, partition), offsets) in queries {
        let query = LagRequest {
            needs_exact_timestamp,
            offsets: offsets.keys().copied().collect(),
        };
        let partition = ListOffsetsPartition {
            partition_index: *partition,
            timestamp: LATEST_TIMESTAMP,
            unknown_tags: UnknownTags::single(GROUP_LAG, query.encode()),
            ..ListOffsetsPartition::default()
        };

        // The queries are sorted by topic, so the partitions of a topic are adjacent.
        match topics.last_mut() {
            Some(last) if *last.name == **topic => last.partitions.push(partition),
            _ => topics.push(ListOffsetsTopic {
                name: Cow::Borrowed(topic),
                partitions: vec![partition],
                ..ListOffsetsTopic::default()
            }),
        }
    }
    topics
}

/// Updates the lag entries from a partition leader's response. An Apache Kafka leader reports only its end offset,
/// which gives an upper bound on the lag.
fn apply_response(body: &[u8], mut queries: LagQueriesByPartition<'_>) {
    let Ok(response) = ListOffsetsResponse::decode(&mut Reader::new(body), LIST_OFFSETS_VERSION)
    else {
        return;
    };

    for topic in response.topics {
        let name: Arc<str> = (*topic.name).into();
        for partition in &topic.partitions {
            if partition.error_code != ErrorCode::None.code() {
                continue;
            }

            let key = (Arc::clone(&name), partition.partition_index);
            if let Some(entries_by_offset) = queries.remove(&key) {
                apply_partition_response(partition, entries_by_offset);
            }
        }
    }
}

/// Updates the entries of one partition, which are keyed by the offset that was queried for them.
fn apply_partition_response(
    partition: &ListOffsetsPartitionResponse,
    entries_by_offset: BTreeMap<i64, Vec<&mut GroupPartitionLag>>,
) {
    let lag = parse_lag_response(partition);

    // The leader responds in the order of the query, which listed the keys of this map.
    for (position, entries) in entries_by_offset.into_values().enumerate() {
        for entry in entries {
            entry.apply_response(&lag, position);
        }
    }
}

/// Decodes a partition's lag from its tagged field. Without that field, only the end offset is known.
fn parse_lag_response(partition: &ListOffsetsPartitionResponse) -> LagResponse {
    let tagged_field = partition.unknown_tags.get(GROUP_LAG);
    if let Some(response) = tagged_field.and_then(LagResponse::decode) {
        return response;
    }

    LagResponse {
        log: LogOffsets {
            start: 0,
            stable_end: partition.offset,
            end: partition.offset,
        },
        readable_records: Vec::new(),
    }
}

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
use protocol::messages::list_offsets_response::ListOffsetsResponse;
use protocol::wire::{Decode, Reader, UnknownTags};
use share_coordinator::SharePartitionKey;
use share_coordinator::coordinator::Reply as Said;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{NodeId, Uuid};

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
    let mut found = Vec::new();
    coordinators.groups.for_each_shard(|_, groups| {
        let filter = groups.group_ids().filter(|id| filter(id));
        found.extend(filter.filter_map(|id| Some((Arc::clone(id), groups.lag_view(id)?))));
    });
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    found
}

/// Returns a group that this node coordinates, and the member assigned to each partition.
pub(super) fn group_and_partition_owners(
    coordinators: &Coordinators,
    id: &str,
) -> Option<(GroupLagView, PartitionOwners)> {
    let index =
        GroupCoordinator::partition_for(&coordinators.context.quorum.borrow_image(), id).ok()?;
    let mut found = None;
    coordinators.groups.with_shard(index, |groups| {
        found = groups
            .lag_view(id)
            .map(|reading| (reading, groups.partition_owners(id)))
    });
    found
}

/// Returns the partitions that a group consumes, with their lag not yet computed.
pub fn consumed_partitions<'a>(
    id: &'a Arc<str>,
    reading: &'a GroupLagView,
) -> impl Iterator<Item = GroupPartitionLag> + 'a {
    reading.topics.iter().flat_map(move |topic| {
        topic
            .partitions
            .iter()
            .map(move |partition| GroupPartitionLag {
                group: Arc::clone(id),
                topic: Arc::clone(&topic.name),
                id: topic.id,
                partition: *partition,
                committed: topic.committed.get(partition).copied(),
                is_share: reading.group_type == "share",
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
    for entry in entries.iter_mut().filter(|entry| entry.is_share) {
        fetch_share_position(coordinators, entry).await;
    }
    let mut elsewhere: BTreeMap<NodeId, Vec<&mut GroupPartitionLag>> = BTreeMap::new();
    // Cache the results for local partitions, so that groups with the same committed offset share one log scan. Queries
    // to remote leaders are deduplicated in the same way.
    let mut local_results: BTreeMap<(Uuid, i32, i64), Option<LagResponse>> = BTreeMap::new();
    let mut budget = YieldBudget::new(&coordinators.context.clock);
    for entry in entries {
        budget.yield_if_needed().await;
        match coordinators
            .context
            .partition_leader(entry.id, &entry.topic, entry.partition)
        {
            Some((leader, _)) if leader == coordinators.context.node_id => {
                let offset = entry.committed.unwrap_or(NO_COMMITTED_OFFSET);
                let result = local_results
                    .entry((entry.id, entry.partition, offset))
                    .or_insert_with(|| {
                        let partition = coordinators
                            .replica_manager
                            .partitions
                            .get(entry.id, entry.partition)?;
                        // This fails if the leader has just changed. The partition is then reported as unreachable.
                        leader::handle_lag_query(
                            &partition,
                            &LagRequest {
                                needs_exact_timestamp,
                                offsets: vec![offset],
                            },
                        )
                        .ok()
                    });
                result
                    .iter()
                    .for_each(|result| entry.apply_response(result, 0));
            }
            Some((leader, _)) if leader != NodeId::NONE => {
                elsewhere.entry(leader).or_default().push(entry)
            }
            Some(_) | None => {}
        }
    }
    query_leaders(coordinators, elsewhere, needs_exact_timestamp).await;
}

impl GroupPartitionLag {
    fn apply_response(&mut self, result: &LagResponse, at: usize) {
        self.log = Some(result.log);
        self.count = consumer_lag::compute_partition_lag(
            self.committed,
            &result.log,
            result.readable_records.get(at),
            self.completed_records,
        );
    }
}

/// Fetches a share group's position: its first unfinished record, and how many later records are complete.
async fn fetch_share_position(coordinators: &Arc<Coordinators>, entry: &mut GroupPartitionLag) {
    let key = SharePartitionKey {
        group: Arc::clone(&entry.group),
        topic: entry.id,
        partition: entry.partition,
    };
    match persister::read_summary(coordinators, &key).await {
        Ok(Said::Summary(summary)) if summary.start >= 0 => {
            entry.committed = Some(summary.start);
            entry.completed_records = u64::try_from(summary.complete_count).unwrap_or(0);
        }
        // No member has consumed from this partition yet.
        Ok(_) => {}
        Err(error) => {
            tracing::warn!(share = %key, %error, "failed to read the state summary of a share group")
        }
    }
}

/// The lag entries that need a query to one leader, grouped by partition and then by committed offset.
type LagQueriesByPartition<'p> =
    BTreeMap<(Arc<str>, i32), BTreeMap<i64, Vec<&'p mut GroupPartitionLag>>>;

/// Queries all remote leaders concurrently, with one request per leader for all of its partitions. Sends further
/// requests if a partition has more distinct committed offsets than fit in one query.
async fn query_leaders(
    coordinators: &Coordinators,
    mut elsewhere: BTreeMap<NodeId, Vec<&mut GroupPartitionLag>>,
    is_exact: bool,
) {
    while !elsewhere.is_empty() {
        let (mut responses, mut left) = (
            Vec::new(),
            BTreeMap::<NodeId, Vec<&mut GroupPartitionLag>>::new(),
        );
        for (leader, entries) in elsewhere {
            let mut queries = LagQueriesByPartition::new();
            for entry in entries {
                let offsets = queries
                    .entry((Arc::clone(&entry.topic), entry.partition))
                    .or_default();
                let offset = entry.committed.unwrap_or(NO_COMMITTED_OFFSET);
                if offsets.len() < OFFSETS_MAX || offsets.contains_key(&offset) {
                    offsets.entry(offset).or_default().push(entry);
                } else {
                    left.entry(leader).or_default().push(entry);
                }
            }
            if let Some(result) = send_list_offsets(coordinators, leader, &queries, is_exact) {
                responses.push((leader, queries, result));
            }
        }
        for (leader, queries, result) in responses {
            match result.await {
                Ok(Ok(body)) => apply_response(&body, queries),
                Ok(Err(error)) => {
                    tracing::warn!(%leader, %error, "group lag is unknown: no response from the partition leader");
                }
                Err(_) => {
                    tracing::debug!(%leader, "group lag is unknown: the node is shutting down")
                }
            }
        }
        elsewhere = left;
    }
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
    let mut topics: Vec<ListOffsetsTopic<'_>> = Vec::new();
    for ((topic, partition), offsets) in queries {
        let question = LagRequest {
            needs_exact_timestamp,
            offsets: offsets.keys().copied().collect(),
        };
        let partition = ListOffsetsPartition {
            partition_index: *partition,
            timestamp: LATEST_TIMESTAMP,
            unknown_tags: UnknownTags::single(GROUP_LAG, question.encode()),
            ..ListOffsetsPartition::default()
        };
        match topics.last_mut().filter(|last| *last.name == **topic) {
            Some(last) => last.partitions.push(partition),
            None => topics.push(ListOffsetsTopic {
                name: Cow::Borrowed(topic),
                partitions: vec![partition],
                ..ListOffsetsTopic::default()
            }),
        }
    }
    let request = ListOffsetsRequest {
        replica_id: CONSUMER_REPLICA_ID,
        isolation_level: READ_COMMITTED,
        topics,
        ..ListOffsetsRequest::default()
    };
    let outbound = PeerRequest::new(&request, LIST_OFFSETS_VERSION, LAG_QUERY_TIMEOUT)
        .expect("the request should be encodable in this version");
    let (tx, rx) = oneshot::channel();
    // The receiver may have been dropped.
    coordinators.context.peers.metrics_queries.send(
        &address,
        outbound,
        Box::new(|outcome| drop(tx.send(outcome))),
    );
    Some(rx)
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
        for one in topic.partitions.iter().filter(|one| one.error_code == 0) {
            let Some(offsets) = queries.remove(&(Arc::clone(&name), one.partition_index)) else {
                continue;
            };
            let reported = one
                .unknown_tags
                .get(GROUP_LAG)
                .and_then(LagResponse::decode);
            let only_end = || LagResponse {
                log: LogOffsets {
                    start: 0,
                    stable_end: one.offset,
                    end: one.offset,
                },
                readable_records: Vec::new(),
            };
            let result = reported.unwrap_or_else(only_end);
            for (at, entries) in offsets.into_values().enumerate() {
                entries
                    .into_iter()
                    .for_each(|entry| entry.apply_response(&result, at));
            }
        }
    }
}

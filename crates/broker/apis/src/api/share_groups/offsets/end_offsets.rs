//! Looks up the latest offsets of partitions on this node and others, to compute a share group's lag.

use crate::request::awaited_commits::AwaitedCommits;
use group_coordinator::share::PartitionsByTopicId;
use network::{PeerError, TimerPool};
use partition::ReplicaManager;
use partition::keys::partition_key;
use partition::partition::{Isolation, Partition};
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::list_offsets_response::ListOffsetsResponse;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{ApiError, ErrorCode, LeaderEpoch, NodeId, TopicIdPartition, Uuid};

const LIST_OFFSETS_TIMEOUT: Duration = Duration::from_secs(5);
const LATEST_TIMESTAMP: i64 = -1;
const CONSUMER_REPLICA_ID: i32 = -1;
/// The ListOffsets version to send. It identifies topics by name.
const LIST_OFFSETS_VERSION: i16 = 9;

type LatestOffsets = BTreeMap<TopicIdPartition, Result<i64, ErrorCode>>;

/// Returns the latest offsets of the partitions that match `is_requested`. Like ListOffsets, first waits until the high
/// watermark covers the records that were acknowledged with acks=1.
pub(super) async fn fetch_latest_offsets(
    manager: &ReplicaManager,
    timers: &TimerPool,
    topic_partitions: &PartitionsByTopicId,
    is_requested: impl Fn(TopicIdPartition) -> bool,
) -> LatestOffsets {
    let mut latest_offsets = LatestOffsets::new();
    let mut local_partitions = Vec::new();
    let mut by_other_leader: BTreeMap<NodeId, Vec<(TopicIdPartition, &str)>> = BTreeMap::new();

    for (&topic_id, (name, indexes)) in topic_partitions {
        for &index in indexes {
            let tp = partition_key(topic_id, index);
            if !is_requested(tp) {
                continue;
            }

            match manager.context.partition_leader(topic_id, "", index) {
                Some((leader, _)) if leader == manager.context.node_id => {
                    local_partitions.push((tp, manager.partition_by_id(topic_id, index)));
                }
                Some((leader, _)) => by_other_leader.entry(leader).or_default().push((tp, name)),
                None => {
                    latest_offsets.insert(tp, Err(ErrorCode::UnknownTopicOrPartition));
                }
            }
        }
    }

    add_local_offsets(manager, timers, local_partitions, &mut latest_offsets).await;

    for (leader, partitions) in by_other_leader {
        add_remote_offsets(manager, leader, &partitions, &mut latest_offsets).await;
    }

    latest_offsets
}

/// A partition that this node leads, with its replica or the reason why that is unavailable.
type LocalPartition = (TopicIdPartition, Result<Arc<Partition>, ApiError>);

/// Waits until the acknowledged records of the partitions are committed, and then adds their latest offsets.
async fn add_local_offsets(
    manager: &ReplicaManager,
    timers: &TimerPool,
    partitions: Vec<LocalPartition>,
    latest_offsets: &mut LatestOffsets,
) {
    let mut commits = AwaitedCommits::default();
    for (_, replica) in &partitions {
        if let Ok(replica) = replica {
            commits.add(Arc::clone(replica));
        }
    }
    commits.wait(manager, timers).await;

    for (tp, replica) in partitions {
        let latest = replica.and_then(|replica| {
            commits.check_committed(&replica)?;
            replica.latest_offset(LeaderEpoch::NONE, Isolation::ReadUncommitted)
        });

        let offset = latest
            .map(|latest| latest.offset)
            .map_err(|error| error.code);
        latest_offsets.insert(tp, offset);
    }
}

/// Adds the latest offsets of another leader's partitions. Those that it does not report get NETWORK_EXCEPTION.
async fn add_remote_offsets(
    manager: &ReplicaManager,
    leader: NodeId,
    partitions: &[(TopicIdPartition, &str)],
    latest_offsets: &mut LatestOffsets,
) {
    let listed = list_leader_offsets(manager, leader, partitions, latest_offsets).await;
    if let Err(error) = listed {
        tracing::warn!(%leader, %error, "share group lag is unknown: no response from the partition leader");
    }

    for &(tp, _) in partitions {
        latest_offsets
            .entry(tp)
            .or_insert(Err(ErrorCode::NetworkException));
    }
}

/// Asks another leader for the latest offsets of its partitions, and adds them to `latest_offsets`.
async fn list_leader_offsets(
    manager: &ReplicaManager,
    leader: NodeId,
    topic_partitions: &[(TopicIdPartition, &str)],
    latest_offsets: &mut LatestOffsets,
) -> Result<(), PeerError> {
    let address = manager
        .context
        .broker_address(leader)
        .ok_or(PeerError::PeerExited)?;

    let request = build_request(topic_partitions);
    let mut topic_ids = BTreeMap::new();
    for &(tp, name) in topic_partitions {
        topic_ids.insert(name, tp.topic_id);
    }

    let result = manager.context.peers.metrics_queries.send_request(
        &address,
        &request,
        LIST_OFFSETS_VERSION,
        LIST_OFFSETS_TIMEOUT,
        |response| add_listed_offsets(&response, &topic_ids, latest_offsets),
    );
    result.await
}

/// Builds a request for the latest offset of each partition, which is given with the name of its topic.
fn build_request<'a>(topic_partitions: &[(TopicIdPartition, &'a str)]) -> ListOffsetsRequest<'a> {
    let mut by_topic: BTreeMap<&str, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for &(tp, name) in topic_partitions {
        by_topic
            .entry(name)
            .or_default()
            .push(ListOffsetsPartition {
                partition_index: tp.partition.0,
                timestamp: LATEST_TIMESTAMP,
                ..Default::default()
            });
    }

    let topics = by_topic
        .into_iter()
        .map(|(name, partitions)| ListOffsetsTopic {
            name: Cow::Borrowed(name),
            partitions,
            ..ListOffsetsTopic::default()
        });

    ListOffsetsRequest {
        replica_id: CONSUMER_REPLICA_ID,
        topics: topics.collect(),
        ..ListOffsetsRequest::default()
    }
}

/// Adds the offsets and errors in a leader's response. Ignores topics that were not requested.
fn add_listed_offsets(
    response: &ListOffsetsResponse<'_>,
    topic_ids: &BTreeMap<&str, Uuid>,
    latest_offsets: &mut LatestOffsets,
) {
    for topic in &response.topics {
        let Some(&topic_id) = topic_ids.get(&*topic.name) else {
            continue;
        };

        for partition in &topic.partitions {
            let offset = match ErrorCode::from_code(partition.error_code) {
                Some(ErrorCode::None) => Ok(partition.offset),
                Some(code) => Err(code),
                None => Err(ErrorCode::UnknownServerError),
            };
            latest_offsets.insert(partition_key(topic_id, partition.partition_index), offset);
        }
    }
}

//! Looks up the latest offsets of partitions on this node and others, to compute a share group's lag.

use crate::request::awaited_commits::AwaitedCommits;
use group_coordinator::share::PartitionsByTopicId;
use network::{PeerError, TimerPool};
use partition::ReplicaManager;
use partition::partition::Isolation;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use share_coordinator::sessions::TopicIdPartition;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, LeaderEpoch, NodeId, Uuid};

const LIST_OFFSETS_TIMEOUT: Duration = Duration::from_secs(5);
const LATEST_TIMESTAMP: i64 = -1;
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
    let (mut local, mut commits) = (Vec::new(), AwaitedCommits::default());
    let (mut ends, mut others) = (
        LatestOffsets::new(),
        BTreeMap::<NodeId, Vec<(TopicIdPartition, &str)>>::new(),
    );
    for (topic, (name, partitions)) in topic_partitions {
        for tp in partitions
            .iter()
            .map(|index| (*topic, *index))
            .filter(|tp| is_requested(*tp))
        {
            match manager.context.partition_leader(tp.0, "", tp.1) {
                Some((leader, _)) if leader == manager.context.node_id => {
                    let found = manager.partition_by_id(tp.0, tp.1);
                    found
                        .iter()
                        .for_each(|replica| commits.add(Arc::clone(replica)));
                    local.push((tp, found));
                }
                Some((leader, _)) => others.entry(leader).or_default().push((tp, name)),
                None => {
                    ends.insert(tp, Err(ErrorCode::UnknownTopicOrPartition));
                }
            }
        }
    }
    commits.wait(manager, timers).await;
    for (tp, found) in local {
        let found = found.and_then(|replica| {
            commits.check_committed(&replica)?;
            replica.latest_offset(LeaderEpoch(-1), Isolation::ReadUncommitted)
        });
        ends.insert(
            tp,
            found
                .map(|found| found.offset)
                .map_err(|api_error| api_error.code),
        );
    }
    for (leader, topic_partitions) in others {
        if let Err(error) = list_leader_offsets(manager, leader, &topic_partitions, &mut ends).await
        {
            tracing::warn!(%leader, %error, "share group lag is unknown: no response from the partition leader");
        }
        for (tp, _) in topic_partitions {
            ends.entry(tp).or_insert(Err(ErrorCode::NetworkException));
        }
    }
    ends
}

async fn list_leader_offsets(
    manager: &ReplicaManager,
    leader: NodeId,
    topic_partitions: &[(TopicIdPartition, &str)],
    ends: &mut LatestOffsets,
) -> Result<(), PeerError> {
    let address = manager
        .context
        .broker_address(leader)
        .ok_or(PeerError::PeerExited)?;
    let (mut topics, mut ids) = (
        BTreeMap::<&str, Vec<ListOffsetsPartition>>::new(),
        BTreeMap::<&str, Uuid>::new(),
    );
    for ((id, index), name) in topic_partitions {
        let requested = ListOffsetsPartition {
            partition_index: *index,
            timestamp: LATEST_TIMESTAMP,
            ..Default::default()
        };
        topics.entry(name).or_default().push(requested);
        ids.insert(name, *id);
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| ListOffsetsTopic {
            name: Cow::Borrowed(name),
            partitions,
            ..ListOffsetsTopic::default()
        });
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: topics.collect(),
        ..ListOffsetsRequest::default()
    };
    let result = manager.context.peers.metrics_queries.send_request(
        &address,
        &request,
        LIST_OFFSETS_VERSION,
        LIST_OFFSETS_TIMEOUT,
        |response| {
            for topic in response.topics {
                let Some(id) = ids.get(&*topic.name) else {
                    continue;
                };
                for one in topic.partitions {
                    let code = ErrorCode::from_code(one.error_code)
                        .unwrap_or(ErrorCode::UnknownServerError);
                    let end = if code == ErrorCode::None {
                        Ok(one.offset)
                    } else {
                        Err(code)
                    };
                    ends.insert((*id, one.partition_index), end);
                }
            }
        },
    );
    result.await
}

//! Confirms that this node still leads a partition, for reads that must not be stale.
//!
//! A leader that cannot reach the controller does not learn that a new leader has been elected. The old leader cannot
//! commit anything, but it could serve stale reads:
//! 1. Node 3 coordinates a group whose committed offset is 5, and is cut off from the cluster.
//! 2. Node 1 is elected and commits offset 9.
//! 3. A consumer fetches its offset from node 3, and processes records 5 to 8 a second time.
//!
//! Except in an unclean election, the new leader is a replica that the old leader knows as a member of the ISR or ELR.
//! The leader therefore asks each of these replicas whether it knows a newer epoch, as in Raft's ReadIndex.
//!
//! The query is an OffsetForLeaderEpoch request. It works on followers too, because a broker validates the request's
//! epoch before it checks that it is the leader (KIP-320).

use metadata::MetadataImage;
use network::TimerPool;
use partition::ReplicaManager;
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use std::collections::BTreeSet;
use std::time::Duration;
use types::{ErrorCode, LeaderEpoch, NodeId, Uuid};

const EPOCH_QUERY_VERSION: i16 = 4;
/// The overall timeout for confirming leadership. It is longer than the default broker session timeout, so that an
/// unresponsive replica leaves the ISR before the confirmation times out.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The request timeout for each replica.
const REPLICA_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The backoff before querying unconfirmed replicas again.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Checks that this node is still the leader of each partition in `claimed`, in the given leader epoch. Returns the
/// entries for which it is certain that no newer leader was elected before this call. Entries that cannot be confirmed
/// within [`CONFIRM_TIMEOUT`] are omitted.
pub(crate) async fn confirm_leadership(
    manager: &ReplicaManager,
    timers: &TimerPool,
    claimed: BTreeSet<LeaderEpochSnapshot>,
) -> BTreeSet<LeaderEpochSnapshot> {
    let mut confirmed = BTreeSet::new();
    if claimed.is_empty() {
        return confirmed;
    }

    let confirm_all = async {
        for leadership in claimed {
            if leadership.is_confirmed(manager).await {
                confirmed.insert(leadership);
            }
        }
    };

    // After a timeout, the entries that have been confirmed so far are still valid.
    let _in_time = timers.timeout(CONFIRM_TIMEOUT, confirm_all).await;
    confirmed
}

/// A partition and its leader epoch, as this node knew them before a read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaderEpochSnapshot {
    topic: &'static str,
    topic_id: Uuid,
    index: i32,
    epoch: LeaderEpoch,
}

impl LeaderEpochSnapshot {
    /// Returns the partition's current leader epoch from `image`. Returns `None` if no other node has a replica,
    /// because no other node can then become leader and no confirmation is needed.
    pub fn from_image(
        image: &MetadataImage,
        topic: &'static str,
        index: i32,
    ) -> Option<LeaderEpochSnapshot> {
        let topic_image = image.topics().by_name(topic)?;
        let partition = topic_image.partition(index)?;
        if partition.replicas.len() <= 1 {
            return None;
        }

        Some(LeaderEpochSnapshot {
            topic,
            topic_id: topic_image.id(),
            index,
            epoch: partition.leader_epoch,
        })
    }

    /// Queries the nodes that could be the next leader until all have confirmed this epoch. Returns `false` as soon as
    /// one of them, or this node, knows a newer epoch.
    async fn is_confirmed(&self, manager: &ReplicaManager) -> bool {
        let mut confirmed = BTreeSet::from([manager.context.node_id]);

        while let Some(candidates) = self.leader_candidates(manager) {
            for node in &candidates - &confirmed {
                let codes = self.query_replica(manager, node).await;

                // The first code is for this epoch, and the second for the next one.
                match codes[..] {
                    // A follower whose latest epoch is this one: it is not the leader, and does not know the next.
                    [
                        ErrorCode::NotLeaderOrFollower,
                        ErrorCode::UnknownLeaderEpoch,
                    ] => {
                        confirmed.insert(node);
                    }
                    [ErrorCode::FencedLeaderEpoch, _] => return false,
                    // Retry later. The replica is either dead and about to leave the ISR, or has not learned of this
                    // leader epoch yet.
                    _ => {}
                }
            }

            if candidates.is_subset(&confirmed) {
                return true;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }

        false
    }

    /// Returns the nodes that could be elected as the next leader, or `None` if this node already knows that its leader
    /// epoch has ended.
    fn leader_candidates(&self, manager: &ReplicaManager) -> Option<BTreeSet<NodeId>> {
        let replica = manager
            .partitions
            .get(self.topic_id, self.index)?
            .view(self.topic_id);
        if !replica.is_local_leader || replica.leader_epoch != self.epoch {
            return None;
        }

        let image = manager.context.quorum.borrow_image();
        let partition = image.topics().by_id(self.topic_id)?.partition(self.index)?;

        let mut candidates = BTreeSet::new();
        candidates.extend(partition.isr.iter());
        candidates.extend(partition.elr.iter());
        candidates.extend(replica.maximal_isr.iter());
        Some(candidates)
    }

    /// Sends OffsetForLeaderEpoch to `node` for both this leader epoch and the next one, and returns the two error
    /// codes. Returns an empty list if `node` does not respond.
    /// Both epochs are needed, because the first error code alone cannot distinguish a follower from a node that no
    /// longer hosts a replica.
    async fn query_replica(&self, manager: &ReplicaManager, node: NodeId) -> Vec<ErrorCode> {
        let Some(address) = manager.context.broker_address(node) else {
            return Vec::new();
        };

        let request = self.epoch_query(manager.context.node_id);
        let result = manager.context.peers.epochs.send_request(
            &address,
            &request,
            EPOCH_QUERY_VERSION,
            REPLICA_REQUEST_TIMEOUT,
            |response| {
                let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                partitions
                    .filter_map(|partition| ErrorCode::from_code(partition.error_code))
                    .collect()
            },
        );

        result.await.unwrap_or_else(|error| {
            tracing::debug!(%node, %error, "failed to query a replica's leader epoch");
            Vec::new()
        })
    }

    /// Builds a request that lists the partition twice: with this leader epoch as the current one, and with the next.
    fn epoch_query(&self, local_node: NodeId) -> OffsetForLeaderEpochRequest<'static> {
        let partition_request = |current_leader_epoch| OffsetForLeaderPartition {
            partition: self.index,
            current_leader_epoch,
            leader_epoch: self.epoch.0,
            ..OffsetForLeaderPartition::default()
        };
        let partitions = vec![
            partition_request(self.epoch.0),
            partition_request(self.epoch.0.saturating_add(1)),
        ];

        let topic = OffsetForLeaderTopic {
            topic: self.topic.into(),
            partitions,
            ..Default::default()
        };

        OffsetForLeaderEpochRequest {
            replica_id: local_node.0,
            topics: vec![topic],
            ..Default::default()
        }
    }
}

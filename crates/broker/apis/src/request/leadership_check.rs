//! Confirms that this node still leads a partition, for reads that must not be stale.
//!
//! A leader that is partitioned from the controller does not learn of its successor. It cannot commit anything, but it
//! could serve stale reads:
//!
//! ```text
//! node 3 coordinates a group whose offset is 5, and is cut off
//! node 1 is elected, and commits offset 9
//! a consumer asks node 3 where to begin, and processes records 5 to 8 a second time
//! ```
//!
//! Except in an unclean election, the successor is one of the replicas in this leader's view of the ISR or ELR. So the
//! leader asks each of them whether it knows a newer epoch, as in Raft's ReadIndex. OffsetForLeaderEpoch works for this
//! because a broker compares the epoch before it checks whether it is the leader (KIP-320).

use metadata::MetadataImage;
use network::TimerPool;
use partition::ReplicaManager;
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use std::collections::BTreeSet;
use std::time::Duration;
use types::{ErrorCode, LeaderEpoch, NodeId, Uuid};

const VERSION: i16 = 4;
/// The overall timeout. Longer than the default broker session timeout, so that an unresponsive replica leaves the ISR
/// within it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The request timeout for each replica.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The backoff before querying unconfirmed replicas again.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Returns the entries of `claimed` confirmed within [`CONFIRM_TIMEOUT`] to have had no successor before this call.
pub(crate) async fn confirm_leadership(
    manager: &ReplicaManager,
    timers: &TimerPool,
    claimed: BTreeSet<LeaderEpochSnapshot>,
) -> BTreeSet<LeaderEpochSnapshot> {
    let mut confirmed = BTreeSet::new();
    if !claimed.is_empty() {
        let each = async {
            for leadership in claimed {
                confirmed.extend(leadership.is_confirmed(manager).await.then_some(leadership));
            }
        };
        let _in_time = timers.timeout(CONFIRM_TIMEOUT, each).await;
    }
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
    /// Returns the current leadership, or `None` if no other node has a replica and so there can be no successor.
    pub fn from_image(image: &MetadataImage, topic: &'static str, index: i32) -> Option<LeaderEpochSnapshot> {
        let known = image.topics().by_name(topic)?;
        let partition = known.partition(index).filter(|partition| partition.replicas.len() > 1)?;
        Some(LeaderEpochSnapshot { topic, topic_id: known.id(), index, epoch: partition.leader_epoch })
    }

    async fn is_confirmed(&self, manager: &ReplicaManager) -> bool {
        let mut confirmed = BTreeSet::from([manager.context.node_id]);
        while let Some(candidates) = self.candidates(manager) {
            for node in &candidates - &confirmed {
                match self.query_replica(manager, node).await[..] {
                    [ErrorCode::NotLeaderOrFollower, ErrorCode::UnknownLeaderEpoch] => drop(confirmed.insert(node)),
                    [ErrorCode::FencedLeaderEpoch, _] => return false,
                    // The replica is dead and about to leave the ISR, or has not learned of this epoch yet.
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

    /// Returns the nodes eligible for election, or `None` if this node knows that the epoch has ended.
    fn candidates(&self, manager: &ReplicaManager) -> Option<BTreeSet<NodeId>> {
        let replica = manager.partitions.get(self.topic_id, self.index)?.view(self.topic_id);
        let image = manager.context.quorum.borrow_image();
        let known = image.topics().by_id(self.topic_id)?.partition(self.index)?;
        let all = known.isr.iter().chain(&known.elr).chain(&replica.maximal_isr);
        (replica.is_local_leader && replica.leader_epoch == self.epoch).then(|| all.copied().collect())
    }

    /// Returns the error codes from `node` for this epoch and the next; empty if it does not respond. The first code
    /// alone cannot distinguish a follower from a node that no longer hosts a replica.
    async fn query_replica(&self, manager: &ReplicaManager, node: NodeId) -> Vec<ErrorCode> {
        let partition_request = |current_leader_epoch| OffsetForLeaderPartition {
            partition: self.index,
            current_leader_epoch,
            leader_epoch: self.epoch.0,
            ..OffsetForLeaderPartition::default()
        };
        let partitions = vec![partition_request(self.epoch.0), partition_request(self.epoch.0.saturating_add(1))];
        let topics = vec![OffsetForLeaderTopic { topic: self.topic.into(), partitions, ..Default::default() }];
        let request =
            OffsetForLeaderEpochRequest { replica_id: manager.context.node_id.0, topics, ..Default::default() };
        let Some(address) = manager.context.broker_address(node) else { return Vec::new() };
        let result = manager.context.peers.epochs.send_request(&address, &request, VERSION, TIMEOUT, |response| {
            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            results.filter_map(|end_offset| ErrorCode::from_code(end_offset.error_code)).collect()
        });
        result.await.unwrap_or_else(|error| {
            tracing::debug!(%node, %error, "failed to query a replica's leader epoch");
            Vec::new()
        })
    }
}

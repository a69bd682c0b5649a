//! Makes sure that this node still leads a partition, for a read that must not be stale.
//!
//! A leader that is cut off from the controller does not hear of its successor. It can commit nothing, but it could
//! answer reads from what it had:
//!
//! ```text
//! node 3 coordinates a group whose offset is 5, and is cut off
//! node 1 is elected, and commits offset 9
//! a consumer asks node 3 where to begin, and processes records 5 to 8 a second time
//! ```
//!
//! Short of an unclean election, the successor is one of the replicas that this leader knows in the ISR or the ELR. So
//! each of them is asked whether it knows a newer epoch, as in Raft's ReadIndex. OffsetForLeaderEpoch serves for that,
//! because a broker compares the epoch before it looks whether it leads (KIP-320).

use metadata::MetadataImage;
use network::Timers;
use partition::ReplicaManager;
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use std::collections::BTreeSet;
use std::time::Duration;
use types::{ErrorCode, LeaderEpoch, NodeId, Uuid};

const VERSION: i16 = 4;
/// Longer than the default session of a broker, so that a silent replica leaves the ISR meanwhile.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long one replica may take for its answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Before replicas that have not confirmed are asked again.
const PAUSE: Duration = Duration::from_millis(20);

/// Those of `claimed` for which no successor had begun to lead before this call, as far as that is known within
/// [`PATIENCE`].
pub(crate) async fn confirm(
    manager: &ReplicaManager,
    timers: &Timers,
    claimed: BTreeSet<Leadership>,
) -> BTreeSet<Leadership> {
    let mut confirmed = BTreeSet::new();
    if !claimed.is_empty() {
        let each = async {
            for leadership in claimed {
                confirmed.extend(leadership.is_confirmed(manager).await.then_some(leadership));
            }
        };
        let _in_time = timers.within(PATIENCE, each).await;
    }
    confirmed
}

/// A partition and its leader epoch, as this node knew them before a read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leadership {
    topic: &'static str,
    topic_id: Uuid,
    index: i32,
    epoch: LeaderEpoch,
}

impl Leadership {
    /// `None` when no other node has a replica, so that there can be no successor.
    pub fn of(image: &MetadataImage, topic: &'static str, index: i32) -> Option<Leadership> {
        let known = image.topics().by_name(topic)?;
        let partition = known.partition(index).filter(|partition| partition.replicas.len() > 1)?;
        Some(Leadership { topic, topic_id: known.id(), index, epoch: partition.leader_epoch })
    }

    async fn is_confirmed(&self, manager: &ReplicaManager) -> bool {
        let mut confirmed = BTreeSet::from([manager.context.node_id]);
        while let Some(candidates) = self.candidates(manager) {
            for node in &candidates - &confirmed {
                match self.ask(manager, node).await[..] {
                    [ErrorCode::NotLeaderOrFollower, ErrorCode::UnknownLeaderEpoch] => drop(confirmed.insert(node)),
                    [ErrorCode::FencedLeaderEpoch, _] => return false,
                    // It is dead and about to leave the ISR, or has yet to hear of this epoch.
                    _ => {}
                }
            }
            if candidates.is_subset(&confirmed) {
                return true;
            }
            tokio::time::sleep(PAUSE).await;
        }
        false
    }

    /// The nodes that may be elected; `None` when this node knows that the epoch is over.
    fn candidates(&self, manager: &ReplicaManager) -> Option<BTreeSet<NodeId>> {
        let replica = manager.partitions.get(self.topic_id, self.index)?.view(self.topic_id);
        let image = manager.context.quorum.borrowed_image();
        let known = image.topics().by_id(self.topic_id)?.partition(self.index)?;
        let all = known.isr.iter().chain(&known.elr).chain(&replica.maximal_isr);
        (replica.leads && replica.leader_epoch == self.epoch).then(|| all.copied().collect())
    }

    /// The error codes with which a node answers for this epoch and for the next; none when it does not answer. The
    /// first alone would not tell a follower from a node that has no replica any more.
    async fn ask(&self, manager: &ReplicaManager, node: NodeId) -> Vec<ErrorCode> {
        let asked = |current_leader_epoch| OffsetForLeaderPartition {
            partition: self.index,
            current_leader_epoch,
            leader_epoch: self.epoch.0,
            ..OffsetForLeaderPartition::default()
        };
        let partitions = vec![asked(self.epoch.0), asked(self.epoch.0.saturating_add(1))];
        let topics = vec![OffsetForLeaderTopic { topic: self.topic.into(), partitions, ..Default::default() }];
        let request =
            OffsetForLeaderEpochRequest { replica_id: manager.context.node_id.0, topics, ..Default::default() };
        let Some(address) = manager.context.address_of(node) else { return Vec::new() };
        let answered = manager.context.lanes.epochs.exchange(&address, &request, VERSION, TIMEOUT, |response| {
            let answers = response.topics.iter().flat_map(|topic| &topic.partitions);
            answers.filter_map(|answer| ErrorCode::from_code(answer.error_code)).collect()
        });
        answered.await.unwrap_or_else(|error| {
            tracing::debug!(%node, %error, "a replica does not say which leader epoch it knows");
            Vec::new()
        })
    }
}

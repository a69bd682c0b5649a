//! Checks invariants that span nodes. The IDs refer to docs/internals/invariants.md.
//!
//! - The metadata quorum (I9) and each partition have at most one leader per epoch.
//! - A leader has all acknowledged records (I2).

use metadata::PartitionRegistration;
use server::PartitionView;
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, Offset, TopicIdPartition};

/// The leaders observed so far.
#[derive(Debug, Default)]
pub(crate) struct ObservedLeaders {
    /// The active controller of each quorum epoch.
    controllers: BTreeMap<i32, NodeId>,
    /// The leader epoch and machine index of each partition's latest leader.
    leaders: BTreeMap<TopicIdPartition, (i32, usize)>,
    /// The partition and machine index of each former leader that has not learned of its successor.
    former_leaders: BTreeSet<(TopicIdPartition, usize)>,
    election_count: u64,
    /// The target replicas of each partition's last acknowledged reassignment.
    pub(crate) reassignments: BTreeMap<TopicIdPartition, Vec<i32>>,
}

impl ObservedLeaders {
    /// Returns the number of controller elections and partition leader elections so far.
    pub(crate) fn election_counts(&self) -> (u64, u64) {
        (self.controllers.len() as u64, self.election_count)
    }

    /// Returns a partition's latest leader epoch, or -1.
    pub(crate) fn leader_epoch(&self, key: TopicIdPartition) -> i32 {
        self.leaders.get(&key).map_or(-1, |(epoch, _)| *epoch)
    }

    /// Returns whether a former leader of a partition may still serve requests.
    pub(crate) fn has_former_leader(&self, key: TopicIdPartition) -> bool {
        let mut former = self.former_leaders.range((key, 0)..=(key, usize::MAX));
        former.next().is_some()
    }

    /// Returns whether a partition's replicas match its last reassignment, including their order.
    pub(crate) fn matches_reassignment(
        &self,
        key: TopicIdPartition,
        partition: &PartitionRegistration,
    ) -> bool {
        let is = |target: &Vec<i32>| {
            partition
                .replicas
                .iter()
                .map(|node| node.0)
                .eq(target.iter().copied())
        };
        self.reassignments.get(&key).is_none_or(is)
    }

    pub(crate) fn check_quorum(
        &mut self,
        at: usize,
        quorum: &raft_runtime::QuorumStatus,
    ) -> Result<(), String> {
        if quorum.leader == NodeId::NONE {
            return Ok(());
        }
        let known = *self
            .controllers
            .entry(quorum.epoch.0)
            .or_insert(quorum.leader);
        if known == quorum.leader {
            return Ok(());
        }
        let (epoch, node) = (quorum.epoch, at + 1);
        Err(format!(
            "node {node} considers {} the controller of epoch {epoch}, but it is {known}",
            quorum.leader
        ))
    }

    pub(crate) fn check_partition(
        &mut self,
        at: usize,
        key: TopicIdPartition,
        view: &PartitionView,
        acknowledged_end: Offset,
    ) -> Result<(), String> {
        self.former_leaders.remove(&(key, at));
        if !view.is_local_leader {
            return Ok(());
        }
        let epoch = view.leader_epoch.0;
        let (newest, leader) = self.leaders.get(&key).copied().unwrap_or((-1, 0));
        if epoch < newest {
            self.former_leaders.insert((key, at));
            return Ok(());
        }
        if epoch == newest && leader != at {
            return Err(format!(
                "nodes {} and {} both lead in epoch {epoch}",
                leader + 1,
                at + 1
            ));
        }
        if epoch > newest {
            self.leaders.insert(key, (epoch, at));
            self.election_count += 1;
        }
        if view.log_end < acknowledged_end {
            let end = view.log_end;
            return Err(format!(
                "the leader's log ends at {end}, but records up to {acknowledged_end} were acknowledged"
            ));
        }
        Ok(())
    }
}

//! The invariants between nodes: one leader an epoch, of the quorum (I9) and of each partition, and a leader that has
//! all that was confirmed (I2).

use super::Key;
use metadata::PartitionRegistration;
use server::PartitionView;
use std::collections::BTreeMap;
use types::NodeId;

/// The leaders that were seen.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// The active controller of each of the quorum's epochs.
    controllers: BTreeMap<i32, NodeId>,
    /// The machine of each partition's newest leader, with its epoch.
    leaders: BTreeMap<Key, (i32, usize)>,
    elections: u64,
    /// The replicas that partitions were last given by a confirmed move.
    pub(crate) moves: BTreeMap<Key, Vec<i32>>,
}

impl Replicas {
    /// Elections so far, of controllers and of partitions' leaders.
    pub(crate) fn elections(&self) -> (u64, u64) {
        (self.controllers.len() as u64, self.elections)
    }

    /// The epoch of a partition's newest leader, or -1.
    pub(crate) fn leader_epoch(&self, key: Key) -> i32 {
        self.leaders.get(&key).map_or(-1, |(epoch, _)| *epoch)
    }

    /// Whether a partition has the replicas that it was last given, in their order.
    pub(crate) fn is_as_moved(&self, key: Key, partition: &PartitionRegistration) -> bool {
        let is = |wanted: &Vec<i32>| partition.replicas.iter().map(|node| node.0).eq(wanted.iter().copied());
        self.moves.get(&key).is_none_or(is)
    }

    pub(crate) fn look_at_quorum(&mut self, at: usize, quorum: &raft_runtime::Status) -> Result<(), String> {
        if quorum.leader == NodeId::NONE {
            return Ok(());
        }
        let known = *self.controllers.entry(quorum.epoch.0).or_insert(quorum.leader);
        if known == quorum.leader {
            return Ok(());
        }
        let (epoch, node) = (quorum.epoch, at + 1);
        Err(format!("node {node} takes {} for the controller of epoch {epoch}, which is {known}", quorum.leader))
    }

    pub(crate) fn look_at_partition(
        &mut self,
        at: usize,
        key: Key,
        view: &PartitionView,
        confirmed_end: i64,
    ) -> Result<(), String> {
        if !view.leads {
            return Ok(());
        }
        let epoch = view.leader_epoch.0;
        let (newest, leader) = self.leaders.get(&key).copied().unwrap_or((-1, 0));
        if epoch < newest {
            // It has not heard of its successor yet.
            return Ok(());
        }
        if epoch == newest && leader != at {
            return Err(format!("nodes {} and {} both lead in epoch {epoch}", leader + 1, at + 1));
        }
        if epoch > newest {
            self.leaders.insert(key, (epoch, at));
            self.elections += 1;
        }
        if view.log_end.0 < confirmed_end {
            let end = view.log_end;
            return Err(format!("the leader's log ends at {end}, and records up to {confirmed_end} were confirmed"));
        }
        Ok(())
    }
}

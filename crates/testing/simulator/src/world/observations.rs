//! Caches each node's state from the previous simulation step. Most steps do not change any node's state. The simulator
//! detects this by comparing with the cache, and then skips the checks that compare nodes with each other. Without the
//! cache, those checks took 80% of the run time.

use crate::machine::Machine;
use metadata::MetadataImage;
use raft_runtime::{QuorumStatus, ReplicaStatus};
use server::PartitionView;
use std::sync::Arc;
use types::Offset;

/// How many times the invariants of all nodes are checked after a state change. One pass is not enough, because a fact
/// learned from one node may reveal a violation on a node that was checked earlier in the same pass.
const CHECK_PASSES_PER_CHANGE: u8 = 2;

/// The parts of a node's state that the invariant checks read.
pub(super) struct NodeObservation {
    pub(super) partition_views: Vec<PartitionView>,
    pub(super) quorum: QuorumStatus,
    pub(super) snapshot_end: Offset,
    image: Arc<MetadataImage>,
    disk_operations: u64,
}

/// The nodes whose code a step may have run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AffectedNodes {
    None,
    One(usize),
    All,
}

/// The observed state of all machines, with `None` where no node is running.
pub(super) struct NodeObservations {
    by_machine: Vec<Option<NodeObservation>>,
    remaining_check_passes: u8,
}

impl NodeObservations {
    pub(super) fn new(machines: usize) -> NodeObservations {
        NodeObservations {
            by_machine: (0..machines).map(|_| None).collect(),
            remaining_check_passes: 0,
        }
    }

    pub(super) fn for_machine(&self, at: usize) -> Option<&NodeObservation> {
        self.by_machine[at].as_ref()
    }

    /// Schedules the checks that compare nodes with each other. Call this when the expected state changes, for example
    /// when a record is acknowledged.
    pub(super) fn schedule_checks(&mut self) {
        self.remaining_check_passes = CHECK_PASSES_PER_CHANGE;
    }

    /// Refreshes the state of the machines that a step may have changed, and returns whether the cross-node checks are
    /// due.
    pub(super) fn refresh(&mut self, machines: &[Machine], affected: AffectedNodes) -> bool {
        for (at, machine) in machines.iter().enumerate() {
            let is_affected = affected == AffectedNodes::All || affected == AffectedNodes::One(at);
            if !is_affected
                && self.by_machine[at]
                    .as_ref()
                    .is_some_and(|known| known.has_same_image_and_disk(machine))
            {
                continue;
            }
            let before = self.by_machine[at].take();
            self.by_machine[at] = NodeObservation::from_machine(machine, before.as_ref());
            if self.by_machine[at] != before {
                self.schedule_checks();
            }
        }
        let is_due = self.remaining_check_passes > 0;
        self.remaining_check_passes = self.remaining_check_passes.saturating_sub(1);
        is_due
    }
}

impl NodeObservation {
    fn from_machine(
        machine: &Machine,
        before: Option<&NodeObservation>,
    ) -> Option<NodeObservation> {
        let node = machine.node.as_ref()?;
        let same = before.filter(|before| before.has_same_image_and_disk(machine));
        let snapshot_end =
            same.map_or_else(|| machine.snapshot_end(), |before| before.snapshot_end);
        Some(NodeObservation {
            partition_views: node.partitions(),
            quorum: node.quorum_status(),
            snapshot_end,
            image: node.metadata(),
            disk_operations: machine.disk.operation_count(),
        })
    }

    /// Returns whether the node has neither restarted, published metadata nor used its disk since this observation.
    fn has_same_image_and_disk(&self, machine: &Machine) -> bool {
        // If the metadata image is the same object as before, the node has not restarted. It therefore still has the
        // same disk, and its disk operation count can be compared with the previous count.
        machine
            .node
            .as_ref()
            .is_some_and(|node| Arc::ptr_eq(&self.image, &node.metadata()))
            && self.disk_operations == machine.disk.operation_count()
    }
}

/// Compares two observations of a node. Timestamps, addresses and quorum observers are ignored, because no invariant
/// check reads them.
impl PartialEq for NodeObservation {
    fn eq(&self, other: &NodeObservation) -> bool {
        let summary = |status: &QuorumStatus| {
            (
                status.leader,
                status.epoch,
                status.high_watermark,
                status.log_start,
                status.log_end,
            )
        };
        let voter =
            |status: &ReplicaStatus| (status.node, status.directory_id, status.log_end_offset);
        Arc::ptr_eq(&self.image, &other.image)
            && self.snapshot_end == other.snapshot_end
            && summary(&self.quorum) == summary(&other.quorum)
            && self
                .quorum
                .voters
                .iter()
                .map(voter)
                .eq(other.quorum.voters.iter().map(voter))
            && self.partition_views == other.partition_views
    }
}

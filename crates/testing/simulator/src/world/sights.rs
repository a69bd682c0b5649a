//! Caches each node's observed state after the last step. Most steps change nothing, so the cross-node checks, which
//! used to take 80% of the run time, can be skipped.

use crate::machine::Machine;
use metadata::MetadataImage;
use raft_runtime::{ReplicaStatus, Status};
use server::PartitionView;
use std::sync::Arc;
use types::Offset;

/// The number of check passes after a change. Checking a later node may raise the requirements on an earlier one, so
/// one pass is not enough.
const ROUNDS: u8 = 2;

/// The state of one node that the model reads.
pub(super) struct NodeObservation {
    pub(super) views: Vec<PartitionView>,
    pub(super) quorum: Status,
    pub(super) snapshot_end: Offset,
    image: Arc<MetadataImage>,
    disk_operations: u64,
}

/// The observed state of all machines, with `None` where no node is running.
pub(super) struct NodeObservations {
    all: Vec<Option<NodeObservation>>,
    rounds_due: u8,
}

impl NodeObservations {
    pub(super) fn new(machines: usize) -> NodeObservations {
        NodeObservations { all: (0..machines).map(|_| None).collect(), rounds_due: 0 }
    }

    pub(super) fn of(&self, at: usize) -> Option<&NodeObservation> {
        self.all[at].as_ref()
    }

    /// Schedules the cross-node checks after the model has learned something new, such as an acknowledged record.
    pub(super) fn note_change(&mut self) {
        self.rounds_due = ROUNDS;
    }

    /// Refreshes the state of all machines after a step, and returns whether the cross-node checks are due.
    pub(super) fn renew(&mut self, machines: &[Machine]) -> bool {
        for (at, machine) in machines.iter().enumerate() {
            let before = self.all[at].take();
            self.all[at] = NodeObservation::of(machine, before.as_ref());
            if self.all[at] != before {
                self.note_change();
            }
        }
        let is_due = self.rounds_due > 0;
        self.rounds_due = self.rounds_due.saturating_sub(1);
        is_due
    }
}

impl NodeObservation {
    fn of(machine: &Machine, before: Option<&NodeObservation>) -> Option<NodeObservation> {
        let node = machine.node.as_ref()?;
        let (image, disk_operations) = (node.metadata(), machine.disk.operations());
        // The same image implies that the node has not restarted, and therefore the same disk.
        let same =
            before.filter(|before| Arc::ptr_eq(&before.image, &image) && before.disk_operations == disk_operations);
        let snapshot_end = same.map_or_else(|| machine.snapshot_end(), |before| before.snapshot_end);
        Some(NodeObservation { views: node.partitions(), quorum: node.quorum(), snapshot_end, image, disk_operations })
    }
}

/// Ignores timestamps, addresses and observers, because no check reads them.
impl PartialEq for NodeObservation {
    fn eq(&self, other: &NodeObservation) -> bool {
        let own = |of: &Status| (of.leader, of.epoch, of.high_watermark, of.log_start, of.log_end);
        let voter = |of: &ReplicaStatus| (of.node, of.directory_id, of.log_end_offset);
        Arc::ptr_eq(&self.image, &other.image)
            && self.snapshot_end == other.snapshot_end
            && own(&self.quorum) == own(&other.quorum)
            && self.quorum.voters.iter().map(voter).eq(other.quorum.voters.iter().map(voter))
            && self.views == other.views
    }
}

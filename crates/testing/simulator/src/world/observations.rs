//! Caches each node's state from the previous simulation step. Most steps do not change any node's state. The simulator
//! detects this by comparing with the cache, and then skips the checks that compare nodes with each other. Without the
//! cache, those checks took 80% of the run time.

use crate::machine::Machine;
use crate::partition_keys::key_of;
use metadata::MetadataImage;
use raft_runtime::{QuorumStatus, ReplicaStatus};
use server::PartitionView;
use std::sync::Arc;
use types::{Offset, TopicIdPartition};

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

impl AffectedNodes {
    pub(super) fn contains(self, at: usize) -> bool {
        self == AffectedNodes::All || self == AffectedNodes::One(at)
    }
}

/// What has changed since the invariants were last checked.
#[derive(PartialEq, Eq)]
enum Changes {
    Nothing,
    /// The state of the quorum may have changed, and that of these partitions has.
    Partitions(Vec<TopicIdPartition>),
    Anything,
}

/// The observed state of all machines, with `None` where no node is running.
pub(super) struct NodeObservations {
    by_machine: Vec<Option<NodeObservation>>,
    changes: Changes,
    last_changed_machine: usize,
}

impl NodeObservations {
    pub(super) fn new(machines: usize) -> NodeObservations {
        NodeObservations {
            by_machine: (0..machines).map(|_| None).collect(),
            changes: Changes::Nothing,
            last_changed_machine: 0,
        }
    }

    pub(super) fn for_machine(&self, at: usize) -> Option<&NodeObservation> {
        self.by_machine[at].as_ref()
    }

    /// Schedules the checks of all partitions. Call this when the expected state changes, for example when a record is
    /// acknowledged.
    pub(super) fn schedule_checks(&mut self) {
        self.changes = Changes::Anything;
    }

    pub(super) fn last_changed_machine(&self) -> usize {
        self.last_changed_machine
    }

    pub(super) fn on_checked(&mut self) {
        self.changes = Changes::Nothing;
    }

    /// Returns those of `views` whose partitions must be checked.
    pub(super) fn changed_among<'v>(&self, views: &'v [PartitionView]) -> Vec<&'v PartitionView> {
        match &self.changes {
            Changes::Nothing => Vec::new(),
            Changes::Partitions(keys) => views
                .iter()
                .filter(|view| keys.contains(&key_of(view)))
                .collect(),
            Changes::Anything => views.iter().collect(),
        }
    }

    /// Refreshes the state of the machines that a step may have changed, and returns whether any check is due.
    pub(super) fn refresh(&mut self, machines: &[Machine], affected: AffectedNodes) -> bool {
        for (at, machine) in machines.iter().enumerate() {
            let known = self.by_machine[at].as_ref();
            if !affected.contains(at)
                && known.is_some_and(|known| known.has_same_image_and_disk(machine))
            {
                continue;
            }

            let current = NodeObservation::from_machine(machine, known);
            let changes = match (known, &current) {
                (None, None) => Changes::Nothing,
                (Some(before), Some(after)) => Changes::between(before, after),
                (Some(_), None) | (None, Some(_)) => Changes::Anything,
            };

            if changes != Changes::Nothing {
                self.last_changed_machine = at;
            }
            self.changes.add(changes);
            self.by_machine[at] = current;
        }

        self.changes != Changes::Nothing
    }
}

impl Changes {
    fn between(before: &NodeObservation, after: &NodeObservation) -> Changes {
        let old_keys = before.partition_views.iter().map(key_of);
        let has_same_replicas = old_keys.eq(after.partition_views.iter().map(key_of));
        if !has_same_replicas || !Arc::ptr_eq(&before.image, &after.image) {
            return Changes::Anything;
        }

        let mut changed = Vec::new();
        for (old, new) in before.partition_views.iter().zip(&after.partition_views) {
            if old != new {
                changed.push(key_of(new));
            }
        }

        if changed.is_empty() && before.has_same_quorum(after) {
            Changes::Nothing
        } else {
            Changes::Partitions(changed)
        }
    }

    fn add(&mut self, more: Changes) {
        match (&mut *self, more) {
            (Changes::Anything, _) | (_, Changes::Nothing) => {}
            (Changes::Partitions(keys), Changes::Partitions(more)) => keys.extend(more),
            (Changes::Nothing, more) | (_, more @ Changes::Anything) => *self = more,
        }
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

    /// Compares the state of the quorum. Timestamps, addresses and observers are ignored, because no check reads them.
    fn has_same_quorum(&self, other: &NodeObservation) -> bool {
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
        self.snapshot_end == other.snapshot_end
            && summary(&self.quorum) == summary(&other.quorum)
            && self
                .quorum
                .voters
                .iter()
                .map(voter)
                .eq(other.quorum.voters.iter().map(voter))
    }
}

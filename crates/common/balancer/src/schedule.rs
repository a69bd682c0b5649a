//! Splits a plan into batches that fit on the brokers' disks.
//!
//! A plan guarantees only that the final assignment fits. A broker may have to lose replicas before it can gain others,
//! so a copy is deferred until its targets have space below [`DISK_CEILING_PERCENT`].

use crate::model::{ClusterLoad, DISK_CEILING_PERCENT, PlannedReassignment};
use std::collections::{BTreeMap, VecDeque};

/// The batch size for reassignments that copy no data.
const MAX_REORDERS_PER_BATCH: usize = 1_000;

/// The reassignments of a plan that have not started yet.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// The reassignments that add no replica.
    reorders: VecDeque<PlannedReassignment>,
    copies: VecDeque<PlannedReassignment>,
    /// The bytes that fit below the ceiling, for each broker whose disk usage is known.
    free_bytes: BTreeMap<i32, i128>,
}

impl Schedule {
    /// Creates the schedule of a plan for `cluster`.
    #[must_use]
    pub fn new(cluster: &ClusterLoad, plan: Vec<PlannedReassignment>) -> Self {
        let (copies, reorders) = plan
            .into_iter()
            .partition(|planned| planned.added_replicas().next().is_some());
        let disks = cluster
            .brokers
            .iter()
            .filter_map(|(id, broker)| Some((*id, broker.disk?)));
        let free_bytes = disks
            .map(|(id, disk)| (id, disk.bytes_below(i128::from(DISK_CEILING_PERCENT))))
            .collect();
        Self {
            reorders,
            copies,
            free_bytes,
        }
    }

    /// Returns the number of reassignments that have not been part of a batch.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.reorders.len() + self.copies.len()
    }

    /// Removes and returns the next batch, and reserves disk space for it. Reassignments that copy no data come first.
    /// A later batch copies at most `max_copies` partitions. The batch is empty if no remaining reassignment fits.
    pub fn next_batch(&mut self, max_copies: usize) -> Vec<PlannedReassignment> {
        if !self.reorders.is_empty() {
            let count = self.reorders.len().min(MAX_REORDERS_PER_BATCH);
            return self.reorders.drain(..count).collect();
        }
        let (mut batch, mut deferred) = (Vec::new(), Vec::new());
        while batch.len() < max_copies {
            let Some(planned) = self.copies.pop_front() else {
                break;
            };
            let size = i128::from(planned.current.size_bytes);
            let fits = |broker: i32| {
                self.free_bytes
                    .get(&broker)
                    .is_none_or(|free| size <= (*free).max(0))
            };
            if planned.added_replicas().all(fits) {
                self.add_free_bytes(planned.added_replicas(), -size);
                batch.push(planned);
            } else {
                deferred.push(planned);
            }
        }
        for planned in deferred.into_iter().rev() {
            self.copies.push_front(planned);
        }
        batch
    }

    /// Releases the disk space of the replicas that a completed reassignment has removed.
    pub fn complete(&mut self, planned: &PlannedReassignment) {
        let removed = planned
            .current
            .replicas
            .iter()
            .copied()
            .filter(|id| !planned.target_replicas.contains(id));
        self.add_free_bytes(removed, i128::from(planned.current.size_bytes));
    }

    fn add_free_bytes(&mut self, brokers: impl Iterator<Item = i32>, bytes: i128) {
        for broker in brokers {
            if let Some(free) = self.free_bytes.get_mut(&broker) {
                *free += bytes;
            }
        }
    }
}

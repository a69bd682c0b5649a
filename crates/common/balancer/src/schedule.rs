//! Splits a plan into batches that fit on the brokers' disks.
//!
//! A plan guarantees only that the final assignment fits. A broker may have to lose replicas before it can gain others,
//! so a copy is deferred until its targets have space below [`crate::DISK_CEILING_PERCENT`].
//!
//! A broker creates all replicas of a batch before they have any data, so it may choose the same disk for all of them.
//! A batch therefore adds no more to a broker than fits on one of its disks.

use crate::model::{Broker, ClusterLoad, Location, PlannedReassignment};
use crate::space::{BrokerSpace, DiskLimits};
use std::collections::{BTreeMap, VecDeque};

/// The batch size for reassignments that copy no data.
const MAX_REORDERS_PER_BATCH: usize = 1_000;

/// The reassignments of a plan that have not started yet.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// The reassignments that add no replica.
    reorders: VecDeque<PlannedReassignment>,
    copies: VecDeque<PlannedReassignment>,
    /// Each broker as the plan found it, and its space after the batches so far.
    brokers: BTreeMap<i32, (Broker, BrokerSpace)>,
}

impl Schedule {
    /// Creates the schedule of a plan for `cluster`.
    #[must_use]
    pub fn new(cluster: &ClusterLoad, plan: Vec<PlannedReassignment>) -> Self {
        let (copies, reorders) = plan
            .into_iter()
            .partition(|planned| planned.added_replicas().next().is_some());

        let limits = DiskLimits::for_cluster(cluster);
        let mut brokers = BTreeMap::new();
        for (id, broker) in &cluster.brokers {
            brokers.insert(*id, (broker.clone(), BrokerSpace::new(broker, limits)));
        }

        Self {
            reorders,
            copies,
            brokers,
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

        let (batch, bytes_by_broker) = self.take_fitting_copies(max_copies);
        for (id, bytes) in bytes_by_broker {
            if let Some((_, space)) = self.brokers.get_mut(&id) {
                space.add(Location::ChosenByBroker, bytes);
            }
        }
        batch
    }

    /// Removes the first `max_copies` copies that fit together. Also returns the bytes that they add to each broker.
    fn take_fitting_copies(
        &mut self,
        max_copies: usize,
    ) -> (Vec<PlannedReassignment>, BTreeMap<i32, i128>) {
        let mut batch = Vec::new();
        let mut deferred = Vec::new();
        let mut batch_bytes: BTreeMap<i32, i128> = BTreeMap::new();

        while batch.len() < max_copies {
            let Some(planned) = self.copies.pop_front() else {
                break;
            };

            // A broker may put all replicas of a batch on the same disk, so their sum must fit on one.
            let size = i128::from(planned.current.size_bytes);
            let fits = |broker: i32| {
                let taken = batch_bytes.get(&broker).copied().unwrap_or(0);
                self.has_space(broker, taken + size)
            };
            if size > 0 && !planned.added_replicas().all(fits) {
                deferred.push(planned);
                continue;
            }

            for broker in planned.added_replicas() {
                *batch_bytes.entry(broker).or_default() += size;
            }
            batch.push(planned);
        }

        // A deferred copy keeps its priority. It may fit once completed reassignments have freed space.
        for planned in deferred.into_iter().rev() {
            self.copies.push_front(planned);
        }
        (batch, batch_bytes)
    }

    /// Releases the disk space of the replicas that a completed reassignment has removed.
    pub fn complete(&mut self, planned: &PlannedReassignment) {
        let current = &planned.current;
        for id in &current.replicas {
            if !planned.target_replicas.contains(id)
                && let Some((broker, space)) = self.brokers.get_mut(id)
            {
                space.add(broker.location_of(current), -i128::from(current.size_bytes));
            }
        }
    }

    fn has_space(&self, broker: i32, bytes: i128) -> bool {
        match self.brokers.get(&broker) {
            Some((_, space)) => bytes <= space.at(Location::ChosenByBroker).below_ceiling,
            None => true,
        }
    }
}

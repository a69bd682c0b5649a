//! Selects the logs to compact.
//!
//! Each log directory is cleaned in passes. A pass ranks the directory's dirty logs once, and its threads then take
//! them in that order. Only the logs of compacted topics are visited, so other replicas cost nothing.

use crate::ReplicaManager;
use crate::keys::topic_range;
use crate::partition::Partition;
use log_dirs::WorkerPool;
use parking_lot::Mutex;
use partition_log::CleanableStats;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use types::{TopicPartition, Uuid};

/// The work of a node's log cleaners.
pub(crate) struct CleanerQueues {
    /// The existing topics that have been compacted at some time since startup.
    pub(crate) topics: Mutex<BTreeSet<Uuid>>,
    dirs: Vec<DirQueue>,
    /// The partitions that are being compacted. They are identified by name, because a re-created topic reuses the
    /// paths of the deleted one.
    running: Mutex<BTreeSet<TopicPartition>>,
    /// The size of `running`, for threads at idle priority, which must take no lock.
    running_count: AtomicUsize,
}

#[derive(Default)]
struct DirQueue {
    /// The remaining logs of the current pass, most urgent last.
    dirty: Mutex<Vec<Weak<Partition>>>,
    workers: WorkerPool,
}

/// The exclusive right to compact a log, which lasts until this value is dropped.
pub(super) struct ClaimedLog<'a> {
    pub(super) partition: Arc<Partition>,
    manager: &'a ReplicaManager,
}

impl CleanerQueues {
    pub(crate) fn new(log_dirs: usize) -> Self {
        let dirs = (0..log_dirs).map(|_| DirQueue::default()).collect();
        Self {
            topics: Mutex::default(),
            dirs,
            running: Mutex::default(),
            running_count: AtomicUsize::new(0),
        }
    }

    pub(super) fn workers(&self, dir: usize) -> &WorkerPool {
        &self.dirs[dir].workers
    }

    /// Returns the number of compactions in progress in all log directories.
    pub(super) fn running_count(&self) -> usize {
        self.running_count.load(Ordering::Relaxed)
    }
}

/// Claims the next log of directory `dir`. Starts a new pass if the current one has no log left.
pub(super) fn claim_next_log(manager: &ReplicaManager, dir: usize) -> Option<ClaimedLog<'_>> {
    let now = manager.context.clock.monotonic();
    manager.partitions.paused_compactions.expire(now);

    let mut dirty = manager.partitions.cleaner_queues.dirs[dir].dirty.lock();
    if let Some(claimed) = claim_from(manager, dir, &mut dirty) {
        return Some(claimed);
    }

    *dirty = rank_dirty_logs(manager, dir);
    claim_from(manager, dir, &mut dirty)
}

/// Removes logs from the end of `dirty` until it can claim one that still needs compaction.
fn claim_from<'a>(
    manager: &'a ReplicaManager,
    dir: usize,
    dirty: &mut Vec<Weak<Partition>>,
) -> Option<ClaimedLog<'a>> {
    let queues = &manager.partitions.cleaner_queues;

    while let Some(log) = dirty.pop() {
        let Some(partition) = log.upgrade() else {
            continue;
        };
        if dirty_stats(manager, dir, &partition).is_none() {
            continue;
        }

        let is_claimed = queues.running.lock().insert(partition.tp.clone());
        if is_claimed {
            queues.running_count.fetch_add(1, Ordering::Relaxed);
            return Some(ClaimedLog { partition, manager });
        }
    }

    None
}

/// Returns the dirty logs in ascending order of their dirty ratio. Logs that exceed their maximum compaction lag come
/// last. First closes the active segments that exceed it.
fn rank_dirty_logs(manager: &ReplicaManager, dir: usize) -> Vec<Weak<Partition>> {
    let topics = manager.partitions.cleaner_queues.topics.lock().clone();

    let mut ranked = Vec::new();
    for topic in topics {
        for partition in partitions_of(manager, topic) {
            if partition.log_dir_index() == dir {
                partition.roll_if_compaction_overdue(manager.context.cluster_time().expiry);
            }

            if let Some(stats) = dirty_stats(manager, dir, &partition) {
                let rank = (stats.is_overdue, stats.dirty_ratio_ppm());
                ranked.push((rank, Arc::downgrade(&partition)));
            }
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, log)| log).collect()
}

fn partitions_of(manager: &ReplicaManager, topic: Uuid) -> Vec<Arc<Partition>> {
    let by_id = manager.partitions.by_id.read();
    by_id
        .range(topic_range(topic))
        .map(|(_, partition)| Arc::clone(partition))
        .collect()
}

/// Returns the statistics of a log if it is in directory `dir`, needs compaction and does not wait for disk space.
fn dirty_stats(
    manager: &ReplicaManager,
    dir: usize,
    partition: &Partition,
) -> Option<CleanableStats> {
    if partition.log_dir_index() != dir {
        return None;
    }

    let stats = partition.cleanable_stats(manager.context.cluster_time().expiry)?;

    let budget = &manager.log_dirs[dir].space_budget;
    if manager
        .partitions
        .paused_compactions
        .is_paused(&partition.tp, budget)
    {
        return None;
    }

    Some(stats)
}

impl Drop for ClaimedLog<'_> {
    fn drop(&mut self) {
        // Compacting the same log again would repeat the panic.
        if std::thread::panicking() {
            self.partition.set_uncleanable();
            self.manager
                .context
                .metrics
                .cleaner
                .uncleanable_partitions
                .add(1);
        }

        let queues = &self.manager.partitions.cleaner_queues;
        queues.running.lock().remove(&self.partition.tp);
        queues.running_count.fetch_sub(1, Ordering::Relaxed);
    }
}

//! Chooses the partitions in which a leader periodically checks for out-of-sync followers.
//!
//! A follower delays writes only in a partition with uncommitted records. Such a partition requests a check, so every
//! check includes it. In an idle partition the ISR has all records, so a follower that has stopped fetching does no
//! harm, and Kafka never removes it. Idle partitions are therefore checked in rotation. If a check finds any ISR to
//! change, it includes all partitions, because a follower usually stops fetching all of them at once.

use crate::ReplicaManager;
use crate::keys::BEFORE_FIRST;
use crate::partition::Partition;
use std::ops::Bound;
use std::sync::{Arc, Weak};
use types::TopicIdPartition;

/// The maximum number of checks in one rotation through all partitions.
const CHECKS_PER_ROTATION: usize = 16;
/// The minimum number of partitions by which a check advances the rotation. A small node checks all of them each time.
const MIN_PARTITIONS_PER_CHECK: usize = 512;

/// The state of a node's periodic ISR check.
#[derive(Default)]
pub struct IsrChecker {
    /// The partition that the rotation visited last.
    last_visited: Option<TopicIdPartition>,
}

impl IsrChecker {
    /// Runs one check. `propose` is given a partition with its topic ID and index. It proposes the partition's ISR
    /// change if one is due, and returns whether it did.
    pub fn run(
        &mut self,
        manager: &ReplicaManager,
        propose: impl Fn(TopicIdPartition, &Arc<Partition>) -> bool,
    ) {
        let check = |key: TopicIdPartition, partition: &Arc<Partition>| {
            track_lock_use(manager, partition, || propose(key, partition))
        };

        let mut has_proposed = check_requested_partitions(manager, check);
        for (key, partition) in self.advance_rotation(manager) {
            let is_changing = check(key, &partition);
            has_proposed |= is_changing;
        }

        // A follower usually stops fetching all of its partitions at once.
        if has_proposed {
            for (key, partition) in manager.partitions.all_with_keys() {
                check(key, &partition);
            }
        }
    }

    /// Returns the next partitions of the rotation.
    fn advance_rotation(
        &mut self,
        manager: &ReplicaManager,
    ) -> Vec<(TopicIdPartition, Arc<Partition>)> {
        let by_id = manager.partitions.by_id.read();
        let count = by_id
            .len()
            .div_ceil(CHECKS_PER_ROTATION)
            .max(MIN_PARTITIONS_PER_CHECK);

        let last_visited = self.last_visited.unwrap_or(BEFORE_FIRST);
        let later = by_id.range((Bound::Excluded(last_visited), Bound::Unbounded));
        let earlier = by_id.range(..=last_visited);

        let mut next = Vec::new();
        for (key, partition) in later.chain(earlier).take(count) {
            next.push((*key, Arc::clone(partition)));
            self.last_visited = Some(*key);
        }

        next
    }
}

/// Calls `check` for each partition that has requested it. Returns whether any call has proposed an ISR change.
fn check_requested_partitions(
    manager: &ReplicaManager,
    check: impl Fn(TopicIdPartition, &Arc<Partition>) -> bool,
) -> bool {
    let mut has_proposed = false;

    for dir in &manager.partitions.dir_contexts {
        let requests = std::mem::take(&mut *dir.isr_check_requests.lock());
        for partition in requests.iter().filter_map(Weak::upgrade) {
            track_lock_use(manager, &partition, || partition.renew_isr_check_request());

            if let Some(key) = registered_key(manager, &partition) {
                let is_changing = check(key, &partition);
                has_proposed |= is_changing;
            }
        }
    }

    has_proposed
}

/// Runs `operation`, which takes the partition's lock. It is tracked because a write that hangs on the disk holds that
/// lock.
fn track_lock_use<T>(
    manager: &ReplicaManager,
    partition: &Partition,
    operation: impl FnOnce() -> T,
) -> T {
    manager.log_dirs[partition.log_dir_index()]
        .maintenance
        .track(operation)
}

/// Returns a partition's topic ID and index. Returns `None` if it has been removed, or is not published yet.
fn registered_key(
    manager: &ReplicaManager,
    partition: &Arc<Partition>,
) -> Option<TopicIdPartition> {
    let key = manager.context.topic_id_partition(&partition.tp).ok()?;
    let registered = manager.partitions.get(key.topic_id, key.partition.0)?;

    Arc::ptr_eq(&registered, partition).then_some(key)
}

//! Chooses the partitions in which a leader periodically checks for out-of-sync followers.
//!
//! A follower delays writes only in a partition with uncommitted records. Such a partition requests a check, so every
//! check includes it. In an idle partition the ISR has all records, so a follower that has stopped fetching does no
//! harm, and Kafka never removes it. Idle partitions are therefore checked in rotation. If a check finds any ISR to
//! change, it includes all partitions, because a follower usually stops fetching all of them at once.

use crate::ReplicaManager;
use crate::partition::Partition;
use std::ops::Bound;
use std::sync::{Arc, Weak};
use types::Uuid;

/// The maximum number of checks in one rotation through all partitions.
const CHECKS_PER_ROTATION: usize = 16;
/// The minimum number of partitions by which a check advances the rotation. A small node checks all of them each time.
const MIN_PARTITIONS_PER_CHECK: usize = 512;

/// A partition, identified by topic ID and index.
type PartitionKey = (Uuid, i32);

/// The state of a node's periodic ISR check.
#[derive(Default)]
pub struct IsrChecker {
    /// The partition that the rotation visited last.
    last_visited: PartitionKey,
}

impl IsrChecker {
    /// Runs one check. `propose` proposes a partition's ISR change if one is due, and returns whether it did.
    pub fn run(
        &mut self,
        manager: &ReplicaManager,
        propose: impl Fn(PartitionKey, &Arc<Partition>) -> bool,
    ) {
        // Track each use of a partition's lock, because a write that hangs on the disk holds that lock.
        let tracker =
            |partition: &Partition| &manager.log_dirs[partition.log_dir_index()].maintenance;
        let check = |key: PartitionKey, partition: &Arc<Partition>| {
            tracker(partition).track(|| propose(key, partition))
        };
        let mut has_proposed = false;
        for dir in &manager.partitions.dir_contexts {
            let requests = std::mem::take(&mut *dir.isr_check_requests.lock());
            for partition in requests.iter().filter_map(Weak::upgrade) {
                tracker(&partition).track(|| partition.renew_isr_check_request());
                if let Some(key) = registered_key(manager, &partition) {
                    has_proposed |= check(key, &partition);
                }
            }
        }
        for (key, partition) in self.advance_rotation(manager) {
            has_proposed |= check(key, &partition);
        }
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
    ) -> Vec<(PartitionKey, Arc<Partition>)> {
        let by_id = manager.partitions.by_id.read();
        let count = by_id
            .len()
            .div_ceil(CHECKS_PER_ROTATION)
            .max(MIN_PARTITIONS_PER_CHECK);
        let later = by_id.range((Bound::Excluded(self.last_visited), Bound::Unbounded));
        let rotation = later.chain(by_id.range(..=self.last_visited));
        let next: Vec<_> = rotation
            .take(count)
            .map(|(key, partition)| (*key, Arc::clone(partition)))
            .collect();
        if let Some((key, _)) = next.last() {
            self.last_visited = *key;
        }
        next
    }
}

/// Returns a partition's topic ID and index. Returns `None` if it has been removed, or is not published yet.
fn registered_key(manager: &ReplicaManager, partition: &Arc<Partition>) -> Option<PartitionKey> {
    let (id, index) = manager.context.topic_id_and_index(&partition.tp).ok()?;
    Arc::ptr_eq(&manager.partitions.get(id, index)?, partition).then_some((id, index))
}

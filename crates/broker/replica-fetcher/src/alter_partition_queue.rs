//! The queue of ISR changes that wait to be sent to the controller.

use metadata::MetadataImage;
use parking_lot::Mutex;
use partition::partition::Partition;
use replication::IsrProposal;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use types::{MonotonicTime, TopicIdPartition};

pub(crate) type PendingIsrChanges = BTreeMap<TopicIdPartition, (Arc<Partition>, IsrProposal)>;

/// The ISR changes waiting to be sent to the controller. There is at most one per partition, because a partition's next
/// change depends on the outcome of the previous one.
#[derive(Default)]
pub struct AlterPartitionQueue {
    proposals: Mutex<PendingIsrChanges>,
    pending_notify: Notify,
}

impl AlterPartitionQueue {
    /// Queues an ISR change for the partition, if one is due. Returns whether it did.
    pub fn maybe_propose(
        &self,
        key: TopicIdPartition,
        partition: &Arc<Partition>,
        image: &MetadataImage,
        now: MonotonicTime,
        lag_max_ms: i64,
    ) -> bool {
        let Some(proposal) = partition.isr_proposal(now, lag_max_ms, image) else {
            return false;
        };

        self.enqueue([(key, (Arc::clone(partition), proposal))]);
        self.pending_notify.notify_one();
        true
    }

    /// Queues ISR changes for the next AlterPartition request. A change is dropped unless it has a newer partition
    /// epoch than the one already queued for its partition.
    pub(crate) fn enqueue(
        &self,
        proposals: impl IntoIterator<Item = (TopicIdPartition, (Arc<Partition>, IsrProposal))>,
    ) {
        let mut queued = self.proposals.lock();

        for (key, (partition, proposal)) in proposals {
            let is_newer = queued
                .get(&key)
                .is_none_or(|(_, older)| older.partition_epoch < proposal.partition_epoch);
            if is_newer {
                queued.insert(key, (partition, proposal));
            }
        }
    }

    /// Removes and returns up to `count` of the queued changes.
    pub(crate) fn take_batch(&self, count: usize) -> PendingIsrChanges {
        take_first(&mut self.proposals.lock(), count)
    }

    /// Waits until a new change is proposed.
    pub(crate) async fn wait_for_proposal(&self) {
        self.pending_notify.notified().await;
    }
}

/// Removes and returns up to `count` entries with the lowest keys.
fn take_first<V>(
    all: &mut BTreeMap<TopicIdPartition, V>,
    count: usize,
) -> BTreeMap<TopicIdPartition, V> {
    let remaining = match all.keys().nth(count).copied() {
        Some(first_remaining) => all.split_off(&first_remaining),
        None => BTreeMap::new(),
    };
    std::mem::replace(all, remaining)
}

#[cfg(test)]
mod tests {
    use super::take_first;
    use partition::keys::partition_key;
    use std::collections::BTreeMap;
    use types::Uuid;

    #[test]
    fn isr_changes_are_split_into_bounded_requests() {
        let mut all: BTreeMap<_, i32> = (0..5)
            .map(|index| (partition_key(Uuid(7), index), index))
            .collect();
        let requests: Vec<Vec<i32>> = (0..4)
            .map(|_| take_first(&mut all, 2).into_values().collect())
            .collect();
        assert_eq!(requests, [vec![0, 1], vec![2, 3], vec![4], vec![]]);
    }
}

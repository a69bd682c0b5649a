//! Passes partitions to the fetchers of a leader. Each partition belongs to one fetcher, chosen by a hash.

use parking_lot::Mutex;
use partition::partition::Partition;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;
use tokio::time::Instant;
use types::TopicIdPartition;

/// For each partition, the replica to fetch into, or `None` to stop fetching it.
pub(crate) type PartitionChanges = BTreeMap<TopicIdPartition, Option<Arc<Partition>>>;

/// Pending changes to the partitions of one fetcher.
#[derive(Default)]
pub(crate) struct FetcherMailbox {
    changes: Mutex<PartitionChanges>,
    /// The partitions whose log start offset has been checkpointed.
    checkpointed: Mutex<Vec<TopicIdPartition>>,
    /// The partitions for which a download from tiered storage has ended.
    downloaded: Mutex<Vec<TopicIdPartition>>,
    /// The partitions that have left the stream.
    returned: Mutex<Vec<TopicIdPartition>>,
    is_stopping: AtomicBool,
    change_notify: Notify,
}

impl FetcherMailbox {
    fn post(&self, key: TopicIdPartition, partition: Option<Arc<Partition>>) {
        self.changes.lock().insert(key, partition);
        self.change_notify.notify_one();
    }

    pub(crate) fn take_changes(&self) -> PartitionChanges {
        std::mem::take(&mut *self.changes.lock())
    }

    pub(crate) fn report_checkpointed(&self, keys: Vec<TopicIdPartition>) {
        self.checkpointed.lock().extend(keys);
        self.change_notify.notify_one();
    }

    pub(crate) fn take_checkpointed(&self) -> Vec<TopicIdPartition> {
        std::mem::take(&mut *self.checkpointed.lock())
    }

    pub(crate) fn report_downloaded(&self, key: TopicIdPartition) {
        self.downloaded.lock().push(key);
        self.change_notify.notify_one();
    }

    pub(crate) fn take_downloaded(&self) -> Vec<TopicIdPartition> {
        std::mem::take(&mut *self.downloaded.lock())
    }

    pub(crate) fn report_returned(&self, keys: impl IntoIterator<Item = TopicIdPartition>) {
        self.returned.lock().extend(keys);
        self.change_notify.notify_one();
    }

    pub(crate) fn take_returned(&self) -> Vec<TopicIdPartition> {
        std::mem::take(&mut *self.returned.lock())
    }

    /// Asks the fetcher to return its partitions and exit once it has no response to process.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.change_notify.notify_one();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Returns whether a partition was added, removed, checkpointed or returned, a download has ended, or the fetcher
    /// must stop.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.lock().is_empty()
            || !self.checkpointed.lock().is_empty()
            || !self.downloaded.lock().is_empty()
            || !self.returned.lock().is_empty()
            || self.is_stopping()
    }

    /// Waits until the mailbox [has changes](Self::has_changes), or the deadline `until` passes.
    pub(crate) async fn wait(&self, until: Option<Instant>) {
        let changed = async {
            while !self.has_changes() {
                self.change_notify.notified().await;
            }
        };
        match until {
            Some(until) => drop(tokio::time::timeout_at(until, changed).await),
            None => changed.await,
        }
    }
}

/// The mailboxes of all fetchers for one leader.
pub(crate) struct LeaderMailboxes(Mutex<Vec<Arc<FetcherMailbox>>>);

impl LeaderMailboxes {
    pub(crate) fn new(fetchers: usize) -> Self {
        Self(Mutex::new((0..fetchers).map(|_| Arc::default()).collect()))
    }

    /// Starts fetching a partition, or re-evaluates the partition if it is already being fetched.
    pub(crate) fn add(&self, key: TopicIdPartition, partition: Arc<Partition>) {
        post(&self.0.lock(), key, Some(partition));
    }

    pub(crate) fn remove(&self, key: TopicIdPartition) {
        post(&self.0.lock(), key, None);
    }

    pub(crate) fn all(&self) -> Vec<Arc<FetcherMailbox>> {
        self.0.lock().clone()
    }

    /// Replaces the mailboxes with `fetchers` new ones. All fetchers must have stopped, because two fetchers must never
    /// write to one log. `partitions` are the partitions that they returned.
    pub(crate) fn resize(&self, fetchers: usize, partitions: PartitionChanges) {
        let mut mailboxes = self.0.lock();
        let previous = std::mem::replace(
            &mut *mailboxes,
            (0..fetchers).map(|_| Arc::default()).collect(),
        );

        let pending = previous.iter().flat_map(|mailbox| mailbox.take_changes());
        for (key, partition) in partitions.into_iter().chain(pending) {
            post(&mailboxes, key, partition);
        }
    }
}

fn post(
    mailboxes: &[Arc<FetcherMailbox>],
    key: TopicIdPartition,
    partition: Option<Arc<Partition>>,
) {
    mailboxes[fetcher_index(key, mailboxes.len())].post(key, partition);
}

/// Chooses a partition's fetcher by Fibonacci hashing. A leader often has every n-th partition of a topic, so the
/// remainder of the partition index could put them all on one fetcher.
fn fetcher_index(key: TopicIdPartition, fetchers: usize) -> usize {
    let hash = (key.topic_id.0 as u64)
        .wrapping_add(key.partition.0.unsigned_abs().into())
        .wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (((hash >> 32) * fetchers as u64) >> 32) as usize
}

#[cfg(test)]
mod tests {
    use super::fetcher_index;
    use partition::keys::partition_key;
    use types::Uuid;

    #[test]
    fn partitions_of_one_leader_spread_over_all_fetchers() {
        for brokers in [1, 3, 4, 8, 10] {
            let mut counts = [0; 8];
            (0..80)
                .for_each(|n| counts[fetcher_index(partition_key(Uuid(7), n * brokers), 8)] += 1);
            assert!(
                counts.iter().all(|count| (7..=13).contains(count)),
                "{brokers} brokers: {counts:?}"
            );
        }
    }
}

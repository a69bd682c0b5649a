//! The partitions of one topic as the producer knows them, and the choice among them.

use super::partition_queue::PartitionQueue;
use super::partitioner::{choose_sticky_partition, partition_for_key};
use crate::metadata::{Refresh, TopicMetadata};
use tokio::time::{Duration, Instant};
use types::{SeededRng, Uuid};

/// The partition count is trusted for at least this long, so that a send can use the count that it has waited for.
const TRUSTED_AGE_MIN: Duration = Duration::from_secs(1);

pub(super) struct TopicQueues {
    pub(super) id: Uuid,
    /// One queue for each partition. After the topic has been created again, there can be more.
    pub(super) queues: Vec<PartitionQueue>,
    pub(super) partition_count: usize,
    /// `batch.size`, or less after the topic has rejected a batch as too large.
    pub(super) batch_bytes: usize,
    pub(super) last_append_at: Instant,
    /// Whether the sender should request the topic's metadata.
    pub(super) needs_refresh: bool,
    pub(super) refresh_requested_at: Instant,
    refresh: Refresh,
    sticky: Option<StickyPartition>,
}

/// The partition that receives the records without a key until they fill a batch.
struct StickyPartition {
    index: usize,
    bytes: usize,
}

impl TopicQueues {
    pub(super) fn new(
        metadata: &TopicMetadata,
        refresh: Refresh,
        batch_bytes: usize,
    ) -> TopicQueues {
        let mut topic = TopicQueues {
            id: metadata.id,
            queues: Vec::new(),
            partition_count: 0,
            batch_bytes,
            last_append_at: refresh.received_at,
            needs_refresh: false,
            refresh_requested_at: refresh.received_at,
            refresh,
            sticky: None,
        };

        topic.set_partitions(metadata);
        topic
    }

    /// Applies the topic's metadata, if it comes from a later response than the last.
    pub(super) fn update(&mut self, metadata: &TopicMetadata, refresh: Refresh) {
        if refresh.number <= self.refresh.number || metadata.partitions.is_empty() {
            return;
        }
        self.refresh = refresh;

        let is_recreated = metadata.id != self.id;
        if is_recreated {
            self.id = metadata.id;
            self.queues
                .iter_mut()
                .for_each(PartitionQueue::forget_leader);
        }

        // A topic never loses partitions, so a lower count is stale. Without an ID, it may also be a new topic.
        if is_recreated || self.id == Uuid::ZERO {
            self.partition_count = 0;
        }
        self.set_partitions(metadata);
    }

    fn set_partitions(&mut self, metadata: &TopicMetadata) {
        self.partition_count = self.partition_count.max(metadata.partitions.len());
        if self.queues.len() < self.partition_count {
            self.queues
                .resize_with(self.partition_count, PartitionQueue::new);
        }

        for (queue, partition) in self.queues.iter_mut().zip(&metadata.partitions) {
            queue.on_metadata(partition.known_leader(), partition.leader_epoch);
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.queues.iter().any(|queue| queue.backlog() > 0)
    }

    /// Asks for new metadata if the last is older than `max_age`.
    pub(super) fn refresh_if_old(&mut self, now: Instant, max_age: Duration) {
        let last_asked_at = self.refresh.received_at.max(self.refresh_requested_at);

        self.needs_refresh |= now - last_asked_at >= max_age;
    }

    /// Returns whether a key may be placed by the known partition count. After a pause, the count is requested first.
    /// While batches are pending, brokers may be unreachable, and a send must not wait for them.
    pub(super) fn is_count_trusted(&self, now: Instant, max_age: Duration) -> bool {
        let trusted_age = max_age.saturating_mul(2).max(TRUSTED_AGE_MIN);

        now - self.refresh.received_at < trusted_age || self.has_backlog()
    }

    /// Returns the index of the partition that a record names, or `None` if it is not known to exist.
    pub(super) fn named_partition(&self, partition: i32) -> Option<usize> {
        usize::try_from(partition)
            .ok()
            .filter(|index| *index < self.partition_count)
    }

    /// Returns the partition for a key, or `None` if the partition count is too old.
    pub(super) fn keyed_partition(
        &self,
        now: Instant,
        max_age: Duration,
        key: &[u8],
    ) -> Option<usize> {
        if !self.is_count_trusted(now, max_age) {
            return None;
        }

        Some(partition_for_key(key, self.partition_count) as usize)
    }

    /// Returns the partition for a record of `bytes` bytes that has no key (KIP-794).
    pub(super) fn sticky_partition(
        &mut self,
        bytes: usize,
        rng: impl FnOnce() -> SeededRng,
    ) -> usize {
        if let Some(sticky) = &mut self.sticky {
            let is_available =
                sticky.index < self.partition_count && self.queues[sticky.index].leader().is_some();

            if is_available && sticky.bytes + bytes <= self.batch_bytes {
                sticky.bytes += bytes;
                return sticky.index;
            }
        }

        let backlog = |queue: &PartitionQueue| queue.leader().map(|_| queue.backlog());
        let backlogs = Vec::from_iter(self.queues[..self.partition_count].iter().map(backlog));
        let index = choose_sticky_partition(&backlogs, &mut rng());

        self.sticky = Some(StickyPartition { index, bytes });
        index
    }
}

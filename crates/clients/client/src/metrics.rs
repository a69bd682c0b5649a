//! Snapshots of what a producer or a consumer has done, for the application's own metrics library.

use std::sync::Arc;
use tokio::time::Duration;

/// The totals of a [`Producer`](crate::Producer) since it was created, and its current buffer use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerMetrics {
    /// The records that were delivered.
    pub records_acknowledged: u64,
    /// The records that were accepted by a send and then failed.
    pub records_failed: u64,
    /// The batches that were delivered.
    pub batches_acknowledged: u64,
    /// The size of those batches before compression.
    pub bytes_acknowledged: u64,
    /// The time from the first record of each of those batches to its acknowledgment, summed over the batches.
    pub delivery_time: Duration,
    /// The attempts to send a batch that ended in an error. Most are retried.
    pub failed_attempts: u64,
    /// The batches that were split because a topic rejected them as too large.
    pub batch_splits: u64,
    /// The Produce requests that were started.
    pub requests: u64,
    /// The sum of the pauses that brokers have asked for because of a quota (KIP-219).
    pub throttle_time: Duration,
    /// The size of the pending batches before compression. Sends wait when it reaches `buffer.memory`.
    pub buffered_bytes: usize,
}

/// The totals of a [`Consumer`](crate::Consumer) since it was created, and the state of its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerMetrics {
    /// The Fetch requests that have ended.
    pub fetches: u64,
    /// Those of the requests that got no response.
    pub fetches_failed: u64,
    /// The size of the batches that polls have returned, as they are stored.
    pub bytes_consumed: u64,
    /// How often a poll has reported a [`Discontinuity`](crate::Discontinuity).
    pub discontinuities: u64,
    /// The assigned partitions, sorted by topic and partition.
    pub partitions: Vec<PartitionMetrics>,
}

/// A consumer's progress in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionMetrics {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The next offset that the consumer returns.
    pub position: i64,
    /// The number of offsets between the position and the end as of the last fetch, or `None` before the first.
    pub lag: Option<i64>,
}

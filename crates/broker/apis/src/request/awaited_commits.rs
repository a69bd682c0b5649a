//! Read-your-writes consistency for records produced with acks=1.
//! With `log.durability=fsync`, such a record is acknowledged before it is on disk, but becomes visible to consumers
//! only after the fsync. In Kafka, the record would already be visible. A request for the log end offset, or for a
//! record near it, therefore waits for the fsync.
//! The requests that wait are ListOffsets (latest and by timestamp), DeleteRecords, DescribeShareGroupOffsets, and a
//! Fetch of an unsynced record. OffsetForLeaderEpoch and DescribeProducers do not wait, because they report on the log
//! as written.

use network::TimerPool;
use partition::ReplicaManager;
use partition::partition::{CommitGroup, Partition, WakeupSignal};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, AwaitedOffset, ErrorCode, TopicPartition};

/// The maximum time (ms) that a request waits for acks=1 records to be synced. It is shorter than client request
/// timeouts, which are at least 10 seconds.
pub(crate) const COMMIT_WAIT_MS_MAX: i64 = 5_000;

/// The records that a request waits for because they are not below the high watermark yet. Holds each partition
/// together with the log end offset that it had when the request arrived.
#[derive(Default)]
pub(crate) struct AwaitedCommits {
    pending: BTreeMap<TopicPartition, (Arc<Partition>, AwaitedOffset)>,
}

impl AwaitedCommits {
    /// Makes the request also wait until the high watermark of `partition` reaches the partition's current log end
    /// offset.
    pub fn add(&mut self, partition: Arc<Partition>) {
        if let Some(end) = partition.unsynced_end_offset() {
            self.pending.insert(partition.tp.clone(), (partition, end));
        }
    }

    /// Returns whether there is nothing to wait for.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Requests one group commit (a shared fsync) for all added partitions. Waits until each partition's high watermark
    /// has passed the awaited records or can no longer do so, or until the timeout expires.
    pub(crate) async fn wait(&mut self, manager: &ReplicaManager, timers: &TimerPool) {
        let now = manager.context.clock.monotonic();
        let deadline = now.plus_millis(COMMIT_WAIT_MS_MAX);
        let signal = Arc::new(WakeupSignal::default());

        loop {
            self.watch_pending(&signal);
            if self.pending.is_empty() {
                return;
            }

            let is_signaled = manager.wait_for_signal(timers, &signal, deadline).await;
            if !is_signaled {
                break;
            }
        }

        // Only the partitions that are still uncommitted at the deadline count as timed out.
        self.pending.retain(|_, (partition, end)| {
            partition.unwatch(&signal);
            partition.is_committed(*end) == Ok(false)
        });
    }

    /// Forgets the partitions that need no more waiting, and requests one group commit for the others. `signal` wakes
    /// its waiter once all of those have notified it.
    fn watch_pending(&mut self, signal: &Arc<WakeupSignal>) {
        signal.wake_after_notifications(self.pending.len());

        let mut commit_group = CommitGroup::default();
        self.pending.retain(|_, (partition, end)| {
            let is_committed = partition.wait_committed(*end, signal, &mut commit_group);

            let must_wait = is_committed == Ok(false);
            if !must_wait {
                // The signal counts this partition, which will not notify it.
                signal.notify_one();
            }
            must_wait
        });

        // Dropping the group requests the sync.
        drop(commit_group);
    }

    /// Checks, after the wait, whether the request can be served for `partition`.
    ///
    /// # Errors
    /// Returns REQUEST_TIMED_OUT if the partition's high watermark did not pass the awaited records in time.
    pub fn check_committed(&self, partition: &Partition) -> Result<(), ApiError> {
        if !self.pending.contains_key(&partition.tp) {
            return Ok(());
        }

        let reason = format!(
            "the latest records of {} were not flushed to disk within {COMMIT_WAIT_MS_MAX} ms",
            partition.tp
        );
        Err(ApiError::new(ErrorCode::RequestTimedOut, reason))
    }
}

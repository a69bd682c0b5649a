//! Reading one's own writes. Acks=1 confirms a record before it is on disk, and consumers see it once it is
//! (`log.durability=fsync`). A request that asks for the end of a log, or names a record near it, waits for that one
//! sync: in Kafka the record would be there.
//!
//! ListOffsets (the end, and by time), DeleteRecords, DescribeShareGroupOffsets and a Fetch of such a record wait.
//! OffsetForLeaderEpoch and DescribeProducers do not: they tell of the log as it is written.

use network::Timers;
use partition::ReplicaManager;
use partition::partition::{CommitGroup, Partition, Signal};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Awaited, ErrorCode, Refusal, TopicPartition};

/// How long a request waits for a sync that nothing but it waits for, ms. Clients give a request 10 s or more.
pub(crate) const COMMIT_WAIT_MS_MAX: i64 = 5_000;

/// The commits that a request waits for: each partition with the end of its log when the request came.
#[derive(Default)]
pub(crate) struct Commits {
    open: BTreeMap<TopicPartition, (Arc<Partition>, Awaited)>,
}

impl Commits {
    /// Waits for all that is written to `partition` by now.
    pub fn add(&mut self, partition: Arc<Partition>) {
        if let Some(end) = partition.unsynced_end() {
            self.open.insert(partition.tp.clone(), (partition, end));
        }
    }

    /// Whether there is nothing to wait for.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Asks for the commits, for all of them at once, and waits until each is done or can never be.
    pub(crate) async fn wait(&mut self, manager: &ReplicaManager, timers: &Timers) {
        let deadline = manager.context.clock.monotonic().plus_millis(COMMIT_WAIT_MS_MAX);
        let signal = Arc::new(Signal::default());
        loop {
            signal.expect(self.open.len());
            let mut group = CommitGroup::default();
            self.open.retain(|_, (partition, end)| {
                let waits = partition.wait_committed(*end, &signal, &mut group) == Ok(false);
                if !waits {
                    signal.tell();
                }
                waits
            });
            drop(group);
            if self.open.is_empty() {
                return;
            }
            if !manager.wait(timers, &signal, deadline).await {
                self.open.retain(|_, (partition, end)| {
                    partition.forget(&signal);
                    partition.is_committed(*end) == Ok(false)
                });
                return;
            }
        }
    }

    /// After the wait: whether the partition can be answered for.
    ///
    /// # Errors
    /// REQUEST_TIMED_OUT when its commit did not come in time.
    pub fn check(&self, partition: &Partition) -> Result<(), Refusal> {
        if !self.open.contains_key(&partition.tp) {
            return Ok(());
        }
        let why =
            format!("the latest records of {} were not flushed to disk within {COMMIT_WAIT_MS_MAX} ms", partition.tp);
        Err(Refusal::new(ErrorCode::RequestTimedOut, why))
    }
}

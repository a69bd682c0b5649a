//! The outcome of a send. All records of a batch share one.

use crate::error::Error;
use std::fmt;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The offset of a record that was appended at an unknown offset.
pub(super) const UNKNOWN_OFFSET: i64 = -1;

/// Where a record was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition.
    pub partition: i32,
    /// The record's offset, or -1 with `acks=0` or if the broker reported a duplicate.
    pub offset: i64,
}

/// A handle for waiting on the result of sending one record. Dropping it does not cancel the send. Nor does it hide a
/// failure, because [`Producer::flush`](crate::Producer::flush) also reports the first error.
#[derive(Clone)]
pub struct Delivery {
    outcome: Arc<BatchOutcome>,
    partition: i32,
    /// The record's index in its batch.
    index: i32,
}

impl Delivery {
    pub(super) fn new(outcome: Arc<BatchOutcome>, partition: i32, index: i32) -> Delivery {
        Delivery {
            outcome,
            partition,
            index,
        }
    }

    /// Waits until the record is appended. Canceling the wait does not cancel the send.
    ///
    /// # Errors
    ///
    /// Fails if the record was not appended or its outcome is unknown.
    pub async fn wait(self) -> Result<RecordMetadata, Error> {
        loop {
            let (outcome, _) = self.outcome.find(self.index);
            let resolved = outcome.resolved.notified();

            if let Some((result, _)) = self.try_result() {
                return result;
            }

            // If the batch has just been split, the record's half is the one to wait for.
            if outcome.resolution.get().is_none() {
                resolved.await;
            }
        }
    }

    /// Returns the record's outcome and the time at which its batch completed, or `None` if the record is still
    /// pending. Does not wait.
    ///
    /// # Errors
    ///
    /// See [`Delivery::wait`].
    #[must_use]
    pub fn try_result(&self) -> Option<(Result<RecordMetadata, Error>, Instant)> {
        let (outcome, index) = self.outcome.find(self.index);
        let Resolution::Completed { base_offset, at } = outcome.resolution.get()? else {
            return None;
        };

        let offset = match base_offset {
            Ok(..0) => UNKNOWN_OFFSET,
            Ok(base_offset) => base_offset + i64::from(index),
            Err(error) => return Some((Err(error.clone()), *at)),
        };
        let partition = self.partition;

        Some((Ok(RecordMetadata { partition, offset }), *at))
    }

    /// Returns the partition to which the record is sent.
    #[must_use]
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// Returns whether both records were added to the same batch. They share an outcome unless that batch is split.
    #[must_use]
    pub fn is_same_batch(&self, other: &Delivery) -> bool {
        Arc::ptr_eq(&self.outcome, &other.outcome)
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery")
            .field("partition", &self.partition)
            .finish_non_exhaustive()
    }
}

/// The outcome of a batch, which is set once.
#[derive(Default)]
pub(super) struct BatchOutcome {
    resolution: OnceLock<Resolution>,
    resolved: Notify,
}

pub(super) enum Resolution {
    Completed {
        base_offset: Result<i64, Error>,
        at: Instant,
    },
    Split {
        /// The number of records in the first half.
        first_count: i32,
        halves: [Arc<BatchOutcome>; 2],
    },
}

impl BatchOutcome {
    pub(super) fn resolve(&self, resolution: Resolution) {
        let is_first = self.resolution.set(resolution).is_ok();
        assert!(is_first, "a batch must have only one outcome");

        self.resolved.notify_waiters();
    }

    /// Returns the batch that now has the record at `index` of this one, and the record's index there.
    fn find(&self, index: i32) -> (&BatchOutcome, i32) {
        let Some(Resolution::Split {
            first_count,
            halves,
        }) = self.resolution.get()
        else {
            return (self, index);
        };

        if index < *first_count {
            halves[0].find(index)
        } else {
            halves[1].find(index - first_count)
        }
    }
}

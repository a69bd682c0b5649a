//! Keeps a batch from overtaking an earlier one that its producer has sent to another leader.
//!
//! A log accepts any sequence number from a producer that it does not know (KIP-360):
//!
//! ```text
//! batch 0   sent to the old leader, which loses or refuses it
//! batch 1   sent to the new leader, and accepted
//! batch 0   retried at the new leader, and rejected as out of order
//! ```
//!
//! No log can tell batch 1 from the next batch of a producer that has expired, or whose topic was created again. The
//! producer can, because it retries its batches in order. A leader therefore refuses such a batch once, and accepts it
//! when it arrives again.
//!
//! The error is NOT_ENOUGH_REPLICAS, which every client simply retries. librdkafka treats OUT_OF_ORDER_SEQUENCE_NUMBER
//! for its oldest batch as fatal.

use super::{LockedPartitionState, Partition};
use record::BatchHeader;
use std::collections::BTreeMap;
use types::{ApiError, ErrorCode, LeaderEpoch, MonotonicTime, ProducerEpoch, ProducerId};

/// The minimum time for which a refusal is remembered. It exceeds the default delivery timeouts of clients.
const REFUSAL_MEMORY_MS: i64 = 600_000;
/// The maximum number of refusals that a partition remembers. It accepts further batches at once, because forgetting a
/// refusal could make it refuse that batch forever.
const MAX_REFUSALS: usize = 1_024;

/// A batch of a producer, identified by its base sequence.
type BatchId = (ProducerId, ProducerEpoch, i32);

/// The batches of unknown producers that were refused in one leader epoch.
pub(super) struct FirstBatches {
    leader_epoch: LeaderEpoch,
    refused_at: BTreeMap<BatchId, MonotonicTime>,
}

impl FirstBatches {
    fn new(leader_epoch: LeaderEpoch) -> Self {
        Self {
            leader_epoch,
            refused_at: BTreeMap::new(),
        }
    }

    /// Records that `batch` has arrived at `now`. Returns whether it must be refused.
    #[must_use]
    fn on_arrival(&mut self, batch: BatchId, now: MonotonicTime) -> bool {
        if self.refused_at.contains_key(&batch) || self.refused_at.len() >= MAX_REFUSALS {
            return false;
        }

        self.refused_at.insert(batch, now);
        true
    }
}

impl Partition {
    /// Checks that no earlier batch of an unknown producer can still be on its way.
    ///
    /// # Errors
    /// Returns NOT_ENOUGH_REPLICAS the first time that such a batch arrives.
    pub(super) fn check_first_batch(
        &self,
        state: &mut LockedPartitionState,
        header: &BatchHeader,
    ) -> Result<(), ApiError> {
        if !state.may_overtake(header) {
            return Ok(());
        }

        let leader_epoch = state.replica.leader_epoch();
        let slot = &mut state.rare_mut().first_batches;
        slot.take_if(|earlier| earlier.leader_epoch != leader_epoch);
        let first_batches = slot.get_or_insert_with(|| Box::new(FirstBatches::new(leader_epoch)));

        let batch @ (id, _, sequence) = (
            header.producer_id,
            header.producer_epoch,
            header.base_sequence,
        );
        let is_refused = first_batches.on_arrival(batch, self.now());
        if !is_refused {
            return Ok(());
        }

        let reason = format!(
            "producer {id} is unknown to this partition, but starts at sequence {sequence}; send the batch again, \
             after any earlier ones"
        );
        Err(ApiError::new(ErrorCode::NotEnoughReplicas, reason))
    }
}

impl LockedPartitionState {
    /// Returns whether the log would accept a batch although another leader may have received an earlier one.
    fn may_overtake(&self, header: &BatchHeader) -> bool {
        // A transaction that lacks a batch cannot commit, so it loses nothing.
        let continues_sequence =
            header.has_producer_id() && header.base_sequence > 0 && !header.is_transactional();

        continues_sequence
            && self.replica.leader_epoch() > LeaderEpoch(0)
            && !self.log.producers().contains(header.producer_id)
            && !self.log.epochs().is_latest_first_of_its_cluster()
    }

    /// Forgets the refusals that are too old to be retried.
    pub(super) fn expire_first_batches(&mut self, now: MonotonicTime) {
        let Some(rare) = &mut self.rare else {
            return;
        };

        rare.first_batches.take_if(|first_batches| {
            let refused_at = &mut first_batches.refused_at;
            refused_at.retain(|_, time| now < time.plus_millis(REFUSAL_MEMORY_MS));
            refused_at.is_empty()
        });
        self.rare.take_if(|rare| rare.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_memory_refuses_no_further_batch() {
        let mut first_batches = FirstBatches::new(LeaderEpoch(1));
        let mut arrives =
            |id| first_batches.on_arrival((ProducerId(id), ProducerEpoch(0), 1), MonotonicTime(0));

        assert!((0..).take(MAX_REFUSALS).all(&mut arrives));
        assert!(!arrives(1 << 40));
    }
}

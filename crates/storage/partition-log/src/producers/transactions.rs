//! Transaction verification (KIP-890): validates a transaction's first batch in a log and the marker that ends it.
//!
//! The coordinator must know every partition that a transaction writes to. Otherwise no marker would arrive, and
//! `read_committed` consumers would block forever. The broker therefore verifies a transaction with the coordinator
//! before its first batch. The log is not locked in the meantime, so the verification is void if the transaction ends
//! before the batch is appended.

use super::{ProducerStateError, ProducerStates};
use record::BatchHeader;
use types::{Offset, ProducerEpoch, ProducerId};

/// A snapshot of the producer's state, taken when the broker asks the coordinator to verify a transaction that has not
/// written to this log yet. It is used to detect whether the transaction ended during the verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnVerificationGuard {
    last_marker_offset: Option<Offset>,
    /// Whether each of the producer's transactions has its own epoch and starts at sequence 0 (KIP-890).
    pub has_epoch_per_txn: bool,
}

impl ProducerStates {
    /// Returns a verification guard if the producer's transaction must be verified with the coordinator. Returns `None`
    /// if the transaction has already written to this log. `has_epoch_per_txn` is stored in the guard.
    ///
    /// # Errors
    ///
    /// Returns [`ProducerStateError::Fenced`] if a newer producer epoch has been seen.
    pub fn new_transaction(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        has_epoch_per_txn: bool,
    ) -> Result<Option<TxnVerificationGuard>, ProducerStateError> {
        let Some(entry) = self.producers.get(&id) else {
            return Ok(Some(TxnVerificationGuard {
                last_marker_offset: None,
                has_epoch_per_txn,
            }));
        };

        if epoch < entry.epoch {
            return Err(ProducerStateError::Fenced {
                id,
                current: entry.epoch,
                batch_epoch: epoch,
            });
        }

        let is_already_open = entry.epoch == epoch && entry.txn_first_offset.is_some();
        if is_already_open {
            return Ok(None);
        }

        Ok(Some(TxnVerificationGuard {
            last_marker_offset: entry.last_marker_offset.0,
            has_epoch_per_txn,
        }))
    }

    /// Validates a transactional batch. Either its transaction must already be open in this log, or `guard` must be a
    /// verification guard for a transaction that has not ended since the guard was created.
    ///
    /// # Errors
    ///
    /// See [`ProducerStateError`].
    pub fn check_transaction(
        &self,
        header: &BatchHeader,
        guard: Option<TxnVerificationGuard>,
    ) -> Result<(), ProducerStateError> {
        // A duplicate writes nothing, so it needs no open transaction.
        let is_duplicate = self.validate_batch(header)?.is_some();
        if is_duplicate {
            return Ok(());
        }

        let id = header.producer_id;
        self.verify_transaction(id, header.producer_epoch, guard)?;

        // `validate_batch` accepts any sequence number from an unknown producer.
        let must_start_at_zero = guard.is_some_and(|guard| guard.has_epoch_per_txn);
        if must_start_at_zero && header.base_sequence != 0 && !self.producers.contains_key(&id) {
            return Err(ProducerStateError::OutOfOrderSequence {
                id,
                last_sequence: -1,
                base_sequence: header.base_sequence,
            });
        }
        Ok(())
    }

    /// Checks that a producer's transaction may write to this log. Either the transaction has already written to the
    /// log, or `guard` is a verification guard and the transaction has not ended since the guard was created.
    ///
    /// # Errors
    ///
    /// See [`ProducerStateError`].
    pub fn verify_transaction(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        guard: Option<TxnVerificationGuard>,
    ) -> Result<(), ProducerStateError> {
        // Only the current marker offset is read from this guard, so the `false` has no effect.
        let Some(current) = self.new_transaction(id, epoch, false)? else {
            return Ok(());
        };
        let Some(guard) = guard else {
            return Err(ProducerStateError::NoTransaction { id });
        };

        // If a marker has been written since the transaction was verified, the transaction has normally ended.
        //
        // The exception is a producer whose epoch is bumped for every transaction. If its transaction had ended, the
        // epoch check above would have fenced the producer. The new marker must therefore belong to the previous
        // transaction, which the coordinator completes before it admits the next one.
        let is_verified =
            guard.has_epoch_per_txn || guard.last_marker_offset == current.last_marker_offset;
        if is_verified {
            Ok(())
        } else {
            Err(ProducerStateError::NoTransaction { id })
        }
    }

    /// Validates a transaction marker. Returns true if it must be written, and false if it is a duplicate.
    /// `is_epoch_bumped` is true if the marker's producer epoch was bumped above the epoch that the transaction used.
    ///
    /// # Errors
    ///
    /// Returns [`ProducerStateError::Fenced`] for a stale producer epoch, and [`ProducerStateError::CoordinatorFenced`]
    /// if another coordinator has taken over.
    pub fn check_marker(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        coordinator_epoch: i32,
        is_epoch_bumped: bool,
    ) -> Result<bool, ProducerStateError> {
        let Some(entry) = self.producers.get(&id) else {
            return Ok(true);
        };

        if epoch < entry.epoch {
            return Err(ProducerStateError::Fenced {
                id,
                current: entry.epoch,
                batch_epoch: epoch,
            });
        }
        if coordinator_epoch < entry.coordinator_epoch {
            return Err(ProducerStateError::CoordinatorFenced {
                id,
                current: entry.coordinator_epoch,
                marker_coordinator_epoch: coordinator_epoch,
            });
        }

        // If the log already has the bumped epoch, this marker was already written, and writing it again could end the
        // next transaction.
        let is_duplicate = is_epoch_bumped && epoch == entry.epoch;
        Ok(!is_duplicate)
    }
}

//! Ends transactions: on EndTxn, on timeout, or when a new producer fences the old one.
//!
//! With KIP-890, every transaction end bumps the producer epoch, so that a request from one transaction cannot be
//! mistaken for one from the next. Older clients keep their epoch unless the coordinator ends the transaction itself.

use crate::entry::{Partitions, State, TransactionMetadata};
use crate::requests::{EndTxnParams, Request};
use crate::{TransactionShardState, TransactionalId, TxnReply};
use coordinator_core::{
    CurrentTime, Effects, PendingRequestId, ProducerIdAndEpoch, TransactionOutcome,
};
use types::{ApiError, ErrorCode, ProducerEpoch, ProducerId};

/// Backoff in ms before a failed marker write is retried.
const MARKER_RETRY_BACKOFF_MS: i64 = 20;

/// The result of validating an EndTxn request.
enum EndTxnValidation {
    /// The request ends the transaction.
    EndsTransaction,
    /// The request is a retry: the transaction already ended with this outcome, and the response was lost.
    Retry,
}

impl TransactionShardState {
    /// Handles EndTxn. The response is sent once the outcome is committed to the log; the markers are written
    /// afterward.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED or INVALID_TXN_STATE.
    pub fn end_txn(
        &mut self,
        now: CurrentTime,
        ticket: PendingRequestId,
        end: &EndTxnParams,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let entry = self.entries.get(&end.id);
        let bumps_epoch = end.client_version >= 2;

        // The markers of the previous transaction are still being written, and the producer is already ending a new,
        // empty transaction. Make the request wait until the previous transaction completes.
        if bumps_epoch
            && let Some(entry) = entry
            && entry.is_starting_before_markers(end.producer)
        {
            return self.park_request(now, ticket, &end.id, Request::End(end.clone()), effects);
        }

        let checked = match entry {
            Some(entry) if bumps_epoch => {
                check_end_with_epoch_bump(entry, end.producer, end.outcome)
            }
            Some(entry) => check_end_without_epoch_bump(entry, end.producer, end.outcome),
            None => Err(ApiError::new(
                ErrorCode::InvalidProducerIdMapping,
                "unknown transactional ID",
            )),
        };

        let reply = match checked {
            Ok(EndTxnValidation::EndsTransaction) => Ok(self.prepare_end(now, end, effects)),
            Ok(EndTxnValidation::Retry) => Ok(self.respond_to_retry(end, effects)),
            Err(error) => {
                if error.code == ErrorCode::InvalidTxnState {
                    self.confirm_entry(&end.id, effects);
                }
                Err(error)
            }
        };
        effects.reply(ticket, reply);
    }

    /// Writes an entry again, so that the next reply waits for a commit. A coordinator that has been replaced without
    /// knowing it has missed the start of the transaction, and must not fail the producer for that.
    fn confirm_entry(
        &mut self,
        id: &TransactionalId,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let entry = self.entries[id].clone();

        self.store_entry(id, entry, effects);
    }

    /// Starts to end the transaction, and returns the producer ID and epoch for the next one. Changes nothing if the
    /// epochs are exhausted and the request has no spare producer ID.
    fn prepare_end(
        &mut self,
        now: CurrentTime,
        end: &EndTxnParams,
        effects: &mut Effects<TransactionShardState>,
    ) -> TxnReply {
        let mut entry = self.entries[&end.id].clone();
        entry.client_version = end.client_version;

        if entry.bumps_epoch_on_end() {
            if entry.is_epoch_exhausted() {
                let Some(spare) = end.new_producer_id else {
                    return TxnReply::NeedsProducerId;
                };
                entry.next_id = spare;
            }
            bump_epoch(&mut entry);
        }

        let producer = entry.next_producer();
        self.start_end_txn(now, &end.id, entry, end.outcome, effects);
        TxnReply::Producer(producer)
    }

    /// Returns the response to a retried EndTxn. If fencing the producer used up the last epoch of its producer ID, the
    /// response carries a new producer ID, so that the producer can continue.
    fn respond_to_retry(
        &mut self,
        end: &EndTxnParams,
        effects: &mut Effects<TransactionShardState>,
    ) -> TxnReply {
        let entry = &self.entries[&end.id];
        let (producer_id, epoch) = entry.producer;
        let needs_new_id = epoch == ProducerEpoch(i16::MAX) && entry.next_id == ProducerId::NONE;
        if !needs_new_id {
            return TxnReply::Producer(entry.next_producer());
        }

        let Some(spare) = end.new_producer_id else {
            return TxnReply::NeedsProducerId;
        };

        let mut entry = entry.clone();
        if entry.state.is_prepared() {
            // The markers still need the current producer ID, so the new one takes over when they are written.
            entry.next_id = spare;
        } else {
            entry.previous_id = producer_id;
            entry.producer = (spare, ProducerEpoch(0));
        }

        let producer = entry.next_producer();
        self.store_entry(&end.id, entry, effects);
        TxnReply::Producer(producer)
    }

    /// Bumps the epoch to fence the producer, and aborts its open transaction.
    pub(crate) fn fence_producer(
        &mut self,
        now: CurrentTime,
        id: &TransactionalId,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let mut entry = self.entries[id].clone();
        bump_epoch(&mut entry);
        // Before `transaction.version` 2, a fenced producer cannot resume with its previous epoch.
        if self.version < 2 {
            entry.last_epoch = ProducerEpoch::NONE;
        }
        entry.client_version = if self.version >= 2 { 2 } else { 0 };
        self.start_end_txn(now, id, entry, TransactionOutcome::Abort, effects);
    }

    /// Stores the `outcome` of a transaction, and then has its markers written. Without partitions, it completes now.
    fn start_end_txn(
        &mut self,
        now: CurrentTime,
        id: &TransactionalId,
        mut entry: TransactionMetadata,
        outcome: TransactionOutcome,
        effects: &mut Effects<TransactionShardState>,
    ) {
        if entry.state != State::Ongoing {
            // The client aborts a transaction that never started. It has no partitions, and so needs no markers.
            entry.started_at = now.cluster().stamp;
            entry.partitions.clear();
        }

        entry.updated_at = now.cluster().stamp;
        entry.state = match outcome {
            TransactionOutcome::Commit => State::PrepareCommit,
            TransactionOutcome::Abort => State::PrepareAbort,
        };
        entry.times_out_at = None;
        entry.pending_markers = entry.partitions.clone();
        entry.retry_markers_at = None;

        let markers = entry
            .pending_markers(id)
            .filter(|markers| !markers.partitions.is_empty());
        self.store_entry(id, entry, effects);
        self.counters.record_outcome(outcome);

        match markers {
            // Write the markers only once the outcome is committed to the log, so that no failure can change it.
            Some(markers) => effects.after_commit(markers),
            None => self.complete_transaction(now, id, effects),
        }
    }

    /// Handles the result of writing the markers of `transaction`. `written` holds the partitions whose marker was
    /// written. `failed` holds the partitions whose marker write failed and will be retried.
    pub fn on_markers_written(
        &mut self,
        now: CurrentTime,
        id: &TransactionalId,
        transaction: ProducerIdAndEpoch,
        written: &Partitions,
        failed: &Partitions,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };
        // Marker writes are retried, so a result can arrive after its transaction has completed.
        let is_same_txn = entry.state.is_prepared() && entry.producer == transaction;
        if !is_same_txn {
            return;
        }

        for (topic, partitions) in written {
            if let Some(pending) = entry.pending_markers.get_mut(topic) {
                pending.retain(|partition| !partitions.contains(partition));
            }
        }
        entry
            .pending_markers
            .retain(|_, partitions| !partitions.is_empty());

        if entry.pending_markers.is_empty() {
            self.complete_transaction(now, id, effects);
        } else if !failed.is_empty() {
            let retry_at = now.monotonic.plus_millis(MARKER_RETRY_BACKOFF_MS);
            entry.retry_markers_at = Some(retry_at);
            effects.schedule_timer(crate::Timer::Id(TransactionalId::clone(id)), retry_at);
        }
    }

    /// Completes a transaction after all its markers have been written.
    pub(crate) fn complete_transaction(
        &mut self,
        now: CurrentTime,
        id: &TransactionalId,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let mut entry = self.entries[id].clone();
        entry.state = match entry.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };

        // If the epochs ran out, the producer ID changes here. Keep the old one to recognize a retried EndTxn.
        let (producer_id, _) = entry.producer;
        entry.previous_id = producer_id;
        entry.producer = entry.next_producer();
        entry.next_id = ProducerId::NONE;

        entry.partitions.clear();
        entry.retry_markers_at = None;
        entry.updated_at = now.cluster().stamp;

        self.store_entry(id, entry, effects);
        self.process_waiting_requests(now, id, effects);
    }
}

fn bump_epoch(entry: &mut TransactionMetadata) {
    let (id, epoch) = entry.producer;
    entry.last_epoch = epoch;
    entry.producer = (id, ProducerEpoch(epoch.0.saturating_add(1)));
}

fn invalid_state(entry: &TransactionMetadata, outcome: TransactionOutcome) -> ApiError {
    let operation = if outcome == TransactionOutcome::Commit {
        "commit"
    } else {
        "abort"
    };
    ApiError::new(
        ErrorCode::InvalidTxnState,
        format!(
            "cannot {operation}: the transaction is in state {}",
            entry.state.name()
        ),
    )
}

fn producer_fenced_error(entry: &TransactionMetadata, (id, epoch): ProducerIdAndEpoch) -> ApiError {
    let (current, newest) = entry.producer;
    let reason = format!(
        "producer {id} with epoch {epoch} is fenced and can no longer write: the current producer is {current} with epoch {newest}"
    );
    ApiError::new(ErrorCode::ProducerFenced, reason)
}

/// Validates an EndTxn from a client that uses the KIP-890 protocol, in which the end of each transaction bumps the
/// producer epoch.
fn check_end_with_epoch_bump(
    entry: &TransactionMetadata,
    producer: ProducerIdAndEpoch,
    outcome: TransactionOutcome,
) -> Result<EndTxnValidation, ApiError> {
    let (id, epoch) = producer;
    let (current_id, current_epoch) = entry.producer;

    // If the last transaction used up the epochs, a retry of its EndTxn carries the previous producer ID.
    let id_was_rotated =
        current_id != id && entry.previous_id == id && current_epoch == ProducerEpoch(0);
    if current_id != id && !id_was_rotated {
        let reason = format!("producer {id} is not assigned to this transactional ID");
        return Err(ApiError::new(ErrorCode::InvalidProducerIdMapping, reason));
    }

    // The current producer may end its open transaction. It may also abort a transaction that never started. Clients do
    // so to bump the epoch, which fences their own requests that may still be in flight.
    if producer == entry.producer && !entry.state.is_prepared() {
        let may_end = entry.state == State::Ongoing || outcome == TransactionOutcome::Abort;
        return if may_end {
            Ok(EndTxnValidation::EndsTransaction)
        } else {
            Err(invalid_state(entry, outcome))
        };
    }

    // Any other request must be a retry of the last EndTxn.
    if epoch != entry.last_epoch {
        return Err(producer_fenced_error(entry, producer));
    }
    match entry.state.outcome() {
        Some(ended) if ended == outcome => Ok(EndTxnValidation::Retry),
        // The transaction timed out and was aborted before the commit arrived. Return PRODUCER_FENCED rather than a
        // fatal error such as INVALID_TXN_STATE, so that the application can recover.
        Some(TransactionOutcome::Abort) | None => Err(producer_fenced_error(entry, producer)),
        Some(TransactionOutcome::Commit) => Err(invalid_state(entry, outcome)),
    }
}

/// Validates an EndTxn from a client that keeps its epoch across transactions.
fn check_end_without_epoch_bump(
    entry: &TransactionMetadata,
    producer: ProducerIdAndEpoch,
    outcome: TransactionOutcome,
) -> Result<EndTxnValidation, ApiError> {
    let (id, epoch) = producer;
    let (current_id, current_epoch) = entry.producer;

    if id != current_id {
        let reason = format!("producer {id} is not assigned to this transactional ID");
        return Err(ApiError::new(ErrorCode::InvalidProducerIdMapping, reason));
    }
    if epoch != current_epoch {
        return Err(producer_fenced_error(entry, producer));
    }

    match entry.state {
        State::Ongoing => Ok(EndTxnValidation::EndsTransaction),
        state if state.outcome() == Some(outcome) => Ok(EndTxnValidation::Retry),
        _ => Err(invalid_state(entry, outcome)),
    }
}

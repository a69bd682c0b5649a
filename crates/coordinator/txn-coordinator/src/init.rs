//! Handles InitProducerId, which assigns a transactional ID to a producer and fences the previous one (KIP-98,
//! KIP-360).

use crate::entry::{State, TransactionMetadata, is_epoch_exhausted};
use crate::requests::{InitProducerIdParams, Request};
use crate::{TransactionShardState, TransactionalId, TxnReply};
use coordinator_core::{CurrentTime, Effects, PendingRequestId, ProducerIdAndEpoch};
use types::{ApiError, ErrorCode, ProducerEpoch, Timestamp};

/// How InitProducerId chooses the producer ID and epoch that it returns.
enum ProducerIdAction {
    /// Return the current producer ID and epoch unchanged, because the client missed the previous response and is
    /// retrying.
    KeepCurrent,
    /// The same producer ID with a bumped epoch.
    Epoch,
    /// A new producer ID.
    Id,
}

impl TransactionShardState {
    /// Assigns the transactional ID to a producer. The previous producer is fenced and its open transaction is aborted.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_TRANSACTION_TIMEOUT, PRODUCER_FENCED or CONCURRENT_TRANSACTIONS.
    pub fn init_producer_id(
        &mut self,
        now: CurrentTime,
        ticket: PendingRequestId,
        init: InitProducerIdParams,
        effects: &mut Effects<TransactionShardState>,
    ) {
        if init.timeout_ms <= 0 || init.timeout_ms > self.settings.timeout_ms_max {
            let reason = format!(
                "transaction.timeout.ms is {}, but this broker allows 1 to {} (transaction.max.timeout.ms)",
                init.timeout_ms, self.settings.timeout_ms_max
            );
            let error = ApiError::new(ErrorCode::InvalidTransactionTimeout, reason);
            return effects.reply(ticket, Err(error));
        }

        let Some(entry) = self.entries.get(&init.id) else {
            let reply = self.create_producer(now, &init, effects);
            return effects.reply(ticket, Ok(reply));
        };

        if let Some(producer) = init.current_producer
            && entry.is_starting_before_markers(producer)
        {
            let id = TransactionalId::clone(&init.id);
            return self.park_request(now, ticket, &id, Request::Init(init), effects);
        }

        let action = match choose_producer_id_action(entry, init.current_producer) {
            Ok(action) => action,
            Err(error) => return effects.reply(ticket, Err(error)),
        };

        match entry.state {
            State::Ongoing => {
                // Park the request first, because an abort without markers completes, and resumes the waiting requests,
                // within `fence_producer`.
                let id = TransactionalId::clone(&init.id);
                self.park_request(now, ticket, &id, Request::Init(init), effects);
                self.fence_producer(now, &id, effects);
            }
            State::PrepareCommit | State::PrepareAbort => {
                let id = TransactionalId::clone(&init.id);
                self.park_request(now, ticket, &id, Request::Init(init), effects);
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => {
                let reply = self.renew_producer(now, &init, &action, effects);
                effects.reply(ticket, Ok(reply));
            }
        }
    }

    /// Creates the entry of an unknown transactional ID.
    fn create_producer(
        &mut self,
        now: CurrentTime,
        init: &InitProducerIdParams,
        effects: &mut Effects<TransactionShardState>,
    ) -> TxnReply {
        let Some(producer_id) = init.new_producer_id else {
            return TxnReply::NeedsProducerId;
        };

        let entry = TransactionMetadata::new(producer_id, init.timeout_ms, now.cluster().stamp);
        TxnReply::Producer(self.store_entry(&init.id, entry, effects))
    }

    /// Resets the entry of a transactional ID that has no transaction in progress.
    fn renew_producer(
        &mut self,
        now: CurrentTime,
        init: &InitProducerIdParams,
        action: &ProducerIdAction,
        effects: &mut Effects<TransactionShardState>,
    ) -> TxnReply {
        let entry = &self.entries[&init.id];
        let (id, epoch) = entry.producer;

        // The previous epoch is kept only to recognize a retry of this request. If the client sent no producer ID and
        // epoch, a retry cannot be recognized, so do not keep it.
        let last_epoch = if init.current_producer.is_some() {
            epoch
        } else {
            ProducerEpoch::NONE
        };
        let (producer, last_epoch) = match (action, init.new_producer_id) {
            (ProducerIdAction::KeepCurrent, _) => (entry.producer, entry.last_epoch),
            (ProducerIdAction::Epoch, _) => ((id, ProducerEpoch(epoch.0 + 1)), last_epoch),
            (ProducerIdAction::Id, Some(spare)) => ((spare, ProducerEpoch(0)), last_epoch),
            (ProducerIdAction::Id, None) => return TxnReply::NeedsProducerId,
        };

        // The response to a retry can be lost too, so the ID that the client still uses must stay on record.
        let previous_id = match action {
            ProducerIdAction::KeepCurrent => entry.previous_id,
            ProducerIdAction::Epoch | ProducerIdAction::Id => id,
        };

        let entry = TransactionMetadata {
            producer,
            last_epoch,
            client_version: entry.client_version,
            previous_id,
            started_at: Timestamp::NONE,
            waiting_requests: entry.waiting_requests.clone(),
            ..TransactionMetadata::new(id, init.timeout_ms, now.cluster().stamp)
        };
        TxnReply::Producer(self.store_entry(&init.id, entry, effects))
    }
}

/// Determines which producer ID and epoch to return to the client that sent InitProducerId.
///
/// # Errors
///
/// Returns PRODUCER_FENCED if another producer has replaced that client.
fn choose_producer_id_action(
    entry: &TransactionMetadata,
    client_producer: Option<ProducerIdAndEpoch>,
) -> Result<ProducerIdAction, ApiError> {
    let (id, epoch) = entry.producer;
    let action = if entry.is_epoch_exhausted() {
        ProducerIdAction::Id
    } else {
        ProducerIdAction::Epoch
    };

    // A client without a producer ID is a new instance, which always replaces the current producer.
    let Some((client_id, client_epoch)) = client_producer else {
        return Ok(action);
    };
    if client_id == id && client_epoch == epoch {
        return Ok(action);
    }

    // A client that missed the response still sends its previous epoch (KIP-360). If that epoch was
    // exhausted, it also sends the previous producer ID.
    let id_was_rotated = client_id == entry.previous_id && is_epoch_exhausted(client_epoch);
    let is_retry = (client_id == id || id_was_rotated) && client_epoch == entry.last_epoch;
    if is_retry {
        return Ok(ProducerIdAction::KeepCurrent);
    }

    let reason = format!(
        "producer {client_id} with epoch {client_epoch} was fenced by producer {id} with epoch {epoch}: another \
         producer started with the same transactional ID"
    );
    Err(ApiError::new(ErrorCode::ProducerFenced, reason))
}

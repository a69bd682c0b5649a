//! Handles InitProducerId, which assigns a transactional ID to a producer and fences the previous one (KIP-98,
//! KIP-360).

use crate::entry::{State, TransactionMetadata, is_epoch_exhausted};
use crate::waiting_requests::{InitProducerIdParams, Request};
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
            effects.reply(
                ticket,
                Err(ApiError::new(ErrorCode::InvalidTransactionTimeout, reason)),
            );
            return;
        }
        let Some(entry) = self.entries.get(&init.id) else {
            let reply = match init.new_producer_id {
                Some(spare) => {
                    let entry = TransactionMetadata::new(spare, init.timeout_ms, now.wall);
                    TxnReply::Producer(self.store_entry(&init.id, entry, effects))
                }
                None => TxnReply::NeedsProducerId,
            };
            effects.reply(ticket, Ok(reply));
            return;
        };
        if init
            .current_producer
            .is_some_and(|known| entry.is_starting_before_markers(known))
        {
            let id = TransactionalId::clone(&init.id);
            return self.park_request(now, ticket, &id, Request::Init(init), effects);
        }
        let next = match choose_producer_id_action(entry, init.current_producer) {
            Ok(next) => next,
            Err(error) => return effects.reply(ticket, Err(error)),
        };
        match entry.state {
            State::Ongoing => {
                let id = TransactionalId::clone(&init.id);
                self.park_request(now, ticket, &id, Request::Init(init), effects);
                self.fence_producer(now, &id, effects);
            }
            State::PrepareCommit | State::PrepareAbort => {
                let id = TransactionalId::clone(&init.id);
                self.park_request(now, ticket, &id, Request::Init(init), effects);
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => {
                let reply = self.renew_producer(now, &init, &next, effects);
                effects.reply(ticket, Ok(reply));
            }
        }
    }

    fn renew_producer(
        &mut self,
        now: CurrentTime,
        init: &InitProducerIdParams,
        next: &ProducerIdAction,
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
        let (producer, last_epoch) = match (next, init.new_producer_id) {
            (ProducerIdAction::KeepCurrent, _) => (entry.producer, entry.last_epoch),
            (ProducerIdAction::Epoch, _) => ((id, ProducerEpoch(epoch.0 + 1)), last_epoch),
            (ProducerIdAction::Id, Some(spare)) => ((spare, ProducerEpoch(0)), last_epoch),
            (ProducerIdAction::Id, None) => return TxnReply::NeedsProducerId,
        };
        let entry = TransactionMetadata {
            producer,
            last_epoch,
            client_version: entry.client_version,
            previous_id: id,
            started_at: Timestamp::NONE,
            waiting_requests: entry.waiting_requests.clone(),
            ..TransactionMetadata::new(id, init.timeout_ms, now.wall)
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
    known: Option<ProducerIdAndEpoch>,
) -> Result<ProducerIdAction, ApiError> {
    let (id, epoch) = entry.producer;
    let action = if entry.is_epoch_exhausted() {
        ProducerIdAction::Id
    } else {
        ProducerIdAction::Epoch
    };
    let Some((known_id, known_epoch)) = known else {
        return Ok(action);
    };
    let id_was_rotated = known_id == entry.previous_id && is_epoch_exhausted(known_epoch);
    if known_id == id && known_epoch == epoch {
        Ok(action)
    } else if (known_id == id || id_was_rotated) && known_epoch == entry.last_epoch {
        Ok(ProducerIdAction::KeepCurrent)
    } else {
        let reason = format!(
            "producer {known_id} with epoch {known_epoch} was fenced by producer {id} with epoch {epoch}: another \
             producer started with the same transactional ID"
        );
        Err(ApiError::new(ErrorCode::ProducerFenced, reason))
    }
}

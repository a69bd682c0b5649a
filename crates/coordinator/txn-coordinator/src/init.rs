//! Handles InitProducerId, which determines the producer that may use a transactional ID (KIP-98, KIP-360).

use crate::entry::{Entry, State, is_used_up};
use crate::waiting::{Init, Request};
use crate::{Reply, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, PendingRequestId, Transaction};
use types::{ErrorCode, ProducerEpoch, Refusal, Timestamp};

/// The producer ID and epoch that InitProducerId returns.
enum ProducerIdAction {
    /// The current ones, because the client missed the previous response.
    Same,
    /// The same producer ID with a bumped epoch.
    Epoch,
    /// A new producer ID.
    Id,
}

impl Transactions {
    /// Assigns the transactional ID to a producer. The previous producer is fenced and its open transaction is aborted.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_TRANSACTION_TIMEOUT, PRODUCER_FENCED or CONCURRENT_TRANSACTIONS.
    pub fn init(&mut self, now: Now, ticket: PendingRequestId, init: Init, effects: &mut Effects<Transactions>) {
        if init.timeout_ms <= 0 || init.timeout_ms > self.settings.timeout_ms_max {
            let why = format!(
                "transaction.timeout.ms is {}, this broker allows 1 to {} (transaction.max.timeout.ms)",
                init.timeout_ms, self.settings.timeout_ms_max
            );
            effects.reply(ticket, Err(Refusal::new(ErrorCode::InvalidTransactionTimeout, why)));
            return;
        }
        let Some(entry) = self.entries.get(&init.id) else {
            let reply = match init.spare {
                Some(spare) => {
                    let entry = Entry::new(spare, init.timeout_ms, now.wall);
                    Reply::Producer(self.put(&init.id, entry, effects))
                }
                None => Reply::NeedsProducerId,
            };
            effects.reply(ticket, Ok(reply));
            return;
        };
        if init.known.is_some_and(|known| entry.is_early(known)) {
            let id = TransactionalId::clone(&init.id);
            return self.wait(now, ticket, &id, Request::Init(init), effects);
        }
        let next = match next(entry, init.known) {
            Ok(next) => next,
            Err(refusal) => return effects.reply(ticket, Err(refusal)),
        };
        match entry.state {
            State::Ongoing => {
                let id = TransactionalId::clone(&init.id);
                self.wait(now, ticket, &id, Request::Init(init), effects);
                self.fence(now, &id, effects);
            }
            State::PrepareCommit | State::PrepareAbort => {
                let id = TransactionalId::clone(&init.id);
                self.wait(now, ticket, &id, Request::Init(init), effects);
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => {
                let reply = self.renew(now, &init, &next, effects);
                effects.reply(ticket, Ok(reply));
            }
        }
    }

    fn renew(&mut self, now: Now, init: &Init, next: &ProducerIdAction, effects: &mut Effects<Transactions>) -> Reply {
        let entry = &self.entries[&init.id];
        let (id, epoch) = entry.producer;
        // A client that sends no producer ID and epoch cannot be identified on a retry, so no previous epoch is kept.
        let last_epoch = if init.known.is_some() { epoch } else { ProducerEpoch::NONE };
        let (producer, last_epoch) = match (next, init.spare) {
            (ProducerIdAction::Same, _) => (entry.producer, entry.last_epoch),
            (ProducerIdAction::Epoch, _) => ((id, ProducerEpoch(epoch.0 + 1)), last_epoch),
            (ProducerIdAction::Id, Some(spare)) => ((spare, ProducerEpoch(0)), last_epoch),
            (ProducerIdAction::Id, None) => return Reply::NeedsProducerId,
        };
        let entry = Entry {
            producer,
            last_epoch,
            client_version: entry.client_version,
            previous_id: id,
            started: Timestamp::NONE,
            waiting: entry.waiting.clone(),
            ..Entry::new(id, init.timeout_ms, now.wall)
        };
        Reply::Producer(self.put(&init.id, entry, effects))
    }
}

/// Determines the producer ID and epoch to return to the requester.
///
/// # Errors
///
/// Returns PRODUCER_FENCED if another producer has replaced it.
fn next(entry: &Entry, known: Option<Transaction>) -> Result<ProducerIdAction, Refusal> {
    let (id, epoch) = entry.producer;
    let anew = if entry.is_used_up() { ProducerIdAction::Id } else { ProducerIdAction::Epoch };
    let Some((known_id, known_epoch)) = known else { return Ok(anew) };
    let was_given_another = known_id == entry.previous_id && is_used_up(known_epoch);
    if known_id == id && known_epoch == epoch {
        Ok(anew)
    } else if (known_id == id || was_given_another) && known_epoch == entry.last_epoch {
        Ok(ProducerIdAction::Same)
    } else {
        let why = format!(
            "producer {known_id} with epoch {known_epoch} was fenced by producer {id} with epoch {epoch}: another one \
             started with the same transactional ID"
        );
        Err(Refusal::new(ErrorCode::ProducerFenced, why))
    }
}

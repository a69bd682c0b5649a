//! InitProducerId: who may write under a transactional id from now on (KIP-98, KIP-360).

use crate::entry::{Entry, State, is_used_up};
use crate::waiting::{Init, Request};
use crate::{Reply, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Ticket, Transaction};
use types::{ErrorCode, ProducerEpoch, Refusal, Timestamp};

/// How a producer goes on.
enum Next {
    /// It has missed an answer, and gets it again.
    Same,
    /// With the next epoch.
    Epoch,
    /// With another id.
    Id,
}

impl Transactions {
    /// Gives the transactional id to a producer. Its last one is fenced, and that one's open transaction is aborted.
    ///
    /// # Errors
    /// Through the reply: INVALID_TRANSACTION_TIMEOUT, PRODUCER_FENCED, CONCURRENT_TRANSACTIONS.
    pub fn init(&mut self, now: Now, ticket: Ticket, init: Init, effects: &mut Effects<Transactions>) {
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

    fn renew(&mut self, now: Now, init: &Init, next: &Next, effects: &mut Effects<Transactions>) -> Reply {
        let entry = &self.entries[&init.id];
        let (id, epoch) = entry.producer;
        // A client that does not say who it was cannot have missed an answer.
        let last_epoch = if init.known.is_some() { epoch } else { ProducerEpoch::NONE };
        let (producer, last_epoch) = match (next, init.spare) {
            (Next::Same, _) => (entry.producer, entry.last_epoch),
            (Next::Epoch, _) => ((id, ProducerEpoch(epoch.0 + 1)), last_epoch),
            (Next::Id, Some(spare)) => ((spare, ProducerEpoch(0)), last_epoch),
            (Next::Id, None) => return Reply::NeedsProducerId,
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

/// How the producer that asks goes on.
///
/// # Errors
/// PRODUCER_FENCED when another one has taken its place.
fn next(entry: &Entry, known: Option<Transaction>) -> Result<Next, Refusal> {
    let (id, epoch) = entry.producer;
    let anew = if entry.is_used_up() { Next::Id } else { Next::Epoch };
    let Some((known_id, known_epoch)) = known else { return Ok(anew) };
    let was_given_another = known_id == entry.previous_id && is_used_up(known_epoch);
    if known_id == id && known_epoch == epoch {
        Ok(anew)
    } else if (known_id == id || was_given_another) && known_epoch == entry.last_epoch {
        Ok(Next::Same)
    } else {
        let why = format!(
            "producer {known_id} with epoch {known_epoch} was fenced by producer {id} with epoch {epoch}: another one \
             started with the same transactional ID"
        );
        Err(Refusal::new(ErrorCode::ProducerFenced, why))
    }
}

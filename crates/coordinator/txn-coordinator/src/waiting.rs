//! Requests that arrive while the previous transaction's markers are being written. Kafka rejects them and clients
//! retry after 20 to 100 ms. Here they wait for the few ms that the markers take.

use crate::{Reply, Timer, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Outcome, PendingRequestId, Transaction};
use types::{ErrorCode, Monotonic, ProducerId, Refusal};

/// Maximum wait time in ms. A partition may have no leader for a while.
const WAIT_MS_MAX: i64 = 1_000;
/// Maximum number of waiting requests per transactional ID. Further requests are rejected immediately.
const WAITING_MAX: usize = 32;

/// A request that waits.
#[derive(Clone, Debug)]
pub(crate) struct WaitingTxnRequest {
    pub(crate) ticket: PendingRequestId,
    pub(crate) until: Monotonic,
    request: Request,
}

/// A request that may wait.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Init(Init),
    Add(Add),
    End(End),
}

impl Transactions {
    /// Parks a request until the transaction of `id` completes.
    pub(crate) fn wait(
        &mut self,
        now: Now,
        ticket: PendingRequestId,
        id: &TransactionalId,
        request: Request,
        effects: &mut Effects<Transactions>,
    ) {
        match self.entries.get_mut(id) {
            Some(entry) if entry.waiting.len() < WAITING_MAX => {
                let until = now.mono.plus_millis(WAIT_MS_MAX);
                entry.waiting.push(WaitingTxnRequest { ticket, until, request });
                effects.wake(Timer::Id(TransactionalId::clone(id)), until);
            }
            _ => effects.reply(ticket, concurrent()),
        }
    }

    /// Processes the requests that waited for the transaction to complete, in arrival order.
    pub(crate) fn serve_waiting(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        let waiting = self.entries.get_mut(id).map(|entry| std::mem::take(&mut entry.waiting)).unwrap_or_default();
        for WaitingTxnRequest { ticket, request, .. } in waiting {
            match request {
                Request::Init(init) => self.init(now, ticket, init, effects),
                Request::Add(add) => self.add(now, ticket, add, effects),
                Request::End(end) => self.end(now, ticket, &end, effects),
            }
        }
    }

    /// Rejects waiting requests whose deadline has passed.
    pub(crate) fn refuse_late(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        for late in entry.waiting.extract_if(.., |waiting| waiting.until <= now.mono) {
            effects.reply(late.ticket, concurrent());
        }
    }
}

fn concurrent() -> Result<Reply, Refusal> {
    Err(Refusal::new(
        ErrorCode::ConcurrentTransactions,
        "the transaction before has not ended in all of its partitions yet",
    ))
}

/// A request to add partitions to a transaction, or to verify them.
#[derive(Clone, Debug)]
pub struct Add {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The producer ID and epoch.
    pub producer: Transaction,
    /// Topics and partitions.
    pub partitions: Vec<(Box<str>, i32)>,
    /// Whether to only verify that the client has already added the partitions to its transaction.
    pub verifies: bool,
    /// The `transaction.version` that the client uses.
    pub client_version: i16,
}

/// An InitProducerId request for a transactional ID.
#[derive(Clone, Debug)]
pub struct Init {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The transaction timeout in ms.
    pub timeout_ms: i32,
    /// The client's current producer ID and epoch, if it is recovering from an error.
    pub known: Option<Transaction>,
    /// An unused producer ID, supplied after [`Reply::NeedsProducerId`].
    pub spare: Option<ProducerId>,
}

/// An EndTxn request.
#[derive(Clone, Debug)]
pub struct End {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The producer ID and epoch.
    pub producer: Transaction,
    /// Whether to commit or abort.
    pub outcome: Outcome,
    /// The `transaction.version` that the client uses.
    pub client_version: i16,
    /// An unused producer ID, supplied after [`Reply::NeedsProducerId`].
    pub spare: Option<ProducerId>,
}

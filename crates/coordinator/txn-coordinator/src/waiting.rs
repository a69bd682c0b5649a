//! Requests that come while the partitions of the last transaction are being told. Kafka refuses them, and clients ask
//! again after 20 to 100 ms; here they wait for the few ms that it takes.

use crate::{Reply, Timer, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Outcome, Ticket, Transaction};
use types::{ErrorCode, Monotonic, ProducerId, Refusal};

/// How long a request waits at most: a partition may have no leader for a while.
const WAIT_MS_MAX: i64 = 1_000;
/// Requests that wait for one transactional id; more are refused at once.
const WAITING_MAX: usize = 32;

/// A request that waits.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    pub(crate) ticket: Ticket,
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
    /// Keeps a request until the transaction of `id` is over.
    pub(crate) fn wait(
        &mut self,
        now: Now,
        ticket: Ticket,
        id: &TransactionalId,
        request: Request,
        effects: &mut Effects<Transactions>,
    ) {
        match self.entries.get_mut(id) {
            Some(entry) if entry.waiting.len() < WAITING_MAX => {
                let until = now.mono.plus_millis(WAIT_MS_MAX);
                entry.waiting.push(Waiting { ticket, until, request });
                effects.wake(Timer::Id(TransactionalId::clone(id)), until);
            }
            _ => effects.reply(ticket, concurrent()),
        }
    }

    /// The transaction is over: the requests that have waited for that are served, in the order in which they came.
    pub(crate) fn serve_waiting(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        let waiting = self.entries.get_mut(id).map(|entry| std::mem::take(&mut entry.waiting)).unwrap_or_default();
        for Waiting { ticket, request, .. } in waiting {
            match request {
                Request::Init(init) => self.init(now, ticket, init, effects),
                Request::Add(add) => self.add(now, ticket, add, effects),
                Request::End(end) => self.end(now, ticket, &end, effects),
            }
        }
    }

    /// Refuses those that have waited for long enough.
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

/// Partitions that a producer writes to, or wants to.
#[derive(Clone, Debug)]
pub struct Add {
    /// Its transactional id.
    pub id: TransactionalId,
    /// The producer.
    pub producer: Transaction,
    /// Topics and partitions.
    pub partitions: Vec<(Box<str>, i32)>,
    /// Only asks whether they belong to its transaction, which the client has to have seen to.
    pub verifies: bool,
    /// The transaction.version that the client speaks.
    pub client_version: i16,
}

/// A producer that wants to write under a transactional id.
#[derive(Clone, Debug)]
pub struct Init {
    /// The id.
    pub id: TransactionalId,
    /// How long its transactions may be open, ms.
    pub timeout_ms: i32,
    /// Itself, when it goes on after an error.
    pub known: Option<Transaction>,
    /// A producer id that was never given out, for when one is needed: [`Reply::NeedsProducerId`].
    pub spare: Option<ProducerId>,
}

/// A producer that ends its transaction.
#[derive(Clone, Debug)]
pub struct End {
    /// Its transactional id.
    pub id: TransactionalId,
    /// The producer.
    pub producer: Transaction,
    /// How it ends.
    pub outcome: Outcome,
    /// The transaction.version that the client speaks.
    pub client_version: i16,
    /// A producer id that was never given out, for when one is needed: [`Reply::NeedsProducerId`].
    pub spare: Option<ProducerId>,
}

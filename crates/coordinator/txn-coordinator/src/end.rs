//! The end of a transaction: by its producer (EndTxn), because its time is over, or because another producer has come.
//!
//! Since KIP-890 each end raises the producer's epoch, so that no request of a transaction can be taken for one of the
//! next. Clients that do not know that keep their epoch, unless the coordinator ends the transaction by itself.

use crate::entry::{Entry, Partitions, State};
use crate::waiting::{End, Request};
use crate::{Reply, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Outcome, Ticket, Transaction};
use types::{ErrorCode, ProducerEpoch, ProducerId, Refusal};

/// How long a partition that could not be told is left alone.
const TELL_AGAIN_MS: i64 = 20;

/// The decision about an EndTxn.
enum Answer {
    /// The transaction ends.
    Ends,
    /// It has ended so before, and the answer was lost.
    Again,
}

impl Transactions {
    /// Ends a transaction. It is answered when that is decided for good; the partitions are told after that.
    ///
    /// # Errors
    /// Through the reply: INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, INVALID_TXN_STATE.
    pub fn end(&mut self, now: Now, ticket: Ticket, end: &End, effects: &mut Effects<Transactions>) {
        // It ends a transaction that has nothing in it yet, and only has to wait for the one before.
        if end.client_version >= 2 && self.entries.get(&end.id).is_some_and(|entry| entry.is_early(end.producer)) {
            return self.wait(now, ticket, &end.id, Request::End(end.clone()), effects);
        }
        let checked = match self.entries.get(&end.id) {
            Some(entry) if end.client_version >= 2 => check(entry, end.producer, end.outcome),
            Some(entry) => check_without_bump(entry, end.producer, end.outcome),
            None => Err(Refusal::new(ErrorCode::InvalidProducerIdMapping, "unknown transactional ID")),
        };
        let reply = checked.map(|answer| match answer {
            Answer::Ends => self.prepare(now, end, effects),
            Answer::Again => self.answer_again(end, effects),
        });
        effects.reply(ticket, reply);
    }

    fn prepare(&mut self, now: Now, end: &End, effects: &mut Effects<Transactions>) -> Reply {
        let mut entry = self.entries[&end.id].clone();
        entry.client_version = end.client_version;
        if entry.bumps() {
            if entry.is_used_up() {
                let Some(spare) = end.spare else { return Reply::NeedsProducerId };
                entry.next_id = spare;
            }
            raise_epoch(&mut entry);
        }
        let producer = entry.next_producer();
        self.begin_end(now, &end.id, entry, end.outcome, effects);
        Reply::Producer(producer)
    }

    /// A producer that was fenced with the last epoch of its id needs another id to go on.
    fn answer_again(&mut self, end: &End, effects: &mut Effects<Transactions>) -> Reply {
        let entry = &self.entries[&end.id];
        if entry.producer.1 < ProducerEpoch(i16::MAX) || entry.next_id != ProducerId::NONE {
            return Reply::Producer(entry.next_producer());
        }
        let Some(spare) = end.spare else { return Reply::NeedsProducerId };
        let mut entry = entry.clone();
        if entry.state.is_prepared() {
            entry.next_id = spare;
        } else {
            (entry.previous_id, entry.producer) = (entry.producer.0, (spare, ProducerEpoch(0)));
        }
        let producer = entry.next_producer();
        self.put(&end.id, entry, effects);
        Reply::Producer(producer)
    }

    /// Aborts the open transaction of a producer that is to write nothing more with its epoch.
    pub(crate) fn fence(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        let mut entry = self.entries[id].clone();
        raise_epoch(&mut entry);
        // In a cluster that knows nothing else yet a fenced producer has to begin anew.
        if self.version < 2 {
            entry.last_epoch = ProducerEpoch::NONE;
        }
        entry.client_version = if self.version >= 2 { 2 } else { 0 };
        self.begin_end(now, id, entry, Outcome::Abort, effects);
    }

    fn begin_end(
        &mut self,
        now: Now,
        id: &TransactionalId,
        mut entry: Entry,
        outcome: Outcome,
        effects: &mut Effects<Transactions>,
    ) {
        if entry.state != State::Ongoing {
            entry.started = now.wall;
            entry.partitions.clear();
        }
        entry.updated = now.wall;
        entry.state = match outcome {
            Outcome::Commit => State::PrepareCommit,
            Outcome::Abort => State::PrepareAbort,
        };
        entry.untold = entry.partitions.clone();
        entry.tells_at = None;
        let markers = entry.markers(id).filter(|markers| !markers.partitions.is_empty());
        self.put(id, entry, effects);
        self.activity.count(outcome);
        match markers {
            Some(markers) => effects.once_committed(markers),
            None => self.complete(now, id, effects),
        }
    }

    /// Hears which partitions were told of the end of `transaction`, and which could not be; those are told again.
    pub fn on_markers_written(
        &mut self,
        now: Now,
        id: &TransactionalId,
        transaction: Transaction,
        told: &Partitions,
        failed: &Partitions,
        effects: &mut Effects<Transactions>,
    ) {
        let is_it = |entry: &&mut Entry| entry.state.is_prepared() && entry.producer == transaction;
        let Some(entry) = self.entries.get_mut(id).filter(is_it) else { return };
        for (topic, partitions) in told {
            if let Some(untold) = entry.untold.get_mut(topic) {
                untold.retain(|partition| !partitions.contains(partition));
            }
        }
        entry.untold.retain(|_, partitions| !partitions.is_empty());
        if entry.untold.is_empty() {
            self.complete(now, id, effects);
        } else if !failed.is_empty() {
            let at = now.mono.plus_millis(TELL_AGAIN_MS);
            entry.tells_at = Some(at);
            effects.wake(crate::Timer::Id(TransactionalId::clone(id)), at);
        }
    }

    /// All partitions know of the end.
    pub(crate) fn complete(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        let mut entry = self.entries[id].clone();
        entry.state = match entry.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };
        (entry.previous_id, entry.producer) = (entry.producer.0, entry.next_producer());
        entry.next_id = ProducerId::NONE;
        entry.partitions.clear();
        entry.tells_at = None;
        entry.updated = now.wall;
        self.put(id, entry, effects);
        self.serve_waiting(now, id, effects);
    }
}

fn raise_epoch(entry: &mut Entry) {
    let (id, epoch) = entry.producer;
    entry.last_epoch = epoch;
    entry.producer = (id, ProducerEpoch(epoch.0.saturating_add(1)));
}

fn invalid_state(entry: &Entry, outcome: Outcome) -> Refusal {
    let wish = if outcome == Outcome::Commit { "commit" } else { "abort" };
    Refusal::new(
        ErrorCode::InvalidTxnState,
        format!("there is nothing to {wish}: the transaction is {}", entry.state.name()),
    )
}

fn fenced(entry: &Entry, (id, epoch): Transaction) -> Refusal {
    let (current, newest) = entry.producer;
    let why = format!(
        "producer {id} with epoch {epoch} is fenced and cannot write any more: producer {current} has epoch {newest}"
    );
    Refusal::new(ErrorCode::ProducerFenced, why)
}

/// The rules for clients whose epoch rises with each transaction.
fn check(entry: &Entry, producer: Transaction, outcome: Outcome) -> Result<Answer, Refusal> {
    let ((id, epoch), (known_id, known_epoch)) = (producer, entry.producer);
    let got_another = known_id != id && entry.previous_id == id && known_epoch == ProducerEpoch(0);
    if known_id != id && !got_another {
        let why = format!("producer {id} is not assigned to this transactional ID");
        return Err(Refusal::new(ErrorCode::InvalidProducerIdMapping, why));
    }
    let is_current = known_id == id && known_epoch == epoch;
    let is_repeated = epoch == entry.last_epoch && (known_id == id || got_another);
    match entry.state {
        State::Ongoing if is_current => Ok(Answer::Ends),
        // Aborting what was never begun is how a client gets rid of whatever may still be on its way.
        State::Empty | State::CompleteCommit | State::CompleteAbort if is_current => match outcome {
            Outcome::Abort => Ok(Answer::Ends),
            Outcome::Commit => Err(invalid_state(entry, outcome)),
        },
        _ if !is_repeated => Err(fenced(entry, producer)),
        state => match state.outcome() {
            Some(ended) if ended == outcome => Ok(Answer::Again),
            // It timed out before it could commit. Applications recover from being fenced, and from no other error.
            Some(Outcome::Abort) | None => Err(fenced(entry, producer)),
            Some(Outcome::Commit) => Err(invalid_state(entry, outcome)),
        },
    }
}

/// The rules for clients that keep their epoch.
fn check_without_bump(entry: &Entry, producer: Transaction, outcome: Outcome) -> Result<Answer, Refusal> {
    if entry.producer.0 != producer.0 {
        let why = format!("producer {} is not assigned to this transactional ID", producer.0);
        return Err(Refusal::new(ErrorCode::InvalidProducerIdMapping, why));
    }
    if entry.producer.1 != producer.1 {
        return Err(fenced(entry, producer));
    }
    match entry.state {
        State::Ongoing => Ok(Answer::Ends),
        state if state.outcome() == Some(outcome) => Ok(Answer::Again),
        _ => Err(invalid_state(entry, outcome)),
    }
}

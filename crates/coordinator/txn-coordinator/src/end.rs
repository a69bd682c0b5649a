//! Ends transactions: on EndTxn, on timeout, or when a new producer fences the old one.
//!
//! With KIP-890, every transaction end bumps the producer epoch, so that a request from one transaction cannot be
//! mistaken for one from the next. Older clients keep their epoch unless the coordinator ends the transaction itself.

use crate::entry::{Entry, Partitions, State};
use crate::waiting::{End, Request};
use crate::{Reply, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Outcome, PendingRequestId, Transaction};
use types::{ErrorCode, ProducerEpoch, ProducerId, Refusal};

/// Backoff in ms before a failed marker write is retried.
const TELL_AGAIN_MS: i64 = 20;

/// The result of validating an EndTxn request.
enum EndTxnValidation {
    /// The request ends the transaction.
    Ends,
    /// The request is a retry: the transaction already ended with this outcome, and the response was lost.
    Again,
}

impl Transactions {
    /// Handles EndTxn. The response is sent once the outcome is committed to the log; the markers are written
    /// afterward.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED or INVALID_TXN_STATE.
    pub fn end(&mut self, now: Now, ticket: PendingRequestId, end: &End, effects: &mut Effects<Transactions>) {
        // The request ends a new, still empty transaction, so it only has to wait for the previous one to complete.
        if end.client_version >= 2 && self.entries.get(&end.id).is_some_and(|entry| entry.is_early(end.producer)) {
            return self.wait(now, ticket, &end.id, Request::End(end.clone()), effects);
        }
        let checked = match self.entries.get(&end.id) {
            Some(entry) if end.client_version >= 2 => check(entry, end.producer, end.outcome),
            Some(entry) => check_without_bump(entry, end.producer, end.outcome),
            None => Err(Refusal::new(ErrorCode::InvalidProducerIdMapping, "unknown transactional ID")),
        };
        let reply = checked.map(|answer| match answer {
            EndTxnValidation::Ends => self.prepare(now, end, effects),
            EndTxnValidation::Again => self.answer_again(end, effects),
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

    /// Responds to a retried EndTxn. A producer that was fenced at the last epoch of its ID needs a new producer ID to
    /// continue.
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

    /// Bumps the epoch to fence the producer, and aborts its open transaction.
    pub(crate) fn fence(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        let mut entry = self.entries[id].clone();
        raise_epoch(&mut entry);
        // Before `transaction.version` 2, a fenced producer cannot resume with its previous epoch.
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

    /// Handles the result of writing the markers of `transaction`. `told` are the partitions that succeeded; those in
    /// `failed` are retried.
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

    /// Completes a transaction after all its markers have been written.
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

/// Validates an EndTxn from a client whose epoch is bumped with each transaction.
fn check(entry: &Entry, producer: Transaction, outcome: Outcome) -> Result<EndTxnValidation, Refusal> {
    let ((id, epoch), (known_id, known_epoch)) = (producer, entry.producer);
    let got_another = known_id != id && entry.previous_id == id && known_epoch == ProducerEpoch(0);
    if known_id != id && !got_another {
        let why = format!("producer {id} is not assigned to this transactional ID");
        return Err(Refusal::new(ErrorCode::InvalidProducerIdMapping, why));
    }
    let is_current = known_id == id && known_epoch == epoch;
    let is_repeated = epoch == entry.last_epoch && (known_id == id || got_another);
    match entry.state {
        State::Ongoing if is_current => Ok(EndTxnValidation::Ends),
        // Clients abort a transaction that never started in order to fence requests that may still be in flight.
        State::Empty | State::CompleteCommit | State::CompleteAbort if is_current => match outcome {
            Outcome::Abort => Ok(EndTxnValidation::Ends),
            Outcome::Commit => Err(invalid_state(entry, outcome)),
        },
        _ if !is_repeated => Err(fenced(entry, producer)),
        state => match state.outcome() {
            Some(ended) if ended == outcome => Ok(EndTxnValidation::Again),
            // The transaction timed out before the commit. Applications can recover from being fenced, but not from
            // other errors.
            Some(Outcome::Abort) | None => Err(fenced(entry, producer)),
            Some(Outcome::Commit) => Err(invalid_state(entry, outcome)),
        },
    }
}

/// Validates an EndTxn from a client that keeps its epoch across transactions.
fn check_without_bump(entry: &Entry, producer: Transaction, outcome: Outcome) -> Result<EndTxnValidation, Refusal> {
    if entry.producer.0 != producer.0 {
        let why = format!("producer {} is not assigned to this transactional ID", producer.0);
        return Err(Refusal::new(ErrorCode::InvalidProducerIdMapping, why));
    }
    if entry.producer.1 != producer.1 {
        return Err(fenced(entry, producer));
    }
    match entry.state {
        State::Ongoing => Ok(EndTxnValidation::Ends),
        state if state.outcome() == Some(outcome) => Ok(EndTxnValidation::Again),
        _ => Err(invalid_state(entry, outcome)),
    }
}

//! AddPartitionsToTxn and AddOffsetsToTxn: the partitions that a transaction writes to.

use crate::entry::{Entry, State};
use crate::waiting::{Add, Request};
use crate::{Reply, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Ticket, Transaction};
use types::{ErrorCode, Refusal};

impl Add {
    /// Whether the leader of a partition asks, for a batch that it has been sent.
    fn is_of_leader(&self) -> bool {
        self.verifies || self.client_version >= 2
    }
}

impl Transactions {
    /// Adds partitions to the producer's transaction, which begins with the first of them, or says of each whether it
    /// belongs to it.
    ///
    /// # Errors
    /// Through the reply: INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, CONCURRENT_TRANSACTIONS.
    pub fn add(&mut self, now: Now, ticket: Ticket, add: Add, effects: &mut Effects<Transactions>) {
        if self.entries.get(&add.id).is_some_and(|entry| entry.is_early(add.producer)) {
            let id = TransactionalId::clone(&add.id);
            return self.wait(now, ticket, &id, Request::Add(add), effects);
        }
        let entry = match self.of_producer(&add.id, add.producer) {
            Err(refusal) if add.is_of_leader() && self.is_behind(&add.id, add.producer) => {
                let why = format!("another coordinator has newer state for this transactional ID: {}", refusal.message);
                return effects.reply(ticket, Err(Refusal::new(ErrorCode::NotCoordinator, why)));
            }
            Ok(entry) => entry,
            Err(refusal) => return effects.reply(ticket, Err(refusal)),
        };
        let is_open = entry.state == State::Ongoing;
        let has = |(topic, partition): &(Box<str>, i32)| is_open && entry.has(topic, *partition);
        let known: Vec<bool> = add.partitions.iter().map(has).collect();
        let codes = if add.verifies {
            // The client aborts, and begins anew.
            let code = |known: &bool| if *known { ErrorCode::None } else { ErrorCode::TransactionAbortable };
            known.iter().map(code).collect()
        } else {
            if known.contains(&false) {
                let entry = with_partitions(entry.clone(), now, &add);
                self.put(&add.id, entry, effects);
                self.watch(now, &add.id, effects);
            }
            vec![ErrorCode::None; add.partitions.len()]
        };
        effects.reply(ticket, Ok(Reply::Partitions(codes)));
    }

    /// Whether only a later coordinator can have given out this epoch: this one has been deposed, and has not heard of
    /// it. A leader that asks it would fence the producer for nothing, as in Kafka.
    fn is_behind(&self, id: &str, (producer_id, epoch): Transaction) -> bool {
        let known = self.entries.get(id).map(Entry::next_producer);
        known.is_some_and(|(known_id, newest)| known_id == producer_id && epoch > newest)
    }

    /// The entry of a transactional id whose producer asks.
    ///
    /// # Errors
    /// INVALID_PRODUCER_ID_MAPPING when the id is not known, or has another producer; PRODUCER_FENCED when that one has
    /// another epoch.
    fn of_producer(&self, id: &str, (producer_id, epoch): Transaction) -> Result<&Entry, Refusal> {
        let entry = self.entries.get(id).filter(|entry| entry.producer.0 == producer_id);
        let Some(entry) = entry else {
            let why = format!("producer {producer_id} is not assigned to this transactional ID");
            return Err(Refusal::new(ErrorCode::InvalidProducerIdMapping, why));
        };
        // The last epoch of an id is there to fence the one before: nobody writes with it.
        if entry.producer.1 != epoch || entry.state.is_prepared() {
            let why = format!("the current epoch of producer {producer_id} is {}, not {epoch}", entry.producer.1);
            return Err(Refusal::new(ErrorCode::ProducerFenced, why));
        }
        Ok(entry)
    }
}

fn with_partitions(mut entry: Entry, now: Now, add: &Add) -> Entry {
    if entry.state != State::Ongoing {
        entry.started = now.wall;
        entry.partitions.clear();
    }
    for (topic, partition) in &add.partitions {
        entry.partitions.entry(topic.clone()).or_default().insert(*partition);
    }
    entry.state = State::Ongoing;
    entry.updated = now.wall;
    entry.client_version = add.client_version;
    entry
}

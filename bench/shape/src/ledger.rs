//! Matches the batches that are consumed from one leader with the requests that were sent to it.
//!
//! Each producer visits the leader's partitions in a fixed [`Rotation`]. A batch's producer, partition and sequence
//! number therefore identify its request, and the records need not carry the time at which they were due.
//!
//! Invariant: the ledger is settled only if every batch was consumed once, and in its producer's order.

use crate::latencies::Latencies;
use crate::request::Shape;
use record::BatchView;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;
use types::ProducerId;

/// A consumer that lags further behind a producer ends the measurement.
const MAX_UNCONSUMED_REQUESTS: usize = 1_000_000;

/// The order in which a producer's batches go to a leader's partitions. A *slot* is an index into those.
#[derive(Clone, Copy)]
pub(crate) struct Rotation {
    pub(crate) slots: usize,
    pub(crate) first_slot: usize,
}

impl Rotation {
    /// Returns the slot of the producer's batch `number`, and how many of its earlier batches went there.
    pub(crate) fn place(self, number: usize) -> (usize, usize) {
        ((self.first_slot + number) % self.slots, number / self.slots)
    }

    /// Inverts [`Rotation::place`].
    fn number(self, slot: usize, earlier_batches: usize) -> usize {
        earlier_batches * self.slots + (slot + self.slots - self.first_slot) % self.slots
    }
}

#[derive(Clone)]
pub(crate) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub(crate) fn new(ledger: Ledger) -> SharedLedger {
        SharedLedger(Arc::new(Mutex::new(ledger)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().expect("no thread of the client panics")
    }
}

pub(crate) struct Ledger {
    shape: Shape,
    /// The leader's partitions, in ascending order.
    partitions: Vec<i32>,
    accounts: Vec<Account>,
    consumed_batches: usize,
    latencies: Latencies,
}

/// The batches of one producer.
struct Account {
    producer_id: ProducerId,
    rotation: Rotation,
    /// The number of batches that were consumed from each slot.
    consumed: Vec<usize>,
    /// The number of requests before the first one in `open`. All of their batches were consumed.
    closed_requests: usize,
    open: VecDeque<OpenRequest>,
}

struct OpenRequest {
    /// When the request was due, or `None` if its latency is not measured.
    due_at: Option<Instant>,
    unconsumed_batches: usize,
}

impl Ledger {
    pub(crate) fn new(shape: Shape, partitions: Vec<i32>) -> Ledger {
        assert!(partitions.is_sorted(), "{partitions:?}");

        Ledger {
            shape,
            partitions,
            accounts: Vec::new(),
            consumed_batches: 0,
            latencies: Latencies::default(),
        }
    }

    pub(crate) fn add_producer(&mut self, producer_id: ProducerId, rotation: Rotation) {
        assert_eq!(rotation.slots, self.partitions.len());

        self.accounts.push(Account {
            producer_id,
            rotation,
            consumed: vec![0; rotation.slots],
            closed_requests: 0,
            open: VecDeque::new(),
        });
    }

    /// Records a producer's next request, before it is sent. Its latency is measured if it has a due time.
    pub(crate) fn on_sending(
        &mut self,
        producer_id: ProducerId,
        due_at: Option<Instant>,
    ) -> io::Result<()> {
        let account = find_account(&mut self.accounts, producer_id)?;
        if account.open.len() == MAX_UNCONSUMED_REQUESTS {
            return Err(io::Error::other("the consumer cannot keep up"));
        }

        account.open.push_back(OpenRequest {
            due_at,
            unconsumed_batches: self.shape.request_batches.get(),
        });
        Ok(())
    }

    /// Records a request that was never sent, because the cluster was too slow. Its latency is at least its delay.
    pub(crate) fn on_abandoned(&mut self, due_at: Instant, now: Instant) {
        self.latencies
            .add(now - due_at, self.shape.request_batches.get());
    }

    /// Fails unless `batch` is intact, and is the next one that its producer has sent to `partition`.
    pub(crate) fn on_consumed(
        &mut self,
        partition: i32,
        batch: &BatchView<'_>,
        now: Instant,
    ) -> io::Result<()> {
        let invalid = |problem: &str| {
            let header = &batch.header;
            io::Error::other(format!(
                "a batch of partition {partition} {problem}: {header:?}"
            ))
        };

        let has_all_records =
            batch.header.record_count == i32::from(self.shape.batch_records.get());
        if batch.verify_crc().is_err() || !has_all_records {
            return Err(invalid("is damaged"));
        }

        let account = find_account(&mut self.accounts, batch.header.producer_id)?;
        let slot = self.partitions.binary_search(&partition);
        let slot = slot.map_err(|_| invalid("came from another leader"))?;

        let earlier_batches = account.consumed[slot];
        if batch.header.base_sequence != self.shape.base_sequence(earlier_batches) {
            return Err(invalid("is repeated or out of order"));
        }

        let request = account.rotation.number(slot, earlier_batches) / self.shape.request_batches;
        let Some(request) = account.open.get_mut(request - account.closed_requests) else {
            return Err(invalid("was never sent"));
        };

        if let Some(due_at) = request.due_at {
            self.latencies.add(now - due_at, 1);
        }
        request.unconsumed_batches -= 1;
        account.consumed[slot] += 1;
        self.consumed_batches += 1;

        let is_consumed = |request: &mut OpenRequest| request.unconsumed_batches == 0;
        while account.open.pop_front_if(is_consumed).is_some() {
            account.closed_requests += 1;
        }
        Ok(())
    }

    /// Returns whether every batch that was sent has been consumed.
    pub(crate) fn is_settled(&self) -> bool {
        self.accounts.iter().all(|account| account.open.is_empty())
    }

    pub(crate) fn consumed_batches(&self) -> usize {
        self.consumed_batches
    }

    /// Returns the latencies of the batches since the last call.
    pub(crate) fn take_latencies(&mut self) -> Latencies {
        std::mem::take(&mut self.latencies)
    }
}

fn find_account(accounts: &mut [Account], id: ProducerId) -> io::Result<&mut Account> {
    let account = accounts.iter_mut().find(|one| one.producer_id == id);
    account.ok_or_else(|| {
        io::Error::other("the topic has records of another producer; use an empty one")
    })
}

#[cfg(test)]
mod tests;

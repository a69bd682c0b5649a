//! The batches of one partition, and the rules that get them into its log in order and at most once.
//!
//! ```text
//!            take                         acknowledged, rejected or expired
//! Unsent ──────────► Sent ◄─┐ retriable ───────────────────────────────────► completed
//!    ▲                │  └──┘ error, or split
//!    │ new epoch      ▼
//!    └────────── OutOfOrder
//! ```
//!
//! A leader that does not know the producer accepts any sequence number, so it would let a batch overtake one that has
//! failed. Several batches are therefore in flight only after the leader has acknowledged one.
//!
//! OUT_OF_ORDER_SEQUENCE_NUMBER does not prove that a batch is missing from the log: after a restart, Kafka recognizes
//! only a producer's last batch as a duplicate. So all sent batches are retried, one at a time, before any gets new
//! numbers. If all are out of order, none is the last in the log, and so none is in it. If one is acknowledged, the
//! outcome of those before it is unknown, and they fail.

use super::batch::{Ledger, ProducerBatch, Stage};
use super::sequence::{Identity, Sequence};
use crate::client::backoff_after;
use crate::error::Error;
use std::collections::VecDeque;
use tokio::time::{Duration, Instant};
use types::ErrorCode;

/// How long an acknowledgment shows that the leader knows the producer. Leaders forget producers that are idle.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(60);
const UNKNOWN_LEADER_EPOCH: i32 = -1;

/// The result of one attempt to append a batch.
#[derive(Clone, Debug)]
pub(super) enum Attempt {
    Appended {
        base_offset: i64,
    },
    /// The request failed before it was sent.
    NotSent(Error),
    /// The leader returned an error, or no response arrived.
    Failed(Error),
}

pub(super) struct PartitionQueue {
    /// The batches that are not in flight, in order. Those that have been sent come first.
    batches: VecDeque<ProducerBatch>,
    in_flight_count: usize,
    /// The broker that has the batches in flight. Results from two brokers could arrive in any order.
    in_flight_broker: Option<i32>,
    /// The number of records accepted so far.
    record_count: u64,
    leader: Option<i32>,
    leader_epoch: i32,
    sequence: Option<Sequence>,
    /// Whether a batch has failed after it was given sequence numbers.
    has_sequence_gap: bool,
    /// When the leader last acknowledged a batch. Cleared by an error or a new leader.
    confirmed_at: Option<Instant>,
    /// The end of the backoff after an error.
    retry_at: Option<Instant>,
    /// The latest error since the last acknowledgment.
    last_error: Option<Error>,
}

impl PartitionQueue {
    pub(super) fn new() -> PartitionQueue {
        PartitionQueue {
            batches: VecDeque::new(),
            in_flight_count: 0,
            in_flight_broker: None,
            record_count: 0,
            leader: None,
            leader_epoch: UNKNOWN_LEADER_EPOCH,
            sequence: None,
            has_sequence_gap: false,
            confirmed_at: None,
            retry_at: None,
            last_error: None,
        }
    }

    pub(super) fn leader(&self) -> Option<i32> {
        self.leader
    }

    /// Returns the number of batches that are queued or in flight.
    pub(super) fn backlog(&self) -> usize {
        self.batches.len() + self.in_flight_count
    }

    pub(super) fn has_sequence_gap(&self) -> bool {
        self.has_sequence_gap
    }

    pub(super) fn oldest_batch(&self) -> Option<&ProducerBatch> {
        self.batches.front()
    }

    /// Returns the newest batch, if records may be added to it.
    pub(super) fn open_batch(&mut self, flush_number: u64) -> Option<&mut ProducerBatch> {
        let newest = self.batches.back_mut()?;
        let is_open = newest.stage == Stage::Unsent && newest.flush_number == flush_number;

        is_open.then_some(newest)
    }

    /// Counts a record that is being added, and returns its position.
    pub(super) fn count_record(&mut self) -> u64 {
        self.record_count += 1;
        self.record_count - 1
    }

    pub(super) fn push(&mut self, batch: ProducerBatch) {
        self.batches.push_back(batch);
    }

    /// Applies the leader in the metadata, unless a later one is known.
    pub(super) fn on_metadata(&mut self, leader: Option<i32>, leader_epoch: i32) {
        // A leader that fails does not outrank the metadata, whose epochs can be lower in another cluster.
        let is_failing = self.last_error.is_some() && self.in_flight_count == 0;

        if leader_epoch >= self.leader_epoch || is_failing {
            self.set_leader(leader, leader_epoch);
        }
    }

    /// Applies the leader that a former one has named, if it is later than the known one (KIP-951).
    pub(super) fn on_leader_hint(&mut self, leader: i32, leader_epoch: i32) {
        if leader_epoch > self.leader_epoch {
            self.set_leader(Some(leader), leader_epoch);
        }
    }

    fn set_leader(&mut self, leader: Option<i32>, leader_epoch: i32) {
        if leader == self.leader && leader_epoch == self.leader_epoch {
            return;
        }

        if leader != self.leader {
            self.retry_at = None;
        }
        self.leader = leader;
        self.leader_epoch = leader_epoch;
        self.confirmed_at = None;
    }

    /// Forgets the leader, because the topic has been created again.
    pub(super) fn forget_leader(&mut self) {
        self.leader = None;
        self.leader_epoch = UNKNOWN_LEADER_EPOCH;
        self.confirmed_at = None;
    }

    /// Returns the earliest time at which [`PartitionQueue::take`] may be called, or `None` if that depends on another
    /// event. `window` is the largest number of batches in flight.
    pub(super) fn sendable_at(
        &self,
        now: Instant,
        window: usize,
        identity: Identity,
    ) -> Option<Instant> {
        let next = &self.batches[self.next_index()?];

        // A leader that does not know the producer accepts any sequence number, so a batch could overtake one that
        // fails. Pipelining therefore needs a recent acknowledgment from the current leader.
        let is_confirmed = self
            .confirmed_at
            .is_some_and(|confirmed_at| now < confirmed_at + CONFIRMATION_LIFETIME);
        let is_same_broker = self.in_flight_broker == self.leader;
        let may_pipeline = is_confirmed && is_same_broker && next.stage == Stage::Unsent;

        let window = if may_pipeline { window } else { 1 };
        if self.in_flight_count >= window {
            return None;
        }

        let lacks_producer_id = self.sequence.is_none() && identity == Identity::Exhausted;
        if lacks_producer_id {
            return None;
        }

        Some(self.retry_at.map_or(now, |retry_at| retry_at.max(now)))
    }

    /// Returns the batch that [`PartitionQueue::take`] would return, and whether another one follows it.
    pub(super) fn next_batch(&self) -> Option<(&ProducerBatch, bool)> {
        let index = self.next_index()?;

        Some((&self.batches[index], index + 1 < self.batches.len()))
    }

    fn next_index(&self) -> Option<usize> {
        let is_out_of_order = |batch: &&ProducerBatch| batch.stage == Stage::OutOfOrder;
        let index = self.batches.iter().take_while(is_out_of_order).count();

        let awaits_new_epoch = index > 0 || self.has_sequence_gap;
        match self.batches.get(index)?.stage {
            Stage::Unsent if awaits_new_epoch => None,
            Stage::Unsent | Stage::Sent | Stage::OutOfOrder => Some(index),
        }
    }

    /// Splits the next batch until it fits into `bytes_max`, unless it has been sent. A topic's limit can drop while
    /// batches wait, and each that the leader had to reject would cost three round trips without pipelining.
    pub(super) fn shrink_next_batch(&mut self, bytes_max: usize, ledger: &mut Ledger) {
        while let Some(index) = self.next_index() {
            let next = &self.batches[index];

            let is_splittable = next.stage == Stage::Unsent && next.builder.record_count() > 1;
            if !is_splittable || next.size() <= bytes_max {
                return;
            }

            let next = self.batches.remove(index).expect("the index is in range");
            for half in next.split(ledger) {
                self.requeue(half);
            }
        }
    }

    /// Removes the next batch for sending, and gives it sequence numbers if it has none.
    pub(super) fn take(&mut self, identity: Identity) -> ProducerBatch {
        let batch = self
            .next_index()
            .and_then(|index| self.batches.remove(index));
        let mut batch = batch.expect("the partition should be sendable");

        if batch.stage == Stage::Unsent {
            self.assign_sequence(&mut batch, identity);
        } else {
            // A leader remembers five batches. More behind a retry could make it forget the retried one.
            self.confirmed_at = None;
        }

        batch.stage = Stage::Sent;
        batch.is_pipelined = self.in_flight_count > 0;
        self.in_flight_count += 1;
        self.in_flight_broker = self.leader;

        batch
    }

    fn assign_sequence(&mut self, batch: &mut ProducerBatch, identity: Identity) {
        if self.sequence.is_none() {
            self.sequence = identity.start_sequence();
        }

        if let Some(sequence) = &mut self.sequence {
            let (id, epoch) = sequence.producer;
            let first = sequence.reserve(batch.builder.record_count());
            batch.builder.set_producer_state(id, epoch, first);
        }
    }

    /// Takes back a batch that was in flight. Batches must return in the order in which they were taken.
    pub(super) fn on_attempt(
        &mut self,
        now: Instant,
        batch: ProducerBatch,
        attempt: Attempt,
        identity: Identity,
        ledger: &mut Ledger,
    ) {
        self.in_flight_count -= 1;

        match attempt {
            Attempt::Appended { base_offset } => {
                // An acknowledgment from a former leader does not show that the new one knows the producer.
                if self.in_flight_broker == self.leader {
                    self.confirmed_at = Some(now);
                }
                self.last_error = None;

                // Earlier batches that are still queued may be in the log too. New sequence numbers would duplicate
                // them, or put them after this batch.
                self.pin_sequences_before(&batch);
                ledger.complete(now, batch, Ok(base_offset));
            }
            Attempt::NotSent(error) if error.is_retriable() => self.retry(now, batch, error),
            Attempt::NotSent(error) => self.fail(now, batch, error, ledger),
            Attempt::Failed(error) => self.on_error(now, batch, error, identity, ledger),
        }
    }

    /// Requeues, splits, retries or fails a batch whose request has returned `error`.
    fn on_error(
        &mut self,
        now: Instant,
        mut batch: ProducerBatch,
        error: Error,
        identity: Identity,
        ledger: &mut Ledger,
    ) {
        self.confirmed_at = None;

        let is_out_of_order = matches!(
            error.code(),
            Some(ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId)
        );
        let has_own_epochs = matches!(identity, Identity::Idempotent(_) | Identity::Exhausted);
        let is_splittable = is_too_large(&error) && batch.builder.record_count() > 1;

        if is_out_of_order && batch.is_pipelined {
            // The cause may be that the batch before it failed, so this says nothing about this batch yet.
            self.requeue(batch);
        } else if is_out_of_order && has_own_epochs {
            // A transactional producer is excluded, because only its coordinator can start a new epoch.
            batch.stage = Stage::OutOfOrder;
            self.retry(now, batch, error);
        } else if is_splittable {
            for half in batch.split(ledger) {
                self.requeue(half);
            }
        } else if error.is_retriable() {
            // Even NOT_LEADER_OR_FOLLOWER can follow an append, if the leader changes before it is replicated.
            batch.may_be_appended = true;
            self.retry(now, batch, error);
        } else {
            self.fail(now, batch, error, ledger);
        }
    }

    fn retry(&mut self, now: Instant, batch: ProducerBatch, error: Error) {
        tracing::debug!(%error, "retrying a batch");

        self.requeue(batch);
        self.back_off(now, error);
    }

    fn requeue(&mut self, batch: ProducerBatch) {
        let index = self
            .batches
            .partition_point(|queued| queued.position < batch.position);
        self.batches.insert(index, batch);
    }

    /// Delays the next attempt after `error`.
    pub(super) fn back_off(&mut self, now: Instant, error: Error) {
        let failing_since = self.batches.front().map_or(now, |oldest| oldest.created_at);

        self.retry_at = Some(now + backoff_after(now - failing_since));
        self.last_error = Some(error);
        self.confirmed_at = None;
    }

    fn fail(&mut self, now: Instant, batch: ProducerBatch, error: Error, ledger: &mut Ledger) {
        if batch.stage != Stage::Unsent && self.sequence.is_some() {
            self.has_sequence_gap = true;
        }
        if batch.may_be_appended {
            self.pin_sequences_before(&batch);
        }

        ledger.complete(now, batch, Err(error));
    }

    /// Prevents new sequence numbers for the batches before one that may be in the log.
    fn pin_sequences_before(&mut self, later: &ProducerBatch) {
        let is_earlier = |batch: &&mut ProducerBatch| batch.position < later.position;

        for batch in self.batches.iter_mut().take_while(is_earlier) {
            batch.must_keep_sequence = true;
        }
    }

    /// Fails all batches that are not in flight.
    pub(super) fn fail_queued(&mut self, now: Instant, error: &Error, ledger: &mut Ledger) {
        while let Some(batch) = self.batches.pop_front() {
            self.fail(now, batch, error.clone(), ledger);
        }
    }

    /// Returns when the oldest batch expires. Returns `None` if there is none, or it must first wait for a response.
    pub(super) fn expires_at(&self, delivery_timeout: Duration) -> Option<Instant> {
        let oldest = self.batches.front()?;
        if oldest.stage != Stage::Unsent && self.in_flight_count > 0 {
            return None;
        }

        oldest.created_at.checked_add(delivery_timeout)
    }

    /// Fails the oldest batch with the latest error, or with `timeout_error` if there has been none.
    pub(super) fn expire_oldest(
        &mut self,
        now: Instant,
        timeout_error: Error,
        ledger: &mut Ledger,
    ) {
        let Some(batch) = self.batches.pop_front() else {
            return;
        };

        // A delayed request may yet append this batch, and another one the next.
        if batch.may_be_appended {
            for later in &mut self.batches {
                later.must_keep_sequence |= later.may_be_appended;
            }
        }

        let error = self.last_error.clone().unwrap_or(timeout_error);
        self.fail(now, batch, error, ledger);
    }

    /// Returns whether the sequence cannot continue, and every batch that was sent in it has had its answer.
    pub(super) fn needs_new_epoch(&self) -> bool {
        if self.in_flight_count > 0 {
            return false;
        }

        let mut is_broken = self.has_sequence_gap;
        for batch in &self.batches {
            match batch.stage {
                Stage::OutOfOrder => is_broken = true,
                Stage::Sent => return false,
                Stage::Unsent => break,
            }
        }

        is_broken
    }

    /// Ends the sequence, and prepares the batches that were out of order for the next one. Those for which that is
    /// unsafe fail with `unknown_outcome`.
    pub(super) fn start_new_epoch(
        &mut self,
        now: Instant,
        unknown_outcome: &Error,
        identity: &mut Identity,
        ledger: &mut Ledger,
    ) {
        assert!(
            self.needs_new_epoch(),
            "a batch of the old epoch is still undecided"
        );

        for mut batch in std::mem::take(&mut self.batches) {
            if batch.must_keep_sequence {
                ledger.complete(now, batch, Err(unknown_outcome.clone()));
                continue;
            }

            batch.stage = Stage::Unsent;
            batch.may_be_appended = false;
            self.batches.push_back(batch);
        }

        self.end_sequence(identity);
        self.confirmed_at = None;
    }

    /// Makes the next batch start a new sequence.
    pub(super) fn end_sequence(&mut self, identity: &mut Identity) {
        assert_eq!(
            self.in_flight_count, 0,
            "a batch of the sequence is in flight"
        );

        if let Some(ended) = self.sequence.take() {
            identity.retire(ended);
        }
        self.has_sequence_gap = false;
    }
}

/// Returns whether a leader has rejected a batch for its size.
pub(super) fn is_too_large(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
    )
}

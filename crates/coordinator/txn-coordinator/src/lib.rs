//! The transaction coordinator. [`TransactionShardState`] holds all transactional IDs of one `__transaction_state`
//! partition. It is a replicated [`StateMachine`] that uses Kafka's record formats.
//!
//! A transaction starts when its first partition is added and ends in two phases: its outcome is committed to this log,
//! then a marker is written to each of its partitions. No failure can change the outcome after the first phase.
//!
//! State transitions:
//!
//! - `Empty`, `CompleteCommit` or `CompleteAbort` to `Ongoing`: the first partition is added.
//! - `Ongoing` to `PrepareCommit`: EndTxn commits.
//! - `Ongoing` to `PrepareAbort`: EndTxn aborts, the transaction times out, or InitProducerId fences the producer.
//! - `Empty`, `CompleteCommit` or `CompleteAbort` to `PrepareAbort`: a KIP-890 client aborts a transaction that has no
//!   partitions.
//! - `PrepareCommit` to `CompleteCommit`, and `PrepareAbort` to `CompleteAbort`: all markers are written.
//! - `CompleteCommit` or `CompleteAbort` to `Empty`: InitProducerId.
//!
//! Invariants:
//!
//! - A producer's epoch only increases, unless its producer ID changes.
//! - Markers are requested only after the outcome is committed to the log.
//! - No transaction starts until all markers of the previous one are written.
//! - An open transaction times out by the monotonic clock, so one wrong wall clock never aborts it early.
//!
//! This crate does no I/O and uses no threads or clocks.

mod end;
mod entry;
mod init;
mod list;
mod partitions;
mod record;
mod requests;
mod waiting_requests;

pub use entry::{Partitions, State, TransactionMetadata, TxnMarkerWrite};
pub use list::ListTransactionsFilter;
pub use record::{Record, TransactionalId};
pub use requests::{AddPartitionsParams, EndTxnParams, InitProducerIdParams};

use coordinator_core::{
    CurrentTime, Effects, ProducerIdAndEpoch, RecordOrigin, StateMachine, TransactionOutcome,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ErrorCode, ProducerId};

/// The settings of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `transaction.max.timeout.ms`.
    pub timeout_ms_max: i32,
    /// `transactional.id.expiration.ms`.
    pub expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub expiry_check_ms: i64,
}

impl Default for Settings {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            timeout_ms_max: 900_000,
            expiration_ms: 7 * 86_400_000,
            expiry_check_ms: 3_600_000,
        }
    }
}

/// A response from the transaction coordinator.
#[derive(Clone, Debug)]
pub enum TxnReply {
    /// The InitProducerId or EndTxn response: the producer ID and epoch to use next.
    Producer(ProducerIdAndEpoch),
    /// A new producer ID is needed. The caller must allocate one and resubmit the InitProducerId or EndTxn request with
    /// it.
    NeedsProducerId,
    /// The AddPartitionsToTxn response: an error code per partition, in request order.
    Partitions(Vec<ErrorCode>),
    /// The DescribeTransactions response.
    Described(Option<Box<TransactionMetadata>>),
    /// The ListTransactions response.
    Listed(Vec<(TransactionalId, ProducerId, State)>),
}

/// Identifies a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The timer of one transactional ID. It fires when the transaction times out, when a failed marker write is due
    /// for a retry, or when a request has waited too long for markers to be written.
    Id(TransactionalId),
    /// The periodic check for expired transactional IDs.
    Expiry,
}

/// Counts of transaction outcomes since the last call to `take_counters`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxnCounters {
    /// Transactions committed.
    pub commits: u64,
    /// Transactions aborted for any reason.
    pub aborts: u64,
    /// Transactions aborted because they timed out.
    pub timeouts: u64,
}

impl TxnCounters {
    fn record_outcome(&mut self, outcome: TransactionOutcome) {
        match outcome {
            TransactionOutcome::Commit => self.commits += 1,
            TransactionOutcome::Abort => self.aborts += 1,
        }
    }
}

/// A transaction that was aborted because it exceeded its timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedOutTransaction {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The producer ID and epoch of the transaction.
    pub producer: ProducerIdAndEpoch,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: i32,
}

/// The maximum number of timeouts that are stored until [`TransactionShardState::take_timed_out`] is called.
const MAX_UNREPORTED_TIMEOUTS: usize = 1_000;

/// All transactional ids of one partition of `__transaction_state`.
#[derive(Debug)]
pub struct TransactionShardState {
    settings: Settings,
    /// The cluster's finalized `transaction.version` level.
    version: i16,
    entries: BTreeMap<TransactionalId, TransactionMetadata>,
    counters: TxnCounters,
    timed_out: Vec<TimedOutTransaction>,
}

/// Checks the invariants of this crate for a change that this coordinator has decided. Replayed records are not
/// checked.
fn assert_valid_change(
    id: &TransactionalId,
    previous: &TransactionMetadata,
    next: &TransactionMetadata,
) {
    let (previous_producer_id, previous_epoch) = previous.producer;
    let (producer_id, epoch) = next.producer;
    assert!(
        producer_id != previous_producer_id || epoch >= previous_epoch,
        "the producer epoch of {id} falls from {previous_epoch:?} to {epoch:?}"
    );

    let is_writing_markers = matches!(previous.state, State::PrepareCommit | State::PrepareAbort);
    assert!(
        !is_writing_markers || next.state.outcome() == previous.state.outcome(),
        "the transaction of {id} changes from {:?} to {:?} before its markers are written",
        previous.state,
        next.state
    );
}

impl TransactionShardState {
    /// Creates an empty coordinator state for a cluster at the given `transaction.version`.
    #[must_use]
    pub fn new(settings: Settings, version: i16) -> Self {
        Self {
            settings,
            version,
            entries: BTreeMap::new(),
            counters: TxnCounters::default(),
            timed_out: Vec::new(),
        }
    }

    /// Updates the cluster's `transaction.version`.
    pub fn set_version(&mut self, version: i16) {
        self.version = version;
    }

    /// Returns all transactional IDs and their metadata, in order.
    pub fn entries(&self) -> impl Iterator<Item = (&TransactionalId, &TransactionMetadata)> {
        self.entries.iter()
    }

    /// Returns and resets the activity counters.
    pub fn take_counters(&mut self) -> TxnCounters {
        std::mem::take(&mut self.counters)
    }

    /// Returns the transactions that have timed out since the last call.
    pub fn take_timed_out(&mut self) -> Vec<TimedOutTransaction> {
        std::mem::take(&mut self.timed_out)
    }

    /// Updates a transactional ID's entry and appends its record. Returns the entry's producer ID and epoch.
    fn store_entry(
        &mut self,
        id: &TransactionalId,
        entry: TransactionMetadata,
        effects: &mut Effects<TransactionShardState>,
    ) -> ProducerIdAndEpoch {
        if let Some(previous) = self.entries.get(id) {
            assert_valid_change(id, previous, &entry);
        }

        assert_eq!(
            entry.times_out_at.is_some(),
            entry.state == State::Ongoing,
            "the transaction of {id} must have a timeout exactly while it is open"
        );

        // Use record version 1 for a transaction that uses the KIP-890 protocol, even if `transaction.version` has
        // since been downgraded. Record version 0 cannot store the next producer ID, and cannot indicate that the epoch
        // was bumped.
        let needs_tagged_fields =
            self.version >= 1 || entry.bumps_epoch_on_end() || entry.next_id != ProducerId::NONE;
        let version = if needs_tagged_fields { 1 } else { 0 };
        let record = Record {
            id: TransactionalId::clone(id),
            value: Some(entry.to_record(version)),
            version,
        };

        let producer = entry.producer;
        self.entries.insert(TransactionalId::clone(id), entry);
        effects.append_applied(record);
        producer
    }

    /// Schedules the timeout of an open transaction.
    fn schedule_timeout(&self, id: &TransactionalId, effects: &mut Effects<TransactionShardState>) {
        if let Some(deadline) = self.entries.get(id).and_then(|entry| entry.times_out_at) {
            effects.schedule_timer(Timer::Id(TransactionalId::clone(id)), deadline);
        }
    }

    /// Handles the timer of a transactional ID: expires waiting requests, aborts a transaction that has timed out, and
    /// retries failed marker writes.
    fn process_deadlines(
        &mut self,
        now: CurrentTime,
        id: &TransactionalId,
        effects: &mut Effects<TransactionShardState>,
    ) {
        self.reject_expired_requests(now, id, effects);
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };

        if let Some(times_out_at) = entry.times_out_at
            && times_out_at <= now.monotonic
        {
            let timed_out = TimedOutTransaction {
                id: Arc::clone(id),
                producer: entry.producer,
                timeout_ms: entry.timeout_ms,
            };
            self.report_timeout(timed_out);
            self.fence_producer(now, id, effects);
            return;
        }

        if let Some(retry_at) = entry.retry_markers_at
            && retry_at <= now.monotonic
        {
            entry.retry_markers_at = None;
            if let Some(markers) = entry.pending_markers(id) {
                effects.after_commit(markers);
            }
        }

        // Each transactional ID has a timer only for its earliest deadline. That timer has just fired, so schedule the
        // next one.
        let request_deadlines = entry
            .waiting_requests
            .iter()
            .map(|waiting| waiting.deadline);
        if let Some(deadline) = request_deadlines.chain(entry.retry_markers_at).min() {
            effects.schedule_timer(Timer::Id(TransactionalId::clone(id)), deadline);
        }
        self.schedule_timeout(id, effects);
    }

    /// Counts a transaction that has timed out, and keeps it to be reported unless too many are waiting for that.
    fn report_timeout(&mut self, transaction: TimedOutTransaction) {
        self.counters.timeouts += 1;
        if self.timed_out.len() < MAX_UNREPORTED_TIMEOUTS {
            self.timed_out.push(transaction);
        }
    }
}

impl StateMachine for TransactionShardState {
    type Record = Record;
    type Reply = TxnReply;
    type Timer = Timer;
    type PostCommitAction = TxnMarkerWrite;

    fn apply(&mut self, record: &Record, _: RecordOrigin) {
        // If the record holds an unrecognized transaction state, it cannot be used, and the transactional ID is
        // treated as new.
        let entry = record
            .value
            .as_ref()
            .and_then(TransactionMetadata::from_record);

        match entry {
            Some(entry) => self
                .entries
                .insert(TransactionalId::clone(&record.id), entry),
            None => self.entries.remove(&record.id),
        };
    }

    /// Does nothing. Records in this log are never transactional.
    fn end_transaction(&mut self, _: ProducerId, _: TransactionOutcome) {}

    fn on_loaded(&mut self, now: CurrentTime, effects: &mut Effects<Self>) {
        for entry in self.entries.values_mut() {
            entry.resume_timeout(now);
        }

        let ids: Vec<TransactionalId> = self.entries.keys().cloned().collect();
        for id in ids {
            self.schedule_timeout(&id, effects);
            match self.entries[&id].pending_markers(&id) {
                Some(markers) if markers.partitions.is_empty() => {
                    self.complete_transaction(now, &id, effects)
                }
                Some(markers) => effects.after_commit(markers),
                None => {}
            }
        }

        self.schedule_id_expiration_check(now, effects);
    }

    fn on_timer(&mut self, now: CurrentTime, timer: &Timer, effects: &mut Effects<Self>) {
        match timer {
            Timer::Id(id) => self.process_deadlines(now, id, effects),
            Timer::Expiry => self.expire_idle_ids(now, effects),
        }
    }

    fn record_bytes(record: &Record) -> usize {
        record.size()
    }
}

#[cfg(test)]
mod tests;

//! The state of one transactional ID: its producer and its current transaction.

use crate::record::TransactionalId;
use crate::requests::WaitingTxnRequest;
use coordinator_core::{CurrentTime, ProducerIdAndEpoch, TransactionOutcome};
use protocol::messages::transaction_log_value::{PartitionsSchema, TransactionLogValue};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{MonotonicTime, ProducerEpoch, ProducerId, Timestamp};

/// The highest epoch that a producer may write with. It is one below the maximum, because the maximum epoch is reserved
/// for fencing. A producer that reaches this epoch gets a new producer ID for its next transaction.
const MAX_USABLE_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);
/// The most by which one wrong clock can differ from the cluster's time without being corrected.
const CLOCK_TOLERANCE_MS: i64 = 30_000;

/// The transaction state of a transactional ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The producer has not started a transaction yet.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The transaction is committed, and its markers are being written.
    PrepareCommit,
    /// The transaction is aborted, and its markers are being written.
    PrepareAbort,
    /// The last transaction was committed.
    CompleteCommit,
    /// The last transaction was aborted.
    CompleteAbort,
}

impl State {
    /// All states, in the order of their codes.
    pub const ALL: [State; 6] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];

    /// Returns the state's code in the log.
    #[must_use]
    pub fn code(self) -> i8 {
        self as i8
    }

    fn from_code(code: i8) -> Option<State> {
        State::ALL.into_iter().find(|state| state.code() == code)
    }

    /// Returns Kafka's name for the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Ongoing => "Ongoing",
            State::PrepareCommit => "PrepareCommit",
            State::PrepareAbort => "PrepareAbort",
            State::CompleteCommit => "CompleteCommit",
            State::CompleteAbort => "CompleteAbort",
        }
    }

    /// Returns the outcome of the last transaction, if it has one.
    pub(crate) fn outcome(self) -> Option<TransactionOutcome> {
        match self {
            State::PrepareCommit | State::CompleteCommit => Some(TransactionOutcome::Commit),
            State::PrepareAbort | State::CompleteAbort => Some(TransactionOutcome::Abort),
            State::Empty | State::Ongoing => None,
        }
    }

    /// Returns whether markers remain to be written.
    pub(crate) fn is_prepared(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }
}

/// Partitions by topic.
pub type Partitions = BTreeMap<Box<str>, BTreeSet<i32>>;

/// Transaction markers to write. The result for each partition must be reported to
/// [`TransactionShardState::on_markers_written`](crate::TransactionShardState::on_markers_written).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnMarkerWrite {
    /// The transactional id.
    pub id: TransactionalId,
    /// Producer id and epoch that the markers carry.
    pub transaction: ProducerIdAndEpoch,
    /// Whether the transaction commits or aborts.
    pub outcome: TransactionOutcome,
    /// The `transaction.version` level that this transaction uses.
    pub version: i16,
    /// Topics and partitions.
    pub partitions: Partitions,
}

/// The metadata of one transactional ID.
#[derive(Clone, Debug)]
pub struct TransactionMetadata {
    /// The current producer ID and epoch. While markers are being written, these are the values that the markers carry.
    pub producer: ProducerIdAndEpoch,
    /// The producer ID of the last transaction.
    pub previous_id: ProducerId,
    /// The producer ID to use after the current transaction has completed. Set only while a transaction is ending and
    /// the current producer ID has run out of epochs.
    pub next_id: ProducerId,
    /// The transaction timeout in ms.
    pub timeout_ms: i32,
    /// The transaction state.
    pub state: State,
    /// The partitions in the current transaction.
    pub partitions: Partitions,
    /// The time of the last update.
    pub updated_at: Timestamp,
    /// When the transaction started by the cluster's time, or `NONE` before the first transaction.
    pub started_at: Timestamp,
    /// The `transaction.version` that the client used in its last transaction.
    pub client_version: i16,
    /// The producer epoch before the last bump, kept to recognize a retry from a client that missed the response.
    /// `NONE` if no client may retry with the old epoch. Not persisted.
    pub(crate) last_epoch: ProducerEpoch,
    /// When the transaction times out, if it is open. Not persisted.
    pub(crate) times_out_at: Option<MonotonicTime>,
    /// The partitions whose marker write is not yet acknowledged.
    pub(crate) pending_markers: Partitions,
    /// When to retry the failed marker writes.
    pub(crate) retry_markers_at: Option<MonotonicTime>,
    /// Requests that wait for the transaction to complete.
    pub(crate) waiting_requests: Vec<WaitingTxnRequest>,
}

impl TransactionMetadata {
    /// Creates the entry for a new producer, at epoch 0.
    pub(crate) fn new(id: ProducerId, timeout_ms: i32, now: Timestamp) -> TransactionMetadata {
        TransactionMetadata {
            producer: (id, ProducerEpoch(0)),
            previous_id: id,
            next_id: ProducerId::NONE,
            timeout_ms,
            state: State::Empty,
            partitions: Partitions::new(),
            updated_at: now,
            started_at: Timestamp::NONE,
            client_version: 0,
            last_epoch: ProducerEpoch::NONE,
            times_out_at: None,
            pending_markers: Partitions::new(),
            retry_markers_at: None,
            waiting_requests: Vec::new(),
        }
    }

    /// Restores an entry from a log record. Returns `None` if the state is unknown.
    pub(crate) fn from_record(value: &TransactionLogValue<'_>) -> Option<TransactionMetadata> {
        let state = State::from_code(value.transaction_status)?;

        let mut partitions = Partitions::new();
        for topic in value.transaction_partitions.iter().flatten() {
            let partition_ids = topic.partition_ids.iter().copied().collect();
            partitions.insert((&*topic.topic).into(), partition_ids);
        }
        // The log does not record which markers were written, so all of them are written again.
        let pending_markers = if state.is_prepared() {
            partitions.clone()
        } else {
            Partitions::new()
        };

        let mut entry = TransactionMetadata {
            producer: (
                ProducerId(value.producer_id),
                ProducerEpoch(value.producer_epoch),
            ),
            previous_id: ProducerId(value.previous_producer_id),
            next_id: ProducerId(value.next_producer_id),
            state,
            started_at: Timestamp(value.transaction_start_timestamp_ms),
            client_version: value.client_transaction_version,
            pending_markers,
            partitions,
            ..TransactionMetadata::new(
                ProducerId(value.producer_id),
                value.transaction_timeout_ms,
                Timestamp(value.transaction_last_update_timestamp_ms),
            )
        };
        // The last epoch is not persisted. Derive it, so that a new coordinator recognizes a retried EndTxn.
        entry.last_epoch = entry.epoch_before_end();
        Some(entry)
    }

    /// Returns the epoch that the producer had during its last transaction, if ending that transaction bumped the
    /// epoch. Returns `NONE` otherwise. The result is derived only from persisted fields.
    fn epoch_before_end(&self) -> ProducerEpoch {
        if self.state.outcome().is_none() || !self.bumps_epoch_on_end() {
            return ProducerEpoch::NONE;
        }

        let (id, epoch) = self.producer;
        if epoch.0 > 0 {
            ProducerEpoch(epoch.0 - 1)
        } else if id != self.previous_id {
            MAX_USABLE_EPOCH
        } else {
            ProducerEpoch::NONE
        }
    }

    /// Encodes this metadata as a log record value of the given `version`. Version 0 has no tagged fields, so they are
    /// left at their defaults.
    pub(crate) fn to_record(&self, version: i16) -> TransactionLogValue<'static> {
        let partitions = self
            .partitions
            .iter()
            .map(|(topic, partitions)| PartitionsSchema {
                topic: Cow::Owned(topic.to_string()),
                partition_ids: partitions.iter().copied().collect(),
                ..PartitionsSchema::default()
            });
        let transaction_partitions = if self.state == State::Empty {
            None
        } else {
            Some(partitions.collect())
        };

        let (producer_id, producer_epoch) = self.producer;
        let untagged = TransactionLogValue {
            producer_id: producer_id.0,
            producer_epoch: producer_epoch.0,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.state.code(),
            transaction_partitions,
            transaction_last_update_timestamp_ms: self.updated_at.0,
            transaction_start_timestamp_ms: self.started_at.0,
            ..TransactionLogValue::default()
        };
        if version == 0 {
            return untagged;
        }

        TransactionLogValue {
            previous_producer_id: self.previous_id.0,
            next_producer_id: self.next_id.0,
            client_transaction_version: self.client_version,
            ..untagged
        }
    }

    /// Returns whether the producer epoch is bumped at the end of every transaction (KIP-890).
    pub(crate) fn bumps_epoch_on_end(&self) -> bool {
        self.client_version >= 2
    }

    /// Returns whether the producer needs a new ID for its next transaction.
    pub(crate) fn is_epoch_exhausted(&self) -> bool {
        is_epoch_exhausted(self.producer.1)
    }

    /// Returns the producer ID and epoch for the client's next request. If a transaction is ending, these are the
    /// values that apply after it completes.
    pub(crate) fn next_producer(&self) -> ProducerIdAndEpoch {
        if self.next_id == ProducerId::NONE {
            self.producer
        } else {
            (self.next_id, ProducerEpoch(0))
        }
    }

    /// Returns whether `producer` is starting its next transaction while the previous one's markers are still being
    /// written.
    pub(crate) fn is_starting_before_markers(&self, producer: ProducerIdAndEpoch) -> bool {
        self.state.is_prepared() && producer == self.next_producer()
    }

    /// Returns whether a partition is part of the transaction.
    pub(crate) fn contains_partition(&self, topic: &str, partition: i32) -> bool {
        self.partitions
            .get(topic)
            .is_some_and(|partitions| partitions.contains(&partition))
    }

    /// Returns the markers that remain to be written.
    pub(crate) fn pending_markers(&self, id: &TransactionalId) -> Option<TxnMarkerWrite> {
        if !self.state.is_prepared() {
            return None;
        }

        let outcome = self.state.outcome()?;
        Some(TxnMarkerWrite {
            id: TransactionalId::clone(id),
            transaction: self.producer,
            outcome,
            version: self.client_version,
            partitions: self.pending_markers.clone(),
        })
    }

    /// Returns the start of the transaction that holds back `read_committed` consumers, if there is one: it is open,
    /// or some of its markers have not been written.
    #[must_use]
    pub fn incomplete_since(&self) -> Option<Timestamp> {
        let is_incomplete = self.state == State::Ongoing || self.state.is_prepared();
        (is_incomplete && self.started_at != Timestamp::NONE).then_some(self.started_at)
    }

    /// Sets the timeout of a transaction that was open when the log was loaded.
    ///
    /// Only the stored start time tells its age, and another clock wrote that. The age is therefore the least that the
    /// clocks allow, so the timeout can be late, by at most its own length, but not early.
    pub(crate) fn resume_timeout(&mut self, now: CurrentTime) {
        if self.state != State::Ongoing {
            return;
        }

        let apparent_age_ms = now.cluster().expiry.millis_since(self.started_at);
        let age_ms = apparent_age_ms.saturating_sub(CLOCK_TOLERANCE_MS).max(0);
        let remaining_ms = i64::from(self.timeout_ms).saturating_sub(age_ms).max(0);
        self.times_out_at = Some(now.monotonic.plus_millis(remaining_ms));
    }
}

/// Returns whether the epoch is exhausted, so that the producer needs a new ID.
pub(crate) fn is_epoch_exhausted(epoch: ProducerEpoch) -> bool {
    epoch >= MAX_USABLE_EPOCH
}

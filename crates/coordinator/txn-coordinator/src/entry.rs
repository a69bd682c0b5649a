//! One transactional id: its producer, and its transaction if one is open.

use crate::waiting::Waiting;
use crate::{Markers, TransactionalId};
use coordinator_core::{Outcome, Transaction};
use protocol::messages::transaction_log_value::{PartitionsSchema, TransactionLogValue};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{Monotonic, ProducerEpoch, ProducerId, Timestamp};

/// From this epoch on a producer gets another id for its next transaction, so that there is always one left to fence it
/// with.
const LAST_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// Where a transactional id stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Its producer has begun no transaction yet.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// A transaction is committed, and the partitions are being told.
    PrepareCommit,
    /// A transaction is aborted, and the partitions are being told.
    PrepareAbort,
    /// Its last transaction was committed.
    CompleteCommit,
    /// Its last transaction was aborted.
    CompleteAbort,
}

impl State {
    /// All of them, in the order of their codes.
    pub const ALL: [State; 6] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];

    /// Its code in the log.
    #[must_use]
    pub fn code(self) -> i8 {
        self as i8
    }

    fn from_code(code: i8) -> Option<State> {
        State::ALL.into_iter().find(|state| state.code() == code)
    }

    /// Kafka's name for it.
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

    /// How its last transaction ended, if it has.
    pub(crate) fn outcome(self) -> Option<Outcome> {
        match self {
            State::PrepareCommit | State::CompleteCommit => Some(Outcome::Commit),
            State::PrepareAbort | State::CompleteAbort => Some(Outcome::Abort),
            State::Empty | State::Ongoing => None,
        }
    }

    /// Whether partitions have yet to be told.
    pub(crate) fn is_prepared(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }
}

/// Partitions by topic.
pub type Partitions = BTreeMap<Box<str>, BTreeSet<i32>>;

/// A transactional id.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The producer that may write, with its epoch. While partitions are being told, what their markers carry.
    pub producer: Transaction,
    /// The producer id of its last transaction.
    pub previous_id: ProducerId,
    /// The producer id after the transaction that ends now, when its epochs are used up.
    pub next_id: ProducerId,
    /// How long a transaction may be open, ms.
    pub timeout_ms: i32,
    /// Where it stands.
    pub state: State,
    /// The partitions of its transaction.
    pub partitions: Partitions,
    /// When anything was last heard of it.
    pub updated: Timestamp,
    /// When its transaction began; `NONE` before the first.
    pub started: Timestamp,
    /// The transaction.version that the client spoke in its last transaction.
    pub client_version: i16,
    /// The epoch before the last change of it, which a client that has missed the answer still has; `NONE` when nobody
    /// can have it. Not in the log.
    pub(crate) last_epoch: ProducerEpoch,
    /// The partitions that have not confirmed their marker.
    pub(crate) untold: Partitions,
    /// When to tell those again that have failed.
    pub(crate) tells_at: Option<Monotonic>,
    /// Requests that wait until the transaction is over.
    pub(crate) waiting: Vec<Waiting>,
}

impl Entry {
    /// A producer that has done nothing yet.
    pub(crate) fn new(id: ProducerId, timeout_ms: i32, now: Timestamp) -> Entry {
        Entry {
            producer: (id, ProducerEpoch(0)),
            previous_id: id,
            next_id: ProducerId::NONE,
            timeout_ms,
            state: State::Empty,
            partitions: Partitions::new(),
            updated: now,
            started: Timestamp::NONE,
            client_version: 0,
            last_epoch: ProducerEpoch::NONE,
            untold: Partitions::new(),
            tells_at: None,
            waiting: Vec::new(),
        }
    }

    /// The entry that a record tells of; `None` for a state that does not exist.
    pub(crate) fn of_record(value: &TransactionLogValue<'_>) -> Option<Entry> {
        let state = State::from_code(value.transaction_status)?;
        let partitions: Partitions = value
            .transaction_partitions
            .iter()
            .flatten()
            .map(|topic| ((&*topic.topic).into(), topic.partition_ids.iter().copied().collect()))
            .collect();
        let mut entry = Entry {
            producer: (ProducerId(value.producer_id), ProducerEpoch(value.producer_epoch)),
            previous_id: ProducerId(value.previous_producer_id),
            next_id: ProducerId(value.next_producer_id),
            state,
            started: Timestamp(value.transaction_start_timestamp_ms),
            client_version: value.client_transaction_version,
            untold: if state.is_prepared() { partitions.clone() } else { Partitions::new() },
            partitions,
            ..Entry::new(
                ProducerId(value.producer_id),
                value.transaction_timeout_ms,
                Timestamp(value.transaction_last_update_timestamp_ms),
            )
        };
        entry.last_epoch = entry.epoch_before();
        Some(entry)
    }

    /// The epoch that the client had before its transaction ended, as the log tells it.
    fn epoch_before(&self) -> ProducerEpoch {
        let (id, epoch) = self.producer;
        match self.state.outcome() {
            Some(_) if self.bumps() && epoch.0 > 0 => ProducerEpoch(epoch.0 - 1),
            Some(_) if self.bumps() && id != self.previous_id => LAST_EPOCH,
            _ => ProducerEpoch::NONE,
        }
    }

    /// Returns the log record in `version`. Version 0 has no tagged fields, so they keep their defaults.
    pub(crate) fn to_record(&self, version: i16) -> TransactionLogValue<'static> {
        let partitions = self.partitions.iter().map(|(topic, partitions)| PartitionsSchema {
            topic: Cow::Owned(topic.to_string()),
            partition_ids: partitions.iter().copied().collect(),
            ..PartitionsSchema::default()
        });
        let untagged = TransactionLogValue {
            producer_id: self.producer.0.0,
            producer_epoch: self.producer.1.0,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.state.code(),
            transaction_partitions: (self.state != State::Empty).then(|| partitions.collect()),
            transaction_last_update_timestamp_ms: self.updated.0,
            transaction_start_timestamp_ms: self.started.0,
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

    /// Whether each end of a transaction raises the epoch (KIP-890).
    pub(crate) fn bumps(&self) -> bool {
        self.client_version >= 2
    }

    /// Whether the producer needs another id for its next transaction.
    pub(crate) fn is_used_up(&self) -> bool {
        is_used_up(self.producer.1)
    }

    /// The producer as its client goes on, now or after the transaction that ends.
    pub(crate) fn next_producer(&self) -> Transaction {
        if self.next_id == ProducerId::NONE { self.producer } else { (self.next_id, ProducerEpoch(0)) }
    }

    /// Whether this producer wants to go on while the partitions of its last transaction are being told.
    pub(crate) fn is_early(&self, producer: Transaction) -> bool {
        self.state.is_prepared() && producer == self.next_producer()
    }

    /// Whether a partition belongs to its transaction.
    pub(crate) fn has(&self, topic: &str, partition: i32) -> bool {
        self.partitions.get(topic).is_some_and(|partitions| partitions.contains(&partition))
    }

    /// The markers for the partitions that have none yet.
    pub(crate) fn markers(&self, id: &TransactionalId) -> Option<Markers> {
        let outcome = self.state.outcome().filter(|_| self.state.is_prepared())?;
        Some(Markers {
            id: TransactionalId::clone(id),
            transaction: self.producer,
            outcome,
            version: self.client_version,
            partitions: self.untold.clone(),
        })
    }

    /// When its transaction has been open for too long.
    pub(crate) fn times_out_at(&self) -> Option<Timestamp> {
        (self.state == State::Ongoing).then(|| self.started.plus_millis(i64::from(self.timeout_ms)))
    }
}

/// Whether no transaction may be begun with this epoch any more.
pub(crate) fn is_used_up(epoch: ProducerEpoch) -> bool {
    epoch >= LAST_EPOCH
}

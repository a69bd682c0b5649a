//! The skeleton of every coordinator: a [`Machine`]'s state is a fold over the records of one partition of an internal
//! topic, and a [`Shard`] is that partition's only writer.
//!
//! The way of a request:
//! - *decide* reads the state and returns records and replies ([`Shard::decide`]);
//! - the shard applies the records at once and stages them;
//! - the shell appends them batch by batch ([`Shard::take_batch`], [`Shard::on_appended`]);
//! - when the high watermark has passed the records that a reply rests on, the shard releases it
//!   ([`Shard::on_high_watermark`], [`Shard::take_releases`]).
//!
//! A machine may write within a transaction that another coordinator ends, and end one in its partition
//! ([`Effects::append_in_transaction`], [`Effects::end_transaction`]). An errand is work outside of the
//! machine that is done once a decision is committed ([`Effects::once_committed`]).
//!
//! Invariants: no reply leaves before everything that the state held when it was made is committed, so no client is
//! told what a crash can take back. A batch never ends within a decision, so no load finds half of one. A failed append
//! ends the shard, whose machine is then ahead of its log, and it is loaded anew. Every parked request is answered
//! exactly once, at the latest when the shard closes.
//!
//! Pure: no clock, lock, runtime or IO. It does not know topics, wire formats or what a machine is for.

mod deadlines;
mod shard;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use deadlines::Deadlines;
pub use shard::{BatchKind, Release, Shard, StagedBatch};

use std::fmt;
use types::{Monotonic, Offset, ProducerEpoch, ProducerId, Refusal, Timestamp};

/// Names a request whose reply is still owed. Chosen by the shell, unique among those of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// Both clocks, read once for a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// For deadlines.
    pub mono: Monotonic,
    /// For what is written into records.
    pub wall: Timestamp,
}

/// A transaction as the partitions that it writes to know it: its producer, and that one's epoch.
pub type Transaction = (ProducerId, ProducerEpoch);

/// Where a record that is applied comes from. One of a transaction counts once that is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The machine's own decision, just now.
    Decided {
        /// The transaction that it belongs to.
        transaction: Option<Transaction>,
    },
    /// The log, while the shard loads.
    Loaded {
        /// Its place.
        offset: Offset,
        /// The transaction that its batch belongs to.
        transaction: Option<Transaction>,
    },
}

impl Origin {
    /// The transaction that the record belongs to.
    #[must_use]
    pub fn transaction(self) -> Option<Transaction> {
        match self {
            Origin::Decided { transaction } | Origin::Loaded { transaction, .. } => transaction,
        }
    }
}

/// The end of a transaction, as a control record says it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Its records count.
    Commit,
    /// Its records are void.
    Abort,
}

/// A marker that ends a transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionEnd {
    /// The producer, and the epoch that the marker carries: that of the transaction, or a later one that fences it.
    pub transaction: Transaction,
    /// Whether its records count.
    pub outcome: Outcome,
    /// The epoch of the coordinator that ends it.
    pub coordinator_epoch: i32,
}

/// A state that is a fold over records, and decisions that read it.
///
/// [`Machine::apply`] is the only way that durable state changes; what a machine keeps beside it (sessions, waiting
/// members) is lost with the shard, and clients must be able to build it again.
pub trait Machine {
    /// One change of the state, as the log holds it.
    type Record: Clone + fmt::Debug;
    /// The answer to a waiting request.
    type Reply: fmt::Debug;
    /// The purpose of a deadline.
    type Timer: Clone + Ord + fmt::Debug;
    /// Something to be done outside once a decision is committed; [`std::convert::Infallible`] for machines that want
    /// nothing. It is lost with the shard: [`Machine::on_loaded`] has to ask for it again.
    type Errand: fmt::Debug;

    /// Folds one record in. Must not fail: what does not fit is for the decision, or for the log's reader, to refuse.
    fn apply(&mut self, record: &Self::Record, origin: Origin);

    /// Ends a transaction that wrote into this partition.
    fn end_transaction(&mut self, producer: ProducerId, outcome: Outcome);

    /// The log is folded in completely: sessions start to run.
    fn on_loaded(&mut self, now: Now, effects: &mut Effects<Self>);

    /// A deadline that was set with [`Effects::wake`] has come. It may be early, when the machine has moved it on
    /// since; the machine then sets it again.
    fn on_timer(&mut self, now: Now, timer: &Self::Timer, effects: &mut Effects<Self>);

    /// Bytes that the record takes in a batch, about; bounds a batch.
    fn record_bytes(record: &Self::Record) -> usize;
}

/// The wishes of a decision. None of them has been carried out yet.
pub struct Effects<M: Machine + ?Sized> {
    pub(crate) changes: Vec<Change<M::Record>>,
    /// How many changes there were each time a part ended.
    pub(crate) parts: Vec<usize>,
    pub(crate) replies: Vec<Release<M::Reply>>,
    pub(crate) timers: Vec<(M::Timer, Monotonic)>,
    pub(crate) errands: Vec<M::Errand>,
}

/// One thing that a decision puts into the log.
pub(crate) enum Change<R> {
    Record { record: R, is_applied: bool, transaction: Option<Transaction> },
    End(TransactionEnd),
}

impl<R> Change<R> {
    fn record(&self) -> Option<&R> {
        match self {
            Change::Record { record, .. } => Some(record),
            Change::End(_) => None,
        }
    }
}

impl<M: Machine + ?Sized> Default for Effects<M> {
    fn default() -> Self {
        Self { changes: Vec::new(), parts: Vec::new(), replies: Vec::new(), timers: Vec::new(), errands: Vec::new() }
    }
}

impl<M: Machine + ?Sized> Effects<M> {
    /// Appends a record; it is applied right after the decision.
    pub fn append(&mut self, record: M::Record) {
        self.changes.push(Change::Record { record, is_applied: false, transaction: None });
    }

    /// Appends a record that counts once `transaction` is committed. It is not mixed with others in one part of a
    /// decision.
    pub fn append_in_transaction(&mut self, record: M::Record, transaction: Transaction) {
        self.changes.push(Change::Record { record, is_applied: false, transaction: Some(transaction) });
    }

    /// Ends a transaction in this partition.
    pub fn end_transaction(&mut self, end: TransactionEnd) {
        self.changes.push(Change::End(end));
    }

    /// Appends a record that says what the decision has changed in the state itself; it is not applied again.
    pub fn append_applied(&mut self, record: M::Record) {
        self.changes.push(Change::Record { record, is_applied: true, transaction: None });
    }

    /// Ends a part of the decision. Later records may be in the log later than the earlier ones, and a crash may leave
    /// them out. Without this all records of a decision are in one batch, however large.
    pub fn end_part(&mut self) {
        self.parts.push(self.changes.len());
    }

    /// Asks for `errand` once everything that is staged or appended by now is committed.
    pub fn once_committed(&mut self, errand: M::Errand) {
        self.errands.push(errand);
    }

    /// Answers a request, once everything that is staged or appended by now is committed.
    pub fn reply(&mut self, ticket: Ticket, reply: Result<M::Reply, Refusal>) {
        self.replies.push(Release { ticket, reply });
    }

    /// Asks for [`Machine::on_timer`] at `at` or earlier: of several wishes for one timer the earliest holds.
    pub fn wake(&mut self, timer: M::Timer, at: Monotonic) {
        self.timers.push((timer, at));
    }

    /// The records so far, for tests and for decisions that are made of several.
    pub fn records(&self) -> impl Iterator<Item = &M::Record> {
        self.changes.iter().filter_map(Change::record)
    }

    /// The errands so far, for tests.
    pub fn errands(&self) -> &[M::Errand] {
        &self.errands
    }

    /// The replies so far, for tests.
    pub fn replies(&self) -> &[Release<M::Reply>] {
        &self.replies
    }
}

impl<M: Machine + ?Sized> fmt::Debug for Effects<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Effects")
            .field("records", &self.records().collect::<Vec<_>>())
            .field("replies", &self.replies)
            .field("timers", &self.timers)
            .finish()
    }
}

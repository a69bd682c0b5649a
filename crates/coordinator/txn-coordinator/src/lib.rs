//! The transaction coordinator. [`Transactions`] is all transactional ids of one partition of `__transaction_state`: an
//! rsm [`Machine`] whose records are Kafka's own.
//!
//! A transaction begins with its first partition and ends twice: first here, when its outcome is in the log for good,
//! then in each of its partitions, which are told by a marker. The outcome never changes after that, whatever
//! fails.
//!
//! Invariants: a producer's epoch only rises, or its id changes; markers are asked for only when the outcome is
//! committed; no transaction begins before all partitions of the one before have their marker.
//!
//! Pure: it does not know sockets, logs, threads or clocks.

mod end;
mod entry;
mod init;
mod list;
mod partitions;
mod record;
mod waiting;

pub use entry::{Entry, Partitions, State};
pub use list::Filter;
pub use record::Record;
pub use waiting::Add;
pub use waiting::End;
pub use waiting::Init;

use coordinator_core::{Effects, Machine, Now, Origin, Outcome, Transaction};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ErrorCode, ProducerId};

/// The name under which a producer's transactions are known, whichever process it runs in.
pub type TransactionalId = Arc<str>;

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
        Self { timeout_ms_max: 900_000, expiration_ms: 7 * 86_400_000, expiry_check_ms: 3_600_000 }
    }
}

/// The answer to a request.
#[derive(Clone, Debug)]
pub enum Reply {
    /// To InitProducerId and EndTxn: the producer as it goes on.
    Producer(Transaction),
    /// To the same: ask again, with a producer id that was never given out.
    NeedsProducerId,
    /// To AddPartitionsToTxn: the outcome for each partition, in the order in which they were asked for.
    Partitions(Vec<ErrorCode>),
    /// To DescribeTransactions.
    Described(Option<Box<Entry>>),
    /// To ListTransactions.
    Listed(Vec<(TransactionalId, ProducerId, State)>),
}

/// The purpose of a deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Something of this transactional id.
    Id(TransactionalId),
    /// Ids that nobody uses any more.
    Expiry,
}

/// Partitions that have to be told how a transaction has ended. The outcome for each of them has to be
/// reported to [`Transactions::on_markers_written`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    /// The transactional id.
    pub id: TransactionalId,
    /// Producer id and epoch that the markers carry.
    pub transaction: Transaction,
    /// How it has ended.
    pub outcome: Outcome,
    /// The transaction.version of the transaction.
    pub version: i16,
    /// Topics and partitions.
    pub partitions: Partitions,
}

/// How often something has happened since it was asked last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Transactions committed.
    pub commits: u64,
    /// Transactions aborted, by whomever.
    pub aborts: u64,
    /// Of those, the ones that were open for too long.
    pub timeouts: u64,
}

impl Activity {
    fn count(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Commit => self.commits += 1,
            Outcome::Abort => self.aborts += 1,
        }
    }
}

/// All transactional ids of one partition of `__transaction_state`.
#[derive(Debug)]
pub struct Transactions {
    settings: Settings,
    /// The cluster's level of transaction.version.
    version: i16,
    entries: BTreeMap<TransactionalId, Entry>,
    activity: Activity,
}

impl Transactions {
    /// No transactional id yet, in a cluster with this level of transaction.version.
    #[must_use]
    pub fn new(settings: Settings, version: i16) -> Self {
        Self { settings, version, entries: BTreeMap::new(), activity: Activity::default() }
    }

    /// The cluster's level of transaction.version has changed.
    pub fn set_version(&mut self, version: i16) {
        self.version = version;
    }

    /// All transactional ids, in order.
    pub fn entries(&self) -> impl Iterator<Item = (&TransactionalId, &Entry)> {
        self.entries.iter()
    }

    /// How often things have happened since this was called last.
    pub fn take_activity(&mut self) -> Activity {
        std::mem::take(&mut self.activity)
    }

    /// Changes what is known of an id, and writes it down. Returns the producer as it goes on.
    fn put(&mut self, id: &TransactionalId, entry: Entry, effects: &mut Effects<Transactions>) -> Transaction {
        let producer = entry.producer;
        // A transaction that uses the KIP-890 protocol keeps version 1 after a downgrade. Version 0 would lose the next
        // producer ID, and the fact that the epoch was bumped.
        let version = i16::from(self.version >= 1 || entry.bumps() || entry.next_id != ProducerId::NONE);
        let record = Record { id: TransactionalId::clone(id), value: Some(entry.to_record(version)), version };
        self.entries.insert(TransactionalId::clone(id), entry);
        effects.append_applied(record);
        producer
    }

    /// Looks at an id again when its transaction has been open for long enough.
    fn watch(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        // A start in the future comes from a clock that was put back, or from a coordinator whose clock is ahead.
        entry.started = entry.started.min(now.wall);
        if let Some(at) = entry.times_out_at() {
            let left = at.millis_since(now.wall).max(0);
            effects.wake(Timer::Id(TransactionalId::clone(id)), now.mono.plus_millis(left));
        }
    }

    fn look(&mut self, now: Now, id: &TransactionalId, effects: &mut Effects<Transactions>) {
        self.refuse_late(now, id, effects);
        let Some(entry) = self.entries.get_mut(id) else { return };
        if entry.times_out_at().is_some_and(|at| at <= now.wall) {
            self.activity.timeouts += 1;
            self.fence(now, id, effects);
            return;
        }
        if entry.tells_at.is_some_and(|at| at <= now.mono) {
            entry.tells_at = None;
            entry.markers(id).into_iter().for_each(|markers| effects.once_committed(markers));
        }
        // Of several wishes only the earliest was kept.
        let again = entry.waiting.iter().map(|waiting| waiting.until).chain(entry.tells_at).min();
        again.into_iter().for_each(|at| effects.wake(Timer::Id(TransactionalId::clone(id)), at));
        self.watch(now, id, effects);
    }
}

impl Machine for Transactions {
    type Record = Record;
    type Reply = Reply;
    type Timer = Timer;
    type Errand = Markers;

    fn apply(&mut self, record: &Record, _: Origin) {
        match &record.value {
            // A state that this version does not know is one that it cannot serve: the id is as if it were new.
            Some(value) => match Entry::of_record(value) {
                Some(entry) => drop(self.entries.insert(TransactionalId::clone(&record.id), entry)),
                None => drop(self.entries.remove(&record.id)),
            },
            None => drop(self.entries.remove(&record.id)),
        }
    }

    /// No record of this log is written within a transaction.
    fn end_transaction(&mut self, _: ProducerId, _: Outcome) {}

    fn on_loaded(&mut self, now: Now, effects: &mut Effects<Self>) {
        let ids: Vec<TransactionalId> = self.entries.keys().cloned().collect();
        for id in ids {
            self.watch(now, &id, effects);
            match self.entries[&id].markers(&id) {
                Some(markers) if markers.partitions.is_empty() => self.complete(now, &id, effects),
                Some(markers) => effects.once_committed(markers),
                None => {}
            }
        }
        self.schedule_expiry(now, effects);
    }

    fn on_timer(&mut self, now: Now, timer: &Timer, effects: &mut Effects<Self>) {
        match timer {
            Timer::Id(id) => self.look(now, id, effects),
            Timer::Expiry => self.expire(now, effects),
        }
    }

    fn record_bytes(record: &Record) -> usize {
        record.size()
    }
}

#[cfg(test)]
mod tests;

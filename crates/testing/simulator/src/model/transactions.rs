//! Tracks the expected contents of the compacted topic that the simulated transactional producers write to. No other
//! client writes to that topic.
//!
//! Each producer has its own keys, runs one transaction at a time, and retries until it learns the outcome of each
//! transaction. The final value of each key is therefore known, regardless of crashes and compaction.

use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// The state of a transaction, as far as its producer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ModelTxnState {
    Open,
    /// The commit was requested but not yet acknowledged.
    CommitRequested,
    Committed,
    Aborted,
}

/// A record that was sent.
#[derive(Clone, Copy, Debug)]
struct SentRecord {
    transaction: u64,
    partition: i32,
    key: u8,
    /// Whether the record is a tombstone.
    is_tombstone: bool,
}

/// A record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumedTxnRecord {
    pub(crate) offset: i64,
    /// The unique number from the record's header.
    pub(crate) record_id: u64,
    pub(crate) key: u8,
    pub(crate) is_tombstone: bool,
}

/// The expected state of the simulated producers' transactions and of the topic that they write to.
#[derive(Debug, Default)]
pub(crate) struct TransactionModel {
    /// The topic ID and partition count, once the topic is created.
    pub(crate) topic: Option<(Uuid, i32)>,
    /// For each transactional ID, the producer epoch that its most recent request used.
    pub(crate) epochs: BTreeMap<String, i16>,
    txn_states: BTreeMap<u64, ModelTxnState>,
    sent_records: BTreeMap<u64, SentRecord>,
    /// Transactions with at least one record seen by a `read_committed` consumer.
    visible_txns: BTreeSet<u64>,
    offsets: BTreeMap<(i32, i64), u64>,
}

impl TransactionModel {
    /// Begins a transaction and returns its number.
    pub(crate) fn begin(&mut self) -> u64 {
        let number = self.txn_states.len() as u64;
        self.txn_states.insert(number, ModelTxnState::Open);
        number
    }

    /// Registers a record that is about to be sent.
    pub(crate) fn on_record_sent(
        &mut self,
        number: u64,
        transaction: u64,
        partition: i32,
        key: u8,
        is_tombstone: bool,
    ) {
        self.sent_records.insert(
            number,
            SentRecord {
                transaction,
                partition,
                key,
                is_tombstone,
            },
        );
    }

    /// Records that a transaction's commit was requested.
    pub(crate) fn on_commit_sent(&mut self, transaction: u64) {
        self.txn_states
            .insert(transaction, ModelTxnState::CommitRequested);
    }

    /// Records whether a transaction was committed or aborted. Fails if the transaction was aborted although a
    /// `read_committed` consumer has already seen its records.
    pub(crate) fn record_outcome(
        &mut self,
        transaction: u64,
        committed: bool,
    ) -> Result<(), String> {
        self.txn_states.insert(
            transaction,
            if committed {
                ModelTxnState::Committed
            } else {
                ModelTxnState::Aborted
            },
        );
        if !committed && self.visible_txns.contains(&transaction) {
            return Err(format!(
                "transaction {transaction} was aborted after being read as committed"
            ));
        }
        Ok(())
    }

    /// Checks the records that a `read_committed` consumer received, in order.
    pub(crate) fn check_fetched_records(
        &mut self,
        partition: i32,
        entries: &[ConsumedTxnRecord],
    ) -> Result<(), String> {
        for entry in entries {
            let ConsumedTxnRecord {
                offset,
                record_id,
                key,
                is_tombstone,
            } = *entry;
            let written = self.sent_records.get(&record_id).copied();
            let written = written.filter(|known| {
                (known.partition, known.key, known.is_tombstone) == (partition, key, is_tombstone)
            });
            let Some(written) = written else {
                return Err(format!(
                    "offset {offset} holds {entry:?}, which was never produced to this partition"
                ));
            };
            if let Some(known) = self
                .offsets
                .insert((partition, offset), record_id)
                .filter(|known| *known != record_id)
            {
                return Err(format!(
                    "the record at offset {offset} changed from {known} to {record_id}"
                ));
            }
            match self.txn_states.get(&written.transaction) {
                Some(ModelTxnState::CommitRequested | ModelTxnState::Committed) => {
                    self.visible_txns.insert(written.transaction);
                }
                state => {
                    let transaction = written.transaction;
                    return Err(format!(
                        "{entry:?} is visible, but its transaction {transaction} is {state:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that each key in a partition holds its last committed value. `entries` must come from reading the whole
    /// partition after all transactions have ended. See I13 and I15 in docs/internals/invariants.md.
    pub(crate) fn check_full_read(
        &self,
        partition: i32,
        entries: &[ConsumedTxnRecord],
    ) -> Result<(), String> {
        let is_committed = |written: &SentRecord| {
            self.txn_states.get(&written.transaction) == Some(&ModelTxnState::Committed)
        };
        let mut expected: BTreeMap<u8, u64> = BTreeMap::new();
        for (number, written) in self
            .sent_records
            .iter()
            .filter(|(_, written)| written.partition == partition)
        {
            if is_committed(written) {
                expected.insert(written.key, *number);
            }
        }
        let found: BTreeMap<u8, u64> = entries
            .iter()
            .map(|entry| (entry.key, entry.record_id))
            .collect();
        for (key, number) in &expected {
            match found.get(key) {
                Some(actual) if actual == number => {}
                // A key whose last record is a tombstone may be missing, because compaction removes tombstones once
                // their retention has expired.
                None if self.sent_records[number].is_tombstone => {}
                actual => {
                    return Err(format!(
                        "key {key} holds {actual:?}, but its last committed record is {number}"
                    ));
                }
            }
        }
        match found.keys().find(|key| !expected.contains_key(key)) {
            Some(key) => Err(format!(
                "key {key} exists, but no record with that key was committed"
            )),
            None => Ok(()),
        }
    }
}

//! The model of the ledger topic, which is compacted and written in transactions.
//!
//! Each producer has its own keys, runs one transaction at a time, and retries until it learns each outcome. The final
//! value of each key is therefore known, regardless of crashes and compaction.

use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// The state of a transaction, as far as its producer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ModelTxnState {
    Open,
    /// The commit was requested but not yet acknowledged.
    Asked,
    Committed,
    Aborted,
}

/// A record that was sent.
#[derive(Clone, Copy, Debug)]
struct Written {
    transaction: u64,
    partition: i32,
    key: u8,
    /// Whether the record is a tombstone.
    deletes: bool,
}

/// A record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) offset: i64,
    /// The unique number from the record's header.
    pub(crate) number: u64,
    pub(crate) key: u8,
    pub(crate) deletes: bool,
}

/// The topic and its transactions.
#[derive(Debug, Default)]
pub(crate) struct TransactionModel {
    /// The topic ID and partition count, once the topic is created.
    pub(crate) topic: Option<(Uuid, i32)>,
    /// The epoch of each transactional id in its last request.
    pub(crate) epochs: BTreeMap<String, i16>,
    fates: BTreeMap<u64, ModelTxnState>,
    written: BTreeMap<u64, Written>,
    /// Transactions with at least one record seen by a `read_committed` consumer.
    shown: BTreeSet<u64>,
    offsets: BTreeMap<(i32, i64), u64>,
}

impl TransactionModel {
    /// Begins a transaction and returns its number.
    pub(crate) fn begin(&mut self) -> u64 {
        let number = self.fates.len() as u64;
        self.fates.insert(number, ModelTxnState::Open);
        number
    }

    /// Registers a record that is about to be sent.
    pub(crate) fn write(&mut self, number: u64, transaction: u64, partition: i32, key: u8, deletes: bool) {
        self.written.insert(number, Written { transaction, partition, key, deletes });
    }

    /// Records that a transaction's commit was requested.
    pub(crate) fn ask_commit(&mut self, transaction: u64) {
        self.fates.insert(transaction, ModelTxnState::Asked);
    }

    /// Records a transaction's outcome. Fails if it was aborted after being read as committed.
    pub(crate) fn decided(&mut self, transaction: u64, committed: bool) -> Result<(), String> {
        self.fates.insert(transaction, if committed { ModelTxnState::Committed } else { ModelTxnState::Aborted });
        if !committed && self.shown.contains(&transaction) {
            return Err(format!("transaction {transaction} was read as committed and is aborted"));
        }
        Ok(())
    }

    /// Checks the records that a `read_committed` consumer received, in order.
    pub(crate) fn read(&mut self, partition: i32, entries: &[Entry]) -> Result<(), String> {
        for entry in entries {
            let Entry { offset, number, key, deletes } = *entry;
            let written = self.written.get(&number).copied();
            let written =
                written.filter(|known| (known.partition, known.key, known.deletes) == (partition, key, deletes));
            let Some(written) = written else {
                return Err(format!("offset {offset} holds {entry:?}, which nobody has produced here"));
            };
            if let Some(known) = self.offsets.insert((partition, offset), number).filter(|known| *known != number) {
                return Err(format!("offset {offset} held {known} and holds {number} now"));
            }
            match self.fates.get(&written.transaction) {
                Some(ModelTxnState::Asked | ModelTxnState::Committed) => drop(self.shown.insert(written.transaction)),
                fate => {
                    let transaction = written.transaction;
                    return Err(format!("{entry:?} of transaction {transaction} is shown, which is {fate:?}"));
                }
            }
        }
        Ok(())
    }

    /// Checks a complete read of a partition after all transactions have ended (I13, I15).
    pub(crate) fn read_whole(&self, partition: i32, entries: &[Entry]) -> Result<(), String> {
        let is_committed = |written: &Written| self.fates.get(&written.transaction) == Some(&ModelTxnState::Committed);
        let mut expected: BTreeMap<u8, u64> = BTreeMap::new();
        for (number, written) in self.written.iter().filter(|(_, written)| written.partition == partition) {
            if is_committed(written) {
                expected.insert(written.key, *number);
            }
        }
        let found: BTreeMap<u8, u64> = entries.iter().map(|entry| (entry.key, entry.number)).collect();
        for (key, number) in &expected {
            match found.get(key) {
                Some(there) if there == number => {}
                // Tombstones are also removed, once their retention has expired.
                None if self.written[number].deletes => {}
                there => return Err(format!("key {key} holds {there:?}, and {number} was committed last")),
            }
        }
        match found.keys().find(|key| !expected.contains_key(key)) {
            Some(key) => Err(format!("key {key} is there, and nothing was ever committed to it")),
            None => Ok(()),
        }
    }
}

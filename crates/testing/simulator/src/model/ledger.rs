//! A compacted topic that is written in transactions, as its clients know it.
//!
//! Each producer has keys of its own and one transaction after the other, and asks for the outcome of each until it is
//! told. So what each key must hold in the end is known, however often the node has ended and whatever was cleaned.

use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// The state of a transaction, as far as its producer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Open,
    /// Its commit is asked for, and not answered.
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
    /// It deletes its key.
    deletes: bool,
}

/// A record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) offset: i64,
    /// The number that it was written with.
    pub(crate) number: u64,
    pub(crate) key: u8,
    pub(crate) deletes: bool,
}

/// The topic and its transactions.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Its id and its partitions, once it is made.
    pub(crate) topic: Option<(Uuid, i32)>,
    /// The epoch of each transactional id in its last request.
    pub(crate) epochs: BTreeMap<String, i16>,
    fates: BTreeMap<u64, Fate>,
    written: BTreeMap<u64, Written>,
    /// Transactions that readers of committed records have seen something of.
    shown: BTreeSet<u64>,
    offsets: BTreeMap<(i32, i64), u64>,
}

impl Ledger {
    /// A transaction begins; returns its number.
    pub(crate) fn begin(&mut self) -> u64 {
        let number = self.fates.len() as u64;
        self.fates.insert(number, Fate::Open);
        number
    }

    /// A record is about to be sent.
    pub(crate) fn write(&mut self, number: u64, transaction: u64, partition: i32, key: u8, deletes: bool) {
        self.written.insert(number, Written { transaction, partition, key, deletes });
    }

    /// The commit of a transaction is asked for.
    pub(crate) fn ask_commit(&mut self, transaction: u64) {
        self.fates.insert(transaction, Fate::Asked);
    }

    /// The outcome of a transaction was told.
    pub(crate) fn decided(&mut self, transaction: u64, committed: bool) -> Result<(), String> {
        self.fates.insert(transaction, if committed { Fate::Committed } else { Fate::Aborted });
        if !committed && self.shown.contains(&transaction) {
            return Err(format!("transaction {transaction} was read as committed and is aborted"));
        }
        Ok(())
    }

    /// A reader of committed records was given these, in this order.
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
                Some(Fate::Asked | Fate::Committed) => drop(self.shown.insert(written.transaction)),
                fate => {
                    let transaction = written.transaction;
                    return Err(format!("{entry:?} of transaction {transaction} is shown, which is {fate:?}"));
                }
            }
        }
        Ok(())
    }

    /// A partition was read from its start to its end, when all transactions have ended (I13, I15).
    pub(crate) fn read_whole(&self, partition: i32, entries: &[Entry]) -> Result<(), String> {
        let is_committed = |written: &Written| self.fates.get(&written.transaction) == Some(&Fate::Committed);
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
                // A deletion goes, too, once everybody has had the time to see it.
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

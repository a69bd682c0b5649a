//! The transactions that a cleaning meets: which are aborted, and which markers are of no more use.

use crate::TxnEntry;
use record::BatchHeader;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{Offset, ProducerId};

/// The transactions of a log, as far as its batches were read.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// Those that were aborted, by their first offset, and that no batch was read of yet.
    coming: VecDeque<TxnEntry>,
    /// Those that are open here, and whether a batch of them was met.
    aborted: BTreeMap<ProducerId, (TxnEntry, bool)>,
    /// Producers of which a batch was met that is not aborted, and no marker since.
    committed: BTreeSet<ProducerId>,
}

impl Transactions {
    pub(super) fn new(mut aborted: Vec<TxnEntry>) -> Transactions {
        aborted.sort_by_key(|entry| entry.first_offset);
        Transactions { coming: aborted.into(), ..Transactions::default() }
    }

    fn advance(&mut self, to: Offset) {
        while let Some(entry) = self.coming.pop_front_if(|entry| entry.first_offset <= to) {
            self.aborted.entry(entry.producer_id).or_insert((entry, false));
        }
    }

    /// A batch of records; whether its transaction was aborted.
    pub(super) fn on_records(&mut self, header: &BatchHeader) -> bool {
        if !header.is_transactional() {
            return false;
        }
        self.advance(header.last_offset());
        if let Some((_, is_met)) = self.aborted.get_mut(&header.producer_id) {
            *is_met = true;
            return true;
        }
        self.committed.insert(header.producer_id);
        false
    }

    /// A marker that commits or aborts; whether nothing needs it, since no batch of its transaction is left. An entry
    /// of the index of aborted transactions stays with its batches.
    pub(super) fn on_marker(&mut self, header: &BatchHeader, commits: bool) -> (bool, Option<TxnEntry>) {
        self.advance(header.last_offset());
        if commits {
            return (!self.committed.remove(&header.producer_id), None);
        }
        match self.aborted.remove(&header.producer_id) {
            Some((entry, true)) => (false, Some(entry)),
            _ => (true, None),
        }
    }
}

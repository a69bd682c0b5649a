//! Transaction tracking during compaction: which batches are aborted, and which markers are no longer needed.

use crate::TxnEntry;
use record::BatchHeader;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{Offset, ProducerId};

/// Transaction state of a log up to the last batch read.
#[derive(Clone, Debug, Default)]
pub(super) struct CleanerTxnState {
    /// Aborted transactions that the scan has not reached yet, ordered by first offset.
    upcoming_aborts: VecDeque<TxnEntry>,
    /// Aborted transactions that have started, but not ended, at the current position of the scan. The flag is true if
    /// the scan has seen a batch of the transaction.
    aborted: BTreeMap<ProducerId, (TxnEntry, bool)>,
    /// Producers that have written a batch of a non-aborted transaction since their last transaction marker.
    committed: BTreeSet<ProducerId>,
}

/// What remains of the transaction that a marker ends.
pub(super) enum EndedTxn {
    /// No batch remains, so the marker is obsolete.
    Empty,
    /// Committed batches remain.
    Committed,
    /// Aborted batches remain, so this entry of the aborted transaction index must be retained.
    Aborted(TxnEntry),
}

impl CleanerTxnState {
    pub(super) fn new(mut aborted: Vec<TxnEntry>) -> CleanerTxnState {
        aborted.sort_by_key(|entry| entry.first_offset);
        CleanerTxnState {
            upcoming_aborts: aborted.into(),
            ..CleanerTxnState::default()
        }
    }

    fn advance_to(&mut self, to: Offset) {
        while let Some(entry) = self
            .upcoming_aborts
            .pop_front_if(|entry| entry.first_offset <= to)
        {
            self.aborted
                .entry(entry.producer_id)
                .or_insert((entry, false));
        }
    }

    /// Processes a data batch. If its transaction was aborted, returns the offset of the abort marker.
    pub(super) fn on_data_batch(&mut self, header: &BatchHeader) -> Option<Offset> {
        if !header.is_transactional() {
            return None;
        }

        self.advance_to(header.last_offset());
        if let Some((entry, has_batches)) = self.aborted.get_mut(&header.producer_id) {
            *has_batches = true;
            return Some(entry.last_offset);
        }

        self.committed.insert(header.producer_id);
        None
    }

    /// Returns whether a batch of the producer's current transaction has been taken for aborted.
    pub(super) fn has_aborted_batches(&self, producer: ProducerId) -> bool {
        self.aborted
            .get(&producer)
            .is_some_and(|(_, has_batches)| *has_batches)
    }

    /// Processes a commit or abort marker, and returns what remains of its transaction.
    pub(super) fn on_marker(&mut self, header: &BatchHeader, commits: bool) -> EndedTxn {
        self.advance_to(header.last_offset());

        if commits {
            let has_batches = self.committed.remove(&header.producer_id);
            return if has_batches {
                EndedTxn::Committed
            } else {
                EndedTxn::Empty
            };
        }

        match self.aborted.remove(&header.producer_id) {
            Some((entry, has_batches)) if has_batches => EndedTxn::Aborted(entry),
            _ => EndedTxn::Empty,
        }
    }
}

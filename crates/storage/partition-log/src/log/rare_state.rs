//! The state that most logs never have. It is allocated on first use, so that an idle partition pays only for a pointer.

use super::max_timestamp_scan::MaxTimestampScan;
use super::txn_index_list::TxnIndexList;
use std::collections::BTreeSet;
use std::ops::Range;
use types::{Offset, Timestamp};

#[derive(Debug, Default)]
pub(super) struct RareState(Option<Box<Fields>>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Fields {
    file_clock_lag_ms: u64,
    last_overdue_roll: Option<Timestamp>,
    flushed_txn_indexes: TxnIndexList,
    max_timestamp_scan: Option<Box<MaxTimestampScan>>,
    /// The base offsets of the segments that have a roll marker.
    roll_markers: BTreeSet<Offset>,
}

impl RareState {
    /// Returns the most by which the clock that sets the files' modification times is known to have been behind.
    pub(super) fn file_clock_lag_ms(&self) -> u64 {
        self.0.as_ref().map_or(0, |fields| fields.file_clock_lag_ms)
    }

    pub(super) fn on_slow_clock(&mut self, lag_ms: u64) {
        if lag_ms > self.file_clock_lag_ms() {
            self.0.get_or_insert_default().file_clock_lag_ms = lag_ms;
        }
    }

    /// Returns the progress of the search for the largest timestamp in a segment whose first records have been deleted.
    pub(super) fn take_max_timestamp_scan(&mut self) -> Option<Box<MaxTimestampScan>> {
        self.0.as_mut()?.max_timestamp_scan.take()
    }

    pub(super) fn keep_max_timestamp_scan(&mut self, scan: Box<MaxTimestampScan>) {
        self.0.get_or_insert_default().max_timestamp_scan = Some(scan);
    }

    pub(super) fn forget_max_timestamp_scan(&mut self) {
        drop(self.take_max_timestamp_scan());
    }

    /// Returns when the `compaction_lag` module last rolled a segment.
    pub(super) fn last_overdue_roll(&self) -> Option<Timestamp> {
        self.0.as_ref()?.last_overdue_roll
    }

    pub(super) fn on_overdue_roll(&mut self, now: Timestamp) {
        self.0.get_or_insert_default().last_overdue_roll = Some(now);
    }

    pub(super) fn has_roll_marker(&self, base: Offset) -> bool {
        self.0
            .as_ref()
            .is_some_and(|fields| fields.roll_markers.contains(&base))
    }

    pub(super) fn on_roll_marker_created(&mut self, base: Offset) {
        self.0.get_or_insert_default().roll_markers.insert(base);
    }

    /// Forgets and returns the roll markers within `bases`.
    pub(super) fn take_roll_markers(&mut self, bases: Range<Offset>) -> Vec<Offset> {
        let Some(fields) = &mut self.0 else {
            return Vec::new();
        };

        let taken = fields.roll_markers.extract_if(bases, |_| true).collect();
        self.0.take_if(|fields| **fields == Fields::default());
        taken
    }

    /// Returns whether the last flush wrote `list`, or the log was opened with it.
    pub(super) fn is_flushed(&self, list: &TxnIndexList) -> bool {
        match &self.0 {
            Some(fields) => fields.flushed_txn_indexes == *list,
            None => *list == TxnIndexList::default(),
        }
    }

    pub(super) fn on_flushed(&mut self, list: TxnIndexList) {
        if !self.is_flushed(&list) {
            self.0.get_or_insert_default().flushed_txn_indexes = list;
        }
    }
}

//! Decides the order in which a record search reads offsets, and tracks the newest matches found. This module does no
//! I/O.
//!
//! A search wants the newest records first, but brokers only serve records in ascending order. A partition is therefore
//! split into offset ranges called windows. The search starts with the newest window and reads each window in ascending
//! order. The first window is small because usually only the newest records are needed, and later windows grow.

use std::collections::BTreeSet;
use std::ops::Range;

/// Target size in bytes of a window, which is a range of offsets that a search reads in one pass.
const WINDOW_BYTES: u64 = 64 << 20;
/// Maximum factor by which one window (a range of offsets that a search reads in one pass) can be larger than the
/// previous one.
const MAX_WINDOW_GROWTH_FACTOR: i64 = 8;

/// The offsets of a partition that are still to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionScan {
    remaining: Range<i64>,
    /// The number of offsets in the next range to be read.
    window: i64,
}

impl PartitionScan {
    /// Creates a scan that moves backward from the newest offset, one offset range at a time. The first range contains
    /// `first` offsets.
    pub(crate) fn new_backward(offsets: Range<i64>, first: i64) -> PartitionScan {
        PartitionScan {
            remaining: offsets,
            window: first.max(1),
        }
    }

    /// Returns the next range of offsets to scan. The records within the range are read in ascending order.
    pub(crate) fn next_window(&mut self) -> Option<Range<i64>> {
        if self.remaining.is_empty() {
            return None;
        }

        let start = (self.remaining.end - self.window).max(self.remaining.start);
        let window = start..self.remaining.end;
        self.remaining.end = start;
        Some(window)
    }

    /// Leaves out the offsets before `offset`.
    pub(crate) fn skip_before(&mut self, offset: i64) {
        self.remaining.start = self.remaining.start.max(offset);
    }

    /// Records that the offset range `window` contained `bytes` bytes, and resizes the next range so that it contains
    /// closer to `WINDOW_BYTES` bytes.
    pub(crate) fn has_read(&mut self, window: &Range<i64>, bytes: u64) {
        let offsets = u64::try_from(window.end - window.start).unwrap_or(0).max(1);
        let fitting = WINDOW_BYTES.saturating_mul(offsets) / bytes.max(1);
        self.window = i64::try_from(fitting)
            .unwrap_or(i64::MAX)
            .clamp(1, self.window.saturating_mul(MAX_WINDOW_GROWTH_FACTOR));
    }
}

/// The newest matches so far, by timestamp.
#[derive(Debug)]
pub(crate) struct NewestMatches {
    limit: usize,
    matches: BTreeSet<(i64, i32, i64)>,
}

impl NewestMatches {
    pub(crate) fn new(limit: usize) -> NewestMatches {
        NewestMatches {
            limit,
            matches: BTreeSet::new(),
        }
    }

    /// Adds a match and returns whether it is among the newest.
    pub(crate) fn try_insert(&mut self, timestamp: i64, partition: i32, offset: i64) -> bool {
        let new_match = (timestamp, partition, offset);
        self.matches.insert(new_match);
        if self.matches.len() <= self.limit {
            return true;
        }

        let evicted = self.matches.pop_first();
        evicted != Some(new_match)
    }

    /// Returns the timestamp that a further match must reach, or `None` while there is room for any match.
    pub(crate) fn min_timestamp(&self) -> Option<i64> {
        let (oldest, ..) = self.matches.first()?;
        (self.matches.len() >= self.limit).then_some(*oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::{NewestMatches, PartitionScan};

    #[test]
    fn backward_scan_windows_cover_every_offset_exactly_once() {
        let mut walk = PartitionScan::new_backward(5..10_000, 50);
        let (mut end, mut sizes) = (10_000, Vec::new());
        while let Some(window) = walk.next_window() {
            assert_eq!(window.end, end);
            end = window.start;
            sizes.push(window.end - window.start);
            walk.has_read(&window, 1_000);
        }
        assert_eq!(end, 5);
        assert_eq!(
            sizes,
            [50, 400, 3_200, 6_345],
            "windows should grow gradually"
        );
        assert_eq!(PartitionScan::new_backward(5..5, 50).next_window(), None);
    }

    #[test]
    fn window_shrinks_for_large_records() {
        let mut walk = PartitionScan::new_backward(0..1_000, 50);
        let window = walk.next_window().expect("there should be a first window");
        walk.has_read(&window, 800 << 20);
        assert_eq!(walk.next_window(), Some(946..950));
    }

    #[test]
    fn newest_matches_across_partitions_are_kept() {
        let mut newest = NewestMatches::new(2);
        assert!(newest.try_insert(10, 0, 0) && newest.min_timestamp().is_none());
        assert!(newest.try_insert(20, 1, 0) && newest.min_timestamp() == Some(10));
        assert!(
            !newest.try_insert(5, 2, 0),
            "a match older than both others should be rejected"
        );
        assert!(newest.try_insert(15, 2, 1) && newest.min_timestamp() == Some(15));
    }
}

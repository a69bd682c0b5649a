//! Counts records by the headers of their batches.
//!
//! Markers, aborted and compacted records take offsets and are nothing to read. A header says how many records its
//! batch holds, so that a batch that is cut off after its header still counts.

use record::{BATCH_OVERHEAD, BatchHeader, BatchView, Scratch, TimestampType};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use types::{Offset, Timestamp};

/// The most that a record of a batch may take when it is looked into.
const RECORD_BYTES_MAX: usize = 64 << 20;

/// The records that can be read of a part of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Readable {
    /// Records.
    pub records: u64,
    /// There may be fewer.
    pub at_most: bool,
    /// The timestamp of the first of them. Where the batch was not looked into, an estimate by its header.
    pub oldest: Option<Timestamp>,
}

/// A walk over the batches between two offsets.
#[derive(Debug)]
pub struct Walk {
    from: i64,
    end: i64,
    /// The offset after the last batch that was seen.
    next: i64,
    records: u64,
    oldest: Option<Timestamp>,
    /// Aborted transactions that begin later: first offset and producer.
    aborted: BTreeSet<(i64, i64)>,
    /// Producers whose transaction was aborted, and has not ended yet.
    aborting: BTreeSet<i64>,
    /// Some offsets hold no record to read, so more may follow of which that is true.
    has_gaps: bool,
}

impl Walk {
    /// Begins at an offset that a group reads next.
    #[must_use]
    pub fn new(from: i64, end: i64) -> Walk {
        let (aborted, aborting) = Default::default();
        Walk { from, end, next: from, records: 0, oldest: None, aborted, aborting, has_gaps: false }
    }

    /// The offset whose batch comes next.
    #[must_use]
    pub fn next(&self) -> i64 {
        self.next
    }

    /// Whether the end is reached.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.next >= self.end
    }

    /// Tells of aborted transactions: producers, each with the first offset.
    pub fn add_aborted(&mut self, aborted: impl IntoIterator<Item = (i64, i64)>) {
        // A transaction that began before these batches was told of with earlier ones.
        self.aborted.extend(aborted.into_iter().map(|(producer, first)| (first, producer)));
    }

    /// Goes over batches, the first of which holds the next offset. Returns how many bytes of the log are dealt with:
    /// more than there are when the last batch is cut off after its header, 0 when not even a header is there.
    pub fn look(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() && !self.is_done() {
            let Ok(header) = BatchHeader::parse(&bytes[at..]) else { break };
            self.take(&header, &bytes[at..]);
            at += header.size.max(BATCH_OVERHEAD);
        }
        at
    }

    fn take(&mut self, header: &BatchHeader, bytes: &[u8]) {
        let last = header.last_offset().0;
        self.has_gaps |= header.base_offset.0 > self.next;
        self.next = self.next.max(last.saturating_add(1));
        while let Some(entry) = self.aborted.first().copied().filter(|(first, _)| *first <= last) {
            self.aborted.remove(&entry);
            self.aborting.insert(entry.1);
        }
        if header.is_control() {
            self.aborting.remove(&header.producer_id.0);
            self.has_gaps = true;
            return;
        }
        let count = i64::from(header.record_count).max(0);
        let is_whole = count > i64::from(header.last_offset_delta);
        self.has_gaps |= !is_whole || header.is_transactional();
        if last < self.from || count == 0 {
            return;
        }
        if header.is_transactional() && self.aborting.contains(&header.producer_id.0) {
            return;
        }
        let read_before = (self.from - header.base_offset.0).max(0);
        let looked_into = (read_before > 0).then(|| look_into(bytes, self.from)).flatten();
        let (records, oldest) = looked_into.unwrap_or_else(|| {
            // Of a batch with gaps that is not whole here nobody can tell which records are left.
            let left = (last - self.from.max(header.base_offset.0) + 1).min(count).max(0);
            (if is_whole { count - read_before } else { left }, Some(estimate(header, read_before)))
        });
        self.records += u64::try_from(records).unwrap_or(0);
        self.oldest = self.oldest.or(oldest.filter(|_| records > 0));
    }

    /// The outcome. Where the end was not reached, each offset that is left may be a record; `may_have_gaps` says
    /// that the log is one of those in which some are not.
    #[must_use]
    pub fn finish(self, may_have_gaps: bool) -> Readable {
        let unseen = u64::try_from(self.end.saturating_sub(self.next)).unwrap_or(0);
        Readable {
            records: self.records.saturating_add(unseen),
            at_most: unseen > 0 && (may_have_gaps || self.has_gaps),
            oldest: self.oldest,
        }
    }
}

/// The records of a whole batch from an offset on, and the timestamp of the first; `None` when it is cut off.
fn look_into(bytes: &[u8], from: i64) -> Option<(i64, Option<Timestamp>)> {
    let (batch, _) = BatchView::parse(bytes).ok()?;
    let (mut count, mut oldest) = (0, None);
    let visit = |timestamp: Timestamp, offset: Offset| {
        if offset.0 >= from {
            count += 1;
            oldest.get_or_insert(timestamp);
        }
        ControlFlow::Continue(())
    };
    batch.for_each_time(&mut Scratch::default(), RECORD_BYTES_MAX, visit).ok()?;
    Some((count, oldest))
}

/// The time of a record about, by how many offsets of its batch come before it.
fn estimate(header: &BatchHeader, before: i64) -> Timestamp {
    let max = header.max_timestamp;
    if header.timestamp_type() == TimestampType::LogAppendTime || header.has_delete_horizon() {
        return max;
    }
    let span = max.0.saturating_sub(header.base_timestamp.0).max(0);
    let part = span as f64 * before as f64 / f64::from(header.last_offset_delta.max(1));
    Timestamp(header.base_timestamp.0.saturating_add(part as i64))
}

#[cfg(test)]
mod tests;

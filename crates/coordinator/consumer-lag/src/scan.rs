//! Counts the records that a consumer can read, by scanning batch headers.
//!
//! Subtracting offsets is not enough, because transaction markers, aborted records and records removed by compaction
//! occupy offsets but cannot be read. The record count is in the batch header, so a batch can be counted even if only
//! its header is available.

use record::{BATCH_OVERHEAD, BatchHeader, BatchView, CompressionScratch, TimestampType};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use types::{Offset, Timestamp};

/// Maximum size of a record, in bytes, when a batch's records are inspected.
const RECORD_BYTES_MAX: usize = 64 << 20;

/// The readable records in a range of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadableRecords {
    /// Number of records.
    pub records: u64,
    /// Whether `records` is an upper bound.
    pub is_upper_bound: bool,
    /// Timestamp of the first record. Estimated from the header if the batch's records were not inspected.
    pub oldest_timestamp: Option<Timestamp>,
}

/// A scan of the batches between two offsets.
#[derive(Debug)]
pub struct ReadableRecordScanner {
    start_offset: i64,
    end: i64,
    /// The offset after the last batch that was scanned.
    next_offset: i64,
    records: u64,
    oldest_timestamp: Option<Timestamp>,
    /// Aborted transactions that the scan has not reached yet, as (first offset, producer ID).
    aborted: BTreeSet<(i64, i64)>,
    /// Producers with an aborted transaction whose marker the scan has not reached yet.
    aborted_producers: BTreeSet<i64>,
    /// Whether any scanned offset had no readable record. If so, the part of the log that was not scanned may contain
    /// such offsets too.
    has_gaps: bool,
}

impl ReadableRecordScanner {
    /// Starts a scan at `start_offset`, the offset that a group reads next.
    #[must_use]
    pub fn new(start_offset: i64, end: i64) -> ReadableRecordScanner {
        ReadableRecordScanner {
            start_offset,
            end,
            next_offset: start_offset,
            records: 0,
            oldest_timestamp: None,
            aborted: BTreeSet::new(),
            aborted_producers: BTreeSet::new(),
            has_gaps: false,
        }
    }

    /// Returns the next offset to scan.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// Returns whether the scan has reached the end.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.next_offset >= self.end
    }

    /// Adds aborted transactions as (producer ID, first offset) pairs.
    pub fn add_aborted(&mut self, aborted: impl IntoIterator<Item = (i64, i64)>) {
        // Add to the known aborted transactions instead of replacing them, because a transaction that was reported with
        // earlier batches may continue in the batches scanned next.
        self.aborted.extend(
            aborted
                .into_iter()
                .map(|(producer, first)| (first, producer)),
        );
    }

    /// Scans the batches in `bytes`. The first batch must contain the next offset to scan.
    ///
    /// Returns the number of bytes that the scanned batches occupy in the log. This is more than `bytes.len()` if
    /// `bytes` ends partway through the last batch, and 0 if `bytes` does not contain a complete header.
    pub fn scan_batches(&mut self, bytes: &[u8]) -> usize {
        let mut position = 0;
        while position < bytes.len() && !self.is_done() {
            let Ok(header) = BatchHeader::parse(&bytes[position..]) else {
                break;
            };
            self.count_batch(&header, &bytes[position..]);
            position += header.size.max(BATCH_OVERHEAD);
        }
        position
    }

    /// Advances the scan past one batch and counts its readable records. `bytes` starts with that batch.
    fn count_batch(&mut self, header: &BatchHeader, bytes: &[u8]) {
        let last_offset = header.last_offset().0;
        self.has_gaps |= header.base_offset.0 > self.next_offset;
        self.next_offset = self.next_offset.max(last_offset.saturating_add(1));

        // As in a `read_committed` consumer, a producer's batches count as aborted from the first offset
        // of its aborted transaction until its next marker.
        self.start_aborted_transactions(last_offset);

        if header.is_control() {
            self.aborted_producers.remove(&header.producer_id.0);
            self.has_gaps = true;
            return;
        }

        // A transactional batch implies a gap, because its marker takes an offset but is not readable.
        self.has_gaps |= !has_record_at_every_offset(header) || header.is_transactional();
        let is_aborted =
            header.is_transactional() && self.aborted_producers.contains(&header.producer_id.0);
        let is_consumed = last_offset < self.start_offset;
        let is_empty = header.record_count <= 0;
        if is_consumed || is_empty || is_aborted {
            return;
        }

        let (records, oldest_timestamp) = self.unread_in_batch(header, bytes);
        self.records += u64::try_from(records).unwrap_or(0);
        if records > 0 && self.oldest_timestamp.is_none() {
            self.oldest_timestamp = oldest_timestamp;
        }
    }

    /// Marks the producers of the aborted transactions that start at or before `last_offset`.
    fn start_aborted_transactions(&mut self, last_offset: i64) {
        while let Some(&(first_offset, producer_id)) = self.aborted.first()
            && first_offset <= last_offset
        {
            self.aborted.pop_first();
            self.aborted_producers.insert(producer_id);
        }
    }

    /// Returns the number of a batch's records from the scan's start offset on, and the timestamp of the first.
    fn unread_in_batch(&self, header: &BatchHeader, bytes: &[u8]) -> (i64, Option<Timestamp>) {
        let consumed_offsets = (self.start_offset - header.base_offset.0).max(0);
        if consumed_offsets > 0
            && let Some(exact) = count_records_from(bytes, self.start_offset)
        {
            return exact;
        }

        let record_count = i64::from(header.record_count);
        let records = if has_record_at_every_offset(header) {
            record_count - consumed_offsets
        } else {
            // If the group has consumed only part of a compacted batch, the header does not reveal how many of its
            // records are unread, so compute an upper bound.
            let first_unread = self.start_offset.max(header.base_offset.0);
            let unread_offsets = header.last_offset().0 - first_unread + 1;
            unread_offsets.min(record_count).max(0)
        };

        (records, Some(estimate_timestamp(header, consumed_offsets)))
    }

    /// Returns the number of readable records. If the scan stopped before the end, each remaining offset is counted as
    /// one record. Set `may_have_gaps` if the log can contain offsets without a readable record, in which case that
    /// count is reported as an upper bound.
    #[must_use]
    pub fn finish(self, may_have_gaps: bool) -> ReadableRecords {
        let unseen = u64::try_from(self.end.saturating_sub(self.next_offset)).unwrap_or(0);
        ReadableRecords {
            records: self.records.saturating_add(unseen),
            is_upper_bound: unseen > 0 && (may_have_gaps || self.has_gaps),
            oldest_timestamp: self.oldest_timestamp,
        }
    }
}

fn has_record_at_every_offset(header: &BatchHeader) -> bool {
    header.record_count.max(0) > header.last_offset_delta
}

/// Returns the number of records at or after `from` in a batch, and the timestamp of the first. Returns `None` if the
/// batch is truncated.
fn count_records_from(bytes: &[u8], from: i64) -> Option<(i64, Option<Timestamp>)> {
    let (batch, _) = BatchView::parse(bytes).ok()?;

    let mut count = 0;
    let mut oldest = None;
    let visit = |timestamp: Timestamp, offset: Offset| {
        if offset.0 >= from {
            count += 1;
            oldest.get_or_insert(timestamp);
        }
        ControlFlow::Continue(())
    };

    batch
        .for_each_timestamp(&mut CompressionScratch::default(), RECORD_BYTES_MAX, visit)
        .ok()?;
    Some((count, oldest))
}

/// Estimates a record's timestamp by interpolating between the timestamps in the batch header. `before` is the record's
/// offset relative to the start of the batch.
fn estimate_timestamp(header: &BatchHeader, before: i64) -> Timestamp {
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

//! Rewrites batches during compaction. Retained records keep their offsets, producer information and position in the
//! batch, so consumers and retrying producers are unaffected. A rewritten batch may also get a delete horizon, the time
//! after which its tombstones can be removed (KIP-534).

use super::{RecordIter, RecordView};
use crate::BatchView;
use crate::builder::{ATTRIBUTES_BYTES, NO_ATTRIBUTES, bytes_len, put_bytes};
use crate::compress::{Codec, Compression, CompressionScratch};
use crate::crc::crc32c;
use crate::header::{
    BATCH_OVERHEAD, BatchError, BatchHeader, CRC_COVERAGE_START, TimestampType, attribute_bits,
};
use crate::varint::{MAX_I32_BYTES, len_i64, put_i32, put_i64};
use std::ops::ControlFlow;
use types::Timestamp;

/// The result of filtering a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterResult {
    /// All records were retained, and the bytes are unchanged.
    Unchanged,
    /// The batch was rewritten, because records were removed or a delete horizon was added. Holds the number of records
    /// in the new batch.
    Rewritten(i32),
    /// No record was retained, and nothing was written.
    Empty,
}

/// The delete horizon to set on a rewritten batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeleteHorizon {
    /// The time after which tombstones and transaction markers may be removed. It is ignored if the batch already has a
    /// delete horizon.
    pub timestamp: Timestamp,
    /// Whether to set the delete horizon even if the batch has no tombstones. Used for a transaction marker that is no
    /// longer needed, so that a later compaction can remove it.
    pub applies_without_tombstones: bool,
}

/// Decides which records of a batch to retain during compaction. The filter receives all records of the batch before it
/// has to decide, so it can do its lookups in bulk.
pub trait RecordFilter {
    /// Receives the next record.
    fn observe(&mut self, record: &RecordView<'_>);
    /// Returns whether to retain each record, in the order received.
    fn retention_decisions(&mut self) -> Vec<bool>;
}

impl BatchView<'_> {
    /// Appends a copy of the batch to `out` that contains only the records that `filter` retains. A compressed batch is
    /// decompressed one record at a time, so the memory needed is the output plus one record of at most
    /// `record_bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// See [`BatchView::for_each_record`].
    pub fn filter_into(
        &self,
        scratch: &mut CompressionScratch,
        record_bytes_max: usize,
        delete_horizon: DeleteHorizon,
        filter: &mut impl RecordFilter,
        out: &mut Vec<u8>,
    ) -> Result<FilterResult, BatchError> {
        let observed = self.observe_records(scratch, record_bytes_max, filter)?;
        let retained = filter.retention_decisions();
        let retained_count = retained.iter().filter(|is_retained| **is_retained).count();
        if retained_count == 0 {
            return Ok(FilterResult::Empty);
        }

        let existing_horizon = self.existing_delete_horizon();
        let needs_horizon =
            delete_horizon.applies_without_tombstones || observed.retains_tombstone(&retained);
        // An existing horizon is kept, or every compaction would postpone the removal of the tombstones.
        let new_horizon = match existing_horizon {
            None if needs_horizon => Some(delete_horizon.timestamp),
            unchanged => unchanged,
        };

        let retains_all = retained_count == retained.len();
        if retains_all && new_horizon == existing_horizon {
            out.extend_from_slice(self.bytes());
            return Ok(FilterResult::Unchanged);
        }

        let mut rewriter = BatchRewriter::new(self.header, new_horizon);
        match observed.positions {
            Some(positions) => self.copy_by_position(&positions, &retained, &mut rewriter),
            None => self.copy_by_scan(scratch, record_bytes_max, &retained, &mut rewriter)?,
        }

        let record_count = i32::try_from(retained_count).unwrap_or(i32::MAX);
        rewriter.finish(record_count, scratch, out);
        Ok(FilterResult::Rewritten(record_count))
    }

    /// Returns the batch's delete horizon, which is stored in the base timestamp (KIP-534).
    fn existing_delete_horizon(&self) -> Option<Timestamp> {
        self.header
            .has_delete_horizon()
            .then_some(self.header.base_timestamp)
    }

    /// Passes every record to `filter`.
    fn observe_records(
        &self,
        scratch: &mut CompressionScratch,
        record_bytes_max: usize,
        filter: &mut impl RecordFilter,
    ) -> Result<ObservedRecords, BatchError> {
        let mut index = 0;
        let mut tombstone_indexes = Vec::new();
        let observe = |record: &RecordView<'_>| {
            filter.observe(record);
            if record.value.is_none() {
                tombstone_indexes.push(index);
            }
            index += 1;
            ControlFlow::Continue(())
        };

        let positions = if self.header.codec() == Some(Codec::None) {
            Some(self.visit_with_positions(observe)?)
        } else {
            self.for_each_record(scratch, record_bytes_max, observe)?;
            None
        };

        Ok(ObservedRecords {
            tombstone_indexes,
            positions,
        })
    }

    /// Adds the retained records of an uncompressed batch to `rewriter`, without parsing the others.
    fn copy_by_position(
        &self,
        positions: &[usize],
        retained: &[bool],
        rewriter: &mut BatchRewriter,
    ) {
        for (&position, &is_retained) in positions.iter().zip(retained) {
            if is_retained {
                let record =
                    RecordIter::new(&self.header, &self.payload()[position..]).read_record();
                rewriter.add(&record.expect("the record was already parsed once"));
            }
        }
    }

    /// Adds the retained records of a compressed batch to `rewriter` by decompressing the batch again.
    fn copy_by_scan(
        &self,
        scratch: &mut CompressionScratch,
        record_bytes_max: usize,
        retained: &[bool],
        rewriter: &mut BatchRewriter,
    ) -> Result<(), BatchError> {
        let mut decisions = retained.iter();

        self.for_each_record(scratch, record_bytes_max, |record| {
            let decision = decisions.next();
            if decision == Some(&true) {
                rewriter.add(record);
            }
            ControlFlow::Continue(())
        })
    }

    /// Visits the records of an uncompressed batch and returns each record's byte position in the payload. With these
    /// positions, the caller can re-parse just the records that it retains, which are usually a minority.
    fn visit_with_positions(
        &self,
        mut visit: impl FnMut(&RecordView<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<usize>, BatchError> {
        let payload = self.payload();
        let mut records = RecordIter::new(&self.header, payload);
        let mut positions = Vec::new();

        loop {
            let position = payload.len() - records.remaining_bytes();
            let Some(record) = records.next() else {
                return Ok(positions);
            };
            if visit(&record?).is_break() {
                return Ok(positions);
            }
            positions.push(position);
        }
    }

    /// Appends the batch to `out` without any records, to preserve its offsets and its producer's sequence number.
    pub fn write_empty_batch(&self, out: &mut Vec<u8>) {
        let attributes = self.header.attributes
            & !(attribute_bits::CODEC_MASK | attribute_bits::DELETE_HORIZON_FLAG);
        let header = BatchHeader {
            attributes,
            record_count: 0,
            base_timestamp: Timestamp::NONE,
            size: BATCH_OVERHEAD,
            ..self.header
        };
        write_batch(header, |_| {}, out);
    }
}

/// The result of the first pass over a batch's records.
struct ObservedRecords {
    tombstone_indexes: Vec<usize>,
    /// The byte position of each record in the payload, or `None` if the batch is compressed.
    positions: Option<Vec<usize>>,
}

impl ObservedRecords {
    /// Returns whether a tombstone is among the `retained` records.
    fn retains_tombstone(&self, retained: &[bool]) -> bool {
        self.tombstone_indexes
            .iter()
            .any(|&index| retained.get(index) == Some(&true))
    }
}

struct BatchRewriter {
    header: BatchHeader,
    delete_horizon: Option<Timestamp>,
    records: Vec<u8>,
    base_timestamp: Option<Timestamp>,
    max_timestamp: Option<Timestamp>,
}

impl BatchRewriter {
    fn new(header: BatchHeader, delete_horizon: Option<Timestamp>) -> Self {
        Self {
            header,
            delete_horizon,
            records: Vec::new(),
            base_timestamp: None,
            max_timestamp: None,
        }
    }

    /// Encodes a record with its original offset and timestamp.
    fn add(&mut self, record: &RecordView<'_>) {
        // KIP-534: the base timestamp holds the delete horizon, if there is one.
        let base_timestamp = *self
            .base_timestamp
            .get_or_insert(self.delete_horizon.unwrap_or(record.timestamp));
        self.max_timestamp = self.max_timestamp.max(Some(record.timestamp));

        let timestamp_delta = record.timestamp.0.wrapping_sub(base_timestamp.0);
        let offset_delta = record.offset.0 - self.header.base_offset.0;
        let size = ATTRIBUTES_BYTES
            + len_i64(timestamp_delta)
            + len_i64(offset_delta)
            + bytes_len(record.key)
            + bytes_len(record.value)
            + len_i64(i64::from(record.header_count))
            + record.headers.len();

        let out = &mut self.records;
        out.reserve(MAX_I32_BYTES + size);
        put_i64(out, size as i64);
        out.push(NO_ATTRIBUTES);
        put_i64(out, timestamp_delta);
        put_i64(out, offset_delta);
        put_bytes(out, record.key);
        put_bytes(out, record.value);
        put_i32(out, record.header_count);
        out.extend_from_slice(record.headers);
    }

    /// Appends the rewritten batch to `out`, compressed with the original codec.
    fn finish(self, record_count: i32, scratch: &mut CompressionScratch, out: &mut Vec<u8>) {
        let mut header = self.header;
        header.record_count = record_count;
        header.base_timestamp = self.base_timestamp.unwrap_or(Timestamp::NONE);
        if header.timestamp_type() == TimestampType::CreateTime {
            header.max_timestamp = self.max_timestamp.unwrap_or(Timestamp::NONE);
        }
        if self.delete_horizon.is_some() {
            header.attributes |= attribute_bits::DELETE_HORIZON_FLAG;
        }

        let compression = Compression::new(header.codec().unwrap_or(Codec::None));
        write_batch(
            header,
            |out| scratch.compress(compression, &self.records, out),
            out,
        );
    }
}

/// Appends a batch, computing its size and checksum.
fn write_batch(mut header: BatchHeader, put_records: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + BATCH_OVERHEAD, 0);
    put_records(out);

    // The checksum covers most of the header, so the header is written before and after computing it.
    let batch = &mut out[start..];
    header.size = batch.len();
    batch[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
    header.crc = crc32c(&batch[CRC_COVERAGE_START..]);
    batch[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
}

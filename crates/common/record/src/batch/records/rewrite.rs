//! Rewrites batches during compaction. Retained records keep their offsets, producer information and position in the
//! batch, so consumers and retrying producers are unaffected. A rewritten batch may also get a delete horizon, the time
//! after which its tombstones can be removed (KIP-534).

use super::{RecordIter, RecordView};
use crate::BatchView;
use crate::compress::{Codec, Compression, CompressionScratch};
use crate::crc::crc32c;
use crate::header::{
    BATCH_OVERHEAD, BatchError, BatchHeader, CRC_COVERAGE_START, TimestampType, attribute_bits,
};
use crate::varint::{len_i64, put_i32, put_i64};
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
        let (mut at, mut tombstones) = (0, Vec::new());
        let show = |record: &RecordView<'_>| {
            filter.observe(record);
            tombstones.extend(record.value.is_none().then_some(at));
            at += 1;
            ControlFlow::Continue(())
        };
        let positions = match self.header.codec() {
            Some(Codec::None) => Some(self.visit_with_positions(show)?),
            _ => {
                self.for_each_record(scratch, record_bytes_max, show)?;
                None
            }
        };
        let retained = filter.retention_decisions();
        let has_tombstone = tombstones
            .into_iter()
            .any(|at: usize| retained.get(at) == Some(&true));
        let count = retained.iter().filter(|keep| **keep).count();
        let needs_horizon = (has_tombstone || delete_horizon.applies_without_tombstones)
            && !self.header.has_delete_horizon();
        if count == 0 {
            return Ok(FilterResult::Empty);
        }
        if count == retained.len() && !needs_horizon {
            out.extend_from_slice(self.bytes());
            return Ok(FilterResult::Unchanged);
        }
        let delete_horizon = if self.header.has_delete_horizon() {
            Some(self.header.base_timestamp)
        } else {
            needs_horizon.then_some(delete_horizon.timestamp)
        };
        let mut rewrite = BatchRewriter {
            header: self.header,
            delete_horizon,
            records: Vec::new(),
            base: None,
            max: None,
        };
        let mut retained = retained.into_iter();
        if let Some(positions) = positions {
            for position in positions
                .into_iter()
                .zip(retained)
                .filter_map(|(position, keep)| keep.then_some(position))
            {
                let record =
                    RecordIter::new(&self.header, &self.payload()[position..]).read_record();
                rewrite.add(&record.expect("the record was already parsed once"));
            }
        } else {
            self.for_each_record(scratch, record_bytes_max, |record| {
                if retained.next() == Some(true) {
                    rewrite.add(record);
                }
                ControlFlow::Continue(())
            })?;
        }
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        rewrite.finish(count, scratch, out);
        Ok(FilterResult::Rewritten(count))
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

struct BatchRewriter {
    header: BatchHeader,
    delete_horizon: Option<Timestamp>,
    records: Vec<u8>,
    base: Option<Timestamp>,
    max: Option<Timestamp>,
}

impl BatchRewriter {
    fn add(&mut self, record: &RecordView<'_>) {
        let base = *self
            .base
            .get_or_insert(self.delete_horizon.unwrap_or(record.timestamp));
        self.max = self.max.max(Some(record.timestamp));
        let timestamp_delta = record.timestamp.0.wrapping_sub(base.0);
        let offset_delta = record.offset.0 - self.header.base_offset.0;
        let fields = |bytes: Option<&[u8]>| {
            bytes.map_or(1, |bytes| len_i64(bytes.len() as i64) + bytes.len())
        };
        let size = 1
            + len_i64(timestamp_delta)
            + len_i64(offset_delta)
            + fields(record.key)
            + fields(record.value)
            + len_i64(i64::from(record.header_count))
            + record.headers.len();
        let out = &mut self.records;
        out.reserve(size + 5);
        put_i64(out, size as i64);
        out.push(0);
        put_i64(out, timestamp_delta);
        put_i64(out, offset_delta);
        for field in [record.key, record.value] {
            match field {
                None => put_i32(out, -1),
                Some(bytes) => {
                    put_i64(out, bytes.len() as i64);
                    out.extend_from_slice(bytes);
                }
            }
        }
        put_i32(out, record.header_count);
        out.extend_from_slice(record.headers);
    }

    fn finish(self, record_count: i32, scratch: &mut CompressionScratch, out: &mut Vec<u8>) {
        let BatchRewriter {
            header,
            delete_horizon,
            records,
            base,
            max,
        } = self;
        let codec = header.codec().unwrap_or(Codec::None);
        let max_timestamp = match header.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime => max.unwrap_or(Timestamp::NONE),
        };
        let header = BatchHeader {
            attributes: header.attributes
                | if delete_horizon.is_some() {
                    attribute_bits::DELETE_HORIZON_FLAG
                } else {
                    0
                },
            base_timestamp: base.unwrap_or(Timestamp::NONE),
            max_timestamp,
            record_count,
            ..header
        };
        write_batch(
            header,
            |out| scratch.compress(Compression::new(codec), &records, out),
            out,
        );
    }
}

/// Appends a batch, computing its size and checksum.
fn write_batch(mut header: BatchHeader, put_records: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
    let from = out.len();
    out.resize(from + BATCH_OVERHEAD, 0);
    put_records(out);
    header.size = out.len() - from;
    out[from..from + BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
    header.crc = crc32c(&out[from + CRC_COVERAGE_START..]);
    out[from..from + BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
}

//! Rewrites batches during compaction. Retained records keep their offsets, producer and position in the batch, so
//! consumers and retrying producers are unaffected. See KIP-534 for the delete horizon.

use super::{RecordIter, RecordView};
use crate::BatchView;
use crate::compress::{Codec, Compression, Scratch};
use crate::crc::crc32c;
use crate::header::{BATCH_OVERHEAD, BatchError, BatchHeader, CRC_FROM, TimestampType, attribute};
use crate::varint::{len_i64, put_i32, put_i64};
use std::ops::ControlFlow;
use types::Timestamp;

/// The result of filtering a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// All records were retained, and the bytes are unchanged.
    All,
    /// The batch was rewritten with this many records, because some were removed or a delete horizon was added.
    Some(i32),
    /// No record was retained, and nothing was written.
    None,
}

/// The delete horizon to set on a rewritten batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeleteHorizon {
    /// The time from which tombstones and markers may be removed. Applies only to a batch without a delete horizon.
    pub at: Timestamp,
    /// Whether to set the horizon even without tombstones, for a transaction marker that is no longer needed.
    pub always: bool,
}

/// Decides which records of a batch to retain. It sees all records before deciding, so it can batch its lookups.
pub trait Judge {
    /// Receives the next record.
    fn show(&mut self, record: &RecordView<'_>);
    /// Returns whether to retain each record, in the order received.
    fn verdicts(&mut self) -> Vec<bool>;
}

impl BatchView<'_> {
    /// Appends the batch to `out` with only the records that `judge` retains. For a compressed batch, memory holds the
    /// output plus one record of at most `record_bytes_max` bytes at a time.
    ///
    /// # Errors
    ///
    /// See [`BatchView::for_each_record`].
    pub fn retain(
        &self,
        scratch: &mut Scratch,
        record_bytes_max: usize,
        horizon: DeleteHorizon,
        judge: &mut impl Judge,
        out: &mut Vec<u8>,
    ) -> Result<Left, BatchError> {
        let (mut at, mut tombstones) = (0, Vec::new());
        let show = |record: &RecordView<'_>| {
            judge.show(record);
            tombstones.extend(record.value.is_none().then_some(at));
            at += 1;
            ControlFlow::Continue(())
        };
        let places = match self.header.codec() {
            Some(Codec::None) => Some(self.visit_places(show)?),
            _ => {
                self.for_each_record(scratch, record_bytes_max, show)?;
                None
            }
        };
        let kept = judge.verdicts();
        let has_tombstone = tombstones.into_iter().any(|at: usize| kept.get(at) == Some(&true));
        let count = kept.iter().filter(|keeps| **keeps).count();
        let needs_horizon = (has_tombstone || horizon.always) && !self.header.has_delete_horizon();
        if count == 0 {
            return Ok(Left::None);
        }
        if count == kept.len() && !needs_horizon {
            out.extend_from_slice(self.bytes());
            return Ok(Left::All);
        }
        let horizon = if self.header.has_delete_horizon() {
            Some(self.header.base_timestamp)
        } else {
            needs_horizon.then_some(horizon.at)
        };
        let mut rewrite = Rewrite { header: self.header, horizon, records: Vec::new(), base: None, max: None };
        let mut kept = kept.into_iter();
        if let Some(places) = places {
            for place in places.into_iter().zip(kept).filter_map(|(place, keeps)| keeps.then_some(place)) {
                let record = RecordIter::new(&self.header, &self.payload()[place..]).read();
                rewrite.add(&record.expect("it was read before"));
            }
        } else {
            self.for_each_record(scratch, record_bytes_max, |record| {
                if kept.next() == Some(true) {
                    rewrite.add(record);
                }
                ControlFlow::Continue(())
            })?;
        }
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        rewrite.finish(count, scratch, out);
        Ok(Left::Some(count))
    }

    /// Visits the records of an uncompressed batch and returns their offsets in the payload. Only the retained records,
    /// usually a minority, are then parsed again.
    fn visit_places(
        &self,
        mut visit: impl FnMut(&RecordView<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<usize>, BatchError> {
        let payload = self.payload();
        let mut records = RecordIter::new(&self.header, payload);
        let mut places = Vec::new();
        loop {
            let place = payload.len() - records.left();
            let Some(record) = records.next() else { return Ok(places) };
            if visit(&record?).is_break() {
                return Ok(places);
            }
            places.push(place);
        }
    }

    /// Appends the batch to `out` without any records, to preserve its producer's last sequence number.
    pub fn retain_header(&self, out: &mut Vec<u8>) {
        let attributes = self.header.attributes & !(attribute::CODEC | attribute::DELETE_HORIZON);
        let header = BatchHeader {
            attributes,
            record_count: 0,
            base_timestamp: Timestamp::NONE,
            size: BATCH_OVERHEAD,
            ..self.header
        };
        put_batch(header, |_| {}, out);
    }
}

struct Rewrite {
    header: BatchHeader,
    horizon: Option<Timestamp>,
    records: Vec<u8>,
    base: Option<Timestamp>,
    max: Option<Timestamp>,
}

impl Rewrite {
    fn add(&mut self, record: &RecordView<'_>) {
        let base = *self.base.get_or_insert(self.horizon.unwrap_or(record.timestamp));
        self.max = self.max.max(Some(record.timestamp));
        let timestamp_delta = record.timestamp.0.wrapping_sub(base.0);
        let offset_delta = record.offset.0 - self.header.base_offset.0;
        let fields = |bytes: Option<&[u8]>| bytes.map_or(1, |bytes| len_i64(bytes.len() as i64) + bytes.len());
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

    fn finish(self, record_count: i32, scratch: &mut Scratch, out: &mut Vec<u8>) {
        let Rewrite { header, horizon, records, base, max } = self;
        let codec = header.codec().unwrap_or(Codec::None);
        let max_timestamp = match header.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime => max.unwrap_or(Timestamp::NONE),
        };
        let header = BatchHeader {
            attributes: header.attributes | if horizon.is_some() { attribute::DELETE_HORIZON } else { 0 },
            base_timestamp: base.unwrap_or(Timestamp::NONE),
            max_timestamp,
            record_count,
            ..header
        };
        put_batch(header, |out| scratch.compress(Compression::of(codec), &records, out), out);
    }
}

/// Appends a batch, computing its size and checksum.
fn put_batch(mut header: BatchHeader, put_records: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
    let from = out.len();
    out.resize(from + BATCH_OVERHEAD, 0);
    put_records(out);
    header.size = out.len() - from;
    out[from..from + BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
    header.crc = crc32c(&out[from + CRC_FROM..]);
    out[from..from + BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
}

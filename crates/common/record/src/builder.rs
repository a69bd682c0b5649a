//! Builds record batches for producers, the metadata log and control records.

use crate::compress::{Codec, Compression, CompressionScratch};
use crate::crc::crc32c;
use crate::header::{
    BATCH_OVERHEAD, BatchHeader, CRC_COVERAGE_START, TimestampType, attribute_bits,
};
use crate::varint::{MAX_I32_BYTES, get_i64, len_i64, put_i32, put_i64};
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

/// The size of a record's attributes, which are unused.
pub(crate) const ATTRIBUTES_BYTES: usize = 1;
/// The value of a record's attributes.
pub(crate) const NO_ATTRIBUTES: u8 = 0;

/// A header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    /// The header key. Keys may repeat.
    pub key: &'a str,
    /// The header value, if any.
    pub value: Option<&'a [u8]>,
}

/// A record to be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewRecord<'a> {
    /// The create time.
    pub timestamp: Timestamp,
    /// The key, if any.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers, in order.
    pub headers: &'a [Header<'a>],
}

/// The header fields and compression settings of a batch to be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchOptions {
    /// The offset of the first record, or 0 for a batch built by a producer.
    pub base_offset: Offset,
    /// The epoch of the leader that appends the batch, or -1 for a batch built by a producer.
    pub leader_epoch: LeaderEpoch,
    /// How the records are compressed.
    pub compression: Compression,
    /// The producer's id, -1 when not idempotent.
    pub producer_id: ProducerId,
    /// The producer's epoch, -1 when not idempotent.
    pub producer_epoch: ProducerEpoch,
    /// Sequence number of the first record, -1 when not idempotent.
    pub base_sequence: i32,
    /// Whether the batch is part of a transaction.
    pub transactional: bool,
    /// Whether this is a control batch.
    pub control: bool,
}

impl Default for BatchOptions {
    fn default() -> Self {
        Self {
            base_offset: Offset::ZERO,
            leader_epoch: LeaderEpoch::NONE,
            compression: Compression::NONE,
            producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: -1,
            transactional: false,
            control: false,
        }
    }
}

/// Builds a batch one record at a time.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    options: BatchOptions,
    records: Vec<u8>,
    count: i32,
    base_timestamp: Timestamp,
    max_timestamp: Timestamp,
}

impl BatchBuilder {
    /// Creates an empty batch.
    #[must_use]
    pub fn new(options: BatchOptions) -> Self {
        Self {
            options,
            records: Vec::new(),
            count: 0,
            base_timestamp: Timestamp::NONE,
            max_timestamp: Timestamp(i64::MIN),
        }
    }

    /// Adds a record and returns its zero-based offset delta.
    ///
    /// # Panics
    ///
    /// Panics after 2^31-1 records, which is the maximum for a batch.
    pub fn append(&mut self, record: &NewRecord<'_>) -> i32 {
        let delta = self.count;
        self.append_at(delta, record);
        delta
    }

    /// Adds a record with the offset delta `delta`. If that leaves a gap, the caller must correct the last offset delta
    /// of the built batch.
    #[inline]
    pub(crate) fn append_at(&mut self, delta: i32, record: &NewRecord<'_>) {
        if self.count == 0 {
            self.base_timestamp = record.timestamp;
        }

        let timestamp_delta = record.timestamp.0.wrapping_sub(self.base_timestamp.0);
        let size = body_len(record, timestamp_delta, delta);
        self.records.reserve(MAX_I32_BYTES + size);

        put_i64(&mut self.records, size as i64);
        self.records.push(NO_ATTRIBUTES);
        put_i64(&mut self.records, timestamp_delta);
        put_i32(&mut self.records, delta);
        put_bytes(&mut self.records, record.key);
        put_bytes(&mut self.records, record.value);

        put_i64(&mut self.records, record.headers.len() as i64);
        for header in record.headers {
            put_bytes(&mut self.records, Some(header.key.as_bytes()));
            put_bytes(&mut self.records, header.value);
        }

        self.count = self
            .count
            .checked_add(1)
            .expect("a batch should hold fewer than 2^31 records");
        self.max_timestamp = self.max_timestamp.max(record.timestamp);
    }

    /// Adds a record and returns its offset delta, or returns `None` if the uncompressed batch would then exceed
    /// `bytes_max` bytes. The first record is always accepted, so an oversized record gets its own batch.
    ///
    /// # Panics
    ///
    /// See [`BatchBuilder::append`].
    pub fn try_append(&mut self, record: &NewRecord<'_>, bytes_max: usize) -> Option<i32> {
        if !self.is_empty() && self.size_after_append(record) > bytes_max {
            return None;
        }

        Some(self.append(record))
    }

    /// Clears the builder for the next batch, keeping its allocation.
    pub fn reset(&mut self, options: BatchOptions) {
        let mut records = std::mem::take(&mut self.records);
        records.clear();
        *self = Self {
            records,
            ..Self::new(options)
        };
    }

    /// Divides the records between two batches, whose sequence numbers continue each other (KIP-126).
    ///
    /// # Panics
    ///
    /// Panics if the batch has fewer than two records.
    #[must_use]
    pub fn split(&self) -> [BatchBuilder; 2] {
        assert!(self.count >= 2, "cannot split {} records", self.count);
        let first_count = self.count / 2;

        let mut halves = [Self::new(self.options), Self::new(self.options)];
        if self.options.base_sequence >= 0 {
            // Sequence numbers wrap from 2^31-1 to 0.
            let sequence = self.options.base_sequence.wrapping_add(first_count) & i32::MAX;
            halves[1].options.base_sequence = sequence;
        }

        let mut rest = self.records.as_slice();
        for index in 0..self.count {
            let (timestamp_delta, fields) = take_record(&mut rest);
            let timestamp = Timestamp(self.base_timestamp.0.wrapping_add(timestamp_delta));
            let half = if index < first_count {
                &mut halves[0]
            } else {
                &mut halves[1]
            };
            half.append_encoded(timestamp, fields);
        }

        halves
    }

    /// Adds a record whose key, value and headers are already encoded as `contents`.
    fn append_encoded(&mut self, timestamp: Timestamp, contents: &[u8]) {
        if self.count == 0 {
            self.base_timestamp = timestamp;
        }
        let timestamp_delta = timestamp.0.wrapping_sub(self.base_timestamp.0);
        let deltas_len = len_i64(timestamp_delta) + len_i64(self.count.into());
        let length = ATTRIBUTES_BYTES + deltas_len + contents.len();

        put_i64(&mut self.records, length as i64);
        self.records.push(NO_ATTRIBUTES);
        put_i64(&mut self.records, timestamp_delta);
        put_i32(&mut self.records, self.count);
        self.records.extend_from_slice(contents);

        self.count += 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);
    }

    /// Sets the producer's identity and the base sequence, keeping the records.
    pub fn set_producer_state(
        &mut self,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        base_sequence: i32,
    ) {
        self.options = BatchOptions {
            producer_id,
            producer_epoch,
            base_sequence,
            ..self.options
        };
    }

    /// Returns the batch's uncompressed size in bytes.
    #[must_use]
    pub fn uncompressed_size(&self) -> usize {
        BATCH_OVERHEAD + self.records.len()
    }

    /// Returns the uncompressed size in bytes that the batch would have after adding `record`.
    #[must_use]
    pub fn size_after_append(&self, record: &NewRecord<'_>) -> usize {
        let timestamp_delta = if self.is_empty() {
            0
        } else {
            record.timestamp.0.wrapping_sub(self.base_timestamp.0)
        };

        let body = body_len(record, timestamp_delta, self.count);
        self.uncompressed_size() + body + len_i64(body as i64)
    }

    /// Returns the number of records.
    #[must_use]
    pub fn record_count(&self) -> i32 {
        self.count
    }

    /// Returns whether the batch has no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Encodes the batch. To build many, keep a [`CompressionScratch`] and use [`BatchBuilder::build_with_scratch`].
    ///
    /// # Panics
    ///
    /// Panics if there are no records, since an empty batch cannot be appended.
    #[must_use]
    pub fn build(&self) -> Vec<u8> {
        self.build_with_scratch(&mut CompressionScratch::default())
    }

    /// Encodes the batch, reusing compression contexts across batches.
    ///
    /// # Panics
    ///
    /// See [`BatchBuilder::build`].
    #[must_use]
    pub fn build_with_scratch(&self, scratch: &mut CompressionScratch) -> Vec<u8> {
        assert!(self.count > 0, "a batch must contain at least one record");

        let options = &self.options;
        let capacity = if options.compression.codec == Codec::None {
            self.records.len()
        } else {
            self.records.len() / 2
        };
        let mut bytes = Vec::with_capacity(BATCH_OVERHEAD + capacity);
        bytes.resize(BATCH_OVERHEAD, 0);
        scratch.compress(options.compression, &self.records, &mut bytes);

        let mut attributes = options.compression.codec as i16;
        if options.transactional {
            attributes |= attribute_bits::TRANSACTIONAL_FLAG;
        }
        if options.control {
            attributes |= attribute_bits::CONTROL_FLAG;
        }

        let mut header = BatchHeader {
            base_offset: options.base_offset,
            size: bytes.len(),
            leader_epoch: options.leader_epoch,
            crc: 0,
            attributes,
            last_offset_delta: self.count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: options.producer_id,
            producer_epoch: options.producer_epoch,
            base_sequence: options.base_sequence,
            record_count: self.count,
        };
        assert_eq!(header.timestamp_type(), TimestampType::CreateTime);

        // The checksum covers most of the header, so the header is written before and after computing it.
        bytes[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
        header.crc = crc32c(&bytes[CRC_COVERAGE_START..]);
        bytes[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
        bytes
    }
}

fn body_len(record: &NewRecord<'_>, timestamp_delta: i64, offset_delta: i32) -> usize {
    let headers = record
        .headers
        .iter()
        .map(|header| bytes_len(Some(header.key.as_bytes())) + bytes_len(header.value));
    ATTRIBUTES_BYTES
        + len_i64(timestamp_delta)
        + len_i64(i64::from(offset_delta))
        + bytes_len(record.key)
        + bytes_len(record.value)
        + len_i64(record.headers.len() as i64)
        + headers.sum::<usize>()
}

fn take_varint(bytes: &mut &[u8]) -> i64 {
    let (value, len) = get_i64(bytes).expect("the builder should have written a varint");

    *bytes = &bytes[len..];
    value
}

/// Returns the number of bytes that [`put_bytes`] appends.
#[inline]
pub(crate) fn bytes_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| len_i64(bytes.len() as i64) + bytes.len())
}

/// Appends a length-prefixed field. Null has the length -1.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None => put_i64(out, -1),
        Some(bytes) => {
            put_i64(out, bytes.len() as i64);
            out.extend_from_slice(bytes);
        }
    }
}

/// Removes a record that a builder has encoded from the start of `records`. Returns its timestamp delta, and its
/// encoded key, value and headers.
fn take_record<'a>(records: &mut &'a [u8]) -> (i64, &'a [u8]) {
    let length = take_varint(records) as usize;
    let (record, rest) = records.split_at(length);
    *records = rest;

    let mut fields = &record[ATTRIBUTES_BYTES..];
    let timestamp_delta = take_varint(&mut fields);
    let _offset_delta = take_varint(&mut fields);
    (timestamp_delta, fields)
}

#[cfg(test)]
mod tests;

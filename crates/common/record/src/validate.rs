//! Validates a produced batch before it is appended, as Kafka does (KIP-98, KIP-467, KIP-937).
//!
//! The result borrows the request frame. New bytes are created only to correct a wrong max timestamp, to apply
//! `LogAppendTime`, or to recompress. Compressed records are scanned through a fixed-size buffer, so memory use is
//! constant regardless of their decompressed size (S16 in docs/internals/attacks.md).
//!
//! Validation is stricter than Kafka's in cases where Kafka would store records that a consumer cannot read or would
//! misread:
//!
//! - Offset deltas must run from 0 to n-1. If they do not, Kafka rewrites a compressed batch, but stores an
//!   uncompressed batch unchanged.
//! - The compressed data must end with the last record, and nothing may follow the batch.
//! - Lengths below -1 are rejected instead of being treated as null.
//! - A transactional batch must have a producer ID and epoch.
//! - A producer must not set the `LogAppendTime` bit or a delete horizon.
//!
//! Checks that need information from outside the batch are done elsewhere. The sequence number and producer epoch are
//! checked against the log, and the use of zstd is checked against the request version.

mod scan;

use crate::batch::BatchView;
use crate::compress::{
    Codec, CompressError, Compression, CompressionScratch, MAX_DECOMPRESSED_BATCH_BYTES,
};
use crate::crc::crc32c_concat;
use crate::header::{
    BATCH_OVERHEAD, BatchError, BatchHeader, CRC_COVERAGE_START, TimestampType, attribute_bits,
};
use scan::{DecompressionLimits, RecordScanError, ScannedRecord};
use std::borrow::Cow;
use types::{ErrorCode, LeaderEpoch, Offset, Timestamp};

/// The topic and broker settings that validation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchValidationConfig {
    /// `max.message.bytes`: maximum size of a batch as stored, in bytes.
    pub batch_bytes_max: usize,
    /// `max.decompressed.message.bytes`: maximum decompressed size of one record in a compressed batch.
    pub max_decompressed_record_bytes: usize,
    /// The maximum decompressed size of the entire batch. It is [`MAX_DECOMPRESSED_BATCH_BYTES`] minus the decompressed
    /// size of the earlier batches in the same request. This ensures that a request with many batches cannot cause more
    /// decompression work than a single batch of the maximum size.
    pub max_decompressed_batch_bytes: usize,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far in the past a create time may be.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far in the future a create time may be.
    pub timestamp_after_max_ms: i64,
    /// `cleanup.policy` contains `compact`: every record needs a key.
    pub is_compacted_topic: bool,
    /// `compression.type`. `None` stands for `producer`, which keeps the producer's codec.
    pub compression: Option<Compression>,
    /// Wall-clock time of the append.
    pub now: Timestamp,
}

/// The reason why a batch was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRejection {
    /// The error code returned to the producer.
    pub code: ErrorCode,
    /// The error message returned to the producer.
    pub message: String,
    /// Index and reason for each invalid record, if the error concerns individual records (KIP-467).
    pub record_errors: Vec<(u32, String)>,
}

impl BatchRejection {
    fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            record_errors: Vec::new(),
        }
    }

    fn invalid_record(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidRecord, message)
    }
}

impl From<BatchError> for BatchRejection {
    fn from(error: BatchError) -> Self {
        let code = match error {
            BatchError::ChecksumMismatch { .. } | BatchError::InvalidLength(_) => {
                ErrorCode::CorruptMessage
            }
            // An unknown magic value indicates corruption; 0 and 1 come from clients older than Kafka 0.11.
            BatchError::UnsupportedMagic(magic) if magic > 1 => ErrorCode::CorruptMessage,
            // Kafka treats a truncated batch as if no batch had been sent, and returns INVALID_RECORD for it.
            BatchError::UnsupportedMagic(_)
            | BatchError::Truncated { .. }
            | BatchError::Record { .. } => ErrorCode::InvalidRecord,
            BatchError::Compression(
                CompressError::UnknownCodec | CompressError::Unavailable(_),
            ) => ErrorCode::UnsupportedCompressionType,
            // Return INVALID_RECORD rather than the retriable CORRUPT_MESSAGE. The checksum was valid, so the data was
            // not damaged in transit and a retry would fail the same way.
            BatchError::Compression(CompressError::Corrupt(_)) => ErrorCode::InvalidRecord,
            BatchError::Compression(CompressError::TooLarge(_)) => ErrorCode::MessageTooLarge,
        };
        BatchRejection::new(code, error.to_string())
    }
}

impl From<CompressError> for BatchRejection {
    fn from(error: CompressError) -> Self {
        BatchError::Compression(error).into()
    }
}

/// The 61-byte batch header as it is stored in the log, with the base offset and leader epoch filled in. With
/// `LogAppendTime`, the timestamp and checksum are updated too. The log writes this header and [`ValidBatch::payload`]
/// in one vectored write, so the received frame is never modified.
pub type StampedHeader = [u8; BATCH_OVERHEAD];

/// A batch that passed validation. Storage requires this type for an append.
#[derive(Clone, Debug)]
pub struct ValidBatch<'a> {
    header: BatchHeader,
    payload: Cow<'a, [u8]>,
}

impl ValidBatch<'_> {
    /// Returns the batch header. The base offset and leader epoch are not set yet.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns the size of the batch in the log, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.header.size
    }

    /// Returns the number of records, which is also the number of offsets used. Always at least 1.
    #[must_use]
    pub fn record_count(&self) -> i32 {
        self.header.record_count
    }

    /// Returns the compression codec.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.header
            .codec()
            .expect("the codec was checked during validation")
    }

    /// Returns the encoded header with the given base offset and leader epoch filled in. The checksum stays valid,
    /// because it does not cover these two fields.
    #[must_use]
    pub fn stamped_header(&self, base_offset: Offset, leader_epoch: LeaderEpoch) -> StampedHeader {
        BatchHeader {
            base_offset,
            leader_epoch,
            ..self.header
        }
        .to_bytes()
    }

    /// Returns the time index entry for this batch if it is appended at `base_offset`: the batch's max timestamp and
    /// its last offset. As in Kafka, the entry does not point to the exact record that has the max timestamp. Use
    /// [`BatchView::offset_of_max_timestamp`] to find that record.
    #[must_use]
    pub fn time_index_entry(&self, base_offset: Offset) -> (Timestamp, Offset) {
        (
            self.header.max_timestamp,
            BatchHeader {
                base_offset,
                ..self.header
            }
            .last_offset(),
        )
    }

    /// Returns the bytes after the header.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// Converts the batch into one that owns its bytes.
    #[must_use]
    pub fn into_owned(self) -> ValidBatch<'static> {
        ValidBatch {
            header: self.header,
            payload: Cow::Owned(self.payload.into_owned()),
        }
    }

    /// Wraps a batch that this node built itself, such as a control batch or a batch for an internal log. Only the
    /// header and checksum are checked, not the records.
    ///
    /// # Errors
    ///
    /// Fails unless `bytes` is exactly one intact batch.
    pub fn from_internal_batch(bytes: &[u8]) -> Result<ValidBatch<'_>, BatchError> {
        let (batch, rest) = BatchView::parse(bytes)?;
        if !rest.is_empty() {
            return Err(BatchError::Truncated {
                needed_bytes: batch.header.size,
                available_bytes: bytes.len(),
            });
        }

        batch.verify_crc()?;
        Ok(ValidBatch {
            header: batch.header,
            payload: Cow::Borrowed(batch.payload()),
        })
    }
}

/// Validates the records of one partition in a Produce request. They must be exactly one well-formed batch that
/// satisfies `policy`.
///
/// # Errors
///
/// Returns a [`BatchRejection`] if the batch is invalid. No part of a rejected batch may be appended.
pub fn validate<'a>(
    bytes: &'a [u8],
    policy: &BatchValidationConfig,
    scratch: &mut CompressionScratch,
) -> Result<ValidBatch<'a>, BatchRejection> {
    let (batch, rest) = BatchView::parse(bytes)?;
    if !rest.is_empty() {
        return Err(BatchRejection::invalid_record(
            "a Produce request must contain exactly one record batch per partition",
        ));
    }

    if batch.header.base_offset != Offset::ZERO {
        let reason = format!(
            "the base offset of a produced batch must be 0, not {}",
            batch.header.base_offset
        );
        return Err(BatchRejection::invalid_record(reason));
    }

    check_batch_size(batch.header.size, policy)?;

    batch.verify_crc()?;
    let codec = check_header(&batch.header)?;

    let result = match scan_records(&batch, codec, policy, scratch) {
        Ok(summary) => build_valid_batch(&batch, codec, summary, policy, scratch),
        Err(rejection) => Err(rejection),
    };
    scratch.trim();

    result
}

#[inline]
fn check_batch_size(size: usize, policy: &BatchValidationConfig) -> Result<(), BatchRejection> {
    if size > policy.batch_bytes_max {
        return Err(too_large_rejection(size, policy));
    }

    Ok(())
}

fn too_large_rejection(size: usize, policy: &BatchValidationConfig) -> BatchRejection {
    let reason = format!(
        "the batch of {size} bytes exceeds max.message.bytes ({})",
        policy.batch_bytes_max
    );
    BatchRejection::new(ErrorCode::MessageTooLarge, reason)
}

/// Checks the header of a produced batch, and returns the batch's codec.
fn check_header(header: &BatchHeader) -> Result<Codec, BatchRejection> {
    if header.is_control() {
        return Err(BatchRejection::invalid_record(
            "clients may not write control records",
        ));
    }
    if header.timestamp_type() == TimestampType::LogAppendTime {
        return Err(BatchRejection::new(
            ErrorCode::InvalidTimestamp,
            "a producer may not set the timestamp type to LogAppendTime",
        ));
    }
    if header.has_delete_horizon() {
        return Err(BatchRejection::invalid_record(
            "a producer may not set a delete horizon",
        ));
    }

    if header.record_count <= 0 || header.last_offset_delta != header.record_count - 1 {
        let reason = format!(
            "record count {} does not match last offset delta {}",
            header.record_count, header.last_offset_delta
        );
        return Err(BatchRejection::invalid_record(reason));
    }

    check_producer(header)?;

    header
        .codec()
        .ok_or_else(|| CompressError::UnknownCodec.into())
}

/// Checks that a batch with a producer ID has a sequence and an epoch, and that one without is not transactional.
fn check_producer(header: &BatchHeader) -> Result<(), BatchRejection> {
    if header.has_producer_id() {
        if header.base_sequence < 0 || header.producer_epoch.0 < 0 {
            let reason = format!(
                "the base sequence ({}) and epoch ({}) of producer {} must not be negative",
                header.base_sequence, header.producer_epoch, header.producer_id
            );
            return Err(BatchRejection::invalid_record(reason));
        }
    } else if header.is_transactional() {
        return Err(BatchRejection::invalid_record(
            "a transactional batch requires a producer ID",
        ));
    }
    Ok(())
}

/// The result of scanning the records.
struct RecordScanSummary {
    max_timestamp: Timestamp,
    /// Uncompressed size of the records in bytes.
    records_bytes: usize,
}

/// Checks the structure, key and timestamp of every record, and finds the batch's max timestamp.
fn scan_records(
    batch: &BatchView<'_>,
    codec: Codec,
    policy: &BatchValidationConfig,
    scratch: &mut CompressionScratch,
) -> Result<RecordScanSummary, BatchRejection> {
    let mut validator = RecordValidator::new(policy);
    let base_timestamp = batch.header.base_timestamp.0;
    let needs_key = policy.is_compacted_topic;
    let valid_timestamps = validator.timestamp_min..=validator.timestamp_max;

    // Start the maximum timestamp at -1 ("no timestamp"), so that timestamps below -1 are ignored, as in Kafka. The
    // maximum is a local variable rather than a struct field so that it stays in a CPU register.
    let mut max_timestamp = Timestamp::NONE.0;
    let mut check_record = |record: ScannedRecord| {
        let timestamp = base_timestamp.wrapping_add(record.timestamp_delta);
        max_timestamp = max_timestamp.max(timestamp);

        let lacks_key = needs_key && !record.has_key;
        let is_out_of_range =
            !valid_timestamps.contains(&timestamp) && timestamp != Timestamp::NONE.0;
        if lacks_key || is_out_of_range {
            validator.add_record_error(record.index, record.has_key, timestamp);
        }
    };

    let records_bytes = if codec == Codec::None {
        let payload = batch.payload();
        scan::scan_slice(payload, batch.header.record_count, check_record)
            .map_err(scan_error_to_rejection)?;
        payload.len()
    } else {
        scan_compressed(batch, codec, policy, scratch, &mut check_record)?
    };

    validator.finish()?;
    Ok(RecordScanSummary {
        max_timestamp: Timestamp(max_timestamp),
        records_bytes,
    })
}

/// Calls `visit` for each record of a compressed batch, and returns the decompressed size of the records.
#[inline]
fn scan_compressed(
    batch: &BatchView<'_>,
    codec: Codec,
    policy: &BatchValidationConfig,
    scratch: &mut CompressionScratch,
    visit: impl FnMut(ScannedRecord),
) -> Result<usize, BatchRejection> {
    let limits = DecompressionLimits {
        record: policy.max_decompressed_record_bytes,
        total: policy.max_decompressed_batch_bytes,
    };
    let source = scratch
        .contexts
        .reader(codec, batch.payload(), limits.total)?;
    let count = batch.header.record_count;
    let (decompressed_bytes, result) =
        scan::scan_stream(source, limits, &mut scratch.window, count, visit);

    // A rejected batch counts too, because decompressing it was just as much work.
    scratch.decompressed_byte_count = scratch
        .decompressed_byte_count
        .saturating_add(decompressed_bytes);
    result.map_err(scan_error_to_rejection)?;
    Ok(decompressed_bytes)
}

#[cold]
fn scan_error_to_rejection((index, scan_error): (i32, RecordScanError)) -> BatchRejection {
    match scan_error {
        RecordScanError::Malformed(reason) => BatchError::Record { index, reason }.into(),
        RecordScanError::Compression(error) => error.into(),
        RecordScanError::RecordTooLarge(len) => BatchRejection::invalid_record(format!(
            "record {index} decompresses to {len} bytes, which exceeds max.decompressed.message.bytes"
        )),
    }
}

/// Checks each record of a batch against the `BatchValidationConfig`. The range of valid timestamps is computed once
/// for the whole batch.
struct RecordValidator<'p> {
    config: &'p BatchValidationConfig,
    timestamp_min: i64,
    timestamp_max: i64,
    errors: Vec<(u32, String)>,
    code: Option<ErrorCode>,
}

/// Maximum number of per-record errors reported. More would use memory without adding information.
const RECORD_ERRORS_MAX: usize = 1_000;

impl<'p> RecordValidator<'p> {
    fn new(config: &'p BatchValidationConfig) -> Self {
        let (timestamp_min, timestamp_max) = match config.timestamp_type {
            TimestampType::CreateTime => (
                config.now.0.saturating_sub(config.timestamp_before_max_ms),
                config.now.0.saturating_add(config.timestamp_after_max_ms),
            ),
            TimestampType::LogAppendTime => (i64::MIN, i64::MAX),
        };

        RecordValidator {
            config,
            timestamp_min,
            timestamp_max,
            errors: Vec::new(),
            code: None,
        }
    }

    /// Adds the error for an invalid record. Each record gets at most one error, and as in Kafka, a missing key takes
    /// precedence over an invalid timestamp. The messages are identical to Kafka's because applications match on their
    /// text.
    #[cold]
    fn add_record_error(&mut self, index: i32, has_key: bool, timestamp: i64) {
        let (code, reason) = if self.config.is_compacted_topic && !has_key {
            (
                ErrorCode::InvalidRecord,
                "Compacted topic cannot accept message without key".to_owned(),
            )
        } else {
            let min = self.timestamp_min;
            let max = self.timestamp_max;
            let reason = format!(
                "Timestamp {timestamp} of message with offset {index} is out of range. The timestamp should be within [{min}, {max}]"
            );
            (ErrorCode::InvalidTimestamp, reason)
        };

        // If any record has an invalid timestamp, the error code of the whole batch is INVALID_TIMESTAMP, so never
        // overwrite that code.
        if self.code != Some(ErrorCode::InvalidTimestamp) {
            self.code = Some(code);
        }

        if self.errors.len() < RECORD_ERRORS_MAX {
            self.errors
                .push((u32::try_from(index).unwrap_or(0), reason));
        }
    }

    fn finish(self) -> Result<(), BatchRejection> {
        let Some(code) = self.code else { return Ok(()) };

        let reason = match code {
            ErrorCode::InvalidTimestamp => "invalid timestamp".to_owned(),
            _ => {
                let count = self.errors.len();
                let (_, first_reason) = &self.errors[0];
                format!("{count} record errors in total, the first of them: {first_reason}")
            }
        };

        let message = format!("One or more records have been rejected due to {reason}");
        Err(BatchRejection {
            code,
            message,
            record_errors: self.errors,
        })
    }
}

/// Applies the topic's timestamp type and compression to a scanned batch. The payload stays borrowed unless the codec
/// changes.
fn build_valid_batch<'a>(
    batch: &BatchView<'a>,
    codec: Codec,
    summary: RecordScanSummary,
    policy: &BatchValidationConfig,
    scratch: &mut CompressionScratch,
) -> Result<ValidBatch<'a>, BatchRejection> {
    let mut header = batch.header;
    // The producer's max timestamp is not trusted: retention and lookups by time depend on it.
    header.max_timestamp = summary.max_timestamp;

    if policy.timestamp_type == TimestampType::LogAppendTime {
        header.attributes |= attribute_bits::LOG_APPEND_TIME;
        header.max_timestamp = policy.now;
    }

    let mut payload = Cow::Borrowed(batch.payload());
    if let Some(target) = policy.compression
        && target.codec != codec
    {
        let recompressed = recompress(
            batch.payload(),
            codec,
            summary.records_bytes,
            target,
            policy,
            scratch,
        )?;
        payload = Cow::Owned(recompressed);
        header.attributes = (header.attributes & !attribute_bits::CODEC_MASK) | target.codec as i16;
        header.size = BATCH_OVERHEAD + payload.len();
    }

    if header != batch.header {
        header.crc = crc32c_concat(&header.to_bytes()[CRC_COVERAGE_START..], &payload);
    }

    Ok(ValidBatch { header, payload })
}

/// Converts a batch's records from codec `from` to compression `to`, streaming them through a fixed-size buffer. Fails
/// as soon as the output would make the batch too large to append.
fn recompress(
    payload: &[u8],
    from: Codec,
    records_bytes: usize,
    to: Compression,
    policy: &BatchValidationConfig,
    scratch: &mut CompressionScratch,
) -> Result<Vec<u8>, BatchRejection> {
    let mut out = Vec::new();

    // Use separate contexts for compressing. Decompression and compression run at the same time here, and the
    // block-based codecs would otherwise share one buffer.
    let mut target = std::mem::take(&mut scratch.target);
    let mut writer = target.writer(to, Some(records_bytes), &mut out);
    let mut source = scratch
        .contexts
        .reader(from, payload, MAX_DECOMPRESSED_BATCH_BYTES)?;
    let window = &mut scratch.window;
    window.resize(scan::WINDOW_BYTES, 0);

    loop {
        let read_bytes = source.read(window)?;
        if read_bytes == 0 {
            break;
        }

        writer.write(&window[..read_bytes], &mut out);
        check_batch_size(BATCH_OVERHEAD + out.len(), policy)?;
    }

    writer.finish(&mut out);
    scratch.target = target;

    check_batch_size(BATCH_OVERHEAD + out.len(), policy)?;
    Ok(out)
}

#[cfg(test)]
mod tests;

//! The fixed-size header of a record batch.
//!
//! Layout: base offset i64, length i32, partition leader epoch i32, magic i8, CRC-32C u32, attributes i16, last offset
//! delta i32, base timestamp i64, max timestamp i64, producer ID i64, producer epoch i16, base sequence i32, record
//! count i32, records. The checksum covers everything from the attributes onward, so the offset and epoch can be
//! assigned without recomputing it.

use crate::compress::{Codec, CompressError};
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

/// Size of the batch header in bytes.
pub const BATCH_OVERHEAD: usize = 61;
/// Bytes not counted by the length field: the base offset and the length itself.
pub const LOG_OVERHEAD: usize = 12;
/// Position of the first byte covered by the checksum.
pub(crate) const CRC_COVERAGE_START: usize = 21;
const MAGIC: u8 = 2;
/// The position of the magic byte, which is the same in every message format.
pub(crate) const MAGIC_POSITION: usize = 16;

pub(crate) mod attribute_bits {
    pub(crate) const CODEC_MASK: i16 = 0x07;
    pub(crate) const LOG_APPEND_TIME: i16 = 0x08;
    pub(crate) const TRANSACTIONAL_FLAG: i16 = 0x10;
    pub(crate) const CONTROL_FLAG: i16 = 0x20;
    pub(crate) const DELETE_HORIZON_FLAG: i16 = 0x40;
}

/// An error parsing a record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The input is shorter than the batch or its header.
    #[error("truncated batch: need {needed_bytes} bytes, but only {available_bytes} are available")]
    Truncated {
        /// The number of bytes required. This is only a lower bound if the header itself is incomplete.
        needed_bytes: usize,
        /// Bytes available.
        available_bytes: usize,
    },
    /// The length field is invalid.
    #[error("invalid batch length {0}")]
    InvalidLength(i32),
    /// The message format is 0 or 1 (before Kafka 0.11) or unknown.
    #[error("message format {0} is not supported, only 2 is")]
    UnsupportedMagic(u8),
    /// The checksum does not match: the batch is corrupt.
    #[error("checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    ChecksumMismatch {
        /// The checksum in the header.
        stored: u32,
        /// The checksum computed from the bytes.
        computed: u32,
    },
    /// A record or the record count is inconsistent with the batch.
    #[error("record {index} is malformed: {reason}")]
    Record {
        /// Zero-based index of the record in the batch.
        index: i32,
        /// Description of the problem.
        reason: &'static str,
    },
    /// The records cannot be decompressed.
    #[error(transparent)]
    Compression(#[from] CompressError),
}

/// The timestamp type of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// Set by the producer.
    CreateTime,
    /// Set by the broker on append. The batch's max timestamp applies to every record.
    LogAppendTime,
}

/// The fixed fields of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Size of the entire batch in bytes, including [`LOG_OVERHEAD`].
    pub size: usize,
    /// Epoch of the leader that appended the batch.
    pub leader_epoch: LeaderEpoch,
    /// The stored checksum.
    pub crc: u32,
    /// The raw attributes.
    pub attributes: i16,
    /// Offset of the last record, relative to the base offset.
    pub last_offset_delta: i32,
    /// Base for the records' timestamp deltas. Holds the delete horizon if [`BatchHeader::has_delete_horizon`] is true.
    pub base_timestamp: Timestamp,
    /// Largest timestamp of the batch.
    pub max_timestamp: Timestamp,
    /// The producer's id, -1 when not idempotent.
    pub producer_id: ProducerId,
    /// The producer's epoch, -1 when not idempotent.
    pub producer_epoch: ProducerEpoch,
    /// Sequence number of the first record, -1 when not idempotent.
    pub base_sequence: i32,
    /// The number of records. After compaction, this can be less than the number of offsets that the batch spans.
    pub record_count: i32,
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`. The records do not need to be present.
    ///
    /// # Errors
    ///
    /// Fails if the input is too short, the length is invalid or the message format is not 2.
    pub fn parse(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        let truncated = BatchError::Truncated {
            needed_bytes: BATCH_OVERHEAD,
            available_bytes: bytes.len(),
        };

        // Check the magic byte before the other fields. It is at the same position in every message format, while the
        // rest of the layout differs.
        let Some(&magic) = bytes.get(MAGIC_POSITION) else {
            return Err(truncated);
        };
        if magic != MAGIC {
            return Err(BatchError::UnsupportedMagic(magic));
        }

        // The length field precedes the magic byte, so it is present.
        let length = i32::from_be_bytes(field_at(bytes, 8));
        let Ok(counted_bytes) = usize::try_from(length) else {
            return Err(BatchError::InvalidLength(length));
        };
        let size = LOG_OVERHEAD + counted_bytes;
        if size < BATCH_OVERHEAD {
            return Err(BatchError::InvalidLength(length));
        }

        let Some(header) = bytes.first_chunk::<BATCH_OVERHEAD>() else {
            return Err(truncated);
        };
        Ok(Self::from_header_bytes(header, size))
    }

    fn from_header_bytes(bytes: &[u8; BATCH_OVERHEAD], size: usize) -> BatchHeader {
        BatchHeader {
            base_offset: Offset(i64::from_be_bytes(field_at(bytes, 0))),
            size,
            leader_epoch: LeaderEpoch(i32::from_be_bytes(field_at(bytes, 12))),
            crc: u32::from_be_bytes(field_at(bytes, 17)),
            attributes: i16::from_be_bytes(field_at(bytes, 21)),
            last_offset_delta: i32::from_be_bytes(field_at(bytes, 23)),
            base_timestamp: Timestamp(i64::from_be_bytes(field_at(bytes, 27))),
            max_timestamp: Timestamp(i64::from_be_bytes(field_at(bytes, 35))),
            producer_id: ProducerId(i64::from_be_bytes(field_at(bytes, 43))),
            producer_epoch: ProducerEpoch(i16::from_be_bytes(field_at(bytes, 51))),
            base_sequence: i32::from_be_bytes(field_at(bytes, 53)),
            record_count: i32::from_be_bytes(field_at(bytes, 57)),
        }
    }

    /// Serializes the header.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; BATCH_OVERHEAD] {
        let length =
            i32::try_from(self.size - LOG_OVERHEAD).expect("a batch should be smaller than 2 GiB");

        let mut bytes = [0; BATCH_OVERHEAD];
        bytes[0..8].copy_from_slice(&self.base_offset.0.to_be_bytes());
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        bytes[12..16].copy_from_slice(&self.leader_epoch.0.to_be_bytes());
        bytes[MAGIC_POSITION] = MAGIC;
        bytes[17..21].copy_from_slice(&self.crc.to_be_bytes());
        bytes[21..23].copy_from_slice(&self.attributes.to_be_bytes());
        bytes[23..27].copy_from_slice(&self.last_offset_delta.to_be_bytes());
        bytes[27..35].copy_from_slice(&self.base_timestamp.0.to_be_bytes());
        bytes[35..43].copy_from_slice(&self.max_timestamp.0.to_be_bytes());
        bytes[43..51].copy_from_slice(&self.producer_id.0.to_be_bytes());
        bytes[51..53].copy_from_slice(&self.producer_epoch.0.to_be_bytes());
        bytes[53..57].copy_from_slice(&self.base_sequence.to_be_bytes());
        bytes[57..61].copy_from_slice(&self.record_count.to_be_bytes());

        bytes
    }

    /// Returns the offset of the last record.
    #[must_use]
    pub fn last_offset(&self) -> Offset {
        Offset(
            self.base_offset
                .0
                .saturating_add(i64::from(self.last_offset_delta)),
        )
    }

    /// Returns the offset after the last record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        Offset(self.last_offset().0.saturating_add(1))
    }

    /// Returns the compression codec, or `None` if it is unknown.
    #[must_use]
    pub fn codec(&self) -> Option<Codec> {
        Codec::from_id(self.attributes & attribute_bits::CODEC_MASK)
    }

    /// Returns the timestamp type.
    #[must_use]
    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & attribute_bits::LOG_APPEND_TIME != 0 {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        }
    }

    /// Returns whether the batch is part of a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & attribute_bits::TRANSACTIONAL_FLAG != 0
    }

    /// Returns whether this is a control batch.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & attribute_bits::CONTROL_FLAG != 0
    }

    /// Returns whether the base timestamp holds the time after which compaction may remove tombstones (KIP-534).
    #[must_use]
    pub fn has_delete_horizon(&self) -> bool {
        self.attributes & attribute_bits::DELETE_HORIZON_FLAG != 0
    }

    /// Returns whether the batch was written by an idempotent producer.
    #[must_use]
    pub fn has_producer_id(&self) -> bool {
        self.producer_id.0 >= 0
    }

    /// Returns the sequence number of the last record. Sequences wrap from 2^31-1 to 0.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        if self.base_sequence < 0 {
            return -1;
        }

        let sequence_count = i64::from(i32::MAX) + 1;
        let unwrapped = i64::from(self.base_sequence) + i64::from(self.last_offset_delta);
        (unwrapped % sequence_count) as i32
    }
}

/// Returns the `N` bytes at `position`, which must be present.
#[inline(always)]
fn field_at<const N: usize>(bytes: &[u8], position: usize) -> [u8; N] {
    bytes[position..position + N]
        .try_into()
        .expect("the slice should be N bytes")
}

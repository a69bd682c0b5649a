//! Kafka's v2 record batch format (KIP-98): parsing, building, validation, offset assignment, compression and control
//! records.
//!
//! This crate does no I/O and knows nothing about topics, partitions or logs. The records of a produced batch are
//! normally not copied or modified. Validation borrows them from the received frame and returns a `ValidBatch`, which
//! storage requires for an append. Only the 61-byte header is rewritten.

mod batch;
mod builder;
mod compress;
pub mod control;
mod crc;
mod header;
mod legacy;
mod validate;
mod varint;

pub use batch::records::{
    DeleteHorizon, FilterResult, HeaderIter, RecordFilter, RecordIter, RecordView,
};
pub use batch::{BatchView, Batches};
pub use builder::{BatchBuilder, BatchOptions, Header, NewRecord};
pub use compress::{
    Codec, CompressError, Compression, CompressionScratch, MAX_DECOMPRESSED_BATCH_BYTES, compress,
    decompress,
};
pub use crc::{RunningCrc32c, crc32c};
pub use header::{BATCH_OVERHEAD, BatchError, BatchHeader, LOG_OVERHEAD, TimestampType};
pub use legacy::LegacyMessage;
pub use validate::{BatchRejection, BatchValidationConfig, StampedHeader, ValidBatch, validate};

#[cfg(test)]
mod tests;

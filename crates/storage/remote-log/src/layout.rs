//! The object layout of a remote segment. It matches that of Aiven's tiered storage plugin for Apache Kafka, so that
//! each can read what the other wrote.
//!
//! A segment consists of three objects: `.log` holds the segment file in chunks, `.indexes` holds its index files, and
//! `.rsm-manifest` describes the layout of both. The manifest is written last; a segment without one is incomplete.

mod chunks;
mod indexes;
mod manifest;
mod names;

pub use chunks::{ChunkIndex, compress_chunk, open_chunk};
pub use indexes::{IndexKind, Indexes};
pub use manifest::{Encryption, Manifest};
pub use names::{
    SegmentDirectory, custom_metadata_of_transfer, custom_metadata_referencing, is_read_only,
    object_key,
};

/// Suffixes of a segment's objects, in upload order.
pub const SUFFIXES: [&str; 3] = [LOG_SUFFIX, INDEXES_SUFFIX, MANIFEST_SUFFIX];
/// Suffix of the segment data object.
pub const LOG_SUFFIX: &str = "log";
/// Suffix of the object that holds all indexes.
pub const INDEXES_SUFFIX: &str = "indexes";
/// Suffix of the manifest object.
pub const MANIFEST_SUFFIX: &str = "rsm-manifest";

/// An error while decoding an object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectDecodeError {
    /// The manifest is malformed.
    #[error("the manifest is malformed: {0}")]
    Manifest(String),
    /// A chunk cannot be decoded.
    #[error("a chunk is corrupt: {0}")]
    Chunk(String),
    /// An object that is not part of a segment, such as a backup, cannot be decoded.
    #[error("the object is corrupt: {0}")]
    Document(&'static str),
    /// A later release has written the object, with this format version.
    #[error(
        "the object has format version {0}; use the release of Thalweg that wrote it, or a later one"
    )]
    NewerFormat(u64),
    /// The segment was encrypted with a key pair that this node does not have.
    #[error("the object is encrypted with key {0}, which this node does not have")]
    Encrypted(String),
}

#[cfg(test)]
mod tests;

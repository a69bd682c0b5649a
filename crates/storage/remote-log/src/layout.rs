//! How a copied segment lies in the store: the layout of Aiven's plug-in for Apache Kafka, so that either can read what
//! the other has written.
//!
//! A segment is three objects: `.log` holds the segment file in chunks, `.indexes` all that stood beside it, and
//! `.rsm-manifest` says what lies where. The manifest is written last: without it there is no copy.

mod chunks;
mod indexes;
mod manifest;
mod names;

pub use chunks::{Chunks, open_chunk, seal_chunk};
pub use indexes::{IndexKind, Indexes};
pub use manifest::{Encryption, Manifest};
pub use names::{object_key, reference};

/// The endings of a segment's objects, in the order in which they are written.
pub const SUFFIXES: [&str; 3] = [LOG, INDEXES, MANIFEST];
/// The segment file.
pub const LOG: &str = "log";
/// All indexes.
pub const INDEXES: &str = "indexes";
/// The manifest.
pub const MANIFEST: &str = "rsm-manifest";

/// An object that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadObject {
    /// The manifest is not as it should be.
    #[error("the manifest is malformed: {0}")]
    Manifest(String),
    /// A chunk cannot be unpacked.
    #[error("a chunk is corrupt: {0}")]
    Chunk(String),
    /// The copy was encrypted with a key pair that this node lacks.
    #[error("the remote segment is encrypted with key {0}, which this node does not have")]
    Encrypted(String),
}

#[cfg(test)]
mod tests;

//! The `.indexes` object: a segment's index files, concatenated, each in Kafka's format.

use std::ops::Range;

/// The type of an index file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexKind {
    /// The offset index (`.index`).
    Offsets,
    /// The time index (`.timeindex`).
    Timestamp,
    /// The producer `.snapshot` at the segment's end.
    Producers,
    /// The `leader-epoch-checkpoint` of the whole log up to the segment's end.
    Epochs,
    /// The transaction index (`.txnindex`).
    Aborted,
}

/// The contents of a segment's index files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes {
    /// The offset index (`.index`).
    pub offsets: Vec<u8>,
    /// The time index (`.timeindex`).
    pub timestamp_index: Vec<u8>,
    /// The producer `.snapshot` at the segment's end.
    pub producers: Vec<u8>,
    /// The `leader-epoch-checkpoint` of the whole log up to the segment's end.
    pub epochs: Vec<u8>,
    /// The transaction index (`.txnindex`). `None` if the segment contains no abort marker.
    pub aborted: Option<Vec<u8>>,
}

/// The byte range of each index file in the object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexRanges {
    pub(super) offsets: Range<u64>,
    pub(super) timestamp_index: Range<u64>,
    pub(super) producers: Range<u64>,
    pub(super) epochs: Range<u64>,
    pub(super) aborted: Option<Range<u64>>,
}

impl Indexes {
    /// Applies `change` to each file.
    ///
    /// # Errors
    ///
    /// Returns the first error from `change`.
    pub fn map<E>(&self, change: impl Fn(&[u8]) -> Result<Vec<u8>, E>) -> Result<Indexes, E> {
        Ok(Indexes {
            offsets: change(&self.offsets)?,
            timestamp_index: change(&self.timestamp_index)?,
            producers: change(&self.producers)?,
            epochs: change(&self.epochs)?,
            aborted: self.aborted.as_deref().map(change).transpose()?,
        })
    }

    /// Concatenates the files, and returns the object with the byte range of each file.
    #[must_use]
    pub fn concatenate(&self) -> (Vec<u8>, IndexRanges) {
        let mut object = Vec::new();
        let mut add = |file: &[u8]| {
            let start = object.len() as u64;
            object.extend_from_slice(file);
            start..object.len() as u64
        };
        let ranges = IndexRanges {
            offsets: add(&self.offsets),
            timestamp_index: add(&self.timestamp_index),
            producers: add(&self.producers),
            epochs: add(&self.epochs),
            aborted: self.aborted.as_deref().map(add),
        };
        (object, ranges)
    }
}

impl IndexRanges {
    /// Returns the byte range of an index, or `None` if the segment has no such index.
    #[must_use]
    pub fn range_of(&self, kind: IndexKind) -> Option<Range<u64>> {
        match kind {
            IndexKind::Offsets => Some(self.offsets.clone()),
            IndexKind::Timestamp => Some(self.timestamp_index.clone()),
            IndexKind::Producers => Some(self.producers.clone()),
            IndexKind::Epochs => Some(self.epochs.clone()),
            IndexKind::Aborted => self.aborted.clone(),
        }
    }
}

//! The `.indexes` object: the files beside a segment, one after another, each as Kafka writes it.

use std::ops::Range;

/// One of the files beside a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexKind {
    /// `.index`.
    Offsets,
    /// `.timeindex`.
    Times,
    /// The `.snapshot` of the producers at the segment's end.
    Producers,
    /// The `leader-epoch-checkpoint` of the whole log up to the segment's end.
    Epochs,
    /// `.txnindex`.
    Aborted,
}

/// The files beside a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes {
    /// `.index`.
    pub offsets: Vec<u8>,
    /// `.timeindex`.
    pub times: Vec<u8>,
    /// The `.snapshot` of the producers at the segment's end.
    pub producers: Vec<u8>,
    /// The `leader-epoch-checkpoint` of the whole log up to the segment's end.
    pub epochs: Vec<u8>,
    /// `.txnindex`; `None` when no abort marker lies in the segment.
    pub aborted: Option<Vec<u8>>,
}

/// Where each file lies in the object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexRanges {
    pub(super) offsets: Range<u64>,
    pub(super) times: Range<u64>,
    pub(super) producers: Range<u64>,
    pub(super) epochs: Range<u64>,
    pub(super) aborted: Option<Range<u64>>,
}

impl Indexes {
    /// The files as `change` leaves them.
    ///
    /// # Errors
    /// The first of `change`.
    pub fn map<E>(&self, change: impl Fn(&[u8]) -> Result<Vec<u8>, E>) -> Result<Indexes, E> {
        Ok(Indexes {
            offsets: change(&self.offsets)?,
            times: change(&self.times)?,
            producers: change(&self.producers)?,
            epochs: change(&self.epochs)?,
            aborted: self.aborted.as_deref().map(change).transpose()?,
        })
    }

    /// The object, and where each file lies in it.
    #[must_use]
    pub fn join(&self) -> (Vec<u8>, IndexRanges) {
        let mut object = Vec::new();
        let mut add = |file: &[u8]| {
            let start = object.len() as u64;
            object.extend_from_slice(file);
            start..object.len() as u64
        };
        let ranges = IndexRanges {
            offsets: add(&self.offsets),
            times: add(&self.times),
            producers: add(&self.producers),
            epochs: add(&self.epochs),
            aborted: self.aborted.as_deref().map(add),
        };
        (object, ranges)
    }
}

impl IndexRanges {
    /// Where a file lies; `None` when the segment has none.
    #[must_use]
    pub fn of(&self, kind: IndexKind) -> Option<Range<u64>> {
        match kind {
            IndexKind::Offsets => Some(self.offsets.clone()),
            IndexKind::Times => Some(self.times.clone()),
            IndexKind::Producers => Some(self.producers.clone()),
            IndexKind::Epochs => Some(self.epochs.clone()),
            IndexKind::Aborted => self.aborted.clone(),
        }
    }
}

//! One copy of a segment, as `__remote_log_metadata` tells of it.

use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// The life of a copy. The numbers are Kafka's, and only grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum SegmentState {
    /// Objects are being written, or were when the node died.
    CopyStarted = 0,
    /// All objects are in the store.
    CopyFinished = 1,
    /// Objects are being deleted, and are read no more.
    DeleteStarted = 2,
    /// Nothing is left.
    DeleteFinished = 3,
}

impl SegmentState {
    /// The state with Kafka's number.
    #[must_use]
    pub fn from_code(code: i8) -> Option<SegmentState> {
        use SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};
        [CopyStarted, CopyFinished, DeleteStarted, DeleteFinished].into_iter().find(|state| *state as i8 == code)
    }
}

/// A copy of a segment of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteSegment {
    /// Its own id: each attempt to copy has a new one.
    pub id: Uuid,
    /// The first offset.
    pub first: Offset,
    /// The last offset, which the segment includes.
    pub last: Offset,
    /// The node that copies it.
    pub broker: NodeId,
    /// The largest timestamp of its records.
    pub max_timestamp: Timestamp,
    /// When its state changed last, by that node's clock.
    pub changed: Timestamp,
    /// The leader epochs of its records; the first begins at the first offset.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Bytes of the segment file.
    pub bytes: u32,
    /// A note of the plug-in that has copied it.
    pub custom_metadata: Option<Box<[u8]>>,
    /// How far the copy is.
    pub state: SegmentState,
    /// Whether transactions were aborted whose markers are in it.
    pub has_aborted: bool,
}

impl RemoteSegment {
    /// The offset after its last one.
    #[must_use]
    pub fn end(&self) -> Offset {
        Offset(self.last.0.saturating_add(1))
    }

    /// Whether it holds the record at `offset`.
    #[must_use]
    pub fn contains(&self, offset: Offset) -> bool {
        (self.first..=self.last).contains(&offset)
    }
}

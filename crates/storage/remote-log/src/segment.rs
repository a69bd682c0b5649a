//! Metadata of one remote segment, as recorded in `__remote_log_metadata`.

use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// Lifecycle state of a remote segment. The discriminants match Kafka's, and the state only advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum SegmentState {
    /// The segment's objects are being uploaded, or the uploading node crashed before it finished.
    CopyStarted = 0,
    /// All objects are in the object store.
    CopyFinished = 1,
    /// The objects are being deleted and are no longer read.
    DeleteStarted = 2,
    /// All objects are deleted.
    DeleteFinished = 3,
}

impl SegmentState {
    /// Returns the state for Kafka's numeric code.
    #[must_use]
    pub fn from_code(code: i8) -> Option<SegmentState> {
        use SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};
        [CopyStarted, CopyFinished, DeleteStarted, DeleteFinished]
            .into_iter()
            .find(|state| *state as i8 == code)
    }
}

/// A log segment in remote storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteSegment {
    /// The remote segment ID. Each upload attempt gets a new one.
    pub id: Uuid,
    /// The first offset.
    pub first_offset: Offset,
    /// The last offset (inclusive).
    pub last_offset: Offset,
    /// The broker that uploaded the segment or last changed its state.
    pub broker: NodeId,
    /// The largest record timestamp.
    pub max_timestamp: Timestamp,
    /// The time of the last state change, according to the clock of the broker that made the change.
    pub updated_at: Timestamp,
    /// The leader epochs of the segment's records. The first starts at the segment's first offset.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Size of the segment file in bytes.
    pub bytes: u32,
    /// Custom metadata from the plugin that uploaded the segment.
    pub custom_metadata: Option<Box<[u8]>>,
    /// The lifecycle state.
    pub state: SegmentState,
    /// Whether the segment contains abort markers.
    pub has_aborted: bool,
}

impl RemoteSegment {
    /// Returns the offset after the segment's last one.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        Offset(self.last_offset.0.saturating_add(1))
    }

    /// Returns whether the segment contains `offset`.
    #[must_use]
    pub fn contains(&self, offset: Offset) -> bool {
        (self.first_offset..=self.last_offset).contains(&offset)
    }
}

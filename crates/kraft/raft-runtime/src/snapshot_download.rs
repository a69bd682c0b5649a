//! The download of the leader's snapshot.

use crate::snapshot_file::{PartialSnapshotFile, SnapshotLoader};
use crate::wire;
use raft::SnapshotId;

/// The part of the leader's snapshot that has been fetched so far.
pub(crate) struct SnapshotDownload {
    pub(crate) file: PartialSnapshotFile,
    pub(crate) loader: SnapshotLoader,
}

impl SnapshotDownload {
    /// Returns whether `chunk` of `snapshot` starts where this download ends.
    pub(crate) fn is_continued_by(
        &self,
        snapshot: SnapshotId,
        chunk: &wire::SnapshotChunk,
    ) -> bool {
        self.file.id() == snapshot && self.file.written_bytes() == chunk.position as u64
    }
}

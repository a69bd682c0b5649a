//! The damage to the metadata log and its snapshots that a running node has found or must look for.

use parking_lot::Mutex;
use raft::SnapshotId;
use std::sync::atomic::{AtomicBool, Ordering};
use types::Offset;

/// The damage that is known or must be looked for.
#[derive(Default)]
pub(crate) struct LogDamage {
    /// The highest offset that cannot be served.
    offset: Mutex<Option<Offset>>,
    /// Whether a replica has started to fetch a snapshot since the newest one was verified.
    is_snapshot_check_due: AtomicBool,
}

impl LogDamage {
    /// Records that `offset` cannot be served. Returns whether it is beyond the damage that was known.
    pub(crate) fn record(&self, offset: Offset) -> bool {
        let mut damaged_offset = self.offset.lock();
        let is_new = Some(offset) > *damaged_offset;
        if is_new {
            *damaged_offset = Some(offset);
        }
        is_new
    }

    pub(crate) fn is_known(&self) -> bool {
        self.offset.lock().is_some()
    }

    /// Returns whether there is damage to repair or to look for.
    pub(crate) fn needs_attention(&self) -> bool {
        self.is_snapshot_check_due.load(Ordering::Relaxed) || self.is_known()
    }

    /// Returns whether a replica has requested a snapshot since the previous call.
    pub(crate) fn take_snapshot_check(&self) -> bool {
        self.is_snapshot_check_due.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn on_snapshot_requested(&self) {
        self.is_snapshot_check_due.store(true, Ordering::Relaxed);
    }

    /// Returns whether there is damage that `snapshot` would replace.
    pub(crate) fn is_covered_by(&self, snapshot: SnapshotId) -> bool {
        self.offset
            .lock()
            .is_some_and(|offset| offset < snapshot.end_offset)
    }

    pub(crate) fn on_replaced_by(&self, snapshot: SnapshotId) {
        let mut damaged_offset = self.offset.lock();
        if let Some(offset) = *damaged_offset
            && offset < snapshot.end_offset
        {
            *damaged_offset = None;
        }
    }
}

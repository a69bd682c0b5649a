//! The event-time state that a task keeps in memory.

use crate::runtime::event_time::ReorderBuffer;
use types::Timestamp;

/// The key of a buffered record: its order time and its offset, both big-endian.
pub(super) type BufferKey = [u8; 16];

/// The event-time state of a task that is not committed, because it can be derived again.
#[derive(Default)]
pub(super) struct EventTimeState {
    /// The task's reorder buffers in order of precedence.
    pub(super) buffers: Vec<TaskBuffer>,
    pub(super) held_watermark: Option<HeldWatermark>,
    pub(super) last_event_time: Option<Timestamp>,
}

/// One of a task's reorder buffers.
pub(super) struct TaskBuffer {
    pub(super) spec: ReorderBuffer,
    /// No row has a lower key. Scans start here, so that they need not step over the rows that were deleted earlier.
    pub(super) scan_start: BufferKey,
}

/// A watermark that waits for the reorder buffers.
#[derive(Clone, Copy)]
pub(super) struct HeldWatermark {
    pub(super) watermark: i64,
    /// The order time up to which the buffers must be emptied before the watermark applies.
    pub(super) buffered_until: i64,
}

impl EventTimeState {
    pub(super) fn abort(&mut self) {
        for buffer in &mut self.buffers {
            buffer.scan_start = BufferKey::default();
        }
        self.held_watermark = None;
    }
}

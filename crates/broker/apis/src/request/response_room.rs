//! Shortens responses with records while unsent ones hold too much of the node's memory or file descriptors.
//!
//! A client that stops reading keeps its response for minutes. Records in it are either copied, which takes memory, or
//! sent from their segment, which keeps that open. A shorter response costs its client only another request, so none
//! is ever refused or empty for these reasons.

use network::ResponseMemory;
use partition_log::{Disk, SegmentSlice};
use std::sync::Arc;

/// Records up to this size are copied from a file, which is cheaper than a separate system call to send them.
const COPIED_FILE_BYTES_MAX: usize = 8 << 10;
/// A client's response may take this fraction of the free response memory.
const FREE_MEMORY_DIVISOR: usize = 8;
/// The memory that a response may take even if none is free.
const MEMORY_BYTES_MIN: usize = 64 << 10;
/// The number of segments from which a response may read even if descriptors are short.
const SEGMENTS_MIN: usize = 8;
/// The size of a response while descriptors are short. It is read on the event loop.
const COPIED_RESPONSE_BYTES_MAX: usize = 1 << 20;

/// What all unsent responses of a node share.
pub struct ResponseResources {
    memory: Arc<ResponseMemory>,
    disk: Arc<dyn Disk>,
}

impl ResponseResources {
    /// Creates the resources of a node whose listeners use `memory`, and whose logs are on `disk`.
    #[must_use]
    pub fn new(memory: Arc<ResponseMemory>, disk: Arc<dyn Disk>) -> Self {
        Self { memory, disk }
    }

    /// Returns the room for a response to a client.
    pub(crate) fn client_room(&self) -> ResponseRoom<'_> {
        let share = self.memory.free_bytes() / FREE_MEMORY_DIVISOR;
        self.room(share.max(MEMORY_BYTES_MIN))
    }

    /// Returns the room for a response to a follower, whose memory clients cannot take away.
    pub(crate) fn follower_room(&self) -> ResponseRoom<'_> {
        self.room(usize::MAX)
    }

    fn room(&self, memory_bytes: usize) -> ResponseRoom<'_> {
        let mut room = ResponseRoom {
            disk: self.disk.as_ref(),
            copying: Copying::Small,
            memory_bytes,
            segment_count: 0,
        };

        if self.disk.reader_descriptors_left() == 0 {
            room.copying = Copying::All;
            room.memory_bytes = memory_bytes.min(COPIED_RESPONSE_BYTES_MAX);
        }
        room
    }
}

/// Which records are copied into a response, instead of being sent from their segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Copying {
    /// Small ones, and those that are in memory, which would have to be written first.
    #[default]
    Small,
    /// All, so that the response keeps no segment open.
    All,
}

impl Copying {
    pub(crate) fn includes(self, slice: &SegmentSlice) -> bool {
        self == Copying::All || slice.len <= COPIED_FILE_BYTES_MAX || slice.is_in_tail
    }
}

/// What one response may still take.
pub(crate) struct ResponseRoom<'a> {
    disk: &'a dyn Disk,
    copying: Copying,
    memory_bytes: usize,
    segment_count: usize,
}

impl ResponseRoom<'_> {
    pub(crate) fn copying(&self) -> Copying {
        self.copying
    }

    /// Returns the memory that is left, in bytes. Records from tiered storage need it.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns from how many more segments the response may read.
    pub(crate) fn segments_left(&self) -> usize {
        let guaranteed = SEGMENTS_MIN.saturating_sub(self.segment_count);
        guaranteed.max(self.disk.reader_descriptors_left())
    }

    /// Returns the limit for the next read of a segment, in bytes.
    pub(crate) fn read_bytes_max(&self) -> usize {
        if self.memory_bytes == 0 || self.segments_left() == 0 {
            return 0;
        }

        match self.copying {
            Copying::Small => usize::MAX,
            Copying::All => self.memory_bytes,
        }
    }

    /// Records that the response contains `slice`.
    pub(crate) fn take(&mut self, slice: &SegmentSlice) {
        self.segment_count += 1;
        if self.copying.includes(slice) {
            self.memory_bytes = self.memory_bytes.saturating_sub(slice.len);
        }
    }
}

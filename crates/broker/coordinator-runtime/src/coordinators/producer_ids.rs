//! The block of producer IDs that this broker may assign, allocated by the controller (KIP-730). IDs are never reused:
//! a restart skips the rest of the block.

use parking_lot::Mutex;
use std::ops::Range;
use types::ProducerId;

/// The unused remainder of the current block.
#[derive(Debug, Default)]
pub struct ProducerIds {
    remaining: Mutex<Range<i64>>,
}

impl ProducerIds {
    /// Returns the next ID of the block, or `None` if the block is exhausted.
    pub(crate) fn next_cached(&self) -> Option<ProducerId> {
        self.remaining.lock().next().map(ProducerId)
    }

    /// Replaces the current block of producer IDs with `block` and returns its first ID.
    /// If a concurrent request has just installed another block, the unused IDs of that block are discarded. Wasting
    /// IDs is harmless, whereas assigning one twice is not.
    pub(crate) fn refill(&self, block: Range<i64>) -> Option<ProducerId> {
        let mut rest = self.remaining.lock();
        *rest = block;
        rest.next().map(ProducerId)
    }
}

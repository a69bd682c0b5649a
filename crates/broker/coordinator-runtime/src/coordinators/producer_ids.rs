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
    pub fn next_cached(&self) -> Option<ProducerId> {
        self.remaining.lock().next().map(ProducerId)
    }

    /// Switches to `block` and returns its first ID. If a concurrent request also obtained a block, the remainder of
    /// that one is discarded: IDs are plentiful, and none may be assigned twice.
    pub(crate) fn refill(&self, block: Range<i64>) -> Option<ProducerId> {
        let mut rest = self.remaining.lock();
        *rest = block;
        rest.next().map(ProducerId)
    }
}

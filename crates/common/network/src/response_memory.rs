//! Memory for responses that are ready but unsent, shared by all connections of a node (S12 in
//! docs/internals/attacks.md).
//!
//! This budget limits the total across connections. Each connection also has its own limit
//! ([`ListenerOptions::max_response_bytes`](crate::ListenerOptions)). While the shared budget is exhausted, a
//! connection accepts no more requests until its responses are sent, and a connection whose peer reads nothing for a
//! while is closed. Total usage is therefore at most the limit plus one response per connection. A service keeps that
//! response small by heeding [`ResponseMemory::free_bytes`].
//!
//! Only responses that are still unsent when a connection's task yields are counted, so a connection whose client keeps
//! reading never updates the shared counter.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The response memory budget of one node.
#[derive(Debug)]
pub struct ResponseMemory {
    limit: usize,
    used_bytes: AtomicUsize,
}

impl ResponseMemory {
    /// Creates a budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Arc<ResponseMemory> {
        Arc::new(ResponseMemory {
            limit,
            used_bytes: AtomicUsize::new(0),
        })
    }

    /// Returns the total size of unsent responses, in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Returns the part of the budget that is not used, in bytes.
    #[must_use]
    pub fn free_bytes(&self) -> usize {
        self.limit.saturating_sub(self.used_bytes())
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.free_bytes() == 0
    }
}

/// One connection's share of the response memory. Dropping it releases the memory.
#[derive(Debug)]
pub(crate) struct ResponseReservation {
    memory: Arc<ResponseMemory>,
    bytes: usize,
}

impl ResponseReservation {
    pub(crate) fn new(memory: &Arc<ResponseMemory>) -> ResponseReservation {
        ResponseReservation {
            memory: Arc::clone(memory),
            bytes: 0,
        }
    }

    /// Returns whether the budget shared by all connections is exhausted.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.memory.is_exhausted()
    }

    /// Sets the number of bytes that this connection's unsent responses count against the shared budget.
    pub(crate) fn set_reserved_bytes(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.memory
                .used_bytes
                .fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            self.memory
                .used_bytes
                .fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        self.set_reserved_bytes(0);
    }
}

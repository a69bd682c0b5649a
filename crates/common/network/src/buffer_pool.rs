//! The read buffer pool of one event loop. A connection holds a buffer only while it has a partial frame, so idle
//! connections use no buffer memory. A busy loop reuses the same buffers for all connections, which keeps them in the
//! CPU cache.

use std::cell::RefCell;

/// The initial capacity of a buffer, in bytes.
pub(crate) const BUFFER_BYTES: usize = 16 * 1024;
/// Maximum capacity of a pooled buffer. Larger ones are freed.
const MAX_POOLED_BUFFER_BYTES: usize = 1024 * 1024;
/// Maximum total capacity of the pool, in bytes.
const MAX_POOL_BYTES: usize = 4 * 1024 * 1024;

/// The idle buffers of one event loop.
#[derive(Debug, Default)]
pub(crate) struct BufferPool(RefCell<IdleBuffers>);

#[derive(Debug, Default)]
struct IdleBuffers {
    /// Buffers of exactly [`BUFFER_BYTES`], which suffice for small requests and are not charged to the memory budget.
    small_buffers: Vec<Vec<u8>>,
    large_buffers: Vec<Vec<u8>>,
    bytes: usize,
}

impl IdleBuffers {
    fn size_class(&mut self, capacity: usize) -> &mut Vec<Vec<u8>> {
        if capacity > BUFFER_BYTES {
            &mut self.large_buffers
        } else {
            &mut self.small_buffers
        }
    }
}

impl BufferPool {
    /// Returns an empty buffer with a capacity of [`BUFFER_BYTES`], or a larger one if `min_capacity` is larger and the
    /// pool has one. It is the most recently used buffer of its size class, which is likely still in the CPU cache.
    pub(crate) fn acquire(&self, min_capacity: usize) -> Vec<u8> {
        let idle = &mut *self.0.borrow_mut();
        match idle.size_class(min_capacity).pop() {
            Some(buffer) => {
                idle.bytes -= buffer.capacity();
                buffer
            }
            None => Vec::with_capacity(BUFFER_BYTES),
        }
    }

    /// Returns a buffer to the pool, discarding its content.
    pub(crate) fn release(&self, mut buffer: Vec<u8>) {
        let idle = &mut *self.0.borrow_mut();
        let capacity = buffer.capacity();
        let is_poolable = (BUFFER_BYTES..=MAX_POOLED_BUFFER_BYTES).contains(&capacity);
        if !is_poolable || idle.bytes + capacity > MAX_POOL_BYTES {
            return;
        }

        buffer.clear();
        idle.bytes += capacity;
        idle.size_class(capacity).push(buffer);
    }
}

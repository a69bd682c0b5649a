//! The read buffer pool of one event loop. A connection holds a buffer only while it has a partial frame, so idle
//! connections use no buffer memory. A busy loop reuses the same buffers for all connections, which keeps them in the
//! CPU cache.

use std::cell::RefCell;
use std::rc::Rc;

/// The initial capacity of a buffer, in bytes.
pub(crate) const BUFFER_BYTES: usize = 16 * 1024;
/// Maximum capacity of a pooled buffer. Larger ones are freed.
const MAX_POOLED_BUFFER_BYTES: usize = 1024 * 1024;
/// Maximum total capacity of the pool, in bytes.
const MAX_POOL_BYTES: usize = 4 * 1024 * 1024;

/// A source of read buffers.
pub(crate) trait ReadBufferSource {
    /// Whether the receive buffer itself is handed to the caller with a received frame, which avoids copying the frame.
    const RETURNS_BUFFER_AS_FRAME: bool = false;

    /// Returns an empty buffer with a capacity of [`BUFFER_BYTES`]. If `min_capacity` is larger than that, returns a
    /// larger pooled buffer if one is available.
    fn acquire(&self, min_capacity: usize) -> Vec<u8>;
    /// Returns a buffer to the pool, discarding its content.
    fn release(&self, buffer: Vec<u8>);
}

/// A buffer source that always allocates a new buffer, used for client connections. Pooling would not help clients,
/// because they have few connections and hand each buffer to the caller as the response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoPool;

impl ReadBufferSource for NoPool {
    const RETURNS_BUFFER_AS_FRAME: bool = true;

    fn acquire(&self, _: usize) -> Vec<u8> {
        Vec::with_capacity(BUFFER_BYTES)
    }

    fn release(&self, _: Vec<u8>) {}
}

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

impl ReadBufferSource for Rc<BufferPool> {
    /// Returns the most recently used buffer of the size class, which is likely still in the CPU cache.
    fn acquire(&self, min_capacity: usize) -> Vec<u8> {
        let idle = &mut *self.0.borrow_mut();
        let kind = if min_capacity > BUFFER_BYTES {
            &mut idle.large_buffers
        } else {
            &mut idle.small_buffers
        };
        match kind.pop() {
            Some(buffer) => {
                idle.bytes -= buffer.capacity();
                buffer
            }
            None => Vec::with_capacity(BUFFER_BYTES),
        }
    }

    fn release(&self, mut buffer: Vec<u8>) {
        let idle = &mut *self.0.borrow_mut();
        let bytes = buffer.capacity();
        if (BUFFER_BYTES..=MAX_POOLED_BUFFER_BYTES).contains(&bytes)
            && idle.bytes + bytes <= MAX_POOL_BYTES
        {
            buffer.clear();
            idle.bytes += bytes;
            let kind = if bytes > BUFFER_BYTES {
                &mut idle.large_buffers
            } else {
                &mut idle.small_buffers
            };
            kind.push(buffer);
        }
    }
}

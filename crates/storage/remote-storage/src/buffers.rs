//! A pool of reusable buffers for chunks of remote segments.
//!
//! A consumer that reads from remote storage needs a multi-megabyte buffer hundreds of times per second. A new buffer
//! costs one page fault per 4 KiB. In addition, without reuse, the allocator retains three times as much memory as the
//! chunk cache holds.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;

/// Maximum number of spare buffers. Additional ones are freed.
const MAX_SPARE_BUFFERS: usize = 2;
/// Minimum size of a pooled buffer. The allocator handles smaller ones well.
pub(crate) const MIN_POOLED_BYTES: usize = 256 << 10;

/// The buffer pool of a store.
#[derive(Debug, Default)]
pub(crate) struct BufferPool(Mutex<Vec<Vec<u8>>>);

/// A buffer that returns to the pool when its last slice is dropped.
struct PooledBuffer {
    bytes: Vec<u8>,
    pool: Arc<BufferPool>,
}

impl BufferPool {
    /// Returns a buffer of `len` bytes, which may contain stale data.
    pub(crate) fn take(&self, len: usize) -> Vec<u8> {
        let mut spare = self.0.lock();

        // Reuse a spare buffer even if it is larger than needed. A segment's last chunk is shorter than the other
        // chunks, and allocating a buffer for it would push a full-size buffer out of the pool.
        let reusable = spare
            .iter()
            .position(|buffer| len >= MIN_POOLED_BYTES && buffer.capacity() >= len);
        let Some(index) = reusable else {
            return vec![0; len];
        };

        let mut buffer = spare.remove(index);
        buffer.resize(len, 0);
        buffer
    }

    /// Converts a filled buffer to `Bytes`. If the buffer is large, it returns to the pool when the last reference to
    /// the `Bytes` is dropped.
    pub(crate) fn to_pooled_bytes(self: &Arc<Self>, bytes: Vec<u8>) -> Bytes {
        if bytes.len() < MIN_POOLED_BYTES {
            return Bytes::from(bytes);
        }
        Bytes::from_owner(PooledBuffer {
            bytes,
            pool: Arc::clone(self),
        })
    }
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut spare = self.pool.0.lock();
        // If the pool is full, drop the oldest buffer, because a buffer of its size may never be needed again.
        if spare.len() == MAX_SPARE_BUFFERS {
            spare.remove(0);
        }
        spare.push(std::mem::take(&mut self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::{BufferPool, MAX_SPARE_BUFFERS, MIN_POOLED_BYTES};
    use std::sync::Arc;

    #[test]
    fn buffer_is_reused_after_last_slice_is_dropped() {
        let buffers = Arc::new(BufferPool::default());
        let part = buffers
            .to_pooled_bytes(vec![7; MIN_POOLED_BYTES])
            .slice(5..10);
        assert_eq!(
            buffers.take(MIN_POOLED_BYTES)[0],
            0,
            "a buffer that is still in use should not be reused"
        );
        drop(part);
        assert_eq!(
            buffers.take(100)[0],
            0,
            "a small read should not take a large buffer"
        );
        assert_eq!(buffers.take(MIN_POOLED_BYTES), vec![7; MIN_POOLED_BYTES]);
        drop(buffers.to_pooled_bytes(vec![7; 4 * MIN_POOLED_BYTES]));
        drop(buffers.to_pooled_bytes(buffers.take(MIN_POOLED_BYTES)));
        assert_eq!(
            buffers.take(4 * MIN_POOLED_BYTES)[0],
            7,
            "the buffer should be reused after serving a short chunk"
        );
        (0..5).for_each(|_| drop(buffers.to_pooled_bytes(vec![7; MIN_POOLED_BYTES])));
        assert_eq!(buffers.0.lock().len(), MAX_SPARE_BUFFERS);
    }
}

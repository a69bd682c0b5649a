//! Buffers for chunks, which are used again.
//!
//! A consumer of cold records needs a buffer of megabytes hundreds of times a second. New ones cost a page fault for
//! each 4 KiB, and the allocator then keeps three times as much memory as the cache holds.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;

/// Buffers that wait for their next use. More are given back to the allocator.
const SPARE_MAX: usize = 2;
/// The allocator is good at smaller buffers.
pub(crate) const KEPT_FROM_BYTES: usize = 256 << 10;

/// The spare buffers of a store.
#[derive(Debug, Default)]
pub(crate) struct Buffers(Mutex<Vec<Vec<u8>>>);

/// A buffer that goes back to the spare ones when the last part of it is dropped.
struct Lent {
    bytes: Vec<u8>,
    home: Arc<Buffers>,
}

impl Buffers {
    /// A buffer of `len` bytes, which may hold those of an earlier use.
    pub(crate) fn take(&self, len: usize) -> Vec<u8> {
        let mut spare = self.0.lock();
        // The last chunk of a segment is shorter. A buffer of its own would take the place of a spare one.
        let fits = spare.iter().position(|buffer| len >= KEPT_FROM_BYTES && buffer.capacity() >= len);
        let Some(mut buffer) = fits.map(|at| spare.remove(at)) else { return vec![0; len] };
        buffer.resize(len, 0);
        buffer
    }

    /// Shares a buffer that was filled.
    pub(crate) fn share(self: &Arc<Self>, bytes: Vec<u8>) -> Bytes {
        if bytes.len() < KEPT_FROM_BYTES {
            return Bytes::from(bytes);
        }
        Bytes::from_owner(Lent { bytes, home: Arc::clone(self) })
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let mut spare = self.home.0.lock();
        // The oldest goes: it may be of a size that is never asked for again.
        if spare.len() == SPARE_MAX {
            spare.remove(0);
        }
        spare.push(std::mem::take(&mut self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::{Buffers, KEPT_FROM_BYTES, SPARE_MAX};
    use std::sync::Arc;

    #[test]
    fn a_buffer_is_used_again_once_no_part_of_it_is_held() {
        let buffers = Arc::new(Buffers::default());
        let part = buffers.share(vec![7; KEPT_FROM_BYTES]).slice(5..10);
        assert_eq!(buffers.take(KEPT_FROM_BYTES)[0], 0, "it is still read");
        drop(part);
        assert_eq!(buffers.take(100)[0], 0, "a small read would hold all of it");
        assert_eq!(buffers.take(KEPT_FROM_BYTES), vec![7; KEPT_FROM_BYTES]);
        drop(buffers.share(vec![7; 4 * KEPT_FROM_BYTES]));
        drop(buffers.share(buffers.take(KEPT_FROM_BYTES)));
        assert_eq!(buffers.take(4 * KEPT_FROM_BYTES)[0], 7, "a short chunk has used it in between");
        (0..5).for_each(|_| drop(buffers.share(vec![7; KEPT_FROM_BYTES])));
        assert_eq!(buffers.0.lock().len(), SPARE_MAX);
    }
}

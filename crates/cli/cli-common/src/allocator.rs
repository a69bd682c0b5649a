//! The global allocator of the executables.
//!
//! The allocator keeps what was freed, page by page, and gives pages back to the system while it is asked for others.
//! A node at rest asks for none.

#![expect(unsafe_code, reason = "functions of the allocator, which no safe crate offers")]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};

/// The alignment that C promises of blocks that are at least as large: that of `max_align_t`.
const MALLOC_ALIGNMENT: usize = align_of::<libc::max_align_t>();

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// mimalloc, which is asked for an alignment only where `malloc` does not promise it. Its calls with an alignment take
/// a slower path for most sizes.
struct Allocator;

/// Whether every block of `malloc` with so many bytes has this alignment.
fn is_usual(bytes: usize, alignment: usize) -> bool {
    alignment <= MALLOC_ALIGNMENT && alignment <= bytes
}

// SAFETY: all blocks are mimalloc's, which frees and resizes those of both kinds of calls alike, and each has the
// alignment of its layout.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both take any layout that this function may be called with.
        unsafe {
            if is_usual(layout.size(), layout.align()) { mi_malloc(layout.size()) } else { MiMalloc.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}

unsafe extern "C" {
    /// As `malloc`.
    fn mi_malloc(bytes: usize) -> *mut u8;
    /// Collects what the calling thread has freed, and gives pages back that were free for a while; all of them with
    /// `force`.
    fn mi_collect(force: bool);
}

/// Gives free memory back to the system: all of it, or only what has been free for a while.
pub fn release(all: bool) {
    // SAFETY: it may be called by any thread at any time, and touches nothing that is in use.
    unsafe { mi_collect(all) }
}

#[cfg(test)]
mod tests {
    use super::{ALLOCATOR, GlobalAlloc, Layout};

    #[test]
    fn blocks_have_the_alignment_of_their_layout() {
        for (bytes, alignment) in (1..=1_100).flat_map(|bytes| (0..8).map(move |power| (bytes, 1 << power))) {
            let layout = Layout::from_size_align(bytes, alignment).unwrap();
            // SAFETY: the size is not zero. Neighbours are held together, since one block may be aligned by chance.
            let blocks = [(); 4].map(|()| unsafe { ALLOCATOR.alloc(layout) });
            for block in blocks {
                assert!(!block.is_null() && block.addr() % alignment == 0, "{layout:?}: {block:?}");
                // SAFETY: it was allocated with this layout.
                unsafe { ALLOCATOR.dealloc(block, layout) };
            }
        }
    }
}

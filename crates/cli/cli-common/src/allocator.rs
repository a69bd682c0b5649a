//! The global allocator of the executables.
//!
//! The allocator caches freed pages and returns them to the OS only while it is handling other allocations. An idle
//! node makes no allocations, so it must call `release_memory` to return those pages.

#![expect(unsafe_code, reason = "no safe crate wraps these allocator functions")]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};

/// The alignment of `max_align_t`, which C guarantees for blocks at least that large.
const MALLOC_ALIGNMENT: usize = align_of::<libc::max_align_t>();

#[global_allocator]
static ALLOCATOR: MimallocAllocator = MimallocAllocator;

/// A global allocator backed by mimalloc. It uses mimalloc's aligned API only when plain `malloc` does not guarantee
/// the requested alignment, because the aligned API is slower for most sizes.
struct MimallocAllocator;

/// Returns whether `malloc` guarantees this alignment for a block of this size.
fn is_malloc_aligned(bytes: usize, alignment: usize) -> bool {
    alignment <= MALLOC_ALIGNMENT && alignment <= bytes
}

// SAFETY: every block comes from mimalloc, which frees and resizes blocks from both APIs the same way, and each block
// has the alignment of its layout.
unsafe impl GlobalAlloc for MimallocAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both mimalloc allocation functions accept every layout that a caller of `GlobalAlloc::alloc` may
        // pass.
        unsafe {
            if is_malloc_aligned(layout.size(), layout.align()) {
                mi_malloc(layout.size())
            } else {
                MiMalloc.alloc(layout)
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`, which is all that mimalloc's
        // implementation requires.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`, which is all that mimalloc's
        // implementation requires.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`, which is all that mimalloc's
        // implementation requires.
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}

unsafe extern "C" {
    /// mimalloc's `malloc`.
    fn mi_malloc(bytes: usize) -> *mut u8;
    /// Collects the calling thread's freed memory and releases pages that have been free for a while, or all free pages
    /// if `force` is set.
    fn mi_collect(force: bool);
}

/// Returns free memory to the OS: all of it if `all` is set, and otherwise only what has been free for a while.
pub fn release_memory(all: bool) {
    // SAFETY: any thread may call this at any time, and it touches no memory that is in use.
    unsafe { mi_collect(all) }
}

#[cfg(test)]
mod tests {
    use super::{ALLOCATOR, GlobalAlloc, Layout};

    #[test]
    fn blocks_have_the_alignment_of_their_layout() {
        for (bytes, alignment) in
            (1..=1_100).flat_map(|bytes| (0..8).map(move |power| (bytes, 1 << power)))
        {
            let layout = Layout::from_size_align(bytes, alignment).unwrap();
            // SAFETY: the size is nonzero. Several blocks are held at once, because a single block may be aligned by
            // chance.
            let blocks = [(); 4].map(|()| unsafe { ALLOCATOR.alloc(layout) });
            for block in blocks {
                assert!(
                    !block.is_null() && block.addr() % alignment == 0,
                    "{layout:?}: {block:?}"
                );
                // SAFETY: the block was allocated with this layout.
                unsafe { ALLOCATOR.dealloc(block, layout) };
            }
        }
    }
}

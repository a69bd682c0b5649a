//! A counting allocator for tests that measure memory use. Each test binary declares it as its global allocator:
//!
//! ```
//! use thalweg_counting_allocator::CountingAllocator;
//!
//! #[global_allocator]
//! static ALLOCATOR: CountingAllocator = CountingAllocator;
//! ```
//!
//! It enforces no limit. The allocator in `fuzz/src/heap.rs` does, and terminates the process when the limit is
//! exceeded.

#![expect(unsafe_code, reason = "implementing GlobalAlloc requires unsafe code")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

thread_local! {
    /// Number of allocations by this thread.
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}
/// Bytes currently allocated.
static LIVE_BYTES: AtomicI64 = AtomicI64::new(0);

/// A wrapper around the system allocator that counts allocations.
#[derive(Debug)]
pub struct CountingAllocator;

/// Returns the number of allocations and reallocations by this thread so far.
#[must_use]
pub fn thread_allocations() -> u64 {
    ALLOCATIONS.get()
}

/// Returns the heap bytes currently allocated by all threads.
#[must_use]
pub fn live_bytes() -> i64 {
    LIVE_BYTES.load(Ordering::Relaxed)
}

/// Updates the live byte count. The casts cannot overflow, because no layout is larger than `isize::MAX`.
fn update_live_bytes(more: usize, less: usize) {
    LIVE_BYTES.fetch_add(more as i64 - less as i64, Ordering::Relaxed);
}

// SAFETY: every call is forwarded to the system allocator with the same arguments, and the counters do not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        update_live_bytes(layout.size(), 0);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`, which is also what `System.alloc` requires.
        unsafe { System.alloc(layout) }
    }
    unsafe fn realloc(&self, old: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        update_live_bytes(size, layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`, which is also what `System.realloc`
        // requires.
        unsafe { System.realloc(old, layout, size) }
    }
    unsafe fn dealloc(&self, old: *mut u8, layout: Layout) {
        update_live_bytes(0, layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`, which is also what `System.dealloc`
        // requires.
        unsafe { System.dealloc(old, layout) }
    }
}

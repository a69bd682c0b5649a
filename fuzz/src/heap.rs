//! A counting allocator that enforces a memory limit while a fuzz target runs.
//!
//! It only sees Rust allocations. Allocations by zstd's C code are covered by libFuzzer's own RSS limit.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The bytes of memory that a target may use per input byte.
const HEAP_ALLOWANCE_PER_INPUT_BYTE: usize = 4;
/// The bytes of memory that a target may use regardless of its input size.
const BASE_HEAP_ALLOWANCE_BYTES: usize = 1 << 20;

/// The number of bytes currently allocated.
static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The highest value that [`LIVE_BYTES`] may reach.
static HEAP_LIMIT_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn record_allocation(bytes: usize) {
    let live = LIVE_BYTES.fetch_add(bytes, Relaxed).wrapping_add(bytes);
    let limit = HEAP_LIMIT_BYTES.load(Relaxed);
    // Ignore huge counts: freeing a block that was allocated before counting began can make the count wrap around. Also
    // ignore allocations during a panic, because formatting the panic message allocates.
    if live > limit && live < usize::MAX / 2 && !std::thread::panicking() {
        HEAP_LIMIT_BYTES.store(usize::MAX, Relaxed);
        eprintln!(
            "heap usage is {live} bytes; the last allocation of {bytes} bytes exceeded the limit by {}",
            live - limit
        );
        eprintln!("{}", std::backtrace::Backtrace::force_capture());
        // Abort instead of panicking: an allocator must not unwind. libFuzzer catches the signal and saves the input.
        std::process::abort();
    }
}

#[expect(
    unsafe_code,
    reason = "GlobalAlloc is an unsafe trait; this allocator only counts and forwards to the system allocator"
)]
// SAFETY: every call is forwarded unchanged to the system allocator, whose results are returned unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // Count the new block in addition to the old one, because both exist while the bytes are copied.
        record_allocation(size);
        LIVE_BYTES.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(block, layout, size) }
    }
}

/// Runs `work` with a heap limit, and aborts the process if the heap grows by more than `4 * input + allowed` bytes
/// plus 1 MiB. `input` is the size of the fuzz input, and `allowed` is the extra memory that this target may use.
pub fn with_heap_limit<T>(input: usize, allowed: usize, work: impl FnOnce() -> T) -> T {
    HEAP_LIMIT_BYTES.store(
        LIVE_BYTES.load(Relaxed).saturating_add(
            input * HEAP_ALLOWANCE_PER_INPUT_BYTE + BASE_HEAP_ALLOWANCE_BYTES + allowed,
        ),
        Relaxed,
    );
    let result = work();
    HEAP_LIMIT_BYTES.store(usize::MAX, Relaxed);
    result
}

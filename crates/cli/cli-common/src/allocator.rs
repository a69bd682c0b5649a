//! The global allocator of the executables.
//!
//! The allocator caches freed pages and returns them to the OS only while it is handling other allocations. An idle
//! node makes no allocations, so it must call `release_memory` to return those pages.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Makes the allocator return a page to the OS after it has been free for one second. With mimalloc's default of four
/// seconds, a busy node holds a third more memory. Call this first in `main`.
pub fn configure() {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
}

/// Returns free memory to the OS: all of it if `all` is set, and otherwise only what has been free for a while.
pub fn release_memory(all: bool) {
    mimalloc::collect(all);
}

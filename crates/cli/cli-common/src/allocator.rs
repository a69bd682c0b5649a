//! The global allocator of the executables.
//!
//! The allocator caches freed pages and returns them to the OS only while it is handling other allocations. An idle
//! node makes no allocations, so it must call `release_memory` to return those pages.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns free memory to the OS: all of it if `all` is set, and otherwise only what has been free for a while.
pub fn release_memory(all: bool) {
    mimalloc::collect(all);
}

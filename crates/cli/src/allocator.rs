//! The binary's memory: its allocator, and the pages of its own file.
//!
//! The allocator keeps what was freed, page by page, and gives pages back to the system while it is asked for others.
//! A node at rest asks for none.

#![expect(
    unsafe_code,
    reason = "a function of the allocator and two symbols of the linker, which no safe crate offers"
)]

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

unsafe extern "C" {
    /// Collects what the calling thread has freed, and gives pages back that were free for a while; all of them with
    /// `force`.
    fn mi_collect(force: bool);

    /// The first byte of the program in memory, at the start of a page.
    static __ehdr_start: u8;
    /// The end of its code. Nothing before it is ever written.
    static etext: u8;
}

/// Gives free memory back to the system; see [`server::Environment`].
pub(crate) fn release(all: bool) {
    // SAFETY: it may be called by any thread at any time, and touches nothing that is in use.
    unsafe { mi_collect(all) }
}

/// Unmaps the pages of the program's code and constants. Those that are used again come back from the page cache.
///
/// A start runs through megabytes that serving does not need: relocations, the command line, configs and recovery.
///
/// # Errors
/// The system refuses, as it does when the pages are locked in memory.
pub(crate) fn release_program() -> std::io::Result<()> {
    let (start, end) = (&raw const __ehdr_start, &raw const etext);
    // SAFETY: the range begins at a page, and is a read-only mapping of a file. Linkers begin the next mapping at a
    // page of its own. So each dropped page is read again with the same bytes, whichever thread needs it.
    let result = unsafe { libc::madvise(start.cast_mut().cast(), end.addr() - start.addr(), libc::MADV_DONTNEED) };
    if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

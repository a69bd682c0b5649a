//! Wrapper for `cachestat(2)` (Linux 6.5 and later), which counts the cached pages of a range in one system call.
//! Neither rustix nor the standard library provides it, so this module makes the call directly.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};

/// The system call number, identical on all architectures. libc defines it only for some.
const SYS_CACHESTAT: libc::c_long = 451;

/// Minimum page size in bytes. The kernel counts in units of its own page size.
const PAGE_BYTES_MIN: u64 = 4096;

#[repr(C)]
struct CachestatRange {
    offset: u64,
    len: u64,
}

#[repr(C)]
#[derive(Default)]
struct PageCacheStats {
    cached_pages: u64,
    dirty_pages: u64,
    writeback_pages: u64,
    evicted_pages: u64,
    recently_evicted_pages: u64,
}

/// Returns whether all pages of a range are in the page cache, or `None` if the kernel lacks the system call or a
/// sandbox blocks it.
pub(super) fn is_cached(file: &File, position: u64, len: usize) -> Option<bool> {
    static IS_UNSUPPORTED: AtomicBool = AtomicBool::new(false);
    if len == 0 || IS_UNSUPPORTED.load(Ordering::Relaxed) {
        return None;
    }

    let range = CachestatRange {
        offset: position,
        len: len as u64,
    };
    let mut counts = PageCacheStats::default();

    // SAFETY: both pointers refer to live values with the layout that the kernel documents, and the kernel does not
    // retain either pointer after the call.
    let result = unsafe {
        libc::syscall(
            SYS_CACHESTAT,
            file.as_raw_fd(),
            &raw const range,
            &raw mut counts,
            0_u32,
        )
    };
    if result != 0 {
        IS_UNSUPPORTED.store(true, Ordering::Relaxed);
        return None;
    }

    let page_bytes = u64::try_from(rustix::param::page_size()).unwrap_or(PAGE_BYTES_MIN);
    let first_page = position / page_bytes;
    let end_page = (position + len as u64).div_ceil(page_bytes);
    Some(counts.cached_pages >= end_page - first_page)
}

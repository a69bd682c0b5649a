//! The binary's memory: its allocator, and the pages of its own file.
//!
//! The allocator keeps what was freed, page by page, and gives pages back to the system while it is asked for others.
//! A node at rest asks for none.

#![expect(unsafe_code, reason = "functions of the allocator and of the C library, which no safe crate offers")]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_void};
use std::ops::Range;

/// Smaller segments are not worth a system call. This also leaves out the vDSO, which is no file.
const SEGMENT_BYTES_MIN: usize = 64 << 10;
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

/// Gives free memory back to the system; see [`server::Environment`].
pub(crate) fn release(all: bool) {
    // SAFETY: it may be called by any thread at any time, and touches nothing that is in use.
    unsafe { mi_collect(all) }
}

/// Unmaps the code and constants of the program and of its libraries. Pages that are used again come back from the
/// page cache.
///
/// A start runs through megabytes that serving does not need: relocations, the command line, configs and recovery.
///
/// # Errors
/// The system refuses, as it does when the pages are locked in memory.
pub(crate) fn release_program() -> std::io::Result<()> {
    for pages in read_only_pages() {
        // SAFETY: these are whole pages of a file that are never written. Each is read again with the same bytes,
        // whichever thread needs it.
        if unsafe { libc::madvise(pages.start as *mut c_void, pages.len(), libc::MADV_DONTNEED) } != 0 {
            return Err(std::io::Error::last_os_error());
        }
    }
    Ok(())
}

/// The addresses of the whole pages in all read-only segments that were loaded from files.
fn read_only_pages() -> Vec<Range<usize>> {
    unsafe extern "C" fn add(object: *mut libc::dl_phdr_info, _: usize, found: *mut c_void) -> c_int {
        // SAFETY: the loader passes a valid description with so many headers, and `found` as it was given below.
        let (object, found) = unsafe { (&*object, &mut *found.cast::<Vec<Range<usize>>>()) };
        // SAFETY: as above.
        let headers = unsafe { std::slice::from_raw_parts(object.dlpi_phdr, usize::from(object.dlpi_phnum)) };
        // SAFETY: it only reads a setting.
        let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs() as usize;
        for header in headers.iter().filter(|one| one.p_type == libc::PT_LOAD && one.p_flags & libc::PF_W == 0) {
            let start = object.dlpi_addr.wrapping_add(header.p_vaddr) as usize;
            found.push(start.next_multiple_of(page)..(start + header.p_filesz as usize) / page * page);
        }
        0
    }
    let mut found: Vec<Range<usize>> = Vec::new();
    // SAFETY: `add` takes the pointer for what it is, and only during this call.
    unsafe { libc::dl_iterate_phdr(Some(add), (&raw mut found).cast()) };
    found.retain(|pages| pages.len() >= SEGMENT_BYTES_MIN);
    found
}

#[cfg(test)]
mod tests {
    use super::{ALLOCATOR, GlobalAlloc, Layout, read_only_pages, release_program};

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

    #[test]
    fn only_read_only_pages_of_files_are_unmapped() {
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        let address = |hex: &str| usize::from_str_radix(hex, 16).unwrap();
        let ranges = read_only_pages();
        assert!(ranges.iter().any(|pages| pages.contains(&(release_program as *const ()).addr())));
        for pages in ranges {
            let is_around = |line: &&str| {
                let (start, end) = line.split_once(' ').unwrap().0.split_once('-').unwrap();
                address(start) <= pages.start && pages.end <= address(end)
            };
            let fields: Vec<&str> = maps.lines().find(is_around).unwrap().split_whitespace().collect();
            assert!(!fields[1].contains('w') && fields[5].starts_with('/'), "{fields:?}");
        }
        release_program().unwrap();
    }
}

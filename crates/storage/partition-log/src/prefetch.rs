//! Hints to the CPU. A lock's release waits for all earlier stores, so each one that misses the cache costs in full.

use std::mem::MaybeUninit;

const CACHE_LINE_BYTES: usize = 64;

/// Starts to load the memory of `value` into this core's cache, in order to write to it. Does not wait.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).addr();

    for address in (start..start + size_of_val(value)).step_by(CACHE_LINE_BYTES) {
        prefetch_line(address);
    }
}

/// Prefetches the start of a buffer's spare capacity, for two more records of about `len` bytes.
#[inline]
pub fn prefetch_spare(spare: &[MaybeUninit<u8>], len: usize) {
    let len = (2 * (len + CACHE_LINE_BYTES)).min(16 * CACHE_LINE_BYTES);

    prefetch(&spare[..len.min(spare.len())]);
}

#[inline]
#[expect(unsafe_code, reason = "the standard library has no stable prefetch")]
fn prefetch_line(address: usize) {
    // SAFETY: the instruction neither faults nor changes memory or flags, whatever the address.
    unsafe {
        cfg_select! {
            target_arch = "x86_64" => {
                std::arch::asm!("prefetchw [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
            }
            target_arch = "aarch64" => {
                std::arch::asm!("prfm pstl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
            }
            _ => {
                std::hint::black_box(address);
            }
        }
    }
}

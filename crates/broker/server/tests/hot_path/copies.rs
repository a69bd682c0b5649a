//! Counts how often a thread copies records whose value is [`MARKED_VALUE`].
//!
//! This executable replaces `memcpy` and `memmove`, and searches the copied bytes for that value. A count of all copied
//! bytes would mostly show the moves of structs, which depend on the optimizer.
//!
//! The count leaves out the copies within the kernel and within `realloc`, and those of less than a value at a time.

#![expect(unsafe_code, reason = "replaces functions of the C library")]

use std::cell::Cell;

/// Whether copies are counted on this platform.
pub(crate) const IS_SUPPORTED: bool = cfg!(all(target_os = "linux", target_env = "gnu"));

pub(crate) static MARKED_VALUE: &[u8; 100] =
    b"Each copy of this value is counted. It has one hundred bytes, as do the values in the benchmarks....";

thread_local! {
    static COPIED_VALUES: Cell<u64> = const { Cell::new(0) };
}

/// Returns the number of marked values that this thread has copied so far.
pub(crate) fn thread_copied_values() -> u64 {
    COPIED_VALUES.get()
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc {
    use super::{COPIED_VALUES, MARKED_VALUE};
    use std::ffi::c_void;

    unsafe extern "C" {
        /// glibc's own `memmove`, under a name that this executable does not replace.
        fn __memmove_chk(
            to: *mut c_void,
            from: *const c_void,
            len: usize,
            capacity: usize,
        ) -> *mut c_void;
        fn memmem(
            bytes: *const c_void,
            len: usize,
            needle: *const c_void,
            needle_len: usize,
        ) -> *mut c_void;
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
        // SAFETY: the contract of `memcpy` implies that of `memmove`.
        unsafe { count_and_copy(to, from, len) }
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn memmove(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
        // SAFETY: both functions have the same contract.
        unsafe { count_and_copy(to, from, len) }
    }

    /// # Safety
    ///
    /// The caller must uphold the contract of `memmove`.
    unsafe fn count_and_copy(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
        let value_len = MARKED_VALUE.len();

        let mut searched = 0;
        while len - searched >= value_len {
            // SAFETY: `from` is readable for `len` bytes, and `searched` is less than that.
            let found = unsafe {
                memmem(
                    from.byte_add(searched),
                    len - searched,
                    MARKED_VALUE.as_ptr().cast(),
                    value_len,
                )
            };
            if found.is_null() {
                break;
            }

            COPIED_VALUES.with(|count| count.set(count.get() + 1));
            searched = found.addr() - from.addr() + value_len;
        }

        // With a known capacity, the optimizer would turn this call into one of `memmove`.
        let capacity = std::hint::black_box(len);
        // SAFETY: the caller upholds the contract of `memmove`.
        unsafe { __memmove_chk(to, from, len, capacity) }
    }

    #[test]
    fn each_copied_value_is_counted_once() {
        let mut bytes =
            std::hint::black_box([&MARKED_VALUE[..], &[0; 150], &MARKED_VALUE[..]].concat());
        let before = COPIED_VALUES.get();

        let copy = std::hint::black_box(bytes.clone());
        assert_eq!(COPIED_VALUES.get() - before, 2);

        bytes.copy_within(std::hint::black_box(0..120), 10);
        assert_eq!(bytes[10..130], copy[..120]);
        assert_eq!(COPIED_VALUES.get() - before, 3);
    }
}
